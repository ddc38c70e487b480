"""Extensions and telemetry: real processes in real sandboxes, published as layers."""

import json
import re
import time

import pytest

from support.harness import Cluster, create, invoke, invoke_ok, is_frozen, processes, release, until, zipped
from support.metrics import lambda_sum

# The log has what functions print.
LOG = ["--log", "info,hearth::function=debug"]
OPTIONS = '[worker.oci.runc]\nprogram = "/usr/sbin/runc"\n'

APP = """
import json, os, socket, time, urllib.request
def handler(event, context):
    event = event or {}
    for _ in range(event.get("times", 1)):
        if event.get("print"):
            print(event["print"])
    if event.get("exit"):
        os._exit(event["exit"])
    time.sleep(event.get("sleep", 0))
    # Until the extension has written down what it got.
    while event.get("noted") and context.get_remaining_time_in_millis() > 2000:
        if os.path.exists("/tmp/said") and context.aws_request_id in open("/tmp/said").read():
            break
        time.sleep(0.01)
    if event.get("raise"):
        raise ValueError("no")
    try:
        lines = [json.loads(line) for line in open("/tmp/said")]
    except FileNotFoundError:
        lines = []
    return {"id": context.aws_request_id, "arn": context.invoked_function_arn, "said": lines,
            "name": socket.gethostbyname("sandbox.localdomain")}
"""

