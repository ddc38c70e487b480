"""Builds and runs the programs in tests/sdk."""

import os
import shutil
import subprocess
import sys

import pytest

from support.harness import ROOT

SOURCES, OUT = ROOT / "tests" / "sdk", ROOT / "target" / "sdk"
NODE = 26
PROGRAM_SECONDS, BUILD_SECONDS = 600, 3000
APP = """
marks = []

def handler(event, context):
    print("handling")
    if "raise" in event:
        raise ValueError(event["raise"])
    if "mark" in event:
        marks.append(event["mark"])
    given = context.client_context
    return {"event": event, "marks": marks, "id": context.aws_request_id, "arn": context.invoked_function_arn,
            "custom": given.custom if given else None}
"""
STREAM = """
export const handler = awslambda.streamifyResponse(async (event, stream) => {
  const pause = (ms) => new Promise((go) => setTimeout(go, ms));
  if (event.what === "parts") {
    for (let i = 0; i < event.count; i++) { stream.write(`part ${i};`); await pause(event.pause); }
  } else if (event.what === "many") {
    const block = Buffer.alloc(65536, "x");
    for (let i = 0; i < event.blocks; i++) {
      if (!stream.write(block)) await new Promise((go) => stream.once("drain", go));
    }
  } else if (event.what === "fails") {
    stream.write("begun;"); await pause(200);
    throw new RangeError("no way");
  }
  stream.end();
});
"""
PACKAGES = {
    "app": {"app.py": APP},
    "second": {"app.py": "def handler(event, context):\n    return 'second'\n"},
    "stream": {"index.mjs": STREAM},
}


def run(command, seconds, **members):
    done = subprocess.run(
        command,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        timeout=seconds,
        **members,
    )
    if done.returncode:
        pytest.fail(f"{' '.join(map(str, command))} ended with {done.returncode}:\n{done.stdout}", pytrace=False)
    return done.stdout


def install_packages(folder, *arguments):
    """Installs Python packages into the code of a function, with the wheels for the runtime python3.11."""
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--target", folder]
    run([*pip, "--python-version=3.11", "--only-binary=:all:", *arguments], BUILD_SECONDS)


def client_env(cluster):
    """The environment of a user of the SDKs, without this host's AWS configuration."""
    env = {name: value for name, value in cluster.env().items() if name not in ("AWS_PROFILE", "AWS_SESSION_TOKEN")}
    return {
        **env,
        "AWS_REGION": env["AWS_DEFAULT_REGION"],
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }


def needed(*programs):
    missing = [program for program in programs if not shutil.which(program)]
    if missing:
        pytest.skip(f"{', '.join(missing)} not installed")
