"""Metadata writes while the leader of the controllers is lost."""

import os
import signal
import time

import botocore.exceptions

from support.harness import active, create, until


def create_written_function(cluster):
    create(cluster.client(), "moved", {"app.py": "def handler(event, context):\n    return 1\n"})


def settled(cluster):
    """All controllers ready, and a write goes through."""
    until(lambda: all(node["ready"] for node in cluster.info["nodes"]), "all nodes ready", 60)
    active(cluster.client(), "moved")


def next_write(client, description):
    """Seconds until an update is acknowledged, and how many tries failed before."""
    begin, failed = time.monotonic(), []
    while time.monotonic() < begin + 20:
        try:
            client.update_function_configuration(FunctionName="moved", Description=description)
            return time.monotonic() - begin, failed
        except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError) as error:
            failed.append(str(error))
    raise AssertionError(f"no write within 20 s: {failed[-1:]}")


def lose_leader(cluster, fault):
    """Writes once while the leader is "killed" or "stopped", then restores that node. Returns the seconds until the
    write was acknowledged, and the errors of the attempts before it."""
    settled(cluster)
    client, node = cluster.client(), until(cluster.leader, "a leader")
    description = f"{fault} at {time.monotonic()}"
    os.kill(node["pid"], signal.SIGKILL if fault == "killed" else signal.SIGSTOP)
    try:
        seconds, errors = next_write(client, description)
    finally:
        if fault == "stopped":
            os.kill(node["pid"], signal.SIGCONT)
    if fault == "killed":
        cluster.wait_restarted(node)
    settled(cluster)
    stored = client.get_function_configuration(FunctionName="moved")["Description"]
    assert stored == description, "the write survives the return of the former leader"
    return seconds, errors
