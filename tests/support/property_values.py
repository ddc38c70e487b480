"""The hand-written part of the probes in `property_probes.py`: what AWS's schemas do not say about valid values.

The keys of the tables are regular expressions for the end of `SERVICE::TYPE.PATH`."""

import dataclasses
import json

from support.harness import zipped
from support.stack_cases import (
    ACCOUNT,
    CASES,
    CERTIFICATES,
    INPUT,
    PROFILE,
    Case,
    allow,
    att,
    capacity,
    destination,
    for_account,
    function,
    index,
    key,
    openapi,
    optional,
    ref,
    resource,
    shared,
    unique,
    workflow,
)
from support.stack_cases import TABLE as TABLE_PROPERTIES


def arn(service, name):
    return f"arn:aws:{service}:us-east-1:{ACCOUNT}:{name}"


def after(name, value):
    """A value that makes its resource wait for a supporting one."""
    return {"Fn::Select": [0, [value, ref(name)]]}


SERVER = 'import http.server as s, os\ns.test(s.SimpleHTTPRequestHandler, port=int(os.environ["PORT"]))'
ACCESS_POINT = arn("elasticfilesystem", "access-point/fsap-" + "a" * 17)
# The objects in the first shared bucket.
OBJECTS = {
    "api.json": json.dumps(openapi("/a")),
    "code.zip": zipped({"index.py": SERVER}),
    "items/none.json": "",
    "flow.json": workflow("a"),
}
BUCKET, ROLE, FUNCTION = shared("Bucket1"), shared("Role1"), shared("Function1")
BUCKET_ARN = destination()["BucketARN"]
VPC = "vpc-00000000000000000"
CAPACITY_PROVIDER = {"LambdaManagedInstancesCapacityProviderConfig": {"CapacityProviderArn": att("y")}}
REVISION = {
    "FunctionName": ref("w"),
    "BuildConfig": {
        "CodeConfig": {"S3Object": {"Bucket": BUCKET, "Key": "code.zip"}},
        "RuntimeConfig": {"Runtime": "python3.11"},
    },
    "ServiceConfig": {"ExecutionRoleArn": ROLE, "EnvironmentVariables": {"HEARTH_WEB_COMMAND": "python3 index.py"}},
}
# Resources that any probe can refer to. Those of the cases have capital letters.
SUPPORT = {
    "a": resource("Lambda::Alias", FunctionName=ref("F"), FunctionVersion="$LATEST", Name="live"),
    "d": resource("ApiGateway::Deployment", RestApiId=ref("A"), StageName="earlier"),
    "f": function(CapacityProviderConfig=CAPACITY_PROVIDER),
    "g": resource("EC2::SecurityGroup", GroupDescription="d", GroupName=unique("group")),
    "k": resource("Kinesis::Stream", ShardCount=1),
    "m": resource("StepFunctions::StateMachine", RoleArn=ROLE, DefinitionString=workflow("a")),
    "n": resource("StepFunctions::StateMachineVersion", StateMachineArn=ref("m")),
    "r": resource("Lambda::WebFunctionRevision", **REVISION),
    "s": resource("SecretsManager::Secret", SecretString='{"username": "u", "password": "p"}'),
    "t": resource("DynamoDB::Table", **TABLE_PROPERTIES, StreamSpecification={"StreamViewType": "KEYS_ONLY"}),
    "w": resource("Lambda::WebFunction", FunctionName=unique("web")),
    "y": resource("Lambda::CapacityProvider", **CASES["Lambda::CapacityProvider"].base),
    "l": resource("Lambda::LayerVersion", **CASES["Lambda::LayerVersion"].base),
    "e": {**resource("ApiGatewayV2::Deployment", ApiId=ref("A")), "DependsOn": "o0"},
    "o": resource("ApiGatewayV2::Route", ApiId=ref("A"), RouteKey="GET /a"),
    "p": resource("Scheduler::ScheduleGroup"),
    "q": resource("SQS::QueuePolicy", Queues=[ref("z")], PolicyDocument=allow("sqs:*", Principal="*")),
    "u": resource("SNS::TopicPolicy", Topics=[ref("x")], PolicyDocument=allow("sns:*", Principal="*")),
    "x": resource("SNS::Topic"),
    "z": resource("SQS::Queue"),
}


