"""A fuzzer for amplification: no request makes a node allocate much more than was charged for it.

Each operation of every service gets a valid input in which a few members are inflated, such as a long text beside a long
list. The peak memory of each node is reset before the request. `make fuzz NAME=amplification` runs many rounds.
"""

import base64
import contextlib
import copy
import gzip
import json
import os
import random

import botocore.exceptions
import pytest
from botocore import xform_name

from support.harness import Cluster, zipped
from support.memory import MB, Peak, start_measurable
from support.operations import OPERATIONS, create_resources, example
from support.principals import ACCOUNT

SEED = int(os.environ.get("HEARTH_FUZZ_SEED", "1"))
ROUNDS = int(os.environ.get("HEARTH_FUZZ_ROUNDS", "1"))
# The gateway's `max_body_memory`. Workflows reserve what they need of it, and all other requests have a fixed limit.
BUDGET = 32 * MB
# A copy of the text for each value takes 60 MB.
TEXT, VALUES = "n" * 30_000, 2_000
# These wait for something to happen.
WAITING = {"GetActivityTask", "StartLiveTail", "SubscribeToShard"}
# These numbers are sandboxes to start, or seconds to wait.
KEPT = {"ProvisionedConcurrentExecutions", "MinExecutionEnvironments", "MaxExecutionEnvironments", "WaitTimeSeconds"}
# The operations that remove what the others act on, which therefore come last.
REMOVING = ("Delete", "Deregister", "Disable", "Remove", "Retire", "Revoke", "ScheduleKeyDeletion")


def compact(value):
    return json.dumps(value, separators=(",", ":"))


def single_state(**state):
    return compact({"StartAt": "A", "States": {"A": {**state, "End": True}}})


WIDE = {TEXT: [f"{n}" for n in range(VALUES)]}
KEYED = {TEXT: {f"{n}": ["a"] for n in range(VALUES)}}
BOMB = b"0" * 100 * MB
TEXTS = [
    TEXT,
    "\x01" * 30_000,
    "a," * 15_000,
    "*a" * 15_000,
    "${a}" * 7_000,
    compact(WIDE),
    compact([[{"": 0}]] * 9_000),
]
BLOBS = [compact(WIDE).encode(), gzip.compress(BOMB), base64.b64encode(gzip.compress(BOMB)), zipped({"app.py": BOMB})]
ALLOW = {"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*"}
QUEUE = {"Type": "AWS::SQS::Queue"}
# Texts in the languages of members, by a part of the member's name.
DOCUMENTS = {
    "policy": [
        compact({"Statement": [{**ALLOW, "Condition": {"StringLike": WIDE}}]}),
        compact({"Statement": [{**ALLOW, "Action": [f"s3:{n}" for n in range(VALUES)], "Resource": TEXT}]}),
    ],
    "pattern": [compact(WIDE), compact(KEYED), compact({"$or": [WIDE, KEYED]})],
    "template": [
        compact({"Resources": {"Q": {**QUEUE, "Properties": KEYED}}}),
        compact(
            {
                "Parameters": {"P": {"Type": "String", "Default": TEXT}},
                "Resources": {"Q": {**QUEUE, "Metadata": [{"Ref": "P"}] * VALUES}},
            }
        ),
    ],
    "definition": [
        single_state(Type="Pass", QueryLanguage="JSONata", Output={TEXT: ["{%1%}"] * VALUES}),
        single_state(Type="Pass", Parameters={f"{n}.$": "$" for n in range(VALUES)}),
    ],
    "body": [compact({"openapi": "3.0.1", "info": {"title": "t"}, "paths": {f"/{TEXT}": KEYED[TEXT]}})],
}


def places(shape, path=()):
    """Yields the path and the shape of each member. In a path, 0 is the first item of a list."""
    if shape.type_name == "structure" and len(path) < 5:
        for name, member in shape.members.items():
            if name not in KEPT:
                yield from places(member, (*path, name))
    elif shape.type_name != "structure" and not getattr(shape, "enum", None):
        yield path, shape
        if shape.type_name == "list":
            yield from places(shape.member, (*path, 0))


def parent(value, shape, path):
    """Returns the structure or the list that has the end of a path. Missing ones are added."""
    for step in path[:-1]:
        shape = shape.member if step == 0 else shape.members[step]
        if step != 0:
            value.setdefault(step, example(shape))
        value = value[step]
    return value


def numbered(value, number):
    """Returns an item that differs from the others of its list, in its first short text."""
    if isinstance(value, dict) and value:
        name = next(iter(value))
        return {**value, name: numbered(value[name], number)}
    return f"{value}{number}" if value == "xxx" else value


