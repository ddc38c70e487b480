"""Deploys a collection of applications with the runner in its folder, against a cluster of this tree: run.py FOLDER
[ARGUMENT...]"""

import os
import pathlib
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

from support.harness import running

if __name__ == "__main__":
    folder, *arguments = sys.argv[1:]
    with running() as cluster:
        info = cluster.info
        keys = {"AWS_ACCESS_KEY_ID": info["access_key_id"], "AWS_SECRET_ACCESS_KEY": info["secret_access_key"]}
        runner = [
            sys.executable,
            f"{folder}/run.py",
            "--endpoint",
            info["endpoint"],
            "--out",
            str(cluster.data_dir / "results.jsonl"),
        ]
        sys.exit(
            subprocess.run(runner + (arguments or ["--list", "public.txt"]), env={**os.environ, **keys}).returncode
        )
