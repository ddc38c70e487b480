"""Gateways and storage nodes of two releases serve the same data, whichever is replaced first."""

import os

import pytest

from support.accounts import create_account
from support.harness import HEARTH
from support.resources import create_table
from support.storage_role import RoleCluster

OLD = os.environ.get("HEARTH_OLD")
# Only `make test SUITE=upgrade` has the executable of an earlier release. Without one, pytest collects nothing here.
__test__ = bool(OLD)


def create_all(account, bucket):
    account.client("s3").create_bucket(Bucket=bucket)
    create_table(account.client("dynamodb"), "data")
    account.client("kinesis").create_stream(StreamName="data", ShardCount=1)


def write_and_read(account, bucket, turn):
    """Writes to each service, and reads what this turn and the earlier ones have written."""
    s3, db, kinesis = map(account.client, ("s3", "dynamodb", "kinesis"))
    expected = [f"{bucket} {number}" for number in range(turn + 1)]
    s3.put_object(Bucket=bucket, Key=f"a/../{turn}", Body=expected[-1])
    read = lambda number: s3.get_object(Bucket=bucket, Key=f"a/../{number}")["Body"].read().decode()
    assert list(map(read, range(turn + 1))) == expected

    db.execute_statement(Statement="INSERT INTO data VALUE {'id': ?}", Parameters=[{"S": expected[-1]}])
    page = db.scan(TableName="data", ReturnConsumedCapacity="TOTAL")
    assert sorted(item["id"]["S"] for item in page["Items"]) == expected
    assert page["ConsumedCapacity"]["TableName"] == "data"

    kinesis.put_record(StreamName="data", PartitionKey="k", Data=expected[-1])
    start = {"StreamName": "data", "ShardId": "shardId-000000000000", "ShardIteratorType": "TRIM_HORIZON"}
    records = kinesis.get_records(ShardIterator=kinesis.get_shard_iterator(**start)["ShardIterator"])["Records"]
    assert [record["Data"].decode() for record in records] == expected


@pytest.mark.parametrize("first", ["gateway", "storage"])
def test_two_releases_serve_the_same_data(tmp_path, first):
    cluster = RoleCluster(tmp_path, executable=OLD)
    cluster.storage.executable = OLD
    with cluster:
        accounts = {name: create_account(cluster, name) for name in ("red", "blue")}
        for name, account in accounts.items():
            create_all(account, name)
            write_and_read(account, name, 0)
        order = [cluster, cluster.storage] if first == "gateway" else [cluster.storage, cluster]
        for turn, replaced in enumerate(order, 1):
            cluster.stop()
            replaced.executable = HEARTH
            cluster.start()
            for name, account in accounts.items():
                write_and_read(account, name, turn)
