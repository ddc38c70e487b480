"""Runtime packs from container images with the layout of AWS's base images, in a registry that wants a password."""

import base64
import json

import pytest

from support.harness import RUNTIMES, Cluster, create, invoke_ok, run_hearth, until
from support.images import ENTRY, NAME, PASSWORD
from support.registry import INDEX, MANIFEST, Builder, Registry, htpasswd, layer, run
from support.sdks import install_packages

RUNTIME = "ruby3.2"
ENV = [
    "LANG=en_US.UTF-8",
    "TZ=:/etc/localtime",
    "PATH=/var/lang/bin:/usr/local/bin:/usr/bin/:/bin:/opt/bin",
    "LD_LIBRARY_PATH=/var/lang/lib:/lib64:/usr/lib64:/var/runtime:/var/runtime/lib:/var/task:/var/task/lib:/opt/lib",
    "LAMBDA_TASK_ROOT=/var/task",
    "LAMBDA_RUNTIME_DIR=/var/runtime",
    "FROM_IMAGE=yes",
]

# AWS's client is started by a script, which runs the function's wrapper.
BOOTSTRAP = """#!/bin/sh
if [ -z "$AWS_LAMBDA_EXEC_WRAPPER" ]; then exec /var/lang/bin/python3 /var/runtime/bootstrap.py; fi
exec "$AWS_LAMBDA_EXEC_WRAPPER" /var/lang/bin/python3 /var/runtime/bootstrap.py
"""
CLIENT = """
import os, sys
sys.path.insert(0, os.environ["LAMBDA_TASK_ROOT"])
from awslambdaric.__main__ import main
main([__file__, os.environ["_HANDLER"]])
"""
WRAPPER = """#!/bin/bash
export WRAPPED="$WRAPPED+"
exec "$@"
"""
APP = """
import getpass, os, sys
def handler(event, context):
    print("two\\nlines")
    return dict(event=event, user=getpass.getuser(), release=open("/etc/base-image").read(), gone=os.path.exists("/etc/gone"),
                client=sys.modules["awslambdaric"].__file__,
                env={name: os.environ.get(name) for name in ("FROM_IMAGE", "TZ", "WRAPPED", "AWS_EXECUTION_ENV")})
"""


class Base:
    """A registry with a base image, and the options by which it is asked."""

    def __init__(self, directory):
        self.registry = Registry(directory / "registry", htpasswd(directory, NAME, PASSWORD), f"{NAME}:{PASSWORD}")
        self.builder = Builder(directory)
        system, client = directory / "system.tar", directory / "client"
        run(
            "tar",
            "-C",
            RUNTIMES / "python3.11/root",
            "--exclude=./var/runtime",
            "--exclude=./var/task",
            "-cf",
            system,
            ".",
        )
        install_packages(client / "var/runtime", "awslambdaric==4.2.3")
        run("tar", "-C", client, "-cf", directory / "client.tar", ".")
        files = {
            "lambda-entrypoint.sh": ENTRY,
            "var/runtime/bootstrap": BOOTSTRAP,
            "var/runtime/bootstrap.py": CLIENT,
            "etc/gone": "x",
            "etc/passwd": "root:x:0:0:root:/root:/bin/bash\n",
        }
        self.builder.build(
            "base", system, directory / "client.tar", layer(files), env=ENV, entrypoint=["/lambda-entrypoint.sh"]
        )
        secret = base64.b64encode(f"{NAME}:{PASSWORD}".encode()).decode()
        (directory / "auth.json").write_text(json.dumps({"auths": {self.registry.host: {"auth": secret}}}))
        self.options = directory / "options.toml"
        self.options.write_text(
            f'[worker.registries]\nplain_http = ["{self.registry.host}"]\ncredentials = "{directory}/auth.json"\n'
        )

    def push(self, release):
        """Pushes a release of the image as a list with one of another architecture before it. Returns its digest."""
        self.builder.build(release, layer({"etc/base-image": release, "etc/.wh.gone": ""}), base="base")
        self.builder.push(self.registry, release, f"lambda/ruby:{release}")
        digest = self.registry.manifest(f"lambda/ruby:{release}")[1]
        own = {
            "mediaType": MANIFEST,
            "digest": digest,
            "size": self.registry.blob(digest).stat().st_size,
            "platform": {"os": "linux", "architecture": "amd64"},
        }
        other = {**own, "platform": {"os": "linux", "architecture": "arm64"}}
        self.registry.put_manifest(
            "lambda/ruby:3.2", {"schemaVersion": 2, "mediaType": INDEX, "manifests": [other, own]}, INDEX
        )
        return digest

    @property
    def name(self):
        return f"{self.registry.host}/lambda/ruby:3.2"


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    base = Base(tmp_path_factory.mktemp("base-images"))
    yield base
    base.registry.stop()


@pytest.mark.slow
def test_a_runtime_is_created_from_a_base_image(base, tmp_path):
    packs = tmp_path / "runtimes"
    packs.mkdir()

    def runtime(*words):
        done = run_hearth("runtime", *words, "--runtimes-dir", packs, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def call(client, name, **members):
        create(client, name, {"app.py": APP, "wrapper": WRAPPER}, RUNTIME, **members)
        return invoke_ok(client, name, {"n": 1}, LogType="Tail")

    with Cluster(tmp_path / "cluster", runtimes=packs) as cluster:
        client = cluster.client()
        create(client, "early", {"app.py": APP}, RUNTIME, wait=False)
        failed = until(
            lambda: (d := client.get_function_configuration(FunctionName="early"))["State"] == "Failed" and d, "Failed"
        )
        command = f"`hearth runtime install {RUNTIME} --image public.ecr.aws/lambda/ruby:3.2 --cluster`"
        assert command in failed["StateReason"], failed

        digest = base.push("first")
        asked = ["--image", base.name, "--registries", str(base.options)]
        assert "layer 1 of 4" in runtime("install", RUNTIME, *asked)
        assert f"{base.name} ({digest})" in runtime("list")
        got = call(client, "plain")
        assert (got["event"], got["user"], got["release"], got["gone"]) == ({"n": 1}, "sbx_user1051", "first", False)
        assert got["client"].startswith("/var/runtime/awslambdaric/")
        assert got["env"] == {
            "FROM_IMAGE": "yes",
            "TZ": ":UTC",
            "WRAPPED": None,
            "AWS_EXECUTION_ENV": f"AWS_Lambda_{RUNTIME}",
        }
        variables = {"Variables": {"AWS_LAMBDA_EXEC_WRAPPER": "/var/task/wrapper"}}
        assert call(client, "wrapped", Environment=variables)["env"]["WRAPPED"] == "+", "once"

        newer = base.push("second")
        assert "installed already" in runtime("install", RUNTIME)
        assert digest in runtime("list")
        runtime("install", "--again", RUNTIME, "--registries", str(base.options))
        assert newer != digest and newer in runtime("list")
        assert call(client, "new")["release"] == "second"
        assert "up to date" in runtime("install", "--again", RUNTIME, "--registries", str(base.options))
