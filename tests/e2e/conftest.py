"""Fixtures that several test files of different services share."""

import collections
import datetime
import shutil
import time

import pytest

from support.sdks import BUILD_SECONDS, NODE, OUT, SOURCES, needed, run
from support.stand_in import StandIn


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
def javascript(request):
    """A folder with the programs and the packages that they import: those are looked for beside them alone."""
    needed("node", "npm")
    version = run(["node", "--version"], 60).strip()
    if int(version.lstrip("v").split(".")[0]) < NODE:
        pytest.skip(f"node {version}, and the SDK asks for {NODE}")
    # Each module has its own folder, because `npm ci` empties it and suites run side by side.
    out = OUT / f"js-{request.path.stem}"
    out.mkdir(parents=True, exist_ok=True)
    lock = (SOURCES / "js" / "package-lock.json").read_bytes()
    stamp = out / ".installed"
    for old in out.glob("*.mjs"):
        old.unlink()
    for source in (SOURCES / "js").iterdir():
        shutil.copy(source, out)
    if not stamp.exists() or stamp.read_bytes() != lock:
        run(["npm", "ci", "--no-audit", "--no-fund"], BUILD_SECONDS, cwd=out)
        stamp.write_bytes(lock)
    return out


@pytest.fixture(scope="module")
def provider_folder(worker_id):
    """The installed OpenID Connect provider. Each test process has its own, because `npm ci` empties the folder."""
    needed("node", "npm")
    folder = OUT / f"oidc-{worker_id}"
    shutil.copytree(SOURCES / "oidc", folder, dirs_exist_ok=True)
    run(["npm", "ci", "--no-audit", "--no-fund"], BUILD_SECONDS, cwd=folder)
    return folder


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
