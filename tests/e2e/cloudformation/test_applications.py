"""Real applications deploy as they are, their functions run, and their deletion leaves nothing. `tests/apps` has the
templates."""

import concurrent.futures
import json
import os
import re

import pytest

from support.harness import ROOT, RUNTIMES, Cluster, until, zipped

TEMPLATES = {path.stem: path.read_text() for path in sorted((ROOT / "tests/apps").glob("*.yaml"))}
BUCKET = "applications"
CAPABILITIES = ["CAPABILITY_IAM", "CAPABILITY_NAMED_IAM", "CAPABILITY_AUTO_EXPAND"]
# What each function does, whatever calls it.
PYTHON = "def {name}(event, context):\n    return {{'statusCode': 200, 'batchItemFailures': []}}\n"
NODE = "exports.{name} = async () => ({{ statusCode: 200, batchItemFailures: [] }});\n"


def installed(kind):
    """The newest installed runtime of a language."""
    found = [path.name for path in RUNTIMES.glob(f"{kind}*")]
    return max(found, key=lambda name: [int(part) for part in re.findall(r"\d+", name)], default=None)


PACKS = {kind: installed(kind) for kind in ("python", "nodejs")}


@pytest.fixture(scope="module")
def applications(tmp_path_factory):
    if not all(PACKS.values()):
        pytest.skip("the applications need a runtime of Python and one of Node.js")
    with Cluster(tmp_path_factory.mktemp("applications")) as cluster:
        s3 = cluster.client(service="s3", s3={"addressing_style": "path"})
        s3.create_bucket(Bucket=BUCKET)
        for key in {key for text in TEMPLATES.values() for key in re.findall(rf"s3://{BUCKET}/(\S+\.zip)", text)}:
            kind, handler = key.removesuffix(".zip").split("/")
            module, name = handler.split(".")
            file, code = (f"{module}.py", PYTHON) if kind == "python" else (f"{module}.js", NODE)
            s3.put_object(Bucket=BUCKET, Key=key, Body=zipped({file: code.format(name=name)}))
        yield cluster


def template(name):
    """The template with the runtimes that this machine has."""
    text = TEMPLATES[name]
    for kind, pack in PACKS.items():
        text = re.sub(rf"Runtime: {kind}[\d.]+x?", f"Runtime: {pack}", text)
    return text


def deploy(cluster, name):
    """Deploys an application, calls its functions and deletes it."""
    formation, functions = cluster.client(service="cloudformation"), cluster.client()
    stack = formation.create_stack(StackName=name, TemplateBody=template(name), Capabilities=CAPABILITIES)["StackId"]

    def status():
        return formation.describe_stacks(StackName=stack)["Stacks"][0]["StackStatus"]

    until(lambda: not status().endswith("_IN_PROGRESS"), f"{name} is made")
    reasons = [
        event["ResourceStatusReason"]
        for event in formation.describe_stack_events(StackName=stack)["StackEvents"]
        if event["ResourceStatus"] == "CREATE_FAILED"
    ]
    assert status() == "CREATE_COMPLETE", f"{name}: {reasons}"
    resources = formation.list_stack_resources(StackName=stack)["StackResourceSummaries"]
    # A mapping cannot be deleted while it is being created.
    for mapping in [
        one["PhysicalResourceId"] for one in resources if one["ResourceType"] == "AWS::Lambda::EventSourceMapping"
    ]:
        assert functions.get_event_source_mapping(UUID=mapping)["State"] in ("Enabled", "Disabled"), name
    for function in [one["PhysicalResourceId"] for one in resources if one["ResourceType"] == "AWS::Lambda::Function"]:
        is_durable = "DurableConfig" in functions.get_function_configuration(FunctionName=function)
        if not is_durable:
            response = functions.invoke(FunctionName=function, Payload=json.dumps({"body": "{}"}))
            assert "FunctionError" not in response, f"{name}: {response['Payload'].read()}"
    formation.delete_stack(StackName=stack)
    until(lambda: not status().endswith("_IN_PROGRESS"), f"{name} is deleted")
    assert status() == "DELETE_COMPLETE", name


@pytest.mark.long
def test_applications_deploy_as_they_are(applications):
    with concurrent.futures.ThreadPoolExecutor(int(os.environ.get("HEARTH_APPS_AT_ONCE", 2))) as pool:
        running = [pool.submit(deploy, applications, name) for name in TEMPLATES]
        failed = [str(one.exception()) for one in running if one.exception()]
    assert not failed, "\n".join(failed)
    left = [function["FunctionName"] for function in applications.client().list_functions()["Functions"]]
    assert left == []
