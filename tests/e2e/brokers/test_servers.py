"""Servers of other makers as event sources: the S3 gateway of JuiceFS with its notifications, and kinesalite for
Kinesis."""

import collections
import contextlib
import json
import os
import shutil
import subprocess
import urllib.request

import boto3

from support.accounts import accounts, create_account
from support.external_servers import JUICEFS, SECRET
from support.harness import Cluster, create, free_port, permit_service, until
from support.object_events import APP as PRINTS_OBJECTS
from support.object_events import configure
from support.principals import error_of, is_denied
from support.sdks import BUILD_SECONDS, SOURCES, needed, run
from support.streams import APP, read, wait

TOKEN = "of-the-server"
KINESALITE = "require('kinesalite')({createStreamMs: 0, updateStreamMs: 0}).listen(process.argv[1], '127.0.0.1')"


@contextlib.contextmanager
def server(command, folder, **variables):
    with open(folder / "server.log", "wb") as log:
        process = subprocess.Popen(
            command, cwd=folder, env={**os.environ, "HOME": str(folder), **variables}, stdout=log, stderr=log
        )
    try:
        yield
    finally:
        process.kill()
        process.wait()


@contextlib.contextmanager
def cluster_with(folder, service, port, key):
    """A cluster with a server for one service, and a client that goes to this server directly."""
    url = f"http://127.0.0.1:{port}"
    options = (
        f'[gateway]\ns3_events_token = "{TOKEN}"\n'
        f'[gateway.endpoints.{service}]\nurl = "{url}"\naccess_key_id = "{key}"\nsecret_access_key = "{SECRET}"\n'
    )
    with Cluster(folder / "cluster", options=options) as cluster:
        cluster.with_role()
        yield (
            cluster,
            lambda key: boto3.client(
                service, "us-east-1", endpoint_url=url, aws_access_key_id=key, aws_secret_access_key=SECRET
            ),
        )


def test_each_write_has_one_event_wherever_it_arrives(tmp_path):
    port, meta = free_port(), f"sqlite3://{tmp_path}/meta.db"
    run([JUICEFS, "format", "--storage", "file", "--bucket", f"{tmp_path}/objects/", meta, "objects"], 60)
    command = [
        JUICEFS,
        "gateway",
        "--multi-buckets",
        "--no-usage-report",
        "--metrics",
        "127.0.0.1:0",
        meta,
        f"127.0.0.1:{port}",
    ]
    with cluster_with(tmp_path, "s3", port, "hearth") as (cluster, client_of):
        webhook = {"ENABLE": "on", "ENDPOINT": f"{cluster.info['endpoint']}/_hearth/s3-events", "AUTH_TOKEN": TOKEN}
        webhook = {f"MINIO_NOTIFY_WEBHOOK_{name}_1": value for name, value in webhook.items()}
        with server(command, tmp_path, MINIO_ROOT_USER="hearth", MINIO_ROOT_PASSWORD=SECRET, **webhook):
            admin, through, functions = client_of("hearth"), cluster.client(service="s3"), cluster.client()
            until(admin.list_buckets, "the server answers")
            through.create_bucket(Bucket="photos")
            events = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]
            admin.put_bucket_notification_configuration(
                Bucket="photos",
                NotificationConfiguration={
                    "QueueConfigurations": [{"QueueArn": "arn:minio:sqs::1:webhook", "Events": events}]
                },
            )
            arn = create(functions, "resize", {"app.py": PRINTS_OBJECTS})["FunctionArn"]
            permit_service(functions, "resize", "s3")
            configure(through, "photos", "LambdaFunction", arn, events, prefix="new/")
            # The server has one key, which is Hearth's. So the other client writes without a key.
            allowed = {
                "Effect": "Allow",
                "Principal": {"AWS": ["*"]},
                "Action": ["s3:PutObject", "s3:DeleteObject"],
                "Resource": ["arn:aws:s3:::photos/*"],
            }
            admin.put_bucket_policy(
                Bucket="photos", Policy=json.dumps({"Version": "2012-10-17", "Statement": [allowed]})
            )
            direct = lambda method, key: urllib.request.urlopen(
                urllib.request.Request(f"http://127.0.0.1:{port}/photos/{key}", b"1234", method=method)
            )

            def seen():
                printed = cluster.client(service="logs").filter_log_events(
                    logGroupName="/aws/lambda/resize", filterPattern="records"
                )["events"]
                records = [record for line in printed for record in json.loads(line["message"].split(" ", 1)[1])]
                return sorted((record["eventName"], record["s3"]["object"]["key"]) for record in records)

            through.put_object(Bucket="photos", Key="new/through", Body=b"1")
            for method, key in [("PUT", "old/a"), ("PUT", "new/a%20b"), ("DELETE", "new/a%20b")]:
                direct(method, key)
            expected = [
                ("ObjectCreated:Put", "new/a+b"),
                ("ObjectCreated:Put", "new/through"),
                ("ObjectRemoved:Delete", "new/a+b"),
            ]
            until(lambda: set(seen()) >= set(expected), "the function has its events", every=0.2)
            assert seen() == expected


