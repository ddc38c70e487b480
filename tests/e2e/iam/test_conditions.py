"""Narrow permissions: condition keys, resource policies, KMS keys, passed roles, and the explanation of denials."""

import json

import pytest

from support.harness import create, hearth, invoke, until
from support.operations import REVEAL
from support.principals import ACCOUNT, Principal, allow, create_role, create_user, deny, error_of, is_denied, policy
from support.resources import create_table
from support.stacks import settled

HANDLER = {"app.py": "def handler(event, context):\n    return 'ran'\n"}


def equals(key, value, operator="StringEquals"):
    return {"Condition": {operator: {key: value}}}


@pytest.fixture(scope="module")
def root(cluster):
    return lambda service: cluster.client(service=service)


def test_the_tags_of_a_function_decide_about_its_invocations(cluster, client, name):
    create(client, name, HANDLER, Tags={"team": "a"})
    user = create_user(cluster, allow(), deny("lambda:*", Sid="NotTeamA", **equals("aws:ResourceTag/team", "a")))
    code, message = error_of(user.lambda_.invoke, FunctionName=name)
    assert code == "AccessDeniedException"
    assert message.endswith('with an explicit deny in an identity-based policy (statement "NotTeamA" of own)')
    assert is_denied(user.lambda_.invoke, FunctionName=name, InvocationType="Event", Qualifier="$LATEST")
    client.tag_resource(
        Resource=client.get_function(FunctionName=name)["Configuration"]["FunctionArn"], Tags={"team": "b"}
    )
    until(lambda: not is_denied(user.lambda_.invoke, FunctionName=name), "the new tag")


def test_a_revoked_permission_stops_the_next_invocation(cluster, client, root, name):
    """Allowed invocations are cached. Each revocation follows one at once, so most fall into the same second."""
    arn = create(client, name, HANDLER)["FunctionArn"]
    statements = [allow("lambda:InvokeFunction", arn), deny(**equals("aws:ResourceTag/locked", "yes"))]
    user, other = create_user(cluster, *statements), create_user(cluster)
    put = lambda *statements: root("iam").put_user_policy(
        UserName=user.arn.split("/")[-1], PolicyName="own", PolicyDocument=policy(*statements)
    )
    changes = [
        (lambda: put(deny()), lambda: put(*statements)),
        (
            lambda: client.tag_resource(Resource=arn, Tags={"locked": "yes"}),
            lambda: client.untag_resource(Resource=arn, TagKeys=["locked"]),
        ),
    ]
    for revoke, restore in 3 * changes:
        until(lambda: not is_denied(user.lambda_.invoke, FunctionName=name), "the permission")
        assert is_denied(other.lambda_.invoke, FunctionName=name)
        assert is_denied(user.lambda_.invoke, FunctionName=name, Qualifier="$LATEST")
        revoke()
        assert is_denied(user.lambda_.invoke, FunctionName=name)
        restore()


def test_keys_of_the_request_decide(cluster, client, root, name):
    create(client, name, HANDLER)
    topic = root("sns").create_topic(Name=name)["TopicArn"]
    queue = f"arn:aws:sqs:us-east-1:{ACCOUNT}:{name}"
    user = create_user(
        cluster,
        allow(),
        deny("lambda:AddPermission", **equals("lambda:Principal", "*")),
        deny("sns:Subscribe", **equals("sns:Protocol", "https")),
        deny("cloudwatch:PutMetricData", **equals("cloudwatch:namespace", "own", "StringNotEquals")),
        deny("events:PutEvents", **equals("events:source", "own", "StringNotEquals")),
        deny("sqs:CreateQueue", **equals("aws:RequestTag/team", "true", "Null")),
        deny("ssm:PutParameter", **equals("ssm:Overwrite", "true")),
    )
    permission = {"FunctionName": name, "StatementId": "s", "Action": "lambda:InvokeFunction"}
    metric = {"MetricData": [{"MetricName": "m", "Value": 1}]}
    parameter = {"Name": name, "Value": "v", "Type": "String"}
    own, other = ({"Source": source, "DetailType": "t", "Detail": "{}"} for source in ("own", "other"))
    for call, common, denied, allowed in [
        (user.lambda_.add_permission, permission, {"Principal": "*"}, {"Principal": "sns.amazonaws.com"}),
        (
            user.sns.subscribe,
            {"TopicArn": topic},
            {"Protocol": "https", "Endpoint": "https://a.invalid"},
            {"Protocol": "sqs", "Endpoint": queue},
        ),
        (user.cloudwatch.put_metric_data, metric, {"Namespace": "other"}, {"Namespace": "own"}),
        (user.events.put_events, {}, {"Entries": [own, other]}, {"Entries": [own]}),
        (user.sqs.create_queue, {"QueueName": name}, {}, {"tags": {"team": "a"}}),
        (user.ssm.put_parameter, parameter, {"Overwrite": True}, {}),
    ]:
        assert is_denied(call, **common, **denied), denied
        assert error_of(call, **common, **allowed) == ("", ""), allowed


