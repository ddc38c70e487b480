"""Types and settings that the operator has listed deploy without effect. All others are rejected with the option's name."""

import json

import pytest
from botocore.exceptions import ClientError

from support.harness import ROLE, Cluster, active, create, invoke, run_hearth, zipped
from support.stacks import Services, Stack

REPLICATION = "AWS::S3::Bucket.ReplicationConfiguration"
LOG_KEY = "AWS::Logs::LogGroup.KmsKeyId"
SOURCE_KEY = "AWS::Lambda::Function.Code.SourceKMSKeyArn"
CONNECTION_KEY = "AWS::Events::Connection.KmsKeyIdentifier"
THREAT_PROTECTION = "AWS::Cognito::UserPool.UserPoolAddOns.AdvancedSecurityMode"


def resource(kind, **properties):
    return {"Type": f"AWS::{kind}", "Properties": properties}


def ref(name):
    return {"Ref": name}


def replicated_bucket():
    rule = {"Status": "Enabled", "Destination": {"Bucket": "arn:aws:s3:::copies"}}
    return resource("S3::Bucket", ReplicationConfiguration={"Role": ROLE, "Rules": [rule]})


def application(domain):
    subnets = {
        f"Subnet{n}": resource(
            "EC2::Subnet", VpcId=ref("Vpc"), AvailabilityZone={"Fn::Select": [n % 2, {"Fn::GetAZs": ""}]}
        )
        for n in range(4)
    }
    return {
        "Resources": {
            "Vpc": resource("EC2::VPC", CidrBlock="10.0.0.0/16"),
            **subnets,
            "Certificate": resource("CertificateManager::Certificate", DomainName=domain),
            "Zone": resource("Route53::HostedZone", Name="example.com"),
            "Record": resource("Route53::RecordSet", Name=domain, Type="A", HostedZoneId=ref("Zone")),
            "Bucket": replicated_bucket(),
            "Group": resource("EC2::SecurityGroup", GroupDescription="real", VpcId=ref("Vpc")),
            "Domain": resource(
                "ApiGatewayV2::DomainName",
                DomainName=domain,
                DomainNameConfigurations=[{"CertificateArn": ref("Certificate")}],
            ),
            "Function": resource(
                "Lambda::Function",
                Runtime="python3.11",
                Handler="index.handler",
                Role=ROLE,
                Code={"ZipFile": "def handler(event, context): return 'runs'"},
                VpcConfig={
                    "SubnetIds": [ref(name) for name in subnets],
                    "SecurityGroupIds": [ref("Group"), {"Fn::GetAtt": "Vpc.DefaultSecurityGroup"}],
                },
            ),
        },
        "Outputs": {
            "Range": {"Value": {"Fn::GetAtt": "Vpc.CidrBlock"}},
            "Servers": {"Value": {"Fn::Join": [",", {"Fn::GetAtt": "Zone.NameServers"}]}},
        },
    }


REAL = {"Group", "Domain", "Function"}


@pytest.fixture(scope="module")
def listed(tmp_path_factory):
    entries = ",".join(["preset", REPLICATION, LOG_KEY, SOURCE_KEY, CONNECTION_KEY, THREAT_PROTECTION])
    with Cluster(tmp_path_factory.mktemp("listed"), extra=["--placeholders", entries]) as cluster:
        yield Services(cluster)


def test_a_stack_with_placeholders_is_created_updated_and_deleted(listed, name):
    stack, groups = Stack(listed, name), listed("ec2").describe_security_groups()["SecurityGroups"]
    stack.expect(application("one.example.com"), "CREATE_COMPLETE")
    ids = stack.ids()
    assert invoke(listed("lambda"), ids["Function"])[1] == "runs"
    events = stack.calls.describe_stack_events(StackName=name)["StackEvents"]
    summaries = stack.calls.list_stack_resources(StackName=name)["StackResourceSummaries"]
    for entries in events, summaries:
        marked = [entry for entry in entries if entry.get("ResourceStatusReason", "").startswith("Placeholder: ")]
        assert {entry["LogicalResourceId"] for entry in marked} == set(ids) - REAL
    assert stack.drift() == {}

    stack.expect(application("two.example.com"), "UPDATE_COMPLETE")
    assert {name for name, value in stack.ids().items() if value != ids[name]} == {"Record", "Domain"}
    assert stack.delete() == "DELETE_COMPLETE"
    assert listed("ec2").describe_security_groups()["SecurityGroups"] == groups


@pytest.mark.parametrize(
    "kind, entry", [("CertificateManager::Certificate", "preset"), ("WAFv2::WebACL", "AWS::WAFv2::WebACL")]
)
def test_the_rejection_of_a_type_names_the_option(cluster, name, kind, entry):
    with pytest.raises(ClientError, match=f"`hearth up --placeholders {entry}`"):
        Stack(Services(cluster), name).deploy({"Resources": {"One": resource(kind)}})


def test_one_rejection_names_all_entries_that_a_template_needs(cluster, name):
    with pytest.raises(ClientError, match=f"`hearth up --placeholders {REPLICATION},preset`"):
        Stack(Services(cluster), name).deploy(application("one.example.com"))


