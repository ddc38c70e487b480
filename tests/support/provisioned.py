"""Waits for provisioned concurrency."""

from support.harness import until


def wait_ready(client, name, qualifier, timeout=60):
    def ready():
        now = client.get_provisioned_concurrency_config(FunctionName=name, Qualifier=qualifier)
        # A worker that has no free memory tries again, and idle sandboxes make room.
        assert now["Status"] != "FAILED" or now["StatusReason"].startswith("No memory is free"), now
        return now["Status"] == "READY" and now

    return until(ready, f"{name}:{qualifier} ready", timeout)
