"""Metadata writes while the leader is killed or stopped, through a gateway that talked to that leader or to another
controller. The time from the fault to the next acknowledged write is printed, not asserted."""

import http.client
import os
import subprocess
import sys
import time

import pytest

from support.failover import create_written_function, lose_leader, settled
from support.harness import Cluster

ROUNDS = int(os.environ.get("HEARTH_FAILOVERS", "3"))
ARN = "arn:aws:lambda:us-east-1:000000000000:function:moved"


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("failover"), controllers=3, workers=1, gateways=1) as cluster:
        create_written_function(cluster)
        yield cluster


@pytest.mark.parametrize("fault", ["killed", "stopped"])
def test_a_lost_leader_delays_metadata_writes_and_fails_none(three, fault):
    took, failures = [], []
    for _ in range(ROUNDS):
        seconds, failed = lose_leader(three, fault)
        took.append(seconds)
        failures += failed
    took.sort()
    print(
        f"{fault}: n {len(took)}, p50 {took[len(took) // 2]:.2f} s, max {took[-1]:.2f} s, "
        f"failed writes before it {len(failures)} {failures[:2]}"
    )
    assert not failures, failures[:3]


def term(node):
    connection = http.client.HTTPConnection(node["admin_addr"], timeout=5)
    connection.request("GET", "/metrics")
    for line in connection.getresponse().read().decode().splitlines():
        if line.startswith("hearth_raft_term"):
            return int(float(line.split()[-1]))
    raise AssertionError("no term among the metrics")


def test_a_machine_with_too_much_to_do_elects_nobody(three, tmp_path):
    """Twice as many busy loops as processors and one that syncs a file without a pause, for 20 s, while writes go
    on."""
    settled(three)
    client, nodes = three.client(), three.nodes("controller")
    before = max(term(node) for node in nodes)
    sync = f"import os\nf = open({str(tmp_path / 'sync')!r}, 'wb')\nwhile 1:\n f.write(bytes(65536)); f.flush(); os.fsync(f.fileno()); f.seek(0)"
    words = ["while 1: pass"] * (2 * os.cpu_count()) + [sync]
    burners = [subprocess.Popen([sys.executable, "-c", text]) for text in words]
    writes, slowest = 0, 0.0
    try:
        end = time.monotonic() + 20
        while time.monotonic() < end:
            begin = time.monotonic()
            # A tag is a write that another one under way does not reject.
            client.tag_resource(Resource=ARN, Tags={"beat": str(writes)})
            writes, slowest = writes + 1, max(slowest, time.monotonic() - begin)
    finally:
        for burner in burners:
            burner.kill()
            burner.wait()
    elections = max(term(node) for node in nodes) - before
    print(f"overloaded machine: {elections} elections in 20 s, {writes} writes, the slowest {slowest:.2f} s")
    assert elections == 0
