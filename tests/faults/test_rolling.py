"""Every node restarted, one after the other, under steady load: no request fails. What a failed request is: a response
that is an error, or none. Clients do what a load balancer with a health check does: they ask /readyz of the gateways
ten times a second and send to one that is ready; they do not repeat a request."""

import pytest

from support.harness import Cluster, create
from support.rolling import APP, Balanced, restart


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("rolling"), controllers=3, workers=2, gateways=2).start()
    create(cluster.client(), "load", {"app.py": APP}, Timeout=10)
    create(cluster.client(), "written", {"app.py": APP})
    yield cluster
    cluster.stop()


@pytest.mark.parametrize("role", ["worker", "gateway", "controller"])
def test_a_role_is_restarted_node_by_node_without_a_failed_request(three, role):
    with Balanced(three, "load") as load:
        load.more(50)
        for node in three.nodes(role):
            restart(three, node)
            load.more(50)
    load.tell(role)
    assert not load.failed, load.failed[:5]
    assert not load.failed_writes, load.failed_writes[:5]


def test_a_rolling_restart_of_all_roles_fails_no_request(three):
    with Balanced(three, "load") as load:
        load.more(50)
        for role in ("controller", "worker", "gateway"):
            for node in three.nodes(role):
                restart(three, node)
                load.more(20)
    load.tell("all")
    assert not load.failed, load.failed[:5]
    assert not load.failed_writes, load.failed_writes[:5]
