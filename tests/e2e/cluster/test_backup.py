"""A cluster is backed up while it is written to, destroyed, and created again from the file."""

import base64
import hashlib
import json
import os
import random
import shutil
import signal
import stat
import subprocess
import threading

import pytest

from support import at_rest
from support.harness import HEARTH, ROLE, Cluster, active, create, invoke, run_hearth, until, zipped
from support.members import Joining, controllers, roles

CODE = "def handler(e, c):\n    return {name!r}\n"


def refused(done, *words):
    """A rejection is one line and a code."""
    assert done.returncode != 0
    lines = [line for line in done.stderr.splitlines() if line]
    assert len(lines) == 1 and lines[0].startswith("hearth: "), done.stderr
    for word in words:
        assert word in lines[0], done.stderr


class Writer(threading.Thread):
    """Creates and changes functions until told to stop; remembers what was acknowledged, and when a call began."""

    def __init__(self, client):
        super().__init__(daemon=True)
        self.client, self.stopping, self.acknowledged, self.errors = client, threading.Event(), [], []

    def run(self):
        number = 0
        while not self.stopping.is_set():
            name = f"load-{number:04}"
            try:
                self.client.create_function(
                    FunctionName=name,
                    Runtime="python3.11",
                    Role=ROLE,
                    Handler="app.handler",
                    Code={"ZipFile": zipped({"app.py": CODE.format(name=name)})},
                    Tags={"number": str(number)},
                )
                self.acknowledged.append(name)
            except Exception as error:  # told by the test
                self.errors.append(repr(error))
            number += 1

    def stop(self):
        self.stopping.set()
        self.join(30)


def described(client, name):
    document = client.get_function(FunctionName=name)
    return (
        document["Configuration"]["CodeSha256"],
        document["Configuration"].get("Environment"),
        document.get("Tags", {}),
        document.get("Concurrency", {}),
    )


def make_functions(client):
    names = [f"kept-{number}" for number in range(6)]
    for number, name in enumerate(names):
        create(
            client,
            name,
            {"app.py": CODE.format(name=name), "filler": os.urandom(200_000 * number)},
            Tags={"team": f"t{number}"},
            Environment={"Variables": {"NUMBER": str(number)}},
        )
    client.put_function_concurrency(FunctionName=names[0], ReservedConcurrentExecutions=7)
    client.put_function_concurrency(FunctionName=names[1], ReservedConcurrentExecutions=0)
    client.update_function_code(FunctionName=names[2], ZipFile=zipped({"app.py": CODE.format(name="second")}))
    active(client, names[2])
    client.delete_function(FunctionName=names[5])
    return names[:5]


def test_a_restore_has_all_that_was_acknowledged_before_the_backup(tmp_path):
    cluster = Cluster(tmp_path / "c", controllers=3, workers=2, gateways=1).start()
    file = tmp_path / "backup.tar"
    writer = None
    try:
        client = cluster.client()
        names = make_functions(client)
        writer = Writer(cluster.client())
        writer.start()
        until(lambda: len(writer.acknowledged) >= 10, "the load writes")
        before = list(writer.acknowledged)
        done = run_hearth("backup", file, "--data-dir", tmp_path / "c" / "data")
        until(lambda: len(writer.acknowledged) > len(before) + 2, "the load goes on during and after the backup")
        writer.stop()
        assert not writer.errors, writer.errors[:3]
        assert "every digest is right" in done.stdout, done.stdout
        assert "master.key" in done.stdout and "HEARTH_MASTER_KEY" in done.stdout, "what else is to be kept"
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
        assert [p.name for p in tmp_path.iterdir() if "backup.tar" in p.name] == ["backup.tar"]
        then = {name: described(client, name) for name in names + before}
        old_id = json.loads((tmp_path / "c" / "data" / "cluster.json").read_text())["cluster_id"]
    finally:
        if writer:
            writer.stop()
        cluster.kill_everything()
    shutil.copy(tmp_path / "c" / "data" / "master.key", tmp_path)
    # What the workers had started ends a moment after them, and may still create files.
    until(lambda: shutil.rmtree(tmp_path / "c") is None, "the old cluster's directory is removed")

    assert "every digest is right" in run_hearth("backup", "verify", file).stdout
    data = tmp_path / "restored"
    run_hearth("restore", file, "--data-dir", data)
    new_id = json.loads((data / "cluster.json").read_text())["cluster_id"]
    assert new_id != old_id, "nodes of the old cluster cannot mix with the new"
    shutil.copy(tmp_path / "master.key", data)
    restored = at_rest.restored(data, tmp_path)
    joining = []
    try:
        client = restored.client()
        assert {name: described(client, name) for name in then} == then
        for name in names + random.sample(before, 5):
            if name == names[1]:
                with pytest.raises(client.exceptions.TooManyRequestsException):
                    invoke(client, name)
                continue
            until(lambda: client.get_function_configuration(FunctionName=name)["State"] == "Active", f"{name} active")
            # What is reserved for a function may take a moment to come to the new workers.
            response, payload = until(lambda: invoke(client, name), f"an answer of {name}")
            expected = "second" if name == names[2] else name
            assert (response["StatusCode"], payload) == (200, expected)
        with pytest.raises(client.exceptions.ResourceNotFoundException):
            client.get_function(FunctionName="kept-5")

        joining = [Joining(tmp_path, id, new_id, data) for id in (2, 3)]
        for one in joining:
            code, text, error = controllers("add", one.id, one.addr, "--data-dir", data)
            assert code == 0 and roles(text)[one.id] == "voter", (text, error)
        create(client, "after", {"app.py": CODE.format(name="after")})
        assert invoke(client, "after")[1] == "after"
        again = tmp_path / "again.tar"
        run_hearth("backup", again, "--controller", joining[0].addr, "--data-dir", data)
        assert "every digest is right" in run_hearth("restore", again, "--dry-run").stdout
    finally:
        for one in joining:
            one.stop()
        restored.stop()


