"""Terraform with its provider for AWS, both unmodified, creates examples/terraform/ on a cluster. A plan after it
without a change is the check that documents are as AWS's."""

import json
import os
import shutil
import subprocess
import urllib.request

import pytest

from support.harness import ROOT, Cluster, invoke, log_messages, until, zipped
from support.stand_in import StandIn

EXAMPLE = ROOT / "examples" / "terraform"
MEMBERS = ROOT / "tests" / "sdk" / "terraform" / "members.tf"
APIS = ROOT / "tests" / "sdk" / "terraform" / "apis.tf"
WATCHED = ROOT / "tests" / "sdk" / "terraform" / "watched.tf"
STORAGE = ROOT / "tests" / "sdk" / "terraform" / "storage.tf"
# A folder as `terraform providers mirror` creates it. Without one, `terraform init` downloads the provider.
MIRROR = os.environ.get("HEARTH_TERRAFORM_MIRROR")
PLUGIN_CACHE = ROOT / "target" / "sdk" / "terraform-plugins"
SECONDS = 600


@pytest.fixture(scope="module")
def services(tmp_path_factory):
    assert shutil.which("terraform"), "terraform is not on PATH: `make test SUITE=sdks` installs it"
    stand_in = StandIn(tmp_path_factory.mktemp("services"))
    yield stand_in
    stand_in.stop()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, services):
    with Cluster(tmp_path_factory.mktemp("terraform"), options=services.options()) as cluster:
        yield cluster


class Terraform:
    """A copy of the example, and the command in it."""

    def __init__(self, cluster, services, directory):
        self.directory = directory / "module"
        shutil.copytree(EXAMPLE, self.directory, ignore=shutil.ignore_patterns(".terraform*", "*.tfstate*", "*.zip"))
        settings = directory / "settings.tfrc"
        if MIRROR:
            settings.write_text(f'provider_installation {{\n  filesystem_mirror {{\n    path = "{MIRROR}"\n  }}\n}}\n')
        else:
            PLUGIN_CACHE.mkdir(parents=True, exist_ok=True)
            # Each test starts without a lock file, and Terraform would then ignore its cache.
            settings.write_text(
                f'plugin_cache_dir = "{PLUGIN_CACHE}"\nplugin_cache_may_break_dependency_lock_file = true\n'
            )
        variables = {"endpoint": cluster.info["endpoint"], "queues": services.url}
        kept = {
            name: value
            for name, value in cluster.env().items()
            if not name.startswith(("TF_", "AWS_ENDPOINT", "AWS_PROFILE"))
        }
        self.env = {
            **kept,
            **{f"TF_VAR_{name}": value for name, value in variables.items()},
            "TF_CLI_CONFIG_FILE": str(settings),
            "TF_IN_AUTOMATION": "1",
            "CHECKPOINT_DISABLE": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        }
        self.pack((EXAMPLE / "function" / "app.py").read_text())
        (self.directory / "layer.zip").write_bytes(
            zipped({"python/words.py": (EXAMPLE / "layer/python/words.py").read_text()})
        )

    def pack(self, code):
        (self.directory / "function.zip").write_bytes(zipped({"app.py": code}))

    def __call__(self, *words, expected=0):
        done = subprocess.run(
            ["terraform", *words], cwd=self.directory, env=self.env, capture_output=True, text=True, timeout=SECONDS
        )
        if done.returncode != expected:
            pytest.fail(
                f"terraform {' '.join(words)} ended with {done.returncode}:\n{done.stdout}{done.stderr}", pytrace=False
            )
        return done.stdout

    def apply(self):
        return self("apply", "-auto-approve", "-input=false", "-no-color")

    def is_settled(self):
        """A plan that has something to do ends with 2."""
        self("plan", "-detailed-exitcode", "-input=false", "-no-color")


@pytest.fixture
def terraform(cluster, services, tmp_path):
    terraform = Terraform(cluster, services, tmp_path)
    terraform("init", "-input=false", "-no-color")
    return terraform


def opened(url):
    with urllib.request.urlopen(url, timeout=60) as response:
        return json.loads(response.read())


def messages(cluster, group, pattern):
    return log_messages(cluster.client(service="logs"), group, filterPattern=pattern)


def left(cluster, name):
    """What an account still has that is named so."""
    client, iam, logs = (cluster.client(service=service) for service in ("lambda", "iam", "logs"))
    documents = [
        *client.list_functions()["Functions"],
        *client.list_layers()["Layers"],
        *iam.list_roles()["Roles"],
        *client.list_event_source_mappings()["EventSourceMappings"],
        *logs.describe_log_groups()["logGroups"],
    ]
    return [document for document in documents if name in str(document)]


