"""Each invocation has a record that explains it, without any set-up."""

import json
import os
import shutil
import signal
import urllib.request

import pytest
from botocore.exceptions import ReadTimeoutError

from support.at_rest import holders, wait_until_uploaded
from support.harness import Cluster, create, hearth, invoke, until
from support.principals import allow, create_role, create_user, deny, error_of, is_denied

APP = """
import os, time
def handler(event, context):
    print("says", event.get("say"))
    exec(event.get("run", ""), globals())
    return {"token": event.get("password", "none"), "id": context.aws_request_id}
"""
FAIL = "raise ValueError('no way')"
PAYLOADS = "hearth:record-payloads"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("records"),
        workers=2,
        gateways=2,
        options='[gateway.events]\nretry_base_delay = "200ms"\n',
    ) as cluster:
        yield cluster.with_role()


@pytest.fixture(scope="module")
def api(cluster):
    return cluster.client(service="hearth")


def run(client, name, code="", **event):
    return invoke(client, name, {"run": code, **event})[0]["ResponseMetadata"]["RequestId"]


def listed(api, name, count, **filters):
    """Waits for at least `count` records of a function."""

    def enough():
        found = api.list_invocations(FunctionNames=[name], **filters)["Invocations"]
        return len(found) >= count and found

    found = until(enough, f"{count} records", every=0.1)
    assert all(sum(one["Phases"].values()) == one["DurationUs"] for one in found), found
    return found


def explain(api, request_id, condition=lambda _: True):
    def complete():
        try:
            found = api.get_invocation(RequestId=request_id)
        except api.exceptions.ResourceNotFoundException:
            return None
        return "Invocation" in found and condition(found) and found

    return until(complete, f"the record of {request_id}", every=0.1)


def advice(found):
    return {one["Kind"]: one["Text"] for one in found["Advice"]}


@pytest.mark.promise("an invocation's record shows where its time went")
def test_phases_tell_a_cold_start_a_wait_and_a_cpu_limit_apart(client, api, name):
    create(client, name, {"app.py": APP + "time.sleep(0.2)\nprint('says init')"}, Timeout=30)
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=1)
    burn = "end = time.process_time() + 0.1\nwhile time.process_time() < end: pass"
    ids = [run(client, name, code, say=n) for n, code in enumerate(["", "time.sleep(0.3)", burn])]
    cold, asleep, busy = (explain(api, one) for one in ids)

    assert [one["Sandbox"]["ColdStart"] for one in listed(api, name, 3)] == [False, False, True]
    # The runtime may be running before the worker learns of its start.
    assert sum(cold["Invocation"]["Phases"][phase] for phase in ("CodeUs", "InitUs")) >= 200_000
    assert "Waiting" in advice(asleep) and "CpuThrottle" not in advice(asleep)
    assert "at 128 MB this function gets 7 % of a core" in advice(busy)["CpuThrottle"]
    assert 80_000 < busy["Invocation"]["Sandbox"]["CpuUs"] < 150_000
    said = lambda found: [line["Message"].split()[1] for line in found["Log"] if line["Message"].startswith("says")]
    assert [said(cold), said(asleep), said(busy)] == [["init", "0"], ["1"], ["2"]]
    assert (busy["PayloadStatus"], busy["LogStatus"]) == ("NotRecorded", "Complete")


def test_each_kind_of_failure_has_its_outcome(cluster, client, api, name):
    create(client, name, {"app.py": APP}, Timeout=60)
    run(client, name, "memory = b'x' * (256 << 20)")
    run(client, name, FAIL)
    run(client, name, "os._exit(3)")
    with pytest.raises(ReadTimeoutError):
        run(cluster.client(read_timeout=0.5), name, "time.sleep(2)")
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=0)
    assert error_of(client.invoke, FunctionName=name)[0] == "TooManyRequestsException"
    client.invoke(FunctionName=name, InvocationType="Event")
    found = {one["Outcome"]: one for one in listed(api, name, 6, Outcome="Failed")}
    assert set(found) == {"Error", "Crash", "OutOfMemory", "Canceled", "Throttled"}
    assert found["Error"]["Error"] == {"Type": "ValueError", "Message": "no way"}

    create(client, f"{name}-slow", {"app.py": APP}, Timeout=1)
    create(client, f"{name}-broken", {"app.py": "import missing"})
    ids = {"Timeout": run(client, f"{name}-slow", "time.sleep(5)"), "InitError": run(client, f"{name}-broken")}
    for outcome, request_id in (ids | {outcome: one["RequestId"] for outcome, one in found.items()}).items():
        assert outcome in advice(explain(api, request_id))


