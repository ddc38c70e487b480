"""What `hearth` says on the command line when something is not as it must be."""

import os
import pathlib
import pty
import select
import shutil
import socket
import subprocess
import tempfile

import pytest

from support.harness import HEARTH, RUNTIMES, Cluster, active, create, invoke, run_hearth, zipped


def refused(done, *texts):
    assert done.returncode != 0
    last = done.stderr.strip().splitlines()[-1]
    assert last.startswith(("hearth: ", "error: ")) or "error:" in done.stderr, done.stderr
    for text in texts:
        assert text in done.stderr, done.stderr
    assert "panicked" not in done.stderr


def test_help_teaches():
    text = run_hearth("--help", check=False).stdout
    for word in ("up", "controller", "worker", "gateway", "runtime", "status"):
        assert word in text
    assert "127.0.0.1:9100" in run_hearth("up", "--help", check=False).stdout


class Terminal(Cluster):
    """`hearth up` as a person starts it: on a terminal, where Ctrl-C stops it."""

    def __enter__(self):
        self.pid, self.screen = pty.fork()
        if self.pid == 0:
            os.execv(self.command()[0], self.command())
        self.text = ""
        return self

    def __exit__(self, *_):
        os.close(self.screen)  # the end of a terminal ends its processes
        self.exit_code = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])

    def read(self, word=None):
        """Text on the screen, read until this word is there. Without a word: until the process ends."""
        while word is None or word not in self.text:
            assert select.select([self.screen], [], [], 150)[0], f"nothing more on the screen: {self.text}"
            try:
                self.text += os.read(self.screen, 4096).decode()
            except OSError:  # the process has ended
                break
        return self.text


@pytest.fixture
def memory_path(tmp_path):
    """A directory in memory. On a busy disk, a worker would rightly warn that writes stall."""
    subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=700", "tmpfs", tmp_path], check=True)
    yield tmp_path
    subprocess.run(["umount", "-l", tmp_path], check=True)


@pytest.mark.parametrize("workers", [1, 2])
def test_a_terminal_shows_progress_and_next_steps(memory_path, workers):
    """The log goes to a file. Only its warnings are on the screen too, and this start has none."""
    with Terminal(memory_path, workers=workers) as terminal:
        lines = [line.strip() for line in terminal.read("/#signin=").splitlines()]
        assert lines[0].startswith("Starting 1 controller, "), terminal.text
        assert len([line for line in lines if line.endswith(" is ready")]) == 2 + workers, terminal.text
        assert any(line.startswith("export AWS_ENDPOINT_URL=http://127.0.0.1:") for line in lines), terminal.text
        assert any(line.startswith("aws --endpoint-url ") for line in lines), terminal.text
        assert not any(word in terminal.text for word in ("INFO", "WARN", "ERROR")), terminal.text
        assert len(lines) < 29, terminal.text

        os.write(terminal.screen, b"\x03")
        last = terminal.read().splitlines()[-1]
        assert last.startswith("Stopping"), terminal.text
    assert terminal.exit_code == 0
    assert "stopping the cluster" in (memory_path / "data/logs/up.log").read_text()


def test_try_shows_whether_a_cluster_works(cluster):
    info = cluster.info
    env = {"HEARTH_ACCESS_KEY_ID": info["access_key_id"], "HEARTH_SECRET_ACCESS_KEY": info["secret_access_key"]}
    gateway = info["endpoint"].removeprefix("http://")
    done = run_hearth("try", "--gateway", gateway, env=env, check=False)
    assert done.returncode == 0 and "1 invocations, 0 failed" in done.stdout, done.stderr
    secure = ("try", "--gateway", f"https://{gateway}")
    refused(run_hearth(*secure, env=env, check=False), "no verified TLS connection")
    done = run_hearth(*secure, "--no-verify-ssl", env=env)
    done = run_hearth("try", env=cluster.env(), check=False)
    assert done.returncode == 0, f"with the variables of AWS clients: {done.stderr}"
    done = run_hearth("try", "--gateway", gateway, "--for", "1s", env=env, check=False)
    assert done.returncode == 0 and " invocations, 0 failed" in done.stdout, done.stderr
    assert not [
        f for f in cluster.client().list_functions()["Functions"] if f["FunctionName"].startswith("hearth-try-")
    ]
    refused(
        run_hearth("try", "--gateway", gateway, env={**env, "HEARTH_SECRET_ACCESS_KEY": "wrong"}, check=False),
        "create the function",
    )


