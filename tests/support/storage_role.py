"""A cluster whose S3, DynamoDB and Kinesis are served by `hearth storage`, which joins with a token."""

import json
import pathlib
import signal
import subprocess
import urllib.request

from support.harness import HEARTH, Cluster, free_port, hearth, until


class StorageNode:
    """One `hearth storage` process of a running cluster. Its ports stay the same across restarts."""

    def __init__(self, cluster):
        self.cluster, self.process = cluster, None
        self.addr, self.admin_addr = (f"127.0.0.1:{free_port()}" for _ in range(2))
        self.data_dir, self.tls_dir = cluster.data_dir / "storage", cluster.data_dir / "storage-tls"
        self.log = cluster.data_dir / "storage.log"

    def spawn(self, **changes):
        """Starts the process without waiting for it. `changes` replace options."""
        cluster, token = self.cluster, self.cluster.data_dir / "storage.token"
        plan = json.loads((cluster.data / "cluster.json").read_text())
        if not token.exists():
            token.write_text(hearth(cluster, "token", "create", "--role", "storage").stdout)
        options = {
            **{name: plan[name] for name in ("cluster_id", "region", "account_id")},
            "listen": self.addr,
            "admin_listen": self.admin_addr,
            "data_dir": str(self.data_dir),
            "controllers": [node["addr"] for node in cluster.nodes("controller")],
            "tls.dir": str(self.tls_dir),
            "tls.join_token_file": str(token),
            "tls.check_every": "1s",
            **changes,
        }
        config = cluster.data_dir / "storage.toml"
        config.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in options.items()))
        with self.log.open("wb") as log:
            self.process = subprocess.Popen([HEARTH, "storage", "--config", config], stdout=log, stderr=log)

    def start(self, **changes):
        self.spawn(**changes)
        until(lambda: self.process.poll() is not None or self.get("/readyz"), "the storage node is ready")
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
    """One `hearth up` without its own storage servers, and a storage node."""

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self.storage = StorageNode(self)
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
