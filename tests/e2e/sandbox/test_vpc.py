"""Functions in private networks. Two networks have the same addresses, and each has its own PostgreSQL.

machine -- lan1 (an interface) -- red:  10.1.0.5, with a name server and a route to 203.0.113.7
        -- br2  (a bridge)     -- blue: 10.1.0.5, which has 203.0.113.7 too, but functions get no route there
        -- out0                -- the world of the worker's own network: 192.0.2.2
"""

import concurrent.futures
import contextlib
import ipaddress
import json
import os
import pathlib
import signal
import socket
import socketserver
import subprocess
import tempfile
import types

import pytest

from support.errors import refused
from support.external_servers import SECRET, package, postgres
from support.harness import ROLE, Cluster, active, create, hearth, invoke, invoke_ok, processes, until
from support.namespaces import inside, linked, run
from support.network_servers import Greet, Names, serve

HOST, FAR = "10.1.0.5", "203.0.113.7"
APP = f"""
import socket, time
def handler(event, context):
    what = event["do"]
    if what == "database":
        import pg8000.native
        database = pg8000.native.Connection("app", host="{HOST}", password="{SECRET}", database="postgres")
        return database.run("SELECT current_setting('cluster_name'), host(inet_client_addr())")[0]
    if what == "resolve":
        return socket.gethostbyname("db.example")
    if what == "api":
        import boto3
        return boto3.client("sts", **event["keys"]).get_caller_identity()["Account"]
    if what == "listen":
        with socket.create_server(("0.0.0.0", 8099)) as server, socket.socket(type=socket.SOCK_DGRAM) as route:
            route.connect(("{HOST}", 9))
            open("/tmp/" + event["marker"], "w").write(route.getsockname()[0])
            while True:
                with server.accept()[0] as connection:
                    connection.sendall(b"function")
    try:
        with socket.socket() as connection:
            if "device" in event:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, event["device"].encode())
            connection.settimeout(1)
            connection.connect((event["host"], event["port"]))
            connection.settimeout(10)
            return connection.recv(100).decode()
    except OSError as error:
        return error.strerror or "timeout"
"""


@contextlib.contextmanager
def network(machine, name, device):
    """A network behind a device of the machine, with PostgreSQL and small servers."""
    namespace, servers, database = f"hearth-{name}{os.getpid()}", [], None
    run("ip", "netns", "add", namespace)
    try:
        run("ip", "-n", machine, "link", "add", device, "up", "type", "veth", "peer", "name", "in0", "netns", namespace)
        for command in (
            "link set lo up",
            "link set in0 up",
            f"addr add {HOST}/24 dev in0",
            f"addr add {FAR}/32 dev lo",
        ):
            run("ip", "-n", namespace, *command.split())
        servers += [
            serve(namespace, socketserver.ThreadingTCPServer, ("0.0.0.0", port), Greet) for port in (7001, 7002)
        ]
        servers.append(serve(namespace, socketserver.ThreadingUDPServer, (HOST, 53), Names))
        # PostgreSQL refuses to be root, and pytest's directories are closed to other users.
        with tempfile.TemporaryDirectory(prefix="hearth-postgres-") as home:
            with inside(namespace):
                database = postgres(pathlib.Path(home), HOST, name)
                until(lambda: socket.create_connection((HOST, 5432), timeout=1).close() is None, "PostgreSQL listens")
            try:
                yield namespace
            finally:
                database.send_signal(signal.SIGINT)
                database.wait(30)
    finally:
        for server in servers:
            server.shutdown()
            server.server_close()
        run("ip", "netns", "del", namespace)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with linked("vpc") as (machine, outside), network(machine, "red", "lan1") as red, network(machine, "blue", "lan2"):
        run("ip", "-n", machine, "link", "add", "br2", "up", "type", "bridge")
        run("ip", "-n", machine, "link", "set", "lan2", "master", "br2")
        world = serve(outside, socketserver.ThreadingTCPServer, ("192.0.2.2", 7001), Greet)
        with inside(machine):
            cluster = Cluster(tmp_path_factory.mktemp("vpc"), workers=2, network="egress").start()
            try:
                same = ("--range", "10.1.0.0/24", "--addresses", "10.1.0.64-10.1.0.250")
                hearth(cluster, "networks", "add", "red", "--device", "lan1", *same, "--gateway", HOST, "--dns", HOST)
                hearth(cluster, "networks", "add", "blue", "--device", "br2", *same)
                yield types.SimpleNamespace(
                    cluster=cluster,
                    client=cluster.client(),
                    ec2=cluster.client(service="ec2"),
                    machine=machine,
                    red=red,
                )
            finally:
                cluster.stop()
                world.shutdown()
                world.server_close()


