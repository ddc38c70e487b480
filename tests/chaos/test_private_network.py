"""A private network on several machines. Each node has a namespace of its own, and the workers have a second link to a
switch."""

import concurrent.futures
import json
import socket
import types

import boto3
import pytest

from net import Net, sh
from nodes import ACCESS_KEY, HEARTH, SECRET_KEY, Cluster
from support.harness import create, invoke, until
from support.namespaces import inside

HOST = "10.1.0.5"
APP = f"""
import socket
def handler(event, context):
    if "peer" in event:
        try:
            with socket.create_connection((event["peer"], 8099), timeout=1) as connection:
                connection.settimeout(10)
                return connection.recv(100).decode()
        except OSError as error:
            return error.strerror or "timeout"
    # The host learns the address by this connection. The first guest ends the invocation.
    with socket.create_server(("0.0.0.0", 8099)) as server, socket.create_connection(("{HOST}", event["port"])):
        server.accept()[0].sendall(b"welcome")
"""


@pytest.fixture
def site(tmp_path):
    net, cluster = Net().make(), None
    try:
        with inside(net.hub):
            cluster = Cluster(net, tmp_path)
            sh("ip", "link", "add", "switch", "up", "type", "bridge")
            sh("ip", "addr", "add", f"{HOST}/24", "dev", "switch")
            for worker in cluster.of("worker"):
                port = f"lan-{worker.name}"
                sh(
                    "ip",
                    "link",
                    "add",
                    port,
                    "up",
                    "master",
                    "switch",
                    "type",
                    "veth",
                    "peer",
                    "name",
                    "lan",
                    "netns",
                    f"{net.tag}-{worker.name}",
                )
                net.inside(worker.name, "ip", "link", "set", "lan", "up")
            cluster.start()
            at = ("--controller", f"{cluster.leader().address}:7400", "--tls-dir", tmp_path / "operator")
            session = boto3.Session(ACCESS_KEY, SECRET_KEY, region_name="us-east-1")
            yield types.SimpleNamespace(
                hearth=lambda *words: sh(HEARTH, *words, *at),
                client=lambda service: session.client(service, endpoint_url=f"http://{cluster.endpoints()[0]}"),
            )
    finally:
        if cluster:
            cluster.stop()
        net.stop()


def test_security_groups_hold_between_functions_on_different_machines(site):
    site.hearth(
        "networks", "add", "lan", "--device", "lan", "--range", "10.1.0.0/24", "--addresses", "10.1.0.64-10.1.0.250"
    )
    client, ec2, groups = site.client("lambda"), site.client("ec2"), {}
    (subnet,) = ec2.describe_subnets(Filters=[{"Name": "tag:Name", "Values": ["lan"]}])["Subnets"]
    for name in ("server", "friend", "other"):
        groups[name] = ec2.create_security_group(GroupName=name, Description="of a test", VpcId=subnet["VpcId"])[
            "GroupId"
        ]
        create(
            client,
            name,
            {"app.py": APP},
            Timeout=55,
            VpcConfig={"SubnetIds": [subnet["SubnetId"]], "SecurityGroupIds": [groups[name]]},
        )

    def worker(name):
        found = ec2.describe_network_interfaces(Filters=[{"Name": "group-id", "Values": [groups[name]]}])[
            "NetworkInterfaces"
        ]
        (only,) = {interface["Description"].rpartition("-")[2] for interface in found}
        return only

    with socket.create_server((HOST, 0)) as host, concurrent.futures.ThreadPoolExecutor(1) as pool:
        host.settimeout(60)
        # A thread is in the namespace of the thread that starts it.
        served = pool.submit(invoke, client, "server", {"port": host.getsockname()[1]})
        guest, (address, _) = host.accept()
        with guest:
            site.hearth("drain", worker("server"))
            until(
                lambda: any(node.get("draining") for node in json.loads(site.hearth("nodes", "--json"))["nodes"]),
                "the worker drains",
            )
            call = lambda name: invoke(client, name, {"peer": address})[1]
            assert (call("friend"), call("other")) == ("timeout", "timeout")
            assert worker("server") != worker("friend") == worker("other")
            rule = {
                "IpProtocol": "tcp",
                "FromPort": 8099,
                "ToPort": 8099,
                "UserIdGroupPairs": [{"GroupId": groups["friend"]}],
            }
            ec2.authorize_security_group_ingress(GroupId=groups["server"], IpPermissions=[rule])
            until(lambda: call("other") == "timeout" and call("friend") == "welcome", "the friend alone is let in")
        assert "FunctionError" not in served.result()[0]
