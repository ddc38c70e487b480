"""Helpers for the tests of Step Functions."""

import itertools
import json
import uuid

from support.harness import until
from support.principals import allow, create_role

ENDS = ("ExecutionSucceeded", "ExecutionFailed", "ExecutionAborted", "ExecutionTimedOut")


def chain(**states):
    """A definition whose states follow each other, unless they have a transition of their own."""
    names = list(states)
    for name, following in itertools.zip_longest(names, names[1:]):
        state = states[name]
        if state["Type"] not in ("Choice", "Succeed", "Fail") and not {"Next", "End"} & set(state):
            states[name] = {**state, **({"Next": following} if following else {"End": True})}
    return {"StartAt": names[0], "States": states}


def task(resource, parameters=None, **fields):
    """A task. `resource` is an ARN, or the end of an integration's ARN."""
    arn = resource if resource.startswith("arn:") else f"arn:aws:states:::{resource}"
    return {"Type": "Task", "Resource": arn, **({"Parameters": parameters} if parameters is not None else {}), **fields}


def distributed(processor, **fields):
    config = {"Mode": "DISTRIBUTED", "ExecutionType": "STANDARD"}
    return {"Type": "Map", "ItemProcessor": {"ProcessorConfig": config, **processor}, **fields}


class Workflows:
    """A client of Step Functions, with a role that may do everything."""

    def __init__(self, cluster, **config):
        self.api = cluster.client(service="stepfunctions", inject_host_prefix=False, **config)
        self.role = create_role(cluster, "states", allow())

    def create(self, definition, **members):
        members = {"name": f"m-{uuid.uuid4().hex[:10]}", "roleArn": self.role, **members}
        return self.api.create_state_machine(definition=json.dumps(definition), **members)["stateMachineArn"]

    def start(self, machine, payload=None, **members):
        payload = json.dumps({} if payload is None else payload)
        return self.api.start_execution(stateMachineArn=machine, input=payload, **members)["executionArn"]

    def ended(self, execution, timeout=90):
        def description():
            found = self.api.describe_execution(executionArn=execution)
            return found["status"] != "RUNNING" and found

        return until(description, f"the end of {execution}", timeout, every=0.05)

    def output(self, execution, timeout=90):
        found = self.ended(execution, timeout)
        assert found["status"] == "SUCCEEDED", (found.get("error"), found.get("cause"))
        return json.loads(found["output"])

    def run(self, definition, payload=None, **members):
        """Returns the output of the only execution of a new state machine."""
        return self.output(self.start(self.create(definition, **members), payload))

    def history(self, execution, **members):
        pages = self.api.get_paginator("get_execution_history").paginate(executionArn=execution, **members)
        return [event for page in pages for event in page["events"]]

    def executions(self, **members):
        return [
            one for page in self.api.get_paginator("list_executions").paginate(**members) for one in page["executions"]
        ]


def check_history(events):
    """Checks that a history has no gaps, starts once and ends once."""
    assert [event["id"] for event in events] == list(range(1, len(events) + 1))
    assert all(event["previousEventId"] < event["id"] for event in events)
    kinds = [event["type"] for event in events]
    assert kinds.count("ExecutionStarted") == 1 and kinds[0] == "ExecutionStarted"
    assert sum(kind in ENDS for kind in kinds) == 1 + kinds.count("ExecutionRedriven") and kinds[-1] in ENDS


def create_connection(cluster):
    """Returns the ARN of a new connection for HTTP tasks."""
    key = {"ApiKeyAuthParameters": {"ApiKeyName": "x-key", "ApiKeyValue": "secret"}}
    return cluster.client(service="events").create_connection(
        Name=f"c-{uuid.uuid4().hex[:10]}", AuthorizationType="API_KEY", AuthParameters=key
    )["ConnectionArn"]
