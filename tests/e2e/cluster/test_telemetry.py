"""What a cluster says of itself: metrics, health, traces, and functions that wait for something."""

import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import urllib.error
import urllib.request

import pytest

from support import traces
from support.harness import ROLE, RUNTIMES, Cluster, active, create, hearth, invoke, until, zipped
from support.metrics import metric
from support.urls import ask

GATEWAY_PHASES = {"request", "auth", "route", "queue", "send", "function"}
WORKER_PHASES = {"sandbox_start", "init", "invoke"}


def page(cluster, node, path):
    """Status and text of a page of a node's admin port."""
    nodes = json.loads((cluster.data / "cluster.json").read_text())["nodes"]
    admin = next(n["admin_addr"] for n in nodes if (n["role"].lower(), n["id"]) == (node["role"], node["id"]))
    try:
        with urllib.request.urlopen(f"http://{admin}{path}", timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


@contextlib.contextmanager
def stopped(*nodes):
    """The processes do not run meanwhile, as when their machines hang; the supervisor sees them alive."""
    for node in nodes:
        os.kill(node["pid"], signal.SIGSTOP)
    try:
        yield
    finally:
        for node in nodes:
            os.kill(node["pid"], signal.SIGCONT)


LABEL = r'[a-zA-Z_][a-zA-Z0-9_]*="(?:[^"\\\n]|\\["\\n])*"'
SAMPLE = re.compile(rf"([a-zA-Z_:][a-zA-Z0-9_:]*)(?:\{{(?:{LABEL}(?:,{LABEL})*)?\}})? (\S+)")
SUFFIXES = {
    "counter": ("_total", "_created"),
    "gauge": ("",),
    "info": ("_info",),
    "histogram": ("_bucket", "_sum", "_count", "_created"),
}


def samples(text):
    """Samples of an OpenMetrics page as (name, value); fails where it is not one."""
    lines = text.split("\n")
    assert lines[-2:] == ["# EOF", ""], lines[-3:]
    types, found = {}, []
    for line in lines[:-2]:
        if line.startswith("# "):
            kind, name, rest = line[2:].split(" ", 2)
            assert kind in ("HELP", "TYPE", "UNIT"), line
            if kind == "TYPE":
                assert name not in types and rest in SUFFIXES, line
                types[name] = rest
            continue
        match = SAMPLE.fullmatch(line)
        assert match, line
        name, value = match[1], float(match[2])
        assert any(name == family + suffix for family, kind in types.items() for suffix in SUFFIXES[kind]), line
        found.append((name, value))
    return found


def documented():
    """Metrics that the documents name. Modules and tables of nftables have similar names."""
    root = pathlib.Path(__file__).parents[3]
    text = "".join(file.read_text() for file in [root / "README.md", *(root / "docs").glob("*/*.md")])
    # These counters have no samples before the first usage or snapshot, or without a storage node.
    absent = {"hearth_usage_total", "hearth_snapstart_events_total", "hearth_storage_requests_total"}
    return set(re.findall(r"(?<!inet )\bhearth_[a-z_]+\b(?!=|::)", text)) - absent


@pytest.mark.slow
def test_metrics_and_health_tell_the_truth(tmp_path):
    # A leader that resumes must not report the worker as lost just before all controllers stop.
    with Cluster(tmp_path, 3, 1, 1, options='controller.workers.silent_after = "29s"\n') as cluster:
        client = cluster.client()
        create(client, "f", {"app.py": "def handler(e, c):\n    return e\n"})
        invoke(client, "f", 1)
        controllers, [worker], [gateway] = (cluster.nodes(r) for r in ("controller", "worker", "gateway"))
        found = {}
        for node in cluster.info["nodes"]:
            status, text = page(cluster, node, "/metrics")
            assert status == 200
            found[node["role"], node["id"]] = dict(samples(text))
            assert all(name.startswith("hearth_") for name in found[node["role"], node["id"]]), text
        known = {name.removesuffix("_count") for metrics in found.values() for name in metrics}
        assert sorted(documented() - known) == [], "the docs name metrics that do not exist"

        def leading():
            return [
                node
                for node in controllers
                if dict(samples(page(cluster, node, "/metrics")[1]))["hearth_raft_is_leader"] == 1
            ]

        # A busy machine may have an election just now.
        leaders = until(lambda: len(now := leading()) == 1 and now, "one controller leads")
        for node in controllers:
            for name in ("hearth_raft_term", "hearth_raft_applied_index"):
                until(lambda node=node, name=name: metric(node, name) >= 1, name)
        for node in cluster.info["nodes"]:
            assert page(cluster, node, "/healthz")[0] == 200
            until(lambda node=node: page(cluster, node, "/readyz")[0] == 200, "ready")

        left = next(node for node in controllers if node is not leaders[0])
        with stopped(*(node for node in controllers if node is not left)):
            until(
                lambda: (p := page(cluster, left, "/readyz"))[0] == 503 and "consensus" in p[1], "no quorum, not ready"
            )
            assert page(cluster, left, "/healthz")[0] == 200
        for node in cluster.info["nodes"]:
            until(lambda node=node: page(cluster, node, "/readyz")[0] == 200, "ready again")

        until(lambda: metric(gateway, "hearth_gateway_worker_streams") == 1, "the gateway has the worker")
        with stopped(*controllers):
            response = until(lambda: "no controller" in (p := page(cluster, gateway, "/readyz"))[1] and p, "it says so")
            assert response[0] == 200, f"invocations go on without controllers: {response}"
            assert invoke(client, "f", 2)[1] == 2
            with stopped(worker):
                reasons = until(lambda: (p := page(cluster, gateway, "/readyz"))[0] == 503 and p[1], "not ready")
                assert "0 of 1 workers connected" in reasons and "no controller" in reasons
                assert page(cluster, gateway, "/healthz")[0] == 200
        until(lambda: page(cluster, gateway, "/readyz")[0] == 200, "ready again")
        until(lambda: invoke(client, "f", 3)[1] == 3, "serving again")


class Collector(traces.Collector):
    def of_invocation(self, request_id):
        """Every span of the trace the request is in."""

        def has(span):
            return any(a.key == "request_id" and a.value.string_value == request_id for a in span.attributes)

        traces = {span.trace_id for service, span in self.spans if service == "hearth-gateway" and has(span)}
        assert len(traces) <= 1, "one invocation is one trace"
        return [(service, span) for service, span in self.spans if span.trace_id in traces]

    def phases(self, request_id, *wanted):
        def complete():
            found = self.of_invocation(request_id)
            names = {(service, span.name) for service, span in found}
            return all((service, name) in names for service, names_ in wanted for name in names_) and found

        return until(complete, f"phases of {request_id}; there are {sorted({(s, p.name) for s, p in self.spans})}")


@contextlib.contextmanager
def header(client, name, value):
    """Every request of the client has this header, unsigned as a proxy's would be."""

    def add(request, **_):
        request.headers[name] = value

    client.meta.events.register("before-send.lambda", add)
    try:
        yield
    finally:
        client.meta.events.unregister("before-send.lambda", add)


def test_an_invocation_is_one_trace_through_gateway_and_worker(tmp_path):
    collector = Collector()
    cluster = Cluster(tmp_path, 1, 2, 1, ["--otlp-endpoint", collector.endpoint])
    cluster.start()
    try:
        client = cluster.client()
        create(client, "f", {"app.py": "def handler(e, c):\n    return e\n"})
        cold = invoke(client, "f", 1)[0]["ResponseMetadata"]["RequestId"]

        def whole():
            # Processes send their spans in batches, each when it comes to that.
            found = collector.phases(cold, ("hearth-gateway", GATEWAY_PHASES), ("hearth-worker", WORKER_PHASES))
            ids = {span.span_id for _, span in found}
            return all(span.name == "request" or span.parent_span_id in ids for _, span in found) and found

        found = until(whole, "every span has its parent")
        [request] = [span for _, span in found if span.name == "request"]
        assert request.parent_span_id == b""
        for _, span in found:
            assert span.end_time_unix_nano >= span.start_time_unix_nano > 0
        [function] = [span for _, span in found if span.name == "function"]
        [run] = [span for service, span in found if service == "hearth-worker" and span.name == "invoke"]
        # The worker's span ends after its response is sent, so maybe after the gateway's.
        assert function.start_time_unix_nano <= run.start_time_unix_nano <= function.end_time_unix_nano

        trace_id, parent = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
        with header(client, "traceparent", f"00-{trace_id}-{parent}-01"):
            warm = invoke(client, "f", 2)[0]["ResponseMetadata"]["RequestId"]
        found = collector.phases(
            warm, ("hearth-gateway", {"request", "auth", "route", "send", "function"}), ("hearth-worker", {"invoke"})
        )
        [request] = [span for _, span in found if span.name == "request"]
        assert request.trace_id.hex() == trace_id
        assert request.parent_span_id.hex() == parent
        create(client, "g", {"app.py": "def handler(e, c):\n    return e\n"})

        def controllers():
            return [s for service, s in collector.spans if service == "hearth-controller" and s.name == "rpc"]

        until(controllers, "what the controller did is in the traces too")
        assert not [span for service, span in collector.spans if span.name.startswith("h2")]
    finally:
        cluster.stop()
        collector.server.stop(None)


def test_a_control_call_is_one_trace_through_gateway_controller_and_raft(tmp_path, monkeypatch):
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "100")
    collector = Collector()
    cluster = Cluster(tmp_path, 3, 1, 1, ["--otlp-endpoint", collector.endpoint])
    cluster.start()

    def ancestors(response, service, operation):
        """The names of the spans from a call's commit on the leader up to its request."""
        metadata = response["ResponseMetadata"]

        def complete():
            found = collector.phases(metadata["RequestId"], ("hearth-controller", {"raft_commit"}))
            by_id = {span.span_id: span for _, span in found}
            chain = [next(span for _, span in found if span.name == "raft_commit")]
            while chain[-1].parent_span_id in by_id:
                chain.append(by_id[chain[-1].parent_span_id])
            return chain[-1].name == "request" and chain

        chain = until(complete, f"the trace of {operation}")
        fields = {a.key: a.value.string_value or str(a.value.int_value) for a in chain[-1].attributes}
        assert (fields["service"], fields["operation"], fields["account"]) == (service, operation, ROLE.split(":")[4])
        assert fields["status"] == str(metadata["HTTPStatusCode"])
        return [span.name for span in chain]

    try:
        direct = ["raft_commit", "raft_propose", "rpc", "request"]
        forwarded = ["raft_commit", "rpc", "raft_propose", "rpc", "request"]
        function = cluster.client(retries=5).create_function(
            FunctionName="f",
            Runtime="python3.11",
            Handler="app.handler",
            Role=ROLE,
            Code={"ZipFile": zipped({"app.py": ""})},
            Environment={"Variables": {"TOKEN": "private-text"}},
        )
        assert ancestors(function, "lambda", "CreateFunction") in (direct, forwarded)
        # This write is part of a batch.
        queue = cluster.client(service="sqs", retries=5).create_queue(QueueName="q")
        assert ancestors(queue, "sqs", "CreateQueue") in (direct, forwarded)
        for count in range(20):
            limit = cluster.client(retries=5).put_function_concurrency(
                FunctionName="f", ReservedConcurrentExecutions=count % 2
            )
            if (names := ancestors(limit, "lambda", "PutFunctionConcurrency")) != direct:
                break
            # The gateway called the leader. After an election it may call a follower.
            leader = until(cluster.leader, "a leader")
            others = [node for node in cluster.nodes("controller") if node["id"] != leader["id"]]
            with stopped(leader):
                until(lambda: any(metric(node, "hearth_raft_is_leader") for node in others), "another leader")
        assert names == forwarded
        assert not [span.name for _, span in collector.spans if b"private-text" in span.SerializeToString()]
    finally:
        cluster.stop()
        collector.server.stop(None)


