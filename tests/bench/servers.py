"""The servers under load. Each has a function that responds with the JSON that it gets."""

import contextlib
import dataclasses
import json
import math
import os
import pathlib
import resource
import signal
import socket
import subprocess
import tempfile
import urllib.parse
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import boto3
import botocore.auth
import botocore.awsrequest
import botocore.credentials

from load import TOOLS, Request, family
from support.harness import BOOTSTRAP, HEARTH, ROLE, ROOT, RUNTIMES, Cluster, active, create, free_port, until, zipped

RUST_SLEEP = ROOT / "target" / "functions" / "rust" / "sleep"
BENCH = ROOT / "target" / os.environ.get("PROFILE", "release") / "bench"
PEERS_PYTHON = TOOLS / "venv/bin/python"
HANDLER = {"app.py": "def handler(event, context):\n    return event\n"}
# Each streamed response has 16 parts of 64 KiB.
STREAMED_BYTES = 1 << 20
STREAMER = {
    "app.mjs": """
const part = Buffer.alloc(65536);
export const handler = awslambda.streamifyResponse(async (event, stream) => {
  for (let i = 0; i < 16; i++) if (!stream.write(part)) await new Promise((go) => stream.once("drain", go));
  stream.end();
});
"""
}
# Knative's template for Python functions is an ASGI application under hypercorn.
ASGI = """
import json
async def app(scope, receive, send):
    if scope["type"] != "http":
        return
    body, more = b"", True
    while more:
        part = await receive()
        body, more = body + part.get("body", b""), part.get("more_body")
    if scope["path"] == "/stream":
        await send({"type": "http.response.start", "status": 200, "headers": []})
        for left in reversed(range(16)):
            await send({"type": "http.response.body", "body": bytes(65536), "more_body": left > 0})
        return
    body = json.dumps(json.loads(body)).encode()
    await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"%d" % len(body))]})
    await send({"type": "http.response.body", "body": body})
"""
WORKERD = """
using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = (
  services = [(name = "main", worker = (compatibilityDate = "2026-01-01", modules = [(name = "app", esModule = embed "app.js")]))],
  sockets = [(name = "http", address = "127.0.0.1:%d", http = (), service = "main")]);
"""
WORKER = """
export default { async fetch(request) {
  const event = await request.json();
  if (!request.url.endsWith("/stream")) return Response.json(event);
  let left = 16;
  return new Response(new ReadableStream({ pull: (stream) => left-- ? stream.enqueue(new Uint8Array(65536)) : stream.close() }));
} }
"""
NGINX = """
daemon off; pid nginx.pid; error_log stderr; events {}
http {
  access_log off; client_max_body_size 0; keepalive_requests 1000000000;
  upstream echo { server %s; keepalive 64; keepalive_requests 1000000000; }
  server { listen 127.0.0.1:%d; location / {
    proxy_pass http://echo; proxy_http_version 1.1; proxy_set_header Connection "";
    proxy_request_buffering off; proxy_buffering off; proxy_buffer_size 256k; proxy_buffers 4 256k; client_body_buffer_size 256k;
  } }
}
"""
# The memory of a function with one CPU, in MB. So the function's CPU quota is not what is measured.
ONE_CPU_MIB = 1_769


@dataclasses.dataclass(eq=False)
class Server:
    name: str
    language: str
    isolation: str
    # Makes the request with a body. A signed request is good for five minutes.
    request: Callable
    # The processes that, with their descendants, do all the work.
    roots: list
    # Returns the processes that are not the function. Some servers are one process with their function.
    platform: Callable = list
    # Makes the request for a streamed response, if the server has one.
    stream: Callable = None


def plain(address, path="/"):
    return lambda body: Request(path, {"Host": address, "Content-Type": "application/json"}, body)


def signed(endpoint, keys, service, path, headers, body, method="POST"):
    headers = {"Host": urllib.parse.urlsplit(endpoint).netloc, **headers}
    request = botocore.awsrequest.AWSRequest(method, endpoint + path, headers, body)
    signer = botocore.auth.S3SigV4Auth if service == "s3" else botocore.auth.SigV4Auth
    signer(botocore.credentials.Credentials(*keys), service, "us-east-1").add_auth(request)
    return Request(path, dict(request.headers), body, method)


