"""A function sees AWS's environment, and the same one after a plain start, in each kind of stem cell and after a restore."""

import itertools
import json

import pytest

from support.harness import RUNTIMES, Cluster, create, hearth, invoke, invoke_ok, until
from support.layers import publish
from support.runtimes import POOL_FOR_ALL, for_runtimes
from support.snapstart import SNAP_START, optimized

NUMBERS = itertools.count()

PYTHON = """
import ctypes, ctypes.util, locale, os, socket, ssl, subprocess, sys, time

def load(name):
    try:
        ctypes.CDLL(name)
        return True
    except OSError:
        return False

def handler(event, context):
    locale.setlocale(locale.LC_ALL, "")
    return {
        "env": dict(os.environ),
        "is_stem": "_HANDLER=" not in open("/proc/self/environ").read(),
        "command": open("/proc/self/cmdline").read(),
        "loads": {name: load(name) for name in event},
        "own libraries": sorted({line.split()[-1] for line in open("/proc/self/maps") if " /opt/" in line or " /var/task/" in line}),
        "found": ctypes.util.find_library("magic"),
        "flags": [sys.executable, sys.argv, list(sys.flags), sys.getrecursionlimit(), sys.getfilesystemencoding()],
        "path": sys.path,
        "number": locale.format_string("%.2f", 1234567.5, grouping=True, monetary=True),
        "sorted": subprocess.run("sort", input="B\\na\\n", capture_output=True, text=True).stdout,
        "zone": time.tzname,
        "limits": open("/proc/self/limits").read(),
        "status": [line for line in open("/proc/self/status") if line.startswith(STATUS)],
        "place": [os.getcwd(), socket.gethostname(), os.cpu_count(), os.listdir("/tmp")],
        "files": [os.readlink(f"/proc/self/fd/{fd}").partition(":")[0] for fd in range(3)],
    }

STATUS = ("Umask", "Uid", "Gid", "SigBlk", "SigIgn", "Cap", "NoNewPrivs", "Seccomp:")
"""

NODE = """
import { execSync } from "node:child_process";
import { readFileSync, readdirSync, readlinkSync } from "node:fs";
import { createServer } from "node:http";
import Module from "node:module";
import { hostname } from "node:os";
import { getHeapStatistics } from "node:v8";

const lines = (name) => readFileSync(`/proc/self/${name}`, "utf8").split("\\n");

function load(name) {
  try {
    process.dlopen({ exports: {} }, name);
  } catch (error) {
    return error.message.includes("did not self-register");
  }
}

async function largeHeader() {
  const server = createServer((_, response) => response.writeHead(200, { large: "a".repeat(20000), connection: "close" }).end());
  await new Promise((done) => server.listen(0, "127.0.0.1", done));
  const response = await fetch(`http://127.0.0.1:${server.address().port}`);
  server.close();
  return response.headers.get("large").length;
}

export const handler = async (event) => ({
  env: { ...process.env },
  is_stem: lines("cmdline")[0].includes("stem.mjs"),
  command: lines("cmdline")[0],
  loads: Object.fromEntries(event.map((name) => [name, load(name)])),
  flags: [process.execPath, process.execArgv, process.argv, getHeapStatistics().heap_size_limit],
  gc: typeof gc,
  header: await largeHeader(),
  path: Module.globalPaths,
  imported: [(await import("versioned")).default, (await import("common")).default],
  sorted: execSync("sort", { input: "B\\na\\n" }).toString(),
  zone: Intl.DateTimeFormat().resolvedOptions(),
  limits: lines("limits"),
  status: lines("status").filter((line) => /^(Umask|Uid|Gid|SigBlk|SigIgn|Cap|NoNewPrivs|Seccomp:)/.test(line)),
  place: [process.cwd(), hostname(), readdirSync("/tmp")],
  files: [0, 1, 2].map((fd) => readlinkSync(`/proc/self/fd/${fd}`).split(":")[0]),
});
"""

# These variables name the sandbox, or say how it started and gets its credentials.
OWN = ("AWS_LAMBDA_FUNCTION_NAME", "AWS_LAMBDA_FUNCTION_VERSION", "AWS_LAMBDA_LOG_", "AWS_LAMBDA_INITIALIZATION_TYPE")
OWN += ("_X_AMZN_TRACE_ID", "AWS_ACCESS_KEY_ID", "AWS_SECRET_", "AWS_SESSION_", "AWS_CONTAINER_", "MALLOC_ARENA_MAX")
# The layer has broken copies of these.
SHADOWED = ["libc.so.6", "libm.so.6", "libstdc++.so.6", "libz.so.1", "libsqlite3.so.0"]
SYSTEM = ["libglib-2.0.so.0", "libmagic.so.1", "libarchive.so.13", "libyaml-0.so.2", "libuuid.so.1"]
OWN_LIBRARIES = ["liblayer.so", "libtask.so"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("start-paths"), options=POOL_FOR_ALL) as cluster:
        yield cluster