def subnet(site, name):
    (found,) = site.ec2.describe_subnets(Filters=[{"Name": "tag:Name", "Values": [name]}])["Subnets"]
    return found


def function(site, name, where, files=None, **members):
    """Creates a function with a security group of its own, and returns the id of the group."""
    group = site.ec2.create_security_group(GroupName=name, Description="of a test", VpcId=where["VpcId"])["GroupId"]
    config = {"SubnetIds": [where["SubnetId"]], "SecurityGroupIds": [group]}
    made = create(
        site.client,
        name,
        {**(files or {}), "app.py": APP},
        VpcConfig=config,
        MemorySize=512,
        **{"Timeout": 30, **members},
    )
    assert made["VpcConfig"]["VpcId"] == where["VpcId"]
    return group


def call(site, name, do="connect", **event):
    return invoke_ok(site.client, name, {"do": do, **event})


def tcp(port, **peer):
    return [{"IpProtocol": "tcp", "FromPort": port, "ToPort": port, **peer}]


def interfaces(site, group):
    return site.ec2.describe_network_interfaces(Filters=[{"Name": "group-id", "Values": [group]}])["NetworkInterfaces"]


@contextlib.contextmanager
def listening(site, name):
    """The address of a sandbox that accepts connections. The invocation ends with the kill of its processes."""
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        pool.submit(invoke, site.client, name, {"do": "listen", "marker": name})
        try:
            yield until(
                lambda: pathlib.Path(f"/proc/{processes(name)[0]}/root/tmp/{name}").read_text(), "the function listens"
            )
        finally:
            for pid in processes(name):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)


def test_each_function_reaches_the_database_of_its_own_network(site, name):
    for colour in ("red", "blue"):
        group = function(site, name + colour, subnet(site, colour), package())
        database, address = call(site, name + colour, "database")
        assert database == colour
        assert address in [
            one["PrivateIpAddress"] for found in interfaces(site, group) for one in found["PrivateIpAddresses"]
        ]
        assert ipaddress.ip_address("10.1.0.64") <= ipaddress.ip_address(address) <= ipaddress.ip_address("10.1.0.250")
    create(site.client, name, {"app.py": APP})
    assert not call(site, name, host=HOST, port=7001).startswith("hello"), "a function outside reaches neither"


def test_a_function_reaches_only_what_its_network_does(site, name):
    function(site, name + "red", subnet(site, "red"))
    function(site, name + "blue", subnet(site, "blue"))
    assert call(site, name + "red", host=FAR, port=7001).startswith("hello 10.1.0.")
    assert call(site, name + "red", "resolve") == "192.0.2.2"
    assert call(site, name + "blue", host=FAR, port=7001) == "Network is unreachable"
    # A prepared sandbox had the worker's network by this device.
    for event in ({}, {"device": "eth0"}):
        assert not call(site, name + "blue", host="192.0.2.2", port=7001, **event).startswith("hello")
    keys = {f"aws_{key}": site.cluster.info[key] for key in ("access_key_id", "secret_access_key")}
    assert call(site, name + "blue", "api", keys=keys) == "000000000000"


def test_rules_of_egress_hold_for_running_sandboxes(site, name):
    group = function(site, name, subnet(site, "red"))
    assert call(site, name, host=HOST, port=7002).startswith("hello")
    site.ec2.authorize_security_group_egress(
        GroupId=group, IpPermissions=tcp(7001, IpRanges=[{"CidrIp": f"{HOST}/32"}])
    )
    site.ec2.revoke_security_group_egress(
        GroupId=group, IpPermissions=[{"IpProtocol": "-1", "IpRanges": [{"CidrIp": "0.0.0.0/0"}]}]
    )
    until(lambda: call(site, name, host=HOST, port=7002) == "No route to host", "the port is closed")
    assert call(site, name, host=HOST, port=7001).startswith("hello")
    # Each worker reads the rules by itself, and the next call may meet the other one.
    until(lambda: call(site, name, host=FAR, port=7001) == "No route to host", "the other host is closed")
    assert call(site, name, "resolve") == "192.0.2.2", "security groups do not filter lookups"


