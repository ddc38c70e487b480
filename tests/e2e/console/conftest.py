"""A real browser for the tests of the console."""

import pytest

from support.browser import Console, chromium
from support.harness import running


@pytest.fixture(scope="module")
def cluster():
    """The console lists whole accounts, so it does not share a cluster with other test files."""
    with running() as cluster:
        yield cluster


# Playwright runs an event loop in this thread, which must be gone before other test files start theirs.
@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture
def visitor(browser, cluster):
    with Console(browser, cluster) as console:
        yield console


@pytest.fixture
def console(visitor):
    visitor.sign_in()
    return visitor
