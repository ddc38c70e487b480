"""The master key and the root key are independent: the first protects the data, and the second only signs requests."""

import contextlib
import json
import os
import signal
import threading

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from support.at_rest import holders, restored
from support.harness import Cluster, Threads, create, invoke, run_hearth, until
from support.principals import as_somebody
from support.rolling import Balanced, create_functions, is_ready

APP = {"app.py": "import os\ndef handler(event, context):\n    return os.environ['PASSWORD']\n"}


def hearth(*words, **variables):
    return run_hearth(*words, env=os.environ | variables).stdout


def client(cluster, key, service="sts", gateway=0):
    return as_somebody(cluster, service, key, cluster.info["endpoints"][gateway])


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


class SessionReads(Threads):
    """Reads an object at both gateways, with a session that was issued before."""

    def __init__(self, cluster, session):
        super().__init__()
        self.count, self.failed = 0, []
        self.threads = [threading.Thread(target=self.read, args=(client(cluster, session, "s3", n),)) for n in (0, 1)]

    def read(self, s3):
        while not self.stopping.wait(0.05):
            try:
                assert s3.get_object(Bucket="data", Key="k")["Body"].read() == b"hush"
                self.count += 1
            except (AssertionError, BotoCoreError, ClientError) as error:
                self.failed.append(error)


def session_of(cluster):
    return cluster.client(service="sts", retries=4).get_session_token()["Credentials"]


def assert_rejects(cluster, key_file, key):
    """The stopped cluster does not start with this master key."""
    key_file.write_text(key)
    with pytest.raises(SystemExit, match="encrypted with another key"):
        cluster.start()
    (cluster.data_dir / "up.log").unlink()


def test_the_master_key_is_replaced_under_load_and_the_old_one_decrypts_nothing_new(tmp_path):
    file, data = tmp_path / "backup.tar", tmp_path / "c" / "data"
    with contextlib.ExitStack() as cleanup:
        cluster = Cluster(tmp_path / "c", controllers=3, gateways=2).start()
        cleanup.callback(cluster.stop)
        items, key_file, session = Data(cluster), cluster.master_key_file, session_of(cluster)
        create_functions(cluster)
        first = key_file.read_text()
        with Balanced(cluster, "load") as load, SessionReads(cluster, session) as reads:
            load.more(20)
            second = hearth("master-key", "rotate", "--data-dir", data).strip()
            hearth("backup", file, "--data-dir", data)
            load.more(20)
            count = reads.count
            until(lambda: reads.count > count + 4 or reads.failed, "more reads")
        assert not (load.failed or load.failed_writes or reads.failed), (load.failed, load.failed_writes, reads.failed)
        assert key_file.read_text() == second != first
        assert holders(first, data, file) == [] and holders(second, data, file) == [str(key_file)]

        # A follower misses the next rotation, and then starts with the new key alone.
        leader = until(cluster.leader, "a leader")
        follower = [node for node in cluster.nodes("controller") if node["id"] != leader["id"]][-1]
        os.kill(follower["pid"], signal.SIGSTOP)
        try:
            third = hearth("master-key", "rotate", "--data-dir", data).strip()
        finally:
            cluster.kill(follower)
        cluster.wait_restarted(follower)
        until(lambda: is_ready(follower), "the follower is back")
        assert hearth("master-key", "show", "--data-dir", data).strip() == third == key_file.read_text()
        old_root = cluster.info["secret_access_key"]
        cluster.stop()
        for former in (first, second):
            assert_rejects(cluster, key_file, former)
        key_file.write_text(third)
        items.check(cluster.start())
        assert is_accepted(cluster, session)
        cluster.stop()

        data = tmp_path / "restored"
        key_file = data / "master.key"
        hearth("restore", file, "--data-dir", data)
        key_file.write_text(first)
        with pytest.raises(SystemExit, match="backup is encrypted with another key"):
            restored(data, tmp_path)
        key_file.write_text(second)
        new = restored(data, tmp_path)
        cleanup.callback(new.stop)
        assert new.info["secret_access_key"] != old_root
        items.check(new)

        # With the key in the environment the command writes no file, as with Helm or after an interruption.
        session = session_of(new)
        last = hearth("master-key", "rotate", "--cluster-key", "--data-dir", data, HEARTH_MASTER_KEY=second).strip()
        new.stop()
        assert key_file.read_text() == second
        items.check(new.start())
        assert not is_accepted(new, session)
        hearth("master-key", "retire", "--data-dir", data)
        new.stop()
        assert_rejects(new, key_file, second)
        key_file.write_text(last)
        items.check(new.start())


