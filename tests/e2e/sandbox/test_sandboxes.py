"""OCI runtimes as sandbox drivers, asked for by a function's tag: Debian's runc, and gVisor, which is a kernel of its
own."""

import collections
import contextlib
import glob
import os
import pathlib
import shutil
import subprocess

import pytest
from botocore.exceptions import ClientError

from support.accounts import accounts, create_account
from support.harness import RUNTIMES as PACKS
from support.harness import Cluster, alive, create, invoke, is_frozen, run_hearth, until

RUNTIMES = {"runc": "/usr/sbin/runc", "gvisor": f"{PACKS}/gvisor/root/usr/bin/runsc"}

OPTIONS = """
[worker.oci.runc]
program = "/usr/sbin/runc"
"""

ACCESS_POINTS = {
    "data": "data",
    "read-only": "data",
    "foreign": "data",
    "missing": "missing",
    "unmounted": "unmounted",
    "link": "link",
}

FILES_APP = """
import os, time
def handler(event, context):
    try:
        with open(event["path"], "a") as file:
            file.write(event["text"])
        os.chmod(event["path"], 0o600)
    except OSError as error:
        return error.strerror
    if event.get("exit"):
        os._exit(1)
    time.sleep(event.get("sleep", 0))
    return [open(event["path"]).read(), os.stat(event["path"]).st_uid]
"""

SET_ID_APP = """
import ctypes, errno, os, platform, shutil, stat, struct, subprocess
libc = ctypes.CDLL(None, use_errno=True)
HERE, CREATE = -100, os.O_CREAT | os.O_WRONLY

def call(number, *arguments):
    if libc.syscall(number, *(ctypes.c_long(one) if isinstance(one, int) else one for one in arguments)) < 0:
        raise OSError(ctypes.get_errno(), "")

def existing(path):
    os.close(os.open(path, CREATE, 0o755))
    return path

def unnamed(path, mode):
    descriptor = os.open(".", os.O_TMPFILE | os.O_WRONLY, mode)
    os.link(f"/proc/self/fd/{descriptor}", path, src_dir_fd=descriptor, follow_symlinks=True)

def from_tmp(path, mode):
    os.chmod(existing(b"/tmp/" + path), mode)
    os.link(b"/tmp/" + path, path)

WAYS = {
    "fchmod": lambda path, mode: os.fchmod(os.open(path, CREATE), mode),
    "fchmodat": lambda path, mode: os.chmod(existing(path), mode, dir_fd=os.open(".", os.O_RDONLY)),
    "fchmodat2": lambda path, mode: call(452, HERE, existing(path), mode, 0),
    "openat": lambda path, mode: os.open(path, CREATE, mode),
    "openat2": lambda path, mode: call(437, HERE, path, struct.pack("3Q", CREATE, mode, 0), 24),
    "mknodat": lambda path, mode: os.mknod(path, stat.S_IFREG | mode),
    "unnamed": unnamed,
    "link": from_tmp,
}
if platform.machine() == "x86_64":
    WAYS |= {
        "open": lambda path, mode: call(2, path, CREATE, mode),
        "creat": lambda path, mode: call(85, path, mode),
        "chmod": lambda path, mode: call(90, existing(path), mode),
        "high bits": lambda path, mode: call(90, existing(path), 1 << 32 | mode),
        "mknod": lambda path, mode: call(133, path, stat.S_IFREG | mode, 0),
    }

def outcome(way, *arguments):
    try:
        way(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]

ORDINARY = '''
mkdir -p tree/sub; echo x >tree/sub/run; chmod 750 tree/sub/run; chmod 1777 tree/sub
cp -p tree/sub/run copy; cp -a tree tree2; install -m 711 copy installed; ln copy linked
tar cf /tmp/tree.tar tree; mkdir unpacked; tar xpf /tmp/tree.tar -C unpacked
stat -c %a copy installed tree2/sub unpacked/tree/sub/run
'''

def handler(event, context):
    if "signal" in event:
        os.kill(os.getpid(), event["signal"])
    os.mkdir(event["directory"])
    os.chdir(event["directory"])
    errors = {
        f"{name} {mode:o}": outcome(way, f"{name} {mode:o}".encode(), mode)
        for name, way in WAYS.items() for mode in (0o755, 0o4755, 0o2755)
    }
    capability = struct.pack("5I", 0x02000001, 1 << 7, 0, 0, 0)
    errors["capability"] = outcome(os.setxattr, existing("capability"), "security.capability", capability)
    ordinary = subprocess.run(["sh", "-ec", ORDINARY], capture_output=True, text=True)
    shutil.copytree("tree", "tree3")
    return {"errors": errors, "ordinary": ordinary.stdout + ordinary.stderr}
"""

