"""Red exhausts each resource of a gateway. Blue, at the same address, gets no error, and red recovers afterwards."""

import contextlib
import socket
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from websockets.sync.client import connect

from support.accounts import NOISY, create_account
from support.harness import Cluster, create, invoke, until
from support.metrics import metric

CONNECTIONS, REQUESTS = 64, 48
# The timeouts are longer than a client waits, so a request that needed them to free something would fail.
OPTIONS = f"""
[gateway]
max_connections = {CONNECTIONS}
max_requests = {REQUESTS}
header_timeout = "100s"
body_idle_timeout = "100s"
"""
EVICTED, SHED = "hearth_gateway_evicted_connections_total", "hearth_gateway_shed_total"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("resources"), options=OPTIONS) as cluster:
        yield cluster


def with_function(account):
    create(account.client(), "work", NOISY, role=account.role)
    return account


@pytest.fixture(scope="module")
def red(cluster):
    red = with_function(create_account(cluster, "red"))
    red.root.s3.create_bucket(Bucket="of-red")
    red.root.s3.put_object(Bucket="of-red", Key="large", Body=bytes(16 << 20))
    return red


@pytest.fixture(scope="module")
def blue(cluster):
    return with_function(create_account(cluster, "blue"))


def work(account):
    """Invokes and writes on new connections."""
    assert invoke(account.client(), "work", 1)[1] == 1
    account.client("ssm").put_parameter(Name="p", Value="x", Type="String", Overwrite=True)
    return True


def send(url, data, wait=False):
    """Returns a connection that has sent `data`. The gateway may have closed it already."""
    parts = urllib.parse.urlsplit(url)
    connection = socket.create_connection((parts.hostname, parts.port), timeout=10)
    with contextlib.suppress(ConnectionError):
        connection.sendall(data)
        if wait:
            connection.recv(1)
    return connection


def head(method, url, headers):
    parts = urllib.parse.urlsplit(url)
    lines = [f"{method} {parts.path} HTTP/1.1", f"Host: {parts.netloc}", *(f"{k}: {v}" for k, v in headers.items())]
    return "\r\n".join([*lines, "", ""]).encode()


def signed_head(account, service, method, path, body=b""):
    url, headers = account.info["endpoint"] + path, {"Content-Length": str(len(body))}
    if service == "s3":
        headers["X-Amz-Content-SHA256"] = "UNSIGNED-PAYLOAD"
    request = AWSRequest(method, url, headers, body)
    credentials = Credentials(account.keys["AccessKeyId"], account.keys["SecretAccessKey"])
    SigV4Auth(credentials, service, account.info["region"]).add_auth(request)
    return head(method, url, request.headers)


# Each of these takes an account, and returns a function that opens one connection.


def raw(data):
    return lambda red: lambda: send(red.info["endpoint"], data)


def console(red):
    return lambda: send(red.cluster.console_url(), b"GET / HT")


def signed_get(service, path):
    return lambda red: lambda: send(red.info["endpoint"], signed_head(red, service, "GET", path), wait=True)


def unfinished_invocation(red):
    data = signed_head(red, "lambda", "POST", "/2015-03-31/functions/work/invocations", b"12") + b"1"
    return lambda: send(red.info["endpoint"], data)


def unfinished_form(red):
    form = red.root.s3.generate_presigned_post("of-red", "upload")
    part = '--b\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n{}'
    parts = [part.format(name, "", value) for name, value in form["fields"].items()]
    body = "\r\n".join([*parts, part.format("file", '; filename="f"', "x" * 100)]).encode()
    headers = {"Content-Type": "multipart/form-data; boundary=b", "Content-Length": len(body) + 1000}
    return lambda: send(form["url"], head("POST", form["url"], headers) + body)


def unfinished_anonymous(path, content_type):
    def prepare(red):
        url = red.info["endpoint"] + path
        return lambda: send(url, head("POST", url, {"Content-Type": content_type, "Content-Length": 1000}) + b"-")

    return prepare


def websocket(red):
    apis = red.client("apigatewayv2")
    api = apis.create_api(Name="chat", ProtocolType="WEBSOCKET", RouteSelectionExpression="$request.body.action")
    integration = apis.create_integration(ApiId=api["ApiId"], IntegrationType="MOCK")["IntegrationId"]
    apis.create_route(ApiId=api["ApiId"], RouteKey="$default", Target=f"integrations/{integration}")
    apis.create_stage(ApiId=api["ApiId"], StageName="prod", AutoDeploy=True)
    url = f"{api['ApiEndpoint']}/prod"

    def is_known():
        with connect(url):
            return True

    until(is_known, "the stage is known")
    return lambda: connect(url, close_timeout=1)


# The way to hold a resource, the number of connections that exhausts it, and the metric that shows it.
RESOURCES = {
    "silent-connections": (raw(b""), 2 * CONNECTIONS, EVICTED),
    "unfinished-heads": (raw(b"GET / HTTP/1.1\r\nHost: "), 2 * CONNECTIONS, EVICTED),
    "tls-handshakes": (raw(b"\x16\x03\x01\x02\x00\x01"), 2 * CONNECTIONS, EVICTED),
    "http2": (raw(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"), 2 * CONNECTIONS, EVICTED),
    "console-port": (console, 2 * CONNECTIONS, EVICTED),
    "idle-signed-connections": (signed_get("lambda", "/2015-03-31/functions"), 2 * CONNECTIONS, EVICTED),
    "unread-responses": (signed_get("s3", "/of-red/large"), CONNECTIONS + 4, EVICTED),
    "websockets": (websocket, CONNECTIONS + 4, EVICTED),
    "requests": (unfinished_invocation, REQUESTS + 2, SHED),
    "form-uploads": (unfinished_form, REQUESTS + 2, SHED),
    "form-fields": (unfinished_anonymous("/of-red", "multipart/form-data; boundary=b"), REQUESTS + 2, SHED),
    "unsigned-forms": (unfinished_anonymous("/", "application/x-www-form-urlencoded"), REQUESTS + 2, SHED),
}


@pytest.mark.parametrize("resource", RESOURCES)
def test_an_exhausted_resource_is_still_available_to_another_account(cluster, red, blue, resource):
    prepare, count, name = RESOURCES[resource]
    [gateway] = cluster.nodes("gateway")
    hold, before = prepare(red), metric(gateway, name)
    with contextlib.ExitStack() as held:
        for _ in range(count):
            held.enter_context(hold())
        until(lambda: metric(gateway, name) >= before + 4, "red reaches the limit")
        work(blue)
    until(lambda: work(red), "red recovers")


def test_rsa_keys_are_generated_in_turns(red, blue):
    def generate(kms, key):
        kms.generate_data_key_pair(KeyId=key, KeyPairSpec="RSA_2048")

    of_red, of_blue = (
        (kms, kms.create_key()["KeyMetadata"]["KeyId"]) for kms in (red.client("kms"), blue.client("kms"))
    )
    with ThreadPoolExecutor(12) as pool:
        flood = [pool.submit(generate, *of_red) for _ in range(24)]
        flood[0].result()
        generate(*of_blue)
    for call in flood:
        call.result()
