"""Fixtures that the tests of SDKs and deployment tools share."""

import os

import pytest

from support.harness import zipped
from support.sdks import PACKAGES


@pytest.fixture(scope="module")
def env(cluster, tmp_path_factory):
    """The environment of a user of the SDKs, and of nothing else on this host."""
    zips = tmp_path_factory.mktemp("zips")
    for name, files in PACKAGES.items():
        (zips / f"{name}.zip").write_bytes(zipped(files))
    env = {name: value for name, value in cluster.env().items() if name not in ("AWS_PROFILE", "AWS_SESSION_TOKEN")}
    return {
        **env,
        "AWS_REGION": env["AWS_DEFAULT_REGION"],
        "AWS_EC2_METADATA_DISABLED": "true",
        "HEARTH_SDK_ZIPS": str(zips),
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }
