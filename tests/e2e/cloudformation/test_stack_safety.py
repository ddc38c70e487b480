"""Updates from public bug reports that lost data or left wrong state. `test_stack_updates.py` has the generated
cases."""

import copy
import json

import pytest

from support import principals
from support.harness import ROLE, until, zipped
from support.stack_cases import TABLE, allow, att, capacity, filters, key, openapi, ref, resource, trust
from support.stacks import Services, Stack

CREATED, UPDATED, ROLLED_BACK = "CREATE_COMPLETE", "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"


@pytest.fixture(scope="module")
def api(cluster):
    return Services(cluster)


@pytest.fixture
def stack(api, name):
    stack = Stack(api, name)
    yield stack
    assert stack.delete() == "DELETE_COMPLETE", stack.failures()


def of(**resources):
    return {"Resources": resources}


def broken(*after):
    return {**resource("SSM::Parameter", Type="Wrong", Value="x"), "DependsOn": list(after)}


def function(code, **more):
    return resource(
        "Lambda::Function",
        Runtime="python3.11",
        Handler="index.handler",
        Code={"ZipFile": code},
        **{"Role": ROLE, **more},
    )


def returning(value, **more):
    return function(f"def handler(event, context): return {value}", **more)


def test_a_function_whose_update_fails_keeps_its_code_and_layers(api, stack, name):
    layer = api("lambda").publish_layer_version(LayerName=name, Content={"ZipFile": zipped({"python/a.py": ""})})[
        "LayerVersionArn"
    ]
    stack.expect(of(F=returning(1, Layers=[layer])), CREATED)
    for failing in (returning(2, Layers=[layer + "9"]), returning(2, ReservedConcurrentExecutions=-1)):
        stack.expect(of(F=failing), ROLLED_BACK)
        assert api("lambda").invoke(FunctionName=stack.ids()["F"])["Payload"].read() == b"1"
        assert [
            one["Arn"] for one in api("lambda").get_function_configuration(FunctionName=stack.ids()["F"])["Layers"]
        ] == [layer]
    stack.expect(of(F=returning(1)), UPDATED)
    assert not api("lambda").get_function_configuration(FunctionName=stack.ids()["F"]).get("Layers")


def test_a_mapping_loses_its_filter(api, stack):
    def template(**more):
        mapping = resource("Lambda::EventSourceMapping", FunctionName=ref("F"), EventSourceArn=att("Q"), **more)
        return of(
            R=resource(
                "IAM::Role",
                AssumeRolePolicyDocument=trust("lambda"),
                Policies=[{"PolicyName": "p", "PolicyDocument": allow("sqs:*")}],
            ),
            F=returning(1, Role=att("R")),
            Q=resource("SQS::Queue"),
            M=mapping,
        )

    stack.expect(template(FilterCriteria=filters("a")), CREATED)
    stack.expect(template(), UPDATED)
    assert "FilterCriteria" not in api("lambda").get_event_source_mapping(UUID=stack.ids()["M"])


def test_an_alias_loses_its_weights_and_its_provisioned_concurrency(api, stack):
    def template(value, **more):
        versions = {f"V{n}": resource("Lambda::Version", FunctionName=ref("F")) for n in range(1, value + 1)}
        return of(
            F=returning(value),
            A=resource(
                "Lambda::Alias", FunctionName=ref("F"), Name="live", FunctionVersion=att("V1", "Version"), **more
            ),
            **versions,
        )

    stack.expect(template(1, ProvisionedConcurrencyConfig={"ProvisionedConcurrentExecutions": 1}), CREATED)
    weights = {"AdditionalVersionWeights": [{"FunctionVersion": att("V2", "Version"), "FunctionWeight": 0.5}]}
    stack.expect(template(2, RoutingConfig=weights), UPDATED)
    routing = lambda: (
        api("lambda")
        .get_alias(FunctionName=stack.ids()["F"], Name="live")
        .get("RoutingConfig", {})
        .get("AdditionalVersionWeights")
    )
    assert routing() == {"2": 0.5}
    assert not api("lambda").list_provisioned_concurrency_configs(FunctionName=stack.ids()["F"])[
        "ProvisionedConcurrencyConfigs"
    ]
    stack.expect(template(2), UPDATED)
    assert not routing()


