"""Attacks from one account on another, and uses across accounts that work on AWS."""

import http.client
import json
import urllib.parse

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest

from support.accounts import create_account
from support.apigateway import send, uri
from support.harness import Cluster, create, until
from support.principals import allow, create_role, error_of, is_denied, policy
from support.urls import ask

OK = {"app.py": "def handler(event, context):\n    return {'statusCode': 200, 'body': '{}'}\n"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("across")) as cluster:
        yield cluster.with_role()


@pytest.fixture(scope="module")
def red(cluster):
    return create_account(cluster, "red")


@pytest.fixture(scope="module")
def blue(cluster):
    return create_account(cluster, "blue")


def root_of(account):
    return {"AWS": f"arn:aws:iam::{account.id}:root"}


def signed_headers(account, url, service, method="GET", body=None):
    """Returns the headers of a request of the account's root user."""
    request = botocore.awsrequest.AWSRequest(
        method, url, data=body, headers={"Host": urllib.parse.urlsplit(url).netloc}
    )
    keys = botocore.credentials.Credentials(account.keys["AccessKeyId"], account.keys["SecretAccessKey"])
    signer = botocore.auth.S3SigV4Auth if service == "s3" else botocore.auth.SigV4Auth
    signer(keys, service, account.info["region"]).add_auth(request)
    return dict(request.headers)


def deploy_api(account, function_arn, authorization):
    apis = account.root.apigateway
    api = apis.create_rest_api(name="api")
    method = {"restApiId": api["id"], "resourceId": api["rootResourceId"], "httpMethod": "GET"}
    apis.put_method(**method, authorizationType=authorization)
    apis.put_integration(**method, type="AWS_PROXY", integrationHttpMethod="POST", uri=uri(function_arn))
    apis.create_deployment(restApiId=api["id"], stageName="dev")
    return api["id"]


def create_function(account, name):
    create(account.client(), name, OK, role=account.role)
    return account.arn("lambda", f"function:{name}")


def permit(account, function, principal, **members):
    account.root.lambda_.add_permission(
        FunctionName=function, StatementId="s", Action="lambda:InvokeFunction", Principal=principal, **members
    )


def test_the_root_of_another_account_cannot_call_an_api_with_iam_authorization(cluster, red, blue):
    function = create_function(red, "private")
    permit(red, function, "apigateway.amazonaws.com")
    api = deploy_api(red, function, "AWS_IAM")
    url = f"http://{api}.execute-api.localhost:{urllib.parse.urlsplit(cluster.info['endpoint']).port}/dev/"
    statuses = [send(cluster, api, "/dev/", headers=signed_headers(one, url, "execute-api"))[0] for one in (red, blue)]
    assert statuses == [200, 403]


def test_a_rule_on_a_shared_bus_cannot_use_a_role_of_its_owner(red, blue):
    bus = red.root.events.create_event_bus(Name="shared")["EventBusArn"]
    shared = allow(["events:PutRule", "events:PutTargets"], Sid="s", Principal=root_of(blue))
    red.root.events.put_permission(EventBusName="shared", Policy=policy(shared))
    blue.root.events.put_rule(Name="r", EventBusName=bus, EventPattern=json.dumps({"source": ["a"]}))
    target = {"Id": "t", "Arn": red.arn("kinesis", "stream/s"), "RoleArn": create_role(red, "events", allow())}
    _, message = error_of(blue.root.events.put_targets, Rule="r", EventBusName=bus, Targets=[target])
    assert message == "Cross-account pass role is not allowed."


def test_a_member_creates_a_bucket_with_options(red):
    red.root.s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True, ObjectOwnership="BucketOwnerEnforced")
    assert red.root.s3.get_bucket_versioning(Bucket="locked")["Status"] == "Enabled"


def test_a_read_only_subresource_does_not_avoid_the_owner_of_a_bucket(cluster, red, blue):
    red.root.s3.create_bucket(Bucket="taken")
    endpoint, path = cluster.info["endpoint"], "/taken?location"
    response = ask(endpoint, path, "PUT", headers=signed_headers(blue, endpoint + path, "s3", "PUT"))
    assert response.status == 405


def test_an_api_invokes_a_function_of_another_account_that_permits_it(cluster, red, blue):
    function = create_function(red, "backend")
    api = deploy_api(blue, function, "NONE")
    assert send(cluster, api, "/dev/")[0] == 500
    permit(red, function, "apigateway.amazonaws.com", SourceArn=blue.arn("execute-api", f"{api}/*"))
    until(lambda: send(cluster, api, "/dev/")[0] == 200, "the permission")


