"""Deployment tools, unmodified, each with a starter project: deploy, change, remove. Their packages go to target/sdk/,
pinned in tests/sdk/tools/ and below."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import urllib.request

import pytest

from support.harness import HEARTH, until
from support.sdks import BUILD_SECONDS, OUT, PROGRAM_SECONDS, SOURCES, needed, run

CHALICE, SAM, ZAPPA = "chalice==1.34.0", "aws-sam-cli==1.170.0", "zappa==0.63.0"

CDK = """
const cdk = require("aws-cdk-lib");
const lambda = require("aws-cdk-lib/aws-lambda");
const apigateway = require("aws-cdk-lib/aws-apigateway");
const ec2 = require("aws-cdk-lib/aws-ec2");
const env = { account: process.env.CDK_DEFAULT_ACCOUNT, region: process.env.CDK_DEFAULT_REGION };
const stack = new cdk.Stack(new cdk.App(), process.env.STACK, { env });
const handler = new lambda.Function(stack, "Hello", {
  runtime: lambda.Runtime.PYTHON_3_11, handler: "app.handler", code: lambda.Code.fromAsset("code"),
  vpc: ec2.Vpc.fromLookup(stack, "Vpc", { isDefault: true }),
});
new apigateway.LambdaRestApi(stack, "Api", { handler });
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
new cdk.CfnOutput(stack, "Name", { value: bucket.bucketName });
new cdk.CfnOutput(stack, "Version", { value: parameter.getResponseField("Version") });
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


@pytest.fixture(scope="module")
def node_tools():
    """The folder of the tools' programs."""
    needed("node", "npm")
    out = OUT / "tools"
    out.mkdir(parents=True, exist_ok=True)
    lock = (SOURCES / "tools" / "package-lock.json").read_bytes()
    stamp = out / ".installed"
    if not stamp.exists() or stamp.read_bytes() != lock:
        for source in (SOURCES / "tools").iterdir():
            shutil.copy(source, out)
        run(["npm", "ci", "--no-audit", "--no-fund"], BUILD_SECONDS, cwd=out)
        stamp.write_bytes(lock)
    return out / "node_modules"


def venv(package):
    """The folder of the programs of a Python package with its own environment."""
    out = OUT / package.split("==")[0]
    stamp = out / ".installed"
    if not stamp.exists() or stamp.read_text() != package:
        shutil.rmtree(out, ignore_errors=True)
        run(["/usr/bin/python3", "-m", "venv", out], BUILD_SECONDS)
        run([out / "bin/pip", "install", "-q", "--disable-pip-version-check", package], BUILD_SECONDS)
        stamp.write_text(package)
    return out


class Project:
    """A starter project in a folder, and the environment that its tool runs in."""

    def __init__(self, folder, env, cluster, **more):
        self.folder, self.cluster = folder, cluster
        self.env = {**env, "HOME": str(folder), "CI": "1", **more}
        self.prefix = []

    def under_exec(self):
        """Runs the tools with HTTPS, which the bucket of `cdk bootstrap` demands."""
        self.prefix = [HEARTH, "exec", "--data-dir", self.cluster.data, "--"]
        return self

    def tell(self, *command, **options):
        return run(
            [str(word) for word in (*self.prefix, *command)], PROGRAM_SECONDS, cwd=self.folder, env=self.env, **options
        )

    @contextlib.contextmanager
    def watching(self, *command, ready):
        """Runs a tool that deploys each change. It has begun to watch when it prints `ready`."""
        log = self.folder.parent / f"{self.folder.name}-watch.log"
        with log.open("w") as out:
            tool = subprocess.Popen(
                [str(word) for word in (*self.prefix, *command)],
                cwd=self.folder,
                env=self.env,
                stdout=out,
                stderr=out,
                stdin=subprocess.DEVNULL,
                start_new_session=True,
            )
        try:
            until(lambda: tool.poll() is not None or ready in log.read_text(), f"{log} has {ready}", PROGRAM_SECONDS)
            assert tool.poll() is None, log.read_text()
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(tool.pid, signal.SIGKILL)
            tool.wait()

    def get(self, url):
        """Asks an API by its own name. AWS's names lead elsewhere, so the request goes to the cluster."""
        host, _, path = url.removeprefix("https://").partition("/")
        request = urllib.request.Request(f"{self.cluster.info['endpoint']}/{path}", headers={"Host": host})
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.read().decode()

    def answers(self, url, text):
        until(lambda: text in self.get(url), f"{url} answers {text}")


def left(cluster, name):
    return [
        one["FunctionName"] for one in cluster.client().list_functions()["Functions"] if name in one["FunctionName"]
    ]


def test_sam(env, cluster, name, tmp_path):
    home = venv(SAM)
    sam, project = home / "bin/sam", Project(tmp_path, env, cluster, SAM_CLI_TELEMETRY="0")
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
    assert url.removesuffix("/hello/") in project.tell(
        sam, "list", "endpoints", "--stack-name", name, "--output", "json"
    )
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


def test_sam_deletes_nested_stacks(env, cluster, name, tmp_path):
    sam, project = venv(SAM) / "bin/sam", Project(tmp_path, env, cluster, SAM_CLI_TELEMETRY="0")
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