APP = """
import os, time
warm = 0
def handler(event, context):
    global warm
    warm += 1
    if event.get("sleep"):
        time.sleep(event["sleep"])
    if event.get("exit"):
        os._exit(event["exit"])
    if event.get("fill"):
        x = bytearray(event["fill"] << 20)
        for i in range(0, len(x), 4096): x[i] = 1
    with open("/tmp/x", "w") as out: out.write("y")
    try:
        open("/var/task/x", "w"); wrote = True
    except OSError:
        wrote = False
    return {"warm": warm, "kernel": open("/proc/version").read(), "uid": os.getuid(), "wrote": wrote, "memory": context.memory_limit_in_mb}
"""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    """The parent of the access points' directories."""
    parent = tmp_path_factory.mktemp("shared").resolve()
    for name in ("data", "unmounted"):
        (parent / name).mkdir()
    os.chown(parent / "data", 1234, 2345)
    (parent / "link").symlink_to("data")
    return parent


def access_point(name):
    account = "111111111111" if name == "foreign" else "000000000000"
    number = [*ACCESS_POINTS, "unknown"].index(name)
    return f"arn:aws:elasticfilesystem:us-east-1:{account}:access-point/fsap-{number:017x}"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, shared):
    options = f"{OPTIONS}[gateway]\naccess_points = {[access_point(name) for name in ACCESS_POINTS]}\n"
    for name, directory in ACCESS_POINTS.items():
        options += f'[worker.access_points."{access_point(name)}"]\ndirectory = "{shared / directory}"\n'
        options += "read_only = true\n" if name == "read-only" else ""
    for program in RUNTIMES.values():
        assert os.path.exists(program), f"{program} is not here: make test installs it"
    # Two gateways: each node is a process of its own.
    with Cluster(tmp_path_factory.mktemp("sandboxes"), gateways=2, options=options) as cluster:
        yield cluster


@pytest.mark.parametrize("driver", RUNTIMES)
def test_a_function_runs_in_the_sandbox_that_its_tag_asks_for(client, driver):
    create(client, driver, {"app.py": APP}, Tags={"hearth:sandbox": driver}, MemorySize=256, Timeout=30)
    response, got = invoke(client, driver, {}, LogType="Tail")
    assert "FunctionError" not in response, got
    assert (got["warm"], got["uid"], got["wrote"], got["memory"]) == (1, 993, False, "256")
    is_hosts = got["kernel"] == open("/proc/version").read()
    assert is_hosts == (driver != "gvisor"), got["kernel"]
    assert "Max Memory Used: " in response["Log"]
    # It is free only once its runtime has asked for the next event: on a busy machine another one may run that.
    until(lambda: invoke(client, driver, {})[1]["warm"] > 1, "a sandbox that is kept")


@pytest.mark.parametrize("driver", RUNTIMES)
def test_limits_and_ends_are_reported_as_by_the_native_sandbox(client, driver):
    name = f"{driver}-ends"
    create(client, name, {"app.py": APP}, Tags={"hearth:sandbox": driver}, Timeout=8)
    response, got = invoke(client, name, {"sleep": 30})
    assert "Task timed out after 8.00 seconds" in got["errorMessage"]
    response, got = invoke(client, name, {"exit": 3})
    assert (got["errorType"], response["FunctionError"]) == ("Runtime.ExitError", "Unhandled")
    assert "exit status 3" in got["errorMessage"]
    # Memory is filled slowly behind some walls, on a busy host above all.
    client.update_function_configuration(FunctionName=name, Timeout=60)
    until(lambda: client.get_function_configuration(FunctionName=name)["LastUpdateStatus"] == "Successful", "updated")
    response, got = invoke(client, name, {"fill": 500})
    assert got["errorType"] == "Runtime.OutOfMemory", got
    assert invoke(client, name, {})[1]["warm"] == 1


def test_the_error_for_an_unknown_tag_names_the_known_ones(client):
    create(client, "unknown", {"app.py": APP}, Tags={"hearth:sandbox": "gvisr"})
    with pytest.raises(client.exceptions.ClientError) as refused:
        invoke(client, "unknown", {})
    assert "gvisr" in str(refused.value) and "native, gvisor, runc" in str(refused.value)
    arn = client.get_function_configuration(FunctionName="unknown")["FunctionArn"]
    client.tag_resource(Resource=arn, Tags={"hearth:sandbox": "native"})

    def answers():
        return invoke(client, "unknown", {})[1]["warm"] >= 1

    until(answers, "the function to run once its tag is mended")


