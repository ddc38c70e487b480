"""Each grant method of CDK and each policy template of SAM allows the calls that it is meant for, and no others.

tests/sdk/grants/app.js has a stack for each subject, with a construct and its sibling. A role with one grant on the
construct makes all calls of `support.grant_calls` on both. The grant's own calls must succeed on the construct. All
others must be denied, except that a call with a `*` is allowed on the sibling too.
"""

import fnmatch
import json
import os
import re
import types

import pytest

from support import grant_calls as calls
from support.checks import findings, rejections
from support.harness import Cluster, zipped
from support.principals import ACCOUNT, DENIALS, Principal, error_of, trust
from support.sdks import PROGRAM_SECONDS, SOURCES, run
from support.stacks import ended
from support.tools import SAM, node_modules, venv

pytestmark = pytest.mark.long

SERVER = """const [host, port] = process.env.AWS_LAMBDA_HTTP_ENDPOINT.split(":");
require("http").createServer((_, response) => response.end()).listen(port, host);
"""

GET_OBJECT = "Get GetElsewhere Head HeadBucket List GetLocation"
READ_BUCKET = f"{GET_OBJECT} GetVersion GetTags GetAcl GetAttributes ListVersions ListUploads ListParts"
PUT_OBJECT = "Put StartUpload UploadPart CompleteUpload"
PUT_BUCKET = f"{PUT_OBJECT} PutWithTags PutTags AbortUpload"
DELETE_OBJECT = "Delete DeleteMany DeleteVersion"
BUCKET = {
    "grantRead grants.read": READ_BUCKET,
    "grantRead,in/*": READ_BUCKET.replace("GetElsewhere", ""),
    "grantPut grants.put": PUT_BUCKET,
    "grantPutAcl grants.putAcl": "PutAcl",
    "grantDelete grants.delete": DELETE_OBJECT,
    "grantWrite grants.write": f"{PUT_BUCKET} {DELETE_OBJECT}",
    "grantReadWrite grants.readWrite": f"{READ_BUCKET} {PUT_BUCKET} {DELETE_OBJECT} Copy",
}
SAM_BUCKET = {
    "S3ReadPolicy": f"{GET_OBJECT} GetVersion GetLifecycle",
    "S3WritePolicy": f"{PUT_OBJECT} PutAcl PutLifecycle",
    "S3CrudPolicy": f"{GET_OBJECT} {PUT_OBJECT} GetVersion GetLifecycle PutLifecycle PutAcl Copy Delete DeleteMany",
    "S3FullAccessPolicy": f"{GET_OBJECT} {PUT_OBJECT} GetVersion GetLifecycle PutLifecycle PutAcl Copy"
    " Delete DeleteMany GetAcl GetTags PutTags PutWithTags",
}

GET_ITEM = "Get GetByArn GetBatch GetTransaction Query QueryIndex Scan ScanIndex Describe"
PUT_ITEM = "Put PutBatch PutTransaction Update"
READ_CHANGES = "DescribeStream GetIterator GetRecords"
TABLE = {
    "grantReadData grants.readData": f"{GET_ITEM} Check",
    "grantWriteData grants.writeData": f"{PUT_ITEM} Delete Describe",
    "grantReadWriteData grants.readWriteData": f"{GET_ITEM} {PUT_ITEM} Check Delete",
    "grantFullAccess grants.fullAccess": f"{GET_ITEM} {PUT_ITEM} Check Delete Select UpdateTable",
}
TABLE_STREAM = {"grantStreamRead": f"{READ_CHANGES} ListStreams*", "grantTableListStreams": "ListStreams*"}

CONSUME = "Receive Delete DeleteBatch Extend ExtendBatch GetAttributes"
QUEUE = {
    "grantSendMessages grants.sendMessages": "Send SendBatch GetAttributes GetUrl",
    "grantConsumeMessages grants.consumeMessages": f"{CONSUME} GetUrl",
    "grantPurge grants.purge": "Purge GetAttributes GetUrl",
}
PUBLISH = "Publish PublishToTarget PublishBatch"
TOPIC = {"grantPublish grants.publish": PUBLISH, "grantSubscribe grants.subscribe": "Subscribe"}

