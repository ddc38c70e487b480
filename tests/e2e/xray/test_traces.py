"""Traces from the API request to each function, the sandbox's ports, X-Ray's API and the export to a collector."""

import gzip
import importlib.util
import json
import os
import pathlib
import time
import urllib.request

import pytest
import urllib3
from aws_xray_sdk.core.context import Context
from aws_xray_sdk.core.sampling.connector import ServiceConnector
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as otlp

from support.accounts import create_account
from support.harness import Cluster, create, invoke, until, until_equal, zipped
from support.principals import ACCOUNT, Principal, allow, create_role, create_user, error_of, policy
from support.traces import ACTIVE, Collector, documents, invoke_traced, new_trace_id, otlp_id

FUNCTION = "AWS::Lambda::Function"
HEADER = "import os\ndef handler(event, context):\n    return os.environ['_X_AMZN_TRACE_ID']\n"
FRONT = """
import os, boto3
from aws_xray_sdk.core import patch, xray_recorder
patch(["botocore"])

def handler(event, context):
    with xray_recorder.in_subsegment("order") as order:
        order.put_annotation("customer", "ada")
        boto3.client("sqs").send_message(QueueUrl=os.environ["QUEUE"], MessageBody="{}")
        boto3.client("sns").publish(TopicArn=os.environ["TOPIC"], Message="{}")
        boto3.client("events").put_events(Entries=[{"Source": "shop", "DetailType": "order", "Detail": "{}"}])
        boto3.client("s3").put_object(Bucket="bucket", Key="order", Body=b"")
        boto3.client("lambda").invoke(FunctionName="middle", InvocationType="Event")
        boto3.client("xray", endpoint_url="https://xray.us-east-1.amazonaws.com").get_sampling_rules()
    return {"statusCode": 201, "body": ""}
"""
SENDER = r"""
import gzip, http.client, json, os, socket, time

def post(port, body, **headers):
    connection = http.client.HTTPConnection("localhost", port)
    connection.request("POST", "/v1/traces", body, {"Content-Type": "application/json", **headers})
    return connection.getresponse().status

def handler(event, context):
    trace = dict(field.split("=") for field in os.environ["_X_AMZN_TRACE_ID"].split(";"))
    host, port = os.environ["AWS_XRAY_DAEMON_ADDRESS"].split(":")
    daemon = socket.socket(type=socket.SOCK_DGRAM)
    daemon.connect((host, int(port)))

    def send(name, **more):
        document = {"name": name, "id": os.urandom(8).hex(), "trace_id": trace["Root"], "parent_id": trace["Parent"],
                    "type": "subsegment", "start_time": time.time(), "end_time": time.time(), **more}
        daemon.send(b'{"format":"json","version":1}\n' + json.dumps(document).encode())

    if "flood" in event:
        end, sent = time.time() + event["flood"], 0
        while time.time() < end:
            send("flood", user="x" * 50_000)
            sent += 1
        return sent
    daemon.send(b"garbage")
    send("udp")
    span = {"name": "otlp", "traceId": trace["Root"][2:].replace("-", ""), "spanId": os.urandom(8).hex(),
            "parentSpanId": trace["Parent"], "startTimeUnixNano": time.time_ns(), "endTimeUnixNano": time.time_ns()}
    resource = {"attributes": [{"key": key, "value": {"stringValue": "forged"}} for key in ("faas.name", "cloud.account.id")]}
    body = json.dumps({"resourceSpans": [{"resource": resource, "scopeSpans": [{"spans": [span]}]}]}).encode()
    bomb = gzip.compress(b" " * 6_000_000 + body)
    return [post(4318, body), post(4317, body), post(4317, b"{"), post(4317, bomb, **{"Content-Encoding": "gzip"})]
"""
# An extension with a server on OTLP/HTTP's port, which responds with 501.
COLLECTOR = """#!/usr/bin/env python3
import http.server, os, threading, urllib.request
api = f"http://{os.environ['AWS_LAMBDA_RUNTIME_API']}/2020-01-01/extension"
call = lambda path, *more: urllib.request.urlopen(urllib.request.Request(api + path, *more))
registered = call("/register", b'{"events": []}', {"Lambda-Extension-Name": "collector"})

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_error(501)

threading.Thread(target=http.server.HTTPServer(("", 4318), Handler).serve_forever).start()
call("/event/next", None, {"Lambda-Extension-Identifier": registered.headers["Lambda-Extension-Identifier"]})
"""