PROVIDER = """
import json, cfnresponse
def handler(event, context):
    event = json.loads(event["Records"][0]["Sns"]["Message"])
    words = [event.get(name, {}).get("Word") for name in ("OldResourceProperties", "ResourceProperties")]
    print("REQUEST", event["RequestId"], event["RequestType"], *words)
    cfnresponse.send(event, context, "FAILED" if words[1] == "bad" else "SUCCESS", {}, "one")
"""


def test_a_custom_resource_behind_a_topic_gets_its_old_properties_back(api, stack):
    def template(word):
        return of(
            F=function(PROVIDER),
            T=resource("SNS::Topic", Subscription=[{"Protocol": "lambda", "Endpoint": att("F")}]),
            P=resource(
                "Lambda::Permission",
                FunctionName=ref("F"),
                Action="lambda:InvokeFunction",
                Principal="sns.amazonaws.com",
            ),
            C={
                "Type": "Custom::Word",
                "DependsOn": "P",
                "Properties": {"ServiceToken": ref("T"), "ServiceTimeout": 60, "Word": word},
            },
        )

    stack.expect(template("good"), CREATED)
    stack.expect(template("bad"), ROLLED_BACK)

    def requests():
        events = api("logs").filter_log_events(logGroupName=f"/aws/lambda/{stack.ids()['F']}", filterPattern="REQUEST")[
            "events"
        ]
        return len(events) >= 3 and [event["message"].split()[1:] for event in events]

    found = until(requests, "three requests in the log", every=0.2)
    assert [one[1:] for one in found] == [
        ["Create", "None", "good"],
        ["Update", "good", "bad"],
        ["Update", "bad", "good"],
    ]
    assert len({one[0] for one in found}) == 3


def test_a_renamed_bus_policy_is_rolled_back(api, stack, name):
    bus = resource("Events::EventBus", Name=name)
    policy = lambda id: resource(
        "Events::EventBusPolicy",
        EventBusName=ref("B"),
        StatementId=id,
        Statement={
            "Effect": "Allow",
            "Principal": {"AWS": "111111111111"},
            "Action": "events:PutEvents",
            "Resource": att("B"),
        },
    )
    stack.expect(of(B=bus, Old=policy("a"), Other=policy("b")), CREATED)
    stack.expect(of(B=bus, New=policy("a"), Other=policy("b")), ROLLED_BACK)
    assert "already exists in stack" in stack.failures()[0]
    assert {one["Sid"] for one in json.loads(api("events").describe_event_bus(Name=name)["Policy"])["Statement"]} == {
        "a",
        "b",
    }


def test_an_update_of_a_role_leaves_the_policies_and_tags_of_others(api, stack):
    def template(own):
        role = resource(
            "IAM::Role",
            AssumeRolePolicyDocument=trust("lambda"),
            Tags=[{"Key": own, "Value": "v"}],
            Policies=[{"PolicyName": own, "PolicyDocument": allow("sqs:*")}],
        )
        return of(
            R=role,
            P=resource("IAM::Policy", PolicyName="other", PolicyDocument=allow("sns:*"), Roles=[ref("R")]),
            M=resource("IAM::ManagedPolicy", PolicyDocument=allow("s3:*"), Roles=[ref("R")]),
        )

    stack.expect(template("a"), CREATED)
    role, iam = {"RoleName": stack.ids()["R"]}, api("iam")
    iam.tag_role(Tags=[{"Key": "other", "Value": "v"}], **role)
    stack.expect(template("b"), UPDATED)
    assert (
        sorted(iam.list_role_policies(**role)["PolicyNames"])
        == sorted(tag["Key"] for tag in iam.list_role_tags(**role)["Tags"])
        == ["b", "other"]
    )
    assert len(iam.list_attached_role_policies(**role)["AttachedPolicies"]) == 1


