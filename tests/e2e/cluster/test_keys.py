"""The master key and the root key are independent: the first protects the data, and the second only signs requests."""

import contextlib
import subprocess

import boto3
import botocore.config
import pytest
from botocore.exceptions import ClientError

from support.at_rest import restored
from support.harness import HEARTH, Cluster, create, invoke
from support.rolling import Balanced, create_functions

APP = {"app.py": "import os\ndef handler(event, context):\n    return os.environ['PASSWORD']\n"}


def hearth(*words):
    done = subprocess.run([HEARTH, *words], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


def client(cluster, key, service="sts", gateway=0):
    return boto3.client(
        service,
        endpoint_url=cluster.info["endpoints"][gateway],
        region_name="us-east-1",
        aws_access_key_id=key["AccessKeyId"],
        aws_secret_access_key=key["SecretAccessKey"],
        aws_session_token=key.get("SessionToken"),
        config=botocore.config.Config(retries={"max_attempts": 0}),
    )


def is_accepted(cluster, key, gateway=0):
    try:
        client(cluster, key, gateway=gateway).get_caller_identity()
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 403, error
        return False
    return True


class Data:
    """One item of each kind that is encrypted."""

    def __init__(self, cluster):
        iam, s3, sqs, kms, ssm = (cluster.client(service=name) for name in ("iam", "s3", "sqs", "kms", "ssm"))
        iam.create_user(UserName="u")
        self.user = iam.create_access_key(UserName="u")["AccessKey"]
        s3.create_bucket(Bucket="data")
        s3.put_object(Bucket="data", Key="k", Body=b"hush")
        sqs.send_message(QueueUrl=sqs.create_queue(QueueName="q")["QueueUrl"], MessageBody="hush")
        key = kms.create_key()["KeyMetadata"]["KeyId"]
        self.ciphertext = kms.encrypt(KeyId=key, Plaintext=b"hush")["CiphertextBlob"]
        ssm.put_parameter(Name="p", Value="hush", Type="SecureString")
        create(cluster.client(), "f", APP, Environment={"Variables": {"PASSWORD": "hush"}})

    def check(self, cluster):
        s3, sqs, kms, ssm = (cluster.client(service=name, retries=4) for name in ("s3", "sqs", "kms", "ssm"))
        assert is_accepted(cluster, self.user)
        assert s3.get_object(Bucket="data", Key="k")["Body"].read() == b"hush"
        url = sqs.get_queue_url(QueueName="q")["QueueUrl"]
        [message] = sqs.receive_message(QueueUrl=url, VisibilityTimeout=0, WaitTimeSeconds=10)["Messages"]
        assert message["Body"] == "hush"
        assert kms.decrypt(CiphertextBlob=self.ciphertext)["Plaintext"] == b"hush"
        assert ssm.get_parameter(Name="p", WithDecryption=True)["Parameter"]["Value"] == "hush"
        assert invoke(cluster.client(retries=4), "f")[1] == "hush"


def test_a_backup_needs_only_the_master_key_and_a_former_one_only_decrypts(tmp_path):
    file, data = tmp_path / "backup.tar", tmp_path / "restored"
    with contextlib.ExitStack() as cleanup:
        old = Cluster(tmp_path / "c").start()
        cleanup.callback(old.stop)
        items, old_root = Data(old), old.info["secret_access_key"]
        create_functions(old)
        with Balanced(old, "load") as load:
            load.more(20)
            hearth("backup", file, "--data-dir", old.data_dir / "data")
        assert not load.failed, load.failed[:5]
        old.stop()

        hearth("restore", file, "--data-dir", data)
        master_key = old.master_key_file.read_text()
        (data / "master.key").write_text(master_key)
        new = restored(data, tmp_path)
        cleanup.callback(new.stop)
        assert new.info["secret_access_key"] != old_root
        items.check(new)

        session = client(new, items.user).get_session_token()["Credentials"]
        assert is_accepted(new, session)
        new.stop()
        (data / "master.key").write_text("k" * 32)
        with pytest.raises(SystemExit, match="encrypted with another key"):
            new.start()
        (data / "master.key").write_text("k" * 32 + "," + master_key)
        items.check(new.start())
        assert not is_accepted(new, session)
