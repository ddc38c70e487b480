"""Two storage nodes on one PostgreSQL database, each behind its own gateway: shared data, failovers and bad databases."""

import concurrent.futures
import contextlib
import itertools
import os
import signal
import subprocess
import threading
import urllib.error

import pytest
from botocore.exceptions import ClientError, ReadTimeoutError

from support import storage_role, streams
from support.broker_servers import certificates
from support.errors import refused
from support.harness import Cluster, Threads, create, hearth, invoke_ok, run_hearth, until
from support.postgres import PASSWORD, Database
from support.principals import allow, create_user
from support.resources import create_queue, create_table, receive
from support.storage_role import Node, PostgresCluster

pytestmark = pytest.mark.long
SHARD = "shardId-000000000000"
CHANGES = """
import json
def handler(event, context):
    images = [record["dynamodb"]["NewImage"] for record in event.get("Records", [])]
    print("GOT " + json.dumps([f"{image['id']['S']} {image['n']['N']}" for image in images]))
    return "done"
"""


class Client:
    """Uses the bucket, the table and the stream of one name through one gateway."""

    def __init__(self, cluster, name, endpoint=None, **config):
        services = ("s3", "dynamodb", "kinesis")
        self.name = name
        self.s3, self.db, self.kinesis = (cluster.client(endpoint, service, **config) for service in services)
        self.writes = [self.put_object, self.put_item, self.put_record]

    def create(self):
        self.s3.create_bucket(Bucket=self.name)
        create_table(self.db, self.name)
        self.kinesis.create_stream(StreamName=self.name, ShardCount=1)
        return self

    def put_object(self, key):
        self.s3.put_object(Bucket=self.name, Key=key, Body=key.encode())

    def put_item(self, key):
        self.db.put_item(TableName=self.name, Item={"id": {"S": key}})

    def put_record(self, key):
        self.kinesis.put_record(StreamName=self.name, PartitionKey="k", Data=key.encode())

    def write_all(self, key):
        for write in self.writes:
            write(key)

    def objects(self):
        keys = [one["Key"] for one in self.s3.list_objects_v2(Bucket=self.name).get("Contents", [])]
        return [self.s3.get_object(Bucket=self.name, Key=key)["Body"].read().decode() for key in keys]

    def items(self):
        return sorted(one["id"]["S"] for one in self.db.scan(TableName=self.name, ConsistentRead=True)["Items"])

    def iterator(self):
        start = {"StreamName": self.name, "ShardId": SHARD, "ShardIteratorType": "TRIM_HORIZON"}
        return self.kinesis.get_shard_iterator(**start)["ShardIterator"]

    def records(self):
        return [one["Data"].decode() for one in self.kinesis.get_records(ShardIterator=self.iterator())["Records"]]

    def contents(self):
        return [self.objects(), self.items(), self.records()]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Database(tls=True) as database, contextlib.ExitStack() as cleanup:
        cluster = cleanup.enter_context(PostgresCluster(tmp_path_factory.mktemp("postgres"), database=database))
        second = Node(cluster, "storage", "second", node_id=350, **cluster.storage.options)
        keys = {name: cluster.info[name] for name in ("access_key_id", "secret_access_key")}
        gateway = Node(cluster, "gateway", "gateway", node_id=250, **keys, **{"storage.address": second.addr})
        for node in (second, gateway):
            cleanup.callback(node.stop, signal.SIGKILL)
            node.start()
        cluster.second, cluster.endpoints = second, [cluster.info["endpoint"], f"http://{gateway.addr}"]
        create(cluster.with_role().client(), "changes", {"app.py": CHANGES})
        yield cluster


@pytest.fixture
def both(cluster, name):
    """A client for each storage node."""
    first, second = (Client(cluster, name, endpoint) for endpoint in cluster.endpoints)
    # An earlier test may have just repaired the database.
    for client in (first, second):
        until(client.db.list_tables, "the storage node serves")
    return first.create(), second


@pytest.fixture
def pool():
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        yield pool