def test_a_destination_is_a_function_of_another_account_that_permits_it(red, blue):
    destination, source = create_function(red, "destination"), create_function(blue, "source")
    permit(red, destination, blue.id)
    blue.root.lambda_.put_function_event_invoke_config(
        FunctionName=source, DestinationConfig={"OnSuccess": {"Destination": destination}}
    )
    blue.root.lambda_.invoke(FunctionName=source, InvocationType="Event")
    until(
        lambda: red.root.logs.describe_log_groups(logGroupNamePrefix="/aws/lambda/destination")["logGroups"], "its logs"
    )


def test_an_account_manages_only_its_own_subscriptions_to_a_shared_topic(red, blue):
    topic = red.root.sns.create_topic(Name="news")["TopicArn"]
    red.root.sns.add_permission(TopicArn=topic, Label="s", AWSAccountId=[blue.id], ActionName=["Subscribe"])
    of_red, of_blue = (
        one.root.sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=one.arn("sqs", "news"))["SubscriptionArn"]
        for one in (red, blue)
    )
    assert is_denied(blue.root.sns.unsubscribe, SubscriptionArn=of_red)
    blue.root.sns.unsubscribe(SubscriptionArn=of_blue)
    left = red.root.sns.list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"]
    assert [one["SubscriptionArn"] for one in left] == [of_red]


def test_a_shared_secret_needs_its_owners_key(red, blue):
    secrets, alias = red.root.secretsmanager, "alias/secrets"
    for one in (red, blue):
        one.root.kms.create_alias(AliasName=alias, TargetKeyId=one.root.kms.create_key()["KeyMetadata"]["KeyId"])
    shared = policy(allow("secretsmanager:*", Principal=root_of(blue)))
    for name, key, expected in [
        ("plain", {}, "InvalidRequestException"),
        ("keyed", {"KmsKeyId": alias}, "AccessDeniedException"),
    ]:
        arn = secrets.create_secret(Name=name, SecretString="x", **key)["ARN"]
        assert is_denied(blue.root.secretsmanager.describe_secret, SecretId=arn)
        secrets.put_resource_policy(SecretId=arn, ResourcePolicy=shared)
        assert blue.root.secretsmanager.describe_secret(SecretId=arn)["ARN"] == arn
        assert error_of(blue.root.secretsmanager.get_secret_value, SecretId=arn)[0] == expected


def begin_put(account, path, body):
    """Sends a request to S3 until its head is authorized. Returns a function that sends the body and gives the status."""
    url = account.info["endpoint"] + path
    connection = http.client.HTTPConnection(urllib.parse.urlsplit(url).netloc, timeout=60)
    headers = {**signed_headers(account, url, "s3", "PUT", body), "Content-Length": len(body), "Expect": "100-continue"}
    connection.request("PUT", path, headers=headers)
    assert connection.sock.recv(100).startswith(b"HTTP/1.1 100")

    def finish():
        connection.send(body)
        return connection.getresponse().status

    return finish


def test_a_delayed_request_does_not_reach_the_next_owner_of_a_bucket(red, blue):
    red.root.s3.create_bucket(Bucket="reused")
    shared = policy(allow("s3:*", "arn:aws:s3:::reused", Principal=root_of(red))).encode()
    delayed = [begin_put(red, "/reused?policy", shared), begin_put(red, "/reused/planted", b"x")]
    red.root.s3.delete_bucket(Bucket="reused")
    blue.root.s3.create_bucket(Bucket="reused")
    assert all(finish() >= 400 for finish in delayed)
    assert is_denied(red.root.s3.list_objects_v2, Bucket="reused")
    assert blue.root.s3.list_objects_v2(Bucket="reused")["KeyCount"] == 0


def test_a_failed_creation_does_not_release_an_existing_bucket(cluster, red):
    finish = begin_put(red, "/contested", b"<bad")
    red.root.s3.create_bucket(Bucket="contested")
    assert finish() == 400
    assert is_denied(cluster.client(service="s3").list_objects_v2, Bucket="contested")


def test_the_owners_audit_log_has_the_changes_of_stacks_and_of_other_accounts(red, blue):
    template = {"Resources": {"B": {"Type": "AWS::S3::Bucket", "Properties": {"BucketName": "audited"}}}}
    stacks = blue.root.cloudformation
    stacks.create_stack(StackName="audited", TemplateBody=json.dumps(template))
    stacks.get_waiter("stack_create_complete").wait(StackName="audited", WaiterConfig={"Delay": 1})
    shared = policy(allow("s3:*", "arn:aws:s3:::audited", Principal=root_of(red)))
    blue.root.s3.put_bucket_policy(Bucket="audited", Policy=shared)
    red.root.s3.delete_bucket(Bucket="audited")

    def names():
        named = [{"AttributeKey": "ResourceName", "AttributeValue": "audited"}]
        return {event["EventName"] for event in blue.root.cloudtrail.lookup_events(LookupAttributes=named)["Events"]}

    until(lambda: names() >= {"CreateBucket", "DeleteBucket"}, "both events", every=0.2)
