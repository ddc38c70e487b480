"""Installs and runs deployment tools. As a program, it installs what the tests of every change would
otherwise download."""

import contextlib
import fcntl
import hashlib
import os
import shutil
import signal
import subprocess
import sys
import urllib.request

import pytest

from support.harness import HEARTH, ROOT, until, zipped
from support.sdks import BUILD_SECONDS, NODE, OUT, PROGRAM_SECONDS, SOURCES, client_env, needed, run

SAM = "aws-sam-cli==1.170.0"
OFFLINE = {
    "SAM_CLI_TELEMETRY": "0",
    "CDK_DISABLE_VERSION_CHECK": "1",
    "CDK_DISABLE_CLI_TELEMETRY": "true",
    "CHECKPOINT_DISABLE": "1",
}
# By default, npm waits five minutes before it repeats a request that has stalled.
NPM_CI = ["npm", "ci", "--no-audit", "--no-fund", "--fetch-timeout=60000", "--fetch-retries=5"]
TERRAFORM_EXAMPLE = ROOT / "examples" / "terraform"
# What scripts/tool installs.
TOOLS = ROOT / "target" / "tools"
NO_TERRAFORM = "Terraform needs micromamba on PATH, or terraform and its provider for AWS in HEARTH_TERRAFORM_PROVIDER"