NATIVE = {"hearth:sandbox": "native"}


def has_own_kernel(client, name):
    return invoke(client, name, {})[1]["kernel"] != pathlib.Path("/proc/version").read_text()


def test_an_accounts_minimum_replaces_warm_and_provisioned_sandboxes(cluster):
    red = create_account(cluster, "red")
    client = red.client()
    create(client, "f", {"app.py": APP}, role=red.role, Tags=NATIVE, MemorySize=512, Timeout=30)
    version = {"FunctionName": "f", "Qualifier": client.publish_version(FunctionName="f")["Version"]}
    client.put_provisioned_concurrency_config(**version, ProvisionedConcurrentExecutions=1)
    until(lambda: client.get_provisioned_concurrency_config(**version)["Status"] == "READY", "a provisioned sandbox")
    targets = ["f", f"f:{version['Qualifier']}"]
    assert not any(has_own_kernel(client, target) for target in targets)

    assert "gvisor" in accounts(cluster, "update", "red", "--sandbox", "gvisor").stdout
    until(lambda: has_own_kernel(client, "f"), "the minimum at the worker")
    assert all(has_own_kernel(client, target) for target in targets)
    create(client, "g", {"app.py": APP}, role=red.role, Tags={"hearth:sandbox": "runc"}, MemorySize=512, Timeout=30)
    assert has_own_kernel(client, "g")

    def is_rejected():
        try:
            invoke(client, "g", {})
        except client.exceptions.ClientError as error:
            return f"reserved-for={red.id}" in str(error)
        return False

    accounts(cluster, "update", "red", "--reserved-workers", "true")
    until(is_rejected, "the unreserved worker to stop running the account")


def test_a_clusters_minimum_and_a_reserved_worker(tmp_path):
    reserved = ["--worker-label", "101:reserved-for=000000000000"]
    cluster = Cluster(tmp_path, extra=["--sandbox", "gvisor", *reserved]).start()
    try:
        red = create_account(cluster, "red")
        theirs, client = red.client(), cluster.client()
        create(theirs, "f", {"app.py": APP}, role=red.role, wait=False)
        create(client, "f", {"app.py": APP}, Tags=NATIVE, MemorySize=512, Timeout=30)
        assert has_own_kernel(client, "f")
        users = []
        for pid in family(cluster.process.pid):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if pathlib.Path(f"/proc/{pid}/cmdline").read_bytes().startswith((b"runsc-sandbox", b"runsc-gofer")):
                    users.append(pathlib.Path(f"/proc/{pid}/status").read_text().split("Uid:")[1].split()[0])
        assert len(users) >= 2 and "0" not in users, users
        until(lambda: theirs.get_function_configuration(FunctionName="f")["State"] == "Failed", "no worker for red")
        assert "reserved for other accounts" in theirs.get_function_configuration(FunctionName="f")["StateReason"]

        # A restore without the option keeps the minimum.
        data, backup, restored = tmp_path / "data", tmp_path / "backup.tar", tmp_path / "restored"
        run_hearth("backup", backup, "--data-dir", data)
        cluster.stop()
        restored.mkdir()
        run_hearth("restore", backup, "--data-dir", restored / "data")
        shutil.copy(data / "master.key", restored / "data")
        cluster = Cluster(restored).start()
        until(lambda: has_own_kernel(cluster.client(), "f"), "gVisor after the restore")

        # Only an explicit option lowers the minimum.
        for flags, expected in (([], True), (["--sandbox", "native"], False)):
            cluster.stop()
            cluster = Cluster(tmp_path, extra=flags + reserved).start()
            until(lambda c=cluster, e=expected: has_own_kernel(c.client(), "f") == e, f"the sandbox with {flags}")
    finally:
        cluster.stop()


# The attempts of tests/hostile/gvisor.py that succeed inside gVisor. The process keeps what it got.
PRIVILEGES = """
import os, socket
with open("/proc/self/oom_score_adj", "w") as file:
    file.write("-1000")
os.setpriority(os.PRIO_PROCESS, 0, -5)
devices = {os.open(path, os.O_RDWR) for path in ("/dev/fuse", "/dev/ptmx")}
listener = socket.create_server(("127.0.0.1", 4567))
listener.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, 1)
listener.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
def handler(event, context):
    return os.getpriority(os.PRIO_PROCESS, 0)
"""


