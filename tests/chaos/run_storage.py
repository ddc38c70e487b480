"""`make test SUITE=chaos-storage`: S3 and DynamoDB on PostgreSQL with Patroni, hit by one fault after the other. It takes
the variables of run.py, writes target/chaos/<pid>/report.json, and ends with 1 if a promise was broken. Root."""

import collections
import contextlib
import json
import os
import signal
import sys
import threading
import time

import aws
import report
from database import StorageCluster
from faults import STORAGE_FAULTS, chosen
from load import PYTHON, Stream, python_right, zipped
from net import Net
from nodes import ROOT
from recovery import Recovery
from registers import EventualReads, Items, Objects
from run import CALM_S, expect, inflict, record_thread_errors
from transfers import Bank

PAUSE_LIMIT_S = 23
# A read waits for the primary for a second, and its authorization may need two more reads.
READ_PAUSE_LIMIT_S = 5


class Load:
    def __init__(self, endpoints):
        self.endpoints, self.stop = endpoints, threading.Event()
        self.invocations, self.bank = Stream("warm", "warm", 2, 0, endpoints, python_right), Bank(endpoints)
        self.registers = {"DynamoDB": Items(endpoints), "S3": Objects(endpoints)}
        self.recovery, self.reads = Recovery(endpoints), EventualReads(endpoints)
        self.parts = [self.invocations, self.bank, *self.registers.values(), self.recovery, self.reads]

    def run(self, cluster, faults, minutes):
        """Returns the windows of the faults."""
        expect(aws.create(self.endpoints[0], "warm", zipped("app.py", PYTHON)), 201)
        aws.wait_active(self.endpoints[0], "warm")
        for part in (self.bank, *self.registers.values(), self.recovery):
            expect(part.prepare(), 200)
        for part in self.parts:
            part.start(self.stop)
        windows = inflict(cluster, self, faults, minutes)
        time.sleep(CALM_S)
        self.stop.set()
        for part in self.parts:
            part.join()
        return windows


def judge(load, windows):
    broken = [] if windows else ["no fault was begun, as none ends within the time: nothing was tried"]
    result = {"faults": windows, "broken": broken}
    for window in windows:
        name = window["fault"]
        pause = window["writes_paused_s"] = round(
            report.blackout(load.bank.transfers, window["at"], window["until"]), 1
        )
        broken += report.broken_by(window, [], None)
        if pause > PAUSE_LIMIT_S:
            broken.append(f"{name}: writes paused for {pause} s, more than {PAUSE_LIMIT_S}")
        pause = window["reads_paused_s"] = round(load.reads.longest_pause(window["at"], window["until"]), 1)
        if pause > READ_PAUSE_LIMIT_S:
            broken.append(f"{name}: eventually consistent reads paused for {pause} s, more than {READ_PAUSE_LIMIT_S}")
    result["restores"], wrong = load.recovery.check()
    broken += wrong
    if failed := [one for one in load.invocations.samples if report.is_failure(one) or one.wrong]:
        broken.append(f"{len(failed)} invocations failed, though they need no database; the first: {failed[0]}")
    for service, registers in load.registers.items():
        registers.read_all()
        wrong, undecided = report.check(registers.histories)
        outcomes = collections.Counter(f"{op.kind} {op.outcome}" for one in registers.histories.values() for op in one)
        result[service] = {"outcomes": outcomes, "not_linearizable": wrong}
        broken += [f"{service}: the history of {name} is not linearizable" for name in wrong]
        broken += [f"{service}: the history of {name} could not be decided" for name in undecided]
        broken += [
            f"{service}: no {one} was seen" for one in ("swap ok", "swap mismatch", "read ok") if not outcomes[one]
        ]
    result["transfers"] = collections.Counter(one.kind for one in load.bank.transfers)
    result["audits"] = len(load.bank.audits)
    broken += load.bank.check() if load.bank.audits else ["the balances were never read"]
    return result


def main():
    if os.geteuid() != 0:
        raise SystemExit("chaos: namespaces and sandboxes need root")
    minutes = float(os.environ.get("CHAOS_MINUTES", "0"))
    faults = chosen(os.environ.get("CHAOS_ONLY", ""), STORAGE_FAULTS)
    base = ROOT / "target" / "chaos" / str(os.getpid())
    base.mkdir(parents=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    thread_errors = record_thread_errors()
    with contextlib.ExitStack() as cleanup:
        cleanup.callback((net := Net()).stop)
        cleanup.callback((cluster := StorageCluster(net.start(), base)).stop)
        cluster.start()
        load = Load(cluster.endpoints())
        result = judge(load, load.run(cluster, faults, minutes))
    result["broken"] += thread_errors
    (base / "report.json").write_text(json.dumps(result, indent=1))
    for window in result["faults"]:
        print(f"{window['fault']:<56}{window['node']:<4}", end="")
        print(f"writes paused for {window['writes_paused_s']} s, eventual reads for {window['reads_paused_s']} s")
    for service in load.registers:
        print(f"{service}: {dict(result[service]['outcomes'])}")
    print(f"transfers: {dict(result['transfers'])}; {result['audits']} reads of all balances")
    print(f"{result['restores']} tables were restored to random seconds\n")
    print(
        *[f"BROKEN: {text}" for text in result["broken"]] or ["every promise was kept"], base / "report.json", sep="\n"
    )
    sys.exit(1 if result["broken"] else 0)


if __name__ == "__main__":
    main()
