"""The cluster of the storage's run: each gateway has a storage node, and three hosts run PostgreSQL, Patroni and etcd."""

import contextlib
import json
import pathlib
import shutil
import subprocess
import sys
import time
import urllib.request

import yaml

from net import sh
from nodes import ROOT, RUNTIMES, Cluster, Node

PACK = RUNTIMES / "postgres" / "bin"
USER, PASSWORD = "nobody", "chaos-password-of-this-run-only"
# The configuration of `hearth init`. All that decides when and how a primary is replaced is taken from it.
SHIPPED = yaml.safe_load((ROOT / "cli/src/machine/database/patroni.yaml").read_text().replace("@", "_"))
# `hearth database maintain` adds these settings when the third machine has joined.
ELECTIONS = {**SHIPPED["bootstrap"]["dcs"], "synchronous_mode": "quorum", "synchronous_mode_strict": True}


class Host(Node):
    """A host of the database. Its processes share a PID namespace, so that they all end at once."""

    def __init__(self, number, addresses, base, net):
        super().__init__(f"d{number}", number, "database", addresses[number - 1], base, net, None)
        self.config, here = self.dir / "patroni.yml", self.address
        self.peers = ",".join(f"d{n}=http://{address}:2380" for n, address in enumerate(addresses, 1))
        options = {
            "scope": "chaos",
            "name": self.name,
            "restapi": {"listen": f"{here}:8008", "connect_address": f"{here}:8008"},
            "etcd3": {"use_proxies": True, "hosts": f"{here}:2379"},
            "bootstrap": {"dcs": ELECTIONS, "initdb": [{"encoding": "UTF8"}, "no-locale", "data-checksums"]},
            "postgresql": {
                "listen": f"{here}:5432",
                "connect_address": f"{here}:5432",
                "data_dir": str(self.data),
                "bin_dir": str(PACK),
                "pgpass": str(self.dir / "pgpass"),
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "sysv"},
                "pg_hba": [f"host {database} all samenet scram-sha-256" for database in ("all", "replication")],
                "authentication": {
                    role: {"username": role, "password": PASSWORD} for role in ("superuser", "replication")
                },
            },
            "watchdog": SHIPPED["watchdog"],
        }
        self.config.write_text(json.dumps(options))
        shutil.chown(self.dir, USER)

    def spawn(self):
        url = f"http://{self.address}"
        script = (
            f"etcd --name {self.name} --data-dir etcd --initial-cluster {self.peers} --log-level error"
            f" --listen-peer-urls {url}:2380 --initial-advertise-peer-urls {url}:2380"
            f" --listen-client-urls {url}:2379 --advertise-client-urls {url}:2379 &"
            # Patroni exits if its etcd has not started yet. On a machine, systemd starts it again.
            f" until with-watchdog {self.data} patroni $CONFIG; do sleep 1; done & wait"
        )
        # A change of the user clears the signal that --kill-child has set.
        as_user = ["setpriv", "--reuid", USER, "--regid", "nogroup", "--clear-groups", "--pdeathsig", "KILL"]
        words = [*self.net.enter(self.name), "unshare", "--pid", "--ipc", "--mount-proc", "--kill-child", *as_user]
        env = {"PATH": f"{PACK}:/usr/bin:/bin", "HOME": str(self.dir), "CONFIG": str(self.config)}
        self.process = subprocess.Popen(
            [*words, "sh", "-c", script], cwd=self.dir, env=env, stdout=self.log, stderr=self.log
        )

    def responds(self, path):
        try:
            with urllib.request.urlopen(f"http://{self.address}:8008{path}", timeout=1) as response:
                return response.status == 200
        except OSError:
            return False

    def ready(self):
        return self.responds("/primary") or self.responds("/read-only-quorum")

    def etcdctl(self, *words):
        return sh(PACK / "etcdctl", "--endpoints", f"{self.address}:2379", *words)

    def etcd_status(self):
        return json.loads(self.etcdctl("endpoint", "status", "--write-out", "json"))[0]["Status"]

    def pids(self):
        return sh("ip", "netns", "pids", f"{self.net.tag}-{self.name}").split()

    @property
    def pid(self):
        """That of Patroni, so a signal reaches neither PostgreSQL nor etcd."""
        for pid in sorted(self.pids(), key=int):
            with contextlib.suppress(OSError):
                if b"-m\0patroni\0" in pathlib.Path(f"/proc/{pid}/cmdline").read_bytes():
                    return int(pid)
        raise RuntimeError(f"Patroni does not run on {self.name}")

    def kill(self):
        self.process.kill()
        self.process.wait()
        wait(lambda: not self.pids(), f"the processes of {self.name} have ended")

    def stop(self):
        if self.is_alive():
            self.kill()
        self.log.close()


def wait(condition, what, timeout=120):
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {timeout} s: {what}")
        time.sleep(0.2)
    return value


class StorageCluster(Cluster):
    def __init__(self, net, base):
        super().__init__(net, base)
        addresses = [f"10.77.0.{50 + n}" for n in (1, 2, 3)]
        self.hosts = [Host(n, addresses, base, net) for n in (1, 2, 3)]
        storage = [Node(f"s{n}", 300 + n, "storage", f"10.77.0.{40 + n}", base, net, None) for n in (1, 2)]
        for node in (*self.hosts, *storage):
            net.add(node.name, node.address)
        self.nodes |= {node.name: node for node in storage}

    def primary(self):
        return wait(lambda: next((host for host in self.hosts if host.responds("/primary")), None), "a primary")

    def move_etcd_leader_from(self, host):
        """Does what `hearth database maintain` does for the primary's machine. A new leader of etcd restarts all leases."""
        status = host.etcd_status()
        if status["leader"] == status["header"]["member_id"]:
            other = next(one for one in self.hosts if one is not host)
            host.etcdctl("move-leader", f"{other.etcd_status()['header']['member_id']:x}")
            print(f"chaos: the leader of etcd moves from {host.name} to {other.name}", file=sys.stderr)
            # The move itself extends the lease, until Patroni renews it.
            time.sleep(2 * ELECTIONS["loop_wait"])

    def start_database(self):
        for host in self.hosts:
            host.spawn()
        wait(lambda: all(host.ready() for host in self.hosts), f"a primary and two standbys; see {self.base}/d*/log")
        url = f"postgresql://superuser:{PASSWORD}@{self.primary().address}/postgres"
        sh(
            PACK / "psql",
            url,
            "-c",
            f"CREATE USER hearth PASSWORD '{PASSWORD}'",
            "-c",
            "CREATE DATABASE hearth OWNER hearth",
        )

    def start(self):
        self.start_database()
        super().start()
        self.nodes |= {host.name: host for host in self.hosts}

    def toml(self, node):
        hosts = ",".join(host.address for host in self.hosts)
        tables = {
            "gateway": f'[storage]\naddress = "{self.nodes.get(f"s{node.name[1]}", node).address}:7400"\n',
            "storage": f'[postgres]\nurl = "postgresql://hearth:{PASSWORD}@{hosts}/hearth?sslmode=disable"\n',
        }
        return super().toml(node) + tables.get(node.role, "")

    def stop(self):
        super().stop()
        for host in self.hosts:
            host.stop()