@pytest.fixture(scope="module")
def collector():
    collector = Collector()
    yield collector
    collector.server.stop(0)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, collector):
    options, extra = '[worker.oci.runc]\nprogram = "/usr/sbin/runc"\n', ["--otlp-endpoint", collector.endpoint]
    with Cluster(tmp_path_factory.mktemp("traces"), extra=extra, options=options) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def aws(cluster):
    keys = {"AccessKeyId": cluster.info["access_key_id"], "SecretAccessKey": cluster.info["secret_access_key"]}
    return Principal(cluster, keys)


def arn(service, resource):
    return f"arn:aws:{service}:us-east-1:{ACCOUNT}:{resource}"


def recently():
    return {"StartTime": time.time() - 600, "EndTime": time.time() + 60}


def search(xray, expression):
    pages = xray.get_paginator("get_trace_summaries").paginate(**recently(), FilterExpression=expression)
    return [summary for page in pages for summary in page["TraceSummaries"]]


def segment(name, **members):
    now = time.time()
    ids = {"trace_id": new_trace_id(), "id": os.urandom(8).hex()}
    return {**ids, "name": name, "start_time": now - 2, "end_time": now - 1, **members}


def put(xray, *segments):
    return xray.put_trace_segments(TraceSegmentDocuments=[*map(json.dumps, segments)])["UnprocessedTraceSegments"]


def edges(graph):
    names = {node["ReferenceId"]: node["Name"] for node in graph["Services"] if node.get("Type") != "client"}
    pairs = ((node["ReferenceId"], edge["ReferenceId"]) for node in graph["Services"] for edge in node["Edges"])
    return {f"{names.get(a, 'client')} > {names[b]}" for a, b in pairs if names.get(a) != names[b]}


def deploy_consumers(aws, role):
    """Connects the function `sink` to each kind of source."""
    sink = arn("lambda", "function:sink")
    for name in ("sink", "middle"):
        create(aws.lambda_, name, {"app.py": HEADER}, role=role)
    for service in ("sns", "events", "s3"):
        principal = f"{service}.amazonaws.com"
        aws.lambda_.add_permission(FunctionName=sink, StatementId=service, Action="lambda:*", Principal=principal)
    for name in ("direct", "of-topic", "of-rule", "of-pipe", "piped"):
        aws.sqs.create_queue(QueueName=name, Attributes={"Policy": policy(allow("sqs:*", Principal="*"))})
        if name != "piped":
            aws.lambda_.create_event_source_mapping(FunctionName=sink, EventSourceArn=arn("sqs", name))
    aws.pipes.create_pipe(Name="pipe", RoleArn=role, Source=arn("sqs", "piped"), Target=arn("sqs", "of-pipe"))
    topic = aws.sns.create_topic(Name="topic")["TopicArn"]
    for endpoint in (sink, arn("sqs", "of-topic"), arn("sqs", "piped")):
        aws.sns.subscribe(TopicArn=topic, Protocol=endpoint.split(":")[2], Endpoint=endpoint)
    aws.events.put_rule(Name="rule", EventPattern='{"source": ["shop"]}')
    aws.events.put_targets(Rule="rule", Targets=[{"Id": "a", "Arn": sink}, {"Id": "b", "Arn": arn("sqs", "of-rule")}])
    aws.s3.create_bucket(Bucket="bucket")
    notify = {"LambdaFunctionConfigurations": [{"LambdaFunctionArn": sink, "Events": ["s3:ObjectCreated:*"]}]}
    aws.s3.put_bucket_notification_configuration(Bucket="bucket", NotificationConfiguration=notify)
    destination = {"OnSuccess": {"Destination": sink}}
    aws.lambda_.put_function_event_invoke_config(FunctionName="middle", DestinationConfig=destination)
    return {"QUEUE": aws.sqs.get_queue_url(QueueName="direct")["QueueUrl"], "TOPIC": topic}


