"""Who may do what: users with access keys, sessions of roles, and what their policies let them do at Lambda, IAM and
STS."""

import json
import uuid

import botocore.auth
import botocore.awsrequest
import pytest
import urllib3
from botocore.credentials import Credentials

from support.errors import refused
from support.harness import Cluster, run_hearth, until, zipped
from support.principals import ACCOUNT, allow, as_somebody, policy, trust

HANDLER = {"f.py": "def handler(event, context):\n    return 'ran'\n"}


@pytest.fixture
def unique():
    return uuid.uuid4().hex[:10]


@pytest.fixture
def user(iam, unique):
    """A user's name and access key."""
    name = f"u-{unique}"
    iam.create_user(UserName=name)
    return name, iam.create_access_key(UserName=name)["AccessKey"]


def test_a_user_may_do_what_a_policy_allows(cluster, iam, user):
    name, key = user
    arn = f"arn:aws:iam::{ACCOUNT}:user/{name}"
    assert as_somebody(cluster, "sts", key).get_caller_identity()["Arn"] == arn
    functions = as_somebody(cluster, "lambda", key)
    assert refused(functions.list_functions) == (
        403,
        "AccessDeniedException",
        f"User: {arn} is not authorized to perform: lambda:ListFunctions on resource: * because no identity-based policy"
        " allows the lambda:ListFunctions action",
    )
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(allow("lambda:List*")))
    functions.list_functions()
    iam.put_user_policy(
        UserName=name,
        PolicyName="q",
        PolicyDocument=policy({"Effect": "Deny", "Action": "lambda:ListFunctions", "Resource": "*"}),
    )
    assert "with an explicit deny in an identity-based policy" in refused(functions.list_functions).message
    status, code, text = refused(
        as_somebody(cluster, "iam", key).create_role, RoleName="r", AssumeRolePolicyDocument=trust("*")
    )
    assert (code, status) == ("AccessDenied", 403)
    assert f"iam:CreateRole on resource: arn:aws:iam::{ACCOUNT}:role/r because" in text


def test_a_function_is_created_and_invoked_by_those_who_may(cluster, client, iam, user, unique):
    name, key = user
    function = f"f-{unique}"
    own = f"arn:aws:lambda:us-east-1:{ACCOUNT}:function:{function}"
    role = f"arn:aws:iam::{ACCOUNT}:role/{unique}"
    functions = as_somebody(cluster, "lambda", key)
    create = dict(
        FunctionName=function, Role=role, Runtime="python3.11", Handler="f.handler", Code={"ZipFile": zipped(HANDLER)}
    )
    assert f"lambda:CreateFunction on resource: {own} because" in refused(functions.create_function, **create).message
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(allow("lambda:CreateFunction", own)))
    assert (
        f"lambda:TagResource on resource: {own} because"
        in refused(functions.create_function, **create, Tags={"a": "b"}).message
    )
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(allow("lambda:*", [own, f"{own}:*"])))
    assert f"iam:PassRole on resource: {role} because" in refused(functions.create_function, **create).message
    passing = allow("iam:PassRole", role, Condition={"StringEquals": {"iam:PassedToService": "lambda.amazonaws.com"}})
    iam.put_user_policy(UserName=name, PolicyName="pass", PolicyDocument=policy(passing))
    functions.create_function(**create)
    functions.get_waiter("function_active_v2").wait(FunctionName=function, WaiterConfig={"Delay": 1})
    assert json.load(functions.invoke(FunctionName=function)["Payload"]) == "ran"
    assert refused(functions.get_function, FunctionName=f"{function}x").code == "AccessDeniedException"
    iam.delete_user_policy(UserName=name, PolicyName="p")
    assert (
        f"lambda:InvokeFunction on resource: {own} because" in refused(functions.invoke, FunctionName=function).message
    )
    # What the function's own policy gives to the user needs no other.
    client.add_permission(
        FunctionName=function,
        StatementId="s",
        Action="lambda:InvokeFunction",
        Principal=f"arn:aws:iam::{ACCOUNT}:user/{name}",
    )
    assert json.load(functions.invoke(FunctionName=function)["Payload"]) == "ran"
    client.delete_function(FunctionName=function)


