"""An upgrade as docs/operate/multi-node.md has it: nodes of an earlier release are replaced one after the other,
controllers first, under steady load. On the way releases are mixed, and everything that a user does goes on. `hearth
up` itself stays the earlier one."""

import os
import pathlib
import shutil

import pytest

from support.capacity_providers import on, provide
from support.harness import HEARTH, Cluster, active, create, invoke, processes, until
from support.rolling import APP, Balanced, restart

OLD = os.environ.get("HEARTH_OLD")
# Only `make test SUITE=upgrade` has the executable of an earlier release. Without one, pytest collects nothing here.
__test__ = bool(OLD)

MARK = "def handler(event, context):\n    open('/tmp/' + event['mark'], 'w').close()\n    return event['mark']\n"
KEPT = "import os\n\ndef handler(event, context):\n    return os.environ['KEPT']\n"


class Upgrade:
    """A cluster whose nodes are replaced, and what its users were told meanwhile."""

    def __init__(self, path):
        self.executable = path / "hearth"
        shutil.copy(OLD, self.executable)
        self.cluster = Cluster(
            path / "cluster", controllers=3, workers=2, gateways=2, executable=self.executable
        ).start()
        # After each replacement: how many nodes are new. Before the first one and after each: what `publish` said.
        self.new, self.published = [], []
        self.versions = {"$LATEST"}

    def client(self, turn):
        gateways = self.cluster.nodes("gateway")
        return self.cluster.client(f"http://{gateways[turn % len(gateways)]['addr']}")

    def run(self):
        client = self.client(0)
        create(client, "load", {"app.py": APP}, Timeout=10)
        create(client, "written", {"app.py": APP})
        create(client, "kept", {"app.py": KEPT}, Environment={"Variables": {"KEPT": "from before"}})
        self.publish(client)
        self.use(0)
        # Who runs keeps the file it was started from; who is started again gets the new one.
        shutil.copy(HEARTH, self.executable.with_suffix(".new"))
        os.replace(self.executable.with_suffix(".new"), self.executable)
        with Balanced(self.cluster, "load") as self.load:
            self.load.more(50)
            for role in ("controller", "worker", "gateway"):
                for node in self.cluster.nodes(role):
                    restart(self.cluster, node)
                    self.new.append(sum(map(self.is_new, self.cluster.info["nodes"])))
                    self.use(len(self.new))
                    self.load.more(20)
        self.load.tell("upgrade")

    def is_new(self, node):
        return pathlib.Path(f"/proc/{node['pid']}/exe").samefile(self.executable)

    def use(self, turn):
        """A new function is invoked and sent an event, an old one updated and published; through one gateway and the
        other."""
        client, name = self.client(turn), f"upgrade-{turn}"
        create(client, name, {"app.py": MARK})
        assert invoke(client, name, {"mark": name})[1] == name
        invoke(client, name, {"mark": f"{name}-event"}, InvocationType="Event")
        until(lambda: processes(f"{name}-event"), f"the event of {name} is run")
        self.published.append(self.publish(client))

    def publish(self, client):
        """Whether an update makes way for another version."""
        client.update_function_configuration(FunctionName="kept", Timeout=3)
        active(client, "kept")
        version = client.publish_version(FunctionName="kept")["Version"]
        is_another = version not in self.versions
        self.versions.add(version)
        return is_another


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    upgrade = Upgrade(tmp_path_factory.mktemp("upgrade"))
    try:
        upgrade.run()
        yield upgrade
    finally:
        upgrade.cluster.stop()


def test_no_request_fails_while_releases_are_mixed(upgraded):
    assert upgraded.new == [1, 2, 3, 4, 5, 6, 7]
    assert not upgraded.load.failed, upgraded.load.failed[:5]
    assert not upgraded.load.failed_writes, upgraded.load.failed_writes[:5]


def test_data_from_before_and_during_an_upgrade_is_kept(upgraded):
    for turn in range(2):
        client = upgraded.client(turn)
        listed = client.list_versions_by_function(FunctionName="kept")["Versions"]
        assert {version["Version"] for version in listed} == upgraded.versions
        assert invoke(client, "kept", Qualifier="1")[1] == "from before"


def test_everything_works_when_every_node_is_new(upgraded):
    assert all(upgraded.published), upgraded.published
    client = upgraded.client(0)
    provide(client, "machines")
    create(client, "scaled", {"app.py": MARK}, CapacityProviderConfig=on("machines"), MemorySize=128, Publish=True)
    version, scaling = {"FunctionName": "scaled", "Qualifier": "1"}, {"MaxExecutionEnvironments": 2}
    client.put_function_scaling_config(**version, FunctionScalingConfig=scaling)
    assert client.get_function_scaling_config(**version)["RequestedFunctionScalingConfig"] == scaling
    assert invoke(client, "scaled", {"mark": "scaled"}, Qualifier="1")[1] == "scaled"
