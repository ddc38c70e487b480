"""The cost of kinds of requests, relative to the first kind: costs.py NAME [ARGUMENT...], where NAME is a function of
`BENCHMARKS`."""

import json
import os
import pathlib
import statistics
import sys
import time
import timeit
import uuid
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import load
import measure
import report
import servers
from support.harness import create, hearth, invoke, permit_service, until
from support.principals import allow, create_role, create_user, deny, error_of, is_denied

PAGE = {"app.py": "def handler(event, context):\n    return {'statusCode': 200, 'body': 'hello'}\n"}
STATEMENTS = [
    allow(["s3:GetObject", "s3:PutObject"], "arn:aws:s3:::reports/*"),
    allow("lambda:InvokeFunction", "arn:aws:lambda:*:*:function:orders*"),
    deny("lambda:*", Condition={"StringEquals": {"aws:ResourceTag/team": "other"}}),
]


def print_costs(what, cases, rounds):
    """Measures the cases by turns, and prints them beside the first."""
    # A worker writes logs and usage shortly after the responses.
    found = measure.all_rounds(what, cases, 1, measure.round_count(rounds), 0.1)
    for name, all in found.items():
        assert not any(one["refused"] or one["broken"] for one in all), f"requests failed: {name}"
    print(f"\n{what}; medians, and ratios to the first row in the same round with their quartiles\n")
    print(report.relative(found), flush=True)


def warm(started, *paths):
    """Warm invocations beside the echo server and the floor, or of the Rust function on each of these executables."""
    shape = tuple(map(int, (os.environ.get("SHAPE") or "1 1 2").split()))
    if paths:
        all = [servers.function(started.cluster(one, shape), f"{n}. {one}", "echo") for n, one in enumerate(paths, 1)]
    else:
        cluster = started.cluster(shape=shape)
        functions = [servers.function(cluster, "Hearth", language, language) for language in ("Rust", "Python")]
        all = [started.echo(), started.floor(), *functions]
    for server in all:
        measure.check(server)
    for count in measure.CONNECTIONS:
        cases = {report.title(server): measure.one(server, count) for server in all}
        print_costs(f"Warm path, connections: {count}", cases, 15 if paths else 5)


def apis(started):
    """An HTTP API and a REST API beside a plain invocation of their function."""
    cluster = started.cluster()
    client, endpoint = cluster.client(), cluster.info["endpoint"]
    create(client, "page", PAGE, MemorySize=servers.ONE_CPU_MIB)
    permit_service(client, "page", "apigateway")
    arn = client.get_function_configuration(FunctionName="page")["FunctionArn"]
    http_id = servers.http_api(cluster.client(service="apigatewayv2"), "bench", arn)
    rest_id = servers.rest_api(cluster.client(service="apigateway"), "bench", arn)
    requests = {
        "Invoke": servers.invocation(endpoint, "page", servers.root_keys(cluster)),
        "HTTP API": servers.plain(endpoint.removeprefix("http://"), f"/_aws/execute-api/{http_id}/a"),
        "REST API": servers.plain(endpoint.removeprefix("http://"), f"/_aws/execute-api/{rest_id}/dev/a"),
    }
    for name, request in requests.items():
        until(lambda: b"hello" in measure.answer(request(measure.SMALL)), f"{name} responds")
    cases = {name: measure.one(servers.gateway(cluster, request), 8) for name, request in requests.items()}
    print_costs("Requests through APIs", cases, 31)


def metering(started):
    """Invocations with and without usage, metrics and logs. A worker without metrics keeps no usage."""
    no_metrics, no_logs = "[worker.metrics]\nenabled = false\n", "[worker.logs]\nenabled = false\n"
    cases = {
        name: measure.one(servers.function(started.cluster(options=options), name, "counted"), 8)
        for name, options in {"nothing": no_metrics + no_logs, "logs alone": no_metrics, "everything": ""}.items()
    }
    print_costs("Usage, metrics and logs", cases, 31)


def rules(started, count="10000"):
    """An event that matches one rule of its bus. The rules have no targets, so only the search for them differs."""
    cluster, cases = started.cluster(), {}
    client = cluster.client(service="events")
    put_events = servers.operation(cluster.info["endpoint"], servers.root_keys(cluster), "events", "PutEvents")
    for size in (10, int(count)):
        bus = f"bus-{size}"
        client.create_event_bus(Name=bus)
        pattern = lambda number: json.dumps({"source": ["shop"], "detail": {"customer": [f"c-{number}"]}})
        put_rule = lambda number: client.put_rule(Name=f"r{number}", EventBusName=bus, EventPattern=pattern(number))
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(put_rule, range(size)))
        entries = [{"EventBusName": bus, "Source": "shop", "DetailType": "order", "Detail": '{"customer":"c-7"}'}]
        assert client.put_events(Entries=entries)["FailedEntryCount"] == 0
        cases[f"{size:,} rules"] = measure.one(servers.gateway(cluster, put_events), 8, {"Entries": entries})
    print_costs("PutEvents", cases, 31)


