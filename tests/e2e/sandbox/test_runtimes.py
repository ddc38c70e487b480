"""One function (tests/functions) on every runtime: event, context, log, state, errors, timeout, exit.

HEARTH_TEST_RUNTIMES names the runtimes, by spaces; their packs must be installed and compiled functions built
(scripts/build-functions). `go` is Go's client on provided.al2023."""

import base64
import itertools
import json
import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import botocore.session
import pytest

from support.capacity_providers import limit_to_one_sandbox, shared
from support.harness import (
    HEARTH,
    ROOT,
    RUNTIMES,
    Cluster,
    collected_if,
    create,
    invoke,
    invoke_ok,
    is_frozen,
    log_messages,
    processes,
    run_hearth,
    until,
)
from support.layers import publish
from support.runtimes import NAMES, for_runtimes

FUNCTIONS = ROOT / "tests" / "functions"
BUILT = ROOT / "target" / "functions"
TRACE = "Root=1-5759e988-bd862e3fe1be46a994272793;Parent=53995c3f42cd8ad8;Sampled=1"


class Language:
    """What differs: the files, the handler, and the error of `raise` as the official client words it."""

    def __init__(self, runtime=None):
        self.runtime = runtime

    memory = 256

    def files(self):
        raise NotImplementedError

    def check_raised(self, got, request_id):
        raise NotImplementedError


class Python(Language):
    handler = "app.handler"
    missing = [
        ("app.nope", "Runtime.HandlerNotFound", "Handler 'nope' missing on module 'app'"),
        ("nope.handler", "Runtime.ImportModuleError", "Unable to import module 'nope'"),
    ]

    def files(self):
        return {"app.py": (FUNCTIONS / "python/app.py").read_text()}

    def check_raised(self, got, request_id):
        assert list(got) == ["errorMessage", "errorType", "requestId", "stackTrace"], got
        assert (got["errorType"], got["requestId"]) == ("ValueError", request_id)
        assert re.fullmatch(
            r'  File "/var/task/app.py", line \d+, in handler\n    raise ValueError\("no way é"\)\n',
            got["stackTrace"][0],
        )


class Node(Language):
    handler = "index.handler"
    missing = [
        ("index.nope", "Runtime.HandlerNotFound", "index.nope is undefined or not exported"),
        ("nope.handler", "Runtime.ImportModuleError", "Cannot find module 'nope'"),
    ]

    def files(self):
        return {"index.mjs": (FUNCTIONS / "nodejs/index.mjs").read_text()}

    def check_raised(self, got, request_id):
        assert list(got) == ["errorType", "errorMessage", "trace"], got
        assert got["errorType"] == "RangeError"
        assert got["trace"][0] == "RangeError: no way é"
        assert re.fullmatch(r"    at .*handler \(file:///var/task/index.mjs:\d+:\d+\)", got["trace"][1]), got


class Ruby(Language):
    handler = "app.handler"
    missing = [
        ("nope.handler", "Init<LoadError>", "cannot load such file -- nope"),
        ("app", "Init<ArgumentError>", "Invalid handler app"),
    ]

    def files(self):
        return {"app.rb": (FUNCTIONS / "ruby/app.rb").read_text()}

    def check_raised(self, got, request_id):
        assert list(got) == ["errorMessage", "errorType", "stackTrace"], got
        assert got["errorType"] == "Function<ArgumentError>"
        assert re.fullmatch(r"/var/task/app.rb:\d+:in .*handler'", got["stackTrace"][0]), got
        assert len(got["stackTrace"]) == 1, "frames of the runtime itself are not told"


class Java(Language):
    handler = "App::handleRequest"
    memory = 512
    missing = [("Nope::handleRequest", "java.lang.ClassNotFoundException", "Class not found: Nope")]

    def files(self):
        return {path.name: path.read_bytes() for path in (BUILT / "java").glob("*.class")}

    def check_raised(self, got, request_id):
        assert list(got) == ["errorMessage", "errorType", "stackTrace"], got
        assert got["errorType"] == "java.lang.IllegalArgumentException"
        assert re.fullmatch(r"App.handleRequest\(App.java:\d+\)", got["stackTrace"][0]), got


