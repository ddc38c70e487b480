"""The files that scripts/dist has written to DIST_DIR. `make test SUITE=dist` builds them and runs this as root."""

import hashlib
import json
import os
import pathlib
import re
import shutil
import subprocess
import tarfile
import tomllib

import pytest

from support.harness import ROOT, Cluster, create, invoke

DIST = pathlib.Path(os.environ.get("DIST_DIR") or ROOT / "dist").resolve()
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
ARCH = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
EXECUTABLE = DIST / f"hearth-linux-{ARCH}"
ARCHIVE = DIST / f"hearth-{VERSION}-linux-{ARCH}.tar.gz"
DEB = DIST / f"hearth_{VERSION}_{ARCH}.deb"
RPM = DIST / f"hearth-{VERSION}-1.{os.uname().machine}.rpm"
RUNTIME_FILES = sorted(DIST.glob(f"hearth-runtime-{VERSION}-{ARCH}-*.tar.gz"))
IMAGE = DIST / f"hearth-{VERSION}-{ARCH}.oci.tar"
CHART = DIST / f"hearth-{VERSION}.tgz"
SBOM = DIST / f"hearth-{VERSION}-linux-{ARCH}.cdx.json"
BUNDLE = DIST / f"hearth-{VERSION}-linux-{ARCH}-offline.tar"

TOOLS = {"criu", "gvisor"}
PACKAGE_RUNTIMES = {"python3.11", "provided.al2023"} | TOOLS | ({"nodejs22.x"} if ARCH == "amd64" else set())
IMAGE_RUNTIMES = PACKAGE_RUNTIMES | {"postgres", "python3.13"}

BOOTSTRAP = """#!/bin/bash
api=http://$AWS_LAMBDA_RUNTIME_API/2018-06-01/runtime/invocation
while id=$(curl -sfo /dev/null -w '%header{lambda-runtime-aws-request-id}' $api/next); do
  curl -sfo /dev/null -d '"provided.al2023"' $api/$id/response
done
"""
# Each function loads the runtime's SDK, if it has one, and returns the name of its runtime.
FUNCTIONS = {
    "app.py": "import boto3, sys\ndef handler(event, context):\n    return 'python%d.%d' % sys.version_info[:2]\n",
    "app.js": "require('@aws-sdk/client-s3'); exports.handler = async () => `nodejs${parseInt(process.versions.node)}.x`",
    "bootstrap": BOOTSTRAP,
}

# Makes a folder the root, as a container runtime does. Sandboxes cannot be created in a plain chroot.
ENTER = """#!/usr/bin/env -S unshare --mount sh -eu
mount --bind {root} {root}
for path in /dev /proc /sys {shared}; do
  mkdir -p {root}$path
  mount --rbind $path {root}$path
done
mount -t tmpfs tmpfs {root}/run
cd {root}
pivot_root . mnt
umount --lazy /mnt
exec env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin {program} "$@"
"""


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def digest(path):
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def enter(root, folder, program=""):
    """A script that runs its arguments in `root`, where it sees only `folder` and the release of this machine's files."""
    script = folder / f"enter-{program}"
    script.write_text(ENTER.format(root=root, shared=f"{folder} {DIST}", program=program))
    script.chmod(0o755)
    return script


def assert_functions_run(root, folder, packs, runtimes):
    hearth = enter(root, folder, "hearth")
    with Cluster(folder, executable=hearth, runtimes=packs) as cluster:
        client = cluster.client()
        for runtime in sorted(runtimes):
            name = runtime.replace(".", "-")
            create(client, name, FUNCTIONS, runtime=runtime, Timeout=60, MemorySize=1024)
            assert invoke(client, name)[1] == runtime


def sbom_components():
    bom = json.loads(SBOM.read_text())
    components = {component["bom-ref"]: component for component in bom["components"]}
    contents = {part["ref"]: {components[ref]["name"] for ref in part["dependsOn"]} for part in bom["dependencies"]}
    return components, contents


def assert_is_the_released_executable(path):
    components, _ = sbom_components()
    assert digest(path) == components["hearth-executable"]["hashes"][0]["content"]


@pytest.fixture
def folder(tmp_path_factory):
    """Has a short path, for the sockets of a cluster. It is removed at once, because it gets large."""
    path = tmp_path_factory.mktemp("d")
    yield path
    shutil.rmtree(path)


