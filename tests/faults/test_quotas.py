"""Quotas on real clusters: that a changed limit applies, what a lost worker costs, and what each throttle says.

In flight is counted in the function itself: it responds with when it began and ended, on the machine's one clock.
"""

import concurrent.futures
import os
import signal
import time

import botocore.exceptions
import pytest

from support.harness import Cluster, create, invoke, nodes, until
from support.quotas import (
    CONCURRENCY,
    RATE,
    TIMED,
    Load,
    change_limit_under_load,
    kill_worker_under_load,
    now,
    peak,
    reached,
    reserve,
    timed,
)

TTL, MARGIN, TIMEOUT = 3.0, 0.5, 3
# A worker's share expires only after the function's timeout. No test waits this long, so expiry cannot let one pass.
LONG_TIMEOUT = 300
OPTIONS = f"""
[controller.workers]
lease = "{TTL:.0f}s"
margin = "500ms"
silent_after = "1s"
[worker]
lease = "{TTL:.0f}s"
"""


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("quotas"), workers=2, gateways=2, options=OPTIONS) as cluster:
        yield cluster


def test_reserved_zero_stops_a_function_under_load(pair, name):
    client = timed(pair, name, 6, TIMEOUT)
    with Load(pair, name, 8, sleep=0.05) as load:
        reached(load, 6, now(), 30)
        changed = reserve(client, name, 0)

        def is_stopped():
            since = max(changed, *(end for _, end in load.all_spans()))
            reasons = [reason for at, reason in list(load.throttles) if at > since]
            return reasons[-200:] == [CONCURRENCY] * 200

        until(is_stopped, "200 throttles in a row, and no invocation")
    last = max(begin for begin, _ in load.spans) - changed
    print(f"the last invocation began {last * 1000:.0f} ms after the answer to the change")
    # Nothing is in flight now, so any other limit would admit these.
    for endpoint in pair.info["endpoints"]:
        with pytest.raises(botocore.exceptions.ClientError) as rejected:
            invoke(pair.client(endpoint), name, {"sleep": 0})
        assert rejected.value.response["Reason"] == CONCURRENCY
    assert not load.errors, load.errors[:3]


def test_a_changed_limit_applies_under_load(pair, name):
    change_limit_under_load(pair, name, LONG_TIMEOUT)


def test_a_killed_worker_costs_its_share_until_it_is_back(pair, name):
    kill_worker_under_load(pair, name, LONG_TIMEOUT)


def test_a_silent_worker_costs_its_share_for_ttl_margin_and_timeout(pair, name):
    timed(pair, name, 4, TIMEOUT)
    worker = pair.nodes("worker")[1]
    with Load(pair, name, 16) as load:
        reached(load, 4, now(), 30)
        stopped = now()
        os.kill(worker["pid"], signal.SIGSTOP)
        try:
            limit = 1.05 * (TTL + TIMEOUT) + MARGIN
            took = reached(load, 4, stopped + 1.0, limit + 10) + 1.0
        finally:
            os.kill(worker["pid"], signal.SIGCONT)
        resumed = now()
        until(lambda: load.all_spans()[-1][0] > resumed + 3, "invocations after it came back")
    spans = load.all_spans()
    print(f"all four again {took:.2f} s after the worker fell silent; the rule says {limit:.2f} s")
    assert peak(spans, stopped + 0.5, stopped + limit) >= 1, "the other worker's share serves on"
    assert peak(spans) <= 4, "nothing above the limit, also when the silent one speaks again"


