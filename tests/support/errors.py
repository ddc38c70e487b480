"""The errors of AWS's APIs, as values that tests compare."""

import typing

import pytest
from botocore.exceptions import ClientError


class Rejection(typing.NamedTuple):
    status: int
    code: str
    message: str


def refused(call, /, *arguments, **members):
    """Returns the error of a call that must fail."""
    with pytest.raises(ClientError) as raised:
        call(*arguments, **members)
    error, metadata = raised.value.response["Error"], raised.value.response["ResponseMetadata"]
    return Rejection(metadata["HTTPStatusCode"], error["Code"], error.get("Message", ""))


def code_of(raised):
    """The code of the error that `pytest.raises` has caught."""
    return raised.value.response["Error"]["Code"]