READ_RECORDS = "Describe DescribeSummary GetIterator GetRecords"
STREAM = {
    "grantRead": f"{READ_RECORDS} ListShards",
    "grantWrite": "Put PutBatch ListShards",
    "grantReadWrite": f"{READ_RECORDS} ListShards Put PutBatch",
}

GET_SECRET = "Get GetByName GetCurrent GetPending"
SECRET = {
    "grantRead": f"{GET_SECRET} Describe",
    'grantRead,["AWSCURRENT"]': "Get GetByName GetCurrent",
    "grantWrite": "Put Update Label",
}
GET_PARAMETER = "Get GetVersion GetMany"
PARAMETER = {"grantRead": f"{GET_PARAMETER} GetHistory", "grantWrite": "Put"}

ENCRYPT = "Encrypt ReEncrypt DataKey EncryptedDataKey"
KEY = {"grantEncrypt": ENCRYPT, "grantDecrypt": "Decrypt", "grantEncryptDecrypt": f"{ENCRYPT} Decrypt"}
SIGNING_KEY = {"grantSign": "Sign", "grantVerify": "Verify", "grantSignVerify": "Sign Verify"}
HMAC_KEY = {"grantGenerateMac": "Generate", "grantVerifyMac": "Verify"}

INVOKE = "Invoke InvokeAsync InvokeStream"
INVOKE_ANY = f"{INVOKE} InvokeLatest InvokeVersion InvokeAlias"
RESPOND = "Heartbeat Succeed Fail"
API_KEY = {"grantRead": "Get", "grantWrite": "Update", "grantReadWrite": "Get Update"}


def with_helpers(grants):
    """Adds `grants.read` to `grantRead`, and so on."""
    return {f"{name} grants.{name[5].lower()}{name[6:]}": allowed for name, allowed in grants.items()}


