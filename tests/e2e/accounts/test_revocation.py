"""Work that acts as its caller ends when the caller's credentials do."""

import datetime
import json

import pytest

from support.accounts import Account, accounts, create_account
from support.harness import Cluster, until
from support.principals import Principal, allow, create_role, create_user, deny, error_of, policy
from support.stacks import settled
from support.urls import ask

# The stack waits for a signal, and then creates an administrator.
TEMPLATE = {
    "Resources": {
        "Handle": {"Type": "AWS::CloudFormation::WaitConditionHandle"},
        "Wait": {
            "Type": "AWS::CloudFormation::WaitCondition",
            "Properties": {"Handle": {"Ref": "Handle"}, "Timeout": "600"},
        },
        "Admin": {
            "Type": "AWS::IAM::User",
            "DependsOn": "Wait",
            "Properties": {"UserName": "admin", "ManagedPolicyArns": ["arn:aws:iam::aws:policy/AdministratorAccess"]},
        },
    }
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("revocation")) as cluster:
        yield cluster


def rotated(account):
    keys = json.loads(accounts(account.cluster, "rotate-key", account.name, "--json").stdout)
    return Account(account.cluster, {**account.keys, **keys})


def role_session(account, caller):
    role = create_role(account, {"AWS": account.id}, allow(), name="deployer")
    return Principal(account, caller.sts.assume_role(RoleArn=role, RoleSessionName="ci")["Credentials"])


# Each of these returns a caller, and a function that revokes it and returns the account with valid credentials.


def nothing_revoked(red):
    return red.root, lambda: red


def root_key(red):
    return red.root, lambda: rotated(red)


def session_from_root_key(red):
    return role_session(red, red.root), lambda: rotated(red)


def deleted_key(red):
    user = create_user(red, allow())
    key = {name: user.credentials[name] for name in ("UserName", "AccessKeyId")}
    return user, lambda: red.root.iam.delete_access_key(**key) and red


def role_with_the_same_name(red):
    def revoke():
        red.root.iam.delete_role_policy(RoleName="deployer", PolicyName="own")
        red.root.iam.delete_role(RoleName="deployer")
        return create_role(red, "lambda", allow(), name="deployer") and red

    return role_session(red, create_user(red, allow())), revoke


def revoked_sessions(red):
    """The policy that AWS's console attaches for "Revoke active sessions"."""

    def revoke():
        now = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=1)
        statement = deny(Condition={"DateLessThan": {"aws:TokenIssueTime": f"{now:%Y-%m-%dT%H:%M:%SZ}"}})
        return (
            red.root.iam.put_role_policy(RoleName="deployer", PolicyName="no", PolicyDocument=policy(statement)) and red
        )

    return role_session(red, create_user(red, allow())), revoke


@pytest.mark.parametrize(
    "case", [nothing_revoked, root_key, session_from_root_key, deleted_key, role_with_the_same_name, revoked_sessions]
)
def test_a_stack_that_waits_for_a_signal_does_not_resume_as_a_revoked_caller(cluster, case):
    red = create_account(cluster, case.__name__.replace("_", "-"))
    caller, revoke = case(red)
    caller.cloudformation.create_stack(
        StackName="s", TemplateBody=json.dumps(TEMPLATE), Capabilities=["CAPABILITY_NAMED_IAM"]
    )

    def resource(name):
        return red.root.cloudformation.describe_stack_resource(StackName="s", LogicalResourceId=name)[
            "StackResourceDetail"
        ]

    until(lambda: resource("Wait"), "the stack waits")
    url = resource("Handle")["PhysicalResourceId"].replace("http://127.0.0.1:9100", cluster.info["endpoint"])
    red = revoke()
    ask(url, method="PUT", body={"Status": "SUCCESS", "UniqueId": "a", "Data": "", "Reason": ""})

    status = settled(red.root.cloudformation, "s")["StackStatus"]
    has_admin = not error_of(red.root.iam.get_user, UserName="admin")[0]
    assert (status == "CREATE_COMPLETE", has_admin) == (case is nothing_revoked,) * 2
    # The owner can clean up with the new credentials.
    red.root.cloudformation.delete_stack(StackName="s")
    until(lambda: error_of(red.root.cloudformation.describe_stacks, StackName="s")[0], "the stack is deleted")


@pytest.mark.parametrize("denied", [None, ("dead", "sqs:DeleteMessage"), ("q", "sqs:SendMessage")], ids=str)
def test_a_message_move_task_fails_when_its_key_is_revoked_or_a_queue_denies_it(cluster, name, denied):
    red = create_account(cluster, name)
    sqs, source = red.root.sqs, red.arn("sqs", "dead")
    dead = sqs.create_queue(QueueName="dead")["QueueUrl"]
    redrive = json.dumps({"deadLetterTargetArn": source, "maxReceiveCount": 1})
    sqs.create_queue(QueueName="q", Attributes={"RedrivePolicy": redrive})
    for _ in range(6):
        sqs.send_message_batch(QueueUrl=dead, Entries=[{"Id": str(n), "MessageBody": "x"} for n in range(10)])
    sqs.start_message_move_task(SourceArn=source, DestinationArn=red.arn("sqs", "q"), MaxNumberOfMessagesPerSecond=1)

    task = lambda: sqs.list_message_move_tasks(SourceArn=source)["Results"][0]

    def deny_in_policy(queue, action, **members):
        text = policy(deny(action, red.arn("sqs", queue), Principal="*", **members))
        sqs.set_queue_attributes(QueueUrl=dead.removesuffix("dead") + queue, Attributes={"Policy": text})

    # This is CDK's `enforceSSL`. The task's own calls count as secure.
    deny_in_policy("q", "sqs:SendMessage", Condition={"Bool": {"aws:SecureTransport": "false"}})
    moved = task()["ApproximateNumberOfMessagesMoved"]
    until(lambda: task()["ApproximateNumberOfMessagesMoved"] > moved + 1, "the task continues", every=0.2)

    if denied:
        deny_in_policy(*denied)
    else:
        sqs = rotated(red).root.sqs
    until(lambda: task()["Status"] != "RUNNING", "the task ends", every=0.2)
    assert (task()["Status"], task()["FailureReason"]) == ("FAILED", "AccessDenied")


def test_a_live_tail_session_ends_when_its_key_is_revoked(cluster):
    red = create_account(cluster, "tailing")
    red.root.logs.create_log_group(logGroupName="g")
    events = iter(red.root.logs.start_live_tail(logGroupIdentifiers=[red.arn("logs", "log-group:g")])["responseStream"])
    assert "sessionStart" in next(events)

    rotated(red)
    # An open session sends an update every second, for three hours.
    assert len(list(zip(events, range(30), strict=False))) < 30
