"""Applications on a release with default values."""

import json
import os
import signal
import subprocess

from album import get, with_sam
from chart import CHART, client, run

TEMPLATE = """
Transform: AWS::Serverless-2016-10-31
Resources:
  Table: {Type: AWS::Serverless::SimpleTable}
  Counter:
    Type: AWS::Serverless::Function
    Properties:
      Runtime: nodejs22.x
      CodeUri: code/
      Handler: index.handler
      Timeout: 30
      MemorySize: 512
      Environment: {Variables: {TABLE: !Ref Table}}
      Policies: [{DynamoDBCrudPolicy: {TableName: !Ref Table}}]
      FunctionUrlConfig: {AuthType: NONE}
Outputs:
  Url: {Value: !GetAtt CounterUrl.FunctionUrl}
"""
COUNTER = """
import { DynamoDB } from "@aws-sdk/client-dynamodb";

export const handler = async () => {
  const { Attributes } = await new DynamoDB().updateItem({
    TableName: process.env.TABLE, Key: { id: { S: "n" } }, ReturnValues: "ALL_NEW",
    UpdateExpression: "ADD n :one", ExpressionAttributeValues: { ":one": { N: "1" } },
  });
  return { count: Number(Attributes.n.N) };
};
"""


def test_the_commands_of_the_notes_deploy_the_photo_album(album):
    album.use()


def test_sam_deploys_a_function_of_nodejs(release, tmp_path):
    (tmp_path / "template.yaml").write_text(TEMPLATE)
    (tmp_path / "code").mkdir()
    (tmp_path / "code" / "index.mjs").write_text(COUNTER)
    with release.forwarded() as env:
        client(env, "s3").create_bucket(Bucket="counter-code")
        options = ["--stack-name", "counter", "--s3-bucket", "counter-code", "--capabilities", "CAPABILITY_IAM"]
        run("sam", "deploy", *options, cwd=tmp_path, env=with_sam(env))
        (stack,) = client(env, "cloudformation").describe_stacks(StackName="counter")["Stacks"]
        url = stack["Outputs"][0]["OutputValue"]
        assert [json.loads(get(url)) for _ in range(2)] == [{"count": 1}, {"count": 2}]


def test_the_data_outlives_the_pods_of_the_storage_and_its_database(release, album):
    album.use()
    uids = lambda: {pod["metadata"]["uid"] for pod in release.pods("storage") + release.pods("postgres")}
    before = uids()
    release.kubectl("delete", "pod", "-l", "app.kubernetes.io/component in (storage,postgres)")
    release.rolled_out()
    assert len(uids() - before) == len(before)
    album.use()


def test_one_command_restores_a_backup(release, album, tmp_path):
    album.use()
    backup, saved = tmp_path / "backup.tar", album.photos
    print(release.operate("backup /var/lib/hearth/manual.tar"))
    release.kubectl("cp", "hearth-controller-0:/var/lib/hearth/manual.tar", backup)
    album.use()
    with release.forwarded() as env:
        client(env, "sqs").create_queue(QueueName="newer")
    restore = [CHART / "restore.sh", "--namespace", release.name, "--yes"]

    (tmp_path / "part.tar").write_bytes(backup.read_bytes()[:-20_000])
    rejected = run(*restore, tmp_path / "part.tar", check=False)
    assert rejected.returncode != 0 and "nothing was changed" in rejected.stderr, rejected.stderr
    release.rolled_out()
    album.use()

    with subprocess.Popen([*restore, backup], stdout=subprocess.PIPE, text=True, start_new_session=True) as interrupted:
        assert "== Restoring the controllers\n" in interrupted.stdout
        os.killpg(interrupted.pid, signal.SIGKILL)
    rejected = run(*restore, "--keep-storage", backup, check=False)
    assert rejected.returncode != 0 and "begun to replace the storage" in rejected.stderr, rejected.stderr
    print(run(*restore, backup).stdout)
    query = "SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'lost%'"
    assert release.kubectl("exec", release.primary(), "--", "psql", "hearth", "-Atc", query).stdout == "1\n"
    # The controllers that joined must also start a second time.
    release.kubectl("delete", "pod", "-l", "app.kubernetes.io/component=controller")
    release.rolled_out()
    album.photos = saved
    album.use()
    with release.forwarded() as env:
        assert "QueueUrls" not in client(env, "sqs").list_queues(QueueNamePrefix="newer")
    assert "3 of 3 controllers respond" in release.operate("doctor")


def test_a_published_runtime_replaces_that_of_the_image(release, tmp_path):
    name, archive = "provided.al2023", "/var/lib/hearth/pack.tar.gz"
    release.kubectl("exec", "hearth-worker-0", "--", "hearth", "runtime", "export", name, archive)
    release.kubectl("cp", f"hearth-worker-0:{archive}", tmp_path / "pack")
    release.kubectl("cp", tmp_path / "pack", f"hearth-controller-0:{archive}")
    print(release.operate(f"runtime import {archive} --cluster"))
    for worker in ("hearth-worker-0", "hearth-worker-1"):
        kind = release.kubectl("exec", worker, "--", "stat", "--format=%F", f"/var/lib/hearth/runtimes/{name}")
        assert kind.stdout == "directory\n"
