"""Workers hold memory back for reserved concurrency. Owners and operators see the capacity, and what is missing."""

import re

import pytest

from support.accounts import create_account
from support.harness import Cluster, create, hearth, invoke, until
from support.metrics import metric
from support.principals import allow, create_user, is_denied, policy

APP = {"app.py": "def handler(event, context): pass"}
TRUST = {"Effect": "Allow", "Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"}


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, workers=2, options="[worker]\nmemory_mib = 2048\n") as cluster:
        yield cluster


def reserve(client, name, count, **members):
    create(client, name, APP, MemorySize=256, **members)
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=count)


def unbacked(api, **members):
    reservations = api.list_unbacked_reservations(**members)["Reservations"]
    return {one["FunctionName"]: (one["Backed"], one["Requested"]) for one in reservations}


def reserved_mb(api):
    return {node["Id"]: node["ReservedMemoryMb"] for node in api.get_cluster()["Nodes"] if node.get("ReservedMemoryMb")}


def test_a_reservation_is_shown_and_leaves_a_draining_worker(cluster):
    client, api = cluster.client(), cluster.client(service="hearth")
    reserve(client, "orders", 3)
    [(holder, size)] = until(lambda: reserved_mb(api), "a worker holds memory back").items()
    assert size == 768 and unbacked(api) == {}
    top, status = (hearth(cluster, command).stdout for command in ("top", "status"))
    for text in (top, status):
        assert re.search(rf"worker +{holder} .* 768 +\d+ +\d+ %", text), text
    assert re.search(r"\n  cluster .* 768 +\d+ +\d+ %", top) and "Reservations" not in top, top
    assert re.search("of 4096 MB.* 768 reserved", status), status
    assert "all reserved concurrency is backed" in hearth(cluster, "doctor", check=False).stdout

    hearth(cluster, "drain", holder)
    [other] = {"101", "102"} - {holder}
    until(lambda: reserved_mb(api) == {other: 768}, "the other worker holds it")
    client.delete_function_concurrency(FunctionName="orders")
    until(lambda: reserved_mb(api) == {}, "the memory is released")
    invoke(client, "orders")
    capacity = until(lambda: (now := api.get_cluster()["Capacity"])["UsedMemoryMb"] and now, "a sandbox uses memory")
    assert capacity["ChargedMemoryMb"] + capacity["FreeMemoryMb"] == capacity["MemoryMb"] == 2048


@pytest.mark.promise("reserved concurrency reserves up to half of the memory, in fair shares")
def test_an_unbacked_reservation_blocks_no_other_account_and_is_reported(cluster):
    client, api = cluster.client(), cluster.client(service="hearth")
    [leader] = cluster.nodes("controller")
    reserve(client, "huge", 500)
    until(lambda: unbacked(api) == {"huge": (8, 500)}, "half of the memory is reserved")
    team = create_account(cluster, "team").root
    role = team.iam.create_role(RoleName="run", AssumeRolePolicyDocument=policy(TRUST))["Role"]["Arn"]
    reserve(team.lambda_, "small", 5, role=role)
    until(lambda: unbacked(api) == {"huge": (4, 500)}, "the accounts share it")
    assert unbacked(team.hearth) == {"small": (4, 5)} and unbacked(api, FunctionName="small") == {}
    user = create_user(cluster, allow("hearth:*", "arn:aws:lambda:*:*:function:other"))
    assert unbacked(user.hearth) == {} and is_denied(lambda: unbacked(user.hearth, FunctionName="huge"))

    top, doctor = (hearth(cluster, command, check=False).stdout for command in ("top", "doctor"))
    assert "huge has memory for 4 of its 500 reserved sandboxes, at 256 MB each" in top, top
    assert re.search(r"WARN +reservations .*small has memory for 4 of its 5 .*\n.*at least 512 MB", doctor), doctor
    assert metric(leader, "hearth_reservations_unbacked") == 2
    log = cluster.data / "logs" / f"controller-{leader['id']}.log"
    until(lambda: log.read_text().count("is not backed by memory") == 2, "one warning for each function")

    version = client.publish_version(FunctionName="huge")["Version"]
    client.put_provisioned_concurrency_config(FunctionName="huge", Qualifier=version, ProvisionedConcurrentExecutions=1)
    until(lambda: unbacked(api)["huge"][1] == 499, "provisioned concurrency needs no reservation")
    client.delete_function(FunctionName="huge")
    until(lambda: metric(leader, "hearth_reservations_unbacked") == 0, "the shortage is over")
