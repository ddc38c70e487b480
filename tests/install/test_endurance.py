"""Three machines under a steady, mixed load, with short retention times and certificates: `make test SUITE=endurance`."""

import collections
import datetime
import itertools
import json
import os
import secrets
import statistics
import threading
import time
import urllib.request

import growth
from machines import site
from support.accounts import accounts, create_account
from support.harness import ROLE, ROOT, Threads, create, invoke_ok, permit_service, until
from support.metrics import metric
from support.namespaces import inside
from support.principals import allow, create_role
from support.resources import create_queue, create_table
from support.stacks import Services, Stack
from support.workflows import Workflows, chain, task
from test_install import Site, join_command

MINUTES = float(os.environ.get("ENDURANCE_MINUTES", 120))
SAMPLE_SECONDS, CERTIFICATE_SECONDS = 30, 600
OPTIONS = f"""
[controller]
tls.certificate_life = "{CERTIFICATE_SECONDS}s"
blobs = {{ grace = "2m", collect_every = "30s" }}
backup = {{ every = "10m", keep_local = 1 }}
segments.sweep_every = "20s"
messages = {{ keep_done = "1m", keep_failed = "2m" }}
raft = {{ snapshot_every = 1000, keep_applied = 1200 }}
[worker]
idle_timeout = "2m"
code_cache = "1MiB"
memory_mib = 4096
"""
ECHO = "def handler(event, context):\n    print(str(event)[:200])\n    return 'done'\n"
# The message log keeps 128 MiB of commands, and its journals as much again. Random messages of 200 kB fill both in the run's first third.
MESSAGE = json.dumps({"data": secrets.token_urlsafe(150_000)})
WRITER = """
import boto3
s3, db = boto3.client("s3"), boto3.client("dynamodb")

def handler(event, context):
    key = event["rawPath"][-2:]
    s3.put_object(Bucket="data", Key=key, Body=context.aws_request_id * 100)
    db.put_item(TableName="data", Item={"id": {"S": key}, "request": {"S": context.aws_request_id}})
    return "done"
"""
# The load that invokes each function, once for each of its requests.
FUNCTIONS = {name: name for name in ("invoke", "event", "api", "bus", "stream", "standard", "express")} | {
    "table": "api"
}


class Endpoint:
    """A gateway, with the methods of `harness.Cluster` that the helpers use."""

    def __init__(self, machines, number):
        self.machines, self.number = machines, number
        self.info = {"endpoint": f"http://10.0.0.{number}:9100", "region": "us-east-1"}

    def client(self, service="lambda", **config):
        return self.machines.client(self.number, service, **config)

    def env(self):
        return os.environ | self.machines.secrets | {"AWS_CA_BUNDLE": str(self.machines[1].file("/root/ca.pem"))}


