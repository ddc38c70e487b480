"""Sandboxes use the memory of all workers (ADR 62)."""

from support.harness import Cluster, active, create, invoke_ok, processes
from support.metrics import metric

APP = "def handler(event, context):\n    open(f'/tmp/{event}', 'w').close()\n"
# A gateway avoids workers that a busy host has paused, but at most two of five. The other three have room for all versions.
WORKERS, VERSIONS = 5, 5
# A worker has room for exactly two sandboxes. With overcommit, their number depends on when they are measured and frozen.
OPTIONS = "[worker]\nmemory_mib = 1200\nmemory_overcommit = 1\n"


def test_no_sandbox_is_evicted_while_other_workers_are_empty(tmp_path, name):
    """The versions of a function prefer the same two workers, which do not have room for all of them."""
    with Cluster(tmp_path, workers=WORKERS, options=OPTIONS) as cluster:
        client, versions = cluster.client(), []
        create(client, name, {"app.py": APP}, MemorySize=512, Timeout=30)
        for n in range(VERSIONS):
            client.update_function_configuration(FunctionName=name, Description=str(n))
            active(client, name)
            versions.append(client.publish_version(FunctionName=name)["Version"])
        for version in versions:
            active(client, f"{name}:{version}")
            invoke_ok(client, name, f'"{name}-{version}"', Qualifier=version)
        assert [version for version in versions if not processes(f"{name}-{version}")] == []
        assert max(metric(worker, "hearth_sandboxes") for worker in cluster.nodes("worker")) <= 2
