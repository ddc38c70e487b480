"""The identity token of a function, checked as an outside service would that knows the issuer's address alone: by
PyJWT, and by MinIO."""

import contextlib
import json
import os
import pathlib
import socket
import subprocess
import sys
import time
import urllib.request

import boto3
import jwt
import pytest
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError
from cryptography.hazmat.primitives.asymmetric import ec

from support.harness import Cluster, active, free_port, invoke_ok, until, zipped
from support.iam import TRUST

ACCOUNT = "000000000000"
AUDIENCE = "sts.amazonaws.com"
JUICEFS = pathlib.Path(sys.executable).parent / "juicefs"
APP = """
import os, boto3
def handler(event, context):
    path = os.environ.get("AWS_WEB_IDENTITY_TOKEN_FILE")
    with open(path) as file:
        token = file.read()
    try:
        open(path, "w")
        changed = True
    except OSError:
        changed = False
    return {"token": token, "changed": changed, "method": boto3.Session().get_credentials().method}
"""


@pytest.fixture(scope="module")
def shown(cluster):
    """What a function finds whose role is called as a policy that MinIO has."""
    iam, client = cluster.client(service="iam"), cluster.client()
    role = iam.create_role(RoleName="readwrite", AssumeRolePolicyDocument=TRUST)["Role"]["Arn"]
    client.create_function(
        FunctionName="identified",
        Role=role,
        Runtime="python3.11",
        Handler="app.handler",
        Timeout=30,
        MemorySize=512,
        Code={"ZipFile": zipped({"app.py": APP})},
    )
    active(client, "identified")
    found = invoke_ok(client, "identified")
    yield found
    client.delete_function(FunctionName="identified")
    iam.delete_role(RoleName="readwrite")


def published(issuer):
    """The discovery document and its headers."""
    with urllib.request.urlopen(f"{issuer}/.well-known/openid-configuration", timeout=30) as response:
        return json.load(response), response.headers


def read(token, issuer, **more):
    """The claims, if the token is good."""
    document, _ = published(issuer)
    key = jwt.PyJWKClient(document["jwks_uri"]).get_signing_key_from_jwt(token)
    algorithms = document["id_token_signing_alg_values_supported"]
    return jwt.decode(token, key, algorithms=algorithms, audience=AUDIENCE, issuer=issuer, **more)


def test_an_outside_service_learns_whose_function_it_is(cluster, shown):
    issuer = cluster.info["endpoint"]
    document, headers = published(issuer)
    assert document["issuer"] == issuer and "max-age" in headers["cache-control"]
    claims = read(shown["token"], issuer, options={"require": ["exp", "iat", "sub", "jti"]})
    assert claims["sub"] == f"arn:aws:iam::{ACCOUNT}:role/readwrite"
    assert (claims["account"], claims["role"], claims["function"]) == (ACCOUNT, "readwrite", "identified")
    function = f"arn:aws:lambda:us-east-1:{ACCOUNT}:function:identified"
    assert claims["https://sts.amazonaws.com/"]["lambda_source_function_arn"] == function
    assert 3_600 < claims["exp"] - time.time() <= 12 * 3_600


def test_sdks_go_on_with_the_credentials_of_the_environment(shown):
    assert (shown["method"], shown["changed"]) == ("env", False)


def test_forged_and_expired_tokens_are_rejected(cluster, shown):
    issuer, token = cluster.info["endpoint"], shown["token"]
    header, claims = jwt.get_unverified_header(token), read(token, issuer)
    own = ec.generate_private_key(ec.SECP256R1())
    forged = jwt.encode(
        {**claims, "role": "admin"}, jwt.Key.load(own, "ES256"), algorithm="ES256", headers={"kid": header["kid"]}
    )
    with pytest.raises(jwt.InvalidSignatureError):
        read(forged, issuer)
    first, _, last = token.split(".")
    with pytest.raises(jwt.InvalidSignatureError):
        read(".".join([first, forged.split(".")[1], last]), issuer)
    with pytest.raises(jwt.InvalidAudienceError):
        key = jwt.PyJWKClient(published(issuer)[0]["jwks_uri"]).get_signing_key_from_jwt(token)
        jwt.decode(token, key, algorithms=["ES256"], audience="somebody-else")
    # As it will be when the token is over.
    with pytest.raises(jwt.ExpiredSignatureError):
        read(token, issuer, leeway=time.time() - claims["exp"] - 1, options={"verify_iat": False})


ROOT = {"aws_access_key_id": "admin", "aws_secret_access_key": "a-secret-of-the-test"}