class UserOf:
    """A cluster whose clients have a user's key, which no rotation affects."""

    def __init__(self, cluster, key):
        self.nodes, self.info = cluster.nodes, cluster.info
        self.info |= {"access_key_id": key["AccessKeyId"], "secret_access_key": key["SecretAccessKey"]}

    client = Cluster.client


def sessions_of(cluster, root):
    """Each kind of session that a root key can create. The last comes from another session."""
    sts, role = client(cluster, root), {"RoleArn": "arn:aws:iam::000000000000:role/admin", "RoleSessionName": "name"}
    assumed = sts.assume_role(**role)["Credentials"]
    chained = client(cluster, assumed).assume_role(**role)
    others = [sts.get_session_token(), sts.get_federation_token(Name="name"), chained]
    return [assumed, *(response["Credentials"] for response in others)]


def test_the_root_key_is_replaced_under_load_and_for_good(tmp_path):
    file, data = tmp_path / "backup.tar", tmp_path / "c" / "data"
    with contextlib.ExitStack() as cleanup:
        cluster = Cluster(tmp_path / "c", gateways=2).start()
        cleanup.callback(cluster.stop)
        items, iam = Data(cluster), cluster.client(service="iam")
        create_functions(cluster)
        admin = "arn:aws:iam::aws:policy/AdministratorAccess"
        trust = {"Effect": "Allow", "Principal": {"AWS": "000000000000"}, "Action": "sts:AssumeRole"}
        iam.create_role(
            RoleName="admin", AssumeRolePolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": [trust]})
        )
        iam.attach_role_policy(RoleName="admin", PolicyArn=admin)
        iam.attach_user_policy(UserName="u", PolicyArn=admin)
        until(lambda: client(cluster, items.user, "lambda", 1).list_functions(), "the other gateway has the policy")
        root = {"AccessKeyId": cluster.info["access_key_id"], "SecretAccessKey": cluster.info["secret_access_key"]}
        former = []
        with Balanced(UserOf(cluster, items.user), "load") as load:
            # The second rotation replaces a key that is in no gateway's options.
            for _ in range(2):
                keys = [root, *sessions_of(cluster, root)]
                assert all(is_accepted(cluster, key, 1) for key in keys)
                load.more(20)
                root = json.loads(hearth("root-key", "rotate", "--json", "--data-dir", data))
                until(lambda: is_accepted(cluster, root, 0) and is_accepted(cluster, root, 1), "the new key works")
                assert not any(is_accepted(cluster, key, gateway) for key in keys for gateway in (0, 1))
                with pytest.raises(ClientError, match="hearth root-key show"):
                    client(cluster, keys[0]).get_caller_identity()
                former += keys
            load.more(20)
        assert not load.failed and not load.failed_writes, (load.failed[:5], load.failed_writes[:5])
        assert "#signin=" in hearth("console", "--data-dir", data)
        assert root["SecretAccessKey"] in hearth("root-key", "show", "--data-dir", data)

        # The supervisor starts the gateway with the first key again.
        gateway = cluster.nodes("gateway")[0]
        cluster.kill(gateway)
        cluster.wait_restarted(gateway)
        until(client(cluster, root).get_caller_identity, "the gateway is back")
        assert not any(is_accepted(cluster, key) for key in former)

        hearth("backup", file, "--data-dir", data)
        cluster.stop()
        assert holders(root["SecretAccessKey"], file, data / "controller-1") == []
        hearth("restore", file, "--data-dir", tmp_path / "restored")
        (tmp_path / "restored" / "master.key").write_text(cluster.master_key_file.read_text())
        new = restored(tmp_path / "restored", tmp_path)
        cleanup.callback(new.stop)
        assert new.info["secret_access_key"] == root["SecretAccessKey"]
        items.check(new)
        assert not is_accepted(new, former[0])
