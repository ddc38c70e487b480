"""What functions find in their sandbox, as it was recorded on AWS: environment, owners of files, site directories,
processes of their own."""

import subprocess

import pytest

from support.harness import RUNTIMES, create, invoke, invoke_ok, is_frozen, processes, until
from support.layers import publish
from support.runtimes import for_runtimes

# With a variable that the interpreter reads at its start a function gets a process of its own, without it one that has
# waited.
STARTS = {"waited": {}, "own": {"Environment": {"Variables": {"PYTHONHASHSEED": "0"}}}}

PROCESSES = """
import concurrent.futures, multiprocessing, os

def work(connection):
    connection.send("done")

def square(number):
    return number * number

def handler(event, context):
    with open(f"/tmp/{context.function_name}", "a") as runs:
        runs.write("x")
    method = multiprocessing.get_context(event["method"])
    here, there = method.Pipe()
    process = method.Process(target=work, args=(there,))
    process.start()
    said = here.recv()
    process.join()
    with concurrent.futures.ProcessPoolExecutor(1, method) as pool:
        nine = pool.submit(square, 3).result()
    return [said, process.exitcode, nine, os.getpid(), os.path.getsize(runs.name)]
"""


@pytest.mark.parametrize("start", STARTS)
def test_processes_of_a_function_do_not_run_its_handler(client, name, start):
    create(client, name, {"app.py": PROCESSES}, Timeout=60, MemorySize=512, **STARTS[start])
    pids = set()
    for runs, method in enumerate(["spawn", "forkserver", "fork"], 1):
        got = invoke_ok(client, name, {"method": method})
        *said, pid, seen = got
        assert (said, seen) == (["done", 0, 9], runs), method
        pids.add(pid)
        # An invocation that comes before the sandbox is idle may get another one.
        until(lambda: is_frozen(processes(name)[0]), "the idle sandbox is frozen")
    assert len(pids) == 1, "all invocations go to one process"


SITES = """
import sys
import in_package, in_layer, in_version
from early import ORDER

def handler(event, context):
    return [in_package.VALUE, in_layer.VALUE, in_version.VALUE, ORDER, "site" in sys.modules]
"""


@pytest.mark.parametrize("start", STARTS)
@pytest.mark.parametrize("customizations", [[], ["sitecustomize", "usercustomize"]], ids=["path files", "both"])
def test_path_files_and_customizations_are_read_in_code_and_layers(client, name, start, customizations):
    def further(directory, kind):
        """A directory that only a `.pth` file leads to, and a line of such a file that is run."""
        lines = f"{kind}-more\nimport early; early.ORDER.append('{kind}')\n"
        return {f"{directory}own.pth": lines, f"{directory}{kind}-more/in_{kind}.py": f"VALUE = '{kind}'\n"}

    layers = {**further("python/", "layer"), **further("python/lib/python3.11/site-packages/", "version")}
    files = {"app.py": SITES, "early.py": "ORDER = []\n", **further("", "package")}
    for module, place in zip(customizations, [files, layers]):
        directory = "" if place is files else "python/"
        place[f"{directory}{module}.py"] = f"import early; early.ORDER.append('{module}')\n"
    layer = publish(client, name, layers)["LayerVersionArn"]
    create(client, name, files, Layers=[layer], **STARTS[start])
    got = invoke_ok(client, name, {})
    assert got == ["package", "layer", "version", [*customizations, "package", "version", "layer"], True], got


def test_a_function_without_path_files_does_not_wait_for_the_site_module(client, name):
    create(client, name, {"app.py": "import sys\ndef handler(event, context): return 'site' in sys.modules\n"})
    assert invoke(client, name, {})[1] is False


OWNERS = """
import getpass, os, pathlib, stat
def handler(event, context):
    found = {}
    for path in map(pathlib.Path, event):
        state = path.stat()
        found[str(path)] = [stat.filemode(state.st_mode), state.st_uid, path.owner(), state.st_gid]
    with open("/tmp/mine", "w"):
        pass
    return found, getpass.getuser(), pathlib.Path("/tmp/mine").owner()
"""


