"""Sandboxes use the memory of all workers (ADR 62)."""

from support.harness import Cluster, active, create, invoke, nodes, until

APP = "import os\nSANDBOX = os.urandom(8).hex()\ndef handler(event, context):\n    return SANDBOX\n"
WORKERS = 5


def test_no_sandbox_is_evicted_while_other_workers_are_empty(tmp_path):
    with Cluster(tmp_path / "c", workers=WORKERS, options="[worker]\nmemory_mib = 1200\n") as cluster:
        client, names = cluster.client(), [f"f{n}" for n in range(8)]
        for name in names:
            create(client, name, {"app.py": APP}, wait=False, MemorySize=512, Timeout=30)
        for name in names:
            active(client, name)
        first, second = ([invoke(client, name)[1] for name in names] for _ in range(2))
        assert len(set(first)) == len(names)
        assert second == first

        def used_workers():
            return sum(role == "worker" and node["sandboxes"] > 0 for (role, _), node in nodes(cluster).items())

        until(lambda: used_workers() > 2, "more workers than the first two holders of permits have sandboxes")
