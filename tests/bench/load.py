"""The loads. The generators are not Hearth's own: wrk makes the closed loop, and vegeta the open loop and
the requests that are sent only once."""

import base64
import dataclasses
import datetime
import json
import os
import pathlib
import subprocess
import tempfile
import time

from support.harness import ROOT

TOOLS = ROOT / "target" / "peers"
# wrk sends the files of a folder in the order of their numbers in the file `order`.
SCRIPT = """
local requests, turn = {}, 0
function init(arguments)
  local read = {}
  for number in io.lines(arguments[1] .. "/order") do
    if not read[number] then
      local file = io.open(arguments[1] .. "/" .. number, "rb")
      read[number] = file:read("*a")
      file:close()
    end
    requests[#requests + 1] = read[number]
  end
end
function request()
  turn = turn % #requests + 1
  return requests[turn]
end
function done(all, latency)
  local errors = all.errors
  print(string.format('{"answers": %d, "refused": %d, "broken": %d, "us": %d, "p50": %d, "p99": %d}', all.requests, errors.status,
    errors.connect + errors.read + errors.write + errors.timeout, all.duration, latency:percentile(50), latency:percentile(99)))
end
"""


@dataclasses.dataclass(frozen=True, eq=False)
class Request:
    """`headers` has `Host`."""

    path: str
    headers: dict
    body: bytes
    method: str = "POST"

    @property
    def url(self):
        return f"http://{self.headers['Host']}{self.path}"

    def wire(self):
        lines = [
            f"{self.method} {self.path} HTTP/1.1",
            f"Content-Length: {len(self.body)}",
            *map(": ".join, self.headers.items()),
        ]
        return "\r\n".join([*lines, "", ""]).encode() + self.body


def cpu_us(pids):
    """The CPU time of each living process so far, in microseconds. The kernel has a clock for each process."""
    used = {}
    for pid in pids:
        try:
            used[pid] = time.clock_gettime_ns(~pid << 3 | 2) / 1_000
        except OSError:
            pass
    return used


def cpu_since(before, pids):
    return sum(now - before.get(pid, 0) for pid, now in cpu_us(pids).items())


def family(roots):
    """The processes with all their descendants."""
    children = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            parent = int(pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[1])
        except OSError:
            continue
        children.setdefault(parent, []).append(int(pid))
    found = list(roots)
    for pid in found:
        found += children.get(pid, [])
    return found


def closed(server, requests, connections, seconds, settle=0):
    """One round in which each connection sends its next request after the response to the last one. Times are in
    microseconds. The CPU times include `settle` seconds after the round."""
    with tempfile.TemporaryDirectory() as folder:
        folder, numbers = pathlib.Path(folder), {request: number for number, request in enumerate(set(requests))}
        for request, number in numbers.items():
            (folder / str(number)).write_bytes(request.wire())
        (folder / "order").write_text("\n".join(str(numbers[request]) for request in requests))
        (folder / "script.lua").write_text(SCRIPT)
        command = [
            "wrk",
            "-t1",
            f"-c{connections}",
            f"-d{seconds}",
            "--timeout=30",
            "-s",
            folder / "script.lua",
            requests[0].url,
            "--",
            folder,
        ]
        before = cpu_us(family(server.roots))
        seen = json.loads(subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()[-1])
    time.sleep(settle)
    answers = max(seen["answers"], 1)
    return {
        "count": answers,
        "rate": seen["answers"] / seen["us"] * 1e6,
        "p50": seen["p50"],
        "p99": seen["p99"],
        "refused": seen["refused"] / answers,
        "broken": seen["broken"],
        "platform": cpu_since(before, server.platform()) / answers,
        "cpu": cpu_since(before, family(server.roots)) / answers,
    }


def vegeta(*arguments, input):
    return subprocess.run([TOOLS / "vegeta", *arguments], input=input, check=True, capture_output=True).stdout


def attack(requests, *flags):
    """Returns vegeta's results as lines of JSON, so those of several rounds can be joined. The URL of a result ends
    with `#` and the index of its request."""
    targets = [
        {
            "method": request.method,
            "url": f"{request.url}#{index}",
            "header": {name: [value] for name, value in request.headers.items()},
            "body": base64.b64encode(request.body).decode(),
        }
        for index, request in enumerate(requests)
    ]
    lines = "".join(json.dumps(target) + "\n" for target in targets).encode()
    return vegeta("encode", input=vegeta("attack", "-format=json", *flags, input=lines))


def decoded(results):
    return list(map(json.loads, results.splitlines()))


def opened(requests, rate, seconds, timeout=20):
    """One round in which requests leave at their times, whether or not earlier ones have responses."""
    return attack(requests, f"-rate={rate}", f"-duration={seconds}s", "-max-body=0", f"-timeout={timeout}s")


def each_once(requests, connections):
    """A closed loop that ends after the last request. Returns the results, and the seconds that they took."""
    results = decoded(attack(requests, "-lazy", "-rate=0", f"-workers={connections}", f"-max-workers={connections}"))
    # vegeta reports the end of its input as results without a URL.
    results = [result for result in results if result["url"]]
    assert [result["code"] for result in results] == [200] * len(requests), "requests failed"
    begin = lambda result: datetime.datetime.fromisoformat(result["timestamp"]).timestamp()
    return results, max(begin(result) + result["latency"] / 1e9 for result in results) - min(map(begin, results))


def histogram(results):
    """The share of failed requests, and the HDR histogram of all latencies: pairs of a percentile and milliseconds."""
    report = lambda kind: vegeta("report", f"-type={kind}", input=results)
    rows = [line.split() for line in report("hdrplot").decode().splitlines()[1:]]
    return 1 - json.loads(report("json"))["success"], [(float(row[1]), float(row[0])) for row in rows]
