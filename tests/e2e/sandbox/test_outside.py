"""A function whose state lives outside: in a real PostgreSQL and a real S3 server, across network namespaces."""

import os
import pathlib
import signal
import socket
import subprocess
import tempfile

import pytest

from support.external_servers import JUICEFS, POSTGRES, SECRET, package, postgres
from support.harness import Cluster, create, invoke_ok, until
from support.namespaces import inside, linked


def listens(port):
    with socket.create_connection(("192.0.2.2", port), timeout=1):
        return True


def s3(directory):
    """A running S3 server with the bucket `state`."""
    environment = {**os.environ, "MINIO_ROOT_USER": "admin", "MINIO_ROOT_PASSWORD": SECRET, "HOME": str(directory)}
    meta = f"sqlite3://{directory}/meta.db"
    subprocess.run(
        [JUICEFS, "format", "--storage", "file", "--bucket", f"{directory}/blocks/", meta, "state"],
        check=True,
        capture_output=True,
        env=environment,
    )
    log = open(directory / "s3.log", "wb")
    command = [
        JUICEFS,
        "gateway",
        "--multi-buckets",
        "--no-usage-report",
        "--cache-dir",
        f"{directory}/cache",
        meta,
        "192.0.2.2:9000",
    ]
    return subprocess.Popen(command, stdout=log, stderr=log, env=environment)


@pytest.fixture(scope="module")
def call(tmp_path_factory):
    assert POSTGRES and JUICEFS.exists(), "PostgreSQL or the S3 server is not here: make test installs them"
    directory = tmp_path_factory.mktemp("outside")
    servers = []
    # PostgreSQL refuses to be root, and pytest's directories let nobody else in.
    with tempfile.TemporaryDirectory(prefix="hearth-postgres-") as home, linked("out") as (machine, outside):
        try:
            (directory / "s3").mkdir()
            with inside(outside):
                servers.append(postgres(pathlib.Path(home)))
                servers.append(s3(directory / "s3"))
                until(lambda: listens(5432) and listens(9000), "PostgreSQL and S3 listen")
            with inside(machine):
                with Cluster(directory / "cluster", network="egress") as cluster:
                    client = cluster.client()
                    variables = {"Variables": {"SECRET": SECRET}}
                    create(client, "f", package(), Timeout=30, MemorySize=512, Environment=variables)
                    make_bucket()

                    def call(**event):
                        return invoke_ok(client, "f", event)

                    yield call
        finally:
            # PostgreSQL takes its shared memory away when it is asked to end. The S3 server does not always hear it.
            for server, number in zip(servers, (signal.SIGINT, signal.SIGKILL)):
                server.send_signal(number)
                server.wait()


def make_bucket():
    import boto3

    s3 = boto3.client(
        "s3",
        endpoint_url="http://192.0.2.2:9000",
        aws_access_key_id="admin",
        aws_secret_access_key=SECRET,
        region_name="us-east-1",
    )

    def made():
        try:
            return s3.create_bucket(Bucket="state")
        except s3.exceptions.BucketAlreadyOwnedByYou, s3.exceptions.BucketAlreadyExists:
            return True  # by a try whose response was lost

    until(made, "the bucket")


def test_a_connection_to_postgresql_is_kept_between_invocations(call):
    first = call(do="count", who="a")
    second = call(do="count", who="b")
    assert (first["hits"], second["hits"]) == (1, 2)
    backends = [first["backend"], second["backend"]]
    if first["backend"] != second["backend"]:
        # On a slow machine the second may have had a sandbox of its own; the third has one of the two.
        backends.append(call(do="count", who="c")["backend"])
    assert len(set(backends)) < len(backends), "the connection outlives the freeze"


def test_objects_are_written_to_s3_and_read_back(call):
    call(do="put", key="dir/x", body="0123456789", times=300_000)
    assert call(do="get", key="dir/x") == 3_000_000