def asked(cluster, key, method, path, body=b""):
    """Status and text of a request that no client would write."""
    url = cluster.info["endpoint"] + path
    request = botocore.awsrequest.AWSRequest(method, url, data=body)
    keys = Credentials(key["AccessKeyId"], key["SecretAccessKey"])
    botocore.auth.SigV4Auth(keys, "lambda", cluster.info["region"]).add_auth(request)
    response = urllib3.request(method, url, body=body, headers=dict(request.headers), retries=False)
    return response.status, response.data.decode()


def test_permissions_are_checked_for_the_members_that_are_used(cluster, client, iam, user, unique):
    """A request that says a thing twice is about what its handler takes it for."""
    name, key = user
    function = f"f-{unique}"
    own = f"arn:aws:lambda:us-east-1:{ACCOUNT}:function:{function}"
    role = f"arn:aws:iam::{ACCOUNT}:role/let"
    client.create_function(
        FunctionName=function, Role=role, Runtime="python3.11", Handler="f.handler", Code={"ZipFile": zipped(HANDLER)}
    )
    client.get_waiter("function_active_v2").wait(FunctionName=function, WaiterConfig={"Delay": 1})
    client.publish_version(FunctionName=function)
    iam.put_user_policy(
        UserName=name,
        PolicyName="p",
        PolicyDocument=policy(allow("lambda:*", [own, f"{own}:two"]), allow("iam:PassRole", role)),
    )
    configuration = f"/2015-03-31/functions/{function}/configuration"
    invocations = f"/2015-03-31/functions/{function}/invocations"
    twice = json.dumps({"Role": role})[:-1] + f', "Role": "{role}-not"}}'
    status, text = asked(cluster, key, "PUT", configuration, twice.encode())
    assert status == 403 and f"iam:PassRole on resource: {role}-not because" in text
    # Said twice: the first counts.
    for query in ["Qualifier=1", "Qualifier=1&Qualifier=two"]:
        status, text = asked(cluster, key, "POST", f"{invocations}?{query}")
        assert status == 403 and f"lambda:InvokeFunction on resource: {own}:1 because" in text, query
    # An operation that knows no qualifier is about the function.
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(allow("lambda:*", f"{own}:two")))
    status, text = asked(cluster, key, "PUT", f"{configuration}?Qualifier=two", b"{}")
    assert status == 403 and f"lambda:UpdateFunctionConfiguration on resource: {own} because" in text
    client.delete_function(FunctionName=function)


def test_an_impossible_name_gives_users_the_error_of_the_account(cluster, client, iam, user):
    name, key = user
    document = policy(allow("lambda:InvokeFunction", f"arn:aws:lambda:*:{ACCOUNT}:function:app-*"))
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=document)
    functions = as_somebody(cluster, "lambda", key)
    for asked, status in (
        ({"FunctionName": f"arn:aws:lambda:eu-west-1:{ACCOUNT}:function:app-x"}, 404),
        ({"FunctionName": "app-x:1", "Qualifier": "2"}, 400),
        ({"FunctionName": "app-" + "x" * 64}, 404),
    ):
        error = refused(functions.invoke, **asked)
        assert error == refused(client.invoke, **asked) and error.status == status, error


