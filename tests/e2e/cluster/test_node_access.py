"""What the certificate of a worker or an operator gives, before and after it is revoked. The sweeps call every internal
RPC that the `.proto` files define, so a new one is denied here until it is listed."""

import base64
import contextlib
import json
import os
import pathlib
import re
import signal
import socket
import ssl
import subprocess
import urllib.parse

import h2.config
import h2.connection
import h2.events
import pytest

from support.capacity_providers import on, provide, tags
from support.harness import HEARTH, Cluster, create, hearth, invoke, until

PROTOS = pathlib.Path(__file__).parents[3] / "proto/proto/hearth/internal/v1"
OK, DENIED = 0, 7
SECRET = b"only-for-gpu-workers"
# The RPCs that the access table allows to workers. Each has a check of its own below, or no data of tenants.
FOR_WORKERS = {
    "BlobPeer/GetBlob",
    "Catalog/Follow",
    "Catalog/Interfaces",
    "Catalog/LogGroups",
    "Catalog/RuntimeArchives",
    "SegmentStore/Upload",
    "Trust/Bundle",
    "Trust/Renew",
    "WorkerRegistry/Session",
}


def all_rpcs():
    found = []
    for file in sorted(PROTOS.glob("*.proto")):
        for kind, name in re.findall(r"^\s*(service|rpc) (\w+)", file.read_text(), re.M):
            if kind == "service":
                service = name
            else:
                found.append(f"{service}/{name}")
    assert len(found) > 50 and FOR_WORKERS < set(found)
    return found


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    """One field in protobuf's encoding."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    value = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(value)) + value


def connect(node, pem):
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(pem)
    context.set_alpn_protocols(["h2"])
    host, port = node["addr"].rsplit(":", 1)
    return context.wrap_socket(socket.create_connection((host, int(port)), timeout=30))


class Call:
    """One gRPC call on its own connection. gRPC's library would need a host name in the server's certificate."""

    def __init__(self, node, pem, rpc, message=b"", stays_open=False):
        self.socket, host = connect(node, pem), node["addr"].rsplit(":", 1)[0]
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
        self.h2.initiate_connection()
        target = {":method": "POST", ":scheme": "https", ":authority": host, ":path": f"/hearth.internal.v1.{rpc}"}
        self.h2.send_headers(1, [*target.items(), ("content-type", "application/grpc"), ("te", "trailers")])
        self.h2.send_data(1, b"\0" + len(message).to_bytes(4, "big") + message, end_stream=not stays_open)
        self.data, self.status, self.message, self.is_closed = b"", None, "", False

    def read(self, is_enough=lambda data: False):
        """Reads until the call has a status, its connection is closed, or its data is enough."""
        for _ in range(100):
            if self.status is not None or self.is_closed or is_enough(self.data):
                return self
            received = b""
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                self.socket.sendall(self.h2.data_to_send())
                received = self.socket.recv(1 << 16)
            self.is_closed = not received
            for event in self.h2.receive_data(received):
                if isinstance(event, h2.events.DataReceived):
                    self.data += event.data
                elif isinstance(event, (h2.events.ResponseReceived, h2.events.TrailersReceived)):
                    headers = dict(event.headers)
                    if "grpc-status" in headers:
                        self.status = int(headers["grpc-status"])
                        self.message = urllib.parse.unquote(headers.get("grpc-message", ""))
        raise AssertionError("the call did not complete")


def call(node, pem, rpc, message=b""):
    started = Call(node, pem, rpc, message)
    with started.socket:
        return started.read()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Worker 101 may run the function `private`, and worker 102 may not."""
    extra = ["--worker-label", "101:gpu=yes", "--worker-label", "101:reserved-for=000000000000"]
    with Cluster(tmp_path_factory.mktemp("access"), controllers=1, workers=2, gateways=1, extra=extra) as cluster:
        client = cluster.client()
        cluster.with_role()
        provide(client, "gpu", PropagateTags=tags(gpu="yes"))
        app = {"app.py": "def handler(e, c):\n    return 1\n"}
        variables = {"Variables": {"SECRET": SECRET.decode()}}
        create(client, "private", app, CapacityProviderConfig=on("gpu"), Environment=variables)
        yield cluster


def controller(site):
    return site.nodes("controller")[0]


def cluster_id(site):
    return json.loads((site.data_dir / "data/cluster.json").read_text())["cluster_id"]


def certificate(site, worker):
    return site.data_dir / f"data/worker-{worker}/tls/node.pem"


def issue(site, out, *words):
    command = [HEARTH, "ca", "issue", "--ca", site.data_dir / "data/ca", "--cluster-id", cluster_id(site), "--out", out]
    return subprocess.run([*command, *words], capture_output=True, text=True, check=True, timeout=60)


def follow(site, pem, claimed_id):
    key = field(1, "000000000000") + field(2, "private")
    request = field(1, claimed_id) + field(2, field(1, key))
    return Call(controller(site), pem, "Catalog/Follow", request, stays_open=True)


def read_further_updates(stream):
    """An idle stream sends an update each second, so the second one is built after the request was handled."""
    for _ in range(2):
        size = len(stream.data)
        stream.read(lambda data, size=size: len(data) > size)
    return stream.data


def get_code(site, pem):
    digest = base64.b64decode(site.client().get_function_configuration(FunctionName="private")["CodeSha256"])
    return call(controller(site), pem, "BlobPeer/GetBlob", field(1, cluster_id(site)) + field(2, digest))


