"""Start caches and SDK stem cells: which functions get them, and that these behave as they do without."""

import itertools
import pathlib
import subprocess

import pytest

from support.harness import RUNTIMES, Cluster, create, invoke_ok, until
from support.layers import publish
from support.runtimes import POOL_FOR_ALL, for_runtimes

NUMBERS = itertools.count()
# A function with this variable gets no stem cell.
NO_STEM = {"MALLOC_ARENA_MAX": "8"}

PYTHON_HANDLER = """
def handler(event, context):
    return {"cached": "--sdk" in open("/proc/self/cmdline").read(), "seen": seen}
"""

PYTHON = """
import logging, os, sys
loaded = [name for name in sys.modules if name.startswith(("boto", "urllib3"))]
os.environ["HOME"] = "/tmp/home"
os.environ["AWS_DATA_PATH"] = "/var/task/models"
import boto3, botocore.loaders, jmespath, multiprocessing.process
first, second = (botocore.loaders.Loader().load_data("endpoints") for _ in range(2))
scanning = botocore.loaders.Loader(file_loader=type("Own", (botocore.loaders.JSONFileLoader,), {})())
seen = {
    "loaded": loaded,
    "home": botocore.loaders.Loader.CUSTOMER_DATA_PATH,
    "jmespath": sys.modules["botocore.paginate"].jmespath.__file__,
    "endpoints": [first == second, first is second, type(first) is type(second)],
    "services": list(set(boto3.Session().get_available_services()) ^ set(scanning.list_available_services("service-2"))),
    "account": boto3.client("sts").get_caller_identity()["Account"],
    "table": dir(boto3.resource("dynamodb").Table("orders")),
    "loader": [type(botocore.client.__loader__).__name__, vars(botocore.client.__loader__), botocore.client.__spec__.cached],
    "logging": [logging.root.level, type(logging.root.handlers[0].formatter).__name__],
    "process": [sys.argv, sys.path, sys.executable, len(sys.meta_path), multiprocessing.process.ORIGINAL_DIR],
}
"""

PRECOMPUTED = """
import gc, gzip, json, os, re
gc.freeze()
import boto3, botocore.session
from botocore.loaders import Loader
from collections import OrderedDict

def parse(name, opener):
    return json.load(opener(f"{Loader.BUILTIN_DATA_PATH}/{name}"), object_pairs_hook=OrderedDict)

def handler(event, context):
    assert gc.isenabled() and gc.get_freeze_count() > 1000
    re.purge()
    pattern = botocore.compat.IPV6_ADDRZ_RE
    assert pattern == re.compile(pattern.pattern)
    model = "sqs/2012-11-05/service-2"
    assert repr(Loader().load_data(model)) == repr(parse(f"{model}.json.gz", gzip.open))
    session, table = botocore.session.Session(), parse("endpoints.json", open)
    resolver = session._get_internal_component("endpoint_resolver")
    assert resolver._endpoint_data == table and type(resolver._endpoint_data) is not OrderedDict
    session.get_component("data_loader").load_data("endpoints")["partitions"][:] = [{"partition": "changed"}]
    os.environ["AWS_DATA_PATH"] = "/var/task"
    return session.get_available_partitions() + boto3.Session().get_available_partitions()
"""

# It hooks `require` as OpenTelemetry does, and rewrites a source as coverage tools do.
NODE_HOOKS = """
const Module = require("node:module");
exports.loaded = Object.keys(require.cache).filter((path) => path.includes("@"));
exports.required = [];
exports.stack = new Error().stack.split("\\n").slice(0, 4);
const { require: load } = Module.prototype;
Module.prototype.require = function (name) {
  exports.required.push(name);
  return load.call(this, name);
};
const js = Module._extensions[".js"];
Module._extensions[".js"] = (module, path) => {
  const compile = module._compile;
  if (path.includes("/util-dynamodb/")) module._compile = (source) => compile.call(module, `${source};global.patched = 1`, path);
  js(module, path);
};
"""

NODE = """
import hooks from "./hooks.cjs";
import * as s3 from "@aws-sdk/client-s3";
import "@aws-sdk/lib-dynamodb";
import { STS } from "@aws-sdk/client-sts";
import { own } from "@aws-sdk/client-dynamodb";
import { readFileSync } from "node:fs";

const seen = { ...hooks, own, patched, exports: Object.keys(s3), globals: Object.keys(global).sort(), argv: process.argv };
seen.account = (await new STS().getCallerIdentity()).Account;
await new s3.S3().getObject({ Bucket: "absent", Key: "a" }).catch((error) => {
  seen.error = [error instanceof s3.S3ServiceException, error.stack.split("\\n").slice(0, 3)];
});
export const handler = async () => ({ cached: readFileSync("/proc/self/cmdline", "utf8").includes("--sdk"), seen });
"""

