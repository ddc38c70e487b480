"""`hearth check` beside real deployments. The suites `apps`, `sdks` and `stacks` compare the two for many more."""

import json
import pathlib
import shutil
import subprocess
import tempfile

import pytest

from support.checks import findings, rejections, run_check
from support.harness import HEARTH, ROOT
from support.stack_cases import allow, att, ref, resource, trust
from support.stacks import Services, Stack

ROLE = resource(
    "IAM::Role",
    AssumeRolePolicyDocument=trust("lambda", "states"),
    Policies=[{"PolicyName": "queues", "PolicyDocument": allow("sqs:*", Sid=1)}],
)
QUEUE = resource("SQS::Queue")
POWERTOOLS = "/aws/service/powertools/python/x86_64/python3.13/latest"


def function(**more):
    code = {"ZipFile": "def handler(event, context): pass"}
    properties = {"Runtime": "python3.11", "Handler": "index.handler", "Role": att("Role"), "Code": code}
    return resource("Lambda::Function", **properties | more)


def machine(**state):
    definition = {"StartAt": "One", "States": {"One": state}}
    return resource("StepFunctions::StateMachine", RoleArn=att("Role"), Definition=definition)


def mapping(**more):
    return resource("Lambda::EventSourceMapping", FunctionName=ref("Function"), EventSourceArn=att("Queue"), **more)


def parameter(value):
    return resource("SSM::Parameter", Type="String", Value=value)


# The resource `It` beside a role, a function, a queue and an API, and a part of the rejection. Only a service knows most of these.
CASES = {
    "a mapping": (mapping(BatchSize=5), None),
    "a batch without a window": (mapping(BatchSize=50), "batch window"),
    "a version with provisioned concurrency": (
        resource(
            "Lambda::Version",
            FunctionName=ref("Function"),
            ProvisionedConcurrencyConfig={"ProvisionedConcurrentExecutions": 1},
        ),
        None,
    ),
    "a reserved variable": (function(Environment={"Variables": {"AWS_REGION": "x"}}), "AWS_REGION"),
    "a reserved variable beside a URL": (
        function(Environment={"Variables": {"AWS_REGION": "x", "URL": "https://example.com"}}),
        "AWS_REGION",
    ),
    "a long timeout beside a role from outside": (
        function(Timeout=1000, Role="arn:aws:iam::000000000000:role/any"),
        "timeout",
    ),
    "more provisioned concurrency than the account has": (
        resource(
            "Lambda::Version",
            FunctionName=ref("Function"),
            ProvisionedConcurrencyConfig={"ProvisionedConcurrentExecutions": 10**6},
        ),
        "oncurren",
    ),
    "a stage that its new API cannot have": (
        resource("ApiGatewayV2::Deployment", ApiId=ref("Api"), StageName="no"),
        "Stage",
    ),
    "a custom resource without a provider": ({"Type": "Custom::Thing"}, "ServiceToken"),
    "a state that does not exist": (machine(Type="Pass", Next="Two"), "Two"),
    "an invalid schedule": (resource("Events::Rule", ScheduleExpression="rate(1 fortnight)"), "ScheduleExpression"),
    "a key without a definition": (
        resource("DynamoDB::Table", KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}], AttributeDefinitions=[]),
        "ttribute",
    ),
    "a notification without permission": (
        resource(
            "S3::Bucket",
            NotificationConfiguration={
                "LambdaConfigurations": [{"Event": "s3:ObjectCreated:*", "Function": att("Function")}]
            },
        ),
        "destination",
    ),
    "a public parameter of Powertools": (parameter(f"{{{{resolve:ssm:{POWERTOOLS}}}}}"), None),
    "another public parameter": (parameter("{{resolve:ssm:/aws/service/ami/latest}}"), "/aws/service/ami/latest"),
    "an attribute that does not exist": (parameter(att("Queue", "Colour")), "Colour"),
    "a type that AWS lacks": (resource("SQS::Stack"), "AWS::SQS::Stack"),
    "a type that SAM lacks": (resource("Serverless::Queue"), "AWS::Serverless::Queue"),
}


def write(file, template):
    file.write_text(json.dumps(template, indent=1))
    return file


def summarize(found):
    return [(finding["resource"], finding["verdict"]) for finding in found]


