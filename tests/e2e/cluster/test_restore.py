"""A restore restores everything: resources of every kind, messages, timers, and the embedded storage."""

import collections
import concurrent.futures
import dataclasses
import datetime
import json
import os
import pathlib
import shutil
import tarfile
import time

import aws_durable_execution_sdk_python
import pytest

from support.harness import Cluster, create, hearth, invoke, run_hearth, until, until_equal
from support.members import Joining, controllers, roles
from support.metrics import metric
from support.resources import create_table
from support.stack_cases import ACCOUNT, CASES, allow, trust
from support.stacks import BASE, FIRST, Services, Stack, create_shared, observe, template
from support.storage_role import RoleCluster
from support.workflows import Workflows, chain, check_history, task

ROLE = f"arn:aws:iam::{ACCOUNT}:role/all"
# It reports each record or event to a queue. An event waits until the bucket has the object `go`.
REPORTER = """
import base64, boto3, json, time
s3, sqs = boto3.client("s3"), boto3.client("sqs")

def report(queue, text):
    sqs.send_message(QueueUrl=sqs.get_queue_url(QueueName=queue)["QueueUrl"], MessageBody=text)

def handler(event, context):
    print("reporter", json.dumps(event))
    for record in event.get("Records", []):
        if "kinesis" in record:
            report("records", base64.b64decode(record["kinesis"]["data"]).decode())
        else:
            report("items", record["dynamodb"]["Keys"]["id"]["S"])
    if "event" in event:
        report("events", "started")
        while not s3.list_objects_v2(Bucket="data", Prefix="go")["KeyCount"]:
            time.sleep(0.5)
        report("events", event["event"])
"""
SLEEPER = """
import time
from aws_durable_execution_sdk_python import durable_execution
from aws_durable_execution_sdk_python.config import Duration

@durable_execution
def handler(event, context):
    before = context.step(lambda _: time.time(), name="before")
    context.wait(Duration.from_seconds(event["seconds"]), name="sleep")
    return [before, context.step(lambda _: time.time(), name="after")]
"""
SLEEP_SECONDS = 30
LOSS_WINDOW_SECONDS = 10
STACKS = 8
LARGE_OBJECT = b"content" * 500_000


def arn(service, resource):
    return f"arn:aws:{service}:us-east-1:{ACCOUNT}:{resource}"


def url(api, queue):
    return api("sqs").get_queue_url(QueueName=queue)["QueueUrl"]


def receive(api, queue, is_done, timeout=120):
    """Receives and deletes messages until `is_done` accepts their bodies, and returns those.

    A message that is delivered again, because its deletion was late, counts once."""
    bodies, ids, address = [], set(), url(api, queue)

    def poll():
        found = api("sqs").receive_message(QueueUrl=address, MaxNumberOfMessages=10, WaitTimeSeconds=1)
        for message in found.get("Messages", []):
            if message["MessageId"] not in ids:
                ids.add(message["MessageId"])
                bodies.append(message["Body"])
            api("sqs").delete_message(QueueUrl=address, ReceiptHandle=message["ReceiptHandle"])
        return bodies and is_done(bodies)

    until(poll, f"the messages of {queue}", timeout)
    return bodies


def create_role_and_queues(api, *queues):
    services = trust("lambda", "scheduler", "firehose", "events")
    api("iam").create_role(RoleName="all", AssumeRolePolicyDocument=json.dumps(services))
    api("iam").put_role_policy(RoleName="all", PolicyName="all", PolicyDocument=json.dumps(allow("*")))
    policy = json.dumps(allow("sqs:SendMessage", Principal={"Service": "events.amazonaws.com"}))
    for name in queues:
        fifo = {"FifoQueue": "true", "ContentBasedDeduplication": "true"} if name.endswith(".fifo") else {}
        api("sqs").create_queue(QueueName=name, Attributes={"Policy": policy, **fifo})


def create_durable(api, name, code):
    folder = pathlib.Path(aws_durable_execution_sdk_python.__file__).parent
    files = {str(path.relative_to(folder.parent)): path.read_bytes() for path in folder.rglob("*.py")}
    durable = {"ExecutionTimeout": 3600, "RetentionPeriodInDays": 1}
    create(api("lambda"), name, {**files, "app.py": code}, role=ROLE, Timeout=60, DurableConfig=durable)


