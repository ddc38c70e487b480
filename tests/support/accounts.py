"""Member accounts for tests. An `Account` has the `client` of a `Cluster`, so helpers accept either."""

import json
import subprocess
import threading

import boto3
from botocore.config import Config

from support.harness import Cluster, Threads, create, invoke, run_hearth
from support.principals import Principal, error_of


def accounts(cluster, *arguments, check=True):
    """Runs `hearth accounts`."""
    return run_hearth("accounts", *arguments, check=check, env=cluster.env(), stdin=subprocess.DEVNULL)


class Account:
    # A session cannot create clients in two threads at once.
    session, session_lock = boto3.Session(), threading.Lock()
    with_role = Cluster.with_role

    def __init__(self, cluster, keys):
        self.cluster, self.keys, self.id, self.name = cluster, keys, keys["Id"], keys["Name"]
        self.role = f"arn:aws:iam::{self.id}:role/demo"
        self.root = Principal(cluster, keys)

    @property
    def info(self):
        return self.cluster.info

    def client(self, service="lambda", retries=0, **config):
        with self.session_lock:
            return self.session.client(
                service,
                endpoint_url=self.info["endpoint"],
                region_name=self.info["region"],
                aws_access_key_id=self.keys["AccessKeyId"],
                aws_secret_access_key=self.keys["SecretAccessKey"],
                config=Config(retries={"max_attempts": retries}, **config),
            )

    def arn(self, service, resource):
        return f"arn:aws:{service}:{self.info['region']}:{self.id}:{resource}"


def create_account(cluster, name, *arguments):
    """Returns a new account. `account.role` is a role for functions, with all permissions."""
    return Account(cluster, json.loads(accounts(cluster, "create", name, "--json", *arguments).stdout)).with_role()


NOISY = {"app.py": "def handler(event, context):\n    print('x' * event)\n    return event\n"}


def workload(account, size):
    """Returns calls that invoke, queue, log and store `size` bytes in an account, by their names."""
    functions, sqs, ssm = (account.client(service) for service in ("lambda", "sqs", "ssm"))
    create(functions, "work", NOISY, role=account.role)
    queue = sqs.create_queue(QueueName="work")["QueueUrl"]
    counter = iter(range(10**9))

    def call():
        assert invoke(functions, "work", size)[1] == size

    return {
        "invoke": call,
        "event": lambda: functions.invoke(FunctionName="work", InvocationType="Event", Payload=str(size)),
        "queue": lambda: sqs.send_message(QueueUrl=queue, MessageBody="x" * size),
        "store": lambda: ssm.put_parameter(Name=f"p{next(counter)}", Value="x" * min(size, 4096), Type="String"),
    }


class Flood(Threads):
    """Repeats calls without a pause, whatever their errors are."""

    def __init__(self, calls, threads_each):
        super().__init__()
        self.codes = {name: set() for name in calls}

        def repeat(name):
            while not self.stopping.is_set():
                self.codes[name].add(error_of(calls[name])[0])

        self.threads = [threading.Thread(target=repeat, args=(name,)) for name in calls for _ in range(threads_each)]
