"""The dashboards and alert rules of deploy/monitoring, in a real Prometheus that scrapes a cluster."""

import json
import re
import subprocess
import urllib.parse
import urllib.request

import pytest

from support.harness import ROOT, create, free_port, invoke, until
from support.metrics import series

FOLDER = ROOT / "deploy/monitoring"
NAME = r"hearth_[a-z_]+"


def panels():
    """The queries of all dashboards."""
    boards = [json.loads(file.read_text()) for file in FOLDER.glob("*.json")]
    queries = [target["expr"] for board in boards for panel in board["panels"] for target in panel["targets"]]
    return [query.replace("$__rate_interval", "1m") for query in queries]


@pytest.fixture(scope="module")
def ask(cluster, client, tmp_path_factory):
    create(client, "monitored", {"app.py": "def handler(event, context): pass"})
    invoke(client, "monitored")
    directory, address = tmp_path_factory.mktemp("prometheus"), f"127.0.0.1:{free_port()}"
    targets = [node["admin_addr"] for node in cluster.info["nodes"]]
    (directory / "options.yaml").write_text(
        json.dumps(
            {
                "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
                "rule_files": [str(FOLDER / "alerts.yaml")],
                "scrape_configs": [{"job_name": "hearth", "static_configs": [{"targets": targets}]}],
            }
        )
    )
    server = subprocess.Popen(
        [
            "prometheus",
            f"--config.file={directory}/options.yaml",
            f"--storage.tsdb.path={directory}/data",
            f"--web.listen-address={address}",
            "--log.level=warn",
        ]
    )

    def ask(path, **query):
        with urllib.request.urlopen(
            f"http://{address}/api/v1/{path}?{urllib.parse.urlencode(query)}", timeout=10
        ) as response:
            return json.load(response)["data"]

    try:
        until(
            lambda: len(ask("query", query="rate(hearth_process_cpu_seconds_total[1m])")["result"]) == len(targets),
            "two scrapes",
        )
        yield ask
    finally:
        server.kill()
        server.wait()


def test_dashboards_alerts_and_documents_name_only_metrics_that_exist(ask):
    texts = [file.read_text() for file in (*FOLDER.iterdir(), ROOT / "docs/operate/operations.md")]
    named = {name for text in texts for name in re.findall(NAME, text)}
    assert len(named) > 30 and named - set(ask("label/__name__/values")) == set()


def test_every_panel_has_values(ask):
    # A healthy cluster has no server errors.
    queries = [query for query in panels() if '"5.."' not in query]
    assert len(queries) > 30
    for query in queries:
        until(lambda: ask("query", query=query)["result"], f"values of {query}")


def test_every_rule_is_evaluated_and_the_cluster_has_a_leader(ask):
    rules = lambda: {rule["name"]: rule for rule in ask("rules")["groups"][0]["rules"]}
    until(lambda: all(rule["health"] == "ok" for rule in rules().values()), "all rules are evaluated")
    until(
        lambda: {rules()[name]["state"] for name in ("HearthNoLeader", "HearthWorkerLost")} == {"inactive"},
        "no alert about nodes",
    )


def test_a_missing_copy_of_the_database_fires_an_alert(tmp_path):
    def case(copies, expected, alerts):
        # The second controller's storage node is down, which alone is no reason for this alert.
        values = {'copies{instance="a"}': copies, 'copies{instance="b"}': 0, "copies_expected": expected}
        query = 'count(ALERTS{alertname="HearthDatabaseCopyMissing", alertstate="firing"}) or vector(0)'
        return {
            "interval": "1m",
            "input_series": [{"series": f"hearth_database_{name}", "values": f"{n}x9"} for name, n in values.items()],
            "promql_expr_test": [
                {"expr": query, "eval_time": "6m", "exp_samples": [{"labels": "{}", "value": alerts}]}
            ],
        }

    cases = [case(3, 3, alerts=0), case(2, 3, alerts=1), case(0, 3, alerts=1), case(0, 0, alerts=0)]
    (tmp_path / "test.yaml").write_text(json.dumps({"rule_files": [str(FOLDER / "alerts.yaml")], "tests": cases}))
    subprocess.run(["promtool", "test", "rules", tmp_path / "test.yaml"], check=True)


def test_metrics_name_the_account_the_function_and_the_queue(cluster, client, name):
    def values(role, metric, **labels):
        return [value for node in cluster.nodes(role) for value in series(node, f"hearth_{metric}", **labels)]

    sqs = cluster.client(service="sqs")
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    for _ in range(3):
        sqs.send_message(QueueUrl=url, MessageBody="x" * 1000)
    function = create(client, name, {"app.py": "def handler(event, context): assert event"})
    account = function["FunctionArn"].split(":")[4]
    for succeeds in (True, True, False):
        invoke(client, name, succeeds)
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=0)

    own = {"account": account, "function": name}
    until(lambda: sum(values("worker", "function_invocations_total", **own)) == 3, "three invocations")
    until(lambda: sum(values("worker", "function_errors_total", **own)) == 1, "one error")
    until(lambda: sum(values("worker", "account_invocations_total", account=account)) >= 3, "the account's sum")
    with pytest.raises(client.exceptions.TooManyRequestsException):
        invoke(client, name, True)
    reason = "ReservedFunctionConcurrentInvocationLimitExceeded"
    until(lambda: sum(values("gateway", "function_throttles_total", reason=reason, **own)) == 1, "the throttle")

    queue = {"account": account, "queue": name, "kind": "sqs/queue"}
    until(lambda: max(values("controller", "queue_messages", **queue)) == 3, "the depth")
    until(lambda: max(values("controller", "queue_message_bytes", **queue)) >= 3000, "the size")
    until(lambda: max(values("controller", "queue_oldest_message_seconds", **queue)) >= 1, "the age")
    assert max(values("controller", "account_store_bytes", account=account)) > 0
    sqs.delete_queue(QueueUrl=url)
    until(lambda: not values("controller", "queue_messages", **queue), "no series of the deleted queue")
