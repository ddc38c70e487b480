"""The Powertools tracer, the X-Ray SDKs and OpenTelemetry's exporters, unmodified and with their default endpoints."""

import shutil

from support.harness import create
from support.principals import allow, create_role
from support.sdks import BUILD_SECONDS, SOURCES, install_packages, needed, run
from support.traces import ACTIVE, documents, invoke_traced

FUNCTION = "AWS::Lambda::Function"
PACKAGES = (
    "aws-lambda-powertools==3.42.3",
    "opentelemetry-exporter-otlp==1.46.2",
    "opentelemetry-propagator-aws-xray==1.0.2",
    "wrapt==2.5.2",
)
# Their dependencies are botocore, which the runtime has, and instrumentations that the test does not use.
WITHOUT_DEPENDENCIES = ("aws-xray-sdk==2.16.0", "aws-opentelemetry-distro==0.22.0")
PYTHON = """
import boto3, contextlib, grpc
from amazon.opentelemetry.distro.otlp_udp_exporter import OTLPUdpSpanExporter
from aws_lambda_powertools import Tracer
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter as Grpc
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter as Http
from opentelemetry.propagators.aws.aws_xray_propagator import AwsXRayLambdaPropagator
from opentelemetry.sdk.trace import TracerProvider
tracer = Tracer(service="shop", patch_modules=["botocore"])

@tracer.capture_method
def pay():
    boto3.client("sqs").list_queues()
    raise ValueError("declined")

@tracer.capture_lambda_handler
def handler(event, context):
    with contextlib.suppress(ValueError):
        pay()
    exporters = {"http": Http(), "grpc": Grpc(), "gzip": Grpc(compression=grpc.Compression.Gzip), "udp": OTLPUdpSpanExporter()}
    results = []
    for name, exporter in exporters.items():
        span = TracerProvider().get_tracer("app").start_span(name, AwsXRayLambdaPropagator().extract({}))
        span.set_attributes({"order": 7, "aws.xray.annotations": ["order"], "note": "x" * 2000})
        span.end()
        results.append(exporter.export([span]).name)
    return results
"""
JAVASCRIPT = """
const { Tracer } = require("@aws-lambda-powertools/tracer");
const { ListQueuesCommand, SQSClient } = require("@aws-sdk/client-sqs");
const { ROOT_CONTEXT, defaultTextMapGetter } = require("@opentelemetry/api");
const { OTLPTraceExporter } = require("@opentelemetry/exporter-trace-otlp-http");
const { AWSXRayPropagator } = require("@opentelemetry/propagator-aws-xray");
const { TracerProvider, BatchSpanProcessor } = require("@opentelemetry/sdk-trace");
const xray = require("aws-xray-sdk-core");
const tracer = new Tracer({ serviceName: "shop", captureHTTPsRequests: false });
const provider = new TracerProvider({ spanProcessors: [new BatchSpanProcessor({ exporter: new OTLPTraceExporter() })] });

const method = {
  async value() {
    await xray.captureAsyncFunc("pay", async (pay) => {
      await tracer.captureAWSv3Client(new SQSClient()).send(new ListQueuesCommand());
      pay.close(new Error("declined"));
    });
    const headers = { "x-amzn-trace-id": process.env._X_AMZN_TRACE_ID };
    const parent = new AWSXRayPropagator().extract(ROOT_CONTEXT, headers, defaultTextMapGetter);
    const attributes = { order: 7, "aws.xray.annotations": ["order"] };
    provider.getTracer("app").startSpan("json", { attributes }, parent).end();
    await provider.forceFlush();
  },
};
exports.handler = tracer.captureLambdaHandler()({}, "handler", method).value;
"""


def trace(cluster, name, folder, runtime, paths, exporters):
    """Runs the function, and checks the subsegments of its handler, of `pay` and of the call, and OTLP's spans."""
    client = cluster.client()
    paths_to_pack = (file for file in folder.rglob("*") if file.is_file() and file.suffix not in (".map", ".ts"))
    files = {str(file.relative_to(folder)): file.read_bytes() for file in paths_to_pack}
    create(client, name, files, runtime=runtime, role=create_role(cluster, "lambda", allow("sqs:*")), **ACTIVE)
    trace_id, result = invoke_traced(client, name)
    nested = ["/".join([FUNCTION, *paths[:depth]]) for depth in (1, 2, 3)]
    exported = [f"{FUNCTION}/{exporter}" for exporter in exporters]
    found = documents(cluster.client(service="xray"), trace_id, *nested, *exported, "AWS::SQS::Queue")
    handler, pay, call = (found[path] for path in nested)
    assert handler["annotations"] == {"ColdStart": True, "Service": "shop"}
    assert (pay["fault"], pay["cause"]["exceptions"][0]["message"]) == (True, "declined")
    assert found["AWS::SQS::Queue"]["parent_id"] == call["id"]
    assert [found[path]["annotations"] for path in exported] == [{"order": 7}] * len(exported)
    return result


def test_python(cluster, name, tmp_path):
    install_packages(tmp_path, *PACKAGES)
    install_packages(tmp_path, "--no-deps", *WITHOUT_DEPENDENCIES)
    (tmp_path / "app.py").write_text(PYTHON)
    paths, exporters = ("## handler", "## app.pay", "sqs"), ("http", "grpc", "gzip", "udp")
    assert trace(cluster, name, tmp_path, "python3.11", paths, exporters) == ["SUCCESS"] * 4


def test_nodejs(cluster, name, tmp_path):
    needed("npm")
    shutil.copytree(SOURCES / "tracing", tmp_path, dirs_exist_ok=True)
    run(["npm", "ci", "--no-audit", "--no-fund"], BUILD_SECONDS, cwd=tmp_path)
    (tmp_path / "app.js").write_text(JAVASCRIPT)
    trace(cluster, name, tmp_path, "nodejs22.x", ("## app.handler", "pay", "SQS"), ("json",))
