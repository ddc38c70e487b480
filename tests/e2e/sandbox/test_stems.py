"""Stem cells and empty prepared sandboxes: who gets one, that nothing of it shows, that none is shared, and what is
left of them."""

import http.client
import importlib.util
import itertools
import json
import marshal
import os
import re
import shutil
import struct

import pytest

from support.harness import RUNTIMES, Cluster, alive, create, invoke, until

# What tells a function from one that was started for it: everything that it could know of its process.
PYTHON = """
import os, sys, time
START = time.monotonic()
def handler(event, context):
    first = open("/proc/self/environ").read()
    return {
        "env": dict(os.environ), "fds": sorted(os.listdir("/proc/self/fd"))[:-1], "cwd": os.getcwd(), "argv": sys.argv, "path": sys.path,
        "orig": sys.orig_argv, "main": sys.modules["__main__"].__file__, "stem": "_HANDLER=" not in first,
        "pid": os.getpid(), "uid": os.getuid(), "boot": open("/proc/sys/kernel/random/uuid").read(),
        "status": [line for line in open("/proc/self/status") if line.startswith(("Cap", "NoNew", "Seccomp:", "Groups"))],
        "init": [line for line in open("/proc/1/status") if line.startswith(("Cap", "NoNew", "Seccomp:", "Uid"))],
        "tmp": os.listdir("/tmp"), "hash": hash("x"), "umask": os.umask(0o022), "module": __import__("sys").modules["app"].__file__,
    }
"""

NODE = """
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
export const handler = async () => ({
  env: { ...process.env }, cwd: process.cwd(), argv: process.argv, execArgv: process.execArgv,
  fds: readdirSync("/proc/self/fd").map((fd) => { try { return readlinkSync(`/proc/self/fd/${fd}`).replace(/[0-9]+/, ""); } catch { return ""; } }).sort(), stem: readFileSync("/proc/self/cmdline", "utf8").includes("stem.mjs"),
});
"""

# What differs between two sandboxes whatever they are created from, and what a tracing header sets.
OWN = {"AWS_LAMBDA_LOG_STREAM_NAME", "AWS_LAMBDA_FUNCTION_NAME", "AWS_LAMBDA_LOG_GROUP_NAME", "_X_AMZN_TRACE_ID"}


def starts(cluster):
    """Sandboxes so far by what they were created from."""
    node = cluster.nodes("worker")[0]
    host, port = node["admin_addr"].rsplit(":", 1)
    connection = http.client.HTTPConnection(host, int(port), timeout=10)
    connection.request("GET", "/metrics")
    text = connection.getresponse().read().decode()
    found = dict(re.findall(r'^hearth_sandbox_starts_total\{.*?from="(\w+)".*?\} (\d+)$', text, re.M))
    return {name: int(found.get(name, 0)) for name in ("Stem", "Empty", "Nothing")}


@pytest.fixture(scope="module")
def packs(tmp_path_factory):
    """Runtime packs of our own, as one of them is replaced."""
    directory = tmp_path_factory.mktemp("packs")
    for name in ("python3.11", "nodejs22.x", "provided.al2023"):
        os.symlink(RUNTIMES / name, directory / name)
    return directory


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, packs):
    # Two gateways: each node is a process of its own.
    with Cluster(tmp_path_factory.mktemp("stems"), gateways=2, runtimes=packs) as cluster:
        yield cluster


def descendants(pid):
    parents = {}
    for name in os.listdir("/proc"):
        if name.isdigit():
            try:
                parents[int(name)] = int(open(f"/proc/{name}/stat").read().rsplit(")", 1)[1].split()[1])
            except FileNotFoundError, ProcessLookupError:
                pass
    wanted = {pid}
    while True:
        more = {p for p, parent in parents.items() if parent in wanted} - wanted
        if not more:
            return sorted(wanted - {pid})
        wanted |= more


def waiting(cluster, program):
    """Processes of the worker that are stems and wait for their owner, which is to say that they read from descriptor
    3."""
    worker = cluster.nodes("worker")[0]["pid"]
    found = []
    for pid in descendants(worker):
        try:
            words = open(f"/proc/{pid}/cmdline").read().split("\0")
            reads = open(f"/proc/{pid}/syscall").read().startswith("0 0x3 ")
        except FileNotFoundError, ProcessLookupError:
            continue
        if reads and words[-2:-1] == [program]:
            found.append(pid)
    return found


def stems(cluster):
    return waiting(cluster, "/var/runtime/bootstrap.py")


