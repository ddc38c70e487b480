"""Short forms of the failover, quota and rolling-restart tests in tests/faults, on one cluster.

The scenarios are the same: no request fails, no write is lost and no limit is exceeded."""

import pytest

from support import failover, quotas, rolling
from support.harness import Cluster, until

FUNCTION_TIMEOUT = 300

# Twelve clients still ask for more than each limit. Faster ones would spend the CPU on throttled requests, and on a busy
# machine their short invocations would not overlap.
PACE = {"sleep": 0.5, "backoff": 0.25}


@pytest.fixture(scope="module")
def seven_nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("guarantees"), controllers=3, workers=2, gateways=2) as cluster:
        failover.create_written_function(cluster)
        rolling.create_functions(cluster)
        yield cluster


@pytest.fixture
def healthy(seven_nodes):
    until(lambda: all(map(rolling.is_ready, seven_nodes.info["nodes"])), "all nodes ready")
    return seven_nodes


def test_reserved_concurrency_holds_across_nodes_and_follows_changes(healthy, name):
    quotas.change_limit_under_load(healthy, name, FUNCTION_TIMEOUT, **PACE)


def test_a_restarted_worker_frees_its_share_of_reserved_concurrency(healthy, name):
    # If the share had to expire instead, that would take the worker's lease plus the function's timeout, which is
    # longer than the test waits.
    quotas.kill_worker_under_load(healthy, name, FUNCTION_TIMEOUT, **PACE)


def test_a_rolling_restart_fails_no_request(healthy):
    rolling.restart_under_load(healthy, rolling.ROLES, responses=20)


@pytest.mark.parametrize("fault", ["killed", "stopped"])
def test_a_lost_leader_delays_a_write_and_does_not_fail_it(healthy, fault):
    _, errors = failover.lose_leader(healthy, fault)
    assert not errors
