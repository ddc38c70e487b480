"""Deployment tools, unmodified, each with a starter project: deploy, change, remove. Their packages go to target/sdk/,
pinned in tests/sdk/ and in Python files."""

import json
import os
import re

from support.harness import create, invoke, until
from support.sdks import PACKAGES
from support.tools import SAM, Project, left, node_modules, venv

CHALICE, ZAPPA = "chalice==1.34.0", "zappa==0.63.1"

CDK = """
const cdk = require("aws-cdk-lib");
const lambda = require("aws-cdk-lib/aws-lambda");
const apigateway = require("aws-cdk-lib/aws-apigateway");
const ec2 = require("aws-cdk-lib/aws-ec2");
const sqs = require("aws-cdk-lib/aws-sqs");
const env = { account: process.env.CDK_DEFAULT_ACCOUNT, region: process.env.CDK_DEFAULT_REGION };
// These are the flags of `cdk init`.
const app = new cdk.App({ context: require("aws-cdk-lib/recommended-feature-flags.json") });
const queue = new sqs.Queue(new cdk.Stack(app, `${process.env.STACK}-data`, { env }), "Queue");
const stack = new cdk.Stack(app, process.env.STACK, { env });
const handler = new lambda.Function(stack, "Hello", {
  runtime: lambda.Runtime.PYTHON_3_11, handler: "app.handler", code: lambda.Code.fromAsset("code"),
  vpc: ec2.Vpc.fromLookup(stack, "Vpc", { isDefault: true }), environment: { QUEUE: queue.queueUrl },
});
queue.grantSendMessages(handler);
new apigateway.LambdaRestApi(stack, "Api", { handler });
"""
SERVERLESS = """
service: {name}
provider: {{name: aws, runtime: python3.11}}
functions:
  hello:
    handler: app.handler
    events: [{{httpApi: GET /hello}}]
"""
HELLO = """
def handler(event, context):
    print("a greeting")
    return {"statusCode": 200, "body": "hello"}
"""
WSGI = """
def app(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [b"hello"]
"""


def test_sam(cluster, name, tmp_path):
    home = venv(SAM)
    sam, project = home / "bin/sam", Project(tmp_path, cluster).under_exec()
    # Without a location, the tool would fetch the same starter project from the internet.
    starter = next(home.glob("lib/*/site-packages/samcli/lib/init/templates/cookiecutter-aws-sam-hello-python"))
    choices = {"project_name": name, "runtime": "python3.11", "architectures": {"value": ["x86_64"]}}
    project.tell(sam, "init", "--location", starter, "--no-input", "--extra-context", json.dumps(choices))
    project.folder = tmp_path / name
    (project.folder / "hello_world/requirements.txt").write_text("")
    code = project.folder / "hello_world/app.py"
    project.tell(sam, "build")
    # The name and the region; no confirmation, roles, rollback, an API without a login; the file of settings.
    project.tell(sam, "deploy", "--guided", input=f"{name}\n\nn\ny\nn\ny\ny\n\n\n")
    outputs = json.loads(project.tell(sam, "list", "stack-outputs", "--stack-name", name, "--output", "json"))
    url = next(one["OutputValue"] for one in outputs if one["OutputKey"] == "HelloWorldApi")
    project.answers(url, "hello world")
    # The tool builds these URLs itself, with AWS's host name.
    endpoints = project.tell(sam, "list", "endpoints", "--stack-name", name, "--output", "json")
    assert re.search(r"//\w+\.execute-api\.", url)[0] in endpoints
    until(lambda: "REPORT RequestId" in project.tell(sam, "logs", "--stack-name", name), "the function's lines")
    code.write_text(code.read_text().replace("hello world", "again"))
    project.tell(sam, "build")
    project.tell(sam, "deploy")
    project.answers(url, "again")
    (project.folder / "accept").write_text("y\n")
    with project.watching(
        "sh", "-c", f"{sam} sync --watch --no-dependency-layer --stack-name {name} <accept", ready="Finished syncing"
    ):
        code.write_text(code.read_text().replace("again", "watched"))
        project.answers(url, "watched")
    project.tell(sam, "delete", "--stack-name", name, "--no-prompts")
    assert not left(cluster, name)


def test_sam_deletes_nested_stacks(cluster, name, tmp_path):
    sam, project = venv(SAM) / "bin/sam", Project(tmp_path, cluster).under_exec()
    (tmp_path / "child.yaml").write_text(
        f"Resources: {{Queue: {{Type: AWS::SQS::Queue, Properties: {{QueueName: {name}}}}}}}"
    )
    (tmp_path / "template.yaml").write_text(
        "Transform: AWS::Serverless-2016-10-31\nResources: {Child: {Type: AWS::Serverless::Application, Properties: {Location: child.yaml}}}"
    )
    queues = lambda: cluster.client(service="sqs").list_queues(QueueNamePrefix=name).get("QueueUrls")
    project.tell(
        sam,
        "deploy",
        "--stack-name",
        name,
        "--resolve-s3",
        "--capabilities",
        "CAPABILITY_IAM",
        "CAPABILITY_AUTO_EXPAND",
    )
    assert queues()
    project.tell(sam, "delete", "--stack-name", name, "--no-prompts")
    assert not queues()


