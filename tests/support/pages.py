"""Runs the commands of a page of the documentation as they are written.

Private network and mount namespaces give the commands their default port and their own /var/lib/hearth. A code block
is left out only if `<!-- not run by the test: REASON -->` is on the line before it."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import tomllib

from support.harness import HEARTH, ROOT, RUNTIMES, until

BLOCK = re.compile(r"^(<!-- not run by the test: .+ -->\n)? *```(\w*)\n((?s:.*?))^ *```$", re.M)

# The real AWS CLI, except that its waiters poll every second instead of every 5 or 30 seconds.
AWS = f"""#!{sys.executable}
import sys, time
sleep = time.sleep
time.sleep = lambda seconds: sleep(min(seconds, 1))
import awscli.clidriver
sys.exit(awscli.clidriver.main())
"""
# Like the real sudo, this drops the caller's variables and PATH.
SUDO = '#!/bin/sh\nexec env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"\n'


def blocks(page):
    found = BLOCK.findall(page.read_text())
    assert 2 * len(found) == page.read_text().count("```"), f"{page} has a code block that is not recognised"
    return [code for marker, language, code in found if not marker and language in ("", "sh", "bash", "shell")]


class Reader:
    """Someone with a built checkout and two terminals: one for `hearth up`, and one for all other commands."""

    def __init__(self, path, namespaces):
        self.path, self.checkout = path, path / "checkout"
        self.enter = ["nsenter", f"--target={namespaces}", "--net", "--mount", f"--wdns={self.checkout}"]
        self.cluster = None
        for profile in tomllib.loads((ROOT / "Cargo.toml").read_text())["profile"]:
            (self.checkout / "target" / profile).mkdir(parents=True)
            (self.checkout / "target" / profile / "hearth").symlink_to(HEARTH)
        for file, text in ((self.checkout / ".venv/bin/aws", AWS), (path / "bin/sudo", SUDO)):
            file.parent.mkdir(parents=True)
            file.write_text(text)
            file.chmod(0o755)
        self.env = {"PATH": f"{path}/bin:/usr/bin:/bin", "HOME": str(path), "TMPDIR": str(path)}
        # An AWS CLI of the host must not stand in for the one that the page puts on PATH.
        (path / "bin/aws").symlink_to("/bin/false")

    def follow(self, page):
        """Runs the page, and returns what its commands printed."""
        return "".join(
            self.start_cluster(code) if re.search(r"hearth up\b", code) else self.run(code) for code in blocks(page)
        )

    def run(self, code):
        saved = self.path / "environment"
        command = [*self.enter, "bash", "-euxo", "pipefail", "-c", f"{code}\nenv -0 >{saved}"]
        done = subprocess.run(
            command, env=self.env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180
        )
        assert done.returncode == 0, done.stdout + done.stderr
        self.env = dict(entry.split("=", 1) for entry in saved.read_text().split("\0") if entry)
        return done.stdout

    def start_cluster(self, code):
        self.stop_cluster()
        screen = self.path / "screen"
        with screen.open("w") as out:
            self.cluster = subprocess.Popen(
                [*self.enter, "bash", "-euc", code], env=self.env, stdout=out, stderr=out, start_new_session=True
            )
        exports = lambda: re.findall(r"^ *(export \w+=\S+)\n", screen.read_text(), re.M)
        has_settings = lambda: "Then try:" in screen.read_text()
        until(lambda: has_settings() or self.cluster.poll() is not None, f"the settings in {screen}", 150)
        assert self.cluster.poll() is None, screen.read_text()
        return self.run("\n".join(exports()))

    def stop_cluster(self):
        """Ctrl-C."""
        if self.cluster and self.cluster.poll() is None:
            os.killpg(self.cluster.pid, signal.SIGINT)
            try:
                self.cluster.wait(70)
            except subprocess.TimeoutExpired:
                os.killpg(self.cluster.pid, signal.SIGKILL)
                raise


@contextlib.contextmanager
def new_reader(tmp_path):
    """A reader in namespaces of their own, whose cluster stops at the end."""
    # The runtime is there already, because the namespace has no network to install it from.
    (tmp_path / "lib/hearth/runtimes/python3.11").mkdir(parents=True)
    script = """ip link set lo up
        mount --bind -o ro "$1/python3.11" lib/hearth/runtimes/python3.11
        mount --rbind lib /var/lib
        echo ready
        exec cat"""
    command = ["unshare", "--net", "--mount", "sh", "-ec", script, "sh", RUNTIMES.resolve()]
    with subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as namespaces:
        assert namespaces.stdout.readline() == b"ready\n"
        reader = Reader(tmp_path, namespaces.pid)
        try:
            yield reader
        finally:
            reader.stop_cluster()
