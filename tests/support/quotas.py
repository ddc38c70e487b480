"""Clusters with their own options, and load whose concurrency can be measured."""

import threading
import time

import botocore.exceptions

from support.harness import Cluster, Threads, invoke

TIMED = """
import time, uuid
SANDBOX = uuid.uuid4().hex
def handler(event, context):
    begin = time.clock_gettime(time.CLOCK_MONOTONIC)
    time.sleep(event["sleep"])
    return [begin, time.clock_gettime(time.CLOCK_MONOTONIC), SANDBOX]
"""


def now():
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def start(path, options, extra=(), **shape):
    path.mkdir(parents=True, exist_ok=True)
    file = path / "options.toml"
    file.write_text(options)
    return Cluster(path / "c", extra=["--options", str(file), *extra], **shape).start()


class Load(Threads):
    """So many clients that invoke one function without pause, until stopped; a throttled one waits for 20 ms."""

    def __init__(self, cluster, name, clients, sleep=0.2):
        super().__init__()
        self.cluster, self.name, self.sleep = cluster, name, sleep
        self.spans, self.throttles, self.errors = [], [], []
        self.threads = [threading.Thread(target=self.run, args=(n,), daemon=True) for n in range(clients)]

    def run(self, n):
        endpoints = self.cluster.info["endpoints"]
        client = self.cluster.client(endpoints[n % len(endpoints)])
        while not self.stopping.is_set():
            try:
                begin, end, _ = invoke(client, self.name, {"sleep": self.sleep})[1]
                with self.lock:
                    self.spans.append((begin, end))
            except botocore.exceptions.ClientError as error:
                found = self.throttles if error.response["Error"]["Code"] == "TooManyRequestsException" else self.errors
                with self.lock:
                    found.append((now(), error.response.get("Reason", str(error))))
                self.stopping.wait(0.02)
            except Exception as error:  # a lost worker: told by the test where it must not be
                with self.lock:
                    self.errors.append((now(), repr(error)))

    def all_spans(self):
        with self.lock:
            return list(self.spans)