def read_table(api, id, _):
    table = api("dynamodb").describe_table(TableName=id)["Table"]
    arns = filter(None, [table["TableArn"], table.get("LatestStreamArn")])
    policies = [optional(api("dynamodb").get_resource_policy, ResourceArn=one) for one in arns]
    backups = api("dynamodb").describe_continuous_backups(TableName=id)
    return table, policies, backups, api("dynamodb").list_tags_of_resource(ResourceArn=table["TableArn"])


def reading(kind, read):
    return dataclasses.replace(CASES[kind], read=read)


def call(service, operation, member):
    return lambda api, id, _: getattr(api(service), operation)(**{member: id})


# The types that `stack_cases.py` has no case for, and those whose case reads too little.
MORE_CASES = [
    reading("DynamoDB::Table", read_table),
    reading("DynamoDB::GlobalTable", read_table),
    reading("Cognito::UserPoolDomain", call("cognito-idp", "describe_user_pool_domain", "Domain")),
    reading("Scheduler::Schedule", lambda api, *_: api("scheduler").list_schedules()),
    reading("IAM::ManagedPolicy", call("iam", "get_policy", "PolicyArn")),
    reading("Kinesis::StreamConsumer", call("kinesis", "list_tags_for_resource", "ResourceARN")),
    reading("ApiGateway::ApiKey", lambda api, id, _: api("apigateway").get_api_key(apiKey=id, includeValue=True)),
    Case("ApiGateway::Account", {}, lambda api, *_: api("apigateway").get_account(), {}),
    Case(
        "Lambda::ResourcePolicy",
        {"ResourceArn": att("F"), "PolicyDocument": for_account("lambda:InvokeFunction", att("F"))},
        None,
        {},
        support={"F": function()},
    ),
    Case(
        "Lambda::Version",
        {"FunctionName": ref("F")},
        lambda api, id, support: (
            api("lambda").get_function_configuration(FunctionName=id),
            api("lambda").list_provisioned_concurrency_configs(FunctionName=support["F"]),
            "f" in support and api("lambda").get_function_scaling_config(FunctionName=support["f"], Qualifier="1"),
        ),
        {},
        support={"F": function()},
    ),
    Case(
        "Lambda::WebFunction",
        SUPPORT["w"]["Properties"],
        call("lambda-web", "get_web_function", "functionName"),
        {},
    ),
    Case(
        "Lambda::WebFunctionEndpoint",
        {
            "FunctionName": ref("w"),
            "EndpointName": "live",
            "EndpointType": "HomeRegion",
            "AuthType": "ApplicationManaged",
            "RevisionWeights": [{"RevisionId": att("r", "RevisionId"), "Weight": 100}],
        },
        lambda api, _, support: api("lambda-web").get_web_function_endpoint(
            functionName=support["w"].rsplit("/")[-1], endpointName="live"
        ),
        {},
    ),
    Case(
        "Lambda::WebFunctionRevision",
        REVISION,
        lambda api, id, support: api("lambda-web").get_web_function_revision(
            functionName=support["w"], revisionId=id.rsplit("/")[-1]
        ),
        {},
    ),
    Case(
        "SecretsManager::RotationSchedule",
        {
            "SecretId": ref("s"),
            "RotationLambdaARN": FUNCTION,
            "RotateImmediatelyOnUpdate": False,
            "RotationRules": {"ScheduleExpression": "rate(9 days)"},
        },
        call("secretsmanager", "describe_secret", "SecretId"),
        {},
    ),
    Case(
        "StepFunctions::StateMachineAlias",
        {"Name": "live", "RoutingConfiguration": [{"StateMachineVersionArn": ref("n"), "Weight": 100}]},
        call("stepfunctions", "describe_state_machine_alias", "stateMachineAliasArn"),
        {},
    ),
    Case(
        "StepFunctions::StateMachineVersion",
        {"StateMachineArn": ref("m")},
        call("stepfunctions", "describe_state_machine", "stateMachineArn"),
        {},
    ),
]
# These types have no state in a service. `test_stack_safety.py` have their properties.
WITHOUT_PROBES = r"AWS::(CDK|CloudFormation)::"

