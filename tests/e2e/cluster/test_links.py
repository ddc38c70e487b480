"""The transports between a gateway and a worker (ADR 60)."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.harness import Cluster, create, invoke, until

ECHO = {"app.py": "def handler(event, context):\n    return event\n"}


@pytest.mark.parametrize(
    "transport, gateways, local_links", [("InProcess", 1, "true"), ("Network", 2, "true"), ("Network", 1, "false")]
)
def test_the_cheapest_allowed_transport_carries_events_of_all_sizes(tmp_path, transport, gateways, local_links):
    with Cluster(tmp_path, gateways=gateways, options=f"[worker]\nlocal_links = {local_links}\n") as cluster:
        client = cluster.client()
        create(client, "echo", ECHO, MemorySize=1024, Timeout=30)
        events = [["a" * size] for size in (6_000_000, 1, 65_531, 65_532, 65_533, 1_000_000)]
        with ThreadPoolExecutor(3) as pool:
            assert all(pool.map(lambda event: invoke(client, "echo", event)[1] == event, events))
        logs = lambda: "".join(path.read_text() for path in [tmp_path / "up.log", *tmp_path.glob("data/logs/*.log")])
        transports = lambda: re.findall(r"the stream to a worker is open.*transport\W+(\w+)", logs())
        assert set(until(transports, "the gateway logs its link")) == {transport}
