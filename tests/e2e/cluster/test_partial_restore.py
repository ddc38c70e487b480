"""One table or bucket out of a backup of the cluster, and a whole backup that starts only for inspection."""

import json
import random
import shutil
import time

import pytest

from support.accounts import create_account
from support.errors import refused
from support.harness import Cluster, create, hearth, invoke_ok, run_hearth, until
from support.resources import create_queue, create_table, receive
from support.workflows import Workflows, chain, task

OBJECTS = {
    "empty": b"",
    "a b+%/../é": b"small",
    "file": random.randbytes((1 << 20) + 1),
    "parts": random.randbytes(17 << 20),
}
ATTRIBUTES = {"ContentType": "text/x-one", "CacheControl": "no-store", "Metadata": {"author": "me"}}
ECHO = {"app.py": "def handler(event, context):\n    return event\n"}


def items(db, name, **members):
    return sorted(db.scan(TableName=name, **members)["Items"], key=str)


@pytest.fixture(scope="module")
def member(cluster):
    return create_account(cluster, "member")


@pytest.fixture(scope="module")
def backup(cluster, s3, member, tmp_path_factory):
    db, names = member.client("dynamodb"), ["id", "sort", "other"]
    keys = lambda sort: [{"AttributeName": "id", "KeyType": "HASH"}, {"AttributeName": sort, "KeyType": "RANGE"}]
    index = lambda name: [{"IndexName": name, "KeySchema": keys("other"), "Projection": {"ProjectionType": "ALL"}}]
    db.create_table(
        TableName="orders",
        BillingMode="PAY_PER_REQUEST",
        KeySchema=keys("sort"),
        AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in names],
        LocalSecondaryIndexes=index("local"),
        GlobalSecondaryIndexes=index("global"),
    )
    for number in range(60):
        db.put_item(TableName="orders", Item={name: {"S": f"{name}{number}"} for name in names})
    db.put_item(TableName="orders", Item={name: {"S": f"{name}0"} for name in names} | {"late": {"N": "1"}})
    db.update_table(
        TableName="orders",
        AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in ("id", "late")],
        GlobalSecondaryIndexUpdates=[{"Create": {**index("late")[0], "KeySchema": keys("late")}}],
    )
    create_table(cluster.client(service="dynamodb"), "orders")

    for bucket in "earlier", "files":
        s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        for key in "file", "deleted":
            s3.put_object(Bucket=bucket, Key=key, Body=b"old")
    s3.delete_object(Bucket="files", Key="deleted")
    folder = tmp_path_factory.mktemp("backup")
    for key, body in OBJECTS.items():
        (folder / "object").write_bytes(body)
        s3.upload_file(str(folder / "object"), "files", key, {**ATTRIBUTES, "Tagging": "a%20b=c"})
    hearth(cluster, "backup", folder / "hearth.tar")
    return folder / "hearth.tar"