# For each subject: its calls, and the names of those that each grant allows. A key has equivalent grants. A method's
# further arguments follow after commas, and the names of SAM's templates have "Policy" in them.
SUBJECTS = {
    "Account": (
        calls.account,
        {
            "Metric.grantPutMetricData CloudWatchPutMetricPolicy": "PutMetricData*",
            "AuthorizationToken.grantRead": "Login*",
            "EventBus.grantAllPutEvents": "PutEvents*",
            "CloudFormationDescribeStacksPolicy": "DescribeStack*",
            "CloudWatchDashboardPolicy": "GetDashboard* ListDashboards* PutDashboard* ListMetrics*",
            "CloudWatchDescribeAlarmHistoryPolicy": "DescribeAlarmHistory*",
            "CostExplorerReadOnlyPolicy": "GetCostAndUsage* GetDimensionValues*",
            "EC2DescribePolicy": "DescribeRegions*",
            "OrganizationsListAccountsPolicy": "ListAccounts*",
            "VPCAccessPolicy": "DescribeNetworkInterfaces*",
        },
    ),
    "Activity": (
        calls.activity,
        {
            "grant,states:GetActivityTask": "Poll",
            "grant,states:SendTaskSuccess,states:SendTaskFailure,states:SendTaskHeartbeat": RESPOND,
            # This has the ARN of the state machine, which does not cover the tasks of its activities.
            "StepFunctionsCallbackPolicy": "",
        },
    ),
    "ApiKey": (calls.api_key, with_helpers(API_KEY)),
    "Bucket": (calls.bucket, BUCKET | SAM_BUCKET),
    "BucketForAll": (calls.bucket, {"grantPublicAccess,in/* grants.publicAccess,in/*": "Get Head"}),
    "BucketWithKey": (calls.bucket, BUCKET),
    "BucketWithManagedKey": (calls.bucket, {"grantReadWrite": BUCKET["grantReadWrite grants.readWrite"]}),
    "DeliveryStream": (
        calls.delivery_stream,
        {
            "grantPutRecords grants.putRecords FirehoseWritePolicy": "Put PutBatch",
            "FirehoseCrudPolicy": "Put PutBatch Describe",
        },
    ),
    "EventBus": (
        calls.event_bus,
        {"grantPutEventsTo EventBridgePutEventsPolicy": "Put PutByArn", "grants.allPutEvents": "Put* PutByArn*"},
    ),
    "EventBusWithKey": (calls.event_bus, {"grantPutEventsTo": "Put PutByArn"}),
    "Function": (
        calls.function,
        {
            "grantInvoke LambdaInvokePolicy": INVOKE_ANY,
            "grantInvokeLatestVersion": f"{INVOKE} InvokeLatest",
            "grantInvokeVersion,VERSION": "InvokeVersion",
            "grantInvokeUrl": "Url",
        },
    ),
    "FunctionAlias": (calls.function, {"grantInvoke": "InvokeAlias", "grantInvokeUrl": "AliasUrl"}),
    "FunctionUrl": (calls.function, {"grantInvokeUrl": "Url"}),
    "FunctionVersion": (calls.function, {"grantInvoke": "InvokeVersion"}),
    "HmacKey": (calls.hmac_key, with_helpers(HMAC_KEY)),
    "HmacKeyAlias": (calls.hmac_key, HMAC_KEY),
    "HttpRoute": (calls.api, {"grantInvoke": "Route"}),
    "Key": (
        calls.key,
        with_helpers({**KEY, "grantAdmin": "Describe EnableRotation GetPolicy"})
        | {
            "KMSDecryptPolicy": "Decrypt",
            "KMSEncryptPolicy": "Encrypt",
            "KMSEncryptPolicy_v2": "Encrypt DataKey EncryptedDataKey",
        },
    ),
    "KeyAlias": (calls.key, KEY),
    "KeyAliasImported": (calls.key, KEY),
    "LogGroup": (
        calls.log_group,
        with_helpers({"grantRead": "Get Filter DescribeStreams", "grantWrite": "CreateStream Put"})
        | {"FilterLogEventsPolicy": "Filter"},
    ),
    "Parameter": (calls.parameter, PARAMETER | {"SSMParameterReadPolicy": f"{GET_PARAMETER} Describe*"}),
    "ParameterList": (
        calls.parameter,
        PARAMETER | {"SSMParameterWithSlashPrefixReadPolicy": f"{GET_PARAMETER} Describe*"},
    ),
    "ParameterWithKey": (calls.parameter, PARAMETER | {"SSMParameterWithSlashPrefixReadPolicy": "Describe*"}),
    "Queue": (calls.queue, QUEUE | {"SQSPollerPolicy": CONSUME, "SQSSendMessagePolicy": "Send SendBatch"}),
    # SAM's templates have no permission for the key.
    "QueueWithKey": (calls.queue, QUEUE | {"SQSSendMessagePolicy": ""}),
    "QueueWithManagedKey": (calls.queue, QUEUE),
    "Repository": (
        calls.repository,
        # Images are in the operator's registry, so pulling and pushing need only the login.
        {"grantRead": "Describe DescribeImages", "grantPull grantPush grantPullPush": "Login*"},
    ),
    "RestMethod": (calls.api, {"grantExecute": "Route"}),
    "Role": (calls.role, with_helpers({"grantAssumeRole": "Assume", "grantPassRole": "Pass"})),
    "ScheduleGroup": (
        calls.schedule_group,
        with_helpers(
            {"grantReadSchedules": "Get", "grantWriteSchedules": "Create Update", "grantDeleteSchedules": "Delete"}
        ),
    ),
    "Secret": (calls.secret, SECRET | {"AWSSecretsManagerGetSecretValuePolicy": GET_SECRET}),
    "SecretWithKey": (calls.secret, SECRET | {"AWSSecretsManagerGetSecretValuePolicy": ""}),
    "SecretWithRotation": (
        calls.secret,
        {"AWSSecretsManagerRotationPolicy": f"{GET_SECRET} Describe Put Label GetRandomPassword*"},
    ),
    "SigningKey": (calls.signing_key, with_helpers(SIGNING_KEY)),
    "SigningKeyAlias": (calls.signing_key, SIGNING_KEY),
    "StateMachine": (
        calls.state_machine,
        {
            "grantStartExecution grants.startExecution StepFunctionsExecutionPolicy": "Start",
            "grantRead grants.read": "Describe* List DescribeExecution DescribeForExecution History",
            "grantTaskResponse grants.taskResponse StepFunctionsCallbackPolicy": RESPOND,
            "grantExecution,states:StopExecution grants.execution,states:StopExecution": "Stop",
            "grantRedriveExecution": "Redrive",
            # CDK gives this one the ARN of the state machine, but AWS authorizes a redrive for the execution.
            "grants.redriveExecution": "",
        },
    ),
    "StateMachineExpress": (
        calls.express,
        {
            "grantStartSyncExecution grants.startSyncExecution": "StartSync",
            "StepFunctionsExecutionPolicy_v2": "Start StartSync",
        },
    ),
    "StateMachineWithKey": (calls.state_machine, {"grantStartExecution": "Start", "grantTaskResponse": RESPOND}),
    "Stream": (
        calls.stream,
        STREAM
        | {
            "KinesisStreamReadPolicy": f"{READ_RECORDS} ListStreams* DescribeLimits*",
            "KinesisCrudPolicy": "Describe DescribeSummary GetIterator Put PutBatch Tag",
        },
    ),
    "StreamConsumer": (calls.stream_consumer, {"grantRead": "Describe Subscribe"}),
    "StreamSource": (calls.stream, {"grantRead": STREAM["grantRead"]}),
    "StreamWithKey": (calls.stream, STREAM),
    "Table": (
        calls.table,
        TABLE
        | TABLE_STREAM
        | {
            "streamGrants.read": f"{READ_CHANGES} ListStreams*",
            "streamGrants.list": "ListStreams*",
            "DynamoDBReadPolicy": GET_ITEM,
            "DynamoDBWritePolicy": PUT_ITEM,
            "DynamoDBCrudPolicy": f"{GET_ITEM} {PUT_ITEM} Check Delete",
            "DynamoDBReconfigurePolicy": "UpdateTable",
            "DynamoDBStreamReadPolicy": f"{READ_CHANGES} ListStreams",
        },
    ),
    "TableBackups": (
        calls.backups,
        {
            # AWS's guide: "You cannot grant permissions for the ListBackups action on a specific table."
            "DynamoDBBackupFullAccessPolicy": "Create Describe Delete DescribeContinuous",
            # AWS's reference also requires the action on the new table, which this template lacks.
            "DynamoDBRestoreFromBackupPolicy": "",
        },
    ),
    # This construct allows ListStreams on the ARN of one stream, which covers no list.
    "TableV2": (calls.table, TABLE | {"grantStreamRead": READ_CHANGES, "grantTableListStreams": ""}),
    "TableWithKey": (calls.table, TABLE | TABLE_STREAM),
    "TableWithManagedKey": (calls.table, {"grantReadWriteData": TABLE["grantReadWriteData grants.readWriteData"]}),
    "Topic": (
        calls.topic,
        TOPIC
        | {"SNSPublishMessagePolicy": PUBLISH, "SNSCrudPolicy": f"{PUBLISH} Subscribe ListSubscriptions SetAttributes"},
    ),
    "TopicWithKey": (calls.topic, TOPIC | {"SNSPublishMessagePolicy": ""}),
    "UserPool": (calls.user_pool, {"grant,cognito-idp:AdminCreateUser": "CreateUser"}),
    "WebFunctionEndpoint": (calls.web_function, {"grants.invoke": "Request"}),
    "WebSocketApi": (calls.web_socket, {"grantManageConnections": "Post Get Delete"}),
    "WebSocketApiKey": (calls.api_key, API_KEY),
    "WebSocketStage": (calls.web_socket, {"grantManagementApiAccess": "Post Get Delete"}),
}

