"""Every operation of every service, and resources for them to act on.

The operations are those of services/*/model.json and of botocore's models for storage, so a new one joins by itself.
"""

import json

import botocore.session

from support.harness import ROOT, create, until
from support.principals import allow, create_role, policy
from support.resources import create_table

SERVICES = ROOT / "services"
STORAGE = ("s3", "dynamodb", "dynamodbstreams", "kinesis")
OPERATIONS = [
    (path.parent.name, operation)
    for path in sorted(SERVICES.glob("*/model.json"))
    for operation, shapes in json.loads(path.read_text())["operations"].items()
    if set(shapes) - {"http"} and path.parent.name not in STORAGE
]
OPERATIONS += [
    (service, name)
    for service in STORAGE
    for name in botocore.session.get_session().get_service_model(service).operation_names
    # These are signed for S3 Express and S3 Object Lambda, which Hearth does not have.
    if name not in ("ListDirectoryBuckets", "WriteGetObjectResponse")
]
NAME, TAGS, TAG_LIST = "swept", {"team": "a"}, [{"Key": "team", "Value": "a"}]
# A function that returns the credentials of its role.
REVEAL = """import os
def handler(event, context):
    names = {"AccessKeyId": "AWS_ACCESS_KEY_ID", "SecretAccessKey": "AWS_SECRET_ACCESS_KEY", "SessionToken": "AWS_SESSION_TOKEN"}
    return {member: os.environ.get(name) for member, name in names.items()}
"""


