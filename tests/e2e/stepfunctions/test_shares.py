"""The workflows of one account take neither the memory nor the CPU time that other accounts need."""

import concurrent.futures
import json
import threading

import pytest
from botocore.exceptions import ClientError

from support.accounts import create_account
from support.harness import Cluster
from support.memory import MB, Peak, start_measurable
from support.resources import web_server
from support.workflows import Workflows, chain, create_connection, distributed, task

BUDGET = 128 * MB
PASS = chain(Item={"Type": "Pass"})
LONG = "n" * 20_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    options = f'[gateway]\nmax_body_memory = "{BUDGET // MB}MiB"\n'
    with start_measurable(Cluster(tmp_path_factory.mktemp("shares"), options=options)) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def flows(cluster):
    return Workflows(cluster, read_timeout=180, max_pool_connections=48)


def peak(cluster):
    return Peak(cluster.nodes("gateway")[0]["pid"])


def compact(value):
    return json.dumps(value, separators=(",", ":"))


def post(cluster, url, **fields):
    request = {"ApiEndpoint": url, "Method": "POST", "InvocationConfig": {"ConnectionArn": create_connection(cluster)}}
    return task("http:invoke", {**request, **fields}, End=True)


@pytest.mark.parametrize("field", ["Headers", "QueryParameters", "RequestBody"])
def test_an_http_task_does_not_copy_a_long_name_for_each_value(cluster, flows, field):
    state = post(cluster, "http://127.0.0.1:1", **{f"{field}.$": "$"}, Transform={"RequestBodyEncoding": "URL_ENCODED"})
    memory, payload = peak(cluster), compact({LONG: [1] * 10_000})
    tested = flows.api.test_state(definition=compact(state), input=payload, roleArn=flows.role, inspectionLevel="TRACE")
    assert memory.growth() < 16 * MB
    assert tested["error"] == "States.DataLimitExceeded"


def computed(expression):
    return {"Type": "Pass", "Parameters": {"a.$": expression}}


def branch(number):
    return {"StartAt": f"{number}", "States": {f"{number}": {"Type": "Succeed"}}}


ZEROS = ",".join(["0"] * 500)
# By name: a state, its input, and the error. Without its limit, each takes at least 150 MB.
MULTIPLIERS = {
    "escapes": (computed(f"$[{ZEROS}]"), ["\x01" * 40_000], "States.DataLimitExceeded"),
    "split": (
        computed(f"States.StringSplit(States.Format('{'{}' * 20}'{', $' * 20}), ',')"),
        "a," * 80_000,
        "States.Runtime",
    ),
    "items": ({"Type": "Map", "ItemsPath": f"$[{ZEROS}]", "ItemProcessor": PASS}, ["\x01" * 40_000], "States.Runtime"),
    "branches": ({"Type": "Parallel", "Branches": [branch(n) for n in range(1_000)]}, "a" * 200_000, "States.Runtime"),
}


@pytest.mark.parametrize("case", MULTIPLIERS)
def test_a_state_is_limited_before_it_multiplies_its_input(cluster, flows, case):
    state, payload, error = MULTIPLIERS[case]
    machine, memory = flows.create(chain(A=state)), peak(cluster)
    assert flows.ended(flows.start(machine, payload))["error"] == error
    assert memory.growth() < 64 * MB


def test_a_definition_does_not_copy_a_long_name_for_each_expression(cluster, flows):
    state = {"Type": "Pass", "QueryLanguage": "JSONata", "Output": {LONG: ["{%1%}"] * 10_000}}
    memory = peak(cluster)
    assert flows.api.validate_state_machine_definition(definition=compact(chain(A=state)))["result"] == "OK"
    assert memory.growth() < 16 * MB


