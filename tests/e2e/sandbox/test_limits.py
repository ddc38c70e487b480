"""What a function may use, and what happens at each limit: memory, CPU, time, disk, and nothing at all while it is
idle."""

import concurrent.futures
import glob
import os
import pathlib
import re
import signal
import time

import pytest

from support.harness import Cluster, alive, create, invoke, is_frozen, processes, release, until, until_equal

# The function's own view; `e` says what to do.
APP = """
import json, os, signal, subprocess, threading, time
BORN = time.time()
if "MARKER" in os.environ:
    open(f"/tmp/{os.environ['MARKER']}", "w").close()
if "HOLD_INIT" in os.environ:
    while os.path.exists(f"/tmp/{os.environ['MARKER']}"):
        time.sleep(0.05)
    time.sleep(1)
ticks = []

def tick():
    while True:
        ticks.append(time.monotonic())
        time.sleep(0.001)

def use(mib):
    block = bytearray(mib << 20)
    for at in range(0, len(block), 4096):
        block[at] = 1
    return len(block) >> 20

def burn(seconds):
    end, began = time.monotonic() + seconds, time.process_time()
    while time.monotonic() < end:
        pass
    return time.process_time() - began

def fill(mib):
    chunk, written = os.urandom(1 << 20), 0
    fd = os.open("/tmp/fill", os.O_CREAT | os.O_TRUNC | os.O_WRONLY)
    try:
        while written < mib:
            if os.write(fd, chunk) < len(chunk):
                return "full", written
            written += 1
    except OSError as error:
        return error.strerror, written
    finally:
        os.close(fd)
    return "filled", written

def inodes():
    made = 0
    try:
        while made < 1 << 20:
            os.close(os.open(f"/tmp/{made}", os.O_CREAT | os.O_WRONLY))
            made += 1
    except OSError as error:
        return error.strerror, made
    return "all", made

def family():
    # A child, a daemon in a session of its own, and both deaf to what can be ignored.
    for _ in range(2):
        if os.fork() == 0:
            os.setsid()
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            while True:
                time.sleep(1)
    while True:
        pass

def handler(e, c):
    do, *rest = e
    if do == "use":
        return use(*rest)
    if do == "burn":
        return burn(*rest)
    if do == "hold and burn":
        marker, seconds = rest
        open(f"/tmp/{marker}", "w").close()
        while os.path.exists(f"/tmp/{marker}"):
            time.sleep(0.05)
        return burn(seconds)
    if do == "fill":
        return fill(*rest)
    if do == "inodes":
        return inodes()
    if do == "family":
        family()
    if do == "start ticking":
        threading.Thread(target=tick, daemon=True).start()
        while len(ticks) <= 5:
            time.sleep(0.001)
        return len(ticks)
    if do == "ticks":
        # The first tick after the pause tells how long it was; the thread may not have had its turn yet.
        before = len(ticks)
        while len(ticks) == before:
            time.sleep(0.001)
        gaps = [b - a for a, b in zip(ticks, ticks[1:])]
        return len(ticks), max(gaps)
    return BORN
"""


@pytest.fixture(scope="module")
def function(client):
    """Creates functions of the code above."""
    names = []

    def make(memory=128, timeout=20, disk=512, **environment):
        name = f"limits-{len(names)}-{os.getpid()}"
        create(
            client,
            name,
            {"app.py": APP},
            MemorySize=memory,
            Timeout=timeout,
            EphemeralStorage={"Size": disk},
            Environment={"Variables": environment},
        )
        names.append(name)
        return name

    yield make
    for name in names:
        client.delete_function(FunctionName=name)


# An invocation that comes before the last one's sandbox is idle may get a new one. Its REPORT line then has this too.
MAYBE_INIT = r"(\tInit Duration: [\d.]+ ms)?"


def used(answer):
    """What the REPORT line says was used, MB."""
    return int(re.search(r"Max Memory Used: (\d+) MB", answer["Log"])[1])


@pytest.mark.parametrize("memory", [128, 512, 2048])
def test_memory_is_there_up_to_the_limit_and_not_beyond(client, function, memory):
    name = function(memory)
    fits = memory * 7 // 10
    response, got = invoke(client, name, ["use", fits], LogType="Tail")
    assert got == fits and fits <= used(response) <= memory, response["Log"]
    response, got = invoke(client, name, ["use", memory + 64], LogType="Tail")
    request_id = response["ResponseMetadata"]["RequestId"]
    assert response["StatusCode"] == 200 and response["FunctionError"] == "Unhandled"
    assert got == {
        "errorType": "Runtime.OutOfMemory",
        "errorMessage": f"RequestId: {request_id} Error: Runtime exited with error: signal: killed",
    }
    assert re.search(
        rf"REPORT RequestId: {request_id}\tDuration: [\d.]+ ms\tBilled Duration: \d+ ms\tMemory Size: {memory} MB"
        rf"\tMax Memory Used: {memory} MB{MAYBE_INIT}\tStatus: error\tError Type: Runtime.OutOfMemory\n",
        response["Log"],
    ), response["Log"]
    # The next one finds a new sandbox.
    assert invoke(client, name, ["use", 8])[1] == 8