# The grant methods and templates that no subject has, by the reason.
NOT_SWEPT = {
    "Its caller chooses the actions": "*.grant *.actions *.actionsOn* *.grantOnKey *.grantStream",
    "It is private, or only repeats another": "kms.KeyGrants.*rantee* *.grantActions *.arnFor* *.executionArn"
    " *.grantServiceKeyUsage iam.LazyRole*.* *.grantInvokeCompositePrincipal"
    " *.grantLogGroupAccess *.grantDurableExecutionKeyAccess",
    "Hearth has no spaces of CloudWatch": "cloudwatch.Space*",
    "Hearth has no machine images": "AMIDescribePolicy EC2CopyImagePolicy",
    "Hearth has no VPC endpoints": "*.grantInvokeFromVpcEndpointsOnly",
    "Hearth has no public gallery": "ecr.PublicGallery*",
    "Hearth does not replicate tables or buckets": "*.multiAccountReplication* s3.*eplicationPermission",
}
# The values of a construct for the parameters of SAM's templates. The default is its name.
SAM_PARAMETERS = {"KeyId": "id", "SecretArn": "arn"}
SERVICES = re.compile(
    "(apigateway|ce|cloudformation|cloudtrail|cloudwatch|cognito-idp|dynamodb|ec2|ecr|events|execute-api|firehose|iam"
    "|kinesis|kms|lambda|logs|organizations|pipes|s3|scheduler|secretsmanager|sns|sqs|ssm|states|sts|xray):"
)


