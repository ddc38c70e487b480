"""SAM CLI and CDK, unmodified. `make test SUITE=sdks` has the longer tests of each."""

import json
import urllib.request

import pytest

from support.harness import until
from support.tools import SAM, Project, left, node_modules, venv

pytestmark = pytest.mark.long

SERVERLESS = """
Transform: AWS::Serverless-2016-10-31
Resources:
  Table: {Type: AWS::Serverless::SimpleTable}
  Counter:
    Type: AWS::Serverless::Function
    Properties:
      Runtime: python3.11
      CodeUri: code/
      Handler: app.handler
      Environment: {Variables: {TABLE: !Ref Table}}
      Policies: [{DynamoDBCrudPolicy: {TableName: !Ref Table}}]
      Events:
        Count: {Type: HttpApi, Properties: {Path: /count, Method: post}}
Outputs:
  Url: {Value: !Sub "${ServerlessHttpApi.ApiEndpoint}/count"}
"""
COUNTER = """
import os
import boto3

table = boto3.resource("dynamodb").Table(os.environ["TABLE"])

def handler(event, context):
    print("counting")
    new = table.update_item(Key={"id": "n"}, UpdateExpression="ADD n :one", ExpressionAttributeValues={":one": 1}, ReturnValues="ALL_NEW")
    return {"count": int(new["Attributes"]["n"])}
"""
# Both constructs bring functions of CDK, which respond over HTTPS alone.
CDK_CUSTOM = """
const cdk = require("aws-cdk-lib");
const s3 = require("aws-cdk-lib/aws-s3");
const custom = require("aws-cdk-lib/custom-resources");
const stack = new cdk.Stack(new cdk.App(), process.env.STACK);
const bucket = new s3.Bucket(stack, "Bucket", { autoDeleteObjects: true, removalPolicy: cdk.RemovalPolicy.DESTROY });
const call = (action, parameters) => ({
  service: "SSM", action, parameters: { Name: `/${process.env.STACK}`, ...parameters },
  physicalResourceId: custom.PhysicalResourceId.of("parameter"),
});
const parameter = new custom.AwsCustomResource(stack, "Parameter", {
  onCreate: call("putParameter", { Value: "made", Type: "String" }),
  onDelete: call("deleteParameter"),
  policy: custom.AwsCustomResourcePolicy.fromSdkCalls({ resources: custom.AwsCustomResourcePolicy.ANY_RESOURCE }),
  installLatestAwsSdk: false,
});
// CDK chooses the newest Node.js, which the tests do not install.
for (const one of stack.node.findAll()) {
  if (one.cfnResourceType === "AWS::Lambda::Function") one.addPropertyOverride("Runtime", "nodejs22.x");
}
new cdk.CfnOutput(stack, "Name", { value: bucket.bucketName });
new cdk.CfnOutput(stack, "Version", { value: parameter.getResponseField("Version") });
"""


@pytest.mark.promise("SAM works unchanged")
def test_sam_deploys_an_application(cluster, name, tmp_path):
    (tmp_path / "template.yaml").write_text(SERVERLESS)
    (tmp_path / "code").mkdir()
    (tmp_path / "code" / "app.py").write_text(COUNTER)
    sam, project = venv(SAM) / "bin/sam", Project(tmp_path, cluster, SAM_CLI_POLL_DELAY="0.5").under_exec()
    project.tell(sam, "deploy", "--stack-name", name, "--resolve-s3", "--capabilities", "CAPABILITY_IAM")
    stack = cluster.client(service="cloudformation").describe_stacks(StackName=name)["Stacks"][0]
    host, _, path = stack["Outputs"][0]["OutputValue"].split("://")[1].partition("/")
    request = urllib.request.Request(f"{cluster.info['endpoint']}/{path}", method="POST", headers={"Host": host})
    assert until(lambda: json.load(urllib.request.urlopen(request, timeout=60)), "the API responds") == {"count": 1}
    project.tell(sam, "delete", "--stack-name", name, "--no-prompts")
    assert not left(cluster, name)


@pytest.mark.promise("CDK works unchanged")
def test_custom_resources_of_cdk(cluster, name, tmp_path):
    (tmp_path / "app.js").write_text(CDK_CUSTOM)
    (tmp_path / "node_modules").symlink_to(node_modules("cdk"))
    project = Project(tmp_path, cluster, STACK=name, CDK_VALIDATION="false").under_exec()
    cdk = node_modules("cdk") / ".bin" / "cdk"
    # Only the deployment runs the application, which takes seconds to load.
    project.tell(cdk, "bootstrap", f"aws://000000000000/{cluster.info['region']}")
    project.tell(cdk, "deploy", "--app", "node app.js", "--require-approval", "never", "--outputs-file", "out.json")
    outputs = json.loads((tmp_path / "out.json").read_text())[name]
    assert outputs["Version"] == "1"
    parameters, files = cluster.client(service="ssm"), cluster.client(service="s3")
    assert parameters.get_parameter(Name=f"/{name}")["Parameter"]["Value"] == "made"
    # The bucket can be deleted once a function of CDK has emptied it.
    files.put_object(Bucket=outputs["Name"], Key="a/b", Body=b"x")
    project.tell(cdk, "destroy", "--app", "cdk.out", "--force")
    assert outputs["Name"] not in [bucket["Name"] for bucket in files.list_buckets()["Buckets"]]
    assert not parameters.get_parameters(Names=[f"/{name}"])["Parameters"]
