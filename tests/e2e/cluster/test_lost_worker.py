"""Logs, metrics and the bill outlive the worker that counted them (docs/operate/records.md)."""

import concurrent.futures
import datetime
import os
import shutil
import signal
import time
import zlib

import pytest

from support.accounts import create_account
from support.at_rest import holders
from support.harness import Cluster, alive, create, hearth, invoke, log_messages, run_hearth, until, until_equal
from support.metrics import metric as node_metric
from support.principals import error_of
from support.stand_in import ACCOUNT, StandIn

APP = "import time\ndef handler(event, context):\n    print('line', event)\n    time.sleep(0.02)\n"
# The default of `loss_window`.
WINDOW_S = 10
# With this window, only a drain or an exit uploads anything during a test.
NO_PERIODIC_UPLOADS = '[worker]\nloss_window = "1h"\n'
FAST = '[worker]\nloss_window = "1s"\n[controller.segments]\nsweep_every = "1s"\n'


@pytest.fixture
def start(tmp_path):
    started = []

    def start(options="", workers=1):
        # With one node of each role, they would share a process.
        shape = {"gateways": 2, "workers": workers}
        started.append(Cluster(tmp_path / "c", options=options, **shape).start())
        return started[0]

    yield start
    for cluster in started:
        cluster.stop()


class Disk:
    """The records on the disk of a worker."""

    def __init__(self, cluster, id):
        self.cluster, self.id = cluster, id
        self.dir = cluster.data / f"worker-{id}"
        self.aside = cluster.data_dir / f"aside-{id}"

    def node(self):
        return next(node for node in self.cluster.nodes("worker") if node["id"] == self.id)

    def remove(self):
        """A directory in the place of a database keeps the worker from starting again."""
        self.aside.mkdir()
        for pattern in ("logs", "*.sqlite*", "uploaded.json"):
            for path in self.dir.glob(pattern):
                path.rename(self.aside / path.name)
        (self.dir / "metrics.sqlite").mkdir()

    def lose(self):
        self.lost = self.node()
        os.kill(self.lost["pid"], signal.SIGSTOP)
        self.remove()
        self.cluster.kill(self.lost)

    def come_back(self, is_empty=False):
        self.cluster.process.send_signal(signal.SIGSTOP)
        (self.dir / "metrics.sqlite").rmdir()
        for path in [] if is_empty else [*self.aside.glob("*.sqlite*"), self.aside / "logs"]:
            path.rename(self.dir / path.name)
        self.cluster.process.send_signal(signal.SIGCONT)
        shutil.rmtree(self.aside)
        self.cluster.wait_restarted(self.lost)


def disks(cluster):
    return [Disk(cluster, node["id"]) for node in cluster.nodes("worker")]


def run(cluster, numbers):
    client = cluster.client()
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: invoke(client, "f", number), numbers))


def messages(cluster, group, **members):
    return log_messages(cluster.client(service="logs"), group, **members)


def metric(cluster, namespace, name, **dimensions):
    now, hour = datetime.datetime.now(datetime.UTC), datetime.timedelta(hours=1)
    dimensions = [{"Name": key, "Value": value} for key, value in dimensions.items()]
    wanted = {"Namespace": namespace, "MetricName": name, "Dimensions": dimensions}
    query = {"Id": "m", "MetricStat": {"Metric": wanted, "Period": 60, "Stat": "Sum"}}
    cloudwatch = cluster.client(service="cloudwatch")
    response = cloudwatch.get_metric_data(MetricDataQueries=[query], StartTime=now - hour, EndTime=now + hour)
    return sum(response["MetricDataResults"][0]["Values"])


def billed(cluster):
    today, day = datetime.datetime.now(datetime.UTC).date(), datetime.timedelta(days=1)
    response = cluster.client(service="ce").get_cost_and_usage(
        TimePeriod={"Start": str(today - day), "End": str(today + day)},
        Granularity="DAILY",
        Metrics=["UsageQuantity"],
        Filter={"Dimensions": {"Key": "USAGE_TYPE", "Values": ["Request"]}},
    )
    return sum(float(one["Total"]["UsageQuantity"]["Amount"]) for one in response["ResultsByTime"])


def agree(cluster, count):
    def read():
        lines = messages(cluster, "/aws/lambda/f", filterPattern="line", PaginationConfig={"PageSize": 70})
        numbers = sorted(int(line.split()[1]) for line in lines)
        return numbers, metric(cluster, "AWS/Lambda", "Invocations", FunctionName="f"), billed(cluster)

    expected = list(range(count)), count, count
    until_equal(read, expected, f"{count} invocations in logs, metrics and the bill", every=0.5)


def put(cluster, group, texts, age_s=0, retention=None):
    logs = cluster.client(service="logs")
    logs.create_log_group(logGroupName=group)
    if retention:
        logs.put_retention_policy(logGroupName=group, retentionInDays=retention)
    logs.create_log_stream(logGroupName=group, logStreamName="s")
    events = [{"timestamp": int((time.time() - age_s) * 1000), "message": text} for text in texts]
    logs.put_log_events(logGroupName=group, logStreamName="s", logEvents=events)