def create_resources(cluster, account):
    """Creates a tagged resource in each service. Returns the input members that name it, by service."""

    def root(service):
        return cluster.client(service=service)

    def arn(service, resource):
        return f"arn:aws:{service}:{cluster.info['region']}:{account}:{resource}"

    role = create_role(
        cluster,
        {"Service": ["lambda.amazonaws.com", "firehose.amazonaws.com", "pipes.amazonaws.com"]},
        allow(),
        name=NAME,
        Tags=TAG_LIST,
    )
    root("iam").create_user(UserName=NAME, Tags=TAG_LIST)
    managed = root("iam").create_policy(PolicyName=NAME, PolicyDocument=policy(allow()), Tags=TAG_LIST)["Policy"]["Arn"]
    provider = root("iam").create_open_id_connect_provider(
        Url=f"https://{NAME}.example.com", ClientIDList=["xxx"], Tags=TAG_LIST
    )["OpenIDConnectProviderArn"]
    create(root("lambda"), NAME, {"app.py": REVEAL}, role=role, Tags=TAGS)
    function = arn("lambda", f"function:{NAME}")
    request = root("lambda").invoke(FunctionName=NAME)["ResponseMetadata"]["RequestId"]
    queue = root("sqs").create_queue(QueueName=NAME, tags=TAGS)["QueueUrl"]
    topic = root("sns").create_topic(Name=NAME, Tags=TAG_LIST)["TopicArn"]
    key = root("kms").create_key(Tags=[{"TagKey": "team", "TagValue": "a"}])["KeyMetadata"]["KeyId"]
    root("kms").create_alias(AliasName=f"alias/{NAME}", TargetKeyId=key)
    blob = root("kms").encrypt(KeyId=key, Plaintext=b"x")["CiphertextBlob"]
    grant = root("kms").create_grant(KeyId=key, GranteePrincipal=role, Operations=["Decrypt"])["GrantId"]
    root("secretsmanager").create_secret(Name=NAME, SecretString="x", Tags=TAG_LIST)
    root("ssm").put_parameter(Name=NAME, Value="x", Type="String", Tags=TAG_LIST)
    root("logs").create_log_group(logGroupName=NAME, tags=TAGS)
    query = root("logs").start_query(
        logGroupName=NAME, startTime=0, endTime=4_000_000_000, queryString="fields @message"
    )["queryId"]
    root("events").create_event_bus(Name=NAME, Tags=TAG_LIST)
    rule = root("events").put_rule(Name=NAME, EventBusName=NAME, EventPattern='{"source":["a"]}', Tags=TAG_LIST)[
        "RuleArn"
    ]
    group = root("scheduler").create_schedule_group(Name=NAME, Tags=TAG_LIST)["ScheduleGroupArn"]
    root("cloudwatch").put_metric_alarm(
        AlarmName=NAME,
        Namespace="n",
        MetricName="m",
        Statistic="Sum",
        Period=60,
        EvaluationPeriods=1,
        Threshold=1,
        ComparisonOperator="GreaterThanThreshold",
        Tags=TAG_LIST,
    )
    repository = root("ecr").create_repository(repositoryName=NAME, tags=TAG_LIST)["repository"]["repositoryArn"]
    pool = root("cognito-idp").create_user_pool(PoolName=NAME, UserPoolTags=TAGS)["UserPool"]
    root("xray").create_group(GroupName=NAME, FilterExpression="fault", Tags=TAG_LIST)
    root("firehose").create_delivery_stream(
        DeliveryStreamName=NAME,
        Tags=TAG_LIST,
        ExtendedS3DestinationConfiguration={"RoleARN": role, "BucketARN": "arn:aws:s3:::b"},
    )
    pipe = root("pipes").create_pipe(
        Name=NAME, RoleArn=role, Source=arn("sqs", NAME), Target=function, DesiredState="STOPPED", Tags=TAGS
    )["Arn"]
    states, tags = root("stepfunctions"), [{"key": "team", "value": "a"}]
    definition = json.dumps({"StartAt": "A", "States": {"A": {"Type": "Succeed"}}})
    machine = states.create_state_machine(name=NAME, roleArn=role, definition=definition, tags=tags)["stateMachineArn"]
    execution = states.start_execution(stateMachineArn=machine)["executionArn"]
    activity = states.create_activity(name=NAME, tags=tags)["activityArn"]
    template = json.dumps({"Resources": {"Q": {"Type": "AWS::SQS::Queue"}}})
    root("cloudformation").create_stack(StackName=NAME, TemplateBody=template, Tags=TAG_LIST)
    until(
        lambda: root("cloudformation").describe_stacks(StackName=NAME)["Stacks"][0]["StackStatus"] == "CREATE_COMPLETE",
        "the stack",
    )
    security_group = root("ec2").create_security_group(
        GroupName=NAME, Description=NAME, TagSpecifications=[{"ResourceType": "security-group", "Tags": TAG_LIST}]
    )["GroupId"]
    rest = root("apigateway").create_rest_api(name=NAME, tags=TAGS)["id"]
    http = root("apigatewayv2").create_api(Name=NAME, ProtocolType="HTTP", Tags=TAGS)["ApiId"]
    api = f"arn:aws:apigateway:{cluster.info['region']}::"
    until(lambda: root("hearth").get_invocation(RequestId=request)["Invocation"], "the record", every=0.2)
    return {
        **storage_members(root),
        "apigateway": {"restApiId": rest, "resourceArn": f"{api}/restapis/{rest}"},
        "apigatewayv2": {"ApiId": http, "ResourceArn": f"{api}/apis/{http}"},
        "cloudformation": {"StackName": NAME},
        # A caller's own reads are in its events too, so the sweep looks up a change.
        "cloudtrail": {"LookupAttributes": [{"AttributeKey": "EventName", "AttributeValue": "CreateQueue"}]},
        "cloudwatch": {"AlarmName": NAME, "AlarmNames": [NAME], "ResourceARN": arn("cloudwatch", f"alarm:{NAME}")},
        "cognito-idp": {"UserPoolId": pool["Id"], "ResourceArn": pool["Arn"]},
        "ec2": {"GroupId": security_group, "Resources": [security_group]},
        "ecr": {"repositoryName": NAME, "repositoryNames": [NAME], "resourceArn": repository},
        "events": {
            "EventBusName": NAME,
            "Name": NAME,
            "Rule": NAME,
            "ResourceARN": rule,
            "Entries": [{"EventBusName": NAME}],
        },
        "firehose": {"DeliveryStreamName": NAME},
        "hearth": {"FunctionName": NAME, "FunctionNames": [NAME], "RequestId": request},
        "iam": {
            "RoleName": NAME,
            "UserName": NAME,
            "PolicyArn": managed,
            "PolicySourceArn": role,
            "OpenIDConnectProviderArn": provider,
        },
        "kms": {
            "KeyId": key,
            "TargetKeyId": key,
            "DestinationKeyId": key,
            "CiphertextBlob": blob,
            "GrantId": grant,
            "AliasName": f"alias/{NAME}",
        },
        "lambda": {"FunctionName": NAME, "Resource": function, "ResourceArn": function},
        "logs": {"logGroupName": NAME, "resourceArn": arn("logs", f"log-group:{NAME}"), "queryId": query},
        ("logs", "PutLogGroupDeletionProtection"): {"logGroupIdentifier": NAME},
        "pipes": {"Name": NAME, "resourceArn": pipe},
        "scheduler": {"Name": NAME, "GroupName": NAME, "ResourceArn": group},
        "secretsmanager": {"SecretId": NAME, "Name": NAME},
        "sns": {"TopicArn": topic, "ResourceArn": topic, "Name": NAME},
        "sqs": {"QueueUrl": queue, "QueueName": NAME, "SourceArn": arn("sqs", NAME)},
        "ssm": {"Name": NAME, "Names": [NAME], "ResourceId": NAME},
        "stepfunctions": {
            "stateMachineArn": machine,
            "stateMachineAliasArn": f"{machine}:live",
            "stateMachineVersionArn": f"{machine}:1",
            "routingConfiguration": [{"stateMachineVersionArn": f"{machine}:1", "weight": 100}],
            "resourceArn": machine,
            "executionArn": execution,
        },
        **{("stepfunctions", f"{verb}Activity"): {"activityArn": activity} for verb in ("Describe", "Delete")},
        "sts": {"RoleArn": role},
    }