# An external extension; MODE says what it does. What it sees is in /tmp/said and in its output.
EXTENSION = r"""#!/usr/bin/python3.11
import http.client, http.server, json, os, signal, sys, threading, time, urllib.request
NAME = os.path.basename(__file__)
MODE = os.environ.get("MODE", "")
API = os.environ["AWS_LAMBDA_RUNTIME_API"]
def call(method, path, body=None, **headers):
    connection = http.client.HTTPConnection(API)
    connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
    answer = connection.getresponse()
    return answer.status, {name.title(): value for name, value in answer.getheaders()}, json.loads(answer.read() or b"null")
def said(**what):
    line = json.dumps({"by": NAME, "at": time.time() * 1000, **what})
    print("EXT " + line, flush=True)
    with open("/tmp/said", "a") as file:
        file.write(line + "\n")
BASE = "/2020-01-01/extension/"
if MODE == "exit-before":
    sys.exit(3)
if MODE == "errors":
    said(unnamed=call("POST", BASE + "register", "{}"))
    said(malformed=call("POST", BASE + "register", "x", Lambda_Extension_Name=NAME)[0])
    said(start=call("POST", BASE + "register", '{"events": ["START"]}', Lambda_Extension_Name=NAME))
status, headers, facts = call("POST", BASE + "register", json.dumps({"events": ["INVOKE", "SHUTDOWN"]}),
                              Lambda_Extension_Name=NAME, Lambda_Extension_Accept_Feature="accountId")
ID = headers["Lambda-Extension-Identifier"]
said(registered=status, facts=facts, env=sorted(os.environ), pid=os.getpid())
if MODE == "errors":
    said(twice=call("POST", BASE + "register", "{}", Lambda_Extension_Name=NAME))
    said(unknown=call("GET", BASE + "event/next", Lambda_Extension_Identifier="11111111-2222-3333-4444-555555555555"))
    said(invalid=call("GET", BASE + "event/next", Lambda_Extension_Identifier="me"))
    said(missing=call("GET", BASE + "event/next"))
    said(header=call("POST", BASE + "exit/error", "{}", Lambda_Extension_Identifier=ID))
    said(inner=call("POST", BASE + "register", '{"events": ["SHUTDOWN"]}', Lambda_Extension_Name="inner"))
    said(schema=call("PUT", "/2022-07-01/telemetry", '{"schemaVersion": "1999-01-01"}', Lambda_Extension_Identifier=ID))
    said(logs=call("PUT", "/2020-08-15/logs", "{}", Lambda_Extension_Identifier=ID))
if MODE == "init-error":
    said(posted=call("POST", BASE + "init/error", '{"errorMessage": "m"}', Lambda_Extension_Identifier=ID,
                     Lambda_Extension_Function_Error_Type="Extension.NoConfig")[0])
    sys.exit(1)
arrivals, invocations = {"platform.runtimeDone": threading.Semaphore(0), "platform.report": threading.Semaphore(0)}, 0
def record_arrival(event):
    if event["type"] in arrivals:
        arrivals[event["type"]].release()
if MODE == "telemetry":
    class Take(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            for event in json.loads(self.rfile.read(int(self.headers["Content-Length"]))):
                print("EVENT " + json.dumps(event), flush=True)
                with open("/tmp/said", "a") as file:
                    file.write(json.dumps({"event": event}) + "\n")
                record_arrival(event)
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()
        def log_message(self, *_):
            pass
    server = http.server.ThreadingHTTPServer(("sandbox.localdomain", 4243), Take)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    said(subscribed=call("PUT", "/2022-07-01/telemetry", json.dumps({
        "schemaVersion": "2022-12-13", "types": ["platform", "function"],
        "buffering": {"maxItems": 1000, "maxBytes": 262144, "timeoutMs": 25},
        "destination": {"protocol": "HTTP", "URI": "http://sandbox.localdomain:4243"}}), Lambda_Extension_Identifier=ID))
if MODE == "tcp":
    import socket
    listener = socket.create_server(("sandbox.localdomain", 4244))
    def take():
        while True:
            connection = listener.accept()[0]
            for line in connection.makefile("rb"):
                print("EVENT " + line.decode().rstrip("\n"), flush=True)
                record_arrival(json.loads(line))
            connection.close()
    threading.Thread(target=take, daemon=True).start()
    said(subscribed=call("PUT", "/2022-07-01/telemetry", json.dumps({
        "schemaVersion": "2022-12-13", "types": ["platform", "function"],
        "buffering": {"maxItems": 1000, "maxBytes": 262144, "timeoutMs": 25},
        "destination": {"protocol": "TCP", "port": 4244}}), Lambda_Extension_Identifier=ID))
if MODE == "busy":
    # Takes connections from its backlog 7 s after the first came, and nothing before.
    import socket
    listener = socket.create_server(("sandbox.localdomain", 4245))
    def take():
        late = False
        while True:
            connection = listener.accept()[0]
            if not late:
                time.sleep(7)
                late = True
            request, length = connection.makefile("rb"), 0
            for line in request:
                if line.lower().startswith(b"content-length:"):
                    length = int(line.split(b":")[1])
                if line == b"\r\n":
                    break
            try:
                events = json.loads(request.read(length) or b"[]")
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            except (ValueError, OSError):
                # Its sender has given up.
                events = []
            for event in events:
                if event["type"] == "platform.logsDropped":
                    print("EVENT " + json.dumps(event), flush=True)
            connection.close()
    threading.Thread(target=take, daemon=True).start()
    said(subscribed=call("PUT", "/2022-07-01/telemetry", json.dumps({
        "schemaVersion": "2022-12-13", "types": ["platform", "function"],
        "buffering": {"maxItems": 1000, "maxBytes": 262144, "timeoutMs": 25},
        "destination": {"protocol": "HTTP", "URI": "http://sandbox.localdomain:4245"}}), Lambda_Extension_Identifier=ID))
if MODE == "slow-init":
    time.sleep(0.5)
while True:
    status, headers, event = call("GET", BASE + "event/next", Lambda_Extension_Identifier=ID)
    said(status=status, event=event, event_id=headers.get("Lambda-Extension-Event-Identifier"))
    if event["eventType"] == "SHUTDOWN":
        if MODE in ("telemetry", "tcp"):
            for _ in range(invocations):
                arrivals["platform.report"].acquire()
        if MODE == "deaf":
            time.sleep(600)
        sys.exit(0)
    invocations += 1
    if MODE == "telemetry":
        # The request for the next event lets the sandbox freeze, and then it receives nothing more.
        arrivals["platform.runtimeDone"].acquire()
    if MODE == "post":
        time.sleep(0.7)
        said(done=event["requestId"])
    if MODE == "hold":
        open("/tmp/" + event["requestId"], "w").close()
        while os.path.exists("/tmp/" + event["requestId"]):
            time.sleep(0.02)
        said(done=event["requestId"])
    if MODE == "never":
        time.sleep(60)
    if MODE == "exit-in-invoke":
        sys.exit(4)
    if MODE == "exit-error":
        call("POST", BASE + "exit/error", "{}", Lambda_Extension_Identifier=ID, Lambda_Extension_Function_Error_Type="Extension.Broken")
        sys.exit(0)
"""