JAVA = """
import java.net.*;
import java.nio.file.*;
import java.util.*;

public class App {
    static final boolean FIRST = new java.io.File("/tmp/once").mkdir();

    static {
        try {
            new URL(System.getenv("COUNTER")).openStream().close();
        } catch (java.io.IOException error) {
            error.printStackTrace();
        }
    }

    public Map<String, Object> handle(Map<String, Object> event) throws Exception {
        Map<String, Object> result = new HashMap<>();
        result.put("cached", Files.lines(Paths.get("/proc/self/maps")).filter(line -> line.endsWith("/cache/archive"))
            .map(line -> line.split(" +")[4]).findFirst().orElse(""));
        result.put("seen", Arrays.asList(FIRST, new java.io.File("/var/hearth/cache/options").canWrite(),
            App.class.getClassLoader().getClass().getName(), System.getProperty("java.class.path"),
            App.class.getProtectionDomain().getCodeSource().toString(), Runtime.getRuntime().maxMemory()));
        return result;
    }
}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("start-caches"), options=POOL_FOR_ALL) as cluster:
        yield cluster.with_role()


def deploy(client, files, runtime, variables=None, **members):
    name = f"start-{next(NUMBERS)}"
    create(client, name, files, runtime, Environment={"Variables": variables or {}}, Timeout=60, **members)
    return name


def call(client, name):
    return invoke_ok(client, name, {})


def has_waiting_sdk_stem(runtime):
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        try:
            if (process / "cmdline").read_bytes().endswith(b"\0--sdk\0"):
                is_waiting = (process / "syscall").read_text().startswith("0 0x3 ")
                if is_waiting and (process / "root/usr").samefile(RUNTIMES / runtime / "root/usr"):
                    return True
        except OSError:
            continue


def seen_in_sdk_stem(client, files, runtime, variables=None, **members):
    """What a function sees in an SDK stem cell, which must be what it sees without any stem cell."""
    plain = call(client, deploy(client, files, runtime, NO_STEM | (variables or {}), **members))
    assert not plain["cached"]

    def cached():
        until(lambda: has_waiting_sdk_stem(runtime), "an SDK stem cell waits", 150, every=0.2)
        got = call(client, deploy(client, files, runtime, variables, **members))
        return got["cached"] and got

    assert until(cached, "a function starts from an SDK stem cell", 150)["seen"] == plain["seen"]
    return plain["seen"]


def assert_no_sdk_stem(client, runtime, packages, importer):
    names = [deploy(client, files, runtime) for files in packages]
    # Packages are analysed in order, so the others are complete when this one has its stem cell.
    seen_in_sdk_stem(client, importer, runtime)
    until(lambda: has_waiting_sdk_stem(runtime), "an SDK stem cell waits", 150, every=0.2)
    for name, files in zip(names, packages):
        assert call(client, name) == {"cached": False, "seen": True}, files


@for_runtimes("python")
def test_boto3_sees_the_functions_variables_models_and_layers(client, runtime):
    layer = publish(client, "own-jmespath", {"python/jmespath/__init__.py": ""})["LayerVersionArn"]
    files = {"app.py": PYTHON + PYTHON_HANDLER, "models/own/2020-01-01/service-2.json": "{}"}
    logging = {"LogFormat": "JSON", "ApplicationLogLevel": "ERROR"}
    seen = seen_in_sdk_stem(client, files, runtime, Layers=[layer], LoggingConfig=logging)
    assert seen["loaded"] == [] and seen["services"] == ["own"] and seen["endpoints"] == [True, False, True]
    assert seen["home"] == "/tmp/home/.aws/models" and seen["jmespath"] == "/opt/python/jmespath/__init__.py"
    assert seen["logging"] == [40, "JsonFormatter"]


@for_runtimes("python")
def test_precomputed_data_equals_botocores_own_and_can_be_overridden(client, runtime):
    files = {"app.py": PRECOMPUTED, "endpoints.json": '{"partitions": [{"partition": "own"}]}'}
    assert call(client, deploy(client, files, runtime, MemorySize=1024)) == ["changed", "own"]


@for_runtimes("python")
def test_a_packages_own_boto3_is_the_one_that_runs(client, runtime):
    files = {
        "app.py": "from boto3.session import seen" + PYTHON_HANDLER,
        "boto3/__init__.py": "",
        "boto3/session.py": "seen = __file__",
    }
    assert seen_in_sdk_stem(client, files, runtime) == "/var/task/boto3/session.py"


@for_runtimes("python")
def test_python_that_patches_first_or_needs_no_sdk_runs_without_its_stem(client, runtime):
    package = lambda source, **more: {"app.py": source + PYTHON_HANDLER, **{f"{n}.py": s for n, s in more.items()}}
    patch = "import socket\ndef patch():\n    socket.socket = type('Own', (socket.socket,), {'own': True})\n"
    packages = [
        package("seen = True\nif not seen:\n    import boto3\ndef later():\n    import boto3"),
        package("import green\ngreen.patch()\nimport boto3, ssl\nseen = ssl.SSLSocket.own", green=patch),
        package("import os\nos.environ['OPENSSL_CONF'] = '/dev/null'\nimport boto3\nseen = True"),
        package("import boto3\nfrom secrets import seen", secrets="seen = True"),
    ]
    importer = package(
        "from shop import seen", **{"shop/__init__": "from . import db\nseen = 1", "shop/db": "import boto3"}
    )
    assert_no_sdk_stem(client, runtime, packages, importer)


@for_runtimes("nodejs", but=["nodejs16.x"])
def test_the_sdk_for_node_runs_after_the_functions_hooks(client, runtime):
    own = {"nodejs/node_modules/@aws-sdk/client-dynamodb/index.js": "exports.own = true;"}
    layer = publish(client, "own-client", own)["LayerVersionArn"]
    files = {"app.mjs": NODE, "hooks.cjs": NODE_HOOKS}
    variables = {"NODE_ENV": "production", "AWS_LAMBDA_NODEJS_NO_GLOBAL_AWSLAMBDA": "1"}
    seen = seen_in_sdk_stem(client, files, runtime, variables, Layers=[layer])
    assert seen["own"] and seen["patched"] and seen["error"][0] and "@smithy/core" in seen["required"]


@for_runtimes("nodejs", but=["nodejs16.x"])
def test_node_that_does_not_load_the_runtimes_sdk_runs_without_its_stem(client, runtime):
    cached = 'require("fs").readFileSync("/proc/self/cmdline", "utf8").includes("--sdk")'
    handler = f"\nexports.handler = async () => ({{ cached: {cached}, seen: true }});"
    load = 'require("@aws-sdk/client-sqs");'
    packages = [
        {"app.js": f"// {load}\nfunction later() {{\n  {load}\n}}{handler}"},
        {"app.js": load + handler, "node_modules/@aws-sdk/client-sqs/index.js": ""},
    ]
    assert_no_sdk_stem(client, runtime, packages, {"app.js": 'require("./queue");' + handler, "queue.js": load})


@for_runtimes("java", but=["java8.al2"])
def test_a_class_archive_is_private_and_building_it_has_no_effects(cluster, client, runtime, tmp_path):
    (tmp_path / "App.java").write_text(JAVA)
    subprocess.run(["javac", "--release", "8", "App.java"], cwd=tmp_path, check=True)
    files = {"App.class": (tmp_path / "App.class").read_bytes()}
    count = "calls = []\ndef handler(event, context):\n    calls.append(event)\n    return sum(map(bool, calls))"
    counter = deploy(client, {"app.py": count}, "python3.11")
    client.put_function_concurrency(FunctionName=counter, ReservedConcurrentExecutions=1)
    url = client.create_function_url_config(FunctionName=counter, AuthType="NONE")["FunctionUrl"]
    public = {"FunctionName": counter, "Principal": "*"}
    client.add_permission(**public, StatementId="url", Action="lambda:InvokeFunctionUrl", FunctionUrlAuthType="NONE")
    client.add_permission(**public, StatementId="invoke", Action="lambda:InvokeFunction", InvokedViaFunctionUrl=True)
    archives = lambda: set(cluster.data_dir.glob("data/**/code/*/archive"))

    def deploy_java(options, is_archived):
        before = archives()
        variables = {"COUNTER": url, "JAVA_TOOL_OPTIONS": options, "SECRET": "not-for-the-disk"}
        name = deploy(client, files, runtime, variables, handler="App::handle", MemorySize=256)
        if is_archived:
            [archive] = until(lambda: archives() - before, "the classes are archived", 200, every=0.5)
            assert b"not-for-the-disk" not in archive.read_bytes()
        return name

    # Builds run in order, so the first one is complete too.
    names = [deploy_java("-Xshare:auto", False), *(deploy_java("-XX:+TieredCompilation", True) for _ in range(2))]
    assert call(client, counter) == 0
    plain, one, other = (call(client, name) for name in names)
    assert call(client, counter) == 3
    assert not plain["cached"] and one["cached"] and other["cached"] and one["cached"] != other["cached"]
    assert one["seen"] == plain["seen"] and one["seen"][:2] == [True, False]
