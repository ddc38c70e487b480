"""Requests to APIs of API Gateway, and a token issuer for their authorizers."""

import http.client
import http.server
import json
import threading
import urllib.parse


def uri(function):
    return f"arn:aws:apigateway:us-east-1:lambda:path/2015-03-31/functions/{function}/invocations"


def send(cluster, api, path, method="GET", body=None, headers=(), by_path=False):
    """A request by the host of the API, or by the path for clients without wildcard DNS: (status, headers, body)."""
    gateway = urllib.parse.urlsplit(cluster.info["endpoint"])
    connection = http.client.HTTPConnection(gateway.hostname, gateway.port, timeout=60)
    headers = dict(headers)
    if by_path:
        path = f"/_aws/execute-api/{api}{path}"
    else:
        headers["Host"] = f"{api}.execute-api.localhost:{gateway.port}"
    connection.request(method, path, body, headers)
    response = connection.getresponse()
    text = response.read()
    connection.close()
    return response.status, response.headers, json.loads(text) if text.startswith((b"{", b"[", b'"')) else text


class Issuer:
    """A web server with the pages of an issuer of tokens."""

    def __enter__(self):
        pages = self.pages = {}

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                body = pages.get(self.path, "").encode()
                self.send_response(200 if body else 404)
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        self.thread = threading.Thread(target=self.server.serve_forever)
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()


def prefix(cluster, api):
    return f"{cluster.info['endpoint']}/_aws/execute-api/{api}"