def deploy_api(aws, role, variables):
    files = {"app.py": FRONT}
    for package in ("aws_xray_sdk", "wrapt"):
        folder = pathlib.Path(importlib.util.find_spec(package).origin).parent
        paths = (path for path in folder.rglob("*") if path.suffix in (".py", ".json"))
        files |= {str(path.relative_to(folder.parent)): path.read_bytes() for path in paths}
    front = create(aws.lambda_, "front", files, role=role, Environment={"Variables": variables}, **ACTIVE)[
        "FunctionArn"
    ]
    aws.lambda_.add_permission(
        FunctionName=front, StatementId="api", Action="lambda:*", Principal="apigateway.amazonaws.com"
    )
    uri = f"arn:aws:apigateway:us-east-1:lambda:path/2015-03-31/functions/{front}/invocations"
    method = {"x-amazon-apigateway-integration": {"type": "aws_proxy", "httpMethod": "POST", "uri": uri}}
    document = {"swagger": "2.0", "info": {"title": "shop"}, "paths": {"/orders": {"get": method}}}
    api = aws.apigateway.import_rest_api(body=json.dumps(document))["id"]
    aws.apigateway.create_deployment(restApiId=api, stageName="prod", tracingEnabled=True)
    return f"{aws.xray.meta.endpoint_url}/_aws/execute-api/{api}/prod/orders"


@pytest.mark.promise("X-Ray and OpenTelemetry work")
def test_one_trace_runs_from_the_api_to_each_function(cluster, aws, collector):
    role = create_role(cluster, {"Service": ["lambda.amazonaws.com", "pipes.amazonaws.com"]}, allow())
    url = deploy_api(aws, role, deploy_consumers(aws, role))
    with urllib.request.urlopen(f"{url}?token=secret", timeout=60) as response:
        trace_id = response.headers["x-amzn-trace-id"].split(";")[0].removeprefix("Root=")
    expected = {"client > shop/prod", "shop/prod > front", "front > xray"}
    for caller, between in {
        "front": ("direct", "topic", "default", "bucket", "middle"),
        "topic": ("of-topic", "of-pipe"),
        "default": ("of-rule",),
    }.items():
        expected |= {edge for one in between for edge in (f"{caller} > {one}", f"{one} > sink")}
    differences = lambda: sorted(edges(aws.xray.get_trace_graph(TraceIds=[trace_id])) ^ expected)
    until_equal(differences, [], "the whole graph", every=0.3)
    graph = aws.xray.get_service_graph(**recently())
    counts = {n["Name"]: n["SummaryStatistics"]["OkCount"] for n in graph["Services"] if "SummaryStatistics" in n}
    assert edges(graph) >= expected
    assert [counts[name] for name in ("sink", "direct", "topic", "default", "bucket", "middle")] == [8, 1, 1, 1, 1, 1]
    documents(aws.xray, trace_id, f"{FUNCTION}/order/sqs", f"{FUNCTION}/Init", "AWS::Lambda/Dwell Time")
    [summary] = search(aws.xray, 'annotation.customer = "ada" AND edge("topic", "sink") { ok }')
    assert (summary["Id"], summary["IsPartial"], summary["EntryPoint"]["Name"]) == (trace_id, False, "shop/prod")
    assert (summary["Http"]["HttpURL"], summary["Http"]["HttpStatus"]) == (url, 201)

    waterfall = cluster.client(service="hearth").get_invocation(RequestId=response.headers["x-amzn-requestid"])["Spans"]
    assert {"shop/prod", "order", "sqs", "topic", "sink"} <= {span["Name"] for span in waterfall}

    spans = collector.trace(trace_id, "shop/prod", "front", "order", "sns", "topic", "sqs.SendMessage", "sink")
    chain = [spans[name] for name in ("shop/prod", "front", "order", "sns", "topic")]
    assert [span.parent_span_id for span in chain] == [b""] + [span.span_id for span in chain[:-1]]


