import pytest

from album import Album
from chart import NEEDS, Namespace, Release, missing


def pytest_sessionstart():
    if lacks := missing():
        pytest.exit(NEEDS + lacks, returncode=2)


def pytest_collection_modifyitems(items):
    """Tests without the shared release run first, so that a small cluster has room for their own."""
    items.sort(key=lambda item: "release" in item.fixturenames)


@pytest.fixture(scope="session")
def release():
    """A release that all tests share. Each leaves it installed and ready."""
    release = Release()
    try:
        release.install()
        yield release
    finally:
        release.delete()


@pytest.fixture(scope="session")
def album(release, tmp_path_factory):
    return Album(release, tmp_path_factory.mktemp("album"))


@pytest.fixture
def baseline():
    """A namespace that rejects privileged pods."""
    namespace = Namespace("baseline")
    yield namespace
    namespace.delete()
