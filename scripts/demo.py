"""`make demo`: a cluster of three controllers, two workers and two gateways on this machine, a function deployed with
boto3 and with the AWS CLI, invoked cold and warm, updated, and still there after every process was killed.
Before the kill, the application in `examples/photo-album` is deployed and used. At the end it prints a link to
the console. On a terminal, the cluster then stays up with light traffic until Ctrl-C."""

import itertools
import json
import os
import pathlib
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from botocore.exceptions import BotoCoreError, ClientError

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tests"))

os.environ.setdefault("HEARTH", str(ROOT / "target/demo/hearth"))
from support import album  # noqa: E402
from support.harness import HEARTH, Cluster, active, create, hearth, invoke, until, zipped  # noqa: E402
from support.principals import allow, create_role  # noqa: E402

# Orders that are slow, raise an exception, and lack a permission.
PROBLEMS = [{"item": "lamp", "invoice": True}, {"item": "piano"}, {"item": "book", "coupon": "WINTER"}]


def say(text):
    print(f"\n\033[1m== {text}\033[0m" if sys.stdout.isatty() else f"\n== {text}", flush=True)


def timed(client, payload):
    begin = time.perf_counter()
    response, got = invoke(client, "hello", payload, LogType="Tail")
    took = (time.perf_counter() - begin) * 1000
    report = next(line for line in response["Log"].splitlines() if line.startswith("REPORT"))
    return took, got, report


def main():
    data = pathlib.Path(tempfile.mkdtemp(prefix="hearth-demo-"))
    cluster = Cluster(data, controllers=3, workers=2, gateways=2)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        run(cluster, data)
        explain_a_failure(cluster)
        show_console(cluster)
    finally:
        cluster.stop()
        shutil.rmtree(data, ignore_errors=True)


def run(cluster, data):
    say("hearth up: 3 controllers, 2 workers, 2 gateways on loopback")
    begin = time.perf_counter()
    cluster.start()
    print(f"ready in {time.perf_counter() - begin:.1f} s")
    for node in cluster.info["nodes"]:
        print(f"  {node['role']:<10} {node['id']:>3}  {node['addr']:<21} pid {node['pid']}")
    client = cluster.client()
    source = (ROOT / "examples/functions/hello/app.py").read_text()

    say("boto3: create_function, wait, invoke")
    client.create_function(
        FunctionName="hello",
        Runtime="python3.11",
        Handler="app.handler",
        MemorySize=256,
        Role="arn:aws:iam::000000000000:role/demo",
        Code={"ZipFile": zipped({"app.py": source})},
    )
    client.get_waiter("function_active_v2").wait(FunctionName="hello")
    took, got, report = timed(client, {"name": "Hearth"})
    print(f"cold  {took:7.1f} ms  {json.dumps(got)}\n      {report.strip()}")
    warm = sorted(timed(client, {"name": "Hearth"})[0] for _ in range(50))
    print(f"warm  {warm[25]:7.1f} ms median of 50 (boto3's own time included)")

    say("AWS CLI: update-function-code, wait, invoke")
    package = data / "hello.zip"
    package.write_bytes(zipped({"app.py": source.replace('"Hello, ', '"Hello again, ')}))
    aws = [str(ROOT / ".venv/bin/aws"), "--endpoint-url", cluster.info["endpoint"], "lambda"]
    for words in (
        [
            "update-function-code",
            "--function-name",
            "hello",
            "--zip-file",
            f"fileb://{package}",
            "--query",
            "[LastUpdateStatus,CodeSha256]",
        ],
        ["wait", "function-updated-v2", "--function-name", "hello"],
        ["invoke", "--function-name", "hello", "--payload", '{"name": "CLI"}', str(data / "out.json")],
    ):
        print("$ aws lambda", " ".join(words))
        done = subprocess.run([*aws, *words], env=cluster.env(), capture_output=True, text=True)
        if done.returncode:
            raise SystemExit(done.stderr)
        print(done.stdout.strip())
    print((data / "out.json").read_text())

    say("examples/photo-album: a SAM application as a stack, then its client use.py")
    begin = time.perf_counter()
    album.deploy(cluster, "album", data)
    print(f"API, 3 functions, table, bucket, queues and schedule deployed in {time.perf_counter() - begin:.1f} s")
    print(album.use(cluster, "album").strip())

    say("an event invocation, and at once SIGKILL for every process; then hearth up again")
    event = client.invoke(FunctionName="hello", InvocationType="Event", Payload=b'{"name": "event"}')
    request_id = event["ResponseMetadata"]["RequestId"]
    print(f"accepted with {event['StatusCode']}: {request_id}")
    cluster.kill_everything()
    begin = time.perf_counter()
    cluster.start()
    print(f"ready in {time.perf_counter() - begin:.1f} s")
    client = cluster.client()
    active(client, "hello")
    took, got, _ = timed(client, {"name": "survivor"})
    print(f"cold  {took:7.1f} ms  {json.dumps(got)}")
    assert got["message"] == "Hello again, survivor!", got

    def ended():
        shown = hearth(cluster, "events", "show", request_id).stdout
        return shown if "Success" in shown else None

    # The gateway that had it may have been sent it: its lease is 30 s.
    print(until(ended, "the event has run", timeout=60).strip())


def explain_a_failure(cluster):
    say("examples/functions/checkout has a bug, too little memory and a missing permission")
    client = cluster.client()
    cluster.client(service="ssm").put_parameter(Name="/coupons/WINTER", Value="5", Type="String")
    role = create_role(cluster, "lambda", allow("logs:*"), name="checkout")
    files = {"app.py": (ROOT / "examples/functions/checkout/app.py").read_text()}
    create(client, "checkout", files, role=role, Timeout=30, Tags={"hearth:record-payloads": "all"})
    for number, order in enumerate([{"item": "book"}] * 5 + PROBLEMS, 1):
        response, _ = invoke(client, "checkout", {"order": number, **order})
    for words in (["why", response["ResponseMetadata"]["RequestId"], "--lines", "4"], ["top", "--once"]):
        print("\n$ hearth", *words, flush=True)
        subprocess.run([HEARTH, *words], env=cluster.env(), check=True)


def show_console(cluster):
    executable = HEARTH.relative_to(ROOT)
    say("done. To run a cluster of your own:")
    print(f"  sudo {executable} up")
    if not sys.stdout.isatty():
        say("this is no terminal, so the cluster stops now. On a terminal it stays up, with a link to the console")
        return
    say("this cluster stays up, with light traffic. Ctrl-C stops and deletes it. In another terminal, try:")
    for command in ("top", "why", "console"):
        print(f"  sudo {executable} {command} --data-dir {cluster.data_dir / 'data'}")
    say("open the console. This link signs in once, within 15 minutes")
    try:
        print(f"  {cluster.console_link()}")
        send_orders(cluster)
    except KeyboardInterrupt:
        say("stopping")


def send_orders(cluster):
    client = cluster.client()
    for number in itertools.count(100):
        time.sleep(random.uniform(0.5, 3))
        if cluster.process.poll() is not None:
            raise SystemExit(f"hearth up exited: {cluster.output()[-2000:]}")
        order = random.choice([{"item": "book"}, {"item": "lamp"}] * 10 + PROBLEMS)
        try:
            invoke(client, "hello", {"name": f"customer {number}"})
            invoke(client, "checkout", {"order": number, **order})
        except BotoCoreError, ClientError:
            # The user may delete or throttle the functions, or kill a gateway.
            continue


if __name__ == "__main__":
    main()
