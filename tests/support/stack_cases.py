"""The cases of `test_stack_updates.py`: for each resource type its smallest properties, values for the others, and the
calls that read it."""

import contextlib
import dataclasses
import json

import botocore.exceptions

ACCOUNT = "000000000000"
PROFILE = f"arn:aws:signer:us-east-1:{ACCOUNT}:/signing-profiles/p/abcdefghij"


@dataclasses.dataclass
class Case:
    """`values` has one or two values for each property. `read(api, id, support)` returns what the service reports."""

    kind: str
    base: dict
    read: callable
    values: dict
    # The resources that each resource under test needs for itself, by logical id.
    support: dict = dataclasses.field(default_factory=dict)
    # Other base properties while one property is tested.
    needs: dict = dataclasses.field(default_factory=dict)
    # Properties with which an update fails after it has changed the others. The default is an invalid tag, and {} is
    # none.
    poison: dict = None
    # The properties that are not exercised: {reason: names}.
    skipped: dict = dataclasses.field(default_factory=dict)
    # The functions that store data in a resource, and that return whether it is still there.
    data: tuple = None


def ref(name):
    return {"Ref": name}


def att(name, attribute="Arn"):
    return {"Fn::GetAtt": [name, attribute]}


def unique(suffix):
    """A name that only one resource under test has. The test replaces `@`."""
    return {"Fn::Sub": "${AWS::StackName}-@-" + suffix}


def shared(name):
    """An output of `SHARED`."""
    return {"Fn::ImportValue": name}


def resource(kind, **properties):
    return {"Type": f"AWS::{kind}", "Properties": properties}


def optional(call, **members):
    """The response of a call, or None if there is no such setting."""
    try:
        return call(**members)
    except botocore.exceptions.ClientError as error:
        if any(part in error.response["Error"]["Code"] for part in ("NotFound", "NoSuch")):
            return None
        raise


