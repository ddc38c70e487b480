"""A cluster whose S3, DynamoDB and Kinesis are served by `hearth storage`, which joins with a token.

`python -m support.storage_role [FLAG...] -- COMMAND...` runs a command, such as a public test suite, with the endpoint and
the keys of a new cluster in its environment. The flags are those of `hearth up`. HEARTH_TEST_STORAGE_ROLE selects the store."""

import contextlib
import json
import os
import pathlib
import signal
import sqlite3
import subprocess
import sys
import tempfile
import urllib.request

from support.harness import HEARTH, ROOT, Cluster, free_port, hearth, until
from support.postgres import Database


class Node:
    """One process of a role that joins a running cluster. Its ports stay the same across restarts."""

    def __init__(self, cluster, role, name, **options):
        self.cluster, self.role, self.options, self.process = cluster, role, options, None
        self.addr, self.admin_addr = (f"127.0.0.1:{free_port()}" for _ in range(2))
        self.data_dir, self.tls_dir = cluster.data_dir / name, cluster.data_dir / f"{name}-tls"
        self.log, self.executable = self.data_dir.with_suffix(".log"), HEARTH

    def configure(self, **changes):
        """Writes the options file, and returns its path. `changes` replace options."""
        cluster, token = self.cluster, self.data_dir.with_suffix(".token")
        plan = json.loads((cluster.data / "cluster.json").read_text())
        if not token.exists():
            token.write_text(hearth(cluster, "token", "create", "--role", self.role).stdout)
        options = {
            **{name: plan[name] for name in ("cluster_id", "region", "account_id")},
            "listen": self.addr,
            "admin_listen": self.admin_addr,
            **({"data_dir": str(self.data_dir)} if self.role == "storage" else {}),
            "controllers": [node["addr"] for node in cluster.nodes("controller")],
            "tls.dir": str(self.tls_dir),
            "tls.join_token_file": str(token),
            "tls.check_every": "1s",
            **self.options,
            **changes,
        }
        config = self.data_dir.with_suffix(".toml")
        config.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in options.items()))
        return config

    def spawn(self, **changes):
        """Starts the process without waiting for it."""
        command = [self.executable, self.role, "--config", self.configure(**changes)]
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def start(self, **changes):
        self.spawn(**changes)
        until(lambda: self.process.poll() is not None or self.get("/readyz"), f"the {self.role} node is ready")
        assert self.process.poll() is None, self.log.read_text()

    def refusal(self, **changes):
        """The last line of a start that must fail."""
        self.spawn(**changes)
        assert self.process.wait(60) == 1
        return self.log.read_text().splitlines()[-1]

    def get(self, path):
        with urllib.request.urlopen(f"http://{self.admin_addr}{path}", timeout=10) as response:
            return response.read().decode()

    def stop(self, number=signal.SIGTERM):
        if self.process and self.process.poll() is None:
            self.process.send_signal(number)
            status = self.process.wait(60)
            assert number != signal.SIGTERM or status == 0, self.log.read_text()


class RoleCluster(Cluster):
    """One `hearth up` without its own storage, and a storage node."""

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self.storage = Node(self, "storage", "storage")
        self.data_dir.mkdir(parents=True, exist_ok=True)
        if "--options" not in self.extra:
            self.extra += ["--options", str(self.data_dir / "options.toml")]
        with pathlib.Path(self.extra[self.extra.index("--options") + 1]).open("a") as file:
            file.write(f'\n[gateway.storage]\naddress = "{self.storage.addr}"\n')

    def start(self, timeout=150):
        super().start(timeout)
        try:
            self.storage.start()
        except BaseException:
            self.stop()
            raise
        return self

    def storage_pid(self):
        return self.storage.process.pid

    def kill_everything(self):
        self.storage.stop(signal.SIGKILL)
        super().kill_everything()

    def stop(self):
        try:
            super().stop()
        finally:
            self.storage.stop()


class PostgresCluster(RoleCluster):
    """A `RoleCluster` on a database of its own. The data stays until this object is gone, so that it can restart."""

    def __init__(self, *args, database=None, **options):
        super().__init__(*args, **options)
        self.database = database or Database()
        self.storage.options["postgres.url"] = self.database.url()

    def start(self, timeout=150):
        if not self.database.primary.process:
            self.database.primary.start()
        return super().start(timeout)

    def stop(self):
        try:
            super().stop()
        finally:
            self.database.primary.crash()


def execute(cluster, statement):
    """Runs an SQL statement on the store of any kind of cluster."""
    if isinstance(cluster, PostgresCluster):
        cluster.database.primary.sql(f"SET search_path = hearth; {statement}")
        return
    folder = cluster.storage.data_dir / "data" if isinstance(cluster, RoleCluster) else cluster.data / "storage"
    with contextlib.closing(sqlite3.connect(folder / "storage.sqlite")) as file, file:
        file.execute(statement)


def selected_cluster():
    """Returns the class that HEARTH_TEST_STORAGE_ROLE selects: a storage node on one of the stores, or `hearth up` alone."""
    classes = {"": Cluster, "sqlite": RoleCluster, "postgres": PostgresCluster}
    return classes[os.environ.get("HEARTH_TEST_STORAGE_ROLE", "")]


if __name__ == "__main__":
    split = sys.argv.index("--")
    with tempfile.TemporaryDirectory(prefix="cluster-", dir=ROOT / "target") as data:
        with selected_cluster()(data, extra=sys.argv[1:split]) as cluster:
            sys.exit(subprocess.run(sys.argv[split + 1 :], env=cluster.env()).returncode)
