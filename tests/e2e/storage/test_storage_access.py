"""Narrow permissions for S3, DynamoDB and Kinesis: the gateway authorizes the request that the server runs."""

import http.client
import json
import os
import signal
import urllib.parse

import boto3
import botocore.auth
import botocore.awsrequest
import botocore.config
import pytest
from botocore.exceptions import ClientError

from support.errors import refused
from support.harness import Cluster, alive, collected_if, create, until, zipped
from support.principals import error_of

TABLE = "arn:aws:dynamodb:us-east-1:000000000000:table/"
STREAM = "arn:aws:kinesis:us-east-1:000000000000:stream/"
ALICE, BOB = ({"id": {"S": name}} for name in ("alice", "bob"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("storage")) as cluster:
        yield cluster


def allow(action, resource="*", effect="Allow", **conditions):
    condition = {name.replace("_", ":"): keys for name, keys in conditions.items()}
    return {"Effect": effect, "Action": action, "Resource": resource, **({"Condition": condition} if condition else {})}


def deny(action, resource="*", **conditions):
    return allow(action, resource, "Deny", **conditions)


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def user(cluster, name, *statements):
    """Returns the factory of clients for a new user."""
    iam = cluster.client(service="iam")
    iam.create_user(UserName=name)
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(*statements))
    key = iam.create_access_key(UserName=name)["AccessKey"]
    return lambda service, **config: boto3.client(
        service,
        endpoint_url=cluster.info["endpoint"],
        region_name="us-east-1",
        aws_access_key_id=key["AccessKeyId"],
        aws_secret_access_key=key["SecretAccessKey"],
        config=botocore.config.Config(retries={"max_attempts": 0}, **config),
    )


def denied(call, **members):
    assert refused(call, **members).code.startswith("AccessDenied")


def send(method, url, headers=(), body=b""):
    parts = urllib.parse.urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc)
    connection.request(method, f"{parts.path or '/'}?{parts.query}", body, dict(headers))
    response = connection.getresponse()
    return response.status, response.read()


def signed(client, method, path, headers, body=b"", unsigned=()):
    """Sends a request that an SDK would not build."""
    request = botocore.awsrequest.AWSRequest(method, client.meta.endpoint_url + path, headers, body)
    service = client.meta.service_model.signing_name
    signer = botocore.auth.S3SigV4Auth if service == "s3" else botocore.auth.SigV4Auth
    signer(client._get_credentials(), service, "us-east-1").add_auth(request)
    return send(method, request.url, {**request.headers, **dict(unsigned)}, body)


