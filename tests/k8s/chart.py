"""Installs the chart with `helm` and `kubectl` on the cluster of the current kubeconfig."""

import base64
import contextlib
import json
import os
import pathlib
import secrets
import shutil
import socket
import subprocess
import time

import boto3

CHART = pathlib.Path(__file__).resolve().parents[2] / "deploy" / "helm"
STATELESS_ROLES = ("gateway", "storage")
ROLES = ("controller", "worker", "gateway", "storage", "postgres")
# Without a domain, the cluster's URLs have this port, so the tests cannot choose another.
PORT = 9100
NEEDS = f"""IMAGE=REPOSITORY:TAG pytest tests/k8s needs
- kubectl and helm (3.14 or newer) on PATH, and a current cluster. The tests create namespaces there and delete them
- that image of `make dist` on its nodes, or in a registry (deploy/helm/README.md)
- the local port {PORT}
VALUES=FILE adds values for the cluster, such as a storage class.
Missing: """


def values():
    """Returns Helm's arguments for IMAGE and VALUES. Without these variables there are none."""
    words = ["-f", os.environ["VALUES"]] if os.environ.get("VALUES") else []
    if image := os.environ.get("IMAGE"):
        repository, _, tag = image.rpartition(":")
        words += ["--set-string", f"image.repository={repository},image.tag={tag}"]
    return words


def is_listening():
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", PORT)) == 0


def missing():
    """Returns the first of these needs that is not met, if any."""
    if is_listening():
        return f"the port {PORT}, which is in use"
    if os.environ.get("IMAGE") and ":" not in os.environ["IMAGE"].rpartition("/")[2]:
        return "the tag in IMAGE"
    for program in ("kubectl", "helm"):
        if not shutil.which(program):
            return program
    asked = subprocess.run(["kubectl", "version", "--request-timeout=10s"], capture_output=True, text=True)
    return f"an answer of the cluster: {asked.stderr.strip()}" if asked.returncode else None


def run(*words, stdin=None, timeout=900, check=True, **options):
    done = subprocess.run(
        [str(word) for word in words], input=stdin, capture_output=True, text=True, timeout=timeout, **options
    )
    assert not check or done.returncode == 0, f"{' '.join(map(str, words))}: {done.stdout}{done.stderr}"
    return done


def until(condition, what, timeout=120):
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        assert time.monotonic() < deadline, f"not within {timeout} s: {what}"
        time.sleep(0.5)
    return value


def client(env, service, **options):
    """Returns a client of boto3 for the variables of `Release.forwarded`."""
    session = boto3.Session(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], region_name="us-east-1")
    return session.client(service, **{"endpoint_url": env["AWS_ENDPOINT_URL"], **options})


class Namespace:
    """A new namespace with a level of pod security."""

    def __init__(self, level="privileged"):
        self.name = f"hearth-test-{secrets.token_hex(4)}"
        run("kubectl", "create", "namespace", self.name)
        run("kubectl", "label", "namespace", self.name, f"pod-security.kubernetes.io/enforce={level}")

    def delete(self):
        # A namespace that still has pods waits for half of their grace period, which is 16 minutes.
        self.kubectl("delete", "statefulsets,deployments,pods", "--all", "--cascade=foreground", "--timeout=10m")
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
        return self.helm("template", "hearth", CHART, *values(), "--skip-tests", "--kube-version", version).stdout

    def install(self, *options):
        self.helm("install", "hearth", CHART, *values(), *options, "--wait", "--timeout=10m")
        self.rolled_out()

    def reset(self):
        """Upgrades to the values of a new release."""
        self.helm("upgrade", "hearth", CHART, "--reset-values", *values())
        self.rolled_out()

    def upgrade(self, round):
        """Replaces every pod, as an upgrade to another image does."""
        self.set(*(f"{role}.podAnnotations.round=r{round}" for role in ROLES))

    def set(self, *changes):
        self.helm("upgrade", "hearth", CHART, "--reset-then-reuse-values", "--set", ",".join(changes))
        self.rolled_out()

    def rolled_out(self):
        """Waits until the autoscaler's limits hold, all new pods are ready, and all old ones have ended."""
        for autoscaler in self.get("horizontalpodautoscalers")["items"]:
            allowed = range(autoscaler["spec"]["minReplicas"], autoscaler["spec"]["maxReplicas"] + 1)
            until(lambda allowed=allowed: self.workers() in allowed, f"the number of workers is in {allowed}")
        for role in ROLES:
            kind = "deployment" if role in STATELESS_ROLES else "statefulset"
            self.kubectl("rollout", "status", f"{kind}/hearth-{role}", "--timeout=15m")
        is_ending = lambda pod: "deletionTimestamp" in pod["metadata"]
        until(lambda: not any(map(is_ending, self.get("pods")["items"])), "the old pods have ended")

    def workers(self):
        return self.get("statefulset", "hearth-worker")["spec"]["replicas"]

    def test(self):
        """Runs `helm test` and returns its output with the log of the pod."""
        return self.helm("test", "hearth", "--logs", "--timeout=5m").stdout

    def operate(self, command, pod="hearth-controller-0"):
        """Runs a command of `hearth` as an operator, in the pod of a controller. Returns its output."""
        return self.kubectl("exec", pod, "--", "hearth", *command.split()).stdout

    def nodes(self, role, **options):
        """Returns the nodes of a role that `hearth nodes` lists."""
        return [node for node in json.loads(self.operate("nodes --json", **options))["nodes"] if node["role"] == role]

    def pods(self, role):
        return self.get("pods", "-l", f"app.kubernetes.io/component={role}")["items"]

    def primary(self):
        """Returns the name of the pod that has Patroni's lease, if one has it."""
        return self.get("configmap", "hearth-postgres-leader")["metadata"]["annotations"].get("leader")

    def secrets(self):
        """Returns the data of the Secrets that the chart's Job creates."""
        found = {
            secret["metadata"]["name"]: secret["data"] for secret in self.get("secrets")["items"] if "data" in secret
        }
        return {name: found[name] for name in ("hearth-root", "hearth-ca", "hearth-postgres-keys")}

    def client_environment(self):
        """Returns the environment variables of a client that uses the forwarded port."""
        root = {key: base64.b64decode(value).decode() for key, value in self.secrets()["hearth-root"].items()}
        env = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        return env | {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{PORT}",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": root["access-key-id"],
            "AWS_SECRET_ACCESS_KEY": root["secret-access-key"],
        }

    @contextlib.contextmanager
    def forwarded(self, target="service/hearth"):
        """Forwards the port, as the notes say. Yields the environment variables of a client."""
        env = self.client_environment()
        command = ["kubectl", "-n", self.name, "port-forward", target, str(PORT)]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as forward:
            try:
                until(is_listening, "the port is forwarded")
                yield env
            finally:
                forward.terminate()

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
