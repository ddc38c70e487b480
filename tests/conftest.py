"""One cluster of one process for the API tests; the cluster tests start their own."""

import uuid

import pytest

# Failed assertions in helpers show their values, as those in tests do. This must precede the first import of a helper.
pytest.register_assert_rewrite("support")

from support.harness import Cluster  # noqa: E402


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("one")).start()
    yield cluster
    cluster.stop()


@pytest.fixture(scope="session")
def client(cluster):
    return cluster.client()


@pytest.fixture
def name():
    return f"f-{uuid.uuid4().hex[:12]}"
