"""Measures how much memory a process allocates."""

import os
import pathlib
import unittest.mock

MB = 1 << 20


def start_measurable(cluster):
    """Starts a cluster whose allocator returns freed memory at once, so that new allocations raise its peak."""
    settings = {"MALLOC_MMAP_THRESHOLD_": "65536", "MALLOC_TRIM_THRESHOLD_": "65536", "MALLOC_ARENA_MAX": "1"}
    # Rust's code uses jemalloc, and libraries in C use glibc.
    settings["_RJEM_MALLOC_CONF"] = "narenas:1,dirty_decay_ms:0"
    with unittest.mock.patch.dict(os.environ, settings):
        return cluster.start()


class Peak:
    """The peak memory of a process, from the time when this object is created."""

    def __init__(self, pid):
        self.process = pathlib.Path(f"/proc/{pid}")
        (self.process / "clear_refs").write_text("5")
        self.before = self.read()

    def read(self):
        status = dict(line.split(":", 1) for line in (self.process / "status").read_text().splitlines())
        # Pages of the executable become resident when their code first runs.
        return (int(status["VmHWM"].split()[0]) - int(status["RssFile"].split()[0])) << 10

    def growth(self):
        return self.read() - self.before
