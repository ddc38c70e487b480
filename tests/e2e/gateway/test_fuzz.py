"""Random requests over all operations of the models of Lambda, CloudWatch Logs, IAM and STS, with values at and beyond
their bounds: every response is one that AWS's clients understand, none hangs, and the cluster lives on. `make
fuzz` sends many."""

import base64
import concurrent.futures
import http.client
import io
import json
import os
import random
import re
import string
import urllib.parse
import xml.etree.ElementTree

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import botocore.parsers

from support.capacity_providers import arn, on, provide
from support.harness import ROLE, Cluster, create, invoke, zipped
from support.models import ARN, IMPLEMENTED, MODEL, MODELS
from support.signing import PROFILE

SEED = int(os.environ.get("HEARTH_FUZZ_SEED", "1"))
REQUESTS = int(os.environ.get("HEARTH_FUZZ_REQUESTS", "3000"))
CONNECTIONS = 8
# Above the gateway's queue_timeout: an invocation whose function is changed or deleted while it waits gets its response
# then. A request without a response in this time hangs.
HANG_S = 60
# Lambda's are most of them.
TURNS = ["lambda"] * 6 + ["logs"] * 2 + ["iam", "iam", "sts"]
OTHERS = {
    "logs": [
        "CreateLogGroup",
        "DeleteLogGroup",
        "DescribeLogGroups",
        "DescribeLogStreams",
        "FilterLogEvents",
        "GetLogEvents",
        "PutRetentionPolicy",
        "DeleteRetentionPolicy",
        "TagResource",
        "UntagResource",
        "ListTagsForResource",
        "TagLogGroup",
        "UntagLogGroup",
        "ListTagsLogGroup",
    ],
    "iam": [
        "CreateRole",
        "GetRole",
        "ListRoles",
        "DeleteRole",
        "UpdateRole",
        "CreateUser",
        "GetUser",
        "ListUsers",
        "DeleteUser",
        "CreateGroup",
        "AddUserToGroup",
        "CreatePolicy",
        "GetPolicy",
        "ListPolicies",
        "CreatePolicyVersion",
        "PutRolePolicy",
        "GetRolePolicy",
        "ListRolePolicies",
        "AttachRolePolicy",
        "CreateAccessKey",
        "ListAccessKeys",
        "TagRole",
        "UntagRole",
    ],
    "sts": ["AssumeRole", "GetCallerIdentity", "GetSessionToken"],
}
# Its response has no end.
NOT_ASKED = {"StartLiveTail"}
NAMES = ["fuzz-1", "nobody", "fuzz-2", "fuzz-3"]
# Few invocations wait for a function that is deleted meanwhile: `test_documents` says what becomes of them. "managed"
# has a capacity provider.
NAMES_OF = {
    "Invoke": NAMES[:2],
    "DeleteFunction": NAMES[2:],
    "PutResourcePolicy": NAMES[:1],
    "GetFunctionScalingConfig": ["managed"],
    "PutFunctionScalingConfig": ["managed"],
}
APP = zipped({"app.py": "def handler(event, context):\n    return event\n"})
# What a parser, a key, a path or a log might choke on.
TEXTS = [
    "",
    " ",
    "a",
    "..",
    "../..",
    "a/b",
    "%00",
    "\x00",
    "\r\nx: y",
    "é",
    "\u2028",
    "🦀",
    "$LATEST",
    "0",
    "-1",
    "1e9",
    "true",
    "null",
    "{}",
    "a" * 63,
    "a" * 65,
    "a" * 257,
    "a" * 5000,
    "arn:aws:lambda:us-east-1:000000000000:function:fuzz-1:1",
    "arn:aws:lambda:eu-west-1:000000000000:function:fuzz-1",
    "arn:",
    ":::::::",
    "function:",
    "fuzz-1:$LATEST.PUBLISHED",
]
STATEMENTS = [
    [],
    {"Effect": "Allow", "Action": "*", "Resource": "*"},
    {"Effect": "Deny", "NotAction": ["a:b", "*"], "NotResource": "*"},
    [{"Effect": "Allow", "Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"}],
    [
        {
            "Effect": "Allow",
            "Action": "*",
            "Resource": "*",
            "Condition": {"StringLike": {"aws:username": ["*?*", "${a}"]}},
        }
    ]
    * 3,
    {
        "Sid": "a",
        "Effect": "Allow",
        "Principal": {"AWS": "*"},
        "Action": "lambda:GetFunction",
        "Resource": ARN + "fuzz-1",
    },
]
VERSIONS, GROUPS, FEW = (
    ["1", "1", "2", "7", "$LATEST", "fuzz-1", "live"],
    ["/aws/lambda/fuzz-1", "own", "other", "none"],
    ["fuzz-a", "fuzz-b"],
)
# What members may be for an operation to succeed, by their names.
FITTING = {
    "Qualifier": VERSIONS,
    "FunctionVersion": VERSIONS,
    "AdditionalVersion": VERSIONS,
    "Alias": ["live"],
    "Name": ["live", "live", "fuzz-1"],
    "Role": [ROLE],
    "CapacityProviderOperatorRoleArn": [ROLE],
    "logGroupName": GROUPS,
    "logGroupIdentifier": GROUPS,
    "UserName": FEW,
    "RoleName": FEW,
    "GroupName": FEW,
    "PolicyName": FEW,
    "Runtime": ["python3.11", "python3.11", "provided.al2023", "java21", "java8"],
    "LayerName": FEW,
    "CapacityProviderName": FEW,
    "CapacityProviderArn": [arn("fuzz-a")],
    "SubnetIds": ["subnet-0"],
    "SecurityGroupIds": ["sg-0"],
    "StatementId": ["a", "b"],
    "Principal": ["000000000001"],
    "Action": ["lambda:InvokeFunction", "lambda:GetLayerVersion"],
    "SigningProfileVersionArns": [PROFILE],
    "EventSourceArn": ["arn:aws:sqs:us-east-1:000000000000:fuzz"],
}
# Optional in the model alone.
NEEDED = {"ZipFile", "Runtime", "Handler", "EventSourceArn", "MaximumEventAgeInSeconds"}
# Each is a sandbox that is started.
SANDBOXES = {"ProvisionedConcurrentExecutions", "MinExecutionEnvironments", "MaxExecutionEnvironments"}
NUMBERS = [0, 1, -1, 2**31 - 1, 2**31, -(2**31), 2**63 - 1, 2**63, -(2**63), 10**30, 0.5, 1e308, -0.0]
WRONG = [None, True, False, 7, 1.5, "text", [], {}, [[]], [None], {"": None}, "A" * 100]


