"""Standbys that miss WAL, in a cluster of three machines: `make test SUITE=standby`.

The tests run in order on one cluster. Patroni keeps the slot of an absent member for 10 s here, and not for 10 minutes."""

import contextlib
import re
import urllib.request

import pytest

from machines import site
from support.harness import until
from support.namespaces import inside
from test_install import PACK, PATRONICTL, Site, assert_database_is_on, copies, join_command

DATA = "/var/lib/hearth/database/postgres"
# A copy deletes this file, and so does pg_rewind.
MARKER = f"{DATA}/marker"
WAIT = {"timeout": 300, "every": 2}


def sql(machine, *statements):
    """Commits do not wait for a standby."""
    commands = " ".join(f'-c "{statement}"' for statement in ("SET synchronous_commit = local", *statements))
    psql = f"{PACK}/psql -qAt -v ON_ERROR_STOP=1 -h /var/lib/hearth/database -p 7700 -U postgres"
    return machine.run(f"cd /; runuser -u hearth-database -- {psql} {commands}").stdout.strip()


def repair_log(machine):
    """Returns the lines of the running process."""
    pid = "$(systemctl show --value -p MainPID hearth-database)"
    return machine.run(f"journalctl -b -o cat -u hearth-database _PID={pid} | grep ^repair: || true").stdout


def roles(cluster):
    """Returns the primary, and then the standbys."""
    known = copies(cluster[1])
    return sorted(cluster.machines.values(), key=lambda machine: known[machine.address] != "Leader")


def delete_wal(primary):
    """Writes WAL until the primary has deleted every segment that an absent standby could ask for."""
    last = sql(primary, "SELECT substr(pg_walfile_name(pg_current_wal_lsn() + 16 * 1024 * 1024), 9)")
    write = ["CREATE TABLE filler ()", "DROP TABLE filler", "SELECT FROM pg_switch_wal()", "CHECKPOINT"]
    is_deleted = f"SELECT min(substr(name, 9)) > '{last}' FROM pg_ls_waldir() WHERE length(name) = 24"
    until(lambda: sql(primary, *write, is_deleted) == "t", "the WAL is deleted", **WAIT)


def configure(machine, *settings):
    machine.run(f"{PATRONICTL} edit-config --force --quiet " + " ".join(f"--set {one}" for one in settings))


def slow_down_copies(machine, is_slow=True):
    """A copy then takes about half a minute."""
    script = machine.file(machine.run(f"readlink -f {PACK}/pg_basebackup").stdout.strip())
    option = ' --max-rate=1M "$@"'
    text = script.read_text().replace(option, ' "$@"')
    script.write_text(text.replace(' "$@"', option) if is_slow else text)


def metrics(cluster, machine):
    """Returns the number of copies, and the expected number."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with inside(cluster.office), opener.open(f"http://{machine.address}:7480/metrics", timeout=10) as page:
        return re.findall(r"^hearth_database_copies(?:_expected)? (\d+)$", page.read().decode(), re.M)


def assert_healthy(cluster):
    doctor = lambda: cluster[1].run("hearth doctor", check=False)
    until(lambda: (report := doctor()).returncode == 0 and "has 3 copies" in report.stdout, "three copies", **WAIT)
    until(lambda: metrics(cluster, cluster[1]) == ["3", "3"], "the metrics show three copies", **WAIT)
    assert_database_is_on(*cluster.machines.values())


def s3(cluster, machine, operation, **arguments):
    """Repeats a request until the storage serves it."""
    call = getattr(cluster.client(int(machine.address.split(".")[-1]), "s3"), operation)
    with inside(cluster.office):
        return until(lambda: call(Bucket="data", **arguments), operation, **WAIT)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with site(tmp_path_factory.mktemp("site")) as (office, boot):
        cluster = Site(office, boot)
        cluster[1].run("hearth init")
        for number in (2, 3):
            cluster[number].run(f"{join_command(cluster[1])} --role controller,gateway")
        cluster.read_secrets(1)
        configure(cluster[1], "member_slots_ttl=10s", "postgresql.parameters.wal_keep_size=16MB")
        assert_healthy(cluster)
        s3(cluster, cluster[1], "create_bucket")
        yield cluster


@contextlib.contextmanager
def blocked_port(primary, standbys):
    """Keeps the standbys from the primary's PostgreSQL, until each has had the time to decide against a copy."""
    for standby in standbys:
        standby.file(MARKER).touch()
    count = lambda standby: repair_log(standby).count("the primary is not reachable")
    before = [count(standby) for standby in standbys]
    sources = ", ".join(standby.address for standby in standbys)
    rule = f"ip saddr {{ {sources} }} tcp dport 7700 reject with tcp reset"
    primary.run(f"nft 'table ip test {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}'")
    try:
        yield
        for standby, earlier in zip(standbys, before, strict=True):
            until(lambda: count(standby) > earlier, "the standby has decided", **WAIT)
        assert all(standby.file(MARKER).exists() for standby in standbys)
    finally:
        primary.run("nft delete table ip test")