@pytest.mark.parametrize("members", [{}, {"EphemeralStorage": {"Size": 600}}], ids=["prepared", "made for it"])
def test_files_belong_to_root(cluster, client, name, members):
    kinds = subprocess.check_output(["stat", "-f", "-c", "%T", cluster.data_dir, RUNTIMES], text=True)
    if "overlayfs" in kinds:
        pytest.skip("no kernel shows owners on overlayfs")
    layer = publish(client, name, {"python/own.py": ""})["LayerVersionArn"]
    create(client, name, {"app.py": OWNERS}, Layers=[layer], **members)
    directories = ["/", "/var/task", "/opt"]
    files = ["/var/task/app.py", "/opt/python/own.py", "/var/runtime/bootstrap.py"]
    got = invoke_ok(client, name, ["/tmp", "/lambda-entrypoint.sh", *directories, *files])
    found, user, owner = got
    assert (user, owner) == ("sbx_user1051", "sbx_user1051")
    assert found.pop("/tmp") == ["drwxrwxrwt", 0, "root", 0]
    assert found.pop("/lambda-entrypoint.sh") == ["-rwxr-xr-x", 0, "root", 0]
    expected = dict.fromkeys(directories, ["drwxr-xr-x", 0, "root", 0]) | dict.fromkeys(
        files, ["-rw-r--r--", 0, "root", 0]
    )
    assert found == expected


# As recorded on AWS, but for the addresses of AWS's APIs and of a daemon for traces. Functions that log text, and set
# nothing, have no more.
ENVIRONMENT = {
    **dict.fromkeys(["AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "SSL_CERT_FILE"], "/etc/ssl/certs/ca-certificates.crt"),
    "AWS_EXECUTION_ENV": "AWS_Lambda_python3.11",
    "AWS_LAMBDA_FUNCTION_MEMORY_SIZE": "128",
    "AWS_LAMBDA_FUNCTION_VERSION": "$LATEST",
    "AWS_LAMBDA_INITIALIZATION_TYPE": "on-demand",
    "AWS_LAMBDA_RUNTIME_API": "127.0.0.1:9001",
    "AWS_XRAY_CONTEXT_MISSING": "LOG_ERROR",
    "AWS_XRAY_DAEMON_ADDRESS": "127.0.0.1:2000",
    "LAMBDA_RUNTIME_DIR": "/var/runtime",
    "LAMBDA_TASK_ROOT": "/var/task",
    "LANG": "en_US.UTF-8",
    "LD_LIBRARY_PATH": "/var/lang/lib:/lib64:/usr/lib64:/var/runtime:/var/runtime/lib:/var/task:/var/task/lib:/opt/lib",
    "PATH": "/var/lang/bin:/usr/local/bin:/usr/bin/:/bin:/opt/bin",
    "PWD": "/var/task",
    "PYTHONPATH": "/var/runtime",
    "SHLVL": "0",
    "TZ": ":UTC",
    "_AWS_XRAY_DAEMON_ADDRESS": "127.0.0.1",
    "_AWS_XRAY_DAEMON_PORT": "2000",
    "_HANDLER": "app.handler",
}
OF_THE_SANDBOX = {
    "AWS_ACCESS_KEY_ID",
    "AWS_DEFAULT_REGION",
    "AWS_LAMBDA_FUNCTION_NAME",
    "AWS_LAMBDA_LOG_GROUP_NAME",
    "AWS_LAMBDA_LOG_STREAM_NAME",
    "AWS_REGION",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "_X_AMZN_TRACE_ID",
}


@pytest.mark.parametrize("start", STARTS)
def test_the_environment_is_awss(cluster, client, name, start):
    create(
        client, name, {"app.py": "import os\ndef handler(event, context): return dict(os.environ)\n"}, **STARTS[start]
    )
    found = invoke(client, name, {})[1]
    assert found.pop("AWS_ENDPOINT_URL") == cluster.info["endpoint"]
    own = STARTS[start].get("Environment", {"Variables": {}})["Variables"]
    assert {name: value for name, value in found.items() if name not in OF_THE_SANDBOX} == {**ENVIRONMENT, **own}


@for_runtimes("nodejs")
def test_certificates_of_databases_are_where_node_js_functions_name_them(client, name, runtime):
    app = """
import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { createSecureContext } from "node:tls";
export const handler = async () => {
  const ca = readFileSync("/var/runtime/ca-cert.pem", "utf8");
  createSecureContext({ ca });
  const certificates = ca.match(/-----BEGIN[^]+?-----END CERTIFICATE-----/g);
  return certificates.map((certificate) => new X509Certificate(certificate).subject).join("; ");
};
"""
    create(client, name, {"app.mjs": app}, runtime=runtime)
    subjects = invoke(client, name, {})[1]
    for subject in ("CN=Amazon RDS us-east-1 Root CA RSA2048 G1", "CN=Amazon Root CA 1", "CN=ISRG Root X1"):
        assert subject in subjects, subject
