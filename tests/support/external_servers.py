"""A PostgreSQL server, the S3 server of JuiceFS, and a function that uses both."""

import importlib.metadata
import pathlib
import subprocess
import sys

from support.namespaces import run

POSTGRES = next(iter(sorted(pathlib.Path("/usr/lib/postgresql").glob("*/bin"))), None)
JUICEFS = pathlib.Path(sys.executable).parent / "juicefs"
SECRET = "a-secret-of-the-test"
APP = """
import os
import boto3, pg8000.native
database = None
def handler(event, context):
    global database
    if event["do"] == "count":
        # Kept between invocations, as one would.
        if database is None:
            database = pg8000.native.Connection("app", host="192.0.2.2", password=os.environ["SECRET"], database="postgres")
            database.run("CREATE TABLE IF NOT EXISTS hits (who text)")
        database.run("INSERT INTO hits VALUES (:who)", who=event["who"])
        return {"hits": database.run("SELECT count(*) FROM hits")[0][0], "backend": database.run("SELECT pg_backend_pid()")[0][0]}
    s3 = boto3.client("s3", endpoint_url="http://192.0.2.2:9000", aws_access_key_id="admin",
                      aws_secret_access_key=os.environ["SECRET"], region_name="us-east-1")
    if event["do"] == "put":
        s3.put_object(Bucket="state", Key=event["key"], Body=event["body"].encode() * event["times"])
        return None
    return len(s3.get_object(Bucket="state", Key=event["key"])["Body"].read())
"""


def package():
    """The function with its driver, which PyPI has in pure Python."""
    files = {"app.py": APP}
    for name in ("pg8000", "scramp", "asn1crypto", "python-dateutil", "six"):
        installed = importlib.metadata.files(name)
        files.update({str(file): file.read_binary() for file in installed if file.suffix != ".pyc"})
    return files


def postgres(directory, address="192.0.2.2", name="outside"):
    """A running server that every client with the password may use."""
    data = directory / "data"
    directory.chmod(0o755)
    data.mkdir()
    password = directory / "password"
    password.write_text(SECRET)
    run("chown", "-R", "postgres", str(directory))
    as_postgres = ["setpriv", "--reuid", "postgres", "--regid", "postgres", "--clear-groups"]
    run(
        *as_postgres,
        str(POSTGRES / "initdb"),
        "-D",
        str(data),
        "-U",
        "app",
        "--pwfile",
        str(password),
        "-A",
        "scram-sha-256",
        "-N",
    )
    with (data / "pg_hba.conf").open("a") as rules:
        rules.write("host all all samenet scram-sha-256\n")
    log = open(directory / "log", "wb")
    command = [
        *as_postgres,
        str(POSTGRES / "postgres"),
        "-D",
        str(data),
        "-h",
        address,
        "-k",
        str(data),
        "-c",
        "fsync=off",
        "-c",
        f"cluster_name={name}",
    ]
    return subprocess.Popen(command, stdout=log, stderr=log)
