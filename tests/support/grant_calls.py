"""Valid calls on the constructs of tests/sdk/grants/app.js.

Each function takes a caller, the root user and a construct's values, and returns calls by their names. The root user
prepares what a call needs, so the calls succeed in any order.
"""

import contextlib
import json
import time
import types
import urllib.error
import urllib.request
import uuid
from urllib.parse import urlsplit

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from support.principals import error_of


def unique():
    return f"n{uuid.uuid4().hex[:12]}"


def each(response, member):
    """Raises the first error of a batch, whose status is 200 even if entries are denied."""
    for entry in response.get(member, []):
        if code := entry.get("Code") or entry.get("ErrorCode"):
            raise ClientError({"Error": {"Code": code, "Message": str(entry)}}, "batch")


def signed(caller, service, url, method="GET", status=200):
    """Sends a signed request for a URL to the cluster, whatever its host name resolves to."""
    keys, info, parts = caller.credentials, caller.cluster.info, urlsplit(url)
    request = AWSRequest(method, url, headers={"Host": parts.netloc})
    credentials = Credentials(keys["AccessKeyId"], keys["SecretAccessKey"], keys.get("SessionToken"))
    SigV4Auth(credentials, service, info["region"]).add_auth(request)
    try:
        sent = urllib.request.Request(info["endpoint"] + parts.path, headers=dict(request.headers), method=method)
        urllib.request.urlopen(sent, timeout=60).close()
    except urllib.error.HTTPError as error:
        if error.code != status:
            raise ClientError({"Error": {"Code": str(error.code), "Message": error.read().decode()}}, url) from None


def account(caller, root, it):
    period = {"Start": time.strftime("%Y-%m-01"), "End": time.strftime("%Y-%m-%d", time.gmtime(time.time() + 86_400))}
    board = {"DashboardName": "board", "DashboardBody": '{"widgets": []}'}

    def dashboard():
        root.cloudwatch.put_dashboard(**board)
        return "board"

    return {
        "DescribeAlarmHistory": lambda: caller.cloudwatch.describe_alarm_history(),
        "DescribeNetworkInterfaces": lambda: caller.ec2.describe_network_interfaces(),
        "DescribeRegions": lambda: caller.ec2.describe_regions(),
        "DescribeStack": lambda: caller.cloudformation.describe_stacks(StackName="Account"),
        "DescribeStacks": lambda: caller.cloudformation.describe_stacks(),
        "Login": lambda: log_in(caller),
        "GetCostAndUsage": lambda: caller.ce.get_cost_and_usage(
            TimePeriod=period, Granularity="MONTHLY", Metrics=["UnblendedCost"]
        ),
        "GetDashboard": lambda: caller.cloudwatch.get_dashboard(DashboardName=dashboard()),
        "GetDimensionValues": lambda: caller.ce.get_dimension_values(TimePeriod=period, Dimension="SERVICE"),
        "ListAccounts": lambda: caller.organizations.list_accounts(),
        "ListDashboards": lambda: caller.cloudwatch.list_dashboards(),
        "ListMetrics": lambda: caller.cloudwatch.list_metrics(),
        "PutEvents": lambda: event_bus(caller, root, types.SimpleNamespace(name="default"))["Put"](),
        "PutDashboard": lambda: caller.cloudwatch.put_dashboard(**board),
        "PutMetricData": lambda: caller.cloudwatch.put_metric_data(
            Namespace="shop", MetricData=[{"MetricName": "orders", "Value": 1}]
        ),
    }


def api(caller, root, it):
    return {
        "Route": lambda: signed(caller, "execute-api", f"{it.url}items/7"),
        "OtherRoute": lambda: signed(caller, "execute-api", f"{it.url}other"),
    }


def api_key(caller, root, it):
    change = [{"op": "replace", "path": "/description", "value": "new"}]
    return {
        "Get": lambda: caller.apigateway.get_api_key(apiKey=it.id, includeValue=True),
        "Update": lambda: caller.apigateway.update_api_key(apiKey=it.id, patchOperations=change),
        "List": lambda: caller.apigateway.get_api_keys(),
    }


