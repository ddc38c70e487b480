"""Fixtures that the tests of SDKs and deployment tools share."""

import pytest

from support.harness import zipped
from support.sdks import PACKAGES, client_env


@pytest.fixture(scope="module")
def env(cluster, tmp_path_factory):
    """The environment of a user of the SDKs, and of nothing else on this host."""
    zips = tmp_path_factory.mktemp("zips")
    for name, files in PACKAGES.items():
        (zips / f"{name}.zip").write_bytes(zipped(files))
    return {**client_env(cluster), "HEARTH_SDK_ZIPS": str(zips)}
