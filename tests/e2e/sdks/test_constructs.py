"""Each of AWS's Solutions Constructs and each L2 construct of CDK whose services Hearth has, in its default form: deploy, use,
delete. The stacks are in tests/sdk/constructs/app.js. `CONSTRUCTS=REGEX` selects some of them by name."""

import concurrent.futures
import json
import os
import re
import shutil

import botocore.exceptions
import jmespath
import pytest

from support.checks import findings, rejections
from support.constructs import DataPath, TlsServices, library_constructs, synthesize
from support.stacks import SCHEMAS, Stack

STACKS_AT_A_TIME = 6
# The L2 constructs without a stack.
NOT_SWEPT = {
    "aws_dynamodb.TableV2MultiAccountReplica": "it needs a table in another region",
    "aws_lambda.DockerImageFunction": "CDK builds its image with Docker",
} | {
    f"aws_cloudwatch.{name}": "it belongs to CloudWatch's domains and spaces, which Hearth lacks"
    for name in "AccessGrant AccessProfile Alert Domain DomainAccessGrantForOrganization DomainForOrganization OmniDashboard Space".split()
}
# The stacks with a setting that Hearth lacks, and its name. A stack with a type that Hearth lacks needs no entry.
REJECTED = {
    "aws_cloudwatch.AnomalyDetectionAlarm": "ThresholdMetricId",
    "aws_cloudwatch.PromQLAlarm": "EvaluationCriteria",
    "aws-cognito-apigateway-lambda": "AdvancedSecurityMode",
    "aws-kinesisstreams-kinesisfirehose-s3": "KinesisStreamSourceConfiguration",
}

# The lists of the resources that Cloud Control cannot list: a service, its operation, and the ids in the response.
OTHER_LISTS = [
    ("cloudwatch", "describe_alarms", "MetricAlarms[].AlarmName"),
    ("cloudwatch", "list_dashboards", "DashboardEntries[].DashboardName"),
    ("events", "list_api_destinations", "ApiDestinations[].Name"),
    ("events", "list_archives", "Archives[].ArchiveName"),
    ("events", "list_connections", "Connections[].Name"),
    ("events", "list_rules", "Rules[].Name"),
    ("iam", "list_open_id_connect_providers", "OpenIDConnectProviderList[].Arn"),
    ("lambda-web", "list_web_functions", "functions[].functionName"),
    ("logs", "describe_destinations", "destinations[].destinationName"),
    ("logs", "describe_query_definitions", "queryDefinitions[].queryDefinitionId"),
    ("logs", "describe_resource_policies", "resourcePolicies[].policyName"),
]


@pytest.fixture(scope="module")
def assembly(tmp_path_factory):
    return synthesize(tmp_path_factory.mktemp("constructs"))


@pytest.fixture(scope="module")
def cases(assembly):
    return json.loads((assembly / "cases.json").read_text())


def test_each_construct_of_the_services_has_a_stack(cases):
    # Of EC2, Hearth has only security groups.
    modules = {f"aws_{kind.split('::')[1].lower()}" for kind in SCHEMAS} - {"aws_ec2"}
    assert library_constructs(modules) - set(cases) == set(NOT_SWEPT)


def test_each_construct_works_or_is_rejected_by_name(cluster, assembly, cases):
    api = TlsServices(cluster)
    upload_assets(api("s3"), assembly)
    subnet = api("ec2").describe_subnets()["Subnets"][0]
    network = {"Vpc": subnet["VpcId"], "Subnet": subnet["SubnetId"]}
    before = inventory(api)

    def run(name):
        file = assembly / f"{cases[name]['stack']}.template.json"
        template = json.loads(file.read_text())
        for parameter, declared in template.get("Parameters", {}).items():
            declared.setdefault("Default", network.get(parameter))
        return sweep(api, name, cases[name], template, rejections(findings(file)))

    with concurrent.futures.ThreadPoolExecutor(STACKS_AT_A_TIME) as pool:
        runs = {name: pool.submit(run, name) for name in cases if re.search(os.environ.get("CONSTRUCTS", ""), name)}
    failures = [f"{name}: {str(one.exception()).splitlines()[0]}" for name, one in runs.items() if one.exception()]
    assert not failures, "\n".join(failures)

    retained = {id for one in runs.values() for id in one.result()}
    left = {(kind, id) for kind, id in inventory(api) - before if id not in retained}
    # As on AWS, a function leaves the log group that it has created. The probes leave their queues.
    assert not {(kind, id) for kind, id in left if not re.search("^/aws/lambda/|/probe-", id)}


def sweep(api, name, case, template, predicted):
    """Deploys, uses and deletes one stack, and returns the ids of the resources that it has retained. `predicted` are the
    rejections of `hearth check`."""
    stack = Stack(api, case["stack"], poll_seconds=0.3)
    rejection = deploy(stack, template)
    assert bool(predicted) == bool(rejection), f"`hearth check` is wrong: {predicted or rejection}"
    kinds = {one["Type"] for one in template["Resources"].values()}
    lacking = [kind for kind in kinds - set(SCHEMAS) if not kind.startswith("Custom::")]
    if expected := [REJECTED[name]] if name in REJECTED else lacking:
        assert rejection and any(word in rejection for word in expected), rejection or "deployed"
    else:
        assert rejection is None, rejection
        # An account has one role for API Gateway's logs, which each of these stacks replaces.
        shared = {id for id, one in template["Resources"].items() if one["Type"] == "AWS::ApiGateway::Account"}
        drift = stack.drift()
        assert set(drift) <= shared, drift
        if case["path"]:
            DataPath(api, stack, template, case["path"]).check()
    if not stack.id:
        return []
    assert stack.delete() == "DELETE_COMPLETE", stack.failures()
    pages = stack.calls.get_paginator("describe_stack_events").paginate(StackName=stack.id)
    return list(pages.search("StackEvents[?ResourceStatus == 'DELETE_SKIPPED'].PhysicalResourceId"))


def deploy(stack, template):
    """Why the deployment has failed, or None."""
    try:
        return None if stack.deploy(template) == "CREATE_COMPLETE" else " | ".join(stack.failures())
    except botocore.exceptions.ClientError as error:
        return error.response["Error"]["Message"]


def upload_assets(s3, assembly):
    s3.create_bucket(Bucket="assets")
    manifests = [json.loads(file.read_text()) for file in assembly.glob("*.assets.json")]
    for asset in {id: one for manifest in manifests for id, one in manifest["files"].items()}.values():
        source = assembly / asset["source"]["path"]
        if asset["source"]["packaging"] == "zip":
            source = shutil.make_archive(source, "zip", source)
        if not str(source).endswith(".template.json"):
            s3.upload_file(str(source), "assets", next(iter(asset["destinations"].values()))["objectKey"])


def inventory(api):
    """The kinds and ids of the account's resources."""
    found = set()
    for service, operation, ids in OTHER_LISTS:
        found |= {(operation, id) for id in jmespath.search(ids, getattr(api(service), operation)())}
    for kind in SCHEMAS:
        try:
            pages = api("cloudcontrol").get_paginator("list_resources").paginate(TypeName=kind)
            found |= {(kind, id) for id in pages.search("ResourceDescriptions[].Identifier")}
        except botocore.exceptions.ClientError as error:
            # The type has no list, or only within a parent, with which it is deleted.
            assert error.response["Error"]["Code"] in ("UnsupportedActionException", "InvalidRequestException"), error
    return found