def test_groups_give_and_boundaries_take(cluster, iam, user, unique):
    name, key = user
    group = f"g-{unique}"
    functions = as_somebody(cluster, "lambda", key)
    iam.create_group(GroupName=group)
    iam.attach_group_policy(GroupName=group, PolicyArn="arn:aws:iam::aws:policy/AWSLambda_ReadOnlyAccess")
    iam.add_user_to_group(UserName=name, GroupName=group)
    functions.list_functions()
    boundary = iam.create_policy(PolicyName=f"b-{unique}", PolicyDocument=policy(allow("lambda:Get*")))["Policy"]["Arn"]
    iam.put_user_permissions_boundary(UserName=name, PermissionsBoundary=boundary)
    assert (
        "because no permissions boundary allows the lambda:ListFunctions action"
        in refused(functions.list_functions).message
    )
    iam.create_policy_version(PolicyArn=boundary, PolicyDocument=policy(allow("lambda:*")), SetAsDefault=True)
    functions.list_functions()


def test_inactive_and_deleted_keys_are_rejected(cluster, iam, user):
    name, key = user
    sts = as_somebody(cluster, "sts", key)
    sts.get_caller_identity()
    assert [k["Status"] for k in iam.list_access_keys(UserName=name)["AccessKeyMetadata"]] == ["Active"]
    iam.update_access_key(UserName=name, AccessKeyId=key["AccessKeyId"], Status="Inactive")
    assert refused(sts.get_caller_identity).code == "InvalidClientTokenId"
    iam.update_access_key(UserName=name, AccessKeyId=key["AccessKeyId"], Status="Active")
    sts.get_caller_identity()
    wrong = as_somebody(cluster, "sts", {**key, "SecretAccessKey": "x" * 40})
    assert refused(wrong.get_caller_identity).code == "SignatureDoesNotMatch"
    iam.delete_access_key(UserName=name, AccessKeyId=key["AccessKeyId"])
    assert refused(sts.get_caller_identity).code == "InvalidClientTokenId"
    assert refused(as_somebody(cluster, "lambda", key).list_functions).code == "UnrecognizedClientException"


def test_a_role_is_assumed_by_those_it_trusts(cluster, iam, user, unique):
    name, key = user
    me = f"arn:aws:iam::{ACCOUNT}:user/{name}"
    role = iam.create_role(RoleName=f"r-{unique}", AssumeRolePolicyDocument=trust({"Service": "lambda.amazonaws.com"}))[
        "Role"
    ]
    sts = as_somebody(cluster, "sts", key)
    assume = dict(RoleArn=role["Arn"], RoleSessionName="one")
    text = f"User: {me} is not authorized to perform: sts:AssumeRole on resource: {role['Arn']}"
    assert refused(sts.assume_role, **assume) == (403, "AccessDenied", text)
    iam.update_assume_role_policy(RoleName=role["RoleName"], PolicyDocument=trust({"AWS": me}))
    iam.put_role_policy(RoleName=role["RoleName"], PolicyName="p", PolicyDocument=policy(allow("lambda:List*")))
    assumed = sts.assume_role(**assume)
    session = assumed["Credentials"]
    assert assumed["AssumedRoleUser"]["AssumedRoleId"] == f"{role['RoleId']}:one" and session["AccessKeyId"].startswith(
        "ASIA"
    )
    arn = f"arn:aws:sts::{ACCOUNT}:assumed-role/{role['RoleName']}/one"
    assert as_somebody(cluster, "sts", session).get_caller_identity()["Arn"] == arn
    functions = as_somebody(cluster, "lambda", session)
    functions.list_functions()
    assert f"User: {arn} is not authorized" in refused(functions.get_account_settings).message
    narrow = sts.assume_role(**assume, Policy=policy(allow("lambda:Get*")))["Credentials"]
    text = refused(as_somebody(cluster, "lambda", narrow).list_functions).message
    assert "because no session policy allows the lambda:ListFunctions action" in text
    forged = {**session, "SessionToken": session["SessionToken"][:-4] + "AAAA"}
    assert refused(as_somebody(cluster, "sts", forged).get_caller_identity).code == "InvalidClientTokenId"
    assert "MaxSessionDuration" in refused(sts.assume_role, **assume, DurationSeconds=43200).message
    # A role that is created anew under the name is somebody else.
    iam.delete_role_policy(RoleName=role["RoleName"], PolicyName="p")
    iam.delete_role(RoleName=role["RoleName"])
    iam.create_role(RoleName=role["RoleName"], AssumeRolePolicyDocument=trust({"AWS": me}))
    assert refused(as_somebody(cluster, "sts", session).get_caller_identity).code == "InvalidClientTokenId"


