"""Log groups that take the events of clients, and the access logs of APIs there."""

import json
import time

import pytest

from support.apigateway import send, uri
from support.harness import create, permit_service, until
from support.urls import ask

APP = "def handler(event, context): return {'statusCode': 201, 'body': 'abc'}"


@pytest.fixture(scope="module")
def logs(cluster):
    return cluster.client(service="logs")


def lines(logs, group):
    return [event["message"] for event in logs.filter_log_events(logGroupName=group)["events"]]


def test_a_client_writes_events(logs):
    group = {"logGroupName": "agents"}
    logs.create_log_group(**group)
    place = {**group, "logStreamName": "host/1"}
    now = int(time.time() * 1000)
    events = [{"timestamp": now - 1, "message": "first"}, {"timestamp": now, "message": "second"}]
    with pytest.raises(logs.exceptions.ResourceNotFoundException):
        logs.put_log_events(**place, logEvents=events)
    logs.create_log_stream(**place)
    with pytest.raises(logs.exceptions.ResourceAlreadyExistsException):
        logs.create_log_stream(**place)
    assert logs.get_log_events(**place)["events"] == []
    assert [stream["logStreamName"] for stream in logs.describe_log_streams(**group)["logStreams"]] == ["host/1"]
    assert "rejectedLogEventsInfo" not in logs.put_log_events(**place, logEvents=events)
    found = logs.get_log_events(**place, startFromHead=True)["events"]
    assert [(event["timestamp"], event["message"]) for event in found] == [(now - 1, "first"), (now, "second")]
    late = logs.put_log_events(**place, logEvents=[{"timestamp": now + 3 * 3_600_000, "message": "future"}])
    assert late["rejectedLogEventsInfo"] == {"tooNewLogEventStartIndex": 0}
    with pytest.raises(logs.exceptions.InvalidParameterException, match="chronological"):
        logs.put_log_events(**place, logEvents=events[::-1])
    logs.delete_log_group(**group)
    logs.create_log_group(**group)
    assert logs.describe_log_streams(**group)["logStreams"] == []


def test_apis_write_access_logs(cluster, client, logs):
    arn = create(client, "logged", {"app.py": APP})["FunctionArn"]
    permit_service(client, "logged", "apigateway")
    logs.create_log_group(logGroupName="access")
    group = logs.describe_log_groups(logGroupNamePrefix="access")["logGroups"][0]["arn"]
    form = (
        '{"path":"$context.path","status":"$context.status","length":$context.responseLength,"no":"$context.nothing"}'
    )
    http = cluster.client(service="apigatewayv2")
    api = http.create_api(Name="logged", ProtocolType="HTTP", Target=arn)
    http.update_stage(
        ApiId=api["ApiId"], StageName="$default", AccessLogSettings={"DestinationArn": group, "Format": form}
    )
    rest = cluster.client(service="apigateway")
    old = rest.create_rest_api(name="logged")
    method = {"restApiId": old["id"], "resourceId": old["rootResourceId"], "httpMethod": "GET"}
    rest.put_method(**method, authorizationType="NONE")
    rest.put_integration(**method, type="AWS_PROXY", integrationHttpMethod="POST", uri=uri(arn))
    rest.create_deployment(restApiId=old["id"], stageName="dev")
    rest.update_stage(
        restApiId=old["id"],
        stageName="dev",
        patchOperations=[
            {"op": "replace", "path": "/accessLogSettings/destinationArn", "value": group.removesuffix(":*")},
            {"op": "replace", "path": "/accessLogSettings/format", "value": form},
        ],
    )

    def logged(path):
        # The gateway learns of a new API a moment later.
        if (ask(api["ApiEndpoint"], "/new").status, send(cluster, old["id"], "/dev/")[0]) != (201, 201):
            return None
        return [line for line in map(json.loads, lines(logs, "access")) if line["path"] == path]

    for path in ("/new", "/dev/"):
        line = until(lambda path=path: logged(path), f"a line of {path}")[0]
        assert line == {"path": path, "status": "201", "length": 3, "no": "-"}