def test_a_table_keeps_its_items_and_its_stream(api, stack, name):
    table = lambda **more: of(
        T=resource(
            "DynamoDB::Table",
            **{**TABLE, "TableName": name, "StreamSpecification": {"StreamViewType": "KEYS_ONLY"}, **more},
        )
    )
    describe = lambda: api("dynamodb").describe_table(TableName=name)["Table"]
    # CloudFormation accepts zero capacities for an on-demand table.
    stack.expect(table(DeletionProtectionEnabled="True", ProvisionedThroughput=capacity("0")), CREATED)
    api("dynamodb").put_item(TableName=name, Item={"id": {"S": "kept"}})
    before = describe()
    assert before["DeletionProtectionEnabled"]
    stack.expect(
        table(KeySchema=key("other"), AttributeDefinitions=[{"AttributeName": "other", "AttributeType": "S"}]),
        ROLLED_BACK,
    )
    assert "custom-named resource requires replacing" in stack.failures()[0]
    stack.expect(table(BillingMode="PROVISIONED", ProvisionedThroughput=capacity(2)), UPDATED)
    assert describe()["ProvisionedThroughput"]["ReadCapacityUnits"] == 2 and not describe()["DeletionProtectionEnabled"]
    stack.expect(table(), UPDATED)
    assert (describe()["BillingModeSummary"]["BillingMode"], describe()["LatestStreamArn"]) == (
        "PAY_PER_REQUEST",
        before["LatestStreamArn"],
    )
    assert api("dynamodb").scan(TableName=name)["Count"] == 1


def test_a_rollback_gives_a_stage_its_old_deployment_back(api, stack):
    rest, deployment = (
        resource("ApiGateway::RestApi", Body=openapi("/a")),
        resource("ApiGateway::Deployment", RestApiId=ref("A"), StageName="live"),
    )
    stack.expect(of(A=rest, Old=deployment), CREATED)
    stack.expect(of(A=rest, New=deployment, Broken=broken("New")), ROLLED_BACK)
    ids = stack.ids()
    assert api("apigateway").get_stage(restApiId=ids["A"], stageName="live")["deploymentId"] == ids["Old"]


def test_a_nested_stack_keeps_its_table_until_the_parent_is_complete(cluster, api, stack, name):
    api("s3").create_bucket(Bucket=name)

    def parent(file, child, **more):
        api("s3").put_object(Bucket=name, Key=file, Body=json.dumps(child))
        return of(N=resource("CloudFormation::Stack", TemplateURL=f"{cluster.info['endpoint']}/{name}/{file}"), **more)

    table = lambda suffix, **more: of(T=resource("DynamoDB::Table", TableName=name + suffix, **TABLE), **more)
    tables = lambda: [one for one in api("dynamodb").list_tables()["TableNames"] if one.startswith(name)]
    stack.expect(parent("1", table("old")), CREATED)
    api("dynamodb").put_item(TableName=name + "old", Item={"id": {"S": "kept"}})
    for failing in (parent("2", table("new"), Broken=broken("N")), parent("3", table("new", Broken=broken("T")))):
        stack.expect(failing, ROLLED_BACK)
        assert tables() == [name + "old"] and api("dynamodb").scan(TableName=name + "old")["Count"] == 1
    stack.expect(parent("2", table("new")), UPDATED)
    assert tables() == [name + "new"]
    # `sam delete` reads only this form.
    shown = api("cloudformation").get_template(StackName=name)["TemplateBody"]
    assert shown["Resources"]["N"]["Properties"]["TemplateURL"] == f"https://s3.us-east-1.amazonaws.com/{name}/2"


def test_a_payload_format_version_may_be_a_number(api, stack):
    body = openapi("/a")
    authorizer = {
        "type": "request",
        "authorizerPayloadFormatVersion": 2.0,
        "authorizerUri": "arn:aws:apigateway:us-east-1:lambda:path/f",
    }
    body["components"] = {
        "securitySchemes": {
            "a": {"type": "apiKey", "name": "a", "in": "header", "x-amazon-apigateway-authorizer": authorizer}
        }
    }
    stack.expect(of(A=resource("ApiGatewayV2::Api", Body=body)), CREATED)
    assert (
        api("apigatewayv2").get_authorizers(ApiId=stack.ids()["A"])["Items"][0]["AuthorizerPayloadFormatVersion"]
        == "2.0"
    )