def test_a_port_in_use_is_named(tmp_path):
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        refused(
            run_hearth("up", "--data-dir", tmp_path, "--listen", f"127.0.0.1:{port}", check=False),
            f"127.0.0.1:{port}",
            "in use",
        )


def test_an_address_of_another_machine_is_named(tmp_path):
    refused(
        run_hearth("up", "--data-dir", tmp_path, "--listen", "192.0.2.1:9100", check=False),
        "192.0.2.1:9100 is not an address of this machine",
        "--listen",
    )


def test_two_controllers_are_rejected(tmp_path):
    refused(
        run_hearth("up", "--data-dir", tmp_path, "--listen", "127.0.0.1:0", "--controllers", "2", check=False),
        "1, 3 or 5",
    )


def test_auth_any_is_for_loopback_only(tmp_path):
    refused(run_hearth("up", "--data-dir", tmp_path, "--listen", "0.0.0.0:0", "--auth", "any", check=False), "loopback")


def test_an_unknown_key_in_a_config_file_is_rejected(tmp_path):
    for role in ("controller", "worker", "gateway"):
        sample = run_hearth(role, "--sample", check=False)
        assert sample.returncode == 0 and "#" in sample.stdout
        file = tmp_path / f"{role}.toml"
        file.write_text("colour = 'blue'\n")
        refused(run_hearth(role, "--config", file, check=False), "colour")


def test_a_missing_config_file_is_named(tmp_path):
    refused(run_hearth("worker", "--config", tmp_path / "none.toml", check=False), "none.toml")


def test_without_root_it_says_what_is_needed():
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        os.chmod(directory, 0o777)
        binary = pathlib.Path(directory) / "hearth"
        shutil.copy(HEARTH, binary)
        binary.chmod(0o755)
        done = subprocess.run(
            [
                "setpriv",
                "--reuid",
                "65534",
                "--regid",
                "65534",
                "--clear-groups",
                str(binary),
                "up",
                "--data-dir",
                f"{directory}/d",
                "--listen",
                "127.0.0.1:0",
                "--runtimes-dir",
                str(RUNTIMES),
            ],
            capture_output=True,
            text=True,
            timeout=150,
        )
    refused(done, "root")


def test_the_data_dir_of_another_cluster_is_rejected(tmp_path):
    for one in ("a", "b"):
        cluster = Cluster(tmp_path / one).start()
        cluster.stop()
    data = tmp_path / "a" / "data"
    controller = next(p for p in data.iterdir() if p.is_dir() and p.name.startswith("controller"))
    shutil.rmtree(controller)
    shutil.copytree(tmp_path / "b" / "data" / controller.name, controller)
    done = run_hearth("up", "--data-dir", data, "--listen", "127.0.0.1:0", "--runtimes-dir", RUNTIMES, check=False)
    refused(done, "belongs to cluster")


@pytest.mark.parametrize("marker, found", [(None, "an older format"), ("99\n", "format 99")])
@pytest.mark.parametrize("role", ["up", "controller", "worker", "storage"])
def test_a_data_dir_of_another_format_is_rejected_and_stays_untouched(tmp_path, role, marker, found):
    data = tmp_path / "data"
    (data / "blobs").mkdir(parents=True)
    (data / "blobs" / "one").write_text("precious")
    (data / "lock").write_text("1\n")
    if marker:
        (data / "format").write_text(marker)

    def contents():
        return {
            p: (p.stat().st_mode, p.stat().st_mtime_ns, p.is_file() and p.read_bytes())
            for p in (data, *data.rglob("*"))
        }

    before, config = contents(), tmp_path / "node.toml"
    config.write_text(f'data_dir = "{data}"\n')
    words = ("--data-dir", data, "--listen", "127.0.0.1:0") if role == "up" else ("--config", config)
    refused(run_hearth(role, *words, check=False), f"has {found}", "Nothing was changed")
    assert contents() == before


def test_a_data_dir_is_used_by_one_cluster_at_a_time(tmp_path):
    with Cluster(tmp_path):
        refused(
            run_hearth(
                "up",
                "--data-dir",
                tmp_path / "data",
                "--listen",
                "127.0.0.1:0",
                "--runtimes-dir",
                RUNTIMES,
                check=False,
            ),
            "in use",
        )