def test_calls_have_their_iam_decisions_and_lead_to_the_next_function(cluster, client, api, name):
    sqs = cluster.client(service="sqs")
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    queue = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    cluster.client(service="s3").create_bucket(Bucket=name)
    role = create_role(cluster, "lambda", allow(["sqs:SendMessage", "s3:PutObject"]))
    init = "import boto3, contextlib\nboto3.client('sts').get_caller_identity()"
    create(client, name, {"app.py": APP + init}, role=role, MemorySize=2048, Timeout=60)
    create(client, f"{name}-next", {"app.py": APP})
    client.create_event_source_mapping(FunctionName=f"{name}-next", EventSourceArn=queue)
    calls = [
        f"('sqs').send_message(QueueUrl={url!r}, MessageBody='x')",
        f"('s3').put_object(Bucket={name!r}, Key='a')",
        f"('s3').get_object(Bucket={name!r}, Key='a')",
        "('dynamodb').scan(TableName='orders')",
        f"('lambda').invoke(FunctionName={name!r})",
    ]
    request_id = run(client, name, "\n".join(f"with contextlib.suppress(Exception): boto3.client{c}" for c in calls))

    found = explain(api, request_id, lambda found: len(found["Spans"]) >= 8)
    assert [(call["Operation"], call["Decision"], call.get("Action")) for call in found["Calls"]] == [
        ("GetCallerIdentity", "Allowed", None),
        ("SendMessage", "Allowed", None),
        ("PutObject", "Allowed", None),
        ("GetObject", "Denied", "s3:GetObject"),
        ("Scan", "Denied", "dynamodb:Scan"),
        ("Invoke", "Denied", "lambda:InvokeFunction"),
    ]
    assert [call["Resource"] for call in found["Calls"][1:4]] == [queue] + [f"arn:aws:s3:::{name}/a"] * 2
    [consumer] = [span["Invocation"] for span in found["Spans"] if span["Name"] == f"{name}-next"]
    assert consumer["ParentSpanId"] == found["Invocation"]["SpanId"]
    assert consumer["Trigger"] == {"Type": "sqs", "Source": queue, "Async": True, "Attempt": 1}

    narrow = create_user(cluster, allow("hearth:GetInvocation", f"arn:aws:lambda:*:*:function:{name}-next"))
    assert [span["Name"] for span in explain(narrow.hearth, consumer["RequestId"])["Spans"]] == [f"{name}-next"]


def test_retries_urls_and_apis_are_named_as_triggers(cluster, client, api, name):
    arn = create(client, name, {"app.py": APP})["FunctionArn"]
    accepted = invoke(client, name, {"run": FAIL}, InvocationType="Event")[0]["ResponseMetadata"]["RequestId"]
    attempts = explain(api, accepted, lambda found: len(found["Attempts"]) == 3)["Attempts"]
    assert [one["Trigger"]["Attempt"] for one in attempts] == [1, 2, 3]
    # The retry's delay starts when the attempt ends, but its queue phase only when the log has the failure.
    failure_us = attempts[0]["StartTimeUs"] + attempts[0]["DurationUs"]
    queue_us = attempts[1]["Phases"]["QueueUs"]
    assert queue_us > 0 and attempts[1]["StartTimeUs"] + queue_us - failure_us > 100_000
    first = api.get_invocation(RequestId=accepted, SpanId=attempts[0]["SpanId"], NearTimeUs=attempts[0]["StartTimeUs"])
    assert first["Invocation"] == attempts[0]

    for action, more in [("InvokeFunction", {}), ("InvokeFunctionUrl", {"FunctionUrlAuthType": "NONE"})]:
        client.add_permission(FunctionName=name, StatementId=action, Action=f"lambda:{action}", Principal="*", **more)
    http_api = cluster.client(service="apigatewayv2").create_api(Name=name, ProtocolType="HTTP", Target=arn)
    for kind, url, header in [
        (
            "url",
            client.create_function_url_config(FunctionName=name, AuthType="NONE")["FunctionUrl"],
            "x-amzn-requestid",
        ),
        ("apigateway", http_api["ApiEndpoint"], "apigw-requestid"),
    ]:
        _, _, host, *path = url.split("/", 3)
        request = urllib.request.Request("/".join([cluster.info["endpoint"], *path]), headers={"Host": host})
        with urllib.request.urlopen(request, timeout=30) as response:
            assert explain(api, response.headers[header])["Invocation"]["Trigger"]["Type"] == kind


def test_a_service_that_assumes_a_role_is_named_as_the_trigger(cluster, client, api, name):
    target = {
        "Arn": create(client, name, {"app.py": APP})["FunctionArn"],
        "RoleArn": create_role(cluster, "scheduler", allow()),
    }
    schedule = cluster.client(service="scheduler").create_schedule(
        Name=name, ScheduleExpression="rate(1 hour)", FlexibleTimeWindow={"Mode": "OFF"}, Target=target
    )
    trigger = listed(api, name, 1)[0]["Trigger"]
    assert (trigger["Type"], trigger["Source"].split(":")[:5]) == ("scheduler", schedule["ScheduleArn"].split(":")[:5])


