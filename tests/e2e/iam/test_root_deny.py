"""A `Deny` in a resource's policy applies to the root user of its own account, who can always remove the policy."""

import json

import pytest

from support.accounts import accounts, create_account
from support.harness import Cluster, create, until
from support.principals import ACCOUNT, Principal, allow, deny, error_of, is_denied, policy
from support.resources import create_table

ECHO = {"app.py": "def handler(event, context):\n    return event\n"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("root-deny")) as cluster:
        yield cluster.with_role()


class Owner:
    """An account, with a resource of each kind that has a policy."""

    def __init__(self, cluster, member=None):
        env = cluster.env()
        keys = {"AccessKeyId": env["AWS_ACCESS_KEY_ID"], "SecretAccessKey": env["AWS_SECRET_ACCESS_KEY"]}
        self.account = create_account(cluster, member) if member else cluster
        self.id, self.root = (self.account.id, self.account.root) if member else (ACCOUNT, Principal(cluster, keys))
        self.name, self.region = member or "management", cluster.info["region"]

    def arn(self, service, resource):
        return f"arn:aws:{service}:{self.region}:{self.id}:{resource}"


def denial(service, *resources, **more):
    return policy(deny(f"{service}:*", list(resources), Sid="no", Principal="*", **more))


# Each of these creates a resource. It returns the uses that a policy denies, and the calls that set, read and remove the policy.


def s3(owner):
    api, bucket = owner.root.s3, {"Bucket": owner.name}
    other = {"Bucket": f"{owner.name}-other"}
    api.create_bucket(**bucket), api.create_bucket(**other), api.put_object(**bucket, Key="a", Body=b"x")
    text = denial("s3", f"arn:aws:s3:::{owner.name}", f"arn:aws:s3:::{owner.name}/*")

    def delete_objects():
        # Each key has an error of its own.
        if errors := api.delete_objects(**bucket, Delete={"Objects": [{"Key": "b"}]}).get("Errors"):
            raise api.exceptions.ClientError({"Error": errors[0]}, "DeleteObjects")

    uses = [
        lambda: api.get_object(**bucket, Key="a"),
        lambda: api.copy_object(**other, Key="a", CopySource={**bucket, "Key": "a"}),
        lambda: api.put_object_tagging(**bucket, Key="a", Tagging={"TagSet": []}),
        lambda: api.list_objects_v2(**bucket),
        delete_objects,
    ]
    manage = [api.put_bucket_policy, api.get_bucket_policy, api.delete_bucket_policy]
    return uses, manage, bucket, {"Policy": text}


def dynamodb(owner):
    api, table = owner.root.dynamodb, owner.arn("dynamodb", f"table/{owner.name}")
    create_table(api, owner.name)
    uses = [
        lambda: api.scan(TableName=owner.name),
        lambda: api.execute_statement(Statement=f'SELECT * FROM "{owner.name}"'),
    ]
    manage = [api.put_resource_policy, api.get_resource_policy, api.delete_resource_policy]
    return uses, manage, {"ResourceArn": table}, {"Policy": denial("dynamodb", table)}


def kinesis(owner):
    api, stream = owner.root.kinesis, owner.arn("kinesis", f"stream/{owner.name}")
    api.create_stream(StreamName=owner.name, ShardCount=1)
    uses = [lambda: api.put_record(StreamName=owner.name, Data=b"x", PartitionKey="k")]
    manage = [api.put_resource_policy, api.get_resource_policy, api.delete_resource_policy]
    return uses, manage, {"ResourceARN": stream}, {"Policy": denial("kinesis", stream)}


def sqs(owner):
    api = owner.root.sqs
    queue = {"QueueUrl": api.create_queue(QueueName=owner.name)["QueueUrl"]}
    uses = [lambda: api.send_message(**queue, MessageBody="x"), lambda: api.receive_message(**queue)]
    manage = [
        api.set_queue_attributes,
        api.get_queue_attributes,
        lambda **queue: api.set_queue_attributes(**queue, Attributes={"Policy": ""}),
    ]
    return uses, manage, queue, {"Attributes": {"Policy": denial("sqs", owner.arn("sqs", owner.name))}}


def sns(owner):
    api = owner.root.sns
    arn = api.create_topic(Name=owner.name)["TopicArn"]
    topic, member = {"TopicArn": arn}, {"AttributeName": "Policy"}
    allowing = policy(allow("sns:Publish", arn, Principal={"AWS": owner.id}))
    manage = [
        api.set_topic_attributes,
        api.get_topic_attributes,
        lambda **topic: api.set_topic_attributes(**topic, **member, AttributeValue=allowing),
    ]
    text = policy(deny(["sns:Publish", "sns:SetTopicAttributes", "sns:GetTopicAttributes"], arn, Principal="*"))
    return [lambda: api.publish(**topic, Message="x")], manage, topic, {**member, "AttributeValue": text}


