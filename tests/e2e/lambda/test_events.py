"""Event invocations: accepted, run, tried again, told of; looked up and taken up again by an operator."""

import base64
import json
import re
import signal
import socket
import sys
import urllib.parse

import boto3
import grpc
import pytest

from support.async_invoke import destinations, send
from support.errors import refused
from support.harness import ROOT, Cluster, active, create, hearth, invoke, processes, until, zipped
from support.stand_in import Queue

APP = """
import time
def handler(event, context):
    time.sleep(event.get("sleep", 0) if isinstance(event, dict) else 0)
    if isinstance(event, dict) and event.get("fail"):
        raise ValueError("no such thing")
    return {"got": event, "id": context.aws_request_id}
"""
RECORD = {"version", "timestamp", "requestContext", "requestPayload", "responseContext", "responsePayload"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, services):
    with Cluster(
        tmp_path_factory.mktemp("events"), extra=["--event-retry-base-delay", "200ms"], options=services.options()
    ) as cluster:
        yield cluster.with_role()


@pytest.fixture
def queue(services, name):
    return Queue(services, name)


def arn(name, qualifier="$LATEST"):
    return f"arn:aws:lambda:us-east-1:000000000000:function:{name}:{qualifier}"


def test_an_event_runs_and_its_success_reaches_the_destination(client, name, queue):
    create(client, name, {"app.py": APP})
    destinations(client, name, OnSuccess=queue.arn)
    request_id = send(client, name, {"n": 1})
    [record] = queue.records()
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", record.pop("timestamp"))
    assert record == {
        "version": "1.0",
        "requestContext": {
            "requestId": request_id,
            "functionArn": arn(name),
            "condition": "Success",
            "approximateInvokeCount": 1,
        },
        "requestPayload": {"n": 1},
        "responseContext": {"statusCode": 200, "executedVersion": "$LATEST"},
        "responsePayload": {"got": {"n": 1}, "id": request_id},
    }


def test_a_failure_is_retried_and_reaches_both_destinations(client, name, services, queue):
    letters = Queue(services, f"{name}-letters")
    create(client, name, {"app.py": APP}, DeadLetterConfig={"TargetArn": letters.arn})
    client.publish_version(FunctionName=name)
    client.create_alias(FunctionName=name, Name="live", FunctionVersion="1")
    client.put_function_event_invoke_config(
        FunctionName=name, Qualifier="live", DestinationConfig={"OnFailure": {"Destination": queue.arn}}
    )
    request_id = send(client, name, {"fail": True}, Qualifier="live")
    [record] = queue.records()
    assert record.keys() == RECORD
    assert record["requestContext"] == {
        "requestId": request_id,
        "functionArn": arn(name, "live"),
        "condition": "RetriesExhausted",
        "approximateInvokeCount": 3,
    }
    assert record["responseContext"] == {"statusCode": 200, "executedVersion": "1", "functionError": "Unhandled"}
    assert (record["responsePayload"]["errorMessage"], record["responsePayload"]["errorType"]) == (
        "no such thing",
        "ValueError",
    )
    [letter] = letters.wait()
    assert json.loads(letter["Body"]) == {"fail": True}
    attributes = {key: (value["DataType"], value["StringValue"]) for key, value in letter["MessageAttributes"].items()}
    assert attributes == {
        "RequestID": ("String", request_id),
        "ErrorCode": ("Number", "200"),
        "ErrorMessage": ("String", "no such thing"),
    }


def test_a_function_of_no_concurrency_fails_its_events_at_once(client, name, queue):
    create(client, name, {"app.py": APP})
    destinations(client, name, OnFailure=queue.arn)
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=0)
    request_id = send(client, name, {})
    [record] = queue.records()
    assert record.keys() == RECORD - {"responseContext", "responsePayload"}
    assert record["requestContext"] == {
        "requestId": request_id,
        "functionArn": arn(name),
        "condition": "ZeroReservedConcurrency",
        "approximateInvokeCount": 0,
    }