def test_members_can_be_set_and_removed(terraform):
    provider = (EXAMPLE / "main.tf").read_text().split('resource "')[0]
    (terraform.directory / "main.tf").write_text(provider + MEMBERS.read_text())
    (terraform.directory / "queue.tf").unlink()
    for has_all in "true", "false":
        terraform.env["TF_VAR_all"] = has_all
        terraform.apply()
        terraform.is_settled()


def test_the_example_is_created_changed_taken_over_and_destroyed(cluster, services, terraform):
    client = cluster.client()
    terraform.apply()
    terraform.is_settled()
    url = terraform("output", "-raw", "url")
    first = {"said": "Hello from a layer", "version": "1"}
    assert invoke(client, "hello", {}, Qualifier="live")[1] == first
    assert opened(url) == first
    sqs = services.client("sqs")
    sqs.send_message(QueueUrl=sqs.get_queue_url(QueueName="hello-orders")["QueueUrl"], MessageBody="tea")
    until(lambda: messages(cluster, "/aws/lambda/hello", "ORDER") == ["ORDER tea\n"], "the order is read")

    # Code and environment at once: one version more, to which the alias goes.
    terraform.pack((EXAMPLE / "function" / "app.py").read_text().replace('"said"', '"sung"'))
    terraform.env["TF_VAR_greeting"] = "Welcome"
    terraform.apply()
    terraform.is_settled()
    second = {"sung": "Welcome from a layer", "version": "2"}
    assert invoke(client, "hello", {}, Qualifier="live")[1] == second
    until(lambda: opened(url) == second, "the URL has the new version")

    # A function that Terraform does not know is taken over: it asks again only for what no response of AWS tells.
    function = "aws_lambda_function.function"
    terraform("state", "rm", function)
    (terraform.directory / "import.tf").write_text(f'import {{\n  to = {function}\n  id = "hello"\n}}\n')
    terraform("plan", "-input=false", "-out=import.plan")
    changes = json.loads(terraform("show", "-json", "import.plan"))["resource_changes"]
    taken = next(change["change"] for change in changes if change["address"] == function)
    assert (taken["actions"], taken["importing"]) == (["update"], {"id": "hello"})
    given = {name for name, value in taken["after"].items() if value != taken["before"].get(name)}
    assert given == {"filename", "publish", "source_code_hash"}
    terraform("apply", "-input=false", "import.plan")

    terraform("destroy", "-auto-approve", "-input=false", "-no-color")
    assert left(cluster, "hello") == []


def test_apis_and_a_stack_are_created_changed_and_destroyed(terraform):
    (terraform.directory / "main.tf").write_text(APIS.read_text())
    (terraform.directory / "queue.tf").unlink()
    for greeting in "hello", "hola":
        terraform.env["TF_VAR_greeting"] = greeting
        terraform.apply()
        terraform.is_settled()
        url, key, word = (terraform("output", "-raw", name) for name in ("url", "key", "word"))
        assert word == greeting
        asked = urllib.request.Request(url, headers={"x-api-key": key})
        until(lambda: opened(asked) == {"said": greeting}, "the stage has the new deployment")
    terraform("destroy", "-auto-approve", "-input=false", "-no-color")


def test_alarms_watch_a_function_in_a_vpc(cluster, terraform):
    (terraform.directory / "main.tf").write_text(WATCHED.read_text())
    (terraform.directory / "queue.tf").unlink()
    terraform.pack("def handler(event, context):\n    raise ValueError('no tea')\n")
    cloudwatch = cluster.client(service="cloudwatch")
    for port in "5432", "443":
        terraform.env["TF_VAR_port"] = port
        terraform.apply()
        terraform.is_settled()
    assert invoke(cluster.client(), "watched")[0]["FunctionError"] == "Unhandled"

    def alarms(**members):
        found = cloudwatch.describe_alarms(AlarmTypes=["MetricAlarm", "CompositeAlarm"], **members)
        return sorted(alarm["AlarmName"] for alarm in found["MetricAlarms"] + found["CompositeAlarms"])

    until(
        lambda: alarms(StateValue="ALARM") == ["both", "error-rate", "logged"],
        "all alarms go off",
        timeout=150,
        every=1,
    )
    terraform("destroy", "-auto-approve", "-input=false", "-no-color")
    assert (alarms(), left(cluster, "watched")) == ([], [])


def test_a_bucket_and_a_table_of_hearth_up_are_as_they_were_created(services, tmp_path):
    with Cluster(tmp_path / "cluster") as cluster:
        terraform = Terraform(cluster, services, tmp_path)
        (terraform.directory / "main.tf").write_text(STORAGE.read_text())
        (terraform.directory / "queue.tf").unlink()
        terraform("init", "-input=false", "-no-color")
        terraform.apply()
        terraform.is_settled()
        terraform("destroy", "-auto-approve", "-input=false", "-no-color")
