"""Installs the chart with `helm` and `kubectl` on the cluster that KUBECONFIG names."""

import base64
import json
import os
import pathlib
import secrets
import shutil
import subprocess
import time

CHART = pathlib.Path(__file__).resolve().parents[2] / "deploy" / "helm"
ROLES = ("controller", "worker", "gateway")
NEEDS = """make test SUITE=k8s needs
- KUBECONFIG: the cluster. The tests create namespaces there and delete them
- kubectl and helm (3.14 or newer) on PATH
- VALUES=FILE: the chart's values for the cluster (deploy/helm/README.md). Its nodes must be able to
  pull the `image` of these values
Missing: """


def missing():
    """Returns the first of these needs that is not met, if any."""
    if not os.environ.get("KUBECONFIG"):
        return "KUBECONFIG"
    for program in ("kubectl", "helm"):
        if not shutil.which(program):
            return program
    if not pathlib.Path(os.environ.get("VALUES") or "/").is_file():
        return "VALUES"
    asked = subprocess.run(["kubectl", "version", "--request-timeout=10s"], capture_output=True, text=True)
    return f"an answer of the cluster: {asked.stderr.strip()}" if asked.returncode else None


def run(*words, stdin=None, timeout=900, check=True):
    done = subprocess.run([str(word) for word in words], input=stdin, capture_output=True, text=True, timeout=timeout)
    assert not check or done.returncode == 0, f"{' '.join(map(str, words))}: {done.stdout}{done.stderr}"
    return done


def until(condition, what, timeout=120):
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        assert time.monotonic() < deadline, f"not within {timeout} s: {what}"
        time.sleep(0.5)
    return value


class Namespace:
    """A new namespace with a level of pod security."""

    def __init__(self, level="privileged"):
        self.name = f"hearth-test-{secrets.token_hex(4)}"
        run("kubectl", "create", "namespace", self.name)
        run("kubectl", "label", "namespace", self.name, f"pod-security.kubernetes.io/enforce={level}")

    def delete(self):
        run("kubectl", "delete", "namespace", self.name, "--timeout=10m")

    def kubectl(self, *words, **options):
        return run("kubectl", "-n", self.name, *words, **options)

    def helm(self, *words, **options):
        return run("helm", "-n", self.name, *words, **options)

    def get(self, *words):
        return json.loads(self.kubectl("get", *words, "-o", "json").stdout)


class Release(Namespace):
    """The release `hearth`."""

    def rendered(self):
        """Returns the output of `helm template`, which does not ask the cluster."""
        version = json.loads(run("kubectl", "version", "-o", "json").stdout)["serverVersion"]["gitVersion"]
        return self.helm(
            "template", "hearth", CHART, "-f", os.environ["VALUES"], "--skip-tests", "--kube-version", version
        ).stdout

    def install(self):
        self.helm("install", "hearth", CHART, "-f", os.environ["VALUES"], "--wait", "--timeout=15m")

    def upgrade(self, round):
        """Replaces every pod, as an upgrade to another image does."""
        values = ",".join(f"{role}.podAnnotations.round=r{round}" for role in ROLES)
        self.helm("upgrade", "hearth", CHART, "--reset-then-reuse-values", "--set", values)
        self.rolled_out()

    def rolled_out(self):
        for role in ROLES:
            self.kubectl("rollout", "status", f"statefulset/hearth-{role}", "--timeout=15m")

    def test(self):
        """Runs `helm test` and returns its output with the log of the pod."""
        return self.helm("test", "hearth", "--logs", "--timeout=5m").stdout

    def operate(self, command):
        """Runs a command of `hearth` as an operator, in the pod of a controller. Returns its output."""
        certify = "hearth ca issue --ca /etc/hearth/ca --cluster-id $(sed -n 's/^cluster_id = \"\\(.*\\)\"/\\1/p' /etc/hearth/config/controller.toml)"
        script = (
            f"{certify} --role operator --life 5m --out /var/lib/hearth/operator >&2; "
            f"hearth {command} --controller 127.0.0.1:7400 --tls-dir /var/lib/hearth/operator"
        )
        return self.kubectl("exec", "hearth-controller-0", "-c", "controller", "--", "sh", "-c", script).stdout

    def secrets(self):
        """Returns the data of the Secrets that the chart's Job creates."""
        found = {
            secret["metadata"]["name"]: secret["data"] for secret in self.get("secrets")["items"] if "data" in secret
        }
        return {name: found[name] for name in ("hearth-root", "hearth-ca")}

    def change(self, secret, key, value):
        patch = {"data": {key: base64.b64encode(value.encode()).decode()}}
        self.kubectl("patch", "secret", secret, "--patch", json.dumps(patch))


class Load:
    """A pod like that of `helm test`, which invokes a function until it is told to end."""

    def __init__(self, release):
        self.release = release
        hook = release.helm("get", "hooks", "hearth").stdout
        pod = json.loads(release.kubectl("create", "--dry-run=client", "-o", "json", "-f", "-", stdin=hook).stdout)
        pod["metadata"] = {"name": "load", "labels": pod["metadata"]["labels"]}
        pod["spec"]["containers"][0]["args"].append("--for=1h")
        release.kubectl("create", "-f", "-", stdin=json.dumps(pod))
        until(lambda: "is invoked" in self.log(), "the load begins")

    def log(self):
        return self.release.kubectl("logs", "load", check=False).stdout

    def end(self):
        """Returns the numbers of invocations and of failures, and the log."""
        self.release.kubectl("exec", "load", "--", "sh", "-c", "kill -TERM 1")
        ended = lambda: self.release.get("pod", "load")["status"]["phase"] in ("Succeeded", "Failed")
        until(ended, "the load ends")
        log = self.log()
        self.release.kubectl("delete", "pod", "load")
        counted = next(line for line in log.splitlines() if " invocations, " in line).split()
        return int(counted[0]), int(counted[2]), log