class Bootstrap(Language):
    """A program of the user's: there is no handler to be missing, only the program."""

    handler = "any"
    missing = []

    def __init__(self, runtime, built):
        super().__init__(runtime)
        self.built = built

    def files(self):
        return {"bootstrap": (BUILT / self.built / "bootstrap").read_bytes()}


class Rust(Bootstrap):
    def check_raised(self, got, request_id):
        assert sorted(got) == ["errorMessage", "errorType"] and got["errorType"], got


class Go(Bootstrap):
    def check_raised(self, got, request_id):
        assert got == {"errorMessage": "no way é", "errorType": "errorString"}


class DotNet(Language):
    handler = "App::Functions.App::Handle"
    missing = [
        ("App::Functions.Nope::Handle", "LambdaValidationException", "Functions.Nope"),
        ("Nope::Functions.App::Handle", "LambdaValidationException", "Nope"),
    ]

    def files(self):
        return {path.name: path.read_bytes() for path in (BUILT / "dotnet").iterdir()}

    def check_raised(self, got, request_id):
        assert list(got) == ["errorType", "errorMessage", "stackTrace"], got
        assert got["errorType"] == "ArgumentException"
        assert got["stackTrace"][0].startswith("at Functions.App.Handle("), got


def language(name):
    if name == "go":
        return Go("provided.al2023", "go")
    if name.startswith("provided"):
        return Rust(name, "rust")
    for prefix, kind in (("python", Python), ("nodejs", Node), ("ruby", Ruby), ("java", Java), ("dotnet", DotNet)):
        if name.startswith(prefix):
            return kind(name)
    raise AssertionError(f"no function for runtime {name}")


def for_languages(*prefixes, but=()):
    """Replaces the fixture `what` for a test that applies only to some runtimes."""
    return for_runtimes(*prefixes, but=but, argument="what", value=language)


@pytest.fixture(scope="module", params=NAMES)
def what(request):
    return language(request.param)


@pytest.fixture(scope="module")
def function(client, what):
    """The function of this runtime; its timeout is long enough for any start."""
    name = "all-" + what.runtime.replace(".", "-") + "-" + type(what).__name__.lower()
    create(client, name, what.files(), runtime=what.runtime, handler=what.handler, Timeout=20, MemorySize=what.memory)
    return name


def sequential_function(client, what, name, timeout=20):
    """Creates a function, and returns `call(action)`, which invokes it and waits until its sandbox is idle.

    A runtime responds first and then asks for its next event. An invocation in between may get a second sandbox."""
    files = {**what.files(), name: ""}
    create(client, name, files, runtime=what.runtime, handler=what.handler, Timeout=timeout, MemorySize=what.memory)

    def is_idle():
        pids = processes(name, "var/task")
        return pids and all(map(is_frozen, pids))

    def call(action):
        response, got = invoke(client, name, {"do": action})
        # After an exit or a timeout nothing is awaited: the next invocation must work at once.
        if action in ("echo", "raise"):
            until(is_idle, "the idle sandbox is frozen")
        return response, got

    return call


def traced(client, name, payload, **members):
    """An invocation with a trace header, as an upstream service sends it."""

    def add(request, **_):
        request.headers["X-Amzn-Trace-Id"] = TRACE

    client.meta.events.register("before-sign.lambda.Invoke", add)
    try:
        return invoke(client, name, payload, **members)
    finally:
        client.meta.events.unregister("before-sign.lambda.Invoke", add)


