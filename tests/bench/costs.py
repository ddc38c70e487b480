"""The cost of kinds of requests, relative to the first kind: costs.py NAME [ARGUMENT...], where NAME is a function of
`BENCHMARKS`."""

import json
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
from support.harness import create, hearth, invoke, until
from support.principals import allow, create_role, create_user, deny, error_of, is_denied

# The promised cost of an invocation with many functions, as a multiple of the cost with one.
MANY_FUNCTIONS_RATIO_MAX = 1.3
PAGE = {"app.py": "def handler(event, context):\n    return {'statusCode': 200, 'body': 'hello'}\n"}
STATEMENTS = [
    allow(["s3:GetObject", "s3:PutObject"], "arn:aws:s3:::reports/*"),
    allow("lambda:InvokeFunction", "arn:aws:lambda:*:*:function:orders*"),
    deny("lambda:*", Condition={"StringEquals": {"aws:ResourceTag/team": "other"}}),
]


def print_costs(what, cases, rounds, seconds=1, settle=0.1):
    """Measures the cases by turns, prints them beside the first, and returns their rounds."""
    # A worker writes logs and usage shortly after the responses.
    found = measure.all_rounds(what, cases, seconds, measure.round_count(rounds), settle)
    for name, all in found.items():
        assert not any(one["refused"] or one["broken"] for one in all), f"requests failed: {name}"
    print(f"\n{what}; medians, and ratios to the first row in the same round with their quartiles\n")
    print(report.relative(found), flush=True)
    return found


def print_warm_path(all, rounds):
    for server in all:
        measure.check(server)
    for count in measure.CONNECTIONS:
        cases = {report.title(server): measure.one(server, count) for server in all}
        print_costs(f"Warm path, connections: {count}", cases, rounds)


def warm(started):
    """Warm invocations beside the echo server."""
    cluster = started.cluster()
    hearth = [servers.function(cluster, "Hearth", language, language) for language in ("Rust", "Python")]
    print_warm_path([started.echo(), *hearth], 5)


def executables(started, *paths):
    """Warm invocations of the Rust function on each of these executables of Hearth."""
    clusters = {f"{number}. {path}": started.cluster(path) for number, path in enumerate(paths, 1)}
    print_warm_path([servers.function(cluster, label, "echo") for label, cluster in clusters.items()], 15)


def layouts(started, *paths):
    """The warm path beside the floor, for each way that a gateway can reach its worker."""
    clusters = {}
    for number, path in enumerate(paths, 1):
        clusters[f"{number}. one process"] = started.cluster(path, (1, 1, 1))
        clusters[f"{number}. two processes"] = started.cluster(path)
    hearth = [servers.function(cluster, label, "echo") for label, cluster in clusters.items()]
    print_warm_path([started.floor(), *hearth], 9)


def bursts(started, *paths):
    """200 requests in 50 ms for the Rust function, after a time of little traffic. Earlier load has started its
    sandboxes."""
    all = [servers.function(started.cluster(path), f"{n}. {path}", "echo") for n, path in enumerate(paths, 1)]
    measure.all_rounds("warm-up", {server: measure.one(server, 64) for server in all}, 1, 1)
    results = dict.fromkeys(all, b"")
    for _ in range(measure.round_count(15)):
        for server in all:
            requests = [server.request(measure.text(100))]
            load.opened(requests, 200, 1)
            results[server] += load.opened(requests, 4_000, 0.05)
    rows, first = [], None
    for server, lines in results.items():
        decoded = load.decoded(lines)
        assert {one["code"] for one in decoded} == {200}, f"requests failed: {server.name}"
        ms = statistics.quantiles([one["latency"] / 1e6 for one in decoded], n=100)
        first = first or ms[49]
        rows.append([server.name, f"{ms[49]:.1f}", f"{ms[49] / first:.2f}", f"{ms[89]:.1f}", f"{ms[98]:.1f}"])
    print(report.table(["executable", "p50, ms", "ratio", "p90, ms", "p99, ms"], rows))


def functions(started, *paths):
    """One function and many, on each executable. Each case has its own cluster, so that none pays for the functions of
    another."""
    cases, labels = {}, {f"{number}. {path}": path for number, path in enumerate(paths, 1)}
    shape = (1, servers.workers_for(measure.FUNCTIONS), 2)
    for label, path in labels.items():
        for count in (1, measure.FUNCTIONS):
            cluster = started.cluster(path, shape)
            many = servers.functions(cluster, "Hearth", count)
            nodes = [cluster.nodes("gateway")[0], *cluster.nodes("worker"), *cluster.nodes("controller")]
            many[0].platform = [node["pid"] for node in nodes].copy
            cases[f"{label}: {count:,}"] = measure.zipf(many)
    what = f"Numbers of functions; workers: {shape[1]}; the CPU time includes the controller's"
    # The CPU time of a round includes the uploads that follow it.
    found = print_costs(what, cases, 3, seconds=10, settle=5)
    for label in labels:
        ratio = report.ratios(found[f"{label}: {measure.FUNCTIONS:,}"], found[f"{label}: 1"], "platform")[1]
        print(f"{label}: CPU with {measure.FUNCTIONS:,} functions / with one: {ratio:.2f}")
    assert ratio <= MANY_FUNCTIONS_RATIO_MAX, f"{MANY_FUNCTIONS_RATIO_MAX}x is promised"


def apis(started):
    """An HTTP API and a REST API beside a plain invocation of their function."""
    cluster = started.cluster()
    client, endpoint, region = cluster.client(), cluster.info["endpoint"], cluster.info["region"]
    create(client, "page", PAGE, MemorySize=servers.ONE_CPU_MIB)
    client.add_permission(
        FunctionName="page", StatementId="api", Action="lambda:InvokeFunction", Principal="apigateway.amazonaws.com"
    )
    arn = client.get_function_configuration(FunctionName="page")["FunctionArn"]
    http_id = cluster.client(service="apigatewayv2").create_api(Name="bench", ProtocolType="HTTP", Target=arn)["ApiId"]
    uri = f"arn:aws:apigateway:{region}:lambda:path/2015-03-31/functions/{arn}/invocations"
    integration = {"type": "aws_proxy", "httpMethod": "POST", "uri": uri}
    method = {"x-amazon-apigateway-any-method": {"x-amazon-apigateway-integration": integration, "responses": {}}}
    document = {"swagger": "2.0", "info": {"title": "bench", "version": "1"}, "paths": {"/{proxy+}": method}}
    rest = cluster.client(service="apigateway")
    rest_id = rest.import_rest_api(body=json.dumps(document))["id"]
    rest.create_deployment(restApiId=rest_id, stageName="dev")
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


BENCHMARKS = {
    one.__name__: one
    for one in (warm, executables, layouts, bursts, functions, apis, metering, rules, authorization, records)
}

if __name__ == "__main__":
    with servers.Servers() as started:
        BENCHMARKS[sys.argv[1]](started, *sys.argv[2:])