@contextlib.contextmanager
def minio_that_trusts(issuer, directory, port):
    """A real MinIO (the S3 gateway of JuiceFS) with a policy for each role."""
    environment = {
        **os.environ,
        "HOME": str(directory),
        "MINIO_ROOT_USER": ROOT["aws_access_key_id"],
        "MINIO_ROOT_PASSWORD": ROOT["aws_secret_access_key"],
        "MINIO_IDENTITY_OPENID_CONFIG_URL": f"{issuer}/.well-known/openid-configuration",
        "MINIO_IDENTITY_OPENID_CLIENT_ID": AUDIENCE,
        "MINIO_IDENTITY_OPENID_CLAIM_NAME": "role",
    }
    meta = f"sqlite3://{directory}/meta.db"
    subprocess.run(
        [JUICEFS, "format", "--storage", "file", "--bucket", f"{directory}/blocks/", meta, "state"],
        check=True,
        capture_output=True,
        env=environment,
    )
    command = [
        JUICEFS,
        "gateway",
        "--multi-buckets",
        "--no-usage-report",
        "--log",
        directory / "gateway.log",
        "--cache-dir",
        directory / "cache",
        meta,
        f"127.0.0.1:{port}",
    ]
    with open(directory / "log", "wb") as log:
        server = subprocess.Popen(command, stdout=log, stderr=log, env=environment)
    try:
        until(lambda: socket.create_connection(("127.0.0.1", port), timeout=1).close() is None, "MinIO listens")
        yield f"http://127.0.0.1:{port}"
    finally:
        server.kill()
        server.wait()


@pytest.fixture
def minio(cluster, tmp_path):
    with minio_that_trusts(cluster.info["endpoint"], tmp_path, free_port()) as url:
        yield url


def test_minio_gives_a_function_what_its_policy_for_the_role_allows(minio, shown):
    sts = boto3.client("sts", endpoint_url=minio, region_name="us-east-1", config=Config(signature_version=UNSIGNED))
    ask = dict(RoleArn=f"arn:aws:iam::{ACCOUNT}:role/readwrite", RoleSessionName="function")
    key = until(lambda: sts.assume_role_with_web_identity(**ask, WebIdentityToken=shown["token"]), "credentials")[
        "Credentials"
    ]
    s3 = boto3.client(
        "s3",
        endpoint_url=minio,
        region_name="us-east-1",
        aws_access_key_id=key["AccessKeyId"],
        aws_secret_access_key=key["SecretAccessKey"],
        aws_session_token=key["SessionToken"],
    )
    s3.create_bucket(Bucket="state")
    s3.put_object(Bucket="state", Key="k", Body=b"kept")
    assert s3.get_object(Bucket="state", Key="k")["Body"].read() == b"kept"
    first, claims, last = shown["token"].split(".")
    with pytest.raises(ClientError):
        sts.assume_role_with_web_identity(**ask, WebIdentityToken=f"{first}.{claims}.{last[::-1]}")


OPTIONS = """
[gateway.endpoints.s3]
url = "{url}"
as_role = true
[gateway.endpoints.sts]
url = "{url}"
"""
FAILS = "def handler(event, context):\n    raise RuntimeError('as it should')\n"


def test_a_destination_sees_the_role_that_sends(tmp_path):
    port = free_port()
    with Cluster(tmp_path / "c", options=OPTIONS.format(url=f"http://127.0.0.1:{port}")) as cluster:
        iam, client = cluster.client(service="iam"), cluster.client()
        with minio_that_trusts(cluster.info["endpoint"], tmp_path, port) as url:
            s3 = boto3.client("s3", endpoint_url=url, region_name="us-east-1", **ROOT)
            until(lambda: s3.create_bucket(Bucket="ended"), "a bucket")
            # Roles are called as policies that MinIO has of itself.
            for name in ["readonly", "readwrite"]:
                role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=TRUST)["Role"]["Arn"]
                client.create_function(
                    FunctionName=name,
                    Role=role,
                    Runtime="python3.11",
                    Handler="app.handler",
                    Code={"ZipFile": zipped({"app.py": FAILS})},
                )
                active(client, name)
                client.put_function_event_invoke_config(
                    FunctionName=name,
                    MaximumRetryAttempts=0,
                    DestinationConfig={"OnFailure": {"Destination": "arn:aws:s3:::ended"}},
                )
                client.invoke(FunctionName=name, InvocationType="Event", Payload=b"{}")
            until(lambda: "AccessDenied" in cluster.output(), "the service refuses the one that may not write")
            # This server lists the folders of an object before the object itself.
            listed = lambda: [entry["Key"] for entry in s3.list_objects_v2(Bucket="ended").get("Contents", [])]
            kept = until(lambda: [key for key in listed() if not key.endswith("/")], "the record of the other")
            assert [key.split("/")[3] for key in kept] == ["readwrite"]