# The value of a leaf, or of the item of a list, if the case has none. The first match counts. A tuple has several
# values, and takes precedence over those of the case and of the schema.
VALUES = {
    r"Lambda::Function\.Runtime": ("python3.11",),
    r"AccessKey\.Status": ("Active", "Inactive"),
    r"RuntimeConfig\.Runtime": ("python3.11",),
    r"Route\.AuthorizationType": ("NONE", "AWS_IAM", "CUSTOM"),
    r"UserPoolUser\.MessageAction": ("SUPPRESS",),
    r"DeliveryStreamType": ("DirectPut",),
    r"Route\.RequestParameters\.Required": (),
    r"KmsDataKeyReusePeriodSeconds|MaximumRecordAgeInSeconds": 70,
    r"(Block|Stripe)SizeBytes": 2**26,
    r"ExecutionEnvironmentMemoryGiBPerVCpu": 4,
    r"Quota\.Offset|Ingress\.FromPort|Egress\.FromPort": 1,
    r"healthyRetryPolicy\.num\w+DelayRetries": 1,
    r"backoffFunction": "exponential",
    r"FunctionWeight": 0.5,
    r"ThrottleConfig\.RateLimit": 100,
    r"SimplePrefix": {},
    r"Endpoint\.Regions": "us-east-1",
    r"ObjectSize\w+Than": "1000",
    r"Role(Arn|ARN)?|Credentials(Arn)?|CallerArn": shared("Role2"),
    r"(?i:kms\w*(key|arn)\w*)|KeyARN|KeyId": shared("Key1"),
    r"Bucket(ARN|Arn)": BUCKET_ARN,
    r"Bucket(Name)?": BUCKET,
    r"BucketOwner|Account(Id)?|OwnerId|RegistryId|EventBusPolicy\.Principal": ACCOUNT,
    r"CertificateArn": CERTIFICATES[0],
    r"Secret(Manager)?(Arn|ARN)|Credentials\.\w+|ServerRootCaCertificate|\.URI": ref("s"),
    r"LogGroupArn": shared("Logs1"),
    r"StreamA(rn|RN)": att("k"),
    r"DeadLetterConfig\.Arn|\.Destination": shared("Queue2"),
    r"QueueConfigurations\.Queue": after("q", att("z")),
    r"TopicConfigurations\.Topic": after("u", ref("x")),
    r"LambdaConfig\.\w+|LambdaArn|LambdaConfigurations\.Function": FUNCTION,
    r"Configurations\.Event": "s3:ObjectCreated:*",
    r"Layers": ref("l"),
    r"CapacityProviderArn": att("y"),
    r"RuntimeArn|RuntimeVersionArn": "arn:aws:lambda:us-east-1::runtime:" + "a" * 64,
    r"FileSystemConfigs\.Arn": ACCESS_POINT,
    r"LocalMountPath": "/mnt/probe",
    r"TaskDefinitionArn": arn("ecs", "task-definition/probe"),
    r"DeliveryStreamArn": arn("firehose", "deliverystream/probe"),
    r"ResourceConfigurationArn": arn("vpc-lattice", "resourceconfiguration/rcfg-" + "a" * 17),
    r"EmailConfiguration\.SourceArn|ApplicationArn": arn("ses", "identity/example.com"),
    r"SigningProfileVersionArns": PROFILE,
    r"Subnet(Id)?s": shared("Subnet"),
    r"SecurityGroup(Ids?|s)?": att("g", "GroupId"),
    r"SecurityGroupName|Ingress\.GroupName": after("g", unique("group")),
    r"Schedule\.GroupName": ref("p"),
    r"Weights\.FunctionVersion": att("V", "Version"),
    r"VpcId": VPC,
    r"CidrIp": "10.0.0.0/8",
    r"CidrIpv6": "2001:db8::/32",
    r"IpProtocol": "tcp",
    r"BootstrapServers": "kafka.example.com:9092",
    r"EmailMessageByLink": "a {##link##}",
    r"Message": "{username} {####}",
    r"EmailAddress": "probe@example.com",
    r"ApplicationId": "abcdef",
    r"EndpointId": "a.b",
    r"Parameters\.Resources": shared("Queue2"),
    r"Parameters\.Time(stamp)?|PartitionKeyPath|InputPath": "$.probe",
    r"Date|Pipe\..*Timestamp": "2099-01-01T00:00:00Z",
    r"Stat|ExtendedStatistic": "p90",
    r"StatusCode": "200",
    r"HttpMethod": "POST",
    r"IAM::\w+\.Path": "/probe/",
    r"ApiKey\.Value": unique("a-value-of-twenty-characters"),
    r"FileExtension": ".probe",
    r"Delimiter": ";",
    r"Rules\.Duration": "3h",
    r"S3ObjectVersion|Location\.Version|S3Object\.VersionId": "null",
    r"Integration\.RequestParameters": {"integration.request.header.A": "'probe'"},
    r"MethodResponses\.ResponseParameters": {"method.response.header.A": True},
    r"IntegrationResponses\.ResponseTemplates": {"text/plain": "probe"},
    r"MethodResponses\.ResponseModels": {"application/json": "Empty"},
    r"ApiStages\.Throttle": {"/a/GET": {"RateLimit": 7}},
    r"StateMachine\.Definition": json.loads(workflow("probe")),
    r"StateMachineVersionArn": ref("n"),
    r"StateMachineAlias\.StateMachineArn": ref("m"),
    r"StateMachineRevisionId": att("m", "StateMachineRevisionId"),
    r"Url\.Qualifier": after("a", "live"),
    r"V2::Stage\.DeploymentId": ref("e"),
    r"V2::Api\.Target": FUNCTION,
    r"V2::Api\.RouteKey": "GET /probe",
    r"V2::Api\.BasePath": "prepend",
    r"Subscription\.Region": "us-east-1",
    r"Schema\.Name|UserAttributes\.Name": "nickname",
    r"Parameter\.Policies": json.dumps([{"Type": "NoChangeNotification", "Version": "1.0"}]),
    r"LifecyclePolicyText": json.dumps(
        {
            "rules": [
                {
                    "rulePriority": 1,
                    "selection": {"tagStatus": "any", "countType": "imageCountMoreThan", "countNumber": 7},
                    "action": {"type": "expire"},
                }
            ]
        }
    ),
    r"PolicyDocument|KeyPolicy|RepositoryPolicyText": for_account("*", "*"),
}


