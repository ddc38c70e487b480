"""SnapStart with real snapshots. HEARTH_TEST_RUNTIMES names the runtimes; images are in test_images.py."""

import json
import os
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from support.harness import ROOT, RUNTIMES, Cluster, create, invoke, until
from support.iam import TRUST
from support.layers import publish
from support.metrics import metric, series
from support.runtimes import NAMES
from support.snapstart import RESEEDS, SNAP_START, cold_start, optimized, settled

SOURCES, BUILT = ROOT / "tests/functions", ROOT / "target/functions"
PYTHON = (SOURCES / "python/snap.py").read_text()
MANAGED = [name for name in NAMES if not name.startswith(("provided", "go"))]
WITH_HOOKS = [name for name in MANAGED if not name.startswith(("ruby", "python3.8"))]
BOTH = ["before", "after"]

BOOTSTRAP = """#!/bin/bash
api=http://$AWS_LAMBDA_RUNTIME_API/2018-06-01/runtime
echo $SRANDOM > /tmp/init
[ $_HANDLER = plain ] || curl -sf $api/restore/next || exit
while [ "$(curl -sf -D /tmp/head $api/invocation/next)" = '"run"' ]; do
    id=$(sed -n 's/^Lambda-Runtime-Aws-Request-Id: \\([a-z0-9-]*\\).*/\\1/p' /tmp/head)
    curl -sf -o /dev/null -d "$(</tmp/init)" $api/invocation/$id/response
done
"""

# An extension that serves what it has seen. It is external as a program, and internal as a module.
EXTENSION = """#!/usr/bin/python3
import json, threading, uuid
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

def extend(name, port, path, schema):
    seen = {"id": str(uuid.uuid4()), "events": [], "telemetry": []}

    class Listener(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        def do_POST(self):
            seen["telemetry"] += [one["type"] for one in json.loads(self.rfile.read(int(self.headers["Content-Length"])))]
            self.do_GET()
        def do_GET(self):
            body = json.dumps({**seen, "client": self.client_address[1]}).encode()
            self.wfile.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n%s" % (len(body), body))

    threading.Thread(target=ThreadingHTTPServer(("", port), Listener).serve_forever).start()
    api = HTTPConnection("127.0.0.1", 9001)
    def call(method, path, body, headers):
        api.request(method, path, body and json.dumps(body), headers)
        response = api.getresponse()
        assert response.status == 200
        return json.load(response), response.headers
    _, got = call("POST", "/2020-01-01/extension/register", {"events": ["INVOKE"]}, {"Lambda-Extension-Name": name})
    headers = {"Lambda-Extension-Identifier": got["Lambda-Extension-Identifier"]}
    destination = {"protocol": "HTTP", "URI": f"http://sandbox.localdomain:{port}"}
    wanted = {"schemaVersion": schema, "types": ["platform"], "buffering": {"timeoutMs": 25}, "destination": destination}
    call("PUT", path, wanted, headers)
    def listen():
        while True:
            seen["events"].append(call("GET", "/2020-01-01/extension/event/next", None, headers)[0]["eventType"])
    threading.Thread(target=listen).start()

if __name__ == "__main__":
    extend("outer", 8001, "/2022-07-01/telemetry", "2022-12-13")
"""

# The function talks to both extensions over connections from its init phase.
EXTENDED = """
import json, os, subprocess, time
from http.client import HTTPConnection
from extension import extend

extend("inner", 8002, "/2020-08-15/logs", "2021-03-18")
connections = [HTTPConnection("127.0.0.1", port) for port in (8001, 8002)]
def ask(connection):
    connection.request("GET", "/")
    return json.load(connection.getresponse())
first = [ask(one) for one in connections]
subprocess.run("sleep 999 & echo $! > /tmp/daemon", shell=True, check=True)

def handler(event, context):
    if event == "exit":
        os._exit(1)
    os.kill(int(open("/tmp/daemon").read()), 0)
    while True:
        now = [ask(one) for one in connections]
        if all(one["events"] and "platform.start" in one["telemetry"] for one in now):
            return first, now
        time.sleep(0.02)
"""