def test_server_errors_are_logged_with_their_cause_at_a_limited_rate(cluster, client, name):
    arn = create(client, name, {"app.py": "def handler(event, context):\n    raise Exception(event)\n"})["FunctionArn"]
    url = client.create_function_url_config(FunctionName=name, AuthType="NONE")["FunctionUrl"]
    api = cluster.client(service="apigatewayv2").create_api(Name=name, ProtocolType="HTTP", Target=arn)["ApiId"]
    host = {"host": f"{api}.execute-api.{cluster.info['region']}.amazonaws.com"}

    def failures(*texts):
        lines = [line for line in cluster.output().splitlines() if "a request failed" in line]
        return [line for line in lines if all(text in line for text in texts)]

    # The API may not invoke the function. Its client is not told why.
    def api_is_logged():
        return ask(cluster.info["endpoint"], "/", headers=host).status == 500 and failures("HttpApi", "AccessDenied")

    until(api_is_logged, "the line of the API", every=0.2)
    grant = {"FunctionName": name, "Principal": "*"}
    client.add_permission(**grant, StatementId="url", Action="lambda:InvokeFunctionUrl", FunctionUrlAuthType="NONE")
    client.add_permission(**grant, StatementId="api", Action="lambda:InvokeFunction")
    ids = []

    def url_is_logged():
        response = ask(url, "?private-text")
        # The gateway learns of the permissions a moment later.
        if response.status == 403:
            return None
        assert response.status == 502
        ids.append(response.headers["x-amzn-requestid"])
        return [line for one in ids for line in failures(one, "the function returned an error")]

    until(url_is_logged, "the line of the URL", every=0.2)
    flood = [ask(url).headers["x-amzn-requestid"] for _ in range(60)]
    lines = "".join(failures())
    assert sum(one in lines for one in flood) < len(flood) and "private-text" not in lines


