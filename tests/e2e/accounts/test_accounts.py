"""The life of accounts, their quotas and storage, and access from one account to another."""

import contextlib
import json
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import resources
from support.accounts import Account, Flood, accounts, create_account, workload
from support.harness import Cluster, create, hearth, invoke, until, until_equal
from support.metrics import series
from support.principals import ACCOUNT, Principal, allow, create_role, create_user, deny, error_of, is_denied, policy
from support.urls import ask

ECHO = {"app.py": "import time\ndef handler(event, context):\n    time.sleep(event.get('s', 0))\n    return event\n"}
PRINT = {"app.py": "import json\ndef handler(event, context):\n    print(json.dumps(event))\n"}
INVALID_KEY = ("InvalidClientTokenId", "UnrecognizedClientException")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("accounts")) as cluster:
        yield cluster.with_role()


@pytest.fixture(scope="module")
def red(cluster):
    return create_account(cluster, "red")


@pytest.fixture(scope="module")
def blue(cluster):
    return create_account(cluster, "blue")


def create_table(owner, name, **members):
    return resources.create_table(owner.client(service="dynamodb"), name, "NEW_IMAGE", **members)["TableDescription"]


def printed(account, function):
    logs, group = account.client("logs"), f"/aws/lambda/{function}"
    if error_of(logs.filter_log_events, logGroupName=group)[0]:
        return ""
    return "".join(event["message"] for event in logs.filter_log_events(logGroupName=group)["events"])


def test_organizations_creates_an_account_with_an_access_role(cluster, red):
    organizations, sts = cluster.client(service="organizations"), cluster.client(service="sts")
    request = organizations.create_account(AccountName="api", Email="api@example.com")["CreateAccountStatus"]["Id"]
    status = organizations.describe_create_account_status(CreateAccountRequestId=request)["CreateAccountStatus"]
    new = status["AccountId"]
    assert status["State"] == "SUCCEEDED"
    again = organizations.create_account(AccountName="other", Email="API@example.com")["CreateAccountStatus"]
    assert (again["State"], again["FailureReason"]) == ("FAILED", "EMAIL_ALREADY_EXISTS")
    pages = organizations.get_paginator("list_accounts").paginate(PaginationConfig={"PageSize": 1})
    assert {ACCOUNT, red.id, new} <= set(pages.search("Accounts[].Id"))
    organizations.tag_resource(ResourceId=new, Tags=[{"Key": "a", "Value": "b"}])
    assert organizations.list_tags_for_resource(ResourceId=new)["Tags"] == [{"Key": "a", "Value": "b"}]

    role = {"RoleArn": f"arn:aws:iam::{new}:role/OrganizationAccountAccessRole", "RoleSessionName": "admin"}
    admin = Principal(cluster, sts.assume_role(**role)["Credentials"])
    assert f"/{new}/" in admin.sqs.create_queue(QueueName="q")["QueueUrl"]
    assert admin.organizations.describe_organization()["Organization"]["MasterAccountId"] == ACCOUNT
    assert is_denied(admin.organizations.list_accounts) and is_denied(red.root.sts.assume_role, **role)

    organizations.close_account(AccountId=new)
    assert organizations.describe_account(AccountId=new)["Account"]["Status"] == "SUSPENDED"
    assert error_of(admin.sts.get_caller_identity)[0] in INVALID_KEY and is_denied(sts.assume_role, **role)
    assert error_of(organizations.close_account, AccountId=ACCOUNT)[0] == "ConstraintViolationException"
    assert error_of(organizations.describe_account, AccountId="1" * 12)[0] == "AccountNotFoundException"


def test_a_new_root_key_replaces_the_old_one(cluster):
    old = create_account(cluster, "rotated")
    session = Principal(cluster, old.root.sts.get_session_token()["Credentials"])
    session.sts.get_caller_identity()
    new = Account(cluster, json.loads(accounts(cluster, "rotate-key", "rotated", "--json").stdout))
    assert new.root.sts.get_caller_identity()["Arn"] == f"arn:aws:iam::{old.id}:root"
    assert error_of(old.root.sts.get_caller_identity)[0] in INVALID_KEY
    assert error_of(session.sts.get_caller_identity)[0] in INVALID_KEY
    assert "exists already" in accounts(cluster, "create", "rotated", check=False).stderr


