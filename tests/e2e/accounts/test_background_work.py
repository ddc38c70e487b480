"""Each kind of background work against a rate limit, a suspension, a revoked key, a deleted role and a `Deny`.

Each kind gets an account of its own, red, and a backlog of 80 units there. A rate of 2 keeps the backlog going for about 40
seconds, without any request of red. Every unit leaves an effect with a time, usually a message in a queue of blue."""

import contextlib
import datetime
import functools
import json
import pathlib
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from support.accounts import Account, accounts, create_account
from support.harness import Cluster, create, permit_service, until
from support.principals import allow, create_role, create_user, deny, error_of, policy
from support.workflows import Workflows, chain, task

UNITS, RATE = 80, 2
# Limits the load on a debug build that shares a core: each control must apply while its backlog lasts.
KINDS_AT_ONCE = 4
# The time for which stopped work is watched.
WATCH_S = 2.5
PRINT = {"app.py": "def handler(event, context):\n    print('EFFECT')\n"}

SERVICES = pathlib.Path(__file__).parents[3] / "services"
# The services whose background work has no class below, with the reason.
NOT_SWEPT = {
    **dict.fromkeys(["apigateway", "apigatewayv2", "ce", "cloudtrail"], "it writes the cluster's own records"),
    **dict.fromkeys(["hearth", "iam", "kms", "organizations"], "it updates and expires documents, and calls nothing"),
    **dict.fromkeys(["firehose", "logs"], "its deliveries are admitted like those of rules, but merge any backlog"),
    "lambda-web": "a job checks or removes one revision that a request named, so no backlog forms",
    "sqs": "a move task calls nothing, and has a test of its own",
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("background")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def blue(cluster):
    return create_account(cluster, "blue")


@functools.cache
def client(account, service):
    return account.client(service, retries=20)


def in_batches(entry):
    return [[entry(str(number)) for number in range(first, first + 10)] for first in range(0, UNITS, 10)]


class Work:
    """A backlog in a new account. `prepare` creates the resources, and `start` releases all units with few requests."""

    # The folder in services/, and the service that assumes the work's role, if it has one.
    service, trusted = None, None
    # Whether the work acts as the caller who started it.
    is_callers = False
    units = UNITS
    # Work that was admitted just before a control applied gets this long to leave its effect.
    grace_s = 2.5

    def __init__(self, cluster, blue, test):
        self.cluster, self.blue, self.name = cluster, blue, f"{test}-{type(self).__name__.lower()}"
        self.red = create_account(cluster, self.name)
        self.role = self.trusted and create_role(self.red, self.trusted, allow(), name="work")
        self.sqs, self.times = client(blue, "sqs"), []
        self.url, self.arn = self.sqs.create_queue(QueueName=self.name)["QueueUrl"], blue.arn("sqs", self.name)
        self.set_policy(allow("sqs:SendMessage", self.arn, Principal="*"))
        self.prepare()

    def limit_rate(self):
        accounts(self.cluster, "update", self.name, "--request-rate", RATE)
        self.started = time.time()

    def begin(self):
        self.limit_rate()
        self.start()
        until(self.effects, "the work has begun", every=0.5)

    def api(self, service):
        return client(self.red, service)

    def set_policy(self, *statements):
        self.sqs.set_queue_attributes(QueueUrl=self.url, Attributes={"Policy": policy(*statements)})

    def effects(self):
        """Returns the times of all effects so far."""
        members = {"MaxNumberOfMessages": 10, "VisibilityTimeout": 3600, "AttributeNames": ["SentTimestamp"]}
        while messages := self.sqs.receive_message(QueueUrl=self.url, **members).get("Messages"):
            own = [message for message in messages if "s3:TestEvent" not in message["Body"]]
            self.times += [int(message["Attributes"]["SentTimestamp"]) / 1000 for message in own]
        return sorted(self.times)

    def deny(self):
        self.set_policy(
            allow("sqs:SendMessage", self.arn, Principal="*"), deny("sqs:SendMessage", self.arn, Principal="*")
        )

    def revoke_key(self):
        keys = json.loads(accounts(self.cluster, "rotate-key", self.name, "--json").stdout)
        self.red = Account(self.cluster, {**self.red.keys, **keys})

    def delete_role(self):
        self.api("iam").delete_role_policy(RoleName="work", PolicyName="own")
        self.api("iam").delete_role(RoleName="work")

    def watch(self):
        """Waits, and returns the period in which work that has just been stopped must have no effect."""
        start = time.time() + self.grace_s
        time.sleep(self.grace_s + WATCH_S)
        return start, time.time()

    def check_stopped(self):
        start, _ = self.watch()
        times = self.effects()
        assert len(times) < self.units, "the backlog was complete, so the test shows nothing"
        assert [at for at in times if at >= start] == []


class StandardWorkflow(Work):
    service, trusted, kind = "stepfunctions", "states", "STANDARD"

    def prepare(self):
        send = task("sqs:sendMessage", {"QueueUrl": self.url, "MessageBody": "x"})
        definition = json.dumps(chain(All={"Type": "Map", "ItemProcessor": chain(Send=send), "MaxConcurrency": 8}))
        members = {"name": "m", "definition": definition, "roleArn": self.role, "type": self.kind}
        self.machine = self.api("stepfunctions").create_state_machine(**members)["stateMachineArn"]

    def start(self):
        self.api("stepfunctions").start_execution(stateMachineArn=self.machine, input=json.dumps([0] * UNITS))


class ExpressWorkflow(StandardWorkflow):
    kind = "EXPRESS"


class Rule(Work):
    service, trusted = "events", "events"

    def prepare(self):
        self.api("events").put_rule(Name="r", EventPattern='{"source": ["test"]}')
        self.api("events").put_targets(Rule="r", Targets=[{"Id": "t", "Arn": self.arn, "RoleArn": self.role}])

    def start(self):
        for entries in in_batches(lambda _: {"Source": "test", "DetailType": "t", "Detail": "{}"}):
            self.api("events").put_events(Entries=entries)


class Schedule(Work):
    """The backlog starts by itself. Each unit counts twice for the rate: as a tick and as a call."""

    service, trusted, units = "scheduler", "scheduler", 40

    def prepare(self):
        scheduler, target = self.api("scheduler"), {"Arn": self.arn, "RoleArn": self.role, "Input": "x"}
        at = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=20)
        members = {"ScheduleExpression": f"at({at:%Y-%m-%dT%H:%M:%S})", "FlexibleTimeWindow": {"Mode": "OFF"}}
        for number in range(self.units):
            scheduler.create_schedule(Name=f"s{number}", Target=target, **members)
        self.limit_rate()

    def begin(self):
        until(self.effects, "the work has begun", every=0.5)


