"""How S3 and DynamoDB behave with ITEMS items and OBJECTS objects, on the store that HEARTH_TEST_STORAGE_ROLE selects."""

import concurrent.futures
import contextlib
import functools
import http.client
import itertools
import json
import os
import pathlib
import random
import re
import sqlite3
import statistics
import subprocess
import sys
import time
import urllib.parse

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import load
import measure
import report
import servers
from support import postgres
from support.harness import until
from support.storage_role import PostgresCluster, selected_cluster

ITEMS, OBJECTS = int(os.environ.get("ITEMS", 1_000_000)), int(os.environ.get("OBJECTS", 200_000))
FEW = 2_000
BYTES = 200
# The items of a partition, and the folders of the bucket. Both are fixed, so that responses have equal sizes.
GROUP = 20
BATCH = 25
FILLERS = 8
# The random requests that are signed for each round.
SAMPLE = 1_000
# The row must change, because SQLite does not write one that stays the same.
UPSERT = "INSERT INTO plain VALUES (1, 'p' || (:n / 20), :n % 20, '%s' || random()) ON CONFLICT (t, p, s) DO UPDATE SET item = excluded.item;"
PLAIN = "CREATE TABLE IF NOT EXISTS plain (t bigint, p text, s bigint, item text, PRIMARY KEY (t, p, s))"


def key(n):
    return {"p": {"S": f"p{n // GROUP}"}, "s": {"N": str(n % GROUP)}}


