"""Fills a cluster with the photo album and a print shop that has problems, and lists the screens that show them."""

import json
import pathlib
import time
import urllib.parse

import aws_durable_execution_sdk_python as durable_sdk

from support import album, resources
from support.harness import create, invoke, until
from support.principals import allow, create_role

RECORD_PAYLOADS = {"hearth:record-payloads": "all"}

CHECKOUT = '''"""Takes an order for prints."""

import json
import os

import boto3

orders = boto3.resource("dynamodb").Table("orders")
functions, sqs, s3 = (boto3.client(name) for name in ("lambda", "sqs", "s3"))


def handler(event, context):
    print(f"Order {event['id']}: {event['copies']} copies")
    quote = functions.invoke(FunctionName="pricing", Payload=json.dumps(event))
    order = {"id": event["id"], "copies": event["copies"], **json.load(quote["Payload"])}
    orders.put_item(Item=order)
    sqs.send_message(QueueUrl=os.environ["QUEUE"], MessageBody=json.dumps(order))
    if event["receipt"]:
        functions.invoke(FunctionName="thumbnail:1", Payload='{"megapixels": 36}')
        s3.put_object(Bucket="receipts", Key=f"{order['id']}.json", Body=json.dumps(order))
    return order
'''
PRICING = """
import boto3

prices = boto3.resource("dynamodb").Table("prices")

def handler(event, context):
    return {"cents": int(prices.get_item(Key={"id": event["paper"]})["Item"]["cents"]) * event["copies"]}
"""
THUMBNAIL = """
def handler(event, context):
    if event["megapixels"] > 50:
        raise ValueError(f"Image of {event['megapixels']} megapixels is too large")
    return sum(range(event["megapixels"] * event.get("sizes", 1) * 40_000))
"""
FULFIL = """
import time
from aws_durable_execution_sdk_python import durable_execution
from aws_durable_execution_sdk_python.config import Duration

@durable_execution
def handler(event, context):
    context.step(lambda _: time.sleep(0.3), name="charge")
    context.step(lambda _: time.sleep(0.6), name="print")
    context.wait(Duration.from_seconds(1), name="dry")
    return context.step(lambda _: {"parcel": "DE-4711"}, name="ship")
"""
PRINT_STEPS = """
def handler(event, context):
    if event == "wrap":
        raise LookupError("No gift paper is left")
    if event == "ship":
        raise ConnectionError("The carrier is closed")
    return {"done": event}
"""
BROKEN_STACK = """
Description: Monthly sales reports
Resources:
  Requests: {Type: "AWS::SQS::Queue"}
  Archive: {Type: "AWS::S3::Bucket", DependsOn: Requests, Properties: {BucketName: receipts}}
"""
WAITING_STACK = """
Description: Moves old orders into the new table
Resources:
  Batches: {Type: "AWS::SQS::Queue"}
  Handle: {Type: "AWS::CloudFormation::WaitConditionHandle"}
  Approval: {Type: "AWS::CloudFormation::WaitCondition", Properties: {Handle: !Ref Handle, Timeout: "7200"}}
"""


def create_table(cluster, name, item=None):
    tables = cluster.client(service="dynamodb")
    resources.create_table(tables, name)
    tables.get_waiter("table_exists").wait(TableName=name, WaiterConfig=album.OFTEN)
    if item:
        tables.put_item(TableName=name, Item=item)