INTERNAL = """
import http.client, json, os, signal, sys, threading, time
API = os.environ["AWS_LAMBDA_RUNTIME_API"]
seen, who = [], os.urandom(4).hex()
def call(method, path, body=None, **headers):
    connection = http.client.HTTPConnection(API)
    connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
    answer = connection.getresponse()
    return answer.status, {name.title(): value for name, value in answer.getheaders()}, json.loads(answer.read() or b"null")
answer = call("POST", "/2020-01-01/extension/register", '{"events": ["INVOKE"]}', Lambda_Extension_Name="inside")
def watch():
    while True:
        seen.append(call("GET", "/2020-01-01/extension/event/next",
                         Lambda_Extension_Identifier=answer[1]["Lambda-Extension-Identifier"])[2]["requestId"])
threading.Thread(target=watch, daemon=True).start()
# The main thread waits inside the runtime client, so that no handler of Python's runs: the signal is read from a pipe.
reading, writing = os.pipe()
os.set_blocking(writing, False)
signal.set_wakeup_fd(writing)
signal.signal(signal.SIGTERM, lambda *_: None)
def ending():
    assert os.read(reading, 1) == bytes([signal.SIGTERM])
    print("EXT " + json.dumps({"by": "inside", "who": who, "signal": time.time() * 1000}), flush=True)
    while True:
        time.sleep(0.05)
        print("EXT " + json.dumps({"by": "inside", "who": who, "alive": time.time() * 1000}), flush=True)
threading.Thread(target=ending, daemon=True).start()
def handler(event, context):
    while context.aws_request_id not in seen and context.get_remaining_time_in_millis() > 2000:
        time.sleep(0.01)
    late = call("POST", "/2020-01-01/extension/register", '{"events": []}', Lambda_Extension_Name="late")
    return {"id": context.aws_request_id, "registered": answer[0], "facts": answer[2], "seen": seen, "late": late, "who": who}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("extensions"), extra=[*LOG], options=OPTIONS) as cluster:
        yield cluster


def deploy(client, name, mode="", extensions=("one",), timeout=10, app=APP, **members):
    files = {f"extensions/{one}": EXTENSION for one in extensions}
    layer = client.publish_layer_version(LayerName=name, Content={"ZipFile": zipped(files)})
    create(
        client,
        name,
        {"app.py": app, name: ""},
        Layers=[layer["LayerVersionArn"]],
        Timeout=timeout,
        Environment={"Variables": {"MODE": mode}},
        **members,
    )


def sandbox_processes(name):
    """The processes of a function whose package has a file with its name."""
    return processes(name, "var/task")


def wait_until_idle(name):
    """Waits until the sandbox is frozen. An invocation before that may get a second sandbox."""
    until(lambda: (pids := sandbox_processes(name)) and all(map(is_frozen, pids)), "the sandbox is idle")


def retire(client, name):
    """Deletes the function, so that its sandboxes shut down. Returns a time before that, in milliseconds."""
    before = time.time() * 1000
    client.delete_function(FunctionName=name)
    return before


def lines(cluster, name):
    """The log of this function, as far as it is known."""
    # The last line may be half written.
    whole = cluster.output().rpartition("\n")[0].splitlines()
    records = [json.loads(line) for line in whole if '"hearth::function"' in line and name in line]
    return [record["message"] for record in records if name in record["version"]]


def printed(cluster, name, kind="EXT"):
    """What this function's extensions printed, in order."""
    return [json.loads(line[len(kind) + 1 :]) for line in lines(cluster, name) if line.startswith(kind + " ")]


def end_of(cluster, name, key):
    until(lambda: [one for one in printed(cluster, name) if key(one)], f"the end of {name}")
    return [one for one in printed(cluster, name) if key(one)][0]


def is_shutdown(one):
    return one.get("event", {}).get("eventType") == "SHUTDOWN"


