"""Maps streams to a function, and reads the batches that it received."""

import json

from support.harness import log_messages, until

# The function fails for every batch with a record of this text, or reports it.
APP = """
import base64, json
def text(record):
    if "kinesis" in record:
        return base64.b64decode(record["kinesis"]["data"]).decode()
    return record["dynamodb"]["Keys"]["id"]["S"]
def handler(event, context):
    texts = [text(record) for record in event["Records"]]
    print("GOT " + json.dumps(texts))
    if "poison" in texts:
        raise ValueError("as it should")
    bad = [r["dynamodb"]["SequenceNumber"] for r in event["Records"] if text(r) == "report"]
    return {"batchItemFailures": [{"itemIdentifier": one} for one in bad]}
"""


def read(client, name, arn, **members):
    return client.create_event_source_mapping(
        FunctionName=name, EventSourceArn=arn, **{"StartingPosition": "TRIM_HORIZON", **members}
    )["UUID"]


def batches(cluster, name):
    """The texts of each batch that the function got, in order."""
    logs = cluster.client(service="logs", retries=5)
    return [
        json.loads(line.split("GOT ", 1)[1]) for line in log_messages(logs, f"/aws/lambda/{name}", filterPattern="GOT")
    ]


def wait(cluster, name, texts, what):
    return until(
        lambda: set(texts) <= {text for batch in batches(cluster, name) for text in batch} and batches(cluster, name),
        what,
    )
