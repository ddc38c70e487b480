"""A small file system that a test can fill."""

import contextlib
import subprocess
import time

FULL_S = 5


@contextlib.contextmanager
def small_disk(path, mib=1_024):
    """A file system of its own at `path`, for a controller whose disk is to fill."""
    image = path.parent.parent / "disk.img"
    path.mkdir(parents=True)
    with open(image, "wb") as file:
        file.truncate(mib << 20)
    subprocess.run(["mkfs.ext4", "-q", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, path], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", path], check=True)


def fill(path):
    """Until nothing more can be written, and for a while. Why nothing more could be."""
    filler = path / "filler"
    with open(filler, "wb", buffering=0) as file:
        try:
            while True:
                file.write(bytes(1 << 20))
        except OSError as error:
            why = error.errno
    time.sleep(FULL_S)
    filler.unlink()
    return why
