"""The runtimes under test, which HEARTH_TEST_RUNTIMES selects."""

import os

import pytest

from support.harness import collected_if

NAMES = os.environ.get("HEARTH_TEST_RUNTIMES", "python3.11 provided.al2023").split()

# Options with room for the stem cells of all runtimes, when a module uses one after another.
POOL_FOR_ALL = "[worker.pools]\nmemory_mib = 3072\n"


def for_runtimes(*prefixes, but=(), argument="runtime", value=str):
    """Parametrizes a test with each runtime under test that has one of the prefixes. If none has, the test is not collected."""
    names = [name for name in NAMES if name.startswith(prefixes) and name not in but]
    parametrize = pytest.mark.parametrize(argument, [value(name) for name in names], ids=names)
    return lambda test: collected_if(names)(parametrize(test))