def test_event_context_and_log_arrive(client, what, function):
    version = client.publish_version(FunctionName=function)["Version"]
    custom = {"custom": {"key": "välue"}}
    context = base64.b64encode(json.dumps(custom).encode()).decode()
    event = {"do": "echo", "text": "é\u2028\U0001f525", "list": [1, 2.5, None, {"deep": True}]}
    response, got = traced(client, function, event, Qualifier=version, LogType="Tail", ClientContext=context)
    assert "FunctionError" not in response, got
    assert got["event"] == event
    assert got["id"] == response["ResponseMetadata"]["RequestId"]
    assert 0 < got["left"] <= 20_000
    assert (got["name"], got["version"], got["memory"]) == (function, version, what.memory)
    assert got["arn"].endswith(f":function:{function}:{version}")
    assert got["custom"] == custom["custom"]
    assert re.fullmatch(re.sub("Parent=[^;]+", "Parent=[0-9a-f]{16}", TRACE) + ";Lineage=[0-9a-f]{8}:1", got["trace"])
    if what.runtime.startswith("java"):
        has_variable = what.runtime.startswith(("java8", "java11"))
        assert got.get("traceVariable") == (got["trace"] if has_variable else None)
    assert got["group"] == f"/aws/lambda/{function}"
    assert "a line from the function é\n" in response["Log"]


def test_a_connection_lives_from_one_invocation_to_the_next(client, what, name):
    call = sequential_function(client, what, name)
    assert [call("echo")[1]["count"] for _ in range(4)] == [1, 2, 3, 4]


@for_languages("python3.1", "python3.9", "nodejs22", "nodejs24", "nodejs26", "java17", "java2", "go")
def test_a_shared_sandbox_runs_an_invocation_beside_one_that_waits(cluster, client, what, name):
    create(client, name, what.files(), what.runtime, what.handler, Timeout=8, MemorySize=1024, **shared(3))
    limit_to_one_sandbox(client, name)
    invoke_ok(client, name, {"do": "echo"})
    logs = cluster.client(service="logs")
    with ThreadPoolExecutor(1) as pool:
        sleeping = pool.submit(invoke, client, name, {"do": "sleep"})
        until(lambda: "".join(log_messages(logs, f"/aws/lambda/{name}")).count("platform.start") == 2, "the first runs")
        assert invoke_ok(client, name, {"do": "echo"})["event"] == {"do": "echo"}
        assert not sleeping.done()
        assert sleeping.result()[1]["errorType"] == "Sandbox.Timedout"


# For runtimes whose processes are begun before a function needs them: whether this one was, which its command line or
# its first environment shows.
WAITED = {
    "python": {
        "app.py": """def handler(event, context):
    return "_HANDLER=" not in open("/proc/self/environ").read()
"""
    },
    "nodejs": {
        "app.mjs": """import { readFileSync } from "node:fs";
export const handler = async () => readFileSync("/proc/self/cmdline", "utf8").includes("stem.mjs");
"""
    },
}


@for_languages(*WAITED)
def test_a_process_that_waited_becomes_a_function(client, what, name):
    source = next(files for prefix, files in WAITED.items() if what.runtime.startswith(prefix))
    numbers = itertools.count()

    def has_waited():
        new = f"{name}-{next(numbers)}"
        create(client, new, source, runtime=what.runtime)
        return invoke_ok(client, new, {})

    until(has_waited, f"a function of {what.runtime} from a process that waited")


# A record of two lines, which AWS's clients write as one.
RECORDS = {
    "python": {
        "app.py": """import logging
def handler(event, context):
    print("before")
    logging.getLogger().error("first\\nsecond")
    print("after")
"""
    },
    "nodejs": {
        "app.js": """exports.handler = async () => {
    process.stdout.write("before\\n");
    console.error("first\\nsecond");
    process.stdout.write("after\\n");
};
"""
    },
}


@for_languages(*RECORDS)
def test_a_record_of_several_lines_is_one_event(cluster, client, what, name):
    source = next(files for prefix, files in RECORDS.items() if what.runtime.startswith(prefix))
    create(client, name, source, runtime=what.runtime)
    response, got = invoke(client, name, {}, LogType="Tail")
    assert "FunctionError" not in response, got
    assert "first\nsecond" in response["Log"] and "\0" not in response["Log"]
    logs = cluster.client(service="logs")
    read = lambda: [event["message"] for event in logs.filter_log_events(logGroupName=f"/aws/lambda/{name}")["events"]]
    messages = until(
        lambda: read() if any("after" in message for message in read()) else None, "what it printed is in its log group"
    )
    printed = [message for message in messages if re.search("before|first|second|after", message)]
    assert (
        (printed[0], printed[2]) == ("before\n", "after\n") and "first\nsecond" in printed[1] and len(printed) == 3
    ), messages