def start_execution(api, name, payload, event_type):
    """Returns the ARN of a new execution once it is suspended after an event of this type."""
    execution = invoke(api("lambda"), f"{name}:$LATEST", payload, InvocationType="Event")[0]["DurableExecutionArn"]

    def is_suspended():
        events = api("lambda").get_durable_execution_history(DurableExecutionArn=execution)["Events"]
        return {event_type, "InvocationCompleted"} <= {event["EventType"] for event in events}

    until(is_suspended, f"{name} is suspended", every=0.2)
    return execution


def result_of(api, execution):
    def result():
        return api("lambda").get_durable_execution(DurableExecutionArn=execution).get("Result")

    return json.loads(until(result, f"the result of {execution}", 120, every=0.5))


def start_timers(api):
    """Starts a schedule and a rule, and creates the function that sleeps."""
    create_durable(api, "sleeper", SLEEPER)
    api("scheduler").create_schedule(
        Name="minutely",
        ScheduleExpression="rate(1 minute)",
        FlexibleTimeWindow={"Mode": "OFF"},
        Target={"Arn": arn("sqs", "schedule"), "RoleArn": ROLE},
    )
    api("events").put_rule(Name="minutely", ScheduleExpression="rate(1 minute)")
    api("events").put_targets(Rule="minutely", Targets=[{"Id": "1", "Arn": arn("sqs", "rule")}])


def check_timers(api, execution, destroyed):
    before, after = result_of(api, execution)
    assert before < destroyed < after and after - before >= SLEEP_SECONDS, "only the second step ran here"
    for queue in ("schedule", "rule"):
        at = lambda body: datetime.datetime.fromisoformat(json.loads(body)["time"]).timestamp()
        times = [at(body) for body in receive(api, queue, lambda bodies: max(map(at, bodies)) > destroyed)]
        # A tick that was in flight during the backup is repeated.
        times = [one for one in times if one > destroyed]
        assert len(set(times)) == len(times), f"the {queue} fires once for each time"


def start_workflows(api):
    """Returns an execution that has ended, and one that waits for a callback."""
    flows, callback = Workflows(api.cluster), {"QueueUrl": url(api, "tokens"), "MessageBody.$": "$$.Task.Token"}
    machine = flows.create(chain(Ask=task("sqs:sendMessage.waitForTaskToken", callback)))
    ended = flows.start(machine)
    flows.api.send_task_success(taskToken=receive(api, "tokens", len)[0], output='"before"')
    flows.ended(ended)
    waiting = flows.start(machine)
    until(lambda: flows.history(waiting)[-1]["type"] == "TaskSubmitted", "the token is sent")
    return ended, waiting


def check_workflows(api, flows, executions):
    flows.api.send_task_success(taskToken=receive(api, "tokens", len)[0], output='"after"')
    assert [flows.output(one) for one in executions] == ["before", "after"]
    for one in executions:
        check_history(flows.history(one))


def start_streams(api, content=LARGE_OBJECT):
    api("s3").create_bucket(Bucket="data")
    api("s3").put_object(Bucket="data", Key="object", Body=content)
    create(api("lambda"), "reporter", {"app.py": REPORTER}, role=ROLE, Timeout=120)
    table = create_table(api("dynamodb"), "table", stream="KEYS_ONLY")
    api("kinesis").create_stream(StreamName="stream", ShardCount=1)
    for source in (table["TableDescription"]["LatestStreamArn"], arn("kinesis", "stream/stream")):
        api("lambda").create_event_source_mapping(
            FunctionName="reporter", EventSourceArn=source, StartingPosition="TRIM_HORIZON"
        )
    write_and_see(api, "before")
    # A position is stored after its invocation, so the last record may be delivered again after a restore.
    write_and_see(api, "last")


def write_and_see(api, text):
    """Writes to the table and to the stream, and waits for their mappings."""
    api("dynamodb").put_item(TableName="table", Item={"id": {"S": text}})
    api("kinesis").put_record(StreamName="stream", PartitionKey="k", Data=text.encode())
    return [receive(api, queue, lambda bodies: text in bodies) for queue in ("items", "records")]


def check_storage(api, content=LARGE_OBJECT):
    assert api("s3").get_object(Bucket="data", Key="object")["Body"].read() == content
    assert "Item" in api("dynamodb").get_item(TableName="table", Key={"id": {"S": "before"}})