def test_what_succeeds_inside_gvisor_has_no_effect_on_the_host(cluster, client):
    create(client, "privileges", {"app.py": PRIVILEGES}, Tags={"hearth:sandbox": "gvisor"}, MemorySize=512, Timeout=30)
    assert invoke(client, "privileges", {})[1] == -5
    worker = cluster.nodes("worker")[0]["pid"]
    own_score = int(pathlib.Path(f"/proc/{worker}/oom_score_adj").read_text())
    listeners = []
    for pid in family(worker):
        process = pathlib.Path(f"/proc/{pid}")
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if not (process / "cmdline").read_bytes().startswith(b"runsc-sandbox"):
                continue
            for member in family(pid):
                assert int(pathlib.Path(f"/proc/{member}/oom_score_adj").read_text()) >= own_score
                for task in os.listdir(f"/proc/{member}/task"):
                    assert os.getpriority(os.PRIO_PROCESS, int(task)) >= os.getpriority(os.PRIO_PROCESS, worker)
            assert not {os.readlink(fd) for fd in (process / "fd").iterdir()} & {"/dev/fuse", "/dev/ptmx"}
            command = ["nsenter", f"--net={process}/ns/net", "ss", "-Hlte", "--inet-sockopt", "sport = 4567"]
            listeners.append(subprocess.run(command, capture_output=True, text=True).stdout)
    listener = "".join(listeners)
    assert ":4567" in listener and "fwmark" not in listener and "transparent" not in listener, listener


def family(pid):
    """The process, and all that descend from it."""
    children = collections.defaultdict(list)
    for file in glob.glob("/proc/[0-9]*/stat"):
        try:
            parent = pathlib.Path(file).read_text().rsplit(")", 1)[1].split()[1]
        except FileNotFoundError, ProcessLookupError:
            continue
        children[int(parent)].append(int(file.split("/")[2]))
    found = [pid]
    for one in found:
        found += children[one]
    return found


def shims(cluster):
    """Ids of the processes that keep a sandbox of an OCI runtime each, of this cluster's worker alone."""
    (worker,) = cluster.nodes("worker")
    found = []
    for pid in family(worker["pid"]):
        try:
            if b"__oci-shim" in pathlib.Path(f"/proc/{pid}/cmdline").read_bytes():
                found.append(pid)
        except FileNotFoundError, ProcessLookupError:
            pass
    return found


@pytest.mark.parametrize("driver", RUNTIMES)
def test_sandboxes_end_with_their_worker_however_it_ends(cluster, client, driver):
    name = f"{driver}-orphan"
    before = shims(cluster)
    create(client, name, {"app.py": APP}, Tags={"hearth:sandbox": driver}, Timeout=30)
    assert invoke(client, name, {})[1]["warm"] == 1
    assert set(shims(cluster)) - set(before), "the sandbox's own"
    sandboxes = [pid for shim in shims(cluster) for pid in family(shim)]
    (worker,) = cluster.nodes("worker")
    cluster.kill(worker)
    until(lambda: not any(map(alive, sandboxes)), "no process of a sandbox left")
    cluster.wait_restarted(worker)
    until(lambda: invoke(client, name, {})[1]["warm"] == 1, "a new sandbox")


def test_frozen_sandboxes_end_when_nobody_starts_their_worker_again(cluster, client):
    before = shims(cluster)
    for driver in RUNTIMES:
        create(client, f"{driver}-last", {"app.py": APP}, Tags={"hearth:sandbox": driver}, Timeout=30)
        assert invoke(client, f"{driver}-last", {})[1]["warm"] == 1
    last = set(shims(cluster)) - set(before)
    assert len(last) >= len(RUNTIMES)
    # The shim itself is not frozen: it ends the sandbox.
    until(lambda: all(any(map(is_frozen, family(shim))) for shim in last), "idle sandboxes to be frozen")
    sandboxes = [pid for shim in last for pid in family(shim)]
    cluster.kill_everything()
    try:
        until(lambda: not any(map(alive, sandboxes)), "no process of a sandbox left")
    finally:
        cluster.start()


def mounting(cluster, name, path="/mnt/data"):
    """The members of a function that mounts an access point."""
    ec2 = cluster.client(service="ec2")
    subnet, group = ec2.describe_subnets()["Subnets"][0], ec2.describe_security_groups()["SecurityGroups"][0]
    return {
        "VpcConfig": {"SubnetIds": [subnet["SubnetId"]], "SecurityGroupIds": [group["GroupId"]]},
        "FileSystemConfigs": [{"Arn": access_point(name), "LocalMountPath": path}],
    }