def test_a_role_is_assumed_or_not_by_its_tags(cluster, iam, user, unique):
    name, key = user
    tags = [{"Key": "env", "Value": "prod"}]
    role = iam.create_role(RoleName=f"r-{unique}", AssumeRolePolicyDocument=trust({"AWS": ACCOUNT}), Tags=tags)["Role"]
    assume = dict(RoleArn=role["Arn"], RoleSessionName="one")
    sts = as_somebody(cluster, "sts", key)
    tagged = {"StringEquals": {"aws:ResourceTag/env": "prod"}}
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(allow("sts:AssumeRole", Condition=tagged)))
    sts.assume_role(**assume)
    deny = {**allow("sts:AssumeRole", Condition=tagged), "Effect": "Deny"}
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(allow("sts:AssumeRole"), deny))
    assert refused(sts.assume_role, **assume).code == "AccessDenied"


def test_tags_of_a_session_count_and_go_along_a_chain(cluster, iam, user, unique):
    name, key = user
    condition = {"StringEquals": {"aws:PrincipalTag/tenant": "blue", "aws:SourceIdentity": "alice"}}

    def role(suffix, principal, action):
        document = policy({"Effect": "Allow", "Principal": {"AWS": principal}, "Action": action})
        tags = [{"Key": "tenant", "Value": "all"}]
        made = iam.create_role(RoleName=f"{suffix}-{unique}", AssumeRolePolicyDocument=document, Tags=tags)["Role"]
        allowed = policy(allow("lambda:ListFunctions", Condition=condition), allow("iam:GetUser"))
        iam.put_role_policy(RoleName=made["RoleName"], PolicyName="p", PolicyDocument=allowed)
        return made["Arn"]

    first = role("a", f"arn:aws:iam::{ACCOUNT}:user/{name}", "sts:AssumeRole")
    second = role("b", first, "sts:*")
    sts = as_somebody(cluster, "sts", key)
    plain = dict(RoleArn=first, RoleSessionName="one")
    tagged = dict(
        **plain, Tags=[{"Key": "Tenant", "Value": "blue"}], TransitiveTagKeys=["tenant"], SourceIdentity="alice"
    )
    assert f"sts:TagSession on resource: {first}" in refused(sts.assume_role, **tagged).message
    session = sts.assume_role(**plain)["Credentials"]
    assert refused(as_somebody(cluster, "lambda", session).list_functions).code == "AccessDeniedException"
    text = "Must specify userName when calling with non-User credentials"
    assert refused(as_somebody(cluster, "iam", session).get_user) == (400, "ValidationError", text)
    trusted = trust({"AWS": f"arn:aws:iam::{ACCOUNT}:user/{name}"}).replace("sts:AssumeRole", "sts:*")
    iam.update_assume_role_policy(RoleName=f"a-{unique}", PolicyDocument=trusted)
    assumed = sts.assume_role(**tagged)
    assert assumed["SourceIdentity"] == "alice"
    as_somebody(cluster, "lambda", assumed["Credentials"]).list_functions()
    chained = as_somebody(cluster, "sts", assumed["Credentials"])
    further = dict(RoleArn=second, RoleSessionName="two")
    as_somebody(cluster, "lambda", chained.assume_role(**further)["Credentials"]).list_functions()
    other = [{"Key": "TENANT", "Value": "red"}]
    assert refused(chained.assume_role, **further, Tags=other).code == "InvalidParameterValue"
    text = "The source identity is already set for this assume role session"
    assert refused(chained.assume_role, **further, SourceIdentity="bob")[1:] == ("ValidationError", text)


