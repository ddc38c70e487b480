"""The faults a data centre knows, each a context: it begins with what is broken and ends with it mended."""

import shutil
import signal
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial

HOUR = 3_600


@dataclass
class Hit:
    """What was done to whom, and when it took effect."""

    node: object
    at: float = field(default_factory=time.monotonic)
    note: str = ""
    # Whether metadata writes had to find a new leader.
    leader_lost: bool = False
    # Whether a worker was lost to the gateways, with what it was running.
    worker_lost: bool = False


def other_than(cluster, role, *nodes):
    return next(n for n in cluster.of(role) if n not in nodes)


def everyone_but(cluster, node):
    return [name for name in cluster.nodes if name != node.name]


def killed(choose, leader_lost=False):
    @contextmanager
    def fault(cluster):
        node = choose(cluster)
        hit = Hit(node, leader_lost=leader_lost, worker_lost=node.role == "worker")
        node.kill()
        yield hit
        node.start()

    return fault


@contextmanager
def lost_with_disk(cluster):
    """The worker never returns. An empty one takes its place."""
    node = worker(cluster)
    hit = Hit(node, worker_lost=True)
    node.kill()
    shutil.rmtree(node.data)
    yield hit
    node.start()


def stopped(choose, leader_lost=False):
    @contextmanager
    def fault(cluster):
        node = choose(cluster)
        hit = Hit(node, leader_lost=leader_lost, worker_lost=node.role == "worker")
        node.signal(signal.SIGSTOP)
        try:
            yield hit
        finally:
            node.signal(signal.SIGCONT)

    return fault


def cut_off(choose, others=everyone_but, leader_lost=False, **directions):
    """From the other nodes; what they and the clients share with the hub stays."""

    @contextmanager
    def fault(cluster):
        node = choose(cluster)
        names = others(cluster, node)
        hit = Hit(node, leader_lost=leader_lost, worker_lost=node.role == "worker" and others is everyone_but)
        cluster.net.drop(node.name, names, **directions)
        # A write that began before may still have been taken by the node.
        hit.at = time.monotonic()
        try:
            yield hit
        finally:
            cluster.net.heal(node.name)

    return fault


def slow(choose, rate):
    @contextmanager
    def fault(cluster):
        node = choose(cluster)
        cluster.net.slow(node.name, rate)
        try:
            yield Hit(node, note=rate)
        finally:
            cluster.net.heal(node.name)

    return fault


def full_disk(name):
    @contextmanager
    def fault(cluster):
        node = cluster.nodes[name]
        leads = node.role == "controller" and cluster.leader() is node
        node.fill()
        hit = Hit(node, note="leader" if leads else "")
        try:
            yield hit
        finally:
            node.unfill()
            if not node.is_alive():
                hit.note = f"{hit.note} ended itself, restarted".strip()
                node.start()

    return fault


def clock_step(choose, seconds):
    @contextmanager
    def fault(cluster):
        node = choose(cluster)
        cluster.clock.step(node.name, seconds)
        try:
            yield Hit(node, note=f"{seconds:+} s")
        finally:
            cluster.clock.step(node.name, 0)

    return fault


def leader(cluster):
    return cluster.leader()


def follower(cluster):
    return other_than(cluster, "controller", cluster.leader())


def worker(cluster):
    return cluster.nodes["w1"]


def gateway(cluster):
    return cluster.nodes["g1"]


def controllers_only(cluster, node):
    return [n.name for n in cluster.of("controller") if n is not node]


# (name, fault, seconds it lasts)
FAULTS = [
    ("kill -9 leader", killed(leader, leader_lost=True), 8),
    ("kill -9 worker", killed(worker), 8),
    ("worker lost with its disk", lost_with_disk, 8),
    ("kill -9 follower", killed(follower), 8),
    ("kill -9 gateway", killed(gateway), 6),
    ("SIGSTOP leader", stopped(leader, leader_lost=True), 10),
    ("SIGSTOP worker", stopped(worker), 10),
    ("SIGSTOP gateway", stopped(gateway), 6),
    ("partition leader", cut_off(leader, leader_lost=True), 12),
    ("partition follower", cut_off(follower), 12),
    ("partition worker", cut_off(worker), 12),
    ("worker cut from controllers", cut_off(worker, controllers_only), 45),
    ("leader receives nothing", cut_off(leader, controllers_only, leader_lost=True, outgoing=False), 12),
    ("leader sends nothing", cut_off(leader, controllers_only, leader_lost=True, incoming=False), 12),
    ("worker is not heard by controllers", cut_off(worker, controllers_only, incoming=False), 12),
    ("slow link of leader", slow(leader, "512kbit"), 15),
    ("slow link of worker", slow(worker, "512kbit"), 15),
    ("full disk of a controller", full_disk("c3"), 12),
    ("full disk of a worker", full_disk("w2"), 12),
    ("clock of leader forward", clock_step(leader, HOUR), 8),
    ("clock of leader back", clock_step(leader, -HOUR), 8),
    ("clock of gateway forward", clock_step(gateway, 120), 6),
]


def primary(cluster):
    cluster.move_etcd_leader_from(host := cluster.primary())
    return host


def standby(cluster):
    return other_than(cluster, "database", cluster.primary())


def storage(cluster):
    return cluster.nodes["s1"]


def standbys_only(cluster, node):
    return [n.name for n in cluster.of("database") if n is not node]


@contextmanager
def split(cluster, pauses_patroni=False):
    """One storage node reaches only the primary, and the other only the standbys. A paused Patroni does not demote it."""
    node = primary(cluster)
    others = standbys_only(cluster, node)
    with ExitStack() as stack:
        if pauses_patroni:
            stack.enter_context(stopped(lambda _: node)(cluster))
        stack.enter_context(cut_off(storage, lambda *_: others)(cluster))
        yield stack.enter_context(cut_off(lambda _: node, lambda *_: [*others, "s2"])(cluster))


# Those of run_storage.py. A fault of the primary lasts longer than writes may pause, so its end cannot be what resumes them.
STORAGE_FAULTS = [
    ("kill -9 the primary's host", killed(primary), 40),
    ("split with Patroni paused", partial(split, pauses_patroni=True), 40),
    ("SIGSTOP Patroni on the primary", stopped(primary), 60),
    ("partition primary", cut_off(primary), 40),
    ("primary cut from standbys", cut_off(primary, standbys_only), 40),
    ("split", split, 40),
    ("kill -9 a standby's host", killed(standby), 8),
    ("partition standby", cut_off(standby), 12),
    ("kill -9 storage node", killed(storage), 6),
    ("SIGSTOP storage node", stopped(storage), 20),
    ("partition storage node", cut_off(storage), 12),
]


def chosen(only, known=FAULTS):
    """Those with the text in their names."""
    faults = [fault for fault in known if only in fault[0]]
    if not faults:
        raise SystemExit(f"chaos: no fault has {only!r} in its name; there are {', '.join(name for name, *_ in known)}")
    return faults
