"""Under load, each machine in turn loses power and is replaced at another address. Then all lose power at once."""

import contextlib
import itertools
import json
import re
import socket
import threading
import time

from botocore.exceptions import BotoCoreError, ClientError

from machines import site
from support import streams
from support.harness import Threads, create, until
from support.namespaces import inside
from support.resources import create_table
from support.stack_cases import allow, trust
from test_install import Site, join_command

FLOATING = 100
ADDRESS = f"10.0.0.{FLOATING}"
MOVE_SECONDS, PAUSE_SECONDS = 5, 23
KEYS = "abc"
# Appends the numbers that it gets to a list for each source and key.
TRIGGER = """
import base64, collections, boto3
db = boto3.client("dynamodb")

def handler(event, context):
    numbers = collections.defaultdict(list)
    for record in event["Records"]:
        if "kinesis" in record:
            key, n = base64.b64decode(record["kinesis"]["data"]).decode().split()
            numbers[f"kinesis {key}"].append({"N": n})
        else:
            image = record["dynamodb"]["NewImage"]
            numbers[f"dynamodb {image['id']['S']}"].append(image["n"])
    for key, added in numbers.items():
        db.update_item(
            TableName="seen",
            Key={"id": {"S": key}},
            UpdateExpression="SET n = list_append(if_not_exists(n, :none), :added)",
            ExpressionAttributeValues={":none": {"L": []}, ":added": {"L": added}},
        )
"""


def deploy(machines):
    s3, db, kinesis, iam, functions = (
        machines.client(FLOATING, service) for service in ("s3", "dynamodb", "kinesis", "iam", "lambda")
    )
    s3.create_bucket(Bucket="data")
    create_table(db, "seen")
    table = create_table(db, "data", "NEW_IMAGE")["TableDescription"]
    kinesis.create_stream(StreamName="data", ShardCount=1)
    stream = kinesis.describe_stream_summary(StreamName="data")["StreamDescriptionSummary"]
    role = iam.create_role(RoleName="all", AssumeRolePolicyDocument=json.dumps(trust("lambda")))["Role"]["Arn"]
    iam.put_role_policy(RoleName="all", PolicyName="all", PolicyDocument=json.dumps(allow("*")))
    create(functions, "trigger", {"app.py": TRIGGER}, role=role, MemorySize=1024, Timeout=60)
    for arn in (table["LatestStreamArn"], stream["StreamARN"]):
        streams.read(functions, "trigger", arn)


