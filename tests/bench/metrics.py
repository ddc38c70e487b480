"""Queries about a day of one metric of 1,000 functions, on three workers: metrics.py

The values are written to one worker. Its file is then copied to the others. So each worker has
every function in every minute, which is the worst case.
"""

import json
import shutil
import statistics
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import botocore.auth
import botocore.awsrequest
import botocore.credentials

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from support.harness import running

FUNCTIONS, WORKERS, DAY_S, ROUNDS = 1_000, 3, 86_400, 9
# AWS's limit of the queries in one request.
QUERIES_MAX = 500


def call(info, operation, **members):
    """Returns a response as bytes. boto3 needs more time for a large request than the cluster does."""
    headers = {
        "Content-Type": "application/x-amz-json-1.0",
        "X-Amz-Target": f"GraniteServiceVersion20100801.{operation}",
    }
    request = botocore.awsrequest.AWSRequest("POST", info["endpoint"] + "/", headers, json.dumps(members).encode())
    keys = botocore.credentials.Credentials(info["access_key_id"], info["secret_access_key"])
    botocore.auth.SigV4Auth(keys, "monitoring", info["region"]).add_auth(request)
    return urllib.request.urlopen(
        urllib.request.Request(request.url, request.data, dict(request.headers)), timeout=60
    ).read()


def metric(function=None):
    return {
        "MetricName": "Calls",
        "Dimensions": [] if function is None else [{"Name": "FunctionName", "Value": f"f{function}"}],
    }


def fill(info, minutes):
    """Writes one call for each function and minute. Their sum is a metric too, as in `AWS/Lambda`."""

    def write(function):
        value = FUNCTIONS if function is None else 1
        for half in (minutes[::2], minutes[1::2]):
            call(
                info,
                "PutMetricData",
                Namespace="Day",
                MetricData=[{**metric(function), "Timestamp": at, "Value": value} for at in half],
            )

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(write, [None, *range(FUNCTIONS)]))


def milliseconds(info, minutes, functions, period):
    """The median time until all responses about some functions are there."""
    queries = [
        {
            "Id": f"q{number}",
            "MetricStat": {"Metric": {"Namespace": "Day", **metric(function)}, "Period": period, "Stat": "Sum"},
        }
        for number, function in enumerate(functions)
    ]
    times = []
    for _ in range(ROUNDS):
        begun = time.perf_counter()
        answers = [
            call(
                info,
                "GetMetricData",
                StartTime=minutes.start,
                EndTime=minutes.stop,
                MetricDataQueries=queries[at : at + QUERIES_MAX],
            )
            for at in range(0, len(queries), QUERIES_MAX)
        ]
        times.append((time.perf_counter() - begun) * 1e3)
    calls = sum(sum(result["Values"]) for response in answers for result in json.loads(response)["MetricDataResults"])
    assert calls == FUNCTIONS * WORKERS * len(minutes), calls
    return statistics.median(times)


if __name__ == "__main__":
    with running(1, WORKERS, 1) as cluster:
        now = int(time.time()) // 60 * 60
        minutes = range(now - DAY_S, now, 60)
        print(f"writing {FUNCTIONS * len(minutes):,} values", file=sys.stderr)
        fill(cluster.info, minutes)
        cluster.stop()
        *empty, full = sorted(cluster.data_dir.rglob("metrics.sqlite"), key=lambda file: file.stat().st_size)
        for file in empty:
            for old in file.parent.glob(f"{file.name}*"):
                old.unlink()
            for part in full.parent.glob(f"{full.name}*"):
                shutil.copy(part, file.parent)
        cluster.start()
        print(
            f"A day of one metric of {FUNCTIONS:,} functions on {WORKERS} workers; medians of {ROUNDS} (wanted: 200 ms)"
        )
        for name, functions, period in [
            ("all functions together, by minute", [None], 60),
            ("each function, by day", range(FUNCTIONS), DAY_S),
            ("each function, by hour", range(FUNCTIONS), 3_600),
        ]:
            print(f"{name:<36} {milliseconds(cluster.info, minutes, functions, period):7.1f} ms", flush=True)
