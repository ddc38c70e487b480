"""Runs the commands of a page of the documentation as they are written, and compares their output with the page's.

Private network and mount namespaces give the commands their default port and their own /var/lib/hearth. A `text` block
shows a part of the output of the commands before it: `...` matches any text, and white space, UUIDs and durations do not
count. A comment on the line before a block changes what the test does with it."""

import contextlib
import dataclasses
import os
import pathlib
import re
import signal
import subprocess
import sys

from support.harness import HEARTH, RUNTIMES, until

BLOCK = re.compile(r"^(?:<!-- (.+) -->\n)? *```(\w*)\n((?s:.*?))^ *```$", re.M)
MEASURED = re.compile(r"[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}|\b[\d.]+ m?s\b|(?<=Memory Used: )\d+")
SKIPPED = "not run by the test: "
SAVED = "the test saves this as "
REPEATED = "the test repeats this until it prints the output"
FAILING = "the test expects this to fail"
VARYING = "the test does not compare this output, which varies"

# The real AWS CLI, except that its waiters poll every second instead of every 5 or 30 seconds.
AWS = f"""#!{sys.executable}
import sys, time
sleep = time.sleep
time.sleep = lambda seconds: sleep(min(seconds, 1))
import awscli.clidriver
sys.exit(awscli.clidriver.main())
"""
# Like the real sudo, this drops the caller's variables and PATH.
SUDO = '#!/bin/sh\nexec env -i PATH={installed}:/usr/sbin:/usr/bin:/sbin:/bin "$@"\n'
PYTHON = f'#!/bin/sh\nexec {sys.executable} "$@"\n'


@dataclasses.dataclass
class Step:
    comment: str
    code: str
    output: str = ""

    @property
    def runs(self):
        return not self.comment.startswith(SKIPPED)

    def matches(self, printed):
        parts = map(essence, self.output.split("..."))
        return re.search(".*".join(map(re.escape, parts)), essence(printed))


def essence(output):
    """The output without white space, and without what differs in each run."""
    return "".join(MEASURED.sub("?", output).split())


def steps(text):
    """The commands and the files of a page, each with the output that the page shows for it."""
    blocks = BLOCK.findall(text)
    assert 2 * len(blocks) == text.count("```"), "the page has a code block that is not recognised"
    found = []
    for comment, language, code in blocks:
        if language in ("", "sh", "bash", "shell") or comment.startswith(SAVED):
            found.append(Step(comment, code))
        elif language == "text" and comment != VARYING:
            found[-1].output = code
    return found


class Reader:
    """Someone with a built checkout and two terminals: one for `hearth up`, and one for all other commands."""

    def __init__(self, path, namespaces):
        self.path, self.checkout = path, path / "checkout"
        self.enter = ["nsenter", f"--target={namespaces}", "--net", "--mount", f"--wdns={self.checkout}"]
        self.cluster = None
        self.timeout = 180
        for profile in ("demo", "release"):
            (self.checkout / "target" / profile).mkdir(parents=True)
            (self.checkout / "target" / profile / "hearth").symlink_to(HEARTH)
        # This stands for /usr/local/bin.
        self.installed = path / "bin"
        for file, text in (
            (self.checkout / ".venv/bin/aws", AWS),
            (self.checkout / ".venv/bin/python3", PYTHON),
            (self.installed / "sudo", SUDO.format(installed=self.installed)),
        ):
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
            file.chmod(0o755)
        self.env = {
            "PATH": f"{self.installed}:/usr/bin:/bin",
            "HOME": str(path),
            "TMPDIR": str(path),
            "PWD": str(self.checkout),
        }
        # An AWS CLI of the host must not stand in for the one that the page puts on PATH.
        self.install("aws", "/bin/false")

    def install(self, name, program):
        (self.installed / name).symlink_to(program)

    def follow(self, page):
        """Runs the page, and returns what its commands printed."""
        return "".join(self.take(step) for step in steps(page.read_text()) if step.runs)

    def take(self, step):
        if step.comment.startswith(SAVED):
            pathlib.Path(self.env["PWD"], step.comment.removeprefix(SAVED)).write_text(step.code)
            return ""
        if step.comment == REPEATED:
            assert step.output, f"nothing to wait for: {step.code}"

            def attempt():
                printed = self.run(f"{{\n{step.code}}} 2>&1 || true")
                if not step.matches(printed):
                    raise ValueError(printed)
                return printed

            return until(attempt, f"{step.output} from {step.code}", every=1)
        if step.comment == FAILING:
            printed = self.run(f"if {{\n{step.code}}} 2>&1; then false; fi")
        elif re.search(r"hearth up\b", step.code):
            printed = self.start_cluster(step.code)
        else:
            assert not step.comment, f"unknown comment: {step.comment}"
            printed = self.run(f"{{\n{step.code}}} 2>&1")
        assert step.matches(printed), f"the page shows\n{step.output}but the commands printed\n{printed}"
        return printed

    def run(self, code):
        """Runs commands in the second terminal, which keeps its directory and its variables."""
        saved = self.path / "environment"
        prologue = f'exec 9>&2; BASH_XTRACEFD=9; cd "{self.env["PWD"]}"; set -aeuxo pipefail'
        command = [*self.enter, "bash", "-ec", f"{prologue}\n{code}\nenv -0 >{saved}"]
        done = subprocess.run(
            command, env=self.env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=self.timeout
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
        self.run("\n".join(exports()))
        return screen.read_text()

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
def new_reader(tmp_path, runtimes=("python3.11",)):
    """A reader in namespaces of their own, whose cluster stops at the end."""
    # The runtimes are there already, because the namespace has no network to install them from.
    for runtime in runtimes:
        (tmp_path / "lib/hearth/runtimes" / runtime).mkdir(parents=True)
    script = f"""ip link set lo up
        for runtime in {" ".join(runtimes)}; do mount --bind -o ro "$1/$runtime" "lib/hearth/runtimes/$runtime"; done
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
