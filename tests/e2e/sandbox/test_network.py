"""The network of functions, in network namespaces of the test's own: one is the machine of the cluster, one the world.

function -- router (the worker's) -- machine 192.0.2.1 -- 192.0.2.2 world, which also has 10.9.0.1 and METADATA
"""

import concurrent.futures
import pathlib
import socket
import socketserver
import subprocess
import uuid

import pytest

from support.harness import Cluster, create, hearth, invoke, invoke_ok, processes, until
from support.namespaces import inside, linked, run
from support.network_servers import Greet, Names, serve
from support.snapstart import SNAP_START, optimized

APP = """
import socket, time, urllib.request
def attempt(host, port, timeout):
    try:
        with socket.create_connection((host, port), timeout=timeout) as connection:
            # The kernel connects; who greets is a process that may have to wait for its turn.
            connection.settimeout(10)
            return connection.recv(100).decode() or "silence"
    except TimeoutError:
        return "timeout"
    except OSError as error:
        return error.strerror or str(error)
def handler(event, context):
    what = event["do"]
    if what == "connect":
        return attempt(event["host"], event["port"], event.get("timeout", 2))
    if what == "exit":
        raise SystemExit
    if what == "resolve":
        return socket.gethostbyname(event["name"])
    if what == "addresses":
        return [line.split()[-1] for line in open("/proc/net/fib_trie") if "32 host" in line or "|--" in line]
    if what == "listen":
        with socket.create_server(("0.0.0.0", 8099)) as server, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as route:
            route.connect(("192.0.2.2", 9))
            own = route.getsockname()[0]
            socket.create_connection((own, 8099), timeout=2).close()
            server.accept()
            # The test reads it there, and knows that whoever reaches this address is heard.
            with open("/tmp/" + event["marker"], "w") as file:
                file.write(own)
            server.settimeout(event["for"])
            try:
                return server.accept()[1][0] + " came"
            except TimeoutError:
                return "nobody came"
    if what == "download":
        # A sandbox that was quiet may take a second's worth at once. From before the first byte, so that what waits in
        # buffers while this process does not run counts with its time.
        begin, count, free = time.monotonic(), 0, 12 * 2**20
        with socket.create_connection(("192.0.2.2", 7003)) as connection:
            while chunk := connection.recv(65536):
                count += len(chunk)
        return (count - free) / (time.monotonic() - begin)
    if what == "flood":
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as own:
            for port in range(10_000, 22_000):
                own.sendto(b"x", ("192.0.2.2", port))
        return attempt("192.0.2.2", 7001, 2)
    if what == "raw":
        try:
            socket.socket(socket.AF_INET, socket.SOCK_RAW, 1)
        except OSError as error:
            return error.strerror
"""

# Where clouds tell a machine its credentials: most, Alibaba, Azure.
METADATA = ("169.254.169.254", "100.100.100.200", "168.63.129.16")

# As Docker publishes ports of containers, and Kubernetes has addresses of services.
PUBLISHED = """
add table ip published
add chain ip published prerouting { type nat hook prerouting priority -100; }
add rule ip published prerouting ip daddr 192.0.2.1 tcp dport { 7100, 7101 } dnat to 192.0.2.2:7001
add rule ip published prerouting ip daddr 10.8.0.1 tcp dport 80 dnat to 192.0.2.2:7001
"""


class Stream(socketserver.BaseRequestHandler):
    def handle(self):
        for _ in range(160):
            self.request.sendall(b"x" * 262_144)


class Segment(socketserver.BaseRequestHandler):
    """Says how much it sends in one packet."""

    def handle(self):
        self.request.sendall(str(self.request.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)).encode())


@pytest.fixture(scope="module")
def world():
    servers = []
    with linked("network", ("10.9.0.1/32", *(f"{address}/32" for address in METADATA))) as (machine, outside):
        try:
            tcp = socketserver.ThreadingTCPServer
            for address in ("192.0.2.2", "10.9.0.1", *METADATA):
                servers.append(serve(outside, tcp, (address, 7001), Greet))
            servers.append(serve(outside, tcp, ("10.9.0.1", 7002), Greet))
            servers.append(serve(outside, tcp, ("192.0.2.2", 7003), Stream))
            servers.append(serve(outside, tcp, ("192.0.2.2", 7004), Segment))
            servers.append(serve(outside, socketserver.ThreadingUDPServer, ("192.0.2.2", 53), Names))
            servers.append(serve(machine, tcp, ("192.0.2.1", 7001), Greet))
            run("ip", "netns", "exec", machine, "nft", PUBLISHED)
            yield machine, outside
        finally:
            for server in servers:
                server.shutdown()
                server.server_close()


OPTIONS = """
[worker.network]
dns = ["192.0.2.2"]
deny = ["10.9.0.0/16"]
allow = ["10.9.0.1:7002", "192.0.2.1:7101"]
bandwidth = "8MiB"
"""