class Subscription(Work):
    service = "sns"

    def prepare(self):
        self.topic = self.api("sns").create_topic(Name="t")["TopicArn"]
        shared = policy(allow("sns:Subscribe", self.topic, Principal={"AWS": self.blue.id}))
        self.api("sns").set_topic_attributes(TopicArn=self.topic, AttributeName="Policy", AttributeValue=shared)
        client(self.blue, "sns").subscribe(TopicArn=self.topic, Protocol="sqs", Endpoint=self.arn)

    def start(self):
        for entries in in_batches(lambda number: {"Id": number, "Message": "x"}):
            self.api("sns").publish_batch(TopicArn=self.topic, PublishBatchRequestEntries=entries)


class BucketNotification(Work):
    service = "s3events"

    def prepare(self):
        s3 = self.api("s3")
        s3.create_bucket(Bucket=self.name)
        for number in range(UNITS):
            s3.put_object(Bucket=self.name, Key=str(number), Body=b"")
        queues = {"QueueConfigurations": [{"QueueArn": self.arn, "Events": ["s3:ObjectRemoved:*"]}]}
        s3.put_bucket_notification_configuration(Bucket=self.name, NotificationConfiguration=queues)

    def start(self):
        self.api("s3").delete_objects(Bucket=self.name, Delete={"Objects": [{"Key": str(n)} for n in range(UNITS)]})


