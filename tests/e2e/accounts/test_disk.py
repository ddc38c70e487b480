"""Red fills a small disk in each way that it can. No node exits, blue gets no error, and red can clean up."""

import contextlib
import json
import os
import shutil
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.accounts import create_account
from support.harness import Cluster, active, create, hearth, invoke, until, zipped
from support.metrics import metric
from support.principals import error_of

MIB = 1 << 20
WRITE = """
import os

def handler(mib, context):
    # The file is overwritten in place, so that repeated calls take no further space.
    with open(os.open("/tmp/file", os.O_CREAT | os.O_WRONLY), "wb", buffering=0) as file:
        for _ in range(mib):
            file.write(b"x" * (1 << 20))
    return mib
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    disk = tmp_path_factory.mktemp("disk")
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=600m", "hearth-test", disk], check=True)
    with contextlib.ExitStack() as stack:
        stack.callback(subprocess.run, ["umount", "-l", disk], check=False)
        cluster = Cluster(disk / "cluster").start()
        stack.callback(cluster.stop)
        cluster.disk = disk
        yield cluster


def connect(account):
    account.functions, account.s3 = account.client(), account.client("s3")


def create_tenant(cluster, name):
    account = create_account(cluster, name)
    connect(account)
    create(account.functions, "write", {"app.py": WRITE}, role=account.role, MemorySize=2048, Timeout=60)
    account.s3.create_bucket(Bucket=name)
    return account


@pytest.fixture(scope="module")
def red(cluster):
    return create_tenant(cluster, "red")


@pytest.fixture(scope="module")
def blue(cluster):
    return create_tenant(cluster, "blue")


def assert_works(account):
    assert invoke(account.functions, "write", 1)[1] == 1
    account.s3.put_object(Bucket=account.name, Key="small", Body=b"x" * MIB)
    account.client("ssm").put_parameter(Name="p", Value="v", Type="String", Overwrite=True)


def test_functions_that_fill_tmp_leave_room_for_other_accounts(cluster, red, blue):
    assert_works(blue)
    with ThreadPoolExecutor(6) as pool:
        calls = [pool.submit(invoke, red.functions, "write", 480) for _ in range(6)]
        while not all(call.done() for call in calls):
            assert_works(blue)
    # A writer either reaches its ceiling, or is terminated at its account's share.
    for call in calls:
        error = call.result()[1]
        assert error["errorType"] == "Sandbox.DiskShareExceeded" or "No space left" in error["errorMessage"], error
    # A new configuration replaces the sandboxes, which frees their /tmp.
    red.functions.update_function_configuration(FunctionName="write", Timeout=61)
    until(lambda: invoke(red.functions, "write", 100)[1] == 100, "red has room in /tmp again")
    active(red.functions, "write")
    red.functions.update_function_configuration(FunctionName="write", Timeout=62)
    assert_works(red)


def test_objects_leave_room_for_other_accounts_also_after_a_restart(cluster, red, blue):
    keys = []
    while not (code := error_of(red.s3.put_object, Bucket="red", Key=str(len(keys)), Body=b"x" * 8 * MIB)[0]):
        keys.append(str(len(keys)))
    assert len(keys) > 10, code
    assert_works(blue)
    cluster.stop()
    cluster.start()
    connect(red)
    connect(blue)
    assert_works(blue)
    # The restart freed /tmp, so red may store a little more. Its earlier objects still count.
    before = len(keys)
    while not error_of(red.s3.put_object, Bucket="red", Key=str(len(keys)), Body=b"x" * 8 * MIB)[0]:
        keys.append(str(len(keys)))
    assert len(keys) - before < before / 2
    assert_works(blue)
    for key in keys:
        red.s3.delete_object(Bucket="red", Key=key)
    until(lambda: not error_of(red.s3.put_object, Bucket="red", Key="big", Body=b"x" * 8 * MIB)[0], "space is free")


@contextlib.contextmanager
def only_available(cluster, mib):
    """Fills the disk from outside. A negative amount takes a part of the reserve too."""
    wanted = int(metric(cluster.nodes("controller")[0], "hearth_disk_reserve_bytes")) + mib * MIB
    path = cluster.disk / "filler"

    def is_filled():
        """Takes the surplus, because the nodes free space under pressure, such as the /tmp of idle sandboxes."""
        surplus = shutil.disk_usage(cluster.disk).free - wanted
        if surplus > MIB:
            with open(path, "ab") as filler:
                os.posix_fallocate(filler.fileno(), filler.tell(), surplus)
        return surplus <= MIB

    try:
        until(is_filled, "the nodes free no more space", every=2)
        yield
    finally:
        path.unlink(missing_ok=True)


def test_a_full_disk_is_reported_and_allows_deletions(cluster, red):
    controller = cluster.nodes("controller")[0]

    def warnings():
        return json.load(urllib.request.urlopen(f"http://{controller['admin_addr']}/readyz")).get("warnings", {})

    red.s3.put_object(Bucket="red", Key="old", Body=b"x")
    assert not warnings()
    with only_available(cluster, -35):
        assert "disk" in warnings() and metric(controller, "hearth_disk_available_bytes") == 0
        assert "the disk is full" in hearth(cluster, "doctor", check=False).stdout
        assert "disk is full" in error_of(red.s3.put_object, Bucket="red", Key="new", Body=b"x")[1]
        code = {"app.py": WRITE, "data": os.urandom(MIB)}
        assert error_of(lambda: create(red.functions, "other", code, role=red.role))[0]
        red.s3.delete_object(Bucket="red", Key="old")
        red.functions.delete_function(FunctionName="write")
    assert not warnings()


def test_code_leaves_room_for_other_accounts_even_if_it_is_deleted(cluster, red, blue):
    def publish(account):
        content = {"ZipFile": zipped({"data": os.urandom(4 * MIB)})}
        version = account.functions.publish_layer_version(LayerName="data", Content=content)["Version"]
        account.functions.delete_layer_version(LayerName="data", VersionNumber=version)

    with only_available(cluster, 80):
        errors = (error_of(publish, account=red) for _ in range(40))
        code, message = next(error for error in errors if error[0])
        assert code == "CodeStorageExceededException" and "share" in message, message
        publish(blue)
        blue.s3.put_object(Bucket="blue", Key="small", Body=b"x" * MIB)
