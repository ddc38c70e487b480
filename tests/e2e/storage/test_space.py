"""The disk space of the embedded storage: shares, quotas, a full file system, and lifecycle rules."""

import contextlib
import datetime
import itertools
import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from support.accounts import accounts, create_account
from support.harness import Cluster, until
from support.storage_role import PostgresCluster, execute

MIB = 1 << 20
KEY = {"id": {"S": "k"}}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("space")) as cluster:
        yield cluster


def error(call, **members):
    """The code and the message of a call's error, or None."""
    try:
        call(**members)
    except ClientError as caught:
        return caught.response["Error"]["Code"], caught.response["Error"]["Message"]
    return None


class Data:
    """A bucket, a table and a stream of one account."""

    def __init__(self, account):
        self.name = account.name
        self.s3, self.dynamodb, self.kinesis = (account.client(one) for one in ("s3", "dynamodb", "kinesis"))
        self.s3.create_bucket(Bucket=self.name)
        self.create_table(self.name)
        self.kinesis.create_stream(StreamName=self.name, ShardCount=1)

    def create_table(self, name):
        self.dynamodb.create_table(
            TableName=name,
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        )

    def put(self, key, size):
        return error(self.s3.put_object, Bucket=self.name, Key=str(key), Body=bytes(size))

    def write_all(self, size=100_000):
        """Writes to all three, and returns the errors."""
        return [
            self.put("k", size),
            error(self.dynamodb.put_item, TableName=self.name, Item={**KEY, "v": {"B": os.urandom(size)}}),
            error(self.kinesis.put_record, StreamName=self.name, PartitionKey="k", Data=bytes(size)),
        ]

    def read_and_delete_all(self):
        assert self.s3.get_object(Bucket=self.name, Key="k")["Body"].read()
        assert "Item" in self.dynamodb.get_item(TableName=self.name, Key=KEY)
        self.s3.delete_object(Bucket=self.name, Key="k")
        if keys := [{"Key": one["Key"]} for one in self.s3.list_objects_v2(Bucket=self.name).get("Contents", [])]:
            assert "Errors" not in self.s3.delete_objects(Bucket=self.name, Delete={"Objects": keys})
        self.dynamodb.delete_item(TableName=self.name, Key=KEY)
        self.dynamodb.delete_table(TableName=self.name)
        self.kinesis.delete_stream(StreamName=self.name)


def listed(cluster, name):
    return next(one for one in json.loads(accounts(cluster, "list", "--json").stdout) if one["Name"] == name)


def test_a_quota_covers_buckets_tables_and_streams(cluster):
    red, blue = Data(create_account(cluster, "red", "--storage", "8MiB")), Data(create_account(cluster, "blue"))
    assert red.write_all() == [None] * 3
    assert red.put("large", 20 * MIB)[0] == "QuotaExceeded"
    with ThreadPoolExecutor(8) as pool:
        errors = list(pool.map(lambda n: red.put(n, MIB), range(16)))
    assert {one[0] for one in errors if one} == {"QuotaExceeded"}
    assert MIB < listed(cluster, "red")["StorageUsedBytes"] <= 8 * MIB

    assert "of 64KiB" in accounts(cluster, "update", "red", "--storage", "64KiB").stdout
    upload = {"Bucket": "red", "Key": "other"}
    for code, message in [
        *red.write_all(),
        error(red.s3.copy_object, **upload, CopySource="red/k"),
        error(red.s3.create_multipart_upload, **upload),
        error(red.s3.create_bucket, Bucket="red-2"),
        error(red.create_table, name="second"),
        error(red.kinesis.create_stream, StreamName="second", ShardCount=1),
    ]:
        assert code in ("QuotaExceeded", "ValidationException") and "quota of 65536 bytes" in message
    assert blue.write_all() == [None] * 3
    red.read_and_delete_all()
    # A node counts PostgreSQL's bytes every second, and a count that began before a deletion holds until the next one.
    delay = 5 if isinstance(cluster, PostgresCluster) else 0
    until(lambda: red.put("again", 1000) is None, "the deleted data no longer counts", delay)


