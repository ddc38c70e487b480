"""A deep queue: `depth.py [MESSAGES]` fills one queue with messages of 1 kB on three controllers.

It prints the rates on the empty and on the full queue, the controllers' memory, and the time of a restart."""

import concurrent.futures
import http.client
import json
import pathlib
import re
import sys
import threading
import time
import urllib.parse

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

import report
from support.harness import running, until
from support.metrics import metric

BATCH = 10
CONNECTIONS = 32
# The most messages of one measurement of rates.
SAMPLE = 50_000


class Queue:
    """One queue. boto3 would be slower than the cluster, so requests are built here."""

    def __init__(self, cluster):
        self.info, self.local = cluster.info, threading.local()
        self.url = cluster.client(service="sqs", retries=5).create_queue(QueueName="deep")["QueueUrl"]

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


def peak_mb(cluster):
    texts = [pathlib.Path(f"/proc/{node['pid']}/status").read_text() for node in cluster.nodes("controller")]
    return max(int(re.search(r"VmHWM:\s*(\d+)", text)[1]) for text in texts) * 1_024 / 1e6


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


def main(depth):
    sample = min(SAMPLE, depth // 10)
    with running(3, 1, 1) as cluster:
        queue = Queue(cluster)
        empty = queue.send(sample), queue.receive(sample)
        for sent in range(0, depth, sample):
            rate = queue.send(sample)
            print(f"{sent + sample:,} messages, {rate:,.0f} a second, {peak_mb(cluster):.0f} MB", file=sys.stderr)
        deep = queue.send(sample), queue.receive(sample)
        rows = [
            [
                f"{name} a second: empty, deep, ratio",
                f"{before:,.0f}, {after:,.0f}, {after / before:.2f}",
                "0.8 or more",
            ]
            for name, before, after in zip(("sent", "received and deleted"), empty, deep, strict=True)
        ]
        rows.append(["peak memory of a controller, MB", f"{peak_mb(cluster):.0f}", "512 or less"])
        rows.append(["restart of a controller, s", f"{restart_seconds(cluster):.1f}", "15 or less"])
        print(report.table([f"{depth:,} messages", "measured", "required"], rows))


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 5_000_000)
