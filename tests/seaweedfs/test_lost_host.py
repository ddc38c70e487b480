"""Hearth and SeaweedFS share three hosts, and each gateway uses the S3 server of its own host. One host loses power."""

import hashlib
import itertools
import json
import threading
import time
import urllib.request

import pytest
from botocore.exceptions import BotoCoreError, ClientError

import nodes
from net import sh
from seaweed import ADDRESSES, ENDPOINT, s3_client
from support.harness import Threads, until

BUCKET = "survivors"


class Placement:
    """The network of the chaos cluster. Nodes with the same number, such as c1 and g1, share a host."""

    def __init__(self, net, order):
        self.net, self.tag, self.order = net, net.tag, order

    def host(self, node):
        return self.order[int(node[1]) - 1]

    def add(self, node, address):
        sh("ip", "-n", f"{self.tag}-{self.host(node)}", "addr", "add", f"{address}/24", "dev", "eth0")

    def enter(self, node):
        return self.net.enter(self.host(node))


class Cluster(nodes.Cluster):
    def toml(self, node):
        return super().toml(node) + (f"[endpoints.s3]\n{ENDPOINT}" if node.role == "gateway" else "")


def content(key):
    """Every tenth object has more than one of SeaweedFS's chunks."""
    return hashlib.shake_128(key.encode()).digest(9 << 20 if key.endswith("10") else 20_000)


class Writers(Threads):
    """One client for each gateway. `acknowledged` has the time at which the write of each key began."""

    def __init__(self, clients):
        super().__init__()
        self.acknowledged = {}
        self.threads = [threading.Thread(target=self.write, args=pair) for pair in enumerate(clients)]

    def write(self, number, s3):
        for count in itertools.count():
            if self.stopping.wait(0.05):
                return
            key, began = f"{number}/{count}", time.monotonic()
            try:
                s3.put_object(Bucket=BUCKET, Key=key, Body=content(key))
            except BotoCoreError, ClientError:
                continue
            with self.lock:
                self.acknowledged[key] = began

    def since(self, moment):
        with self.lock:
            return sorted(began for began in self.acknowledged.values() if began > moment)


@pytest.fixture
def cluster(hosts, tmp_path):
    """The host of the nodes c1, w1 and g1 also has SeaweedFS's leading master."""
    with hosts.inside("hub"):
        with urllib.request.urlopen(f"http://{ADDRESSES['A']}:9333/cluster/status") as response:
            leader = json.load(response)["Leader"].split(":")[0]
        order = sorted(ADDRESSES, key=lambda host: ADDRESSES[host] != leader)
        cluster = Cluster(Placement(hosts.net, order), tmp_path)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.stop()


def test_acknowledged_objects_and_settings_survive_and_writes_continue(hosts, cluster):
    lost, kept = (
        s3_client(f"http://{address}", nodes.ACCESS_KEY, nodes.SECRET_KEY, connect_timeout=2, read_timeout=10)
        for address in cluster.endpoints()
    )
    lost.create_bucket(Bucket=BUCKET)
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    lost.put_bucket_encryption(Bucket=BUCKET, ServerSideEncryptionConfiguration={"Rules": [rule]})
    tags = [{"Key": "team", "Value": "a"}]
    lost.put_bucket_tagging(Bucket=BUCKET, Tagging={"TagSet": tags})

    with Writers([lost, kept]) as writers:
        until(lambda: {"0/40", "1/40"} <= set(writers.acknowledged), "both gateways take writes", 120)
        hosts.power_off(cluster.net.host("g1"))
        for name in ("c1", "w1", "g1"):
            cluster.nodes[name].kill()
        lost_at = time.monotonic()
        until(lambda: len(writers.since(lost_at)) >= 100, "writes continue", 300, 0.5)
    times = [lost_at, *writers.since(lost_at)]
    pauses = [later for earlier, later in itertools.pairwise(times) if later - earlier > 3]
    steady = max(pauses, default=lost_at) - lost_at
    print(f"\n{len(writers.acknowledged)} objects; the last pause of the writes ended {steady:.0f} s after the loss")

    patient = s3_client(kept.meta.endpoint_url, nodes.ACCESS_KEY, nodes.SECRET_KEY)
    for key in writers.acknowledged:
        assert patient.get_object(Bucket=BUCKET, Key=key)["Body"].read() == content(key), key
    pages = patient.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
    assert {found["Key"] for page in pages for found in page["Contents"]} >= set(writers.acknowledged)
    assert patient.get_bucket_tagging(Bucket=BUCKET)["TagSet"] == tags
    patient.create_bucket(Bucket="afterwards")
    patient.put_object(Bucket="afterwards", Key="k", Body=b"new")
    assert patient.get_object(Bucket="afterwards", Key="k")["Body"].read() == b"new"