def test_an_unknown_key_denies_and_is_named(cluster):
    condition = equals("aws:UserAgent", "curl*", "StringNotLike")
    for statements in ([allow(), deny(**condition)], [allow(**condition)]):
        code, message = error_of(create_user(cluster, *statements).sqs.list_queues)
        assert code.startswith("AccessDenied")
        assert "of own depends on the condition key aws:UserAgent" in message


def test_functions_that_share_a_role_differ_by_their_source_arn(cluster, client, root, name):
    def only(function):
        return equals(
            "lambda:SourceFunctionArn", f"arn:aws:lambda:us-east-1:{ACCOUNT}:function:{function}", "ArnEquals"
        )

    def session(sts, role):
        return Principal(cluster, sts.assume_role(RoleArn=role, RoleSessionName=name)["Credentials"])

    def denied(caller):
        return is_denied(caller.s3.list_buckets), is_denied(caller.sns.list_topics)

    statements = [allow("s3:*", **only(name)), allow(["sns:*", "sts:AssumeRole"]), deny("sns:*", **only(name))]
    role = create_role(cluster, {"Service": "lambda.amazonaws.com", "AWS": ACCOUNT}, *statements)
    for function in (name, f"{name}-other"):
        create(client, function, {"app.py": REVEAL}, role=role, Publish=True)
    first, other = (
        Principal(cluster, json.load(client.invoke(FunctionName=function, Qualifier="1")["Payload"]))
        for function in (name, f"{name}-other")
    )
    assert denied(first) == (False, True)
    # A session does not become the function's by having its name, even if the function creates it.
    for caller in (other, session(root("sts"), role), session(first.sts, role)):
        assert denied(caller) == (True, False)


def test_why_names_the_condition_that_kept_an_allow_from_applying(cluster, client, name):
    role = create_role(cluster, "lambda", allow("sqs:*", Sid="Shop", **equals("lambda:SourceFunctionArn", "other")))
    code = "import boto3\ndef handler(event, context):\n    boto3.client('sqs').list_queues()\n"
    create(client, name, {"app.py": code}, role=role, MemorySize=1024, Timeout=60)
    request = invoke(client, name)[0]["ResponseMetadata"]["RequestId"]

    def advice():
        text = " ".join(hearth(cluster, "why", request, check=False).stdout.split())
        return "may not call" in text and text

    text = until(advice, "the record of the call")
    assert 'An Allow covers the call, but statement "Shop" of own has a condition on lambda:SourceFunctionArn' in text
    assert "Allow it in" not in text and "Missing permission" not in text


@pytest.mark.parametrize(
    "service, call, resource",
    [
        ("cloudformation", "describe_stacks", "cloudformation:*:*:stack/"),
        ("dynamodb", "list_tables", "dynamodb:*:*:table/"),
        ("scheduler", "list_schedules", "scheduler:*:*:schedule/"),
        ("sns", "list_topics", "sns:*:*:"),
        ("sqs", "list_queues", "sqs:*:*:"),
        ("ssm", "describe_parameters", "ssm:*:*:"),
        ("stepfunctions", "list_state_machines", "states:*:*:stateMachine:"),
    ],
)
def test_a_permission_for_all_resources_of_a_type_includes_their_list(cluster, service, call, resource):
    for end, expected in [("*", False), ("shop*", True)]:
        user = create_user(cluster, allow("*", f"arn:aws:{resource}{end}"))
        assert is_denied(getattr(getattr(user, service), call)) == expected


