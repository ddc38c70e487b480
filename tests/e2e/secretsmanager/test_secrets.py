"""Secrets Manager with boto3 and the AWS CLI, a rotation by a function that calls Hearth itself, and keys of KMS."""

import os
import subprocess
import uuid

import pytest

from support.at_rest import holders
from support.errors import refused
from support.harness import ROOT, active, permit_service, until, zipped
from support.principals import ACCOUNT, allow, as_somebody, policy, trust

MISSING = "Secrets Manager can't find the specified secret."

# As AWS's template for rotations.
ROTATION = """
import boto3

def handler(event, context):
    secrets = boto3.client("secretsmanager")
    secret, version, step = event["SecretId"], event["ClientRequestToken"], event["Step"]
    described = secrets.describe_secret(SecretId=secret)
    assert described["RotationEnabled"] and "AWSPENDING" in described["VersionIdsToStages"][version], described
    if step == "createSecret":
        secrets.get_secret_value(SecretId=secret, VersionStage="AWSCURRENT")
        try:
            secrets.get_secret_value(SecretId=secret, VersionId=version, VersionStage="AWSPENDING")
        except secrets.exceptions.ResourceNotFoundException:
            password = secrets.get_random_password(ExcludePunctuation=True)["RandomPassword"]
            secrets.put_secret_value(SecretId=secret, ClientRequestToken=version, SecretString=password,
                                     VersionStages=["AWSPENDING"])
    if step == "finishSecret":
        stages = described["VersionIdsToStages"].items()
        current = next(id for id, labels in stages if "AWSCURRENT" in labels)
        secrets.update_secret_version_stage(SecretId=secret, VersionStage="AWSCURRENT", MoveToVersionId=version,
                                            RemoveFromVersionId=current)
"""


@pytest.fixture(scope="module")
def secrets(cluster):
    return cluster.client(service="secretsmanager")


@pytest.fixture
def unique():
    return f"test/{uuid.uuid4().hex[:10]}"


def test_the_life_of_a_secret(secrets, unique):
    made = secrets.create_secret(Name=unique, SecretString="one", Description="d", Tags=[{"Key": "k", "Value": "v"}])
    assert made["ARN"].startswith(f"arn:aws:secretsmanager:us-east-1:{ACCOUNT}:secret:{unique}-")
    assert secrets.get_secret_value(SecretId=made["ARN"])["SecretString"] == "one"
    put = secrets.put_secret_value(SecretId=unique, SecretBinary=bytes(range(256)) * 256)
    assert put["VersionStages"] == ["AWSCURRENT"]
    current = secrets.get_secret_value(SecretId=unique)
    assert current["SecretBinary"] == bytes(range(256)) * 256 and current["VersionId"] == put["VersionId"]
    previous = secrets.get_secret_value(SecretId=unique, VersionStage="AWSPREVIOUS")
    assert previous["SecretString"] == "one" and previous["VersionId"] == made["VersionId"]
    described = secrets.describe_secret(SecretId=unique)
    assert described["VersionIdsToStages"] == {made["VersionId"]: ["AWSPREVIOUS"], put["VersionId"]: ["AWSCURRENT"]}
    assert (described["Description"], described["Tags"]) == ("d", [{"Key": "k", "Value": "v"}])
    found = secrets.list_secrets(Filters=[{"Key": "name", "Values": [unique]}])["SecretList"]
    assert [secret["ARN"] for secret in found] == [made["ARN"]]

    secrets.delete_secret(SecretId=unique, RecoveryWindowInDays=7)
    marked = "You can't perform this operation on the secret because it was marked for deletion."
    assert refused(secrets.get_secret_value, SecretId=unique) == (400, "InvalidRequestException", marked)
    secrets.restore_secret(SecretId=unique)
    secrets.tag_resource(SecretId=unique, Tags=[{"Key": "k", "Value": "w"}])
    secrets.delete_secret(SecretId=unique, ForceDeleteWithoutRecovery=True)
    assert refused(secrets.describe_secret, SecretId=unique) == (400, "ResourceNotFoundException", MISSING)
    assert secrets.create_secret(Name=unique, SecretString="two")["ARN"] != made["ARN"]


def test_the_aws_cli_reads_a_secret(cluster, secrets, unique):
    secrets.create_secret(Name=unique, SecretString='{"password": "p"}')
    command = [
        str(ROOT / ".venv/bin/aws"),
        "--endpoint-url",
        cluster.info["endpoint"],
        "secretsmanager",
        "get-secret-value",
        "--secret-id",
        unique,
        "--query",
        "SecretString",
        "--output",
        "text",
    ]
    done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, **cluster.env()}, timeout=60)
    assert (done.returncode, done.stdout) == (0, '{"password": "p"}\n'), done.stderr


