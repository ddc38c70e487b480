"""A workflow that needs too much fails alone."""

import json

import pytest

from support.workflows import Workflows, chain, task

COSTLY_JSONATA = {
    "doubled text": "$reduce([1..64], function($s, $n) { $s & $s }, 'text')",
    "shared parts": "$reduce([1..64], function($o, $n) { {'a': $o, 'b': $o} }, 1)",
    "chain of closures": "($g := $reduce([1..2000000], function($a, $x) { function() { $a } }, 1); 1)",
    "flattened path": "($a := [1..100000]; $count($a.$a))",
    "slow built-in function": "$distinct([1..1000000])",
    "large built-in result": "$formatInteger(1e18, 'I')",
    "endless tail calls": "($f := function() { $f() }; $f())",
}


@pytest.fixture(scope="module")
def flows(cluster):
    return Workflows(cluster)


def jsonata(expression):
    return {**chain(Compute={"Type": "Pass", "Output": f"{{% {expression} %}}"}), "QueryLanguage": "JSONata"}


@pytest.mark.parametrize("name", COSTLY_JSONATA)
def test_a_costly_expression_fails_only_its_execution(flows, name):
    assert (
        flows.ended(flows.start(flows.create(jsonata(COSTLY_JSONATA[name]))))["error"] == "States.QueryEvaluationError"
    )
    assert flows.run(jsonata("$sum($states.input)"), [1, 2]) == 3


def test_an_endless_loop_fails_at_the_limit_of_its_history(flows):
    again = {"Type": "Choice", "Choices": [{"Variable": "$", "IsPresent": True, "Next": "Again"}], "Default": "Done"}
    execution = flows.start(flows.create(chain(Again=again, Done={"Type": "Succeed"})))
    assert flows.ended(execution)["error"] == "States.Runtime"
    assert (
        flows.api.get_execution_history(executionArn=execution, reverseOrder=True, maxResults=1)["events"][0]["id"]
        == 25_000
    )


def test_an_express_workflow_cannot_call_itself_without_end(flows):
    call = task(
        "aws-sdk:sfn:startSyncExecution", {"StateMachineArn.$": "$$.StateMachine.Id"}, ResultSelector={"last.$": "$"}
    )
    catch = [{"ErrorEquals": ["Sfn.ExecutionLimitExceededException"], "Next": "Limit"}]
    machine = flows.create(
        chain(Call={**call, "Catch": catch, "End": True}, Limit={"Type": "Pass", "Result": "limit"}), type="EXPRESS"
    )
    assert "limit" in flows.api.start_sync_execution(stateMachineArn=machine)["output"]


def test_the_items_of_a_mocked_map_have_a_limit(flows):
    state = {
        "Type": "Map",
        "ItemsPath": "$.l",
        "ItemSelector": {"s.$": "$.s"},
        "ItemProcessor": chain(A={"Type": "Pass"}),
        "End": True,
    }
    payload = json.dumps({"l": [1] * 30_000, "s": "a" * 150_000})
    assert (
        flows.api.test_state(definition=json.dumps(state), input=payload, mock={"result": "[]"})["error"]
        == "States.DataLimitExceeded"
    )
