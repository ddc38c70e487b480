"""`hearth storage`: a real node behind two gateways, with mutual TLS, restarts and backups. The suite
`postgres` also runs the other tests of this folder against the role."""

import concurrent.futures
import http.client
import itertools
import json
import os
import signal
import ssl
import threading
import time
import urllib.request

import pytest
from botocore.exceptions import ClientError

from support.harness import create, hearth, invoke, run_hearth, until
from support.resources import create_table
from support.storage_role import RoleCluster

SERVICES = ("s3", "dynamodb", "kinesis")
RECORDER = """
import base64, boto3
def handler(event, context):
    for record in event.get("Records", []):
        key = base64.b64decode(record["kinesis"]["data"]).decode()
        boto3.client("s3").put_object(Bucket="seen", Key=key, Body=b"")
    return "done"
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with RoleCluster(tmp_path_factory.mktemp("role"), gateways=2) as cluster:
        yield cluster.with_role()


def clients(cluster, gateway=0):
    endpoint = "http://" + cluster.nodes("gateway")[gateway]["addr"]
    return [cluster.client(endpoint, service) for service in SERVICES]


def create_all(cluster, name):
    """Creates a bucket, a table and a stream of this name."""
    s3, db, kinesis = clients(cluster)
    s3.create_bucket(Bucket=name)
    create_table(db, name)
    kinesis.create_stream(StreamName=name, ShardCount=1)


def records(kinesis, name):
    start = {"StreamName": name, "ShardId": "shardId-000000000000", "ShardIteratorType": "TRIM_HORIZON"}
    page = kinesis.get_records(ShardIterator=kinesis.get_shard_iterator(**start)["ShardIterator"])
    return [record["Data"] for record in page["Records"]]


def failure(*words):
    """The one line of a command that must fail."""
    done = run_hearth(*words, check=False)
    assert done.returncode == 1 and done.stderr.count("\n") == 1, done
    return done.stderr


def backup(cluster, file):
    hearth(cluster, "storage", "backup", "--address", cluster.storage.addr, "--out", file)


def certificate(cluster, role, ca=None):
    data = cluster.data
    cluster_id, out = json.loads((data / "cluster.json").read_text())["cluster_id"], cluster.data_dir / f"as-{role}"
    if ca:
        run_hearth("ca", "init", "--dir", ca, "--cluster-id", cluster_id)
    words = ["--ca", ca or data / "ca", "--cluster-id", cluster_id, "--role", role, "--id", 77, "--out", out]
    run_hearth("ca", "issue", *words)
    return out


def send(cluster, tls_dir, api):
    """Sends a request directly to the node, and returns the response before its body is read."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if tls_dir:
        context.load_cert_chain(tls_dir / "node.pem")
    connection = http.client.HTTPSConnection(cluster.storage.addr, context=context, timeout=60)
    headers = {"x-hearth-storage": api, "x-hearth-scope": "us-east-1:000000000000", "connection": "close"}
    connection.request("GET", "/", headers=headers)
    return connection.getresponse()


def test_gateways_share_the_data_and_survive_a_crash_of_the_node(cluster):
    create_all(cluster, "seen")
    (s3, db, kinesis), functions = clients(cluster), cluster.client()
    create(functions, "recorder", {"app.py": RECORDER}, Timeout=60, MemorySize=1024)
    stream = kinesis.describe_stream_summary(StreamName="seen")["StreamDescriptionSummary"]["StreamARN"]
    functions.create_event_source_mapping(
        FunctionName="recorder", EventSourceArn=stream, StartingPosition="TRIM_HORIZON"
    )
    s3.put_object(Bucket="seen", Key="a/../b", Body=b"plain text " * 100)
    s3.put_object(Bucket="seen", Key="large", Body=b"plain text " * 10_000)
    db.put_item(TableName="seen", Item={"id": {"S": "a"}})
    kinesis.put_record(StreamName="seen", PartitionKey="k", Data=b"before")
    until(lambda: s3.head_object(Bucket="seen", Key="before"), "the function gets a record")
    files = [file for file in cluster.storage.data_dir.rglob("*") if file.is_file()]
    assert any(file.parent.name == "objects" for file in files)
    assert not any(b"plain text" in file.read_bytes() for file in files)

    cluster.storage.stop(signal.SIGKILL)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        # These clients do not retry, so only the gateway can bridge the outage.
        held = [pool.submit(call) for call in (s3.list_buckets, db.list_tables, kinesis.list_streams)]
        held.append(pool.submit(s3.put_object, Bucket="seen", Key="held", Body=b"held"))
        assert invoke(functions, "recorder", {})[1] == "done"
        for gateway in cluster.nodes("gateway"):
            assert urllib.request.urlopen(f"http://{gateway['admin_addr']}/readyz", timeout=10).status == 200
        assert not concurrent.futures.wait(held, timeout=1).done
        cluster.storage.start()
        for request in held:
            request.result()
    assert s3.get_object(Bucket="seen", Key="held")["Body"].read() == b"held"

    s3, db, kinesis = clients(cluster, 1)
    assert s3.get_object(Bucket="seen", Key="a/../b")["Body"].read() == b"plain text " * 100
    assert db.scan(TableName="seen")["Items"] == [{"id": {"S": "a"}}]
    kinesis.put_record(StreamName="seen", PartitionKey="k", Data=b"after")
    until(lambda: s3.head_object(Bucket="seen", Key="after"), "the mapping continues")
    assert 'hearth_storage_requests_total{api="kinesis",status="ok"}' in cluster.storage.get("/metrics")