def test_a_policy_for_one_secret_opens_no_other(cluster, secrets, unique):
    mine = secrets.create_secret(Name=f"{unique}/mine", SecretString="mine")
    other = secrets.create_secret(Name=f"{unique}/other", SecretString="other")
    iam, name = cluster.client(service="iam"), f"u-{uuid.uuid4().hex[:10]}"
    iam.create_user(UserName=name)
    key = iam.create_access_key(UserName=name)["AccessKey"]
    statements = [allow("secretsmanager:GetSecretValue", mine["ARN"]), allow("secretsmanager:BatchGetSecretValue")]
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(*statements))
    user = as_somebody(cluster, "secretsmanager", key)
    until(lambda: user.get_secret_value(SecretId=mine["ARN"]), "the policy is known")
    assert user.get_secret_value(SecretId=mine["Name"])["SecretString"] == "mine", "the name stands for the ARN"
    for secret in (other["ARN"], other["Name"]):
        assert refused(user.get_secret_value, SecretId=secret).code == "AccessDeniedException"
    for wanted in ({"SecretIdList": [mine["Name"], other["Name"]]}, {"Filters": [{"Key": "name", "Values": [unique]}]}):
        batch = user.batch_get_secret_value(**wanted)
        assert [value["SecretString"] for value in batch["SecretValues"]] == ["mine"]
        assert [error["ErrorCode"] for error in batch["Errors"]] == ["AccessDeniedException"]


def test_no_disk_has_a_secret_in_clear(cluster, secrets, unique):
    marker = f"marker-{uuid.uuid4().hex}"
    secrets.create_secret(Name=unique, SecretString=marker, Description=f"shown-{marker[7:]}")
    data = cluster.data
    assert holders(cluster.info["access_key_id"], data), "the search finds plain text"
    assert holders(marker[7:], data) == []


@pytest.mark.promise("secrets")
def test_a_function_rotates_a_secret(cluster, client, secrets, unique, name):
    iam = cluster.client(service="iam")
    made = secrets.create_secret(Name=unique, SecretString="old")
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust({"Service": "lambda.amazonaws.com"}))["Role"]
    statements = [allow("secretsmanager:*", made["ARN"]), allow("secretsmanager:GetRandomPassword")]
    iam.put_role_policy(RoleName=name, PolicyName="p", PolicyDocument=policy(*statements))
    function = client.create_function(
        FunctionName=name,
        Runtime="python3.11",
        Role=role["Arn"],
        Handler="app.handler",
        Timeout=60,
        MemorySize=512,
        Code={"ZipFile": zipped({"app.py": ROTATION})},
    )["FunctionArn"]
    active(client, name)

    request = dict(SecretId=unique, RotationLambdaARN=function, RotationRules={"AutomaticallyAfterDays": 30})
    text = (
        "Secrets Manager cannot invoke the specified Lambda function. Ensure that the function policy grants access to the "
        "principal secretsmanager.amazonaws.com."
    )
    assert refused(secrets.rotate_secret, **request) == (400, "AccessDeniedException", text)
    permit_service(client, name, "secretsmanager")

    version = until(lambda: secrets.rotate_secret(**request), "the permission is known")["VersionId"]
    described = until(lambda: rotated(secrets, unique), "the secret is rotated")
    stages = described["VersionIdsToStages"]
    assert "AWSCURRENT" in stages[version] and stages[made["VersionId"]] == ["AWSPREVIOUS"]
    assert described["RotationEnabled"] and described["NextRotationDate"] > described["LastRotatedDate"]
    password = secrets.get_secret_value(SecretId=unique)["SecretString"]
    assert password != "old" and len(password) == 32 and password.isalnum()
    assert secrets.get_secret_value(SecretId=unique, VersionStage="AWSPREVIOUS")["SecretString"] == "old"


def rotated(secrets, name):
    described = secrets.describe_secret(SecretId=name)
    return "LastRotatedDate" in described and described


def test_a_key_of_kms_encrypts_and_signs_for_its_grantees(cluster):
    kms, iam, name = cluster.client(service="kms"), cluster.client(service="iam"), f"k-{uuid.uuid4().hex[:10]}"
    key = kms.create_key(Description=name)["KeyMetadata"]
    kms.create_alias(AliasName=f"alias/{name}", TargetKeyId=key["KeyId"])
    context = {"team": "blue"}
    made = kms.generate_data_key(KeyId=f"alias/{name}", KeySpec="AES_256", EncryptionContext=context)
    kms.rotate_key_on_demand(KeyId=key["KeyId"])
    wanted = {"CiphertextBlob": made["CiphertextBlob"], "EncryptionContext": context}
    assert kms.decrypt(**wanted)["Plaintext"] == made["Plaintext"]
    assert refused(kms.decrypt, CiphertextBlob=made["CiphertextBlob"]) == (400, "InvalidCiphertextException", "")

    user = iam.create_user(UserName=name)["User"]
    limited = as_somebody(cluster, "kms", iam.create_access_key(UserName=name)["AccessKey"])
    until(lambda: refused(limited.decrypt, **wanted).code == "AccessDeniedException", "the user is known")
    kms.create_grant(KeyId=key["KeyId"], GranteePrincipal=user["Arn"], Operations=["Decrypt"])
    assert limited.decrypt(**wanted)["Plaintext"] == made["Plaintext"]

    signer = kms.create_key(KeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY")["KeyMetadata"]["KeyId"]
    request = {"KeyId": signer, "Message": b"text", "SigningAlgorithm": "ECDSA_SHA_256"}
    signature = kms.sign(**request)["Signature"]
    assert kms.verify(**request, Signature=signature)["SignatureValid"]
    for one in (key["KeyId"], signer):
        assert kms.schedule_key_deletion(KeyId=one, PendingWindowInDays=7)["KeyState"] == "PendingDeletion"