def test_the_policy_of_a_secret_allows_and_denies(cluster, root, name):
    secrets = root("secretsmanager")
    secrets.create_secret(Name=name, SecretString="s")
    admin, guest = create_user(cluster, allow()), create_user(cluster)
    secrets.put_resource_policy(
        SecretId=name,
        ResourcePolicy=policy(
            deny("secretsmanager:GetSecretValue", Principal={"AWS": admin.arn}),
            allow("secretsmanager:GetSecretValue", Principal={"AWS": guest.arn}),
        ),
    )
    assert (
        "explicit deny in a resource-based policy" in error_of(admin.secretsmanager.get_secret_value, SecretId=name)[1]
    )
    batch = admin.secretsmanager.batch_get_secret_value(SecretIdList=[name])
    assert (batch["SecretValues"], batch["Errors"][0]["ErrorCode"]) == ([], "AccessDeniedException")
    assert guest.secretsmanager.get_secret_value(SecretId=name)["SecretString"] == "s"


def test_a_customer_managed_key_controls_the_access(cluster, root, name):
    key = root("kms").create_key()["KeyMetadata"]["Arn"]
    root("secretsmanager").create_secret(Name=name, SecretString="s", KmsKeyId=key)
    root("ssm").put_parameter(Name=name, Value="s", Type="SecureString", KeyId=key)
    queue = root("sqs").create_queue(QueueName=name, Attributes={"KmsMasterKeyId": key})["QueueUrl"]
    topic = root("sns").create_topic(Name=name, Attributes={"KmsMasterKeyId": key})["TopicArn"]

    def codes(user):
        return [
            error_of(call, **arguments)[0]
            for call, arguments in [
                (user.secretsmanager.get_secret_value, {"SecretId": name}),
                (user.secretsmanager.put_secret_value, {"SecretId": name, "SecretString": "t"}),
                (user.ssm.get_parameter, {"Name": name, "WithDecryption": True}),
                (user.sqs.send_message, {"QueueUrl": queue, "MessageBody": "m"}),
                (user.sqs.receive_message, {"QueueUrl": queue}),
                (user.sns.publish, {"TopicArn": topic, "Message": "m"}),
            ]
        ]

    services = allow(["secretsmanager:*", "ssm:*", "sqs:*", "sns:*"])
    narrow = create_user(cluster, services)
    assert codes(narrow) == ["AccessDeniedException"] * 3 + ["KmsAccessDenied"] * 2 + ["KMSAccessDenied"]
    # Another key must not open the secret either.
    assert is_denied(narrow.secretsmanager.update_secret, SecretId=name, KmsKeyId="alias/aws/secretsmanager")
    user = create_user(
        cluster, services, allow("kms:*", key, **equals("kms:ViaService", "*.amazonaws.com", "StringLike"))
    )
    assert codes(user) == [""] * 6
    assert is_denied(user.kms.encrypt, KeyId=key, Plaintext=b"x")
    root("kms").disable_key(KeyId=key)
    assert codes(user) == [
        "DecryptionFailure",
        "EncryptionFailure",
        "InvalidKeyId",
        "KmsDisabled",
        "KmsDisabled",
        "KMSDisabled",
    ]