def test_throttles_burn_no_attempt(client, name, queue):
    create(client, name, {"app.py": APP}, Timeout=30)
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=1)
    destinations(client, name, retries=0, OnSuccess=queue.arn, OnFailure=queue.arn)
    sent = {send(client, name, {"sleep": 0.4, "n": n}) for n in range(4)}
    # Each throttle doubles the wait of an event.
    contexts = [record["requestContext"] for record in queue.records(4, timeout=120)]
    assert {context["requestId"] for context in contexts} == sent
    assert {(context["condition"], context["approximateInvokeCount"]) for context in contexts} == {("Success", 1)}


def test_topics_buckets_buses_and_functions_are_destinations(client, name, services, queue):
    create(client, name, {"app.py": APP})
    topic = services.client("sns").create_topic(Name=name)["TopicArn"]
    services.client("sns").subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue.arn)
    destinations(client, name, OnSuccess=topic)
    request_id = send(client, name, {"to": "topic"})
    [notice] = queue.records()
    assert json.loads(notice["Message"])["requestContext"]["requestId"] == request_id

    bus = Queue(services, f"{name}-bus")
    events = services.client("events")
    events.put_rule(
        Name=name, EventPattern=json.dumps({"source": ["lambda"], "detail": {"requestPayload": {"to": ["bus"]}}})
    )
    events.put_targets(Rule=name, Targets=[{"Id": "1", "Arn": bus.arn}])
    default = "arn:aws:events:us-east-1:000000000000:event-bus/default"
    destinations(client, name, OnSuccess=default)
    send(client, name, {"to": "bus"})
    [event] = bus.records()
    assert (event["source"], event["detail-type"]) == ("lambda", "Lambda Function Invocation Result - Success")
    assert event["resources"] == [default, arn(name)]
    assert event["detail"]["responsePayload"]["got"] == {"to": "bus"}

    s3 = services.client("s3")
    s3.create_bucket(Bucket=name)
    destinations(client, name, retries=0, OnFailure=f"arn:aws:s3:::{name}")
    send(client, name, {"fail": True})
    [found] = until(lambda: s3.list_objects_v2(Bucket=name).get("Contents"), "the object")
    assert re.fullmatch(
        rf"aws/lambda/async/{name}/\d{{4}}/\d\d/\d\d/\d{{4}}-\d\d-\d\dT\d\d\.\d\d\.\d\d-[0-9a-f-]{{36}}", found["Key"]
    )
    record = json.load(s3.get_object(Bucket=name, Key=found["Key"])["Body"])
    assert record["requestContext"]["condition"] == "RetriesExhausted"

    receiver = Queue(services, f"{name}-receiver")
    create(client, f"{name}-next", {"app.py": APP})
    destinations(client, f"{name}-next", OnSuccess=receiver.arn)
    destinations(client, name, OnSuccess=arn(f"{name}-next"))
    request_id = send(client, name, {"to": "function"})
    [record] = receiver.records()
    assert record["requestPayload"]["requestContext"]["requestId"] == request_id
    assert record["requestPayload"]["responsePayload"]["got"] == {"to": "function"}


def test_a_failed_notification_is_logged(cluster, client, name):
    create(client, name, {"app.py": APP})
    destinations(client, name, OnSuccess=f"arn:aws:sqs:us-east-1:000000000000:{name}-none")
    request_id = send(client, name, {})
    line = until(
        lambda: [
            line for line in cluster.output().splitlines() if "could not be notified" in line and request_id in line
        ],
        "the log",
    )
    assert "NonExistentQueue" in line[0] or "QueueDoesNotExist" in line[0], line


def test_invalid_events_are_rejected(client, name):
    create(client, name, {"app.py": APP})
    large = json.dumps("x" * (1_048_576 - 1))
    message = "1048577 byte payload is too large for the Event invocation type (limit 1048576 bytes)"
    assert refused(client.invoke, FunctionName=name, InvocationType="Event", Payload=large) == (
        413,
        "RequestEntityTooLargeException",
        message,
    )
    assert refused(client.invoke, FunctionName=name, InvocationType="Event", Payload="{")[:2] == (
        400,
        "InvalidRequestContentException",
    )
    assert refused(client.invoke, FunctionName="nobody", InvocationType="Event")[:2] == (
        404,
        "ResourceNotFoundException",
    )
    missing = {"FunctionName": name, "Qualifier": "none", "InvocationType": "Event"}
    assert refused(client.invoke, **missing)[:2] == (404, "ResourceNotFoundException")


