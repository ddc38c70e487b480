"""Metrics of functions, queues and clients, and an alarm that reaches a queue through a topic."""

import datetime
import json
import time

import pytest

from support.harness import create, invoke, until
from support.metrics import cloudwatch_maximum, lambda_sum, statistics
from support.principals import allow, create_role
from support.urls import ask

# The line is in the embedded metric format, as Powertools writes it.
APP = """
import json, time
def handler(event, context):
    metric = {"Namespace": "shop", "Dimensions": [["page"]], "Metrics": [{"Name": "orders", "Unit": "Count"}]}
    metadata = {"Timestamp": int(time.time() * 1000), "CloudWatchMetrics": [metric]}
    print(json.dumps({"_aws": metadata, "page": event["page"], "orders": 7}))
"""


def total(cloudwatch, namespace, metric, **dimensions):
    """The sum of a metric's values in the last hour."""
    now = datetime.datetime.now(datetime.UTC)
    pairs = [{"Name": name, "Value": value} for name, value in dimensions.items()]
    stat = {"Metric": {"Namespace": namespace, "MetricName": metric, "Dimensions": pairs}, "Period": 60, "Stat": "Sum"}
    response = cloudwatch.get_metric_data(
        MetricDataQueries=[{"Id": "m", "MetricStat": stat}],
        StartTime=now - datetime.timedelta(hours=1),
        EndTime=now + datetime.timedelta(minutes=1),
    )
    return sum(response["MetricDataResults"][0]["Values"])


@pytest.mark.long
def test_an_alarm_on_a_functions_metric_reaches_a_queue(cluster, client, name):
    cloudwatch, sns, sqs = (cluster.client(service=service) for service in ("cloudwatch", "sns", "sqs"))
    create(client, name, {"app.py": APP})
    for _ in range(2):
        invoke(client, name, {"page": name})
    until(lambda: total(cloudwatch, "AWS/Lambda", "Invocations", FunctionName=name) == 2, "two invocations")
    assert total(cloudwatch, "AWS/Lambda", "Errors", FunctionName=name) == 0
    until(lambda: total(cloudwatch, "shop", "orders", page=name) == 14, "the metric of the function's log")

    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    queue = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    topic = sns.create_topic(Name=name)["TopicArn"]
    statement = {
        "Effect": "Allow",
        "Principal": {"Service": "sns.amazonaws.com"},
        "Action": "sqs:SendMessage",
        "Resource": queue,
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": policy})
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue)
    cloudwatch.put_metric_alarm(
        AlarmName=name,
        Namespace="shop",
        MetricName="orders",
        Dimensions=[{"Name": "page", "Value": name}],
        Statistic="Sum",
        Period=60,
        EvaluationPeriods=1,
        Threshold=5,
        ComparisonOperator="GreaterThanThreshold",
        AlarmActions=[topic],
    )
    # An alarm that is created in the first ten seconds of a minute sees that minute's values 15 s after its end.
    found = until(
        lambda: sqs.receive_message(QueueUrl=url, WaitTimeSeconds=5).get("Messages"),
        "the message of the alarm",
        timeout=150,
    )
    message = json.loads(json.loads(found[0]["Body"])["Message"])
    assert (message["AlarmName"], message["NewStateValue"], message["OldStateValue"]) == (
        name,
        "ALARM",
        "INSUFFICIENT_DATA",
    )
    alarm = cloudwatch.describe_alarms(AlarmNames=[name])["MetricAlarms"][0]
    assert alarm["StateValue"] == "ALARM"
    until(
        lambda: total(cloudwatch, "AWS/SQS", "NumberOfMessagesSent", QueueName=name) == 1,
        "the message that the queue counted",
    )


@pytest.mark.long
def test_a_stack_has_alarms_and_leaves_none(cluster, name):
    cloudwatch, stacks = (cluster.client(service=service) for service in ("cloudwatch", "cloudformation"))

    def template(threshold):
        return json.dumps(
            {
                "Resources": {
                    "Full": {
                        "Type": "AWS::CloudWatch::Alarm",
                        "Properties": {
                            "Namespace": name,
                            "MetricName": "orders",
                            "Statistic": "Sum",
                            "Period": 300,
                            "EvaluationPeriods": 1,
                            "Threshold": threshold,
                            "ComparisonOperator": "GreaterThanThreshold",
                        },
                    },
                    "Any": {
                        "Type": "AWS::CloudWatch::CompositeAlarm",
                        "Properties": {"AlarmName": f"{name}-any", "AlarmRule": {"Fn::Sub": "ALARM(${Full})"}},
                    },
                }
            }
        )

    def ended(status):
        until(
            lambda: stacks.describe_stacks(StackName=stack)["Stacks"][0]["StackStatus"] == status,
            f"the stack is {status}",
        )

    def states():
        found = cloudwatch.describe_alarms(AlarmNamePrefix=name, AlarmTypes=["MetricAlarm", "CompositeAlarm"])
        return [alarm["StateValue"] for alarm in found["MetricAlarms"] + found["CompositeAlarms"]]

    cloudwatch.put_metric_data(Namespace=name, MetricData=[{"MetricName": "orders", "Value": 7}])
    stack = stacks.create_stack(StackName=name, TemplateBody=template(10))["StackId"]
    ended("CREATE_COMPLETE")
    stacks.update_stack(StackName=name, TemplateBody=template(5))
    ended("UPDATE_COMPLETE")
    until(lambda: states() == ["ALARM", "ALARM"], "both alarms go off", timeout=150, every=0.2)
    stacks.delete_stack(StackName=name)
    ended("DELETE_COMPLETE")
    assert states() == []