# Like Lambda Web Adapter, this extension is the runtime's client, and the runtime is a web server.
ADAPTER = """#!/usr/bin/python3
import threading, time
from http.client import HTTPConnection
from urllib.request import Request, urlopen
api = "http://127.0.0.1:9001/2020-01-01/extension"
done = urlopen(Request(f"{api}/register", b'{"events": []}', {"Lambda-Extension-Name": "adapter"}))
headers = {"Lambda-Extension-Identifier": done.headers["Lambda-Extension-Identifier"]}
threading.Thread(target=urlopen, args=[Request(f"{api}/event/next", None, headers)]).start()
def forward(body):
    web.request("POST", "/", body)
    return web.getresponse().read()
while True:
    try:
        web = HTTPConnection("127.0.0.1", 8080)
        forward(b"ready")
        break
    except ConnectionRefusedError:
        time.sleep(0.02)
api = "http://127.0.0.1:9001/2018-06-01/runtime/invocation"
while True:
    event = urlopen(f"{api}/next")
    urlopen(f"{api}/{event.headers['Lambda-Runtime-Aws-Request-Id']}/response", forward(event.read())).read()
"""

# The server accepts only one connection.
WEB_SERVER = """
import json, os, uuid
from http.server import BaseHTTPRequestHandler, HTTPServer
body = json.dumps(str(uuid.uuid4())).encode()
class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_POST(self):
        if self.rfile.read(int(self.headers["Content-Length"])) == b'"exit"':
            os._exit(1)
        self.wfile.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n%s" % (len(body), body))
HTTPServer(("", 8080), Handler).handle_request()
"""

CALLER = """
import os, urllib.error, urllib.request, boto3
session = boto3.Session()
sts = session.client("sts")
sts.get_caller_identity()
def handler(event, context):
    assert open("/run/hearth/identity-token").read()
    try:
        urllib.request.urlopen(os.environ["AWS_CONTAINER_CREDENTIALS_FULL_URI"])
    except urllib.error.HTTPError as error:
        arn = sts.get_caller_identity()["Arn"]
        return [arn, session.get_credentials()._expiry_time.timestamp(), error.code, dict(os.environ)]
"""

SHARER = """
import ctypes, gc, mmap, os
from ctypes import c_size_t, c_void_p
libc = ctypes.CDLL(None)
small, large = ([bytearray(b"a" * size) for _ in range(4_000_000 // size)] for size in (400, 40_000))
huge, own = bytearray(b"a") * (40 << 20), mmap.mmap(-1, 1 << 20, mmap.MAP_PRIVATE)
own.write(b"a" * len(own))

def address(buffer):
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))

def inode(buffer):
    for span, _, _, _, number, *_ in map(str.split, open("/proc/self/maps")):
        if address(buffer) in range(*(int(end, 16) for end in span.split("-"))):
            return int(number)

def handler(event, context):
    if event == "exit":
        os._exit(1)
    seen = {"bytes": bytes({one[0] for one in small + large}).decode()}
    seen["inodes"] = [max(map(inode, some)) for some in (small[::500], large, [huge], [own])]
    seen["open"] = [one for one in os.listdir("/proc/self/fd") if "shared" in os.path.realpath(f"/proc/self/fd/{one}")]
    assert libc.mprotect(c_void_p(address(large[50]) & -4096), c_size_t(4096), 7) == 0
    for one in small + large:
        one[0] = ord("b")
    small.clear(), large.clear(), gc.collect(), libc.malloc_trim(0)
    own.madvise(mmap.MADV_DONTNEED), own.resize(2 << 20), huge.extend(b"a" * (8 << 20))
    assert not any(own[:]) and huge.count(b"a") == 48 << 20
    assert not any(map(any, [bytes(size) for size in [400] * 10_000 + [40_000] * 300])), "calloc returns zeros"
    return seen
"""


def package(runtime):
    if runtime.startswith("java"):
        files = {("lib/" if path.suffix == ".jar" else "") + path.name: path for path in (BUILT / "java").iterdir()}
        return {name: path.read_bytes() for name, path in files.items()}, "Snap::handle"
    if runtime.startswith("dotnet"):
        return {"App.dll": (BUILT / "dotnet/App.dll").read_bytes()}, "App::Functions.Snap::Handle"
    [path] = (SOURCES / re.match("[a-z]+", runtime)[0]).glob("snap.*")
    return {path.name: path.read_bytes()}, "snap.handler"