def test_a_role_in_any_member_needs_the_permission_to_pass_it(cluster, root, name):
    role = create_role(cluster, "firehose", allow(), Tags=[{"Key": "team", "Value": "a"}])
    pool = root("cognito-idp").create_user_pool(PoolName=name)["UserPool"]["Id"]
    user = create_user(cluster, allow(), deny("iam:PassRole", **equals("iam:ResourceTag/team", "a")))
    destination = {"RoleARN": create_role(cluster, "firehose"), "BucketARN": "arn:aws:s3:::b"}
    nested = {**destination, "S3BackupConfiguration": {"RoleARN": role, "BucketARN": "arn:aws:s3:::b"}}
    for call, arguments in [
        (
            user.firehose.create_delivery_stream,
            {"DeliveryStreamName": name, "ExtendedS3DestinationConfiguration": nested},
        ),
        (user.events.put_rule, {"Name": name, "ScheduleExpression": "rate(1 day)", "RoleArn": role}),
        (getattr(user, "cognito-idp").create_group, {"UserPoolId": pool, "GroupName": name, "RoleArn": role}),
        (user.cloudformation.create_stack, {"StackName": name, "TemplateBody": "{}", "RoleARN": role}),
    ]:
        assert "iam:PassRole" in error_of(call, **arguments)[1], arguments
    user.firehose.create_delivery_stream(DeliveryStreamName=name, ExtendedS3DestinationConfiguration=destination)


def test_a_role_that_no_longer_trusts_a_service_is_not_used(cluster, root, name):
    sqs, cloudformation = root("sqs"), root("cloudformation")
    role = create_role(cluster, "cloudformation", allow())

    def template(timeout):
        return json.dumps(
            {
                "Resources": {
                    "Q": {"Type": "AWS::SQS::Queue", "Properties": {"QueueName": name, "VisibilityTimeout": timeout}}
                }
            }
        )

    def status():
        status = cloudformation.describe_stacks(StackName=name)["Stacks"][0]["StackStatus"]
        return None if status.endswith("IN_PROGRESS") else status

    cloudformation.create_stack(StackName=name, TemplateBody=template(1), RoleARN=role)
    assert until(status, "the creation") == "CREATE_COMPLETE"
    trust = policy({"Effect": "Allow", "Principal": {"Service": "ec2.amazonaws.com"}, "Action": "sts:AssumeRole"})
    root("iam").update_assume_role_policy(RoleName=role.split("/")[-1], PolicyDocument=trust)
    cloudformation.update_stack(StackName=name, TemplateBody=template(2))
    assert until(status, "the update").startswith("UPDATE_ROLLBACK")
    attributes = sqs.get_queue_attributes(
        QueueUrl=sqs.get_queue_url(QueueName=name)["QueueUrl"], AttributeNames=["All"]
    )
    assert attributes["Attributes"]["VisibilityTimeout"] == "1"


def deploy(client, name, resources, **members):
    """Creates a stack, and returns its final status."""
    client.create_stack(StackName=name, TemplateBody=json.dumps({"Resources": resources}), **members)
    return settled(client, name)["StackStatus"]


def test_the_key_of_a_table_in_a_template_controls_the_access(root, name):
    key = root("kms").create_key()["KeyMetadata"]["KeyId"]
    table = {
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "SSESpecification": {"SSEEnabled": True, "KMSMasterKeyId": key},
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    }
    deploy(root("cloudformation"), name, {"T": {"Type": "AWS::DynamoDB::Table", "Properties": table}})
    assert root("dynamodb").scan(TableName=name)["Count"] == 0
    root("kms").disable_key(KeyId=key)
    assert "KMS key" in error_of(root("dynamodb").scan, TableName=name)[1]


def test_a_stack_keeps_the_tags_of_its_session(cluster, root, name):
    trust = policy({"Effect": "Allow", "Principal": {"AWS": ACCOUNT}, "Action": ["sts:AssumeRole", "sts:TagSession"]})
    role = create_role(
        cluster, {"AWS": ACCOUNT}, allow(), deny("sqs:*", **equals("aws:PrincipalTag/level", "low")), name=name
    )
    root("iam").update_assume_role_policy(RoleName=name, PolicyDocument=trust)
    for level, status in [("low", "ROLLBACK_COMPLETE"), ("high", "CREATE_COMPLETE")]:
        session = root("sts").assume_role(RoleArn=role, RoleSessionName=level, Tags=[{"Key": "level", "Value": level}])
        client = Principal(cluster, session["Credentials"]).cloudformation
        assert deploy(client, f"{name}-{level}", {"Q": {"Type": "AWS::SQS::Queue"}}) == status


