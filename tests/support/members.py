"""Starts controllers that join a cluster, and runs `hearth controllers`."""

import json
import os
import socket
import subprocess
import urllib.error
import urllib.request

from support.harness import HEARTH, free_port, run_hearth, until


class Joining:
    """One `hearth controller` that belongs to no cluster yet."""

    def __init__(self, directory, id, cluster_id, data):
        nodes = json.loads((data / "cluster.json").read_text())["nodes"]
        first = next(node["addr"] for node in nodes if node["role"] == "controller")
        self.id, self.addr, self.admin = id, f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        self.dir = directory / f"controller-{id}"
        self.dir.mkdir()
        made = run_hearth("token", "create", "--role", "controller", "--data-dir", data)
        (self.dir / "token").write_text(made.stdout)
        config = self.dir / "controller.toml"
        config.write_text(
            f'node_id = {id}\ncluster_id = "{cluster_id}"\nlisten = "{self.addr}"\nadmin_listen = "{self.admin}"\n'
            f'data_dir = "{self.dir}/data"\n[peers]\n'
            f'[tls]\njoin_token_file = "{self.dir}/token"\njoin_at = ["{first}"]\n'
        )
        self.log = open(self.dir / "log", "wb")
        env = {**os.environ, "HEARTH_MASTER_KEY": (data / "master.key").read_text()}
        self.process = subprocess.Popen(
            [str(HEARTH), "controller", "--config", str(config)], env=env, stdout=self.log, stderr=self.log
        )
        until(lambda: socket.create_connection(self.addr.split(":")).close() is None, f"controller {id} listens")

    def blobs(self):
        return [p.name for p in (self.dir / "data" / "blobs").rglob("*") if p.is_file()]

    def readiness(self):
        """Status and reasons."""
        try:
            with urllib.request.urlopen(f"http://{self.admin}/readyz", timeout=30) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def stop(self):
        self.process.kill()
        self.process.wait()
        self.log.close()


def controllers(*words):
    def answered():
        done = run_hearth("controllers", *words, check=False)
        # It looks for one that responds within three seconds before it asks for anything.
        return "no controller responds" not in done.stderr and done

    done = until(answered, f"an answer to controllers {words}")
    return done.returncode, done.stdout, done.stderr


def roles(text):
    return {int(line.split()[0]): line.split()[2] for line in text.splitlines()[1:]}
