"""One cluster of one process for the API tests; the cluster tests start their own."""

import gc
import uuid

import pytest

# Failed assertions in helpers show their values, as those in tests do. This must precede the first import of a helper.
pytest.register_assert_rewrite("support")

from support import harness, storage_role  # noqa: E402

# With HEARTH_TEST_STORAGE_ROLE, as in the suite `postgres`, every cluster has a storage node instead of the servers of `hearth up`.
harness.Cluster = storage_role.selected_cluster()


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Each test process imports all test files. Garbage collection would take a third of that time, and free little."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_itemcollected(item):
    """Gives a test that is known to take long its time budget, which scripts/suites.py reads from the JUnit report."""
    if item.get_closest_marker("long"):
        item.user_properties.append(("budget_seconds", 120))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The tests of a file share it. Files do not: starting and stopping a cluster costs less than one CPU second, and
    the sandboxes and pollers that earlier files leave behind would cost more."""
    with harness.Cluster(tmp_path_factory.mktemp("one")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(cluster):
    """Lambda's client for the module's `cluster`."""
    return cluster.client()


@pytest.fixture
def name():
    return f"f-{uuid.uuid4().hex[:12]}"
