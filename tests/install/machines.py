"""Test machines: a minimal Debian with its own systemd, in its own namespaces and cgroups.

They share a network, 10.0.0.0/24, with the "office", from which the test's clients connect. It leads nowhere else."""

import contextlib
import fcntl
import os
import pathlib
import re
import shutil
import signal
import struct
import subprocess

from support.harness import ROOT, CommandError, until
from support.namespaces import run

BASE = ROOT / "target/test-machine"
BOOT = pathlib.Path(__file__).with_name("boot")
CGROUPS = pathlib.Path("/sys/fs/cgroup")
ENV = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "DEBIAN_FRONTEND": "noninteractive"}
EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2


def hierarchies():
    """Returns the mounted cgroup hierarchies, by the names that `boot` knows. The only one of cgroup v2 has none."""
    if (CGROUPS / "cgroup.controllers").exists():
        return {"": CGROUPS}
    found = [path for path in CGROUPS.iterdir() if not path.is_symlink() and path.name != "cpuset"]
    return {"name=systemd" if path.name == "systemd" else path.name: path for path in found}


class Disk:
    """An ext4 file system in a sparse image, which can lose its unsynced data as in a power cut."""

    def __init__(self, path, gib=24):
        self.path, self.image = path, path.resolve().with_suffix(".img")
        with self.image.open("wb") as file:
            file.truncate(gib << 30)
        run("mkfs.ext4", "-q", "-E", "lazy_itable_init=1,lazy_journal_init=1", self.image)

    def mount(self):
        # A loop device that is still attached would bring back the file system that was shut down.
        until(lambda: not subprocess.check_output(["losetup", "-j", self.image]), f"{self.image} is detached")
        run("mount", "-o", "loop,noinit_itable", self.image, self.path)

    def drop_unsynced_data(self):
        if not self.path.is_mount():
            return
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # On any other file system, the call would stop that of the real machine.
            device = os.fstat(descriptor).st_dev
            backing = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
            if not self.image.samefile(backing.read_text().strip()):
                raise RuntimeError(f"{self.path} is not on {self.image}")
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(descriptor)

    def unmount(self):
        if self.path.is_mount():
            run("umount", "--lazy", self.path)
            # This also unmounts the copies in the mount namespaces that other programs have created since.
            self.path.rmdir()
            self.path.mkdir()


class Machine:
    def __init__(self, office, number, path, has_disk):
        self.name, self.address = f"{office}-{number}", f"10.0.0.{number}"
        self.office, self.link, self.path = office, f"to{number}", path
        self.cgroups = [root / self.name for root in hierarchies().values()]
        self.process = self.pid = None
        path.mkdir(parents=True)
        self.disk = Disk(path) if has_disk else None
        run("ip", "netns", "add", self.name)
        run("ip", "-n", office, "link", "add", self.link, "type", "veth", "peer", "name", "eth0", "netns", self.name)
        run("ip", "-n", office, "link", "set", self.link, "master", "switch")
        run("ip", "-n", self.name, "link", "set", "eth0", "up")

    def power_on(self):
        if self.disk:
            self.disk.mount()
        # The namespace outlives a power cut, but a floating address must not.
        run("ip", "-4", "-n", self.name, "addr", "flush", "dev", "eth0")
        run("ip", "-n", self.name, "addr", "add", f"{self.address}/24", "dev", "eth0")
        run("ip", "-n", self.office, "link", "set", self.link, "up")
        for cgroup in self.cgroups:
            cgroup.mkdir()
        enter = "".join(f"echo $$ >{cgroup}/cgroup.procs; " for cgroup in self.cgroups)
        unshare = f"nsenter --net=/run/netns/{self.name} unshare --mount --pid --uts --ipc --cgroup --kill-child"
        self.process = subprocess.Popen(
            ["sh", "-ec", f'{enter}exec {unshare} "$@" 2>{self.path}.log', "sh", BOOT, BASE, self.path, self.name],
            env={**ENV, "CONTROLLERS": " ".join(hierarchies())},
            stdin=subprocess.DEVNULL,
        )
        children = pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        self.pid = int(until(children.read_text, "process 1"))
        until(lambda: pathlib.Path(f"/proc/{self.pid}/comm").read_text() == "systemd\n", "systemd")
        state = lambda: self.run("systemctl is-system-running", check=False).stdout.strip()
        until(lambda: state() in ("running", "degraded"), f"{self.name} has booted", every=0.2)
        return self

    def cut_power(self):
        """The instant of a power cut. The network goes first, so that no peer learns of it from a closed connection."""
        run("ip", "-n", self.office, "link", "set", self.link, "down")
        if self.disk:
            self.disk.drop_unsynced_data()

    def power_off(self):
        self.cut_power()
        if self.process:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid or self.process.pid, signal.SIGKILL)
            until(self.has_ended, f"{self.name} is off")
            self.process = self.pid = None
        for cgroup in self.cgroups:
            for folder, _, _ in os.walk(cgroup, topdown=False):
                until(lambda: os.rmdir(folder) is None, f"{folder} is empty")
        if self.disk:
            self.disk.unmount()

    def has_ended(self):
        # A frozen process of cgroup v1 survives SIGKILL until it is thawed.
        for state in (CGROUPS / "freezer" / self.name).rglob("freezer.state"):
            state.write_text("THAWED")
        return self.process.poll() is not None

    def delete(self):
        self.power_off()
        run("ip", "netns", "del", self.name)
        shutil.rmtree(self.path, ignore_errors=True)
        if self.disk:
            self.disk.image.unlink()

    def file(self, path):
        return pathlib.Path(f"/proc/{self.pid}/root{path}")

    def start(self, command):
        return subprocess.Popen(
            ["nsenter", f"--target={self.pid}", "--all", "--root", "sh", "-ec", f"cd /root; {command}"],
            env=ENV,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    def run(self, command, check=True):
        """Runs a shell command as root."""
        process = self.start(command)
        output, errors = process.communicate(timeout=420)
        done = subprocess.CompletedProcess(command, process.returncode, output, errors)
        if check and done.returncode != 0:
            raise CommandError(f"{self.address}: {command}\n{output}{errors}")
        return done

    def rejects(self, command, reason):
        """Runs a command that must fail with one line that has `reason`, besides its progress in a backup."""
        done = self.run(command, check=False)
        errors = re.sub(r"^checked \d+ of \d+ MiB\n", "", done.stderr, flags=re.M)
        assert done.returncode == 1 and errors.count("\n") == 1 and reason in errors, done


@contextlib.contextmanager
def site(path, has_disks=False):
    """Yields the name of the office's network namespace, and a function that boots the machine with a number."""
    office, machines = f"hearth-site{os.getpid()}", []

    def boot(number):
        machines.append(Machine(office, number, path / f"machine-{number}", has_disks))
        return machines[-1].power_on()

    with contextlib.ExitStack() as cleanup:
        run("ip", "netns", "add", office)
        cleanup.callback(run, "ip", "netns", "del", office)
        run("ip", "-n", office, "link", "add", "switch", "type", "bridge")
        run("ip", "-n", office, "addr", "add", "10.0.0.254/24", "dev", "switch")
        for link in ("lo", "switch"):
            run("ip", "-n", office, "link", "set", link, "up")
        try:
            yield office, boot
        finally:
            for machine in machines:
                cleanup.callback(machine.delete)