def test_a_resource_that_was_created_halfway_is_created_again(api, stack, name):
    body = json.dumps(of(F=returning(1, FunctionName=name, ReservedConcurrentExecutions=-1)))
    stack.id = api("cloudformation").create_stack(StackName=name, TemplateBody=body, DisableRollback=True)["StackId"]
    assert stack.settled() == "CREATE_FAILED"
    stack.expect(of(F=returning(2, FunctionName=name)), UPDATED)
    assert api("lambda").invoke(FunctionName=name)["Payload"].read() == b"2"


def test_drift_detection_finds_changes_and_deletions_and_shows_no_secret(api, stack, name):
    api("secretsmanager").create_secret(Name=name, SecretString="hunter2")
    variables = {"Plain": "1", "Secret": f"{{{{resolve:secretsmanager:{name}}}}}"}
    stack.expect(
        of(
            F=returning(1, MemorySize=256, Environment={"Variables": variables}, Tags=[{"Key": "team", "Value": "a"}]),
            Q=resource("SQS::Queue"),
            R=resource(
                "IAM::Role",
                AssumeRolePolicyDocument=trust("lambda"),
                Policies=[{"PolicyName": "own", "PolicyDocument": allow("sqs:*")}],
            ),
            P=resource("IAM::Policy", PolicyName="added", PolicyDocument=allow("sns:*"), Roles=[ref("R")]),
        ),
        CREATED,
    )
    stacks, ids = api("cloudformation"), stack.ids()
    status = lambda: stacks.describe_stacks(StackName=name)["Stacks"][0]["DriftInformation"]["StackDriftStatus"]
    assert (status(), stack.drift(), status()) == ("NOT_CHECKED", {}, "IN_SYNC")

    changed = {"Secret": "hunter3", "Added": "2"}
    arn = api("lambda").update_function_configuration(
        FunctionName=ids["F"], MemorySize=512, Timeout=9, Environment={"Variables": changed}
    )["FunctionArn"]
    api("lambda").tag_resource(Resource=arn, Tags={"team": "b"})
    api("sqs").delete_queue(QueueUrl=ids["Q"])
    api("iam").put_role_policy(RoleName=ids["R"], PolicyName="manual", PolicyDocument=json.dumps(allow("*")))
    drift = stack.drift()
    differences = lambda key: {one["PropertyPath"]: one["DifferenceType"] for one in drift[key][1]}
    assert {key: found[0] for key, found in drift.items()} == {"F": "MODIFIED", "Q": "DELETED", "R": "MODIFIED"}
    assert differences("F") == {
        "/Environment/Variables/Added": "ADD",
        "/Environment/Variables/Plain": "REMOVE",
        "/MemorySize": "NOT_EQUAL",
        "/Tags/0/Value": "NOT_EQUAL",
    }
    assert differences("R") == {"/Policies/1": "ADD"}
    assert "hunter" not in str(stacks.detect_stack_resource_drift(StackName=name, LogicalResourceId="F"))
    detection = stacks.detect_stack_drift(StackName=name, LogicalResourceIds=["Q"])["StackDriftDetectionId"]
    result = stacks.describe_stack_drift_detection_status(StackDriftDetectionId=detection)
    assert (result["DetectionStatus"], result["DriftedStackResourceCount"], status()) == (
        "DETECTION_COMPLETE",
        1,
        "DRIFTED",
    )


def test_a_stack_does_not_take_over_the_resource_of_another(api, stack, name):
    statement = {"Effect": "Allow", "Principal": {"AWS": "000000000000"}, "Action": "events:PutEvents", "Resource": "*"}
    resources = of(
        P=resource("Events::EventBusPolicy", StatementId=name, Statement=statement),
        D=resource("CloudWatch::Dashboard", DashboardName=name, DashboardBody='{"widgets": []}'),
    )
    stack.expect(resources, CREATED)
    other = Stack(api, f"{name}-other")
    other.expect(resources, "ROLLBACK_COMPLETE")
    assert ["already exists" in failure for failure in other.failures()] == [True, True]
    assert (other.delete(), stack.drift()) == ("DELETE_COMPLETE", {})


