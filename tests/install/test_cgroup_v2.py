"""The package's worker on Debian's own kernel, with systemd and only cgroup v2: `make test SUITE=v2-package`.

That machine is emulated, and so very slow: it needs an idle host. The other roles run on an ordinary test machine."""

import contextlib
import os
import socket
import subprocess
import types
from concurrent.futures import ThreadPoolExecutor

import pytest

from machines import site
from support import overcommit
from support.accounts import create_account
from support.harness import ROOT, CommandError, create, invoke, invoke_ok, until
from support.namespaces import inside, run
from support.principals import error_of
from support.snapstart import SNAP_START, cold_start, optimized
from test_install import PACKAGE, PORT_SCANNER, Site, join_command

BASE, ADDRESS = ROOT / "target/emulated-machine", "10.0.0.2"
UNIT = "/sys/fs/cgroup/system.slice/system-hearth.slice/hearth@worker.service"
LIMIT_MIB, OFFERED_MIB = 2048, 1536
OPTIONS = 'controller.workers.silent_after = "20s"\nworker.init_timeout = "60s"\n' + "".join(
    f'{table}.keep_alive_timeout = "30s"\n' for table in ("controller.server", "worker.server", "worker.channel")
)
APP = """
import os, socket, time
held = []

def handler(event, context):
    if "barrier" in event:
        socket.create_connection(event["barrier"]).recv(1)
    held.append(b"x" * (event.get("mib", 0) << 20))
    time.sleep(event.get("sleep", 0))
    wall, cpu = time.monotonic(), time.process_time()
    while time.monotonic() < wall + event.get("spin", 0):
        pass
    return time.process_time() - cpu
"""


def shell(command):
    """Runs a command as root in the emulated machine, and returns its output."""
    with socket.create_connection((ADDRESS, 23), 900) as connection:
        connection.sendall(f"(set -e; {command}\n) </dev/null 2>&1; echo status $?; exit\n".encode())
        output, _, status = connection.makefile().read().rpartition("status ")
    if status != "0\n":
        raise CommandError(f"{command}\n{output}")
    return output.strip()


@contextlib.contextmanager
def emulated_machine(folder):
    """Boots the machine, with the package in /root, at the switch of the current network namespace."""
    disk = folder / "disk.img"
    run("mkfs.ext4", "-q", "-d", BASE, disk, "24G")
    subprocess.run(
        ["debugfs", "-w", disk, "-f-"], input=f"cd root\nwrite {PACKAGE} {PACKAGE.name}\n".encode(), check=True
    )
    run("ip", "tuntap", "add", "emulated", "mode", "tap")
    run("ip", "link", "set", "emulated", "master", "switch", "up")
    command = f"""qemu-system-x86_64 -accel tcg,thread=multi -cpu Westmere -smp 2 -m 4096 -nodefaults -display none
        -kernel {BASE}/vmlinuz -initrd {BASE}/initrd.img -drive file={disk},format=raw,if=virtio,cache=unsafe
        -nic tap,ifname=emulated,script=no,downscript=no,model=virtio-net-pci -serial file:{folder}/console.log -append"""
    kernel = f"root=/dev/vda rw console=ttyS0 quiet mitigations=off net.ifnames=0 ip={ADDRESS}::10.0.0.254:24::eth0:off"
    with subprocess.Popen([*command.split(), kernel], stdin=subprocess.DEVNULL) as process:
        try:
            until(lambda: shell("echo ready"), f"the machine has booted; see {folder}/console.log", 400, 2)
            yield
        finally:
            process.kill()
            disk.unlink()


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    with site(folder) as (office, boot), inside(office), emulated_machine(folder):
        machines = Site(office, boot)
        machines[1].file("/root/options.toml").write_text(OPTIONS)
        machines[1].run("cd /usr/share/hearth/runtimes; rm nodejs* provided* gvisor*")
        machines[1].run("hearth init --role controller,gateway --options options.toml")
        machines.read_secrets(1)
        shell(f"dpkg --install {PACKAGE.name}")
        drop_ins = "/etc/systemd/system/hearth@worker.service.d"
        shell(f"mkdir {drop_ins}; printf '[Service]\\nMemoryMax={LIMIT_MIB}M\\n' >{drop_ins}/limit.conf")
        print(shell(join_command(machines[1], "--machine-roles worker")))
        until(lambda: shell("cd /var/lib/hearth/runtimes; ls -d criu python3.11"), "the runtimes", 600, 5)
        yield machines
        print(shell("journalctl --unit hearth@worker --output cat | grep -v '\"INFO\"' | tail -n 40"))


@pytest.fixture
def client(machines):
    return machines.client(1, read_timeout=300)


def unit_property(name):
    return int(shell(f"systemctl show --value --property {name} hearth@worker"))