def test_a_map_reads_a_document_one_item_at_a_time(cluster, flows, name):
    s3 = cluster.client(service="s3")
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="k", Body=compact([0] * 2_000_000))
    reader = {
        "Resource": "arn:aws:states:::s3:getObject",
        "ReaderConfig": {"InputType": "JSON", "MaxItems": 3},
        "Parameters": {"Bucket": name, "Key": "k"},
    }
    memory = peak(cluster)
    assert flows.run(chain(A=distributed(PASS, ItemReader=reader))) == [0, 0, 0]
    assert memory.growth() < 32 * MB
    # A task reads no more of an object than its result may have.
    s3.put_object(Bucket=name, Key="k", Body=b"\x01" * 20 * MB)
    machine, memory = flows.create(chain(A=task("aws-sdk:s3:getObject", reader["Parameters"]))), peak(cluster)
    assert flows.ended(flows.start(machine))["error"] == "States.DataLimitExceeded"
    assert memory.growth() < 16 * MB


@pytest.mark.long
def test_express_executions_stay_within_their_share(cluster, flows, name):
    """Each execution holds 6 MB for three seconds. All 48 would take more than twice the budget."""
    blue = Workflows(create_account(cluster, name))
    hold = chain(Hold={"Type": "Wait", "Seconds": 3}, Drop={"Type": "Pass", "Result": 0})
    copies = {"Type": "Map", "ItemsPath": "$.items", "ItemSelector": {"a.$": "$.text"}, "ItemProcessor": hold}
    machine = flows.create(chain(A=copies), type="EXPRESS")
    payload, memory = compact({"items": [0] * 30, "text": "a" * 200_000}), peak(cluster)

    def outcome(_):
        try:
            found = flows.api.start_sync_execution(stateMachineArn=machine, input=payload)
            return found.get("error", found["status"])
        except ClientError as error:
            return error.response["Error"]["Code"]

    with concurrent.futures.ThreadPoolExecutor(48) as pool:
        outcomes = pool.map(outcome, range(48))
        assert blue.run(PASS, 1) == 1
        outcomes = set(outcomes)
    print(outcomes, memory.growth() / MB)
    assert memory.growth() < BUDGET + 32 * MB
    assert "SUCCEEDED" in outcomes and outcomes <= {"SUCCEEDED", "ThrottlingException", "States.Runtime"}
    assert outcome(0) == "SUCCEEDED"


def test_standard_executions_wait_for_memory(cluster, flows):
    """The parsed arguments of each call take some 15 MB, until the server responds after a second."""
    with web_server(lambda *_: threading.Event().wait(1)) as (url, requests):
        machine, memory = flows.create(chain(A=post(cluster, url, **{"RequestBody.$": "$"}))), peak(cluster)
        executions = [flows.start(machine, [{"n": 1}] * 10_000) for _ in range(16)]
        assert [flows.output(one)["StatusCode"] for one in executions] == [200] * 16
        assert requests.qsize() == 16 and memory.growth() < BUDGET


@pytest.mark.long
def test_the_loops_of_one_account_fail_no_task_of_another(tmp_path):
    """Blue's task runs for longer than the lease of its job, which is 15 seconds."""
    has_started, may_end = threading.Event(), threading.Event()

    def respond(*_):
        has_started.set()
        may_end.wait(60)

    with Cluster(tmp_path) as cluster, web_server(respond) as (url, _):
        red, blue = Workflows(create_account(cluster, "red")), Workflows(cluster)
        again = {
            "Type": "Choice",
            "Choices": [{"Variable": "$.a", "IsPresent": True, "Next": "Copy"}],
            "Default": "End",
        }
        lengths = {f"{n}.$": "States.ArrayLength($.a)" for n in range(7)}
        copy = {"Type": "Pass", "Parameters": {"a.$": "$.a", **lengths}}
        loop = red.create(chain(Copy=copy, Again=again, End={"Type": "Succeed"}), type="EXPRESS")
        payload = compact({"a": [{"n": 1}] * 20_000})

        def start_loop(_):
            red.api.start_execution(stateMachineArn=loop, input=payload)

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            execution = blue.start(blue.create(chain(A=post(cluster, url, RequestBody={}))))
            assert has_started.wait(60)
            threading.Timer(25, may_end.set).start()
            list(pool.map(start_loop, range(200)))
        while not may_end.wait(1):
            assert blue.run(PASS, 1) == 1
        assert blue.output(execution)["StatusCode"] == 200
