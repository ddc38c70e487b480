"""Every node restarted, one after the other, under steady load: no request fails. What a failed request is: a response
that is an error, or none. Clients do what a load balancer with a health check does: they ask /readyz of the gateways
ten times a second and send to one that is ready; they do not repeat a request."""

import pytest

from support.harness import Cluster
from support.rolling import ROLES, create_functions, restart_under_load


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("rolling"), controllers=3, workers=2, gateways=2) as cluster:
        create_functions(cluster)
        yield cluster


@pytest.mark.parametrize("role", ["worker", "gateway", "controller"])
def test_a_role_is_restarted_node_by_node_without_a_failed_request(three, role):
    restart_under_load(three, [role], responses=50)


def test_a_rolling_restart_of_all_roles_fails_no_request(three):
    restart_under_load(three, ROLES, responses=20)