class Alarm(Work):
    """One alarm's state changes those of many composite alarms, which notify a topic of blue."""

    service = "cloudwatch"

    def prepare(self):
        sns, cloudwatch = client(self.blue, "sns"), self.api("cloudwatch")
        self.topic = sns.create_topic(Name=self.name)["TopicArn"]
        self.share_topic(allow)
        sns.subscribe(TopicArn=self.topic, Protocol="sqs", Endpoint=self.arn)
        metric = {"Namespace": "n", "MetricName": "m", "Statistic": "Sum", "Period": 3600, "EvaluationPeriods": 1}
        rule = {"Threshold": 1, "ComparisonOperator": "GreaterThanThreshold", "TreatMissingData": "ignore"}
        cloudwatch.put_metric_alarm(AlarmName="child", **metric, **rule)
        for number in range(UNITS):
            cloudwatch.put_composite_alarm(AlarmName=f"a{number}", AlarmRule="ALARM(child)", AlarmActions=[self.topic])

    def share_topic(self, effect):
        text = policy(effect("sns:Publish", self.topic, Principal={"Service": "cloudwatch.amazonaws.com"}))
        client(self.blue, "sns").set_topic_attributes(TopicArn=self.topic, AttributeName="Policy", AttributeValue=text)

    def start(self):
        self.api("cloudwatch").set_alarm_state(AlarmName="child", StateValue="ALARM", StateReason="test")

    def deny(self):
        self.share_topic(deny)


class Pipe(Work):
    service, trusted = "pipes", "pipes"

    def prepare(self):
        self.source = self.api("sqs").create_queue(QueueName="source")["QueueUrl"]
        self.connect(self.red.arn("sqs", "source"))

    def connect(self, source):
        members = {"SourceParameters": {"SqsQueueParameters": {"BatchSize": 1}}, "RoleArn": self.role}
        self.api("pipes").create_pipe(Name="p", Source=source, Target=self.arn, **members)

    def start(self):
        for entries in in_batches(lambda number: {"Id": number, "MessageBody": "x"}):
            self.api("sqs").send_message_batch(QueueUrl=self.source, Entries=entries)


class FunctionWork(Work):
    """Work whose effects are the invocations of red's function `f`."""

    def effects(self):
        events = self.api("logs").filter_log_events(logGroupName="/aws/lambda/f", filterPattern="EFFECT")["events"]
        return sorted(event["timestamp"] / 1000 for event in events)


class Mapping(FunctionWork, Pipe):
    service, trusted = "lambda", "lambda"
    # The messages that it has received still run: at most two, each with a receive and a batch.
    grace_s = Work.grace_s + 4 / RATE

    def connect(self, source):
        create(self.api("lambda"), "f", PRINT, role=self.role)
        self.api("logs").create_log_group(logGroupName="/aws/lambda/f")
        members = {"BatchSize": 1, "ScalingConfig": {"MaximumConcurrency": 2}}
        self.api("lambda").create_event_source_mapping(FunctionName="f", EventSourceArn=source, **members)

    def deny(self):
        text = policy(deny("sqs:ReceiveMessage", self.red.arn("sqs", "source"), Principal="*"))
        self.api("sqs").set_queue_attributes(QueueUrl=self.source, Attributes={"Policy": text})


