"""Buses: from `PutEvents` to a dead-letter queue, and to a web server with credentials."""

import json

import pytest

from support.principals import allow, create_role
from support.resources import create_queue, next_json, web_server


@pytest.fixture(scope="module")
def events(cluster):
    return cluster.client(service="events")


@pytest.fixture(scope="module")
def web():
    with web_server(lambda request, body: (request.path, request.headers["x-key"], body)) as server:
        yield server


def rule(events, name, target, **settings):
    arn = events.put_rule(Name=name, **settings)["RuleArn"]
    assert events.put_targets(Rule=name, Targets=[{"Id": "1", **target}])["FailedEntryCount"] == 0
    return arn


def put(events, source, detail):
    entry = {"Source": source, "DetailType": "order", "Detail": json.dumps(detail)}
    assert events.put_events(Entries=[entry])["FailedEntryCount"] == 0


def test_an_event_that_no_policy_allows_is_a_dead_letter(cluster, events, sqs):
    letters, letters_arn = create_queue(sqs, "bus-letters", "events")
    _, arn = create_queue(sqs, "bus-closed")
    target = {"Arn": arn, "DeadLetterConfig": {"Arn": letters_arn}}
    rule(events, "bus-closed", target, EventPattern=json.dumps({"source": ["bus-closed"]}))
    put(events, "bus-closed", {"n": 1})
    assert next_json(sqs, letters)["detail"] == {"n": 1}


def test_an_api_destination_gets_events_with_its_key(cluster, events, web):
    url, got = web
    key = {"ApiKeyAuthParameters": {"ApiKeyName": "x-key", "ApiKeyValue": "hush"}}
    connection = events.create_connection(Name="bus-web", AuthorizationType="API_KEY", AuthParameters=key)[
        "ConnectionArn"
    ]
    destination = events.create_api_destination(
        Name="bus-web", ConnectionArn=connection, InvocationEndpoint=f"{url}/orders", HttpMethod="POST"
    )["ApiDestinationArn"]
    role = create_role(cluster, "events", allow("events:InvokeApiDestination", destination))
    rule(
        events,
        "bus-web",
        {"Arn": destination, "RoleArn": role, "InputPath": "$.detail"},
        EventPattern=json.dumps({"source": ["bus-web"]}),
    )
    put(events, "bus-web", {"n": 2})
    assert got.get(timeout=20) == ("/orders", "hush", {"n": 2})
