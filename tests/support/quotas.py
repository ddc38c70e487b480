"""Clusters with their own options, and load whose concurrency can be measured."""

import threading
import time

import botocore.exceptions

from support.harness import Threads, create, invoke, until

CONCURRENCY = "ReservedFunctionConcurrentInvocationLimitExceeded"
RATE = "ReservedFunctionInvocationRateLimitExceeded"
TIMED = """
import time, uuid
SANDBOX = uuid.uuid4().hex
def handler(event, context):
    begin = time.clock_gettime(time.CLOCK_MONOTONIC)
    time.sleep(event["sleep"])
    return [begin, time.clock_gettime(time.CLOCK_MONOTONIC), SANDBOX]
"""


def now():
    return time.clock_gettime(time.CLOCK_MONOTONIC)


class Load(Threads):
    """So many clients that invoke one function without pause, until stopped; a throttled one waits for `backoff` seconds."""

    def __init__(self, cluster, name, clients, sleep=0.2, backoff=0.02):
        super().__init__()
        self.cluster, self.name, self.sleep, self.backoff = cluster, name, sleep, backoff
        self.spans, self.throttles, self.errors = [], [], []
        self.threads = [threading.Thread(target=self.run, args=(n,), daemon=True) for n in range(clients)]

    def run(self, n):
        endpoints = self.cluster.info["endpoints"]
        client = self.cluster.client(endpoints[n % len(endpoints)])
        while not self.stopping.is_set():
            try:
                begin, end, _ = invoke(client, self.name, {"sleep": self.sleep})[1]
                with self.lock:
                    self.spans.append((begin, end))
            except botocore.exceptions.ClientError as error:
                found = self.throttles if error.response["Error"]["Code"] == "TooManyRequestsException" else self.errors
                with self.lock:
                    found.append((now(), error.response.get("Reason", str(error))))
                self.stopping.wait(self.backoff)
            except Exception as error:  # a lost worker: told by the test where it must not be
                with self.lock:
                    self.errors.append((now(), repr(error)))

    def all_spans(self):
        with self.lock:
            return list(self.spans)


def peak(spans, since=0.0, until_=float("inf")):
    """The most in flight at once at the moment when one began, of those that began in a span of time."""
    return max((sum(b <= t < e for b, e in spans) for t, _ in spans if since <= t < until_), default=0)


def reached(load, n, since, within=60):
    """When so many were in flight for the first time after `since`, in seconds after it."""

    def found():
        spans = load.all_spans()
        times = sorted(t for t, _ in spans if t >= since and sum(b <= t < e for b, e in spans) >= n)
        return times and times[0] - since + 1e-9

    return until(found, f"{n} in flight; now {peak(load.all_spans(), since)}, {load.errors[-2:]}", within + 5)


def timed(cluster, name, reserved, timeout):
    client = cluster.client()
    create(client, name, {"app.py": TIMED}, Timeout=timeout)
    reserve(client, name, reserved)
    return client


def reserve(client, name, n):
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=n)
    return now()


def holds(load, n, since):
    """Waits until 20 invocations in a row, all started after `since`, have found at most `n` in flight."""

    def is_held():
        spans = load.all_spans()
        starts = sorted(begin for begin, _ in spans if begin >= since)
        return len(starts) >= 20 and peak(spans, starts[-20]) <= n

    until(is_held, f"at most {n} in flight", every=0.2)
    return now()


def change_limit_under_load(cluster, name, timeout, **pace):
    """Lowers reserved concurrency from 8 to 2 and raises it again."""
    client = timed(cluster, name, 2, timeout)
    with Load(cluster, name, 12, **pace) as load:
        reached(load, 2, now())
        # Sandboxes for all exist, so that what is measured is the limit and not the starts.
        first_raise = now()
        reserve(client, name, 8)
        reached(load, 8, now())
        down = reserve(client, name, 2)
        applied = holds(load, 2, down)
        until(lambda: load.all_spans()[-1][0] > applied + 3, "invocations")
        reached(load, 2, applied)
        # The new limit may apply before the response to the change arrives.
        second_raise = now()
        up = reserve(client, name, 8)
        raised = reached(load, 8, up)
    spans = load.all_spans()
    late = [t for t, _ in spans if down <= t < second_raise and sum(b <= t < e for b, e in spans) > 2]
    lowered = max(late, default=down) - down
    print(f"the lower limit applied after {lowered * 1000:.0f} ms, and the higher one after {raised * 1000:.0f} ms")
    assert peak(spans, 0, first_raise) == 2
    assert peak(spans, applied, second_raise) == 2
    assert peak(spans) <= 8
    assert CONCURRENCY in {reason for _, reason in load.throttles}
    assert {reason for _, reason in load.throttles} <= {CONCURRENCY, RATE}
    assert not load.errors, load.errors[:3]


def kill_worker_under_load(cluster, name, timeout, **pace):
    """Kills a worker while a function uses its reserved concurrency of 4. The limit must hold throughout, and be
    reached again after the restart."""
    timed(cluster, name, 4, timeout)
    worker = cluster.nodes("worker")[0]
    with Load(cluster, name, 12, **pace) as load:
        reached(load, 4, now())
        killed = now()
        cluster.kill(worker)
        cluster.wait_restarted(worker)
        back = now()
        took = reached(load, 4, back)
    spans = load.all_spans()
    meanwhile = peak(spans, killed + 0.3, max(back, killed + 1.0))
    print(
        f"back after {back - killed:.2f} s, all four again {took * 1000:.0f} ms later; most in flight meanwhile: {meanwhile}"
    )
    assert peak(spans) <= 4