def test_a_large_event_and_its_record_come_whole(cluster, client, name):
    create(client, name, {"app.py": "def handler(event, context):\n    return len(event)\n"}, MemorySize=512)
    check = "def handler(event, context):\n    assert (len(event['requestPayload']), event['responsePayload']) == (1_000_000, 1_000_000)\n"
    create(client, f"{name}-next", {"app.py": check}, MemorySize=512)
    destinations(client, name, OnSuccess=arn(f"{name}-next"))
    send(client, name, json.dumps("x" * 1_000_000))

    def ended():
        events = json.loads(hearth(cluster, "events", "list", "--function", f"{name}-next", "--json").stdout)
        return [event["phase"]["Settled"]["end"] for event in events] == [{"Delivered": "Success"}]

    until(ended, "the record is taken")


def test_a_record_that_is_too_large_has_no_payloads(client, name, services, queue):
    create(client, name, {"app.py": "def handler(event, context):\n    return 1\n"})
    topic = services.client("sns").create_topic(Name=name)["TopicArn"]
    services.client("sns").subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue.arn)
    small = Queue(services, f"{name}-small")
    small.sqs.set_queue_attributes(QueueUrl=small.url, Attributes={"MaximumMessageSize": "1024"})

    def check_record(arn, size, queue):
        destinations(client, name, OnSuccess=arn)
        request_id = send(client, name, json.dumps("x" * size))
        [record] = queue.records()
        record = json.loads(record["Message"]) if "Message" in record else record
        assert record.keys() == RECORD - {"requestPayload", "responsePayload"}
        assert record["requestContext"]["requestId"] == request_id

    check_record(topic, 300_000, queue)
    check_record(small.arn, 2_000, small)


def test_the_deprecated_way(client, name, queue):
    create(client, name, {"app.py": APP})
    destinations(client, name, OnSuccess=queue.arn)
    response = client.invoke_async(FunctionName=name, InvokeArgs=b'{"old": true}')
    assert (response["Status"], response["ResponseMetadata"]["HTTPStatusCode"]) == (202, 202)
    assert queue.records()[0]["requestPayload"] == {"old": True}


def test_events_over_grpc(cluster, client, name, queue):
    create(client, name, {"app.py": APP})
    destinations(client, name, OnSuccess=queue.arn)
    sys.path.insert(0, str(ROOT / "proto/proto"))
    messages, services = grpc.protos_and_services("hearth/v1/invoke.proto")
    env = cluster.env()
    keys = f"{env['AWS_ACCESS_KEY_ID']}:{env['AWS_SECRET_ACCESS_KEY']}"
    auth = [("authorization", "Basic " + base64.b64encode(keys.encode()).decode())]
    stub = services.InvocationStub(grpc.insecure_channel(urllib.parse.urlparse(env["AWS_ENDPOINT_URL"]).netloc))
    sent = stub.InvokeEvent(
        messages.InvokeRequest(function_name=name, payload=b'{"by": "grpc"}'), metadata=auth, timeout=30
    )
    [record] = queue.records()
    assert (record["requestContext"]["requestId"], record["requestPayload"]) == (sent.request_id, {"by": "grpc"})


def test_an_operator_sees_events_and_runs_failed_ones_again(cluster, client, name, queue):
    create(client, name, {"app.py": "def handler(event, context):\n    raise ValueError('not yet')\n"})
    destinations(client, name, retries=0, OnSuccess=queue.arn)
    request_id = send(client, name, {"n": 7})

    def shown():
        return json.loads(hearth(cluster, "events", "show", request_id, "--json").stdout)[0]

    until(lambda: "Settled" in shown()["phase"], "it failed")
    assert shown()["phase"]["Settled"]["end"] == {"Delivered": "RetriesExhausted"}
    listed = hearth(cluster, "events", "list", "--failed", "--function", name).stdout
    assert request_id in listed and "RetriesExhausted" in listed

    client.update_function_code(FunctionName=name, ZipFile=zipped({"app.py": APP}))
    active(client, name)
    assert hearth(cluster, "events", "redrive", request_id).stdout == f"{request_id} waits again\n"
    assert queue.records()[0]["requestContext"]["requestId"] == request_id
    until(lambda: shown()["phase"]["Settled"]["end"] == {"Delivered": "Success"}, "it is settled")
    again = hearth(cluster, "events", "redrive", request_id, check=False)
    assert again.returncode == 1 and "has not failed" in again.stderr
    nobody = hearth(cluster, "events", "show", "nobody", check=False)
    assert nobody.returncode == 1 and "there is no event nobody" in nobody.stderr