def test_a_function_is_shown_with_its_tags_to_who_may_list_them(cluster, client, iam, user, unique):
    name, key = user
    function = f"f-{unique}"
    role = f"arn:aws:iam::{ACCOUNT}:role/r"
    create = dict(
        Role=role, Runtime="python3.11", Handler="f.handler", Code={"ZipFile": zipped(HANDLER)}, Tags={"a": "b"}
    )
    client.create_function(FunctionName=function, **create)
    functions = as_somebody(cluster, "lambda", key)
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(allow("lambda:GetFunction")))
    shown = functions.get_function(FunctionName=function)
    assert "Tags" not in shown and shown["TagsError"]["ErrorCode"] == "AccessDeniedException"
    iam.put_user_policy(UserName=name, PolicyName="q", PolicyDocument=policy(allow("lambda:ListTags")))
    shown = functions.get_function(FunctionName=function)
    assert shown["Tags"] == {"a": "b"} and "TagsError" not in shown
    client.delete_function(FunctionName=function)


def test_a_rejection_of_a_layer_names_who_asked(cluster, iam, user, unique):
    name, key = user
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(allow(["lambda:*", "iam:PassRole"])))
    functions = as_somebody(cluster, "lambda", key)
    layer = "arn:aws:lambda:us-east-1:111111111111:layer:l:1"
    text = f"User: arn:aws:iam::{ACCOUNT}:user/{name} is not authorized to perform: lambda:GetLayerVersion on resource: {layer}"
    assert refused(functions.get_layer_version_by_arn, Arn=layer).message.startswith(text)
    role = f"arn:aws:iam::{ACCOUNT}:role/r"
    create = dict(
        Role=role, Runtime="python3.11", Handler="f.handler", Code={"ZipFile": zipped(HANDLER)}, Layers=[layer]
    )
    assert refused(functions.create_function, FunctionName=f"f-{unique}", **create).message.startswith(text)


ENVIRONMENT = {
    "f.py": """import os
NAMES = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"]
def handler(event, context):
    return [os.environ.get(name) for name in NAMES]
"""
}


def found(client, name):
    """The credentials that a function finds, as boto3 takes them."""
    keys = json.load(client.invoke(FunctionName=name)["Payload"])
    return dict(zip(["AccessKeyId", "SecretAccessKey", "SessionToken"], keys))


@pytest.mark.promise("roles")
def test_a_function_finds_credentials_of_its_role(cluster, client, iam, unique):
    service = trust({"Service": "lambda.amazonaws.com"})
    role = iam.create_role(RoleName=f"r-{unique}", AssumeRolePolicyDocument=service)["Role"]
    name = f"f-{unique}"
    client.create_function(
        FunctionName=name,
        Role=role["Arn"],
        Runtime="python3.11",
        Handler="f.handler",
        Code={"ZipFile": zipped(ENVIRONMENT)},
    )
    client.get_waiter("function_active_v2").wait(FunctionName=name, WaiterConfig={"Delay": 1})
    keys = found(client, name)
    assert keys["AccessKeyId"].startswith("ASIA")
    arn = f"arn:aws:sts::{ACCOUNT}:assumed-role/{role['RoleName']}/{name}"
    assert as_somebody(cluster, "sts", keys).get_caller_identity()["Arn"] == arn
    functions = as_somebody(cluster, "lambda", keys)
    assert f"User: {arn} is not authorized" in refused(functions.list_functions).message
    iam.put_role_policy(RoleName=role["RoleName"], PolicyName="p", PolicyDocument=policy(allow("lambda:ListFunctions")))
    functions.list_functions()
    client.delete_function(FunctionName=name)


