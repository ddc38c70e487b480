"""A deep queue: `depth.py [MESSAGES]` fills one queue with messages of 1 kB, and then grows the cluster from one controller
to three while it serves. Three controllers on one machine would need twice as long for the filling.

It prints the time that each new controller needs to catch up, the rates on that queue and on an empty one in a second cluster
of the same shape (in turns), the controllers' memory, and the time of a restart."""

import concurrent.futures
import contextlib
import http.client
import json
import pathlib
import re
import statistics
import subprocess
import sys
import threading
import time
import urllib.parse

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

import report
from support.harness import HEARTH, running, until
from support.members import Joining
from support.metrics import metric

BATCH = 10
CONNECTIONS = 32
# The most messages of one measurement of rates.
SAMPLE = 10_000
ROUNDS = 5
# With one node of each role, they would share a process.
SHAPE = (1, 1, 2)


class Queue:
    """One queue. boto3 would be slower than the cluster, so requests are built here."""

    def __init__(self, cluster, name):
        self.info, self.local = cluster.info, threading.local()
        self.url = cluster.client(service="sqs", retries=5).create_queue(QueueName=name)["QueueUrl"]

    def sign(self, operation, **members):
        headers = {"X-Amz-Target": f"AmazonSQS.{operation}", "Content-Type": "application/x-amz-json-1.0"}
        body = json.dumps({"QueueUrl": self.url, **members}).encode()
        request = AWSRequest("POST", self.info["endpoint"] + "/", headers, body)
        keys = Credentials(self.info["access_key_id"], self.info["secret_access_key"])
        SigV4Auth(keys, "sqs", self.info["region"]).add_auth(request)
        return request

    def call(self, request):
        if not hasattr(self.local, "connection"):
            host = urllib.parse.urlsplit(self.info["endpoint"]).netloc
            self.local.connection = http.client.HTTPConnection(host, timeout=60)
        self.local.connection.request("POST", "/", request.data, dict(request.headers))
        response = self.local.connection.getresponse()
        result = json.loads(response.read())
        assert response.status == 200 and not result.get("Failed"), result
        return result

    def rate(self, work, count):
        """Calls `work` for each batch of `count` messages. Returns the messages a second that it reports."""
        begun = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(CONNECTIONS) as pool:
            done = sum(pool.map(work, range(count // BATCH)))
        return done / (time.monotonic() - begun)

    def send(self, count):
        entries = [{"Id": str(n), "MessageBody": "x" * 1_000} for n in range(BATCH)]
        request = self.sign("SendMessageBatch", Entries=entries)
        return self.rate(lambda _: len(self.call(request)["Successful"]), count)

    def receive(self, count):
        request = self.sign("ReceiveMessage", MaxNumberOfMessages=BATCH)

        def work(_):
            messages = self.call(request).get("Messages", [])
            entries = [{"Id": str(n), "ReceiptHandle": one["ReceiptHandle"]} for n, one in enumerate(messages)]
            if entries:
                self.call(self.sign("DeleteMessageBatch", Entries=entries))
            return len(entries)

        return self.rate(work, count)


def peak_mb(pids):
    texts = [pathlib.Path(f"/proc/{pid}/status").read_text() for pid in pids]
    return max(int(re.search(r"VmHWM:\s*(\d+)", text)[1]) for text in texts) * 1_024 / 1e6


def controller_pids(cluster):
    return [node["pid"] for node in cluster.nodes("controller")]


def restart_seconds(cluster):
    """The time from SIGKILL until the controller is ready and shows all messages."""
    node, begun = cluster.nodes("controller")[0], time.monotonic()
    queued = max(metric(one, "hearth_events_queued") for one in cluster.nodes("controller"))
    cluster.kill(node)
    cluster.wait_restarted(node)
    until(
        lambda: metric(cluster.nodes("controller")[0], "hearth_events_queued") >= queued * 0.99, "it has the messages"
    )
    return time.monotonic() - begun


def compare_rates(deep, sample):
    """Returns the table's rows for the median rates of an empty queue and of `deep`."""
    with running(*SHAPE) as other, new_controller(other, 2), new_controller(other, 3):
        queues = Queue(other, "empty"), deep
        rounds = [[(queue.send(sample), queue.receive(sample)) for queue in queues] for _ in range(ROUNDS)]
    rows = []
    for kind, name in enumerate(("sent", "received and deleted")):
        empty, full = (statistics.median(one[queue][kind] for one in rounds) for queue in (0, 1))
        rows.append([f"{name} a second: empty, deep, ratio", f"{empty:,.0f}, {full:,.0f}, {full / empty:.2f}", "0.8"])
    return rows


@contextlib.contextmanager
def new_controller(cluster, id):
    """Adds a controller while another queue is in use, which must not fail. Yields its pid and the table's row."""
    data, queue, slowest = cluster.data, Queue(cluster, "in-use"), 0
    new = Joining(cluster.data_dir, id, json.loads((data / "cluster.json").read_text())["cluster_id"], data)
    try:
        begun = time.monotonic()
        command = [HEARTH, "controllers", "add", str(id), new.addr, "--data-dir", data]
        adding = subprocess.Popen(command, stdout=sys.stderr)
        while adding.poll() is None:
            sent = time.monotonic()
            queue.send(BATCH)
            queue.receive(BATCH)
            slowest = max(slowest, time.monotonic() - sent)
            time.sleep(0.1)
        assert adding.returncode == 0, "the controller was not added"
        seconds = time.monotonic() - begun
        queued = metric(cluster.nodes("controller")[0], "hearth_events_queued") - BATCH
        node = {"admin_addr": new.admin, "role": "controller", "id": id}
        until(lambda: metric(node, "hearth_events_queued") >= queued, "the new controller has the messages")
        name = f"controller {id} votes after, s; the slowest send, receive and delete meanwhile, s"
        yield new.process.pid, [name, f"{seconds:.0f}; {slowest:.2f}", "no error"]
    finally:
        new.stop()


def measure(cluster, queue, sample):
    """Yields the table's rows for a queue that is filled."""
    with contextlib.ExitStack() as stack:
        added = []
        for id in (2, 3):
            pid, row = stack.enter_context(new_controller(cluster, id))
            added.append(pid)
            yield row
        yield from compare_rates(queue, sample)
        peaks = [f"{peak_mb([pid]):.0f}" for pid in controller_pids(cluster) + added]
        yield ["peak memory of each controller, MB", ", ".join(peaks), "512"]
        yield ["restart of a controller, s", f"{restart_seconds(cluster):.1f}", "15"]
        yield ["its peak memory in the restart, MB", f"{peak_mb(controller_pids(cluster)):.0f}", "512"]


def main(depth):
    step, rows = depth // 100, []
    with running(*SHAPE) as cluster:
        queue = Queue(cluster, "deep")
        for sent in range(0, depth, step):
            rate, peak = queue.send(step), peak_mb(controller_pids(cluster))
            print(f"{sent + step:,} messages, {rate:,.0f} a second, {peak:.0f} MB", file=sys.stderr)
        try:
            rows.extend(measure(cluster, queue, min(SAMPLE, step)))
        finally:
            print(report.table([f"{depth:,} messages", "measured", "required"], rows))


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 5_000_000)
