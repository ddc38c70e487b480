"""Searches data directories for plain text, and starts clusters on restored data."""

import base64
import pathlib
import subprocess
import zlib

from support.harness import Cluster, CommandError, until

SEGMENT_MAGIC = b"HSEG0001"


def holders(marker, *places):
    """The files that have the marker, as it is or in base64. Uploaded segments are decompressed."""
    length = (len(marker) - 2) // 3 * 3
    forms = [marker.encode(), *(base64.b64encode(marker[skip : skip + length].encode()) for skip in range(3))]

    def grep(texts):
        done = subprocess.run(["grep", "-rlaF", "-e", b"\n".join(texts), *places], capture_output=True, text=True)
        if done.returncode not in (0, 1):
            raise CommandError(done.stderr)
        return done.stdout.splitlines()

    def segment_has_marker(file):
        content = pathlib.Path(file).read_bytes()
        if not content.startswith(SEGMENT_MAGIC):
            return False
        body = zlib.decompress(content[12 + int.from_bytes(content[8:12]) :])
        return any(form in body for form in forms)

    # The search starts again if a running cluster deletes a file meanwhile.
    [found] = until(lambda: [[*grep(forms), *filter(segment_has_marker, grep([SEGMENT_MAGIC]))]], "a whole search")
    return found


def wait_until_uploaded(marker, cluster):
    """Waits until a log event or record is on a worker's disk and in the blob store. Only then does the absence of a
    secret prove anything."""
    for pattern in ("worker-*/logs", "controller-*/blobs"):
        places = list((cluster.data).glob(pattern))
        assert places, pattern
        until(lambda: holders(marker, *places), f"{marker} is in {pattern}", every=0.2)


def restored(data, tmp_path):
    """Starts a cluster on the directory that `hearth restore` has written."""
    cluster = Cluster(tmp_path / f"run-{data.name}")
    cluster.data = data
    return cluster.start()