def authorization(started):
    """Invocations by a user and a role, beside those by the account's root, whose requests are not evaluated."""
    cluster = started.cluster()
    servers.function(cluster, "Hearth", "orders")
    user = create_user(cluster, *STATEMENTS, allow("sts:AssumeRole"))
    role = {"RoleArn": create_role(cluster, {"AWS": user.arn}, *STATEMENTS), "RoleSessionName": "bench"}
    until(lambda: not is_denied(user.sts.assume_role, **role), "the user may assume the role")
    session = user.sts.assume_role(**role)["Credentials"]
    keys = lambda credentials: [credentials.get(name) for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
    root = servers.root_keys(cluster)
    # The second root shows the noise.
    callers = {"root": root, "user": keys(user.credentials), "root again": root, "role session": keys(session)}
    signed = lambda keys: servers.gateway(cluster, servers.invocation(cluster.info["endpoint"], "orders", keys))
    for count in (1, 64):
        cases = {name: measure.one(signed(keys), count) for name, keys in callers.items()}
        print_costs(f"Callers, connections: {count}", cases, 30)


def records(started, function_count=10_000, invocation_count=1_000_000):
    """Queries of invocation records. The rare failures of one function are spread over all of the others."""
    cluster = started.cluster()
    client, api = cluster.client(retries=5), cluster.client(service="hearth")
    # This many functions take turns, so that none reaches the rate at which its successes are sampled.
    busy = servers.functions(cluster, "Hearth", 200)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda n: create(client, f"idle-{n}", PAGE, wait=False), range(int(function_count) - len(busy))))
    create(client, "failing", {"app.py": "def handler(event, context):\n    raise ValueError('no way')\n"})
    invocations, failed, early_us = 0, [], int((time.time() + 15) * 1e6)
    while invocations < int(invocation_count) or len(failed) < 100:
        failed += [invoke(client, "failing")[0]["ResponseMetadata"]["RequestId"] for _ in range(4)]
        done = load.closed(busy[0], [server.request(measure.SMALL) for server in busy], 32, 5)
        invocations += done["rate"] * (1 - done["refused"]) * 5
        print(f"{invocations:,.0f} invocations", file=sys.stderr)

    def explain(**members):
        while "NextToken" in (found := api.get_invocation(**members)):
            members["NextToken"] = found["NextToken"]
        return found["Invocation"]

    def page(**members):
        found = api.list_invocations(**members)["Invocations"]
        assert len(found) == 100 and not any("Skipped" in one for one in found), found

    def unknown():
        assert error_of(explain, RequestId=str(uuid.uuid4()))[0] == "ResourceNotFoundException"

    def measure_all(queries, suffix=""):
        for name, query in queries.items():
            times = timeit.repeat(query, number=1, repeat=9)
            print(f"| {name}{suffix} | {statistics.median(times) * 1e3:.0f} | {max(times) * 1e3:.0f} |", flush=True)

    lists = {
        "the newest 100 failures of a function": lambda: page(FunctionNames=["failing"], Outcome="Failed"),
        "the newest 100 invocations of a function": lambda: page(FunctionNames=["many-0"]),
        "the newest 100 invocations of the account": page,
    }
    [old] = api.list_invocations(Outcome="Success", EndTimeUs=early_us, MaxResults=1)["Invocations"]
    by_id = {
        "the newest failure, by its id": lambda: explain(RequestId=failed[-1]),
        "the oldest failure, by its id": lambda: explain(RequestId=failed[0]),
        "an old success, by its id": lambda: explain(RequestId=old["RequestId"]),
        "an old success, as the console opens it": lambda: explain(
            RequestId=old["RequestId"], SpanId=old["SpanId"], NearTimeUs=old["StartTimeUs"]
        ),
        "an unknown id": unknown,
    }
    print(f"\n{invocations:,.0f} invocations, with boto3 (wanted: 200 ms)\n")
    print("| query | median, ms | slowest of 9 |\n|---|---|---|")
    measure_all(lists | by_id)
    [worker] = cluster.nodes("worker")
    hearth(cluster, "drain", worker["id"], "--wait")
    (cluster.data / f"worker-{worker['id']}" / "logs").rename(cluster.data_dir / "lost")
    cluster.kill(worker)
    cluster.wait_restarted(worker)
    measure_all(by_id, ", from uploads alone")


BENCHMARKS = {one.__name__: one for one in (warm, apis, metering, rules, authorization, records)}

if __name__ == "__main__":
    with servers.Servers() as started:
        BENCHMARKS[sys.argv[1]](started, *sys.argv[2:])