def nested(cluster, api, name, child, **more):
    """A parent whose child is always at the same URL."""
    api("s3").put_object(Bucket=name, Key="child", Body=json.dumps(child))
    return of(N=resource("CloudFormation::Stack", TemplateURL=f"{cluster.info['endpoint']}/{name}/child"), **more)


def test_a_nested_stack_follows_its_object_and_rolls_back_to_its_stored_template(cluster, api, stack, name):
    api("s3").create_bucket(Bucket=name)
    table = lambda suffix, **more: {**resource("DynamoDB::Table", TableName=name + suffix, **TABLE), **more}
    tables = lambda: [one for one in api("dynamodb").list_tables()["TableNames"] if one.startswith(name)]
    stack.expect(nested(cluster, api, name, of(T=table("old"))), CREATED)
    api("dynamodb").put_item(TableName=name + "old", Item={"id": {"S": "kept"}})
    new = of(U=table("new", DeletionPolicy="RetainExceptOnCreate"))
    stack.expect(nested(cluster, api, name, new, Broken=broken("N")), ROLLED_BACK)
    assert tables() == [name + "old"] and api("dynamodb").scan(TableName=name + "old")["Count"] == 1
    stack.expect(nested(cluster, api, name, of(T=table("old"), Broken=broken("T"))), ROLLED_BACK)
    assert "not successfully updated: Broken: " in str(stack.failures())
    stack.expect(nested(cluster, api, name, of(U=table("new"))), UPDATED)
    assert tables() == [name + "new"]


def test_an_update_makes_change_sets_obsolete(api, stack, name):
    stacks, queue = api("cloudformation"), lambda delay: of(Q=resource("SQS::Queue", DelaySeconds=delay))
    stack.expect(queue(1), CREATED)
    planned = stacks.create_change_set(StackName=name, ChangeSetName="old", TemplateBody=json.dumps(queue(2)))["Id"]
    stack.expect(queue(3), UPDATED)
    assert stacks.describe_change_set(ChangeSetName=planned)["ExecutionStatus"] == "OBSOLETE"
    assert stacks.get_template(ChangeSetName=planned)["TemplateBody"] == queue(2)
    with pytest.raises(stacks.exceptions.InvalidChangeSetStatusException):
        stacks.execute_change_set(ChangeSetName=planned)


def test_the_same_value_in_another_type_replaces_nothing(stack):
    stack.expect(of(Q=resource("SQS::Queue", FifoQueue=True), P=resource("SQS::Queue")), CREATED)
    ids = stack.ids()
    stack.expect(
        of(Q=resource("SQS::Queue", FifoQueue="true", DelaySeconds=1), P=resource("SQS::Queue", FifoQueue="false")),
        UPDATED,
    )
    assert stack.ids() == ids


def test_what_an_update_could_not_delete_leaves_the_stack(api, stack):
    stack.expect(
        of(T=resource("DynamoDB::Table", DeletionProtectionEnabled=True, **TABLE), Q=resource("SQS::Queue")), CREATED
    )
    table = stack.ids()["T"]
    stack.expect(of(Q=resource("SQS::Queue")), UPDATED)
    api("dynamodb").update_table(TableName=table, DeletionProtectionEnabled=False)
    stack.expect(of(Q=resource("SQS::Queue", DelaySeconds=1)), UPDATED)
    assert "T" not in stack.ids() and api("dynamodb").describe_table(TableName=table)


@pytest.mark.parametrize("remedy", ["empty", "force"])
def test_a_failed_deletion_can_be_repeated(api, stack, name, remedy):
    stack.expect(of(B=resource("S3::Bucket")), CREATED)
    item = {"Bucket": stack.ids()["B"], "Key": "a"}
    api("s3").put_object(**item)
    assert stack.delete() == "DELETE_FAILED"
    if remedy == "empty":
        api("s3").delete_object(**item)
    else:
        api("cloudformation").delete_stack(StackName=name, DeletionMode="FORCE_DELETE_STACK")
        assert stack.settled() == "DELETE_COMPLETE" and api("s3").head_object(**item)