def stream_source(source):
    return {"Source": source, "..FilterCriteria": None, ".StartingPosition": "LATEST"}


def broker(service, name):
    return {"Source": arn(service, name), "DesiredState": "STOPPED", "..FilterCriteria": None}


CREDENTIALS = {"Enabled": False, "SourceAccessConfigurations": [{"Type": "BASIC_AUTH", "URI": ref("s")}]}
KAFKA = {"EventSourceArn": None, "Enabled": False, "Topics": [unique("topic")], "StartingPosition": "LATEST"}
SELF_MANAGED = {
    **KAFKA,
    **CREDENTIALS,
    "SelfManagedEventSource.Endpoints.KafkaBootstrapServers": ["kafka.example.com:9092"],
}
SORTED = {
    "KeySchema": [*key("id"), {"AttributeName": "a", "KeyType": "RANGE"}],
    "AttributeDefinitions": [{"AttributeName": name, "AttributeType": "S"} for name in ("id", "a", "b")],
    "LocalSecondaryIndexes": [
        {**index("one")[0], "KeySchema": [*key("id"), {"AttributeName": "b", "KeyType": "RANGE"}]}
    ],
}
READS, WRITES = (
    {"ReadCapacityUnits": 2},
    {
        "WriteCapacityAutoScalingSettings": {
            "MinCapacity": 2,
            "MaxCapacity": 9,
            "TargetTrackingScalingPolicyConfiguration": {"TargetValue": 50},
        }
    },
)
PROVISIONED = {
    "BillingMode": "PROVISIONED",
    "Replicas.ReadProvisionedThroughputSettings": READS,
    "WriteProvisionedThroughputSettings": WRITES,
}
PROVISIONED_INDEX = {
    **PROVISIONED,
    "GlobalSecondaryIndexes": [{**index("one")[0], "WriteProvisionedThroughputSettings": WRITES}],
    "Replicas.GlobalSecondaryIndexes": [{"IndexName": "one", "ReadProvisionedThroughputSettings": READS}],
}
METRIC = {"MetricStat": {"Metric": {"MetricName": "m", "Namespace": "n"}, "Period": 60, "Stat": "Sum"}, "Id": "m"}
LOGIN = {"AuthParameters.ApiKeyAuthParameters": None}
BASIC = {
    **LOGIN,
    "AuthorizationType": "BASIC",
    "AuthParameters.BasicAuthParameters": {"Username": "u", "Password": "p"},
}
OAUTH = {
    **LOGIN,
    "AuthorizationType": "OAUTH_CLIENT_CREDENTIALS",
    "AuthParameters.OAuthParameters": {
        "AuthorizationEndpoint": "https://a.example.com",
        "HttpMethod": "POST",
        "ClientParameters": {"ClientID": "i", "ClientSecret": "s"},
    },
}
PROXY = {"Integration": {"Type": "HTTP_PROXY", "IntegrationHttpMethod": "GET", "Uri": "http://127.0.0.1:1"}}
PEER = {"..CidrIp": None}

