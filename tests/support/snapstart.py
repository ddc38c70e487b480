"""Publishes versions with SnapStart, and starts new sandboxes of them."""

import re

from support.harness import invoke, until

SNAP_START = {"ApplyOn": "PublishedVersions"}
RESEEDS = {"HEARTH_RESEEDS_AFTER_RESTORE": "true"}


def settled(client, version):
    """The configuration of `name:number`, once it is no longer pending."""

    def read():
        document = client.get_function_configuration(FunctionName=version)
        return document["State"] != "Pending" and document

    return until(read, f"{version} settled", timeout=150, every=0.1)


def optimized(client, version):
    document = settled(client, version)
    assert document["SnapStart"]["OptimizationStatus"] == "On", document["StateReason"]
    return version


def cold_start(client, version):
    """Invokes a function of tests/functions/*/snap.*, and terminates its sandbox. Returns the result and the log."""
    # A sandbox that is slow to request its next event may have missed an earlier `exit`.
    for _ in range(10):
        response, result = invoke(client, version, '"run"', LogType="Tail")
        assert "FunctionError" not in response, response["Log"]
        assert "FunctionError" in invoke(client, version, '"exit"')[0]
        if re.search("(Init|Restore) Duration|(init|restore)DurationMs", response["Log"]):
            return result, response["Log"]
    raise AssertionError(f"no cold start: {response['Log']}")
