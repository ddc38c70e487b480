"""scripts/install.sh with a small release of its own: only a file with the right checksum gets installed."""

import functools
import hashlib
import http.server
import io
import os
import subprocess
import tarfile
import threading

import pytest

from support.harness import ROOT

ARCH = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
ARCHIVE = f"hearth-9.9.9-linux-{ARCH}.tar.gz"


def write_release(folder, program=b"#!/bin/sh\necho hearth 9.9.9\n"):
    with tarfile.open(folder / ARCHIVE, "w:gz") as archive:
        member = tarfile.TarInfo("hearth-9.9.9/bin/hearth")
        member.size, member.mode = len(program), 0o755
        archive.addfile(member, io.BytesIO(program))
    digest = hashlib.sha256((folder / ARCHIVE).read_bytes()).hexdigest()
    (folder / "SHA256SUMS").write_text(f"{'0' * 64}  hearth-9.9.9-linux-other.tar.gz\n{digest}  {ARCHIVE}\n")


@pytest.fixture
def release(tmp_path):
    folder = tmp_path / "release"
    folder.mkdir()
    write_release(folder)
    return folder


@pytest.fixture(params=["url", "folder", "bundle"])
def source(request, release, tmp_path):
    """A function that returns the script's argument for the release in its current state."""

    def bundle():
        with tarfile.open(tmp_path / "offline.tar", "w") as archive:
            archive.add(release, "offline")
        return tmp_path / "offline.tar"

    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=release)
    with http.server.HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        url = f"http://127.0.0.1:{server.server_port}/"
        yield {"url": lambda: url, "folder": lambda: release, "bundle": bundle}[request.param]
        server.shutdown()


def install(tmp_path, *arguments):
    work = tmp_path / "work"
    work.mkdir(exist_ok=True)
    command = ["sh", ROOT / "scripts/install.sh", "--prefix", tmp_path / "my prefix", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, env=os.environ | {"TMPDIR": str(work)})
    assert not list(work.iterdir())
    return done


def assert_rejected(tmp_path, done, reason):
    assert done.returncode == 1
    [line] = done.stderr.splitlines()
    assert reason in line
    assert not (tmp_path / "my prefix").exists()


def test_a_good_release_is_installed_and_can_be_installed_again(source, tmp_path):
    for _ in range(2):
        done = install(tmp_path, source())
        assert done.returncode == 0, done.stderr
        assert "Installed hearth 9.9.9" in done.stdout
        assert os.listdir(tmp_path / "my prefix") == ["bin"]


def test_a_tampered_file_is_rejected(source, release, tmp_path):
    sums = (release / "SHA256SUMS").read_text()
    write_release(release, b"#!/bin/sh\necho evil\n")
    (release / "SHA256SUMS").write_text(sums)
    assert_rejected(tmp_path, install(tmp_path, source()), f"The checksum of {ARCHIVE} is wrong")


def test_a_name_in_a_bundle_is_not_an_option_of_tar(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with tarfile.open("offline.tar", "w") as archive:
        archive.addfile(tarfile.TarInfo('-Ish -c "touch executed" /SHA256SUMS'))
    done = install(tmp_path, "offline.tar")
    assert not (tmp_path / "executed").exists()
    assert_rejected(tmp_path, done, "must list exactly one archive")


def sign(release, key):
    """Signs the checksums with a new key, and writes its public part to the file `key`."""
    script = """openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$0.private"
        openssl pkey -in "$0.private" -pubout -out "$0"
        openssl dgst -sha256 -sign "$0.private" -out SHA256SUMS.sig SHA256SUMS"""
    subprocess.run(["sh", "-ec", script, key], cwd=release, check=True)


def test_with_a_key_only_checksums_that_it_has_signed_are_accepted(source, release, tmp_path):
    key = tmp_path / "publisher.pem"
    attempt = lambda: install(tmp_path, "--key", key, source())
    sign(release, key)
    write_release(release, b"#!/bin/sh\necho changed\n")
    assert_rejected(tmp_path, attempt(), "is not signed with")
    sign(release, tmp_path / "attacker.pem")
    assert_rejected(tmp_path, attempt(), "is not signed with")
    (release / "SHA256SUMS.sig").unlink()
    assert_rejected(tmp_path, attempt(), "Cannot get SHA256SUMS.sig")
    sign(release, key)
    assert "Installed changed" in attempt().stdout


@pytest.mark.parametrize("file", [ARCHIVE, "SHA256SUMS"])
def test_a_missing_file_is_named(source, release, tmp_path, file):
    (release / file).unlink()
    assert_rejected(tmp_path, install(tmp_path, source()), f"Cannot get {file}")


@pytest.mark.parametrize("count", [0, 2])
def test_the_file_must_have_exactly_one_checksum(release, tmp_path, count):
    (release / "SHA256SUMS").write_text((release / "SHA256SUMS").read_text() * count)
    assert_rejected(tmp_path, install(tmp_path, release), "must list exactly one archive")


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["http://example.invalid/"], "must use https"),
        (["http://127.0.0.1:1@example.invalid/"], "must use https"),
        (["/nonexistent"], "does not exist"),
        (["--force"], "Unknown option"),
        (["--key", "/nonexistent"], "needs a file"),
        (["a", "b"], "only one source"),
        ([], "Give the URL"),
    ],
)
def test_bad_arguments_are_rejected(tmp_path, arguments, reason):
    assert_rejected(tmp_path, install(tmp_path, *arguments), reason)


def test_an_executable_that_does_not_run_replaces_nothing(release, tmp_path):
    assert install(tmp_path, release).returncode == 0
    write_release(release, b"#!/bin/sh\nexit 1\n")
    assert "does not run here" in install(tmp_path, release).stderr
    assert subprocess.check_output(tmp_path / "my prefix/bin/hearth") == b"hearth 9.9.9\n"