def assert_pending(*requests):
    done, _ = concurrent.futures.wait(requests, timeout=1, return_when=concurrent.futures.FIRST_COMPLETED)
    assert not done, [request.exception() or request.result() for request in done]


def assert_explains(node, reason):
    """Waits until a node is not ready, and gives an operator the reason."""

    def explanation():
        try:
            node.get("/readyz")
        except urllib.error.HTTPError as error:
            return error.read().decode() + node.log.read_text()
        except OSError:
            return node.log.read_text()
        return ""

    until(lambda: reason in explanation(), f"{reason!r} in the readiness or in {node.log}")
    assert PASSWORD not in explanation()


def test_both_nodes_serve_the_same_data(cluster, both):
    for client, key in zip(both, "ab"):
        client.write_all(key)
    assert [client.contents() for client in both] == [[["a", "b"]] * 3] * 2
    for node in (cluster.storage, cluster.second):
        assert 'hearth_storage_requests_total{api="kinesis",status="ok"}' in node.get("/metrics")


def test_a_long_poll_returns_a_write_on_the_other_node(both, pool):
    """That the write wakes the poll is tested in services/storage/src/store/tests.rs."""
    reader, writer = both
    add_header = lambda request, **_: request.headers.add_header("x-hearth-wait-ms", "5000")
    reader.kinesis.meta.events.register("before-sign.kinesis.GetRecords", add_header)
    iterator = reader.iterator()
    poll = pool.submit(reader.kinesis.get_records, ShardIterator=iterator)
    assert_pending(poll)
    writer.put_record("new")
    assert [record["Data"] for record in poll.result()["Records"]] == [b"new"]


def test_a_stream_trigger_keeps_the_order_for_each_key(cluster, both, pool):
    table = create_table(both[0].db, "ordered", "NEW_IMAGE")["TableDescription"]
    streams.read(cluster.client(), "changes", table["LatestStreamArn"])
    add = {"TableName": "ordered", "UpdateExpression": "ADD n :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}

    def count(client):
        for key in "abc" * 5:
            client.db.update_item(Key={"id": {"S": key}}, **add)

    list(pool.map(count, both * 2))
    expected = {key: [f"{key} {n}" for n in range(1, 21)] for key in "abc"}
    batches = streams.wait(cluster, "changes", sum(expected.values(), []), "every change reaches the function")
    # A batch may be delivered again.
    seen = list(dict.fromkeys(sum(batches, [])))
    assert {key: [text for text in seen if text[0] == key] for key in "abc"} == expected


def test_a_client_request_token_survives_a_restart(cluster, both, name):
    place = {"TableName": name, "Key": {"id": {"S": "counter"}}}

    def add(client, amount):
        update = {**place, "UpdateExpression": "ADD n :n", "ExpressionAttributeValues": {":n": {"N": amount}}}
        return client.db.transact_write_items(TransactItems=[{"Update": update}], ClientRequestToken=name)

    add(both[0], "1")
    cluster.storage.stop(signal.SIGKILL)
    cluster.storage.start()
    for client in both:
        add(client, "1")
        assert refused(add, client, "2").code == "IdempotentParameterMismatchException"
    assert both[1].db.get_item(**place, ConsistentRead=True)["Item"]["n"] == {"N": "1"}


class Writers(Threads):
    """Writes new keys to each service through each client, and records which were acknowledged."""

    def __init__(self, clients):
        super().__init__()
        self.acknowledged, self.failures = [[], [], []], []
        self.threads = [
            threading.Thread(target=self.run, args=(number, write, keys))
            for number, client in enumerate(clients)
            for write, keys in zip(client.writes, self.acknowledged)
        ]

    def run(self, number, write, keys):
        for turn in itertools.takewhile(lambda _: not self.stopping.wait(0.05), itertools.count()):
            try:
                write(key := f"{number}-{turn}")
                keys.append(key)
            except ClientError as error:
                self.failures.append(error.response)

    def proceed(self):
        before = list(map(len, self.acknowledged))
        until(lambda: all(len(keys) >= n + 10 for keys, n in zip(self.acknowledged, before)), "more writes")


def test_requests_are_held_across_a_promotion_and_no_acknowledged_write_is_lost(cluster, both, pool):
    database = cluster.database
    database.add_standby()
    with Writers(both) as writers:
        writers.proceed()
        database.primary.crash()
        held = [pool.submit(write, "held") for write in both[1].writes] + [pool.submit(both[0].items)]
        assert_pending(*held)
        database.promote()
        for request in held:
            request.result()
        writers.proceed()
    for found, keys in zip(both[0].contents(), writers.acknowledged):
        assert {"held", *keys} <= set(found) and len(found) == len(set(found))
    # Only a commit that was in flight has an unknown outcome.
    assert len(writers.failures) <= len(writers.threads), writers.failures
    assert all(failure["ResponseMetadata"]["HTTPStatusCode"] >= 500 for failure in writers.failures), writers.failures


def test_an_old_primary_that_keeps_running_serves_no_stale_read(cluster, both, name, pool):
    database, (old, new) = cluster.database, both
    impatient = Client(cluster, name, read_timeout=2)
    database.add_standby()
    cluster.second.stop()
    old.write_all("before")
    database.promote()
    # The first node still has its connections to the old primary.
    cluster.second.start()
    new.write_all("later")
    try:
        for read in [pool.submit(read) for read in (impatient.objects, impatient.items, impatient.records)]:
            if isinstance(error := read.exception(), ClientError):
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] >= 500, error
            elif not isinstance(error, ReadTimeoutError):
                assert read.result() == ["before", "later"]
        assert database.other.sql("SELECT pg_is_in_recovery()") == "f"
    finally:
        database.other.crash()
    assert old.contents() == [["before", "later"]] * 3


