"""Runs the example that opens each page of docs/services, and compares its output with what the page shows.

The example is everything before the first `##` heading. support/pages.py explains how its blocks are run."""

import pathlib
import shutil

import aws_durable_execution_sdk_python
import pytest

from support.harness import HEARTH, ROOT, RUNTIMES
from support.pages import new_reader, steps

pytestmark = pytest.mark.slow

SERVICES = ROOT / "docs/services"
REFERENCES = {"README.md", "api.md", "grpc-reference.md", "request-limits.md"}
# All commands of these examples need a tool or a server that the test lacks.
NOT_RUN = {"grpc.md", "images.md", "terraform.md"}
PAGES = sorted(page.name for page in SERVICES.glob("*.md") if page.name not in REFERENCES)


@pytest.fixture(scope="module")
def prepared_reader(tmp_path_factory):
    """A reader who has followed "Before you start"."""
    path = tmp_path_factory.mktemp("pages")
    # `hearth up` and pip would download these.
    shutil.copytree(RUNTIMES / "criu", path / "lib/hearth/runtimes/criu", symlinks=True)
    sdk = pathlib.Path(aws_durable_execution_sdk_python.__file__).parent
    with new_reader(path, ["python3.11", "nodejs22.x"]) as reader:
        shutil.copytree(sdk, reader.checkout / "checkout" / sdk.name)
        reader.install("hearth", HEARTH)
        reader.run("export PATH=$PWD/.venv/bin:$PATH")
        reader.start_cluster("sudo hearth up")
        reader.follow(SERVICES / "README.md")
        yield reader


@pytest.fixture
def reader(prepared_reader):
    """The same reader, without the variables that another page has set."""
    env = dict(prepared_reader.env)
    yield prepared_reader
    prepared_reader.env = env


@pytest.mark.parametrize("page", PAGES)
def test_the_page_opens_with_an_example_that_works(reader, page):
    example = steps((SERVICES / page).read_text().split("\n## ")[0])
    assert example, f"{page} has no example before its first heading"
    runnable = [step for step in example if step.runs]
    if page in NOT_RUN:
        assert not runnable, f"remove {page} from NOT_RUN"
    else:
        assert any(step.output for step in runnable), f"the example of {page} shows no output"
    for step in runnable:
        reader.take(step)