@pytest.fixture(scope="module")
def function(world, tmp_path_factory):
    """A function on a cluster whose machine is the namespace, and how to call it."""
    with inside(world[0]):
        with Cluster(tmp_path_factory.mktemp("network"), workers=2, network="egress", options=OPTIONS) as cluster:
            client = cluster.client()
            create(client, "f", {"app.py": APP}, Timeout=20)

            def call(do, **event):
                return invoke_ok(client, "f", {"do": do, **event})

            yield cluster, client, call


def connect(call, host, port):
    return call("connect", host=host, port=port)


def written_address(marker):
    """What the function has written to this file in its /tmp."""
    return pathlib.Path(f"/proc/{processes(marker)[0]}/root/tmp/{marker}").read_text()


def test_a_function_reaches_out_by_address_and_by_name(function):
    _, _, call = function
    assert connect(call, "192.0.2.2", 7001) == "hello 192.0.2.1", "as the machine"
    assert call("resolve", name="anything.example") == "192.0.2.2"
    assert call("resolve", name="lambda") == "127.0.0.1", "its own host name is not asked of servers"
    assert connect(call, "anything.example", 7001).startswith("hello")


def test_a_restored_sandbox_has_the_network_and_its_firewall(function):
    _, client, _ = function
    code = APP + "kept = socket.create_connection(('anything.example', 7001))"
    create(client, "restored", {"app.py": code}, Timeout=20, SnapStart=SNAP_START)
    version = optimized(client, "restored:" + client.publish_version(FunctionName="restored")["Version"])

    def from_snapshot(host):
        # The function exits, so each attempt starts a sandbox.
        response, got = invoke(client, version, {"do": "connect", "host": host, "port": 7001}, LogType="Tail")
        invoke(client, version, {"do": "exit"})
        return "RESTORE_REPORT" in response["Log"] and got

    assert until(lambda: from_snapshot("anything.example"), "a restore") == "hello 192.0.2.1"
    assert until(lambda: from_snapshot("10.9.0.1"), "a restore") == "No route to host"


def test_a_function_whose_tag_says_so_has_loopback_alone(function):
    _, client, _ = function
    create(client, "alone", {"app.py": APP}, Timeout=20, Tags={"hearth:network": "isolated"})
    event = {"do": "connect", "host": "192.0.2.2", "port": 7001}
    assert invoke(client, "alone", event)[1] == "Network is unreachable"
    assert invoke(client, "alone", {"do": "addresses"})[1].count("127.0.0.1") >= 1


def test_addresses_of_the_cluster_are_refused_at_once(function):
    cluster, _, call = function
    refused = {"No route to host", "Connection refused"}
    # A connection that is not rejected at once ends as "timeout".
    assert connect(call, "192.0.2.1", 7001) in refused, "a service of the machine"
    for address in METADATA:
        assert connect(call, address, 7001) in refused, address
    for node in cluster.info["nodes"]:
        port = int(node["addr"].rsplit(":", 1)[1])
        for host in ("127.0.0.1", "192.0.2.1", "198.18.0.1", "198.18.0.5", "198.19.0.1"):
            # The cluster's own URL is the sandbox's endpoint for AWS's APIs.
            if f"http://{host}:{port}" != cluster.info["endpoint"]:
                assert connect(call, host, port) in refused | {"Network is unreachable"}, (host, node)
    assert call("raw") == "Operation not permitted"


def test_packets_from_outside_fit_the_machines_way_out(function, world):
    _, _, call = function
    assert int(connect(call, "192.0.2.2", 7004)) > 1400
    run("ip", "-n", world[0], "link", "set", "out0", "mtu", "1400")
    try:
        assert int(connect(call, "192.0.2.2", 7004)) <= 1400 - 40, "without the headers"
    finally:
        run("ip", "-n", world[0], "link", "set", "out0", "mtu", "1500")


def test_the_operators_lists_are_kept(function):
    _, _, call = function
    assert connect(call, "10.9.0.1", 7001) == "No route to host", "denied"
    assert connect(call, "10.9.0.1", 7002).startswith("hello"), "one port of it is allowed"


def test_ports_that_the_machine_publishes_are_its_own_services(function):
    _, _, call = function
    assert connect(call, "192.0.2.1", 7100) == "No route to host"
    assert connect(call, "192.0.2.1", 7101).startswith("hello"), "the operator allows it"
    assert connect(call, "10.8.0.1", 80).startswith("hello"), "redirected, but not the machine's own address"


def test_rules_that_somebody_deletes_with_all_others_come_back(function, world):
    _, _, call = function
    nft = ("ip", "netns", "exec", world[0], "nft")

    def tables():
        return subprocess.run([*nft, "list", "tables", "ip"], capture_output=True, text=True, check=True).stdout

    before = sorted(tables().splitlines())
    run(*nft, "flush ruleset")
    try:
        assert connect(call, "192.0.2.1", 7001) == "No route to host", "a service of the machine"
    finally:
        run(*nft, PUBLISHED)
    until(lambda: sorted(tables().splitlines()) == before, "both workers' rules are there again")
    assert connect(call, "192.0.2.2", 7001) == "hello 192.0.2.1", "as the machine"