def test_an_account_has_its_own_concurrency_quota(cluster):
    small = create_account(cluster, "small", "--concurrency", 1)
    client = small.client()
    create(client, "slow", ECHO, role=small.role, Timeout=30)

    def codes():
        with ThreadPoolExecutor(2) as pool:
            calls = [pool.submit(error_of, client.invoke, FunctionName="slow", Payload='{"s": 2}') for _ in range(2)]
        return sorted(call.result()[0] for call in calls)

    assert client.get_account_settings()["AccountLimit"]["ConcurrentExecutions"] == 1
    assert codes() == ["", "TooManyRequestsException"]
    accounts(cluster, "update", "small", "--concurrency", 5)
    until(lambda: codes() == ["", ""], "the higher quota applies")
    accounts(cluster, "update", "small", "--concurrency", 1)
    until(lambda: codes() == ["", "TooManyRequestsException"], "the lower quota applies")


def test_an_account_above_its_request_rate_is_throttled_by_every_kind_of_service(cluster, red):
    limited = create_account(cluster, "limited", "--request-rate", 1).root
    calls = [limited.sqs.list_queues, limited.lambda_.list_functions, limited.s3.list_buckets, limited.sns.list_topics]

    def codes(call):
        with ThreadPoolExecutor(6) as pool:
            return {code for code, _ in pool.map(error_of, [call] * 6)} - {""}

    for call in calls:
        assert until(lambda call=call: codes(call), "a throttle") == {"TooManyRequestsException"}
    assert not codes(red.root.sqs.list_queues)
    assert "unlimited" in accounts(cluster, "update", "limited", "--request-rate", 0).stdout
    assert not codes(calls[0])


def test_buckets_belong_to_their_creator(cluster, red, blue):
    root = cluster.client(service="s3")
    root.create_bucket(Bucket="of-root")
    assert error_of(red.root.s3.head_bucket, Bucket="of-red")[0] == "404"
    red.root.s3.create_bucket(Bucket="of-red")
    red.root.s3.put_object(Bucket="of-red", Key="k", Body=b"red", ExpectedBucketOwner=red.id)
    assert [one["Name"] for one in red.root.s3.list_buckets()["Buckets"]] == ["of-red"]
    assert [one["Name"] for one in root.list_buckets()["Buckets"]] == ["of-root"]
    for bucket in ("of-red", "of-root"):
        assert error_of(blue.root.s3.create_bucket, Bucket=bucket)[0] == "BucketAlreadyExists"
    assert is_denied(root.copy_object, Bucket="of-root", Key="k", CopySource="of-red/k")
    assert is_denied(blue.root.s3.get_object, Bucket="of-red", Key="k")
    shared = allow("s3:GetObject", "arn:aws:s3:::of-red/*", Principal={"AWS": f"arn:aws:iam::{blue.id}:root"})
    red.root.s3.put_bucket_policy(Bucket="of-red", Policy=policy(shared))
    assert blue.root.s3.get_object(Bucket="of-red", Key="k")["Body"].read() == b"red"
    assert is_denied(root.get_object, Bucket="of-red", Key="k")
    red.root.s3.delete_object(Bucket="of-red", Key="k")
    red.root.s3.delete_bucket(Bucket="of-red")
    blue.root.s3.create_bucket(Bucket="of-red")
    assert is_denied(red.root.s3.list_objects_v2, Bucket="of-red")