def test_rules_of_ingress_hold_for_hosts_and_for_other_functions(site, name):
    red = subnet(site, "red")
    server, friend = function(site, name, red, Timeout=55), function(site, name + "friend", red)
    function(site, name + "other", red)
    with listening(site, name) as address:

        def from_host():
            with (
                inside(site.red),
                contextlib.suppress(OSError),
                socket.create_connection((address, 8099), timeout=1) as connection,
            ):
                connection.settimeout(10)
                return connection.recv(100)

        assert (from_host(), call(site, name + "friend", host=address, port=8099)) == (None, "timeout")
        site.ec2.authorize_security_group_ingress(
            GroupId=server, IpPermissions=tcp(8099, UserIdGroupPairs=[{"GroupId": friend}])
        )
        until(lambda: call(site, name + "friend", host=address, port=8099) == "function", "the other group is let in")
        assert (from_host(), call(site, name + "other", host=address, port=8099)) == (None, "timeout")
        site.ec2.authorize_security_group_ingress(
            GroupId=server, IpPermissions=tcp(8099, IpRanges=[{"CidrIp": f"{HOST}/32"}])
        )
        until(lambda: from_host() == b"function", "the host is let in")


def test_the_default_vpc_is_the_network_of_the_worker_behind_a_security_group(site, name):
    where = site.ec2.describe_subnets(Filters=[{"Name": "default-for-az", "Values": ["true"]}])["Subnets"][0]
    group = function(site, name, where)
    assert call(site, name, host="192.0.2.2", port=7001) == "hello 192.0.2.1"
    site.ec2.revoke_security_group_egress(
        GroupId=group, IpPermissions=[{"IpProtocol": "-1", "IpRanges": [{"CidrIp": "0.0.0.0/0"}]}]
    )
    until(lambda: call(site, name, host="192.0.2.2", port=7001) == "No route to host", "the way out is closed")


def test_sandboxes_that_are_linked_beforehand_work_and_keep_no_address(site, name):
    red = subnet(site, "red")
    group = function(site, name, red)
    names = [name, *(f"{name}-{number}" for number in range(3))]
    for other in names[1:]:
        create(
            site.client,
            other,
            {"app.py": APP},
            VpcConfig={"SubnetIds": [red["SubnetId"]], "SecurityGroupIds": [group]},
            MemorySize=512,
        )
    # The worker links sandboxes to the interface after the first start.
    assert all(call(site, one, host=HOST, port=7001).startswith("hello 10.1.0.") for one in names)
    address = interfaces(site, group)[0]["PrivateIpAddress"]

    def is_in_use():
        run("ip", "-n", site.red, "neigh", "flush", address)
        with inside(site.red), socket.socket(type=socket.SOCK_DGRAM) as probe:
            probe.sendto(b"", (address, 9))
        return (
            "lladdr"
            in subprocess.run(["ip", "-n", site.red, "neigh", "show", address], capture_output=True, text=True).stdout
        )

    until(is_in_use, "the interface answers")
    for one in names:
        site.client.delete_function(FunctionName=one)
    until(lambda: not is_in_use(), "the interface has left the network")


def test_a_used_up_range_is_an_error_until_addresses_are_free_again(site, name):
    hearth(
        site.cluster,
        "networks",
        "add",
        name,
        "--device",
        "lan1",
        "--range",
        "10.1.0.0/24",
        "--addresses",
        "10.1.0.20-10.1.0.21",
    )
    small = subnet(site, name)
    first, _ = function(site, name + "first", small), function(site, name + "second", small)
    assert call(site, name + "first", host=HOST, port=7001) == "hello 10.1.0.21"
    assert subnet(site, name)["AvailableIpAddressCount"] == 0
    assert refused(site.client.invoke, FunctionName=name + "second").code == "SubnetIPAddressLimitReachedException"
    assert refused(site.ec2.delete_security_group, GroupId=first).code == "DependencyViolation"
    site.client.delete_function(FunctionName=name + "first")
    site.ec2.delete_security_group(GroupId=first)
    # The host still has the MAC address of the first interface for this address, until it hears of the new one.
    assert (
        until(lambda: call(site, name + "second", host=HOST, port=7001), "the addresses are free") == "hello 10.1.0.21"
    )
    assert "change or delete them first" in hearth(site.cluster, "networks", "remove", name, check=False).stderr
    site.client.delete_function(FunctionName=name + "second")
    assert name not in hearth(site.cluster, "networks", "remove", name).stdout


