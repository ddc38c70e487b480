"""Runs the commands of the README and of docs/start as they are written."""

import re
import shutil
import sys

import pytest

from support.harness import HEARTH, ROOT
from support.pages import new_reader, steps
from support.sdks import BUILD_SECONDS, PROGRAM_SECONDS, run
from support.tools import OFFLINE, SAM, node_modules, provider_folder, terraform_program, venv

START = ROOT / "docs/start"
# One reader follows these in this order. concepts.md is the last, because it starts another cluster.
FIRST_PAGES = ["getting-started", "debugging", "console", "grpc-client", "development", "concepts"]
# Each of these has a test of its own, which repeats others or mostly runs a deployment tool.
SLOW_PAGES = ["functions", "stacks", "sam", "cdk", "terraform"]


@pytest.fixture
def reader(tmp_path):
    with new_reader(tmp_path) as reader:
        yield reader


@pytest.fixture
def prepared_reader(reader):
    """A reader who has a cluster and a terminal as in getting-started.md."""
    reader.install("hearth", HEARTH)
    reader.start_cluster("sudo hearth up")
    reader.run("export PATH=$PWD/.venv/bin:$PATH")
    reader.env.update(OFFLINE)
    reader.timeout = PROGRAM_SECONDS
    return reader


@pytest.mark.promise("the README's commands work, and need no internet access")
def test_the_commands_of_the_readme_work(reader):
    assert '"Hello from first"' in reader.follow(ROOT / "README.md")


def test_each_start_page_with_commands_has_a_test():
    runnable = {page.stem for page in START.glob("*.md") if any(step.runs for step in steps(page.read_text()))}
    assert runnable == {*FIRST_PAGES, *SLOW_PAGES}


@pytest.mark.slow
def test_the_commands_of_the_start_pages_work(reader):
    reader.install("hearth", HEARTH)
    (reader.checkout / "proto").symlink_to(ROOT / "proto")
    printed = {}
    for page in FIRST_PAGES:
        reader.env["PWD"] = str(reader.checkout)
        printed[page] = reader.follow(START / f"{page}.md")
    # What the pages point out in the outputs that vary.
    for text in ("The handler failed with KeyError: 'piano'", 'Event\n  {"item": "piano"}', "checkout succeeded"):
        assert text in printed["debugging"]
    assert len(re.findall(r"^(controller|gateway|worker) +\d+ ", printed["concepts"], re.M)) == 7


@pytest.mark.slow
def test_the_guide_to_functions_works(prepared_reader, tmp_path):
    # The reader has no network.
    run([sys.executable, "-m", "pip", "download", "--dest", tmp_path / "wheels", "humanize==4.17.0"], BUILD_SECONDS)
    prepared_reader.env.update(PIP_NO_INDEX="1", PIP_FIND_LINKS=str(tmp_path / "wheels"))
    prepared_reader.install("pip", ROOT / ".venv/bin/pip")
    prepared_reader.follow(START / "functions.md")


@pytest.mark.slow
def test_the_guide_to_stacks_works(prepared_reader):
    prepared_reader.follow(START / "stacks.md")


@pytest.mark.slow
def test_the_guide_to_sam_works(prepared_reader):
    prepared_reader.install("sam", venv(SAM) / "bin/sam")
    prepared_reader.follow(START / "sam.md")


@pytest.mark.slow
def test_the_guide_to_cdk_works(prepared_reader, tmp_path):
    # Node.js and npx also search the directories above a project.
    (tmp_path / "node_modules").symlink_to(node_modules("cdk"))
    for program in ("node", "npx"):
        prepared_reader.install(program, shutil.which(program))
    prepared_reader.follow(START / "cdk.md")


@pytest.mark.slow
def test_the_guide_to_terraform_works(prepared_reader, tmp_path):
    prepared_reader.install("terraform", terraform_program())
    # `terraform init` finds the provider here, and so needs no registry.
    mirror = tmp_path / ".terraform.d/plugins/registry.terraform.io/hashicorp/aws/6.46.0"
    mirror.mkdir(parents=True)
    (mirror / "linux_amd64").symlink_to(provider_folder())
    prepared_reader.env["TF_CLI_ARGS"] = "-no-color"
    prepared_reader.follow(START / "terraform.md")