def test_one_table_is_restored_under_a_new_name(cluster, member, backup):
    db = member.client("dynamodb")
    expected = items(db, "orders")
    db.delete_table(TableName="orders")
    keys = {"AWS_ACCESS_KEY_ID": member.keys["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": member.keys["SecretAccessKey"]}
    restore = lambda table, **options: run_hearth(
        "restore", backup, "--table", table, "--account", member.id, "--as", "new", env=cluster.env() | keys, **options
    )
    assert "its tables include orders" in restore("order", check=False).stderr
    assert "restored 60 items" in restore("orders").stdout
    for index in {}, {"IndexName": "local"}, {"IndexName": "global"}:
        assert items(db, "new", **index) == expected
    assert items(db, "new", IndexName="late") == [], "an item is older than this index, and does not fit its key"
    assert db.list_tables()["TableNames"] == ["new"] and db.list_backups(BackupType="ALL")["BackupSummaries"] == []
    assert "the table new exists" in restore("orders", check=False).stderr


def test_one_bucket_is_restored_under_a_new_name(cluster, s3, backup, tmp_path):
    restore = lambda target, key: run_hearth(
        "restore", backup, "--bucket", "files", "--as", target, "--secrets", key, env=cluster.env(), check=False
    )
    (tmp_path / "wrong").write_text("0" * 64)
    assert "another key" in restore("new", tmp_path / "wrong").stderr
    assert "the bucket earlier exists" in restore("earlier", cluster.master_key_file).stderr

    done = restore("new", cluster.master_key_file)
    assert done.returncode == 0, done.stderr
    assert {one["Key"] for one in s3.list_objects_v2(Bucket="new")["Contents"]} == set(OBJECTS)
    for key, body in OBJECTS.items():
        found = s3.get_object(Bucket="new", Key=key)
        assert found["Body"].read() == body and {name: found[name] for name in ATTRIBUTES} == ATTRIBUTES
        assert s3.get_object_tagging(Bucket="new", Key=key)["TagSet"] == [{"Key": "a b", "Value": "c"}]
    assert refused(s3.get_bucket_tagging, Bucket="new").code == "NoSuchTagSet"


def test_an_object_that_cannot_be_restored_does_not_stop_the_others(cluster, s3, name, tmp_path):
    kms = cluster.client(service="kms")
    key = kms.create_key()["KeyMetadata"]["Arn"]
    s3.create_bucket(Bucket=name)
    for one in "..", "kept":
        s3.put_object(Bucket=name, Key=one)
    s3.put_object(Bucket=name, Key="encrypted", ServerSideEncryption="aws:kms", SSEKMSKeyId=key)
    hearth(cluster, "backup", tmp_path / "hearth.tar")
    kms.disable_key(KeyId=key)

    flags = "--bucket", name, "--as", f"{name}-new", "--secrets", cluster.master_key_file
    done = run_hearth("restore", tmp_path / "hearth.tar", *flags, env=cluster.env(), check=False)
    assert done.returncode == 1 and "skipped encrypted:" in done.stderr and "2 objects were" in done.stderr, done
    assert [one["Key"] for one in s3.list_objects_v2(Bucket=f"{name}-new")["Contents"]] == ["kept"]


def test_a_backup_that_is_inspected_does_no_work_until_it_is_resumed(tmp_path):
    with Cluster(tmp_path / "old") as old:
        sqs, flows = old.with_role().client(service="sqs"), Workflows(old)
        create(old.client(), "echo", ECHO)
        url, arn = create_queue(sqs, "done", sender="sns")
        topic = old.client(service="sns").create_topic(Name="topic")["TopicArn"]
        old.client(service="sns").subscribe(
            TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes={"RawMessageDelivery": "true"}
        )
        old.client().put_function_event_invoke_config(
            FunctionName="echo", DestinationConfig={"OnSuccess": {"Destination": arn}}
        )
        _, source = create_queue(sqs, "source")
        old.client().create_event_source_mapping(FunctionName="echo", EventSourceArn=source)
        send = task("sqs:sendMessage", {"QueueUrl": url, "MessageBody": "workflow"})
        execution = flows.start(flows.create(chain(Wait={"Type": "Wait", "Seconds": 3}, Send=send)))
        hearth(old, "backup", tmp_path / "hearth.tar")

    copy = Cluster(tmp_path / "copy", options='[controller.backup]\nevery = "1s"\nkeep_local = 1\n')
    run_hearth("restore", tmp_path / "hearth.tar", "--data-dir", copy.data, "--inspect")
    shutil.copy(old.master_key_file, copy.master_key_file)
    queue = lambda name: copy.client(service="sqs").get_queue_url(QueueName=name)["QueueUrl"]
    with copy:
        sqs, begun = copy.client(service="sqs"), time.monotonic()
        assert "INSPECTION" in copy.output() and invoke_ok(copy.client(), "echo", 7) == 7
        copy.client().invoke(FunctionName="echo", InvocationType="Event", Payload=json.dumps("event"))
        copy.client(service="sns").publish(TopicArn=topic, Message="notification")
        sqs.send_message(QueueUrl=queue("source"), MessageBody="unread")
        # Timers are rebuilt two seconds after a start.
        while time.monotonic() < begun + 4:
            assert receive(sqs, queue("done")) == []
        assert copy.client(service="stepfunctions").describe_execution(executionArn=execution)["status"] == "RUNNING"
        assert receive(sqs, queue("source")) == ["unread"]
        assert not (copy.data / "controller-1/backups").exists()

    copy.extra.append("--resume")
    with copy.start():
        sqs, bodies = copy.client(service="sqs"), []
        until(lambda: bodies.extend(receive(sqs, queue("done"))) or len(bodies) >= 3, "the work that has waited")
        assert {"workflow", "notification"} < set(bodies)