def test_a_function_cannot_fill_the_machines_table_of_connections(function, world):
    _, client, _ = function
    # The kernel's work for its packets is its own.
    create(client, "flood", {"app.py": APP}, Timeout=50, MemorySize=1769)
    got = invoke_ok(client, "flood", {"do": "flood"})
    assert got.startswith("hello"), "connections are counted apart"
    with inside(world[0]), open("/proc/sys/net/netfilter/nf_conntrack_count") as count:
        # Some are the cluster's own.
        assert 7_000 < int(count.read()) < 11_000


def test_sandboxes_cannot_be_reached_from_outside_or_each_other(function, world):
    cluster, _, call = function
    for network in ("198.18.0.0/16", "198.19.0.0/16"):
        run("ip", "-n", world[1], "route", "add", network, "via", "192.0.2.1")
    found, heard = [], []

    def listen(marker):
        with inside(world[0]):
            return call("listen", marker=marker, **{"for": 8})

    def tried():
        """Whether all have tried while somebody listened."""
        marker = f"listens-{uuid.uuid4().hex}"
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            listening = pool.submit(listen, marker)
            own = until(lambda: written_address(marker), "a sandbox that listens")
            with inside(world[1]):
                for target in (own, "198.18.0.2", "198.18.0.6"):
                    with pytest.raises(OSError):
                        socket.create_connection((target, 8099), timeout=0.3)
            found.append(connect(call, own, 8099))
            in_time = not listening.done()
            heard.append(listening.result())
        return in_time

    # Each worker's sandboxes have a network of their own: both are to be on the same one.
    drained = cluster.nodes("worker")[0]["id"]
    hearth(cluster, "drain", drained, "--wait", "--timeout-s", 60)
    try:
        until(tried, "all to try while somebody listens")
    finally:
        hearth(cluster, "drain", drained, "--undo")
    assert set(heard) == {"nobody came"}, heard
    assert set(found) <= {"No route to host", "timeout", "Connection refused"}, found


def test_a_sandbox_has_no_more_than_its_bandwidth(function):
    _, _, call = function
    # A busy machine can only lower the rate.
    assert 0 < call("download") / 2**20 < 9.5, "MiB/s, with a limit of 8"


def test_an_isolated_worker_gives_loopback_alone(world, tmp_path):
    with inside(world[0]):
        with Cluster(tmp_path) as cluster:
            client = cluster.client()
            create(client, "f", {"app.py": APP})
            assert (
                invoke(client, "f", {"do": "connect", "host": "192.0.2.2", "port": 7001})[1] == "Network is unreachable"
            )


DEPENDENT = """
import socket
socket.create_connection(("192.0.2.2", 7005), timeout=5).close()
def handler(event, context):
    return "served"
"""


def test_provisioned_concurrency_recovers_with_what_its_init_phase_needs(function, world):
    _, client, _ = function
    create(client, "dependent", {"app.py": DEPENDENT}, Publish=True, Timeout=20)
    client.put_provisioned_concurrency_config(
        FunctionName="dependent", Qualifier="1", ProvisionedConcurrentExecutions=2
    )

    def status():
        now = client.get_provisioned_concurrency_config(FunctionName="dependent", Qualifier="1")
        (listed,) = client.list_provisioned_concurrency_configs(FunctionName="dependent")[
            "ProvisionedConcurrencyConfigs"
        ]
        facts = [
            (one["Status"], one.get("StatusReason"), one["AllocatedProvisionedConcurrentExecutions"])
            for one in (now, listed)
        ]
        return facts[0] if facts[0] == facts[1] else None

    until(lambda: status() == ("FAILED", "FUNCTION_ERROR_INIT_FAILURE", 0), "the init phase fails")
    server = serve(world[1], socketserver.ThreadingTCPServer, ("192.0.2.2", 7005), Greet)
    try:
        until(lambda: status() == ("READY", None, 2), "both sandboxes are ready", 120)
        assert invoke(client, "dependent", Qualifier="1")[1] == "served"
    finally:
        server.shutdown()
        server.server_close()
        client.delete_function(FunctionName="dependent")


def test_the_network_comes_back_after_the_worker_was_killed(function):
    cluster, _, call = function
    assert connect(call, "192.0.2.2", 7001).startswith("hello")
    # Read once: a later list may have the new processes already.
    workers = cluster.nodes("worker")
    for node in workers:
        cluster.kill(node)
    for node in workers:
        cluster.wait_restarted(node)
    until(lambda: connect(call, "192.0.2.2", 7001).startswith("hello"), "reached again")

    def links():
        return subprocess.run(["ip", "-br", "link"], capture_output=True, text=True, check=True).stdout

    # The kernel takes those of the killed ones away in its own time.
    until(lambda: links().count("hearth") == 2, "an uplink for each worker and no other")
