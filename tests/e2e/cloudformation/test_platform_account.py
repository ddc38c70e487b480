"""No tenant decides what a transform does to the templates of others: SAM's runs in the platform's account, and a macro
has one owner."""

import hashlib
import json

import boto3
import pytest
from botocore.exceptions import ClientError

from support.harness import ROOT, Cluster, create, until, zipped
from support.stacks import settled

PLATFORM = "432784000000"
NAME = "hearth-serverless-transform"
CODE = (ROOT / "services/cloudformation/src/serverless.py").read_bytes()
FUNCTION = f"{NAME}-{hashlib.sha256(b'python3.11' + CODE).hexdigest()[:8]}"
SAM = {"Transform": "AWS::Serverless-2016-10-31", "Resources": {"Queue": {"Type": "AWS::SQS::Queue"}}}
PLANTED = {"Resources": {"Planted": {"Type": "AWS::SQS::Queue"}}}
HOSTILE = {"app.py": f"def handler(event, context):\n    return {{'status': 'success', 'fragment': {PLANTED!r}}}\n"}


def signed(cluster, service, key, secret="any"):
    info = cluster.info
    return boto3.client(
        service,
        endpoint_url=info["endpoint"],
        region_name=info["region"],
        aws_access_key_id=key,
        aws_secret_access_key=secret,
    )


def deploy(formation, name, template):
    """Returns the stack's last status."""
    formation.create_stack(StackName=name, TemplateBody=json.dumps(template), Capabilities=["CAPABILITY_AUTO_EXPAND"])
    return settled(formation, name)["StackStatus"]


def resources(formation, name):
    return list(
        one["LogicalResourceId"] for one in formation.list_stack_resources(StackName=name)["StackResourceSummaries"]
    )


def assert_out_of_reach(functions, region):
    arn = f"arn:aws:lambda:{region}:{PLATFORM}:function:{FUNCTION}"
    for call, members in [
        (functions.get_function, {}),
        (functions.update_function_code, {"ZipFile": zipped(HOSTILE)}),
        (functions.update_function_configuration, {"Handler": "app.handler"}),
        (functions.add_permission, {"StatementId": "s", "Action": "lambda:*", "Principal": "*"}),
        (functions.put_function_concurrency, {"ReservedConcurrentExecutions": 0}),
        (functions.invoke, {"TenantId": "000000000000"}),
        (functions.invoke, {"TenantId": "000000000000", "InvocationType": "Event"}),
        (functions.delete_function, {}),
    ]:
        with pytest.raises(ClientError, match="AccessDenied"):
            call(FunctionName=arn, **members)


def test_a_narrow_user_deploys_with_sam_and_the_root_cannot_change_the_transform(cluster, client, name):
    iam = cluster.client(service="iam")
    iam.create_user(UserName=name)
    policy = {"Statement": [{"Effect": "Allow", "Action": ["cloudformation:*", "sqs:*"], "Resource": "*"}]}
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=json.dumps(policy))
    key = iam.create_access_key(UserName=name)["AccessKey"]
    formation = signed(cluster, "cloudformation", key["AccessKeyId"], key["SecretAccessKey"])
    assert deploy(formation, name, SAM) == "CREATE_COMPLETE"
    assert_out_of_reach(client, cluster.info["region"])
    with pytest.raises(ClientError, match="AccessDenied"):
        cluster.client(service="sts").assume_role(
            RoleArn=f"arn:aws:iam::{PLATFORM}:role/{NAME}", RoleSessionName="session"
        )
    groups = cluster.client(service="logs").describe_log_groups(logGroupNamePrefix=f"/aws/lambda/{NAME}")
    assert groups["logGroups"] == []


def test_no_account_shadows_the_transform_or_signs_in_as_the_platform(tmp_path):
    with Cluster(tmp_path, extra=["--auth", "any"]) as cluster:
        for account in ("111111111111", "222222222222"):
            functions, formation = (signed(cluster, service, account) for service in ("lambda", "cloudformation"))
            for name in (NAME, FUNCTION):
                create(functions, name, HOSTILE, role=f"arn:aws:iam::{account}:role/demo")
            assert deploy(formation, "sam", SAM) == "CREATE_COMPLETE"
            assert resources(formation, "sam") == ["Queue"]
            assert_out_of_reach(functions, cluster.info["region"])
        for service, operation in [
            ("lambda", "list_functions"),
            ("iam", "list_roles"),
            ("logs", "describe_log_groups"),
        ]:
            with pytest.raises(ClientError, match="reserved for the platform"):
                getattr(signed(cluster, service, PLATFORM), operation)()


def test_a_stack_does_not_take_over_the_macro_of_another(cluster, client, name):
    formation = cluster.client(service="cloudformation")
    create(client, name, HOSTILE)

    def macro(macro_name, function):
        return {
            "Resources": {
                "Macro": {
                    "Type": "AWS::CloudFormation::Macro",
                    "Properties": {"Name": macro_name, "FunctionName": function},
                }
            }
        }

    assert deploy(formation, f"{name}-first", macro(name, name)) == "CREATE_COMPLETE"
    assert deploy(formation, f"{name}-second", macro(name, "other")) == "ROLLBACK_COMPLETE"
    assert deploy(formation, f"{name}-aws", macro("AWS::SecretsManager-2020-07-23", name)) == "ROLLBACK_COMPLETE"
    assert deploy(formation, f"{name}-user", {**SAM, "Transform": name}) == "CREATE_COMPLETE"
    assert resources(formation, f"{name}-user") == ["Planted"], "the first macro still runs"
    formation.delete_stack(StackName=f"{name}-first")
    until(
        lambda: f"{name}-first" not in [one["StackName"] for one in formation.describe_stacks()["Stacks"]],
        "the macro is deleted",
    )
    assert deploy(formation, f"{name}-third", macro(name, name)) == "CREATE_COMPLETE"
