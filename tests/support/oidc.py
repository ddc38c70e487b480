"""Starts the OpenID Connect provider of tests/sdk/oidc, and lets an account trust it."""

import contextlib
import subprocess
import types
import uuid

from support.principals import allow, policy


@contextlib.contextmanager
def started(command, **options):
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def first_url(lines):
    return next(line.strip() for line in lines if line.strip().startswith("http://"))


def trust_provider(account, issuer):
    """Registers a provider, and creates a role that alice may assume with a token for the client `hearth`."""
    iam, name = account.client(service="iam"), f"sso-{uuid.uuid4().hex[:8]}"
    arn = iam.create_open_id_connect_provider(Url=issuer, ClientIDList=["hearth"])["OpenIDConnectProviderArn"]
    statement = {
        "Effect": "Allow",
        "Action": "sts:AssumeRoleWithWebIdentity",
        "Principal": {"Federated": arn},
        "Condition": {"StringEquals": {f"{issuer.removeprefix('http://')}:sub": "alice"}},
    }
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=policy(statement))["Role"]["Arn"]
    iam.put_role_policy(RoleName=name, PolicyName="p", PolicyDocument=policy(allow("lambda:ListFunctions")))
    return types.SimpleNamespace(issuer=issuer, arn=arn, role=role, role_name=name)
