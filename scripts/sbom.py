"""Prints the software bill of materials of a release, in CycloneDX 1.5. scripts/dist runs it.

Usage: sbom.py VERSION EXECUTABLE DPKG_STATUS PACK...

The components are the crates that are linked into the executable, the console's npm packages, the Debian packages of
the image's base, and the Debian, PyPI and npm packages of each runtime.
`dependencies` says which part contains which.
"""

import datetime
import email
import hashlib
import json
import os
import pathlib
import re
import subprocess
import sys
import tomllib
import urllib.parse


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def package(kind, name, version, qualifier=""):
    purl = f"pkg:{kind}/{urllib.parse.quote(name)}@{urllib.parse.quote(version)}{qualifier}"
    return {"type": "library", "bom-ref": purl, "name": name, "version": version, "purl": purl}


def sha256(digest):
    return [{"alg": "SHA-256", "content": digest}]


def crates():
    """Build scripts, procedural macros, tests and other platforms add crates to Cargo.lock that are not linked."""
    locked = tomllib.loads(pathlib.Path("Cargo.lock").read_text())["package"]
    checksums = {(crate["name"], crate["version"]): crate.get("checksum") for crate in locked}
    tree = output(
        *"cargo tree --locked --package hearth --edges normal,no-proc-macro --prefix none -f |{p}|{l}|".split()
    )
    for line in tree.splitlines():
        _, title, licence, _ = line.split("|")
        name, version = re.match(r"(\S+) v(\S+)", title).groups()
        crate = package("cargo", name, version)
        if checksum := checksums[name, version]:
            crate["hashes"] = sha256(checksum)
        else:
            # Hearth's own crates are in no registry, where others may use their names.
            del crate["purl"]
        if licence:
            crate["licenses"] = [{"expression": re.sub(r"\s*/\s*", " OR ", licence)}]
        yield crate


def console_packages():
    for path, fields in json.loads(pathlib.Path("console/package-lock.json").read_text())["packages"].items():
        if path and not fields.get("dev"):
            yield package("npm", path.rsplit("node_modules/", 1)[1], fields["version"])


def base_packages(status):
    for paragraph in status.read_text().strip().split("\n\n"):
        fields = email.message_from_string(paragraph)
        yield package("deb/debian", fields["Package"], fields["Version"], "?distro=debian-12")


def runtime_packages(pack):
    root = pack / "root"
    release = (root / "etc/debian_version").read_text().strip().split(".")[0]
    for line in (pack / "packages.txt").read_text().splitlines():
        yield package("deb/debian", *line.split(), f"?distro=debian-{release}")
    for metadata in root.glob("var/runtime/*.dist-info/METADATA"):
        fields = email.message_from_string(metadata.read_text())
        yield package("pypi", fields["Name"].lower().replace("_", "-"), fields["Version"])
    for manifest in root.glob("var/runtime/node_modules/**/package.json"):
        if re.search(r"/node_modules/(@[^/]+/)?[^/]+$", str(manifest.parent)):
            fields = json.loads(manifest.read_text())
            yield package("npm", fields["name"], fields["version"])
    if (node := root / "usr/bin/node").exists():
        yield package("generic", "node", output(node, "--version").strip().removeprefix("v"))


def main(version, executable, status, *packs):
    with open(executable, "rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    parts = [
        ({"type": "application", "name": "hearth-executable", "version": version, "hashes": sha256(digest)}, crates()),
        ({"type": "application", "name": "hearth-console", "version": version}, console_packages()),
        ({"type": "container", "name": "hearth-image-base", "version": version}, base_packages(pathlib.Path(status))),
        *(({"type": "platform", "name": pack.name}, runtime_packages(pack)) for pack in map(pathlib.Path, packs)),
    ]
    components = {}
    dependencies = [{"ref": "hearth", "dependsOn": [part["name"] for part, _ in parts]}]
    for part, packages in parts:
        content = {item["bom-ref"]: item for item in packages}
        components |= {part["name"]: {"bom-ref": part["name"], **part}, **content}
        dependencies.append({"ref": part["name"], "dependsOn": sorted(content)})
    time = datetime.datetime.fromtimestamp(int(os.environ["SOURCE_DATE_EPOCH"]), datetime.UTC)
    bom = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "timestamp": time.isoformat(),
            "component": {"type": "application", "bom-ref": "hearth", "name": "hearth", "version": version},
        },
        "components": [components[ref] for ref in sorted(components)],
        "dependencies": dependencies,
    }
    print(json.dumps(bom, indent=1))


if __name__ == "__main__":
    main(*sys.argv[1:])