def test_the_preset_has_no_protection(listed, name):
    with pytest.raises(ClientError, match="--placeholders AWS::Backup::BackupPlan"):
        Stack(listed, name).deploy({"Resources": {"Plan": resource("Backup::BackupPlan")}})
    stack = Stack(listed, name)
    endpoint = resource("EC2::VPCEndpoint", PolicyDocument={"Statement": [{"Effect": "Deny"}]})
    stack.expect({"Resources": {"Endpoint": endpoint}}, "ROLLBACK_COMPLETE")
    assert "--placeholders AWS::EC2::VPCEndpoint.PolicyDocument" in stack.failures()[0]


def test_a_stack_cannot_add_a_protection_without_the_entry(cluster, name):
    stack = Stack(Services(cluster), name)
    stack.expect({"Resources": {"Bucket": resource("S3::Bucket")}}, "CREATE_COMPLETE")
    stack.expect({"Resources": {"Bucket": replicated_bucket()}}, "UPDATE_ROLLBACK_COMPLETE")
    assert f"--placeholders {REPLICATION}" in stack.failures()[0]


def test_the_key_of_a_log_group_is_a_placeholder_without_a_stack_too(cluster, listed, name):
    key = listed("kms").create_key()["KeyMetadata"]["Arn"]
    with pytest.raises(ClientError, match=f"`hearth up --placeholders {LOG_KEY}`"):
        Services(cluster)("logs").create_log_group(logGroupName=name, kmsKeyId=key)

    logs = listed("logs")
    # The second group must not inherit the key of the first.
    for settings in {"kmsKeyId": key}, {}:
        logs.create_log_group(logGroupName=name, **settings)
        [group] = logs.describe_log_groups(logGroupNamePrefix=name)["logGroups"]
        assert group.get("kmsKeyId") == settings.get("kmsKeyId")
        logs.delete_log_group(logGroupName=name)


def test_the_key_of_a_functions_code_is_a_placeholder_without_a_stack_too(cluster, listed, name):
    key, package = listed("kms").create_key()["KeyMetadata"]["Arn"], zipped({"app.py": ""})
    function = {"FunctionName": name, "Runtime": "python3.11", "Role": ROLE, "Handler": "app.handler"}
    strict, calls = cluster.client(), listed("lambda")
    with pytest.raises(ClientError, match=f"`hearth up --placeholders {SOURCE_KEY}`"):
        strict.create_function(**function, Code={"ZipFile": package, "SourceKMSKeyArn": key})
    create(strict, name, {"app.py": ""})
    with pytest.raises(ClientError, match=f"`hearth up --placeholders {SOURCE_KEY}`"):
        strict.update_function_code(FunctionName=name, ZipFile=package, SourceKMSKeyArn=key)

    calls.create_function(**function, Code={"ZipFile": package, "SourceKMSKeyArn": key})
    assert calls.get_function(FunctionName=name)["Code"]["SourceKMSKeyArn"] == key
    for settings in {"SourceKMSKeyArn": key + "2"}, {}:
        active(calls, name)
        calls.update_function_code(FunctionName=name, ZipFile=package, **settings)
        assert calls.get_function(FunctionName=name)["Code"].get("SourceKMSKeyArn") == settings.get("SourceKMSKeyArn")


def test_the_key_of_a_connection_is_a_placeholder_without_a_stack_too(cluster, listed, name):
    key, strict = listed("kms").create_key()["KeyMetadata"]["Arn"], Services(cluster)("events")
    parameters = {"ApiKeyAuthParameters": {"ApiKeyName": "key", "ApiKeyValue": "secret"}}
    connection = {"Name": name, "AuthorizationType": "API_KEY", "AuthParameters": parameters, "KmsKeyIdentifier": key}
    for call in strict.create_connection, strict.update_connection:
        with pytest.raises(ClientError, match=f"`hearth up --placeholders {CONNECTION_KEY}`"):
            call(**connection)

    listed("events").create_connection(**connection)
    assert listed("events").describe_connection(Name=name)["KmsKeyIdentifier"] == key


def test_threat_protection_is_a_placeholder_without_a_stack_too(cluster, listed, name):
    pool = {"PoolName": name, "UserPoolAddOns": {"AdvancedSecurityMode": "ENFORCED"}}
    with pytest.raises(ClientError, match=f"`hearth up --placeholders {THREAT_PROTECTION}`"):
        Services(cluster)("cognito-idp").create_user_pool(**pool)
    assert listed("cognito-idp").create_user_pool(**pool)["UserPool"]["UserPoolAddOns"] == pool["UserPoolAddOns"]


def test_check_shows_each_placeholder(tmp_path):
    template = application("one.example.com")
    (tmp_path / "t.json").write_text(json.dumps(template))
    for options, verdict, code in ([], "rejected", 1), (["--placeholders", f"preset,{REPLICATION}"], "placeholder", 0):
        done = run_hearth("check", "--json", *options, tmp_path / "t.json", check=False)
        found = {(finding["resource"], finding["verdict"]) for finding in map(json.loads, done.stdout.splitlines())}
        assert (done.returncode, found) == (code, {(name, verdict) for name in set(template["Resources"]) - REAL})
    done = run_hearth("check", "--placeholders", "AWS::SQS::Queue", tmp_path / "t.json", check=False)
    assert done.returncode == 2 and "names no resource type or setting that Hearth lacks" in done.stderr