def test_sandboxes_of_all_drivers_share_a_file_system_as_one_user(cluster, client, shared):
    text = ""
    for driver in ["native", *RUNTIMES]:
        members = {"Tags": {"hearth:sandbox": driver}, "MemorySize": 256, "Timeout": 30, **mounting(cluster, "data")}
        create(client, f"files-{driver}", {"app.py": FILES_APP}, **members)
        text += driver
        assert invoke(client, f"files-{driver}", {"path": "/mnt/data/all", "text": driver})[1] == [text, 993]
        assert invoke(client, f"files-{driver}", {"path": f"/mnt/data/{driver}", "text": "x"})[1] == ["x", 993]
        stored = (shared / "data" / driver).stat()
        assert (stored.st_uid, stored.st_gid) == (1234, 2345)
    assert invoke(client, "files-native", {"path": "/mnt/other", "text": "x"})[1] == "Permission denied"
    create(client, "files-read-only", {"app.py": FILES_APP}, **mounting(cluster, "read-only"))
    assert invoke(client, "files-read-only", {"path": "/mnt/data/all", "text": "x"})[1] == "Read-only file system"


@pytest.mark.parametrize("driver", ["native", *RUNTIMES])
def test_no_file_in_a_file_system_gets_a_set_id_bit_or_a_capability(cluster, client, shared, driver):
    name = f"set-id-{driver}"
    members = {"Tags": {"hearth:sandbox": driver}, "MemorySize": 512, "Timeout": 60, **mounting(cluster, "data")}
    create(client, name, {"app.py": SET_ID_APP}, **members)
    response, got = invoke(client, name, {"directory": f"/mnt/data/{name}"})
    assert "FunctionError" not in response, got
    files = list((shared / "data" / name).iterdir())
    assert [path.name for path in files if path.stat().st_mode & 0o6000] == []
    assert [path.name for path in files if "security.capability" in os.listxattr(path)] == []

    # gVisor and older kernels lack some of these calls, and no link crosses a mount.
    optional = {"fchmodat2": "ENOSYS", "openat2": "ENOSYS", "unnamed": "ENOTSUP", "link": "EXDEV"}
    assert got["errors"].pop("capability") is not None
    for attempt, error in got["errors"].items():
        way, mode = attempt.rsplit(" ", 1)
        expected = None if mode == "755" else "EPERM"
        assert error in (expected, optional.get(way, expected)), got["errors"]
    assert got["ordinary"].split() == ["750", "711", "1777", "750"]
    assert "signal: terminated" in invoke(client, name, {"signal": 15})[1]["errorMessage"]


@pytest.mark.parametrize("name", ["missing", "unmounted", "link"])
def test_a_function_does_not_start_without_its_file_system(cluster, client, name):
    create(client, f"files-{name}", {"app.py": FILES_APP}, **mounting(cluster, name))
    with pytest.raises(ClientError, match="EFSMountFailureException"):
        invoke(client, f"files-{name}", {})


def test_an_invalid_file_system_is_rejected(cluster, client):
    create(client, "files-none", {"app.py": FILES_APP})
    for members, message in [
        (mounting(cluster, "unknown"), "option `access_points`"),
        (mounting(cluster, "foreign"), "option `access_points`"),
        (mounting(cluster, "data", "/mnt/.."), "LocalMountPath"),
        ({**mounting(cluster, "data"), "SnapStart": {"ApplyOn": "PublishedVersions"}}, "SnapStart is not supported"),
    ]:
        with pytest.raises(ClientError, match=message):
            create(client, "files-rejected", {"app.py": FILES_APP}, **members)
        with pytest.raises(ClientError, match=message):
            client.update_function_configuration(FunctionName="files-none", **members)


@pytest.mark.parametrize("driver", ["native", "gvisor"])
def test_tmp_survives_an_exit_and_a_timeout(client, driver):
    name = f"tmp-{driver}"
    create(client, name, {"app.py": FILES_APP}, Tags={"hearth:sandbox": driver}, MemorySize=256, Timeout=3)

    def append(text, **event):
        return invoke(client, name, {"path": "/tmp/file", "text": text, **event})[1]

    assert append("a", exit=True)["errorType"] == "Runtime.ExitError"
    assert append("b", sleep=30)["errorType"] == "Sandbox.Timedout"
    assert append("c") == ["abc", 993]
    client.update_function_configuration(FunctionName=name, Timeout=30)
    until(lambda: append("d") == ["d", 993], "a new /tmp for the new configuration")