def invocation(endpoint, function, keys=("test", "test"), route="/2015-03-31/functions/{}/invocations"):
    headers = {"Content-Type": "application/json"}
    return lambda body: signed(endpoint, keys, "lambda", route.format(function), headers, body)


def sqs_operation(endpoint, keys, name):
    """Returns the function that makes a request from the input of an operation."""
    headers = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{name}"}
    return lambda input: signed(endpoint, keys, "sqs", "/", headers, json.dumps(input).encode())


def root_keys(cluster):
    info = cluster.info
    return info["access_key_id"], info["secret_access_key"]


class Servers(contextlib.ExitStack):
    """Starts servers, and ends them at its exit."""

    def folder(self):
        parent = os.environ.get("BENCH_DIR", ROOT / "target")
        return pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(prefix="bench-", dir=parent)))

    def start(self, command, port=None, files=None, stdout=subprocess.DEVNULL, **variables):
        folder = self.folder()
        for name, text in (files or {}).items():
            (folder / name).write_text(text)
        environment = {**os.environ, "HOME": str(folder), **{name: str(value) for name, value in variables.items()}}
        process = subprocess.Popen(
            command, cwd=folder, env=environment, stdout=stdout, stderr=subprocess.DEVNULL, start_new_session=True
        )
        self.callback(process.wait)
        self.callback(os.killpg, process.pid, signal.SIGKILL)
        if port:
            until(lambda: socket.create_connection(("127.0.0.1", port), 1).close() is None, f"{command[0]} listens")
        return process

    def bench(self, *arguments):
        """Starts a server of the program `bench`. Returns its process id and its address."""
        process = self.start([BENCH, *arguments], stdout=subprocess.PIPE)
        return process.pid, process.stdout.readline().decode().strip()

    def echo(self):
        pid, address = self.bench("echo")
        return Server("hyper echo", "Rust", "none: the reference", plain(address), [pid], lambda: [pid])

    def floor(self):
        """A gateway and a worker that only pass bytes to the Rust function and back (tests/bench/floor.rs)."""
        worker, link = self.bench("floor-worker", BOOTSTRAP)
        gateway, address = self.bench("floor-gateway", link)
        return Server(
            "floor", "Rust", "none: plain processes", plain(address), [gateway, worker], lambda: [gateway, worker]
        )

    def proxy(self):
        echo, port = self.echo(), free_port()
        files = {"nginx.conf": NGINX % (echo.request(b"").headers["Host"], port)}
        nginx = self.start(["/usr/sbin/nginx", "-p", ".", "-c", "nginx.conf"], port, files)
        return Server(
            "nginx",
            "Rust",
            "none: a plain proxy",
            plain(f"127.0.0.1:{port}"),
            [nginx.pid, *echo.roots],
            lambda: family([nginx.pid]),
        )

    def cluster(self, executable=HEARTH, shape=(1, 1, 2), memory_mib=600_000, options="", runtimes=RUNTIMES):
        """A cluster with the defaults: signatures, TLS between nodes, quotas, usage, logs and metrics. With two
        gateways, each node is a process of its own. Only the first gateway gets load."""
        extra = ["--memory-mib", str(memory_mib)] if memory_mib else []
        settings = {"executable": executable, "runtimes": runtimes, "options": options or None}
        return self.enter_context(Cluster(self.folder(), *shape, extra=extra, **settings))

    def default_cluster(self, executable, workers=1, memory_mib=None, options=""):
        """A cluster as `hearth up` sizes it, with a role for functions. It uses the directory `runtimes` beside the
        executable, if there is one."""
        own = pathlib.Path(executable).resolve().with_name("runtimes")
        runtimes = own if own.is_dir() else RUNTIMES
        return self.cluster(executable, (1, workers, 1), memory_mib, options, runtimes).with_role()

    def ministack(self):
        port = free_port()
        # Its server would close each connection after 1,000 requests.
        main = "import hypercorn.config as c; c.Config.keep_alive_max_requests = 10**9; from ministack.app import main; main()"
        process = self.start(
            [PEERS_PYTHON, "-c", main], port, BIND_HOST="127.0.0.1", GATEWAY_PORT=port, LOG_LEVEL="ERROR"
        )
        endpoint = f"http://127.0.0.1:{port}"
        client = boto3.client(
            "lambda", "us-east-1", endpoint_url=endpoint, aws_access_key_id="test", aws_secret_access_key="test"
        )
        create(client, "python", HANDLER, MemorySize=ONE_CPU_MIB)
        return Server(
            "MiniStack",
            "Python",
            "none: plain processes",
            invocation(endpoint, "python"),
            [process.pid],
            lambda: [process.pid],
        )

    def knative(self):
        """The last hop of Knative's data path. A cluster has an ingress before it, and often the activator."""
        inner, port = free_port(), free_port()
        files = {"app.py": ASGI, "settings.toml": "keep_alive_max_requests = 1_000_000_000"}
        app = self.start(
            [PEERS_PYTHON, "-m", "hypercorn", "-c", "settings.toml", "-b", f"127.0.0.1:{inner}", "app:app"],
            inner,
            files,
        )
        names = {f"SERVING_{name}": "bench" for name in ("NAMESPACE", "CONFIGURATION", "REVISION", "POD")}
        queue = self.start(
            [TOOLS / "queue"],
            port,
            CONTAINER_CONCURRENCY=0,
            QUEUE_SERVING_PORT=port,
            QUEUE_SERVING_TLS_PORT=free_port(),
            USER_PORT=inner,
            REVISION_TIMEOUT_SECONDS=300,
            SERVING_LOGGING_CONFIG="",
            SERVING_LOGGING_LEVEL="info",
            SERVING_POD_IP="127.0.0.1",
            **names,
        )
        return Server(
            "Knative's queue-proxy alone",
            "Python",
            "none here; a pod in a cluster",
            plain(f"127.0.0.1:{port}"),
            [queue.pid, app.pid],
            lambda: [queue.pid],
            plain(f"127.0.0.1:{port}", "/stream"),
        )

    def workerd(self):
        port = free_port()
        process = self.start(
            [TOOLS / "node_modules/workerd/bin/workerd", "serve", "app.capnp"],
            port,
            {"app.capnp": WORKERD % port, "app.js": WORKER},
        )
        return Server(
            "workerd",
            "JavaScript",
            "V8 isolates in one process",
            plain(f"127.0.0.1:{port}"),
            [process.pid],
            stream=plain(f"127.0.0.1:{port}", "/stream"),
        )

    def at(self, name, url):
        address = urllib.parse.urlsplit(url)
        return Server(name, "unknown", "unknown", plain(address.netloc, address.path or "/"), [])