def published(client, name, runtime="python3.11", code=None, env=None, **members):
    files, handler = code or package(runtime)
    members = {"Timeout": 30, "MemorySize": 1024, "Environment": {"Variables": env or {}}, **members}
    create(client, name, files, runtime, handler, SnapStart=SNAP_START, **members)
    version = client.publish_version(FunctionName=name)
    assert (version["State"], version["SnapStart"]["OptimizationStatus"]) == ("Pending", "Off")
    return f"{name}:{version['Version']}"


def restored(client, version):
    """The result of a sandbox that started from a snapshot, once the worker has one."""

    def attempt():
        result, log = cold_start(client, version)
        return "RESTORE_REPORT" in log and result

    return until(attempt, f"a snapshot of {version}", every=0.5)


def files_of(cluster, name):
    return list(cluster.data_dir.glob(f"**/snapshots/000000000000.{name}.*"))


@pytest.mark.promise("SnapStart skips the init phase")
@pytest.mark.parametrize("runtime", MANAGED)
def test_copies_share_the_init_phase_but_no_random_numbers(client, name, runtime):
    version = optimized(client, published(client, name, runtime))
    (first, log), (second, _) = cold_start(client, version), cold_start(client, version)
    assert first["init"] == second["init"]
    assert first["hooks"] == second["hooks"] == (BOTH if runtime in WITH_HOOKS else [])
    assert not set(first["random"]) & set(second["random"])
    assert re.match(r"RESTORE_START Runtime Version: .*\nRESTORE_REPORT Restore Duration: [\d.]+ ms\nSTART ", log), log
    assert re.search(r"MB\tRestore Duration: [\d.]+ ms\tBilled Restore Duration: \d+ ms\t\n", log), log
    assert cold_start(client, name)[0]["hooks"] == [], "$LATEST has no SnapStart"


@pytest.mark.parametrize("runtime", [name for name in NAMES if re.match(r"python3\.\d\d", name)])
def test_copies_of_one_version_share_pages_but_no_writes(client, name, runtime):
    code = {"app.py": SHARER}, "app.handler"
    one, other = (optimized(client, published(client, name + end, runtime, code)) for end in "ab")
    first, second, foreign = (restored(client, version) for version in (one, one, other))
    file = first["inodes"][0]
    assert first == second == {"bytes": "a", "inodes": [file, file, 0, 0], "open": []}
    assert file and foreign["inodes"][0] not in (0, file)


@pytest.mark.parametrize("runtime", WITH_HOOKS)
def test_a_failed_hook_fails_the_version_or_the_invocation(cluster, client, name, runtime):
    document = settled(client, published(client, name, runtime, env={"FAIL": "before"}))
    assert (document["State"], document["StateReasonCode"]) == ("Failed", "FunctionError")
    assert "Runtime.Before" in document["StateReason"]
    assert client.publish_version(FunctionName=name)["Version"] == "2", "the cause may have passed"
    version = optimized(client, published(client, f"{name}-after", runtime, env={"FAIL": "after"}))
    with pytest.raises(client.exceptions.SnapStartException) as failure:
        invoke(client, version)
    api, request_id = cluster.client(service="hearth"), failure.value.response["ResponseMetadata"]["RequestId"]
    advice = until(lambda: api.get_invocation(RequestId=request_id)["Advice"], "the record")
    assert "after-restore hook" in advice[0]["Text"]


def test_hanging_init_phases_take_two_slots_and_end_with_their_functions(cluster, client, name):
    code = {"app.py": "import time\nprint('began', flush=True)\ntime.sleep(999)"}, "app.handler"
    logs, hanging = cluster.client(service="logs"), [f"{name}-1", f"{name}-2"]
    for one in hanging:
        published(client, one, code=code, Timeout=900)
        until(lambda: logs.filter_log_events(logGroupName=f"/aws/lambda/{one}", filterPattern="began")["events"], one)
    waiting = published(client, name)
    cold_start(client, name)
    assert client.get_function_configuration(FunctionName=waiting)["State"] == "Pending"
    for one in hanging:
        client.delete_function(FunctionName=one)
    optimized(client, waiting)