# The other properties that a probe needs, if its path goes through a match. `PATH=VALUE` matches one value. A place
# that starts with `.` is in the match, and with `..` beside it. None removes a property.
CONTEXTS = {
    r"Function\.Code\.S3\w+|Code\.SourceKMSKeyArn": {"Code": {"S3Bucket": BUCKET, "S3Key": "code.zip"}},
    r"Function\.Code\.ImageUri": {"Code": {}, "PackageType": "Image", "Runtime": None, "Handler": None},
    r"Function\.(FunctionScalingConfig|PublishToLatestPublished)": {"CapacityProviderConfig": CAPACITY_PROVIDER},
    r"FunctionScalingConfig": {".MinExecutionEnvironments": 1, ".MaxExecutionEnvironments": 9},
    r"Function\.(VpcConfig|FileSystemConfigs)": {
        "VpcConfig": {"SubnetIds": [shared("Subnet")], "SecurityGroupIds": [att("g", "GroupId")]}
    },
    r"redrivePermission=byQueue": {"..sourceQueueArns": [att("z")]},
    r"LogFormat=Text": {"..ApplicationLogLevel": None},
    r"RuntimeVersionArn": {"..UpdateRuntimeOn": "Manual"},
    r"Mapping\.AmazonManagedKafkaEventSourceConfig": {**KAFKA, "EventSourceArn": arn("kafka", "cluster/c/1")},
    r"Mapping\.(SelfManaged\w+|Topics)": SELF_MANAGED,
    r"Mapping\.Queues": {**CREDENTIALS, "EventSourceArn": arn("mq", "broker:b:b-1")},
    r"Mapping\.DocumentDBEventSourceConfig": {
        **CREDENTIALS,
        "EventSourceArn": arn("rds", "cluster:c"),
        "StartingPosition": "LATEST",
        ".DatabaseName": "d",
    },
    r"Mapping\.StartingPosition(Timestamp|=AT_TIMESTAMP)": {
        "EventSourceArn": att("S"),
        "StartingPosition": "AT_TIMESTAMP",
        "StartingPositionTimestamp": 7,
    },
    r"Version\.FunctionScalingConfig": {"FunctionName": ref("f")},
    r"PropagateTags\.Mode=None": {"..ExplicitTags": None},
    r"ScalingPolicies": {"..ScalingMode": "Manual"},
    r"LocalSecondaryIndexes": SORTED,
    r"NonKeyAttributes|ProjectionType=INCLUDE": {"..ProjectionType": "INCLUDE", "..NonKeyAttributes": ["probe"]},
    r"::Table\.BillingMode=PROVISIONED": {"ProvisionedThroughput": capacity(1)},
    r"Indexes\.ProvisionedThroughput": {"BillingMode": "PROVISIONED", "ProvisionedThroughput": capacity(1)},
    r"ImportSourceSpecification\.InputFormatOptions": {"..InputFormat": "CSV"},
    r"ImportSourceSpecification": {".S3BucketSource": {"S3Bucket": BUCKET, "S3KeyPrefix": "items/"}},
    r"Replicas\.GlobalSecondaryIndexes": {"GlobalSecondaryIndexes": index("one"), ".IndexName": "one"},
    r"Indexes\.\w+ProvisionedThroughputSettings": PROVISIONED_INDEX,
    r"(Table|Replicas)\.\w+ProvisionedThroughputSettings|GlobalTable\.BillingMode=PROVISIONED": PROVISIONED,
    r"Replicas\..*ReadCapacityAutoScalingSettings": {"..ReadCapacityUnits": None},
    r"GlobalTable\.(GlobalSecondaryIndexes\.)?ReadProvisionedThroughputSettings": {
        "Replicas": [{"Region": "us-east-1"}],
        "ReadProvisionedThroughputSettings": READS,
    },
    r"Replicas\.ReplicaStreamSpecification": {"StreamSpecification.StreamViewType": "KEYS_ONLY"},
    r"Replicas\.SSESpecification": {"SSESpecification": {"SSEEnabled": True, "SSEType": "KMS"}},
    r"RecoveryPeriodInDays": {"..PointInTimeRecoveryEnabled": True},
    r"StreamMode=ON_DEMAND": {"ShardCount": None},
    r"Bucket\.AccessControl": {
        "OwnershipControls.Rules": [{"ObjectOwnership": "ObjectWriter"}],
        "PublicAccessBlockConfiguration.BlockPublicAcls": False,
    },
    r"LifecycleConfiguration\.Rules": {".ObjectSizeGreaterThan": None},
    r"Rules\.(ExpirationDate|ExpiredObjectDeleteMarker|Transitions?)": {"..ExpirationInDays": None},
    r"Rules\.(NoncurrentVersion)?Transitions?": {".TransitionInDays": 90},
    r"TransitionDate": {"..TransitionInDays": None},
    r"DefaultRetention\.Years": {"..Days": None},
    r"Secret\.GenerateSecretString": {"SecretString": None, ".SecretStringTemplate": "{}", ".GenerateStringKey": "k"},
    r"HostedRotationLambda": {"RotationLambdaARN": None},
    r"AutomaticallyAfterDays": {"..ScheduleExpression": None},
    r"Alarm\.Metrics": {"Metrics": [METRIC], **dict.fromkeys(["MetricName", "Namespace", "Period", "Statistic"])},
    r"Metrics\.Expression": {"Metrics": [{"Id": "e", "Expression": "m * 2"}, {**METRIC, "ReturnData": False}]},
    r"ExtendedStatistic": {"Statistic": None},
    r"WarmUpConfiguration": {".WarmUpPeriodDurationInMinutes": 7},
    r"MetricTransformations\.Dimensions": {"FilterPattern": "{ $.a = 1 }", ".Value": "$.a"},
    r"SubscriptionFilter\.RoleArn": {"DestinationArn": att("k")},
    r"EventBusPolicy\.(Action|Condition|Principal)": {
        "Statement": None,
        "Action": "events:PutEvents",
        "Principal": "*",
    },
    r"EventBusPolicy\.Condition": {".Type": "StringEquals", ".Key": "aws:PrincipalOrgID", ".Value": "o-1234567890"},
    r"BasicAuthParameters|AuthorizationType=BASIC": BASIC,
    r"\.OAuthParameters|=OAUTH_CLIENT_CREDENTIALS": OAUTH,
    r"FlexibleTimeWindow\.Mode=OFF": {"..MaximumWindowInMinutes": None},
    r"Pipe\.LogConfiguration": {".Level": "INFO", ".CloudwatchLogsLogDestination.LogGroupArn": shared("Logs1")},
    r"SourceParameters\.KinesisStreamParameters": stream_source(att("k")),
    r"SourceParameters\.DynamoDBStreamParameters": stream_source(att("t", "StreamArn")),
    r"KinesisStreamParameters\.StartingPosition(Timestamp|=AT_TIMESTAMP)": {
        "..StartingPosition": "AT_TIMESTAMP",
        "..StartingPositionTimestamp": "2020-01-01T00:00:00Z",
    },
    r"MQBrokerParameters": {**broker("mq", "broker:b:b-1"), ".Credentials.BasicAuth": ref("s")},
    r"ManagedStreamingKafkaParameters": {**broker("kafka", "cluster/c/1"), ".StartingPosition": "LATEST"},
    r"SelfManagedKafkaParameters": {
        **broker("", ""),
        "Source": "smk://kafka.example.com:9092",
        ".StartingPosition": "LATEST",
    },
    r"BodyS3Location": {".Bucket": BUCKET, ".Key": "api.json"},
    r"V2::Api\.BodyS3Location": {"Name": None, "ProtocolType": None},
    r"V2::Api\.(RouteKey|CredentialsArn)": {"Target": FUNCTION},
    r"CorsConfiguration\.AllowCredentials|Cors\.AllowCredentials": {"..AllowOrigins": ["https://a"]},
    r"ProtocolType=WEBSOCKET": {"RouteSelectionExpression": "$request.body.action"},
    r"Route\.AuthorizationType=CUSTOM": {"AuthorizerId": ref("Z")},
    r"AuthorizerType=JWT": {
        "JwtConfiguration": {"Issuer": "https://a", "Audience": ["a"]},
        "IdentitySource": ["$request.header.A"],
    },
    r"Type=COGNITO_USER_POOLS": {"ProviderARNs": [shared("Pool1")], "AuthorizerUri": None},
    r"Integration\.(IntegrationHttpMethod|ResponseTransferMode|Type=HTTP\w*)": PROXY,
    r"Integration\.Type=AWS\w*": {
        "..IntegrationHttpMethod": "POST",
        "..Uri": CASES["ApiGateway::Authorizer"].base["AuthorizerUri"],
    },
    r"DeploymentCanarySettings": {"StageName": after("d", "earlier")},
    r"StageDescription\.MethodSettings": {".ResourcePath": "/~1a", ".HttpMethod": "GET", ".MetricsEnabled": True},
    r"Quota\.Period=DAY": {"..Offset": None},
    r"SecurityGroup\.SecurityGroupEgress": {"VpcId": VPC},
    r"gress\.(CidrIpv6|\w+PrefixListId|\w+SecurityGroup(Id|Name))": PEER,
    r"SourceSecurityGroupOwnerId": {**PEER, "..SourceSecurityGroupId": att("g", "GroupId")},
    r"::SecurityGroupIngress\.GroupName": {"GroupId": None},
    r"DeliveryStream\.(?!Extended)\w+DestinationConfiguration": {"ExtendedS3DestinationConfiguration": None},
    r"DeliveryStream\.S3DestinationConfiguration": {"S3DestinationConfiguration": destination()},
    r"(DataFormatConversion|DynamicPartitioning)Configuration": {".Enabled": True},
    r"ProcessingConfiguration\.Processors": {
        "..Enabled": True,
        ".Type": "Lambda",
        ".Parameters": [{"ParameterName": "LambdaArn", "ParameterValue": FUNCTION}],
    },
    r"ConfigurationInput\.KeyARN": {"..KeyType": "CUSTOMER_MANAGED_CMK"},
    r"UserPool\.Schema": {".Name": "nickname", ".AttributeDataType": "String"},
    r"LambdaConfig\.\w+\.Lambda(Arn|Version)": {"..LambdaArn": FUNCTION, "..LambdaVersion": "V1_0"},
    r"UserPoolAddOns": {".AdvancedSecurityMode": "AUDIT"},
    r"RefreshTokenRotation": {".Feature": "DISABLED"},
    r"CustomDomainConfig": {".CertificateArn": CERTIFICATES[0]},
    r"ValidationData": {".Name": "probe"},
    r"StateMachine\.Definition(S3Location)?": {"DefinitionString": None},
    r"DefinitionS3Location": {".Bucket": BUCKET, ".Key": "flow.json"},
    r"StepFunctions::\w+\.EncryptionConfiguration": {
        "EncryptionConfiguration": {"Type": "CUSTOMER_MANAGED_KMS_KEY", "KmsKeyId": shared("Key1")}
    },
    r"EncryptionConfiguration\.Type=AWS_OWNED_KEY": {"..KmsKeyId": None},
    r"DeploymentPreference": {"RoutingConfiguration": None, ".Type": "ALL_AT_ONCE"},
    r"DeploymentPreference\.(Interval|Percentage)": {"..Type": "LINEAR"},
}