def test_a_role_that_comes_later_counts_for_sandboxes_that_start_later(client, iam, unique):
    name, role = f"f-{unique}", f"arn:aws:iam::{ACCOUNT}:role/late-{unique}"
    client.create_function(
        FunctionName=name, Role=role, Runtime="python3.11", Handler="f.handler", Code={"ZipFile": zipped(ENVIRONMENT)}
    )
    client.get_waiter("function_active_v2").wait(FunctionName=name, WaiterConfig={"Delay": 1})
    assert found(client, name) == dict.fromkeys(["AccessKeyId", "SecretAccessKey", "SessionToken"])
    iam.create_role(RoleName=f"late-{unique}", AssumeRolePolicyDocument=trust({"Service": "lambda.amazonaws.com"}))

    def anew():
        client.update_function_configuration(FunctionName=name, Description=uuid.uuid4().hex)
        client.get_waiter("function_updated_v2").wait(FunctionName=name, WaiterConfig={"Delay": 1})
        return found(client, name)["AccessKeyId"]

    assert until(anew, "credentials").startswith("ASIA")
    client.delete_function(FunctionName=name)


def test_a_session_of_a_user_is_the_user(cluster, user):
    name, key = user
    session = as_somebody(cluster, "sts", key).get_session_token(DurationSeconds=900)["Credentials"]
    again = as_somebody(cluster, "sts", session)
    assert again.get_caller_identity()["Arn"] == f"arn:aws:iam::{ACCOUNT}:user/{name}"
    assert refused(again.get_session_token).code == "AccessDenied"


@pytest.mark.parametrize("is_root", [False, True])
def test_a_session_token_cannot_call_iam_without_mfa(cluster, iam, user, is_root):
    name, key = user
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(allow("*")))
    sts = cluster.client(service="sts") if is_root else as_somebody(cluster, "sts", key)
    device = {"SerialNumber": f"arn:aws:iam::{ACCOUNT}:mfa/{name}", "TokenCode": "123456"}
    assert refused(sts.get_session_token, **device).code == "AccessDenied"
    session = sts.get_session_token()["Credentials"]
    as_somebody(cluster, "lambda", session).list_functions()
    denied = as_somebody(cluster, "iam", session)
    assert refused(denied.create_access_key, UserName=name).code == "InvalidClientTokenId"
    assert refused(denied.list_roles).code == "InvalidClientTokenId"
    assert refused(as_somebody(cluster, "sts", session).get_federation_token, Name="bob").code == "AccessDenied"

    stacks = as_somebody(cluster, "cloudformation", session)
    template = json.dumps({"Resources": {"User": {"Type": "AWS::IAM::User"}}})
    stacks.create_stack(StackName=name, TemplateBody=template, Capabilities=["CAPABILITY_IAM"], DisableRollback=True)

    def final_status():
        status = stacks.describe_stacks(StackName=name)["Stacks"][0]["StackStatus"]
        return not status.endswith("IN_PROGRESS") and status

    assert until(final_status, "the stack's result") == "CREATE_FAILED"
    assert "without MFA" in str(stacks.describe_stack_events(StackName=name)["StackEvents"])


def test_a_trust_policy_for_github_must_limit_the_subject(iam, unique):
    github = "token.actions.githubusercontent.com"
    anyone = {
        "Effect": "Allow",
        "Action": "sts:AssumeRoleWithWebIdentity",
        "Principal": {"Federated": f"arn:aws:iam::{ACCOUNT}:oidc-provider/{github}"},
    }
    limited = {**anyone, "Condition": {"StringLike": {f"{github}:sub": "repo:my-org/*"}}}
    _, code, text = refused(iam.create_role, RoleName=unique, AssumeRolePolicyDocument=policy(anyone))
    assert code == "MalformedPolicyDocument" and f"{github}:sub" in text
    iam.create_role(RoleName=unique, AssumeRolePolicyDocument=policy(limited))
    assert refused(iam.update_assume_role_policy, RoleName=unique, PolicyDocument=policy(anyone)).code == code