@for_languages("java")
def test_java_logs_each_message_and_exception_as_one_event(cluster, client, what, name):
    create(client, name, what.files(), runtime=what.runtime, handler=what.handler, MemorySize=what.memory, Timeout=20)
    invoke_ok(client, name, {"do": "log"})
    response, _ = invoke(client, name, {"do": "raise"}, LogType="Tail")
    assert re.search(r"START .*\tat App.handleRequest.*END ", response["Log"], re.DOTALL), response["Log"]
    logs = cluster.client(service="logs")

    def read():
        events = logs.filter_log_events(logGroupName=f"/aws/lambda/{name}")["events"]
        messages = [event["message"] for event in events]
        return messages if sum(message.startswith("REPORT") for message in messages) == 2 else None

    messages = until(read, "both invocations are in the log group")
    start = messages.index("before\n")
    assert messages[start : start + 4] == ["before\n", "first\nsecond", "~" * 10_000, "after\n"]
    assert any("no way é" in message and "\tat App.handleRequest" in message for message in messages), messages


# One writer prints long lines, as pino does, while another logs long records.
LONG_LINES = {
    "python": {
        "app.py": """import logging, os, threading
def handler(event, context):
    printer = threading.Thread(target=lambda: [os.write(1, b"#" * 20000 + b"\\n") for _ in range(50)])
    printer.start()
    for _ in range(50):
        logging.getLogger().error("~" * 20000)
    printer.join()
"""
    },
    "nodejs": {
        "app.js": """const write = require("util").promisify(require("fs").write);
exports.handler = async () => {
    for (let i = 0; i < 50; i++) {
        const printed = write(1, "#".repeat(20000) + "\\n");
        console.log("~".repeat(20000));
        await printed;
    }
};
"""
    },
}


@for_languages(*LONG_LINES)
def test_long_lines_and_records_are_not_mixed(cluster, client, what, name):
    source = next(files for prefix, files in LONG_LINES.items() if what.runtime.startswith(prefix))
    create(client, name, source, runtime=what.runtime, Timeout=60, MemorySize=1024)
    invoke_ok(client, name, {})
    logs = cluster.client(service="logs")

    def complete():
        messages = log_messages(logs, f"/aws/lambda/{name}")
        return any(message.startswith("REPORT") for message in messages) and messages

    counts = [(message.count("#"), message.count("~")) for message in until(complete, "the whole log")]
    assert sorted(one for one in counts if any(one)) == [(0, 20000)] * 50 + [(20000, 0)] * 50


CALLBACK = "exports.handler = (event, context, callback) => { context.callbackWaitsForEmptyEventLoop = false; callback(null, event); };"


@for_languages("nodejs18.x", "nodejs20.x", "nodejs22.x")
def test_handlers_of_node_js_may_call_back_up_to_22(client, what, name):
    create(client, name, {"app.js": CALLBACK}, runtime=what.runtime)
    assert invoke(client, name, {"a": 1})[1] == {"a": 1}


PYTHON_LIBRARIES = """import os, ssl, sys, sysconfig
import boto3
def handler(event, context):
    if sys.version_info >= (3, 9):
        import zoneinfo
        zoneinfo.ZoneInfo("Europe/Berlin")
    boto3.client("s3")
    trusted = ssl.get_default_verify_paths()
    return [*map(os.path.realpath, [trusted.openssl_capath, trusted.openssl_cafile]), sysconfig.get_config_var("LIBDEST")]
"""


@for_languages("python")
def test_python_has_the_sdk_and_the_trust_store_of_its_pack(client, what, name):
    create(client, name, {"app.py": PYTHON_LIBRARIES}, runtime=what.runtime, Timeout=20, MemorySize=1024)
    assert invoke(client, name, {})[1] == [
        "/etc/ssl/certs",
        "/etc/ssl/certs/ca-certificates.crt",
        f"/usr/lib/{what.runtime}",
    ]


