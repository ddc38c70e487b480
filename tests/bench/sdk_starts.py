"""First responses of functions that create SDK clients, beside a bare start of the same code: sdk_starts.py EXECUTABLE...

An executable uses the directory `runtimes` beside it, if there is one. The bare start uses the packs of the first
executable. ROWS is a regular expression that selects rows."""

import dataclasses
import functools
import itertools
import json
import os
import pathlib
import re
import shutil
import socket
import statistics
import subprocess
import sys
import time
import tomllib

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import measure
import servers
from support.capacity_providers import shared
from support.harness import ROLE, ROOT, active, until, zipped
from support.sdks import install_packages

BUILT = ROOT / "target" / "sdk-starts"
JAVA = os.environ.get("JAVA_RUNTIME", "java25")
PYTHON_HANDLER = "def handler(event, context):\n    return event\n"
BOTO3 = """import boto3
s3 = boto3.client("s3")
table = boto3.resource("dynamodb").Table("orders")
"""
POWERTOOLS = """from aws_lambda_powertools import Logger, Metrics
from aws_lambda_powertools.event_handler import APIGatewayRestResolver
logger, metrics, app = Logger(), Metrics(namespace="shop"), APIGatewayRestResolver()
"""
ESM = """import { DynamoDBClient } from "@aws-sdk/client-dynamodb";
import { S3Client } from "@aws-sdk/client-s3";
import { DynamoDBDocumentClient } from "@aws-sdk/lib-dynamodb";
const clients = [new S3Client(), DynamoDBDocumentClient.from(new DynamoDBClient())];
export const handler = async (event) => event;
"""
COMMONJS = """const { SNSClient } = require("@aws-sdk/client-sns");
const { SQSClient } = require("@aws-sdk/client-sqs");
const clients = [new SNSClient(), new SQSClient()];
exports.handler = async (event) => event;
"""
# The clock starts after the empty line, so the bare start does not pay for its mounts.
BARE = """mount --bind -o ro "$1" "$0/var/task" && mount --rbind /proc "$0/proc" && mount --rbind /dev "$0/dev" && shift &&
exec chroot "$0" /bin/bash -c 'cd /var/task; echo; read; exec "$@" >/dev/null 2>&1' - "$@"
"""
EVENT = (
    "HTTP/1.1 200 OK\r\nLambda-Runtime-Aws-Request-Id: 1\r\nLambda-Runtime-Deadline-Ms: %d\r\n"
    "Lambda-Runtime-Invoked-Function-Arn: arn\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"
)
NUMBERS = itertools.count()


def install_powertools(folder):
    install_packages(folder, "aws-lambda-powertools==3.42.3")


def build_java_classes(folder):
    source = ROOT / "tests/functions/java-sdk"
    maven = ["mvn", "--batch-mode", "--quiet", "dependency:copy-dependencies", f"-DoutputDirectory={folder}/lib"]
    subprocess.run(maven, cwd=source, check=True)
    subprocess.run(
        ["javac", "--release", "8", "-cp", f"{folder}/lib/*", "-d", folder, *source.glob("*.java")], check=True
    )


@dataclasses.dataclass
class Row:
    title: str
    required: float | None
    runtime: str
    sources: dict
    build: object = None
    handler: str = "app.handler"
    memory_mib: int = 128
    snap_start: bool = False
    # This many functions start without a pause. The result is their mean.
    count: int = 1
    # Whether the function shares its sandboxes, with the default number of slots.
    is_shared: bool = False

    @functools.cached_property
    def files(self):
        files = {name: data.encode() if isinstance(data, str) else data for name, data in self.sources.items()}
        if self.build:
            folder = BUILT / self.build.__name__
            if not folder.exists():
                shutil.rmtree(BUILT / "new", ignore_errors=True)
                self.build(BUILT / "new")
                (BUILT / "new").rename(folder)
            files |= {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}
        return files

    @functools.cached_property
    def archive(self):
        return zipped(self.files)

    def variant(self, title, required, **changes):
        return dataclasses.replace(self, title=f"{self.title}, {title}", required=required, **changes)


def rows():
    python = Row("Python with boto3", 0.4, "python3.11", {"app.py": BOTO3 + PYTHON_HANDLER})
    sources = {"app.py": POWERTOOLS + BOTO3 + PYTHON_HANDLER}
    powertools = Row("Python with boto3 and Powertools", 0.4, "python3.11", sources, install_powertools)
    node = Row("Node.js with the SDK", 0.5, "nodejs22.x", {"app.mjs": ESM})
    java = Row("Java with the SDK", 0.65, JAVA, {}, build_java_classes, "App::handleRequest", 512)
    return [
        Row("Python, empty", None, "python3.11", {"app.py": PYTHON_HANDLER}),
        python,
        powertools,
        node,
        node.variant("CommonJS, SNS and SQS", 0.5, sources={"app.js": COMMONJS}),
        java,
        *(row.variant("8 in a row", None, count=8) for row in (python, node)),
        *(row.variant("SnapStart", 0.25, snap_start=True) for row in (python, powertools, node)),
        java.variant("SnapStart", 0.1, snap_start=True),
    ]