def test_restrictions_of_a_stack_that_are_not_enforced_are_rejected(root, name):
    for members in (
        {"ResourceTypes": ["AWS::SNS::Topic"]},
        {"StackPolicyBody": policy(deny("Update:*", Principal="*"))},
        {
            "RollbackConfiguration": {
                "RollbackTriggers": [{"Arn": "arn:aws:cloudwatch:::alarm:a", "Type": "AWS::CloudWatch::Alarm"}]
            }
        },
    ):
        assert (
            "does not enforce"
            in error_of(root("cloudformation").create_stack, StackName=name, TemplateBody="{}", **members)[1]
        )


def test_a_deny_by_tag_does_not_stop_work_on_other_resources(cluster, name):
    user = create_user(
        cluster, allow(), deny(**equals("aws:ResourceTag/env", "prod")), deny(**equals("aws:RequestTag/env", "prod"))
    )
    assert deploy(user.cloudformation, name, {"B": {"Type": "AWS::S3::Bucket"}}) == "CREATE_COMPLETE"
    user.s3.create_bucket(Bucket=name)
    user.cloudwatch.describe_alarms()
    user.ecr.describe_repositories()
    user.logs.create_log_group(logGroupName=name)
    user.events.put_rule(Name=name, EventPattern='{"source":["a"]}')
    user.events.put_targets(
        Rule=name, Targets=[{"Id": "a", "Arn": f"arn:aws:logs:us-east-1:{ACCOUNT}:log-group:{name}"}]
    )
    api = user.apigatewayv2.create_api(Name=name, ProtocolType="HTTP")["ApiId"]
    user.apigatewayv2.create_integration(
        ApiId=api,
        IntegrationType="AWS_PROXY",
        PayloadFormatVersion="2.0",
        CredentialsArn=create_role(cluster, "apigateway"),
        IntegrationUri=f"arn:aws:lambda:us-east-1:{ACCOUNT}:function:{name}",
    )


def test_a_policy_for_the_streams_of_a_group_admits_their_operations(cluster, root, name):
    root("logs").create_log_group(logGroupName=name)
    logs = create_user(cluster, allow("logs:*", f"arn:aws:logs:*:*:log-group:{name}:log-stream:*")).logs
    logs.create_log_stream(logGroupName=name, logStreamName="s")
    logs.filter_log_events(logGroupName=name)
    assert is_denied(logs.delete_log_group, logGroupName=name)


def test_a_member_that_the_server_ignores_does_not_hide_attributes(cluster, root, name):
    create_table(root("dynamodb"), name)
    client = create_user(
        cluster, allow("dynamodb:GetItem", **equals("dynamodb:Select", "SPECIFIC_ATTRIBUTES"))
    ).dynamodb

    def add_member(params, **_):
        params["body"] = params["body"].replace(b'"Key"', b'"AttributesToGet": ["id"], "Key"')

    client.meta.events.register("before-call.dynamodb.TransactGetItems", add_member)
    get = {"TableName": name, "Key": {"id": {"S": "a"}}}
    assert is_denied(client.transact_get_items, TransactItems=[{"Get": get}])


def test_the_policy_of_a_topic_decides_about_alarms(root, name):
    sns, cloudwatch = root("sns"), root("cloudwatch")
    open_topic, closed = (sns.create_topic(Name=f"{name}-{kind}")["TopicArn"] for kind in ("open", "closed"))
    sns.set_topic_attributes(
        TopicArn=closed,
        AttributeName="Policy",
        AttributeValue=policy(deny("sns:Publish", closed, Principal={"AWS": "*"})),
    )
    cloudwatch.put_metric_alarm(
        AlarmName=name,
        Namespace="n",
        MetricName="m",
        Statistic="Sum",
        Period=60,
        EvaluationPeriods=1,
        Threshold=1,
        ComparisonOperator="GreaterThanThreshold",
        AlarmActions=[open_topic, closed],
    )
    cloudwatch.set_alarm_state(AlarmName=name, StateValue="ALARM", StateReason="test")

    def actions():
        items = cloudwatch.describe_alarm_history(AlarmName=name, HistoryItemType="Action")["AlarmHistoryItems"]
        return sorted(item["HistorySummary"] for item in items) if len(items) >= 2 else None

    failed, succeeded = until(actions, "both actions")
    assert failed.startswith("Failed") and closed in failed
    assert succeeded.startswith("Successfully") and open_topic in succeeded


