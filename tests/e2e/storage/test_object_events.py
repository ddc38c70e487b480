"""Events of the objects in buckets: from a write through the gateway to functions and queues."""

import json
import urllib.error
import urllib.request

import pytest
from botocore.exceptions import ClientError

from support.harness import Cluster, create, permit_service, until
from support.object_events import APP, configure
from support.principals import allow, create_user


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("object-events"), options='[gateway]\ns3_events_token = "of-the-server"\n'
    ) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def s3(cluster):
    s3 = cluster.client(service="s3")
    for bucket in ("incoming", "queued"):
        s3.create_bucket(Bucket=bucket)
    return s3


@pytest.mark.promise("buckets trigger functions")
def test_a_function_gets_the_events_of_its_prefix(cluster, s3):
    functions = cluster.client()
    arn = create(functions, "resize", {"app.py": APP})["FunctionArn"]
    events = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]
    with pytest.raises(ClientError) as refused:
        configure(s3, "incoming", "LambdaFunction", arn, events, prefix="new/")
    error = refused.value.response["Error"]
    assert (error["Code"], error["Message"]) == (
        "InvalidArgument",
        "Unable to validate the following destination configurations",
    )
    permit_service(functions, "resize", "s3", SourceArn="arn:aws:s3:::incoming")
    configure(s3, "incoming", "LambdaFunction", arn, events, prefix="new/")
    kept = s3.get_bucket_notification_configuration(Bucket="incoming")["LambdaFunctionConfigurations"]
    assert (kept[0]["Id"], kept[0]["Events"]) == ("one", events)

    s3.put_object(Bucket="incoming", Key="old/a", Body=b"1")
    s3.put_object(Bucket="incoming", Key="new/a b", Body=b"1234")
    s3.copy_object(Bucket="incoming", Key="new/copy", CopySource={"Bucket": "incoming", "Key": "old/a"})
    s3.delete_objects(Bucket="incoming", Delete={"Objects": [{"Key": "new/a b"}], "Quiet": True})
    user = create_user(cluster, allow("s3:DeleteObject")).s3
    respell = lambda request, **_: setattr(request, "data", request.data.replace(b">true<", b">TRUE<"))
    user.meta.events.register("before-sign.s3.DeleteObjects", respell)
    assert "Deleted" not in user.delete_objects(
        Bucket="incoming", Delete={"Objects": [{"Key": "new/none"}], "Quiet": True}
    )

    expected = {
        ("ObjectCreated:Copy", "new/copy"),
        ("ObjectCreated:Put", "new/a+b"),
        ("ObjectRemoved:Delete", "new/a+b"),
        ("ObjectRemoved:Delete", "new/none"),
    }
    logs, seen = cluster.client(service="logs"), {}

    def is_complete():
        printed = logs.filter_log_events(logGroupName="/aws/lambda/resize", filterPattern="records")["events"]
        records = [record for line in printed for record in json.loads(line["message"].split(" ", 1)[1])]
        seen.update({(record["eventName"], record["s3"]["object"]["key"]): record for record in records})
        return len(seen) >= len(expected)

    until(is_complete, "the function has its events", every=0.2)
    assert set(seen) == expected
    record = seen["ObjectCreated:Put", "new/a+b"]["s3"]
    assert (record["object"]["size"], record["object"]["eTag"]) == (4, "81dc9bdb52d04dc20036dbd8313ed055")
    assert (record["bucket"]["name"], record["configurationId"]) == ("incoming", "one")


def test_a_queue_gets_a_test_event_and_then_the_events(cluster, s3):
    sqs = cluster.client(service="sqs")
    url = sqs.create_queue(QueueName="uploads")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    statement = {
        "Effect": "Allow",
        "Principal": {"Service": "s3.amazonaws.com"},
        "Action": "sqs:SendMessage",
        "Resource": arn,
        "Condition": {"ArnEquals": {"aws:SourceArn": "arn:aws:s3:::queued"}},
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": policy})
    configure(s3, "queued", "Queue", arn, ["s3:ObjectCreated:*"], suffix=".txt")

    def received():
        messages = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=10).get("Messages", [])
        for message in messages:
            sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
        return [json.loads(message["Body"]) for message in messages]

    assert received()[0]["Event"] == "s3:TestEvent"
    s3.put_object(Bucket="queued", Key="a.bin", Body=b"")
    s3.put_object(Bucket="queued", Key="a.txt", Body=b"text")
    # The client has its response, so the event is in the queue.
    assert [event["Records"][0]["s3"]["object"]["key"] for event in received()] == ["a.txt"]

    upload = {"Bucket": "queued", "Key": "a.txt"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    assert [event["Records"][0]["eventName"] for event in received()] == ["ObjectCreated:CompleteMultipartUpload"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    assert "Messages" not in sqs.receive_message(QueueUrl=url, WaitTimeSeconds=1), "a repetition has no event"

    # A server outside reports a write that did not come through the cluster.
    reported = {
        "eventName": "s3:ObjectCreated:Put",
        "eventTime": "2026-01-02T03:04:05.678Z",
        "userIdentity": {"principalId": "another-client"},
        "s3": {"bucket": {"name": "queued"}, "object": {"key": "direct.txt", "size": 1}},
    }

    def report(token):
        request = urllib.request.Request(
            f"{cluster.info['endpoint']}/_hearth/s3-events",
            headers={"Authorization": f"Bearer {token}"},
            data=json.dumps({"Records": [reported]}).encode(),
        )
        try:
            return urllib.request.urlopen(request).status
        except urllib.error.HTTPError as error:
            return error.code

    assert (report("wrong"), report("of-the-server")) == (403, 200)
    assert [event["Records"][0]["s3"]["object"]["key"] for event in received()] == ["direct.txt"]

    # boto3 signs addresses in the older way unless it is told otherwise.
    signed = s3.generate_presigned_url("put_object", {"Bucket": "queued", "Key": "by-url.txt"})
    urllib.request.urlopen(
        urllib.request.Request(signed, data=b"1", method="PUT", headers={"Content-Type": ""})
    ).close()
    assert [event["Records"][0]["s3"]["object"]["key"] for event in received()] == ["by-url.txt"]

    s3.delete_object(Bucket="queued", Key="by-url.txt")
    s3.delete_objects(Bucket="queued", Delete={"Objects": [{"Key": "a.bin"}, {"Key": "a.txt"}]})
    s3.delete_bucket(Bucket="queued")
    s3.create_bucket(Bucket="queued")
    assert "QueueConfigurations" not in s3.get_bucket_notification_configuration(Bucket="queued")
