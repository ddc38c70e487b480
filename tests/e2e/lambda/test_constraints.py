"""One member beyond its bounds for each operation that is there, generated from botocore's model: AWS's clients are
told which it is. `crates/aws-protocol` breaks every constraint, without a cluster."""

import json
import re

import botocore
import botocore.exceptions
import pytest

from support.harness import ROLE
from support.models import ARN, IMPLEMENTED, MODEL
from support.signing import NOWHERE, PROFILE

# It takes nothing.
WITHOUT_MEMBERS = {"GetAccountSettings"}
# Lambda has a rule of its own for it.
NOT_BROKEN = {"Runtime"}
# What inputs need, by the names of members; nothing of it has to be there, since inputs are looked at first.
GOOD = {
    "Action": "lambda:GetLayerVersion",
    "AllowedPublishers": {"SigningProfileVersionArns": [PROFILE]},
    "Arn": "arn:aws:lambda:us-east-1:000000000000:layer:l:1",
    "CapacityProviderName": "p",
    "Code": {},
    "CodeSigningConfigArn": NOWHERE,
    "CheckpointToken": "token",
    "Content": {},
    "DurableExecutionArn": ARN + "f:1/durable-execution/name/id",
    "FunctionName": "f",
    "FunctionVersion": "1",
    "InvokeArgs": b"{}",
    "LayerName": "l",
    "Name": "live",
    "PermissionsConfig": {"CapacityProviderOperatorRoleArn": ROLE},
    "Policy": "{}",
    "Principal": "*",
    "ProvisionedConcurrentExecutions": 1,
    "Qualifier": "1",
    "ReservedConcurrentExecutions": 1,
    "Resource": ARN + "f",
    "ResourceArn": ARN + "f",
    "Role": ROLE,
    "StatementId": "s",
    "TagKeys": ["a"],
    "Tags": {"a": "b"},
    "UUID": "0" * 36,
    "VersionNumber": 1,
    "VpcConfig": {"SubnetIds": ["subnet-0"], "SecurityGroupIds": ["sg-0"]},
}


def beyond(shape):
    """A value beyond the shape's bounds, if it has some."""
    most, least = shape.metadata.get("max"), shape.metadata.get("min")
    if getattr(shape, "enum", None):
        return "Nonsense"
    if shape.type_name == "string" and most is not None:
        return "a" * (most + 1)
    if shape.type_name in ("integer", "long") and (most, least) != (None, None):
        return least - 1 if most is None else most + 1
    return None


def broken(operation):
    """(the input, the member that is wrong in it): the shortest such value, in the body or the query where there is
    one."""
    shape = operation.input_shape
    found = [
        (member.serialization.get("location") == "uri", len(str(value)), name, value)
        for name, member in shape.members.items()
        if name not in NOT_BROKEN and (value := beyond(member)) is not None
    ]
    assert found, f"{operation.name} takes anything"
    *_, name, value = min(found)
    needed = {
        other: next(iter(getattr(shape.members[other], "enum", [])), GOOD.get(other))
        for other in shape.required_members
    }
    return {**needed, name: value}, name


@pytest.fixture(scope="module")
def careless(cluster):
    """A client that sends what it is given."""
    return cluster.client(parameter_validation=False)


@pytest.mark.parametrize("operation", sorted(set(IMPLEMENTED) - WITHOUT_MEMBERS))
def test_a_member_beyond_its_bounds_is_named(careless, operation):
    members, wrong = broken(MODEL.operation_model(operation))
    with pytest.raises(botocore.exceptions.ClientError) as refused:
        getattr(careless, botocore.xform_name(operation))(**members)
    error, status = refused.value.response["Error"], refused.value.response["ResponseMetadata"]["HTTPStatusCode"]
    assert (status, error["Code"]) == (400, "ValidationException"), (json.dumps(members, default=str)[:500], error)
    at = wrong[0].lower() + wrong[1:]
    assert set(re.findall(r" at '([\w.]+)' failed to satisfy constraint: ", error["Message"])) == {at}, error