def test_a_runtime_installed_later_is_noticed(tmp_path):
    mine = tmp_path / "runtimes"
    mine.mkdir()
    with Cluster(tmp_path / "c", runtimes=mine) as cluster:
        client = cluster.client()
        create(client, "f", {"app.py": "def handler(e, c):\n    return e\n"}, wait=False)

        def failed():
            document = client.get_function_configuration(FunctionName="f")
            return document["State"] == "Failed" and document

        document = until(failed, "failed")
        assert document["StateReasonCode"] == "InvalidRuntime"
        assert "hearth runtime install python3.11" in document["StateReason"], document
        shutil.copytree(RUNTIMES / "python3.11", mine / ".copy", symlinks=True)
        (mine / ".copy").rename(mine / "python3.11")
        until(lambda: "runtimes of a worker changed" in cluster.output(), "the worker tells")
        client.update_function_configuration(FunctionName="f", Timeout=5)
        until(
            lambda: client.get_function_configuration(FunctionName="f")["LastUpdateStatus"] == "Successful", "updated"
        )
        active(client, "f")
        assert invoke(client, "f", 3)[1] == 3


def test_a_former_leader_counts_no_workers(tmp_path):
    """The alert for a lost worker takes the largest count of all controllers."""
    with Cluster(tmp_path, controllers=3, workers=1, gateways=1) as cluster:
        controllers = cluster.nodes("controller")
        counting = lambda nodes: [node for node in nodes if metric(node, "hearth_workers_in_session")]
        former = until(lambda: counting(controllers), "a leader counts the worker")[0]
        with stopped(former):
            until(lambda: counting(node for node in controllers if node != former), "a new leader counts the worker")
        until(lambda: len(counting(controllers)) == 1, "only one controller counts the worker")


def test_doctor_says_how_to_start_a_stopped_cluster(tmp_path):
    with Cluster(tmp_path) as cluster:
        assert "1 of 1 controllers respond" in hearth(cluster, "doctor", check=False).stdout
    result = hearth(cluster, "doctor", check=False)
    assert result.returncode == 1 and f"hearth up --data-dir {cluster.data}" in result.stdout, result
    assert "hearth leave" not in result.stdout