def events(owner):
    api = owner.root.events
    bus = api.create_event_bus(Name=owner.name)["EventBusArn"]
    entry = {"EventBusName": bus, "Source": "a", "DetailType": "b", "Detail": "{}"}
    manage = [
        api.put_permission,
        lambda EventBusName: api.describe_event_bus(Name=EventBusName),
        lambda **bus: api.remove_permission(**bus, RemoveAllPermissions=True),
    ]
    return (
        [lambda: api.put_events(Entries=[entry])],
        manage,
        {"EventBusName": owner.name},
        {"Policy": denial("events", bus)},
    )


def kms(owner):
    api = owner.root.kms
    key = api.create_key()["KeyMetadata"]["Arn"]
    encrypted = api.encrypt(KeyId=key, Plaintext=b"x")["CiphertextBlob"]
    uses = [lambda: api.encrypt(KeyId=key, Plaintext=b"x"), lambda: api.decrypt(CiphertextBlob=encrypted)]
    allowing = policy(allow("kms:*", Principal={"AWS": owner.id}))
    manage = [api.put_key_policy, api.get_key_policy, lambda **key: api.put_key_policy(**key, Policy=allowing)]
    members = {"Policy": denial("kms", "*"), "BypassPolicyLockoutSafetyCheck": True}
    return uses, manage, {"KeyId": key, "PolicyName": "default"}, members


def secretsmanager(owner):
    api = owner.root.secretsmanager
    secret = {"SecretId": api.create_secret(Name=owner.name, SecretString="x")["ARN"]}
    manage = [api.put_resource_policy, api.get_resource_policy, api.delete_resource_policy]
    return [lambda: api.get_secret_value(**secret)], manage, secret, {"ResourcePolicy": denial("secretsmanager", "*")}


def lambda_(owner):
    api, function = owner.root.lambda_, owner.arn("lambda", f"function:{owner.name}")
    create(api, owner.name, ECHO, role=f"arn:aws:iam::{owner.id}:role/demo")
    uses = [
        lambda: api.invoke(FunctionName=owner.name),
        lambda: api.invoke(FunctionName=owner.name, InvocationType="Event"),
        lambda: api.get_function(FunctionName=owner.name),
    ]
    manage = [api.put_resource_policy, api.get_resource_policy, api.delete_resource_policy]
    return uses, manage, {"ResourceArn": function}, {"Policy": denial("lambda", function)}


KINDS = [s3, dynamodb, kinesis, sqs, sns, events, kms, secretsmanager, lambda_]


@pytest.fixture(scope="module", params=[None, "member"], ids=["management", "member"])
def owner(cluster, request):
    return Owner(cluster, request.param)


@pytest.mark.parametrize("kind", KINDS)
def test_a_deny_stops_the_root_user_but_cannot_lock_it_out(owner, kind):
    uses, (put, get, remove), resource, members = kind(owner)
    assert [error_of(use) for use in uses] == [("", "")] * len(uses)

    put(**resource, **members)
    until(lambda: is_denied(uses[0]), "the policy applies", timeout=10)
    assert [is_denied(use) for use in uses] == [True] * len(uses)

    get(**resource), put(**resource, **members), remove(**resource)
    until(lambda: not any(error_of(use)[0] for use in uses), "the root user has access again", timeout=10)


def test_only_the_policy_of_a_queue_or_a_topic_is_exempt(cluster):
    owner = Owner(cluster, "attributes")
    (_, (set_queue, *_), queue, members), (_, (set_topic, *_), topic, member) = sqs(owner), sns(owner)
    set_queue(**queue, **members), set_topic(**topic, **member)

    attributes = {**members["Attributes"], "MessageRetentionPeriod": "60"}
    until(lambda: is_denied(set_queue, **queue, Attributes=attributes), "the queue's policy applies", timeout=10)
    name = {"AttributeName": "DisplayName", "AttributeValue": "x"}
    until(lambda: is_denied(set_topic, **topic, **name), "the topic's policy applies", timeout=10)


def test_a_condition_of_a_deny_is_evaluated_for_the_root_user(owner):
    api, bucket = owner.root.s3, f"{owner.name}-tagged"
    api.create_bucket(Bucket=bucket)
    api.put_object(Bucket=bucket, Key="open", Body=b"x")
    api.put_object(Bucket=bucket, Key="closed", Body=b"x", Tagging="secret=yes")
    condition = {"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}}
    statement = deny("s3:GetObject", f"arn:aws:s3:::{bucket}/*", Principal="*", Condition=condition)
    api.put_bucket_policy(Bucket=bucket, Policy=policy(statement))

    assert [is_denied(api.get_object, Bucket=bucket, Key=key) for key in ("open", "closed")] == [False, True]


def test_no_policy_stops_the_deletion_of_an_account(cluster):
    owner = Owner(cluster, "leaving")
    for kind in KINDS:
        _, (put, _, _), resource, members = kind(owner)
        put(**resource, **members)

    accounts(cluster, "delete", "leaving", "--confirm", "leaving")
    assert "leaving" not in [account["Name"] for account in json.loads(accounts(cluster, "list", "--json").stdout)]