def test_accounts_have_tables_with_the_same_name(cluster, red, blue):
    for owner, account in ((cluster, ACCOUNT), (red, red.id), (blue, blue.id)):
        tables, key = owner.client(service="dynamodb"), {"id": {"S": "a"}}
        arn = create_table(owner, "orders")["TableArn"]
        assert arn.endswith(f":{account}:table/orders")
        # Data that looks like a name on the server is returned as it is.
        item = {**key, "TableName": {"S": f"acct-{account}.orders"}}
        tables.transact_write_items(TransactItems=[{"Put": {"TableName": arn, "Item": item}}])
        assert tables.batch_get_item(RequestItems={"orders": {"Keys": [key]}})["Responses"] == {"orders": [item]}
        for name in ("orders", '"orders"'):
            assert tables.execute_statement(Statement=f"SELECT * FROM {name}")["Items"] == [item]
        assert tables.list_tables()["TableNames"] == ["orders"]
        # The gateway rewrites or builds these responses. boto3 fails if a checksum is wrong.
        for response in (tables.describe_table(TableName="orders"), tables.list_tables()):
            assert {"x-amz-crc32", "x-amzn-requestid"} <= set(response["ResponseMetadata"]["HTTPHeaders"])
        streams = owner.client(service="dynamodbstreams").list_streams()["Streams"]
        assert [one["StreamArn"].split("/stream/")[0] for one in streams] == [arn]
    create_table(red, "second")
    pages = red.root.dynamodb.get_paginator("list_tables").paginate(PaginationConfig={"PageSize": 1})
    assert list(pages.search("TableNames")) == ["orders", "second"]
    for caller in (cluster.client(service="dynamodb"), blue.root.dynamodb):
        for name in (f"acct-{red.id}.orders", red.arn("dynamodb", "table/orders")):
            assert is_denied(caller.scan, TableName=name)


def test_functions_read_the_streams_of_their_account(red, blue):
    functions = red.client()
    create(functions, "reader", PRINT, role=red.role)
    for account in (red, blue):
        account.root.kinesis.create_stream(StreamName="clicks", ShardCount=1)
        account.root.kinesis.put_record(StreamName="clicks", Data=b"x", PartitionKey=f"key-of-{account.name}")
    assert red.root.kinesis.list_streams()["StreamNames"] == ["clicks"]
    stream = red.root.kinesis.describe_stream(StreamName="clicks")["StreamDescription"]["StreamARN"]
    assert stream == red.arn("kinesis", "stream/clicks")
    mapping = {"FunctionName": "reader", "StartingPosition": "TRIM_HORIZON"}
    for source in (stream, create_table(red, "changes")["LatestStreamArn"]):
        functions.create_event_source_mapping(EventSourceArn=source, **mapping)
    assert error_of(
        functions.create_event_source_mapping, EventSourceArn=blue.arn("kinesis", "stream/clicks"), **mapping
    )[0]
    red.root.dynamodb.put_item(TableName="changes", Item={"id": {"S": "new-item"}})
    until(lambda: all(text in printed(red, "reader") for text in ("key-of-red", "new-item")), "the records", every=0.2)
    assert "key-of-blue" not in printed(red, "reader") and "acct-" not in printed(red, "reader")


@pytest.mark.parametrize("is_owned_by_member", [True, False])
def test_a_shared_table_is_its_owners_and_not_the_callers_of_the_same_name(cluster, red, is_owned_by_member):
    owner, guest, guest_id = (red, cluster, ACCOUNT) if is_owned_by_member else (cluster, red, red.id)
    name, item = f"shared-with-{guest_id}", {"id": {"S": "a"}}
    arn = create_table(owner, name)["TableArn"]
    create_table(guest, name)
    own, tables = (one.client(service="dynamodb") for one in (owner, guest))
    shared = policy(allow("dynamodb:*", arn, Principal={"AWS": guest_id}))
    own.put_resource_policy(ResourceArn=arn, Policy=shared)
    tables.put_item(TableName=arn, Item=item)
    assert (own.scan(TableName=name)["Items"], tables.scan(TableName=name)["Items"]) == ([item], [])
    assert tables.describe_table(TableName=arn)["Table"]["TableArn"] == arn
    assert tables.batch_get_item(RequestItems={arn: {"Keys": [item]}})["Responses"] == {arn: [item]}
    assert is_denied(tables.batch_get_item, RequestItems={one: {"Keys": [item]} for one in (arn, name)})
    assert is_denied(tables.put_resource_policy, ResourceArn=arn, Policy=shared)
    assert is_denied(tables.delete_table, TableName=arn)
    own.delete_table(TableName=name)
    create_table(owner, name)
    assert is_denied(tables.scan, TableName=arn)