def test_values_of_clients_are_read_again(cluster, name):
    cloudwatch = cluster.client(service="cloudwatch")
    data = [{"MetricName": "latency", "Values": [10.0, 30.0], "Counts": [3.0, 1.0], "Unit": "Milliseconds"}]
    cloudwatch.put_metric_data(Namespace=name, MetricData=data)
    assert total(cloudwatch, name, "latency") == 60
    metrics = cloudwatch.list_metrics(Namespace=name)["Metrics"]
    assert metrics == [{"Namespace": name, "MetricName": "latency", "Dimensions": []}]
    # The SDK compresses larger requests.
    data = [{"MetricName": f"metric{index}", "Value": 1.0, "Unit": "Count"} for index in range(1_000)]
    cloudwatch.put_metric_data(Namespace=f"{name}-many", MetricData=data)
    assert total(cloudwatch, f"{name}-many", "metric999") == 1


@pytest.mark.slow
def test_a_queue_reports_the_age_of_its_oldest_message(cluster, name):
    sqs, before = cluster.client(service="sqs"), time.time()
    sqs.send_message(QueueUrl=sqs.create_queue(QueueName=name)["QueueUrl"], MessageBody="old")
    # Queues are measured once a minute.
    age = until(
        lambda: cloudwatch_maximum(cluster, "AWS/SQS", "ApproximateAgeOfOldestMessage", QueueName=name),
        "the age",
        timeout=100,
        every=1,
    )
    assert 1 <= age <= time.time() - before


def test_dropped_events_and_failed_notifications_are_counted(cluster, client, name):
    sqs = cluster.client(service="sqs")
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    queue = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    role = create_role(cluster, "lambda", allow("sqs:*"))
    failing, stopped = {"app.py": "def handler(event, context): 1 / 0"}, f"{name}-stopped"
    create(client, name, failing, role=role, DeadLetterConfig={"TargetArn": queue})
    client.put_function_event_invoke_config(
        FunctionName=name, MaximumRetryAttempts=0, DestinationConfig={"OnFailure": {"Destination": queue}}
    )
    sqs.delete_queue(QueueUrl=url)
    create(client, stopped, failing)
    client.put_function_concurrency(FunctionName=stopped, ReservedConcurrentExecutions=0)
    for function in (name, stopped):
        client.invoke(FunctionName=function, InvocationType="Event")
    with pytest.raises(client.exceptions.TooManyRequestsException):
        client.invoke(FunctionName=stopped)

    both = ["AsyncEventsReceived", "AsyncEventsDropped"]
    expected = {
        name: [*both, "Errors", "DeadLetterErrors", "DestinationDeliveryFailures"],
        stopped: [*both, "Throttles"],
    }
    for function, metrics in expected.items():
        for metric in metrics:
            until(lambda: lambda_sum(cluster, metric, FunctionName=function) == 1, f"{metric} of {function}", every=0.2)
            until(lambda: lambda_sum(cluster, metric, FunctionName=function, Resource=function) == 1, metric, every=0.2)
    until(lambda: statistics(cluster, "SampleCount", "AWS/Lambda", "AsyncEventAge", {"FunctionName": name}), "the age")
    client.delete_function(FunctionName=stopped)


def test_function_urls_and_claimed_concurrency_are_counted(cluster, client, name):
    create(client, name, {"app.py": "def handler(event, context): return {'statusCode': int(event['rawQueryString'])}"})
    create(client, f"{name}-reserved", {"app.py": APP}, wait=False)
    client.put_function_concurrency(FunctionName=f"{name}-reserved", ReservedConcurrentExecutions=37)
    url = client.create_function_url_config(FunctionName=name, AuthType="NONE")["FunctionUrl"]
    grant = {"FunctionName": name, "Principal": "*"}
    client.add_permission(**grant, StatementId="url", Action="lambda:InvokeFunctionUrl", FunctionUrlAuthType="NONE")
    client.add_permission(**grant, StatementId="api", Action="lambda:InvokeFunction")
    for status in (200, 404, 404, 500):
        assert ask(url, f"?{status}").status == status

    for metric, count in {"UrlRequestCount": 4, "Url4xxCount": 2, "Url5xxCount": 1}.items():
        until(lambda: lambda_sum(cluster, metric, FunctionName=name) == count, metric, every=0.2)
    for metric, least in {"UnreservedConcurrentExecutions": 1, "ClaimedAccountConcurrency": 38}.items():
        until(lambda: cloudwatch_maximum(cluster, "AWS/Lambda", metric) >= least, metric, every=0.2)
    until(lambda: lambda_sum(cluster, "UrlRequestLatency", FunctionName=name) > 0, "the latency", every=0.2)
    client.delete_function(FunctionName=f"{name}-reserved")
