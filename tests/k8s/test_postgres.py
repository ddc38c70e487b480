"""The chart's PostgreSQL: who can use it, and what happens to writes when its primary stops or loses its node.

NODE_OFF and NODE_ON are shell commands that cut and restore the power of the node whose name is in NODE.
"""

import os

import pytest

from chart import run, until
from writes import Writes

PAUSE_MAX = 23


def test_the_role_of_hearth_is_no_superuser_and_uses_tls(release):
    query = (
        "SELECT DISTINCT usename, rolsuper OR rolcreaterole OR rolreplication, ssl FROM pg_stat_activity "
        "JOIN pg_stat_ssl USING (pid) JOIN pg_roles ON rolname = usename WHERE application_name = 'hearth'"
    )
    assert release.kubectl("exec", release.primary(), "--", "psql", "-Atc", query).stdout == "hearth|f|t\n"


def test_a_primary_that_is_stopped_does_not_wait_for_its_lease(release):
    with release.forwarded() as env:
        with Writes(env) as writes:
            writes.wait_for_more()
            release.kubectl("delete", "pod", release.primary())
            release.rolled_out()
            writes.wait_for_more()
        # The lease lasts 20 s, and is renewed every 2 s.
        assert writes.check() < 18


def test_a_standby_that_missed_wal_copies_the_database_again(release):
    primary = release.primary()
    standby = next(name for pod in release.pods("postgres") if (name := pod["metadata"]["name"]) != primary)
    shell = lambda pod, script: release.kubectl("exec", pod, "--", "sh", "-ec", script).stdout.strip()
    sql = lambda pod, query: release.kubectl("exec", pod, "--", "psql", "-Atc", query).stdout.strip()
    doctor = lambda: release.kubectl("exec", "hearth-controller-0", "--", "hearth", "doctor", check=False)
    slot = f"FROM pg_replication_slots WHERE slot_name = '{standby.replace('-', '_')}'"
    marker = "/var/lib/hearth/postgres/marker"
    assert sql(primary, "SELECT pg_has_role('rewinder', 'pg_use_reserved_connections', 'usage')") == "t"
    # A frozen startup process starts no new WAL receiver, so the standby is absent although its pod runs.
    startup = sql(standby, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'")
    receiver = sql(standby, "SELECT pid FROM pg_stat_wal_receiver")
    shell(standby, f"touch {marker}; kill -STOP {startup}; kill {receiver}")
    try:
        until(lambda: sql(primary, f"SELECT active {slot}") == "f", "the standby is disconnected")
        assert "2 of its 3 copies" in (report := doctor()).stdout and report.returncode == 1
        needed = sql(primary, f"SELECT pg_walfile_name(restart_lsn + 16 * 1024 * 1024) {slot}")
        # More than wal_keep_size.
        for _ in range(12):
            sql(primary, "SELECT pg_logical_emit_message(false, 'test', ''), pg_switch_wal()")
        sql(primary, "CHECKPOINT")
        sql(primary, f"SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) {slot}")
        sql(primary, "CHECKPOINT")
        assert sql(primary, f"SELECT count(*) FROM pg_ls_waldir() WHERE name = '{needed}'") == "0"
    finally:
        shell(standby, f"kill -CONT {startup}")
    until(lambda: "the primary has deleted WAL" in release.kubectl("logs", standby).stdout, "the copy begins")
    until(lambda: "PostgreSQL has 3 copies" in doctor().stdout, "the standby replicates", timeout=300)
    shell(standby, f"test ! -e {marker}")
    release.rolled_out()


@pytest.fixture
def hard_anti_affinity(release):
    """Upgrades and restarts may have put two pods of a role on one node."""
    roles = ("controller", "gateway", "storage", "postgres")
    release.set(*(f"{role}.antiAffinity=hard" for role in roles))
    yield
    release.set(*(f"{role}.antiAffinity=soft" for role in roles))


@pytest.mark.skipif(
    not (os.environ.get("NODE_OFF") and os.environ.get("NODE_ON")), reason="NODE_OFF and NODE_ON are not set"
)
def test_no_write_is_lost_with_the_node_of_the_primary(release, hard_anti_affinity):
    primary = release.primary()
    node = release.get("pod", primary)["spec"]["nodeName"]
    gateway = next(pod for pod in release.pods("gateway") if pod["spec"]["nodeName"] != node)
    controller = next(pod for pod in release.pods("controller") if pod["spec"]["nodeName"] != node)
    power = lambda variable: run("sh", "-c", os.environ[variable], env={**os.environ, "NODE": node})
    is_ready = lambda: any(
        (one["type"], one["status"]) == ("Ready", "True") for one in release.get("node", node)["status"]["conditions"]
    )
    with release.forwarded(f"pod/{gateway['metadata']['name']}") as env:
        try:
            with Writes(env) as writes:
                writes.wait_for_more()
                power("NODE_OFF")
                until(lambda: release.primary() not in (primary, None), "a standby is promoted")
                until(lambda: not is_ready(), "Kubernetes notices the loss")
                writes.wait_for_more()
            assert writes.check() <= PAUSE_MAX
            elsewhere = lambda: [pod for pod in release.pods("gateway") if pod["spec"].get("nodeName") != node]
            listed = lambda: release.nodes("gateway", pod=controller["metadata"]["name"])
            until(lambda: len(elsewhere()) == len(listed()) == 2, "both gateways run on other nodes")
        finally:
            power("NODE_ON")
            until(is_ready, "the node is back", timeout=300)
            release.rolled_out()
    query = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
    standbys = lambda: release.kubectl("exec", release.primary(), "--", "psql", "-Atc", query).stdout
    until(lambda: standbys() == "2\n", "there are three copies again", timeout=600)