def test_the_policy_of_a_table_denies_its_own_account_and_has_revisions(red):
    tables, user, arn = red.root.dynamodb, create_user(red, allow()).dynamodb, red.arn("dynamodb", "table/guarded")
    no_scan = policy(deny("dynamodb:Scan", arn, Principal="*"))
    assert error_of(tables.put_resource_policy, ResourceArn=arn, Policy=no_scan)[0] == "ResourceNotFoundException"
    create_table(red, "guarded", ResourcePolicy=no_scan)
    assert error_of(create_table, owner=red, name="guarded")[0] == "ResourceInUseException"
    assert is_denied(user.scan, TableName="guarded")
    for invalid in ("{", policy(allow("dynamodb:*", arn, Principal="*")), no_scan.replace("guarded", "other")):
        assert error_of(tables.put_resource_policy, ResourceArn=arn, Policy=invalid)[0] == "ValidationException"
    revision = tables.get_resource_policy(ResourceArn=arn)["RevisionId"]
    assert tables.put_resource_policy(ResourceArn=arn, Policy=no_scan)["RevisionId"] == revision
    stale = error_of(tables.delete_resource_policy, ResourceArn=arn, ExpectedRevisionId="1")
    tables.delete_resource_policy(ResourceArn=arn, ExpectedRevisionId=revision)
    assert stale[0] == error_of(tables.get_resource_policy, ResourceArn=arn)[0] == "PolicyNotFoundException"
    assert user.scan(TableName="guarded")["Count"] == 0


def test_rules_functions_and_clients_use_the_shared_streams_of_another_account(red, blue):
    for account in (red, blue):
        account.root.kinesis.create_stream(StreamName="feed", ShardCount=1)
    stream, changes = red.arn("kinesis", "stream/feed"), create_table(red, "feed")["LatestStreamArn"]
    shared = {arn: policy(allow("*", arn, Principal={"AWS": blue.id})) for arn in (stream, changes)}
    red.root.kinesis.put_resource_policy(ResourceARN=stream, Policy=shared[stream])
    red.root.dynamodb.put_resource_policy(ResourceArn=changes, Policy=shared[changes])
    create(blue.client(), "guest", PRINT, role=blue.role)
    for arn in shared:
        blue.client().create_event_source_mapping(
            EventSourceArn=arn, FunctionName="guest", StartingPosition="TRIM_HORIZON"
        )
    events, target = blue.root.events, {"Id": "t", "Arn": stream, "RoleArn": create_role(blue, "events", allow())}
    events.put_rule(Name="feed", EventPattern='{"source": ["feed"]}')
    events.put_targets(Rule="feed", Targets=[{**target, "KinesisParameters": {"PartitionKeyPath": "$.detail-type"}}])
    events.put_events(Entries=[{"Source": "feed", "DetailType": "from-the-rule", "Detail": "{}"}])
    red.root.dynamodb.put_item(TableName="feed", Item={"id": {"S": "new-item"}})
    until(lambda: all(text in printed(blue, "guest") for text in ("from-the-rule", "new-item")), "records", every=0.2)

    streams, start = blue.root.kinesis, {"ShardId": "shardId-000000000000", "ShardIteratorType": "TRIM_HORIZON"}
    own, foreign = (
        streams.get_shard_iterator(**start, **named)["ShardIterator"]
        for named in ({"StreamName": "feed"}, {"StreamARN": stream})
    )
    assert [len(streams.get_records(ShardIterator=one)["Records"]) for one in (own, foreign)] == [0, 1]
    assert streams.describe_limits()["OpenShardCount"] == len(streams.list_streams()["StreamNames"])
    red.root.kinesis.delete_resource_policy(ResourceARN=stream)
    assert is_denied(streams.get_records, ShardIterator=foreign)


def test_a_name_in_another_case_reaches_no_other_table(cluster, red):
    create_table(red, "cased")
    assert is_denied(create_table, owner=cluster, name=f"ACCT-{red.id}.cased")
    dynamodb = red.root.dynamodb
    assert error_of(dynamodb.delete_table, TableName="CASED")[0] == "ResourceNotFoundException"
    create_table(red, "CASED")
    dynamodb.put_item(TableName="CASED", Item={"id": {"S": "a"}})
    assert [dynamodb.scan(TableName=name)["Count"] for name in ("cased", "CASED")] == [0, 1]
    # The names of the store's own tables are ordinary names.
    for name in ("dynamodb_items", "SQLITE_master"):
        create_table(cluster, name)
        cluster.client(service="dynamodb").delete_table(TableName=name)
    assert dynamodb.scan(TableName="CASED")["Count"] == 1


