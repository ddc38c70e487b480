"""What existing applications need besides the API: runtimes on first use, public layers, and arm64."""

import concurrent.futures
import os
import pathlib
import subprocess
import tempfile

import pytest

from support.harness import HEARTH, ROLE, Cluster, active, create, free_port, hearth, invoke, run_hearth, until, zipped

BOOTSTRAP = """#!/bin/bash
api=http://$AWS_LAMBDA_RUNTIME_API/2018-06-01/runtime/invocation
while true; do
  id=$(curl -sS -D - -o /dev/null $api/next | tr -d '\\r' | sed -n 's/^lambda-runtime-aws-request-id: //Ip')
  curl -sS -o /dev/null $api/$id/response -d '"ran"'
done
"""
OS_ONLY = "provided.al2023"
ARM_PROGRAM = b"\x7fELF" + bytes(14) + b"\xb7\0" + bytes(100)
X86_PROGRAM = b"\x7fELF" + bytes(14) + b"\x3e\0" + bytes(100)
APP = {"app.py": "def handler(event, context): return 'ran'"}


def state(client, name, wanted):
    def document():
        found = client.get_function_configuration(FunctionName=name)
        return found["State"] != "Pending" and found

    found = until(document, f"{name} is not Pending", timeout=600, every=0.2)
    assert found["State"] == wanted, found
    return found


@pytest.mark.slow
def test_a_runtime_is_installed_on_first_use_and_distributed_to_a_cluster(tmp_path, monkeypatch):
    runtimes, settings = tmp_path / "runtimes", tmp_path / "apt.conf"
    unreachable = f"http://127.0.0.1:{free_port()}"
    settings.write_text(f'Acquire::http::Proxy "{unreachable}"; Acquire::https::Proxy "{unreachable}";')
    monkeypatch.setenv("APT_CONFIG", str(settings))
    extra = ["--runtime-substitute", f"go1.x={OS_ONLY}"]
    with Cluster(tmp_path / "first", runtimes=runtimes, installs_runtimes=True, extra=extra) as cluster:
        client = cluster.client()
        create(client, "offline", {"bootstrap": BOOTSTRAP}, runtime=OS_ONLY, wait=False)
        assert "could not be installed" in state(client, "offline", "Failed")["StateReason"]
        assert not (runtimes / OS_ONLY).exists() and not list(runtimes.glob(".building-*"))

        settings.write_text("")
        create(client, "a", {"bootstrap": BOOTSTRAP}, runtime=OS_ONLY, wait=False)
        create(client, "b", {"wrapper": BOOTSTRAP}, runtime="go1.x", handler="wrapper", wait=False)
        state(client, "a", "Active")
        assert state(client, "b", "Active")["Runtime"] == "go1.x"
        assert invoke(client, "a")[1] == "ran"
        response, result = invoke(client, "b", LogType="Tail")
        assert result == "ran" and f"declares the runtime go1.x, and runs on {OS_ONLY}" in response["Log"]
        assert cluster.output().count(f"The runtime {OS_ONLY} is installed") == 1

    archive = tmp_path / "runtime.tar.gz"
    run_hearth("runtime", "export", OS_ONLY, archive, "--runtimes-dir", runtimes)
    with Cluster(tmp_path / "second", workers=2, runtimes=tmp_path / "empty") as cluster:
        damaged = tmp_path / "damaged.tar.gz"
        damaged.write_bytes(archive.read_bytes()[:100_000])
        assert "file is incomplete" in hearth(cluster, "runtime", "import", "--cluster", damaged, check=False).stderr
        assert "is on 2 " in hearth(cluster, "runtime", "import", "--cluster", archive).stdout
        create(cluster.client(), "c", {"bootstrap": BOOTSTRAP}, runtime=OS_ONLY)
        assert invoke(cluster.client(), "c")[1] == "ran"
        hearth(cluster, "runtime", "unpublish", OS_ONLY)
        assert hearth(cluster, "runtime", "unpublish", OS_ONLY, check=False).returncode == 1


def test_a_foreign_layer_is_imported_under_its_arn(cluster, client, name, tmp_path):
    arn, file = f"arn:aws:lambda:us-east-1:464622532012:layer:{name}:57", tmp_path / "layer.zip"
    code = {"app.py": "import lib\ndef handler(event, context): return lib.VALUE"}
    with pytest.raises(client.exceptions.ClientError, match=f"hearth layers import {arn} FILE"):
        create(client, name, code, Layers=[arn])
    for content in [zipped({"../escape": "x"}), b"no archive"]:
        file.write_bytes(content)
        rejected = hearth(cluster, "layers", "import", arn, file, check=False)
        assert rejected.returncode == 1 and rejected.stderr.count("\n") == 1, rejected.stderr
    with pytest.raises(client.exceptions.ClientError):
        client.get_layer_version_by_arn(Arn=arn)

    file.write_bytes(zipped({"python/lib.py": "VALUE = 1"}))
    for _ in range(2):
        hearth(cluster, "layers", "import", arn, file)
    create(client, name, code, Layers=[arn])
    assert invoke(client, name)[1] == 1
    file.write_bytes(zipped({"python/lib.py": "VALUE = 2"}))
    assert "--replace" in hearth(cluster, "layers", "import", arn, file, check=False).stderr
    hearth(cluster, "layers", "import", "--replace", arn, file)
    client.update_function_configuration(FunctionName=name, Layers=[arn])
    active(client, name)
    assert invoke(client, name)[1] == 2


