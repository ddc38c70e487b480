"""A task reaches only what its role was authorized for."""

import json

import pytest

from support.accounts import create_account
from support.harness import until
from support.principals import ACCOUNT, allow, create_role, create_user, deny, error_of, is_denied
from support.resources import create_queue, web_server
from support.workflows import Workflows, chain, create_connection, task


@pytest.fixture(scope="module")
def flows(cluster):
    return Workflows(cluster)


def test_an_http_task_is_authorized_for_the_url_that_it_sends(cluster, flows):
    connection = create_connection(cluster)
    with web_server(lambda request, _: request.path) as (url, requests):
        public = allow(
            "states:InvokeHTTPEndpoint", Condition={"StringLike": {"states:HTTPEndpoint": f"{url}/public/*"}}
        )
        secret = {**public, "Effect": "Deny", "Condition": {"StringLike": {"states:HTTPEndpoint": "*/secret"}}}
        role = create_role(cluster, "states", public, secret, allow(["events:*", "secretsmanager:*"]))

        def error(endpoint):
            request = {"ApiEndpoint": endpoint, "Method": "POST", "RequestBody": {}}
            state = task("http:invoke", {**request, "InvocationConfig": {"ConnectionArn": connection}}, End=True)
            return flows.api.test_state(definition=json.dumps(state), roleArn=role).get("error")

        for path in ("../admin", "%2e%2E/admin", "..\\admin", "a/../../admin", "%73ecret", "secret#a"):
            assert error(f"{url}/public/{path}") == "States.Http.AccessDenied", path
        for path in ("..%2fadmin", "..%5Cadmin", "..;/admin"):
            assert error(f"{url}/public/{path}") == "States.Runtime", path
        assert error(url.replace("//", "//user@") + "/public/a") == "States.Runtime"
        assert requests.empty()
        assert error(f"{url.upper()}/admin/../public/%61") is None
        assert requests.get_nowait() == "/public/a"


def test_an_event_cannot_leave_the_path_of_an_api_destination(cluster, sqs, name):
    events, (dead, dead_arn) = cluster.client(service="events"), create_queue(sqs, name, "events")
    with web_server(lambda request, _: request.path) as (url, requests):
        destination = events.create_api_destination(
            Name=name,
            ConnectionArn=create_connection(cluster),
            InvocationEndpoint=f"{url}/users/*/admin",
            HttpMethod="POST",
        )["ApiDestinationArn"]
        events.put_rule(Name=name, EventPattern=json.dumps({"source": [name]}))
        target = {
            "Id": "a",
            "Arn": destination,
            "RoleArn": create_role(cluster, "events", allow()),
            "HttpParameters": {"PathParameterValues": ["$.detail.user"]},
            "DeadLetterConfig": {"Arn": dead_arn},
        }
        events.put_targets(Rule=name, Targets=[target])
        entries = [{"Source": name, "DetailType": "t", "Detail": json.dumps({"user": user})} for user in ("..", "a")]
        events.put_events(Entries=entries)
        assert requests.get(timeout=60) == "/users/a/admin"
        until(lambda: not requests.empty() or sqs.receive_message(QueueUrl=dead).get("Messages"), "the other event")
        assert requests.empty()


def test_a_role_of_another_account_gives_a_task_only_its_permissions(cluster, flows, name):
    blue = create_account(cluster, name)
    states = blue.client("stepfunctions")
    activity = states.create_activity(name=name)["activityArn"]
    child = states.create_state_machine(
        name=name,
        roleArn=create_role(blue, "states"),
        definition=json.dumps(chain(A={"Type": "Pass", "Result": "secret"})),
    )["stateMachineArn"]

    def run(resource, parameters, *actions):
        role = {"RoleArn": create_role(blue, {"AWS": ACCOUNT}, allow(list(actions)))}
        state = task(resource, parameters, Credentials=role, TimeoutSeconds=60)
        execution = flows.start(flows.create(chain(A=state)))
        return flows.ended(execution, timeout=45)

    assert "not authorized to access this resource" in run(activity, None, "sqs:ListQueues")["cause"]
    nested = "states:startExecution.sync:2", {"StateMachineArn": child}, "states:StartExecution"
    assert "states:DescribeExecution" in run(*nested)["cause"]
    assert "secret" in run(*nested, "states:DescribeExecution")["output"]


def test_a_response_is_authorized_for_the_resource_that_has_the_task(cluster, flows, name):
    activities = [flows.api.create_activity(name=f"{name}-{n}")["activityArn"] for n in "ab"]
    machines = [flows.create(chain(Work=task(activity))) for activity in activities]
    executions = [flows.start(machine) for machine in machines]
    own, other = (flows.api.get_activity_task(activityArn=activity)["taskToken"] for activity in activities)
    worker = create_user(cluster, allow("states:SendTask*", [activities[0], *machines])).stepfunctions

    def respond(token):
        return error_of(worker.send_task_success, taskToken=token, output="1")[0]

    assert respond(other) == "AccessDeniedException"
    # These tokens name a resource that the worker may use, and so no longer belong to a task.
    task_of_other, own_activity = other.rsplit(".", 1)[0], own.rsplit(".", 1)[1]
    assert [respond(task_of_other), respond(f"{task_of_other}.{own_activity}")] == ["TaskTimedOut"] * 2
    assert [respond(own), respond(own)] == ["", "TaskTimedOut"]
    flows.api.send_task_success(taskToken=other, output="2")
    assert [flows.output(execution) for execution in executions] == [1, 2]


def test_the_tags_of_a_resource_can_deny_a_response(cluster, flows, name):
    activity = flows.api.create_activity(name=name, tags=[{"key": "env", "value": "prod"}])["activityArn"]
    flows.start(flows.create(chain(Work=task(activity))))
    token = flows.api.get_activity_task(activityArn=activity)["taskToken"]

    def on_tag(operator, value):
        return {"Condition": {operator: {"aws:ResourceTag/env": value}}}

    for statements, is_allowed in [
        ([allow(**on_tag("StringEquals", "prod"))], True),
        ([allow(**on_tag("StringNotEquals", "prod"))], False),
        ([allow(), deny(**on_tag("StringEquals", "prod"))], False),
        ([allow(), deny(**on_tag("StringEquals", "test"))], True),
    ]:
        worker = create_user(cluster, *statements).stepfunctions
        assert is_denied(worker.send_task_heartbeat, taskToken=token) != is_allowed, statements