def test_a_client_cannot_name_the_owner(cluster):
    s3 = create_account(cluster, "forger", "--storage", "64KiB").client("s3")
    s3.create_bucket(Bucket="forger")
    for value in ("management", "*"):

        def forge(request, value=value, **_):
            del request.headers["x-hearth-owner"]
            request.headers["x-hearth-owner"] = value

        s3.meta.events.register("before-sign.s3", forge)
        assert error(s3.put_object, Bucket="forger", Key="k", Body=bytes(MIB))[0] == "QuotaExceeded"
        assert s3.list_objects_v2(Bucket="forger")["KeyCount"] == 0


def test_an_update_cannot_multiply_an_item(cluster):
    data = Data(create_account(cluster, "copier"))
    data.dynamodb.put_item(TableName="copier", Item={**KEY, "b": {"L": [{"M": {"a": {"N": "1"}}}] * 4000}})
    copies = "SET " + ", ".join(f"a{n}=b" for n in range(150))
    appends = "UPDATE copier SET " + ", ".join(f"a{n}=list_append(b,b)" for n in range(150)) + " WHERE id='k'"
    update = {"TableName": "copier", "Key": KEY, "UpdateExpression": copies}
    for code, message in [
        error(data.dynamodb.update_item, **update),
        error(data.dynamodb.execute_statement, Statement=appends),
    ]:
        assert code == "ValidationException" and "maximum allowed size" in message
    code, message = error(data.dynamodb.transact_write_items, TransactItems=[{"Update": update}])
    assert code == "TransactionCanceledException" and "[ValidationError]" in message
    data.dynamodb.update_item(**{**update, "UpdateExpression": "SET c=b, d=b, e=b"})


def test_lifecycle_rules_delete_objects_versions_and_uploads(cluster):
    s3, place = cluster.client(service="s3"), {"Bucket": "expiring"}
    s3.create_bucket(**place)
    s3.put_bucket_versioning(**place, VersioningConfiguration={"Status": "Enabled"})
    for key in ("kept", "logs/a", "logs/a"):
        s3.put_object(**place, Key=key, Body=b"x")
    s3.create_multipart_upload(**place, Key="logs/b")
    rule = {
        "Status": "Enabled",
        "Filter": {"Prefix": "logs/"},
        "Expiration": {"Date": datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 1},
        "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1},
    }

    def left():
        """Makes the bucket's contents two days older, starts a sweep, and returns the keys."""
        execute(cluster, "UPDATE s3_versions SET modified = modified - 172800000 WHERE bucket = 'expiring'")
        execute(cluster, "UPDATE s3_uploads SET begun = begun - 172800000 WHERE bucket = 'expiring'")
        s3.put_bucket_lifecycle_configuration(**place, LifecycleConfiguration={"Rules": [rule]})
        found = s3.list_object_versions(**place) | s3.list_multipart_uploads(**place)
        return [one["Key"] for name in ("Versions", "DeleteMarkers", "Uploads") for one in found.get(name, [])]

    until(lambda: left() == ["kept"], "the expiration")


def test_one_account_leaves_room_and_deletions_work_on_a_full_file_system(tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "hearth-test", str(disk)], check=True)

    def free():
        return os.statvfs(disk).f_bavail * os.statvfs(disk).f_frsize

    with contextlib.ExitStack() as cleanup:
        cleanup.callback(subprocess.run, ["umount", "-l", str(disk)], check=False)
        cluster = Cluster(disk / "c").start()
        cleanup.callback(cluster.stop)
        red, blue = (Data(create_account(cluster, name)) for name in ("red", "blue"))
        assert red.write_all() == [None] * 3
        keys = itertools.count()
        for size in (16 * MIB, MIB):
            while not (rejected := red.put(next(keys), size)):
                pass
        assert rejected[0] == "QuotaExceeded" and "share" in rejected[1]
        assert blue.write_all() == [None] * 3 and blue.put("large", 2 * MIB) is None

        with open(disk / "filler", "wb", buffering=0) as filler, contextlib.suppress(OSError):
            while True:
                filler.write(bytes(MIB))
        assert [one[0] for one in blue.write_all()] == ["InsufficientStorage", *["ValidationException"] * 2]
        red.read_and_delete_all()
        assert free() > 16 * MIB
        assert blue.write_all() == [None] * 3
