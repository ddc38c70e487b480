"""An open loop in which each request has its own time and body. vegeta has only fixed rates, and its signatures would
expire during a long run. One thread writes prepared bytes to sockets, so the cores are left to the cluster."""

import contextlib
import dataclasses
import json
import math
import re
import resource
import select
import socket
import threading
import time

import servers
from support.harness import Threads
from support.metrics import metric

CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)")
# An older idle connection is not reused, because the gateway might be closing it.
REUSE_SECONDS = 5


@dataclasses.dataclass(slots=True)
class Call:
    """One request and its result. Times are in seconds. The latency counts from `due`, also if the sender was late."""

    due: float
    port: int
    wire: bytes
    latency: float = math.inf
    # None without a response.
    status: int | None = None
    is_success: bool = False
    body: bytes = b""


class Target:
    """A function of a cluster."""

    def __init__(self, cluster, name):
        endpoint = cluster.info["endpoint"]
        self.port = int(endpoint.rpartition(":")[2])
        self.request = servers.invocation(endpoint, name, servers.root_keys(cluster))

    def calls(self, times, **event):
        wire = self.request(json.dumps(event).encode()).wire()
        return [Call(due, self.port, wire) for due in times]

    def call(self, **event):
        """Invokes the function once. It must succeed."""
        [call] = send(self.calls([0], **event), 60)
        assert call.is_success, (call.status, call.body)
        return call


class Connections:
    """HTTP/1.1 connections to ports of loopback, by descriptor. There is a new one whenever none is idle."""

    def __init__(self):
        self.epoll, self.began = select.epoll(), time.monotonic()
        self.sockets, self.busy, self.idle = {}, {}, {}

    def now(self):
        return time.monotonic() - self.began

    def write(self, call):
        idle = self.idle.setdefault(call.port, {})
        while idle:
            fd, since = idle.popitem()
            if self.now() - since < REUSE_SECONDS:
                self.busy[fd] = call
                return self.flush(fd)
            self.close(fd)
        connection = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        connection.connect_ex(("127.0.0.1", call.port))
        fd = connection.fileno()
        self.sockets[fd], self.busy[fd] = connection, call
        self.epoll.register(fd, select.EPOLLOUT)

    def flush(self, fd):
        try:
            self.sockets[fd].sendall(self.busy[fd].wire)
        except ConnectionError:
            self.close(fd)

    def poll(self, deadline):
        for fd, events in self.epoll.poll(max(deadline - self.now(), 0), 64):
            if events & select.EPOLLOUT:
                self.epoll.modify(fd, select.EPOLLIN)
                self.flush(fd)
            else:
                self.read(fd)

    def read(self, fd):
        try:
            data = self.sockets[fd].recv(65536)
        except ConnectionError:
            data = b""
        if not data or fd not in self.busy:
            return self.close(fd)
        call = self.busy[fd]
        call.body += data
        head, separator, body = call.body.partition(b"\r\n\r\n")
        head = head.lower()
        if not separator or len(body) < int(CONTENT_LENGTH.search(head)[1]):
            return
        call.latency, call.status, call.body, call.wire = self.now() - call.due, int(head[9:12]), body, b""
        call.is_success = call.status == 200 and b"\r\nx-amz-function-error:" not in head
        del self.busy[fd]
        self.idle[call.port][fd] = self.now()
        if b"\r\nconnection: close" in head:
            self.close(fd)

    def close(self, fd):
        self.sockets.pop(fd).close()
        for table in (self.busy, *self.idle.values()):
            table.pop(fd, None)


def send(calls, timeout):
    """Sends each call when it is due, waits up to `timeout` seconds after the last, and returns them."""
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    connections, sent = Connections(), []
    try:
        for call in calls:
            connections.poll(call.due)
            while connections.now() < call.due:
                connections.poll(call.due)
            connections.write(call)
            sent.append(call)
        deadline = connections.now() + timeout
        while connections.busy and connections.now() < deadline:
            connections.poll(deadline)
    finally:
        for connection in (*connections.sockets.values(), connections.epoll):
            connection.close()
    return sent


def failures(calls):
    """The numbers of rejected calls, and of those with another error or no response."""
    rejected = sum(call.status == 429 for call in calls)
    return rejected, sum(not call.is_success for call in calls) - rejected


def worker_total(cluster, name):
    return round(sum(metric(node, f"hearth_{name}") for node in cluster.nodes("worker")))


class Sampler(Threads):
    """Reads a metric of the workers each second. `values` lacks the seconds in which a worker did not respond."""

    def __init__(self, cluster, name):
        super().__init__()
        self.values = {}
        self.threads = [threading.Thread(target=self.run, args=(cluster, name))]

    def run(self, cluster, name):
        began = time.monotonic()
        while not self.stopping.wait(1 - (time.monotonic() - began) % 1):
            with contextlib.suppress(OSError):
                self.values[round(time.monotonic() - began)] = worker_total(cluster, name)