def test_invocations_and_queues_work_while_the_database_is_down(cluster, name):
    cluster.database.primary.crash()
    try:
        for number, endpoint in enumerate(cluster.endpoints):
            functions, sqs = (cluster.client(endpoint, service, read_timeout=20) for service in ("lambda", "sqs"))
            assert invoke_ok(functions, "changes", {}) == "done"
            url, _ = create_queue(sqs, f"{name}-{number}")
            sqs.send_message(QueueUrl=url, MessageBody="sent")
            assert until(lambda: receive(sqs, url), "the message") == ["sent"]
    finally:
        cluster.database.primary.start()


def test_a_write_waits_while_the_database_is_read_only(cluster, both, pool):
    database = cluster.database
    database.primary.sql("ALTER USER hearth SET default_transaction_read_only = on")
    try:
        database.disconnect()
        assert_explains(cluster.storage, "read-only")
        assert_pending(held := pool.submit(both[0].put_item, "held"))
    finally:
        database.primary.sql("ALTER USER hearth RESET default_transaction_read_only")
    held.result()
    assert both[1].items() == ["held"]


@pytest.mark.parametrize(
    "damage, repair, reason",
    [
        (
            "ALTER USER hearth PASSWORD 'other'",
            f"ALTER USER hearth PASSWORD '{PASSWORD}'",
            "password authentication failed",
        ),
        (
            "UPDATE hearth.store SET version = version + 99",
            "UPDATE hearth.store SET version = version - 99",
            "its schema has version",
        ),
        # To a node, this is a dropped schema.
        ("ALTER SCHEMA hearth RENAME TO gone", "ALTER SCHEMA gone RENAME TO hearth", "it is empty"),
    ],
    ids=["wrong password", "newer schema", "dropped schema"],
)
def test_an_unusable_database_gives_a_clear_error_and_loses_nothing(cluster, both, damage, repair, reason):
    database, client = cluster.database, both[0]
    client.write_all("kept")
    database.primary.sql(damage)
    try:
        database.disconnect()
        assert_explains(cluster.storage, reason)
        for call in (client.objects, client.items, client.records, lambda: client.put_item("rejected")):
            assert (error := refused(call)).status in (500, 503) and "127.0.0.1" not in error.message
        # A new node has only the cluster to tell it which data to expect.
        cluster.second.stop(signal.SIGKILL)
        cluster.second.spawn(data_dir=str(cluster.data_dir / client.name))
        assert_explains(cluster.second, reason)
    finally:
        cluster.second.stop(signal.SIGKILL)
        database.primary.sql(repair)
        cluster.second.start()
    assert until(client.contents, "the node serves again") == [["kept"]] * 3