def test_the_assigned_worker_gets_variables_credentials_and_code(site):
    stream = follow(site, certificate(site, 101), 101)
    with stream.socket:
        data = stream.read(lambda data: SECRET in data and b"ASIA" in data).data
    assert SECRET in data and b"ASIA" in data
    assert get_code(site, certificate(site, 101)).status == OK
    assert invoke(site.client(), "private")[1] == 1


def test_an_unassigned_worker_gets_nothing_from_any_rpc(site):
    pem = certificate(site, 102)
    for rpc in all_rpcs():
        at_controller = call(controller(site), pem, rpc)
        assert ("may not call" in at_controller.message) == (rpc not in FOR_WORKERS), (rpc, at_controller.message)
        assert SECRET not in at_controller.data, rpc
        if rpc not in FOR_WORKERS:
            assert call(site.nodes("worker")[0], pem, rpc).status == DENIED, rpc

    stream = follow(site, pem, 101)
    with stream.socket:
        stream.read(lambda data: b"private" in data)
        data = read_further_updates(stream)
    assert b"private" in data and SECRET not in data and b"ASIA" not in data
    assert get_code(site, pem).status == DENIED
    spec = {"account": "000000000000", "id": "eni-1", "subnets": ["s"], "groups": [], "in_use": 0, "devices": []}
    request = field(1, 102) + field(2, json.dumps({"open": spec, "close": []}))
    assert "runs no function" in call(controller(site), pem, "Catalog/Interfaces", request).message


def test_only_a_gateway_gets_a_link_for_invocations(site, tmp_path):
    preface = b"HEARTH-INVOCATIONS/1\r\n\r\n"

    def handshake(pem):
        with connect(site.nodes("worker")[0], pem) as link, contextlib.suppress(ConnectionError, ssl.SSLError):
            link.sendall(preface + b"\0")
            return link.recv(len(preface))
        return b""

    issue(site, tmp_path, "--role", "gateway", "--id", "250")
    assert handshake(tmp_path / "node.pem") == preface
    assert handshake(certificate(site, 102)) == b""


def test_a_worker_cannot_claim_labels_or_another_id(site):
    for id, reason in [(102, "hearth label 102 gpu=yes"), (101, "is not worker 101")]:
        label = field(1, "gpu") + field(2, "yes")
        register = field(1, id) + field(2, 2**62) + field(3, "127.0.0.1:1") + field(4, 1024) + field(6, label)
        rejected = call(controller(site), certificate(site, 102), "WorkerRegistry/Session", field(1, register))
        assert rejected.status == DENIED and reason in rejected.message, rejected.message


def test_a_worker_that_is_not_registered_gets_nothing(site, tmp_path):
    issue(site, tmp_path, "--role", "worker", "--id", "150")
    pem = tmp_path / "node.pem"
    stream = follow(site, pem, 150)
    with stream.socket:
        assert b"private" not in read_further_updates(stream)
    assert get_code(site, pem).status == DENIED
    for rpc in ("Catalog/LogGroups", "Trust/Renew"):
        assert call(controller(site), pem, rpc).status == DENIED, rpc
    assert call(controller(site), pem, "SegmentStore/Upload", field(1, "000000000000")).status == DENIED
    label = field(1, "gpu") + field(2, "yes")
    register = field(1, 150) + field(2, 1) + field(3, "127.0.0.1:1") + field(4, 1024) + field(6, label)
    rejected = call(controller(site), pem, "WorkerRegistry/Session", field(1, register))
    assert rejected.status == DENIED and "hearth label 150 gpu=yes" in rejected.message, rejected.message


def test_a_reserved_worker_uploads_only_for_its_accounts(site):
    def upload(account):
        return call(controller(site), certificate(site, 101), "SegmentStore/Upload", field(1, account))

    assert "unknown kind of segment" in upload("000000000000").message
    assert "reserved for other accounts" in upload("111111111111").message


def test_an_operator_is_revoked_alone(site, tmp_path):
    id = re.search(r"hearth revoke operator (\d+)", issue(site, tmp_path, "--role", "operator").stderr)[1]
    pem = tmp_path / "node.pem"
    assert call(controller(site), pem, "ClusterAdmin/Members").status == OK
    assert "check its digits" in hearth(site, "revoke", "operator", int(id) + 1, check=False).stderr
    assert "root-key rotate" in hearth(site, "revoke", "operator", id).stderr
    for rpc in all_rpcs():
        assert "was removed" in call(controller(site), pem, rpc).message, rpc
    hearth(site, "revoke", "operator", id, "--undo")
    assert call(controller(site), pem, "ClusterAdmin/Members").status == OK
    assert "replace the CA" in hearth(site, "revoke", "operator", 0, check=False).stderr
    assert "is a member" in hearth(site, "revoke", "controller", controller(site)["id"], check=False).stderr


def test_a_removed_worker_loses_its_streams_and_every_rpc(site):
    worker, pem = site.nodes("worker")[1], certificate(site, 102)
    stream = follow(site, pem, 102)
    stream.read(lambda data: data)
    # The process would exit when it is rejected, and be restarted.
    os.kill(worker["pid"], signal.SIGSTOP)
    try:
        hearth(site, "forget", worker["id"], "--force")
        with stream.socket:
            assert stream.read().is_closed
        for rpc in all_rpcs():
            rejected = call(controller(site), pem, rpc)
            assert rejected.status == DENIED and "was removed" in rejected.message, (rpc, rejected.message)
    finally:
        os.kill(worker["pid"], signal.SIGCONT)
    assert until(lambda: invoke(site.client(), "private"), "the other worker responds")[1] == 1