def test_another_spelling_of_a_resource_does_not_avoid_a_deny(cluster, root, name):
    cloudformation = root("cloudformation")
    template = json.dumps({"Resources": {"Q": {"Type": "AWS::SQS::Queue"}}})
    change_set = cloudformation.create_change_set(
        StackName=name, ChangeSetName="c", ChangeSetType="CREATE", TemplateBody=template
    )["Id"]
    pool = root("cognito-idp").create_user_pool(PoolName=name)["UserPool"]
    root("logs").create_log_group(logGroupName=name)
    denied = [
        f"arn:aws:cloudformation:*:*:stack/{name}/*",
        pool["Arn"],
        f"arn:aws:logs:us-east-1:{ACCOUNT}:log-group:{name}:*",
    ]
    user = create_user(cluster, allow(), deny("*", denied))
    assert is_denied(user.cloudformation.execute_change_set, ChangeSetName=change_set)
    assert is_denied(getattr(user, "cognito-idp").list_tags_for_resource, ResourceArn=pool["Id"])
    assert is_denied(
        user.logs.filter_log_events, logGroupIdentifier=f"arn:aws-cn:logs:us-east-1:{ACCOUNT}:log-group:{name}"
    )


def test_the_simulator_evaluates_the_policies_of_a_principal(cluster, root):
    user = create_user(
        cluster, allow("sqs:*"), deny("sqs:DeleteQueue"), allow("sns:Subscribe", **equals("sns:Protocol", "sqs"))
    )
    actions = ["sqs:SendMessage", "sqs:DeleteQueue", "sns:Subscribe"]

    def simulate(**arguments):
        pages = (
            root("iam")
            .get_paginator("simulate_principal_policy")
            .paginate(PolicySourceArn=user.arn, ActionNames=actions, PaginationConfig={"PageSize": 2}, **arguments)
        )
        return pages.build_full_result()["EvaluationResults"]

    results = simulate()
    assert [result["EvalDecision"] for result in results] == ["allowed", "explicitDeny", "implicitDeny"]
    assert [one["SourcePolicyId"] for one in results[1]["MatchedStatements"]] == [f"user_{user.arn.split('/')[-1]}_own"]
    assert results[2]["MissingContextValues"] == ["sns:Protocol"]
    protocol = {"ContextKeyName": "sns:Protocol", "ContextKeyValues": ["sqs"], "ContextKeyType": "string"}
    assert simulate(ContextEntries=[protocol])[2]["EvalDecision"] == "allowed"
    bounded = simulate(PermissionsBoundaryPolicyInputList=[policy(allow("sns:*"))])[0]
    assert (bounded["EvalDecision"], bounded["PermissionsBoundaryDecisionDetail"]) == (
        "implicitDeny",
        {"AllowedByPermissionsBoundary": False},
    )
    custom = root("iam").simulate_custom_policy(
        PolicyInputList=[policy(allow("s3:Get*"))], ActionNames=["s3:GetObject"]
    )
    assert custom["EvaluationResults"][0]["EvalDecision"] == "allowed"
    assert (
        error_of(root("iam").simulate_principal_policy, PolicySourceArn=user.arn + "x", ActionNames=actions)[0]
        == "NoSuchEntity"
    )