def test_a_worker_is_lost_returns_and_loses_its_disk(start):
    cluster = start(workers=2)
    create(cluster.client(), "f", {"app.py": APP})
    run(cluster, range(200))
    logs, group = cluster.client(service="logs"), "/aws/lambda/f"
    agree(cluster, 200)

    def streams():
        return [stream["logStreamName"] for stream in logs.describe_log_streams(logGroupName=group)["logStreams"]]

    def events(stream):
        return [
            logs.get_log_events(logGroupName=group, logStreamName=stream, startFromHead=forward, limit=7)["events"]
            for forward in (True, False)
        ]

    before = {stream: events(stream) for stream in streams()}
    disk = until(lambda: next(one for one in disks(cluster) if holders("line 199", one.dir / "logs")), "a log on disk")
    time.sleep(WINDOW_S)
    disk.lose()
    agree(cluster, 200)
    assert {stream: events(stream) for stream in streams()} == before
    listed = cluster.client(service="cloudwatch").list_metrics(Namespace="AWS/Lambda", MetricName="Invocations")
    assert len(listed["Metrics"]) == 3
    now = int(time.time())
    query = logs.start_query(
        logGroupName=group, startTime=now - 3600, endTime=now + 60, queryString='filter @type="REPORT" | stats count(*)'
    )
    [[cell]] = until(lambda: logs.get_query_results(queryId=query["queryId"])["results"], "the query's result")
    assert cell["value"] == "200"

    # It has no record of its uploads, so it uploads its logs a second time.
    disk.come_back()
    run(cluster, range(200, 220))
    agree(cluster, 220)
    hearth(cluster, "drain", disk.id, "--wait")
    disk.lose()
    disk.come_back(is_empty=True)
    agree(cluster, 220)


def test_a_drain_loses_nothing(start):
    cluster = start(NO_PERIODIC_UPLOADS)
    [disk] = disks(cluster)
    create(cluster.client(), "f", {"app.py": APP})
    run(cluster, range(10))
    hearth(cluster, "drain", disk.id, "--wait")
    put(cluster, "late", ["after the drain"])
    data = [{"MetricName": "m", "Value": 3}]
    cluster.client(service="cloudwatch").put_metric_data(Namespace="late", MetricData=data)
    disk.lose()
    agree(cluster, 10)
    assert (messages(cluster, "late"), metric(cluster, "late", "m")) == (["after the drain"], 3)


def test_a_worker_that_exits_uploads_the_rest(start):
    cluster = start(NO_PERIODIC_UPLOADS)
    [disk] = disks(cluster)
    create(cluster.client(), "f", {"app.py": APP})
    run(cluster, range(10))
    node = disk.node()
    # The next start would upload the rest too. The stopped supervisor cannot start it.
    cluster.process.send_signal(signal.SIGSTOP)
    try:
        os.kill(node["pid"], signal.SIGTERM)
        until(lambda: not alive(node["pid"]), "the worker's exit")
        disk.remove()
    finally:
        cluster.process.send_signal(signal.SIGCONT)
    agree(cluster, 10)


@pytest.mark.slow
def test_a_worker_uploads_again_what_restored_controllers_lack(start, tmp_path):
    cluster = start(FAST)
    create(cluster.client(), "f", {"app.py": APP})
    run(cluster, range(5))
    hearth(cluster, "backup", tmp_path / "backup")
    run(cluster, range(5, 20))
    cluster.stop()
    run_hearth("restore", tmp_path / "backup", "--same-cluster", "--data-dir", tmp_path / "r")
    shutil.rmtree(cluster.data_dir / "data/controller-1")
    (tmp_path / "r/controller-1").rename(cluster.data_dir / "data/controller-1")
    [disk] = disks(cluster.start())
    hearth(cluster, "drain", disk.id, "--wait")
    disk.lose()
    agree(cluster, 20)


@pytest.mark.slow
def test_lost_segments_stop_neither_the_bill_nor_a_backup(start, tmp_path):
    cluster = start(NO_PERIODIC_UPLOADS)
    create(cluster.client(), "f", {"app.py": APP})
    run(cluster, range(5))
    [disk] = disks(cluster)
    hearth(cluster, "drain", disk.id, "--wait")
    disk.lose()
    for path in (cluster.data).glob("controller-1/blobs/??/*"):
        if path.read_bytes().startswith(b"HSEG"):
            path.write_bytes(b"damaged")
    assert billed(cluster) == 0
    assert "missing or damaged in the cluster" in hearth(cluster, "backup", tmp_path / "backup").stdout


def test_events_with_a_retention_policy_are_not_deleted_for_space(start):
    cluster = start(FAST + 'account_size = "100KiB"\n')
    [disk], large = disks(cluster), [os.urandom(50_000).hex() for _ in range(3)]
    log = cluster.data_dir / "data/logs/controller-1.log"
    put(cluster, "kept", ["for ten years"], retention=3653)
    put(cluster, "flood", large)
    until(lambda: "deleted for lack of space" in log.read_text(), "an eviction")
    put(cluster, "large", large, retention=3653)
    until(lambda: "use up the space" in log.read_text(), "nothing is left to evict")
    put(cluster, "late", ["rejected"])
    until(lambda: node_metric(disk.node(), "hearth_worker_upload_failing"), "a rejected upload")
    disk.lose()
    found = until(lambda: [messages(cluster, group) for group in ("kept", "flood", "large", "late")], "events")
    assert found == [["for ten years"], [], large, []]


