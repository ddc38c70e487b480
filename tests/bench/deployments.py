"""The time of deployments: deployments.py [CONTROLLERS WORKERS GATEWAYS]"""

import json
import pathlib
import statistics
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

from support.harness import ROLE, create, invoke, running, until, zipped

CODE = "def handler(event, context):\n    return {}\n"
# `sam deploy` sends such a template after it has uploaded the code.
SERVERLESS = {
    "Transform": "AWS::Serverless-2016-10-31",
    "Resources": {
        "Table": {"Type": "AWS::Serverless::SimpleTable"},
        "Function": {
            "Type": "AWS::Serverless::Function",
            "Properties": {
                "Runtime": "python3.11",
                "Handler": "app.handler",
                "CodeUri": "s3://deployments/app.zip",
                "Policies": [{"DynamoDBCrudPolicy": {"TableName": {"Ref": "Table"}}}],
                "Events": {"Get": {"Type": "HttpApi", "Properties": {"Path": "/", "Method": "get"}}},
            },
        },
    },
}
FUNCTION = {
    "Type": "AWS::Lambda::Function",
    "Properties": {
        "Runtime": "python3.11",
        "Handler": "index.handler",
        "Role": ROLE,
        "Code": {"ZipFile": CODE.format(1)},
    },
}
HUNDRED = {"Resources": {f"F{number}": FUNCTION for number in range(100)}}


def deploy(stacks, template):
    """The seconds from the change set until the stack is complete. The stack is deleted then."""
    change = {"StackName": "measured", "ChangeSetName": "first"}

    def status(stack):
        return stacks.describe_stacks(StackName=stack)["Stacks"][0]["StackStatus"]

    begun = time.monotonic()
    stack = stacks.create_change_set(
        **change,
        ChangeSetType="CREATE",
        TemplateBody=json.dumps(template),
        Capabilities=["CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND"],
    )["StackId"]
    until(
        lambda: stacks.describe_change_set(**change)["Status"] == "CREATE_COMPLETE",
        "the change set is complete",
        every=0.05,
    )
    stacks.execute_change_set(**change)
    until(lambda: not status(stack).endswith("_IN_PROGRESS"), "the stack is made", 300, every=0.05)
    took = time.monotonic() - begun
    assert status(stack) == "CREATE_COMPLETE", stacks.describe_stack_events(StackName=stack)["StackEvents"]
    stacks.delete_stack(StackName=stack)
    until(lambda: status(stack) == "DELETE_COMPLETE", "the stack is deleted", 300, every=0.2)
    return took


def update(client, number):
    """The seconds until new code responds."""
    begun = time.monotonic()
    client.update_function_code(FunctionName="changed", ZipFile=zipped({"app.py": CODE.format(number)}))
    until(lambda: invoke(client, "changed")[1] == number, "the new code answers")
    return time.monotonic() - begun


def show(what, wanted, times):
    print(f"{what:<32} {times[0]:7.2f} {statistics.median(times[1:]):9.2f} {wanted:9}", flush=True)


if __name__ == "__main__":
    with running(*map(int, sys.argv[1:])) as cluster:
        client, s3, stacks = (cluster.client(service=name, retries=3) for name in ("lambda", "s3", "cloudformation"))
        s3.create_bucket(Bucket="deployments")
        s3.put_object(Bucket="deployments", Key="app.zip", Body=zipped({"app.py": CODE.format(1)}))
        create(client, "changed", {"app.py": CODE.format(0)})
        print("deployment                       first s  median s  wanted s")
        show("a function, an API and a table", 5, [deploy(stacks, SERVERLESS) for _ in range(6)])
        show("100 functions", 20, [deploy(stacks, HUNDRED) for _ in range(4)])
        show("new code of a function", 1, [update(client, number) for number in range(1, 12)])