def test_an_extension_sees_every_invocation_and_the_end(cluster, client, name):
    deploy(client, name)
    before = time.time() * 1000
    _, first = invoke(client, name, {"noted": True})
    wait_until_idle(name)
    _, second = invoke(client, name, {"noted": True})
    assert first["said"][0] == second["said"][0]
    registered, invoked = second["said"][0], second["said"][1:]
    assert registered["registered"] == 200
    assert registered["facts"] == {
        "functionName": name,
        "functionVersion": "$LATEST",
        "handler": "app.handler",
        "accountId": "000000000000",
    }
    assert {"MODE", "AWS_LAMBDA_RUNTIME_API", "AWS_REGION", "AWS_LAMBDA_FUNCTION_NAME"} <= set(registered["env"])
    assert not {"_HANDLER", "LAMBDA_TASK_ROOT", "AWS_EXECUTION_ENV", "AWS_LAMBDA_LOG_STREAM_NAME"} & set(
        registered["env"]
    )
    assert [one["event"]["requestId"] for one in invoked] == [first["id"], second["id"]]
    for one in invoked:
        event = one["event"]
        assert one["status"] == 200 and re.fullmatch(r"[0-9a-f-]{36}", one["event_id"])
        assert event.keys() == {"eventType", "deadlineMs", "requestId", "invokedFunctionArn", "tracing"}
        assert event["eventType"] == "INVOKE" and event["invokedFunctionArn"] == second["arn"]
        assert before + 9_000 < event["deadlineMs"] < time.time() * 1000 + 10_500
        assert event["tracing"]["type"] == "X-Amzn-Trace-Id" and event["tracing"]["value"].startswith("Root=1-")
    assert second["name"] == "127.0.0.1", "sandbox.localdomain"
    retired = retire(client, name)
    end = end_of(cluster, name, is_shutdown)
    assert end["event"]["shutdownReason"] == "spindown"
    assert retired - 1 <= end["event"]["deadlineMs"] - 2_000 <= end["at"]
    said = lines(cluster, name)
    assert "EXTENSION\tName: one\tState: Ready\tEvents: [INVOKE, SHUTDOWN]" in said


def test_only_the_next_invocation_waits_for_extensions(cluster, client, name):
    # An invocation that waited in vain until this timeout would respond after the client has given up.
    deploy(client, name, "post", timeout=300)
    invoke_ok(client, name)
    # The extension works for 0.7 s after each one. The next one waits for that, or gets another sandbox.
    first = invoke_ok(client, name)
    invoke_ok(client, name, LogType="Tail")
    tail = invoke(client, name, LogType="Tail")[0]["Log"]
    report = [line for line in tail.splitlines() if line.startswith("REPORT ")]
    assert len(report) == 1 and float(re.search(r"Duration: ([0-9.]+) ms", report[0]).group(1)) > 700
    until(lambda: [one for one in printed(cluster, name) if one.get("done") == first["id"]], "post-processing")
    until(
        lambda: lambda_sum(cluster, "PostRuntimeExtensionsDuration", FunctionName=name) > 700, "the metric", every=0.2
    )


def test_a_response_comes_before_post_processing_ends(cluster, client, name):
    deploy(client, name, "hold", timeout=300)
    response = invoke_ok(client, name)
    until(lambda: release(response["id"]), "the extension is still at work")
    end_of(cluster, name, lambda one: one.get("done") == response["id"])


def test_an_environment_counts_until_its_extensions_are_done(cluster, client, name):
    """With a reserved concurrency of one, extensions at work after the response keep the next invocation out."""
    deploy(client, name, "hold", timeout=300)
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=1)

    def when_there_is_a_permit():
        try:
            return invoke(client, name)
        except client.exceptions.TooManyRequestsException:
            # Gateways learn a moment later that it is back.
            return None

    for _ in range(2):
        _, response = until(when_there_is_a_permit, "a permit")
        with pytest.raises(client.exceptions.TooManyRequestsException) as refused:
            client.invoke(FunctionName=name)
        assert refused.value.response["Reason"] == "ReservedFunctionConcurrentInvocationLimitExceeded"
        until(lambda: release(response["id"]), "the extension is still at work")
        until(lambda: any(f"REPORT RequestId: {response['id']}" in line for line in lines(cluster, name)), "the end")
    # A sandbox that was created for an invocation to come has none at the same time.
    steps = [
        (one["at"], "event" in one)
        for one in printed(cluster, name)
        if "done" in one or one.get("event", {}).get("requestId")
    ]
    assert [is_begin for _, is_begin in sorted(steps)] == [True, False] * 2, steps