def test_events_of_a_deleted_function_are_dropped(cluster, client, name):
    create(client, name, {"app.py": APP})
    client.put_function_event_invoke_config(FunctionName=name, MaximumRetryAttempts=2)
    # It fails, and is gone when it is to be tried again: three attempts take longer than the deletion.
    request_id = send(client, name, {"fail": True, "sleep": 2})
    client.delete_function(FunctionName=name)

    def dropped():
        shown = json.loads(hearth(cluster, "events", "show", request_id, "--json").stdout)[0]
        return shown["phase"].get("Settled", {}).get("end") == "Dropped"

    until(dropped, "it is dropped")


def test_code_is_read_from_a_bucket(services, client, name):
    s3 = services.client("s3")
    s3.create_bucket(Bucket=name)
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    app = "def handler(event, context):\n    import helper\n    return helper.VALUE\n"
    key = "build/my app.zip"
    first = s3.put_object(Bucket=name, Key=key, Body=zipped({"app.py": app, "helper.py": "VALUE = 1\n"}))["VersionId"]
    s3.put_object(Bucket=name, Key=key, Body=zipped({"app.py": app, "helper.py": "VALUE = 2\n"}))
    made = dict(
        FunctionName=name, Runtime="python3.11", Role="arn:aws:iam::000000000000:role/demo", Handler="app.handler"
    )
    client.create_function(Code={"S3Bucket": name, "S3Key": key}, **made)
    active(client, name)
    assert invoke(client, name)[1] == 2
    client.update_function_code(FunctionName=name, S3Bucket=name, S3Key=key, S3ObjectVersion=first)
    active(client, name)
    assert invoke(client, name)[1] == 1
    s3.put_object(Bucket=name, Key="layer.zip", Body=zipped({"python/helper.py": "VALUE = 3\n"}))
    layer = client.publish_layer_version(LayerName=name, Content={"S3Bucket": name, "S3Key": "layer.zip"})
    client.update_function_code(FunctionName=name, ZipFile=zipped({"app.py": app}))
    active(client, name)
    client.update_function_configuration(FunctionName=name, Layers=[layer["LayerVersionArn"]])
    active(client, name)
    assert invoke(client, name)[1] == 3


@pytest.mark.parametrize(
    "code, message",
    [
        (
            {"S3Bucket": "no-such-bucket", "S3Key": "a.zip"},
            "S3 Error Code: NoSuchBucket. S3 Error Message: The specified bucket does not exist",
        ),
        (
            {"S3Bucket": "here", "S3Key": "none.zip"},
            "S3 Error Code: NoSuchKey. S3 Error Message: The specified key does not exist.",
        ),
        (
            {"S3Bucket": "here", "S3Key": "text"},
            "Could not unzip uploaded file. Please check your file, then try to upload again.",
        ),
        (
            {"S3Bucket": "here", "S3Key": "../a"},
            "S3 Error Message: An external server could read this key as another one. It has a backslash, "
            "or a folder that is empty, '.', '..', '.uploads' or '*.versions'.",
        ),
        ({"S3Bucket": "here"}, "Please provide a source for function code."),
    ],
)
def test_unreadable_code_in_s3_is_rejected_with_the_reason(services, client, name, code, message):
    s3 = services.client("s3")
    s3.create_bucket(Bucket="here")
    s3.put_object(Bucket="here", Key="text", Body=b"no archive")
    response = refused(
        client.create_function,
        FunctionName=name,
        Runtime="python3.11",
        Handler="app.handler",
        Code=code,
        Role="arn:aws:iam::000000000000:role/demo",
    )
    assert response[:2] == (400, "InvalidParameterValueException") and response[2].endswith(message), response
    with pytest.raises(client.exceptions.ResourceNotFoundException):
        client.get_function(FunctionName=name)