def test_the_key_of_a_function_controls_its_variables(cluster, client, root, name):
    key, variables = root("kms").create_key()["KeyMetadata"]["Arn"], {"Variables": {"SECRET": "hush"}}
    create(client, name, HANDLER, KMSKeyArn=key, Environment=variables, Publish=True)
    narrow = create_user(cluster, allow("lambda:*")).lambda_
    assert (
        narrow.get_function_configuration(FunctionName=name)["Environment"]["Error"]["ErrorCode"]
        == "AccessDeniedException"
    )
    for shown in (
        narrow.get_function(FunctionName=name, Qualifier="1"),
        narrow.list_versions_by_function(FunctionName=name),
        narrow.get_paginator("list_functions").paginate().build_full_result(),
        narrow.publish_version(FunctionName=name),
    ):
        assert key in str(shown) and "hush" not in str(shown)
    for change in ({"KMSKeyArn": ""}, {"Environment": variables}):
        assert (
            error_of(narrow.update_function_configuration, FunctionName=name, **change)[0]
            == "InvalidParameterValueException"
        )
    assert json.load(narrow.invoke(FunctionName=name)["Payload"]) == "ran"
    of_function = equals(
        "kms:EncryptionContext:aws:lambda:FunctionArn", f"arn:aws:lambda:us-east-1:{ACCOUNT}:function:{name}"
    )
    user = create_user(cluster, allow("lambda:*"), allow("kms:Decrypt", key, **of_function)).lambda_
    assert user.get_function_configuration(FunctionName=name, Qualifier="1")["Environment"] == variables
    client.delete_function(FunctionName=name)


def test_a_policy_for_the_parameters_below_a_path_allows_their_list(cluster, root, name):
    root("ssm").put_parameter(Name=f"/{name}/a", Value="v", Type="String")
    user = create_user(cluster, allow("ssm:GetParametersByPath", f"arn:aws:ssm:*:*:parameter/{name}/*"))
    assert len(user.ssm.get_parameters_by_path(Path=f"/{name}/")["Parameters"]) == 1
    assert is_denied(user.ssm.get_parameters_by_path, Path="/", Recursive=True)


def test_a_deny_on_a_domain_applies_in_every_case(cluster, root, name):
    domain = f"{name}.example.com"
    root("apigatewayv2").create_domain_name(DomainName=domain.upper())
    user = create_user(cluster, allow(), deny("*", f"arn:aws:apigateway:*::/domainnames/{domain}*"))
    for spelling in (domain, domain.upper()):
        assert is_denied(user.apigatewayv2.get_domain_name, DomainName=spelling)
        assert is_denied(user.apigatewayv2.get_api_mappings, DomainName=spelling)
        assert error_of(user.apigateway.get_domain_name, domainName=spelling)[0] != ""
        assert error_of(user.apigateway.delete_domain_name, domainName=spelling)[0] != ""
    root("apigatewayv2").delete_domain_name(DomainName=domain)


def test_a_deny_in_the_policy_of_a_repository_applies(cluster, root, name):
    root("ecr").create_repository(repositoryName=name)
    denied, other = create_user(cluster, allow()), create_user(cluster, allow())
    statement = {"Effect": "Deny", "Principal": {"AWS": denied.arn}, "Action": "ecr:*"}
    root("ecr").set_repository_policy(repositoryName=name, policyText=policy(statement))
    assert (
        "explicit deny in a resource-based policy"
        in error_of(denied.ecr.delete_repository_policy, repositoryName=name)[1]
    )
    assert is_denied(denied.ecr.describe_repositories, repositoryNames=[name])
    other.ecr.delete_repository(repositoryName=name)


def test_the_evaluations_of_one_request_are_limited(cluster):
    ssm = create_user(cluster, allow()).ssm
    assert "too many resources" in error_of(ssm.get_parameters, Names=[f"n{n}" for n in range(10_001)])[1]
    assert "too many resources" not in error_of(ssm.get_parameters, Names=[f"n{n}" for n in range(11)])[1]


def test_the_work_of_the_simulator_is_limited(root):
    def simulate(values):
        entry = {
            "ContextKeyName": "aws:TagKeys",
            "ContextKeyValues": ["v" * 1_000] * values,
            "ContextKeyType": "stringList",
        }
        return root("iam").simulate_custom_policy(
            PolicyInputList=[policy(allow("s3:*", "arn:aws:s3:::" + "b" * 100_000))],
            ActionNames=["s3:GetObject"] * 5,
            ContextEntries=[entry],
        )

    page = simulate(1)
    assert page["IsTruncated"] and len(page["EvaluationResults"]) == 1
    assert error_of(simulate, values=3) == ("InvalidInput", "The policies and the context entries are too large.")