class Maker:
    """Random inputs of a shape."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        # How many values of this input are out of order. Without the tame ones nothing would ever be created or
        # changed.
        self.wild = 0.0
        self.names = NAMES
        # What the cluster made up, by the names of members that take it.
        self.known = {}

    def learn(self, answer):
        """Keeps the ids of what a response shows, so that there is something to ask about."""
        for name, value in re.findall(
            r'"(UUID|CodeSigningConfigArn|LayerVersionArn)":"([^"]+)"', answer.decode(errors="replace")
        ):
            self.known[name] = value
            if name == "LayerVersionArn":
                layer, version = value.rsplit(":", 1)
                self.known |= {"Arn": value, "Layers": value, "LayerName": layer, "VersionNumber": int(version)}

    def input(self, shape, operation):
        self.names = NAMES_OF.get(operation, NAMES)
        self.wild = self.random.choice([0.0, 0.0, 0.05, 0.3])
        return self.structure(shape, "", 0) if shape else {}

    def value(self, shape, name="", depth=0):
        if self.random.random() < self.wild / 5:
            return self.random.choice(WRONG)
        make = getattr(self, shape.type_name, self.string)
        return make(shape, name, depth)

    def structure(self, shape, _name, depth):
        members = {}
        for name, member in shape.members.items():
            needed = name in shape.required_members or name in NEEDED
            chance = 1 - self.wild / 4 if needed else 0.05 + self.wild
            if depth > 6 or self.random.random() > chance:
                continue
            members[name] = self.value(member, name, depth + 1)
        return members

    def list(self, shape, name, depth):
        least, most = bounds(shape, 4)
        count = self.random.choice([0, 1, 1, 2, min(least, 60), min(most, 60), min(most + 1, 61)])
        return [self.value(shape.member, name, depth + 1) for _ in range(count)]

    def map(self, shape, _name, depth):
        count = self.random.choice([0, 1, 1, 2, 51])
        keys = [self.text(shape.key, "") + str(n) for n in range(count)]
        return {key: self.value(shape.value, "", depth + 1) for key in keys}

    def string(self, shape, name, _depth):
        return self.text(shape, name)

    def text(self, shape, name):
        dice = 1 - self.wild * 2 * self.random.random()
        if name in ("FunctionName", "Resource", "ResourceArn") and dice > 0.9:
            one = self.random.choice(self.names)
            forms = [one, one, ARN + one, "000000000000:function:" + one, one + ":$LATEST", one + ":7", one + ":live"]
            return ARN + one if name.startswith("Resource") else self.random.choice(forms)
        if name in self.known and dice > 0.9:
            return self.known[name]
        if name in FITTING and dice > 0.9:
            return self.random.choice(FITTING[name])
        if name in ("PolicyDocument", "AssumeRolePolicyDocument", "Policy") and dice > 0.9:
            return json.dumps({"Version": "2012-10-17", "Statement": self.random.choice(STATEMENTS)})
        if getattr(shape, "enum", None) and dice > 0.9:
            return self.random.choice(shape.enum)
        least, most = bounds(shape, 40)
        if dice > 0.95:
            return "".join(self.random.choices(string.ascii_letters, k=max(least, min(8, most))))
        if dice > 0.7:
            return self.random.choice(TEXTS)
        length = self.random.choice([max(least - 1, 0), least, least + 1, most, most + 1, 8])
        letters = string.ascii_letters + string.digits + "-_.:/$ ü"
        return "".join(self.random.choices(letters if dice < 0.6 else letters[:62], k=min(length, 3000)))

    def integer(self, shape, name, _depth):
        least, most = bounds(shape, 100)
        if self.random.random() > self.wild * 2:
            if name in SANDBOXES:
                return self.random.randint(1, 3)
            if name == "VersionNumber":
                return self.known.get(name, 1)
            return self.random.randint(least, min(most, least + 50))
        near = [least - 1, least, least + 1, most - 1, most, most + 1]
        return self.random.choice(near * 2 + NUMBERS)

    long = double = float = integer

    def boolean(self, _shape, _name, _depth):
        return self.random.choice([True, False])

    def timestamp(self, _shape, _name, _depth):
        return self.random.choice([0, 1.7e9, -1, 1e18, "2020-01-01T00:00:00Z", "yesterday"])

    def blob(self, _shape, name, _depth):
        if self.random.random() > self.wild * 2:
            return b"{}" if name in ("Payload", "InvokeArgs") else APP
        return self.random.choice([b"", b"{}", b"\xff\xfe", b"null", b"{", APP[:40], self.random.randbytes(300)])


def bounds(shape, default):
    about = shape.metadata
    return int(about.get("min", 0)), int(about.get("max", default))


class Blobs(json.JSONEncoder):
    def default(self, value):
        return base64.b64encode(value).decode()


def request(maker, service, operation):
    """(method, path, body, query, headers) of one request with an input for the operation."""
    protocol = MODELS[service].metadata["protocol"]
    if protocol == "rest-json":
        return rest_request(maker, operation)
    members = maker.input(operation.input_shape, operation.name)
    if protocol == "json":
        headers = {
            "X-Amz-Target": f"{MODELS[service].metadata['targetPrefix']}.{operation.name}",
            "Content-Type": "application/x-amz-json-1.1",
        }
        sent = json.dumps(members, cls=Blobs).encode()
    else:
        headers = {"Content-Type": "application/x-www-form-urlencoded; charset=utf-8"}
        pairs = [("Action", operation.name), ("Version", MODELS[service].api_version), *flat("", members)]
        sent = urllib.parse.urlencode(pairs[:2000]).encode()
    return "POST", "/", sent, "", headers


def flat(name, value):
    """Members of a form: lists and structures by dots."""
    if isinstance(value, dict):
        return [pair for key, one in value.items() for pair in flat(f"{name}.{key}" if name else key, one)]
    if isinstance(value, list):
        return [pair for n, one in enumerate(value) for pair in flat(f"{name}.member.{n + 1}", one)]
    return [(name, text(value))]


def rest_request(maker, operation):
    at = operation.http
    shape = operation.input_shape
    members = maker.input(shape, operation.name)
    path, query = at["requestUri"].partition("?")[::2]
    query, headers, body, payload = query.split("&") if query else [], {}, {}, None
    for name, value in members.items():
        about = shape.members[name].serialization
        where, wire = about.get("location"), about.get("name", name)
        if where == "uri":
            path = path.replace("{%s}" % wire, quoted(value)).replace("{%s+}" % wire, quoted(value))
        elif where == "querystring":
            values = value if isinstance(value, list) else [value]
            query += [f"{wire}={quoted(one)}" for one in values[:60]]
        elif where == "header":
            headers[wire] = "".join(c for c in text(value) if c.isprintable() and ord(c) < 127).strip()[:3000]
        elif name == shape.serialization.get("payload"):
            payload = value
        else:
            body[name] = value
    if payload is None:
        sent = json.dumps(body, cls=Blobs).encode() if body else b""
    else:
        sent = payload if isinstance(payload, bytes) else json.dumps(payload, cls=Blobs).encode()
    return at["method"], path, sent, "&".join(query), headers


def spoiled(dice, method, path, body):
    """Mostly as it was; now and then another method, another path, or a body cut off or overwritten."""
    chance = dice.random()
    if chance < 0.01:
        method = dice.choice(["GET", "PUT", "POST", "DELETE", "PATCH", "OPTIONS", "QUERY"])
    elif chance < 0.03:
        path = dice.choice([path + "/", path + "/x", "/" + path, path.upper(), "/", path[: len(path) // 2]])
    elif chance < 0.06 and body:
        body = body[: dice.randrange(len(body))]
    elif chance < 0.08 and body:
        body = bytearray(body)
        body[dice.randrange(len(body))] = dice.randrange(256)
        body = bytes(body)
    elif chance < 0.09:
        body = b"[" * 200_000
    return method, path, body


def text(value):
    return value if isinstance(value, str) else json.dumps(value, cls=Blobs)


def quoted(value):
    return urllib.parse.quote(text(value), safe="")


class Sender:
    """A signed connection."""

    def __init__(self, info):
        self.info = info
        self.keys = botocore.credentials.Credentials(info["access_key_id"], info["secret_access_key"])
        self.host = urllib.parse.urlparse(info["endpoint"]).netloc
        self.connection = http.client.HTTPConnection(self.host, timeout=HANG_S)

    def send(self, service, method, path, body, query, headers):
        target = path + ("?" + query if query else "")
        signed = botocore.awsrequest.AWSRequest(method, self.info["endpoint"] + target, data=body, headers=headers)
        botocore.auth.SigV4Auth(self.keys, service, self.info["region"]).add_auth(signed)
        for _ in range(2):
            try:
                self.connection.request(method, target, body, dict(signed.headers.items()))
                response = self.connection.getresponse()
                return response.status, response.headers, response.read()
            except http.client.RemoteDisconnected, ConnectionResetError, BrokenPipeError:
                # The gateway closed the connection after the response before; a new one is needed.
                self.connection.close()
        raise AssertionError(f"no answer: {method} {target[:300]} {body[:300]!r}")


def complaint(status, headers, body):
    """What is wrong with a response, if anything."""
    if len(headers.get("x-amzn-requestid", "")) != 36:
        return "no request id"
    if status < 400:
        return None
    form = headers.get("content-type", "")
    if "xml" in form:
        try:
            error = xml.etree.ElementTree.fromstring(body)
        except xml.etree.ElementTree.ParseError:
            return "the error is no XML"
        kind, message = (
            next((e.text for e in error.iter() if e.tag.endswith(tag)), None) for tag in ("Code", "Message")
        )
    else:
        try:
            document = json.loads(body)
        except ValueError:
            return "the error is no JSON"
        kind = headers.get("x-amzn-errortype") or document.get("__type")
        message = document.get("message", document.get("Message"))
    if status >= 500 and (status, kind) != (501, "NotImplemented"):
        return "a 5xx"
    return None if kind and message else "no code or message"


def misread(operation, status, headers, body):
    """Why AWS's clients cannot read a successful response to the operation, if they cannot."""
    if operation.has_event_stream_output:
        return None
    protocol, is_stream = operation.service_model.metadata["protocol"], operation.has_streaming_output
    try:
        if body and protocol != "query" and not is_stream:
            # Their parser takes what is no JSON for a response without members.
            json.loads(body)
        response = {"status_code": status, "headers": headers, "body": io.BytesIO(body) if is_stream else body}
        botocore.parsers.create_parser(protocol).parse(response, operation.output_shape)
    except Exception as error:  # whatever a client would raise
        return f"unreadable: {error!r}"
    return None