def started(cluster, client, name, source, expected, **members):
    """The name, the first response and what it said of a function created from what is expected. A busy worker may not
    have prepared the next one yet when a function is invoked; then another function gets it."""
    numbers = itertools.count()

    def one():
        new = f"{name}-{next(numbers)}"
        create(client, new, source, **members)
        until(lambda: stems(cluster) and waiting(cluster, "/var/runtime/stem.mjs"), "stems wait")
        before = starts(cluster)
        response, got = invoke(client, new, {}, LogType="Tail")
        after = starts(cluster)
        # Twice where its init phase fails, as that is run again.
        kinds = [kind for kind in after if after[kind] != before[kind]]
        return kinds == [expected] and (new, response, got)

    return until(one, f"{name} is made from: {expected}")


def cold(cluster, client, name, source=PYTHON, expected="Stem", **members):
    """Creates a function, and invokes it once a stem waits; what it said."""
    files = source if isinstance(source, dict) else {"app.py": source}
    _, response, got = started(cluster, client, name, files, expected, **members)
    assert "FunctionError" not in response, got
    assert "Init Duration" in response["Log"], response["Log"]
    return got


def test_a_stem_becomes_a_function_that_knows_nothing_of_it(cluster, client):
    user = {"MINE": "1", "PATH": "/opt/bin:/usr/bin", "ODD": "a=b\nc"}
    hit = cold(cluster, client, "hit", Environment={"Variables": user})
    miss = cold(
        cluster, client, "miss", expected="Empty", Environment={"Variables": {**user, "AWS_LAMBDA_LOG_LEVEL": "INFO"}}
    )
    assert (hit.pop("stem"), miss.pop("stem")) == (True, False)
    own, others = hit.pop("env"), miss.pop("env")
    assert others.pop("AWS_LAMBDA_LOG_LEVEL") == "INFO"
    assert own["MINE"] == "1" and own["ODD"] == "a=b\nc" and own["AWS_LAMBDA_INITIALIZATION_TYPE"] == "on-demand"
    assert {n: v for n, v in own.items() if n not in OWN} == {n: v for n, v in others.items() if n not in OWN}
    assert own.keys() == others.keys()
    assert hit.pop("hash") != miss.pop("hash") and hit.pop("boot") != miss.pop("boot")
    assert hit == miss


def test_variables_that_are_read_at_the_start_mean_a_start_of_its_own(cluster, client):
    for name, value in (("TZ", "Asia/Tokyo"), ("PYTHONHASHSEED", "0"), ("LD_LIBRARY_PATH", "/opt/lib")):
        got = cold(
            cluster,
            client,
            f"early-{name.lower().replace('_', '-')}",
            expected="Empty",
            Environment={"Variables": {name: value}},
        )
        assert got["env"][name] == value and not got["stem"]


def test_a_functions_own_module_precedes_one_that_a_stem_loaded(cluster, client):
    app = "import simplejson\ndef handler(event, context): return simplejson.OWN\n"
    own = "OWN = 1\nfrom json import *\nimport json, decimal\nclass JSONEncoder(json.JSONEncoder): pass\n"
    shadow, response, got = started(cluster, client, "shadow", {"app.py": app, "simplejson/__init__.py": own}, "Stem")
    request_id = response["ResponseMetadata"]["RequestId"]
    # What the client makes of such a module is its own matter; here it is as without a stem.
    client.update_function_configuration(
        FunctionName=shadow, Environment={"Variables": {"AWS_LAMBDA_LOG_LEVEL": "INFO"}}
    )
    until(lambda: client.get_function_configuration(FunctionName=shadow)["LastUpdateStatus"] == "Successful", "updated")
    again, other = invoke(client, shadow, {})
    other_id = again["ResponseMetadata"]["RequestId"]
    assert json.dumps(other).replace(other_id, "-") == json.dumps(got).replace(request_id, "-")


def test_a_node_stem_becomes_a_function(cluster, client):
    source = {"app.mjs": NODE}
    hit = cold(cluster, client, "node-hit", source, runtime="nodejs22.x")
    miss = cold(
        cluster,
        client,
        "node-miss",
        source,
        expected="Empty",
        runtime="nodejs22.x",
        Environment={"Variables": {"NODE_NO_WARNINGS": "0"}},
    )
    assert (hit.pop("stem"), miss.pop("stem")) == (True, False)
    own, others = hit.pop("env"), miss.pop("env")
    del others["NODE_NO_WARNINGS"]
    # Loading the client opens the standard streams, which others do with their first line; nothing of another kind is
    # open.
    assert set(hit.pop("fds")) == set(miss.pop("fds"))
    assert {n: v for n, v in own.items() if n not in OWN} == {n: v for n, v in others.items() if n not in OWN}
    assert hit == miss


