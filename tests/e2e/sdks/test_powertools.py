"""Powertools for AWS Lambda, unmodified, in Python and in TypeScript. The AWS CLI reads their metrics, and Logs
Insights their logs."""

import json
import shutil
import sys
import time

import pytest

from support.harness import create, invoke_ok, until
from support.sdks import BUILD_SECONDS, PROGRAM_SECONDS, SOURCES, install_packages, needed, run

POWERTOOLS = "aws-lambda-powertools==3.42.3"
PYTHON = """
from aws_lambda_powertools import Logger, Metrics
logger, metrics = Logger(), Metrics()

@logger.inject_lambda_context
@metrics.log_metrics(capture_cold_start_metric=True)
def handler(event, context):
    logger.info("an order", extra={"price": event["price"]})
    metrics.add_metric(name="price", unit="Count", value=event["price"])
"""
TYPESCRIPT = """
import { Logger } from "@aws-lambda-powertools/logger";
import { Metrics, MetricUnit } from "@aws-lambda-powertools/metrics";
const logger = new Logger(), metrics = new Metrics();

export const handler = async (event, context) => {
  logger.addContext(context);
  logger.info("an order", { price: event.price });
  metrics.captureColdStartMetric(context.functionName);
  metrics.addMetric("price", MetricUnit.Count, event.price);
  metrics.publishStoredMetrics();
};
"""
PRICES = (3, 4, 50)


def python(folder):
    install_packages(folder, POWERTOOLS)
    (folder / "app.py").write_text(PYTHON)
    return "python3.11"


def typescript(folder):
    needed("npm")
    shutil.copytree(SOURCES / "powertools", folder)
    run(["npm", "ci", "--no-audit", "--no-fund"], BUILD_SECONDS, cwd=folder)
    (folder / "app.mjs").write_text(TYPESCRIPT)
    return "nodejs22.x"


@pytest.mark.parametrize("log_format", ["Text", "JSON"])
@pytest.mark.parametrize("install", [python, typescript])
def test_metrics_and_logs_are_read_again(cluster, client, name, tmp_path, install, log_format):
    folder = tmp_path / "function"
    runtime = install(folder)
    files = {str(file.relative_to(folder)): file.read_bytes() for file in folder.rglob("*") if file.is_file()}
    variables = {"POWERTOOLS_SERVICE_NAME": "shop", "POWERTOOLS_METRICS_NAMESPACE": name}
    create(
        client,
        name,
        files,
        runtime=runtime,
        MemorySize=1024,
        Timeout=30,
        Environment={"Variables": variables},
        LoggingConfig={"LogFormat": log_format},
    )
    begun = int(time.time()) - 60
    for price in PRICES:
        invoke_ok(client, name, {"price": price})

    def aws(*words):
        return json.loads(run([sys.executable, "-m", "awscli", *map(str, words)], PROGRAM_SECONDS, env=cluster.env()))

    def total(metric, *dimensions):
        found = aws(
            "cloudwatch",
            "get-metric-statistics",
            "--namespace",
            name,
            "--metric-name",
            metric,
            "--statistics",
            "Sum",
            "--period",
            60,
            "--start-time",
            begun,
            "--end-time",
            begun + 3_600,
            "--dimensions",
            "Name=service,Value=shop",
            *dimensions,
        )
        return sum(point["Sum"] for point in found["Datapoints"])

    until(lambda: total("price") == sum(PRICES), "the metric has all prices")
    assert total("ColdStart", f"Name=function_name,Value={name}") >= 1
    query = "filter message = 'an order' | stats sum(price) as total by function_name"
    asked = aws(
        "logs",
        "start-query",
        "--log-group-name",
        f"/aws/lambda/{name}",
        "--start-time",
        begun,
        "--end-time",
        begun + 3_600,
        "--query-string",
        query,
    )
    (row,) = until(
        lambda: aws("logs", "get-query-results", "--query-id", asked["queryId"])["results"], "the query has its result"
    )
    assert {cell["field"]: cell["value"] for cell in row} == {"function_name": name, "total": str(sum(PRICES))}
