"""Selects the tests of `make test SUITE=quick`: affected.py BASE prints them as variables of bash.

The change is the working tree, compared with the last commit that it shares with BASE. A file without a rule selects all tests."""

import dataclasses
import json
import pathlib
import shlex
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[1]
E2E = "tests/e2e"
# These checks read the whole source tree, so every change selects them.
TREE_CRATE, TREE_TEST = "hearth-tests", f"{E2E}/cluster/test_commands.py"
# The end-to-end tests of a service, besides the folder with its name.
SERVICE_TESTS = {
    "apigatewayv2": ["apigateway"],
    "apigateway-shared": ["apigateway"],
    "ce": ["cluster/test_usage.py"],
    "cloudcontrol": ["cloudformation/test_cloudcontrol.py"],
    "cloudtrail": ["accounts/test_accounts.py", "iam/test_single_sign_on.py"],
    "cognito-idp": ["cognito"],
    "dynamodb": ["storage", "accounts", "iam/test_permission_sweep.py", "gateway/test_request_limits.py"],
    "ec2": ["sandbox/test_vpc.py"],
    "ecr": ["lambda/test_images.py"],
    "firehose": ["events/test_targets.py"],
    "hearth": ["lambda/test_invocation_records.py"],
    "kinesis": ["storage", "accounts", "iam/test_permission_sweep.py", "lambda/test_sources.py"],
    "kms": ["cluster/test_environments.py", "secretsmanager", "storage/test_storage_access.py"],
    "lambda-web": ["lambda/test_web_functions.py"],
    "organizations": ["accounts"],
    "pipes": ["events"],
    "resourcegroupstaggingapi": ["iam/test_permission_sweep.py"],
    "s3events": ["storage/test_object_events.py"],
    "scheduler": ["events/test_targets.py", "sns"],
    "sqs": ["lambda/test_sources.py"],
    "stepfunctions": ["iam/test_permission_sweep.py"],
    "storage-proxy": ["storage", "accounts", "iam/test_permission_sweep.py"],
    "storage-resources": ["cloudformation"],
    "sts": ["iam"],
}
# No test of the default tier reads these, except for the checks of the source tree.
OTHER_SUITES = "apps bench brokers chaos dist faults install k8s seaweedfs e2e/brokers e2e/extremes e2e/sdks".split()
UNTESTED = (".ci/", ".github/", "deploy/", "docs/", *(f"tests/{folder}/" for folder in OTHER_SUITES))


@dataclasses.dataclass
class Crate:
    name: str
    # The folders of the workspace's crates that it is built from. Dependencies of its tests are not among them.
    dependencies: list[str]


@dataclasses.dataclass
class Selection:
    filters: set[str]
    e2e: set[str]
    simulation: bool = False


def service_tests(folder, crates):
    """The end-to-end tests of the service in this folder, and of the services that are built from it."""
    name = folder.removeprefix("services/")
    paths = {f"{E2E}/{path}" for path in SERVICE_TESTS.get(name, [])}
    if (ROOT / E2E / name).is_dir():
        paths.add(f"{E2E}/{name}")
    paths = paths or {E2E}
    for other, crate in crates.items():
        if other.startswith("services/") and folder in crate.dependencies:
            paths |= service_tests(other, crates)
    return paths


def select_for(path, crates):
    """The tests that a change of this file can affect. `crates` has the workspace's crates by folder."""
    folder = max((one for one in crates if path.startswith(f"{one}/")), key=len, default="")
    if path == "README.md" or path.startswith("docs/start/"):
        return Selection(set(), {f"{E2E}/cluster/test_start_pages.py"})
    if path.startswith("tests/apps/"):
        return Selection(set(), {f"{E2E}/cloudformation/test_applications.py"})
    if path.startswith(("docs/services/", "docs/operate/", "docs/reference/", "deploy/")):
        # Unit tests compare these with the tables of operations, the options and the metrics.
        return Selection({"package(=hearth-gateway)", "package(=hearth)"}, {f"{E2E}/cluster/test_monitoring.py"})
    if path.startswith(UNTESTED) or path.endswith(".md"):
        return Selection(set(), set())
    if path.startswith("console/"):
        return Selection({"package(=hearth-gateway)"}, {f"{E2E}/console", f"{E2E}/gateway/test_console_port.py"})
    if path.startswith(f"{E2E}/"):
        file = pathlib.PurePath(path)
        return Selection(set(), {path if file.name.startswith("test_") else str(file.parent)})
    if folder == "tests" and not path.endswith((".rs", "Cargo.toml")):
        return Selection(set(), {E2E})
    if not folder:
        return Selection({"all()"}, {E2E}, simulation=True)
    name = crates[folder].name
    if folder.startswith("tests") or name == "xtask" or path.startswith(f"{folder}/tests/"):
        return Selection({f"package(={name})"}, set(), simulation=folder == "tests/sim")
    if folder.startswith("services/"):
        return Selection({f"rdeps(={name})"}, service_tests(folder, crates))
    return Selection({f"rdeps(={name})"}, {E2E}, simulation=True)


def select(paths, crates):
    """The tests that a change of these files can affect."""
    parts = [select_for(path, crates) for path in paths]
    filters = {f"package(={TREE_CRATE})"}.union(*(part.filters for part in parts))
    # A deleted test is a changed file too.
    e2e = {path for path in {TREE_TEST}.union(*(part.e2e for part in parts)) if (ROOT / path).exists()}
    outermost = {path for path in e2e if not any(path.startswith(f"{other}/") for other in e2e)}
    return Selection(filters, outermost, any(part.simulation for part in parts))


def output(*command):
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def workspace():
    packages = json.loads(output("cargo", "metadata", "--format-version=1", "--no-deps"))["packages"]
    relative = lambda path: pathlib.Path(path).resolve().relative_to(ROOT)
    return {
        str(relative(package["manifest_path"]).parent): Crate(
            package["name"],
            [str(relative(one["path"])) for one in package["dependencies"] if "path" in one and one["kind"] != "dev"],
        )
        for package in packages
    }


def main(base):
    fork = output("git", "merge-base", base, "HEAD").strip()
    changed = output("git", "diff", "--name-only", "--no-renames", "-z", fork)
    changed += output("git", "ls-files", "--others", "--exclude-standard", "-z")
    paths = changed.split("\0")[:-1]
    selection = select(paths, workspace())
    print(f"Files that differ from {base}: {len(paths)}", file=sys.stderr)
    print(f"filter={shlex.quote(' | '.join(sorted(selection.filters)))}")
    print(f"e2e=({shlex.join(sorted(selection.e2e))})")
    print(f"needs_simulation={'yes' if selection.simulation else ''}")


if __name__ == "__main__":
    main(*sys.argv[1:])