# What Hearth lacks, although no placeholder is possible, because the rest of the resource would be incomplete.
ESSENTIAL = [
    r"DeliveryStream\.(?!S3|ExtendedS3)\w+DestinationConfiguration",
    r"Alarm\.(ThresholdMetricId|EvaluationCriteria|ComparisonOperator=\w+(Upper|Lower)Threshold)",
    r"Processors\.Type=(?!Lambda|Append)\w+",
]
# Why a service rejects a probe, although Hearth has the setting or AWS would reject it too.
INVALID = {
    "refers to something that does not exist": [
        r"Function\.(Code\.ImageUri|ImageConfig|PackageType=Image)|RuntimeVersionArn|UpdateRuntimeOn=Manual",
        r"PrefixListId|CloneFrom|CodeSha256|V2::Deployment\.StageName|Alias\.RoutingConfig",
    ],
    "contradicts another property": [
        r"KeyType=RANGE|LocalSecondaryIndexes\.KeySchema|KeyUsage=(?!ENCRYPT)\w+|IntegrationType=(AWS|HTTP|MOCK)",
        r"AllowedFirstAuthFactors=(?!.*PASSWORD).*",
    ],
}
# Why no service reports the value of a probe, although it has an effect.
UNREPORTED = {
    INPUT: [
        r"(Function\.Code|LayerVersion\.Content)\.(S3\w+|ZipFile)|Function\.PublishToLatestPublished",
        r"Api\.(BasePath|Body|BodyS3Location|CredentialsArn|FailOnWarnings|Mode|Parameters|Target)",
        r"StateMachine\.DefinitionS3Location|StateMachineRevisionId|DeploymentPreference\.Type=ALL_AT_ONCE",
        r"GenerateSecretString|GenerateSecret|GenerateDistinctId|AccessKey\.Serial|Table\.ImportSourceSpecification",
        r"UserPoolUser\.(ClientMetadata|DesiredDeliveryMediums|ForceAliasCreation|MessageAction|ValidationData)",
        r"EmptyOnDelete|BypassPolicyLockoutSafetyCheck|PendingWindowInDays|BlockPublicPolicy|RotateImmediatelyOnUpdate",
    ],
    "the service reports it in another form": [
        r"Bucket\.AccessControl|Tier=Intelligent-Tiering|StartingPositionTimestamp|PointInTimeRecoveryEnabled",
        r"Transition\.TransitionDate|Ingress\.(SourceSecurity)?GroupName",
        r"StageDescription\.MethodSettings\.(HttpMethod|ResourcePath)|GatewayResponse\.ResponseType",
    ],
    "is a secret": [r"AuthParameters\..*(ApiKeyValue|Password|ClientSecret)"],
    "is how Hearth always works": [r"DeliveryStreamType=DirectPut|EndpointAccessMode=BASIC|KeyType=API_KEY"],
}