def test_sam_shows_logs(cluster, name, tmp_path):
    client = cluster.client()
    create(client, name, PACKAGES["app"])
    invoke(client, name, {})
    sam, project = venv(SAM) / "bin/sam", Project(tmp_path, cluster)

    def shown(*words):
        return project.tell(sam, "logs", "--cw-log-group", f"/aws/lambda/{name}", *words)

    # What is still on its way to a worker's disk may miss in the first response.
    until(lambda: re.search("START RequestId.*handling.*REPORT RequestId", shown(), re.DOTALL), "the function's lines")
    output = shown("--filter", "handling")
    assert "handling" in output and "RequestId" not in output


def test_cdk(cluster, name, tmp_path):
    (tmp_path / "code").mkdir()
    code = tmp_path / "code" / "app.py"
    code.write_text(HELLO)
    (tmp_path / "app.js").write_text(CDK)
    (tmp_path / "cdk.json").write_text(json.dumps({"app": "node app.js", "watch": {"include": ["code/**"]}}))
    (tmp_path / "node_modules").symlink_to(node_modules("cdk"))
    project = Project(tmp_path, cluster, STACK=name).under_exec()
    cdk = node_modules("cdk") / ".bin" / "cdk"
    project.tell(cdk, "bootstrap")

    def deployed():
        project.tell(cdk, "deploy", "--all", "--require-approval", "never", "--outputs-file", "out.json")
        return next(iter(json.loads((tmp_path / "out.json").read_text())[name].values()))

    url = deployed()
    project.answers(url, "hello")
    code.write_text(HELLO.replace("hello", "again"))
    assert deployed() == url
    project.answers(url, "again")
    with project.watching(cdk, "watch", name, "--exclusively", ready="Total time"):
        code.write_text(HELLO.replace("hello", "watched"))
        project.answers(url, "watched")
    # The killed `cdk watch` has left its lock in cdk.out.
    project.tell(cdk, "destroy", "--all", "--force", "--output", "destroy.out")
    assert not left(cluster, name)


def test_serverless_framework(cluster, name, tmp_path):
    (tmp_path / "serverless.yml").write_text(SERVERLESS.format(name=name))
    code = tmp_path / "app.py"
    code.write_text(HELLO)
    project = Project(tmp_path, cluster, SLS_TELEMETRY_DISABLED="1").under_exec()
    osls = node_modules("osls") / ".bin" / "osls"
    output = project.tell(osls, "deploy")
    url = next(word for word in output.split() if word.startswith("http") and "execute-api" in word)
    project.answers(url, "hello")
    code.write_text(HELLO.replace("hello", "again"))
    project.tell(osls, "deploy")
    project.answers(url, "again")
    assert "again" in project.tell(osls, "invoke", "-f", "hello")
    until(lambda: "a greeting" in project.tell(osls, "logs", "-f", "hello"), "the function's lines")
    project.tell(osls, "remove")
    assert not left(cluster, name)


def test_chalice(cluster, tmp_path):
    chalice = venv(CHALICE) / "bin" / "chalice"
    Project(tmp_path, cluster).tell(chalice, "new-project", "greeter")
    project = Project(tmp_path / "greeter", cluster)
    project.tell(chalice, "deploy")
    url = project.tell(chalice, "url").strip()
    project.answers(url, "world")
    code = project.folder / "app.py"
    code.write_text(code.read_text().replace("'world'", "'again'"))
    project.tell(chalice, "deploy")
    project.answers(url, "again")
    project.tell(chalice, "delete")
    assert not left(cluster, "greeter")


def test_zappa(cluster, tmp_path):
    bin = venv(ZAPPA) / "bin"
    code = tmp_path / "app.py"
    code.write_text(WSGI)
    settings = {
        "app_function": "app.app",
        "aws_region": cluster.info["region"],
        "project_name": "greeter-z",
        "runtime": "python3.11",
        "s3_bucket": "zappa-greeter",
        "touch": False,
    }
    (tmp_path / "zappa_settings.json").write_text(json.dumps({"dev": settings}))
    project = Project(tmp_path, cluster, VIRTUAL_ENV=str(bin.parent), PATH=f"{bin}:{os.environ['PATH']}")
    output = project.tell(bin / "zappa", "deploy", "dev")
    url = next(word for word in output.split() if "execute-api" in word)
    project.answers(url, "hello")
    code.write_text(WSGI.replace("hello", "again"))
    project.tell(bin / "zappa", "update", "dev")
    project.answers(url, "again")
    project.tell(bin / "zappa", "undeploy", "dev", "-y")
    assert not left(cluster, "greeter-z")