def start_messages(api):
    sqs, events = api("sqs"), api("events")
    events.create_event_bus(Name="shop")
    events.create_archive(ArchiveName="orders", EventSourceArn=arn("events", "event-bus/shop"))
    events.put_events(Entries=[{"EventBusName": "shop", "Source": "shop", "DetailType": "order", "Detail": "{}"}])
    until(lambda: events.describe_archive(ArchiveName="orders")["EventCount"], "the event is archived")
    api("lambda").invoke(FunctionName="reporter", InvocationType="Event", Payload='{"event": "finished"}')
    receive(api, "events", lambda bodies: "started" in bodies)
    for number in range(5):
        sqs.send_message(QueueUrl=url(api, "ordered.fifo"), MessageBody=f"{number}" * 250_000, MessageGroupId="g")
    sqs.send_message(QueueUrl=url(api, "work"), MessageBody="in flight")
    assert sqs.receive_message(QueueUrl=url(api, "work"), VisibilityTimeout=45, WaitTimeSeconds=10)["Messages"]
    sqs.send_message(QueueUrl=url(api, "work"), MessageBody="delayed", DelaySeconds=45)
    destination = {"BucketARN": "arn:aws:s3:::data", "RoleARN": ROLE, "Prefix": "firehose/"}
    api("firehose").create_delivery_stream(
        DeliveryStreamName="buffer",
        ExtendedS3DestinationConfiguration={**destination, "BufferingHints": {"IntervalInSeconds": 45, "SizeInMBs": 5}},
    )
    api("firehose").put_record(DeliveryStreamName="buffer", Record={"Data": b"buffered"})


def check_messages(api):
    s3, events = api("s3"), api("events")
    api("sqs").send_message(QueueUrl=url(api, "ordered.fifo"), MessageBody="5", MessageGroupId="g")
    ordered = receive(api, "ordered.fifo", lambda bodies: len(bodies) == 6)
    assert ordered == [f"{number}" * 250_000 for number in range(5)] + ["5"]
    assert sorted(receive(api, "work", lambda bodies: len(bodies) == 2)) == ["delayed", "in flight"]
    receive(api, "events", lambda bodies: "finished" in bodies, 240)
    events.put_rule(Name="all", EventBusName="shop", EventPattern='{"source": ["shop"]}')
    events.put_targets(Rule="all", EventBusName="shop", Targets=[{"Id": "1", "Arn": arn("sqs", "replayed")}])
    events.start_replay(
        ReplayName="again",
        EventSourceArn=arn("events", "archive/orders"),
        EventStartTime=time.time() - 3600,
        EventEndTime=time.time(),
        Destination={"Arn": arn("events", "event-bus/shop")},
    )
    assert json.loads(receive(api, "replayed", len)[0])["detail-type"] == "order"
    # A flush during the backup is repeated.
    [found, *_] = until(
        lambda: s3.list_objects_v2(Bucket="data", Prefix="firehose/")["Contents"], "the buffer", 120, 0.5
    )
    assert s3.get_object(Bucket="data", Key=found["Key"])["Body"].read() == b"buffered"


def write_records(api):
    """Causes logs, metrics and usage, and returns the time at which workers have uploaded them."""
    create(api("lambda"), "billed", {"app.py": "handler = lambda *_: 1"}, role=ROLE, Tags={"name": "billed"})
    for _ in range(3):
        invoke(api("lambda"), "billed")
    api("cloudwatch").put_metric_data(Namespace="shop", MetricData=[{"MetricName": "orders", "Value": 7}])
    check_records(api, time.time())
    return time.time() + LOSS_WINDOW_SECONDS


def check_records(api, now):
    def records():
        lines = api("logs").filter_log_events(logGroupName="/aws/lambda/billed", filterPattern="REPORT")["events"]
        points = api("cloudwatch").get_metric_statistics(
            Namespace="shop",
            MetricName="orders",
            StartTime=now - 3600,
            EndTime=now + 120,
            Period=60,
            Statistics=["Sum"],
        )["Datapoints"]
        today, day = datetime.datetime.fromtimestamp(now, datetime.UTC).date(), datetime.timedelta(days=1)
        days = api("ce").get_cost_and_usage(
            TimePeriod={"Start": str(today - day), "End": str(today + day)},
            Granularity="DAILY",
            Metrics=["UsageQuantity"],
            Filter={"Tags": {"Key": "name", "Values": ["billed"]}},
            GroupBy=[{"Type": "DIMENSION", "Key": "USAGE_TYPE"}],
        )["ResultsByTime"]
        groups = [group for one in days for group in one["Groups"] if group["Keys"] == ["Request"]]
        requests = sum(float(group["Metrics"]["UsageQuantity"]["Amount"]) for group in groups)
        return len(lines), sum(point["Sum"] for point in points), requests

    until_equal(records, (3, 7, 3), "logs, metrics and the bill", every=0.5)