def inflated(dice, shape, name):
    """Returns a large value of a shape. Most are within the model's limit, so that they reach the handler."""
    limit = shape.metadata.get("max") if dice.random() < 0.9 else None
    count = min(VALUES, int(limit or VALUES))
    if shape.type_name == "list":
        return [numbered(example(shape.member), n) for n in range(count)]
    if shape.type_name == "map":
        key = TEXT[: shape.key.metadata.get("max")]
        if shape.value.type_name in ("list", "map", "string") and dice.random() < 0.5:
            return {key: inflated(dice, shape.value, name)}
        return {key: example(shape.value)} | {f"k{n}": example(shape.value) for n in range(count - 1)}
    documents = [text for part, texts in DOCUMENTS.items() if part in name.lower() for text in texts]
    if shape.type_name == "string":
        return dice.choice(documents) if documents else dice.choice([TEXT, dice.choice(TEXTS)])[:limit]
    if shape.type_name == "blob":
        return dice.choice([text.encode() for text in documents] + BLOBS)
    return {"boolean": True, "timestamp": dice.choice([0, 2**32])}.get(shape.type_name, limit or 2**31 - 1)


def mutate(dice, shape, arguments, named):
    """Inflates a collection, a text and a scalar of an input. Returns their paths."""
    found = [(path, member) for path, member in places(shape) if len(path) > 1 or path[0] not in named]
    changed = []
    for kinds in (("list", "map"), ("string", "blob"), ("integer", "long", "timestamp", "boolean")):
        choices = [one for one in found if one[1].type_name in kinds]
        if choices and (kinds[0] != "integer" or dice.random() < 0.5):
            # An optional member in a deep structure is likely to make the input invalid.
            weights = [(4 if path[0] in shape.required_members else 1) / len(path) ** 2 for path, _ in choices]
            [(path, member)] = dice.choices(choices, weights)
            name = next(step for step in reversed(path) if step != 0)
            parent(arguments, shape, path)[path[-1]] = inflated(dice, member, name)
            changed.append(".".join(map(str, path)))
    return changed


class Fuzzer:
    def __init__(self, cluster):
        self.members, self.clients, self.sent = create_resources(cluster, ACCOUNT), {}, 0
        # `hearth up` has the gateway, the controller and the worker in one process.
        self.pids = {"nodes": cluster.process.pid, "storage": cluster.storage_pid()}
        for service in {service for service, _ in OPERATIONS}:
            client = cluster.client(service=service, parameter_validation=False, inject_host_prefix=False)
            client.meta.events.register("before-send", self.count)
            self.clients[service] = client
        self.succeeded = set()

    def count(self, request, **_):
        self.sent = len(request.url) + int(request.headers.get("Content-Length", 0))

    def excess(self, service, operation, arguments):
        """Sends a request. Returns the growth of each process that has exceeded its limit, as a multiple of the limit."""
        peaks = {role: Peak(pid) for role, pid in self.pids.items()}
        # The client cannot send some inputs, and the server closes the connection for some.
        with contextlib.suppress(botocore.exceptions.ClientError, botocore.exceptions.BotoCoreError, ValueError):
            try:
                getattr(self.clients[service], xform_name(operation))(**arguments)
            except botocore.exceptions.ReadTimeoutError:
                pytest.fail(f"{service}:{operation} gets no response, seed {SEED}")
            self.succeeded.add((service, operation))
        limit = 8 * self.sent + 16 * MB
        limits = {"nodes": limit + BUDGET} if service == "stepfunctions" else {}
        ratios = {role: peak.growth() / limits.get(role, limit) for role, peak in peaks.items()}
        return {role: round(ratio, 1) for role, ratio in ratios.items() if ratio > 1}

    def attack(self, service, operation, number):
        """Returns what one input of an operation has found, by process."""
        shape = self.clients[service].meta.service_model.operation_model(operation).input_shape
        if not shape:
            return {}
        named = {name: value for name, value in self.members.get(service, {}).items() if name in shape.members}
        named |= self.members.get((service, operation), {})
        arguments = copy.deepcopy({**example(shape), **named})
        changed = mutate(random.Random(f"{SEED} {number} {service} {operation}"), shape, arguments, named)
        found = self.excess(service, operation, arguments) if changed else {}
        # A small excess must repeat, because background work such as a snapshot may have caused it.
        if found and max(found.values()) < 3:
            found = self.excess(service, operation, arguments)
        what = f"{service}:{operation} {changed} of {self.sent} bytes, seed {SEED}, round {number}"
        return {role: f"{what}: {ratio} times the limit of the {role}" for role, ratio in found.items()}


@pytest.mark.long
def test_no_request_allocates_more_than_its_limit(tmp_path):
    options = f'[gateway]\nmax_body_memory = "{BUDGET // MB}MiB"\n'
    with start_measurable(Cluster(tmp_path, options=options)) as cluster:
        fuzzer, findings = Fuzzer(cluster), []
        attacks = [(*one, number) for number in range(ROUNDS) for one in OPERATIONS if one[1] not in WAITING]
        for attack in sorted(attacks, key=lambda attack: attack[1].startswith(REMOVING)):
            for role, finding in fuzzer.attack(*attack).items():
                print(finding)
                # The servers of S3, DynamoDB and Kinesis have no budget yet (docs/status.md).
                if role != "storage":
                    findings.append(finding)
        print(f"{len(fuzzer.succeeded)} operations have accepted an inflated input")
        assert not findings, "\n".join(findings)
        assert len(fuzzer.succeeded) > 50
    assert "panicked" not in cluster.output()