def test_auth_any_takes_every_credential_and_twelve_digits_are_the_account(tmp_path):
    import boto3

    with Cluster(tmp_path, extra=["--auth", "any"]) as cluster:

        def client(key):
            return boto3.client(
                "lambda",
                endpoint_url=cluster.info["endpoint"],
                region_name="us-east-1",
                aws_access_key_id=key,
                aws_secret_access_key="anything",
            )

        mine, theirs = client("111122223333"), client("test")
        made = create(mine, "f", {"app.py": "def handler(e, c):\n    return c.invoked_function_arn\n"})
        assert ":111122223333:" in made["FunctionArn"]
        assert invoke(mine, "f", 1)[1] == made["FunctionArn"]
        assert theirs.list_functions()["Functions"] == []
        with pytest.raises(theirs.exceptions.ResourceNotFoundException):
            theirs.invoke(FunctionName="f")


def test_a_single_process_comes_back_with_its_versions_layers_and_roles(tmp_path):
    with Cluster(tmp_path) as cluster:
        assert len({node["pid"] for node in cluster.info["nodes"]}) == 1
        client, iam = cluster.with_role().client(), cluster.client(service="iam")
        [role] = iam.list_roles()["Roles"]
        layer = client.publish_layer_version(LayerName="l", Content={"ZipFile": zipped({"python/lib.py": "VALUE = 7"})})
        code = "import lib\ndef handler(e, c):\n    return [%r, c.function_version, lib.VALUE]\n"
        create(client, "f", {"app.py": code % "one"}, Layers=[layer["LayerVersionArn"]], Publish=True)
        client.create_alias(FunctionName="f", Name="live", FunctionVersion="1")
        client.update_function_code(FunctionName="f", ZipFile=zipped({"app.py": code % "two"}), Publish=True)
        active(client, "f")
        cluster.kill_everything()
        cluster.start()
        client = cluster.client()
        results = [invoke(client, "f", Qualifier=qualifier)[1] for qualifier in ("1", "2", "live", "$LATEST")]
        assert results == [["one", "1", 7], ["two", "2", 7], ["one", "1", 7], ["two", "$LATEST", 7]]
        stored = client.get_layer_version(LayerName="l", VersionNumber=1)
        assert stored["Content"]["CodeSize"] == layer["Content"]["CodeSize"]
        assert cluster.client(service="iam").list_roles()["Roles"] == [role]
        status = run_hearth("status", "--data-dir", tmp_path / "data", check=False)
        assert status.returncode == 0 and "worker" in status.stdout, status


def test_the_error_for_an_unknown_runtime_names_known_ones(tmp_path):
    done = run_hearth("runtime", "install", "cobol85", "--runtimes-dir", tmp_path, check=False)
    refused(done, "cobol85", "python3.11")
    assert "python3.11" in run_hearth("runtime", "list", "--runtimes-dir", RUNTIMES, check=False).stdout


class WithoutCgroups(Cluster):
    """`hearth up` in a mount namespace without any cgroup mount; the host's own mounts stay as they are."""

    def command(self):
        hide = (
            "awk '$3 ~ /^cgroup2?$/ {print $2}' /proc/mounts | tac | while read -r m; do umount \"$m\" || exit 9; done; "
            "! grep -qE ' cgroup2? ' /proc/mounts && exec \"$@\""
        )
        return ["unshare", "-m", "--propagation", "private", "sh", "-c", hide, "sh", *super().command()]


def test_a_host_without_cgroups_is_rejected_unless_allowed(tmp_path):
    refusing = WithoutCgroups(tmp_path / "refused")
    done = subprocess.run(refusing.command(), capture_output=True, text=True, timeout=150)
    refused(done, "cgroup")
    errors = [line for line in done.stderr.splitlines() if line.startswith(("hearth: ", "error: "))]
    assert len(errors) == 1 and "--allow-no-cgroups" in errors[0], done.stderr

    allowed = WithoutCgroups(tmp_path / "allowed", extra=["--allow-no-cgroups"]).start()
    try:
        create(allowed.client(), "f", {"app.py": "def handler(e, c):\n    return e\n"})
        assert invoke(allowed.client(), "f", 7)[1] == 7
        assert "WITHOUT memory, process and CPU limits" in allowed.output()
    finally:
        allowed.stop()
