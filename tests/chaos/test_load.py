"""What counts as a wrong response."""

import json

from aws import Answer
from load import python_right, rust_right, wrong_in
from metadata import described

EVENT = {"n": 1, "ms": 0}


def wrong(body, right=python_right, **answer):
    return wrong_in(Answer(200, body, **answer), right, EVENT, "f")


def test_a_successful_response_with_wrong_content_is_wrong():
    assert not wrong(json.dumps({"echo": EVENT, "function": "f"}).encode())
    assert not wrong(json.dumps({"event": EVENT}).encode(), rust_right)
    for right in (python_right, rust_right):
        for body in (b'{"echo": {"n": 2}, "function": "f"}', b"null", b"[]", b"", b"<html>", b'{"echo"', b"\xff"):
            assert wrong(body, right), (right, body)


def test_a_failure_is_not_a_wrong_response():
    assert not wrong(b"<html>", kind="connection reset")


def test_a_read_without_a_function_is_a_value_that_nobody_wrote():
    assert described(Answer(200, b'{"Description": "1.2"}')) == "1.2"
    for body in (b"", b"[]", b"{}", b"<html>"):
        assert described(Answer(200, body)).startswith("not a function")