def test_only_gateways_use_the_data_and_only_operators_and_controllers_take_backups(cluster, tmp_path):
    for role in ("controller", "worker", "gateway", "storage", "operator"):
        tls_dir = certificate(cluster, role)
        for api in (*SERVICES, "backup"):
            with send(cluster, tls_dir, api) as response:
                rejection = response.getheader("x-hearth-rejection")
                response.read()
            if role in (("operator", "controller") if api == "backup" else ("gateway",)):
                assert rejection is None, (role, api)
            else:
                assert response.status == 403 and f"/{role}/77 may not use {api}" in rejection
        with send(cluster, tls_dir, "copies") as response:
            database = {"engine": "SQLite", "standbys": 0, "is_synchronous": False}
            assert json.load(response) == {"database": database, "object_server_problem": None}
    words = ["storage", "backup", "--address", cluster.storage.addr, "--out", tmp_path / "backup"]
    assert "the role operator" in failure(*words, "--tls-dir", certificate(cluster, "worker"))
    assert list(tmp_path.iterdir()) == []
    for tls_dir in (None, certificate(cluster, "gateway", ca=tmp_path / "foreign")):
        with pytest.raises(OSError):
            send(cluster, tls_dir, "s3")
    plain = http.client.HTTPConnection(cluster.storage.addr, timeout=10)
    with pytest.raises((OSError, http.client.HTTPException)):
        plain.request("GET", "/", headers={"x-hearth-storage": "s3"})
        plain.getresponse()


@pytest.mark.slow
def test_a_node_returns_after_a_rotation_and_rejects_another_region(cluster, tmp_path):
    node, s3 = cluster.storage, clients(cluster)[0]
    s3.create_bucket(Bucket="rotated")
    s3.put_object(Bucket="rotated", Key="k", Body=b"kept")
    node.stop()
    try:
        hearth(cluster, "master-key", "rotate")
        assert "us-east-1:000000000000" in node.refusal(region="eu-west-1")
        hearth(cluster, "storage", "reset")
        node.start(region="eu-west-1", data_dir=str(tmp_path))
        with pytest.raises(ClientError, match="its region and account are eu-west-1"):
            s3.list_buckets()
    finally:
        node.stop()
        hearth(cluster, "storage", "reset")
        node.start()
    assert s3.get_object(Bucket="rotated", Key="k")["Body"].read() == b"kept"


def test_a_node_with_other_data_serves_only_after_a_reset(cluster, tmp_path):
    node, s3, empty = cluster.storage, clients(cluster)[0], str(tmp_path / "empty")
    s3.create_bucket(Bucket="remembered")
    node.stop()
    try:
        refusal = node.refusal(data_dir=empty)
        assert "it is empty" in refusal and "hearth storage reset" in refusal
        hearth(cluster, "storage", "reset")
        node.start(data_dir=empty)
        assert s3.list_buckets()["Buckets"] == []
        node.stop()
        assert "hearth storage reset" in node.refusal()
    finally:
        node.stop()
        hearth(cluster, "storage", "reset")
        node.start()
    s3.head_bucket(Bucket="remembered")