@pytest.mark.parametrize("is_same_account", [False, True])
def test_a_member_that_the_operation_lacks_reaches_no_other_table(red, blue, name, is_same_account):
    victim = red if is_same_account else blue
    arn = create_table(victim, f"{name}-victim")["TableArn"]
    before = victim.root.dynamodb.describe_table(TableName=arn)["Table"]
    tables = red.client("dynamodb")

    def add_member(params, **_):
        extra = {"ResourceArn": arn if is_same_account else f"table/acct-{victim.id}.{name}-victim"}
        params["body"] = json.dumps(json.loads(params["body"]) | extra).encode()

    tables.meta.events.register("before-call.dynamodb", add_member)
    throughput = {"ProvisionedThroughput": {"ReadCapacityUnits": 7, "WriteCapacityUnits": 7}}
    key = {
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    }
    tables.create_table(TableName=name, **key, **throughput)
    tables.update_table(TableName=name, DeletionProtectionEnabled=False)
    tables.update_time_to_live(TableName=name, TimeToLiveSpecification={"Enabled": True, "AttributeName": "t"})
    assert tables.describe_table(TableName=name)["Table"]["ProvisionedThroughput"]["ReadCapacityUnits"] == 7
    tables.delete_table(TableName=name)
    assert victim.root.dynamodb.describe_table(TableName=arn)["Table"] == before
    victim.root.dynamodb.delete_table(TableName=arn)


def test_accounts_share_no_tokens(cluster, red, blue):
    for account in (red, blue):
        create_table(account, "tokens")
        put = {"TableName": "tokens", "Item": {"id": {"S": account.name}}}
        account.root.dynamodb.transact_write_items(TransactItems=[{"Put": put}], ClientRequestToken="order-1")
    red.root.kinesis.create_stream(StreamName="tokens", ShardCount=1)
    iterator = red.root.kinesis.get_shard_iterator(
        StreamName="tokens", ShardId="shardId-000000000000", ShardIteratorType="LATEST"
    )["ShardIterator"]
    bare = error_of(cluster.client(service="kinesis").get_records, ShardIterator=iterator.rsplit("~", 1)[0])
    assert bare[0] == "ExpiredIteratorException"


def grants(owner, principal):
    """Creates a resource of each kind. Returns how to share it and how to use it, by service."""
    root, name = owner.root, "shared"

    def document(action, resource):
        return policy(allow(action, resource, Principal={"AWS": principal}))

    create(owner.client(), name, ECHO, role=owner.role)
    queue = root.sqs.create_queue(QueueName=name)["QueueUrl"]
    topic = root.sns.create_topic(Name=name)["TopicArn"]
    bus = root.events.create_event_bus(Name=name)["EventBusArn"]
    key = root.kms.create_key()["KeyMetadata"]["Arn"]
    secret = root.secretsmanager.create_secret(Name=name, SecretString="x", KmsKeyId=key)["ARN"]
    role = create_role(owner, "lambda")
    key_policy = policy(allow("kms:*", Principal={"AWS": [principal, f"arn:aws:iam::{owner.id}:root"]}))
    trust = policy({"Effect": "Allow", "Principal": {"AWS": principal}, "Action": "sts:AssumeRole"})
    event = {"EventBusName": bus, "Source": "a", "DetailType": "b", "Detail": "{}"}
    table, stream = create_table(owner, name)["TableArn"], owner.arn("kinesis", f"stream/{name}")
    root.kinesis.create_stream(StreamName=name, ShardCount=1)
    return {
        "dynamodb": (
            lambda: root.dynamodb.put_resource_policy(ResourceArn=table, Policy=document("dynamodb:Scan", table)),
            lambda caller: caller.dynamodb.scan(TableName=table),
        ),
        "kinesis": (
            lambda: root.kinesis.put_resource_policy(ResourceARN=stream, Policy=document("kinesis:PutRecord", stream)),
            lambda caller: caller.kinesis.put_record(StreamARN=stream, Data=b"x", PartitionKey="k"),
        ),
        "lambda": (
            lambda: root.lambda_.add_permission(
                FunctionName=name, StatementId="s", Action="lambda:InvokeFunction", Principal=principal
            ),
            lambda caller: caller.lambda_.invoke(FunctionName=owner.arn("lambda", f"function:{name}")),
        ),
        "sqs": (
            lambda: root.sqs.set_queue_attributes(
                QueueUrl=queue, Attributes={"Policy": document("sqs:SendMessage", owner.arn("sqs", name))}
            ),
            lambda caller: caller.sqs.send_message(QueueUrl=queue, MessageBody="x"),
        ),
        "sns": (
            lambda: root.sns.set_topic_attributes(
                TopicArn=topic, AttributeName="Policy", AttributeValue=document("sns:Publish", topic)
            ),
            lambda caller: caller.sns.publish(TopicArn=topic, Message="x"),
        ),
        "events": (
            lambda: root.events.put_permission(
                EventBusName=name, Policy=policy(allow("events:PutEvents", bus, Sid="s", Principal={"AWS": principal}))
            ),
            lambda caller: caller.events.put_events(Entries=[event]),
        ),
        "kms": (
            lambda: root.kms.put_key_policy(KeyId=key, PolicyName="default", Policy=key_policy),
            lambda caller: caller.kms.encrypt(KeyId=key, Plaintext=b"x"),
        ),
        "secretsmanager": (
            lambda: root.secretsmanager.put_resource_policy(
                SecretId=secret, ResourcePolicy=document("secretsmanager:GetSecretValue", "*")
            ),
            lambda caller: caller.secretsmanager.get_secret_value(SecretId=secret),
        ),
        "sts": (
            lambda: root.iam.update_assume_role_policy(RoleName=role.rsplit("/")[-1], PolicyDocument=trust),
            lambda caller: caller.sts.assume_role(RoleArn=role, RoleSessionName="visitor"),
        ),
    }