@pytest.mark.slow
def test_the_init_phase_may_take_longer_than_the_restore_phase(client, name):
    code = {"snap.py": PYTHON + "time.sleep(11)"}, "snap.handler"
    version = published(client, name, code=code, env={"HANG": "after"}, Timeout=2)
    with pytest.raises(ClientError, match="state: Pending"):
        invoke(client, version)
    with pytest.raises(client.exceptions.SnapStartTimeoutException):
        invoke(client, optimized(client, version))


@pytest.mark.slow
def test_a_caller_waits_for_an_init_phase_that_is_longer_than_the_queue_timeout(tmp_path):
    options = '[gateway]\nqueue_timeout = "1s"\n[worker.snapshots]\nenabled = false\n'
    with Cluster(tmp_path, options=options) as cluster:
        client = cluster.client()
        version = published(client, "f", code=({"snap.py": PYTHON + "time.sleep(2)"}, "snap.handler"), Timeout=1)
        assert settled(client, version)["SnapStart"]["OptimizationStatus"] == "Off"
        assert invoke(client, version)[1]["hooks"] == BOTH


def test_a_custom_runtime_gets_no_snapshot_unless_it_declares_that_it_reseeds(client, name):
    version = published(client, name, "provided.al2023", ({"bootstrap": BOOTSTRAP}, "hooks"))
    document = settled(client, version)
    assert (document["State"], document["SnapStart"]["OptimizationStatus"]) == ("Active", "Off")
    assert "HEARTH_RESEEDS_AFTER_RESTORE=true" in document["StateReason"]
    assert "Init Duration" in cold_start(client, version)[1]


@pytest.mark.parametrize("handler", ["plain", "hooks"])
def test_a_custom_runtime_is_restored_with_or_without_the_protocol(client, name, handler):
    code = {"bootstrap": BOOTSTRAP}, handler
    version = published(client, name, "provided.al2023", code, RESEEDS, LoggingConfig={"LogFormat": "JSON"})
    optimized(client, version)
    init, log = cold_start(client, version)
    assert init and cold_start(client, version)[0] == init
    events = [json.loads(line) for line in log.splitlines()]
    assert [event["type"] for event in events[:2]] == ["platform.restoreStart", "platform.restoreReport"]
    assert {"restoreDurationMs", "billedRestoreDurationMs"} < set(events[-1]["record"]["metrics"])


def test_copies_have_the_extensions_subscriptions_connections_and_daemons_of_the_init_phase(client, name):
    layer = publish(client, name, {"extensions/outer": EXTENSION})["LayerVersionArn"]
    code = {"app.py": EXTENDED, "extension.py": EXTENSION}, "app.handler"
    version = optimized(client, published(client, name, code=code, Layers=[layer]))
    (before, one), (_, other) = restored(client, version), restored(client, version)
    for then, *copies in zip(before, one, other, strict=True):
        for now in copies:
            assert (now["id"], now["client"], now["events"]) == (then["id"], then["client"], ["INVOKE"])
    restore = [kind for kind in one[0]["telemetry"] if kind.startswith("platform.restore")]
    assert restore == ["platform.restoreStart", "platform.restoreRuntimeDone", "platform.restoreReport"]


def test_an_adapter_keeps_its_connection_to_the_web_server(client, name):
    layer = publish(client, name, {"extensions/adapter": ADAPTER})["LayerVersionArn"]
    code = {"app.py": WEB_SERVER}, "app.handler"
    version = optimized(client, published(client, name, code=code, Layers=[layer]))
    assert restored(client, version) == restored(client, version)


def test_without_a_snapshot_both_hooks_run_and_the_version_says_why(client, name):
    source = PYTHON + "import ctypes; ctypes.CDLL(None).msgget(1, 0o1600)"
    version = published(client, name, code=({"snap.py": source}, "snap.handler"))
    document = settled(client, version)
    assert (document["State"], document["SnapStart"]["OptimizationStatus"]) == ("Active", "Off")
    assert "System V" in document["StateReason"]
    result, log = cold_start(client, version)
    assert result["hooks"] == BOTH and "Init Duration" in log


def test_a_copy_requests_its_own_credentials(cluster, client, name):
    role = cluster.client(service="iam").create_role(RoleName=name, AssumeRolePolicyDocument=TRUST)["Role"]["Arn"]
    version = optimized(client, published(client, name, code=({"app.py": CALLER}, "app.handler"), role=role))
    arn, expiry, without_token, env = invoke(client, version)[1]
    assert arn.endswith(f":assumed-role/{name}/{name}") and without_token == 403
    assert expiry > time.time() + 3600, "the template's credentials last two minutes"
    assert env["AWS_LAMBDA_INITIALIZATION_TYPE"] == "snap-start"
    assert "AWS_SECRET_ACCESS_KEY" not in env and env["AWS_LAMBDA_LOG_STREAM_NAME"] == "unavailable"


