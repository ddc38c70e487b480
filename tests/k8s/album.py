"""`examples/photo-album` on a release, deployed with the commands that `helm install` prints."""

import json
import os
import shutil
import sys
import time
import urllib.request

from chart import client, is_listening, run, until
from support.album import FOLDER
from support.tools import SAM, venv


def with_sam(env):
    return {
        **env,
        "PATH": f"{venv(SAM) / 'bin'}:{os.path.dirname(sys.executable)}:{env['PATH']}",
        "SAM_CLI_TELEMETRY": "0",
    }


class Album:
    def __init__(self, release, directory):
        self.release, self.photos = release, 0
        shutil.copytree(FOLDER, directory, dirs_exist_ok=True)
        notes = release.helm("get", "notes", "hearth").stdout
        commands = [line for line in notes.splitlines() if line.startswith("  ")]
        assert commands[-1].split()[:2] == ["sam", "deploy"], notes
        env = with_sam({name: value for name, value in os.environ.items() if not name.startswith("AWS_")})
        start = time.monotonic()
        run("bash", "-ec", "\n".join(["trap 'kill $!' EXIT", *commands]), cwd=directory, env=env)
        print(f"from the notes to a deployed album: {time.monotonic() - start:.0f} s")
        until(lambda: not is_listening(), "the port is free again")

    def use(self):
        """Adds a photo. Then checks that the table lists all photos so far, and that the bucket has them."""
        with self.release.forwarded() as env:
            print(run(sys.executable, FOLDER / "use.py", "app", env=env).stdout)
            self.photos += 1
            (stack,) = client(env, "cloudformation").describe_stacks(StackName="app")["Stacks"]
            (site,) = [output["OutputValue"] for output in stack["Outputs"] if output["OutputKey"] == "Url"]
            photos = json.loads(get(f"{site}/album"))["photos"]
            assert [get(photo["url"])[:4] for photo in photos] == [b"\x89PNG"] * self.photos


def get(url):
    with urllib.request.urlopen(url, timeout=60) as response:
        return response.read()
