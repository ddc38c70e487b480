"""Custom resources whose handlers insist on HTTPS, as those of CDK and of `crhelper` do."""

import json
import uuid

import pytest

from support.harness import RUNTIMES
from support.stacks import ended

# As the handlers of CDK: neither the scheme nor the port of the address counts.
NODE = """
const https = require("https");
exports.handler = async (event) => {
  const { hostname, pathname, search } = new URL(event.ResponseURL);
  const { StackId, RequestId, LogicalResourceId } = event;
  const body = JSON.stringify({ StackId, RequestId, LogicalResourceId, Status: "SUCCESS", PhysicalResourceId: "one", Data: { Said: "node" } });
  const headers = { "content-type": "", "content-length": Buffer.byteLength(body, "utf8") };
  await new Promise((done, failed) => {
    const request = https.request({ hostname, path: pathname + search, method: "PUT", headers }, (answer) => { answer.resume(); done(); });
    request.on("error", failed);
    request.end(body);
  });
};
"""
PYTHON = """
import json, urllib.request
from http.client import HTTPSConnection
from urllib.parse import urlsplit

def body(event, said):
    names = ("StackId", "RequestId", "LogicalResourceId")
    return json.dumps({**{name: event[name] for name in names}, "Status": "SUCCESS", "PhysicalResourceId": "one", "Data": {"Said": said}})

def plain(event, context):
    request = urllib.request.Request(event["ResponseURL"], data=body(event, "urllib").encode(), method="PUT", headers={"Content-Type": ""})
    urllib.request.urlopen(request).read()

# As `crhelper`: the port counts, and the scheme does not.
def helper(event, context):
    url = urlsplit(event["ResponseURL"])
    connection = HTTPSConnection(url.netloc)
    connection.request("PUT", url.path, body=body(event, "http.client"), headers={"content-type": ""})
    assert connection.getresponse().status == 200
"""
# Python checks certificates more strictly since 3.13. The release gate installs that version.
PYTHON_RUNTIME = "python3.13" if (RUNTIMES / "python3.13").exists() else "python3.11"
HANDLERS = {
    "Node": ("nodejs22.x", "index.handler", NODE),
    "Plain": (PYTHON_RUNTIME, "index.plain", PYTHON),
    "Helper": (PYTHON_RUNTIME, "index.helper", PYTHON),
}


def template():
    trust = {
        "Version": "2012-10-17",
        "Statement": [
            {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"Service": "lambda.amazonaws.com"}}
        ],
    }
    resources = {"Role": {"Type": "AWS::IAM::Role", "Properties": {"AssumeRolePolicyDocument": trust}}}
    for name, (runtime, handler, code) in HANDLERS.items():
        resources[f"{name}Function"] = {
            "Type": "AWS::Lambda::Function",
            "Properties": {
                "Runtime": runtime,
                "Handler": handler,
                "Role": {"Fn::GetAtt": ["Role", "Arn"]},
                "Timeout": 20,
                "MemorySize": 256,
                "Code": {"ZipFile": code},
            },
        }
        token = {"Fn::GetAtt": [f"{name}Function", "Arn"]}
        resources[name] = {"Type": "Custom::Said", "Properties": {"ServiceToken": token, "ServiceTimeout": "60"}}
    outputs = {name: {"Value": {"Fn::GetAtt": [name, "Said"]}} for name in HANDLERS}
    return json.dumps({"Resources": resources, "Outputs": outputs})


def test_handlers_that_insist_on_https_respond(cluster):
    for runtime, _, _ in HANDLERS.values():
        if not (RUNTIMES / runtime).exists():
            pytest.skip(f"the runtime {runtime} is not installed")
    stacks, name = cluster.client(service="cloudformation"), f"custom-{uuid.uuid4().hex[:8]}"
    stacks.create_stack(StackName=name, TemplateBody=template(), Capabilities=["CAPABILITY_IAM"])
    stack = ended(stacks, name, "CREATE_COMPLETE")
    said = {output["OutputKey"]: output["OutputValue"] for output in stack["Outputs"]}
    assert said == {"Node": "node", "Plain": "urllib", "Helper": "http.client"}
    stacks.delete_stack(StackName=name)
    ended(stacks, stack["StackId"], "DELETE_COMPLETE")