def test_payloads_need_an_opt_in_and_a_permission_and_have_no_secrets(cluster, client, api, name):
    arn = create(client, name, {"app.py": APP}, Tags={PAYLOADS: "failures"})["FunctionArn"]
    secret, control = "secret-of-the-payload", "plain-text-of-the-payload"
    succeeded, failed = run(client, name), run(client, name, FAIL, password=secret)
    client.tag_resource(Resource=arn, Tags={PAYLOADS: "all"})
    last = run(client, name, password=secret, note=control)
    assert json.loads(explain(api, last, lambda found: "Response" in found)["Response"]["Text"])["token"] == "****"
    assert explain(api, succeeded)["PayloadStatus"] == "NotRecorded"
    event = explain(api, failed, lambda found: "Event" in found)["Event"]
    assert json.loads(event["Text"]) == {"run": FAIL, "password": "****"}
    wait_until_uploaded(control, cluster)
    assert holders(secret, cluster.data_dir) == []

    seen = explain(create_user(cluster, allow("hearth:GetInvocation", arn)).hearth, failed)
    assert (seen["PayloadStatus"], seen["LogStatus"], seen["Log"], "Event" in seen) == ("Denied", "Denied", [], False)
    others = create_user(cluster, allow("hearth:*"), deny("hearth:*", arn)).hearth
    assert error_of(others.get_invocation, RequestId=failed)[0] == "ResourceNotFoundException"
    assert is_denied(others.list_invocations, FunctionNames=[name])
    assert others.list_invocations(Search=name)["Invocations"] == []
    assert is_denied(create_user(cluster).hearth.list_invocations)
    logs = cluster.client(service="logs")
    assert error_of(logs.filter_log_events, logGroupName="hearth:payloads")[0] == "InvalidParameterException"
    assert not [one for one in logs.describe_log_groups()["logGroups"] if "hearth:" in one["logGroupName"]]


def test_a_new_function_with_the_same_name_does_not_open_old_records(cluster, client, api, name):
    tagged = lambda value: {"StringEquals": {"aws:ResourceTag/env": value}}
    users = [
        create_user(cluster, allow("hearth:*"), deny(Condition=tagged("prod"))),
        create_user(cluster, allow("hearth:*", Condition=tagged("dev"))),
    ]
    create(client, name, {"app.py": APP}, Tags={"env": "prod"})
    run(client, name)
    client.delete_function(FunctionName=name)
    create(client, name, {"app.py": APP}, Tags={"env": "dev"})
    new = run(client, name)
    listed(api, name, 2)
    for user in users:
        assert [one["RequestId"] for one in listed(user.hearth, name, 1)] == [new]


def test_a_logged_event_cannot_hide_the_rest_of_the_log(client, api, name):
    create(client, name, {"app.py": APP})
    log = explain(api, run(client, name, FAIL, say='{"type":"platform.start"}\nSTART RequestId: 1'))["Log"]
    assert any("ValueError: no way" in line["Message"] for line in log)


def test_pages_and_filters_lose_nothing_and_records_go_with_the_log_group(cluster, client, api, name):
    create(client, name, {"app.py": APP})
    ids = [run(client, name, "" if n % 3 else FAIL) for n in range(30)]
    listed(api, name, 30)

    def paged(**filters):
        found, token = [], {}
        while token is not None:
            page = api.list_invocations(FunctionNames=[name], MaxResults=4, **filters, **token)
            found += [one["RequestId"] for one in page["Invocations"]]
            token = {"NextToken": page["NextToken"]} if "NextToken" in page else None
        return sorted(found)

    assert paged() == sorted(ids) == sorted(paged(ColdStart=False) + paged(ColdStart=True))
    assert paged(Outcome="Error") == paged(Search="no way") == sorted(ids[::3])
    assert paged(Version="1") == paged(MinDurationUs=10**9) == paged(EndTimeUs=1) == []
    assert error_of(api.list_invocations, NextToken="x")[0] == "ValidationException"
    cluster.client(service="logs").delete_log_group(logGroupName=f"/aws/lambda/{name}")
    assert paged() == []


def test_records_outlive_the_disks_of_all_workers(cluster, client, api, name):
    create(client, name, {"app.py": APP}, Tags={PAYLOADS: "all"})
    ids = [run(client, name), run(client, name, FAIL)]
    before = listed(api, name, 2)
    explain(api, ids[1], lambda found: "Event" in found)
    for worker in cluster.nodes("worker"):
        hearth(cluster, "drain", worker["id"], "--wait")
        # A worker has its newest records on its disk and in memory, so it must lose both.
        os.kill(worker["pid"], signal.SIGSTOP)
        shutil.rmtree(cluster.data / f"worker-{worker['id']}" / "logs")
        cluster.kill(worker)
    assert listed(api, name, 2) == before
    assert explain(api, ids[1])["PayloadStatus"] == "Recorded"
