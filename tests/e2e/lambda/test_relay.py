"""The connections that a worker relays from functions to AWS's APIs (docs/operate/network.md)."""

import contextlib
import http.client
import os
import signal

import pytest

from support.accounts import create_account
from support.harness import Cluster, create, invoke, invoke_ok, until

# An eighth of the worker's descriptors. One sandbox may hold half of the slots.
SLOTS = 200

APP = """
import boto3, botocore.config, errno, http.client, select, socket, ssl, time
from concurrent.futures import ThreadPoolExecutor

held, context, pool = [], ssl.create_default_context(), ThreadPoolExecutor(4)
HOST = "sqs.us-east-1.amazonaws.com"

def connect(scheme):
    if scheme == "http":
        return http.client.HTTPConnection("127.0.0.1", timeout=30)
    return http.client.HTTPSConnection(HOST, timeout=30, context=context)

def hold(count, scheme="http"):
    for number in range(count):
        connection = connect(scheme)
        try:
            connection.request("GET", "/")
        except OSError as error:
            assert error.errno == errno.EMFILE, error
            return number
        connection.getresponse().read()
        held.append(connection)
    return count

def closed():
    return len(select.select([one.sock for one in held], [], [], 0)[0])

def client(service, scheme):
    config = botocore.config.Config(retries={"max_attempts": 0})
    return boto3.client(service, endpoint_url=f"{scheme}://{service}.us-east-1.amazonaws.com", config=config)

def poll_beside_idle_connections(queue, scheme, count):
    sqs = client("sqs", scheme)
    # The connection is idle for a while before the long poll uses it.
    sqs.list_queues()
    time.sleep(1)
    polling = pool.submit(sqs.receive_message, QueueUrl=queue, WaitTimeSeconds=20)
    time.sleep(1)
    hold(count, scheme)
    sqs.send_message(QueueUrl=queue, MessageBody="late")
    return polling.result()["Messages"][0]["Body"], closed()

def start_uploads(url, count):
    # Returns the number of requests that reach the gateway, which then waits for their bodies.
    host, path = url.split("/", 3)[2:]
    head = f"POST /{path} HTTP/1.1\\r\\nHost: {host}\\r\\nContent-Length: 9\\r\\nExpect: 100-continue\\r\\n\\r\\n"
    for number in range(count):
        held.append(connect("http"))
        held[-1].send(head.encode())
        if not select.select([held[-1].sock], [], [], 2)[0]:
            return number
        assert (response := held[-1].sock.recv(999)).startswith(b"HTTP/1.1 100"), response
    return count

def handler(event, context):
    return eval(event)
"""
NODE = """
const { STS } = require("@aws-sdk/client-sts");
let clients = 0;
exports.handler = async (credentials) => {
    await new STS({ credentials, maxAttempts: 1 }).getCallerIdentity({});
    return ++clients;
};
"""


@contextlib.contextmanager
def started(path, options=""):
    cluster = Cluster(path, gateways=2, options=options)
    command = ["prlimit", f"--nofile={8 * SLOTS}", *cluster.command()]
    cluster.command = lambda: command
    with cluster:
        yield cluster.with_role()


@pytest.fixture(scope="module")
def small(tmp_path_factory):
    with started(tmp_path_factory.mktemp("relay")) as cluster:
        yield cluster


def call(client, name, event):
    """Invokes a function with a concurrency of one. As on AWS, that allows ten requests a second."""

    def admitted():
        try:
            return invoke(client, name, event)
        except client.exceptions.TooManyRequestsException as error:
            reasons.add(error.response["Reason"])

    reasons = set()
    response, result = until(admitted, "the rate limit admits the request")
    assert reasons <= {"ReservedFunctionInvocationRateLimitExceeded"}
    assert "FunctionError" not in response, result
    return result


def function(client, name, **members):
    """Creates a function, and returns a callable that evaluates an expression in its sandbox."""
    create(client, name, {"app.py": APP}, Timeout=50, MemorySize=1024, **members)
    # A busy machine could otherwise start a second sandbox.
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=1)
    return lambda expression: call(client, name, f'"{expression}"')


def test_a_function_that_creates_an_sdk_client_in_each_invocation_does_not_hang(cluster, client, name):
    keys = {"accessKeyId": cluster.info["access_key_id"], "secretAccessKey": cluster.info["secret_access_key"]}
    create(client, name, {"app.js": NODE}, runtime="nodejs22.x", Timeout=50, MemorySize=2048)
    # A busy machine may start further sandboxes, so each sandbox counts its own clients.
    assert any(invoke_ok(client, name, keys) == 150 for _ in range(1_000))


def test_a_sandbox_may_use_all_its_descriptors(client, name):
    count, closed = function(client, name)("hold(2000), closed()")
    assert 1000 < count < 1024 and closed == 0


def test_idle_connections_of_frozen_sandboxes_make_room(small, name):
    holders = [function(small.client(), f"{name}-{n}") for n in range(6)]
    for holder, scheme in zip(holders, ["http", "https"] * 3):
        assert holder(f"hold(50, '{scheme}')") == 50
    assert [holders[n]("closed()") for n in (0, 1, 5)] == [50, 50, 0]


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_long_poll_outlasts_newer_idle_connections(small, name, scheme):
    queue = small.client(service="sqs").create_queue(QueueName=name)["QueueUrl"]
    body, closed = function(small.client(), name)(f"poll_beside_idle_connections('{queue}', '{scheme}', 130)")
    assert body == "late" and closed >= 130 - SLOTS // 2


def test_requests_in_flight_keep_their_slots_and_leave_some_to_other_accounts(tmp_path):
    with started(tmp_path, '[gateway]\nbody_idle_timeout = "2m"\n') as cluster:
        client, other = cluster.client(), create_account(cluster, "other")
        greedy = [function(client, f"greedy-{n}") for n in range(2)]
        url = client.create_function_url_config(FunctionName="greedy-0", AuthType="NONE")["FunctionUrl"]
        for action in ("InvokeFunctionUrl", "InvokeFunction"):
            client.add_permission(FunctionName="greedy-0", StatementId=action, Action=f"lambda:{action}", Principal="*")
        assert [one(f"start_uploads('{url}', {SLOTS})") for one in greedy] == [100, 38]
        # A third sandbox of the first account would get 14.
        assert function(other.client("lambda"), "f", role=other.role)("hold(30), closed()") == [30, 0]
        assert [one("closed()") for one in greedy] == [0, 0]


def test_connections_to_a_silent_gateway_are_closed(small, name):
    holder = function(small.client(), name)
    holder("hold(4, 'http') + hold(4, 'https')")
    [silent] = [node for node in small.nodes("gateway") if not small.info["endpoint"].endswith(node["addr"])]
    os.kill(silent["pid"], signal.SIGSTOP)
    try:
        until(lambda: holder("closed()") == 4, "half of the connections close", every=1)
        assert holder("hold(4), closed()") == [4, 4]
    finally:
        os.kill(silent["pid"], signal.SIGCONT)


def test_a_full_gateway_closes_idle_connections(tmp_path):
    with started(tmp_path, "[gateway]\nmax_connections = 20\n") as cluster, contextlib.ExitStack() as held:
        for _ in range(22):
            connection = http.client.HTTPConnection(cluster.info["endpoint"].removeprefix("http://"), timeout=30)
            held.callback(connection.close)
            connection.request("GET", "/")
            connection.getresponse().read()
            assert connection.sock, "the connection is kept alive"
