"""Sandboxes use the memory of all workers (ADR 62)."""

import pytest

from support.harness import Cluster, active, create, invoke
from support.metrics import metric

APP = "import os\nSANDBOX = os.urandom(8).hex()\ndef handler(event, context):\n    return SANDBOX\n"
WORKERS = 5
ATTEMPTS = 4
# A worker has room for exactly two sandboxes. With overcommit, their number depends on when they are measured and frozen.
OPTIONS = "[worker]\nmemory_mib = 1200\nmemory_overcommit = 1\n"


def test_no_sandbox_is_evicted_while_other_workers_are_empty(tmp_path):
    for attempt in range(ATTEMPTS):
        with Cluster(tmp_path / str(attempt), workers=WORKERS, options=OPTIONS) as cluster:
            client, names = cluster.client(), [f"f{n}" for n in range(8)]
            for name in names:
                create(client, name, {"app.py": APP}, wait=False, MemorySize=512, Timeout=30)
            for name in names:
                active(client, name)
            first, second = ([invoke(client, name)[1] for name in names] for _ in range(2))
            assert len(set(first)) == len(names)
            if second == first:
                assert max(metric(worker, "hearth_sandboxes") for worker in cluster.nodes("worker")) == 2
                return
            # A gateway rightly avoids the warm sandboxes of a worker that a busy host has paused for 50 ms.
            [log] = cluster.data.glob("logs/gateway-*.log")
            assert "a worker is slow" in log.read_text(), f"warm sandboxes were not used: {first}, then {second}"
    pytest.fail(f"a worker was slow in each of {ATTEMPTS} clusters")
