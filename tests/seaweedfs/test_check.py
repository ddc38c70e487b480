"""`hearth storage check` and the option `ca`, with real servers: SeaweedFS, Garage, dynalite and kinesalite."""

import os
import shutil
import socket

import boto3
import pytest

from e2e.brokers.test_servers import KINESALITE, server
from seaweed import ENDPOINT, KEY, SECRET, URL, s3_client
from support.broker_servers import certificates
from support.harness import ROOT, Cluster, free_port, run_hearth, until
from support.resources import create_table
from support.sdks import BUILD_SECONDS, SOURCES, run

DYNALITE = """
const read = (name) => require("fs").readFileSync(name);
const plain = require("dynalite")({createTableMs: 100, deleteTableMs: 0});
require("https").createServer({key: read("server.key"), cert: read("server.crt")}, plain.listeners("request")[0])
  .listen(process.argv[1], "127.0.0.1");
"""
GARAGE = """
metadata_dir = "meta"
data_dir = "data"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:{rpc}"
rpc_public_addr = "127.0.0.1:{rpc}"
rpc_secret = "{secret}"
[s3_api]
s3_region = "us-east-1"
api_bind_addr = "127.0.0.1:{port}"
"""


def check(*arguments, key=KEY, secret=SECRET):
    """Returns the exit code, the features that are not `ok` with their verdicts, and the error."""
    env = {**os.environ, "AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret}
    done = run_hearth("storage", "check", *arguments, check=False, env=env, timeout=300)
    print(done.stdout, done.stderr)
    assert secret not in done.stdout + done.stderr
    lines = [line.split(":")[0].split(maxsplit=2) for line in done.stdout.splitlines()]
    return done.returncode, {feature: verdict for verdict, _, feature in lines if verdict != "ok"}, done.stderr


def wait_for(port):
    until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None, "the server listens")


@pytest.fixture(scope="module")
def npm(tmp_path_factory):
    folder = tmp_path_factory.mktemp("npm") / "servers"
    shutil.copytree(SOURCES / "kinesis", folder)
    run(["npm", "ci", "--no-audit", "--no-fund"], BUILD_SECONDS, cwd=folder)
    return folder


def test_seaweedfs_has_every_feature(hosts, tmp_path):
    (tmp_path / "gateway.toml").write_text(f"node_id = 201\n[endpoints.s3]\n{ENDPOINT}")
    with hosts.inside("A"):
        assert check("--config", tmp_path / "gateway.toml") == (0, {}, "")
        assert not s3_client(URL).list_buckets()["Buckets"]
        assert check("--s3", URL, secret="a-wrong-one")[:2] == (1, {"connection": "FAILED"})
        assert check("--s3", "http://127.0.0.1:1")[:2] == (1, {"connection": "FAILED"})


def test_garage_lacks_versioning(tmp_path):
    port, key, secret = free_port(), "GK" + "1" * 24, "2" * 64
    (tmp_path / "garage.toml").write_text(GARAGE.format(rpc=free_port(), port=port, secret="3" * 64))
    garage = [shutil.which("garage") or ROOT / "target/tools/garage/bin/garage", "-c", "garage.toml"]
    tell = lambda *words: run([*garage, *words], 60, cwd=tmp_path)
    with server([*garage, "server"], tmp_path):
        wait_for(port)
        tell("layout", "assign", "-z", "a", "-c", "1G", tell("node", "id", "-q").split("@")[0])
        tell("layout", "apply", "--version", "1")
        tell("key", "import", "--yes", key, secret)
        tell("key", "allow", "--create-bucket", key)
        url = f"http://127.0.0.1:{port}"
        status, missing, error = check("--s3", url, key=key, secret=secret)
        assert (status, missing["versioning"]) == (1, "FAILED") and "objects" not in missing
        assert "lacks required features: versioning" in error
        assert not s3_client(url, key, secret).list_buckets()["Buckets"]


def test_kinesalite_has_the_required_features(npm):
    port = free_port()
    with server(["node", "-e", KINESALITE, str(port)], npm):
        wait_for(port)
        assert check("--kinesis", f"http://127.0.0.1:{port}") == (0, {"authentication": "warning"}, "")


def test_a_server_with_a_private_ca_is_trusted_only_with_that_ca(npm, tmp_path):
    port, other = free_port(), tmp_path / "other"
    other.mkdir()
    for folder in (npm, other):
        certificates(folder)
    url = f"https://127.0.0.1:{port}"
    with server(["node", "-e", DYNALITE, str(port)], npm):
        wait_for(port)
        status, missing, _ = check("--dynamodb", url, "--ca", npm / "ca.crt")
        assert (status, missing["transactions"], missing["streams"]) == (0, "warning", "warning")
        for ca in ([], ["--ca", other / "ca.crt"]):
            assert check("--dynamodb", url, *ca)[:2] == (1, {"connection": "FAILED"})
        assert "no valid certificate" in check("--dynamodb", url, "--ca", npm / "server.key")[2]

        options = f'[gateway.endpoints.dynamodb]\n{ENDPOINT.replace(URL, url)}ca = "{npm}/ca.crt"\n'
        with Cluster(tmp_path / "cluster", options=options) as cluster:
            create_table(cluster.client(service="dynamodb"), "over-tls")
        keys = {"aws_access_key_id": KEY, "aws_secret_access_key": SECRET}
        direct = boto3.client("dynamodb", "us-east-1", endpoint_url=url, verify=str(npm / "ca.crt"), **keys)
        assert direct.list_tables()["TableNames"] == ["over-tls"]