def test_errors_of_calls_have_the_statuses_and_types_of_aws(cluster, client, name):
    deploy(client, name, "errors")
    _, response = invoke(client, name)
    said = {key: value for one in response["said"] for key, value in one.items()}

    def check(key, status, error_type, message):
        got = said[key]
        assert (got[0], got[2]["errorType"]) == (status, error_type), (key, got)
        assert message in got[2]["errorMessage"], (key, got)

    check("unnamed", 403, "Extension.InvalidExtensionName", "Empty extension name")
    assert said["malformed"] == 403
    check("start", 403, "Extension.InvalidEventType", "START: ErrorInvalidEventType")
    check(
        "twice",
        403,
        "Extension.InvalidExtensionState",
        "State transition from Registered to Registered failed for extension one",
    )
    check(
        "unknown", 403, "Extension.UnknownExtensionIdentifier", "Unknown extension 11111111-2222-3333-4444-555555555555"
    )
    check("invalid", 403, "Extension.InvalidExtensionIdentifier", "Invalid Lambda-Extension-Identifier")
    check("missing", 403, "Extension.MissingExtensionIdentifier", "Missing Lambda-Extension-Identifier header")
    check("header", 403, "Extension.MissingHeader", "Lambda-Extension-Function-Error-Type not found")
    check("inner", 403, "Extension.InvalidEventType", "SHUTDOWN: ShutdownEventNotSupportedForInternalExtension")
    check("schema", 400, "ValidationError", "schemaVersion")
    check("logs", 400, "ValidationError", "types")


@pytest.mark.parametrize(
    "mode, kind, text",
    [
        ("exit-before", "Extension.Crash", "Error: exit status 3"),
        ("init-error", "Extension.InitError", "Error: exit status 1"),
        ("exit-in-invoke", "Extension.Crash", "Error: exit status 4"),
        ("exit-error", "Extension.ExitError", "Error: exit code 0"),
    ],
)
def test_an_extension_that_fails_fails_the_invocation(cluster, client, name, mode, kind, text):
    deploy(client, name, mode, timeout=30)
    # The function is still at work when its extension goes.
    response, document = invoke(client, name, {"sleep": 20})
    assert response["FunctionError"] == "Unhandled"
    assert document["errorType"] == kind and document["errorMessage"].startswith("RequestId: "), document
    assert document["errorMessage"].endswith(text)


def test_one_of_several_that_crashes_lets_the_others_know(cluster, client, name):
    deploy(client, name, extensions=("one", "two"))
    response, document = invoke(client, name, {"exit": 5})
    assert document == {
        "errorType": "Runtime.ExitError",
        "errorMessage": f"RequestId: {response['ResponseMetadata']['RequestId']} Error: Runtime exited with error: exit status 5",
    }
    for one in ("one", "two"):
        end = end_of(cluster, name, lambda said: is_shutdown(said) and said["by"] == one)
        assert end["event"]["shutdownReason"] == "failure"


def test_extensions_get_the_timeout_and_are_killed_after_their_deadline(cluster, client, name):
    deploy(client, name, "deaf", timeout=1)
    response, document = invoke(client, name, {"sleep": 30})
    assert document["errorMessage"].endswith("Task timed out after 1.00 seconds")
    end = end_of(cluster, name, is_shutdown)
    assert end["event"]["shutdownReason"] == "timeout"
    until(lambda: not sandbox_processes(name), "the extension is killed")
    assert time.time() * 1000 >= end["event"]["deadlineMs"]


def test_an_extension_that_never_comes_back_times_out_after_the_response(cluster, client, name):
    deploy(client, name, "never", timeout=5)
    _, response = invoke(client, name)
    assert response["id"]
    until(lambda: any("Task timed out after 5.00 seconds" in line for line in lines(cluster, name)), "the timeout")
    _, again = invoke(client, name)
    starts = [at for at, one in enumerate(again["said"]) if "registered" in one]
    assert len(starts) == 2 and len(again["said"][starts[1] :]) <= 2, "a new extension, with the same /tmp"


def test_init_waits_for_extensions_and_its_duration_has_them(cluster, client, name):
    deploy(client, name, "slow-init")
    tail = invoke(client, name, LogType="Tail")[0]["Log"]
    assert float(re.search(r"Init Duration: ([0-9.]+) ms", tail).group(1)) > 500


