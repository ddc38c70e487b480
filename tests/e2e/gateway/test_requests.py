"""Requests that are wrong in ways no SDK sends: signatures, dates, bodies, slow clients."""

import datetime
import http.client
import socket
import urllib.parse

import boto3
import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest

from support.harness import create, until
from support.principals import error_of
from support.raw_requests import signed

APP = {"app.py": "def handler(e, c):\n    return 1\n"}


def send(cluster, method, path, headers, body=b""):
    connection = http.client.HTTPConnection(urllib.parse.urlparse(cluster.info["endpoint"]).netloc, timeout=30)
    connection.request(method, path, body, headers)
    response = connection.getresponse()
    return response.status, response.headers.get("x-amzn-errortype", "").split(":")[0], response.read()


LIST = "/2015-03-31/functions/"


def test_a_signed_request_is_accepted(cluster):
    assert send(cluster, "GET", LIST, signed(cluster, "GET", LIST))[0] == 200


def test_a_wrong_secret_is_rejected(cluster):
    status, kind, _ = send(cluster, "GET", LIST, signed(cluster, "GET", LIST, secret_access_key="x" * 40))
    assert (status, kind) == (403, "InvalidSignatureException")


def test_an_unknown_key_is_rejected(cluster):
    status, kind, _ = send(cluster, "GET", LIST, signed(cluster, "GET", LIST, access_key_id="AKIAAAAAAAAAAAAAAAAA"))
    assert (status, kind) == (403, "UnrecognizedClientException")


def test_no_signature_is_rejected(cluster):
    status, kind, _ = send(cluster, "GET", LIST, {})
    assert (status, kind) == (403, "MissingAuthenticationTokenException")


def test_an_expired_date_is_rejected(cluster, monkeypatch):
    old = datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=1)

    monkeypatch.setattr(botocore.auth, "get_current_datetime", lambda *_, **__: old.replace(tzinfo=None), raising=False)
    headers = signed(cluster, "GET", LIST)
    assert headers["X-Amz-Date"] == old.strftime("%Y%m%dT%H%M%SZ")
    status, kind, body = send(cluster, "GET", LIST, headers)
    assert (status, kind) == (403, "InvalidSignatureException") and b"Signature expired" in body


def test_a_changed_body_is_rejected(cluster, client, name):
    create(client, name, APP)
    path = f"/2015-03-31/functions/{name}/invocations"
    status, kind, _ = send(cluster, "POST", path, signed(cluster, "POST", path, b'{"a":1}'), b'{"a":2}')
    assert (status, kind) == (403, "InvalidSignatureException")


def test_a_truncated_body_does_no_harm(cluster, client, name):
    create(client, name, APP)
    path = f"/2015-03-31/functions/{name}/invocations"
    headers = signed(cluster, "POST", path, b'{"a":1}')
    host, port = urllib.parse.urlparse(cluster.info["endpoint"]).netloc.split(":")
    with socket.create_connection((host, int(port)), 30) as connection:
        head = f"POST {path} HTTP/1.1\r\nhost: {host}:{port}\r\ncontent-length: 100\r\n"
        head += "".join(f"{k}: {v}\r\n" for k, v in headers.items())
        connection.sendall(head.encode() + b"\r\n" + b'{"a":1}')
        connection.shutdown(socket.SHUT_WR)
        response = connection.recv(4096)
    assert response == b"" or response.split()[1] in (b"400", b"408"), response
    assert client.invoke(FunctionName=name, Payload=b"{}")["StatusCode"] == 200


def test_a_client_that_dribbles_its_head_is_let_go(cluster):
    host, port = urllib.parse.urlparse(cluster.info["endpoint"]).netloc.split(":")
    with socket.create_connection((host, int(port)), 60) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nhost: x\r\n")
        connection.settimeout(40)
        response = connection.recv(4096)
    assert response == b"" or response.split()[1] in (b"400", b"408"), response


def test_an_unknown_path_is_an_unknown_operation(cluster):
    status, kind, _ = send(cluster, "GET", "/nowhere", signed(cluster, "GET", "/nowhere"))
    assert (status, kind) == (404, "UnknownOperationException")


def test_a_document_that_is_not_json_is_rejected(cluster):
    status, kind, body = send(cluster, "POST", LIST, signed(cluster, "POST", LIST, b"{"), b"{")
    assert status == 400 and kind in ("InvalidRequestContentException", "SerializationException"), (kind, body)