def library(runtime):
    """The content of a small shared library."""
    return next((RUNTIMES / runtime).glob("root/usr/lib/*/libanl.so.1")).read_bytes()


def probe_each_start(client, runtime, file, source, sdk_import, layer_files):
    """What the probe sees, which must be the same on every start path."""
    layer_files = layer_files | {f"lib/{name}": "broken" for name in SHADOWED} | {"lib/liblayer.so": library(runtime)}
    layer = publish(client, f"paths-{next(NUMBERS)}", layer_files)["LayerVersionArn"]
    has_libxml2 = runtime not in ("python3.14", "python3.15")
    libraries = SHADOWED + SYSTEM + OWN_LIBRARIES + ["libxml2.so.2"] * has_libxml2

    def deploy(head="", variables=None, **members):
        name, files = f"paths-{next(NUMBERS)}", {file: head + source, "lib/libtask.so": library(runtime)}
        environment = {"Variables": {"HOME": "/tmp"} | (variables or {})}
        create(client, name, files, runtime, Layers=[layer], Environment=environment, Timeout=60, **members)
        return name

    def probe(name):
        seen = invoke_ok(client, name, libraries)
        is_stem, is_sdk = seen.pop("is_stem"), "--sdk" in seen.pop("command")
        kind = "sdk stem" if is_sdk else "stem" if is_stem else seen["env"]["AWS_LAMBDA_INITIALIZATION_TYPE"]
        seen["env"] = {name: value for name, value in seen["env"].items() if not name.startswith(OWN)}
        return kind, seen

    def probe_stem(expected, head):
        # A function gets a stem cell only if one is waiting.
        def attempt():
            name = deploy(head)
            kind, seen = probe(name)
            client.delete_function(FunctionName=name)
            return kind == expected and seen

        return until(attempt, f"a start from a {expected}", 150, every=0.5)

    kind, plain = probe(deploy(variables={"MALLOC_ARENA_MAX": "8"}))
    assert kind == "on-demand"
    assert plain["loads"] == dict.fromkeys(libraries, True)
    assert plain["sorted"] == "a\nB\n"
    assert probe_stem("stem", "") == plain
    assert probe_stem("sdk stem", sdk_import) == plain
    snapshot = deploy(SnapStart=SNAP_START, Publish=True)
    assert probe(optimized(client, f"{snapshot}:1")) == ("snap-start", plain)
    return plain


@for_runtimes("python")
def test_python_sees_the_same_on_every_start_path(client, runtime):
    seen = probe_each_start(client, runtime, "app.py", PYTHON, "import boto3", {})
    assert seen["own libraries"] == ["/opt/lib/liblayer.so", "/var/task/lib/libtask.so"]
    assert (seen["number"], seen["found"]) == ("1,234,567.50", "libmagic.so.1")


@for_runtimes("nodejs", but=["nodejs16.x"])
def test_node_sees_the_same_on_every_start_path(client, runtime):
    versioned = f"nodejs/node{runtime[6:8]}/node_modules/versioned"
    layer = {
        f"{versioned}/package.json": json.dumps({"exports": {"import": "./main.mjs"}}),
        f"{versioned}/main.mjs": 'export default "versioned";',
        "nodejs/node_modules/common/package.json": json.dumps({"exports": "./main.mjs"}),
        "nodejs/node_modules/common/main.mjs": 'import name from "versioned"; export default `common ${name}`;',
    }
    seen = probe_each_start(client, runtime, "app.mjs", NODE, 'import "@aws-sdk/client-s3";', layer)
    assert (seen["gc"], seen["header"]) == ("function", 20_000)
    assert seen["imported"] == ["versioned", "common versioned"]


def test_a_layer_replaces_what_the_system_lacks_on_aws(client):
    """Amazon Linux 2 has no libmagic, and the SDK follows PYTHONPATH."""
    layer = publish(client, "own-magic", {"lib/libmagic.so.1": library("python3.11")})["LayerVersionArn"]
    app = """
import ctypes, jmespath
def handler(event, context):
    return [hasattr(ctypes.CDLL("libmagic.so.1"), "magic_open"), jmespath.__file__]
"""
    files, variables = {"app.py": app, "vendor/jmespath.py": ""}, {"PYTHONPATH": "/var/runtime:/var/task/vendor"}
    create(client, "own-magic", files, Layers=[layer], Environment={"Variables": variables})
    assert invoke_ok(client, "own-magic") == [False, "/var/task/vendor/jmespath.py"]


def test_why_names_a_missing_library(cluster, client):
    create(client, "lacking", {"app.py": "import ctypes\nctypes.CDLL('libabsent.so.5')"})
    request_id = invoke(client, "lacking")[0]["ResponseMetadata"]["RequestId"]
    text = until(lambda: hearth(cluster, "why", request_id).stdout, "the invocation's record")
    assert "The shared library libabsent.so.5 was not found." in text