@contextlib.contextmanager
def small_disk(path):
    """Mounts a file system of 200 MiB. Yields a file in it, and a function that makes that file fill it."""
    path.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m", "hearth-test", path], check=True)
    filler = path / "filler"
    try:
        yield filler, lambda: filler.write_bytes(bytes(os.statvfs(path).f_bavail * os.statvfs(path).f_frsize))
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)


def test_a_full_database_rejects_writes_and_loses_nothing(cluster, both, name):
    primary, client = cluster.database.primary, both[0]
    client.write_all("kept")
    # The log stays on its disk. The next test fills that one.
    with small_disk(disk := cluster.database.path / "disk") as (filler, fill):
        subprocess.run(["chown", "postgres", disk], check=True)
        primary.sql(f"CREATE TABLESPACE small LOCATION '{disk}'")
        try:
            primary.sql("ALTER TABLE hearth.s3_chunks SET TABLESPACE small")
            fill()
            for size in (1 << 20, 3 << 20):
                error = refused(client.s3.put_object, Bucket=name, Key="large", Body=bytes(size))
                assert (error.code, error.status) == ("InsufficientStorage", 507)
            assert client.contents() == [["kept"]] * 3
            filler.unlink()
            client.write_all("later")
        finally:
            primary.sql("ALTER TABLE hearth.s3_chunks SET TABLESPACE pg_default")
            primary.sql("DROP TABLESPACE small")
    assert client.contents() == [["kept", "later"]] * 3


def test_a_database_without_room_for_its_log_loses_nothing(tmp_path, name):
    acknowledged = []

    def write_until_rejected():
        for number in range(1_000):
            client.s3.put_object(Bucket=name, Key=f"{number:03}", Body=b"%d" % number * (1 << 20))
            acknowledged.append(str(number) * (1 << 20))

    # With segments of the log that are never reused, the next one needs new room.
    with Database(wal_recycle="off") as database, small_disk(disk := database.path / "disk") as (filler, fill):
        primary, log = database.primary, database.primary.data / "pg_wal"
        primary.crash()
        subprocess.run(["mv", log, disk], check=True)
        log.symlink_to(disk / log.name)
        with PostgresCluster(tmp_path, database=database) as cluster:
            client = Client(cluster, name).create()
            fill()
            assert refused(write_until_rejected).status in (500, 503, 507)
            assert acknowledged and "No space left" in primary.data.with_suffix(".log").read_text()
            filler.unlink()
            primary.crash()
            primary.start()
            # The rejected write had an unknown outcome.
            assert until(client.objects, "the node serves again")[: len(acknowledged)] == acknowledged
            client.write_all("later")


def test_all_nodes_keep_the_budget_of_a_disk_that_only_one_can_see(cluster, both, name, tmp_path):
    put = lambda: both[0].s3.put_object(Bucket=name, Key="large", Body=bytes(16 << 20))

    def is_rejected():
        try:
            put()
        except ClientError as error:
            return error.response["Error"]["Code"] == "InsufficientStorage"

    with small_disk(tmp_path / "disk") as (filler, fill):
        cluster.second.stop()
        cluster.second.start(**{"postgres.data_dir": str(filler.parent)})
        try:
            put()
            fill()
            until(is_rejected, "the other node rejects writes")
            filler.unlink()
            until(put, "there is room again")
        finally:
            cluster.second.stop()
            cluster.database.primary.sql("DELETE FROM hearth.disks")
            cluster.second.start()


def test_a_server_with_a_certificate_of_another_ca_is_rejected(cluster, tmp_path):
    certificates(tmp_path)
    node = Node(cluster, "storage", "suspicious", node_id=351)
    node.spawn(**{"postgres.url": cluster.database.url(ca=tmp_path / "ca.crt")})
    try:
        assert_explains(node, "invalid peer certificate")
    finally:
        node.stop(signal.SIGKILL)


