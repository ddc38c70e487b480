"""Each archive in golden/ has the data directory and a backup of a release. This version must read both.
`0.1.0-dev` is from a development build before the first release.

With `HEARTH_WRITE=1`, the archive of this version is written first. Its keys protect nothing else."""

import concurrent.futures
import dataclasses
import datetime
import glob
import json
import os
import pathlib
import subprocess
import time
import tomllib

import pytest
import test_restore as scenario

from support.harness import ROOT, Cluster, invoke_ok, run_hearth, until, until_equal
from support.namespaces import inside, linked
from support.stack_cases import CASES
from support.stacks import Services, Stack, create_shared, observe
from support.workflows import Workflows

FOLDER = pathlib.Path(__file__).with_name("golden")
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
CURRENT = FOLDER / f"{VERSION}.tar.xz"
# A fixed port, because resources have it in their URLs. Each cluster has its own network namespace.
ADDRESS = "127.0.0.1:9100"
OBJECT = b"content" * 10_000


class PastCluster(Cluster):
    """A cluster whose clock is behind, so that the messages and certificates of an archive never expire."""

    behind_s = 0

    def command(self):
        [library] = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        clock = [f"LD_PRELOAD={library}", f"FAKETIME=-{self.behind_s}", "FAKETIME_DONT_FAKE_MONOTONIC=1"]
        return ["env", *clock, *(ADDRESS if word == "127.0.0.1:0" else word for word in super().command())]


def describe(api, name, properties):
    """Returns the state of each resource in a stack of samples. `properties` has the sampled property of each type."""
    stack = Stack(api, name)
    stack.id = name
    ids, states = stack.ids(), {}
    for number, (kind, sampled) in enumerate(properties.items()):
        case = dataclasses.replace(CASES[kind], values={sampled: []})
        states[kind] = json.loads(observe(api, case, stack, ids, first=number)[sampled])
    return states


def check_data(api, name, kinds):
    """Checks the data in the resources of a stack of samples."""
    stack = Stack(api, name)
    stack.id = name
    ids = stack.ids()
    for number, kind in enumerate(kinds):
        assert not CASES[kind].data or CASES[kind].data[1](api, ids[f"X{number}"]), kind


def restrict(found, known):
    """Returns a response without the members that later versions have added."""
    if isinstance(found, dict) and isinstance(known, dict):
        return {name: restrict(member, known[name]) for name, member in found.items() if name in known}
    if isinstance(found, list) and isinstance(known, list) and len(found) == len(known):
        return list(map(restrict, found, known))
    return found


def write(folder):
    # The directory gets a snapshot, and entries after it.
    options = "[controller.raft]\nsnapshot_every = 200\nkeep_applied = 240\n"
    with PastCluster(folder, options=options) as cluster, concurrent.futures.ThreadPoolExecutor(8) as pool:
        api = Services(cluster)
        scenario.create_role_and_queues(api, "items", "records", "tokens")
        executions = scenario.start_workflows(api)
        uploaded = scenario.write_records(api)
        scenario.start_streams(api, OBJECT)
        create_shared(api)

        def sample(number):
            name, kinds = f"s{number}", list(CASES)[number :: scenario.STACKS]
            scenario.Samples(api, name, [CASES[kind] for kind in kinds])
            properties = {kind: next(iter(CASES[kind].values)) for kind in kinds}
            check_data(api, name, kinds)
            return name, properties, describe(api, name, properties)

        stacks = list(pool.map(sample, range(scenario.STACKS)))
        # A closed execution is archived within a minute.
        until(lambda: time.time() > uploaded + 60, "the records and the execution are in the blob store", 120)
        run_hearth("backup", folder / "backup.tar", "--data-dir", cluster.data)
    (folder / "expected.json").write_text(json.dumps({"time": time.time(), "executions": executions, "stacks": stacks}))
    caches = [f"--exclude=data/{path}" for path in ("logs", "worker-*/code", "worker-*/trust", "storage/*.ballast")]
    subprocess.run(["tar", "-cSJf", CURRENT, *caches, "data", "backup.tar", "expected.json"], cwd=folder, check=True)


@pytest.fixture(scope="module", autouse=True)
def network(tmp_path_factory):
    with linked("golden") as (machine, _), inside(machine):
        if os.environ.get("HEARTH_WRITE"):
            write(tmp_path_factory.mktemp("written"))
        yield


@pytest.mark.parametrize("source", ["directory", "backup"])
@pytest.mark.parametrize("archive", sorted({*FOLDER.glob("*.tar.xz"), CURRENT}), ids=lambda path: path.name)
def test_the_data_of_a_release_works(tmp_path, monkeypatch, archive, source):
    subprocess.run(["tar", "-xf", archive], cwd=tmp_path, check=True)
    expected, cluster = json.loads((tmp_path / "expected.json").read_text()), PastCluster(tmp_path)
    if source == "backup":
        keys, cluster = cluster.master_key_file.read_text(), PastCluster(tmp_path / "restored")
        scenario.restore(tmp_path / "backup.tar", cluster, keys)
    cluster.behind_s = int(time.time() - expected["time"])
    now = lambda: datetime.datetime.fromtimestamp(time.time() - cluster.behind_s, datetime.UTC)
    monkeypatch.setattr("botocore.auth.get_current_datetime", now)
    with cluster:
        api = Services(cluster, retries=8)
        scenario.check_storage(api, OBJECT)
        scenario.check_records(api, expected["time"])
        scenario.check_workflows(api, Workflows(cluster, retries=8), expected["executions"])
        assert until(lambda: invoke_ok(api("lambda"), "billed"), "a worker has the code") == 1
        for name, properties, states in expected["stacks"]:
            read = lambda: restrict(describe(api, name, properties), states)
            until_equal(read, states, f"the resources of {name} are as they were", every=0.5)
            check_data(api, name, properties)