@pytest.mark.promise("each team gets its own account")
def test_both_accounts_must_allow_access_across_accounts(cluster, red, blue):
    owner = create_account(cluster, "sharing")
    allowed, without_policy = create_user(blue, allow()), create_user(blue)
    all_grants = grants(owner, f"arn:aws:iam::{blue.id}:root")
    callers = (blue.root, allowed, without_policy, red.root)

    def works(use):
        return [not error_of(use, caller=caller)[0] for caller in callers]

    seen = {}
    for service, (share, use) in all_grants.items():
        before = works(use)
        share()
        seen[service] = (before, works(use))
    assert seen == {service: ([False] * 4, [True, True, False, False]) for service in all_grants}
    accounts(cluster, "suspend", "sharing")
    assert [service for service, (_, use) in all_grants.items() if any(works(use))] == []


def test_suspension_stops_keys_sessions_triggers_and_urls(cluster):
    team = create_account(cluster, "paused")
    functions, sqs = team.client(), team.root.sqs
    create(functions, "f", PRINT, role=team.role)
    url = functions.create_function_url_config(FunctionName="f", AuthType="NONE")["FunctionUrl"]
    public = {"FunctionName": "f", "Principal": "*"}
    functions.add_permission(**public, StatementId="a", Action="lambda:InvokeFunctionUrl", FunctionUrlAuthType="NONE")
    functions.add_permission(**public, StatementId="b", Action="lambda:InvokeFunction")
    queue = sqs.create_queue(QueueName="q")["QueueUrl"]
    functions.create_event_source_mapping(FunctionName="f", EventSourceArn=team.arn("sqs", "q"))
    callers = [team.root, create_user(team, allow()), Principal(team, team.root.sts.get_session_token()["Credentials"])]
    assert ask(url).status == 200
    sqs.send_message(QueueUrl=queue, MessageBody="waited", DelaySeconds=5)
    due = time.time() + 5

    accounts(cluster, "suspend", "paused")
    assert all(error_of(caller.sts.get_caller_identity)[0] in INVALID_KEY for caller in callers)
    assert ask(url).status == 403
    until(lambda: time.time() > due + 2, "the message is due", every=0.5)
    resumed_ms = time.time() * 1000
    accounts(cluster, "resume", "paused")
    assert not any(error_of(caller.sts.get_caller_identity)[0] for caller in callers)
    assert ask(url).status == 200
    until(lambda: "waited" in printed(team, "f"), "the message is delivered", every=0.2)
    events = team.root.logs.filter_log_events(logGroupName="/aws/lambda/f", filterPattern="waited")["events"]
    assert min(event["timestamp"] for event in events) >= resumed_ms