def create_dead_letter(cluster, name, body):
    """Creates the queues NAME and NAME-failed, with a message that failed. Returns the URL of the first."""
    sqs = cluster.client(service="sqs")
    dead = sqs.create_queue(QueueName=f"{name}-failed")["QueueUrl"]
    attribute = lambda key: sqs.get_queue_attributes(QueueUrl=dead, AttributeNames=[key])["Attributes"][key]
    redrive = json.dumps({"deadLetterTargetArn": attribute("QueueArn"), "maxReceiveCount": 1})
    url = sqs.create_queue(QueueName=name, Attributes={"RedrivePolicy": redrive})["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody=body)

    def is_dead():
        sqs.receive_message(QueueUrl=url, VisibilityTimeout=0)
        return attribute("ApproximateNumberOfMessages") == "1"

    until(is_dead, "a dead letter")
    return url


def invocation_path(response):
    return f"/ui/invocations/{response['ResponseMetadata']['RequestId']}?at={time.time_ns() // 1000}"


def create_shop(cluster):
    client = cluster.client()
    create_table(cluster, "orders")
    create_table(cluster, "prices", {"id": {"S": "matte"}, "cents": {"N": "45"}})
    cluster.client(service="s3").create_bucket(Bucket="receipts")
    queue = create_dead_letter(cluster, "print-jobs", '{"id": "A-0977", "copies": -1}')
    role = create_role(cluster, "lambda", allow(["lambda:*", "dynamodb:*", "sqs:*", "logs:*"]), name="print-shop")
    common = {"role": role, "Timeout": 30, "Tags": RECORD_PAYLOADS}
    variables = {"Variables": {"QUEUE": queue, "PAYMENT_KEY": "example"}}
    create(
        client,
        "checkout",
        {"app.py": CHECKOUT, "requirements.txt": "boto3\n"},
        MemorySize=1024,
        Description="Takes orders for prints",
        Environment=variables,
        **common,
    )
    create(client, "pricing", {"app.py": PRICING}, MemorySize=1024, Description="Quotes an order", **common)
    arn = create(client, "thumbnail", {"app.py": THUMBNAIL}, Description="Scales photos", Publish=True, **common)[
        "FunctionArn"
    ]
    client.update_function_configuration(FunctionName="thumbnail", MemorySize=192)
    until(lambda: client.publish_version(FunctionName="thumbnail", Description="More memory"), "a second version")
    client.create_alias(
        FunctionName="thumbnail",
        Name="live",
        FunctionVersion="1",
        RoutingConfig={"AdditionalVersionWeights": {"2": 0.25}},
    )
    client.create_function_url_config(FunctionName="checkout", AuthType="AWS_IAM")
    target = {"Arn": arn, "RoleArn": create_role(cluster, "scheduler", allow("lambda:*")), "Input": '{"megapixels": 1}'}
    cluster.client(service="scheduler").create_schedule(
        Name="nightly-covers", ScheduleExpression="cron(0 3 * * ? *)", FlexibleTimeWindow={"Mode": "OFF"}, Target=target
    )
    sdk = pathlib.Path(durable_sdk.__file__).parent
    files = {str(path.relative_to(sdk.parent)): path.read_bytes() for path in sdk.rglob("*.py")}
    create(
        client,
        "fulfil",
        {"app.py": FULFIL, **files},
        MemorySize=1024,
        Description="Prints and ships",
        DurableConfig={"ExecutionTimeout": 120},
        **common,
    )


def create_workflow(cluster, name):
    """Creates a function and a workflow with this name. An execution fails at "Ship", after two retries."""
    function = create(cluster.client(), name, {"app.py": PRINT_STEPS}, Timeout=30)["FunctionArn"]

    def scope(states):
        return {"StartAt": next(iter(states)), "States": states}

    def task(step, **fields):
        call = {"FunctionName": function, "Payload": step}
        return {"Type": "Task", "Resource": "arn:aws:states:::lambda:invoke", "Parameters": call, **fields}

    def catch(target):
        return [{"ErrorEquals": ["States.ALL"], "Next": target}]

    scale = scope({"Scale": {"Type": "Task", "Resource": function, "End": True}})
    photos = {"Each photo": {"Type": "Map", "ItemsPath": "$.photos", "ItemProcessor": scale, "End": True}}
    box = {"Gift wrap": task("wrap", Catch=catch("Plain box"), End=True), "Plain box": {"Type": "Pass", "End": True}}
    is_dry = {"Variable": "$.dry", "IsPresent": True, "Next": "Ship"}
    states = {
        "Prepare": {"Type": "Parallel", "Branches": [scope(photos), scope(box)], "Catch": catch("Refund")}
        | {"ResultPath": None, "Next": "Dry"},
        "Dry": {"Type": "Wait", "Seconds": 1, "Next": "Is it dry?"},
        "Is it dry?": {"Type": "Choice", "Choices": [is_dry], "Default": "Turn over"},
        "Turn over": {"Type": "Pass", "Result": True, "ResultPath": "$.dry", "Next": "Dry"},
        "Ship": task("ship", Retry=[{"ErrorEquals": ["States.ALL"], "MaxAttempts": 2, "BackoffRate": 1}], Next="Done"),
        "Done": {"Type": "Succeed"},
        "Refund": {"Type": "Fail", "Error": "NotPrinted"},
    }
    return cluster.client(service="stepfunctions").create_state_machine(
        name=name, definition=json.dumps(scope(states)), roleArn=create_role(cluster, "states", allow("lambda:*"))
    )["stateMachineArn"]


def execution_path(response):
    return f"/ui/workflows/executions/{urllib.parse.quote(response['executionArn'], safe='')}"


def order(client, number, receipt=False):
    """Orders prints. The role may not store receipts, so an order with one fails."""
    event = {"id": f"A-{1000 + number}", "paper": "matte", "copies": 1 + number % 7, "receipt": receipt}
    return invoke(client, "checkout", event)[0]


def build(cluster, scratch, traffic_seconds=0):
    """Returns the path of each screen by its name, with texts that the screen must show."""
    client, stacks = cluster.client(), cluster.client(service="cloudformation")
    album.deploy(cluster, "album", scratch)
    create_shop(cluster)
    stacks.create_stack(StackName="reports", TemplateBody=BROKEN_STACK)
    stacks.create_stack(StackName="migration", TemplateBody=WAITING_STACK)
    execution = invoke(client, "fulfil", {"id": "A-1000"}, DurableExecutionName="order-A-1000")[0][
        "DurableExecutionArn"
    ]
    workflow = cluster.client(service="stepfunctions").start_execution(
        stateMachineArn=create_workflow(cluster, "print-order"), name="A-1000", input='{"photos": ["beach", "dog"]}'
    )
    for number in range(30):
        order(client, number, receipt=number % 13 == 9)
        invoke(client, "thumbnail:live", {"megapixels": number * 17 % 56})
        time.sleep(traffic_seconds / 30)
    album.use(cluster, "album")
    denied = invocation_path(order(client, 42, receipt=True))
    slow = invocation_path(invoke(client, "thumbnail", {"megapixels": 50, "sizes": 8})[0])
    return {
        "home": ("/", "Healthy", "checkout failed 3 times", "print-jobs-failed has 1 dead letter", "stack reports"),
        "invocations": ("/ui/invocations", "album-Record", "megapixels is too large", "3×"),
        "invocation": (denied, "pricing", "PutItem", '"Action": "s3:PutObject"', '"paper": "matte"', "Order A-1042"),
        "invocation-slow": (slow, "Cold", "of a core"),
        "functions": ("/ui/functions", "album-Web", "Quotes an order"),
        "create-function": ("/ui/create-function", "def handler"),
        "function": (
            "/ui/functions/checkout",
            f":{urllib.parse.urlsplit(cluster.info['endpoint']).port}/",
            "Invocations 31",
        ),
        "function-code": ("/ui/functions/checkout?tab=code", "orders.put_item", "requirements.txt"),
        "function-test": ("/ui/functions/thumbnail?tab=test", '"name": "Hearth"'),
        "function-logs": ("/ui/functions/checkout?tab=logs", "Order A-1042"),
        "function-configuration": ("/ui/functions/checkout?tab=configuration", "PAYMENT_KEY", "print-shop"),
        "function-versions": ("/ui/functions/thumbnail?tab=versions", "25% to version 2", "More memory"),
        "workflows": ("/ui/workflows", "print-order", "Standard"),
        "workflow": ("/ui/workflows/print-order", "A-1000", "Failed"),
        "workflow-graph": ("/ui/workflows/print-order?tab=graph", "Each photo", "Is it dry?"),
        "workflow-execution": (execution_path(workflow), "Task · Caught", "Attempt 3", "The carrier is closed"),
        "stacks": ("/ui/stacks", "Create complete", "Rollback complete"),
        "stack": ("/ui/stacks/album", "The album's page", "FailedUploads"),
        "stack-resources": ("/ui/stacks/album?tab=resources", "AWS::DynamoDB::Table"),
        "stack-invocations": ("/ui/stacks/album?tab=invocations", "album-Record", "No failures"),
        "stack-failed": ("/ui/stacks/reports?tab=events", "First failure: Archive"),
        "stack-progress": ("/ui/stacks/migration", "Waiting for Approval"),
        "queues": ("/ui/events", "1 dead letter", "album-Uploads"),
        "queue": ("/ui/events/queues/print-jobs-failed", "failed in print-jobs"),
        "schedules": ("/ui/events?tab=schedules", "cron(0 3", "rate(1 minute)"),
        "rules": ("/ui/events?tab=rules", "Bus: default", "album-Summarize"),
        "executions": ("/ui/events?tab=executions", "order-A-1000"),
        "execution": (f"/ui/events/execution?arn={urllib.parse.quote(execution)}", "Wait: dry", "DE-4711"),
        "data": ("/ui/data", "receipts", "kind, id"),
        "bucket": ("/ui/data/buckets/album-000000000000", "photos/"),
        "table": ("/ui/data/tables/orders", "A-1042", "cents"),
        "cluster": ("/ui/cluster", "Leader", "applied index"),
        "sandboxes": ("/ui/cluster?tab=sandboxes", "album-Summarize"),
        "quotas": ("/ui/cluster?tab=quotas", "Code storage"),
        "usage": ("/ui/cluster?tab=usage", "000000000000", "checkout"),
        "not-found": ("/ui/functions/absent", "Not found"),
    }