def item(n):
    return {**key(n), "other": {"S": f"o{n}"}, "text": {"S": random.randbytes(BYTES // 2).hex()}}


def written_keys(count):
    """Yields random keys, each twice in a sample. Samples are repeated, and SQLite does not write a row that stays equal."""
    return itertools.cycle([random.randrange(count) for _ in range(SAMPLE // 2)])


def object_key(n):
    return f"folder-{n % GROUP}/{n:08}"


class Store:
    """A cluster with the table and the bucket `data`."""

    def __init__(self, started, items, objects):
        kind, options, self.database = selected_cluster(), {}, None
        if kind is PostgresCluster:
            # These settings are those of a server which `hearth init` runs (patroni.yaml).
            parent = os.environ.get("BENCH_DIR", "/var/tmp")
            database = postgres.Database(durable=True, parent=parent, shared_buffers="256MB", wal_init_zero="off")
            options["database"] = self.database = started.enter_context(database)
        self.cluster = started.enter_context(kind(started.folder(), **options))
        self.items, self.objects, self.db = items, objects, self.cluster.client(service="dynamodb")
        self.endpoint, self.keys = self.cluster.info["endpoint"], servers.root_keys(self.cluster)
        self.server = servers.Server("", "", "", None, [])
        self.create_table("data", items)
        self.cluster.client(service="s3").create_bucket(Bucket="data")
        self.fill("objects", range(objects), self.put_object)

    def dynamodb(self, operation, **input):
        headers = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"DynamoDB_20120810.{operation}"}
        return servers.signed(self.endpoint, self.keys, "dynamodb", "/", headers, json.dumps(input).encode())

    def s3(self, method, path, body=b""):
        return servers.signed(self.endpoint, self.keys, "s3", f"/data{path}", {}, body, method)

    def put_object(self, n):
        return self.s3("PUT", f"/{object_key(n)}", random.randbytes(BYTES))

    def listing(self, **parameters):
        return self.s3("GET", "?" + urllib.parse.urlencode({"list-type": 2, **parameters}))

    def create_table(self, name, count):
        self.db.create_table(
            TableName=name,
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[{"AttributeName": "p", "KeyType": "HASH"}, {"AttributeName": "s", "KeyType": "RANGE"}],
            AttributeDefinitions=[
                {"AttributeName": "p", "AttributeType": "S"},
                {"AttributeName": "s", "AttributeType": "N"},
            ],
        )
        puts = lambda first: [{"PutRequest": {"Item": item(n)}} for n in range(first, min(first + BATCH, count))]
        batch = lambda first: self.dynamodb("BatchWriteItem", RequestItems={name: puts(first)})
        self.fill("batches of items", range(0, count, BATCH), batch)

    def fill(self, what, numbers, make):
        """Sends one request for each number, on several connections."""

        def send(share):
            with contextlib.closing(http.client.HTTPConnection(self.endpoint.removeprefix("http://"))) as connection:
                for request in map(make, share):
                    connection.request(request.method, request.path, request.body, request.headers)
                    response = connection.getresponse()
                    body = response.read()
                    assert response.status == 200 and b"PutRequest" not in body, body[:300]

        begun = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(FILLERS) as pool:
            list(pool.map(send, [numbers[first::FILLERS] for first in range(FILLERS)]))
        print(f"{len(numbers):,} {what} in {time.monotonic() - begun:.0f} s", file=sys.stderr)

    def operations(self):
        """By name, the functions that make a request for a random key. Writes replace, so the sizes stay."""
        some_item, written = lambda: random.randrange(self.items), written_keys(self.items)
        some_items = lambda count: random.sample(range(self.items), count)
        some_object = lambda: random.randrange(self.objects)
        table = lambda operation, **input: self.dynamodb(operation, TableName="data", **input)
        partition = lambda n: {"KeyConditionExpression": "p = :p", "ExpressionAttributeValues": {":p": key(n)["p"]}}
        return {
            "GetItem": lambda: table("GetItem", Key=key(some_item()), ConsistentRead=True),
            "PutItem": lambda: table("PutItem", Item=item(next(written))),
            f"BatchGetItem of {GROUP} items": lambda: self.dynamodb(
                "BatchGetItem", RequestItems={"data": {"Keys": [key(n) for n in some_items(GROUP)]}}
            ),
            "TransactWriteItems of 2 items": lambda: self.dynamodb(
                "TransactWriteItems",
                TransactItems=[{"Put": {"TableName": "data", "Item": item(n)}} for n in some_items(2)],
            ),
            f"Query of {GROUP} items": lambda: table("Query", **partition(some_item())),
            f"Scan of {GROUP} items": lambda: table("Scan", Limit=GROUP, ExclusiveStartKey=key(some_item())),
            "DescribeTable": lambda: table("DescribeTable"),
            "GetObject": lambda: self.s3("GET", f"/{object_key(some_object())}"),
            "PutObject": lambda: self.put_object(some_object()),
            f"ListObjectsV2 of {GROUP} keys": lambda: self.listing(
                **{"max-keys": GROUP, "start-after": object_key(some_object())}
            ),
            f"ListObjectsV2 of {GROUP} folders": lambda: self.listing(delimiter="/"),
        }

    def closed(self, requests, connections=1, seconds=1):
        return checked(load.closed(self.server, requests, connections, seconds))

    def pids(self):
        return load.family(
            [self.cluster.storage_pid(), *([self.database.primary.process.pid] if self.database else [])]
        )


def checked(one):
    assert not one["refused"] and not one["broken"], f"requests failed: {one}"
    return one


def sample(make):
    return [make() for _ in range(SAMPLE)]


def growth(small, large):
    """The two stores take turns, so that noise on the machine meets both."""
    rows = []
    for name in small.operations():
        cases = {one: (one.server, functools.partial(sample, one.operations()[name]), 1) for one in (small, large)}
        rounds = measure.all_rounds(name, cases, 1, measure.ROUNDS)
        few, many = (statistics.median(checked(one)["p50"] for one in rounds[store]) for store in cases)
        rows.append([name, f"{few / 1e3:.2f}", f"{many / 1e3:.2f}", f"{many / few:.2f}"])
    sizes = f"{ITEMS:,} items and {OBJECTS:,} objects"
    return report.table(["operation", f"p50 with {FEW:,}, ms", f"p50 with {sizes}, ms", "ratio (goal: 1.5)"], rows)


def count_all(store):
    pages = store.db.get_paginator("scan").paginate(TableName="data", Select="COUNT")
    assert sum(page["Count"] for page in pages) == store.items


def build_index(store):
    index = {
        "IndexName": "other",
        "KeySchema": [{"AttributeName": "other", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "ALL"},
    }
    store.db.update_table(
        TableName="data",
        AttributeDefinitions=[{"AttributeName": "other", "AttributeType": "S"}],
        GlobalSecondaryIndexUpdates=[{"Create": index}],
    )
    status = lambda: store.db.describe_table(TableName="data")["Table"]["GlobalSecondaryIndexes"][0]["IndexStatus"]
    until(lambda: status() == "ACTIVE", "the index is built", 3_600, every=0.5)


def neighbors(store):
    """Reads and writes of another table take turns for as long as the large one is busy."""
    store.create_table("neighbor", FEW)
    makers = {
        "GetItem": lambda: store.dynamodb("GetItem", TableName="neighbor", Key=key(random.randrange(FEW))),
        "PutItem": lambda: store.dynamodb("PutItem", TableName="neighbor", Item=item(random.randrange(FEW))),
    }
    works = {
        "nothing": lambda _: time.sleep(2 * measure.ROUNDS),
        "a counting scan": count_all,
        "an index build": build_index,
    }
    rows, quiet = [], {}
    for what, work in works.items():
        begun, rounds = time.monotonic(), {name: [] for name in makers}
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            running = pool.submit(work, store)
            while not (running.done() and rounds["GetItem"]):
                for name, make in makers.items():
                    # A round without any response counts with its length.
                    rounds[name].append(store.closed(sample(make))["p99"] / 1e3 or 1e3)
            running.result()
        for name, all in rounds.items():
            p99 = statistics.median(all)
            ratio = p99 / quiet.setdefault(name, p99)
            rows.append(
                [name, what, f"{time.monotonic() - begun:.0f}", f"{p99:.2f}", f"{max(all):.2f}", f"{ratio:.2f}"]
            )
    head = ["another table's", "during", "seconds", "p99, ms", "p99 of the worst second, ms", "ratio (goal: 3)"]
    return report.table(head, rows)


def recovery_cost(store):
    """Two tables take turns. One has point-in-time recovery."""
    store.create_table("recovered", FEW)
    setting = {"PointInTimeRecoveryEnabled": True}
    store.db.update_continuous_backups(TableName="recovered", PointInTimeRecoverySpecification=setting)
    hearth, rows = servers.Server("", "", "", None, [store.cluster.process.pid, *store.pids()]), []
    written = written_keys(FEW)
    for connections in (1, 32):
        put = lambda table: store.dynamodb("PutItem", TableName=table, Item=item(next(written)))
        makers = {table: functools.partial(sample, functools.partial(put, table)) for table in ("data", "recovered")}
        rounds = measure.all_rounds(
            "recovery", {k: (hearth, v, connections) for k, v in makers.items()}, 2, measure.ROUNDS
        )
        plain, recovered = (measure.medians([checked(one) for one in rounds[table]]) for table in makers)
        rows.append([str(connections), *(f"{recovered[name] / plain[name]:.2f}" for name in ("p50", "cpu"))])
    return report.table(["PutItem with recovery / without, connections", "p50 (goal: 1.3)", "CPU time"], rows)


def large_objects(store):
    """One connection writes items, while an object of 1 GiB is uploaded as the AWS CLI does it, and then deleted."""
    s3, put, rows = store.cluster.client(service="s3"), store.operations()["PutItem"], []
    # Another process sends the object, so that it does not hold up the measurement.
    upload = f"head -c 1G /dev/zero | nice {sys.executable} -m awscli s3 cp - s3://data/large"
    chunks = lambda: int(store.database.primary.sql("SELECT count(*) FROM hearth.s3_chunks")) if store.database else 0

    def delete():
        before = chunks()
        s3.delete_object(Bucket="data", Key="large")
        if store.database:
            # Otherwise the chunks would wait for two minutes.
            store.database.primary.sql("UPDATE hearth.s3_garbage SET due = 1")
        until(lambda: chunks() <= max(0, before - 1_024), "the chunks are deleted", 600, every=1)

    works = {
        "nothing": lambda: time.sleep(10),
        "an upload": lambda: subprocess.run(upload, shell=True, env=store.cluster.env(), check=True),
        "a deletion": delete,
    }
    for what, work in works.items():
        begun, rounds = time.monotonic(), []
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            requests, running = sample(put), pool.submit(work)
            while not (running.done() and rounds):
                rounds.append(store.closed(requests, seconds=2)["p99"] / 1e3 or 2e3)
            running.result()
        p99 = statistics.median(rounds)
        ratio = p99 / float(rows[0][2]) if rows else 1
        rows.append([what, f"{time.monotonic() - begun:.0f}", f"{p99:.2f}", f"{max(rounds):.2f}", f"{ratio:.2f}"])
    return report.table(["PutItem during", "seconds", "p99, ms", "p99 of the worst 2 s, ms", "ratio (goal: 3)"], rows)


def plain_rate(store, connections, seconds):
    """The rate at which the store's engine replaces an equal row. SQLite has one writer in any case."""
    upsert = UPSERT.replace("%s", json.dumps(item(0)).replace(":", "="))
    if store.database:
        command = [postgres.POSTGRES / "pgbench", "-n", "-f-", "-Mprepared", f"-c{connections}", f"-T{seconds}"]
        script = f"\\set n random(0, {FEW - 1})\n{upsert}\n"
        done = subprocess.run(
            [*command, store.database.url()], input=script, capture_output=True, text=True, check=True
        )
        return float(re.search(r"^tps = ([\d.]+)", done.stdout, re.M)[1])
    with contextlib.closing(sqlite3.connect(store.cluster.data_dir / "plain.sqlite", isolation_level=None)) as file:
        file.executescript(f"PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; {PLAIN}")
        end, count = time.monotonic() + seconds, 0
        while time.monotonic() < end:
            count += file.execute(upsert, {"n": random.randrange(FEW)}).rowcount
    return count / seconds


def write_rates(store):
    if store.database:
        store.database.primary.sql(f"SET ROLE hearth; {PLAIN}")
    rows, put = [], store.operations()["PutItem"]
    for connections in (1, 16):
        pair = lambda: {
            "own": store.closed(sample(put), connections, 2)["rate"],
            "plain": plain_rate(store, connections, 2),
        }
        own, plain = measure.medians([pair() for _ in range(measure.ROUNDS)]).values()
        rows.append([str(connections), f"{own:,.0f}", f"{plain:,.0f}", f"{own / plain:.2f}"])
    return report.table(["connections", "PutItem a second", "plain SQL a second", "ratio (aim: 0.5)"], rows)


def cpu_costs(store, proxy):
    """The CPU time of all of Hearth's processes and of the database, beside that of nginx for a forwarded request."""
    text = lambda size: random.randbytes(size // 2).hex()
    some, written = lambda: random.randrange(FEW), written_keys(FEW)
    put_item = lambda n: store.dynamodb("PutItem", TableName="data", Item={**key(n), "text": {"S": text(1_000)}})
    store.fill("items of 1 kB", range(FEW), put_item)
    store.fill("objects of 1 kB", range(FEW), lambda n: store.s3("PUT", f"/read/{n}", random.randbytes(1_000)))
    makers = {
        ("GetItem", 10): lambda: store.dynamodb("GetItem", TableName="data", Key=key(some())),
        ("PutItem", 13): lambda: put_item(next(written)),
        ("GetObject", 10): lambda: store.s3("GET", f"/read/{some()}"),
        ("PutObject of 4 kB", 25): lambda: store.s3("PUT", f"/written/{some()}", random.randbytes(4_000)),
    }
    hearth = servers.Server("", "", "", None, [store.cluster.process.pid, *store.pids()])
    cases = {name: (hearth, functools.partial(sample, make), 32) for name, make in makers.items()}
    cases["nginx"] = (proxy, lambda: [proxy.request(json.dumps(text(1_000)).encode())], 32)
    rounds = measure.all_rounds("CPU time", cases, 2, measure.ROUNDS)

    rows = []
    for name, goal in makers:
        own = measure.medians([checked(one) for one in rounds[name, goal]])
        ratio = statistics.median(
            one["cpu"] / other["platform"] for one, other in zip(rounds[name, goal], rounds["nginx"], strict=True)
        )
        rows.append([name, f"{own['rate']:,.0f}", f"{own['cpu']:.0f}", f"{ratio:.1f}", str(goal)])
    return report.table(["1 kB, 32 connections", "a second", "CPU time, µs", "/ nginx", "goal for SQLite"], rows)


def idle(store, seconds=10):
    time.sleep(seconds)
    before = load.cpu_us(store.pids())
    time.sleep(seconds)
    share, kib = load.cpu_since(before, store.pids()) / seconds / 1e6, 0
    for pid in store.pids():
        # PostgreSQL's vacuum processes come and go.
        with contextlib.suppress(OSError):
            kib += sum(
                map(int, re.findall(r"^Pss: +(\d+)", pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text(), re.M))
            )
    return f"Idle, the storage's processes use {share:.1%} of a core and {kib / 1024:.0f} MiB (PSS)."


if __name__ == "__main__":
    with servers.Servers() as started:
        small = Store(started, FEW, FEW)
        for measured in (idle, write_rates, recovery_cost, large_objects):
            print(measured(small), end="\n\n", flush=True)
        print(cpu_costs(Store(started, FEW, 0), started.proxy()), end="\n\n", flush=True)
        large = Store(started, ITEMS, OBJECTS)
        print(growth(small, large), end="\n\n", flush=True)
        print(neighbors(large))
