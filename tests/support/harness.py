"""Starts real clusters with `hearth up` and gives real clients for them. Waits for conditions, never for time."""

import base64
import contextlib
import glob
import http.client
import io
import json
import os
import pathlib
import random
import signal
import socket
import subprocess
import tempfile
import threading
import time
import zipfile

import boto3
import botocore.config

ROOT = pathlib.Path(__file__).resolve().parents[2]
# The executable under test.
HEARTH = pathlib.Path(os.environ.get("HEARTH") or ROOT / "target/debug/hearth").absolute()
RUNTIMES = pathlib.Path(os.environ.get("HEARTH_RUNTIMES", ROOT / "target" / "runtimes"))
BOOTSTRAP = ROOT / "target" / "examples" / "bootstrap"
# boto3 finds the model of Hearth's own API here: `cluster.client(service="hearth")`.
os.environ["AWS_DATA_PATH"] = str(ROOT / "tests" / "support" / "aws_models")
ROLE = "arn:aws:iam::000000000000:role/demo"


class CommandError(Exception):
    """A command has exited with an error. It is to a command what `ClientError` is to an API call."""


def until(condition, what, timeout=60.0, every=0.02):
    """Returns the first true value of `condition()`, or fails with `what` if there is none in time.

    A failed assertion or a programming mistake in the condition fails the test at once. Any other exception, such as a
    rejected request or a missing file, means "not yet", and the last one is reported.

    The pause between two checks is at least `every` seconds. Checks cost CPU time, so it grows to an eighth of the wait so far
    and to five times the duration of the last check, up to half a second."""
    start = time.monotonic()
    deadline = start + timeout
    last = None
    is_late = False
    while not is_late:
        # Whoever got no CPU until the deadline looks once more.
        checked = time.monotonic()
        is_late = checked >= deadline
        try:
            value = condition()
            if value:
                return value
        except AssertionError, AttributeError, NameError, TypeError:
            raise
        except Exception as error:
            last = error
        now = time.monotonic()
        time.sleep(every and max(every, min(max((now - start) / 8, (now - checked) * 5), 0.5)))
    raise AssertionError(f"not within {timeout} s: {what}; last error: {last!r}")


def until_equal(read, expected, what, **options):
    """Waits until `read()` returns `expected`. Unlike `until`, it reports the last value if that does not happen."""

    def is_equal():
        if (found := read()) != expected:
            raise ValueError(f"found {found!r}, expected {expected!r}")
        return True

    until(is_equal, what, **options)


def collected_if(condition):
    """A decorator for a test that only some suites run. The others do not collect it: a skip means that the host lacks
    something."""

    def decorate(test):
        test.__test__ = bool(condition)
        return test

    return decorate


def own_ports():
    """This test process's share of the ports from 10000 to 14999. It starts at random, because two runs may overlap."""
    count = 5_000 // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", 1))
    first = 10_000 + count * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % 5_000
    start = random.randrange(count)
    return iter([first + (start + offset) % count for offset in range(count)])


PORTS = own_ports()


def free_port():
    """A port of loopback for a process that is yet to start. Nobody else takes it until then: each is given once,
    `hearth up` has those from 15000, and the kernel those from 32768."""
    for port in PORTS:
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        return port
    raise AssertionError("this process has used all its ports: lower TEST_JOBS")


def zipped(files):
    """A zip archive of {name: text or bytes}; `bootstrap`, `wrapper` and extensions are executable."""
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, content in files.items():
            info = zipfile.ZipInfo(name, (2024, 1, 1, 0, 0, 0))
            info.external_attr = (
                0o755 if name in ("bootstrap", "wrapper") or name.startswith("extensions/") else 0o644
            ) << 16
            archive.writestr(info, content, zipfile.ZIP_DEFLATED)
    return out.getvalue()