def grants_of(subject, of_sam):
    """Returns the allowed calls by grant, for either SAM or CDK."""
    grants = {grant: allowed.split() for names, allowed in SUBJECTS[subject][1].items() for grant in names.split()}
    return {grant: allowed for grant, allowed in grants.items() if ("Policy" in grant) == of_sam}


@pytest.fixture(scope="module")
def synthesized(tmp_path_factory):
    folder = tmp_path_factory.mktemp("grants")
    wanted = json.dumps({subject: list(grants_of(subject, of_sam=False)) for subject in SUBJECTS})
    env = {**os.environ, "NODE_PATH": str(node_modules("cdk"))}
    run(["node", SOURCES / "grants" / "app.js", folder, wanted], PROGRAM_SECONDS, env=env)
    return folder


@pytest.fixture(scope="module")
def templates():
    (path,) = venv(SAM).glob("lib/*/site-packages/samtranslator/policy_templates_data/policy_templates.json")
    return json.loads(path.read_text())["Templates"]


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    """The root user of a cluster of its own, in which names need not be unique."""
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        keys = {"AccessKeyId": cluster.info["access_key_id"], "SecretAccessKey": cluster.info["secret_access_key"]}
        root = Principal(cluster, keys)
        root.s3.create_bucket(Bucket="grants")
        root.s3.put_object(Bucket="grants", Key="server.zip", Body=zipped({"index.js": SERVER}))
        yield root


def sam_role(name, template, outputs):
    """Returns a role with a policy template, whose parameters name the granted construct."""
    values = {parameter: SAM_PARAMETERS.get(parameter, "name") for parameter in template["Parameters"]}
    values = {parameter: outputs.get(f"Granted{value}", {}).get("Value") for parameter, value in values.items()}
    if "Grantedrotator" in outputs:
        values["FunctionName"] = outputs["Grantedrotator"]["Value"]
    if "TableName" in values:
        values["StreamName"] = {"Fn::Select": [3, {"Fn::Split": ["/", outputs["Grantedstream"]["Value"]]}]}

    document = json.loads(json.dumps(template["Definition"]), object_hook=lambda one: values.get(one.get("Ref"), one))
    properties = {
        "RoleName": name,
        "AssumeRolePolicyDocument": json.loads(trust({"AWS": ACCOUNT})),
        "Policies": [{"PolicyName": "own", "PolicyDocument": document}],
    }
    return {"Type": "AWS::IAM::Role", "Properties": properties}