def test_deletion_needs_the_name_and_removes_the_data(cluster):
    team = create_account(cluster, "gone")
    root = team.root
    create(team.client(), "f", PRINT, role=team.role)
    invoke(team.client(), "f", {})
    team.client().put_function_concurrency(FunctionName="f", ReservedConcurrentExecutions=0)
    team.client().invoke(FunctionName="f", InvocationType="Event")
    root.sqs.send_message(QueueUrl=root.sqs.create_queue(QueueName="q")["QueueUrl"], MessageBody="x")
    root.s3.create_bucket(Bucket="of-gone")
    root.s3.put_bucket_versioning(Bucket="of-gone", VersioningConfiguration={"Status": "Enabled"})
    for key in ("a", "a", "b c/d"):
        root.s3.put_object(Bucket="of-gone", Key=key, Body=b"x")
    root.s3.create_multipart_upload(Bucket="of-gone", Key="unfinished")
    create_table(team, "things")
    root.kinesis.create_stream(StreamName="things", ShardCount=1)
    until(lambda: printed(team, "f"), "the function has logs", every=0.2)

    def messages():
        selections = ([], ["--queue", "q"])
        return [
            team.id in hearth(cluster, "events", "list", "--json", "--account", team.id, *one).stdout
            for one in selections
        ]

    assert messages() == [True, True]
    for confirmation in ([], ["--confirm", "other"], ["--confirm", team.id]):
        assert accounts(cluster, "delete", team.id, *confirmation, check=False).returncode != 0
    assert root.dynamodb.list_tables()["TableNames"] == ["things"]
    accounts(cluster, "delete", "gone", "--confirm", "gone")

    assert team.id not in accounts(cluster, "list").stdout
    assert error_of(root.sts.get_caller_identity)[0] in INVALID_KEY
    assert messages() == [False, False]
    again = create_account(cluster, "gone")
    assert again.id != team.id
    again.root.s3.create_bucket(Bucket="of-gone")
    assert "Versions" not in again.root.s3.list_object_versions(Bucket="of-gone")


def test_deletion_leaves_no_resources_and_keeps_those_of_other_accounts(cluster):
    """No key works for a deleted account, so the test looks at the stores themselves."""
    data, [controller] = cluster.data, cluster.nodes("controller")

    def has_rows(service, account):
        with contextlib.closing(sqlite3.connect(f"file:{data}/storage/storage.sqlite?mode=ro", uri=True)) as database:
            return any(row.startswith(f'INSERT INTO "{service}') and account.id in row for row in database.iterdump())

    def stores_with_data(account):
        found = {
            # Only the account's record and the tombstones of its log groups remain.
            "metadata": sum(series(controller, "hearth_account_store_bytes", account=account.id)) > 3_000,
            "logs": any(data.glob(f"worker-*/logs/{account.id}/*/*.log")),
            "audit": any(data.glob(f"worker-*/logs/*/*cloudtrail%2F{account.id}/*.log")),
            "tables": has_rows("dynamodb", account),
            "streams": has_rows("kinesis", account),
        }
        return {name for name, has_data in found.items() if has_data}

    everything = {"metadata", "logs", "audit", "tables", "streams"}
    gone, kept = (create_account(cluster, name) for name in ("removed", "kept"))
    for account in (gone, kept):
        for call in workload(account, 4_000).values():
            call()
        create_table(account, "things")
        account.root.kinesis.create_stream(StreamName="things", ShardCount=1)
    until(lambda: stores_with_data(gone) == stores_with_data(kept) == everything, "each store has data", every=0.2)
    accounts(cluster, "delete", "removed", "--confirm", "removed")
    until_equal(lambda: stores_with_data(gone), set(), "no store has data", every=0.2)
    assert stores_with_data(kept) == everything


def test_a_flooding_account_causes_another_no_error(cluster):
    noisy = workload(create_account(cluster, "noisy", "--concurrency", 1), 200_000)
    quiet = workload(create_account(cluster, "quiet"), 10)
    with Flood(noisy, 2) as flood:
        until(lambda: "TooManyRequestsException" in flood.codes["invoke"], "the flood exceeds its quota")
        for _ in range(20):
            for call in quiet.values():
                call()
    accounts(cluster, "delete", "noisy", "--confirm", "noisy")
