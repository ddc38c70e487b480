"""The logs API: what functions print, read back with boto3 and the AWS CLI from a cluster of two workers and two
gateways."""

import http.client
import json
import re
import subprocess
import threading
import time
import urllib.parse
import uuid

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import botocore.exceptions
import pytest

from support.errors import refused
from support.harness import ROOT, Cluster, create, invoke, permit_service, release, until
from support.principals import as_somebody

APP = """
import sys
def handler(event, context):
    for line in event.get("lines", []):
        print(line)
    if event.get("partial"):
        sys.stdout.write(event["partial"])
        sys.stdout.flush()
    if event.get("fail"):
        raise ValueError(event["fail"])
    return context.log_group_name, context.log_stream_name
"""

# Prints the log events that a subscription brings.
TAKER = """
import base64, gzip, json
def handler(event, context):
    document = json.loads(gzip.decompress(base64.b64decode(event["awslogs"]["data"])))
    for one in document["logEvents"]:
        print(document["logGroup"], one["message"], end="")
"""

CUSTOM = """#!/bin/sh
# Prints, and responds only when the test has released it.
API="http://$AWS_LAMBDA_RUNTIME_API/2018-06-01/runtime/invocation"
while true; do
    curl -sS -o /tmp/event -D /tmp/head "$API/next"
    ID=$(tr -d '\\r' < /tmp/head | sed -n 's/^[Ll]ambda-[Rr]untime-[Aa]ws-[Rr]equest-[Ii]d: //p')
    : > "/tmp/$AWS_LAMBDA_FUNCTION_NAME"
    N=0; while [ $N -lt 20 ]; do echo "step $N"; N=$((N+1)); sleep 0.1; done
    while [ -e "/tmp/$AWS_LAMBDA_FUNCTION_NAME" ]; do sleep 0.1; done
    curl -sS -o /dev/null -d '"done"' "$API/$ID/response"
done
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("logs"), controllers=1, workers=2, gateways=2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def logs(cluster):
    # Live Tail's host prefix is for AWS's names of hosts.
    return cluster.client(service="logs", inject_host_prefix=False)


def whole(read):
    """What a read finds that had not to give up: a worker waits a second for what is on its way to its disk, then
    responds without."""

    def quick():
        began = time.monotonic()
        found = read()
        return time.monotonic() - began < 1 and [found]

    return until(quick, "an answer within a second")[0]


def print_three(client, name):
    """A function that printed three lines once: its group, its stream and the request id."""
    create(client, name, {"app.py": APP})
    response, (group, stream) = invoke(client, name, {"lines": ["one", "two ERROR", '{"level": "info", "n": 3}']})
    return group, stream, response["ResponseMetadata"]["RequestId"]


@pytest.fixture
def printed(client, logs, name):
    """The same, when all of it can be read."""
    group, stream, request_id = print_three(client, name)
    whole(lambda: logs.get_log_events(logGroupName=group, logStreamName=stream))
    return group, stream, request_id


def messages(events):
    """What they say, but for the line that each sandbox begins with: there may be more sandboxes than one."""
    return [event["message"] for event in events if not event["message"].startswith("INIT_START ")]


def test_printed_lines_are_in_the_log_once_the_response_arrives(client, logs, name):
    group, stream, request_id = print_three(client, name)
    assert group == f"/aws/lambda/{name}"
    assert re.fullmatch(r"\d{4}/\d\d/\d\d/\[\$LATEST\][0-9a-f]{32}", stream)
    page = whole(lambda: logs.get_log_events(logGroupName=group, logStreamName=stream, startFromHead=True))
    lines = messages(page["events"])
    assert lines[:4] == [
        f"START RequestId: {request_id} Version: $LATEST\n",
        "one\n",
        "two ERROR\n",
        '{"level": "info", "n": 3}\n',
    ]
    assert lines[4] == f"END RequestId: {request_id}\n"
    assert lines[5].startswith(f"REPORT RequestId: {request_id}\tDuration: ")
    assert len(lines) == 6
    arn = client.get_function_configuration(FunctionName=name)["RuntimeVersionConfig"]["RuntimeVersionArn"]
    assert page["events"][0]["message"] == f"INIT_START Runtime Version: python:3.11\tRuntime Version ARN: {arn}\n"
    times = [(event["timestamp"], event["ingestionTime"]) for event in page["events"]]
    assert times == sorted(times) and all(ingested >= at for at, ingested in times)
    again = logs.get_log_events(logGroupName=group, logStreamName=stream, nextToken=page["nextForwardToken"])
    assert again["events"] == [] and again["nextForwardToken"] == page["nextForwardToken"]


def test_pages_of_a_stream_go_both_ways(logs, printed):
    group, stream, _ = printed
    whole = messages(logs.get_log_events(logGroupName=group, logStreamName=stream, startFromHead=True)["events"])
    forward, token = [], None
    while True:
        more = {"nextToken": token} if token else {"startFromHead": True}
        page = logs.get_log_events(logGroupName=group, logStreamName=stream, limit=2, **more)
        if page["nextForwardToken"] == token:
            break
        forward += messages(page["events"])
        token = page["nextForwardToken"]
    assert forward == whole
    backward, token = [], None
    while True:
        more = {"nextToken": token} if token else {}
        page = logs.get_log_events(logGroupName=group, logStreamName=stream, limit=4, **more)
        if page["nextBackwardToken"] == token:
            break
        backward = messages(page["events"]) + backward
        token = page["nextBackwardToken"]
    assert backward == whole


def test_events_are_filtered(logs, printed, name):
    group, stream, _ = printed

    def found(pattern, **members):
        pages = logs.get_paginator("filter_log_events").paginate(logGroupName=group, filterPattern=pattern, **members)
        return messages(event for page in pages for event in page["events"])

    assert found("ERROR") == ["two ERROR\n"]
    assert found("{ $.n = 3 }") == ['{"level": "info", "n": 3}\n']
    assert len(found("")) == 6
    assert found("", logStreamNames=[stream]) == found("")
    assert found("", logStreamNamePrefix="1999/") == []
    assert found("", PaginationConfig={"PageSize": 1}) == found("")
    assert found("", endTime=1) == []
    page = logs.filter_log_events(logGroupIdentifier=group, limit=1)
    assert page["events"][0]["logStreamName"] == stream and page["events"][0]["eventId"]
    assert page["searchedLogStreams"] == []


def test_several_sandboxes_on_two_workers_make_one_log(cluster, client, logs, name):
    create(
        client,
        name,
        {
            "app.py": APP.replace("def handler", "import time\ndef handler").replace(
                "    return context", "    time.sleep(0.5)\n    return context"
            )
        },
    )
    threads = [
        threading.Thread(target=invoke, args=(cluster.client(), name, {"lines": [f"line {n}"]})) for n in range(6)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    group = f"/aws/lambda/{name}"
    whole(lambda: logs.filter_log_events(logGroupName=group))
    streams = logs.describe_log_streams(logGroupName=group, orderBy="LastEventTime", descending=True)["logStreams"]
    assert len(streams) == len({stream["logStreamName"] for stream in streams}) > 1
    last = [stream["lastEventTimestamp"] for stream in streams]
    assert last == sorted(last, reverse=True)
    assert streams[0]["arn"].endswith(f":log-group:{group}:log-stream:{streams[0]['logStreamName']}")
    pages = logs.get_paginator("filter_log_events").paginate(logGroupName=group, filterPattern="line")
    events = [event for page in pages for event in page["events"]]
    assert sorted(messages(events)) == [f"line {n}\n" for n in range(6)]
    assert [event["timestamp"] for event in events] == sorted(event["timestamp"] for event in events)
    # The other gateway says the same.
    for endpoint in cluster.info["endpoints"]:
        response = cluster.client(endpoint, "logs").filter_log_events(logGroupName=group, filterPattern="line")
        assert response["events"] == events


def test_a_client_that_follows_a_log_gets_every_line(cluster, client, logs, name):
    """Goes on from the last event again and again, as `aws logs tail --follow` does, while sandboxes on two workers
    print."""
    create(
        client,
        name,
        {
            "app.py": "import time\ndef handler(event, context):\n    for n in range(200):\n"
            "        print('line %s %s' % (event['id'], n))\n        time.sleep(0.01)\n"
        },
        Timeout=60,
    )
    group = f"/aws/lambda/{name}"
    logs.create_log_group(logGroupName=group)
    threads = [threading.Thread(target=invoke, args=(cluster.client(), name, {"id": n})) for n in range(6)]
    for thread in threads:
        thread.start()
    seen, start, is_over = {}, 0, False
    while not is_over:
        # Once more after the last response.
        is_over = not any(thread.is_alive() for thread in threads)
        pages = logs.get_paginator("filter_log_events").paginate(logGroupName=group, startTime=start)
        # What a busy worker left out is asked for again, so who follows does not go on from there.
        found = whole(lambda: [event for page in pages for event in page["events"]])
        for event in found:
            seen[event["eventId"]] = event["message"]
            start = max(start, event["timestamp"])
    lines = sorted(message for message in seen.values() if message.startswith("line"))
    assert lines == sorted(f"line {sandbox} {n}\n" for sandbox in range(6) for n in range(200))


def test_a_line_without_an_end_and_an_error_are_there(client, logs, name):
    create(client, name, {"app.py": APP})
    response, error = invoke(client, name, {"partial": "no end", "fail": "broken"}, LogType="Tail")
    assert error["errorType"] == "ValueError"
    events = whole(lambda: logs.filter_log_events(logGroupName=f"/aws/lambda/{name}"))["events"]
    text = "".join(messages(events))
    assert "no end" in text and "ValueError: broken" in text
    # The tail is the end of the same log.
    assert response["Log"].replace("\n", "") in text.replace("\n", "")


def test_groups_are_described(logs, printed, name):
    group, _, _ = printed
    found = logs.describe_log_groups(logGroupNamePrefix=group)["logGroups"]
    assert len(found) == 1
    one = found[0]
    assert one["arn"].endswith(f":log-group:{group}:*") and one["logGroupArn"] == one["arn"][:-2]
    assert one["storedBytes"] > 0 and one["creationTime"] > 1_600_000_000_000
    assert (one["metricFilterCount"], one["logGroupClass"]) == (0, "STANDARD") and "retentionInDays" not in one
    assert logs.describe_log_groups(logGroupNamePattern=name)["logGroups"] == found
    assert logs.describe_log_groups(logGroupIdentifiers=[one["logGroupArn"]])["logGroups"] == found
    everything = [
        g
        for page in logs.get_paginator("describe_log_groups").paginate(PaginationConfig={"PageSize": 1})
        for g in page["logGroups"]
    ]
    assert one in everything


def test_groups_are_created_kept_tagged_and_deleted(logs, printed):
    group, stream, _ = printed
    own = f"own/{uuid.uuid4().hex}"
    logs.create_log_group(logGroupName=own, tags={"team": "a"})
    assert refused(logs.create_log_group, logGroupName=own) == (
        400,
        "ResourceAlreadyExistsException",
        "The specified log group already exists",
    )
    assert refused(logs.create_log_group, logGroupName=group).code == "ResourceAlreadyExistsException"
    assert logs.filter_log_events(logGroupName=own)["events"] == []
    arn = logs.describe_log_groups(logGroupNamePrefix=own)["logGroups"][0]["logGroupArn"]
    logs.tag_resource(resourceArn=arn, tags={"stage": "test"})
    logs.untag_resource(resourceArn=arn, tagKeys=["team"])
    assert logs.list_tags_for_resource(resourceArn=arn)["tags"] == {"stage": "test"}
    assert logs.list_tags_log_group(logGroupName=own)["tags"] == {"stage": "test"}
    for name in (own, group):
        logs.put_retention_policy(logGroupName=name, retentionInDays=7)
        assert logs.describe_log_groups(logGroupNamePrefix=name)["logGroups"][0]["retentionInDays"] == 7
        logs.delete_retention_policy(logGroupName=name)
        assert "retentionInDays" not in logs.describe_log_groups(logGroupNamePrefix=name)["logGroups"][0]
    status, code, _ = refused(logs.put_retention_policy, logGroupName=own, retentionInDays=2)
    assert (code, status) == ("InvalidParameterException", 400)
    for name in (own, group):
        logs.delete_log_group(logGroupName=name)
        missing = (400, "ResourceNotFoundException", "The specified log group does not exist.")
        assert refused(logs.delete_log_group, logGroupName=name) == missing
        assert refused(logs.filter_log_events, logGroupName=name) == missing
        assert refused(logs.get_log_events, logGroupName=name, logStreamName=stream) == missing
        assert logs.describe_log_groups(logGroupNamePrefix=name)["logGroups"] == []


def test_a_deleted_group_comes_back_with_what_is_printed_next(client, logs, printed, name):
    group, _, _ = printed
    logs.delete_log_group(logGroupName=group)
    invoke(client, name, {"lines": ["after"]})
    lines = messages(whole(lambda: logs.filter_log_events(logGroupName=group))["events"])
    assert lines[1] == "after\n" and "one\n" not in lines


def test_missing_streams_and_groups_are_reported(logs, printed):
    group, stream, _ = printed
    missing = (400, "ResourceNotFoundException", "The specified log stream does not exist.")
    assert refused(logs.get_log_events, logGroupName=group, logStreamName="none") == missing
    assert refused(logs.filter_log_events, logGroupName=group, logStreamNames=[stream, "none"]) == missing
    assert logs.filter_log_events(logGroupName=group, logStreamNames=[stream], endTime=1)["events"] == []
    assert refused(logs.describe_log_streams, logGroupName="none").code == "ResourceNotFoundException"
    assert (
        refused(logs.put_retention_policy, logGroupName="none", retentionInDays=1).code == "ResourceNotFoundException"
    )
    assert (
        refused(logs.filter_log_events, logGroupName=group, filterPattern="{ $.a = ").code
        == "InvalidParameterException"
    )
    assert refused(logs.filter_log_events, logGroupName=group, nextToken="x").code == "InvalidParameterException"
    assert refused(logs.get_log_events, logStreamName="s").code == "InvalidParameterException"
    assert refused(logs.delete_log_stream, logGroupName=group, logStreamName="none") == missing


def test_a_deleted_stream_shows_no_events(logs, printed):
    group, stream, _ = printed
    logs.delete_log_stream(logGroupName=group, logStreamName=stream)
    assert refused(logs.get_log_events, logGroupName=group, logStreamName=stream).code == "ResourceNotFoundException"
    assert logs.filter_log_events(logGroupName=group, filterPattern="ERROR")["events"] == []


def test_filters_and_queries_find_what_a_function_prints(cluster, client, logs, name):
    group, taker, cloudwatch = f"/aws/lambda/{name}", f"{name}-taker", cluster.client(service="cloudwatch")
    create(client, name, {"app.py": APP})
    arn = create(client, taker, {"app.py": TAKER})["FunctionArn"]
    permit_service(client, taker, "logs")
    logs.create_log_group(logGroupName=group)
    metric = {"metricName": "errors", "metricNamespace": name, "metricValue": "1"}
    logs.put_metric_filter(logGroupName=group, filterName="f", filterPattern="ERROR", metricTransformations=[metric])
    subscription = {"logGroupName": group, "filterName": "s", "filterPattern": "ERROR", "destinationArn": arn}
    until(lambda: logs.put_subscription_filter(**subscription), "the permission of the function")
    invoke(client, name, {"lines": ["one", "two ERROR"]})

    def taken():
        events = logs.filter_log_events(logGroupName=f"/aws/lambda/{taker}", filterPattern="ERROR")["events"]
        return [event["message"] for event in events]

    assert until(taken, "the events of the subscription") == [f"{group} two ERROR\n"]

    now = int(time.time())
    text = "filter @type = 'REPORT' | stats count(*) as runs, max(@memorySize / 1000000) as memory"
    request = {"logGroupName": group, "startTime": now - 600, "endTime": now + 60, "queryString": text}
    assert "maxScanGigabytes" in refused(logs.start_query, **request, maxScanGigabytes=1).message
    query = logs.start_query(**request)["queryId"]
    until(lambda: logs.get_query_results(queryId=query)["status"] == "Complete", "the end of the query")
    row = logs.get_query_results(queryId=query)["results"][0]
    assert {one["field"]: one["value"] for one in row} == {"runs": "1", "memory": "128"}

    def errors():
        response = cloudwatch.get_metric_statistics(
            Namespace=name, MetricName="errors", StartTime=now - 600, EndTime=now + 600, Period=60, Statistics=["Sum"]
        )
        return sum(point["Sum"] for point in response["Datapoints"])

    until(lambda: errors() == 1, "the value of the metric filter")


def test_a_function_may_write_to_a_group_of_its_choice(client, logs, name):
    group = f"shared/{uuid.uuid4().hex}"
    create(client, name, {"app.py": APP}, LoggingConfig={"LogGroup": group})
    _, (printed_group, stream) = invoke(client, name, {"lines": ["here"]})
    assert printed_group == group and f"/{name}[$LATEST]" in stream
    page = whole(lambda: logs.get_log_events(logGroupName=group, logStreamName=stream))
    assert "here\n" in messages(page["events"])


def test_json_lines_with_levels(client, logs, name):
    create(
        client,
        name,
        {
            "app.py": "import logging\ndef handler(event, context):\n"
            "    logging.getLogger().info('quiet')\n    logging.getLogger().error('loud')\n    print('plain')\n"
        },
        LoggingConfig={"LogFormat": "JSON", "ApplicationLogLevel": "ERROR", "SystemLogLevel": "INFO"},
    )
    response, _ = invoke(client, name, {}, LogType="Tail")
    events = whole(lambda: logs.filter_log_events(logGroupName=f"/aws/lambda/{name}"))["events"]
    lines = [json.loads(line) for line in messages(events)]
    platform = [line["type"] for line in lines if "type" in line]
    assert "platform.start" in platform and "platform.report" in platform, lines
    report = next(line for line in lines if line.get("type") == "platform.report")["record"]
    assert report["requestId"] == response["ResponseMetadata"]["RequestId"] and report["metrics"]["durationMs"] > 0
    own = [line for line in lines if "level" in line]
    # What says no level counts as INFO.
    assert [(line["level"], line["message"]) for line in own] == [("ERROR", "loud")] and len(lines) == len(platform) + 1
    assert '"platform.report"' in response["Log"]


def aws_cli(cluster, version, *arguments):
    """What a command of the AWS CLI prints: version 1 is the tests' own, 2 is Debian's."""
    program = {1: str(ROOT / ".venv/bin/aws"), 2: "/usr/bin/aws"}[version]
    command = [program, "--endpoint-url", cluster.info["endpoint"], "logs", *arguments]
    done = subprocess.run(command, env=cluster.env(), capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, (command, done.stderr)
    return done.stdout


def test_the_cli_tails(cluster, printed):
    group, _, request_id = printed
    output = aws_cli(cluster, 2, "tail", group, "--format", "short")
    assert request_id in output and "two ERROR" in output
    output = aws_cli(cluster, 2, "tail", group, "--since", "10m", "--filter-pattern", "ERROR")
    assert output.count("\n") == 1 and output.endswith(" two ERROR\n"), output


def test_the_cli_filters(cluster, printed):
    group, stream, _ = printed
    response = json.loads(
        aws_cli(cluster, 1, "filter-log-events", "--log-group-name", group, "--filter-pattern", "ERROR")
    )
    assert [(e["logStreamName"], e["message"]) for e in response["events"]] == [(stream, "two ERROR\n")]
    aws_cli(cluster, 1, "put-retention-policy", "--log-group-name", group, "--retention-in-days", "14")
    response = json.loads(aws_cli(cluster, 1, "describe-log-groups", "--log-group-name-prefix", group))
    assert response["logGroups"][0]["retentionInDays"] == 14


def test_live_tail_shows_what_a_running_function_prints(cluster, client, logs, name):
    create(client, name, {"bootstrap": CUSTOM}, runtime="provided.al2023", handler="x", Timeout=50)
    group = f"arn:aws:logs:{cluster.info['region']}:{client.get_function_configuration(FunctionName=name)['FunctionArn'].split(':')[4]}:log-group:/aws/lambda/{name}"
    logs.create_log_group(logGroupName=f"/aws/lambda/{name}")
    stream = logs.start_live_tail(logGroupIdentifiers=[group], logEventFilterPattern="step")["responseStream"]
    events = iter(stream)
    started = next(events)["sessionStart"]
    assert started["logGroupIdentifiers"] == [group] and started["sessionId"]
    invoking = threading.Thread(target=invoke, args=(cluster.client(), name, {}))
    invoking.start()
    seen = []
    for event in events:
        # An update comes every second, also without a line.
        assert invoking.is_alive(), seen
        seen += [one["message"] for one in event["sessionUpdate"]["sessionResults"]]
        if len(seen) >= 20:
            break
    stream.close()
    assert release(name)
    invoking.join()
    assert seen == [f"step {n}\n" for n in range(20)]


def test_live_tail_wants_a_group_that_is_there(cluster, logs):
    arn = f"arn:aws:logs:{cluster.info['region']}:000000000000:log-group:none"
    assert refused(logs.start_live_tail, logGroupIdentifiers=[arn]).code == "ResourceNotFoundException"


def test_a_flood_holds_nothing_up_and_its_log_has_an_end(client, logs, name):
    create(
        client,
        name,
        {
            "app.py": "def handler(event, context):\n    line = 'x' * 1000 + '\\n'\n"
            "    for _ in range(60):\n        print(line * 1000, end='')\n    return 'done'\n"
        },
        Timeout=60,
    )
    _, value = invoke(client, name, {})
    assert value == "done"
    # 60 MB through a queue of 16 MiB: whatever the disk kept, the end of the log is there.

    def last():
        response = logs.filter_log_events(
            logGroupName=f"/aws/lambda/{name}", startFromHead=False, limit=1, startTime=1_704_067_200_000
        )
        return response["events"][0]["message"]

    until(lambda: last().startswith("REPORT RequestId: "), "the end of the log")


def test_logs_outlive_their_worker(cluster, client, logs, printed):
    group, stream, _ = printed
    before = logs.get_log_events(logGroupName=group, logStreamName=stream, startFromHead=True)["events"]
    # What was written is synced every second; a kill of the process takes nothing that was written.
    for node in cluster.nodes("worker"):
        cluster.kill(node)
        cluster.wait_restarted(node)

    def back():
        try:
            return logs.get_log_events(logGroupName=group, logStreamName=stream, startFromHead=True)["events"]
        except botocore.exceptions.ClientError as error:
            assert error.response["Error"]["Code"] in ("ResourceNotFoundException", "ServiceUnavailableException")
            return None

    until(lambda: back() == before, "the same events after a restart")


def raw(cluster, key, operation, members):
    """A signed request with any members: (status, document)."""
    url, body = cluster.info["endpoint"] + "/", json.dumps(members)
    headers = {"X-Amz-Target": f"Logs_20140328.{operation}", "Content-Type": "application/x-amz-json-1.1"}
    request = botocore.awsrequest.AWSRequest("POST", url, data=body, headers=headers)
    keys = botocore.credentials.Credentials(key["AccessKeyId"], key["SecretAccessKey"])
    botocore.auth.SigV4Auth(keys, "logs", cluster.info["region"]).add_auth(request)
    connection = http.client.HTTPConnection(urllib.parse.urlparse(url).netloc, timeout=30)
    connection.request("POST", "/", body, dict(request.headers.items()))
    response = connection.getresponse()
    return response.status, json.loads(response.read() or b"{}")


def test_policies_decide_who_reads(cluster, logs, printed):
    group, _, _ = printed
    iam = cluster.client(service="iam")
    user = f"u-{uuid.uuid4().hex[:8]}"
    iam.create_user(UserName=user)
    key = iam.create_access_key(UserName=user)["AccessKey"]
    own = as_somebody(cluster, "logs", key)

    def code():
        try:
            own.filter_log_events(logGroupName=group)
            return None
        except botocore.exceptions.ClientError as error:
            return error.response["Error"]["Code"]

    until(lambda: code() == "AccessDeniedException", "the key is known and may nothing")
    statement = {"Effect": "Allow", "Action": "logs:Filter*", "Resource": f"arn:aws:logs:*:*:log-group:{group}:*"}
    iam.put_user_policy(
        UserName=user, PolicyName="p", PolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    )
    until(lambda: code() is None, "the policy lets it read")
    # What an operation does not look at says nothing of what it is about.
    other = f"other/{uuid.uuid4().hex}"
    logs.create_log_group(logGroupName=other)
    arn = f"arn:aws:logs:{cluster.info['region']}:000000000000:log-group:{group}"
    for more in ({}, {"resourceArn": f"{arn}:*"}, {"logGroupIdentifiers": [arn]}, {"logStreamName": "x"}):
        status, response = raw(cluster, key, "FilterLogEvents", {"logGroupName": other, **more})
        assert status == 400 and response["__type"] == "AccessDeniedException", (more, response)
    assert raw(cluster, key, "FilterLogEvents", {"logGroupName": group})[0] == 200
    with pytest.raises(botocore.exceptions.ClientError):
        own.delete_log_group(logGroupName=group)