# A signature takes no server.
PRESIGNED = """{load}
const client = new S3Client({{ credentials: {{ accessKeyId: "key", secretAccessKey: "secret" }} }});
{export} = (event) => getSignedUrl(client, new GetObjectCommand(event));
"""
REQUIRED = PRESIGNED.format(
    export="exports.handler",
    load="""const { GetObjectCommand, S3Client } = require("@aws-sdk/client-s3");
const { getSignedUrl } = require("@aws-sdk/s3-request-presigner");""",
)
IMPORTED = PRESIGNED.format(
    export="export const handler",
    load="""import { GetObjectCommand, S3Client } from "@aws-sdk/client-s3";
import { getSignedUrl } from "@aws-sdk/s3-request-presigner";""",
)


@pytest.mark.parametrize(
    "files",
    [{"app.js": REQUIRED}, {"app.mjs": IMPORTED}, {"app.js": IMPORTED, "package.json": '{"type": "module"}'}],
    ids=["CommonJS", "mjs", "module"],
)
@for_languages("nodejs", but=["nodejs16.x"])
def test_the_sdk_of_node_js_is_there(client, what, name, files):
    create(client, name, files, runtime=what.runtime, Timeout=20, MemorySize=what.memory)
    got = invoke_ok(client, name, {"Bucket": "photos", "Key": "a.png"})
    assert "photos" in got and "/a.png?" in got and "X-Amz-Signature=" in got, got


# The SDK generates the request's idempotency token, which needs random numbers.
SECRET = """exports.handler = async ({ Name, credentials }) => {
    let v2;
    try { v2 = require("aws-sdk"); } catch {}
    const request = { Name, SecretString: "value" };
    const options = { endpoint: process.env.AWS_ENDPOINT_URL, credentials };
    if (v2) return [2, (await new v2.SecretsManager(options).createSecret(request).promise()).Name];
    const { SecretsManager } = require("@aws-sdk/client-secrets-manager");
    return [3, (await new SecretsManager(options).createSecret(request)).Name];
};
"""


@for_languages("nodejs")
def test_the_sdk_of_node_js_is_of_the_same_generation_as_on_aws(cluster, client, what, name):
    create(client, name, {"app.js": SECRET}, runtime=what.runtime, Timeout=20, MemorySize=1024)
    credentials = {"accessKeyId": cluster.info["access_key_id"], "secretAccessKey": cluster.info["secret_access_key"]}
    response, got = invoke(client, name, {"Name": name, "credentials": credentials})
    assert "FunctionError" not in response, got["errorMessage"]
    assert got == [2 if what.runtime == "nodejs16.x" else 3, name]


# Returns the packages that cannot be loaded.
UNLOADABLE = """exports.handler = async (names) => names.filter((name) => {
    try { require(name); } catch { return true; }
});
"""


@for_languages("nodejs", but=["nodejs16.x"])
def test_the_sdk_of_node_js_has_a_client_for_each_service_of_hearth(client, what, name):
    session = botocore.session.get_session()
    crates = {folder.name for folder in (ROOT / "services").iterdir()} - {"hearth"}
    services = crates & set(session.get_available_services()) | {"s3", "dynamodbstreams", "apigatewaymanagementapi"}
    ids = [session.get_service_model(service).service_id.hyphenize() for service in sorted(services)]
    packages = [f"@aws-sdk/client-{id}" for id in ids]
    create(client, name, {"app.js": UNLOADABLE}, runtime=what.runtime, Timeout=60, MemorySize=1769)
    assert invoke_ok(client, name, [*packages, "@aws-crypto/sha256-js", "absent"]) == ["absent"]


# What `import` and `require` find: as at AWS, both look among the function's own packages, then in layers, then in the
# runtime.
FOUND = """import { createRequire } from "node:module";
const require = createRequire(import.meta.url);
const names = ["@aws-sdk/client-s3", "@aws-sdk/client-sqs"];
const imported = async (name) => (await import(name)).default;
export const handler = async () => [await imported(names[0]), await imported(names[1]), ...names.map(require), require("@aws-sdk/client-sns"),
  process.version.startsWith("v16.") ? null : await imported("@aws-sdk/client-sns")];
"""


