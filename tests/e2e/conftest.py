"""Fixtures that several test files of different services share."""

import collections
import datetime
import time

import pytest

from support.stand_in import StandIn
from support.tools import node_modules


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    """Parallel runs start with the files that take longest, so that no process is still busy when the others are done."""
    if hasattr(config, "workerinput"):
        counts = collections.Counter(item.path for item in items)
        long = {item.path for item in items if item.get_closest_marker("long")}
        items.sort(key=lambda item: (item.path not in long, -counts[item.path], item.path))


@pytest.fixture
def same_month():
    """Waits for the next month if it could start during the test, because a bill covers one month."""
    now = datetime.datetime.now(datetime.UTC)
    if (now + datetime.timedelta(minutes=5)).month != now.month:
        time.sleep(86_400 - now.timestamp() % 86_400)


@pytest.fixture(scope="module")
def javascript():
    """The folder with the programs for the SDK for JavaScript, and with their packages."""
    return node_modules("js").parent


@pytest.fixture(scope="module")
def provider_folder():
    """The installed OpenID Connect provider."""
    return node_modules("oidc").parent


@pytest.fixture(scope="module")
def iam(cluster):
    return cluster.client(service="iam")


@pytest.fixture(scope="module")
def sqs(cluster):
    return cluster.client(service="sqs")


@pytest.fixture(scope="module")
def s3(cluster):
    return cluster.client(service="s3")


@pytest.fixture(scope="module")
def stacks(cluster):
    return cluster.client(service="cloudformation")


@pytest.fixture(scope="module")
def services(tmp_path_factory):
    """A stand-in for external servers of AWS's APIs."""
    stand_in = StandIn(tmp_path_factory.mktemp("services"))
    yield stand_in
    stand_in.stop()