def bucket(caller, root, it):
    s3, at = caller.s3, {"Bucket": it.name}
    tags = {"Tagging": {"TagSet": [{"Key": "a", "Value": "b"}]}}
    rules = {"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 9}}]}

    def new(folder="in"):
        return {**at, "Key": f"{folder}/{unique()}"}

    def version(folder="in"):
        place = new(folder)
        return {**place, "VersionId": root.s3.put_object(**place, Body=b"x")["VersionId"]}

    def stored(folder="in"):
        return {**at, "Key": version(folder)["Key"]}

    def upload():
        place = new()
        return {**place, "UploadId": root.s3.create_multipart_upload(**place)["UploadId"]}

    def complete():
        place = upload()
        part = {"PartNumber": 1, "ETag": root.s3.upload_part(**place, PartNumber=1, Body=b"x")["ETag"]}
        s3.complete_multipart_upload(**place, MultipartUpload={"Parts": [part]})

    def lifecycle():
        root.s3.put_bucket_lifecycle_configuration(**at, LifecycleConfiguration=rules)
        s3.get_bucket_lifecycle_configuration(**at)

    return {
        "Get": lambda: s3.get_object(**stored())["Body"].read(),
        "GetElsewhere": lambda: s3.get_object(**stored("out"))["Body"].read(),
        "GetVersion": lambda: s3.get_object(**version())["Body"].read(),
        "GetTags": lambda: s3.get_object_tagging(**stored()),
        "GetAcl": lambda: s3.get_object_acl(**stored()),
        "GetAttributes": lambda: s3.get_object_attributes(**stored(), ObjectAttributes=["ETag"]),
        "Head": lambda: s3.head_object(**stored()),
        "HeadBucket": lambda: s3.head_bucket(**at),
        "List": lambda: s3.list_objects_v2(**at),
        "ListVersions": lambda: s3.list_object_versions(**at),
        "ListUploads": lambda: s3.list_multipart_uploads(**at),
        "ListParts": lambda: s3.list_parts(**upload()),
        "GetLocation": lambda: s3.get_bucket_location(**at),
        "GetLifecycle": lifecycle,
        "PutLifecycle": lambda: s3.put_bucket_lifecycle_configuration(**at, LifecycleConfiguration=rules),
        "Put": lambda: s3.put_object(**new(), Body=b"x"),
        "PutWithTags": lambda: s3.put_object(**new(), Body=b"x", Tagging="a=b"),
        "PutTags": lambda: s3.put_object_tagging(**stored(), **tags),
        "PutAcl": lambda: s3.put_object_acl(**stored(), ACL="private"),
        "Copy": lambda: s3.copy_object(**new(), CopySource=stored()),
        "StartUpload": lambda: s3.create_multipart_upload(**new()),
        "UploadPart": lambda: s3.upload_part(**upload(), PartNumber=1, Body=b"x"),
        "CompleteUpload": complete,
        "AbortUpload": lambda: s3.abort_multipart_upload(**upload()),
        "Delete": lambda: s3.delete_object(**stored()),
        "DeleteVersion": lambda: s3.delete_object(**version()),
        "DeleteMany": lambda: each(s3.delete_objects(**at, Delete={"Objects": [{"Key": "in/none"}]}), "Errors"),
        "PutBucketTags": lambda: s3.put_bucket_tagging(**at, **tags),
    }


def delivery_stream(caller, root, it):
    firehose, at, record = caller.firehose, {"DeliveryStreamName": it.name}, {"Data": b"x"}
    return {
        "Put": lambda: firehose.put_record(**at, Record=record),
        "PutBatch": lambda: each(firehose.put_record_batch(**at, Records=[record]), "RequestResponses"),
        "Describe": lambda: firehose.describe_delivery_stream(**at),
        "ListTags": lambda: firehose.list_tags_for_delivery_stream(**at),
    }


def event_bus(caller, root, it):
    def put(bus):
        entry = {"EventBusName": bus, "Source": "shop", "DetailType": "order", "Detail": "{}"}
        each(caller.events.put_events(Entries=[entry]), "Entries")

    return {
        "Put": lambda: put(it.name),
        "PutByArn": lambda: put(it.arn),
        "Describe": lambda: caller.events.describe_event_bus(Name=it.name),
    }


def function(caller, root, it):
    def invoke(**members):
        return lambda: caller.lambda_.invoke(**{"FunctionName": it.name, **members})["Payload"].read()

    return {
        "Invoke": invoke(),
        "InvokeAsync": invoke(InvocationType="Event"),
        "InvokeStream": lambda: list(caller.lambda_.invoke_with_response_stream(FunctionName=it.name)["EventStream"]),
        "InvokeLatest": invoke(Qualifier="$LATEST"),
        "InvokeVersion": invoke(Qualifier=it.version),
        "InvokeAlias": invoke(FunctionName=f"{it.name}:live"),
        "Url": lambda: signed(caller, "lambda", it.url),
        "AliasUrl": lambda: signed(caller, "lambda", it.aliasUrl),
        "Get": lambda: caller.lambda_.get_function(FunctionName=it.name),
    }


def key(caller, root, it):
    kms, at = caller.kms, {"KeyId": it.id}

    def blob():
        return {"CiphertextBlob": root.kms.encrypt(**at, Plaintext=b"x")["CiphertextBlob"]}

    def key_id():
        return {"KeyId": root.kms.describe_key(**at)["KeyMetadata"]["KeyId"]}

    return {
        "Encrypt": lambda: kms.encrypt(**at, Plaintext=b"x"),
        "ReEncrypt": lambda: kms.re_encrypt(**blob(), DestinationKeyId=it.id),
        "DataKey": lambda: kms.generate_data_key(**at, KeySpec="AES_256"),
        "EncryptedDataKey": lambda: kms.generate_data_key_without_plaintext(**at, KeySpec="AES_256"),
        "Decrypt": lambda: kms.decrypt(**blob()),
        "Describe": lambda: kms.describe_key(**at),
        "EnableRotation": lambda: kms.enable_key_rotation(**key_id()),
        "GetPolicy": lambda: kms.get_key_policy(**key_id(), PolicyName="default"),
    }


def hmac_key(caller, root, it):
    at = {"KeyId": it.id, "Message": b"x", "MacAlgorithm": "HMAC_SHA_256"}
    return {
        "Generate": lambda: caller.kms.generate_mac(**at),
        "Verify": lambda: caller.kms.verify_mac(**at, Mac=root.kms.generate_mac(**at)["Mac"]),
    }


def signing_key(caller, root, it):
    at = {"KeyId": it.id, "Message": b"x", "SigningAlgorithm": "ECDSA_SHA_256"}
    return {
        "Sign": lambda: caller.kms.sign(**at),
        "Verify": lambda: caller.kms.verify(**at, Signature=root.kms.sign(**at)["Signature"]),
        "GetPublicKey": lambda: caller.kms.get_public_key(KeyId=it.id),
    }


def log_group(caller, root, it):
    logs, at = caller.logs, {"logGroupName": it.name}

    def log_stream():
        place = {**at, "logStreamName": unique()}
        root.logs.create_log_stream(**place)
        return place

    return {
        "CreateStream": lambda: logs.create_log_stream(**at, logStreamName=unique()),
        "Put": lambda: logs.put_log_events(
            **log_stream(), logEvents=[{"timestamp": int(time.time() * 1000), "message": "x"}]
        ),
        "Get": lambda: logs.get_log_events(**log_stream()),
        "Filter": lambda: logs.filter_log_events(**at),
        "DescribeStreams": lambda: logs.describe_log_streams(**at),
        "PutRetention": lambda: logs.put_retention_policy(**at, retentionInDays=7),
    }


def parameter(caller, root, it):
    kind = {"Type": "SecureString", "KeyId": it.key} if hasattr(it, "key") else {"Type": "String"}
    ssm, value = caller.ssm, {"Name": it.name, "Value": "b", "Overwrite": True, **kind}

    def name():
        root.ssm.put_parameter(**value)
        return it.name

    return {
        "Get": lambda: ssm.get_parameter(Name=name(), WithDecryption=True),
        "GetVersion": lambda: ssm.get_parameter(Name=f"{name()}:1", WithDecryption=True),
        "GetMany": lambda: ssm.get_parameters(Names=[name()], WithDecryption=True),
        "GetHistory": lambda: ssm.get_parameter_history(Name=name(), WithDecryption=True),
        "Describe": lambda: ssm.describe_parameters(),
        "Put": lambda: ssm.put_parameter(**value),
        "Delete": lambda: ssm.delete_parameter(Name=name()),
    }


def queue(caller, root, it):
    sqs, at = caller.sqs, {"QueueUrl": it.url}

    def receive(client):
        root.sqs.send_message(**at, MessageBody="x")
        return client.receive_message(**at, WaitTimeSeconds=20)["Messages"][0]

    def receipt():
        return {"ReceiptHandle": receive(root.sqs)["ReceiptHandle"]}

    def batch(call, **entry):
        each(call(**at, Entries=[{"Id": "a", **entry}]), "Failed")

    def purge():
        with contextlib.suppress(sqs.exceptions.PurgeQueueInProgress):
            sqs.purge_queue(**at)

    return {
        "Send": lambda: sqs.send_message(**at, MessageBody="x"),
        "SendBatch": lambda: batch(sqs.send_message_batch, MessageBody="x"),
        "Receive": lambda: receive(sqs),
        "Delete": lambda: sqs.delete_message(**at, **receipt()),
        "DeleteBatch": lambda: batch(sqs.delete_message_batch, **receipt()),
        "Extend": lambda: sqs.change_message_visibility(**at, **receipt(), VisibilityTimeout=99),
        "ExtendBatch": lambda: batch(sqs.change_message_visibility_batch, **receipt(), VisibilityTimeout=99),
        "GetAttributes": lambda: sqs.get_queue_attributes(**at, AttributeNames=["All"]),
        "GetUrl": lambda: sqs.get_queue_url(QueueName=it.name),
        "Purge": purge,
    }


def log_in(caller):
    # An authorized call learns that the cluster has no registry.
    with contextlib.suppress(caller.ecr.exceptions.InvalidParameterException):
        caller.ecr.get_authorization_token()


def repository(caller, root, it):
    return {
        "Login": lambda: log_in(caller),
        "Describe": lambda: caller.ecr.describe_repositories(repositoryNames=[it.name]),
        "DescribeImages": lambda: caller.ecr.describe_images(repositoryName=it.name),
    }


def role(caller, root, it):
    # The caller may also create state machines, which is one way to pass a role.
    definition = json.dumps({"StartAt": "A", "States": {"A": {"Type": "Succeed"}}})
    return {
        "Assume": lambda: caller.sts.assume_role(RoleArn=it.arn, RoleSessionName="next"),
        "Pass": lambda: caller.stepfunctions.create_state_machine(name=unique(), definition=definition, roleArn=it.arn),
        "Get": lambda: caller.iam.get_role(RoleName=it.arn.rsplit("/")[-1]),
    }


def schedule_group(caller, root, it):
    scheduler = caller.scheduler
    settings = {
        "ScheduleExpression": "rate(1 day)",
        "State": "DISABLED",
        "FlexibleTimeWindow": {"Mode": "OFF"},
        "Target": {"Arn": f"arn:aws:sqs:{root.cluster.info['region']}:000000000000:none", "RoleArn": it.role},
    }

    def create(client):
        place = {"GroupName": it.name, "Name": unique()}
        client.create_schedule(**place, **settings)
        return place

    return {
        "Create": lambda: create(scheduler),
        "Update": lambda: scheduler.update_schedule(**create(root.scheduler), **settings),
        "Get": lambda: scheduler.get_schedule(**create(root.scheduler)),
        "Delete": lambda: scheduler.delete_schedule(**create(root.scheduler)),
        "GetGroup": lambda: scheduler.get_schedule_group(Name=it.name),
    }


def secret(caller, root, it):
    secrets, at = caller.secretsmanager, {"SecretId": it.arn}

    def pending():
        return root.secretsmanager.put_secret_value(**at, SecretString="x", VersionStages=["AWSPENDING"])["VersionId"]

    def label():
        stage, version = {**at, "VersionStage": unique()}, pending()
        secrets.update_secret_version_stage(**stage, MoveToVersionId=version)
        root.secretsmanager.update_secret_version_stage(**stage, RemoveFromVersionId=version)

    return {
        "Get": lambda: secrets.get_secret_value(**at),
        "GetByName": lambda: secrets.get_secret_value(SecretId=it.name),
        "GetCurrent": lambda: secrets.get_secret_value(**at, VersionStage="AWSCURRENT"),
        "GetPending": lambda: secrets.get_secret_value(**at, VersionId=pending(), VersionStage="AWSPENDING"),
        "Describe": lambda: secrets.describe_secret(**at),
        "Put": lambda: secrets.put_secret_value(**at, SecretString=unique()),
        "Update": lambda: secrets.update_secret(**at, SecretString=unique()),
        "Label": label,
        "GetRandomPassword": lambda: secrets.get_random_password(),
    }


def responses(states, token):
    return {
        "Heartbeat": lambda: states.send_task_heartbeat(taskToken=token()),
        "Succeed": lambda: states.send_task_success(taskToken=token(), output="{}"),
        "Fail": lambda: states.send_task_failure(taskToken=token()),
    }


def activity(caller, root, it):
    def poll(client):
        root.stepfunctions.start_execution(stateMachineArn=it.arn)
        return client.get_activity_task(activityArn=it.activity)["taskToken"]

    return {
        "Poll": lambda: poll(caller.stepfunctions),
        **responses(caller.stepfunctions, lambda: poll(root.stepfunctions)),
    }


def state_machine(caller, root, it):
    states, at = caller.stepfunctions, {"stateMachineArn": it.arn}

    def execution():
        return {"executionArn": root.stepfunctions.start_execution(**at)["executionArn"]}

    def stopped():
        place = execution()
        root.stepfunctions.stop_execution(**place)
        return place

    def token():
        """Returns the token of a task that still waits."""
        execution()
        while True:
            for message in root.sqs.receive_message(QueueUrl=it.tokens, WaitTimeSeconds=20)["Messages"]:
                root.sqs.delete_message(QueueUrl=it.tokens, ReceiptHandle=message["ReceiptHandle"])
                found = json.loads(message["Body"])["token"]
                if not error_of(root.stepfunctions.send_task_heartbeat, taskToken=found)[0]:
                    return found

    return {
        "Start": lambda: states.start_execution(**at),
        "Describe": lambda: states.describe_state_machine(**at),
        "List": lambda: states.list_executions(**at),
        "DescribeExecution": lambda: states.describe_execution(**execution()),
        "DescribeForExecution": lambda: states.describe_state_machine_for_execution(**execution()),
        "History": lambda: states.get_execution_history(**execution()),
        "Stop": lambda: states.stop_execution(**execution()),
        "Redrive": lambda: states.redrive_execution(**stopped()),
        **responses(states, token),
    }


def express(caller, root, it):
    return {
        "Start": lambda: caller.stepfunctions.start_execution(stateMachineArn=it.arn),
        "StartSync": lambda: caller.stepfunctions.start_sync_execution(stateMachineArn=it.arn),
    }


def stream(caller, root, it):
    kinesis, at, record = caller.kinesis, {"StreamName": it.name}, {"Data": b"x", "PartitionKey": "a"}

    def iterator(client):
        shard = root.kinesis.put_record(**at, **record)["ShardId"]
        return client.get_shard_iterator(**at, ShardId=shard, ShardIteratorType="TRIM_HORIZON")["ShardIterator"]

    return {
        "Put": lambda: kinesis.put_record(**at, **record),
        "PutBatch": lambda: each(kinesis.put_records(StreamARN=it.arn, Records=[record]), "Records"),
        "ListShards": lambda: kinesis.list_shards(**at),
        "Describe": lambda: kinesis.describe_stream(**at),
        "DescribeSummary": lambda: kinesis.describe_stream_summary(**at),
        "GetIterator": lambda: iterator(kinesis),
        "GetRecords": lambda: kinesis.get_records(ShardIterator=iterator(root.kinesis)),
        "Tag": lambda: kinesis.add_tags_to_stream(**at, Tags={"a": "b"}),
        "ListStreams": lambda: kinesis.list_streams(),
        "DescribeLimits": lambda: kinesis.describe_limits(),
    }


def stream_consumer(caller, root, it):
    def subscribe():
        shard = root.kinesis.put_record(StreamName=it.name, Data=b"x", PartitionKey="a")["ShardId"]
        start = {"Type": "TRIM_HORIZON"}
        events = caller.kinesis.subscribe_to_shard(ConsumerARN=it.consumer, ShardId=shard, StartingPosition=start)
        next(iter(events["EventStream"]))
        events["EventStream"].close()

    return {
        "Describe": lambda: caller.kinesis.describe_stream_consumer(ConsumerARN=it.consumer),
        "Subscribe": subscribe,
        "List": lambda: caller.kinesis.list_stream_consumers(StreamARN=it.arn),
    }


def table(caller, root, it):
    db, streams, at = caller.dynamodb, caller.dynamodbstreams, {"TableName": it.name}
    item = {"id": {"S": "a"}}
    one, value = {**at, "Key": item}, {"ExpressionAttributeValues": {":a": {"S": "a"}}}
    check = {**at, "Key": {"id": {"S": "none"}}, "ConditionExpression": "attribute_not_exists(id)"}

    def iterator(client):
        root.dynamodb.put_item(**at, Item={"id": {"S": unique()}})
        shard = root.dynamodbstreams.describe_stream(StreamArn=it.stream)["StreamDescription"]["Shards"][0]["ShardId"]
        place = {"StreamArn": it.stream, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"}
        return client.get_shard_iterator(**place)["ShardIterator"]

    return {
        "Get": lambda: db.get_item(**one),
        "GetByArn": lambda: db.get_item(TableName=it.arn, Key=item),
        "GetBatch": lambda: db.batch_get_item(RequestItems={it.name: {"Keys": [item]}}),
        "GetTransaction": lambda: db.transact_get_items(TransactItems=[{"Get": one}]),
        "Query": lambda: db.query(**at, KeyConditionExpression="id = :a", **value),
        "QueryIndex": lambda: db.query(
            **at, IndexName="index", KeyConditionExpression="#o = :a", ExpressionAttributeNames={"#o": "other"}, **value
        ),
        "Scan": lambda: db.scan(**at),
        "ScanIndex": lambda: db.scan(**at, IndexName="index"),
        "Check": lambda: db.transact_write_items(TransactItems=[{"ConditionCheck": check}]),
        "Select": lambda: db.execute_statement(Statement=f'SELECT * FROM "{it.name}"'),
        "Describe": lambda: db.describe_table(**at),
        "Put": lambda: db.put_item(**at, Item=item),
        "PutBatch": lambda: db.batch_write_item(RequestItems={it.name: [{"PutRequest": {"Item": item}}]}),
        "PutTransaction": lambda: db.transact_write_items(TransactItems=[{"Put": {**at, "Item": item}}]),
        "Update": lambda: db.update_item(**one, UpdateExpression="SET b = :a", **value),
        "Delete": lambda: db.delete_item(**one),
        "UpdateTable": lambda: db.update_table(**at, DeletionProtectionEnabled=False),
        "ListStreams": lambda: streams.list_streams(**at),
        "DescribeStream": lambda: streams.describe_stream(StreamArn=it.stream),
        "GetIterator": lambda: iterator(streams),
        "GetRecords": lambda: streams.get_records(ShardIterator=iterator(root.dynamodbstreams)),
    }


def backups(caller, root, it):
    db, at = caller.dynamodb, {"TableName": it.name}

    def backup(client):
        return {"BackupArn": client.create_backup(**at, BackupName=unique())["BackupDetails"]["BackupArn"]}

    return {
        "Create": lambda: backup(db),
        "Describe": lambda: db.describe_backup(**backup(root.dynamodb)),
        "Delete": lambda: db.delete_backup(**backup(root.dynamodb)),
        "List": lambda: db.list_backups(**at),
        "DescribeContinuous": lambda: db.describe_continuous_backups(**at),
        "Restore": lambda: db.restore_table_from_backup(**backup(root.dynamodb), TargetTableName=it.name),
    }


def topic(caller, root, it):
    sns, at = caller.sns, {"TopicArn": it.arn}
    batch = [{"Id": "a", "Message": "x"}]
    return {
        "Publish": lambda: sns.publish(**at, Message="x"),
        "PublishToTarget": lambda: sns.publish(TargetArn=it.arn, Message="x"),
        "PublishBatch": lambda: each(sns.publish_batch(**at, PublishBatchRequestEntries=batch), "Failed"),
        "Subscribe": lambda: sns.subscribe(**at, Protocol="sqs", Endpoint=it.arn.replace(":sns:", ":sqs:")),
        "ListSubscriptions": lambda: sns.list_subscriptions_by_topic(**at),
        "SetAttributes": lambda: sns.set_topic_attributes(**at, AttributeName="DisplayName", AttributeValue="a"),
        "GetAttributes": lambda: sns.get_topic_attributes(**at),
    }


def user_pool(caller, root, it):
    pool, at = getattr(caller, "cognito-idp"), {"UserPoolId": it.id}
    return {
        "CreateUser": lambda: pool.admin_create_user(**at, Username=unique(), MessageAction="SUPPRESS"),
        "ListUsers": lambda: pool.list_users(**at),
    }


def web_function(caller, root, it):
    return {"Request": lambda: signed(caller, "lambda", f"http://{it.host}/")}


def web_socket(caller, root, it):
    # An authorized call learns that the connection is gone.
    def call(method):
        return lambda: signed(caller, "execute-api", f"{it.url}/@connections/L0SM9cOFvHcCIhw%3D", method, status=410)

    return {"Post": call("POST"), "Get": call("GET"), "Delete": call("DELETE")}
