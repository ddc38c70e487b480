"""The servers that people would use instead of Hearth's queues and buckets. `scripts/bench` installs them."""

import base64
import json
import re
import subprocess

import boto3

import load
import measure
import servers
from support.harness import ROOT, free_port, until

# The peers of S3 check signatures, and ElasticMQ accepts any key.
KEYS = ("benchmark", "benchmark-secret")
COPIES = 3
NATS = """
server_name: n{number}
listen: 127.0.0.1:{port}
jetstream {{ store_dir: data, sync_interval: always }}
cluster {{ name: bench, listen: 127.0.0.1:{route}, routes: [{routes}] }}
"""
ELASTICMQ = """
include classpath("application.conf")
node-address {{ host = "127.0.0.1", port = {port} }}
rest-sqs {{ bind-hostname = "127.0.0.1", bind-port = {port} }}
rest-stats.enabled = false
"""


def tool(package, name):
    return ROOT / "target/tools" / package / "bin" / name


class AwsServer:
    """A server with one of AWS's APIs. `roots` are the processes that, with their descendants, do all the work."""

    def __init__(self, endpoint, keys, roots):
        self.endpoint, self.keys = endpoint, keys
        self.server = servers.Server("", "", "", None, roots)

    def client(self, service):
        key, secret = self.keys
        return boto3.client(
            service, "us-east-1", endpoint_url=self.endpoint, aws_access_key_id=key, aws_secret_access_key=secret
        )

    def json_request(self, service, target, input, version="1.0"):
        headers = {"Content-Type": f"application/x-amz-json-{version}", "X-Amz-Target": target}
        return servers.signed(self.endpoint, self.keys, service, "/", headers, json.dumps(input).encode())


def etcd(started, size):
    """Returns the function that runs a round of puts at the leader, through etcd's JSON API."""
    ports = [(free_port(), free_port()) for _ in range(COPIES)]
    url = "http://127.0.0.1:{}".format
    members = ",".join(f"n{number}={url(peer)}" for number, (_, peer) in enumerate(ports))
    pids = []
    for number, (port, peer) in enumerate(ports):
        command = [tool("etcd", "etcd"), f"--name=n{number}", f"--initial-cluster={members}"]
        command += [f"--{name}-client-urls={url(port)}" for name in ("listen", "advertise")]
        command += [f"--{name}-peer-urls={url(peer)}" for name in ("listen", "initial-advertise")]
        pids.append(started.start([*command, f"--quota-backend-bytes={8 << 30}"]).pid)

    def leader():
        for port, _ in ports:
            status = json.loads(measure.answer(servers.plain(f"127.0.0.1:{port}", "/v3/maintenance/status")(b"{}")))
            if status.get("leader") == status["header"]["member_id"]:
                return f"127.0.0.1:{port}"

    until(leader, "etcd has a leader")
    text = lambda value: base64.b64encode(value.encode()).decode()
    bodies = [json.dumps({"key": text(f"key-{n}"), "value": text("x" * size)}).encode() for n in range(1_000)]
    server = servers.Server("", "", "", None, pids)
    return lambda connections, seconds: load.closed(
        server, list(map(servers.plain(leader(), "/v3/kv/put"), bodies)), connections, seconds
    )


def nats(started, size):
    """Returns the function that runs a round of acknowledged publications to a stream, with NATS's own load tool."""
    ports = [(free_port(), free_port()) for _ in range(COPIES)]
    routes = ", ".join(f"nats://127.0.0.1:{route}" for _, route in ports)
    pids = []
    for number, (port, route) in enumerate(ports):
        files = {"nats.conf": NATS.format(number=number, port=port, route=route, routes=routes)}
        pids.append(started.start([load.TOOLS / "nats-server", "-c", "nats.conf"], port, files).pid)

    def cli(*arguments, port=ports[0][0]):
        command = [load.TOOLS / "nats", "--no-context", f"--server=127.0.0.1:{port}", *arguments]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout

    stream = ["stream", "add", "bench", "--subjects=bench", f"--replicas={COPIES}", "--storage=file", "--defaults"]
    until(lambda: cli(*stream), "NATS has a stream")
    rates = {}

    def run(connections, seconds):
        leader = json.loads(cli("stream", "info", "bench", "--json"))["cluster"]["leader"]
        # The tool sends a number of messages, so the last round's rate decides the length of this one.
        count = int(rates.get(connections, 1_000 * min(connections, 5)) * seconds)
        options = [f"--clients={connections}", f"--msgs={count}", f"--size={size}", "--stream=bench", "--no-progress"]
        before = load.cpu_us(pids)
        output = cli("bench", "js", "pub", "sync", "bench", *options, port=ports[int(leader[1:])][0])
        # The total is the highest of the rates that it prints.
        rates[connections] = max(int(rate.replace(",", "")) for rate in re.findall(r"([\d,]+) msgs/sec", output))
        return {"rate": rates[connections], "cpu": load.cpu_since(before, pids) / count}

    return run


def elasticmq(started):
    port = free_port()
    command = ["java", "-Dconfig.file=server.conf", "-cp", f"{load.TOOLS}/elasticmq/*", "org.elasticmq.server.Main"]
    process = started.start(command, port, {"server.conf": ELASTICMQ.format(port=port)})
    return AwsServer(f"http://127.0.0.1:{port}", KEYS, [process.pid])


def with_bucket(port, process):
    store = AwsServer(f"http://127.0.0.1:{port}", KEYS, [process.pid])
    s3 = store.client("s3")
    until(lambda: s3.create_bucket(Bucket="data"), "the server has a bucket", 120)
    # After its first object, SeaweedFS accepts no other for about 20 seconds.
    put = lambda key: s3.put_object(Bucket="data", Key=key, Body=bytes(1_024))
    until(lambda: all(map(put, "abc")), "the server stores objects", 120)
    return store


def minio(started):
    port = free_port()
    command = [tool("minio-server", "minio"), "server", "--quiet", f"--address=127.0.0.1:{port}", "data"]
    variables = {"MINIO_ROOT_USER": KEYS[0], "MINIO_ROOT_PASSWORD": KEYS[1], "MINIO_BROWSER": "off"}
    return with_bucket(port, started.start(command, port, MINIO_UPDATE="off", **variables))


def seaweedfs(started):
    port = free_port()
    command = [tool("seaweedfs", "weed"), "server", "-dir=.", "-ip=127.0.0.1", "-s3", f"-s3.port={port}"]
    for name in ("master.port", "volume.port", "filer.port"):
        command += [f"-{name}={free_port()}", f"-{name}.grpc={free_port()}"]
    command += [
        f"-s3.port.grpc={free_port()}",
        "-s3.port.iceberg=0",
        "-volume.max=64",
        "-master.volumeSizeLimitMB=1024",
    ]
    return with_bucket(port, started.start(command, port, AWS_ACCESS_KEY_ID=KEYS[0], AWS_SECRET_ACCESS_KEY=KEYS[1]))