def table(cluster, name, **members):
    """Creates a table with a stream, an index and two items, and returns the stream's ARN."""
    root = cluster.client(service="dynamodb")
    index = {
        "IndexName": "by-team",
        "KeySchema": [{"AttributeName": "team", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "ALL"},
    }
    made = root.create_table(
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": one, "AttributeType": "S"} for one in ("id", "team")],
        GlobalSecondaryIndexes=[index],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
        **members,
    )
    for key in (ALICE, BOB):
        root.put_item(TableName=name, Item={**key, "team": {"S": "a"}, "salary": {"N": "7"}})
    return made["TableDescription"]["LatestStreamArn"]


def bucket(cluster, name):
    root = cluster.client(service="s3")
    root.create_bucket(Bucket=name)
    for key in ("hide/it", "open/it"):
        root.put_object(Bucket=name, Key=key, Body=key.encode())
    return root


def test_only_an_acl_that_shares_an_object_needs_its_own_permission(cluster):
    root = bucket(cluster, "canned")
    ownership = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    root.put_bucket_ownership_controls(Bucket="canned", OwnershipControls=ownership)
    s3 = user(cluster, "canned", allow("s3:PutObject", "arn:aws:s3:::canned/*"))("s3")
    for acl in ("private", "bucket-owner-full-control"):
        s3.put_object(Bucket="canned", Key="k", ACL=acl)
        denied(s3.put_object_acl, Bucket="canned", Key="k", ACL=acl)
    root.put_object(Bucket="canned", Key="k", ACL="bucket-owner-read")
    denied(s3.put_object, Bucket="canned", Key="k", ACL="bucket-owner-read")


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_a_presigned_upload_does_not_become_a_copy(cluster, version):
    name = f"presigned-{version}"
    root = bucket(cluster, name)
    root.put_object(Bucket=name, Key="ü", Body=b"secret")
    s3 = cluster.client(service="s3", signature_version=version)
    url = s3.generate_presigned_url("put_object", {"Bucket": name, "Key": "new"})
    for header in (
        {"x-amz-copy-source": f"{name}/hide/it"},
        {"x-amz-copy-source": f"{name}/ü".encode()},
        {"x-amz-acl": "public-read"},
    ):
        assert send("PUT", url, header)[0] == 403
    assert send("PUT", f"{url}&X-Amz-Copy-Source={name}%2Fhide%2Fit")[0] == 403
    assert signed(s3, "PUT", f"/{name}/new", {}, unsigned={"x-amz-copy-source": f"{name}/hide/it"})[0] == 403
    assert send("PUT", url, body=b"mine")[0] == 200
    assert root.get_object(Bucket=name, Key="new")["Body"].read() == b"mine"
    url = s3.generate_presigned_url("put_object", {"Bucket": name, "Key": "new", "Metadata": {"a": "b"}})
    assert send("PUT", url, {"x-amz-meta-a": "b"})[0] == 200


def test_a_denied_prefix_is_neither_copied_nor_deleted(cluster):
    root = bucket(cluster, "prefixes")
    s3 = user(cluster, "prefixes", allow("*"), deny("s3:*", "arn:aws:s3:::prefixes/hide/*"))("s3")
    for source in (
        "//prefixes/hide/it",
        "/prefixes/hide/it",
        "%2F%2Fprefixes/hide/it",
        "prefixes%2Fhid%65/it",
        "prefixes/hide/it?versionId=null",
        "http://host//prefixes/hide/it",
    ):
        assert signed(s3, "PUT", "/prefixes/copy", {"x-amz-copy-source": source})[0] in (400, 403), source
    # The dots are a part of the key, and there is no such object.
    assert signed(s3, "PUT", "/prefixes/copy", {"x-amz-copy-source": "prefixes/open/../hide/it"})[0] == 404
    assert signed(s3, "POST", "/prefixes", {"content-type": "multipart/form-data; boundary=b"})[0] == 501
    s3.copy_object(Bucket="prefixes", Key=" a&b\r", CopySource="prefixes/open/it")
    result = s3.delete_objects(
        Bucket="prefixes", Delete={"Objects": [{"Key": key} for key in ("hide/it", "open/it", " a&b\r")]}
    )
    assert [(one["Key"], one["Code"]) for one in result["Errors"]] == [("hide/it", "AccessDenied")]
    assert len(result["Deleted"]) == 2
    body = b"<Delete><Quiet>true</Quiet><Object><Key>h&#105;de/<![CDATA[it]]></Key></Object></Delete>"
    assert b"AccessDenied" in signed(s3, "POST", "/prefixes?delete", {}, body)[1]
    assert [one["Key"] for one in root.list_objects_v2(Bucket="prefixes")["Contents"]] == ["hide/it"]
    narrow = user(cluster, "deleter", allow("s3:DeleteObject", "arn:aws:s3:::prefixes/hide/*"))("s3")
    denied(narrow.delete_objects, Bucket="prefixes", Delete={"Objects": [{"Key": "other"}]})
    assert "Errors" not in narrow.delete_objects(
        Bucket="prefixes", Delete={"Objects": [{"Key": "hide/it"}], "Quiet": True}
    )
    assert root.list_objects_v2(Bucket="prefixes")["KeyCount"] == 0


def test_condition_keys_of_s3(cluster):
    root = bucket(cluster, "conditions")
    s3 = user(
        cluster,
        "conditions",
        allow("s3:ListBucket", StringLike={"s3:prefix": "open/*"}),
        allow("s3:PutObject", StringEquals={"s3:x-amz-server-side-encryption": "AES256"}),
        allow("s3:PutObjectTagging", StringEquals={"s3:RequestObjectTag/public": "yes"}),
        allow("s3:GetObject", StringEquals={"s3:ExistingObjectTag/public": "yes"}),
        deny("s3:*", StringEquals={"aws:ResourceTag/team": "a"}),
    )("s3")
    s3.list_objects_v2(Bucket="conditions", Prefix="open/")
    denied(s3.list_objects_v2, Bucket="conditions")
    assert signed(s3, "GET", "/conditions?prefix=open%2F&prefix=hide%2F", {})[0] == 400
    s3.put_object(Bucket="conditions", Key="k", ServerSideEncryption="AES256")
    denied(s3.put_object, Bucket="conditions", Key="k")
    denied(s3.get_object, Bucket="conditions", Key="k")
    denied(s3.put_object_tagging, Bucket="conditions", Key="k", Tagging={"TagSet": [{"Key": "public", "Value": "no"}]})
    s3.put_object_tagging(Bucket="conditions", Key="k", Tagging={"TagSet": [{"Key": "public", "Value": "yes"}]})
    s3.get_object(Bucket="conditions", Key="k")
    root.put_bucket_tagging(Bucket="conditions", Tagging={"TagSet": [{"Key": "team", "Value": "a"}]})
    denied(s3.get_object, Bucket="conditions", Key="k")


def test_a_public_policy_is_blocked_until_the_bucket_allows_it(cluster):
    s3 = bucket(cluster, "blocked")
    public = {**allow("s3:GetObject", "arn:aws:s3:::blocked/*"), "Principal": "*"}
    denied(s3.put_bucket_policy, Bucket="blocked", Policy=policy(public))
    s3.put_bucket_policy(
        Bucket="blocked",
        Policy=policy({**public, "Condition": {"StringEquals": {"aws:PrincipalAccount": "111111111111"}}}),
    )
    s3.delete_public_access_block(Bucket="blocked")
    s3.put_bucket_policy(Bucket="blocked", Policy=policy(public))


def test_a_denied_table_cannot_be_reached(cluster):
    table(cluster, "secret")
    table(cluster, "public")
    db = user(cluster, "tables", allow("*"), deny("dynamodb:*", TABLE + "secret"), deny("dynamodb:DeleteItem"))(
        "dynamodb"
    )
    headers = {"x-amz-target": "DynamoDB_20120810.Scan", "content-type": "application/x-amz-json-1.0"}
    spare = json.dumps({"TableName": "secret", "IndexName": "by-team", "Key": ALICE}).encode()
    for body, more in [
        (spare, {"x-amz-target": "DynamoDB_20120810.GetItem"}),
        (b'{"TableName":"public","TableName":"secret"}', {}),
        (b'{"TableName":"secret","x":"\xff"}', {}),
        (b'{"TableName":"secret"}', {"content-type": "application/x-amz-cbor-1.1"}),
        (b'{"TableName":"secret","x":' + b"[" * 200 + b"]" * 200 + b"}", {}),
        (b'["secret"]', {}),
    ]:
        status, response = signed(db, "POST", "/", {**headers, **more}, body)
        assert status == 400 and b"alice" not in response, body
    select = {"Statement": 'SELECT * /* FROM public */ FROM "secret"'}
    denied(db.execute_statement, **select)
    denied(db.batch_execute_statement, Statements=[select])
    denied(db.execute_transaction, TransactStatements=[select])
    denied(db.scan, TableName=TABLE + "secret")
    denied(db.list_tags_of_resource, ResourceArn="arn:aws:dynamodb:dynoxide:000000000000:table/secret")
    denied(db.batch_get_item, RequestItems={"public": {"Keys": [ALICE]}, "secret": {"Keys": [ALICE]}})
    denied(db.transact_write_items, TransactItems=[{"Delete": {"TableName": "public", "Key": ALICE}}])
    assert db.scan(TableName="public")["Count"] == 2


def test_the_documented_policies_for_transactions_and_partiql_work(cluster):
    table(cluster, "narrow")
    in_transaction = {"dynamodb:EnclosingOperation": ["TransactWriteItems"]}
    db = user(
        cluster,
        "narrow",
        allow(
            ["dynamodb:PutItem", "dynamodb:ConditionCheckItem"],
            TABLE + "narrow",
            ForAnyValue_StringEquals=in_transaction,
        ),
        allow("dynamodb:PartiQLSelect", TABLE + "narrow", Bool={"dynamodb:FullTableScan": "false"}),
        allow(["dynamodb:GetItem", "dynamodb:PartiQLInsert"], TABLE + "narrow"),
    )("dynamodb")
    check = {"TableName": "narrow", "Key": BOB, "ConditionExpression": "attribute_exists(id)"}
    db.transact_write_items(TransactItems=[{"Put": {"TableName": "narrow", "Item": ALICE}}, {"ConditionCheck": check}])
    denied(db.put_item, TableName="narrow", Item=ALICE)
    db.transact_get_items(TransactItems=[{"Get": {"TableName": "narrow", "Key": BOB}}])
    db.execute_transaction(TransactStatements=[{"Statement": "INSERT INTO narrow VALUE {'id': 'carol'}"}])
    assert db.execute_statement(Statement="SELECT * FROM narrow WHERE id = ?", Parameters=[{"S": "carol"}])["Items"]
    denied(db.execute_statement, Statement="SELECT * FROM narrow")
    denied(db.execute_statement, Statement="DELETE FROM narrow WHERE id = 'bob'")


def test_leading_keys_and_attributes_restrict_items(cluster):
    table(cluster, "items")
    actions = [f"dynamodb:{one}" for one in ("GetItem", "BatchGetItem", "Query", "UpdateItem", "PartiQLSelect")]
    db = user(
        cluster,
        "items",
        allow(
            actions,
            ForAllValues_StringEquals={"dynamodb:LeadingKeys": ["alice"], "dynamodb:Attributes": ["id", "team"]},
            StringEqualsIfExists={"dynamodb:Select": "SPECIFIC_ATTRIBUTES", "dynamodb:ReturnValues": "NONE"},
        ),
    )("dynamodb")
    read = {"TableName": "items", "ProjectionExpression": "team"}
    assert db.get_item(Key=ALICE, **read)["Item"] == {"team": {"S": "a"}}
    denied(db.get_item, Key=BOB, **read)
    denied(db.get_item, TableName="items", Key=ALICE)
    denied(
        db.get_item, TableName="items", Key=ALICE, ProjectionExpression="#s", ExpressionAttributeNames={"#s": "salary"}
    )
    denied(db.batch_get_item, RequestItems={"items": {"Keys": [ALICE, BOB], "ProjectionExpression": "team"}})
    db.query(KeyConditionExpression="id = :v", ExpressionAttributeValues={":v": ALICE["id"]}, **read)
    denied(db.query, KeyConditionExpression="id = :v", ExpressionAttributeValues={":v": BOB["id"]}, **read)
    denied(
        db.query,
        IndexName="by-team",
        KeyConditionExpression="team = :v",
        ExpressionAttributeValues={":v": {"S": "a"}},
        **read,
    )
    db.execute_statement(Statement="SELECT team FROM items WHERE id = 'alice'")
    denied(db.execute_statement, Statement="SELECT team FROM items WHERE id IN ['alice', 'bob']")
    db.update_item(TableName="items", Key=ALICE, UpdateExpression="REMOVE team")
    denied(db.update_item, TableName="items", Key=ALICE, UpdateExpression="REMOVE team", ReturnValues="ALL_OLD")


def test_tags_of_tables_and_streams_decide_at_once(cluster):
    table(cluster, "tagged")
    kinesis = cluster.client(service="kinesis")
    kinesis.create_stream(StreamName="tagged", ShardCount=1)
    client = user(
        cluster,
        "tags",
        allow("*"),
        deny("*", StringEquals={"aws:ResourceTag/team": "a"}),
        deny("dynamodb:TagResource", ForAnyValue_StringEquals={"aws:TagKeys": "owner"}),
    )
    db, streams, record = (
        client("dynamodb"),
        client("kinesis"),
        {"StreamName": "tagged", "Data": b"x", "PartitionKey": "k"},
    )
    db.get_item(TableName="tagged", Key=ALICE)
    denied(db.tag_resource, ResourceArn=TABLE + "tagged", Tags=[{"Key": "owner", "Value": "me"}])
    db.tag_resource(ResourceArn=TABLE + "tagged", Tags=[{"Key": "team", "Value": "a"}])
    denied(db.get_item, TableName="tagged", Key=ALICE)
    denied(db.scan, TableName="tagged", IndexName="by-team")
    streams.put_record(**record)
    kinesis.add_tags_to_stream(StreamName="tagged", Tags={"team": "a"})
    denied(streams.put_record, **record)


def test_an_iterator_belongs_to_its_stream(cluster):
    root, tables, iterators = cluster.client(service="kinesis"), cluster.client(service="dynamodbstreams"), {}
    for name in ("mine", "other"):
        root.create_stream(StreamName=name, ShardCount=2)
        start = {"ShardIteratorType": "TRIM_HORIZON"}
        iterators["kinesis", name] = root.get_shard_iterator(StreamName=name, ShardId="shardId-000000000000", **start)[
            "ShardIterator"
        ]
        arn = table(cluster, name)
        [shard] = tables.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
        iterators["dynamodbstreams", name] = tables.get_shard_iterator(
            StreamArn=arn, ShardId=shard["ShardId"], **start
        )["ShardIterator"]
    client = user(
        cluster,
        "iterators",
        allow(
            ["kinesis:GetRecords", "kinesis:ListShards", "dynamodb:GetRecords"],
            [STREAM + "mine", TABLE + "mine/stream/*"],
        ),
    )
    for service in ("kinesis", "dynamodbstreams"):
        get, mine, other = client(service).get_records, iterators[service, "mine"], iterators[service, "other"]
        get(ShardIterator=get(ShardIterator=mine)["NextShardIterator"])
        denied(get, ShardIterator=other)
        for forged in (other.split("~")[0], other.split("~")[0] + "~" + mine.split("~")[1]):
            assert refused(get, ShardIterator=forged).code == "ExpiredIteratorException"
    list_shards = client("kinesis").list_shards
    assert list_shards(NextToken=list_shards(StreamName="mine", MaxResults=1)["NextToken"])["Shards"]
    denied(list_shards, NextToken=root.list_shards(StreamName="other", MaxResults=1)["NextToken"])


def test_a_token_is_valid_only_for_its_operation(cluster):
    """A token is bound to the stream of its request, but its text may name another stream for another operation."""
    stream = {"StreamARN": STREAM + "tokens"}
    kinesis = user(cluster, "tokens", allow(["kinesis:*"], [STREAM + "tokens"]))("kinesis")
    kinesis.create_stream(StreamName="tokens", ShardCount=2)
    for name in ("a", "b"):
        kinesis.register_stream_consumer(**stream, ConsumerName=name)
    start = {"ShardId": "shardId-000000000000", "ShardIteratorType": "LATEST"}
    tokens = {
        "iterator": kinesis.get_shard_iterator(**stream, **start)["ShardIterator"],
        "shards": kinesis.list_shards(**stream, MaxResults=1)["NextToken"],
        "consumers": kinesis.list_stream_consumers(**stream, MaxResults=1)["NextToken"],
    }
    calls = {
        "iterator": lambda token: kinesis.get_records(ShardIterator=token),
        "shards": lambda token: kinesis.list_shards(NextToken=token),
        "consumers": lambda token: kinesis.list_stream_consumers(**stream, NextToken=token),
    }
    for kind, call in calls.items():
        call(tokens[kind])
        for other in tokens.keys() - {kind}:
            assert refused(call, token=tokens[other]).code == "ExpiredIteratorException", (kind, other)


def test_sources_and_destinations_need_the_role(cluster):
    iam, functions, s3 = cluster.client(service="iam"), cluster.client(), bucket(cluster, "results")
    trust = policy({"Effect": "Allow", "Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"})
    role = iam.create_role(RoleName="reader", AssumeRolePolicyDocument=trust)["Role"]["Arn"]

    def grant(*statements):
        iam.put_role_policy(RoleName="reader", PolicyName="p", PolicyDocument=policy(allow("logs:*"), *statements))

    create(functions, "reader", {"app.py": "def handler(event, context):\n    pass\n"}, role=role)
    stream = table(cluster, "source")
    cluster.client(service="kinesis").create_stream(StreamName="source", ShardCount=1)
    mapping = {"FunctionName": "reader", "StartingPosition": "TRIM_HORIZON"}
    grant(allow(["dynamodb:DescribeStream", "kinesis:ListShards"]))
    for source in (stream, STREAM + "source"):
        with pytest.raises(ClientError, match="Cannot access stream"):
            functions.create_event_source_mapping(EventSourceArn=source, **mapping)
    grant(
        allow(["dynamodb:DescribeStream", "dynamodb:GetShardIterator", "dynamodb:GetRecords"], stream),
        allow("s3:PutObject", "arn:aws:s3:::results/*"),
    )
    uuid = functions.create_event_source_mapping(EventSourceArn=stream, **mapping)["UUID"]
    functions.put_function_event_invoke_config(
        FunctionName="reader", DestinationConfig={"OnFailure": {"Destination": "arn:aws:s3:::results"}}
    )

    def result():
        return functions.get_event_source_mapping(UUID=uuid)["LastProcessingResult"]

    def records():
        return s3.list_objects_v2(Bucket="results", Prefix="aws/")["KeyCount"]

    until(lambda: result() == "OK", "the stream is read")
    # Without concurrency, an event fails at once.
    functions.put_function_concurrency(FunctionName="reader", ReservedConcurrentExecutions=0)
    until(
        lambda: functions.invoke(FunctionName="reader", InvocationType="Event") and records(),
        "a record in the bucket",
        every=0.5,
    )
    grant()
    until(lambda: "not authorized to perform: dynamodb:" in cluster.output(), "the reader is denied")
    functions.invoke(FunctionName="reader", InvocationType="Event")
    until(lambda: "not authorized to perform: s3:PutObject" in cluster.output(), "the destination is denied")
    functions.delete_event_source_mapping(UUID=uuid)


def test_a_policy_for_the_streams_of_a_table_allows_their_list(cluster):
    stream = table(cluster, "listed")
    streams = user(cluster, "lister", allow("dynamodb:ListStreams", TABLE + "listed/stream/*"))("dynamodbstreams")
    assert [one["StreamArn"] for one in streams.list_streams(TableName="listed")["Streams"]] == [stream]
    denied(streams.list_streams)
    denied(streams.list_streams, TableName="other")
    # Lists have no resource with tags.
    tagged = user(cluster, "not-team-a", allow("*"), deny("*", StringEquals={"aws:ResourceTag/team": "a"}))
    for call in (
        tagged("s3").list_buckets,
        tagged("dynamodb").list_tables,
        tagged("dynamodbstreams").list_streams,
        tagged("kinesis").list_streams,
    ):
        call()


def test_a_customer_managed_key_controls_the_access_to_the_data(cluster):
    kms, s3, db, kinesis = (cluster.client(service=one) for one in ("kms", "s3", "dynamodb", "kinesis"))
    key = kms.create_key()["KeyMetadata"]["Arn"]
    kms.create_alias(AliasName="alias/keyed", TargetKeyId=key)
    table(cluster, "keyed", SSESpecification={"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": "alias/keyed"})
    assert db.describe_table(TableName="keyed")["Table"]["SSEDescription"]["KMSMasterKeyArn"] == key
    table(cluster, "managed", SSESpecification={"Enabled": True})
    assert (
        refused(db.update_table, TableName="managed", SSESpecification={"Enabled": True, "KMSMasterKeyId": key}).code
        == "ValidationException"
    )
    kinesis.create_stream(StreamName="keyed", ShardCount=1)
    assert (
        refused(kinesis.start_stream_encryption, StreamName="keyed", EncryptionType="KMS", KeyId="alias/none").code
        == "KMSNotFoundException"
    )
    kinesis.start_stream_encryption(StreamName="keyed", EncryptionType="KMS", KeyId="alias/keyed")
    iterator = kinesis.get_shard_iterator(
        StreamName="keyed", ShardId="shardId-000000000000", ShardIteratorType="LATEST"
    )["ShardIterator"]
    bucket(cluster, "keyed")
    s3.put_object(Bucket="keyed", Key="named", Body=b"x", ServerSideEncryption="aws:kms", SSEKMSKeyId="alias/keyed")
    default = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": key}}
    s3.put_bucket_encryption(Bucket="keyed", ServerSideEncryptionConfiguration={"Rules": [default]})
    parts = {"Bucket": "keyed", "Key": "parts"}
    parts["UploadId"] = s3.create_multipart_upload(**parts)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**parts, PartNumber=1, Body=b"x")["ETag"]}
    assert s3.complete_multipart_upload(**parts, MultipartUpload={"Parts": [part]})["SSEKMSKeyId"] == key

    def codes(client):
        s3, db, kinesis = client("s3"), client("dynamodb"), client("kinesis")
        # These need no key.
        assert s3.head_object(Bucket="keyed", Key="named")["ServerSideEncryption"] == "aws:kms"
        s3.get_object(Bucket="keyed", Key="open/it")
        db.describe_table(TableName="keyed")
        db.get_item(TableName="managed", Key=ALICE)
        return [
            error_of(call, **members)[0]
            for call, members in [
                (s3.get_object, {"Bucket": "keyed", "Key": "named"}),
                (s3.get_object, {"Bucket": "keyed", "Key": "parts"}),
                (s3.put_object, {"Bucket": "keyed", "Key": "new"}),
                (
                    s3.copy_object,
                    {"Bucket": "keyed", "Key": "copy", "CopySource": "keyed/named", "ServerSideEncryption": "AES256"},
                ),
                (db.get_item, {"TableName": "keyed", "Key": ALICE}),
                (db.execute_statement, {"Statement": "SELECT * FROM keyed"}),
                (kinesis.put_record, {"StreamName": "keyed", "PartitionKey": "k", "Data": b"x"}),
                (kinesis.get_records, {"ShardIterator": iterator}),
            ]
        ]

    services = allow(["s3:*", "dynamodb:*", "kinesis:*"])
    assert (
        codes(user(cluster, "keyless", services))
        == ["AccessDenied"] * 4 + ["AccessDeniedException"] * 2 + ["KMSAccessDeniedException"] * 2
    )
    keyed = user(cluster, "keyed", services, allow("kms:*", key, StringLike={"kms:ViaService": "*.amazonaws.com"}))
    assert codes(keyed) == [""] * 8
    kms.disable_key(KeyId=key)
    for client in (keyed, lambda service: cluster.client(service=service)):
        assert (
            codes(client) == ["KMS.DisabledException"] * 4 + ["ValidationException"] * 2 + ["KMSDisabledException"] * 2
        )