def test_a_backlog_is_worked_off_at_the_functions_own_pace(cluster, client, queue, name):
    """Two at a time, 100 ms each: five seconds of work. Events that were throttled for it would be away for minutes."""
    create(client, name, {"app.py": APP}, Timeout=30)
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=2)
    destinations(client, name, OnSuccess=queue.arn)
    ids = {send(client, name, {"sleep": 0.1}) for _ in range(100)}
    messages = queue.wait(100, timeout=90)
    contexts = [json.loads(message["Body"])["requestContext"] for message in messages]
    assert {one["requestId"] for one in contexts} == ids
    assert {one["approximateInvokeCount"] for one in contexts} == {1}, "throttles are not counted"


def test_code_is_read_for_who_may_read_the_object(services, cluster, name):
    s3, iam = services.client("s3"), cluster.client(service="iam")
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="app.zip", Body=zipped({"app.py": APP}))
    iam.create_user(UserName=name)
    key = iam.create_access_key(UserName=name)["AccessKey"]
    client = boto3.client(
        "lambda",
        endpoint_url=cluster.info["endpoint"],
        region_name=cluster.info["region"],
        aws_access_key_id=key["AccessKeyId"],
        aws_secret_access_key=key["SecretAccessKey"],
    )

    def allow(*actions):
        statement = {"Effect": "Allow", "Action": actions, "Resource": "*"}
        document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=document)

    allow("lambda:*", "iam:PassRole")
    made = dict(
        FunctionName=name,
        Runtime="python3.11",
        Role="arn:aws:iam::000000000000:role/demo",
        Handler="app.handler",
        Code={"S3Bucket": name, "S3Key": "app.zip"},
    )
    until(lambda: client.list_functions(), "the policy is known")
    status, code, text = refused(client.create_function, **made)
    assert (status, code) == (403, "AccessDeniedException")
    assert text.startswith(
        "Your access has been denied by S3, please make sure your request credentials have permission to GetObject"
    )
    allow("lambda:*", "iam:PassRole", "s3:GetObject")
    until(lambda: client.create_function(**made), "the policy lets it read")


def test_a_slow_destination_does_not_make_an_event_run_again(tmp_path, name):
    """An event bus that never responds: the function has run, and only the record of that is under way."""
    with socket.create_server(("127.0.0.1", 0)) as bus:
        bus.settimeout(60)
        options = f'[gateway.endpoints.events]\nurl = "http://127.0.0.1:{bus.getsockname()[1]}"\ntimeout = "60s"\n'
        with Cluster(tmp_path / "c", options=options) as cluster:
            cluster.with_role()
            client = cluster.client()
            create(client, name, {"app.py": APP})
            destinations(client, name, OnSuccess="arn:aws:events:us-east-1:000000000000:event-bus/default")
            request_id = send(client, name, {})
            with bus.accept()[0]:
                # `stop` ends a slow one with a second signal, and then nothing more is written down.
                cluster.process.send_signal(signal.SIGINT)
                cluster.process.wait(60)
                cluster.stop()
            cluster.start()

            def settled():
                shown = json.loads(hearth(cluster, "events", "show", request_id, "--json").stdout)[0]
                return shown["phase"]["Settled"]["end"] == {"Delivered": "Success"}

            until(settled, "it is settled, though the bus has not answered")


def test_an_event_that_runs_comes_to_its_end_at_a_gateway_that_ends(tmp_path, name):
    with Cluster(tmp_path / "c") as cluster:
        app = f"import time\ndef handler(event, context):\n    print('RUNS')\n    open('/tmp/{name}', 'w').close()\n    time.sleep(2)\n"

        def runs():
            logs = cluster.client(service="logs").get_paginator("filter_log_events")
            pages = logs.paginate(logGroupName=f"/aws/lambda/{name}", filterPattern="RUNS")
            return [event["message"] for page in pages for event in page["events"]]

        client = cluster.client()
        create(client, name, {"app.py": app}, Timeout=10)
        request_id = send(client, name)
        until(lambda: processes(name), "the function runs")
        cluster.process.send_signal(signal.SIGINT)
        cluster.process.wait(60)
        cluster.stop()
        cluster.start()

        def settled():
            shown = json.loads(hearth(cluster, "events", "show", request_id, "--json").stdout)[0]
            return shown["phase"]["Settled"]["end"] == {"Delivered": "Success"}

        until(settled, "it is settled")
        assert len(until(runs, "what it printed is read")) == 1, "it is not run again"