def deploy(first, second, third):
    """Creates the application, and returns a function that sends one request for each kind of load."""
    functions, events, kinesis = first.client(), second.client("events"), third.client("kinesis")
    create_role(first, "lambda", allow(), name="demo")
    arns = {}
    for name in FUNCTIONS:
        code = {"app.py": WRITER if name == "api" else ECHO}
        arns[name] = create(functions, name, code, MemorySize=1024, Timeout=25)["FunctionArn"]
    first.client("s3").create_bucket(Bucket="data")
    kinesis.create_stream(StreamName="data", ShardCount=1)
    _, queue = create_queue(first.client("sqs"), "bus", "events")
    events.put_rule(Name="all", EventPattern='{"source": ["load"]}')
    events.put_targets(Rule="all", Targets=[{"Id": "1", "Arn": queue}])
    functions.create_event_source_mapping(FunctionName="bus", EventSourceArn=queue, BatchSize=1)
    for name, arn in {
        "table": create_table(first.client("dynamodb"), "data", "NEW_IMAGE")["TableDescription"]["LatestStreamArn"],
        "stream": kinesis.describe_stream_summary(StreamName="data")["StreamDescriptionSummary"]["StreamARN"],
    }.items():
        functions.create_event_source_mapping(
            FunctionName=name, EventSourceArn=arn, BatchSize=1, StartingPosition="TRIM_HORIZON"
        )
    permit_service(functions, "api", "apigateway")
    url = first.client("apigatewayv2").create_api(Name="api", ProtocolType="HTTP", Target=arns["api"])["ApiEndpoint"]
    flows, browser = Workflows(third), urllib.request.build_opener(urllib.request.ProxyHandler({}))
    standard = flows.create(chain(Pause={"Type": "Wait", "Seconds": 2}, Call=task(arns["standard"])))
    express = flows.create(chain(Call=task(arns["express"])), type="EXPRESS")
    return {
        "invoke": lambda n: invoke_ok(functions, "invoke", n),
        "event": lambda n: functions.invoke(FunctionName="event", InvocationType="Event", Payload=MESSAGE),
        "api": lambda n: browser.open(f"{url}/{n:02}", timeout=45).read(),
        "bus": lambda n: events.put_events(Entries=[{"Source": "load", "DetailType": str(n), "Detail": MESSAGE}]),
        "stream": lambda n: kinesis.put_record(StreamName="data", PartitionKey=str(n), Data=b"record"),
        "standard": lambda n: flows.start(standard, n),
        "express": lambda n: flows.api.start_sync_execution(stateMachineArn=express)["output"],
    }


def deploy_stack(client, name, role):
    """Creates a stack with new code, and invokes its function. `client` returns the client of a service."""
    code = {"Runtime": "python3.11", "Handler": "index.handler", "Code": {"ZipFile": f"{ECHO}# {name}"}}
    key = {
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    }
    resources = {
        "Lambda::Function": {"FunctionName": name, "Role": role, **code},
        "Logs::LogGroup": {"LogGroupName": f"/aws/lambda/{name}"},
        "SQS::Queue": {},
        "Lambda::EventSourceMapping": {
            "FunctionName": {"Ref": "Function"},
            "EventSourceArn": {"Fn::GetAtt": ["Queue", "Arn"]},
        },
        "S3::Bucket": {},
        "DynamoDB::Table": {"BillingMode": "PAY_PER_REQUEST", **key},
        "StepFunctions::StateMachine": {"RoleArn": role, "Definition": chain(A={"Type": "Pass"})},
    }
    resources = {kind.split("::")[1]: {"Type": f"AWS::{kind}", "Properties": one} for kind, one in resources.items()}
    stack = Stack(client, name, poll_seconds=1)
    stack.expect({"Resources": resources}, "CREATE_COMPLETE")
    invoke_ok(client("lambda"), name)
    return stack


def cycle_stack(api, n):
    assert deploy_stack(api, f"stack{n}", ROLE).delete() == "DELETE_COMPLETE"


def cycle_account(endpoint, n):
    account = create_account(endpoint, f"team{n}")
    deploy_stack(account.client, f"team{n}", account.role)
    accounts(endpoint, "delete", account.name, "--confirm", account.name)


class Load(Threads):
    """Sends each of `requests` every two seconds, and runs each of `cycles` twice a minute."""

    def __init__(self, requests, cycles):
        super().__init__()
        self.counts, self.failures, self.durations = collections.Counter(), [], {name: [] for name in requests}
        self.threads = [
            threading.Thread(target=self.repeat, args=(name, step, 2 if name in requests else 30))
            for name, step in (requests | cycles).items()
        ]

    def repeat(self, name, step, period):
        for n in itertools.count():
            start = time.monotonic()
            try:
                step(n)
                self.counts[name] += 1
            except Exception as error:
                self.failures.append(f"{time.strftime('%X')} {name}: {error!r}")
                print(self.failures[-1], flush=True)
            self.durations.get(name, []).append(time.monotonic() - start)
            if self.stopping.wait(start + period - time.monotonic()):
                return

    def take_latencies(self):
        taken, self.durations = self.durations, {name: [] for name in self.durations}
        return {("p50, ms", name): 1e3 * statistics.median(all) for name, all in taken.items() if all}