def test_one_date_header(cluster):
    connection = http.client.HTTPConnection(urllib.parse.urlparse(cluster.info["endpoint"]).netloc, timeout=30)
    connection.request("GET", LIST, headers=signed(cluster, "GET", LIST))
    response = connection.getresponse()
    response.read()
    assert len(response.headers.get_all("date")) == 1
    assert len(response.headers["x-amzn-requestid"]) == 36


def test_a_presigned_request_is_accepted_and_one_after_its_time_is_not(cluster):
    info = cluster.info
    keys = botocore.credentials.Credentials(info["access_key_id"], info["secret_access_key"])
    request = botocore.awsrequest.AWSRequest("GET", info["endpoint"] + LIST)
    botocore.auth.SigV4QueryAuth(keys, "lambda", info["region"], expires=60).add_auth(request)
    url = urllib.parse.urlparse(request.url)
    assert send(cluster, "GET", f"{url.path}?{url.query}", {})[0] == 200
    changed = url.query.replace("X-Amz-Expires=60", "X-Amz-Expires=61")
    assert send(cluster, "GET", f"{url.path}?{changed}", {})[0] == 403


def test_node_pages_tell_the_truth(cluster):
    for node in cluster.info["nodes"]:
        for path in ("/healthz", "/readyz", "/metrics"):

            def page():
                connection = http.client.HTTPConnection(node["admin_addr"], timeout=10)
                connection.request("GET", path)
                response = connection.getresponse()
                text = response.read().decode()
                assert response.status == 200 or (path, response.status) == ("/readyz", 503), (node, path, text)
                return response.status == 200 and text

            # A node whose leader was silent for a moment is not ready for a moment.
            text = until(page, f"{path} of {node}")
        assert "hearth_" in text


@pytest.mark.parametrize(
    "service, action",
    [
        ("cloudformation", "ListStacks"),
        ("cloudwatch", "ListDashboards"),
        ("ec2", "DescribeVpcs"),
        ("iam", "ListRoles"),
        ("sns", "ListTopics"),
        ("sqs", "ListQueues"),
        ("sts", "GetCallerIdentity"),
    ],
)
@pytest.mark.parametrize("signer", [botocore.auth.SigV4Auth, botocore.auth.SigV4QueryAuth])
def test_the_query_protocol_accepts_a_signed_get(cluster, service, action, signer):
    model, info = cluster.client(service=service).meta.service_model, cluster.info
    url = f"{info['endpoint']}/?Action={action}&Version={model.api_version}"
    request = botocore.awsrequest.AWSRequest("GET", url)
    keys = botocore.credentials.Credentials(info["access_key_id"], info["secret_access_key"])
    signer(keys, model.signing_name, info["region"]).add_auth(request)
    path, headers, expected = request.url.removeprefix(info["endpoint"]), dict(request.headers), f"<{action}Response"
    status, _, body = send(cluster, "GET", path, headers)
    assert status == 200 and expected in body.decode(), body
    assert send(cluster, "GET", path + "&MaxItems=1", headers)[0] in (401, 403)
    status, _, body = send(cluster, "GET", path, headers, b"Action=Other")
    assert status in (401, 403) or expected in body.decode(), body


def test_a_request_for_another_region_learns_the_region_of_the_cluster(cluster):
    def client(service):
        keys = [cluster.info["access_key_id"], cluster.info["secret_access_key"]]
        return boto3.Session(*keys, region_name="eu-west-3").client(service, endpoint_url=cluster.info["endpoint"])

    region = cluster.info["region"]
    for service, operation in [
        ("lambda", "list_functions"),
        ("cloudformation", "list_stacks"),
        ("dynamodb", "list_tables"),
        ("ec2", "describe_vpcs"),
        ("sqs", "list_queues"),
    ]:
        message = error_of(getattr(client(service), operation))[1]
        assert f"region is '{region}'" in message and "--region" in message, service
    for service, operation in [("iam", "list_roles"), ("s3", "list_buckets"), ("sts", "get_caller_identity")]:
        assert error_of(getattr(client(service), operation)) == ("", "")
    assert [one["RegionName"] for one in cluster.client(service="ec2").describe_regions()["Regions"]] == [region]