def test_a_backup_of_hearth_up_restores_into_the_database(tmp_path):
    file, embedded = tmp_path / "backup.tar", storage_role.Cluster
    with embedded(tmp_path) as cluster:
        Client(cluster, "moved").create().write_all("before")
        hearth(cluster, "backup", file)
    with Database() as database, contextlib.ExitStack() as cleanup:
        cluster = PostgresCluster(tmp_path, database=database)
        # This starts everything but the storage node.
        embedded.start(cluster)
        cleanup.callback(cluster.stop)
        restore = ["storage", "restore", file, "--config", cluster.storage.configure()]
        run_hearth(*restore)
        cluster.storage.start()
        client = Client(cluster, "moved")
        client.write_all("later")
        assert client.contents() == [["before", "later"]] * 3
        # A restore never replaces data.
        assert run_hearth(*restore, check=False).returncode == 1
        assert client.contents() == [["before", "later"]] * 3


def test_eventually_consistent_reads_continue_while_there_is_no_primary(cluster, both, name, pool):
    database, user = cluster.database, create_user(cluster, allow("dynamodb:GetItem")).dynamodb
    database.add_standby()
    both[0].put_item("kept")
    until(
        lambda: database.other.sql("SELECT count(*) FROM hearth.dynamodb_items WHERE item LIKE '%kept%'") != "0",
        "the standby has it",
    )
    database.primary.crash()
    try:
        key = {"TableName": name, "Key": {"id": {"S": "kept"}}}
        assert_pending(consistent := pool.submit(user.get_item, **key, ConsistentRead=True))
        assert "Item" in user.get_item(**key)
        assert cluster.storage.get("/readyz") and not consistent.done()
    finally:
        database.promote()
    assert "Item" in consistent.result()


def test_objects_move_to_an_s3_server_while_they_are_served(tmp_path, name):
    with Cluster(tmp_path / "server") as server, PostgresCluster(tmp_path / "cluster") as cluster:
        s3, node = cluster.client(service="s3"), cluster.storage
        bodies = {str(size): os.urandom(size) for size in (0, 100, 1 << 20, 30 << 20)}
        are_intact = lambda: all(s3.get_object(Bucket=name, Key=k)["Body"].read() == v for k, v in bodies.items())
        rows = lambda: int(cluster.database.primary.sql("SELECT count(*) FROM hearth.s3_chunks"))
        move = lambda **options: run_hearth("storage", "move-objects", "--config", node.configure(), **options)
        s3.create_bucket(Bucket=name)
        for key, body in bodies.items():
            s3.put_object(Bucket=name, Key=key, Body=body)
        assert "name the S3 server under [objects]" in move(check=False).stderr

        earlier, keys = dict(node.options), ("access_key_id", "secret_access_key")
        objects = {"url": server.info["endpoint"], "bucket": "contents", **{key: server.info[key] for key in keys}}
        node.options |= {f"objects.{option}": value for option, value in objects.items()}
        assert "the S3 server:" in move(check=False).stderr
        server.client(service="s3").create_bucket(Bucket="contents")
        assert "a storage node runs without the S3 server" in move(check=False).stderr
        node.stop()
        node.start()
        assert are_intact()
        # Otherwise the command would wait until the stopped node's last report has expired.
        cluster.database.primary.sql("DELETE FROM hearth.schedule WHERE job = 's3:without-server'")

        # Neither the command nor the node lasts until the end.
        before = rows()
        with pytest.raises(subprocess.TimeoutExpired):
            move(timeout=3)
        until(lambda: rows() < before, "the move begins")
        node.stop(signal.SIGKILL)
        node.start()
        assert rows() and until(are_intact, "the node serves")
        assert "are on the S3 server" in move().stdout and are_intact() and not rows()

        node.stop()
        node.options = earlier
        assert "are in the bucket contents of an S3 server" in node.refusal()