def test_a_federated_user_may_do_what_both_its_user_and_its_policy_allow(cluster, iam, user):
    name, key = user
    sts = as_somebody(cluster, "sts", key)
    assert refused(sts.get_federation_token, Name="bob").code == "AccessDenied"
    allowed = policy(allow("sts:GetFederationToken"), allow("lambda:ListFunctions"))
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=allowed)
    made = sts.get_federation_token(Name="bob", Policy=policy(allow("lambda:*")))
    assert made["FederatedUser"] == {
        "FederatedUserId": f"{ACCOUNT}:bob",
        "Arn": f"arn:aws:sts::{ACCOUNT}:federated-user/bob",
    }
    assert as_somebody(cluster, "sts", made["Credentials"]).get_caller_identity()["Arn"] == made["FederatedUser"]["Arn"]
    functions = as_somebody(cluster, "lambda", made["Credentials"])
    functions.list_functions()
    assert refused(functions.list_layers).code == "AccessDeniedException"
    nothing = sts.get_federation_token(Name="bob")["Credentials"]
    assert refused(as_somebody(cluster, "lambda", nothing).list_functions).code == "AccessDeniedException"
    assert refused(as_somebody(cluster, "iam", made["Credentials"]).get_user).code == "InvalidClientTokenId"


def test_all_gateways_know_new_keys_and_roles_can_be_enforced(tmp_path, unique):
    with Cluster(tmp_path / "c", gateways=2, options="[gateway.iam]\nenforce_roles = true\n") as cluster:
        iam, functions = cluster.client(service="iam"), cluster.client()
        iam.create_user(UserName="u")
        key = iam.create_access_key(UserName="u")["AccessKey"]
        for gateway in cluster.nodes("gateway"):
            sts = as_somebody(cluster, "sts", key, endpoint=f"http://{gateway['addr']}")
            assert until(lambda: sts.get_caller_identity()["Arn"], "the key is known").endswith(":user/u")
        create = dict(FunctionName="f", Runtime="python3.11", Handler="f.handler", Code={"ZipFile": zipped(HANDLER)})
        text = "The role defined for the function cannot be assumed by Lambda."
        role = f"arn:aws:iam::{ACCOUNT}:role/r"
        assert refused(functions.create_function, Role=role, **create)[1:] == ("InvalidParameterValueException", text)
        iam.create_role(RoleName="r", AssumeRolePolicyDocument=trust({"Service": "ec2.amazonaws.com"}))
        assert refused(functions.create_function, Role=role, **create).message == text
        iam.update_assume_role_policy(RoleName="r", PolicyDocument=trust({"Service": "lambda.amazonaws.com"}))
        # What the function's events go to has to be allowed to its role, too.
        queue = f"arn:aws:sqs:us-east-1:{ACCOUNT}:q"
        dead = dict(DeadLetterConfig={"TargetArn": queue})
        text = "The provided execution role does not have permissions to call SendMessage on SQS"
        assert refused(functions.create_function, Role=role, **create, **dead).message == text
        functions.create_function(Role=role, **create)
        until(lambda: functions.get_function_configuration(FunctionName="f")["State"] == "Active", "f is active")
        assert refused(functions.update_function_configuration, FunctionName="f", **dead).message == text
        destination = dict(FunctionName="f", DestinationConfig={"OnFailure": {"Destination": queue}})
        text = f"The function's execution role does not have permissions to call SendMessage on {queue}"
        assert refused(functions.put_function_event_invoke_config, **destination)[1:] == (
            "InvalidParameterValueException",
            text,
        )
        iam.put_role_policy(RoleName="r", PolicyName="p", PolicyDocument=policy(allow("sqs:Send*", queue)))
        until(lambda: functions.put_function_event_invoke_config(**destination), "the policy is known")
        functions.update_function_configuration(FunctionName="f", **dead)
        run_hearth("try", env=cluster.env())
        assert [one["RoleName"] for one in iam.list_roles()["Roles"]] == ["r"]