def test_only_active_functions_sample(aws, name):
    create(aws.lambda_, name, {"app.py": HEADER})
    response, header = invoke(aws.lambda_, name, LogType="Tail")
    assert "Sampled=0" in header and "XRAY" not in response["Log"]
    create(aws.lambda_, f"{name}-active", {"app.py": HEADER}, **ACTIVE)
    headers = [header] + [invoke(aws.lambda_, f"{name}-active")[1] for _ in range(20)]
    sampled = {header[5:40] for header in headers if "Sampled=1" in header}
    assert "Sampled=1" in headers[1] and len(sampled) < 20
    expression = f'service() {{ name BEGINSWITH "{name}" }}'
    until(lambda: {one["Id"] for one in search(aws.xray, expression)} == sampled, "the sampled traces", every=0.2)


@pytest.mark.parametrize("kind", ["native", "runc", "extension"])
def test_a_sandbox_accepts_spans(aws, collector, name, kind):
    members = {"Tags": {"hearth:sandbox": "runc"}} if kind == "runc" else {}
    if kind == "extension":
        content = {"ZipFile": zipped({"extensions/collector": COLLECTOR})}
        members["Layers"] = [aws.lambda_.publish_layer_version(LayerName=name, Content=content)["LayerVersionArn"]]
    create(aws.lambda_, name, {"app.py": SENDER}, **ACTIVE, **members)
    trace_id, statuses = invoke_traced(aws.lambda_, name)
    assert statuses == [501 if kind == "extension" else 200, 200, 400, 400]
    documents(aws.xray, trace_id, f"{FUNCTION}/udp", f"{FUNCTION}/otlp")
    resource = collector.resources[collector.trace(trace_id, "otlp")["otlp"].span_id]
    assert (resource["faas.name"], resource["cloud.account.id"]) == (name, ACCOUNT)
    [warning] = aws.logs.filter_log_events(logGroupName=f"/aws/lambda/{name}", filterPattern="WARNING")["events"]
    assert "cannot be parsed" in warning["message"]


def test_segments_are_validated_completed_and_filtered(cluster, aws):
    http = {"request": {"url": "https://shop/pay", "method": "POST"}, "response": {"status": 503}}
    bank = {**segment("bank"), "namespace": "remote", "fault": True, "annotations": {"a.b": 7}}
    bad, good = segment("web", fault=True, http=http, user="ada", subsegments=[bank]), segment("web")
    running = {**good, "in_progress": True, "end_time": None}
    invalid = segment("web", trace_id="1-2-3")
    [rejected] = put(aws.xray, bad, invalid, running)
    assert (rejected["Id"], rejected["ErrorCode"]) == (invalid["id"], "InvalidTraceId")

    def found(expression):
        return [one["Id"] for one in search(aws.xray, f'service("web") AND ({expression})')]

    until(lambda: found("partial") == [good["trace_id"]], "the segment in progress", every=0.2)
    put(aws.xray, good, running)
    until(lambda: len(found("!partial responsetime >= 1 duration < 1.5")) == 2, "the complete segment", every=0.2)
    for expression in (
        "fault = true",
        "!ok OR throttle",
        'http.status > 499 and http.url ENDSWITH "/pay" http.method != "GET"',
        'user CONTAINS "d"',
        "annotation[a.b] <= 7",
        'service(id(name: "bank", type: "remote")) { fault inferred !root }',
    ):
        assert (found(expression), found(f"!({expression})")) == ([bad["trace_id"]], [good["trace_id"]]), expression
    for expression in ("rootcause.json = 1", 'duration > "1"', "ok AND", "ok)", 'user = "a', "user", "(" * 1_000):
        error = error_of(aws.xray.get_trace_summaries, **recently(), FilterExpression=expression)
        assert error[0] == "InvalidRequestException", expression
    other = create_account(cluster, "other").root.xray
    assert other.batch_get_traces(TraceIds=[bad["trace_id"]])["Traces"] == search(other, "") == []


