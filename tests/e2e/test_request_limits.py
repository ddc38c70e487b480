"""No request exhausts a gateway: each hostile one gets an error, raises the peak memory by at most 8 times its size plus 16 MB,
and takes little CPU time."""

import contextlib
import gzip
import http.client
import json
import os
import pathlib
import urllib.parse

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest
from harness import until

MB = 1 << 20
# The limit is one second in a release build. A debug build takes about ten times as long.
CPU_SECONDS = 1 if os.environ.get("HEARTH_PROFILE") == "release" else 10


def dense(size):
    """A JSON list whose parsed form takes 100 times its size."""
    return "[" + '{"":0},' * (size // 7) + "0]"


def aliases():
    """20 kB of YAML that expand to 200 MB."""
    levels = [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 5)]
    return "\n".join([f"a0: &a0 {'x' * 20_000}", *levels])


@contextlib.contextmanager
def bounded(cluster, size):
    """Checks the growth of the gateway's peak memory and its CPU time, for a request of `size` bytes."""
    process = pathlib.Path(f"/proc/{cluster.nodes('gateway')[0]['pid']}")

    def memory():
        status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
        # Pages of the executable become resident when their code first runs.
        return (int(status["VmHWM"].split()[0]) - int(status["RssFile"].split()[0])) << 10

    def cpu():
        fields = (process / "stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    (process / "clear_refs").write_text("5")
    before, began = memory(), cpu()
    yield
    grown, took = memory() - before, cpu() - began
    print(f"{size / MB:.2f} MB sent, {grown / MB:.1f} MB more memory, {took:.2f} s of CPU")
    assert grown <= 8 * size + 16 * MB
    assert took <= CPU_SECONDS


def send(cluster, service, path, headers, body):
    """Sends a POST, signed unless `service` is None. Returns the status and the body."""
    info = cluster.info
    body = body.encode() if isinstance(body, str) else body
    request = botocore.awsrequest.AWSRequest("POST", info["endpoint"] + path, data=body, headers=headers)
    if service:
        keys = botocore.credentials.Credentials(info["access_key_id"], info["secret_access_key"])
        botocore.auth.SigV4Auth(keys, service, info["region"]).add_auth(request)
    with contextlib.closing(http.client.HTTPConnection(urllib.parse.urlparse(info["endpoint"]).netloc, timeout=120)) as connection:
        with bounded(cluster, len(body)):
            connection.request("POST", path, body, dict(request.headers.items()))
            response = connection.getresponse()
            return response.status, response.read().decode(errors="replace")


def target(service, name, body, **headers):
    headers = {"x-amz-target": name, "content-type": "application/x-amz-json-1.1", **headers}
    return service, "/", headers, json.dumps(body, separators=(",", ":")) if isinstance(body, dict) else body


def form(service, **fields):
    return service, "/", {"content-type": "application/x-www-form-urlencoded"}, urllib.parse.urlencode(fields)


def template(body):
    return form("cloudformation", Action="ValidateTemplate", Version="2010-05-15", TemplateBody=body)


def joins():
    value = "ab"
    for _ in range(8):
        value = {"Fn::Join": [value, ["a"] * 100]}
    queue = {"Type": "AWS::SQS::Queue", "Condition": "C"}
    return json.dumps({"Conditions": {"C": {"Fn::Equals": [value, "a"]}}, "Resources": {"Q": queue}})


def cbor(body):
    headers = {"smithy-protocol": "rpc-v2-cbor", "content-type": "application/cbor"}
    return "monitoring", "/service/GraniteServiceVersion20100801/operation/PutMetricData", headers, body


def event_pattern(pattern, detail):
    event = {"id": "1", "account": "123456789012", "source": "s", "time": "2020-01-01T00:00:00Z", "region": "r",
             "detail-type": "t", "detail": detail}
    members = {"EventPattern": json.dumps({"detail": pattern}), "Event": json.dumps(event, separators=(",", ":"))}
    return target("events", "AWSEvents.TestEventPattern", members)


PUT = "AmazonSSM.PutParameter"
TOO_MANY = "too many values"
# By name: the request, the status, and a part of the response.
REQUESTS = {
    "unsigned": (lambda: target(None, "AWSCognitoIdentityProviderService.InitiateAuth", '{"a":%s}' % dense(2 * MB)), 413, "Too Long"),
    "json": (lambda: target("ssm", PUT, '{"a":%s}' % dense(2 * MB)), 413, TOO_MANY),
    "json_within_limit": (lambda: target("ssm", PUT, '{"a":%s}' % dense(120_000)), 400, "must not be null"),
    "json_depth": (lambda: target("ssm", PUT, "[" * 60_000), 400, "SerializationException"),
    "gzip": (lambda: target("ssm", PUT, gzip.compress(dense(2 * MB).encode()), **{"content-encoding": "gzip"}), 413, TOO_MANY),
    "violations": (lambda: target("ssm", PUT, {"Name": "a", "Value": "b", "Tags": [{}] * 200_000}), 400, "validation errors"),
    "rest_json": (lambda: ("lambda", "/2015-03-31/functions", {}, '{"a":%s}' % dense(2 * MB)), 413, TOO_MANY),
    "cbor": (lambda: cbor(b"\x9f" + b"\xa1\x60\x00" * 700_000 + b"\xff"), 413, TOO_MANY),
    "cbor_depth": (lambda: cbor(b"\x81" * 50_000), 400, "not valid CBOR"),
    "quoted_action": (lambda: (*form("sts")[:3], "Version=2011-06-15&Action=" + "<" * 5 * MB), 400, "Could not find operation"),
    "json_in_string": (lambda: target("events", "AWSEvents.TestEventPattern", {"EventPattern": '{"a":[1]}', "Event": '{"a":%s}' % dense(MB)}), 400, "not valid"),
    "pattern_work": (lambda: event_pattern({"a": [1] * 1_300}, {"a": [0] * 200_000}), 200, "false"),
    "dotted_names": (lambda: event_pattern({"a": [1]}, {f"{n}{'.' * 60}": 0 for n in range(5_000)}), 200, "false"),
    "template_aliases": (lambda: template(aliases()), 400, TOO_MANY),
    "template_depth": (lambda: template("- " * 20_000), 400, "too deeply"),
    "openapi_aliases": (lambda: ("apigateway", "/restapis?mode=import", {}, "openapi: 3.0.0\n" + aliases()), 400, "Invalid OpenAPI"),
    "openapi_flow": (lambda: ("apigateway", "/restapis?mode=import", {}, "a: [[" + "b," * MB + "]]"), 400, "Invalid OpenAPI"),
    "regex": (lambda: target("ssm", PUT, {"Name": "a", "Value": "b", "Type": "String", "AllowedPattern": "(a{1000}){1000}"}), 400, "InvalidAllowedPattern"),
}


@pytest.mark.parametrize("case", REQUESTS)
def test_a_hostile_request_is_cheap(cluster, case):
    request, status, text = REQUESTS[case]
    response = send(cluster, *request())
    assert response[0] == status and text in response[1], (response[0], response[1][:300])


def test_nested_joins_fail_a_stack(cluster, name):
    stacks, body = cluster.client(service="cloudformation"), joins()
    with bounded(cluster, len(body)):
        stacks.create_stack(StackName=name, TemplateBody=body)
        until(lambda: "too large" in str(stacks.describe_stack_events(StackName=name)), "the stack fails", every=0.2)
    stacks.delete_stack(StackName=name)


def test_a_long_wildcard_and_a_long_name_are_cheap(cluster):
    iam, info = cluster.client(service="iam"), cluster.info
    statement = {"Effect": "Allow", "Action": "ssm:*", "Resource": f"arn:aws:ssm:*:*:*{'a?' * 900}b*"}
    iam.create_user(UserName="wildcard")
    iam.put_user_policy(UserName="wildcard", PolicyName="p", PolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    key = iam.create_access_key(UserName="wildcard")["AccessKey"]

    class User:
        nodes = cluster.nodes

    User.info = {**info, "access_key_id": key["AccessKeyId"], "secret_access_key": key["SecretAccessKey"]}
    try:
        for length in (10_000, MB):
            status, body = send(User, *target("ssm", "AmazonSSM.GetParameter", {"Name": "a" * length}))
            assert status in (400, 403) and ("AccessDenied" in body or "ValidationException" in body), body[:300]
    finally:
        iam.delete_access_key(UserName="wildcard", AccessKeyId=key["AccessKeyId"])
        iam.delete_user_policy(UserName="wildcard", PolicyName="p")
        iam.delete_user(UserName="wildcard")


def chain(length, link):
    """A schema with a chain of definitions, each of which refers to the next."""
    links = {f"S{n}": link({"$ref": f"#/components/schemas/S{n + 1}"}) for n in range(length)}
    return {**links, f"S{length}": {"type": "object"}}


TEMPLATES = {
    "doubling": "#set($s = 'aaaaaaaa')#foreach($i in [1..40])#set($s = \"$s$s\")#end",
    "copies": "#set($l = [])#foreach($i in [1..1000])$l.add($input.body.concat('a'))#end",
    "loops": "#set($l = [1..999])#foreach($a in $l)#foreach($b in $l)#foreach($c in $l)#end#end#end",
    "parse": "$input.path('$[0]')",
    "path": "$input.path($input.body)",
}


@pytest.fixture(scope="module")
def api(cluster):
    """The headers for a REST API with a resource for each template, and three that validate their bodies."""
    def method(text='{"statusCode": 200}', schema=None):
        integration = {"type": "mock", "requestTemplates": {"application/json": text}, "responses": {"default": {"statusCode": "200"}}}
        operation = {"responses": {"200": {"description": "ok"}}, "x-amazon-apigateway-integration": integration}
        if schema:
            operation["x-amazon-apigateway-request-validator"] = "body"
            operation["requestBody"] = {"content": {"application/json": {"schema": {"$ref": f"#/components/schemas/{schema}"}}}}
        return {"post": operation}

    nested = {f"N{n}": {"properties": {"a": {"$ref": f"#/components/schemas/N{min(n + 1, 97)}"}}} for n in range(98)}
    schemas = {**chain(40, lambda following: {"allOf": [following, following]}), **nested}
    paths = {f"/{name}": method(text) for name, text in TEMPLATES.items()}
    paths |= {"/exponential": method(schema="S0"), "/object": method(schema="S40"), "/deep": method(schema="N0")}
    document = {"openapi": "3.0.0", "info": {"title": "hostile", "version": "1"}, "paths": paths, "components": {"schemas": schemas},
                "x-amazon-apigateway-request-validators": {"body": {"validateRequestBody": True}}}
    client = cluster.client(service="apigateway")
    api_id = client.import_rest_api(body=json.dumps(document))["id"]
    client.create_deployment(restApiId=api_id, stageName="s")
    host = {"host": f"{api_id}.execute-api.localhost", "content-type": "application/json"}
    until(lambda: send(cluster, None, "/s/object", host, "{}")[0] == 200, "the API is deployed")
    yield host
    client.delete_rest_api(restApiId=api_id)


BODIES = {
    "doubling": (lambda: "{}", 500),
    "copies": (lambda: "a" * MB, 500),
    "loops": (lambda: "{}", 500),
    "parse": (lambda: dense(4 * MB), 500),
    "path": (lambda: "$" + "[?(@" * 2_000, 500),
    "exponential": (lambda: "{}", 400),
    "object": (lambda: '{"a":%s}' % dense(9 * MB), 400),
    "deep": (lambda: '{"a":' * 90 + "1" + "}" * 90, 200),
}


@pytest.mark.parametrize("case", BODIES)
def test_a_hostile_template_or_schema_is_cheap(cluster, api, case):
    body, status = BODIES[case]
    assert send(cluster, None, f"/s/{case}", api, body())[0] == status