def test_a_backup_under_writes_has_one_instant_of_each_service(cluster, tmp_path):
    create_all(cluster, "bank")
    s3, db, kinesis = clients(cluster, 1)
    keys, stop, done = [f"k{n}" for n in range(8)], threading.Event(), {}
    s3.put_object(Bucket="bank", Key="large", Body=(large := os.urandom(4 << 20)))

    # In each service, the state after step n can be told from every mix of two states.
    def overwrite(n):
        s3.put_object(Bucket="bank", Key=keys[n % 8], Body=b"%d" % n)

    def transfer(n):
        puts = [{"Put": {"TableName": "bank", "Item": {"id": {"S": key}, "n": {"N": str(n)}}}} for key in keys]
        db.transact_write_items(TransactItems=puts)

    def append(n):
        kinesis.put_records(StreamName="bank", Records=[{"PartitionKey": "k", "Data": b"%d" % n}] * 2)

    def churn(n):
        create_table(db, f"churn-{n}")
        db.delete_table(TableName=f"churn-{n}")

    def repeat(step):
        for n in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
            step(n)
            done[step] = n

    steps, acknowledged = (overwrite, transfer, append, churn), {}
    with concurrent.futures.ThreadPoolExecutor(len(steps)) as pool:
        writers = [pool.submit(repeat, step) for step in steps]
        try:
            until(lambda: all(done.get(step, 0) > 8 for step in steps), "all writers are running")
            for name in ("first", "second"):
                acknowledged[name] = dict(done)
                backup(cluster, tmp_path / name)
        finally:
            stop.set()
        for writer in writers:
            writer.result()
    assert all(done[step] > acknowledged["first"][step] for step in (overwrite, transfer, append))

    for name, before in acknowledged.items():
        assert (tmp_path / name).stat().st_mode & 0o777 == 0o600
        restored = tmp_path / f"{name}-restored"
        run_hearth("storage", "restore", tmp_path / name, "--data-dir", restored)
        cluster.storage.stop()
        cluster.storage.start(data_dir=str(restored))
        numbers = sorted(int(s3.get_object(Bucket="bank", Key=key)["Body"].read()) for key in keys)
        assert numbers == list(range(numbers[0], numbers[0] + 8)) and numbers[-1] >= before[overwrite]
        assert s3.get_object(Bucket="bank", Key="large")["Body"].read() == large
        numbers = [int(item["n"]["N"]) for item in db.scan(TableName="bank")["Items"]]
        assert numbers == numbers[:1] * 8 and numbers[0] >= before[transfer]
        for table in db.list_tables()["TableNames"]:
            db.put_item(TableName=table, Item={"id": {"S": "writable"}})
        numbers = [int(data) for data in records(kinesis, "bank")]
        assert numbers == sorted([*range(numbers[-1] + 1)] * 2) and numbers[-1] >= before[append]
    cluster.storage.stop()
    cluster.storage.start()


@pytest.mark.slow
def test_objects_that_are_deleted_during_a_backup_are_in_it(cluster, tmp_path):
    s3, objects = clients(cluster)[0], cluster.storage.data_dir / "data/objects"
    s3.create_bucket(Bucket="doomed")
    before, keys = set(objects.iterdir()), [f"k{n}" for n in range(6)]
    # This is more than the sockets hold, so the node has not opened all files when they are deleted.
    for key in keys:
        s3.put_object(Bucket="doomed", Key=key, Body=bytes(4 << 20))
    doomed = {file.name for file in set(objects.iterdir()) - before}
    with send(cluster, certificate(cluster, "operator"), "backup") as response:
        s3.delete_objects(Bucket="doomed", Delete={"Objects": [{"Key": key} for key in keys]})
        words = ["--address", cluster.storage.addr, "--out", tmp_path / "other"]
        assert "another backup is running" in hearth(cluster, "storage", "backup", *words, check=False).stderr
        (tmp_path / "backup").write_bytes(response.read())
    assert set(objects.iterdir()) == before
    run_hearth("storage", "restore", tmp_path / "backup", "--data-dir", tmp_path / "new")
    assert len(doomed) == 6 and doomed <= set(os.listdir(tmp_path / "new/data/objects"))


def test_a_restore_rejects_bad_input_and_leaves_nothing(cluster, tmp_path):
    file, bad, target = tmp_path / "backup", tmp_path / "bad", tmp_path / "target"
    backup(cluster, file)
    whole = file.read_bytes()
    # A changed digit of the store's last number leaves the structure valid.
    at = whole.index(b'"last_id":') + 15
    flipped = whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]
    for content, reason in ((whole[:-40], "truncated"), (flipped, "checksum is wrong"), (b"", "not one of")):
        bad.write_bytes(content)
        assert reason in failure("storage", "restore", bad, "--data-dir", target)
        assert not target.exists()
    target.mkdir()
    (target / "mine").touch()
    assert "not empty" in failure("storage", "restore", file, "--data-dir", target)
    assert os.listdir(target) == ["mine"]
    # A restore that was killed leaves this directory.
    (target / "mine").unlink()
    (target / "restoring/objects").mkdir(parents=True)
    running = cluster.storage.process
    try:
        assert "restore` again" in cluster.storage.refusal(data_dir=str(target))
    finally:
        cluster.storage.process = running
    run_hearth("storage", "restore", file, "--data-dir", target)


@pytest.mark.slow
def test_requests_succeed_while_certificates_are_renewed_and_expire(tmp_path):
    with RoleCluster(tmp_path, gateways=2, extra=["--certificate-life", "30s"]) as cluster:
        expired, issued = time.monotonic() + 35, set()
        create_all(cluster, "renewed")
        first, second = clients(cluster)[0], clients(cluster, 1)[0]

        def write_and_read():
            first.put_object(Bucket="renewed", Key="k", Body=(body := os.urandom(8)))
            assert second.get_object(Bucket="renewed", Key="k")["Body"].read() == body

        while time.monotonic() < expired:
            write_and_read()
            issued.add((cluster.storage.tls_dir / "node.pem").read_bytes())
            time.sleep(0.1)
        assert len(issued) > 1
        # New connections show that the node and then the gateways use their renewed certificates.
        backup(cluster, tmp_path / "backup")
        cluster.storage.stop()
        cluster.storage.start()
        write_and_read()
