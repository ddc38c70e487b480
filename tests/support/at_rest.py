"""Searches data directories for plain text, and starts clusters on restored data."""

import subprocess

from support.harness import HEARTH, RUNTIMES, Cluster, until


def holders(marker, *places):
    """Files that have the marker, as it is or as JSON in base64 would."""

    def searched():
        done = subprocess.run(["grep", "-rlaF", marker, *map(str, places)], capture_output=True, text=True)
        assert done.returncode in (0, 1), done.stderr  # files of a cluster that runs may go meanwhile
        return done

    return until(searched, "every file is searched").stdout.split()


def restored(data, tmp_path, **environment):
    cluster = Cluster(tmp_path / f"run-{data.name}")
    cluster.command = lambda: [
        str(HEARTH),
        "up",
        "--data-dir",
        str(data),
        "--listen",
        "127.0.0.1:0",
        "--network",
        "isolated",
        "--ready-file",
        str(cluster.ready_file),
        "--runtimes-dir",
        str(RUNTIMES),
    ]
    return cluster.start()