class Cluster:
    """One `hearth up`, which runs during a `with` block. `options` is the text of its options file."""

    def __init__(
        self,
        data_dir,
        controllers=1,
        workers=1,
        gateways=1,
        extra=(),
        network="isolated",
        executable=HEARTH,
        runtimes=RUNTIMES,
        installs_runtimes=False,
        options=None,
    ):
        self.data_dir = pathlib.Path(data_dir)
        self.executable = executable
        self.runtimes = runtimes
        self.ready_file = self.data_dir / "ready.json"
        self.shape = (controllers, workers, gateways)
        self.extra = list(extra)
        # The nodes' data, which `--data-dir` names. The log and the options are beside it.
        self.data = self.data_dir / "data"
        if options is not None:
            self.data_dir.mkdir(parents=True, exist_ok=True)
            (self.data_dir / "options.toml").write_text(options)
            self.extra += ["--options", str(self.data_dir / "options.toml")]
        # Tests share the runtimes, and some need one to be missing.
        if not installs_runtimes:
            self.extra.append("--no-runtime-install")
        # On loopback nobody is there to be reached, and tests leave the host's network alone.
        self.network = network
        self.process = None

    def __enter__(self):
        return self if self.process else self.start()

    def __exit__(self, *_):
        self.stop()

    def command(self):
        controllers, workers, gateways = self.shape
        return [
            str(self.executable),
            "up",
            "--data-dir",
            str(self.data),
            "--listen",
            "127.0.0.1:0",
            "--controllers",
            str(controllers),
            "--workers",
            str(workers),
            "--gateways",
            str(gateways),
            "--ready-file",
            str(self.ready_file),
            "--runtimes-dir",
            str(self.runtimes),
            "--network",
            self.network,
            *self.extra,
        ]

    def start(self, timeout=150):
        self.data_dir.mkdir(parents=True, exist_ok=True)
        self.ready_file.unlink(missing_ok=True)
        self.log = open(self.data_dir / "up.log", "ab")
        self.process = subprocess.Popen(self.command(), stdout=self.log, stderr=self.log)

        def ready():
            if self.process.poll() is not None:
                raise SystemExit(f"hearth up ended: {self.output()[-4000:]}")
            return self.ready_file.exists()

        try:
            until(ready, f"cluster ready; log: {self.data_dir}/up.log", timeout)
        except BaseException:
            self.process.kill()
            self.process.wait()
            raise
        return self

    def output(self):
        return (self.data_dir / "up.log").read_text(errors="replace")

    @property
    def info(self):
        return json.loads(self.ready_file.read_text())

    @property
    def master_key_file(self):
        return self.data / "master.key"

    def nodes(self, role):
        return [node for node in self.info["nodes"] if node["role"] == role]

    def storage_pid(self):
        """The process with the SQL. It is the cluster's only one, unless each node has its own."""
        tasks = pathlib.Path(f"/proc/{self.process.pid}/task").glob("*/children")
        children = [pid for task in tasks for pid in task.read_text().split()]
        own = [pid for pid in children if b"__storage" in pathlib.Path(f"/proc/{pid}/cmdline").read_bytes()]
        return int(own[0]) if own else self.process.pid

    def client(self, endpoint=None, service="lambda", retries=0, **config):
        info = self.info
        return boto3.client(
            service,
            endpoint_url=endpoint or info["endpoint"],
            region_name=info["region"],
            aws_access_key_id=info["access_key_id"],
            aws_secret_access_key=info["secret_access_key"],
            config=botocore.config.Config(
                **{"retries": {"max_attempts": retries}, "read_timeout": 60, "connect_timeout": 5, **config}
            ),
        )

    def console_url(self, gateway=0):
        return self.info["consoles"][gateway]

    def console_link(self, env=None):
        """A link that signs in once: as the root user, or with the credentials in the variables `env`."""
        command = [self.executable, "console"]
        done = subprocess.run(command, env=self.env() | (env or {}), capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def with_role(self):
        """Creates `ROLE`, with the permissions for all sources and destinations."""
        trust = {"Effect": "Allow", "Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"}
        iam, name = self.client(service="iam", retries=5), ROLE.rsplit("/", 1)[1]
        iam.create_role(
            RoleName=name, AssumeRolePolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": [trust]})
        )
        iam.attach_role_policy(RoleName=name, PolicyArn="arn:aws:iam::aws:policy/AdministratorAccess")
        return self

    def leader(self):
        """The controller that says it leads, or None."""
        for node in self.nodes("controller"):
            try:
                connection = http.client.HTTPConnection(node["admin_addr"], timeout=2)
                connection.request("GET", "/metrics")
                text = connection.getresponse().read().decode()
            except OSError, http.client.HTTPException:
                continue
            if any(line.startswith("hearth_raft_is_leader") and line.endswith(" 1") for line in text.splitlines()):
                return node
        return None

    def env(self):
        info = self.info
        return {
            **os.environ,
            "AWS_ENDPOINT_URL": info["endpoint"],
            "AWS_ACCESS_KEY_ID": info["access_key_id"],
            "AWS_SECRET_ACCESS_KEY": info["secret_access_key"],
            "AWS_DEFAULT_REGION": info["region"],
            "AWS_PAGER": "",
        }

    def kill(self, node):
        """SIGKILL for one node; returns when the supervisor has it back and ready."""
        assert node["pid"], f"{node} does not run; 0 would be every process of this group"
        os.kill(node["pid"], signal.SIGKILL)

    def wait_restarted(self, node, timeout=120):
        def back():
            now = next(n for n in self.info["nodes"] if (n["role"], n["id"]) == (node["role"], node["id"]))
            return now["pid"] != node["pid"] and now.get("ready", True)

        until(back, f"{node['role']} {node['id']} back after a kill", timeout)

    def kill_everything(self):
        pids = [node["pid"] for node in self.info["nodes"] if node["pid"]]
        os.kill(self.process.pid, signal.SIGKILL)
        for pid in set(pids):
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        self.process.wait()
        until(lambda: not any(alive(pid) for pid in pids), "every process gone")

    def stop(self):
        if self.process and self.process.poll() is None:
            self.process.send_signal(signal.SIGINT)
            try:
                self.process.wait(10)
            except subprocess.TimeoutExpired:
                # Invocations that a test left behind have longer than tests do; a second signal ends them.
                self.process.send_signal(signal.SIGINT)
            try:
                self.process.wait(60)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
                raise AssertionError("hearth up did not stop within 70 s of SIGINT") from None
        self.log.close()


@contextlib.contextmanager
def running(*shape, **options):
    """A cluster for a program that is no test. Its data is on the disk of the checkout, as /tmp may be memory."""
    with tempfile.TemporaryDirectory(prefix="cluster-", dir=ROOT / "target") as data:
        with Cluster(data, *shape, **options) as cluster:
            yield cluster


class Threads:
    """What runs `self.threads` while it is entered; each of them ends soon after `self.stopping` is set."""

    def __init__(self):
        self.stopping, self.lock = threading.Event(), threading.Lock()
        self.threads = []

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        for thread in self.threads:
            thread.join(90)
            assert not thread.is_alive(), "a client hangs"


def alive(pid):
    try:
        with open(f"/proc/{pid}/stat") as stat:
            return stat.read().rsplit(")", 1)[1].split()[0] not in ("Z", "X")
    except FileNotFoundError, ProcessLookupError:
        return False


def processes(marker, folder="tmp"):
    """Processes of this host, by pid, that are in the sandbox which has this file in this folder."""
    return [int(path.split("/")[2]) for path in glob.glob(f"/proc/[0-9]*/root/{folder}/{marker}")]


def release(marker):
    """Deletes this file from /tmp of each sandbox, which lets code that waits for that continue. Returns whether there was one."""
    paths = glob.glob(f"/proc/[0-9]*/root/tmp/{marker}")
    for path in paths:
        # The processes of one sandbox share the file, and may exit meanwhile.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            os.unlink(path)
    return bool(paths)


def is_frozen(pid):
    """Whether the process is in a frozen control group, whichever version of them freezes here."""
    for line in pathlib.Path(f"/proc/{pid}/cgroup").read_text().splitlines():
        number, controllers, path = line.split(":", 2)
        files = {"0": [f"unified{path}/cgroup.events", f"{path}/cgroup.events"]}.get(number, [])
        files += [f"freezer{path}/freezer.state"] if controllers == "freezer" else []
        states = [
            file.read_text() for file in (pathlib.Path(f"/sys/fs/cgroup/{file}") for file in files) if file.exists()
        ]
        if any("frozen 1" in text or text.strip() == "FROZEN" for text in states):
            return True
    return False


def create(client, name, files, runtime="python3.11", handler="app.handler", wait=True, role=ROLE, **members):
    response = client.create_function(
        FunctionName=name, Runtime=runtime, Role=role, Handler=handler, Code={"ZipFile": zipped(files)}, **members
    )
    if wait:
        active(client, name)
    return response


def permit_service(client, function, service, **members):
    """Lets a service, such as "sns", invoke a function."""
    principal = f"{service}.amazonaws.com"
    client.add_permission(
        FunctionName=function, StatementId=service, Action="lambda:InvokeFunction", Principal=principal, **members
    )


def log_messages(logs, group, **members):
    """The messages of all pages of a log group."""
    pages = logs.get_paginator("filter_log_events").paginate(logGroupName=group, **members)
    return [event["message"] for page in pages for event in page["events"]]


def active(client, name):
    def settled():
        document = client.get_function_configuration(FunctionName=name)
        assert document["State"] != "Failed", f"{name}: {document.get('StateReason')}"
        assert document.get("LastUpdateStatus") != "Failed", f"{name}: {document.get('LastUpdateStatusReason')}"
        return document["State"] == "Active" and document["LastUpdateStatus"] == "Successful"

    until(settled, f"{name} active")


def invoke(client, name, payload=None, **members):
    """The response with its payload read: (response, parsed payload)."""
    body = payload if isinstance(payload, (bytes, str)) else json.dumps(payload)
    response = client.invoke(FunctionName=name, Payload=body, **members)
    text = response["Payload"].read()
    response["Raw"] = text
    if "LogResult" in response:
        response["Log"] = base64.b64decode(response["LogResult"]).decode()
    return response, (json.loads(text) if text else None)


def invoke_ok(client, name, payload=None, **members):
    """The parsed payload of an invocation that must succeed."""
    response, result = invoke(client, name, payload, **members)
    assert "FunctionError" not in response, result
    return result


def run_hearth(*words, check=True, timeout=150, **options):
    """Runs the executable and captures its output. With `check`, it must succeed."""
    done = subprocess.run([HEARTH, *map(str, words)], capture_output=True, text=True, timeout=timeout, **options)
    if check and done.returncode != 0:
        raise CommandError(f"hearth {words}: {done.stdout}{done.stderr}")
    return done


def hearth(cluster, *command, check=True):
    """Runs a command as the operator of a cluster."""
    return run_hearth(*command, "--data-dir", cluster.data, check=check, timeout=60)


def under_exec(cluster, *command, **options):
    """Runs a command under `hearth exec`, without any of AWS's variables."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    words = [HEARTH, "exec", "--data-dir", cluster.data, "--", *command]
    return subprocess.run(list(map(str, words)), env=env, capture_output=True, text=True, timeout=300, **options)


def nodes(cluster):
    return {(n["role"], n["id"]): n for n in json.loads(hearth(cluster, "nodes", "--json").stdout)["nodes"]}