class Samples:
    """A stack with one resource of each of these types. A stack for each type would cost far more commits and polls."""

    def __init__(self, api, name, cases):
        self.cases = [dataclasses.replace(case, values=dict(list(case.values.items())[:1])) for case in cases]
        self.stack = Stack(api, name, poll_seconds=1)
        self.stack.expect(self.template(BASE), "CREATE_COMPLETE")
        ids = self.stack.ids()
        for number, case in enumerate(self.cases):
            if case.data:
                case.data[0](api, ids[f"X{number}"])
        self.before = [self.state(api, ids, number) for number in range(len(cases))]
        assert not [case.kind for case, text in zip(cases, self.before) if '"missing: ' in text]

    def template(self, state):
        parts = [template(case, state, first=number)["Resources"] for number, case in enumerate(self.cases)]
        return {"Resources": {name: resource for part in parts for name, resource in part.items()}}

    def state(self, api, ids, number):
        text = json.dumps(observe(api, self.cases[number], self.stack, ids, first=number))
        return text.replace(":" + api.cluster.info["endpoint"].rsplit(":", 1)[1], ":PORT")

    def check(self, api):
        """The resources are as they were, and can be changed and deleted."""
        self.stack.calls = api("cloudformation")
        ids = self.stack.ids()
        for number, case in enumerate(self.cases):
            # A function is pending until a worker has its code.
            read = lambda: self.state(api, ids, number)
            until_equal(read, self.before[number], f"{case.kind} is as it was", every=0.5)
            assert not case.data or case.data[1](api, ids[f"X{number}"]), case.kind
        self.stack.expect(self.template(FIRST), "UPDATE_COMPLETE")
        assert self.stack.delete() == "DELETE_COMPLETE", self.stack.failures()


def destroy(cluster):
    """Kills all nodes and deletes their data. Returns the master key, which an operator keeps elsewhere."""
    keys = (cluster.data_dir / "data/master.key").read_text()
    cluster.kill_everything()
    until(lambda: shutil.rmtree(cluster.data_dir) is None, "the old cluster's directory is removed")
    return keys


def restore(backup, cluster, keys, env=None):
    """Restores a backup into the directory of a cluster that has not started yet, and returns the report."""
    done = run_hearth("restore", backup, "--data-dir", cluster.data, env=env)
    (cluster.data_dir / "data/master.key").write_text(keys)
    return done.stdout.split("Not restored:")


@pytest.fixture
def cleanup():
    """A function that registers a cluster or a node, so that it is stopped."""
    started = []
    yield lambda one: started.append(one) or one
    for one in reversed(started):
        if one.process:
            one.stop()


@pytest.mark.promise("one backup and the master key restore all data")
@pytest.mark.long
def test_everything_works_again_on_three_fresh_controllers(tmp_path, cleanup):
    old, file = cleanup(Cluster(tmp_path / "old")).start(), tmp_path / "backup.tar"
    api, pool = Services(old), concurrent.futures.ThreadPoolExecutor(STACKS + 3)
    queues = "schedule", "rule", "items", "records", "events", "work", "ordered.fifo", "replayed", "tokens"
    create_role_and_queues(api, *queues)
    # The rest of the setup shortens the wait for their next minute.
    start_timers(api)
    workflows = start_workflows(api)
    uploaded = write_records(api)
    start_streams(api)
    create_shared(api)
    cases = list(CASES.values())
    samples = list(pool.map(lambda n: Samples(api, f"s{n}", cases[n::STACKS]), range(STACKS)))
    until(lambda: time.time() > uploaded, "the workers have uploaded their records")
    start_messages(api)
    execution = start_execution(api, "sleeper", {"seconds": SLEEP_SECONDS}, "WaitStarted")
    # The execution may wake up here while the file is written. `check_timers` shows that it sleeps in the backup.
    run_hearth("backup", file, "--data-dir", old.data)
    keys, destroyed = destroy(old), time.time()

    new = cleanup(Cluster(tmp_path / "new"))
    restored, missing = restore(file, new, keys)
    for text in ("scheduler: ", "durable-execution 1", " in flight", "buckets with their objects"):
        assert text in restored and text not in missing
    assert "keys: " in missing and "external servers " in missing
    data, api = new.start().data_dir / "data", Services(new, retries=8)
    # The restored event runs again at once. It would use up its attempts if it had to wait for the other checks.
    api("s3").put_object(Bucket="data", Key="go")
    flows = Workflows(new, retries=8)
    for id in (2, 3):
        one = cleanup(Joining(tmp_path, id, json.loads((data / "cluster.json").read_text())["cluster_id"], data))
        code, text, error = controllers("add", one.id, one.addr, "--data-dir", data)
        assert code == 0 and roles(text)[id] in ("voter", "leader"), (text, error)
    check_storage(api)
    for bodies in write_and_see(api, "after"):
        assert "before" not in bodies, "mappings continue from their positions"
    check_workflows(api, flows, workflows)
    checks = {
        "messages": pool.submit(check_messages, api),
        "records": pool.submit(check_records, api, time.time()),
        "timers": pool.submit(check_timers, api, execution, destroyed),
        **{sample.stack.name: pool.submit(sample.check, api) for sample in samples},
    }
    failures = [f"{name}: {check.exception()!r}" for name, check in checks.items() if check.exception()]
    assert not failures, "\n".join(failures)