@pytest.mark.slow
def test_a_flood_of_audit_events_costs_another_account_none(start):
    cluster = start(FAST + 'account_size = "100KiB"\n')
    [disk], log = disks(cluster), cluster.data_dir / "data/logs/controller-1.log"
    quiet, noisy = (create_account(cluster, name).root for name in ("quiet", "noisy"))
    quiet.sqs.create_queue(QueueName="before-the-flood")

    def is_evicting():
        for _ in range(10):
            error_of(noisy.ssm.get_parameter, Name=os.urandom(400).hex())
        return "the largest audit log loses" in log.read_text()

    until(is_evicting, "an eviction", timeout=180, every=1)
    quiet.sqs.create_queue(QueueName="after-the-flood")
    until(lambda: any(b"after-the-flood" in body for body in segments(cluster)), "an upload", timeout=180)
    disk.lose()
    named = [{"AttributeKey": "EventName", "AttributeValue": "CreateQueue"}]
    until(lambda: len(quiet.cloudtrail.lookup_events(LookupAttributes=named)["Events"]) == 2, "both events")


def segments(cluster):
    """The uncompressed bodies of the segments in the blob store."""
    bodies = []
    for path in (cluster.data).glob("controller-1/blobs/??/*"):
        content = path.read_bytes()
        if content.startswith(b"HSEG"):
            bodies.append(zlib.decompress(content[12 + int.from_bytes(content[8:12]) :]))
    return bodies


@pytest.mark.slow
def test_segments_are_merged_and_purged_and_an_idle_cluster_writes_none(start):
    cluster = start(FAST + '[controller.blobs]\ngrace = "5s"\ncollect_every = "1s"\n')
    logs = cluster.client(service="logs")

    def is_stored(text):
        return any(text.encode() in body for body in segments(cluster))

    put(cluster, "deleted", ["text of a deleted group"])
    put(cluster, "expired", ["text that expires"], age_s=3 * 86_400)
    for number in range(20):
        put(cluster, f"kept-{number}", [f"kept text {number};"])
        until(lambda number=number: is_stored(f"kept text {number};"), "an upload")
    assert is_stored("text of a deleted group") and is_stored("text that expires")
    until(lambda: len([body for body in segments(cluster) if b"kept text" in body]) < 9, "a merge")
    logs.delete_log_group(logGroupName="deleted")
    logs.put_retention_policy(logGroupName="expired", retentionInDays=1)
    assert not logs.describe_log_groups(logGroupNamePrefix="deleted")["logGroups"]
    assert messages(cluster, "expired") == []
    until(lambda: not is_stored("text of a deleted group") and not is_stored("text that expires"), "the purge")

    def is_idle():
        before = set(segments(cluster))
        time.sleep(3)
        return set(segments(cluster)) <= before

    until(is_idle, "no new segments")
    disks(cluster)[0].lose()
    for number in range(20):
        assert until(lambda number=number: messages(cluster, f"kept-{number}"), "events") == [f"kept text {number};"]


@pytest.mark.slow
def test_an_unreachable_object_store_stops_no_invocation(start, tmp_path):
    services = StandIn(tmp_path)
    try:
        s3 = services.client("s3")
        s3.create_bucket(Bucket="blobs")
        (tmp_path / "secret").write_text("secret")
        cluster = start(
            f'{FAST}[controller.blobs]\nstore = "s3"\n[controller.blobs.s3]\nendpoint = "{services.url}"\n'
            f'region = "us-east-1"\nbucket = "blobs"\naccess_key_id = "{ACCOUNT}"\n'
            f'secret_access_key_file = "{tmp_path / "secret"}"\nallow_http = true\n'
        )
        create(cluster.client(), "f", {"app.py": APP})
        run(cluster, range(10))
        until(lambda: s3.list_objects_v2(Bucket="blobs")["KeyCount"] > 3, "segments in the bucket")
        services.process.send_signal(signal.SIGSTOP)
        run(cluster, range(10, 30))
        services.process.send_signal(signal.SIGCONT)
        [disk] = disks(cluster)
        hearth(cluster, "drain", disk.id, "--wait")
        disk.lose()
        agree(cluster, 30)
        services.process.send_signal(signal.SIGSTOP)
        queries = (
            lambda: messages(cluster, "/aws/lambda/f"),
            lambda: metric(cluster, "AWS/Lambda", "Invocations", FunctionName="f"),
            lambda: billed(cluster),
        )
        with concurrent.futures.ThreadPoolExecutor() as pool:
            errors = [pool.submit(query) for query in queries]
        services.process.send_signal(signal.SIGCONT)
        assert ["blob store cannot be read" in str(error.exception()) for error in errors] == [True] * 3
        agree(cluster, 30)
    finally:
        services.stop()