@pytest.mark.slow
def test_powertools_are_built_on_first_use(cluster, name):
    client = cluster.client(read_timeout=300)
    python = "from aws_lambda_powertools import Logger, Tracer\nTracer()\ndef handler(e, c): return Logger().service"
    node = "import {Logger} from '@aws-lambda-powertools/logger'; export const handler = async () => new Logger() && 'ran';"
    layer = "arn:aws:lambda:us-east-1:{}:layer:AWSLambdaPowertools{}".format
    cases = [
        ({"app.py": python}, "python3.11", layer("017000801446", "Python:9"), "service_undefined"),
        ({"app.py": python}, "python3.11", layer("017000801446", "Python:9"), "service_undefined"),
        ({"app.mjs": node}, "nodejs22.x", layer("094274105915", "TypeScriptV2:20"), "ran"),
    ]

    def run(number, case):
        files, runtime, arn, expected = case
        create(client, f"{name}-{number}", files, runtime=runtime, Layers=[arn], Timeout=60, MemorySize=1024)
        assert invoke(client, f"{name}-{number}")[1] == expected

    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(run, range(3), cases))


def test_an_installer_gets_neither_root_nor_the_directory_nor_the_secrets_of_its_caller(tmp_path):
    planted = f"open({str(tmp_path / 'ran')!r}, 'w')"
    (tmp_path / "pip.py").write_text(planted)
    arn = "arn:aws:lambda:us-east-1:017000801446:layer:AWSLambdaPowertoolsPython:9"

    def build(**env):
        env = {**os.environ, "PYTHONPATH": str(tmp_path), "HEARTH_SECRET_ACCESS_KEY": "secret", **env}
        command = [HEARTH, "layers", "build", arn, "layer.zip"]
        return subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=60).stderr

    assert "python3-pip failed" in build(PIP_NO_INDEX="1", PIP_FIND_LINKS="")
    assert not (tmp_path / "ran").exists()
    with tempfile.TemporaryDirectory(dir="/tmp") as programs:
        os.chmod(programs, 0o755)
        python = pathlib.Path(programs, "python3")
        python.write_text('#!/bin/sh\necho "$(id -u) [$HEARTH_SECRET_ACCESS_KEY] $PIP_INDEX_URL" >&2; exit 1')
        python.chmod(0o755)
        assert "failed: 65533 [] mirror" in build(PATH=f"{programs}:/usr/bin:/bin", PIP_INDEX_URL="mirror")


def test_arm64_runs_on_x86_unless_it_has_arm_machine_code(client, name):
    arm = {"Architectures": ["arm64"]}
    optional = {"pkg/fast.cpython-311-aarch64-linux-gnu.so": ARM_PROGRAM, "pkg/fast.py": ""}
    both = {"prebuilds/arm.node": ARM_PROGRAM, "prebuilds/x86.node": X86_PROGRAM}
    for number, files in enumerate([{}, optional, both]):
        create(client, f"{name}-{number}", {**APP, **files}, **arm)
        response, result = invoke(client, f"{name}-{number}", LogType="Tail")
        assert result == "ran" and "declares arm64, and runs on x86_64" in response["Log"]

    native, rejected = {**APP, "lib/native.so.1": ARM_PROGRAM}, client.exceptions.InvalidParameterValueException
    message = r"no arm64 worker. Set its Architectures to \[x86_64\].*lib/native.so.1"
    with pytest.raises(rejected, match=message):
        create(client, name, native, **arm)
    with pytest.raises(rejected, match="no arm64 worker"):
        create(client, name, {"a/helper": X86_PROGRAM, "bootstrap": ARM_PROGRAM}, runtime=OS_ONLY)
    with pytest.raises(rejected, match=message):
        client.update_function_code(FunctionName=f"{name}-0", ZipFile=zipped(native))
    layer = client.publish_layer_version(LayerName=name, Content={"ZipFile": zipped(native)})["LayerVersionArn"]
    with pytest.raises(rejected, match=message):
        client.update_function_configuration(FunctionName=f"{name}-0", Layers=[layer])
    assert invoke(client, f"{name}-0")[1] == "ran"


def test_machine_code_goes_to_the_workers_of_its_architecture(tmp_path):
    # The label stands in for an ARM machine. The function does not load its machine code.
    with Cluster(tmp_path, workers=2, extra=["--worker-label", "102:architecture=arm64"]) as cluster:
        client = cluster.client()
        code = {"app.py": "import time\ndef handler(event, context): time.sleep(0.3)"}

        def sandboxes():
            nodes = hearth(cluster, "nodes").stdout.splitlines()
            return [int(line.split()[6]) for line in nodes if " worker " in line]

        create(client, "arm", {**code, "a.so": ARM_PROGRAM}, role=ROLE, Architectures=["arm64"])
        with concurrent.futures.ThreadPoolExecutor() as pool:
            assert not any("FunctionError" in done[0] for done in pool.map(invoke, [client] * 4, ["arm"] * 4))
        until(lambda: sandboxes()[1] > 0, "the ARM worker reports its sandboxes")
        assert sandboxes()[0] == 0