@pytest.mark.parametrize("case", CASES)
def test_the_check_rejects_what_fails_and_nothing_else(cluster, name, tmp_path, case):
    declared, part = CASES[case]
    template = {"Resources": {"Role": ROLE, "Function": function(), "Queue": QUEUE, "It": declared}}
    template["Resources"]["Api"] = resource(
        "ApiGatewayV2::Api", Name="api", ProtocolType="HTTP", Target="https://example.com"
    )
    if "Serverless" in declared["Type"]:
        template["Transform"] = "AWS::Serverless-2016-10-31"
    rejected = rejections(findings(write(tmp_path / "t.json", template)))
    assert [str(part) in finding["message"] for finding in rejected] == [True] * bool(part), rejected

    stack = Stack(Services(cluster), name)
    try:
        is_deployed = stack.deploy(template) == "CREATE_COMPLETE"
    except stack.calls.exceptions.ClientError:
        is_deployed = False
    assert is_deployed == (part is None)


SAM = """\
Transform: AWS::Serverless-2016-10-31
Globals:
  Function: {Runtime: go1.x, Handler: main, Architectures: [arm64]}
Resources:
  Worker:
    Type: AWS::Serverless::Function
    Properties:
      Layers: [!Sub "arn:aws:lambda:${AWS::Region}:464622532012:layer:Agent:57"]
      Policies: [{Statement: [{Effect: Allow, Action: ["ses:SendEmail", "sqs:SendMessage"], Resource: "*"}]}]
      Events:
        Thing: {Type: IoTRule, Properties: {Sql: "SELECT * FROM 'things'"}}
  Queue:
    Type: AWS::SQS::Queue
    Properties: {Colour: red}
  Group:
    Type: AWS::IAM::Group
    Properties: {ManagedPolicyArns: [!Sub "arn:${AWS::Partition}:iam::aws:policy/AWSLambdaRole"]}
"""


@pytest.mark.promise("`hearth check` shows what will differ from AWS")
def test_check_names_each_difference_with_its_line(tmp_path):
    (tmp_path / "t.yaml").write_text(SAM)
    found = findings(tmp_path / "t.yaml")
    expected = [
        (5, "rejected", "AWS::IoT::TopicRule"),
        (5, "different", "It may call ses,"),
        (5, "rejected", "go1.x is retired"),
        (5, "different", "arm64"),
        (5, "different", "hearth layers import"),
        (12, "rejected", "[Colour]"),
        (15, "rejected", "Use arn:aws:iam::aws:policy/service-role/AWSLambdaRole."),
    ]
    assert len(found) == len(expected), found
    for finding, (line, verdict, text) in zip(found, expected, strict=True):
        assert (finding["line"], finding["verdict"]) == (line, verdict) and text in finding["message"], finding
    assert findings(ROOT / "examples" / "photo-album" / "template.yaml") == []
    done = run_check(ROOT / "README.md")
    assert done.returncode == 1 and "is not a template" in done.stderr


@pytest.mark.parametrize("wrong", [att("Queue", "Colour"), att("Absent"), ref("Absent"), {"Fn::Sub": "${Absent.Arn}"}])
@pytest.mark.parametrize("section", ["Resources", "Outputs"])
def test_a_wrong_reference_is_reported_where_it_is_used(tmp_path, section, wrong):
    template = {"Resources": {"Queue": QUEUE, "Right": parameter(att("Queue"))}, "Outputs": {}}
    template[section]["User"] = parameter(wrong) if section == "Resources" else {"Value": wrong}
    file = write(tmp_path / "t.json", template)
    lines = file.read_text().splitlines()
    assert {(one["resource"], lines[one["line"] - 1].strip()) for one in findings(file)} == {("User", '"User": {')}


def test_code_that_is_not_built_yet_is_a_step_and_no_rejection(tmp_path):
    code = {"Runtime": "python3.13", "Handler": "app.handler"}
    template = {
        "Transform": "AWS::Serverless-2016-10-31",
        "Globals": {"Function": {**code, "CodeUri": "shared"}},
        "Resources": {"Own": resource("Serverless::Function", CodeUri="build/own.zip")},
    }
    file = write(tmp_path / "t.json", template)
    assert summarize(findings(file)) == [("Globals", "different"), ("Own", "different")]

    (tmp_path / "shared").mkdir()
    (tmp_path / "build").mkdir()
    (tmp_path / "build/own.zip").write_bytes(b"PK\xff")
    assert findings(file) == []


def test_the_last_line_has_the_options_with_which_the_check_passes(tmp_path):
    resources = {
        "Role": ROLE,
        "Old": function(Runtime="python3.7"),
        "Certificate": resource("CertificateManager::Certificate", DomainName="shop.example.com"),
        "Pool": resource("Cognito::UserPool", UserPoolAddOns={"AdvancedSecurityMode": "ENFORCED"}),
    }
    file = write(tmp_path / "t.json", {"Resources": resources})
    lines = file.read_text().splitlines()
    assert all(f'"{one["resource"]}": {{' in lines[one["line"] - 1] for one in findings(file))

    command = run_check(file).stdout.splitlines()[-1].split()
    entries = "AWS::Cognito::UserPool.UserPoolAddOns.AdvancedSecurityMode,preset"
    options = ["--placeholders", entries, "--runtime-substitute", "python3.7=python3.9"]
    assert command == ["sudo", "hearth", "up", *options]
    assert not rejections(findings(*options, file))