def test_telemetry_comes_as_aws_sends_it(cluster, client, name):
    deploy(client, name, "telemetry")
    arn = client.get_function_configuration(FunctionName=name)["RuntimeVersionConfig"]["RuntimeVersionArn"]
    first = invoke(client, name, {"print": "hello there"})[1]
    until(lambda: any(e["type"] == "platform.runtimeDone" for e in printed(cluster, name, "EVENT")), "telemetry")
    wait_until_idle(name)
    second = invoke(client, name, {"raise": True})[0]
    retire(client, name)
    end_of(cluster, name, is_shutdown)
    report = lambda: [e for e in printed(cluster, name, "EVENT") if e["type"] == "platform.report"]
    until(lambda: len(report()) == 2, "both reports")
    events = printed(cluster, name, "EVENT")
    kinds = [event["type"] for event in events]
    assert kinds[:7] == [
        "platform.initStart",
        "platform.telemetrySubscription",
        "platform.initRuntimeDone",
        "platform.extension",
        "platform.initReport",
        "platform.start",
        "function",
    ], kinds
    assert all(re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", event["time"]) for event in events)
    by = {}
    for event in events:
        by.setdefault(event["type"], event["record"])
    assert by["platform.initStart"] == {
        "initializationType": "on-demand",
        "phase": "init",
        "functionName": name,
        "functionVersion": "$LATEST",
        "runtimeVersion": "python:3.11",
        "runtimeVersionArn": arn,
    }
    assert by["platform.telemetrySubscription"] == {
        "name": "one",
        "state": "Subscribed",
        "types": ["platform", "function"],
    }
    assert by["platform.initRuntimeDone"] == {"initializationType": "on-demand", "phase": "init", "status": "success"}
    assert by["platform.extension"] == {"name": "one", "state": "Ready", "events": ["INVOKE", "SHUTDOWN"]}
    assert by["platform.initReport"]["metrics"]["durationMs"] > 0 and by["platform.initReport"]["status"] == "success"
    assert by["platform.start"]["requestId"] == first["id"] and by["platform.start"]["version"] == "$LATEST"
    assert by["function"] == "hello there"
    done = by["platform.runtimeDone"]
    assert done["requestId"] == first["id"] and done["status"] == "success" and done["metrics"]["producedBytes"] > 0
    assert [span["name"] for span in done["spans"]] == ["responseLatency", "responseDuration", "runtimeOverhead"]
    metrics = by["platform.report"]["metrics"]
    assert metrics.keys() == {"durationMs", "billedDurationMs", "memorySizeMB", "maxMemoryUsedMB", "initDurationMs"}
    assert metrics["memorySizeMB"] == 128 and metrics["durationMs"] >= done["metrics"]["durationMs"]
    assert [span["name"] for span in by["platform.report"]["spans"]] == ["extensionOverhead"]
    assert report()[1]["record"]["requestId"] == second["ResponseMetadata"]["RequestId"]
    assert "TELEMETRY\tName: one\tState: Subscribed\tTypes: [Platform, Function]" in lines(cluster, name)


def test_telemetry_over_tcp_is_a_line_for_each_event(cluster, client, name):
    deploy(client, name, "tcp")
    _, first = invoke(client, name, {"print": "one \\ two"})
    retire(client, name)
    end_of(cluster, name, is_shutdown)
    report = lambda: [e for e in printed(cluster, name, "EVENT") if e["type"] == "platform.report"]
    until(report, "the report")
    events = printed(cluster, name, "EVENT")
    kinds = [event["type"] for event in events]
    assert kinds[:9] == [
        "platform.initStart",
        "platform.telemetrySubscription",
        "platform.initRuntimeDone",
        "platform.extension",
        "platform.initReport",
        "platform.start",
        "function",
        "platform.runtimeDone",
        "platform.report",
    ], kinds
    assert events[6]["record"] == "one \\ two" and report()[0]["record"]["requestId"] == first["id"]


def test_events_that_a_subscriber_misses_are_counted(cluster, client, name):
    """Its listener is silent for longer than a batch waits, while the function prints more than the queue holds."""
    deploy(client, name, "busy", timeout=30)
    invoke(client, name, {"print": "x" * 20, "times": 6_000, "sleep": 12})
    dropped = until(lambda: printed(cluster, name, "EVENT"), "the word that events were lost")
    first = dropped[0]["record"]
    # One batch under way for too long, two that waited, and what found no room.
    assert 2_000 <= first["droppedRecords"] <= 6_010 and first["droppedBytes"] > 50 * first["droppedRecords"], dropped
    assert first["reason"]
    assert sum(one["record"]["droppedRecords"] for one in dropped) < 6_010


@pytest.mark.parametrize("log_level", [None, "INFO"])
def test_an_internal_extension_gets_invocations_and_the_shutdown(cluster, client, name, log_level):
    """From a stem, once there is one, and from no stem, which has no such variable."""
    variables = {"AWS_LAMBDA_LOG_LEVEL": log_level} if log_level else {}
    create(
        client, name, {"app.py": INTERNAL, name: ""}, MemorySize=1769, Timeout=10, Environment={"Variables": variables}
    )
    first = invoke_ok(client, name)
    wait_until_idle(name)
    second = invoke_ok(client, name)
    assert first["who"] == second["who"]
    assert second["registered"] == 200 and second["facts"]["functionName"] == name
    assert first["id"] in second["seen"] and second["id"] in second["seen"]
    late = second["late"]
    assert (late[0], late[2]["errorType"]) == (403, "Extension.RegistrationClosed")
    retired = retire(client, name)
    end_of(cluster, name, lambda one: "signal" in one)
    # It ignores the signal, and may continue for 500 ms.
    end_of(cluster, name, lambda one: "alive" in one)
    until(lambda: not sandbox_processes(name), "the runtime is killed")
    assert time.time() * 1000 >= retired + 500


# Its last words cost more than the share of a CPU that a small function has in its time.
FAREWELL = """
import os, signal, threading, time
reading, writing = os.pipe()
os.set_blocking(writing, False)
signal.set_wakeup_fd(writing)
signal.signal(signal.SIGTERM, lambda *_: None)
def ending():
    os.read(reading, 1)
    end = time.process_time() + 0.1
    while time.process_time() < end:
        pass
    print("farewell", flush=True)
    os._exit(0)
threading.Thread(target=ending, daemon=True).start()
def handler(event, context):
    return "served"
"""


def test_an_idle_sandbox_shuts_down_and_its_output_is_in_the_log(tmp_path, name):
    """However busy the machine is."""
    with Cluster(tmp_path, extra=LOG, options='[worker]\nidle_timeout = "1s"\n') as cluster:
        client = cluster.client()
        deploy(client, name, app=FAREWELL)
        invoke(client, name)
        until(lambda: "farewell" in lines(cluster, name), "its last words")
        assert end_of(cluster, name, is_shutdown)["event"]["shutdownReason"] == "spindown"


def test_an_extension_that_cannot_be_executed_fails_the_init(cluster, client, name):
    files = {"extensions/bad": "#!/no/such/program\n"}
    layer = client.publish_layer_version(LayerName=name, Content={"ZipFile": zipped(files)})
    create(client, name, {"app.py": APP}, Layers=[layer["LayerVersionArn"]])
    response, document = invoke(client, name)
    assert document["errorType"] == "Extension.LaunchError", document
    assert "fork/exec /opt/extensions/bad: no such file or directory" in document["errorMessage"]


def test_eleven_are_too_many(cluster, client, name):
    deploy(client, name, extensions=[f"e{n:02}" for n in range(11)])
    _, document = invoke(client, name)
    assert document["errorType"] == "Extension.LaunchError", document
    assert "ErrTooManyExtensions" in document["errorMessage"]


def test_a_worker_that_stops_lets_extensions_know(tmp_path, name):
    with Cluster(tmp_path, extra=LOG) as cluster:
        client = cluster.client()
        deploy(client, name)
        invoke(client, name)
    ends = [one for one in printed(cluster, name) if is_shutdown(one)]
    assert [end["event"]["shutdownReason"] for end in ends] == ["spindown"]


@pytest.mark.parametrize("sandbox", ["gvisor", "runc"])
def test_extensions_and_telemetry_work_under_oci_runtimes(cluster, client, name, sandbox):
    deploy(client, name, mode="telemetry", timeout=30, MemorySize=1024, Tags={"hearth:sandbox": sandbox})
    got = invoke_ok(client, name, {"noted": True, "print": "from the function"})
    assert any(one.get("registered") == 200 for one in got["said"]), got
    until(lambda: "from the function" in str(printed(cluster, name, "EVENT")), "telemetry at the extension")
    retire(client, name)
    until(lambda: any(map(is_shutdown, printed(cluster, name))), "the SHUTDOWN event")