def test_an_invalid_backup_is_rejected_with_one_line(tmp_path):
    with Cluster(tmp_path / "c") as cluster:
        file = tmp_path / "backup.tar"
        client = cluster.client()
        create(client, "f", {"app.py": CODE.format(name="f"), "filler": os.urandom(300_000)})
        run_hearth("backup", file, "--data-dir", tmp_path / "c" / "data")
        other = tmp_path / "other.tar"
        run_hearth("backup", other, "--data-dir", tmp_path / "c" / "data")
        names, again = (
            subprocess.run(["tar", "tf", one], capture_output=True, text=True, check=True).stdout.splitlines()
            for one in (file, other)
        )
        assert names[:2] == ["manifest.json", "metadata.json"] and names[-1] == "digest.sha256", names
        assert {name.split("/")[0] for name in set(names) & set(again)} >= {"storage", "messages", "blobs"}
    good = file.read_bytes()
    assert hashlib.sha256(good[:-2048]).hexdigest().encode() in good[-2048:]

    bad = tmp_path / "bad.tar"
    offsets = random.Random(7).sample(range(len(good)), 40)
    for offset in [0, 512, len(good) - 1, *offsets]:
        changed = bytearray(good)
        changed[offset] ^= 1 << (offset % 8)
        bad.write_bytes(changed)
        done = run_hearth("backup", "verify", bad, check=False)
        assert done.returncode != 0, f"the bit flipped at {offset} is noticed"
    refused(done, "bad.tar")
    data = tmp_path / "data"
    refused(run_hearth("restore", bad, "--data-dir", data, check=False), "bad.tar")
    bad.write_bytes(good[: len(good) // 2])
    refused(run_hearth("restore", bad, "--data-dir", data, check=False), "truncated")
    bad.write_bytes(good.replace(b'"format_version": 3', b'"format_version": 9', 1))
    refused(run_hearth("restore", bad, "--data-dir", data, check=False), "format 9")
    assert not data.exists(), "nothing is left of what failed"
    data.mkdir()
    (data / "precious").write_text("x")
    refused(run_hearth("restore", file, "--data-dir", data, check=False), "not empty")
    refused(
        run_hearth("backup", tmp_path / "none.tar", "--data-dir", tmp_path / "c" / "data", check=False),
        "no controller responds",
    )
    assert not (tmp_path / "none.tar").exists()


def test_a_backup_that_is_interrupted_leaves_nothing(tmp_path):
    with Cluster(tmp_path / "c") as cluster:
        data, file = tmp_path / "c" / "data", tmp_path / "backup.tar"

        def left():
            return [path for path in tmp_path.iterdir() if path.name.startswith(file.name)]

        def start_backup(number):
            # Whoever started these tests may have had them ignore the signal, and children inherit that.
            return subprocess.Popen(
                [str(HEARTH), "backup", str(file), "--data-dir", str(data)],
                stderr=subprocess.PIPE,
                preexec_fn=lambda: signal.signal(number, signal.SIG_DFL),
            )

        create(cluster.client(), "f", {"app.py": CODE.format(name="f")})
        # Who reads the code waits for ever: nobody writes into the pipe.
        digest = base64.b64decode(cluster.client().get_function_configuration(FunctionName="f")["CodeSha256"]).hex()
        [blob] = data.glob(f"controller-*/blobs/{digest[:2]}/*{digest[2:]}")
        blob.unlink()
        os.mkfifo(blob)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            running = start_backup(number)
            until(left, "a backup has begun")
            waiting = start_backup(number)
            assert waiting.stderr.readline() == b"waiting until another backup is complete\n"
            for process in (waiting, running):
                process.send_signal(number)
                assert process.wait(30) == 128 + number
            assert left() == []


def test_a_disaster_is_recovered_from_with_the_same_cluster_id(tmp_path):
    cluster = Cluster(tmp_path / "c").start()
    try:
        client = cluster.client()
        create(client, "f", {"app.py": CODE.format(name="f")})
        run_hearth("backup", tmp_path / "b", "--data-dir", tmp_path / "c" / "data")
        create(client, "g", {"app.py": CODE.format(name="g")})
        cluster_id = json.loads((tmp_path / "c" / "data" / "cluster.json").read_text())["cluster_id"]
    finally:
        cluster.kill_everything()
    data = tmp_path / "restored"
    run_hearth("restore", tmp_path / "b", "--data-dir", data, "--same-cluster")
    assert json.loads((data / "cluster.json").read_text())["cluster_id"] == cluster_id
    shutil.copy(tmp_path / "c" / "data" / "master.key", data)

    def copied():
        shutil.rmtree(data / "worker-101", ignore_errors=True)
        return shutil.copytree(tmp_path / "c" / "data" / "worker-101", data / "worker-101", symlinks=True)

    # The worker's data dir of before the disaster is used again. What it had started ends a moment after it, and files
    # go meanwhile.
    until(copied, "the worker's data dir is copied")
    with at_rest.restored(data, tmp_path) as restored:
        client = restored.client()
        assert invoke(client, "f")[1] == "f"
        create(client, "g", {"app.py": CODE.format(name="a new g")})
        assert invoke(client, "g")[1] == "a new g"