def test_an_update_without_rollback_replaces_nothing(api, stack, name):
    stack.expect(of(Q=resource("SQS::Queue")), CREATED)
    ids, fifo = stack.ids(), of(Q=resource("SQS::Queue", FifoQueue=True))
    api("cloudformation").update_stack(StackName=name, TemplateBody=json.dumps(fifo), DisableRollback=True)
    assert stack.settled() == "UPDATE_FAILED" and stack.ids() == ids


def test_the_resource_of_a_stack_cannot_be_imported(api, stack, name):
    table = {**resource("DynamoDB::Table", TableName=name, **TABLE), "DeletionPolicy": "Delete"}
    stack.expect(of(T=table), CREATED)
    imported = {"ResourceType": table["Type"], "LogicalResourceId": "T", "ResourceIdentifier": {"TableName": name}}
    with pytest.raises(api("cloudformation").exceptions.ClientError, match="already exists in stack"):
        api("cloudformation").create_change_set(
            StackName=f"{name}-2",
            ChangeSetName="i",
            ChangeSetType="IMPORT",
            TemplateBody=json.dumps(of(T=table)),
            ResourcesToImport=[imported],
        )


def test_an_update_resolves_dynamic_references_again(api, stack, name):
    queue = lambda delay: of(
        Q=resource("SQS::Queue", DelaySeconds=delay, VisibilityTimeout=f"{{{{resolve:ssm:{name}}}}}")
    )
    for value, status in (("10", CREATED), ("20", UPDATED)):
        api("ssm").put_parameter(Name=name, Type="String", Value=value, Overwrite=True)
        stack.expect(queue(value), status)
        assert (
            api("sqs").get_queue_attributes(QueueUrl=stack.ids()["Q"], AttributeNames=["All"])["Attributes"][
                "VisibilityTimeout"
            ]
            == value
        )


def test_a_logical_id_filters_the_resources_of_a_stack(api, stack, name):
    parameter = resource("SSM::Parameter", Type="String", Value="x")
    stack.expect(of(A=parameter, B=parameter), CREATED)
    for wanted, expected in (("A", ["A"]), ("Missing", [])):
        found = api("cloudformation").describe_stack_resources(StackName=name, LogicalResourceId=wanted)
        assert [one["LogicalResourceId"] for one in found["StackResources"]] == expected


def test_drift_results_hide_what_is_derived_from_secrets(api, stack, name):
    variables = {
        "Part": {"Fn::Select": [1, {"Fn::Split": ["-", ref("S")]}]},
        "Copy": att("P", "Value"),
        "Plain": "1.10",
    }
    stack.expect(
        {
            "Parameters": {"S": {"Type": "String", "NoEcho": True, "Default": "a-hunter2"}},
            **of(
                P=resource("SSM::Parameter", Type="String", Value=ref("S")),
                F=returning(1, Environment={"Variables": variables}),
            ),
        },
        CREATED,
    )
    assert stack.drift() == {}
    changed = {"Part": "hunter3", "Copy": "a-hunter2", "Plain": "1.1"}
    api("lambda").update_function_configuration(FunctionName=stack.ids()["F"], Environment={"Variables": changed})
    found = {one["PropertyPath"].split("/")[-1]: one["ActualValue"] for one in stack.drift()["F"][1]}
    assert found == {"Part": "****", "Plain": "1.1"}
    assert "hunter" not in str(api("cloudformation").describe_stack_resource_drifts(StackName=name))


def consumer(source, **more):
    mapping = resource("Lambda::EventSourceMapping", FunctionName=ref("F"), EventSourceArn=att("S"), **more)
    statement = {"PolicyName": "read", "PolicyDocument": allow("*")}
    role = resource("IAM::Role", AssumeRolePolicyDocument=trust("lambda"), Policies=[statement])
    return of(S=source, Role=role, F=returning(1, Role=att("Role")), R=mapping)


PROVISIONED = {**TABLE, "BillingMode": "PROVISIONED", "ProvisionedThroughput": capacity(1)}