@for_languages("nodejs")
def test_packages_of_functions_and_layers_precede_the_runtimes(client, what, name):
    def package(name, text):
        return {
            f"node_modules/{name}/package.json": '{"main": "main.js"}',
            f"node_modules/{name}/main.js": f'module.exports = "{text}";',
        }

    files = {**package("@aws-sdk/client-s3", "layer"), **package("@aws-sdk/client-sqs", "layer")}
    files = {f"nodejs/{path}": text for path, text in files.items()}
    version = what.runtime.removesuffix(".x").removeprefix("nodejs")
    files |= {
        f"nodejs/node{version}/{path}": text
        for path, text in package("@aws-sdk/client-sns", "layer for the version").items()
    }
    layer = publish(client, name, files)["LayerVersionArn"]
    create(
        client,
        name,
        {"app.mjs": FOUND, **package("@aws-sdk/client-s3", "function")},
        runtime=what.runtime,
        Layers=[layer],
    )
    imported = None if version == "16" else "layer for the version"
    assert invoke(client, name, {})[1] == ["function", "layer"] * 2 + ["layer for the version", imported]


def test_an_error_has_the_shape_of_the_official_client(client, what, name):
    call = sequential_function(client, what, name)
    assert call("echo")[1]["count"] == 1
    response, got = call("raise")
    assert response["FunctionError"] == "Unhandled"
    assert got["errorMessage"] == "no way é", got
    what.check_raised(got, response["ResponseMetadata"]["RequestId"])
    assert call("echo")[1]["count"] == 2


def test_a_missing_handler_is_reported(client, what, name):
    for number, (handler, error_type, message) in enumerate(what.missing):
        create(
            client,
            f"{name}-{number}",
            what.files(),
            runtime=what.runtime,
            handler=handler,
            Timeout=20,
            MemorySize=what.memory,
        )
        response, got = invoke(client, f"{name}-{number}", {})
        assert response["FunctionError"] == "Unhandled", got
        assert (got["errorType"], message in got["errorMessage"]) == (error_type, True), got


def test_a_timeout_ends_the_invocation_and_the_next_one_works(client, what, name):
    call = sequential_function(client, what, name, timeout=5)
    assert call("echo")[1]["count"] == 1
    response, got = call("sleep")
    request_id = response["ResponseMetadata"]["RequestId"]
    assert response["FunctionError"] == "Unhandled"
    assert got["errorMessage"] == f"RequestId: {request_id} Error: Task timed out after 5.00 seconds", got
    assert call("echo")[1]["count"] == 1


def test_an_exit_is_reported_and_the_next_invocation_works(client, what, name):
    call = sequential_function(client, what, name)
    assert call("echo")[1]["count"] == 1
    response, got = call("exit")
    request_id = response["ResponseMetadata"]["RequestId"]
    assert got == {
        "errorType": "Runtime.ExitError",
        "errorMessage": f"RequestId: {request_id} Error: Runtime exited with error: exit status 3",
    }
    assert call("echo")[1]["count"] == 1


def test_a_shell_is_there_and_what_scripts_call(what):
    for tool in ("sh", "awk", "curl", "find", "grep", "sed"):
        assert (RUNTIMES / what.runtime / "root/usr/bin" / tool).exists(), tool


@collected_if("go" in NAMES)
def test_a_panic_of_go_has_a_stack(client, name):
    go = language("go")
    create(client, name, go.files(), runtime=go.runtime, handler=go.handler)
    response, got = invoke(client, name, {"do": "panic"})
    assert (got["errorMessage"], got["errorType"]) == ("no way é", "string"), got
    assert {"path", "line", "label"} == set(got["stackTrace"][0]), got
    assert any(frame["label"] == "handler" for frame in got["stackTrace"]), got


