"""`make test SUITE=chaos`: a 3/2/2 cluster of real processes, each in its own network namespace, under steady load, hit
by each fault once, and again until CHAOS_MINUTES have passed. Prints a table, writes target/chaos/<pid>/report.json, ends with 1 if a
promise was broken. Root. CHAOS_ONLY=text runs only the faults with the text in their names."""

import itertools
import json
import os
import pathlib
import signal
import sys
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent))

import aws
import report
from faults import chosen
from load import PYTHON, RESERVED, ColdStream, Stream, python_right, rust_right, zipped
from metadata import Histories, Metronome
from net import Net
from nodes import ROOT, Cluster

HEAL_TIMEOUT_S = 60
CALM_S = 4
BOOTSTRAP = ROOT / "target" / "examples" / "bootstrap"


class Load:
    def __init__(self, endpoints):
        self.endpoints, self.stop = endpoints, threading.Event()
        self.streams = [
            Stream("warm", "warm", 10, 20, endpoints, python_right),
            Stream("rust", "rust", 5, 0, endpoints, rust_right),
            Stream("quota", "quota", 20, 300, endpoints, python_right),
        ]
        self.cold = ColdStream(3.0, endpoints, ahead=10)
        self.metronome, self.histories = Metronome(endpoints), Histories(endpoints)
        self.parts = [*self.streams, self.cold, self.metronome, self.histories]

    def prepare(self):
        first = self.endpoints[0]
        python = zipped("app.py", PYTHON)
        for name in ("warm", "quota", "metronome"):
            expect(aws.create(first, name, python), 201)
        expect(aws.create(first, "rust", zipped("bootstrap", BOOTSTRAP.read_bytes()), runtime="provided.al2023"), 201)
        for name in ("warm", "quota", "metronome", "rust"):
            aws.wait_active(first, name)
        expect(aws.reserve(first, "quota", RESERVED), 200)
        self.cold.prepare()

    def start(self):
        for part in self.parts:
            part.start(self.stop)

    def end(self):
        self.stop.set()
        for part in self.parts:
            part.join()


def expect(answer, status):
    if answer.status != status:
        raise RuntimeError(f"{answer.kind}: {answer.body[:300]}")


def healed(cluster, endpoints):
    """Seconds until every node is ready, writes go through and functions respond at each gateway; none if that is not
    within the limit."""
    begun = time.monotonic()
    while time.monotonic() - begun < HEAL_TIMEOUT_S:
        fine = all(node.ready() for node in cluster.nodes.values()) and all(
            aws.tag(e, "warm", healed="1").status == 204 and aws.invoke(e, "warm", {"n": -1}).kind == "ok"
            for e in endpoints
        )
        if fine:
            return time.monotonic() - begun
        time.sleep(0.2)
    return None


def hit(cluster, load, name, fault, seconds):
    with fault(cluster) as effect:
        time.sleep(seconds)
    took = healed(cluster, load.endpoints)
    dead = [node.name for node in cluster.nodes.values() if not node.is_alive()]
    for node in dead:
        cluster.nodes[node].start()
    return {
        "fault": name,
        "node": effect.node.name,
        "note": effect.note,
        "leader_lost": effect.leader_lost,
        "worker_lost": effect.worker_lost,
        "at": effect.at,
        "until": time.monotonic(),
        "healed_after_s": took,
        "died": dead,
    }


def final_reads(load):
    """What every acknowledged function says of itself at the end."""
    found = {}
    for name in load.cold.acknowledged:
        response = aws.get(load.endpoints[1], name)
        found[name] = response.json()["Description"] if response.status == 200 else response.kind
    return found


def inflict(cluster, load, faults, minutes):
    """Injects each fault once, and then repeats them until `minutes` have passed. Returns their windows."""
    deadline = time.monotonic() + minutes * 60
    windows = []
    for name, fault, seconds in itertools.cycle(faults):
        if len(windows) >= len(faults) and time.monotonic() + seconds > deadline:
            break
        time.sleep(CALM_S)
        window = hit(cluster, load, name, fault, seconds)
        windows.append(window)
        print(f"chaos: {name} ({window['node']}): healed after {window['healed_after_s']}", file=sys.stderr, flush=True)
        if window["healed_after_s"] is None:
            break
    return windows


def record_thread_errors():
    """Returns a list that gets a line for each thread that ends with an exception, and so stops its part of the load."""
    errors = []

    def record(failure):
        errors.append(f"a client crashed: {failure.exc_value!r}")
        threading.__excepthook__(failure)

    threading.excepthook = record
    return errors


def main():
    if os.geteuid() != 0:
        raise SystemExit("chaos: namespaces and sandboxes need root")
    minutes, faults = float(os.environ.get("CHAOS_MINUTES", "0")), chosen(os.environ.get("CHAOS_ONLY", ""))
    base = ROOT / "target" / "chaos" / str(os.getpid())
    base.mkdir(parents=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    net, thread_errors = Net(), record_thread_errors()
    cluster = None
    try:
        net.start()
        cluster = Cluster(net, base)
        cluster.start()
        load = Load(cluster.endpoints())
        load.prepare()
        load.start()
        begun = time.monotonic()
        windows = inflict(cluster, load, faults, minutes)
        time.sleep(CALM_S)
        load.end()
        ended = time.monotonic()
        found = final_reads(load)
        first, functions = load.endpoints[0], [stream.function for stream in load.streams]
        records = {
            "bill": aws.billed(first),
            "metrics": {name: aws.measured(first, name) for name in functions},
            "logs": {name: aws.logged(first, name) for name in functions},
        }
    finally:
        if cluster:
            cluster.stop()
        net.stop()
    result = report.judge(cluster, load, windows, found, begun, ended)
    result["broken"] += thread_errors
    report.add_records(result, load.streams, windows, records)
    with open(base / "failures.json", "w") as file:
        for stream in (*load.streams, load.cold):
            for sample in stream.samples:
                if report.is_failure(sample):
                    print(json.dumps(vars(sample)), file=file)
    (base / "report.json").write_text(json.dumps(result, indent=1))
    print(report.table(result))
    print(f"\n{base / 'report.json'}")
    sys.exit(1 if result["broken"] else 0)


if __name__ == "__main__":
    main()