@pytest.mark.parametrize(
    "template, name_of_property, value",
    [
        (consumer(resource("SQS::Queue")), "MaximumRetryAttempts", 1),
        (
            consumer(resource("Kinesis::Stream", ShardCount=1), StartingPosition="LATEST"),
            "ScalingConfig",
            {"MaximumConcurrency": 2},
        ),
        (of(R=resource("SQS::Queue")), "FifoThroughputLimit", "perQueue"),
        (of(R=resource("DynamoDB::Table", **PROVISIONED)), "OnDemandThroughput", {"MaxReadRequestUnits": 5}),
    ],
)
def test_a_property_for_another_kind_of_resource_is_rolled_back(stack, template, name_of_property, value):
    stack.expect(template, CREATED)
    changed = copy.deepcopy(template)
    changed["Resources"]["R"].setdefault("Properties", {})[name_of_property] = value
    stack.expect(changed, ROLLED_BACK)
    assert stack.drift() == {}


def test_a_new_table_needs_valid_tags(stack):
    table = resource("DynamoDB::Table", **TABLE, Tags=[{"Key": "k" * 129, "Value": "v"}])
    stack.expect(of(T=table), "ROLLBACK_COMPLETE")
    assert "length less than or equal to 128" in stack.failures()[0]


def test_an_imported_api_loses_the_settings_that_its_template_removes(api, stack):
    cors = {"AllowOrigins": ["https://example.com"]}
    for more, status in (({"DisableExecuteApiEndpoint": True, "CorsConfiguration": cors}, CREATED), ({}, UPDATED)):
        stack.expect(of(A=resource("ApiGatewayV2::Api", Body=openapi("/a"), **more)), status)
        found = api("apigatewayv2").get_api(ApiId=stack.ids()["A"])
        assert {
            name: found[name] for name in ("DisableExecuteApiEndpoint", "CorsConfiguration") if found.get(name)
        } == more


def test_ssm_parameters_are_read_with_the_role_of_the_stack(cluster, name):
    root = cluster.client(service="cloudformation")
    cluster.client(service="ssm").put_parameter(Name=name, Value="read", Type="String")
    deployer = principals.create_user(cluster, principals.allow(["cloudformation:*", "iam:PassRole"])).cloudformation
    role = principals.create_role(cluster, "cloudformation", principals.allow("ssm:GetParameter*"))
    template = of(Handle={"Type": "AWS::CloudFormation::WaitConditionHandle"})
    template["Parameters"] = {"P": {"Type": "AWS::SSM::Parameter::Value<String>", "Default": name}}
    request = {"StackName": name, "TemplateBody": json.dumps(template)}
    powerless = principals.create_role(cluster, "cloudformation")
    assert "Unable to fetch" in principals.error_of(deployer.create_stack, **request)[1]
    assert "Unable to fetch" in principals.error_of(root.create_stack, **request, RoleARN=powerless)[1]
    deployer.create_stack(**request, RoleARN=role)
    until(lambda: root.describe_stacks(StackName=name)["Stacks"][0]["StackStatus"] == CREATED, "the stack")
    # A change set without a role uses that of its stack.
    changes = deployer.create_change_set(**request, ChangeSetName="c")["Id"]
    assert root.describe_change_set(ChangeSetName=changes)["Parameters"][0]["ResolvedValue"] == "read"
    root.delete_stack(StackName=name)


@pytest.mark.parametrize("is_change_set", [False, True])
@pytest.mark.parametrize(
    ("config", "status"),
    [
        ({"Mode": "STANDARD"}, "ROLLBACK_COMPLETE"),
        ({"Mode": "STANDARD", "DisableRollback": True}, "CREATE_FAILED"),
        ({"Mode": "EXPRESS"}, "CREATE_FAILED"),
        ({"Mode": "EXPRESS", "DisableRollback": False}, "ROLLBACK_COMPLETE"),
    ],
)
def test_the_deployment_mode_decides_about_a_rollback(stack, name, config, status, is_change_set):
    request = {"StackName": name, "TemplateBody": json.dumps(of(B=broken())), "DeploymentConfig": config}
    if is_change_set:
        stack.id = stack.calls.create_change_set(**request, ChangeSetName="c", ChangeSetType="CREATE")["StackId"]
        stack.calls.execute_change_set(StackName=name, ChangeSetName="c")
    else:
        stack.id = stack.calls.create_stack(**request)["StackId"]
    assert stack.settled() == status