def test_a_key_cannot_be_bypassed_by_lambda_or_by_ending_the_encryption(cluster):
    key = cluster.client(service="kms").create_key()["KeyMetadata"]["Arn"]
    code = {"S3Bucket": "code-keyed", "S3Key": "layer.zip"}
    bucket(cluster, "code-keyed").put_object(
        Bucket="code-keyed", Key="layer.zip", Body=zipped({"a.py": ""}), ServerSideEncryption="aws:kms", SSEKMSKeyId=key
    )
    encryption = {"StreamName": "still-keyed", "EncryptionType": "KMS", "KeyId": key}
    cluster.client(service="kinesis").create_stream(StreamName="still-keyed", ShardCount=1)
    cluster.client(service="kinesis").start_stream_encryption(**encryption)
    client = user(cluster, "keyless-publisher", allow(["kinesis:*", "lambda:*", "s3:*"]))
    assert (
        refused(client("lambda").publish_layer_version, LayerName="keyed", Content=code).code == "AccessDeniedException"
    )
    assert refused(client("kinesis").stop_stream_encryption, **encryption).code == "KMSAccessDeniedException"
    cluster.client().publish_layer_version(LayerName="keyed", Content=code)


def test_no_expression_ends_the_process_that_parses_it(cluster):
    table(cluster, "limits")
    db, pid = cluster.client(service="dynamodb"), cluster.storage_pid()
    scan = {"TableName": "limits", "ExpressionAttributeValues": {":v": ALICE["id"]}}
    for text in (
        "(" * 4000 + "id = :v",
        "NOT " * 1000 + "id = :v",
        "id=:v OR " * 400 + "id = :v",
        "a." * 2000 + "a = :v",
    ):
        assert refused(db.scan, FilterExpression=text, **scan).code == "ValidationException"
        assert (
            refused(db.execute_statement, Statement="SELECT * FROM limits WHERE " + text).code == "ValidationException"
        )
    assert db.scan(FilterExpression="(" * 140 + "id = :v" + " OR id = :v)" * 140, **scan)["Count"] == 1
    # These are the deepest that the parser accepts, and it runs on the stack of any thread.
    deepest = "if_not_exists(a," * 220 + ":v" + ")" * 220
    db.update_item(Key=ALICE, UpdateExpression=f"SET b = {deepest}", **scan)
    for depth in (140, 280, 299, 600):
        sizes = "size(" * depth + "id" + ")" * depth
        assert refused(db.scan, FilterExpression=f"{sizes} = :v", **scan).code == "ValidationException"
        statement = f"SELECT * FROM limits WHERE {sizes} = 1"
        assert refused(db.execute_statement, Statement=statement).code == "ValidationException"
    assert db.scan(FilterExpression="NOT(" * 299 + "id = :v" + ")" * 299, **scan)["ScannedCount"] > 0
    assert cluster.storage_pid() == pid


@collected_if(not os.environ.get("HEARTH_TEST_STORAGE_ROLE"))
def test_gateways_in_several_processes_share_a_storage_that_survives_a_crash(tmp_path):
    with Cluster(tmp_path, gateways=2) as cluster:
        table(cluster, "shared")
        db, pid = cluster.client(cluster.info["endpoints"][1], service="dynamodb"), cluster.storage_pid()
        assert pid != cluster.process.pid
        os.kill(pid, signal.SIGKILL)
        assert until(lambda: db.get_item(TableName="shared", Key=ALICE), "the storage is back")["Item"]
        pid = cluster.storage_pid()
        cluster.kill_everything()
        until(lambda: not alive(pid), "the storage exits with its parent")