@pytest.fixture
def root(tmp_path_factory):
    path = tmp_path_factory.mktemp("root")
    yield path
    shutil.rmtree(path)


def test_checksums_cover_all_files():
    checked = run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=DIST).splitlines()
    files = [EXECUTABLE, ARCHIVE, DEB, RPM, IMAGE, CHART, SBOM, BUNDLE, DIST / "install.sh", *RUNTIME_FILES]
    assert sorted(checked) == sorted(f"{file.name}: OK" for file in files)


def test_the_separate_executable_is_that_of_the_archive(folder):
    run("tar", "-xf", ARCHIVE, "-C", folder, "--strip-components=1")
    assert digest(EXECUTABLE) == digest(folder / "bin/hearth")


def test_the_bundle_has_all_other_files(folder):
    run("tar", "-xf", BUNDLE, "-C", folder, "--strip-components=1")
    run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=folder)
    separate = {file.name for file in (EXECUTABLE, BUNDLE, *RUNTIME_FILES)}
    expected = [line for line in (DIST / "SHA256SUMS").read_text().splitlines() if line.split()[1] not in separate]
    assert (folder / "SHA256SUMS").read_text().splitlines() == expected


def test_the_archive_installs_into_a_prefix(folder):
    run(DIST / "install.sh", "--prefix", folder)
    assert_is_the_released_executable(folder / "bin/hearth")
    assert run(folder / "bin/hearth", "--version") == f"hearth {VERSION}\n"
    assert set(os.listdir(folder / "share/hearth/runtimes")) == {f"{name}.tar.gz" for name in PACKAGE_RUNTIMES}
    assert (folder / "share/hearth/postgres.tar.gz").is_file()
    assert digest(folder / "lib/systemd/system/hearth@.service") == digest(ROOT / "deploy/systemd/hearth@.service")


def test_the_package_installs_offline_runs_functions_and_leaves_data_when_purged(root, folder):
    # The image's first layer is a minimal Debian 12 with the package's dependencies and nothing else.
    with tarfile.open(IMAGE) as image:
        base = json.load(image.extractfile("manifest.json"))[0]["Layers"][0]
        image.extract(base, folder)
    run("tar", "-xpf", folder / base, "--numeric-owner", "-C", root)
    inside = enter(root, folder)

    run("unshare", "--net", inside, DIST / "install.sh", BUNDLE)
    assert_is_the_released_executable(root / "usr/bin/hearth")
    assert {path.suffix for path in root.glob("var/lib/dpkg/info/hearth.*")} == {".list", ".md5sums"}
    assert (root / "lib/systemd/system/hearth@.service").is_file()
    assert not list(root.glob("etc/**/hearth*"))

    packs = "/var/lib/hearth/runtimes"
    for name in PACKAGE_RUNTIMES:
        run(inside, "hearth", "runtime", "import", f"/usr/share/hearth/runtimes/{name}.tar.gz", "--runtimes-dir", packs)
    assert_functions_run(root, folder, packs, PACKAGE_RUNTIMES - TOOLS)

    (root / "etc/hearth").mkdir()
    (root / "etc/hearth/worker.toml").touch()
    run(inside, "dpkg", "--purge", "hearth")
    assert not (root / "usr/bin/hearth").exists() and not (root / "usr/share/hearth/runtimes").exists()
    assert (root / "etc/hearth/worker.toml").exists()
    assert (root / "var/lib/hearth/runtimes/python3.11/runtime.toml").exists()


def test_the_checksums_of_the_folder_and_of_the_bundle_are_signed(folder):
    run("openssl", "pkey", "-in", os.environ["SIGNING_KEY"], "-pubout", "-out", folder / "key.pem")
    for source in (DIST, BUNDLE):
        printed = run(DIST / "install.sh", "--key", folder / "key.pem", "--prefix", folder, source)
        assert "The signature is correct" in printed


def test_the_rpm_has_the_files_of_the_archive_and_fits_the_glibc_of_rhel_9(root, folder):
    rpm = ["rpm", "--root", root]
    run(*rpm, "--install", "--nodeps", RPM)
    run("tar", "-xzf", ARCHIVE, "-C", folder, "--strip-components=1")
    run("diff", "--recursive", folder, root / "usr")
    assert run(*rpm, "--query", "--scripts", "hearth") == ""
    required = run(*rpm, "--query", "--requires", "hearth")
    assert {"nftables", "e2fsprogs", "util-linux"} <= set(required.split())
    assert max(map(int, re.findall(r"GLIBC_2\.(\d+)", required))) <= 34
    run(*rpm, "--erase", "hearth")
    assert not [path for path in (root / "usr").rglob("*") if path.is_file()]