def test_a_guess_causes_no_rejection_and_hides_none(tmp_path):
    resources = {
        "Role": ROLE,
        "Private": function(VpcConfig={"SubnetIds": ref("Subnets"), "SecurityGroupIds": ["sg-0123456789abcdef0"]}),
        "Alias": resource("Lambda::Alias", FunctionName=ref("Private"), FunctionVersion="$LATEST", Name="no name"),
        "Rule": resource("Events::Rule", ScheduleExpression=ref("Schedule")),
        "Slow": resource("SQS::Queue", QueueName=ref("Schedule"), DelaySeconds=9999),
        "Shared": parameter({"Fn::ImportValue": "shared-url"}),
        "Output": parameter(
            {"Fn::GetStackOutput": {"StackName": "shared", "OutputName": "Url", "Region": "eu-west-1"}}
        ),
        "Secret": parameter("{{resolve:ssm:/no/such}}"),
        "Logs": resource("Logs::LogGroup", LogGroupName=ref("Group")),
    }
    parameters = {"Subnets": {"Type": "List<AWS::EC2::Subnet::Id>"}, "Schedule": {"Type": "String"}}
    parameters["Group"] = {"Type": "String", "Default": "<your log group>"}
    file = write(tmp_path / "t.json", {"Parameters": parameters, "Resources": resources})
    found = findings(file)
    assert summarize(found) == [
        ("Private", "unchecked"),
        ("Alias", "rejected"),
        ("Rule", "unchecked"),
        ("Slow", "rejected"),
        ("Shared", "different"),
        ("Output", "different"),
        ("Secret", "different"),
        ("Logs", "different"),
    ]
    for finding, needed in zip(
        found[-4:], ["shared-url", "Url of the stack shared in eu-west-1", "/no/such", "the default of Group"]
    ):
        assert needed in finding["message"]
    assert ("Rule", "rejected") in summarize(findings("--parameter", "Schedule=often", file))


def test_a_trigger_needs_its_permission_but_does_not_run(tmp_path):
    pool = resource("Cognito::UserPool", LambdaConfig={"PreSignUp": att("Function")})
    user = resource("Cognito::UserPoolUser", UserPoolId=ref("Pool"), Username="ann")
    resources = {"Role": ROLE, "Function": function(), "Pool": pool, "User": user}
    assert summarize(findings(write(tmp_path / "t.json", {"Resources": resources}))) == [("User", "rejected")]

    invoke = {"Action": "lambda:InvokeFunction", "Principal": "cognito-idp.amazonaws.com"}
    resources["Permission"] = resource("Lambda::Permission", FunctionName=ref("Function"), **invoke)
    user["DependsOn"] = "Permission"
    assert findings(write(tmp_path / "t.json", {"Resources": resources})) == []


def test_a_loop_over_a_mapping_is_checked_at_its_line(tmp_path):
    loop = [
        "Name",
        {"Fn::FindInMap": ["Queues", "prod", "Names"]},
        {"Q${Name}": resource("SQS::Queue", DelaySeconds=-1)},
    ]
    template = {"Transform": "AWS::LanguageExtensions", "Mappings": {"Queues": {"prod": {"Names": ["a", "b"]}}}}
    file = write(tmp_path / "t.json", template | {"Resources": {"Fn::ForEach::Queues": loop}})
    found = findings(file)
    assert sorted(summarize(found)) == [("Qa", "rejected"), ("Qb", "rejected")]
    assert "Fn::ForEach" in file.read_text().splitlines()[found[0]["line"] - 1]


def test_unknown_condition_keys_are_reported(tmp_path):
    keys = {"aws:UserAgent": "curl", "aws:SourceArm": "x", "aws:SourceArn": "x", "lambda:SourceFunctionArn": "x"}
    policy = resource("IAM::ManagedPolicy", PolicyDocument=allow("sqs:*", Condition={"StringEquals": keys}))
    found = findings(write(tmp_path / "t.json", {"Resources": {"Policy": policy}}))
    assert sorted(finding["message"] for finding in found) == [
        "Hearth cannot evaluate the condition key aws:UserAgent, so this Allow does not apply.",
        "The condition key aws:SourceArm does not exist, so no request has it.",
    ]


