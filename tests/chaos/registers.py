"""Clients that contend for a few items and objects with conditional writes, for the check of linearizability."""

import hashlib
import itertools
import json
import random
import re
import threading
import time

import aws
from linearizability import Operation
from metadata import Histories

# Clients give up soon. Otherwise all of them would wait for the side of a partition that cannot respond.
TIMEOUT_S = 2
NAME = "registers"
# After these errors nothing has changed, and they say nothing about the data.
REFUSALS = ("ConditionalRequestConflict", "TransactionConflictException", "ThrottlingException", "SlowDown")


def dynamodb(endpoint, operation, timeout=TIMEOUT_S, **members):
    headers = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"DynamoDB_20120810.{operation}"}
    return aws.call(endpoint, "POST", "/", json.dumps(members).encode(), headers, timeout, "dynamodb")


def s3(endpoint, method, path, body=b"", headers=None, timeout=TIMEOUT_S):
    headers = {"X-Amz-Content-SHA256": hashlib.sha256(body).hexdigest(), **(headers or {})}
    return aws.call(endpoint, method, path, body, headers, timeout, "s3")


def create_table(endpoint, name):
    schema = {
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    }
    return dynamodb(endpoint, "CreateTable", 30, TableName=name, BillingMode="PAY_PER_REQUEST", **schema)


def outcome(answer, meanings):
    """What a response means. `meanings` has the expected error codes. Any other, such as a missing table, is returned as it is."""
    if answer.kind.startswith("not sent"):
        return "refused"
    if answer.status == 0 or answer.status >= 500:
        return "unknown"
    if answer.status < 300:
        return "ok"
    found = re.search(rb'(?:<Code>|"__type": ?"(?:[^"#]*#)?)(\w+)', answer.body)
    code = found[1].decode() if found else answer.kind
    return "refused" if code in REFUSALS else meanings.get(code, code)


class Registers(Histories):
    """A swap expects one of the values that clients have seen last. `send` returns the outcome, the value and its version."""

    CLIENTS = 4
    KINDS = {"create": 1, "swap": 5, "read": 6}

    def __init__(self, endpoints):
        super().__init__(endpoints)
        self.seen = {}

    def perform(self, name, kind, value, endpoint):
        expected, version = random.choice(self.seen.setdefault(name, [])[-4:] or [(None, None)])
        kind = "create" if kind == "swap" and expected is None else kind
        start = time.monotonic()
        result, value, version = self.send(endpoint, name, kind, value, version)
        end = time.monotonic()
        if result == "ok":
            self.seen[name].append((value, version))
        return Operation(kind, start, end, result, value, expected)

    def read_all(self):
        """Ends each history with a read, so that a lost write also shows on a name that was given up."""
        for name, history in self.histories.items():
            reads = (self.perform(name, "read", None, endpoint) for endpoint in self.endpoints * 3)
            history.append(next(read for read in reads if read.outcome not in ("unknown", "refused")))


class Items(Registers):
    def prepare(self):
        return create_table(self.endpoints[0], NAME)

    def send(self, endpoint, name, kind, value, version):
        key = {"id": {"S": name}}
        if kind == "read":
            answer = dynamodb(endpoint, "GetItem", TableName=NAME, Key=key, ConsistentRead=True)
            if (result := outcome(answer, {})) != "ok":
                return result, None, None
            found = answer.json().get("Item")
            return ("ok", found["v"]["S"], found["v"]["S"]) if found else ("missing", None, None)
        condition, failure = {"ConditionExpression": "attribute_not_exists(id)"}, "exists"
        if kind == "swap":
            condition = {"ConditionExpression": "v = :v", "ExpressionAttributeValues": {":v": {"S": version}}}
            failure = "mismatch"
        answer = dynamodb(endpoint, "PutItem", TableName=NAME, Item={**key, "v": {"S": value}}, **condition)
        return outcome(answer, {"ConditionalCheckFailedException": failure}), value, value


class Objects(Registers):
    def prepare(self):
        return s3(self.endpoints[0], "PUT", f"/{NAME}", timeout=30)

    def send(self, endpoint, name, kind, value, version):
        path = f"/{NAME}/{name}"
        if kind == "read":
            answer, meanings = s3(endpoint, "GET", path), {"NoSuchKey": "missing"}
            value = answer.body.decode(errors="replace")
        elif kind == "create":
            answer = s3(endpoint, "PUT", path, value.encode(), {"If-None-Match": "*"})
            meanings = {"PreconditionFailed": "exists"}
        else:
            answer = s3(endpoint, "PUT", path, value.encode(), {"If-Match": version})
            meanings = {"PreconditionFailed": "mismatch", "NoSuchKey": "mismatch"}
        return outcome(answer, meanings), value, answer.headers.get("etag")


class EventualReads:
    """Reads without `ConsistentRead` at each gateway, which a standby can serve."""

    def __init__(self, endpoints):
        self.endpoints, self.successes, self.threads = endpoints, [], []

    def start(self, stop):
        def read(endpoint):
            while not stop.wait(0.1):
                if dynamodb(endpoint, "GetItem", TableName=NAME, Key={"id": {"S": "any"}}).status == 200:
                    self.successes.append(time.monotonic())

        self.threads = [threading.Thread(target=read, args=[endpoint]) for endpoint in self.endpoints]
        for thread in self.threads:
            thread.start()

    def join(self):
        for thread in self.threads:
            thread.join()

    def longest_pause(self, start, end):
        times = sorted([start, end, *(at for at in self.successes if start < at < end)])
        return max(later - earlier for earlier, later in itertools.pairwise(times))