def test_each_runtime_is_imported_without_a_network(folder):
    run(DIST / "install.sh", "--prefix", folder)
    command, packs, imported = [folder / "bin/hearth", "runtime"], folder / "packs", set()
    for file in RUNTIME_FILES:
        run("unshare", "--net", *command, "import", file, "--runtimes-dir", packs)
        imported |= set(re.findall(r"^(\S+) +installed", run(*command, "list", "--runtimes-dir", packs), re.M))
        shutil.rmtree(packs)
    recipes = {file.stem for file in ROOT.glob("worker/recipes/*.toml")} if ARCH == "amd64" else IMAGE_RUNTIMES
    assert imported >= (set(os.environ.get("ONLY_RUNTIMES", "").split()) or recipes - TOOLS - {"postgres"})


def test_the_image_runs_functions_of_all_its_runtimes(root, folder):
    # Both tools verify the digests.
    run("skopeo", "copy", f"oci-archive:{IMAGE}:{VERSION}", f"oci:{folder}/image:{VERSION}")
    run("umoci", "unpack", "--image", f"{folder}/image:{VERSION}", root / "bundle")
    assert json.loads((root / "bundle/config.json").read_text())["process"]["args"] == ["hearth", "--help"]
    root /= "bundle/rootfs"
    inside = enter(root, folder)
    assert_is_the_released_executable(root / "usr/local/bin/hearth")

    # The chart runs all roles but workers as this user.
    user = ["setpriv", "--reuid=65532", "--regid=65532", "--clear-groups"]
    assert run(inside, *user, "sh", "-c", "sleep 0 && hearth --version | sed s/hearth.//") == f"{VERSION}\n"
    run(inside, "nft", "--version")

    packs = root / "usr/share/hearth/packs"
    assert set(os.listdir(packs)) == IMAGE_RUNTIMES
    staff = (packs / "python3.11/root/var/local").stat()
    assert (staff.st_gid, staff.st_mode & 0o7777) == (50, 0o2775)
    assert_functions_run(root, folder, "/usr/share/hearth/packs", IMAGE_RUNTIMES - TOOLS - {"postgres"})
    for program in ("postgres", "initdb", "pg_rewind", "etcd", "patroni"):
        run(inside, *user, f"/usr/share/hearth/packs/postgres/bin/{program}", "--version")


def test_the_image_is_also_in_the_format_of_docker_load():
    config = json.loads(run("skopeo", "inspect", "--config", f"docker-archive:{IMAGE}:hearth:{VERSION}"))
    assert (config["architecture"], config["config"]["Entrypoint"]) == (ARCH, ["hearth"])


def test_helm_finds_the_whole_chart():
    def shown(chart):
        return run(ROOT / "scripts/tool", "helm", "show", "all", chart)

    def templates(chart):
        lines = run(ROOT / "scripts/tool", "helm", "template", "hearth", chart).splitlines()
        return {line.strip() for line in lines if line.startswith("# Source:") or " image: " in line}

    assert shown(CHART) == shown(ROOT / "deploy/helm")
    assert templates(CHART) == templates(ROOT / "deploy/helm")
    assert f"image: hearth:{VERSION}" in templates(CHART)


def test_the_sbom_is_valid_and_lists_what_is_shipped():
    validate = """
import sys
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
sys.exit(JsonStrictValidator(SchemaVersion.V1_5).validate_str(sys.stdin.read()))
"""
    run(ROOT / "target/sbom-venv/bin/python", "-c", validate, input=SBOM.read_text())
    _, contents = sbom_components()
    assert contents["hearth"] == IMAGE_RUNTIMES | {"hearth-executable", "hearth-console", "hearth-image-base"}
    assert {"openraft", "tokio", "libsqlite3-sys"} <= contents["hearth-executable"]
    assert not {"turmoil", "serde_derive", "cc", "windows-sys"} & contents["hearth-executable"]
    assert {"nftables", "libc6"} <= contents["hearth-image-base"]
    assert {"boto3", "python3.11-minimal"} <= contents["python3.11"]
    if "nodejs22.x" in IMAGE_RUNTIMES:
        assert {"node", "@aws-sdk/client-s3", "libc6"} <= contents["nodejs22.x"]
