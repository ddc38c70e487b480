"""Workers that come and go: by the autoscaler, and by the drain of a node."""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

from botocore.config import Config

from chart import Load, client, until
from support.harness import create, invoke

# The length of the invocations that run during a drain. The limit of a function is 900 s.
SLEEP_SECONDS = int(os.environ.get("SLEEP_SECONDS", 890))
INVOCATIONS = 6

SLEEP = """
import time
def handler(event, context):
    print("began", event["id"])
    time.sleep(event["seconds"])
    print("ended", event["id"])
    return event["id"]
"""


def test_an_upgrade_keeps_the_number_of_workers_and_removed_ones_leave(release):
    load = Load(release)
    # An autoscaler writes the same subresource, and this one waits ten minutes before it scales down.
    release.kubectl("scale", "statefulset/hearth-worker", "--replicas=3")
    release.set("commonLabels.team=platform")
    assert release.workers() == len(release.nodes("worker")) == 3
    release.set("worker.autoscaling.maxReplicas=2")
    assert "FAIL" not in release.operate("doctor")
    until(lambda: [node["id"] for node in release.nodes("worker")] == [101, 102], "the removed worker has left")
    release.set("worker.replicas=3", "worker.autoscaling.maxReplicas=3")
    assert [node["id"] for node in release.nodes("worker") if node["alive"]] == [101, 102, 103]
    release.set("worker.replicas=2", "worker.autoscaling.maxReplicas=2")
    done, failed, log = load.end()
    assert done > 100 and failed == 0, log


def test_other_services_work_without_workers(release):
    release.set("worker.replicas=0")
    try:
        release.kubectl("rollout", "restart", "deployment/hearth-gateway")
        release.rolled_out()
        with release.forwarded() as env:
            sqs = client(env, "sqs")
            url = sqs.create_queue(QueueName="without-workers")["QueueUrl"]
            sqs.send_message(QueueUrl=url, MessageBody="hello")
            assert sqs.receive_message(QueueUrl=url, WaitTimeSeconds=10)["Messages"][0]["Body"] == "hello"
            client(env, "s3").list_buckets()
    finally:
        release.set("worker.replicas=2")
    assert "1 invocations, 0 failed" in release.test()


def is_evictable(release, pod):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    path = f"/api/v1/namespaces/{release.name}/pods/{pod}/eviction?dryRun=All"
    result = release.kubectl("create", "--raw", path, "-f", "-", stdin=json.dumps(eviction), check=False)
    assert result.returncode == 0 or "disruption budget" in result.stderr, result.stderr
    return result.returncode == 0


def test_the_drain_of_a_node_fails_no_invocation(release):
    on_nodes = lambda role: {pod["spec"]["nodeName"]: pod["metadata"]["name"] for pod in release.pods(role)}
    # So one of three nodes has both a worker and a gateway.
    release.set("gateway.antiAffinity=hard", "worker.antiAffinity=hard")
    workers, gateways = on_nodes("worker"), on_nodes("gateway")
    node = min(workers.keys() & gateways.keys())
    (other_worker,) = set(workers.values()) - {workers[node]}
    in_flight = lambda: [worker["in_flight"] for worker in release.nodes("worker") if worker["alive"]]
    drain = ["kubectl", "drain", node, "--delete-emptydir-data", "--pod-selector=app.kubernetes.io/instance=hearth"]

    with release.forwarded(f"pod/{gateways[node]}") as env, ThreadPoolExecutor(INVOCATIONS) as pool:
        functions = client(env, "lambda", config=Config(retries={"total_max_attempts": 1}, read_timeout=1000))
        create(functions, "sleep", {"app.py": SLEEP}, Timeout=900)
        events = [{"id": number, "seconds": SLEEP_SECONDS} for number in range(2 * INVOCATIONS)]
        responses = [pool.submit(invoke, functions, "sleep", event) for event in events[:INVOCATIONS]]
        for event in events[INVOCATIONS:]:
            functions.invoke(FunctionName="sleep", InvocationType="Event", Payload=json.dumps(event))
        until(lambda: sum(in_flight()) == len(events), "all invocations run")
        assert all(in_flight()), "one worker has all invocations"
        load = Load(release)
        with subprocess.Popen(drain, stdout=subprocess.DEVNULL) as draining:
            try:
                selector = f"--field-selector=spec.nodeName={node},status.phase=Running"
                on_node = lambda: release.get("pods", selector)["items"]
                names = lambda: {pod["metadata"]["name"] for pod in on_node()} - {"load"}
                until(lambda: names() <= {workers[node], gateways[node]}, "all other pods have left the node", 600)
                assert not is_evictable(release, other_worker)
                for moved in (
                    "statefulset/hearth-controller",
                    "statefulset/hearth-postgres",
                    "deployment/hearth-storage",
                ):
                    release.kubectl("rollout", "status", moved, "--timeout=5m")
                done, failed, log = load.end()
                assert done > 100 and failed == 0, log
                assert [response.result()[1] for response in responses] == list(range(INVOCATIONS))
                assert draining.wait(300) == 0
            finally:
                draining.kill()
                release.kubectl("uncordon", node)
    release.rolled_out()

    expected = sorted(f"{word} {event['id']}" for event in events for word in ("began", "ended"))
    with release.forwarded() as env:
        pages = client(env, "logs").get_paginator("filter_log_events")
        query = {"logGroupName": "/aws/lambda/sleep", "filterPattern": "?began ?ended"}
        lines = lambda: sorted(one["message"].strip() for one in pages.paginate(**query).search("events"))
        until(lambda: set(lines()) == set(expected), "all invocations have ended")
        assert lines() == expected, "an invocation ran twice"
    release.set("gateway.antiAffinity=soft", "worker.antiAffinity=soft")
