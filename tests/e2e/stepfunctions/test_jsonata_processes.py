"""The processes that evaluate JSONata. gateway/src/jsonata/sandbox.rs tests what their filter denies."""

import json
import pathlib

from support.accounts import create_account
from support.harness import Cluster


def processes(cluster):
    tasks = pathlib.Path(f"/proc/{cluster.nodes('gateway')[0]['pid']}/task").glob("*/children")
    children = [pathlib.Path(f"/proc/{pid}") for task in tasks for pid in task.read_text().split()]
    return {child for child in children if b"__jsonata" in (child / "cmdline").read_bytes()}


def evaluate(account):
    state = {"Type": "Pass", "QueryLanguage": "JSONata", "Output": "{% $sum([1..100000]) %}", "End": True}
    client = account.client(service="stepfunctions", inject_host_prefix=False)
    assert client.test_state(definition=json.dumps(state))["output"] == "5000050000"


def filters(process):
    return int((process / "status").read_text().split("Seccomp_filters:")[1].split()[0])


def test_each_account_has_its_own_confined_process(tmp_path):
    with Cluster(tmp_path) as cluster:
        blue = create_account(cluster, "blue")
        for account, count in ((cluster, 1), (cluster, 1), (blue, 2), (cluster, 2), (blue, 2)):
            evaluate(account)
            assert len(processes(cluster)) == count
        inherited = filters(pathlib.Path(f"/proc/{cluster.process.pid}"))
        for process in processes(cluster):
            assert {filters(thread) for thread in (process / "task").iterdir()} == {inherited + 1}
            variables = (process / "environ").read_text().split("\0")[:-1]
            assert [variable.partition("=")[0] for variable in variables] == ["_RJEM_MALLOC_CONF"]