class Load(Threads):
    """Writes to each service through the floating address, and connects to that address. Nothing is retried."""

    def __init__(self, machines):
        super().__init__()
        self.machines = machines
        # A request that the lost machine has received gets no response, so the clients do not wait long.
        clients = (machines.client(FLOATING, service, read_timeout=3) for service in ("s3", "dynamodb", "kinesis"))
        self.s3, self.db, self.kinesis = clients
        steps = {"address": self.connect, "s3": self.put_object, "dynamodb": self.add, "kinesis": self.put_record}
        # For each step, the time, the key and the number of each success.
        self.successes, self.rejections = {name: [] for name in steps}, []
        self.threads = [threading.Thread(target=self.repeat, args=step) for step in steps.items()]

    def connect(self, key, n):
        socket.create_connection((ADDRESS, 9100), 0.3).close()

    def put_object(self, key, n):
        self.s3.put_object(Bucket="data", Key=f"{key}/{n}", Body=b"%d " % n * 100)
        return n

    def add(self, key, _):
        change = {"UpdateExpression": "ADD n :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}
        response = self.db.update_item(TableName="data", Key={"id": {"S": key}}, ReturnValues="ALL_NEW", **change)
        return int(response["Attributes"]["n"]["N"])

    def put_record(self, key, n):
        self.kinesis.put_record(StreamName="data", PartitionKey=key, Data=f"{key} {n}".encode())
        return n

    def repeat(self, name, step):
        with inside(self.machines.office):
            for n, key in itertools.takewhile(lambda _: not self.stopping.wait(0.2), enumerate(itertools.cycle(KEYS))):
                with contextlib.suppress(OSError, BotoCoreError):
                    try:
                        number = step(key, n)
                        self.successes[name].append((time.monotonic(), key, number))
                    except ClientError as error:
                        if error.response["ResponseMetadata"]["HTTPStatusCode"] < 500:
                            self.rejections.append(str(error))

    def proceed(self):
        before = {name: len(all) for name, all in self.successes.items()}
        has_more = lambda: all(len(self.successes[name]) >= count + 20 for name, count in before.items())
        until(has_more, "20 more writes to each service", 240)

    def longest_pauses(self):
        times = {name: [at for at, *_ in all] for name, all in self.successes.items()}
        return {name: round(max(b - a for a, b in itertools.pairwise(all)), 1) for name, all in times.items()}

    def acknowledged(self, name, key):
        return [n for _, one, n in self.successes[name] if one == key]


def assert_nothing_is_lost(machines, load):
    s3, db = (machines.client(FLOATING, service) for service in ("s3", "dynamodb"))
    stored = lambda table, key: db.get_item(TableName=table, Key={"id": {"S": key}}, ConsistentRead=True)["Item"]["n"]
    # A batch may be delivered again, so only the first delivery of a number counts.
    seen = lambda key: list(dict.fromkeys(int(one["N"]) for one in stored("seen", key)["L"]))
    for key in KEYS:
        for n in load.acknowledged("s3", key):
            assert s3.get_object(Bucket="data", Key=f"{key}/{n}")["Body"].read() == b"%d " % n * 100

        # After a lost increment, a later one would return the same number.
        counts, last = load.acknowledged("dynamodb", key), int(stored("data", key)["N"])
        assert counts == sorted(set(counts)) and counts[-1] <= last
        until(lambda: last in seen(f"dynamodb {key}"), f"the last change of {key} is delivered", 240, every=1)
        assert seen(f"dynamodb {key}") == list(range(1, last + 1))

        records = load.acknowledged("kinesis", key)
        until(lambda: records[-1] in seen(f"kinesis {key}"), f"the last record of {key} is delivered", 240, every=1)
        assert [n for n in seen(f"kinesis {key}") if n in records] == records


def test_each_machine_loses_power_and_is_replaced_at_another_address(tmp_path):
    with site(tmp_path, has_disks=True) as (office, boot):
        machines = Site(office, boot)
        printed = machines[1].run(f"hearth init --floating-ip {ADDRESS}").stdout
        for number, command in zip((2, 3), re.findall(r"hearth join \S+.*", printed), strict=True):
            machines[number].run(command)
        machines.read_secrets(1)
        wait_until_healthy = lambda machine: until(lambda: machine.run("hearth doctor"), "a healthy cluster", 240, 1)
        wait_until_healthy(machines[1])
        with inside(office):
            deploy(machines)

        with Load(machines) as load:
            load.proceed()
            for number in (1, 2, 3):
                survivor, new = machines[number + 1], machines[number + 3]
                machines[number].power_off()
                if number == 1:
                    # The first machine had the primary.
                    during_failover = survivor.run("hearth doctor", check=False).stdout
                load.proceed()
                until(lambda: survivor.run(f"hearth leave --machine {number}"), "the lost machine is removed", 120, 1)
                new.run(join_command(survivor))
                wait_until_healthy(new)
                load.proceed()
            pauses = load.longest_pauses()
            print(f"\nthe longest pauses, in seconds: {pauses}")

            # No copy stays in any memory, so only the synced data is left.
            last = [machines[number] for number in (4, 5, 6)]
            for step in ("cut_power", "power_off", "power_on"):
                for machine in last:
                    getattr(machine, step)()
            load.proceed()
        wait_until_healthy(last[0])
        with inside(office):
            assert_nothing_is_lost(machines, load)
        print({name: len(all) for name, all in load.successes.items()})
        assert load.rejections == []
        assert pauses.pop("address") <= MOVE_SECONDS
        assert max(pauses.values()) <= PAUSE_SECONDS
        assert "is electing a new primary" in during_failover and "data is lost" not in during_failover
