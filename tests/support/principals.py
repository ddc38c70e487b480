"""Users, roles and policies for the tests of permissions."""

import json
import uuid

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

ACCOUNT = "000000000000"
# A response to HEAD has only a status.
DENIALS = ("AccessDenied", "AuthorizationError", "UnauthorizedOperation", "403")


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": list(statements)})


def allow(action="*", resource="*", **more):
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}


def deny(action="*", resource="*", **more):
    return {"Effect": "Deny", "Action": action, "Resource": resource, **more}


def trust(principal):
    return policy({"Effect": "Allow", "Principal": principal, "Action": "sts:AssumeRole"})


def as_somebody(cluster, service, credentials, endpoint=None):
    """A client with these credentials. Unlike those of a `Principal`, it validates its parameters."""
    return boto3.client(
        service,
        endpoint_url=endpoint or cluster.info["endpoint"],
        region_name=cluster.info["region"],
        aws_access_key_id=credentials["AccessKeyId"],
        aws_secret_access_key=credentials["SecretAccessKey"],
        aws_session_token=credentials.get("SessionToken"),
        config=Config(retries={"max_attempts": 0}),
    )


def create_role(cluster, principal, *statements, name=None, **members):
    """Returns the ARN of a new role. `principal` is a service such as "events", or the element `Principal`."""
    iam, name = cluster.client(service="iam"), name or f"r-{uuid.uuid4().hex[:10]}"
    principal = {"Service": f"{principal}.amazonaws.com"} if isinstance(principal, str) else principal
    arn = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust(principal), **members)["Role"]["Arn"]
    if statements:
        iam.put_role_policy(RoleName=name, PolicyName="own", PolicyDocument=policy(*statements))
    return arn


class Principal:
    """A caller. Its attributes are its clients: `user.sqs`."""

    # One session reads each service's model only once.
    session = boto3.Session()

    def __init__(self, cluster, credentials, arn=None):
        self.cluster, self.credentials, self.arn, self.clients = cluster, credentials, arn, {}

    def __getattr__(self, service):
        if service not in self.clients:
            self.clients[service] = self.session.client(
                service.rstrip("_"),
                endpoint_url=self.cluster.info["endpoint"],
                region_name=self.cluster.info["region"],
                aws_access_key_id=self.credentials["AccessKeyId"],
                aws_secret_access_key=self.credentials["SecretAccessKey"],
                aws_session_token=self.credentials.get("SessionToken"),
                config=Config(retries={"max_attempts": 0}, parameter_validation=False, inject_host_prefix=False),
            )
        return self.clients[service]


def create_user(cluster, *statements, **members):
    """Returns a new user with one inline policy, which is called "own"."""
    iam, name = cluster.client(service="iam"), f"u-{uuid.uuid4().hex[:10]}"
    arn = iam.create_user(UserName=name, **members)["User"]["Arn"]
    if statements:
        iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=policy(*statements))
    return Principal(cluster, iam.create_access_key(UserName=name)["AccessKey"], arn)


def error_of(call, **arguments):
    """Returns the code and the message of a call's error. Both are empty if it succeeds."""
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"], error.response["Error"].get("Message", "")
    return "", ""


def is_denied(call, **arguments):
    return error_of(call, **arguments)[0].startswith(DENIALS)