def run(info, seed, count):
    maker, sender, seen = Maker(seed), Sender(info), set()
    for _ in range(count):
        service = maker.random.choice(TURNS)
        implemented = IMPLEMENTED if service == "lambda" else OTHERS[service]
        operation = maker.random.choice(maker.random.choice([MODELS[service].operation_names, implemented]))
        if operation in NOT_ASKED:
            continue
        model = MODELS[service].operation_model(operation)
        whole = request(maker, service, model)
        made = (*spoiled(maker.random, *whole[:3]), *whole[3:])
        try:
            response = sender.send(service, *made)
        except TimeoutError as error:
            raise AssertionError(f"a hang, seed {seed}: {operation} {repr(made)[:1500]}") from error
        wrong = complaint(*response)
        # What was spoiled may have become a request for another operation.
        if not wrong and made == whole and response[0] < 300:
            wrong = misread(model, *response)
        assert not wrong, (
            f"{wrong}, seed {seed}: {operation} {repr(made)[:1500]} -> {response[0]} {response[2][:500]!r}"
        )
        seen.add((service, operation, response[0]))
        maker.learn(response[2])
    return seen


def test_random_requests_get_responses_that_clients_understand(tmp_path):
    with Cluster(tmp_path) as cluster:
        for name in ("fuzz-1", "fuzz-2", "fuzz-3"):
            create(cluster.client(), name, {"app.py": "def handler(e, c):\n    return e\n"}, wait=False)
        provide(cluster.client(), "fuzz-a")
        create(
            cluster.client(),
            "managed",
            {"app.py": "def handler(e, c):\n    return e\n"},
            CapacityProviderConfig=on("fuzz-a"),
            MemorySize=128,
            Publish=True,
        )
        with concurrent.futures.ThreadPoolExecutor(CONNECTIONS) as pool:
            share = REQUESTS // CONNECTIONS
            runs = [pool.submit(run, cluster.info, SEED * 1000 + n, share) for n in range(CONNECTIONS)]
            seen = set().union(*(one.result() for one in runs))
        assert len({operation for service, operation, _ in seen if service == "lambda"}) == len(MODEL.operation_names)
        succeeded = {operation for service, operation, status in seen if service == "lambda" and status < 300}
        print(f"\nnever succeeded: {sorted(set(IMPLEMENTED) - succeeded)}")
        assert len(succeeded) > len(IMPLEMENTED) / 2, sorted(succeeded)
        for service in MODELS:
            assert {200, 400} <= {status for one, _, status in seen if one == service}, service
        assert {200, 201, 204, 400, 404, 501} <= {status for _, _, status in seen}
        create(cluster.client(), "after", {"app.py": "def handler(e, c):\n    return e\n"})
        assert invoke(cluster.client(), "after", {"alive": True})[1] == {"alive": True}
    assert "panicked" not in cluster.output()