@for_languages("ruby")
def test_the_gem_path_of_a_function_does_not_hide_the_sdk(client, what, name):
    files = {"app.rb": "require 'aws-sdk-s3'\ndef handler(**) = Gem.path.first\n"}
    create(client, name, files, what.runtime, Timeout=20, Environment={"Variables": {"GEM_PATH": "/opt/gems"}})
    assert invoke_ok(client, name) == "/opt/gems"


@collected_if("ruby3.3" in NAMES)
def test_a_ruby_handler_may_be_a_method_of_a_class(client, name):
    ruby = language("ruby3.3")
    create(client, name, ruby.files(), runtime="ruby3.3", handler="app.Things::Echo.process")
    assert invoke(client, name, {"do": "echo"})[1]["count"] == 1


@collected_if("ruby3.3" in NAMES)
def test_an_exception_of_ruby_is_reported_with_any_message(client, name):
    code = """require 'aws-sdk-s3'
def handler(event:, context:)
  raise ArgumentError, [event['bytes'].pack('C*'), event['bytes'].pack('C*').force_encoding('UTF-8')][event['as']]
end
"""
    create(client, name, {"app.rb": code}, runtime="ruby3.3", Timeout=20, MemorySize=256)
    for octets, message in (("é".encode(), "é"), (b"caf\xe9", "caf\ufffd")):
        for encoding in (0, 1):
            got = invoke(client, name, {"bytes": list(octets), "as": encoding})[1]
            assert (got["errorType"], got["errorMessage"]) == ("Function<ArgumentError>", message), got


@collected_if("dotnet8" in NAMES)
def test_a_handler_of_dotnet_may_be_a_program(client, name):
    options = {
        "framework": {"name": "Microsoft.NETCore.App", "version": "8.0.0"},
        "configProperties": {"Told": "by the configuration"},
    }
    files = {
        "Program.dll": (BUILT / "dotnet-program/Program.dll").read_bytes(),
        "Program.runtimeconfig.json": json.dumps({"runtimeOptions": options}),
    }
    create(client, name, files, runtime="dotnet8", handler="Program", Timeout=20, MemorySize=256)
    for event in (1, {"a": 2}):
        assert invoke(client, name, event)[1] == [event, "by the configuration"]


@collected_if("dotnet8" in NAMES)
def test_a_function_of_dotnet_may_ask_for_asp_net(client, name):
    dotnet = language("dotnet8")
    options = {"framework": {"name": "Microsoft.AspNetCore.App", "version": "8.0.0"}}
    files = {**dotnet.files(), "App.runtimeconfig.json": json.dumps({"runtimeOptions": options}), name: ""}
    create(client, name, files, runtime="dotnet8", handler=dotnet.handler, Timeout=20, MemorySize=256)
    assert invoke(client, name, {"do": "echo"})[1]["count"] == 1
    assert any(b"--runtimeconfig" in open(f"/proc/{pid}/cmdline", "rb").read() for pid in processes(name, "var/task"))


@collected_if("dotnet8" in NAMES)
def test_the_logger_of_dotnet_tells_values_and_exceptions(client, name):
    dotnet = language("dotnet8")
    create(client, name, dotnet.files(), runtime="dotnet8", handler=dotnet.handler, Timeout=20, MemorySize=256)
    response, _ = invoke(client, name, {"do": "log"}, LogType="Tail")
    assert "order 7 failed\nSystem.InvalidOperationException: broken\n" in response["Log"]


def install(runtimes_dir, *names, **env):
    return run_hearth(
        "runtime",
        "install",
        *names,
        "--runtimes-dir",
        runtimes_dir,
        check=False,
        timeout=300,
        env={**os.environ, **env},
    )


def test_an_unreachable_registry_is_reported_in_one_line(tmp_path):
    # Nothing listens on port 9; a suite that the host does not run has lists of its own, so that nothing is cached.
    done = install(tmp_path, "python3.13", http_proxy="http://127.0.0.1:9", https_proxy="http://127.0.0.1:9")
    assert done.returncode != 0
    assert len(done.stderr.strip().splitlines()) == 1, done.stderr
    assert "cannot get the package lists from Debian's package archive: " in done.stderr, done.stderr
    assert "127.0.0.1" in done.stderr and "check the network" in done.stderr, done.stderr
    assert not list(tmp_path.glob(".building-*")) and not (tmp_path / "python3.13").exists()


