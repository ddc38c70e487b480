"""Cases in which running functions outgrow a worker (ADR 75). They run on cgroup v1 and v2, and scale with the worker's memory."""

import dataclasses
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import botocore.exceptions

from support.harness import ROLE, create, invoke_ok, until

# An invocation waits at the gate `before`, fills `fill` MB, and waits at the gate `after`. A gate is a file in its /tmp.
APP = """
import os, time
def wait(gate):
    if gate:
        path = f"/tmp/{gate}.{os.urandom(8).hex()}"
        open(path, "w").close()
        while os.path.exists(path):
            time.sleep(0.1)
def handler(event, context):
    wait(event.get("before"))
    filled = b"x" * (event.get("fill", 0) << 20)
    wait(event.get("after"))
    time.sleep(event.get("sleep", 0))
"""


@dataclasses.dataclass
class FullWorker:
    """The only worker of a cluster, and the Lambda clients of two accounts."""

    memory_mib: int
    # Runs a command as root on the worker's machine, and returns its output.
    shell: Callable
    red: object
    blue: object
    blue_role: str
    name: str

    def __enter__(self):
        self.threads = ThreadPoolExecutor(16)
        return self

    def __exit__(self, *_):
        self.open("*")
        self.threads.shutdown(wait=False)

    def deploy(self, client, memory_mib, runs=3, timeout=240, suffix=""):
        """Creates a function that the worker has measured as small."""
        role = self.blue_role if client is self.blue else ROLE
        create(client, self.name + suffix, {"app.py": APP}, role=role, MemorySize=memory_mib, Timeout=timeout)
        for _ in range(runs):
            invoke_ok(client, self.name + suffix, {})

    def call(self, client, suffix="", **event):
        """Returns "ok", or the code of the error."""
        gates = {key: f"{self.name}-{event[key]}" for key in ("before", "after") if key in event}
        try:
            invoke_ok(client, self.name + suffix, event | gates)
        except botocore.exceptions.ClientError as error:
            return error.response["Error"]["Code"]
        return "ok"

    def start(self, client, count=1, **event):
        return [self.threads.submit(self.call, client, **event) for _ in range(count)]

    def wait_at(self, gate, count):
        command = f"ls /proc/[0-9]*/root/tmp/{self.name}-{gate}.* 2>/dev/null | sed 's/.*[.]//' | sort -u"
        until(lambda: len(self.shell(command).split()) >= count, f"{count} invocations wait at {gate}", 200, 0.2)

    def open(self, gate):
        self.shell(f"rm -f /proc/[0-9]*/root/tmp/{self.name}-{gate}.* 2>/dev/null || true")

    def results(self, calls, gate="none"):
        """Keeps the gate open until the calls have completed."""
        until(lambda: self.open(gate) or all(call.done() for call in calls), "the calls complete", 240, 0.2)
        return [call.result() for call in calls]


def large_inputs_after_small_ones_all_succeed(worker):
    """With 2,560 MB: a function of 512 MB gets 120 small inputs, and then 8 that need 400 MB each."""
    scaled = lambda mib: mib * worker.memory_mib // 2560
    worker.deploy(worker.red, scaled(512), runs=120)
    calls = worker.start(worker.red, 8, before="start", fill=scaled(400), sleep=2)
    worker.wait_at("start", 8)
    assert worker.results(calls, "start") == ["ok"] * 8


def a_neighbour_waits_for_an_account_below_its_share(worker):
    """With 512 MB: blue uses 100 MB, and then six invocations of red grow to 72 MB each."""
    scaled = lambda mib: mib * worker.memory_mib // 512
    worker.deploy(worker.blue, scaled(256))
    worker.deploy(worker.red, scaled(128))
    reds = worker.start(worker.red, 6, before="start", fill=scaled(72), sleep=3)
    worker.wait_at("start", 6)
    blue = worker.start(worker.blue, fill=scaled(100), after="end")
    worker.wait_at("end", 1)
    assert worker.results(reds, "start") == ["ok"] * 6
    assert worker.results(blue, "end") == ["ok"]


def a_neighbour_yields_to_an_account_below_its_share(worker):
    """With 512 MB: six invocations of red grow to 72 MB each and stay, and then blue needs 150 MB."""
    scaled = lambda mib: mib * worker.memory_mib // 512
    worker.deploy(worker.blue, scaled(256))
    worker.deploy(worker.red, scaled(128))
    reds = worker.start(worker.red, 6, before="start", fill=scaled(72), after="end")
    worker.wait_at("start", 6)
    worker.open("start")
    worker.wait_at("end", 5)
    assert worker.call(worker.blue, fill=scaled(150), sleep=1) == "ok"
    assert set(worker.results(reds, "end")) == {"ok", "ServiceException"}


def a_small_function_is_served_beside_a_grown_neighbour(worker):
    """With 1,024 MB: four invocations of red grow to 240 MB each and stay, and then blue is called."""
    scaled = lambda mib: mib * worker.memory_mib // 1024
    worker.deploy(worker.blue, scaled(1024))
    worker.deploy(worker.red, scaled(256))
    reds = worker.start(worker.red, 4, before="start", fill=scaled(240), after="end")
    worker.wait_at("start", 4)
    worker.open("start")
    worker.wait_at("end", 4)
    assert [worker.call(worker.blue) for _ in range(3)] == ["ok"] * 3
    assert worker.results(reds, "end") == ["ok"] * 4


def a_small_function_is_served_beside_a_neighbour_whose_estimates_fill_the_worker(worker):
    """With 1,024 MB: four invocations of red are rightly charged 256 MB each, and then blue is called."""
    scaled = lambda mib: mib * worker.memory_mib // 1024
    worker.deploy(worker.blue, 128)
    worker.deploy(worker.red, scaled(256), runs=0)
    for _ in range(3):
        assert worker.call(worker.red, fill=scaled(220)) == "ok"
    reds = worker.start(worker.red, 4, fill=scaled(220), after="end")
    worker.wait_at("end", 4)
    assert worker.call(worker.blue) == "ok"
    assert worker.results(reds, "end") == ["ok"] * 4


# Each case with the worker's memory for which it is described.
CASES = {
    large_inputs_after_small_ones_all_succeed: 2560,
    a_neighbour_waits_for_an_account_below_its_share: 512,
    a_neighbour_yields_to_an_account_below_its_share: 512,
    a_small_function_is_served_beside_a_grown_neighbour: 1024,
    a_small_function_is_served_beside_a_neighbour_whose_estimates_fill_the_worker: 1024,
}
# On a worker above 1 GiB, an account must leave room for a newcomer, so its estimates cannot fill the worker.
SCALABLE_CASES = [
    case for case in CASES if case is not a_small_function_is_served_beside_a_neighbour_whose_estimates_fill_the_worker
]