def storage_members(root):
    root("s3").create_bucket(Bucket=NAME)
    root("s3").put_bucket_tagging(Bucket=NAME, Tagging={"TagSet": TAG_LIST})
    table = create_table(root("dynamodb"), NAME, Tags=TAG_LIST, stream="KEYS_ONLY")["TableDescription"]
    changes = {"StreamArn": table["LatestStreamArn"]}
    changes["ShardId"] = root("dynamodbstreams").describe_stream(**changes)["StreamDescription"]["Shards"][0]["ShardId"]
    root("kinesis").create_stream(StreamName=NAME, ShardCount=1, Tags=TAGS)
    stream = root("kinesis").describe_stream(StreamName=NAME)["StreamDescription"]
    consumer = root("kinesis").register_stream_consumer(StreamARN=stream["StreamARN"], ConsumerName=NAME)["Consumer"][
        "ConsumerARN"
    ]
    shard = {"StreamName": NAME, "ShardId": stream["Shards"][0]["ShardId"]}
    item, statement = {"TableName": NAME, "Key": {"id": {"S": "a"}}}, {"Statement": f"SELECT * FROM {NAME}"}

    def iterator(service, place):
        return root(service).get_shard_iterator(**place, ShardIteratorType="LATEST")["ShardIterator"]

    return {
        "s3": {"Bucket": NAME, "CopySource": f"{NAME}/source", "Delete": {"Objects": [{"Key": "k"}]}},
        "dynamodb": {
            "TableName": NAME,
            "ResourceArn": table["TableArn"],
            "TableArn": table["TableArn"],
            "BackupArn": table["TableArn"] + "/backup/1",
            "ExportArn": table["TableArn"] + "/export/1",
            "ImportArn": table["TableArn"] + "/import/1",
            "SourceTableName": NAME,
            **statement,
            "Statements": [statement],
            "TransactStatements": [statement],
        },
        ("dynamodb", "Query"): {"KeyConditionExpression": "id = :a", "ExpressionAttributeValues": {":a": {"S": "a"}}},
        ("dynamodb", "BatchGetItem"): {"RequestItems": {NAME: {"Keys": [item["Key"]]}}},
        ("dynamodb", "BatchWriteItem"): {"RequestItems": {NAME: [{"DeleteRequest": {"Key": item["Key"]}}]}},
        ("dynamodb", "TransactGetItems"): {"TransactItems": [{"Get": item}]},
        ("dynamodb", "TransactWriteItems"): {"TransactItems": [{"Delete": item}]},
        "dynamodbstreams": {"TableName": NAME, **changes, "ShardIterator": iterator("dynamodbstreams", changes)},
        "kinesis": {
            "StreamName": NAME,
            "StreamARN": stream["StreamARN"],
            "ResourceARN": stream["StreamARN"],
            "ConsumerARN": consumer,
            "ShardIterator": iterator("kinesis", shard),
            "ChannelARN": stream["StreamARN"].replace("stream/", "channel/"),
            "QueueARN": stream["StreamARN"].replace("stream/", "queue/"),
        },
    }


def example(shape):
    """Returns a small value of a shape."""
    if shape.type_name == "structure":
        return {name: example(shape.members[name]) for name in shape.required_members}
    if shape.type_name == "list":
        return [example(shape.member)]
    if shape.type_name == "string":
        return shape.enum[0] if shape.enum else "x" * max(shape.metadata.get("min", 0), 3)
    return {"map": {}, "blob": b"x", "boolean": False, "timestamp": 0}.get(
        shape.type_name, shape.metadata.get("min", 1)
    )