def node_modules(name):
    """The folder of the packages that tests/sdk/NAME pins. Its parent has a copy of the sources, which tests share."""
    needed("node", "npm")
    version = run(["node", "--version"], 60).strip()
    if int(version.lstrip("v").split(".")[0]) < NODE:
        pytest.skip(f"node {version}, and {name} needs {NODE}")
    out, stamp = OUT / name, OUT / name / ".installed"
    sources = [(path.name, path.read_bytes()) for path in sorted((SOURCES / name).rglob("*")) if path.is_file()]
    digest = hashlib.sha256(repr(sources).encode()).hexdigest()

    OUT.mkdir(parents=True, exist_ok=True)
    with open(OUT / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != digest:
            shutil.rmtree(out, ignore_errors=True)
            shutil.copytree(SOURCES / name, out)
            run(NPM_CI, BUILD_SECONDS, cwd=out)
            stamp.write_text(digest)
    return out / "node_modules"


def venv(package):
    """The folder of the programs of a Python package with its own environment."""
    out = OUT / package.split("==")[0]
    stamp = out / ".installed"
    if not stamp.exists() or stamp.read_text() != package:
        shutil.rmtree(out, ignore_errors=True)
        # These tools package functions with the Python that runs them, and Debian's is that of the runtime python3.11.
        run(["/usr/bin/python3", "-m", "venv", "--without-pip", out], BUILD_SECONDS)
        # uv resolves the packages of SAM CLI many times faster than pip. `sam build` runs pip.
        install = [sys.executable, "-m", "uv", "pip", "install", "--quiet", "--system-certs", "--python", out]
        run([*install, package, "pip"], BUILD_SECONDS)
        stamp.write_text(package)
    return out


class Project:
    """A starter project in a folder, and the environment that its tool runs in."""

    def __init__(self, folder, cluster, **more):
        self.folder, self.cluster = folder, cluster
        self.env = {**client_env(cluster), **OFFLINE, "HOME": str(folder), "CI": "1", **more}
        # uv has compiled nothing, because a tool imports only a small part of its packages.
        self.env.pop("PYTHONDONTWRITEBYTECODE", None)
        self.prefix = []

    def under_exec(self):
        """Runs the tools with HTTPS, which the buckets of CDK, the SAM CLI and osls demand."""
        self.prefix = [HEARTH, "exec", "--data-dir", self.cluster.data, "--"]
        return self

    def tell(self, *command, **options):
        return run(
            [str(word) for word in (*self.prefix, *command)], PROGRAM_SECONDS, cwd=self.folder, env=self.env, **options
        )

    @contextlib.contextmanager
    def watching(self, *command, ready):
        """Runs a tool that deploys each change. It has begun to watch when it prints `ready`."""
        log = self.folder.parent / f"{self.folder.name}-watch.log"
        with log.open("w") as out:
            tool = subprocess.Popen(
                [str(word) for word in (*self.prefix, *command)],
                cwd=self.folder,
                env=self.env,
                stdout=out,
                stderr=out,
                stdin=subprocess.DEVNULL,
                start_new_session=True,
            )
        try:
            until(lambda: tool.poll() is not None or ready in log.read_text(), f"{log} has {ready}", PROGRAM_SECONDS)
            assert tool.poll() is None, log.read_text()
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(tool.pid, signal.SIGKILL)
            tool.wait()

    def get(self, url):
        """Asks an API by its own name. AWS's names lead elsewhere, so the request goes to the cluster."""
        host, _, path = url.split("://", 1)[1].partition("/")
        request = urllib.request.Request(f"{self.cluster.info['endpoint']}/{path}", headers={"Host": host})
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.read().decode()

    def answers(self, url, text):
        until(lambda: text in self.get(url), f"{url} answers {text}")


def left(cluster, name):
    return [
        one["FunctionName"] for one in cluster.client().list_functions()["Functions"] if name in one["FunctionName"]
    ]


def terraform_program():
    return shutil.which("terraform") or shutil.which(TOOLS / "terraform/bin/terraform") or pytest.skip(NO_TERRAFORM)


def provider_folder():
    """The folder of the executable of Terraform's provider for AWS."""
    installed = TOOLS.glob("terraform-provider-aws/plugins/*/*/aws/*/*")
    return os.environ.get("HEARTH_TERRAFORM_PROVIDER") or next(installed, None) or pytest.skip(NO_TERRAFORM)


def terraform_settings(directory):
    """Writes the file for `TF_CLI_CONFIG_FILE`, and returns its path."""
    settings = directory / "settings.tfrc"
    # An override needs no `terraform init`, and saves each command the checksum of an executable of 1 GB.
    settings.write_text(
        f'provider_installation {{\n  dev_overrides {{\n    "hashicorp/aws" = "{provider_folder()}"\n  }}\n}}\n'
    )
    return settings


class Terraform:
    """A module, and the command in it. The module is examples/terraform, or a file of tests/sdk/terraform."""

    def __init__(self, cluster, directory, file=None):
        self.program = terraform_program()
        self.directory = directory / "module"
        self.directory.mkdir()
        for source in [SOURCES / "terraform" / file] if file else TERRAFORM_EXAMPLE.glob("*.tf"):
            shutil.copy(source, self.directory)
        kept = {
            name: value for name, value in client_env(cluster).items() if not name.startswith(("TF_", "AWS_ENDPOINT"))
        }
        self.env = {
            **kept,
            **OFFLINE,
            "TF_VAR_endpoint": cluster.info["endpoint"],
            "TF_CLI_CONFIG_FILE": str(terraform_settings(directory)),
            "TF_IN_AUTOMATION": "1",
            # Each command starts the provider several times, and each start builds all its schemas.
            "GOGC": "400",
        }
        self.pack((TERRAFORM_EXAMPLE / "function" / "app.py").read_text())
        words = (TERRAFORM_EXAMPLE / "layer/python/words.py").read_text()
        (self.directory / "layer.zip").write_bytes(zipped({"python/words.py": words}))

    def pack(self, code):
        (self.directory / "function.zip").write_bytes(zipped({"app.py": code}))

    def __call__(self, *words):
        return run([self.program, *words], PROGRAM_SECONDS, cwd=self.directory, env=self.env)

    def apply(self):
        return self("apply", "-auto-approve", "-input=false", "-no-color")

    def is_settled(self):
        """A plan that has something to do exits with 2."""
        self("plan", "-detailed-exitcode", "-input=false", "-no-color")


if __name__ == "__main__":
    venv(SAM)
    # The tests are skipped too, and report the reason.
    with contextlib.suppress(pytest.skip.Exception):
        for name in ("cdk", "js", "oidc"):
            node_modules(name)
