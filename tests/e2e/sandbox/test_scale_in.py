"""Sandboxes that are not needed any more end, and what runs beside them does not notice."""

from support.harness import Cluster, create, nodes, until
from support.quotas import TIMED, Load

CLIENTS = 8


def test_idle_sandboxes_end_while_others_work(tmp_path, name):
    with Cluster(tmp_path, options='[worker]\nidle_timeout = "1s"\n') as cluster:
        create(cluster.client(), name, {"app.py": TIMED}, Timeout=10)

        def worker(condition):
            (node,) = (node for (role, _), node in nodes(cluster).items() if role == "worker")
            return condition(node) and node

        with Load(cluster, name, 1) as steady:
            with Load(cluster, name, CLIENTS - 1, sleep=0.5) as rush:
                full = until(lambda: worker(lambda now: now["sandboxes"] > CLIENTS // 2), "a rush fills sandboxes")
            least = until(lambda: worker(lambda now: now["sandboxes"] == 1), "all but the one at work end")
            until(lambda: worker(lambda now: now["free_memory_mib"] > full["free_memory_mib"]), "their memory is free")
            served = len(steady.all_spans())
            until(lambda: len(steady.all_spans()) > served + 5, "it works on")
        print(
            f"{full['sandboxes']} sandboxes, then {least['sandboxes']}; {len(steady.spans) + len(rush.spans)} invocations"
        )
        for load in (steady, rush):
            assert not load.errors and not load.throttles, (load.errors[:3], load.throttles[:3])