def test_the_limits_and_metrics_of_the_unit_include_the_sandboxes(machines, client, name):
    assert shell("stat --file-system --format=%T /sys/fs/cgroup") == "cgroup2fs"
    assert OFFERED_MIB <= int(shell(f"cat {UNIT}/hearth/*/memory.high")) >> 20 < LIMIT_MIB
    create(client, name, {"app.py": APP}, MemorySize=1024, Timeout=120)
    used_mib = lambda: int(shell(f"sed -n 's/^anon //p' {UNIT}/memory.stat")) >> 20
    before = used_mib()
    invoke_ok(client, name, {"mib": 300})
    assert used_mib() >= before + 250
    client.delete_function(FunctionName=name)


def test_a_function_has_only_its_own_memory_and_cpu_time(client, name):
    create(client, name, {"app.py": APP}, MemorySize=256, Timeout=120)
    pid = unit_property("MainPID")
    assert invoke(client, name, {"mib": 300})[1]["errorType"] == "Runtime.OutOfMemory"
    # 256 MB have a seventh of a core.
    assert invoke_ok(client, name, {"spin": 10}) < 2.5
    assert unit_property("MainPID") == pid


def test_overcommitted_sandboxes_that_grow_take_turns_and_the_worker_survives(client, name):
    create(client, name, {"app.py": APP}, MemorySize=1024, Timeout=240)
    for _ in range(4):
        invoke_ok(client, name, {})
    pid, count = unit_property("MainPID"), 5
    with socket.create_server(("10.0.0.254", 0)) as barrier, ThreadPoolExecutor(count) as pool:
        barrier.settimeout(120)
        event = {"barrier": barrier.getsockname(), "mib": 600, "sleep": 5}
        calls = [pool.submit(error_of, invoke_ok, client=client, name=name, payload=event) for _ in range(count)]
        # All of them run at once, although their limits add up to more than the machine has.
        for connection, _ in [barrier.accept() for _ in calls]:
            connection.close()
    assert {call.result()[0] for call in calls} == {""}
    assert unit_property("MainPID") == pid
    assert shell(f"grep '^oom ' {UNIT}/memory.events.local") == "oom 0"
    client.delete_function(FunctionName=name)


@pytest.fixture(scope="module")
def blue(machines):
    info = {"endpoint": "http://10.0.0.1:9100", "region": "us-east-1"}
    machines[1].run("hearth ca export >ca.pem")
    ca_bundle = str(machines[1].file("/root/ca.pem"))
    variables = os.environ | machines.secrets | {"AWS_ENDPOINT_URL": info["endpoint"], "AWS_CA_BUNDLE": ca_bundle}
    return create_account(types.SimpleNamespace(info=info, env=lambda: variables), "blue")


@pytest.mark.parametrize("case", overcommit.SCALABLE_CASES, ids=lambda case: case.__name__)
def test_overcommit(client, blue, name, case):
    neighbour = blue.client(read_timeout=300, proxies={})
    with overcommit.FullWorker(OFFERED_MIB, shell, client, neighbour, blue.role, name) as worker:
        case(worker)


def test_a_function_reaches_other_machines_but_no_internal_port(client, name):
    create(client, name, {"app.py": PORT_SCANNER}, MemorySize=512, Timeout=120)
    allowed = [["10.0.0.1", 9100], ["127.0.0.1", 9100]]
    assert invoke_ok(client, name, [*allowed, [ADDRESS, 23], [ADDRESS, 7500], ["10.0.0.1", 7480]]) == allowed


def test_snapstart_restores_one_init_phase(client, name):
    code = {"app.py": (ROOT / "tests/functions/python/snap.py").read_text()}
    create(client, name, code, MemorySize=512, Timeout=120, SnapStart=SNAP_START)
    version = optimized(client, f"{name}:{client.publish_version(FunctionName=name)['Version']}")
    (first, _), (second, log) = (cold_start(client, version) for _ in range(2))
    assert "Restore Duration" in log and first["init"] == second["init"] and first["random"] != second["random"]


@pytest.mark.parametrize(
    "action", ["daemon-reload", "restart hearth@worker", "kill -s KILL --kill-whom=main hearth@worker"]
)
def test_limits_still_apply_after_an_action_of_systemd(client, name, action):
    create(client, name, {"app.py": APP}, MemorySize=256, Timeout=120)
    invoke_ok(client, name, {})
    shell(f"systemctl {action}")
    _, result = until(lambda: invoke(client, name, {"mib": 300}), "a worker", 240, 2)
    assert result["errorType"] == "Runtime.OutOfMemory"
    invoke_ok(client, name, {})


def test_the_worker_turns_off_the_oom_kill_of_its_whole_cgroup(machines):
    # This policy sets memory.oom.group, as a kubelet does for a container.
    shell("echo OOMPolicy=kill >>/etc/systemd/system/hearth@worker.service.d/limit.conf; systemctl daemon-reload")
    shell("systemctl restart hearth@worker")
    until(lambda: shell(f"cat {UNIT}/memory.oom.group") == "0", "the worker has reset it", 240, 2)


def test_a_stopped_unit_leaves_no_cgroup(machines):
    shell("systemctl stop hearth@worker")
    # The check of `hearth join` has created this empty parent, which workers without a unit share.
    assert shell("find /sys/fs/cgroup -type d -path '*/hearth*'") == "/sys/fs/cgroup/hearth"
