"""The customer managed keys of buses, archives, schedules and pipes control access to them."""

import datetime
import json

import pytest

from support.harness import until
from support.principals import ACCOUNT, allow, create_role, create_user, error_of, is_denied, policy
from support.resources import create_queue, next_json
from support.stacks import Services

ROOT = allow("kms:*", Principal={"AWS": f"arn:aws:iam::{ACCOUNT}:root"})


@pytest.fixture(scope="module")
def api(cluster):
    return Services(cluster)


def create_key(api, *statements):
    return api("kms").create_key(Policy=policy(ROOT, *statements))["KeyMetadata"]["Arn"]


def in_context(name, arn):
    return {"Condition": {"StringEquals": {f"kms:EncryptionContext:{name}": arn}}}


def key_of_bus(api, name):
    arn = f"arn:aws:events:us-east-1:{ACCOUNT}:event-bus/{name}"
    service = {"Service": "events.amazonaws.com"}
    return create_key(api, allow("kms:*", Principal=service, **in_context("aws:events:event-bus:arn", arn)))


def test_a_bus_accepts_events_only_while_eventbridge_can_use_its_key(cluster, api, name):
    events, key = api("events"), key_of_bus(api, name)
    for wrong in create_key(api), key_of_bus(api, "other"), "alias/missing":
        assert is_denied(events.create_event_bus, Name=name, KmsKeyIdentifier=wrong)
    events.create_event_bus(Name=name, KmsKeyIdentifier=key)
    assert is_denied(events.update_event_bus, Name=name, KmsKeyIdentifier=create_key(api))

    sender = create_user(cluster, allow("events:PutEvents")).events
    entry = {"EventBusName": name, "Source": "shop", "DetailType": "order", "Detail": "{}"}
    put = lambda: sender.put_events(Entries=[entry])["Entries"][0]
    assert "EventId" in put()
    api("kms").disable_key(KeyId=key)
    assert "DisabledException" in until(lambda: put().get("ErrorMessage"), "the key is disabled")
    events.update_event_bus(Name=name)
    until(lambda: "EventId" in put(), "the bus has no key")


def test_an_archive_is_not_replayed_without_its_key(api, name):
    events, key = api("events"), key_of_bus(api, name)
    bus = events.create_event_bus(Name=name)["EventBusArn"]
    assert is_denied(events.create_archive, ArchiveName=name, EventSourceArn=bus, KmsKeyIdentifier=create_key(api))
    archive = events.create_archive(ArchiveName=name, EventSourceArn=bus, KmsKeyIdentifier=key)["ArchiveArn"]
    replay = {"ReplayName": name, "EventSourceArn": archive, "Destination": {"Arn": bus}}
    replay |= {"EventStartTime": 0, "EventEndTime": 1}

    api("kms").disable_key(KeyId=key)
    assert is_denied(events.start_replay, **replay)
    assert is_denied(events.update_archive, ArchiveName=name, KmsKeyIdentifier="")
    api("kms").enable_key(KeyId=key)
    events.start_replay(**replay)
    events.update_archive(ArchiveName=name, KmsKeyIdentifier="")
    assert "KmsKeyIdentifier" not in events.describe_archive(ArchiveName=name)


@pytest.mark.parametrize("may_decrypt", [True, False])
def test_the_input_of_a_schedule_needs_its_key(cluster, api, name, may_decrypt):
    key, sqs = create_key(api), api("sqs")
    (target_url, target), (dead_url, dead) = create_queue(sqs, name), create_queue(sqs, f"{name}-dead")
    context = in_context("aws:scheduler:schedule:arn", f"arn:aws:scheduler:us-east-1:{ACCOUNT}:schedule/default/{name}")
    statements = [allow("sqs:SendMessage"), *([allow("kms:Decrypt", key, **context)] if may_decrypt else [])]
    role = create_role(cluster, "scheduler", *statements)
    soon = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=3)
    schedule = {
        "Name": name,
        "ScheduleExpression": f"at({soon:%Y-%m-%dT%H:%M:%S})",
        "FlexibleTimeWindow": {"Mode": "OFF"},
        "KmsKeyArn": key,
        "Target": {"Arn": target, "RoleArn": role, "Input": '{"secret": 1}', "DeadLetterConfig": {"Arn": dead}},
    }
    api("scheduler").create_schedule(**schedule)
    assert next_json(sqs, target_url if may_decrypt else dead_url) == ({"secret": 1} if may_decrypt else {})

    without_key = create_user(cluster, allow(["scheduler:*", "iam:PassRole"])).scheduler
    assert is_denied(without_key.get_schedule, Name=name)
    for call in without_key.create_schedule, without_key.update_schedule:
        assert "kms:GenerateDataKey" in error_of(call, **schedule)[1]


def test_a_pipe_runs_only_while_its_role_can_use_its_key(cluster, api, name):
    key, sqs, pipes = create_key(api), api("sqs"), api("pipes")
    dead_url, dead = create_queue(sqs, f"{name}-dead")
    redrive = json.dumps({"deadLetterTargetArn": dead, "maxReceiveCount": 1})
    source_url, source = create_queue(sqs, name, VisibilityTimeout="1", RedrivePolicy=redrive)
    target_url, target = create_queue(sqs, f"{name}-target")
    role = create_role(cluster, "pipes", allow("sqs:*"))
    pipe = {"Name": name, "RoleArn": role, "Source": source, "Target": target, "KmsKeyIdentifier": key}
    without_key = create_user(cluster, allow(["pipes:*", "iam:PassRole"])).pipes
    assert is_denied(without_key.create_pipe, **pipe)
    arn = pipes.create_pipe(**pipe)["Arn"]
    assert is_denied(without_key.describe_pipe, Name=name)
    assert is_denied(without_key.update_pipe, Name=name, RoleArn=role, KmsKeyIdentifier="")

    sqs.send_message(QueueUrl=source_url, MessageBody="1")
    assert next_json(sqs, dead_url) == 1
    decrypt = policy(allow("kms:Decrypt", key, **in_context("aws:pipe:arn", arn)))
    api("iam").put_role_policy(RoleName=role.split("/")[-1], PolicyName="key", PolicyDocument=decrypt)
    sqs.send_message(QueueUrl=source_url, MessageBody="2")
    assert next_json(sqs, target_url)["body"] == "2"