def gateway(cluster, request, label="Hearth", language="", stream=None):
    """The first gateway of a cluster, as the server of these requests."""
    platform = [node["pid"] for node in (cluster.nodes("gateway")[0], *cluster.nodes("worker"))]
    isolation = "namespaces, cgroups and seccomp for each concurrent invocation"
    return Server(label, language, isolation, request, [cluster.process.pid], lambda: platform, stream)


def function(cluster, label, name, language="Rust", memory_mib=ONE_CPU_MIB, client=None):
    """Deploys a function on a cluster. The function in Node.js is the one that streams."""
    scripts = {"Python": (HANDLER, "python3.11"), "Node.js": (STREAMER, "nodejs22.x")}
    code = scripts.get(language) or ({"bootstrap": BOOTSTRAP.read_bytes()}, "provided.al2023")
    create(client or cluster.client(), name, *code, MemorySize=memory_mib, Timeout=30)
    call = (cluster.info["endpoint"], name, root_keys(cluster))
    stream = invocation(*call, "/2021-11-15/functions/{}/response-streaming-invocations")
    return gateway(cluster, invocation(*call), label, language, stream)


def workers_for(function_count):
    """The workers that keep so many functions warm. A worker has about one sandbox for 25 open files, and busy functions
    need several sandboxes."""
    return math.ceil(function_count * 1.2 * 25 / resource.getrlimit(resource.RLIMIT_NOFILE)[1])


def functions(cluster, label, count):
    """Deploys so many copies of the Rust function."""
    client, code = cluster.client(), {"ZipFile": zipped({"bootstrap": BOOTSTRAP.read_bytes()})}

    def deploy(name):
        members = {"Runtime": "provided.al2023", "Handler": "app.handler", "MemorySize": 128, "Timeout": 30}
        client.create_function(FunctionName=name, Role=ROLE, Code=code, **members)
        active(client, name)
        return gateway(cluster, invocation(cluster.info["endpoint"], name, root_keys(cluster)), label, "Rust")

    with ThreadPoolExecutor(8) as pool:
        return list(pool.map(deploy, (f"many-{number}" for number in range(count))))
