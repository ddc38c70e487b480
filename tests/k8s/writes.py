"""A load of writes to S3, DynamoDB and Kinesis, and the check that none is lost."""

import itertools
import secrets
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from chart import client, until

WRITERS = 3


class Writes:
    """Writes new keys to a bucket, a table and a stream while it is entered. No request is repeated."""

    def __init__(self, env):
        config = Config(retries={"total_max_attempts": 1}, read_timeout=70, s3={"addressing_style": "path"})
        self.s3, self.tables, self.streams = (client(env, one, config=config) for one in ("s3", "dynamodb", "kinesis"))
        self.name, self.done = f"writes-{secrets.token_hex(4)}", threading.Event()
        self.s3.create_bucket(Bucket=self.name)
        self.tables.create_table(
            TableName=self.name,
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            BillingMode="PAY_PER_REQUEST",
        )
        self.streams.create_stream(StreamName=self.name, ShardCount=1)
        self.tables.get_waiter("table_exists").wait(TableName=self.name, WaiterConfig={"Delay": 1})
        self.streams.get_waiter("stream_exists").wait(StreamName=self.name, WaiterConfig={"Delay": 1})
        self.put = {
            "s3": lambda key: self.s3.put_object(Bucket=self.name, Key=key, Body=key.encode()),
            "dynamodb": lambda key: self.tables.put_item(TableName=self.name, Item={"id": {"S": key}}),
            "kinesis": lambda key: self.streams.put_record(StreamName=self.name, PartitionKey=key, Data=key),
        }
        # For each service, the time and the key of each acknowledged write.
        self.acknowledged, self.failures = {service: [] for service in self.put}, []

    def __enter__(self):
        self.pool = ThreadPoolExecutor(WRITERS * len(self.put))
        self.writers = [self.pool.submit(self.write, service) for service in list(self.put) * WRITERS]
        return self

    def __exit__(self, *_):
        self.done.set()
        self.pool.shutdown()
        for writer in self.writers:
            writer.result()

    def write(self, service):
        while not self.done.wait(0.2):
            key = secrets.token_hex(8)
            try:
                self.put[service](key)
                self.acknowledged[service].append((time.monotonic(), key))
            except (BotoCoreError, ClientError) as error:
                self.failures.append(f"{service}: {error}")

    def wait_for_more(self):
        before = {service: len(writes) for service, writes in self.acknowledged.items()}
        has_more = lambda: all(len(self.acknowledged[service]) >= count + 50 for service, count in before.items())
        until(has_more, "each service acknowledges 50 more writes")

    def stored(self):
        """Returns the keys that each service has."""
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=self.name)
        objects = [one["Key"] for page in pages for one in page.get("Contents", [])]
        pages = self.tables.get_paginator("scan").paginate(TableName=self.name, ConsistentRead=True)
        items = {item["id"]["S"] for page in pages for item in page["Items"]}
        (shard,) = self.streams.list_shards(StreamName=self.name)["Shards"]
        start = {"StreamName": self.name, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
        iterator, records = self.streams.get_shard_iterator(**start)["ShardIterator"], set()
        while (page := self.streams.get_records(ShardIterator=iterator))["Records"]:
            records |= {record["Data"].decode() for record in page["Records"]}
            iterator = page["NextShardIterator"]
        contents = {self.s3.get_object(Bucket=self.name, Key=key)["Body"].read().decode() for key in objects}
        return {"s3": contents, "dynamodb": items, "kinesis": records}

    def check(self):
        """Checks that no acknowledged write is lost, and returns the longest pause of a service in seconds."""
        stored, pauses = self.stored(), {}
        for service, writes in self.acknowledged.items():
            lost = {key for _, key in writes} - stored[service]
            assert not lost, f"{service} lost {len(lost)} of {len(writes)} acknowledged writes"
            pauses[service] = max(later[0] - earlier[0] for earlier, later in itertools.pairwise(sorted(writes)))
            print(f"{service}: {len(writes)} writes, the longest pause was {pauses[service]:.1f} s")
        print(f"{len(self.failures)} writes failed: {sorted(set(self.failures))[:10]}")
        return max(pauses.values())