def test_wrong_networks_are_rejected(site, name):
    red, blue = subnet(site, "red"), subnet(site, "blue")
    of_blue = site.ec2.describe_security_groups(Filters=[{"Name": "vpc-id", "Values": [blue["VpcId"]]}])[
        "SecurityGroups"
    ][0]["GroupId"]
    for subnets, group, text in [
        (
            ["subnet-0"],
            of_blue,
            "Error occurred while DescribeSubnets. EC2 Error Code: InvalidSubnetID.NotFound. "
            "EC2 Error Message: The subnet ID 'subnet-0' does not exist",
        ),
        ([blue["SubnetId"]], "sg-0", "InvalidGroup.NotFound"),
        ([red["SubnetId"]], of_blue, "must belong to the same VPC"),
        ([red["SubnetId"], blue["SubnetId"]], of_blue, "required to be in the same VPC"),
    ]:
        error = refused(
            create,
            client=site.client,
            name=name,
            files={"app.py": APP},
            VpcConfig={"SubnetIds": subnets, "SecurityGroupIds": [group]},
        )
        assert error.code == "InvalidParameterValueException" and text in error.message
    overlapping = hearth(
        site.cluster,
        "networks",
        "add",
        name,
        "--vpc",
        "red",
        "--device",
        "lan9",
        "--range",
        "10.1.0.0/25",
        "--addresses",
        "10.1.0.10-10.1.0.19",
        check=False,
    )
    assert overlapping.returncode == 1 and "overlapping networks need VPCs of their own" in overlapping.stderr
    hearth(
        site.cluster,
        "networks",
        "add",
        name,
        "--device",
        "lan9",
        "--range",
        "10.9.0.0/24",
        "--addresses",
        "10.9.0.10-10.9.0.19",
    )
    function(site, name, subnet(site, name))
    assert "has no network device lan9" in refused(site.client.invoke, FunctionName=name).message


def test_a_stack_has_security_groups_and_leaves_none(site, name):
    red, stacks = subnet(site, "red"), site.cluster.client(service="cloudformation")

    def template(port):
        rule = {"IpProtocol": "tcp", "FromPort": port, "ToPort": port, "CidrIp": "10.1.0.0/24"}
        own = {
            "GroupId": {"Ref": "Group"},
            "IpProtocol": "-1",
            "SourceSecurityGroupId": {"Ref": "Group"},
            "Description": str(port),
        }
        return json.dumps(
            {
                "Resources": {
                    "Group": {
                        "Type": "AWS::EC2::SecurityGroup",
                        "Properties": {"GroupDescription": "d", "VpcId": red["VpcId"], "SecurityGroupEgress": [rule]},
                    },
                    "Own": {"Type": "AWS::EC2::SecurityGroupIngress", "Properties": own},
                    "Function": {
                        "Type": "AWS::Lambda::Function",
                        "Properties": {
                            "FunctionName": name,
                            "Runtime": "python3.11",
                            "Handler": "index.handler",
                            "Role": ROLE,
                            "Timeout": 30,
                            "Code": {"ZipFile": APP},
                            "VpcConfig": {"SubnetIds": [red["SubnetId"]], "SecurityGroupIds": [{"Ref": "Group"}]},
                        },
                    },
                }
            }
        )

    def ended(status):
        stack = lambda: stacks.describe_stacks(StackName=made)["Stacks"][0]["StackStatus"]
        until(lambda: not stack().endswith("IN_PROGRESS"), "the operation ends")
        assert stack() == status, stacks.describe_stack_events(StackName=made)["StackEvents"]

    def reached():
        return [port for port in (7001, 7002) if call(site, name, host=HOST, port=port).startswith("hello")]

    made = stacks.create_stack(StackName=name, TemplateBody=template(7001))["StackId"]
    ended("CREATE_COMPLETE")
    active(site.client, name)
    assert reached() == [7001]
    stacks.update_stack(StackName=name, TemplateBody=template(70_000))
    ended("UPDATE_ROLLBACK_COMPLETE")
    (kept,) = site.ec2.describe_security_groups(Filters=[{"Name": "group-name", "Values": [f"{name}-*"]}])[
        "SecurityGroups"
    ]
    assert [rule["ToPort"] for rule in kept["IpPermissionsEgress"]] == [7001]
    stacks.update_stack(StackName=name, TemplateBody=template(7002))
    ended("UPDATE_COMPLETE")
    until(lambda: reached() == [7002], "the new rule holds")
    (group,) = site.client.get_function_configuration(FunctionName=name)["VpcConfig"]["SecurityGroupIds"]
    (shown,) = site.ec2.describe_security_groups(GroupIds=[group])["SecurityGroups"]
    assert shown["IpPermissions"][0]["UserIdGroupPairs"][0]["Description"] == "7002"
    stacks.delete_stack(StackName=name)
    ended("DELETE_COMPLETE")
    assert refused(site.ec2.describe_security_groups, GroupIds=[group]).code == "InvalidGroup.NotFound"


def test_killed_workers_give_their_addresses_back(site, name):
    group = function(site, name, subnet(site, "blue"))
    assert call(site, name, host=HOST, port=7001).startswith("hello") and interfaces(site, group)
    for worker in site.cluster.nodes("worker"):
        site.cluster.kill(worker)
        site.cluster.wait_restarted(worker)
    until(lambda: not interfaces(site, group), "the interfaces of the last incarnation are closed")
    until(lambda: call(site, name, host=HOST, port=7001).startswith("hello"), "the function answers")