def test_cdk(node_tools, env, cluster, name, tmp_path):
    (tmp_path / "code").mkdir()
    code = tmp_path / "code" / "app.py"
    code.write_text(HELLO)
    (tmp_path / "app.js").write_text(CDK)
    (tmp_path / "cdk.json").write_text(json.dumps({"app": "node app.js", "watch": {"include": ["code/**"]}}))
    (tmp_path / "node_modules").symlink_to(node_tools)
    project = Project(tmp_path, env, cluster, STACK=name, CDK_DISABLE_VERSION_CHECK="1").under_exec()
    cdk = node_tools / ".bin" / "cdk"
    project.tell(cdk, "bootstrap")

    def deployed():
        project.tell(cdk, "deploy", "--require-approval", "never", "--outputs-file", "out.json")
        return next(iter(json.loads((tmp_path / "out.json").read_text())[name].values()))

    url = deployed()
    project.answers(url, "hello")
    code.write_text(HELLO.replace("hello", "again"))
    assert deployed() == url
    project.answers(url, "again")
    with project.watching(cdk, "watch", ready="Total time"):
        code.write_text(HELLO.replace("hello", "watched"))
        project.answers(url, "watched")
    project.tell(cdk, "destroy", "--force")
    assert not left(cluster, name)


def test_custom_resources_of_cdk(node_tools, env, cluster, name, tmp_path):
    (tmp_path / "app.js").write_text(CDK_CUSTOM)
    (tmp_path / "cdk.json").write_text(json.dumps({"app": "node app.js"}))
    (tmp_path / "node_modules").symlink_to(node_tools)
    project = Project(tmp_path, env, cluster, STACK=name, CDK_DISABLE_VERSION_CHECK="1").under_exec()
    cdk = node_tools / ".bin" / "cdk"
    project.tell(cdk, "bootstrap")
    project.tell(cdk, "deploy", "--require-approval", "never", "--outputs-file", "out.json")
    outputs = json.loads((tmp_path / "out.json").read_text())[name]
    assert outputs["Version"] == "1"
    parameters, files = cluster.client(service="ssm"), cluster.client(service="s3")
    assert parameters.get_parameter(Name=f"/{name}")["Parameter"]["Value"] == "made"
    # The bucket can be deleted once a function of CDK has emptied it.
    files.put_object(Bucket=outputs["Name"], Key="a/b", Body=b"x")
    project.tell(cdk, "destroy", "--force")
    assert outputs["Name"] not in [bucket["Name"] for bucket in files.list_buckets()["Buckets"]]
    assert not parameters.get_parameters(Names=[f"/{name}"])["Parameters"]


def test_serverless_framework(node_tools, env, cluster, name, tmp_path):
    (tmp_path / "serverless.yml").write_text(SERVERLESS.format(name=name))
    code = tmp_path / "app.py"
    code.write_text(HELLO)
    project = Project(tmp_path, env, cluster, SLS_TELEMETRY_DISABLED="1")
    osls = node_tools / ".bin" / "osls"
    output = project.tell(osls, "deploy")
    url = next(word for word in output.split() if word.startswith("https://") and "execute-api" in word)
    project.answers(url, "hello")
    code.write_text(HELLO.replace("hello", "again"))
    project.tell(osls, "deploy")
    project.answers(url, "again")
    assert "again" in project.tell(osls, "invoke", "-f", "hello")
    until(lambda: "a greeting" in project.tell(osls, "logs", "-f", "hello"), "the function's lines")
    project.tell(osls, "remove")
    assert not left(cluster, name)


def test_chalice(env, cluster, tmp_path):
    chalice = venv(CHALICE) / "bin" / "chalice"
    Project(tmp_path, env, cluster).tell(chalice, "new-project", "greeter")
    project = Project(tmp_path / "greeter", env, cluster)
    project.tell(chalice, "deploy")
    url = project.tell(chalice, "url").strip()
    project.answers(url, "world")
    code = project.folder / "app.py"
    code.write_text(code.read_text().replace("'world'", "'again'"))
    project.tell(chalice, "deploy")
    project.answers(url, "again")
    project.tell(chalice, "delete")
    assert not left(cluster, "greeter")


def test_zappa(env, cluster, tmp_path):
    bin = venv(ZAPPA) / "bin"
    code = tmp_path / "app.py"
    code.write_text(WSGI)
    settings = {
        "app_function": "app.app",
        "aws_region": env["AWS_REGION"],
        "project_name": "greeter-z",
        "runtime": "python3.11",
        "s3_bucket": "zappa-greeter",
        "touch": False,
    }
    (tmp_path / "zappa_settings.json").write_text(json.dumps({"dev": settings}))
    project = Project(tmp_path, env, cluster, VIRTUAL_ENV=str(bin.parent), PATH=f"{bin}:{env['PATH']}")
    output = project.tell(bin / "zappa", "deploy", "dev")
    url = next(word for word in output.split() if "execute-api" in word)
    project.answers(url, "hello")
    code.write_text(WSGI.replace("hello", "again"))
    project.tell(bin / "zappa", "update", "dev")
    project.answers(url, "again")
    project.tell(bin / "zappa", "undeploy", "dev", "-y")
    assert not left(cluster, "greeter-z")