def test_no_two_functions_share_a_stem(cluster, client):
    app = (
        "import os, uuid\nOWN = str(uuid.uuid4())\nseen = []\ndef handler(event, context):\n"
        "    seen.append(event)\n    return [OWN, seen, os.listdir('/tmp')]\n"
    )
    names = [f"share-{n}" for n in range(6)]
    for name in names:
        create(client, name, {"app.py": app})
    got = {name: invoke(client, name, [name])[1] for name in names}
    assert len({own for own, _, _ in got.values()}) == len(names)
    assert all(seen == [[name]] and tmp == [] for name, (_, seen, tmp) in got.items())


def test_unusual_configurations_get_no_prepared_sandbox(cluster, client):
    cold(cluster, client, "large-tmp", expected="Nothing", EphemeralStorage={"Size": 600})
    cold(cluster, client, "isolated", expected="Nothing", Tags={"hearth:network": "isolated"})


def test_limits_are_the_functions(cluster, client):
    app = "def handler(event, context):\n    x = bytearray(event << 20)\n    return len(x) >> 20\n"
    for memory in (128, 1024):
        create(client, f"memory-{memory}", {"app.py": app}, MemorySize=memory, Timeout=60)
        until(lambda: stems(cluster), "a stem waits")
        response, got = invoke(client, f"memory-{memory}", 300)
        assert ("FunctionError" in response) == (memory == 128), got


def test_a_pack_that_is_replaced_has_new_stems(cluster, client, packs):
    before = until(lambda: stems(cluster), "a stem waits")
    new = packs / ".new"
    new.mkdir()
    shutil.copy(RUNTIMES / "python3.11" / "runtime.toml", new / "runtime.toml")
    # The tree but for the script, which says that it is another.
    root = new / "root"
    shutil.copytree(RUNTIMES / "python3.11" / "root", root, symlinks=True, copy_function=os.link)
    script = root / "var/runtime/bootstrap.py"
    text = script.read_text()
    script.unlink()
    script.write_text("import builtins\nbuiltins.REPLACED = 1\n" + text)
    os.rename(packs / "python3.11", packs / ".old")
    os.rename(new, packs / "python3.11")
    until(lambda: stems(cluster) and not set(before) & set(stems(cluster)), "new stems")
    app = "import builtins\ndef handler(event, context): return builtins.REPLACED\n"
    assert cold(cluster, client, "replaced", app) == 1


def test_new_sources_are_compiled_and_hostile_ones_are_skipped(cluster, client):
    # Byte code that the package brings, of a source of another time: Python would compile it at each start.
    stale = (
        importlib.util.MAGIC_NUMBER
        + struct.pack("<III", 0, 1, 6)
        + marshal.dumps(compile("x = 0\n", "stale.py", "exec"))
    )
    files = {
        "app.py": "import deep.m\ndef handler(event, context):\n    import os, sys\n"
        "    return [os.path.exists(sys.modules[m].__cached__) for m in ('app', 'deep.m')]\n",
        "deep/__init__.py": "",
        "deep/m.py": "x = 1\n",
        "deep/stale.py": "x = 1\n",
        "deep/__pycache__/stale.cpython-311.pyc": stale,
        # What compilers have choked on.
        "bad/syntax.py": "def",
        "bad/nested.py": "(" * 100_000,
        "bad/null.py": "x = '\0'",
        "bad/power.py": "x = " + "-" * 200_000 + "1",
        "bad/__pycache__": "a file",
        "bad/late.py": "x = 1\n",
        "bad/two\nlines.py": "x = 1\n",
    }
    create(client, "compiled", files)

    def trees():
        return list((cluster.data).glob("**/code/*/deep/__pycache__/m.cpython-311.pyc"))

    # What was compiled is written when all of it is, the hostile sources included.
    made = until(trees, "byte code of the package", 150)
    tree = made[0].parents[2]
    assert until(lambda: (tree / "__pycache__" / "app.cpython-311.pyc").is_file(), "byte code of the handler")
    assert made[0].stat().st_uid == 0 and made[0].stat().st_mode & 0o777 == 0o644
    # What the worker generates is not compared with its source.
    until(
        lambda: made[0].with_name("stale.cpython-311.pyc").read_bytes()[4:8] == b"\1\0\0\0",
        "stale byte code is made anew",
    )
    assert (tree / "bad" / "__pycache__").read_text() == "a file"
    response, got = invoke(client, "compiled", {})
    assert got == [True, True], got


def test_none_is_left_behind(cluster, client):
    worker = cluster.nodes("worker")[0]["pid"]
    until(lambda: stems(cluster), "a stem waits")
    below = descendants(worker)
    assert below
    cluster.stop()
    until(lambda: not any(alive(pid) for pid in below), "all processes ended")