def test_nested_stacks_and_local_documents_are_checked(tmp_path):
    (tmp_path / "inner").mkdir()
    write(tmp_path / "inner/machine.json", machine(Type="Pass", Next="Missing")["Properties"]["Definition"])
    inner = {
        "Parameters": {"Delay": {"Type": "Number"}},
        "Resources": {
            "Role": ROLE,
            "Machine": resource(
                "StepFunctions::StateMachine", RoleArn=att("Role"), DefinitionS3Location="machine.json"
            ),
            "Queue": resource("SQS::Queue", DelaySeconds=ref("Delay")),
            "Remote": resource("CloudFormation::Stack", TemplateURL="https://bucket.s3.amazonaws.com/other.json"),
        },
    }
    nested = resource("CloudFormation::Stack", TemplateURL="inner/t.json", Parameters={"Delay": 9999})
    write(tmp_path / "inner/t.json", inner)
    resources = {"Inner": nested, "Typo": parameter(att("Inner", "Outputs.Missing"))}
    resources["After"] = resource("SQS::Queue", DelaySeconds=9999) | {"DependsOn": "Inner"}
    found = findings(write(tmp_path / "t.json", {"Resources": resources}))
    outer, inner = found[:2], found[2:]
    assert summarize(outer) == [("Typo", "rejected"), ("After", "rejected")]
    assert summarize(inner) == [("Machine", "rejected"), ("Queue", "rejected"), ("Remote", "unchecked")]
    assert {finding["file"] for finding in inner} == {str(tmp_path / "inner/t.json")}


def test_an_asset_of_cdk_is_found_by_its_key(tmp_path):
    write(tmp_path / "asset.0a1b.json", machine(Type="Pass", Next="Missing")["Properties"]["Definition"])
    location = {"Bucket": "cdk-assets", "Key": "0a1b.json"}
    uploaded = resource("StepFunctions::StateMachine", RoleArn=att("Role"), DefinitionS3Location=location)
    found = findings(write(tmp_path / "t.json", {"Resources": {"Role": ROLE, "Machine": uploaded}}))
    assert summarize(found) == [("Machine", "rejected")]


def test_a_cycle_of_nested_stacks_ends(tmp_path):
    resources = {f"Again{number}": resource("CloudFormation::Stack", TemplateURL="t.json") for number in range(12)}
    found = findings(write(tmp_path / "t.json", {"Resources": resources}))
    assert {finding["verdict"] for finding in found} == {"unchecked"}


def test_a_check_needs_no_root_and_no_network_and_leaves_nothing():
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        folder = pathlib.Path(folder)
        shutil.chown(folder, "nobody")
        resources = {"Role": ROLE, "Function": function(), "Bucket": resource("S3::Bucket")}
        write(folder / "t.json", {"Resources": resources})
        # The checkout may be in a directory that only root can enter.
        script = """ip link set lo up && touch hearth && mount --bind "$0" hearth &&
            exec setpriv --reuid=nobody --regid=nogroup --clear-groups ./hearth check t.json"""
        command = ["unshare", "--net", "--mount", "sh", "-c", script, HEARTH]
        env = {"PATH": "/usr/sbin:/usr/bin", "TMPDIR": str(folder)}
        done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, timeout=60)
        assert (done.stdout, done.stderr) == ("t.json: 0 rejected, 0 ignored, 0 different\n", "")
        assert sorted(path.name for path in folder.iterdir()) == ["hearth", "t.json"]


def test_a_policy_that_cannot_be_checked_hides_nothing(tmp_path):
    def check(export, timeout):
        document = allow("dynamodb:GetItem")
        document["Statement"][0]["Resource"] = {"Fn::ImportValue": export}
        policy = resource("IAM::Policy", PolicyName="own", Roles=[ref("Role")], PolicyDocument=document)
        attached = resource(
            "IAM::RolePolicy", PolicyName=ref("Policy"), RoleName=ref("Policy"), PolicyDocument=allow("*")
        )
        resources = {"Role": ROLE, "Policy": policy, "Function": function(Timeout=timeout) | {"DependsOn": "Policy"}}
        resources |= {"Attached": attached} if export == "table" else {}
        return findings(write(tmp_path / "t.json", {"Resources": resources}))

    generated = "Data:ExportsOutputFnGetAttNotes5BB3582FArnA2B257F5"
    assert summarize(check(generated, 3)) == [("Policy", "different")]
    assert summarize(rejections(check("table", 5000))) == [("Function", "rejected")]
    assert any(one["verdict"] == "unchecked" and "Attached" in one["message"] for one in check("table", 3))