def test_keys_keep_their_order_when_a_shard_splits_and_merges(tmp_path, name):
    needed("node", "npm")
    folder, port = tmp_path / "kinesalite", free_port()
    shutil.copytree(SOURCES / "kinesis", folder)
    run(["npm", "ci", "--no-audit", "--no-fund"], BUILD_SECONDS, cwd=folder)
    with (
        server(["node", "-e", KINESALITE, str(port)], folder),
        cluster_with(tmp_path, "kinesis", port, "hearth") as (cluster, client_of),
    ):
        kinesis, functions, texts = client_of("hearth"), cluster.client(), []
        until(kinesis.list_streams, "the server answers")

        def described():
            stream = kinesis.describe_stream(StreamName=name)["StreamDescription"]
            return stream["StreamStatus"] == "ACTIVE" and stream

        def write():
            """Writes to the stream as soon as it is active. Returns the stream and its open shards."""
            stream = until(described, "the stream is active")
            for key in "abcdefgh" * 5:
                texts.append(f"{key}:{len(texts):03}")
                kinesis.put_record(StreamName=name, Data=texts[-1].encode(), PartitionKey=key)
            return stream, [
                shard["ShardId"]
                for shard in stream["Shards"]
                if "EndingSequenceNumber" not in shard["SequenceNumberRange"]
            ]

        kinesis.create_stream(StreamName=name, ShardCount=1)
        stream, (whole,) = write()
        create(functions, name, {"app.py": APP})
        read(functions, name, stream["StreamARN"], BatchSize=7)
        kinesis.split_shard(StreamName=name, ShardToSplit=whole, NewStartingHashKey=str(2**127))
        _, (left, right) = write()
        kinesis.merge_shards(StreamName=name, ShardToMerge=left, AdjacentShardToMerge=right)
        write()
        seen = collections.defaultdict(list)
        for text in (text for batch in wait(cluster, name, texts, "all records") for text in batch):
            seen[text[0]].append(text)
        assert seen == {key: [text for text in texts if text[0] == key] for key in "abcdefgh"}


def test_accounts_keep_their_streams_apart_on_an_external_server(tmp_path):
    needed("node", "npm")
    folder, port = tmp_path / "kinesalite", free_port()
    shutil.copytree(SOURCES / "kinesis", folder)
    run(["npm", "ci", "--no-audit", "--no-fund"], BUILD_SECONDS, cwd=folder)
    with (
        server(["node", "-e", KINESALITE, str(port)], folder),
        cluster_with(tmp_path, "kinesis", port, "hearth") as (cluster, client_of),
    ):
        direct, team = client_of("hearth"), create_account(cluster, "team")
        until(direct.list_streams, "the server responds")
        for kinesis in (cluster.client(service="kinesis"), team.root.kinesis):
            kinesis.create_stream(StreamName="clicks", ShardCount=1)
            assert kinesis.list_streams()["StreamNames"] == ["clicks"]
        described = team.root.kinesis.describe_stream(StreamName="clicks")["StreamDescription"]
        assert described["StreamARN"] == team.arn("kinesis", "stream/clicks")
        assert direct.list_streams()["StreamNames"] == [f"acct-{team.id}.clicks", "clicks"]
        accounts(cluster, "delete", "team", "--confirm", "team")
        until(lambda: direct.list_streams()["StreamNames"] == ["clicks"], "the team's stream is deleted")


def test_accounts_keep_their_buckets_apart_on_an_external_server(tmp_path):
    port, meta = free_port(), f"sqlite3://{tmp_path}/meta.db"
    run([JUICEFS, "format", "--storage", "file", "--bucket", f"{tmp_path}/objects/", meta, "objects"], 60)
    command = [JUICEFS, "gateway", "--multi-buckets", "--no-usage-report", "--metrics", "127.0.0.1:0", meta]
    with (
        server([*command, f"127.0.0.1:{port}"], tmp_path, MINIO_ROOT_USER="hearth", MINIO_ROOT_PASSWORD=SECRET),
        cluster_with(tmp_path, "s3", port, "hearth") as (cluster, client_of),
    ):
        direct, team = client_of("hearth"), create_account(cluster, "team")
        until(direct.list_buckets, "the server responds")
        direct.create_bucket(Bucket="earlier")
        assert error_of(team.root.s3.create_bucket, Bucket="earlier")[0] == "BucketAlreadyExists"
        team.root.s3.create_bucket(Bucket="of-team")
        team.root.s3.put_object(Bucket="of-team", Key="a/b", Body=b"x")
        assert [one["Name"] for one in team.root.s3.list_buckets()["Buckets"]] == ["of-team"]
        assert is_denied(team.root.s3.list_objects_v2, Bucket="earlier")
        assert is_denied(cluster.client(service="s3").get_object, Bucket="of-team", Key="a/b")
        accounts(cluster, "delete", "team", "--confirm", "team")
        assert [one["Name"] for one in direct.list_buckets()["Buckets"]] == ["earlier"]
