"""Signed requests that no SDK would send."""

import http.client
import json
import urllib.parse

import botocore.auth
import botocore.awsrequest
import botocore.credentials


def signed(cluster, method, path, body=b"", **changes):
    info = {**cluster.info, **changes}
    request = botocore.awsrequest.AWSRequest(method, info["endpoint"] + path, data=body)
    keys = botocore.credentials.Credentials(info["access_key_id"], info["secret_access_key"])
    botocore.auth.SigV4Auth(keys, "lambda", info["region"]).add_auth(request)
    return dict(request.headers.items())


def ask(cluster, method, path, document=None, headers=()):
    """(status, error code, document) of a request that no SDK would send."""
    body = b"" if document is None else json.dumps(document).encode()
    connection = http.client.HTTPConnection(urllib.parse.urlparse(cluster.info["endpoint"]).netloc, timeout=30)
    connection.request(method, path, body, {**signed(cluster, method, path, body), **dict(headers)})
    response = connection.getresponse()
    text = response.read()
    assert len(response.headers["x-amzn-requestid"]) == 36
    return response.status, response.headers.get("x-amzn-errortype"), json.loads(text) if text else None
