import os
import random
import ssl
import sys
import tempfile
import time
import uuid

init, hooks = str(uuid.uuid4()), []


def numbers():
    return [random.random(), ssl.RAND_bytes(8).hex(), str(uuid.uuid4()), tempfile.mkdtemp()]


def hook(name):
    hooks.append(name)
    if os.environ.get("FAIL") == name:
        raise ValueError("no way")
    if os.environ.get("HANG") == name:
        time.sleep(600)


numbers()
if sys.version_info >= (3, 9):  # noqa: UP036
    from snapshot_restore_py import register_after_restore, register_before_snapshot

    register_before_snapshot(hook, "before")
    register_after_restore(hook, "after")


def handler(event, context):
    if event == "exit":
        os._exit(1)
    return {"init": init, "hooks": hooks, "random": numbers()}
