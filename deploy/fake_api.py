"""A small API server for check_helm.py: it creates Secrets, on loopback and with TLS."""

import json
import ssl
import subprocess
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

NAMESPACE, TOKEN = "faas", "token-of-the-pod"


class FakeApi:
    """Has `secrets` by name, and the `directory` and `env` that a pod would have."""

    def __enter__(self):
        self.secrets, self.metadata = {}, []
        self.temporary = tempfile.TemporaryDirectory()
        self.directory = Path(self.temporary.name)
        key, certificate = self.directory / "key", self.directory / "ca.crt"
        (self.directory / "config").write_text(
            "[req]\ndistinguished_name = name\nx509_extensions = v3\nprompt = no\n[name]\nCN = kubernetes\n"
            "[v3]\nbasicConstraints = CA:FALSE\nsubjectAltName = IP:127.0.0.1\n"
        )
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-newkey",
                "rsa:2048",
                "-nodes",
                "-days",
                "2",
                "-config",
                self.directory / "config",
                "-keyout",
                key,
                "-out",
                certificate,
            ],
            check=True,
            capture_output=True,
        )
        (self.directory / "token").write_text(TOKEN)
        (self.directory / "namespace").write_text(NAMESPACE)
        self.server = ThreadingHTTPServer(("127.0.0.1", 0), self.handler())
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        self.server.socket = context.wrap_socket(self.server.socket, server_side=True)
        self.thread = threading.Thread(target=self.server.serve_forever)
        self.thread.start()
        self.env = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(self.server.server_port)}
        return self

    def __exit__(self, *_):
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()
        self.temporary.cleanup()

    def create(self, path, token, secret):
        """Returns the status and the message of the response."""
        if token != f"Bearer {TOKEN}":
            return 401, "Unauthorized"
        if path != f"/api/v1/namespaces/{NAMESPACE}/secrets":
            return 404, "page not found"
        name = secret["metadata"]["name"]
        if name in self.secrets:
            return 409, f'secrets "{name}" already exists'
        self.secrets[name] = secret["stringData"]
        self.metadata.append(secret["metadata"])
        return 201, "made"

    def handler(api):
        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"]))
                status, message = api.create(self.path, self.headers["Authorization"], json.loads(body))
                response = json.dumps({"message": message}).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(response)))
                self.end_headers()
                self.wfile.write(response)

            def log_message(self, *_):
                pass

        return Handler