def bare_start(row, pack, task):
    """Seconds from the execution of the runtime to its first response, without a sandbox, limits or class archive."""
    manifest = tomllib.loads((pack / "runtime.toml").read_text())
    fill = lambda word: re.sub(r"\{memory:(\d+)}", lambda found: str(row.memory_mib * int(found[1]) // 100), word)
    argv = [fill(word) for word in manifest["argv"] if "SharedArchiveFile" not in word]
    with socket.create_server(("127.0.0.1", 0)) as api:
        api.settimeout(60)
        env = {
            **manifest["env"],
            **dict.fromkeys(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_LAMBDA_FUNCTION_NAME"], "bench"),
            **dict.fromkeys(["AWS_REGION", "AWS_DEFAULT_REGION"], "us-east-1"),
            "AWS_LAMBDA_FUNCTION_MEMORY_SIZE": str(row.memory_mib),
            "AWS_LAMBDA_RUNTIME_API": f"127.0.0.1:{api.getsockname()[1]}",
            "LAMBDA_TASK_ROOT": "/var/task",
            "LANG": "C.UTF-8",
            "PATH": "/usr/sbin:/usr/bin",
            "_HANDLER": row.handler,
        }
        command = ["unshare", "--mount", "sh", "-c", BARE, pack / "root", task, *argv]
        with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout.readline(), "the bare start needs root"
                began = time.perf_counter()
                process.stdin.close()
                with api.accept()[0] as connection:
                    connection.settimeout(60)
                    assert b"/invocation/next " in (request := connection.recv(65536)), request
                    connection.sendall((EVENT % (time.time() * 1e3 + 60_000)).encode())
                    assert b"/1/response " in (request := connection.recv(65536)), request
                    return time.perf_counter() - began
            finally:
                process.kill()


def wait_until_idle(clusters):
    """Waits until the workers have built their caches and refilled their prepared pools."""

    def activity():
        """The CPU time of each process in a sandbox, or None if one of them is running."""
        found = {}
        for cluster in clusters:
            for pid in servers.family([cluster.process.pid]):
                name, _, rest = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")
                if "(hearth" not in name:
                    state, *fields = rest.split()
                    if state == "R":
                        return None
                    found[pid] = fields[10:12]
        return found

    def is_idle():
        before = activity()
        time.sleep(0.4)
        is_building = any(any(one.data_dir.glob("data/**/.making/*")) for one in clusters)
        return before is not None and activity() == before and not is_building

    until(is_idle, "the sandboxes are idle", 300, every=0.2)


def deploy(client, row):
    """Returns the qualified name of a new function."""
    name = f"cold-{next(NUMBERS)}"
    client.create_function(
        FunctionName=name,
        Runtime=row.runtime,
        Role=ROLE,
        Handler=row.handler,
        Code={"ZipFile": row.archive},
        MemorySize=row.memory_mib,
        Timeout=60,
        SnapStart={"ApplyOn": "PublishedVersions" if row.snap_start else "None"},
        **(shared() if row.is_shared else {}),
    )
    active(client, name)
    if row.snap_start:
        name += ":" + client.publish_version(FunctionName=name)["Version"]
        waiter = client.get_waiter("published_version_active")
        waiter.wait(FunctionName=name, WaiterConfig={"Delay": 0.1, "MaxAttempts": 3000})
    return name


def first_response(cluster, name):
    name, _, version = name.partition(":")
    route = "/2015-03-31/functions/{}/invocations" + (version and f"?Qualifier={version}")
    request = servers.invocation(cluster.info["endpoint"], name, servers.root_keys(cluster), route)(measure.SMALL)
    began = time.perf_counter()
    body = measure.answer(request)
    took = time.perf_counter() - began
    assert json.loads(body) == json.loads(measure.SMALL), body
    return took


def print_row(row, clusters, task):
    for name, content in row.files.items():
        (task / name).parent.mkdir(parents=True, exist_ok=True)
        (task / name).write_bytes(content)
    bare, times = [], {cluster: [] for cluster in clusters}
    for _ in range(measure.round_count(5 if row.count == 1 else 3)):
        for cluster in clusters:
            client = cluster.client()
            try:
                names = [deploy(client, row) for _ in range(row.count)]
            except client.exceptions.InvalidParameterValueException as error:
                # Earlier releases accept SnapStart only for some runtimes.
                assert "SnapStart" in str(error), error
                continue
            wait_until_idle(clusters)
            times[cluster].append(statistics.mean(first_response(cluster, name) for name in names))
            for name in names:
                client.delete_function(FunctionName=name.partition(":")[0])
        wait_until_idle(clusters)
        bare.append(bare_start(row, clusters[0].runtimes / row.runtime, task))
    reference = statistics.median(bare)
    medians = [all and statistics.median(all) for all in times.values()]
    cells = [f"{median * 1e3:.0f} ({median / reference:.2f})" if median else "rejected" for median in medians]
    print(f"| {row.title} | {reference * 1e3:.0f} | {' | '.join(cells)} | {row.required or ''} |", flush=True)


def main(started, executables):
    clusters = [started.default_cluster(path) for path in executables]
    print("\nFirst responses of new functions on an idle worker; medians in ms, and ratios to the bare start\n")
    print(f"| function | bare start | {' | '.join(executables)} | required |\n{'|---' * (len(clusters) + 3)}|")
    for row in rows():
        if re.search(os.environ.get("ROWS", ""), row.title):
            print_row(row, clusters, started.folder())


if __name__ == "__main__":
    with servers.Servers() as started:
        main(started, sys.argv[1:])