@pytest.mark.parametrize("disk", [512, 1024])
def test_a_disk_is_full_at_its_size_and_takes_nothing_from_memory(client, function, disk):
    name = function(128, timeout=60, disk=disk)
    assert invoke(client, name, ["use", 40])[1] == 40
    how, written = invoke(client, name, ["fill", disk + 100])[1]
    assert how in ("No space left on device", "full") and disk * 0.93 <= written <= disk, (how, written)
    assert invoke(client, name, ["use", 40])[1] == 40


def test_the_page_cache_is_not_reported_as_used_memory(client, function):
    # The file fits in memory. At the limit the kernel would drop pages, which then cannot be subtracted from its peak.
    response, result = invoke(client, function(1024), ["fill", 200], LogType="Tail")
    assert result == ["filled", 200] and used(response) < 90, response["Log"]


def test_files_without_number_end_with_the_disk(client, function):
    how, made = invoke(client, function(1769, timeout=60), ["inodes"])[1]
    assert how == "No space left on device" and 10_000 < made < 200_000, (how, made)


def cpu_quota(pid):
    """The quota of a process's control group in thousandths of a CPU, or None if it has none."""
    lines = [line.split(":", 2) for line in pathlib.Path(f"/proc/{pid}/cgroup").read_text().splitlines()]
    groups = {controller: path for _, controllers, path in lines for controller in controllers.split(",")}
    if "cpu" in groups:
        group = pathlib.Path("/sys/fs/cgroup/cpu" + groups["cpu"])
        quota, period = ((group / f"cpu.cfs_{name}_us").read_text().strip() for name in ("quota", "period"))
    else:
        quota, period = pathlib.Path("/sys/fs/cgroup" + groups[""], "cpu.max").read_text().split()
    return None if quota in ("-1", "max") else 1000 * int(quota) // int(period)


@pytest.mark.parametrize(("memory", "millis"), [(128, 73), (1769, 1000)])
def test_cpu_goes_with_memory_and_an_init_has_more(client, function, memory, millis):
    """At 128 MB a function has 7 % of a CPU, at 1,769 MB a whole one; its init has no quota, whatever its memory."""
    in_init, in_handler = (f"marker-{os.urandom(8).hex()}" for _ in range(2))
    name = function(memory, timeout=50, MARKER=in_init, HOLD_INIT="1")
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        call = pool.submit(invoke, client, name, ["hold and burn", in_handler, 1.5])
        assert cpu_quota(until(lambda: processes(in_init), "the init phase has started")[-1]) is None
        pid = until(lambda: not release(in_init) and processes(in_handler), "the handler has started")[-1]
        until_equal(lambda: cpu_quota(pid), millis, "the quota applies before the first response")
        assert release(in_handler)
    response, cpu_seconds = call.result()
    assert "FunctionError" not in response, cpu_seconds
    # The kernel enforces this limit, and a busy host can only lower the use.
    assert cpu_seconds <= 1.5 * millis / 1000 + 0.04


def test_at_its_deadline_everything_of_a_sandbox_is_killed(client, function):
    marker = f"marker-{os.urandom(8).hex()}"
    name = function(1769, timeout=1, MARKER=marker)
    # On a slow machine even this may take longer than a second, and end the sandbox.
    until(lambda: invoke(client, name, ["age"]) and processes(marker), "a sandbox that waits")
    began = time.monotonic()
    response, got = invoke(client, name, ["family"], LogType="Tail")
    took = time.monotonic() - began
    request_id = response["ResponseMetadata"]["RequestId"]
    assert took >= 1 and response["FunctionError"] == "Unhandled"
    assert got == {
        "errorType": "Sandbox.Timedout",
        "errorMessage": f"RequestId: {request_id} Error: Task timed out after 1.00 seconds",
    }
    assert re.search(rf"Max Memory Used: \d+ MB{MAYBE_INIT}\tStatus: timeout\n", response["Log"]), response["Log"]
    until(lambda: not processes(marker), "child and daemon gone with the runtime")