class Rotation(FunctionWork):
    """Each rotation has four steps."""

    service = "secretsmanager"

    def prepare(self):
        create(self.api("lambda"), "f", PRINT, role=self.red.role)
        permit_service(self.api("lambda"), "f", "secretsmanager")
        for number in range(UNITS // 4):
            self.api("secretsmanager").create_secret(Name=f"s{number}", SecretString="x")

    def start(self):
        secrets, function = self.api("secretsmanager"), self.red.arn("lambda", "function:f")

        def rotate(name):
            # The response comes after the last step, so that of a stopped rotation may never come.
            with contextlib.suppress(BotoCoreError, ClientError):
                secrets.rotate_secret(SecretId=name, RotationLambdaARN=function)

        for number in range(UNITS // 4):
            threading.Thread(target=rotate, args=[f"s{number}"], daemon=True).start()
            time.sleep(1 / RATE)

    def deny(self):
        self.api("lambda").remove_permission(FunctionName="f", StatementId="secretsmanager")


class Stack(Work):
    """A stack of the root user, whose effects are its parameters. Each resource takes several writes."""

    service, is_callers, units = "cloudformation", True, 60

    def prepare(self):
        self.stacks = self.api("cloudformation")

    def start(self):
        def parameter(number):
            properties = {"Name": f"/effects/{number}", "Type": "String", "Value": "x"}
            after = {"DependsOn": f"P{number - 1}"} if number else {}
            return {"Type": "AWS::SSM::Parameter", "Properties": properties, **after}

        template = json.dumps({"Resources": {f"P{number}": parameter(number) for number in range(self.units)}})
        role = {"RoleARN": self.role} if self.role else {}
        self.stacks.create_stack(StackName="s", TemplateBody=template, DisableRollback=True, **role)

    def effects(self):
        pages = self.api("ssm").get_paginator("describe_parameters").paginate(PaginationConfig={"PageSize": 50})
        return sorted(one["LastModifiedDate"].timestamp() for page in pages for one in page["Parameters"])

    # The root user has no policies, and a parameter has none either.
    deny = None


class StackOfUser(Stack):
    def prepare(self):
        self.user = create_user(self.red, allow())
        self.stacks, self.user_name = self.user.cloudformation, self.user.credentials["UserName"]

    def revoke_key(self):
        key = self.user.credentials["AccessKeyId"]
        self.api("iam").update_access_key(UserName=self.user_name, AccessKeyId=key, Status="Inactive")

    def deny(self):
        self.api("iam").put_user_policy(UserName=self.user_name, PolicyName="no", PolicyDocument=policy(deny("ssm:*")))


class StackWithRole(Stack):
    trusted, is_callers = "cloudformation", False

    def deny(self):
        self.api("iam").put_role_policy(RoleName="work", PolicyName="no", PolicyDocument=policy(deny("ssm:*")))


def subclasses(kind):
    return {found for one in kind.__subclasses__() for found in (one, *subclasses(one))}


# Schedules come first, because they wait for their time.
KINDS = sorted((kind for kind in subclasses(Work) if kind.service), key=lambda kind: (kind != Schedule, kind.__name__))


def sweep(cluster, blue, name, scenario, kinds=KINDS):
    """Runs a scenario for each kind. The first line of a failure names every kind that failed."""

    def run(kind):
        work = kind(cluster, blue, name)
        try:
            work.begin()
            scenario(work)
        finally:
            # The rest of the backlog would slow down the next kinds.
            accounts(cluster, "suspend", work.name)

    with ThreadPoolExecutor(KINDS_AT_ONCE) as pool:
        runs = {kind.__name__: pool.submit(run, kind) for kind in kinds}
    errors = {kind: run.exception() for kind, run in runs.items() if run.exception()}
    if errors:
        pytest.fail(f"{', '.join(errors)}: " + "\n".join(f"{error} ({kind})" for kind, error in errors.items()))


def test_each_service_with_background_work_is_swept():
    hooks = re.compile(r"\.with_(background_task|delivery_handler|periodic_task|timers)\b")
    working = {path.relative_to(SERVICES).parts[0] for path in SERVICES.rglob("*.rs") if hooks.search(path.read_text())}
    assert working - {kind.service for kind in KINDS} == set(NOT_SWEPT)


@pytest.mark.long
def test_work_keeps_to_the_rate_pauses_while_suspended_and_loses_nothing(cluster, blue):
    def scenario(work):
        time.sleep(2)
        accounts(cluster, "suspend", work.name)
        start, end = work.watch()
        accounts(cluster, "update", work.name, "--request-rate", 0)
        accounts(cluster, "resume", work.name)
        until(lambda: len(work.effects()) >= work.units, "the backlog is complete", timeout=180, every=1)
        times = work.effects()

        # A burst and an overdraft of a second's worth each are allowed.
        before = [at - work.started for at in times if at < start]
        assert all(at >= (number - 2 * RATE) / RATE for number, at in enumerate(before)), before
        assert [at for at in times if start <= at < end] == []
        assert times[-1] >= end, "the backlog was complete, so the test shows nothing"

    sweep(cluster, blue, "suspended", scenario)


@pytest.mark.long
def test_a_revoked_key_stops_only_its_own_work_and_a_deleted_role_stops_the_roles(cluster, blue):
    def scenario(work):
        work.revoke_key()
        if work.is_callers:
            return work.check_stopped()

        revoked = time.time()
        until(lambda: work.effects()[-1] > revoked + 1, "the work continues", every=0.5)
        if work.role:
            work.delete_role()
            work.check_stopped()

    sweep(cluster, blue, "revoked", scenario)


@pytest.mark.long
def test_a_deny_stops_running_work(cluster, blue):
    def scenario(work):
        work.deny()
        work.check_stopped()

    sweep(cluster, blue, "denied", scenario, [kind for kind in KINDS if kind.deny])


def test_nested_executions_keep_to_the_rate(cluster):
    flows = Workflows(create_account(cluster, "nested"), retries=20)
    child = {"StateMachineArn": flows.create(chain(One={"Type": "Pass"}), type="EXPRESS")}
    start = task("states:startExecution", child)
    parent = flows.create(chain(All={"Type": "Map", "ItemProcessor": chain(Start=start)}))
    accounts(cluster, "update", "nested", "--request-rate", 5)

    ended = flows.ended(flows.start(parent, [{}] * 30))
    assert ended["status"] == "SUCCEEDED"
    assert (ended["stopDate"] - ended["startDate"]).total_seconds() >= (30 - 2 * 5) / 5 - 0.5


def test_deliveries_to_fifo_queues_keep_to_the_rate_and_their_order(cluster):
    red = create_account(cluster, "ordered")
    sns, sqs, queue = red.client("sns"), red.client("sqs"), red.arn("sqs", "q.fifo")
    topic = sns.create_topic(Name="t.fifo", Attributes={"FifoTopic": "true", "ContentBasedDeduplication": "true"})
    attributes = {"FifoQueue": "true", "Policy": policy(allow("sqs:SendMessage", queue, Principal="*"))}
    url = sqs.create_queue(QueueName="q.fifo", Attributes=attributes)["QueueUrl"]
    sns.subscribe(TopicArn=topic["TopicArn"], Protocol="sqs", Endpoint=queue, Attributes={"RawMessageDelivery": "true"})
    accounts(cluster, "update", "ordered", "--request-rate", RATE)

    entries = in_batches(lambda number: {"Id": number, "Message": number, "MessageGroupId": "g"})[0]
    assert not sns.publish_batch(TopicArn=topic["TopicArn"], PublishBatchRequestEntries=entries)["Failed"]
    messages = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, AttributeNames=["SentTimestamp"])["Messages"]
    assert [message["Body"] for message in messages] == [entry["Message"] for entry in entries]
    times = [int(message["Attributes"]["SentTimestamp"]) / 1000 for message in messages]
    assert times[-1] - times[0] >= (10 - 2 * RATE) / RATE - 1


@pytest.mark.parametrize("command", ["rotate-key", "suspend"])
def test_a_long_poll_ends_with_its_callers_access(cluster, command):
    red = create_account(cluster, f"polling-{command}")
    sqs, states = red.client("sqs"), red.client("stepfunctions")
    url, activity = sqs.create_queue(QueueName="q")["QueueUrl"], states.create_activity(name="a")["activityArn"]

    with ThreadPoolExecutor(2) as pool:
        polls = [
            pool.submit(error_of, sqs.receive_message, QueueUrl=url, WaitTimeSeconds=20),
            pool.submit(error_of, states.get_activity_task, activityArn=activity),
        ]
        time.sleep(1)
        accounts(cluster, command, red.name)
        assert all(poll.result(15)[0] for poll in polls)