def test_the_storage_role_is_in_the_backup_and_mappings_survive_its_restore(tmp_path, cleanup):
    cluster, file = cleanup(RoleCluster(tmp_path / "c")).start(), tmp_path / "backup.tar"
    api = Services(cluster, retries=8)
    create_role_and_queues(api, "items", "records")
    start_streams(api)
    hearth(cluster, "backup", file)
    # The mappings' positions are now ahead of the streams in the backup.
    write_and_see(api, "lost")
    cluster.storage.stop()
    partial = hearth(cluster, "backup", tmp_path / "partial.tar", check=False)
    assert partial.returncode == 1 and "lacks the buckets, tables and streams" in partial.stderr
    assert (tmp_path / "partial.tar").exists()
    shutil.rmtree(cluster.storage.data_dir)
    run_hearth("storage", "restore", file, "--data-dir", cluster.storage.data_dir)
    cluster.storage.start()
    check_storage(api)
    assert "Item" not in api("dynamodb").get_item(TableName="table", Key={"id": {"S": "lost"}})
    write_and_see(api, "after")


def test_without_a_bucket_each_controller_keeps_its_own_backups(tmp_path):
    with Cluster(
        tmp_path / "c", controllers=3, options='[controller.backup]\nevery = "2s"\nkeep_local = 1\n'
    ) as cluster:
        seen = collections.defaultdict(set)

        def all_have_replaced_a_backup():
            markers = list(cluster.data.glob("controller-*/backups/*.index.verified"))
            for marker in markers:
                seen[marker.parent].add(marker)
            return len(markers) == 3 and sum(len(names) > 1 for names in seen.values()) == 3

        until(all_have_replaced_a_backup, "each controller has replaced a backup", 90)
    for directory in seen:
        file = max(directory.glob("*.index.verified")).with_suffix("")
        assert file.stat().st_mode & 0o777 == 0o600
        assert f"{file}: backup of cluster" in run_hearth("backup", "verify", directory).stdout
    assert "hearth backup export" in run_hearth("backup", "verify", shutil.copy(file, tmp_path), check=False).stderr
    assert "every digest is right" in run_hearth("backup", "export", directory, tmp_path / "one.tar").stdout
    assert "manifest.json" in tarfile.open(tmp_path / "one.tar").getnames()