@pytest.mark.slow
def test_runtimes_are_installed_on_a_host_without_apt(tmp_path):
    """The host looks like RHEL: it has another os-release, and neither apt nor dpkg."""
    (tmp_path / "os-release").write_text('ID="rhel"\nVERSION_ID="9.4"\n')
    query = [
        "apt-config",
        "dump",
        "Acquire::http",
        "Acquire::https",
        "Acquire::Check-Valid-Until",
        "Acquire::Check-Date",
    ]
    (tmp_path / "apt.conf").write_bytes(subprocess.check_output(query))
    disguise = """mount --bind os-release /etc/os-release
        for program in apt-get dpkg dpkg-deb; do mount --bind /dev/null /usr/bin/$program; done
        exec "$@" """
    runtimes = tmp_path / "runtimes"
    install = [HEARTH, "runtime", "install", "python3.11", "python3.13", "--runtimes-dir", "runtimes"]
    env = {**os.environ, "APT_CONFIG": str(tmp_path / "apt.conf")}
    subprocess.run(["unshare", "--mount", "sh", "-ec", disguise, "sh", *install], cwd=tmp_path, env=env, check=True)
    code = {"app.py": "import boto3, sys\ndef handler(event, context): return sys.version_info.minor"}
    with Cluster(tmp_path / "cluster", runtimes=runtimes) as cluster:
        for minor in (11, 13):
            create(cluster.client(), f"f{minor}", code, runtime=f"python3.{minor}", Timeout=30)
            assert invoke(cluster.client(), f"f{minor}")[1] == minor


def test_the_list_has_all_runtimes_that_can_be_installed(tmp_path):
    done = install(tmp_path, "--list")
    assert re.search(r"^python3\.11 +not installed +CPython", done.stdout, re.M), done.stdout
    done = install(RUNTIMES, "--list")
    assert re.search(r"^python3\.11 +installed +CPython", done.stdout, re.M), done.stdout
    done = install(tmp_path, "cobol74")
    assert done.returncode != 0 and "there is no recipe for runtime cobol74" in done.stderr


def test_a_pack_goes_to_another_machine_as_one_file(tmp_path):
    def hearth(*command):
        return run_hearth("runtime", *command, check=False, timeout=300)

    file = tmp_path / "pack.tar.gz"
    assert hearth("export", "provided.al2023", file, "--runtimes-dir", RUNTIMES).returncode == 0
    done = hearth("import", file, "--runtimes-dir", tmp_path / "there")
    assert done.returncode == 0, done.stderr
    done = install(tmp_path / "there", "provided.al2023")
    assert done.stdout == "provided.al2023 is installed already\n", (done.stdout, done.stderr)
    here, there = (
        subprocess.check_output(["find", ".", "-printf", "%p %m %s %l\n"], cwd=base / "provided.al2023")
        for base in (RUNTIMES, tmp_path / "there")
    )
    assert sorted(here.splitlines()) == sorted(there.splitlines())


def test_a_missing_client_for_conda_forge_is_reported_in_one_line(tmp_path):
    done = install(tmp_path, "python3.12", PATH=str(tmp_path))
    assert done.returncode != 0
    assert len(done.stderr.strip().splitlines()) == 1, done.stderr
    assert "install micromamba, mamba or conda" in done.stderr, done.stderr


@collected_if("python3.12" in NAMES)
def test_a_conda_package_with_another_digest_is_rejected(tmp_path):
    recipe = tmp_path / "mine.toml"
    recipe.write_text(f'name = "mine"\nextends = "python3.12"\nconda.libexpat.sha256 = "{"0" * 64}"\n')
    done = install(tmp_path / "packs", recipe)
    assert done.returncode != 0 and "does not match the digest in the recipe" in done.stderr, done.stderr
    assert [path.name for path in (tmp_path / "packs").iterdir()] == [".lock"]
