"""Configures bucket notifications, and a function that prints their records."""

APP = """
import json
def handler(event, context):
    print("records", json.dumps(event["Records"]))
"""


def configure(s3, bucket, kind, arn, events, **key):
    rules = [{"Name": name, "Value": value} for name, value in key.items()]
    target = {"LambdaFunction": "LambdaFunctionArn", "Queue": "QueueArn"}[kind]
    rule = {"Id": "one", target: arn, "Events": events, "Filter": {"Key": {"FilterRules": rules}}}
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={f"{kind}Configurations": [rule]})
