"""Asynchronous invocations and their destinations."""

from support.harness import invoke


def destinations(client, name, retries=2, **by_end):
    client.put_function_event_invoke_config(
        FunctionName=name,
        MaximumRetryAttempts=retries,
        DestinationConfig={end: {"Destination": arn} for end, arn in by_end.items()},
    )


def send(client, name, payload=None, **members):
    """The request id of an accepted event."""
    response, _ = invoke(client, name, payload, InvocationType="Event", **members)
    assert (response["StatusCode"], response["Raw"]) == (202, b"")
    assert "ExecutedVersion" not in response and "FunctionError" not in response
    return response["ResponseMetadata"]["RequestId"]