def allow(action, **more):
    return {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": action, "Resource": "*", **more}]}


def trust(*services):
    principal = {"Service": [f"{service}.amazonaws.com" for service in services]}
    return {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": principal}],
    }


def function(code="1", **more):
    properties = {
        "Runtime": "python3.11",
        "Handler": "index.handler",
        "Role": shared("Role1"),
        "Code": {"ZipFile": f"handler = {code}"},
    }
    return resource("Lambda::Function", **{**properties, **more})


def both(name):
    return shared(f"{name}1"), shared(f"{name}2")


def each(name, build):
    return tuple(build(value) for value in both(name))


# EventBridge uses the keys of buses and archives as itself.
KEY_POLICY = {
    "Version": "2012-10-17",
    "Statement": [
        {"Effect": "Allow", "Principal": principal, "Action": "kms:*", "Resource": "*"}
        for principal in ({"AWS": f"arn:aws:iam::{ACCOUNT}:root"}, {"Service": "events.amazonaws.com"})
    ],
}


def shared_template():
    """Two of each resource that the cases refer to and do not change."""
    services = ("lambda", "events", "apigateway", "scheduler", "pipes", "logs", "firehose", "sns", "states")
    role = resource(
        "IAM::Role",
        AssumeRolePolicyDocument=trust(*services),
        Policies=[{"PolicyName": "all", "PolicyDocument": allow("*")}],
    )
    resources, outputs = {}, {}
    for n in "12":
        for name, declared, value in [
            ("Role", role, att),
            ("Queue", resource("SQS::Queue"), att),
            ("Topic", resource("SNS::Topic"), ref),
            ("Key", resource("KMS::Key", KeyPolicy=KEY_POLICY), att),
            ("Bucket", resource("S3::Bucket"), ref),
            ("Logs", resource("Logs::LogGroup"), att),
            ("Policy", resource("IAM::ManagedPolicy", PolicyDocument=allow("sqs:*")), ref),
            ("Group", resource("IAM::Group"), ref),
            ("Function", function(Role=att("Role1")), att),
            ("Bus", resource("Events::EventBus", Name=f"shared{n}"), ref),
            (
                "Signing",
                resource("Lambda::CodeSigningConfig", AllowedPublishers={"SigningProfileVersionArns": [PROFILE]}),
                ref,
            ),
            ("Pool", resource("Cognito::UserPool"), att),
        ]:
            resources[name + n] = declared
            outputs[name + n] = {"Value": value(name + n), "Export": {"Name": name + n}}
        resources[f"Invoke{n}"] = resource(
            "Lambda::Permission", FunctionName=ref(f"Function{n}"), Action="lambda:InvokeFunction", Principal="*"
        )
    return {"Resources": resources, "Outputs": outputs}


TAG_MAPS = ({"a": "1", "b": "1"}, {"b": "2", "c": "2"})
TAGS = tuple([{"Key": key, "Value": value} for key, value in tags.items()] for tags in TAG_MAPS)
TEXTS, NAMES, ON = ("one", "two"), (unique("one"), unique("two")), (True, False)
PARENT = "names the parent, and a change replaces the resource as a new logical id does"
INPUT = "directs a call, and is no state that the service reports"
MISSING = "the service does not have the feature"


def workflow(result):
    return json.dumps({"StartAt": "A", "States": {"A": {"Type": "Pass", "Result": result, "End": True}}})


def uri(arn):
    return {"Fn::Sub": ["arn:aws:apigateway:us-east-1:lambda:path/2015-03-31/functions/${F}/invocations", {"F": arn}]}


def read_function(api, id, _):
    calls = api("lambda")
    found = calls.get_function(FunctionName=id)
    others = (
        calls.get_function_recursion_config,
        calls.get_runtime_management_config,
        calls.get_function_code_signing_config,
    )
    return [{**found, "Code": None}, *(optional(call, FunctionName=id) for call in others)]


def read_mapping(api, id, _):
    found = api("lambda").get_event_source_mapping(UUID=id)
    return found, api("lambda").list_tags(Resource=found["EventSourceMappingArn"])


def read_alias(api, id, support):
    name = id.rsplit(":", 1)[1]
    provisioned = optional(api("lambda").get_provisioned_concurrency_config, FunctionName=support["F"], Qualifier=name)
    return api("lambda").get_alias(FunctionName=support["F"], Name=name), provisioned and provisioned[
        "RequestedProvisionedConcurrentExecutions"
    ]


def filters(value):
    return {"Filters": [{"Pattern": json.dumps({"body": [value]})}]}


STREAM = {"EventSourceArn": att("S"), "StartingPosition": "LATEST"}
OF_STREAMS = {
    "BisectBatchOnFunctionError": ON,
    "DestinationConfig": each("Queue", lambda arn: {"OnFailure": {"Destination": arn}}),
    "MaximumRecordAgeInSeconds": (60, 120),
    "MaximumRetryAttempts": (1, 2),
    "ParallelizationFactor": (2, 3),
    "TumblingWindowInSeconds": (10, 20),
    "StartingPosition": ("TRIM_HORIZON",),
}
LAMBDA = [
    Case(
        "Lambda::Function",
        function()["Properties"],
        read_function,
        {
            "Architectures": (["arm64"],),
            "Code": ({"ZipFile": "handler = 2"},),
            "CodeSigningConfigArn": both("Signing"),
            "DeadLetterConfig": each("Queue", lambda arn: {"TargetArn": arn}),
            "Description": TEXTS,
            "DurableConfig": ({"ExecutionTimeout": 60}, {"ExecutionTimeout": 90}),
            "Environment": tuple({"Variables": {key * 2: value for key, value in tags.items()}} for tags in TAG_MAPS),
            "EphemeralStorage": ({"Size": 600}, {"Size": 700}),
            "FunctionName": NAMES,
            "Handler": ("index.other",),
            "KmsKeyArn": both("Key"),
            "LoggingConfig": ({"LogFormat": "JSON", "ApplicationLogLevel": "WARN"}, {"LogGroup": "/other"}),
            "MemorySize": (256, "512"),
            "RecursiveLoop": ("Allow",),
            "ReservedConcurrentExecutions": (1, 0),
            "Role": (shared("Role2"),),
            "RuntimeManagementConfig": ({"UpdateRuntimeOn": "FunctionUpdate"},),
            "Tags": TAGS,
            "TenancyConfig": ({"TenantIsolationMode": "PER_TENANT"},),
            "Timeout": (5, 6),
            "TracingConfig": ({"Mode": "Active"},),
        },
        skipped={
            "needs another runtime, an image or a registry": "ImageConfig PackageType Runtime SnapStart",
            "needs a network or a file system": "FileSystemConfigs VpcConfig",
            "has a test of its own in test_sharing.py": "CapacityProviderConfig FunctionScalingConfig PublishToLatestPublished",
            "has a test of its own in test_stack_safety.py": "Layers",
        },
    ),
    Case(
        "Lambda::EventSourceMapping",
        {"FunctionName": shared("Function1"), "EventSourceArn": att("Q")},
        read_mapping,
        {
            "BatchSize": (5, 6),
            "Enabled": (False, True),
            "FilterCriteria": (filters("a"), filters("b")),
            "FunctionName": (shared("Function2"),),
            "FunctionResponseTypes": (["ReportBatchItemFailures"],),
            "KmsKeyArn": both("Key"),
            "MaximumBatchingWindowInSeconds": (1, 2),
            "MetricsConfig": ({"Metrics": ["EventCount"]},),
            "ScalingConfig": ({"MaximumConcurrency": 2}, {"MaximumConcurrency": 3}),
            "Tags": TAGS,
            **{name: values for name, values in OF_STREAMS.items() if name != "StartingPosition"},
        },
        support={"Q": resource("SQS::Queue"), "S": resource("Kinesis::Stream", ShardCount=1)},
        needs=dict.fromkeys(OF_STREAMS, STREAM),
        skipped={
            "needs a broker": "AmazonManagedKafkaEventSourceConfig LoggingConfig ProvisionedPollerConfig "
            "SelfManagedEventSource SelfManagedKafkaEventSourceConfig SourceAccessConfigurations",
            "the replacement conflicts with the old mapping, as on AWS": "StartingPosition StartingPositionTimestamp",
            PARENT: "EventSourceArn",
        },
    ),
    Case(
        "Lambda::Alias",
        {"FunctionName": ref("F"), "Name": "live", "FunctionVersion": att("V", "Version")},
        read_alias,
        {
            "Description": TEXTS,
            "FunctionVersion": ("$LATEST",),
            "Name": TEXTS,
        },
        support={"F": function(), "V": resource("Lambda::Version", FunctionName=ref("F"))},
        poison={"ProvisionedConcurrencyConfig": {"ProvisionedConcurrentExecutions": 0}},
        skipped={
            PARENT: "FunctionName",
            "has a test of its own in test_stack_safety.py": "ProvisionedConcurrencyConfig RoutingConfig",
        },
    ),
    Case(
        "Lambda::Permission",
        {"FunctionName": ref("F"), "Action": "lambda:InvokeFunction", "Principal": "sns.amazonaws.com"},
        lambda api, _, support: api("lambda").get_policy(FunctionName=support["F"]),
        {
            "Action": ("lambda:GetFunction",),
            "EventSourceToken": TEXTS,
            "FunctionUrlAuthType": ("NONE", "AWS_IAM"),
            "InvokedViaFunctionUrl": (True,),
            "Principal": ("s3.amazonaws.com",),
            "PrincipalOrgID": ("o-1234567890",),
            "SourceAccount": (ACCOUNT,),
            "SourceArn": both("Topic"),
        },
        support={"F": function()},
        needs={"FunctionUrlAuthType": {"Action": "lambda:InvokeFunctionUrl", "Principal": ACCOUNT}},
        skipped={PARENT: "FunctionName"},
    ),
    Case(
        "Lambda::Url",
        {"TargetFunctionArn": att("F"), "AuthType": "AWS_IAM"},
        lambda api, id, _: {**api("lambda").get_function_url_config(FunctionName=id), "FunctionUrl": None},
        {
            "AuthType": ("NONE",),
            "Cors": ({"AllowOrigins": ["*"], "MaxAge": 5}, {"AllowMethods": ["GET"]}),
            "InvokeMode": ("RESPONSE_STREAM",),
        },
        support={"F": function()},
        skipped={PARENT: "Qualifier TargetFunctionArn"},
    ),
    Case(
        "Lambda::EventInvokeConfig",
        {"FunctionName": ref("F"), "Qualifier": "$LATEST", "MaximumRetryAttempts": 2},
        lambda api, _, support: api("lambda").get_function_event_invoke_config(FunctionName=support["F"]),
        {
            "DestinationConfig": (
                {"OnFailure": {"Destination": shared("Queue1")}},
                {"OnSuccess": {"Destination": shared("Queue2")}},
            ),
            "MaximumEventAgeInSeconds": (60, 70),
            "MaximumRetryAttempts": (0, 1),
        },
        support={"F": function()},
        skipped={PARENT: "FunctionName Qualifier"},
    ),
]


RECOVERY = tuple({"PointInTimeRecoveryEnabled": True, "RecoveryPeriodInDays": days} for days in (35, 7))


def read_table(api, id, _):
    calls = api("dynamodb")
    table = calls.describe_table(TableName=id)["Table"]
    mode = table.pop("BillingModeSummary", {}).get("BillingMode", "PROVISIONED")
    kind = table.pop("TableClassSummary", {}).get("TableClass", "STANDARD")
    expiry = calls.describe_time_to_live(TableName=id)["TimeToLiveDescription"]
    limits = {name: limit for name, limit in table.pop("OnDemandThroughput", {}).items() if limit != -1}
    has_stream = table.get("StreamSpecification", {}).get("StreamEnabled")
    for name in ["TableArn", "LatestStreamArn"] if has_stream else ["TableArn"]:
        with contextlib.suppress(calls.exceptions.PolicyNotFoundException):
            table[f"policy of {name}"] = calls.get_resource_policy(ResourceArn=table[name])["Policy"]
    # DynamoDB reports the last stream and the old definitions of attributes after they are out of use.
    for name in ("AttributeDefinitions", "LatestStreamArn", "LatestStreamLabel", "TableId", "WarmThroughput"):
        table.pop(name, None)
    is_encrypted = table.pop("SSEDescription", {}).get("Status") == "ENABLED"
    tags = calls.list_tags_of_resource(ResourceArn=table["TableArn"])
    backups = calls.describe_continuous_backups(TableName=id)["ContinuousBackupsDescription"]
    table["recovery days"] = backups["PointInTimeRecoveryDescription"].get("RecoveryPeriodInDays")
    return table, mode, kind, limits, is_encrypted, expiry["TimeToLiveStatus"] == "ENABLED" and expiry, tags


def read_bucket(api, id, _):
    calls = api("s3")
    settings = "cors encryption lifecycle_configuration logging notification_configuration ownership_controls tagging website".split()
    found = [optional(getattr(calls, f"get_bucket_{name}"), Bucket=id) for name in settings]
    # Neither setting can be unset once it was enabled.
    states = [
        call(Bucket=id).get("Status") == "Enabled"
        for call in (calls.get_bucket_versioning, calls.get_bucket_accelerate_configuration)
    ]
    lock = optional(calls.get_object_lock_configuration, Bucket=id)
    return id, found, states, lock, optional(calls.get_public_access_block, Bucket=id)


def read_queue(api, id, _):
    attributes = api("sqs").get_queue_attributes(QueueUrl=id, AttributeNames=["All"])["Attributes"]
    return {name: value for name, value in attributes.items() if not name.startswith("Approximate")}, api(
        "sqs"
    ).list_queue_tags(QueueUrl=id)


def read_topic(api, id, _):
    calls = api("sns")
    subscriptions = [
        (one["Protocol"], one["Endpoint"]) for one in calls.list_subscriptions_by_topic(TopicArn=id)["Subscriptions"]
    ]
    # A topic reports these defaults only after they were set.
    defaults = {"FifoThroughputScope": "Topic", "SignatureVersion": "1", "TracingConfig": "PassThrough"}
    attributes = {**defaults, **calls.get_topic_attributes(TopicArn=id)["Attributes"], "SubscriptionsDeleted": None}
    return attributes, sorted(subscriptions), calls.list_tags_for_resource(ResourceArn=id)


def key(name):
    return [{"AttributeName": name, "KeyType": "HASH"}]


def index(name):
    return [{"IndexName": name, "KeySchema": key("id"), "Projection": {"ProjectionType": "KEYS_ONLY"}}]


def capacity(units):
    return {"ReadCapacityUnits": units, "WriteCapacityUnits": units}


def lock(days):
    return {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": days}}}


def for_account(action, arn):
    return {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Principal": {"AWS": ACCOUNT}, "Action": action, "Resource": arn}],
    }


TABLE = {
    "KeySchema": key("id"),
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    "BillingMode": "PAY_PER_REQUEST",
}
ITEM, FIFO = {"id": {"S": "kept"}}, {"FifoQueue": True}
DATA = [
    Case(
        "DynamoDB::Table",
        TABLE,
        read_table,
        {
            "GlobalSecondaryIndexes": (index("one"), index("two")),
            "OnDemandThroughput": ({"MaxReadRequestUnits": 5}, {"MaxWriteRequestUnits": 6}),
            "PointInTimeRecoverySpecification": RECOVERY,
            "ProvisionedThroughput": (capacity(2), capacity("3")),
            "ResourcePolicy": tuple(
                {"PolicyDocument": for_account(f"dynamodb:{one}", "*")} for one in ("Scan", "Query")
            ),
            "StreamSpecification": (
                {"StreamViewType": "KEYS_ONLY", "ResourcePolicy": {"PolicyDocument": for_account("dynamodb:*", "*")}},
                {"StreamViewType": "NEW_IMAGE"},
            ),
            "TableClass": ("STANDARD_INFREQUENT_ACCESS",),
            "TableName": NAMES,
            "Tags": TAGS,
            "TimeToLiveSpecification": tuple({"Enabled": True, "AttributeName": name} for name in TEXTS),
        },
        needs={"ProvisionedThroughput": {"BillingMode": "PROVISIONED", "ProvisionedThroughput": capacity(1)}},
        skipped={
            "changes only with another property, in test_stack_safety.py": "AttributeDefinitions BillingMode DeletionProtectionEnabled KeySchema",
            MISSING: "SSESpecification",
            "needs objects, in test_table_recovery.py": "ImportSourceSpecification",
        },
        data=(
            lambda api, id: api("dynamodb").put_item(TableName=id, Item=ITEM),
            lambda api, id: "Item" in api("dynamodb").get_item(TableName=id, Key=ITEM),
        ),
    ),
    Case(
        "Kinesis::Stream",
        {"ShardCount": 1},
        lambda api, id, _: (
            api("kinesis").describe_stream_summary(StreamName=id),
            api("kinesis").list_tags_for_stream(StreamName=id),
        ),
        {
            "DesiredShardLevelMetrics": (["IncomingBytes"], ["OutgoingBytes"]),
            "Name": NAMES,
            "RetentionPeriodHours": (48, 36),
            "ShardCount": (2,),
            "StreamEncryption": each("Key", lambda arn: {"EncryptionType": "KMS", "KeyId": arn}),
            "Tags": TAGS,
        },
        poison={"RetentionPeriodHours": 9000},
        skipped={"the number of shards depends on the stream's history": "StreamModeDetails"},
    ),
    Case(
        "S3::Bucket",
        {},
        read_bucket,
        {
            "AccelerateConfiguration": ({"AccelerationStatus": "Enabled"},),
            "BucketName": NAMES,
            "BucketEncryption": tuple(
                {"ServerSideEncryptionConfiguration": [rule]}
                for rule in ({"BucketKeyEnabled": True}, {"ServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}})
            ),
            "CorsConfiguration": tuple(
                {"CorsRules": [{"AllowedMethods": [method], "AllowedOrigins": ["*"]}]} for method in ("GET", "PUT")
            ),
            "LifecycleConfiguration": tuple(
                {"Rules": [{"Id": "r", "Status": "Enabled", **rule}]}
                for rule in (
                    {"ExpirationInDays": 3, "Prefix": "p", "ObjectSizeGreaterThan": 5},
                    {"ExpiredObjectDeleteMarker": True},
                )
            ),
            "LoggingConfiguration": each("Bucket", lambda name: {"DestinationBucketName": name}),
            "NotificationConfiguration": ({"EventBridgeConfiguration": {"EventBridgeEnabled": True}},),
            "ObjectLockConfiguration": (lock(1), lock(2)),
            "OwnershipControls": ({"Rules": [{"ObjectOwnership": "ObjectWriter"}]},),
            "PublicAccessBlockConfiguration": ({"BlockPublicAcls": True}, {"BlockPublicPolicy": True}),
            "Tags": TAGS,
            "VersioningConfiguration": ({"Status": "Enabled"}, {"Status": "Suspended"}),
            "WebsiteConfiguration": (
                {"IndexDocument": "a.html", "ErrorDocument": "e.html"},
                {"IndexDocument": "b.html"},
            ),
        },
        needs={"ObjectLockConfiguration": {"ObjectLockEnabled": True}},
        skipped={"cannot be disabled again": "ObjectLockEnabled", "is write-only": "AccessControl"},
    ),
    Case(
        "S3::BucketPolicy",
        {"Bucket": ref("B"), "PolicyDocument": for_account("s3:ListBucket", att("B"))},
        lambda api, _, support: api("s3").get_bucket_policy(Bucket=support["B"]),
        {"PolicyDocument": (for_account("s3:GetBucketTagging", att("B")),)},
        support={"B": resource("S3::Bucket")},
        skipped={PARENT: "Bucket"},
    ),
    Case(
        "SQS::Queue",
        {},
        read_queue,
        {
            "ContentBasedDeduplication": ON,
            "DeduplicationScope": ("messageGroup",),
            "DelaySeconds": (1, "2"),
            "FifoQueue": (True,),
            "FifoThroughputLimit": ("perMessageGroupId",),
            "KmsDataKeyReusePeriodSeconds": (60, 70),
            "KmsMasterKeyId": both("Key"),
            "MaximumMessageSize": (2048, 4096),
            "MessageRetentionPeriod": (600, 700),
            "QueueName": NAMES,
            "ReceiveMessageWaitTimeSeconds": (1, 2),
            "RedriveAllowPolicy": ({"redrivePermission": "denyAll"},),
            "SqsManagedSseEnabled": (False,),
            "Tags": TAGS,
            "VisibilityTimeout": (5, 6),
            "RedrivePolicy": each("Queue", lambda arn: {"deadLetterTargetArn": arn, "maxReceiveCount": 3}),
        },
        needs={
            "ContentBasedDeduplication": FIFO,
            "DeduplicationScope": FIFO,
            "FifoThroughputLimit": {**FIFO, "DeduplicationScope": "messageGroup"},
            "KmsDataKeyReusePeriodSeconds": {"KmsMasterKeyId": shared("Key1")},
            # On AWS too, a queue that loses the property gets this size, although a new one has 1 MiB.
            "MaximumMessageSize": {"MaximumMessageSize": 262144},
        },
    ),
    Case(
        "SQS::QueuePolicy",
        {"Queues": [ref("Q")], "PolicyDocument": for_account("sqs:SendMessage", "*")},
        lambda api, _, support: [read_queue(api, support[name], None)[0].get("Policy") for name in "QP"],
        {"PolicyDocument": (for_account("sqs:ReceiveMessage", "*"),), "Queues": ([ref("Q"), ref("P")], [ref("P")])},
        support={"Q": resource("SQS::Queue"), "P": resource("SQS::Queue")},
        poison={"Queues": [ref("P"), ref("Q"), f"http://localhost/{ACCOUNT}/missing"]},
    ),
    Case(
        "SNS::Topic",
        {},
        read_topic,
        {
            "ContentBasedDeduplication": ON,
            "DisplayName": TEXTS,
            "FifoThroughputScope": ("MessageGroup",),
            "FifoTopic": (True,),
            "KmsMasterKeyId": both("Key"),
            "SignatureVersion": ("2",),
            "Tags": TAGS,
            "TopicName": NAMES,
            "TracingConfig": ("Active",),
            "Subscription": each("Queue", lambda arn: [{"Protocol": "sqs", "Endpoint": arn}]),
        },
        needs=dict.fromkeys(["ContentBasedDeduplication", "FifoThroughputScope"], {"FifoTopic": True}),
    ),
    Case(
        "SNS::Subscription",
        {"TopicArn": ref("T"), "Protocol": "sqs", "Endpoint": shared("Queue1")},
        lambda api, id, _: api("sns").get_subscription_attributes(SubscriptionArn=id),
        {
            "Endpoint": (shared("Queue2"),),
            "FilterPolicy": ({"a": ["1"]}, {"b": ["2"]}),
            "FilterPolicyScope": ("MessageBody",),
            "RawMessageDelivery": ON,
            "RedrivePolicy": each("Queue", lambda arn: {"deadLetterTargetArn": arn}),
            "DeliveryPolicy": ({"healthyRetryPolicy": {"numRetries": 5, "minDelayTarget": 1, "maxDelayTarget": 2}},),
        },
        support={"T": resource("SNS::Topic")},
        needs={"FilterPolicyScope": {"FilterPolicy": {"a": ["1"]}}},
        skipped={PARENT: "Protocol TopicArn", INPUT: "Region", "needs a delivery stream": "SubscriptionRoleArn"},
    ),
    Case(
        "SNS::TopicPolicy",
        {"Topics": [ref("T")], "PolicyDocument": for_account("sns:Publish", "*")},
        lambda api, _, support: [read_topic(api, support[name], None)[0]["Policy"] for name in "TU"],
        {"PolicyDocument": (for_account("sns:Subscribe", "*"),), "Topics": ([ref("T"), ref("U")], [ref("U")])},
        support={"T": resource("SNS::Topic"), "U": resource("SNS::Topic")},
    ),
    Case(
        "SSM::Parameter",
        {"Type": "String", "Value": "v"},
        lambda api, id, _: (
            {
                **api("ssm").describe_parameters(ParameterFilters=[{"Key": "Name", "Values": [id]}])["Parameters"][0],
                "Version": None,
            },
            api("ssm").get_parameter(Name=id)["Parameter"]["Value"],
            api("ssm").list_tags_for_resource(ResourceType="Parameter", ResourceId=id),
        ),
        {
            "AllowedPattern": ("v+", "v*"),
            "Description": TEXTS,
            "Name": NAMES,
            "Tags": TAG_MAPS,
            "Type": ("StringList",),
            "Value": TEXTS,
        },
        skipped={
            "an advanced parameter cannot become a standard one again": "Tier",
            "needs an image of EC2": "DataType",
        },
    ),
    Case(
        "SecretsManager::Secret",
        {"SecretString": "s"},
        lambda api, id, _: (
            {**api("secretsmanager").describe_secret(SecretId=id), "VersionIdsToStages": None, "ARN": None},
            api("secretsmanager").get_secret_value(SecretId=id)["SecretString"],
        ),
        {
            "Description": TEXTS,
            "KmsKeyId": both("Key"),
            "Name": NAMES,
            "SecretString": TEXTS,
            "Tags": TAGS,
        },
        skipped={"the value is random": "GenerateSecretString"},
    ),
    Case(
        "Logs::LogGroup",
        {},
        lambda api, id, _: (
            api("logs").describe_log_groups(logGroupNamePrefix=id)["logGroups"][0],
            api("logs").list_tags_log_group(logGroupName=id),
        ),
        {
            "LogGroupName": NAMES,
            "RetentionInDays": (1, 3),
            "Tags": TAGS,
        },
        skipped={"would keep the test from deleting the group": "DeletionProtectionEnabled"},
    ),
    Case(
        "ECR::Repository",
        {},
        lambda api, id, _: (
            found := api("ecr").describe_repositories(repositoryNames=[id])["repositories"][0],
            api("ecr").list_tags_for_resource(resourceArn=found["repositoryArn"]),
            optional(api("ecr").get_repository_policy, repositoryName=id),
        ),
        {
            "ImageScanningConfiguration": ({"ScanOnPush": True},),
            "ImageTagMutability": ("IMMUTABLE",),
            "RepositoryName": NAMES,
            "Tags": TAGS,
        },
        poison={},
        skipped={INPUT: "EmptyOnDelete", "no case yet": "EncryptionConfiguration LifecyclePolicy RepositoryPolicyText"},
    ),
    Case(
        "KMS::Key",
        {},
        lambda api, id, _: (
            api("kms").describe_key(KeyId=id),
            api("kms").get_key_rotation_status(KeyId=id),
            api("kms").list_resource_tags(KeyId=id),
        ),
        {
            "Description": TEXTS,
            "EnableKeyRotation": ON,
            "Enabled": (False, True),
            "RotationPeriodInDays": (100, 200),
            "Tags": TAGS,
        },
        needs={"RotationPeriodInDays": {"EnableKeyRotation": True}},
        skipped={
            INPUT: "BypassPolicyLockoutSafetyCheck PendingWindowInDays",
            "the default policies differ in their ids": "KeyPolicy",
        },
    ),
]


def read_rule(api, id, _):
    bus, _, name = id.rpartition("|")
    rule = api("events").describe_rule(Name=name, EventBusName=bus or "default")
    targets = api("events").list_targets_by_rule(Rule=name, EventBusName=bus or "default")
    return rule, targets, api("events").list_tags_for_resource(ResourceARN=rule["Arn"])


def read_identity(noun):
    def read(api, id, _):
        call = lambda operation, **more: getattr(api("iam"), operation.format(noun.lower()))(
            **{f"{noun}Name": id}, **more
        )
        inline = [call("get_{}_policy", PolicyName=name) for name in call("list_{}_policies")["PolicyNames"]]
        groups = noun == "User" and [group["GroupName"] for group in call("list_groups_for_{}")["Groups"]]
        return {**call("get_{}")[noun], f"{noun}Id": None}, inline, call("list_attached_{}_policies"), groups

    return read


def read_holders(api, _, support):
    return [read_identity(noun)(api, support[noun[0]], None)[1:3] for noun in ("Role", "User", "Group")]


def read_managed_policy(api, id, support):
    policy = api("iam").get_policy(PolicyArn=id)["Policy"]
    version = api("iam").get_policy_version(PolicyArn=id, VersionId=policy["DefaultVersionId"])["PolicyVersion"]
    return id.split("/")[1:], policy.get("Description"), version["Document"], read_holders(api, id, support)


def statement(action):
    return {"Effect": "Allow", "Principal": {"AWS": ACCOUNT}, "Action": action, "Resource": att("B")}


INLINE = tuple([{"PolicyName": name, "PolicyDocument": allow("sqs:*")}] for name in TEXTS)
OF_IDENTITIES = {"ManagedPolicyArns": each("Policy", lambda arn: [arn]), "Policies": INLINE}
HOLDERS = {
    "R": resource("IAM::Role", AssumeRolePolicyDocument=trust("lambda")),
    "U": resource("IAM::User"),
    "G": resource("IAM::Group"),
}
GRANTS = {"Groups": ([ref("G")],), "Users": ([ref("U")],), "PolicyDocument": (allow("sns:*"),)}
ACCESS = [
    Case(
        "IAM::Role",
        {"AssumeRolePolicyDocument": trust("lambda")},
        read_identity("Role"),
        {
            "AssumeRolePolicyDocument": (trust("events"),),
            "Description": TEXTS,
            "MaxSessionDuration": (4000, 5000),
            "Path": ("/a/", "/b/"),
            "PermissionsBoundary": both("Policy"),
            "RoleName": NAMES,
            "Tags": TAGS,
            **OF_IDENTITIES,
        },
    ),
    Case(
        "IAM::User",
        {},
        read_identity("User"),
        {
            "Groups": each("Group", lambda name: [name]),
            "PermissionsBoundary": both("Policy"),
            "Tags": TAGS,
            "UserName": NAMES,
            **OF_IDENTITIES,
        },
    ),
    Case(
        "IAM::OIDCProvider",
        {"Url": {"Fn::Sub": "https://id.example.com/${AWS::StackName}-@"}},
        lambda api, id, _: api("iam").get_open_id_connect_provider(OpenIDConnectProviderArn=id),
        {
            "Url": ({"Fn::Sub": "https://other.example.com/${AWS::StackName}-@"},),
            "ClientIdList": (["a"], ["b", "c"]),
            "ThumbprintList": (["a" * 40], ["b" * 40]),
            "Tags": TAGS,
        },
    ),
    Case("IAM::Group", {}, read_identity("Group"), {"GroupName": NAMES, **OF_IDENTITIES}),
    Case(
        "IAM::Policy",
        {"PolicyName": "p", "PolicyDocument": allow("sqs:*"), "Roles": [ref("R")]},
        read_holders,
        {"PolicyName": TEXTS, "Roles": ([],), **GRANTS},
        support=HOLDERS,
        poison={"Users": [ref("U"), "~missing"]},
    ),
    Case(
        "IAM::RolePolicy",
        {"PolicyName": "p", "PolicyDocument": allow("sqs:*"), "RoleName": ref("R")},
        read_holders,
        {"PolicyName": TEXTS, "PolicyDocument": (allow("sns:*"),)},
        support=HOLDERS,
        skipped={PARENT: "RoleName"},
    ),
    Case(
        "IAM::ManagedPolicy",
        {"PolicyDocument": allow("sqs:*")},
        read_managed_policy,
        {"Description": TEXTS, "ManagedPolicyName": NAMES, "Path": ("/a/",), "Roles": ([ref("R")],), **GRANTS},
        support=HOLDERS,
        poison={"Users": [ref("U"), "~missing"]},
    ),
]


def read_archive(api, id, _):
    found = api("events").describe_archive(ArchiveName=id)
    # The service cannot unset a pattern, so the stack sets one that matches all events.
    return {name: value for name, value in found.items() if value != '{"source":[{"prefix":""}]}'}


def read_pipe(api, id, _):
    found = {**api("pipes").describe_pipe(Name=id), "CurrentState": None, "StateReason": None}
    return {**found, "LogConfiguration": found.get("LogConfiguration", {}).get("Level", "OFF")}


def schedule_target(arn):
    return {"Arn": arn, "RoleArn": shared("Role1")}


EVENTS = [
    Case(
        "Events::Rule",
        {"EventPattern": {"source": ["a"]}},
        read_rule,
        {
            "Description": TEXTS,
            "EventBusName": both("Bus"),
            "EventPattern": ({"source": ["b"]},),
            "Name": NAMES,
            "RoleArn": both("Role"),
            "ScheduleExpression": ("rate(1 day)", "rate(2 days)"),
            "State": ("DISABLED",),
            "Tags": TAGS,
            "Targets": tuple([{"Id": name, "Arn": arn}] for name, arn in zip(TEXTS, both("Queue"))),
        },
    ),
    Case(
        "Events::EventBus",
        {"Name": unique("bus")},
        lambda api, id, _: (
            bus := api("events").describe_event_bus(Name=id),
            api("events").list_tags_for_resource(ResourceARN=bus["Arn"]),
        ),
        {
            "DeadLetterConfig": each("Queue", lambda arn: {"Arn": arn}),
            "Description": TEXTS,
            "KmsKeyIdentifier": both("Key"),
            "LogConfig": ({"Level": "INFO"},),
            "Name": NAMES,
            "Tags": TAGS,
            "Policy": (
                for_account(
                    "events:PutEvents",
                    {"Fn::Sub": f"arn:aws:events:us-east-1:{ACCOUNT}:event-bus/${{AWS::StackName}}-@-bus"},
                ),
            ),
        },
    ),
    Case(
        "Events::EventBusPolicy",
        {"EventBusName": ref("B"), "StatementId": "s", "Statement": statement("events:PutEvents")},
        lambda api, _, support: api("events").describe_event_bus(Name=support["B"]).get("Policy"),
        {"Statement": (statement("events:PutRule"),), "StatementId": TEXTS},
        support={"B": resource("Events::EventBus", Name=unique("bus"))},
        skipped={PARENT: "EventBusName", "the older form of Statement": "Action Condition Principal"},
    ),
    Case(
        "Events::Archive",
        {"SourceArn": att("B")},
        read_archive,
        {
            "Description": TEXTS,
            "EventPattern": ({"source": ["a"]}, {"source": ["b"]}),
            "KmsKeyIdentifier": both("Key"),
            "RetentionDays": (1, 2),
        },
        support={"B": resource("Events::EventBus", Name=unique("bus"))},
        skipped={PARENT: "ArchiveName SourceArn"},
    ),
    Case(
        "Scheduler::Schedule",
        {
            "ScheduleExpression": "rate(9 days)",
            "FlexibleTimeWindow": {"Mode": "OFF"},
            "Target": schedule_target(shared("Queue1")),
        },
        lambda api, id, _: api("scheduler").get_schedule(Name=id),
        {
            "Description": TEXTS,
            "FlexibleTimeWindow": ({"Mode": "FLEXIBLE", "MaximumWindowInMinutes": 5},),
            "KmsKeyArn": both("Key"),
            "Name": NAMES,
            "ScheduleExpression": ("rate(8 days)",),
            "ScheduleExpressionTimezone": ("Europe/Paris",),
            "State": ("DISABLED",),
            "Target": (schedule_target(shared("Queue2")),),
            "EndDate": ("2099-01-01T00:00:00.000Z",),
            "StartDate": ("2098-01-01T00:00:00.000Z",),
        },
        skipped={PARENT: "GroupName"},
    ),
    Case(
        "Pipes::Pipe",
        {"RoleArn": shared("Role1"), "Source": att("Q"), "Target": shared("Queue1")},
        read_pipe,
        {
            "Description": TEXTS,
            "DesiredState": ("STOPPED",),
            "Enrichment": both("Function"),
            "Name": NAMES,
            "RoleArn": (shared("Role2"),),
            "SourceParameters": ({"FilterCriteria": filters("a")}, {"SqsQueueParameters": {"BatchSize": 2}}),
            "Tags": TAG_MAPS,
            "Target": (shared("Queue2"),),
            "TargetParameters": ({"InputTemplate": "a"}, {"InputTemplate": "b"}),
        },
        support={"Q": resource("SQS::Queue")},
        skipped={PARENT: "Source", "no case yet": "EnrichmentParameters KmsKeyIdentifier LogConfiguration"},
    ),
]


def rest(operation, member=None, **members):
    """Reads a part of the REST API `A`."""
    return lambda api, id, support: getattr(api("apigateway"), operation)(
        restApiId=support["A"], **({member: id} if member else {}), **members
    )


def http(operation, member):
    """Reads a part of the HTTP API `A`."""
    return lambda api, id, support: getattr(api("apigatewayv2"), operation)(ApiId=support["A"], **{member: id})


def read_method(api, _, support):
    root = api("apigateway").get_rest_api(restApiId=support["A"])["rootResourceId"]
    found = api("apigateway").get_method(restApiId=support["A"], resourceId=root, httpMethod="GET")
    found.get("methodIntegration", {}).pop("cacheNamespace", None)
    return found


def read_rest_api(api, id, _):
    found = api("apigateway").get_rest_api(restApiId=id)
    tags = {name: value for name, value in found.get("tags", {}).items() if not name.startswith("aws:")}
    paths = sorted(one["path"] for one in api("apigateway").get_resources(restApiId=id)["items"])
    return {**found, "rootResourceId": None, "tags": tags}, paths


def openapi(path):
    operation = {
        "x-amazon-apigateway-integration": {
            "type": "http_proxy",
            "httpMethod": "GET",
            "uri": "http://127.0.0.1:1",
            "payloadFormatVersion": 1.0,
        }
    }
    return {"openapi": "3.0.1", "info": {"title": "api", "version": "1"}, "paths": {path: {"get": operation}}}


def method_setting(path, method, **settings):
    return [{"ResourcePath": path, "HttpMethod": method, **settings}]


REST = {"A": resource("ApiGateway::RestApi", Name="api")}
DEPLOYED = {
    "A": resource("ApiGateway::RestApi", Body=openapi("/a")),
    "D": resource("ApiGateway::Deployment", RestApiId=ref("A")),
}
AUTHORIZER = {
    "RestApiId": ref("A"),
    "Name": "a",
    "Type": "TOKEN",
    "AuthorizerUri": uri(shared("Function1")),
    "IdentitySource": "method.request.header.A",
}
HTTP = {"A": resource("ApiGatewayV2::Api", Name="api", ProtocolType="HTTP")}
PROXY = {
    "ApiId": ref("A"),
    "IntegrationType": "HTTP_PROXY",
    "IntegrationUri": "http://127.0.0.1:1",
    "IntegrationMethod": "GET",
}
REQUEST = {
    "ApiId": ref("A"),
    "Name": "a",
    "AuthorizerType": "REQUEST",
    "AuthorizerUri": uri(shared("Function1")),
    "AuthorizerPayloadFormatVersion": 2.0,
}
ACCESS_LOGS = each("Logs", lambda arn: {"DestinationArn": arn, "Format": "$context.requestId"})
WEBSOCKET = "belongs to WebSocket APIs, for which there is no case yet"
APIS = [
    Case(
        "ApiGateway::RestApi",
        {"Name": "api"},
        read_rest_api,
        {
            "ApiKeySourceType": ("AUTHORIZER",),
            "BinaryMediaTypes": (["image/png", "a/b"], ["*~1*"]),
            "Body": (openapi("/b"), openapi("/c")),
            "Description": TEXTS,
            "DisableExecuteApiEndpoint": ON,
            "EndpointConfiguration": ({"Types": ["REGIONAL"]},),
            "MinimumCompressionSize": (0, 9),
            "Name": TEXTS,
            "Policy": tuple(allow(action, Principal="*") for action in ("execute-api:Invoke", "execute-api:*")),
            "Tags": TAGS,
            "Version": TEXTS,
        },
        needs={"Body": {"Body": openapi("/a")}},
        poison={"Body": "invalid"},
        skipped={
            INPUT: "BodyS3Location CloneFrom FailOnWarnings Mode Parameters",
            MISSING: "EndpointAccessMode SecurityPolicy",
        },
    ),
    Case(
        "ApiGateway::Method",
        {
            "RestApiId": ref("A"),
            "ResourceId": att("A", "RootResourceId"),
            "HttpMethod": "GET",
            "AuthorizationType": "NONE",
        },
        read_method,
        {
            "ApiKeyRequired": ON,
            "AuthorizationType": ("AWS_IAM",),
            "AuthorizerId": (ref("W"),),
            "OperationName": TEXTS,
            "Integration": (
                {"Type": "MOCK", "IntegrationResponses": [{"StatusCode": "200"}]},
                {"Type": "HTTP_PROXY", "IntegrationHttpMethod": "GET", "Uri": "http://127.0.0.1:1"},
            ),
            "MethodResponses": ([{"StatusCode": "200"}], [{"StatusCode": 201}]),
            "RequestModels": ({"application/json": "Empty"},),
            "RequestParameters": ({"method.request.header.A": True}, {"method.request.header.B": "false"}),
            "RequestValidatorId": (ref("V"),),
        },
        support={
            **REST,
            "Z": resource("ApiGateway::Authorizer", **AUTHORIZER),
            "V": resource("ApiGateway::RequestValidator", RestApiId=ref("A")),
            "W": resource("ApiGateway::Authorizer", **{**AUTHORIZER, "Name": "w"}),
        },
        needs={"AuthorizerId": {"AuthorizationType": "CUSTOM", "AuthorizerId": ref("Z")}},
        poison={"Integration": {"Type": "HTTP"}},
        skipped={PARENT: "HttpMethod ResourceId RestApiId", "no case yet": "AuthorizationScopes"},
    ),
    Case(
        "ApiGateway::Stage",
        {"RestApiId": ref("A"), "DeploymentId": ref("D"), "StageName": "live"},
        rest("get_stage", "stageName"),
        {
            "AccessLogSetting": ACCESS_LOGS,
            "CacheClusterEnabled": ON,
            "Description": TEXTS,
            "StageName": TEXTS,
            "Tags": TAGS,
            "TracingEnabled": ON,
            "CanarySetting": (
                {"PercentTraffic": 10, "DeploymentId": ref("D"), "StageVariableOverrides": {"a": "1"}},
                {"PercentTraffic": 20, "DeploymentId": ref("D")},
            ),
            "MethodSettings": (
                method_setting("/*", "*", ThrottlingRateLimit=5),
                method_setting("/~1a", "GET", MetricsEnabled=True),
            ),
            "Variables": TAG_MAPS,
        },
        support=DEPLOYED,
        poison={},
        skipped={
            PARENT: "RestApiId",
            "no case yet": "CacheClusterSize DeploymentId DocumentationVersion",
        },
    ),
    Case(
        "ApiGateway::Deployment",
        {"RestApiId": ref("A"), "StageName": "live"},
        lambda *place: (rest("get_deployment", "deploymentId")(*place), rest("get_stages")(*place)),
        {
            "Description": TEXTS,
            "StageName": TEXTS,
            "StageDescription": ({"Variables": {"a": "1"}, "ThrottlingRateLimit": 5}, {"Description": "d"}),
        },
        support={"A": DEPLOYED["A"]},
        skipped={PARENT: "RestApiId", "needs an earlier deployment": "DeploymentCanarySettings"},
    ),
    Case(
        "ApiGateway::Authorizer",
        AUTHORIZER,
        rest("get_authorizer", "authorizerId"),
        {
            "AuthType": TEXTS,
            "AuthorizerCredentials": both("Role"),
            "AuthorizerResultTtlInSeconds": (0, 5),
            "AuthorizerUri": (uri(shared("Function2")),),
            "IdentitySource": ("method.request.header.B",),
            "IdentityValidationExpression": TEXTS,
            "Name": TEXTS,
            "Type": ("REQUEST",),
            "ProviderARNs": each("Pool", lambda arn: [arn]),
        },
        support=REST,
        skipped={PARENT: "RestApiId"},
    ),
    Case(
        "ApiGateway::Model",
        {"RestApiId": ref("A"), "ContentType": "application/json", "Name": "m", "Schema": {"type": "object"}},
        lambda *place: {**rest("get_model", "modelName")(*place), "id": None},
        {"Description": TEXTS, "Name": TEXTS, "Schema": ({"type": "array"},)},
        support=REST,
        skipped={PARENT: "ContentType RestApiId"},
    ),
    Case(
        "ApiGateway::RequestValidator",
        {"RestApiId": ref("A")},
        rest("get_request_validator", "requestValidatorId"),
        {"Name": TEXTS, "ValidateRequestBody": ON, "ValidateRequestParameters": ON},
        support=REST,
        skipped={PARENT: "RestApiId"},
    ),
    Case(
        "ApiGateway::GatewayResponse",
        {"RestApiId": ref("A"), "ResponseType": "THROTTLED"},
        rest("get_gateway_response", responseType="THROTTLED"),
        {
            "ResponseParameters": ({"gatewayresponse.header.A": "'1'"}, {"gatewayresponse.header.B": "'1'"}),
            "StatusCode": ("400", "401"),
            "ResponseTemplates": ({"text/plain": "a"}, {"text/html": "b"}),
        },
        support=REST,
        skipped={PARENT: "ResponseType RestApiId"},
    ),
    Case(
        "ApiGateway::ApiKey",
        {},
        lambda api, id, _: api("apigateway").get_api_key(apiKey=id),
        {"CustomerId": TEXTS, "Description": TEXTS, "Enabled": ON, "Name": TEXTS, "Tags": TAGS},
        poison={},
        skipped={INPUT: "GenerateDistinctId", "no case yet": "Value"},
    ),
    Case(
        "ApiGateway::UsagePlan",
        {},
        lambda api, id, _: api("apigateway").get_usage_plan(usagePlanId=id),
        {
            "ApiStages": tuple(
                [{"ApiId": ref("A"), "Stage": ref("S"), **more}]
                for more in ({}, {"Throttle": {"/a/GET": {"RateLimit": 1, "BurstLimit": 2}}})
            ),
            "Description": TEXTS,
            "Quota": ({"Limit": 5, "Period": "WEEK", "Offset": 1}, {"Limit": 6, "Period": "DAY"}),
            "Tags": TAGS,
            "Throttle": ({"RateLimit": 1, "BurstLimit": 2}, {"RateLimit": 3}),
            "UsagePlanName": TEXTS,
        },
        support={
            **DEPLOYED,
            "S": resource("ApiGateway::Stage", RestApiId=ref("A"), DeploymentId=ref("D"), StageName="live"),
        },
        poison={},
    ),
    Case(
        "ApiGatewayV2::Api",
        {"Name": "api", "ProtocolType": "HTTP"},
        lambda api, id, _: (
            api("apigatewayv2").get_api(ApiId=id),
            sorted(route["RouteKey"] for route in api("apigatewayv2").get_routes(ApiId=id)["Items"]),
        ),
        {
            "Body": (openapi("/b"), openapi("/c")),
            "CorsConfiguration": ({"AllowOrigins": ["*"], "MaxAge": 5}, {"AllowMethods": ["GET"]}),
            "Description": TEXTS,
            "DisableExecuteApiEndpoint": ON,
            "IpAddressType": ("dualstack",),
            "Name": TEXTS,
            "Tags": TAG_MAPS,
            "Version": TEXTS,
        },
        needs={"Body": {"Body": openapi("/a")}},
        poison={"Body": "invalid"},
        skipped={
            INPUT: "BasePath BodyS3Location CredentialsArn FailOnWarnings RouteKey Target",
            WEBSOCKET: "ApiKeySelectionExpression DisableSchemaValidation ProtocolType RouteSelectionExpression",
        },
    ),
    Case(
        "ApiGatewayV2::Route",
        {"ApiId": ref("A"), "RouteKey": "GET /a"},
        http("get_route", "RouteId"),
        {
            "AuthorizationScopes": (["a"], ["b"]),
            "AuthorizationType": ("AWS_IAM",),
            "AuthorizerId": (ref("Z"),),
            "OperationName": TEXTS,
            "RouteKey": ("GET /b",),
            "Target": ({"Fn::Join": ["/", ["integrations", ref("I")]]},),
        },
        support={
            **HTTP,
            "I": resource("ApiGatewayV2::Integration", **PROXY),
            "Z": resource("ApiGatewayV2::Authorizer", **REQUEST),
        },
        skipped={
            PARENT: "ApiId",
            WEBSOCKET: "ModelSelectionExpression RequestModels RequestParameters RouteResponseSelectionExpression",
        },
    ),
    Case(
        "ApiGatewayV2::Integration",
        PROXY,
        http("get_integration", "IntegrationId"),
        {
            "CredentialsArn": both("Role"),
            "Description": TEXTS,
            "IntegrationMethod": ("POST",),
            "IntegrationType": ("AWS_PROXY",),
            "IntegrationUri": ("http://127.0.0.1:2",),
            "PayloadFormatVersion": (2.0,),
            "TimeoutInMillis": (100, 200),
            "RequestParameters": ({"append:header.a": "1"}, {"append:header.b": "1"}),
            "TlsConfig": ({"ServerNameToVerify": "a"},),
            "ResponseParameters": tuple(
                {code: {"ResponseParameters": [{"Destination": "overwrite:statuscode", "Source": "204"}]}}
                for code in ("200", "201")
            ),
        },
        support=HTTP,
        skipped={
            PARENT: "ApiId",
            MISSING: "ConnectionId ConnectionType",
            "no case yet": "IntegrationSubtype",
            WEBSOCKET: "ContentHandlingStrategy PassthroughBehavior RequestTemplates TemplateSelectionExpression",
        },
    ),
    Case(
        "ApiGatewayV2::Authorizer",
        REQUEST,
        http("get_authorizer", "AuthorizerId"),
        {
            "AuthorizerCredentialsArn": both("Role"),
            "AuthorizerPayloadFormatVersion": ("1.0",),
            "AuthorizerResultTtlInSeconds": (5, 6),
            "AuthorizerUri": (uri(shared("Function2")),),
            "EnableSimpleResponses": ON,
            "IdentitySource": (["$request.header.A"], ["$request.header.B"]),
            "IdentityValidationExpression": TEXTS,
            "JwtConfiguration": ({"Issuer": "https://a", "Audience": ["a"]}, {"Issuer": "https://b"}),
            "Name": TEXTS,
        },
        support=HTTP,
        skipped={PARENT: "ApiId", "changes only with other properties": "AuthorizerType"},
    ),
    Case(
        "ApiGatewayV2::Stage",
        {"ApiId": ref("A"), "StageName": "live"},
        lambda *place: {
            **http("get_stage", "StageName")(*place),
            "DeploymentId": None,
            "LastDeploymentStatusMessage": None,
        },
        {
            "AccessLogSettings": ACCESS_LOGS,
            "AutoDeploy": ON,
            "DefaultRouteSettings": ({"ThrottlingRateLimit": 5}, {"ThrottlingBurstLimit": 6}),
            "Description": TEXTS,
            "RouteSettings": ({"GET /a": {"ThrottlingRateLimit": 5}}, {"GET /b": {"ThrottlingRateLimit": 6}}),
            "StageName": TEXTS,
            "StageVariables": TAG_MAPS,
            "Tags": TAG_MAPS,
        },
        support=HTTP,
        poison={},
        skipped={PARENT: "ApiId", "no case yet": "DeploymentId"},
    ),
]


def read_alarm(api, id, _):
    alarm = api("cloudwatch").describe_alarms(AlarmNames=[id])["MetricAlarms"][0]
    tags = api("cloudwatch").list_tags_for_resource(ResourceARN=alarm["AlarmArn"])
    return {name: value for name, value in alarm.items() if not name.startswith("State")}, tags


def read_security_group(api, id, _):
    return api("ec2").describe_security_groups(GroupIds=[id])["SecurityGroups"][0]


def read_delivery_stream(api, id, _):
    found = api("firehose").describe_delivery_stream(DeliveryStreamName=id)["DeliveryStreamDescription"]
    return id, found["Destinations"], api("firehose").list_tags_for_delivery_stream(DeliveryStreamName=id)


def destination(**more):
    return {
        "BucketARN": {"Fn::Sub": ["arn:aws:s3:::${B}", {"B": shared("Bucket1")}]},
        "RoleARN": shared("Role1"),
        **more,
    }


def port(number):
    return [{"IpProtocol": "tcp", "FromPort": number, "ToPort": number, "CidrIp": "10.0.0.0/8"}]


def metric(name):
    return [{"MetricName": name, "MetricNamespace": "n", "MetricValue": "1"}]


def replica(**more):
    return [{"Region": "us-east-1", **more}]


def api_key(value):
    return {"ApiKeyAuthParameters": {"ApiKeyName": value, "ApiKeyValue": "v"}}


POOL, GROUP = {"P": resource("Cognito::UserPool")}, {"G": resource("Logs::LogGroup")}
CONNECTION = {"AuthorizationType": "API_KEY", "AuthParameters": api_key("k")}
ACTIONS = each("Topic", lambda arn: [arn])
OTHERS = [
    Case(
        "CloudWatch::Alarm",
        {
            "ComparisonOperator": "LessThanThreshold",
            "EvaluationPeriods": 3,
            "MetricName": "m",
            "Namespace": "n",
            "Period": 60,
            "Statistic": "Sum",
            "Threshold": 1,
        },
        read_alarm,
        {
            "ActionsEnabled": (False,),
            "AlarmActions": ACTIONS,
            "AlarmDescription": TEXTS,
            "AlarmName": NAMES,
            "DatapointsToAlarm": (1, 2),
            "ComparisonOperator": ("GreaterThanThreshold",),
            "Dimensions": ([{"Name": "a", "Value": "1"}],),
            "EvaluationPeriods": (4,),
            "InsufficientDataActions": ACTIONS,
            "MetricName": TEXTS,
            "Namespace": TEXTS,
            "OKActions": ACTIONS,
            "Period": (120,),
            "Statistic": ("Maximum",),
            "Tags": TAGS,
            "Threshold": (2,),
            "TreatMissingData": ("ignore",),
            "Unit": ("Count",),
        },
        skipped={
            "no case yet": "EvaluateLowSampleCountPercentile EvaluationCriteria ExtendedStatistic Metrics ThresholdMetricId"
        },
    ),
    Case(
        "Cognito::UserPoolClient",
        {"UserPoolId": ref("P")},
        lambda api, id, support: api("cognito-idp").describe_user_pool_client(UserPoolId=support["P"], ClientId=id),
        {
            "AccessTokenValidity": (2, 3),
            "AuthSessionValidity": (4, 5),
            "CallbackURLs": (["https://a"], ["https://b"]),
            "ClientName": TEXTS,
            "EnableTokenRevocation": (False,),
            "ExplicitAuthFlows": (["ALLOW_USER_PASSWORD_AUTH"],),
            "IdTokenValidity": (2, 3),
            "LogoutURLs": (["https://a"],),
            "PreventUserExistenceErrors": ("ENABLED",),
            "ReadAttributes": (["email"],),
            "RefreshTokenValidity": (2, 3),
            "SupportedIdentityProviders": (["COGNITO"],),
            "WriteAttributes": (["email"],),
        },
        support=POOL,
        skipped={
            PARENT: "UserPoolId",
            "the value is random": "GenerateSecret",
            "no case yet": """
        AllowedOAuthFlows AllowedOAuthFlowsUserPoolClient AllowedOAuthScopes DefaultRedirectURI
        EnablePropagateAdditionalUserContextData RefreshTokenRotation TokenValidityUnits""",
        },
    ),
    Case(
        "DynamoDB::GlobalTable",
        {**TABLE, "Replicas": replica()},
        read_table,
        {
            "GlobalSecondaryIndexes": (index("one"), index("two")),
            "TableName": NAMES,
            "StreamSpecification": ({"StreamViewType": "KEYS_ONLY"},),
            "Replicas": (
                replica(
                    Tags=TAGS[0],
                    TableClass="STANDARD_INFREQUENT_ACCESS",
                    ResourcePolicy={"PolicyDocument": for_account("dynamodb:Scan", "*")},
                ),
                replica(Tags=TAGS[1]),
            ),
            "TimeToLiveSpecification": ({"Enabled": True, "AttributeName": "t"},),
        },
        skipped={
            "as for AWS::DynamoDB::Table": "AttributeDefinitions BillingMode KeySchema SSESpecification",
            "no case yet": "ReadProvisionedThroughputSettings WriteProvisionedThroughputSettings",
        },
    ),
    Case(
        "EC2::SecurityGroup",
        {"GroupDescription": "d"},
        read_security_group,
        {
            "GroupDescription": TEXTS,
            "GroupName": NAMES,
            "SecurityGroupEgress": (port(1), port(2)),
            "SecurityGroupIngress": (port(1), port(2)),
            "Tags": TAGS,
        },
        poison={"SecurityGroupEgress": port(70000)},
        skipped={PARENT: "VpcId"},
    ),
    Case(
        "Events::ApiDestination",
        {"ConnectionArn": att("C"), "HttpMethod": "GET", "InvocationEndpoint": "https://a"},
        lambda api, id, _: {
            **api("events").describe_api_destination(Name=id),
            "ApiDestinationArn": None,
            "ConnectionArn": None,
        },
        {
            "Description": TEXTS,
            "HttpMethod": ("PUT",),
            "InvocationEndpoint": ("https://b",),
            "InvocationRateLimitPerSecond": (1, 2),
            "Name": NAMES,
        },
        support={"C": resource("Events::Connection", **CONNECTION)},
        skipped={PARENT: "ConnectionArn"},
    ),
    Case(
        "Events::Connection",
        CONNECTION,
        lambda api, id, _: {**api("events").describe_connection(Name=id), "ConnectionArn": None, "SecretArn": None},
        {"AuthParameters": (api_key("other"),), "Description": TEXTS, "Name": NAMES},
        skipped={"changes only with other properties": "AuthorizationType"},
    ),
    Case(
        "IAM::UserToGroupAddition",
        {"GroupName": ref("G"), "Users": [ref("U")]},
        lambda api, _, support: [
            [user["UserName"] for user in api("iam").get_group(GroupName=support[name])["Users"]] for name in "GH"
        ],
        {"GroupName": (ref("H"),), "Users": ([ref("V")],)},
        support={name: HOLDERS["G" if name in "GH" else "U"] for name in "GHUV"},
        poison={"Users": [ref("V"), "~missing"]},
    ),
    Case(
        "KinesisFirehose::DeliveryStream",
        {"ExtendedS3DestinationConfiguration": destination()},
        read_delivery_stream,
        {
            "DeliveryStreamName": NAMES,
            "Tags": TAGS,
            "ExtendedS3DestinationConfiguration": (
                destination(
                    Prefix="a/", CompressionFormat="GZIP", BufferingHints={"IntervalInSeconds": 60, "SizeInMBs": 1}
                ),
                destination(ErrorOutputPrefix="e/"),
            ),
        },
        skipped={
            "no case yet": "DeliveryStreamType S3DestinationConfiguration",
            MISSING: """
        AmazonOpenSearchServerlessDestinationConfiguration AmazonopensearchserviceDestinationConfiguration
        ElasticsearchDestinationConfiguration HttpEndpointDestinationConfiguration IcebergDestinationConfiguration
        RedshiftDestinationConfiguration SnowflakeDestinationConfiguration SplunkDestinationConfiguration""",
        },
    ),
    Case(
        "Lambda::CapacityProvider",
        {
            "PermissionsConfig": {"CapacityProviderOperatorRoleArn": shared("Role1")},
            "PropagateTags": {"Mode": "None"},
            "VpcConfig": {"SubnetIds": ["subnet-1"], "SecurityGroupIds": ["sg-1"]},
        },
        lambda api, id, _: (
            found := api("lambda").get_capacity_provider(CapacityProviderName=id)["CapacityProvider"],
            api("lambda").list_tags(Resource=found["CapacityProviderArn"]),
        ),
        {
            "CapacityProviderName": NAMES,
            "InstanceRequirements": ({"Architectures": ["x86_64"]},),
            "KmsKeyArn": both("Key"),
            "PermissionsConfig": ({"CapacityProviderOperatorRoleArn": shared("Role2")},),
            "PropagateTags": ({"Mode": "Explicit", "ExplicitTags": [{"Key": "gpu", "Value": "yes"}]},),
            "Tags": TAGS,
            "VpcConfig": ({"SubnetIds": ["subnet-2"], "SecurityGroupIds": ["sg-1"]},),
        },
        skipped={"is only stored": "CapacityProviderScalingConfig TelemetryConfig"},
    ),
    Case(
        "Lambda::CodeSigningConfig",
        {"AllowedPublishers": {"SigningProfileVersionArns": [PROFILE]}},
        lambda api, id, _: (
            {
                **api("lambda").get_code_signing_config(CodeSigningConfigArn=id)["CodeSigningConfig"],
                "CodeSigningConfigId": None,
            },
            api("lambda").list_tags(Resource=id),
        ),
        {
            "AllowedPublishers": ({"SigningProfileVersionArns": [PROFILE[:-1] + "k"]},),
            "Description": TEXTS,
            "Tags": TAGS,
            "CodeSigningPolicies": ({"UntrustedArtifactOnDeployment": "Enforce"},),
        },
    ),
    Case(
        "Logs::MetricFilter",
        {"LogGroupName": ref("G"), "FilterPattern": "a", "MetricTransformations": metric("m")},
        lambda api, _, support: api("logs").describe_metric_filters(logGroupName=support["G"]),
        {"FilterName": TEXTS, "FilterPattern": TEXTS, "MetricTransformations": (metric("other"),)},
        support=GROUP,
        skipped={
            PARENT: "LogGroupName",
        },
    ),
    Case(
        "Logs::SubscriptionFilter",
        {"LogGroupName": ref("G"), "FilterPattern": "a", "DestinationArn": shared("Function1")},
        lambda api, _, support: api("logs").describe_subscription_filters(logGroupName=support["G"]),
        {
            "DestinationArn": (shared("Function2"),),
            "Distribution": ("Random",),
            "FilterName": TEXTS,
            "FilterPattern": TEXTS,
        },
        support=GROUP,
        skipped={
            PARENT: "LogGroupName",
            "no case yet": "RoleArn",
        },
    ),
]


def find(items, **members):
    """The first item with some members. A resource that is missing raises IndexError."""
    return [item for item in items if members.items() <= item.items()][0]


def read_rule_of_group(api, id, _):
    return api("ec2").describe_security_group_rules(SecurityGroupRuleIds=[id])["SecurityGroupRules"][0]


def read_pool(api, id, _):
    pool = api("cognito-idp").describe_user_pool(UserPoolId=id)["UserPool"]
    return {
        **pool,
        "UserPoolTags": {
            name: value for name, value in pool.get("UserPoolTags", {}).items() if not name.startswith("aws:")
        },
    }


def of_pool(operation, member):
    return lambda api, id, support: getattr(api("cognito-idp"), operation)(UserPoolId=support["P"], **{member: id})


def read_base_path(api, id, support):
    return api("apigateway").get_base_path_mapping(domainName=support["N"], basePath=id.split("|")[1])


def read_layer(api, id, _):
    return {**api("lambda").get_layer_version_by_arn(Arn=id), "Content": None, "LayerVersionArn": None}


def layer(**more):
    return {"Content": {"S3Bucket": shared("Bucket1"), "S3Key": LAYER_KEY}, **more}


def dashboard(text):
    return json.dumps({"widgets": [{"type": "text", "properties": {"markdown": text}}]})


def scope(name):
    return [{"ScopeName": name, "ScopeDescription": name}]


def group_rule(direction):
    peer, prefix_list = (
        ("Source", "SourceSecurityGroupName SourceSecurityGroupOwnerId GroupName")
        if direction == "Ingress"
        else ("Destination", "")
    )
    return Case(
        f"EC2::SecurityGroup{direction}",
        {"GroupId": ref("G"), "IpProtocol": "tcp", "FromPort": 5, "ToPort": 9, "CidrIp": "10.0.0.0/8"},
        read_rule_of_group,
        {"CidrIp": ("10.1.0.0/16",), "Description": TEXTS, "FromPort": (6,), "IpProtocol": ("udp",), "ToPort": (8,)},
        support={"G": resource("EC2::SecurityGroup", GroupDescription="d")},
        skipped={
            PARENT: "GroupId",
            "takes the place of another property": f"CidrIpv6 {peer}PrefixListId {peer}SecurityGroupId {prefix_list}",
        },
    )


def inline_policy(noun):
    return Case(
        f"IAM::{noun}Policy",
        {"PolicyName": "p", "PolicyDocument": allow("sqs:*"), f"{noun}Name": ref(noun[0])},
        read_holders,
        {"PolicyName": TEXTS, "PolicyDocument": (allow("sns:*"),)},
        support=HOLDERS,
        skipped={PARENT: f"{noun}Name"},
    )


# The test uploads an archive with this key to the first shared bucket.
LAYER_KEY = "layer.zip"
DOMAIN, CERTIFICATES = (
    unique("a.example.com"),
    tuple(f"arn:aws:acm:us-east-1:{ACCOUNT}:certificate/{name}" for name in TEXTS),
)
STAGES = {
    **DEPLOYED,
    **{
        key: resource("ApiGateway::Stage", RestApiId=ref("A"), DeploymentId=ref("D"), StageName=key * 2) for key in "ST"
    },
}
HTTP_STAGES = {**HTTP, **{key: resource("ApiGatewayV2::Stage", ApiId=ref("A"), StageName=key * 2) for key in "ST"}}
SOCKETS = {
    "A": resource(
        "ApiGatewayV2::Api", Name="api", ProtocolType="WEBSOCKET", RouteSelectionExpression="$request.body.action"
    )
}
ALARM = resource("CloudWatch::Alarm", **OTHERS[0].base)
SECRET = {"S": resource("SecretsManager::Secret", SecretString="s")}
POOL_USER = {
    **POOL,
    "U": resource("Cognito::UserPoolUser", UserPoolId=ref("P"), Username="u", MessageAction="SUPPRESS"),
}
UNUSED = "the service stores it without using it"
PARTS = [
    Case(
        "ApiGateway::BasePathMapping",
        {"DomainName": ref("N"), "RestApiId": ref("A"), "Stage": ref("S"), "BasePath": "a"},
        read_base_path,
        {"BasePath": TEXTS, "Stage": (ref("T"),)},
        support={**STAGES, "N": resource("ApiGateway::DomainName", DomainName=DOMAIN)},
        skipped={PARENT: "DomainName RestApiId"},
    ),
    Case(
        "ApiGateway::DomainName",
        {"DomainName": DOMAIN},
        lambda api, id, _: {
            name: value
            for name, value in api("apigateway").get_domain_name(domainName=id).items()
            if name not in ("certificateUploadDate", "distributionDomainName")
        },
        {
            "CertificateArn": CERTIFICATES,
            "DomainName": (unique("b.example.com"),),
            "RegionalCertificateArn": CERTIFICATES,
            "SecurityPolicy": ("TLS_1_0",),
            "Tags": TAGS,
        },
        poison={},
        skipped={MISSING: "OwnershipVerificationCertificateArn RoutingMode"},
    ),
    Case(
        "ApiGateway::Resource",
        {"RestApiId": ref("A"), "ParentId": att("A", "RootResourceId"), "PathPart": "a"},
        lambda *place: rest("get_resource", "resourceId")(*place)["path"],
        {"PathPart": TEXTS},
        support=REST,
        skipped={PARENT: "ParentId RestApiId"},
    ),
    Case(
        "ApiGateway::UsagePlanKey",
        {"UsagePlanId": ref("P"), "KeyId": ref("K"), "KeyType": "API_KEY"},
        lambda api, _, support: [
            key["id"] for key in api("apigateway").get_usage_plan_keys(usagePlanId=support["P"])["items"]
        ],
        {"KeyId": (ref("L"),)},
        support={"P": resource("ApiGateway::UsagePlan"), **dict.fromkeys("KL", resource("ApiGateway::ApiKey"))},
        skipped={PARENT: "KeyType UsagePlanId"},
    ),
    Case(
        "ApiGatewayV2::ApiMapping",
        {"DomainName": ref("N"), "ApiId": ref("A"), "Stage": ref("S")},
        lambda api, id, support: api("apigatewayv2").get_api_mapping(DomainName=support["N"], ApiMappingId=id),
        {"ApiMappingKey": TEXTS, "Stage": (ref("T"),)},
        support={**HTTP_STAGES, "N": resource("ApiGatewayV2::DomainName", DomainName=DOMAIN)},
        skipped={PARENT: "ApiId DomainName"},
    ),
    Case(
        "ApiGatewayV2::Deployment",
        {"ApiId": ref("A")},
        http("get_deployment", "DeploymentId"),
        {"Description": TEXTS},
        support={"A": resource("ApiGatewayV2::Api", Body=openapi("/a"))},
        skipped={PARENT: "ApiId", INPUT: "StageName"},
    ),
    Case(
        "ApiGatewayV2::DomainName",
        {"DomainName": DOMAIN},
        lambda api, id, _: api("apigatewayv2").get_domain_name(DomainName=id),
        {
            "DomainName": (unique("b.example.com"),),
            "DomainNameConfigurations": tuple([{"CertificateArn": arn}] for arn in CERTIFICATES),
            "Tags": TAG_MAPS,
        },
        poison={},
        skipped={MISSING: "RoutingMode"},
    ),
    Case(
        "ApiGatewayV2::IntegrationResponse",
        {"ApiId": ref("A"), "IntegrationId": ref("I"), "IntegrationResponseKey": "$default"},
        lambda api, id, support: api("apigatewayv2").get_integration_response(
            ApiId=support["A"], IntegrationId=support["I"], IntegrationResponseId=id
        ),
        {
            "ContentHandlingStrategy": ("CONVERT_TO_TEXT",),
            "IntegrationResponseKey": ("/200/",),
            "ResponseTemplates": ({"a": "1"}, {"b": "2"}),
            "TemplateSelectionExpression": TEXTS,
        },
        support={**SOCKETS, "I": resource("ApiGatewayV2::Integration", ApiId=ref("A"), IntegrationType="MOCK")},
        skipped={PARENT: "ApiId IntegrationId", UNUSED: "ResponseParameters"},
    ),
    Case(
        "ApiGatewayV2::Model",
        {"ApiId": ref("A"), "Name": "m", "Schema": {"type": "object"}, "ContentType": "application/json"},
        http("get_model", "ModelId"),
        {"ContentType": ("text/plain",), "Description": TEXTS, "Name": TEXTS, "Schema": ({"type": "array"},)},
        support=SOCKETS,
        skipped={PARENT: "ApiId"},
    ),
    Case(
        "ApiGatewayV2::RouteResponse",
        {"ApiId": ref("A"), "RouteId": ref("R"), "RouteResponseKey": "$default"},
        lambda api, id, support: api("apigatewayv2").get_route_response(
            ApiId=support["A"], RouteId=support["R"], RouteResponseId=id
        ),
        {"ModelSelectionExpression": TEXTS},
        support={**SOCKETS, "R": resource("ApiGatewayV2::Route", ApiId=ref("A"), RouteKey="a")},
        skipped={
            PARENT: "ApiId RouteId",
            "has only one valid value": "RouteResponseKey",
            UNUSED: "ResponseModels ResponseParameters",
        },
    ),
    Case(
        "CloudWatch::CompositeAlarm",
        {"AlarmRule": {"Fn::Join": ["", ["ALARM(", ref("A"), ")"]]}},
        lambda api, id, _: (
            alarm := {
                name: value
                for name, value in api("cloudwatch")
                .describe_alarms(AlarmNames=[id], AlarmTypes=["CompositeAlarm"])["CompositeAlarms"][0]
                .items()
                if not name.startswith("State")
            },
            api("cloudwatch").list_tags_for_resource(ResourceARN=alarm["AlarmArn"]),
        ),
        {
            "ActionsEnabled": (False,),
            "AlarmActions": ACTIONS,
            "AlarmDescription": TEXTS,
            "AlarmName": NAMES,
            "InsufficientDataActions": ACTIONS,
            "AlarmRule": ({"Fn::Join": ["", ["OK(", ref("A"), ")"]]},),
            "OKActions": ACTIONS,
            "Tags": TAGS,
        },
        support={"A": ALARM},
        skipped={MISSING: "ActionsSuppressorExtensionPeriod ActionsSuppressorWaitPeriod"},
    ),
    Case(
        "CloudWatch::Dashboard",
        {"DashboardBody": dashboard("a")},
        lambda api, id, _: api("cloudwatch").get_dashboard(DashboardName=id),
        {"DashboardBody": (dashboard("b"),), "DashboardName": NAMES},
    ),
    Case(
        "Cognito::UserPool",
        {},
        read_pool,
        {
            "AccountRecoverySetting": ({"RecoveryMechanisms": [{"Name": "admin_only", "Priority": 1}]},),
            "AutoVerifiedAttributes": (["email"],),
            "AdminCreateUserConfig": ({"AllowAdminCreateUserOnly": True},),
            "EmailVerificationMessage": ("a {####}", "b {####}"),
            "EmailVerificationSubject": TEXTS,
            "LambdaConfig": each("Function", lambda arn: {"PreSignUp": arn}),
            "Policies": (
                {"PasswordPolicy": {"MinimumLength": 10}},
                {"PasswordPolicy": {"MinimumLength": 12, "RequireNumbers": True}},
            ),
            "UserAttributeUpdateSettings": ({"AttributesRequireVerificationBeforeUpdate": ["email"]},),
            "UserPoolName": TEXTS,
            "UserPoolTags": TAG_MAPS,
            "UserPoolTier": ("LITE", "PLUS"),
            "VerificationMessageTemplate": ({"EmailSubject": "one"}, {"EmailSubject": "two"}),
        },
        needs={"UserAttributeUpdateSettings": {"AutoVerifiedAttributes": ["email"]}},
        skipped={
            "attributes cannot be removed from a pool": "Schema",
            "would keep the test from deleting the pool": "DeletionProtection",
            MISSING: """
        EmailConfiguration IssuerConfiguration KeyConfiguration MfaConfiguration
        SmsAuthenticationMessage SmsConfiguration SmsVerificationMessage UserPoolAddOns""",
        },
    ),
    Case(
        "Cognito::UserPoolDomain",
        {"UserPoolId": ref("P"), "Domain": unique("a")},
        lambda api, id, _: [
            api("cognito-idp").describe_user_pool_domain(Domain=id)["DomainDescription"].get(name)
            for name in ("Domain", "ManagedLoginVersion")
        ],
        {"ManagedLoginVersion": (2,)},
        support=POOL,
        skipped={
            PARENT: "UserPoolId",
            "the replacement conflicts with the old domain, as on AWS": "Domain",
            MISSING: "CustomDomainConfig",
        },
    ),
    Case(
        "Cognito::UserPoolGroup",
        {"UserPoolId": ref("P")},
        of_pool("get_group", "GroupName"),
        {"Description": TEXTS, "GroupName": TEXTS, "Precedence": (1, 2), "RoleArn": both("Role")},
        support=POOL,
        skipped={PARENT: "UserPoolId"},
    ),
    Case(
        "Cognito::UserPoolResourceServer",
        {"UserPoolId": ref("P"), "Identifier": "a", "Name": "a"},
        of_pool("describe_resource_server", "Identifier"),
        {"Identifier": TEXTS, "Name": TEXTS, "Scopes": (scope("one"), scope("two"))},
        support=POOL,
        skipped={PARENT: "UserPoolId"},
    ),
    Case(
        "Cognito::UserPoolUser",
        {"UserPoolId": ref("P"), "MessageAction": "SUPPRESS"},
        lambda *place: (
            (user := of_pool("admin_get_user", "Username")(*place))["Username"],
            [one for one in user["UserAttributes"] if one["Name"] != "sub"],
        ),
        {"UserAttributes": tuple([{"Name": "name", "Value": value}] for value in TEXTS), "Username": TEXTS},
        support=POOL,
        skipped={
            PARENT: "UserPoolId",
            INPUT: "ClientMetadata DesiredDeliveryMediums ForceAliasCreation MessageAction ValidationData",
        },
    ),
    Case(
        "Cognito::UserPoolUserToGroupAttachment",
        {"UserPoolId": ref("P"), "Username": ref("U"), "GroupName": ref("G")},
        lambda api, _, support: api("cognito-idp").admin_list_groups_for_user(UserPoolId=support["P"], Username="u")[
            "Groups"
        ][0]["GroupName"],
        {"GroupName": (ref("H"),)},
        support={**POOL_USER, **dict.fromkeys("GH", resource("Cognito::UserPoolGroup", UserPoolId=ref("P")))},
        skipped={PARENT: "Username UserPoolId"},
    ),
    group_rule("Egress"),
    group_rule("Ingress"),
    inline_policy("Group"),
    inline_policy("User"),
    Case(
        "IAM::AccessKey",
        {"UserName": ref("U")},
        lambda api, id, support: find(
            api("iam").list_access_keys(UserName=support["U"])["AccessKeyMetadata"], AccessKeyId=id
        )["Status"],
        {"Status": ("Inactive", "Active")},
        support={"U": HOLDERS["U"]},
        skipped={PARENT: "UserName", INPUT: "Serial"},
    ),
    Case(
        "IAM::ServiceLinkedRole",
        {"AWSServiceName": "autoscaling.amazonaws.com", "CustomSuffix": unique("a")},
        lambda api, id, _: {**api("iam").get_role(RoleName=id)["Role"], "RoleId": None},
        {"CustomSuffix": NAMES, "Description": TEXTS},
        skipped={PARENT: "AWSServiceName"},
    ),
    Case(
        "KMS::Alias",
        {"AliasName": {"Fn::Join": ["/", ["alias", unique("a")]]}, "TargetKeyId": shared("Key1")},
        lambda api, id, _: (id, api("kms").describe_key(KeyId=id)["KeyMetadata"]["KeyId"]),
        {"AliasName": ({"Fn::Join": ["/", ["alias", unique("b")]]},), "TargetKeyId": (shared("Key2"),)},
    ),
    Case(
        "Kinesis::ResourcePolicy",
        {"ResourceArn": att("S"), "ResourcePolicy": for_account("kinesis:GetRecords", "*")},
        lambda api, id, _: api("kinesis").get_resource_policy(ResourceARN=id)["Policy"],
        {"ResourcePolicy": (for_account("kinesis:PutRecord", "*"),)},
        support={"S": resource("Kinesis::Stream", ShardCount=1)},
        skipped={PARENT: "ResourceArn"},
    ),
    Case(
        "Kinesis::StreamConsumer",
        {"StreamARN": att("S"), "ConsumerName": "a"},
        lambda api, id, _: api("kinesis").describe_stream_consumer(ConsumerARN=id)["ConsumerDescription"][
            "ConsumerName"
        ],
        {"ConsumerName": TEXTS},
        support={"S": resource("Kinesis::Stream", ShardCount=1)},
        skipped={PARENT: "StreamARN", "replaces the consumer, which needs a new name": "Tags"},
    ),
    Case(
        "Lambda::LayerVersion",
        layer(),
        read_layer,
        {
            "CompatibleArchitectures": (["arm64"],),
            "CompatibleRuntimes": (["python3.11"],),
            "Description": TEXTS,
            "LicenseInfo": TEXTS,
        },
        skipped={"each version has another number": "Content LayerName"},
    ),
    Case(
        "Lambda::LayerVersionPermission",
        {"LayerVersionArn": ref("L"), "Action": "lambda:GetLayerVersion", "Principal": "*"},
        lambda api, _, support: api("lambda").get_layer_version_policy(
            LayerName=support["L"].rsplit(":", 1)[0], VersionNumber=1
        ),
        {"OrganizationId": ("o-1234567890",), "Principal": ("111111111111",)},
        support={"L": resource("Lambda::LayerVersion", **layer())},
        skipped={PARENT: "LayerVersionArn", "has only one valid value": "Action"},
    ),
    Case(
        "Logs::Destination",
        {"DestinationName": unique("a"), "RoleArn": shared("Role1"), "TargetArn": att("S")},
        lambda api, id, _: (
            found := find(
                api("logs").describe_destinations(DestinationNamePrefix=id)["destinations"], destinationName=id
            ),
            api("logs").list_tags_for_resource(resourceArn=found["arn"]),
        ),
        {
            "DestinationName": NAMES,
            "DestinationPolicy": tuple(
                json.dumps(for_account(action, "*")) for action in ("logs:PutSubscriptionFilter", "logs:*")
            ),
            "RoleArn": (shared("Role2"),),
            "Tags": TAGS,
        },
        support={"S": resource("Kinesis::Stream", ShardCount=1)},
        skipped={"changes as RoleArn does": "TargetArn"},
    ),
    Case(
        "Logs::LogStream",
        {"LogGroupName": ref("G")},
        lambda api, _, support: [
            one["logStreamName"] for one in api("logs").describe_log_streams(logGroupName=support["G"])["logStreams"]
        ],
        {"LogStreamName": TEXTS},
        support=GROUP,
        skipped={PARENT: "LogGroupName"},
    ),
    Case(
        "Logs::QueryDefinition",
        {"Name": unique("a"), "QueryString": "limit 1"},
        lambda api, id, _: find(api("logs").describe_query_definitions()["queryDefinitions"], queryDefinitionId=id),
        {"LogGroupNames": (["a"], ["b"]), "Name": NAMES, "QueryString": ("limit 2",)},
        skipped={MISSING: "Parameters QueryLanguage"},
    ),
    Case(
        "Logs::ResourcePolicy",
        {"PolicyName": unique("a"), "PolicyDocument": json.dumps(for_account("logs:PutLogEvents", "*"))},
        lambda api, id, _: find(api("logs").describe_resource_policies()["resourcePolicies"], policyName=id),
        {"PolicyDocument": (json.dumps(for_account("logs:*", "*")),), "PolicyName": NAMES},
    ),
    Case(
        "SNS::TopicInlinePolicy",
        {"TopicArn": ref("T"), "PolicyDocument": for_account("sns:Publish", "*")},
        lambda api, _, support: read_topic(api, support["T"], None)[0]["Policy"],
        {"PolicyDocument": (for_account("sns:Subscribe", "*"),)},
        support={"T": resource("SNS::Topic")},
        skipped={PARENT: "TopicArn"},
    ),
    Case(
        "SQS::QueueInlinePolicy",
        {"Queue": ref("Q"), "PolicyDocument": for_account("sqs:SendMessage", "*")},
        lambda api, _, support: read_queue(api, support["Q"], None)[0].get("Policy"),
        {"PolicyDocument": (for_account("sqs:ReceiveMessage", "*"),)},
        support={"Q": resource("SQS::Queue")},
        skipped={PARENT: "Queue"},
    ),
    Case(
        "StepFunctions::Activity",
        {"Name": unique("activity")},
        lambda api, id, _: (
            api("stepfunctions").describe_activity(activityArn=id),
            api("stepfunctions").list_tags_for_resource(resourceArn=id),
        ),
        {"Name": NAMES, "Tags": TAGS},
        skipped={
            "replaces the activity, which needs a new name; test_workflows.py has keys": "EncryptionConfiguration"
        },
    ),
    Case(
        "StepFunctions::StateMachine",
        {"RoleArn": shared("Role1"), "DefinitionString": workflow("${Word}")},
        lambda api, id, _: (
            {**api("stepfunctions").describe_state_machine(stateMachineArn=id), "revisionId": None},
            api("stepfunctions").list_tags_for_resource(resourceArn=id),
        ),
        {
            "DefinitionString": (workflow("other"),),
            "DefinitionSubstitutions": tuple({"Word": text} for text in TEXTS),
            "EncryptionConfiguration": each(
                "Key",
                lambda key: {"Type": "CUSTOMER_MANAGED_KMS_KEY", "KmsKeyId": key, "KmsDataKeyReusePeriodSeconds": 60},
            ),
            "LoggingConfiguration": each(
                "Logs", lambda arn: {"Level": "ALL", "Destinations": [{"CloudWatchLogsLogGroup": {"LogGroupArn": arn}}]}
            ),
            "RoleArn": (shared("Role2"),),
            "StateMachineName": NAMES,
            "StateMachineType": ("EXPRESS",),
            "Tags": TAGS,
            "TracingConfiguration": ({"Enabled": True},),
        },
        skipped={"excludes DefinitionString; test_workflows.py has them": "Definition DefinitionS3Location"},
    ),
    Case(
        "Scheduler::ScheduleGroup",
        {},
        lambda api, id, _: (
            group := api("scheduler").get_schedule_group(Name=id),
            api("scheduler").list_tags_for_resource(ResourceArn=group["Arn"]),
        ),
        {"Name": NAMES, "Tags": TAGS},
    ),
    Case(
        "SecretsManager::ResourcePolicy",
        {"SecretId": ref("S"), "ResourcePolicy": for_account("secretsmanager:GetSecretValue", "*")},
        lambda api, _, support: api("secretsmanager").get_resource_policy(SecretId=support["S"]).get("ResourcePolicy"),
        {"ResourcePolicy": (for_account("secretsmanager:*", "*"),)},
        support=SECRET,
        skipped={PARENT: "SecretId", INPUT: "BlockPublicPolicy"},
    ),
]

CASES = {case.kind: case for case in LAMBDA + DATA + ACCESS + EVENTS + APIS + OTHERS + PARTS}

# The types without a case: {reason: names}.
WITHOUT_CASE = {
    "no service reports a state; test_stack_safety.py has custom resources and nested stacks": """
        CDK::Metadata CloudFormation::CustomResource CloudFormation::Macro CloudFormation::Stack CloudFormation::WaitCondition
        CloudFormation::WaitConditionHandle""",
    "an account has only one, which the stacks of this test would share": "ApiGateway::Account",
    "a second version needs new code; test_stack_safety.py has versions": "Lambda::Version",
    "a revision needs code in a bucket; test_web_functions.py updates and rolls back all four": """
        Lambda::ResourcePolicy Lambda::WebFunction Lambda::WebFunctionEndpoint Lambda::WebFunctionRevision""",
    "a second version needs a new revision; test_workflows.py has versions and aliases": """
        StepFunctions::StateMachineAlias StepFunctions::StateMachineVersion""",
    "each change runs a rotation by a function; test_secrets.py has rotations": "SecretsManager::RotationSchedule",
}