def billed_requests(client):
    today, day, counts = datetime.datetime.now(datetime.UTC).date(), datetime.timedelta(days=1), collections.Counter()
    for result in client.get_cost_and_usage(
        TimePeriod={"Start": str(today - day), "End": str(today + day)},
        Granularity="DAILY",
        Metrics=["UsageQuantity"],
        Filter={"Dimensions": {"Key": "USAGE_TYPE", "Values": ["Request"]}},
        GroupBy=[{"Type": "DIMENSION", "Key": "RESOURCE_ID"}],
    )["ResultsByTime"]:
        for group in result["Groups"]:
            name = group["Keys"][0].rpartition(":")[2].rstrip("0123456789")
            counts[name] += round(float(group["Metrics"]["UsageQuantity"]["Amount"]))
    return counts


def test_a_leak_is_growth_but_a_warm_up_and_a_sawtooth_are_not():
    shapes = {"leak": lambda n: 500 + 5 * n, "warm-up": lambda n: min(50 * n, 900), "sawtooth": lambda n: 20 * (n % 25)}
    samples = [{("memory, MiB", name): shape(n) for name, shape in shapes.items()} for n in range(90)]
    assert list(growth.growing(samples)) == [("memory, MiB", "leak")]


def test_resources_level_off_and_the_bill_matches(tmp_path):
    with site(tmp_path) as (office, boot), inside(office):
        machines, samples, minutes = Site(office, boot), [], []
        machines[1].file("/root/options.toml").write_text(OPTIONS)
        machines[1].run("hearth init --options options.toml; hearth ca export >ca.pem")
        for number in (2, 3):
            machines[number].run(join_command(machines[1]))
        machines.read_secrets(1)
        until(lambda: machines[1].run("hearth doctor"), "a healthy cluster", 240, 5)
        endpoints = [Endpoint(machines, number) for number in (1, 2, 3)]
        api = Services(endpoints[1])
        cycles = {"stack": lambda n: cycle_stack(api, n), "team": lambda n: cycle_account(endpoints[0], n)}
        # A node that restarts has another process, so the next sample fails.
        pid = lambda machine, role: int(machine.run(f"systemctl show --value --property MainPID hearth@{role}").stdout)
        pids = {one: {role: pid(one, role) for role in growth.ROLES} for one in machines.machines.values()}

        with Load(deploy(*endpoints), cycles) as load:
            start = time.monotonic()
            while time.monotonic() < start + MINUTES * 60:
                time.sleep(SAMPLE_SECONDS)
                samples.append({**growth.sample(pids), **load.take_latencies()})
                minutes.append((time.monotonic() - start) / 60)
                if len(samples) % 4 == 0:
                    growth.draw(samples, minutes, ROOT / "target/endurance.svg")
                    print(f"minute {minutes[-1]:.0f}: {dict(load.counts)}", flush=True)

        for number, port in itertools.product((1, 2, 3), (7480, 7580, 9180)):
            left = metric({"admin_addr": f"10.0.0.{number}:{port}"}, "hearth_tls_certificate_seconds_left")
            assert 0 < left <= CERTIFICATE_SECONDS
        sent = {name: load.counts[FUNCTIONS.get(name, name)] for name in (*FUNCTIONS, *cycles)}
        until(lambda: billed_requests(api("ce")) >= collections.Counter(sent), f"a bill for {sent}", 120, 2)
        billed, growing = dict(billed_requests(api("ce"))), growth.growing(samples)
        print(f"sent: {sent}\nbilled: {billed}\ngrowing: {growing}")
        assert (load.failures, growing, billed) == ([], {}, sent)