def test_an_init_over_ten_seconds_runs_again_in_the_invocation(client, function):
    marker = f"marker-{os.urandom(8).hex()}"
    name = function(512, timeout=50, MARKER=marker, HOLD_INIT="1")
    began = time.time()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        call = pool.submit(invoke, client, name, ["age"], LogType="Tail")
        first = until(lambda: processes(marker), "the first init phase has started")
        until(lambda: not any(map(alive, first)), "the first init phase is stopped")
        until(lambda: not release(marker) and call.done(), "the second init phase completes")
    response, born = call.result()
    assert "FunctionError" not in response, born
    assert born - began > 9.5, "the first init phase had ten seconds"
    # It is a part of the invocation, as on AWS: that took at least as long as this init slept.
    duration = re.search(r"\tDuration: ([\d.]+) ms.*\n", response["Log"])
    assert float(duration[1]) >= 1_000 and "Init Duration" not in response["Log"], response["Log"]


def test_nothing_runs_between_two_invocations(client, function):
    marker = f"marker-{os.urandom(8).hex()}"
    name = function(1769, MARKER=marker)
    assert invoke(client, name, ["start ticking"])[1] > 5
    until(lambda: is_frozen(processes(marker)[0]), "the idle sandbox is frozen")
    time.sleep(1)
    assert invoke(client, name, ["ticks"])[1][1] > 0.8, "the longest pause between two ticks"

    def ran():
        before = invoke(client, name, ["ticks"])[1][0]
        invoke(client, name, ["burn", 0.2])
        return invoke(client, name, ["ticks"])[1][0] - before > 5

    # A try that meets a second sandbox, which does not tick, takes the function's whole timeout and ends that sandbox.
    until(ran, "while an invocation runs, so does the rest of the function")


def test_a_daemon_of_an_idle_function_is_frozen_in_its_group(client, function):
    marker = f"marker-{os.urandom(8).hex()}"
    name = function(128, MARKER=marker)
    invoke(client, name, ["age"])

    def frozen():
        return is_frozen(processes(marker)[0])

    until(frozen, "the idle sandbox is frozen")
    assert invoke(client, name, ["age"])[1] > 0
    until(frozen, "frozen again")


class InContainer(Cluster):
    """`hearth up` as the first process of a container.

    On hosts with cgroups of version 1, containers have no mount of version 2. Their /dev is a copy, in which the kernel
    creates no file for a new loop device.
    """

    def command(self):
        script = """
            if [ -d /sys/fs/cgroup/memory ]; then umount -a -t cgroup2; fi
            mount -t tmpfs -o mode=755 tmpfs /mnt
            cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/loop-control /mnt
            mount --move /mnt /dev
            exec "$@"
        """
        return ["unshare", "--pid", "--fork", "--mount-proc", "sh", "-ec", script, "sh", *super().command()]

    def end(self, number):
        """Sends a signal to the first process; the container is over when `unshare` is."""
        pid = self.process.pid
        os.kill(int(pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text()), number)


def test_a_worker_in_a_container_gives_functions_a_disk(tmp_path):
    cluster = InContainer(tmp_path).start()
    try:
        create(cluster.client(), "f", {"app.py": APP}, MemorySize=128, Timeout=60)
        assert invoke(cluster.client(), "f", ["fill", 200])[1] == ["filled", 200], "more than its memory"
    finally:
        cluster.end(signal.SIGINT)
        cluster.process.wait(60)
        cluster.log.close()


def test_a_killed_worker_ends_at_once_though_its_sandboxes_are_frozen(tmp_path):
    """The first process of a container ends only when every other process in there is gone."""
    marker = f"marker-{os.urandom(8).hex()}"
    cluster = InContainer(tmp_path).start()
    try:
        create(cluster.client(), "f", {"app.py": APP}, Environment={"Variables": {"MARKER": marker}})
        invoke(cluster.client(), "f", ["age"])
        until(lambda: is_frozen(processes(marker)[0]), "the idle sandbox is frozen")
        place = pathlib.Path(f"/proc/{processes(marker)[0]}/cgroup").read_text()
        worker = re.search("/hearth/([^/]+)/", place)[1]
        cluster.end(signal.SIGKILL)
        cluster.process.wait(10)
        assert processes(marker) == []
        cluster.start()
        assert invoke(cluster.client(), "f", ["age"])[1] > 0, "its successor serves"
    finally:
        cluster.end(signal.SIGINT)
        cluster.process.wait(60)
        cluster.log.close()
    assert glob.glob(f"/sys/fs/cgroup/**/hearth/{worker}", recursive=True) == []
