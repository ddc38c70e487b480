"""Workflows in the console: the live graph, the attempts of a state, and the actions."""

import json

import pytest
from playwright.sync_api import expect

from support.console_scene import create_workflow, execution_path
from support.harness import zipped
from support.principals import allow, create_role

pytestmark = pytest.mark.slow


def state(console, name):
    return console.panel("Graph").get_by_title(name, exact=True)


def shows_states(console, statuses):
    for name, status in statuses.items():
        expect(state(console, name)).to_contain_text(status)


def start(console, value):
    console.button("Start execution").click()
    console.write("Input JSON", json.dumps(value))
    console.button("Start", console.dialog).click()


def create_machine(cluster, name, states, **members):
    definition = json.dumps({"StartAt": next(iter(states)), "States": states})
    role = create_role(cluster, "states", allow("states:*"))
    workflows = cluster.client(service="stepfunctions")
    return workflows.create_state_machine(name=name, definition=definition, roleArn=role, **members)["stateMachineArn"]


def test_find_why_an_execution_failed_fix_it_and_redrive_it(console, cluster, client, name):
    create_workflow(cluster, name)
    console.page.get_by_role("combobox", name="Quick find").fill(name)
    console.page.get_by_role("option").filter(has_text="Workflow").click()
    start(console, {"photos": ["beach", "dog", "cake"]})
    shows_states(console, {"Ship": "Failed", "Scale": "3×", "Gift wrap": "Caught", "Dry": "2×", "Done": "Not reached"})

    state(console, "Scale").click()
    console.choose("Visit", "Visit 2 · index 1 · Succeeded")
    expect(console.page.get_by_role("group", name="Input of the state")).to_have_text('"dog"')

    state(console, "Ship").click()
    expect(console.panel("Ship").get_by_role("listitem")).to_contain_text(["ConnectionError"] * 3)

    client.update_function_code(FunctionName=name, ZipFile=zipped({"app.py": "def handler(event, context): return 1"}))
    client.get_waiter("function_updated_v2").wait(FunctionName=name, WaiterConfig={"Delay": 1})
    console.button("Redrive").click()
    console.confirm("Redrive")
    shows_states(console, {"Ship": "Succeeded", "Done": "Succeeded"})
    console.link(name).click()
    expect(console.rows("Executions")).to_contain_text("Succeeded")
    console.choose("Status", "Failed")
    console.shows("No executions have this status")


def test_an_attempt_links_to_its_invocation(console, cluster, name):
    workflows, machine = cluster.client(service="stepfunctions"), create_workflow(cluster, name)
    console.go(execution_path(workflows.start_execution(stateMachineArn=machine, input='{"photos": []}')))
    state(console, "Gift wrap").click()
    console.panel("Gift wrap").get_by_role("link", name="Invocation").click()
    console.shows("Where the time went", "No gift paper is left")
    expect(console.panel("Details").locator("a[href^='/ui/workflows/executions/']")).to_be_visible()


def test_follow_a_map_run_to_a_nested_execution_and_stop_it(console, cluster, name):
    inner = create_machine(cluster, f"{name}-inner", {"Sleep": {"Type": "Wait", "Seconds": 600, "End": True}})
    call = {"Type": "Task", "Resource": "arn:aws:states:::states:startExecution", "End": True}
    processor = {
        "ProcessorConfig": {"Mode": "DISTRIBUTED", "ExecutionType": "STANDARD"},
        "StartAt": "Call",
        "States": {"Call": call | {"Parameters": {"StateMachineArn": inner}}},
    }
    outer = create_machine(cluster, name, {"Each": {"Type": "Map", "ItemProcessor": processor, "End": True}})
    execution = cluster.client(service="stepfunctions").start_execution(stateMachineArn=outer, input="[1, 2]")
    console.go(execution_path(execution))
    shows_states(console, {"Each": "Succeeded"})
    state(console, "Each").click()
    expect(console.rows("Child executions")).to_have_count(2)
    console.rows("Child executions").first.get_by_role("link").click()
    shows_states(console, {"Call": "Succeeded"})
    state(console, "Call").click()
    console.panel("Call").get_by_role("link", name="Execution").click()
    shows_states(console, {"Sleep": "Running"})
    console.button("Stop").click()
    console.confirm("Stop")
    shows_states(console, {"Sleep": "Aborted"})


def test_an_express_workflow_shows_its_result(console, cluster, name):
    create_machine(cluster, name, {"Pick": {"Type": "Pass", "InputPath": "$.n", "End": True}}, type="EXPRESS")
    console.go(f"/ui/workflows/{name}")
    start(console, {"n": 42})
    expect(console.dialog.get_by_role("group", name="Output")).to_have_text("42")