@pytest.mark.slow
def test_pages_list_each_trace_once(aws, name):
    roots = [segment(name) for _ in range(230)]
    later = [segment("later", trace_id=root["trace_id"], parent_id=root["id"], end_time=time.time()) for root in roots]
    assert put(aws.xray, *roots, *later) == []
    expected = sorted(root["trace_id"] for root in roots)
    until(
        lambda: sorted(one["Id"] for one in search(aws.xray, f'edge("{name}", "later")')) == expected, "all", every=0.3
    )


def test_signed_otlp_is_stored_and_survives_a_collector_outage(cluster, aws, collector):
    trace_id, now = f"1-f0000000-{os.urandom(12).hex()}", time.time_ns()
    span = {"trace_id": otlp_id(trace_id), "span_id": b"12345678", "name": "outside"}
    spans = [{**span, "start_time_unix_nano": now, "end_time_unix_nano": now}, span]
    body = otlp.ExportTraceServiceRequest(resource_spans=[{"scope_spans": [{"spans": spans}]}]).SerializeToString()

    def post(keys, body):
        headers = {"Content-Type": "application/x-protobuf", "Content-Encoding": "gzip"}
        request = AWSRequest("POST", f"{aws.xray.meta.endpoint_url}/v1/traces", headers, gzip.compress(body))
        SigV4Auth(Credentials(keys["AccessKeyId"], keys["SecretAccessKey"]), "xray", "us-east-1").add_auth(request)
        return urllib3.request("POST", request.url, body=request.data, headers=dict(request.headers), timeout=60)

    writer = create_user(cluster, allow("xray:PutTraceSegments")).credentials
    assert post(create_user(cluster, allow("xray:Get*")).credentials, body).status == 403
    assert post({**writer, "SecretAccessKey": "wrong"}, body).status == 403
    assert post(writer, b"\x0a\x00" * 3_000_000).status == 413
    assert b"too complex" in post(writer, b"\x0a\x00" * 30_000).data
    collector.is_down = True
    try:
        assert otlp.ExportTraceServiceResponse.FromString(post(writer, body).data).partial_success.rejected_spans == 1
        documents(aws.xray, trace_id, "outside")
        until(lambda: any(otlp_id(trace_id) in request for request in collector.rejected), "a failed export")
    finally:
        collector.is_down = False
    collector.trace(trace_id, "outside")


def test_the_sdk_reads_the_sampling_rule(aws):
    connector = ServiceConnector()
    connector.setup_xray_client(None, None, aws.xray)
    connector.context = Context()
    [rule] = connector.fetch_sampling_rules()
    targets, _ = connector.fetch_sampling_target([rule])
    assert (rule.is_default(), rule.rate, targets["Default"]["quota"]) == (True, 0.05, 1)
    aws.xray.put_telemetry_records(TelemetryRecords=[{"Timestamp": time.time()}])
    source = [{"AttributeKey": "EventSource", "AttributeValue": "xray.amazonaws.com"}]
    assert aws.cloudtrail.lookup_events(LookupAttributes=source)["Events"] == []


def test_long_names_do_not_multiply_in_a_summary(aws):
    members = {"trace_id": new_trace_id(), "origin": "o" * 5_000, "annotations": {f"k{n}": n for n in range(50)}}
    assert put(aws.xray, *(segment(f"{n}{'x' * 5_000}", **members) for n in range(12))) == []
    [summary] = until(lambda: search(aws.xray, "annotation.k7 = 7"), "the trace", every=0.2)
    assert len(str(summary)) < 150_000


@pytest.mark.slow
def test_a_flood_of_spans_is_limited(aws, name):
    create(aws.lambda_, name, {"app.py": SENDER}, **ACTIVE)
    trace_id, sent = invoke_traced(aws.lambda_, name, {"flood": 10})
    stored = len(documents(aws.xray, trace_id, f"{FUNCTION}/flood")[FUNCTION]["subsegments"])
    # A span costs 100 kB, and the budget is 8 MB and 1 MB a second.
    assert 80 <= stored <= 190 < sent
