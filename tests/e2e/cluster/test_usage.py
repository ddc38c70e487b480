"""The bill is the sum of the REPORT lines to the millisecond, also after a worker was killed."""

import csv
import datetime
import io
import re
import subprocess
import threading

import botocore.exceptions
import pytest

from support.harness import HEARTH, Cluster, Threads, create, invoke, log_messages, run_hearth, until

pytestmark = pytest.mark.usefixtures("same_month")

APP = "import time\ndef handler(event, context):\n    time.sleep(event['ms'] / 1000)\n"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("usage"), controllers=1, workers=2, gateways=1) as cluster:
        yield cluster


def reported(cluster, name):
    """The number of REPORT lines, and their billed time multiplied by the memory, in MB-milliseconds."""
    lines = log_messages(cluster.client(service="logs"), f"/aws/lambda/{name}", filterPattern='"REPORT RequestId"')
    found = [re.search(r"Billed Duration: (\d+) ms\tMemory Size: (\d+) MB", line) for line in lines]
    return len(lines), sum(int(one[1]) * int(one[2]) for one in found)


def billed(cluster, name):
    """The same numbers of Cost Explorer."""
    start = datetime.datetime.now(datetime.UTC).date().replace(day=1)
    end = (start + datetime.timedelta(days=32)).replace(day=1)
    response = cluster.client(service="ce").get_cost_and_usage(
        TimePeriod={"Start": str(start), "End": str(end)},
        Granularity="MONTHLY",
        Metrics=["UsageQuantity"],
        Filter={"Tags": {"Key": "name", "Values": [name]}},
        GroupBy=[{"Type": "DIMENSION", "Key": "USAGE_TYPE"}],
    )
    groups = response["ResultsByTime"][0]["Groups"]
    amounts = {group["Keys"][0]: float(group["Metrics"]["UsageQuantity"]["Amount"]) for group in groups}
    return round(amounts["Request"]), round(amounts["Lambda-GB-Second"] * 1_024_000)


def test_the_bill_is_the_sum_of_the_report_lines(cluster, name):
    client = cluster.client()
    create(client, name, {"app.py": APP}, Architectures=["x86_64"], MemorySize=192, Tags={"name": name})

    def settled(count):
        until(lambda: reported(cluster, name)[0] == count, f"{count} REPORT lines")
        assert until(lambda: billed(cluster, name), "the bill") == reported(cluster, name)

    for ms in (1, 5, 20):
        invoke(client, name, {"ms": ms})
    settled(3)
    for worker in cluster.nodes("worker"):
        cluster.kill(worker)
        cluster.wait_restarted(worker)
    until(lambda: invoke(client, name, {"ms": 3}), "an invocation after the kills")
    settled(4)

    shown = run_hearth("usage", "--function", name, "--csv", check=False, env=cluster.env())
    assert shown.returncode == 0, shown.stderr
    rows = {row["SkuId"]: row for row in csv.DictReader(io.StringIO(shown.stdout))}
    assert round(float(rows["AWS Lambda/Lambda-GB-Second"]["ConsumedQuantity"]) * 1_024_000) == billed(cluster, name)[1]
    assert rows["AWS Lambda/Request"]["Tags"] == f'{{"name":"{name}"}}'


def test_the_table_groups_and_sorts_by_the_cost_before_the_free_tier(cluster, name):
    def table(*options):
        command = [HEARTH, "usage", *options]
        shown = subprocess.run(command, env=cluster.env(), capture_output=True, text=True, timeout=30, check=True)
        return [line.split() for line in shown.stdout.splitlines() if f":function:{name}-" in line]

    client, small, large = cluster.client(), f"{name}-a", f"{name}-b"
    for function, memory, ms in ((small, 128, 1), (large, 512, 1500)):
        create(client, function, {"app.py": APP}, Architectures=["x86_64"], MemorySize=memory)
        invoke(client, function, {"ms": ms})
    until(lambda: [row[3] for row in table() if row[2] == "Request"] == ["1.000"] * 2, "both requests", every=0.2)

    first, second = table("--group-by", "resource")
    assert (first[0], second[0]) == (f"lambda:function:{large}", f"lambda:function:{small}")
    assert float(first[1]) > float(first[2]) == 0, "the free tier pays for it"
    assert table("--group-by", "resource", "--sort", "name") == [second, first]


def test_a_line_on_disk_has_its_usage_when_a_worker_dies_under_load(cluster, name):
    create(cluster.client(), name, {"app.py": APP}, Architectures=["x86_64"], Tags={"name": name})
    load = Threads()

    def run():
        client = cluster.client()
        while not load.stopping.is_set():
            try:
                invoke(client, name, {"ms": 1})
            except botocore.exceptions.ClientError, botocore.exceptions.HTTPClientError:
                pass  # the worker was killed

    load.threads = [threading.Thread(target=run) for _ in range(4)]
    with load:
        until(lambda: reported(cluster, name)[0] > 50, "load")
        for worker in cluster.nodes("worker"):
            cluster.kill(worker)
            cluster.wait_restarted(worker)

    def agree():
        lines, usage = reported(cluster, name), billed(cluster, name)
        # A crash may cost a line that was not written yet. Its usage may be there.
        return usage[0] >= lines[0] > 50 and usage[1] >= lines[1] and usage[0] - lines[0] < 200

    # Responses lack a restarted worker until the gateway is connected to it again.
    until(agree, "the bill has the lines of both workers")