def test_requests_come_at_ten_a_second_for_each_unit_over_all_gateways(pair, name):
    timed(pair, name, 1, TIMEOUT)
    clients = [pair.client(endpoint) for endpoint in pair.info["endpoints"]]
    until(lambda: invoke(clients[0], name, {"sleep": 0}), "a first answer")
    begin, served, throttled, n = now(), 0, [], 0
    while now() - begin < 6:
        n += 1
        try:
            invoke(clients[n % 2], name, {"sleep": 0})
            served += 1
        except botocore.exceptions.ClientError as error:
            throttled.append(error.response)
            time.sleep(0.005)
    took = now() - begin
    reasons = {response.get("Reason") for response in throttled}
    print(f"{served} served in {took:.2f} s at a rate of 10 a second, {len(throttled)} throttled: {reasons}")
    assert RATE in reasons and reasons <= {RATE, CONCURRENCY}
    limited = [a for a in throttled if a["Reason"] == RATE]
    assert all(int(a["ResponseMetadata"]["HTTPHeaders"]["retry-after"]) >= 1 for a in limited)
    assert all(a["ResponseMetadata"]["HTTPStatusCode"] == 429 for a in throttled)
    # Each of two gateways may let one burst through before it hears of the other's.
    assert 0.8 * 10 * took <= served <= 10 * took + 2 * 10 + 2


def test_a_function_adds_no_more_sandboxes_than_the_operator_says(tmp_path, name):
    with Cluster(tmp_path, options="[controller.accounts]\nscale_out = 5\n") as cluster:
        create(cluster.client(), name, {"app.py": TIMED}, Timeout=TIMEOUT)
        client = cluster.client(max_pool_connections=40)
        begin = now()

        def one(_):
            try:
                return invoke(client, name, {"sleep": 1.0})[1][2], None
            except botocore.exceptions.ClientError as error:
                return None, error.response

        with concurrent.futures.ThreadPoolExecutor(40) as pool:
            answers = list(pool.map(one, range(40)))
        took = now() - begin
        sandboxes = {sandbox for sandbox, _ in answers if sandbox}
        refused = [response for _, response in answers if response]
        print(f"{len(sandboxes)} sandboxes in {took:.2f} s, {len(refused)} of 40 throttled")
        assert 5 <= len(sandboxes) <= 5 + took * 0.5 + 1
        assert refused and {r["Reason"] for r in refused} == {"ConcurrentInvocationLimitExceeded"}
        assert all(int(r["ResponseMetadata"]["HTTPHeaders"]["retry-after"]) >= 1 for r in refused)


def test_functions_share_the_unreserved_concurrency(tmp_path, name):
    """The smallest account there can be: 100 at a time, all unreserved. Each is at work for 30 s, so that all are at
    once."""
    units = 100
    memory = ["--memory-mib", str(2 * units * 128)]
    with Cluster(
        tmp_path, extra=memory, options=f"[controller.accounts]\nconcurrency = {units}\nrequests_per_unit = 1\n"
    ) as cluster:
        client, other = cluster.client(), f"{name}-other"
        for function in (name, other):
            create(client, function, {"app.py": TIMED}, Timeout=60)

        def in_flight():
            return sum(node["in_flight"] for (role, _), node in nodes(cluster).items() if role == "worker")

        def refused():
            try:
                invoke(client, other, {"sleep": 0})
            except botocore.exceptions.ClientError as error:
                return error.response

        with Load(cluster, name, units + 4, sleep=30) as load:
            until(lambda: in_flight() == units, "as many as the account may have", 120)
            response = until(refused, "another function finds no room")
        assert (response["ResponseMetadata"]["HTTPStatusCode"], response["Reason"]) == (
            429,
            "ConcurrentInvocationLimitExceeded",
        )
        assert peak(load.spans) == units
        assert "ConcurrentInvocationLimitExceeded" in {reason for _, reason in load.throttles}
        assert not load.errors, load.errors[:3]
        assert until(lambda: invoke(client, other, {"sleep": 0}), "room again")

        # Requests come too fast long before as many are at work.
        with Load(cluster, other, 8, sleep=0) as load:
            until(lambda: load.throttles, "more than 100 requests a second")
        assert {reason for _, reason in load.throttles} == {"FunctionInvocationRateLimitExceeded"}