def test_scheduled_backups_copy_only_new_data_and_outlive_damage(tmp_path, cleanup):
    old = cleanup(Cluster(tmp_path / "old", options='[controller.backup]\nevery = "1s"\nkeep_local = 9\n')).start()
    s3, db, [controller] = old.client(service="s3"), old.client(service="dynamodb"), old.nodes("controller")
    backups, bodies = old.data / "controller-1/backups", {"large": os.urandom(20 << 20), "small": os.urandom(99_000)}

    def back_up():
        """Waits for a backup of the current state, and returns the MiB that all backups have written."""
        now = time.time()
        until(lambda: metric(controller, "hearth_backup_last_success_timestamp_seconds") > now, "a backup")
        return metric(controller, "hearth_backup_written_bytes_total") / 2**20

    s3.create_bucket(Bucket="files")
    for key, body in {**bodies, "whole": b"intact"}.items():
        s3.put_object(Bucket="files", Key=key, Body=body)
    create_table(db, "table")
    put = lambda id: db.put_item(TableName="table", Item={"id": {"S": id}, "data": {"B": id.encode()}})
    put("first")
    before = back_up()

    # The backups have the large object, and do not read it again.
    for file in old.data.glob("storage/objects/*"):
        os.truncate(file, 50_000)
    put("second")
    assert before > 20 and back_up() - before < 5
    assert metric(controller, "hearth_backup_damaged_objects") == 1

    full = hearth(old, "backup", tmp_path / "full.tar").stdout.split("Not in the backup:")[1]
    assert "s3://files/large" in full and "s3://files/small" in full
    key = old.data / "master.key"
    arguments = ("restore", tmp_path / "full.tar", "--bucket", "files", "--as", "copy", "--secrets", key)
    assert "2 objects were skipped" in run_hearth(*arguments, env=old.env(), check=False).stderr
    assert [one["Key"] for one in s3.list_objects_v2(Bucket="copy")["Contents"]] == ["whole"]

    new, keys = cleanup(Cluster(tmp_path / "new")), key.read_text()
    old.stop()
    absent = restore(backups, new, keys)[1]
    assert "s3://files/small" in absent and "s3://files/large" not in absent
    assert new.start().client(service="s3").get_object(Bucket="files", Key="large")["Body"].read() == bodies["large"]
    assert new.client(service="dynamodb").scan(TableName="table")["Count"] == 2


def test_scheduled_backups_are_verified_retained_and_restored_from_a_bucket(tmp_path, cleanup):
    vault = cleanup(Cluster(tmp_path / "vault")).start()
    s3, info = vault.client(service="s3"), vault.info
    (tmp_path / "secret").write_text(info["secret_access_key"])
    options = (
        f'[controller.backup]\nevery = "2s"\nkeep = 2\n[controller.backup.s3]\nendpoint = "{info["endpoint"]}"\n'
        f'region = "us-east-1"\nbucket = "backups"\nprefix = "prod"\nallow_http = true\n'
        f'access_key_id = "{info["access_key_id"]}"\nsecret_access_key_file = "{tmp_path}/secret"\n'
    )
    old = cleanup(Cluster(tmp_path / "old", options=options)).start()
    api, [controller] = Services(old), old.nodes("controller")
    last_success = lambda: metric(controller, "hearth_backup_last_success_timestamp_seconds")
    until(lambda: metric(controller, "hearth_backup_failures_total"), "a backup without a bucket fails")
    assert last_success() == 0
    create_role_and_queues(api, "work")
    api("sqs").send_message(QueueUrl=url(api, "work"), MessageBody="kept")
    s3.create_bucket(Bucket="backups")
    s3.put_object(Bucket="backups", Key="prod/notes.tar")
    keys_in_bucket = lambda: [one["Key"] for one in s3.list_objects_v2(Bucket="backups")["Contents"]]
    [first, *_] = until(lambda: [key for key in keys_in_bucket() if key.endswith(".verified")], "a verified backup")
    until(lambda: first.removesuffix(".verified") not in keys_in_bucket(), "the first backup has expired")
    assert time.time() - 120 < last_success() <= time.time()
    keys = destroy(old)
    verified = [key for key in keys_in_bucket() if key.endswith(".verified")]
    assert len(verified) in (2, 3) and "prod/notes.tar" in keys_in_bucket()

    env, new = vault.env(), cleanup(Cluster(tmp_path / "new"))
    newest = verified[-1].removesuffix(".verified")
    assert newest in run_hearth("backup", "verify", "s3://backups/prod/", env=env, check=False).stdout
    damaged = bytearray(s3.get_object(Bucket="backups", Key=newest)["Body"].read())
    damaged[-30] ^= 1
    s3.put_object(Bucket="backups", Key="damaged.index", Body=bytes(damaged))
    for key, reason in (("damaged.index", "damaged"), ("none.tar", "not found"), ("none/", "no verified backup")):
        done = run_hearth("restore", f"s3://backups/{key}", "--data-dir", tmp_path / "never", env=env, check=False)
        assert done.returncode == 1 and reason in done.stderr and len(done.stderr.splitlines()) == 1, done.stderr
        assert not os.path.exists(tmp_path / "never")
    restore("s3://backups/prod/", new, keys, env)
    assert receive(Services(new.start()), "work", len) == ["kept"]