def deploy(root, subject, template):
    """Returns the values of the granted construct and of its sibling."""
    root.s3.put_object(Bucket="grants", Key=subject, Body=json.dumps(template))
    url = f"https://grants.s3.amazonaws.com/{subject}"
    root.cloudformation.create_stack(StackName=subject, TemplateURL=url, Capabilities=["CAPABILITY_NAMED_IAM"])
    outputs = ended(root.cloudformation, subject, "CREATE_COMPLETE").get("Outputs", [])

    def values(side):
        own = (one for one in outputs if one["OutputKey"].startswith(side))
        return types.SimpleNamespace(**{one["OutputKey"].removeprefix(side): one["OutputValue"] for one in own})

    return values("Granted"), values("Sibling")


def mistakes(all_calls, allowed):
    """Yields each call that should succeed and fails, or should be denied and is not."""
    assert allowed <= set(all_calls)
    for name, call in all_calls.items():
        code, message = error_of(call)
        is_denied = code.startswith((*DENIALS, "KMS.AccessDenied", "KMSAccessDenied")) or "not authorized" in message
        if code if name in allowed else not is_denied:
            yield f"{name}: {code or 'allowed'} {message}"


@pytest.mark.parametrize("subject", SUBJECTS)
def test_a_grant_allows_its_calls_and_no_others(root, synthesized, templates, subject):
    path = synthesized / f"{subject}.template.json"
    template = json.loads(path.read_text())
    grants = [*grants_of(subject, of_sam=False).items(), *grants_of(subject, of_sam=True).items()]
    for index, (grant, _) in enumerate(grants):
        if grant in templates:
            role = sam_role(f"{subject}-{index}", templates[grant], template.get("Outputs", {}))
            template["Resources"][f"Grantee{index}"] = role
    path.write_text(json.dumps(template, indent=1))
    assert not rejections(findings(path))
    granted, sibling = deploy(root, subject, template)

    found, calls_on = [], SUBJECTS[subject][0]
    for index, (grant, allowed) in enumerate(grants):
        session = root.sts.assume_role(RoleArn=f"arn:aws:iam::{ACCOUNT}:role/{subject}-{index}", RoleSessionName="test")
        caller = Principal(root.cluster, session["Credentials"])
        own = {name.rstrip("*") for name in allowed}
        found += [f"{grant} {one}" for one in mistakes(calls_on(caller, root, granted), own)]

        on_sibling = {name: call for name, call in calls_on(caller, root, sibling).items() if name in own}
        anywhere = {name.rstrip("*") for name in allowed if name.endswith("*")}
        found += [f"{grant}, on the sibling, {one}" for one in mistakes(on_sibling, anywhere)]
    assert not found, "\n".join(found)


def test_each_grant_is_swept_or_has_a_reason(synthesized, templates):
    methods = json.loads((synthesized / "methods.json").read_text())
    of_sam = [name for name, template in templates.items() if re.search(f'"{SERVICES.pattern}', json.dumps(template))]
    swept = {*methods["swept"], *(grant for subject in SUBJECTS for grant in grants_of(subject, of_sam=True))}
    others = {*methods["all"], *of_sam} - swept
    patterns = " ".join(NOT_SWEPT.values()).split()

    assert len(methods["all"]) > 150 and len(of_sam) > 30
    assert sorted(name for name in others if not any(fnmatch.fnmatchcase(name, one) for one in patterns)) == []
    assert [pattern for pattern in patterns if not fnmatch.filter(others, pattern)] == []