def test_provisioned_sandboxes_run_the_hooks_too(client, name):
    version, target = optimized(client, published(client, name)), {"FunctionName": name, "Qualifier": "1"}
    client.put_provisioned_concurrency_config(**target, ProvisionedConcurrentExecutions=1)
    until(lambda: client.get_provisioned_concurrency_config(**target)["Status"] == "READY", "a provisioned sandbox")
    assert invoke(client, version)[1]["hooks"] == BOTH
    client.delete_function(FunctionName=name)


def test_a_stack_waits_for_the_snapshot(cluster, client, name):
    create(client, name, {"app.py": PYTHON}, SnapStart=SNAP_START)
    template = {"Resources": {"Version": {"Type": "AWS::Lambda::Version", "Properties": {"FunctionName": name}}}}
    stacks = cluster.client(service="cloudformation")
    stacks.create_stack(StackName=name, TemplateBody=json.dumps(template))
    until(lambda: stacks.describe_stacks(StackName=name)["Stacks"][0]["StackStatus"] == "CREATE_COMPLETE", "the stack")
    with ThreadPoolExecutor(6) as threads:
        assert len(set(threads.map(lambda _: invoke(client, f"{name}:1")[1]["init"], range(6)))) == 1


@pytest.fixture
def small(tmp_path):
    """A cluster with its own manifest of the pack, and with memory for one snapshot of `LARGE`."""
    packs = tmp_path / "runtimes"
    (packs / "python3.11").mkdir(parents=True)
    (packs / "criu").symlink_to(RUNTIMES / "criu")
    (packs / "python3.11/root").symlink_to(RUNTIMES / "python3.11/root")
    shutil.copy(RUNTIMES / "python3.11/runtime.toml", packs / "python3.11")
    with Cluster(tmp_path / "cluster", runtimes=packs, options="[worker.snapshots]\nmemory_mib = 60\n") as cluster:
        yield cluster


LARGE = {"snap.py": PYTHON + "secret = b'hush-3f9' * (3 << 20)"}, "snap.handler"


@pytest.mark.slow
def test_snapshots_are_encrypted_bounded_rebuilt_and_removed(small):
    client, [worker] = small.client(), small.nodes("worker")
    a, b = [optimized(client, published(client, name, code=LARGE)) for name in "ab"]
    [file] = files_of(small, "b")
    assert file.stat().st_size > 24 << 20 and b"hush-3f9" not in file.read_bytes()
    first, log = cold_start(client, a)
    assert "RESTORE_REPORT" in log
    assert series(worker, "hearth_snapstart_events_total", event="MemoryMiss") == [1]

    with file.open("r+b") as opened:
        opened.seek(1 << 20)
        opened.write(bytes(16))
    result, log = cold_start(client, b)
    assert result["hooks"] == BOTH and "Init Duration" in log
    restored(client, b)
    assert not file.exists()

    os.utime(small.runtimes / "python3.11/runtime.toml")
    until(lambda: restored(client, a)["init"] != first["init"], "a snapshot with the new pack")

    small.stop()
    client, [worker] = small.start().client(), small.nodes("worker")
    restored(client, a)
    restored(client, b)
    client.delete_function(FunctionName=a)
    client.delete_function(FunctionName="b")
    until(lambda: not files_of(small, "*") and metric(worker, "hearth_snapstart_memory_bytes") == 0, "no snapshots")


@pytest.mark.slow
def test_a_version_gets_its_snapshots_although_the_leader_is_lost(tmp_path):
    with Cluster(tmp_path, 3, 2, 1) as cluster:
        client = cluster.client(retries=5)
        version = published(client, "f", code=({"snap.py": PYTHON + "time.sleep(3)"}, "snap.handler"))
        cluster.kill(until(cluster.leader, "a leader"))
        restored(client, optimized(client, version))
        until(lambda: len(files_of(cluster, "f")) == 2, "a snapshot on each worker")
