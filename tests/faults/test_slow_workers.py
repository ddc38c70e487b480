"""Workers that stop or are starved, as real processes under load: who waits for them, and what is returned."""

import os
import signal
import threading
import time

import botocore.exceptions
import pytest

from support.harness import Cluster, Threads, create, hearth, invoke, until
from support.metrics import metric

APP = "import time\n\ndef handler(event, context):\n    time.sleep(0.01)\n    return ['ok', event]\n"
CLIENTS = 6
# Seconds: LEASE_MS and LEASE_MARGIN_MS of crates/core/src/worker_health.rs.
LEASE = 0.5


class Load(Threads):
    """Clients that invoke one function as fast as they get responses, retries off; remembers every request."""

    def __init__(self, cluster, name):
        super().__init__()
        self.cluster, self.name = cluster, name
        self.done = []  # (begun, took, error or None)
        self.last_begun = [0.0] * CLIENTS  # when each client sent its last completed request
        self.threads = [threading.Thread(target=self.run, args=(n,)) for n in range(CLIENTS)]

    def run(self, seed):
        client, n = self.cluster.client(), seed * 1_000_000
        while not self.stopping.is_set():
            n += 1
            begun, error = time.monotonic(), None
            try:
                response, got = invoke(client, self.name, n)
                if "FunctionError" in response or got != ["ok", n]:
                    error = f"wrong: {got}"
            except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError) as failure:
                error = str(failure)
            self.done.append((begun, time.monotonic() - begun, error))
            self.last_begun[seed] = begun

    def more(self, count, timeout=60):
        begin = len(self.done)
        until(lambda: len(self.done) >= begin + count, f"{count} more answers", timeout)


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    # Without overcommit, neither worker has memory for a sandbox for every client: the load needs both.
    options = "[worker]\nmemory_mib = 640\nmemory_overcommit = 1\n"
    with Cluster(tmp_path_factory.mktemp("pair"), controllers=1, workers=2, gateways=1, options=options) as cluster:
        create(cluster.client(), "load", {"app.py": APP}, Timeout=10)
        yield cluster


def both_work(cluster, load):
    def working():
        before = [metric(node, "hearth_invocations_total") for node in cluster.nodes("worker")]
        load.more(50)
        after = [metric(node, "hearth_invocations_total") for node in cluster.nodes("worker")]
        return all(b > a for a, b in zip(before, after))

    until(working, "both workers get invocations", 60)


def report(name, load, since):
    after = [(begun - since, took, error) for begun, took, error in load.done if begun + took > since]
    failed = [(round(b, 2), round(t, 2), e) for b, t, e in after if e]
    waited = [round(t, 2) for b, t, e in after if b < 0.5 and t > 0.3]
    late = [round(t, 2) for b, t, e in after if b >= 2.0]
    print(
        f"{name}: {len(after)} answers after it, {len(failed)} failed {failed[:3]}; "
        f"waited at first {waited}; slowest of those begun 2 s later {max(late, default=0)} s"
    )
    return after


def assert_lost_as_aws_says(failed):
    """The kind of error of an invocation whose environment was lost."""
    assert all("(ServiceException)" in error for _, _, error in failed), failed


def test_a_stopped_worker_fails_only_its_running_invocations(pair):
    stopped, gateway = pair.nodes("worker")[0], pair.nodes("gateway")[0]

    def is_avoided():
        # A worker counts as ejected only until the gateway closes its stream.
        ejected = metric(gateway, "hearth_gateway_workers_ejected")
        return ejected > 0 or metric(gateway, "hearth_gateway_worker_streams") < 2

    with Load(pair, "load") as load:
        both_work(pair, load)
        os.kill(stopped["pid"], signal.SIGSTOP)
        begin = time.monotonic()
        try:
            # Until its lease expires, the worker may have started whatever it was sent.
            time.sleep(LEASE)
            until(is_avoided, "the gateway avoids the stopped worker")
            avoided = time.monotonic()
            until(lambda: min(load.last_begun) > avoided + 5, "every client is served while the worker stays stopped")
        finally:
            os.kill(stopped["pid"], signal.SIGCONT)
        resumed = time.monotonic()
        both_work(pair, load)
        print(f"gets invocations again {time.monotonic() - resumed:.1f} s after it goes on")
    after = report("stopped", load, begin)
    print(f"taken back: {metric(gateway, 'hearth_gateway_recalled_total'):.0f}")
    failed = [done for done in after if done[2]]
    # A client has one request in flight, and what the worker had begun is not repeated.
    assert len(failed) <= CLIENTS, failed
    assert all(begin + begun < avoided for begun, _, _ in failed), failed
    assert_lost_as_aws_says(failed)


def test_a_killed_worker_fails_only_what_it_was_running(pair):
    killed = pair.nodes("worker")[1]
    with Load(pair, "load") as load:
        both_work(pair, load)
        begin = time.monotonic()
        pair.kill(killed)
        pair.wait_restarted(killed)
        restarted = time.monotonic()
        both_work(pair, load)
        after = report("killed", load, begin)
    failed = [done for done in after if done[2]]
    assert len(failed) <= CLIENTS, failed
    assert all(begin + begun < restarted for begun, _, _ in failed), failed
    assert_lost_as_aws_says(failed)


def test_a_starved_worker_loses_traffic_and_gets_it_back(pair):
    """Stopped for 400 of every 420 ms: something has nearly all of the worker's time."""
    starved = pair.nodes("worker")[0]
    gateway = pair.nodes("gateway")[0]
    enough = threading.Event()

    def steal():
        while not enough.is_set():
            os.kill(starved["pid"], signal.SIGSTOP)
            enough.wait(0.4)
            os.kill(starved["pid"], signal.SIGCONT)
            enough.wait(0.02)

    thief = threading.Thread(target=steal)
    try:
        with Load(pair, "load") as load:
            both_work(pair, load)
            begin = time.monotonic()
            thief.start()
            until(lambda: metric(gateway, "hearth_gateway_workers_ejected") > 0, "the starved worker is ejected", 20)
            print(f"ejected after {time.monotonic() - begin:.2f} s")
            load.more(100)
            report("starved", load, begin)
            enough.set()
            thief.join()
            begin = time.monotonic()
            until(lambda: metric(gateway, "hearth_gateway_workers_ejected") == 0, "it is trusted again", 20)
            both_work(pair, load)
            print(f"works again after {time.monotonic() - begin:.2f} s")
        assert not [done for done in load.done if done[2]], [d for d in load.done if d[2]][:3]
    finally:
        enough.set()
        os.kill(starved["pid"], signal.SIGCONT)


def test_a_slow_worker_is_not_ejected_while_the_other_drains(tmp_path):
    with Cluster(tmp_path, controllers=1, workers=2, gateways=1) as cluster:
        create(cluster.client(), "load", {"app.py": APP}, Timeout=10)
        (slow, draining), (gateway,) = cluster.nodes("worker"), cluster.nodes("gateway")
        hearth(cluster, "drain", draining["id"], "--wait")
        with Load(cluster, "load") as load:
            for _ in range(5):
                load.more(20)
                os.kill(slow["pid"], signal.SIGSTOP)
                try:
                    time.sleep(0.4)
                    assert metric(gateway, "hearth_gateway_workers_ejected") == 0
                finally:
                    os.kill(slow["pid"], signal.SIGCONT)
        assert not [done for done in load.done if done[2]]