def test_a_blocked_port_erases_nothing(cluster):
    primary, *standbys = roles(cluster)
    with blocked_port(primary, standbys):
        sql(primary, "CREATE TABLE missed ()", "SELECT pg_switch_wal()", "CHECKPOINT")
    assert_healthy(cluster)
    for standby in standbys:
        assert standby.file(MARKER).exists() and "copying" not in repair_log(standby)


def test_standbys_without_wal_wait_for_the_primary_and_copy_one_at_a_time(cluster):
    primary, *standbys = roles(cluster)
    s3(cluster, primary, "put_object", Key="before", Body=b"kept")
    for standby in standbys:
        slow_down_copies(standby)
    configure(primary, "postgresql.parameters.max_slot_wal_keep_size=16MB")
    with blocked_port(primary, standbys):
        delete_wal(primary)
        configure(primary, "postgresql.parameters.max_slot_wal_keep_size=2GB")

    def have_both_copied():
        assert any(one.file(f"{DATA}/global/pg_control").exists() for one in standbys), "both have deleted their data"
        return all(not one.file(MARKER).exists() and one.file(f"{DATA}/standby.signal").exists() for one in standbys)

    until(have_both_copied, "both standbys have a new copy", timeout=400, every=0.5)
    assert_healthy(cluster)
    logs = [repair_log(standby) for standby in standbys]
    assert [log.count("copying the database again") for log in logs] == [1, 1], logs
    assert any("waits until another standby has finished" in log for log in logs), logs
    assert s3(cluster, primary, "get_object", Key="before")["Body"].read() == b"kept"
    for standby in standbys:
        slow_down_copies(standby, False)


def be_absent(cluster, absent):
    """Turns a machine off until its slot and its WAL are gone, and returns the primary."""
    absent.power_off()
    others = [machine for machine in cluster.machines.values() if machine is not absent]
    leaders = lambda: [machine for machine in others if copies(others[0]).get(machine.address) == "Leader"]
    [primary] = until(leaders, "another machine runs the primary", **WAIT)
    until(lambda: sql(primary, "SELECT count(*) FROM pg_replication_slots") == "1", "the slot is dropped", **WAIT)
    s3(cluster, primary, "put_object", Key=f"without-{absent.address}", Body=b"missed")
    delete_wal(primary)
    absent.power_on()
    return primary


def test_a_former_primary_returns_after_a_long_absence(cluster):
    """Its WAL is on an earlier timeline, and after pg_rewind it accepts no connections."""
    absent = roles(cluster)[0]
    be_absent(cluster, absent)
    assert_healthy(cluster)
    assert "the primary has deleted WAL" in repair_log(absent)


def test_a_standby_returns_after_a_long_absence_and_the_next_loss_is_survived(cluster):
    _, other, absent = roles(cluster)
    slow_down_copies(absent)
    primary = be_absent(cluster, absent)
    patroni_log = lambda: absent.run("journalctl -o cat -u hearth-patroni -n 50").stdout
    until(lambda: "has already been removed" in patroni_log(), "PostgreSQL misses WAL", **WAIT)
    report = primary.run("hearth doctor", check=False)
    assert report.returncode == 1, report.stdout
    advice = re.search(r"FAIL +storage +PostgreSQL has 2 of its 3 copies.*\n +fix: .*?`(.+?)`", report.stdout)
    assert advice, report.stdout
    assert primary.address in primary.run(advice[1]).stdout, "the advised command lists the members"
    until(lambda: metrics(cluster, primary) == ["2", "3"], "the metrics show two copies", **WAIT)

    # The power fails again in the middle of the copy.
    is_partial = lambda: absent.file(f"{DATA}/backup_label").exists() and absent.file(f"{DATA}/base").exists()
    until(is_partial, "the copy has begun", timeout=300, every=0.5)
    slow_down_copies(absent, False)
    absent.power_off()
    absent.power_on()
    assert_healthy(cluster)
    assert "the last copy was interrupted" in repair_log(absent)

    # Now each write needs the repaired standby.
    primary.power_off()
    assert s3(cluster, other, "get_object", Key=f"without-{absent.address}")["Body"].read() == b"missed"
    s3(cluster, other, "put_object", Key="after", Body=b"written")
    assert s3(cluster, absent, "get_object", Key="after")["Body"].read() == b"written"
