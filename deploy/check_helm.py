"""Checks the chart without a cluster; started by scripts/check-helm.

Each good set of values is linted, rendered and validated against Kubernetes' own schemas. Then the init container's
script is run for each pod, and every key of the TOML file it writes must be one that the role's sample names. Each bad
set must be rejected.

The schema's definitions of each role's `options` come from the role's sample. `--write` updates them.
"""

import copy
import functools
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
import uuid
from pathlib import Path

import kubernetes_validate
import yaml
from helm_python import Chart, HelmError
from helm_python import chart as helm

from fake_api import FakeApi

CHART = Path(__file__).parent / "helm"
ROOT = CHART.parent.parent
HEARTH = Path(os.environ.get("HEARTH", ROOT / "target/debug/hearth")).absolute()
ROLES = ("controller", "worker", "gateway", "storage")
PASSWORD = "password-of-the-database"
KUBERNETES = ["1.25", "1.31", "1.34"]
# Kinds of operators, which Kubernetes' schemas do not have.
FOREIGN = {"PodMonitor", "Certificate", "ScaledObject"}
WORKLOADS = ("StatefulSet", "Deployment")
API_ADDRESS = "10.96.0.1"
# Fields that the chart leaves out for the oldest version; here it is rendered for a new one.
NEWER = {"unhealthyPodEvictionPolicy"}

# The values that all roles have.
USUAL = {
    "podLabels": {"tier": "base"},
    "affinity": {
        "nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [{"matchExpressions": [{"key": "hearth", "operator": "Exists"}]}]
            }
        }
    },
    "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
    "extraEnvFrom": [{"secretRef": {"name": "more"}}],
    "extraVolumes": [{"name": "more", "configMap": {"name": "more"}}],
    "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    "podSecurityContext": {"supplementalGroups": [7]},
    "securityContext": {"readOnlyRootFilesystem": False},
}

GOOD = {
    "defaults": {},
    "one of each": {
        "controller": {"replicas": 1},
        "worker": {
            "replicas": 1,
            "hostDevices": False,
            "options": {"network": {"mode": "isolated"}},
        },
        "gateway": {"replicas": 1},
        "storage": {"enabled": False},
        "networkPolicy": {"enabled": False},
        "tls": {"enabled": False},
    },
    "the usual values of each role": {
        "commonLabels": {"team": "platform"},
        "podSecurityContext": {"runAsUser": 1000},
        "securityContext": {"runAsNonRoot": True, "runAsGroup": 1000},
        **{role: USUAL for role in (*ROLES, "postgres")},
    },
    "KEDA": {
        "worker": {"autoscaling": {"keda": {"enabled": True, "prometheusUrl": "http://prometheus:9090"}}},
        "networkPolicy": {"metricsFrom": [{"namespaceSelector": {}}]},
    },
    "a fixed number of workers": {"worker": {"replicas": 12, "maxUnavailable": 2, "autoscaling": {"enabled": False}}},
    "a controller replaced": {"controller": {"ids": [1, 4, 3]}},
    # The image of all roles does not exist here, and no node takes a pod without tolerations.
    "each role with nodes and an image of its own": {
        "image": {"repository": "none.example.com/hearth"},
        "imagePullSecrets": [{"name": "registry"}],
        **{
            role: {
                "image": {"repository": f"{role}.example.com/hearth", "tag": "v1", "pullPolicy": "Always"},
                "nodeSelector": {"hearth": role},
                "tolerations": [{"key": "hearth", "value": role, "effect": "NoSchedule"}],
                "priorityClassName": f"hearth-{role}",
            }
            for role in (*ROLES, "postgres")
        },
    },
    "five controllers, everything on": {
        "nameOverride": "faas",
        "clusterId": "prod",
        "listenHost": "[::]",
        "image": {"repository": "registry.example.com/hearth", "tag": "v1"},
        "imagePullSecrets": [{"name": "registry"}],
        "credentials": {"existingSecret": "root"},
        "tls": {"caSecretName": "ca"},
        "telemetry": {"logFilter": 'info,hearth_worker="debug"', "otlpEndpoint": "http://otel:4317"},
        "serviceAccount": {"create": False, "name": "mine"},
        "controller": {
            "replicas": 5,
            "antiAffinity": "hard",
            "s3SecretName": "s3",
            "backupSecretName": "backups",
            "options": {
                "backup": {"s3": {"bucket": "backups", "access_key_id": "id"}},
                "raft": {"snapshot_every": 10000, "request_timeout": "10s"},
                "accounts": {"concurrency": 5000},
                "workers": {"margin": "3s"},
                "blobs": {
                    "store": "s3",
                    "s3": {"bucket": "code", "endpoint": "http://seaweedfs:8333", "allow_http": True},
                },
            },
            "priorityClassName": "system-cluster-critical",
            "resources": {"requests": {"cpu": 1}, "limits": {"memory": "2Gi"}},
        },
        "worker": {
            "replicas": 4,
            "maxUnavailable": "75%",
            "resources": {"limits": {"cpu": 1.5}},
            "options": {"code_cache": "20GiB", "max_cold_starts": 8, "server": {"max_connections": 64}},
            "labels": {"zone": "a", "example.com/disk": "local"},
            "antiAffinity": "hard",
            "nodeSelector": {"hearth": "worker"},
            "tolerations": [{"key": "hearth", "operator": "Exists", "effect": "NoSchedule"}],
            "podAnnotations": {"a": "b"},
        },
        "gateway": {
            "options": {"max_requests": 2000, "queue_timeout": "1m", "drain_grace": "1m", "names": ["a.example.com"]},
            "service": {
                "type": "LoadBalancer",
                "port": 80,
                "nodePort": 30080,
                "externalTrafficPolicy": "Local",
                "labels": {"pool": "public"},
                "loadBalancerSourceRanges": ["10.0.0.0/8"],
            },
            "ingress": {"enabled": True, "className": "nginx", "extraHosts": ["api.example.org"]},
        },
        "domain": "https://hearth.example.com",
        "trustedProxies": ["10.42.0.0/16"],
        "clientTls": {"issuerRef": {"kind": "ClusterIssuer", "name": "company"}},
        "postgres": {
            "volume": {"size": "1.5Ti", "storageClassName": "local"},
            "parameters": {"shared_buffers": "1GB"},
            "antiAffinity": "hard",
        },
        "externalStorage": {
            "s3": {"url": "http://seaweedfs:8333", "existingSecret": "s3"},
            "dynamodb": {"url": "https://tables:8000", "existingSecret": "tables", "caSecretName": "tables-ca"},
        },
        "networkPolicy": {
            "gatewayFrom": [{"namespaceSelector": {}}],
            "metricsFrom": [{"namespaceSelector": {"matchLabels": {"name": "monitoring"}}}],
        },
        "podMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    },
    "a database of an operator, and objects on an S3 server": {
        "postgres": {"existingSecret": "database-app", "caSecretName": "database-ca"},
        "storage": {
            "replicas": 4,
            "objects": {"url": "https://s3:8333", "bucket": "b", "existingSecret": "s3", "caSecretName": "s3-ca"},
        },
    },
    "one copy of the data": {"postgres": {"replicas": 1, "volume": {"size": "5G"}}, "storage": {"replicas": 1}},
    "the URL of a database": {"postgres": {"url": "postgresql://hearth:p%40@one,two:6432/hearth?sslmode=disable"}},
    "a long name": {"fullnameOverride": "x" * 70},
    "a load balancer with a certificate": {
        "domain": "https://hearth.example.com",
        "clientTls": {"secretName": "clients"},
        "gateway": {"service": {"type": "LoadBalancer", "port": 443}, "console": {"enabled": False}},
    },
    "functions apart from Hearth": {
        "tls": {"enabled": False},
        "worker": {"options": {"network": {"deny": ["10.0.0.0/8"]}}},
    },
}

# Values -> what the rejection must name.
BAD = [
    ({"controller": {"replicas": 2}}, "replicas"),
    ({"controller": {"replicas": 0}}, "replicas"),
    ({"controller": {"ids": [1, 4]}}, "must name 3 controllers"),
    ({"controller": {"ids": [1, 3, 4]}}, "3 is the id that pod 2 began with"),
    ({"worker": {"replcas": 2}}, "replcas"),
    ({"gateway": {"options": {"auth": "any"}}}, "auth"),
    ({"worker": {"options": {"node_id": 7}}}, "node_id"),
    ({"controller": {"options": {"workers": {"lease": "9s"}}}}, "lease"),
    ({"worker": {"options": {"tls": {"mode": "off"}}}}, "tls"),
    ({"controller": {"options": {"raft": None}}}, "null"),
    ({"accountId": 123456789012}, "accountId"),
    ({"sandbox": "runc"}, "sandbox"),
    ({"workerLease": "soon"}, "workerLease"),
    ({"workerLease": "2000ms"}, "longer than 2s"),
    ({"workerLease": "9s", "controller": {"options": {"workers": {"silent_after": "1m"}}}}, "longer than 1m"),
    ({"gateway": {"service": {"loadBalancerSourceRanges": ["10.0.0.0/8"]}}}, "needs gateway.service.type LoadBalancer"),
    ({"fullnameOverride": "My_Hearth"}, "My_Hearth"),
    ({"nameOverride": "my hearth", "fullnameOverride": "h"}, "nameOverride"),
    ({"credentials": {"existingSecret": "Root"}}, "existingSecret"),
    (
        {"gateway": {"service": {"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.1"]}}},
        "loadBalancerSourceRanges",
    ),
    ({"domain": "hearth.example.com"}, "domain"),
    ({"gateway": {"ingress": {"enabled": True}}}, "set domain"),
    ({"gateway": {"ingress": {"extraHosts": ["api.example.org"]}}}, "needs gateway.ingress.enabled or clientTls"),
    ({"gateway": {"console": {"host": "console.example.org"}}}, "gateway.console.host needs gateway.ingress.enabled"),
    ({"domain": "http://h.io", "gateway": {"ingress": {"enabled": True}, "console": {"host": "h.io"}}}, "its own"),
    ({"domain": "http://10.0.0.1", "gateway": {"ingress": {"enabled": True}}}, "need a host name"),
    ({"domain": "https://hearth.example.com", "gateway": {"ingress": {"enabled": True}}}, "needs trustedProxies"),
    ({"plainHttp": False, "domain": "http://h.io"}, "needs an https domain"),
    ({"clientTls": {"secretName": "a", "issuerRef": {"name": "b"}}}, "both secretName and issuerRef"),
    ({"externalStorage": {"s3": {"existingSecret": "s3"}}}, "externalStorage.s3.url is missing"),
    ({"externalStorage": {"dynamo": {"url": "http://tables"}}}, "dynamo"),
    ({"storage": {"replicas": 0}}, "replicas"),
    ({"postgres": {"url": "host=database"}}, "url"),
    ({"postgres": {"url": "postgresql://u@h/d", "existingSecret": "d"}}, "both existingSecret and url"),
    ({"postgres": {"caSecretName": "ca"}}, "set postgres.existingSecret too"),
    ({"storage": {"objects": {"url": "http://s3"}}}, "needs url, bucket and existingSecret"),
    ({"postgres": {"replicas": 2}}, "replicas"),
    ({"postgres": {"volume": {"size": "1Gi"}}}, "at least 2Gi"),
    ({"controller": {"options": {"raft": {"snapshots": 1}}}}, "snapshots"),
    ({"gateway": {"options": {"max_requests": "many"}}}, "max_requests"),
    ({"worker": {"tolerations": [{"efect": "NoSchedule"}]}}, "efect"),
    ({"worker": {"resources": {"limits": {"memroy": "1Gi"}}}}, "memroy"),
    ({"tls": {"enabled": False}}, "worker.options.network"),
    ({"worker": {"resources": {"limits": {"memory": "2Gi"}}}}, "at least 2560Mi"),
    ({"worker": {"replicas": 11}}, "raise worker.autoscaling.maxReplicas"),
    ({"worker": {"autoscaling": {"keda": {"enabled": True}}}}, "needs prometheusUrl"),
    ({"worker": GOOD["KEDA"]["worker"]}, "networkPolicy.metricsFrom"),
    ({"worker": {"autoscaling": {"keda": {"targetSaturation": 1}}}}, "targetSaturation"),
    ({"worker": {"maxUnavailable": "100%"}}, "maxUnavailable"),
    ({"gateway": {"service": {"nodePort": 30080}}}, "needs gateway.service.type NodePort"),
    ({"controller": {"backupSecretName": "backups"}}, "needs controller.options.backup.s3.bucket"),
    ({"storage": {"podLabels": {"app.kubernetes.io/component": "gateway"}}}, "app.kubernetes.io/component"),
    ({"gateway": {"securityContext": {"runAsUsr": 1}}}, "runAsUsr"),
    ({"gateway": {"service": {"port": 9190}}}, "gateway.console.port must differ"),
    ({"worker": {"securityContext": {"allowPrivilegeEscalation": False}}}, "workers are privileged"),
    ({"worker": {"podSecurityContext": {"runAsUser": 1000}}}, "workers are privileged"),
    ({"worker": {"maxUnavailable": "51%"}}, "all of 2 workers"),
    ({"worker": {"replicas": 3, "maxUnavailable": 3}}, "all of 3 workers"),
    ({"worker": {"resources": {"limits": {"cpu": 1}}}}, "never exceed"),
    ({"worker": {"resources": {"limits": {"cpu": "1100m"}}}}, "never exceed"),
    ({"postgres": {"parameters": {"max_connections": "1000"}}}, "Patroni set postgres.parameters.max_connections"),
]


class Failure(Exception):
    """A check that did not hold."""


def expect(holds, problem):
    if not holds:
        raise Failure(problem)


@functools.cache
def sample(role):
    """The role's options with their defaults, as the executable prints them (`make check` builds it)."""
    run = subprocess.run([HEARTH, role, "--sample"], capture_output=True, text=True, check=True)
    # Options without a default, and tables of examples, are commented out; they are options all the same.
    known = tomllib.loads(re.sub(r"(?m)^# (\[[a-z_.]+\]|[a-z_]+ = .+)$", r"\1", run.stdout))
    expect(len(known) > 8, f"the sample of {role} has only {len(known)} keys")
    return known


# Tables whose keys are the user's.
FREE_TABLES = {
    "access_points",
    "peers",
    "labels",
    "worker_labels",
    "brokers",
    "mirrors",
    "runtime_substitutes",
    "signing_profiles",
}
# Options that the chart sets, or that have a value of their own. `options` must not have them.
OF_ALL_ROLES = "node_id cluster_id listen advertise admin_listen data_dir controllers region account_id tls telemetry"
RESERVED = {
    "controller": "worker_labels peers workers.lease",
    "worker": "runtimes_dir memory_mib lease drain_timeout labels network.cluster_domain",
    "gateway": "auth access_key_id secret_access_key shutdown_timeout domain trusted_proxies client_tls storage.address"
    " storage.token plain_http client_ca_file inspection",
    "storage": "postgres.url postgres.url_file postgres.data_dir objects",
}
JSON_TYPES = {str: "string", bool: "boolean", int: "integer", float: "number", list: "array", dict: "object"}


def options_schema(known, reserved, path=""):
    """Returns the JSON schema of a table in a sample."""
    properties = {}
    for key, value in known.items():
        if path + key in reserved:
            continue
        if isinstance(value, dict) and key not in FREE_TABLES:
            properties[key] = options_schema(value, reserved, f"{path}{key}.")
        else:
            properties[key] = {"type": JSON_TYPES[type(value)]}
    return {"type": "object", "additionalProperties": False, "properties": properties}


def formatted(value, indent=""):
    """Returns JSON in which each short object has one line."""
    line = json.dumps(value)
    if len(indent + line) <= 110 or not isinstance(value, dict):
        return line
    members = (f"{indent}  {json.dumps(key)}: {formatted(inner, indent + '  ')}" for key, inner in value.items())
    return "{\n" + ",\n".join(members) + f"\n{indent}}}"


def check_schema(write):
    """The schema has exactly the options of the executable."""
    file = CHART / "values.schema.json"
    schema = json.loads(file.read_text())
    for role in ROLES:
        reserved = f"{OF_ALL_ROLES} {RESERVED[role]}".split()
        schema["definitions"][f"{role}Options"] = options_schema(sample(role), reserved)
    text = formatted(schema) + "\n"
    if write:
        file.write_text(text)
    expect(file.read_text() == text, f"{file.name} is outdated: run scripts/check-helm --write")


def check_keys(known, found, path=""):
    """Every key found is known, and its value is of the known one's type."""
    for key, value in found.items():
        name = path + key
        expect(key in known, f"unknown option {name}")
        expect(type(value) is type(known[key]), f"option {name} is {value!r}, the sample has {known[key]!r}")
        if isinstance(value, dict) and key not in FREE_TABLES:
            check_keys(known[key], value, f"{name}.")


# Helm accepts these release names, but Kubernetes rejects Services with them.
BAD_NAMES = ["1prod", "my.hearth"]

# Questions to the cluster in templates/checks.yaml, a response, values, and a part of the rejection.
BAD_CLUSTERS = [
    (
        'lookup "v1" "Namespace" "" .Release.Namespace',
        'dict "metadata" (dict "labels" (dict "pod-security.kubernetes.io/enforce" "baseline"))',
        {},
        "kubectl label --overwrite namespace faas pod-security.kubernetes.io/enforce=privileged",
    ),
    (
        ".Capabilities.APIVersions",
        'list "apps/v1/StatefulSet"',
        {"podMonitor": {"enabled": True}},
        "install the operator first",
    ),
    (
        ".Capabilities.APIVersions",
        'list "apps/v1/StatefulSet"',
        {"domain": "https://hearth.example.com", "clientTls": {"issuerRef": {"name": "company"}}},
        "install cert-manager first",
    ),
    (".Capabilities.APIVersions", 'list "apps/v1/StatefulSet"', GOOD["KEDA"], "install KEDA first"),
]


def render(values, release="demo", namespace="faas", chart=CHART):
    with Chart.load(str(chart)) as chart:
        chart.validate_schema(values)
        files = chart.render(values, name=release, namespace=namespace)
    documents = []
    for name, text in files.items():
        if name.endswith((".yaml", ".yml")):
            documents += [document for document in yaml.safe_load_all(text) if document]
    notes = next(text for name, text in files.items() if name.endswith("NOTES.txt"))
    expect("AWS_ENDPOINT_URL" in notes, "the notes do not say how to go on")
    return documents


def configured(config, role, pod, env):
    """The text of the TOML file of a pod, written by the script that its init container runs."""
    with tempfile.TemporaryDirectory() as directory:
        directory = Path(directory)
        for name, text in config["stringData"].items():
            (directory / name).write_text(text)
        subprocess.run(
            ["sh", "configure.sh", f"{role}.toml", "out.toml"],
            cwd=directory,
            check=True,
            env={"PATH": os.environ["PATH"], "POD_NAME": pod, "KUBERNETES_SERVICE_HOST": API_ADDRESS, **env},
        )
        return (directory / "out.toml").read_text()


def certified(config, role, pod, text, secret):
    """The pod's certificate, issued by the script and the executable that its init container runs, from the CA the
    chart created."""
    with tempfile.TemporaryDirectory() as directory:
        directory, options = Path(directory), tomllib.loads(text)
        (directory / "out.toml").write_text(text)
        (directory / "certify.sh").write_text(config["stringData"]["certify.sh"])
        (directory / "hearth").symlink_to(HEARTH)
        (directory / "ca").mkdir()
        for name, text in secret.items():
            (directory / "ca" / name).write_text(text)
        run = subprocess.run(
            ["sh", "certify.sh", role, "ca", "tls", "out.toml"],
            cwd=directory,
            capture_output=True,
            text=True,
            env={"PATH": f"{directory}:{os.environ['PATH']}", "CLUSTER_ID": options["cluster_id"]},
        )
        expect(run.returncode == 0, f"{pod}: no certificate: {run.stderr}")
        name = f"hearth://{options['cluster_id']}/{role}/{options['node_id']}:"
        expect(run.stdout.startswith(name), f"{pod}: the certificate is another's: {run.stdout}")
        files = sorted(file.name for file in (directory / "tls").iterdir())
        expect(files == ["ca.pem", "node.pem"], f"{pod}: certify wrote {files}")


def seconds(duration):
    number, unit = re.fullmatch(r"(\d+)(ms|s|m|h|d)", duration).groups()
    return int(number) * {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}[unit]


def check_end(spec, options):
    """A gateway is not killed before the times are over that its options give to load balancers and requests."""
    pause = int(spec["containers"][0]["lifecycle"]["preStop"]["exec"]["command"][1])
    grace = options.get("drain_grace", sample("gateway")["drain_grace"])
    needed = pause + seconds(grace) + seconds(options["shutdown_timeout"])
    expect(
        spec["terminationGracePeriodSeconds"] > needed,
        f"gateways are killed before the {needed} s are over that they may take to end",
    )


def check_secrets(spec):
    """What a worker has of functions' environments and identity tokens is in memory: it keeps them in /run/hearth."""
    mounts = {mount["mountPath"]: mount["name"] for mount in spec["containers"][0]["volumeMounts"]}
    volumes = {volume["name"]: volume for volume in spec["volumes"]}
    volume = volumes.get(mounts.get("/run/hearth"), {})
    expect(volume.get("emptyDir", {}).get("medium") == "Memory", "secrets of functions get on the node's disk")


def mounted_keys(spec):
    """Returns the paths at which a pod's container has single keys of Secrets."""
    items = {volume["name"]: volume.get("secret", {}).get("items", []) for volume in spec["volumes"]}
    mounts = spec["containers"][0]["volumeMounts"]
    return {f"{mount['mountPath']}/{item['path']}" for mount in mounts for item in items.get(mount["name"], [])}


def check_storage(spec, options):
    """A storage node has exactly the keys of Secrets that it reads."""
    postgres = options["postgres"]
    env = {variable["name"]: variable["value"] for variable in spec["containers"][0].get("env", [])}
    read = {postgres.get("url_file"), options.get("objects", {}).get("ca"), env.get("SSL_CERT_FILE")} - {None}
    read |= set(re.findall(r"sslrootcert=([^&]+)", postgres.get("url", "")))
    expect(read == mounted_keys(spec), f"storage: it reads {read}, and has {mounted_keys(spec)}")


def check_links(spec):
    """A worker gets the runtimes of its current image, and keeps those that were added."""
    (init,) = [container for container in spec["initContainers"] if container["name"] == "link-runtimes"]
    with tempfile.TemporaryDirectory() as directory:
        packs, runtimes = Path(directory) / "packs", Path(directory) / "runtimes"
        for pack in (packs / "new", packs / "replaced", runtimes / "replaced", runtimes / "added"):
            pack.mkdir(parents=True)
        (runtimes / "dropped").symlink_to(packs / "dropped")
        subprocess.run([*init["command"], *init["args"][:2], packs, runtimes], check=True)
        found = {pack.name: pack.is_symlink() for pack in runtimes.iterdir()}
        expect(found == {"new": True, "replaced": False, "added": False}, f"the runtimes of a worker are {found}")


def check_helpers(documents):
    """The pods of the Job and of `helm test` have the placement and the image of a role."""

    def start(spec):
        """The fields of a pod that decide whether it starts."""
        fields = ("imagePullSecrets", "nodeSelector", "tolerations", "priorityClassName")
        container = spec["containers"][0]
        image = [container["image"], container["imagePullPolicy"]]
        return [*map(spec.get, fields), spec.get("affinity", {}).get("nodeAffinity"), *image]

    roles = [start(d["spec"]["template"]["spec"]) for d in documents if d["kind"] in WORKLOADS]
    for document in documents:
        spec = document.get("spec", {})
        pod = spec if document["kind"] == "Pod" else spec.get("template", {}).get("spec")
        if pod:
            name = f"{document['kind']} {document['metadata']['name']}"
            expect(start(pod) in roles, f"{name} has a placement or an image that no role has: {start(pod)}")


def check_network_policies(documents):
    """Each node accepts connections from all other nodes."""
    is_node = lambda d: d["metadata"]["labels"].get("app.kubernetes.io/component") in ROLES
    pods = [d["spec"]["template"]["metadata"]["labels"] for d in documents if d["kind"] in WORKLOADS and is_node(d)]
    for policy in (d for d in documents if d["kind"] == "NetworkPolicy" and is_node(d)):
        peers = policy["spec"]["ingress"][0].get("from", [])
        selectors = [peer["podSelector"]["matchLabels"] for peer in peers if "podSelector" in peer]
        for labels in pods:
            is_allowed = not peers or any(selector.items() <= labels.items() for selector in selectors)
            expect(is_allowed, f"the policy {policy['metadata']['name']} rejects {labels}")


def made_once(documents):
    """Runs the chart's Job against an API server and returns the Secrets that it creates."""
    jobs = [d for d in documents if d["kind"] == "Job"]
    if not jobs:
        return {}
    (role,) = [d for d in documents if d["kind"] == "Role" and d["metadata"]["name"].endswith("-secrets")]
    expect(
        role["rules"] == [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["create"]}],
        "the Job can do more than create Secrets",
    )
    container = jobs[0]["spec"]["template"]["spec"]["containers"][0]
    command = [str(HEARTH), *container["command"][1:], *container["args"]]
    with FakeApi() as api:
        run = lambda: subprocess.run(
            [*command, f"--service-account={api.directory}"], env=api.env, capture_output=True, text=True
        )
        first = run()
        expect(first.returncode == 0, f"the Job creates no Secrets: {first.stderr}")
        made = copy.deepcopy(api.secrets)
        again = run()
        expect(again.returncode == 0 and api.secrets == made, f"the Job changes existing Secrets: {again.stderr}")
        # Argo CD deletes objects that have the label of its application and are not in the chart.
        expect(not any("labels" in metadata for metadata in api.metadata), "a Secret that the Job creates has labels")
    return made


def check_role(documents, role, ids=(), made=None):
    by_kind = lambda kind: [
        d for d in documents if d["kind"] == kind and d["metadata"]["labels"].get("app.kubernetes.io/component") == role
    ]
    # Options may be secrets: they are in no other kind of object.
    has_ordinals = role in ("controller", "worker")
    (config,), (workload,) = by_kind("Secret"), by_kind("StatefulSet" if has_ordinals else "Deployment")
    expect(not by_kind("ConfigMap"), f"{role}: there is a ConfigMap")
    spec = workload["spec"]["template"]["spec"]
    init = spec["initContainers"][0]
    env = {e["name"]: e["value"] for e in init["env"] if "value" in e}
    # Values from Secrets, with characters that are special in TOML, sed or the shell, and a last newline.
    keys = {e["name"]: e["name"] + r"""/&"\1$x'%s""" for e in init["env"] if "secretKeyRef" in e.get("valueFrom", {})}
    env |= {name: f"{key}\n" for name, key in keys.items()}
    if keys.pop("PASSWORD", None):
        env["PASSWORD"] = PASSWORD
    names = {m["metadata"]["name"]: m for m in by_kind("Service")}
    expect(not has_ordinals or workload["spec"]["serviceName"] in names, f"{role}: no headless Service")
    # The pod's name and a hash of 10 characters must be label values.
    expect(len(workload["metadata"]["name"]) <= 52, f"{role}: the name is too long")
    ports = {p["name"]: p["containerPort"] for p in spec["containers"][0]["ports"]}
    mounted = [v["secret"]["secretName"] for v in spec["volumes"] if v["name"] == "template"]
    expect(mounted == [config["metadata"]["name"]], f"{role}: its file is not mounted")
    volumes = {v["name"] for v in spec.get("volumes", [])} | {
        c["metadata"]["name"] for c in workload["spec"].get("volumeClaimTemplates", [])
    }
    for container in spec["initContainers"] + spec["containers"]:
        for mount in container.get("volumeMounts", []):
            expect(mount["name"] in volumes, f"{role}: volume {mount['name']} is not there")
    if role == "worker":
        check_secrets(spec)
        check_links(spec)
        for container in spec["initContainers"]:
            users = [field for field in container["securityContext"] if field.startswith("runAs")]
            expect(not users, f"worker: {container['name']} needs root, and has {users}")
    seen = []
    autoscalers = [d["spec"] for d in by_kind("HorizontalPodAutoscaler") + by_kind("ScaledObject")]
    minimums = [one.get("minReplicas", one.get("minReplicaCount")) for one in autoscalers]
    expect(len(minimums) + ("replicas" in workload["spec"]) == 1, f"{role}: an upgrade fights the autoscaler")
    for ordinal in range(workload["spec"].get("replicas", *minimums)):
        pod = f"{workload['metadata']['name']}-{ordinal}"
        address, host = (("10.0.0.1", "10.0.0.1"), ("fd00::1", "[fd00::1]"))[ordinal % 2]
        text = configured(config, role, pod, {**env, "POD_IP": address, "POD_UID": str(uuid.uuid4())})
        options = tomllib.loads(text)
        first = int(env["NODE_ID_BASE"]) + ordinal if has_ordinals else options["node_id"]
        check_keys(sample(role), options)
        for name, key in keys.items():
            service, option = name.split("_", 1)
            expect(options.get("endpoints", options)[service].get(option) == key, f"{pod}: {name} is not the Secret's")
        expect(options["node_id"] == (ids[ordinal] if ids else first), f"{pod}: node_id is {options['node_id']}")
        expect(
            options["listen"].endswith(f":{ports.get('grpc', ports.get('http'))}"),
            f"{pod}: listen and the ports differ",
        )
        expect(options["admin_listen"].endswith(f":{ports['admin']}"), f"{pod}: admin_listen and the ports differ")
        console = options.get("console", {}).get("listen", "").rpartition(":")[2]
        expect(console == str(ports.get("console", "")), f"{pod}: console.listen and the ports differ")
        if role == "worker":
            expect(len(f"{options['cluster_id']}-{options['node_id']}") <= 64, f"{pod}: cluster_id is too long")
            expect(API_ADDRESS in options["network"]["deny"], f"{pod}: functions reach the Kubernetes API")
        if "advertise" in options:
            host = f"{pod}.{workload['spec']['serviceName']}.faas.svc." if has_ordinals else f"{host}:"
            expect(options["advertise"].startswith(host), f"{pod}: advertises {options['advertise']}")
        if ids:
            data = "/var/lib/hearth/controller" + ("" if options["node_id"] == first else f"-{options['node_id']}")
            expect(options["data_dir"] == data, f"{pod}: its data is in {options['data_dir']}")
        expect(
            bool(options.get("peers")) == (role == "controller" and options["node_id"] == first),
            f"{pod}: its peers are {options.get('peers')}",
        )
        if options.get("peers"):
            expect(
                options["peers"][str(options["node_id"])] == options["advertise"],
                f"{pod}: its peers know it by another name",
            )
        if role == "gateway":
            check_end(spec, options)
            expect(names.keys() <= set(options["names"]), f"{pod}: its Service is not in {options['names']}")
        if role == "storage":
            check_storage(spec, options)
        is_on = options["tls"]["mode"] == "on"
        expect(
            is_on == any(c["name"] == "certify" for c in spec["initContainers"]),
            f"{pod}: TLS and its certificate do not go together",
        )
        cas = [secret for name, secret in (made or {}).items() if name.endswith("-ca")]
        if is_on and cas:
            certified(config, role, pod, text, cas[0])
        seen.append(options)
    return seen


def configured_patroni(config, secret, pod, domain, address):
    """Runs the init container of PostgreSQL, verifies the pod's certificate, and returns Patroni's settings."""
    with tempfile.TemporaryDirectory() as directory:
        for folder, files in {"template": config["stringData"], "ca": secret, "config": {}}.items():
            Path(directory, folder).mkdir()
            for name, text in files.items():
                Path(directory, folder, name).write_text(text.replace("/etc/hearth", directory))
        env = {"PATH": os.environ["PATH"], "POD_NAME": pod, "POD_DOMAIN": domain, "POD_IP": address}
        verify = ["openssl", "verify", "-x509_strict", "-purpose", "sslserver", "-CAfile", "config/ca.pem"]
        verify += ["-verify_hostname", f"{pod}.{domain}", "-verify_ip", address, "config/server.pem"]
        for command in (["sh", "template/configure.sh"], verify):
            run = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True)
            expect(run.returncode == 0, f"{pod}: {command[0]} fails: {run.stderr}")
        return yaml.safe_load(Path(directory, "config/patroni.yaml").read_text())


def check_postgres(documents, made, nodes):
    """Storage nodes know all members by the names in their certificates, and functions reach none."""
    own = {d["kind"]: d for d in documents if d["metadata"]["name"].endswith("-postgres")}
    url = nodes.get("storage", [{}])[0].get("postgres", {}).get("url", "")
    expect(bool(own) == (PASSWORD in url), f"PostgreSQL has {list(own)}, and the storage's URL is {url!r}")
    if not own:
        return
    name, stateful = own["StatefulSet"]["metadata"]["name"], own["StatefulSet"]["spec"]
    (container,), secret = stateful["template"]["spec"]["containers"], made[f"{name}-keys"]
    keys = {key["key"] for e in container["env"] if (key := e.get("valueFrom", {}).get("secretKeyRef"))}
    expect(keys == secret.keys() - {"ca.pem", "ca.key"}, f"PostgreSQL reads {keys}, and the Job writes {list(secret)}")
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    domain = f"{stateful['serviceName']}.faas.svc.cluster.local"
    pods = [f"{name}-{ordinal}" for ordinal in range(stateful["replicas"])]
    hosts = ",".join(f"{pod}.{domain}:{ports['postgres']}" for pod in pods)
    expect(f":{PASSWORD}@{hosts}/" in url and "sslmode=verify-full" in url, f"the storage's URL is {url}")
    for address, host in {"10.0.0.1": "10.0.0.1", "fd00::1": "[fd00::1]"}.items():
        patroni = configured_patroni(own["Secret"], secret, pods[0], domain, address)
        found = [patroni[table]["connect_address"] for table in ("postgresql", "restapi")]
        expect(found == [f"{host}:{ports['postgres']}", f"{host}:{ports['patroni']}"], f"a member is at {found}")
    expect(patroni["bootstrap"]["dcs"]["synchronous_mode_strict"] == (len(pods) > 1), "a commit may have one copy")
    labels = {**patroni["kubernetes"]["labels"], patroni["kubernetes"]["scope_label"]: patroni["scope"]}
    expect(labels.items() <= stateful["template"]["metadata"]["labels"].items(), "Patroni does not find its pods")
    expect("app.kubernetes.io/instance" not in labels, "Argo CD deletes Patroni's ConfigMaps")
    denied = set(nodes["worker"][0]["network"]["deny"])
    expect({f"0.0.0.0/0:{port}" for port in ports.values()} <= denied, f"functions are denied only {denied}")


def check_good(values):
    report = helm.lint(str(CHART), values, strict=True)
    expect(not report["errors"], report["errors"])
    documents = render(values)
    for document in documents:
        if document["kind"] in FOREIGN:
            continue
        for version in KUBERNETES:
            known = copy.deepcopy(document)
            if version == KUBERNETES[0] and document["kind"] == "PodDisruptionBudget":
                known["spec"] = {key: value for key, value in known["spec"].items() if key not in NEWER}
            kubernetes_validate.validate(known, version, strict=True)
    # Random values would be replaced by each `kubectl apply`, and by each sync of Argo CD.
    expect(render(values) == documents, "two renderings of the chart differ")
    check_helpers(documents)
    check_network_policies(documents)
    made = made_once(documents)
    names = [(d["kind"], d["metadata"]["name"]) for d in documents]
    expect(len(names) == len(set(names)), "two objects have one name")
    ids = {"controller": values.get("controller", {}).get("ids", ())}
    roles = [role for role in ROLES if values.get(role, {}).get("enabled", True)]
    nodes = {role: check_role(documents, role, ids.get(role, ()), made) for role in roles}
    address = nodes["gateway"][0].get("storage", {}).get("address")
    expect(bool(address) == ("storage" in nodes), f"the gateways' storage is {address}")
    check_postgres(documents, made, nodes)
    for budget in (d for d in documents if d["kind"] == "PodDisruptionBudget"):
        has_data = budget["metadata"]["labels"]["app.kubernetes.io/component"] in ("controller", "postgres")
        expect(
            ("unhealthyPodEvictionPolicy" in budget["spec"]) != has_data,
            "unready pods: those with data alone are kept from eviction",
        )
    ids = [options["node_id"] for role in nodes.values() for options in role]
    expect(len(ids) == len(set(ids)), f"node ids are not unique: {ids}")
    expect(len({o["cluster_id"] for role in nodes.values() for o in role}) == 1, "cluster ids differ")
    peers = sorted(nodes["controller"][0]["peers"].values())
    for options in nodes["worker"] + nodes["gateway"]:
        expect(sorted(options["controllers"]) == peers, "controllers are not the peers")
    for options in nodes["worker"]:
        expect(options["lease"] == nodes["controller"][0]["workers"]["lease"], "leases differ")
    return len(documents), len(ids)


def check_upgrade():
    """Another image for the controllers changes their pods alone, and in all containers; a later version of the chart
    changes none."""

    def pods(chart=CHART, **values):
        documents = render({"image": {"tag": "old"}, **values}, chart=chart)
        return {
            d["metadata"]["labels"]["app.kubernetes.io/component"]: d["spec"]["template"]
            for d in documents
            if d["kind"] in WORKLOADS
        }

    before, after = pods(), pods(controller={"image": {"tag": "new"}})
    changed = [role for role in before if before[role] != after[role]]
    expect(changed == ["controller"], f"an image of the controllers' own changes the pods of {changed}")
    expect(pods(controller={"image": {"tag": ""}}) == before, "an empty tag is not the one of all")
    spec = after["controller"]["spec"]
    images = {container["image"] for container in spec["initContainers"] + spec["containers"]}
    expect(images == {"hearth:new"}, f"the controllers' images are {images}")
    with tempfile.TemporaryDirectory() as directory:
        later = Path(shutil.copytree(CHART, Path(directory) / "helm"))
        about = yaml.safe_load((later / "Chart.yaml").read_text())
        (later / "Chart.yaml").write_text(yaml.safe_dump({**about, "version": "99.0.0", "appVersion": "99.0.0"}))
        expect(pods(later) == before, "a later version of the chart restarts pods")


def check_usual_values():
    """The values that all roles have reach all their pods, and leave the chart's own settings in place."""
    documents = render(GOOD["the usual values of each role"])
    for document in documents:
        expect(document["metadata"]["labels"].get("team") == "platform", f"{document['metadata']} lacks a label")
    for workload in (d for d in documents if d["kind"] in WORKLOADS):
        name, pod = workload["metadata"]["name"], workload["spec"]["template"]
        spec, container = pod["spec"], pod["spec"]["containers"][0]
        user = None if name.endswith("-worker") else 1000
        for field, holds in {
            "labels": {"team": "platform", "tier": "base"}.items() < pod["metadata"]["labels"].items(),
            "affinity": spec["affinity"].keys() == {"nodeAffinity", "podAntiAffinity"},
            "spread": spec["topologySpreadConstraints"][0]["labelSelector"] == workload["spec"]["selector"],
            "variables": container["env"][-1:] + container["envFrom"] == USUAL["extraEnv"] + USUAL["extraEnvFrom"],
            "volumes": USUAL["extraVolumes"][0] in spec["volumes"][1:],
            "mounts": USUAL["extraVolumeMounts"][0] in container["volumeMounts"][1:],
            "groups": spec["securityContext"]["supplementalGroups"] == [7],
            "user": spec["securityContext"].get("runAsUser") == user,
            "root file system": container["securityContext"]["readOnlyRootFilesystem"] is False,
            "privileges": container["securityContext"].keys() & {"privileged", "capabilities"},
        }.items():
            expect(holds, f"{name}: wrong {field}")


def renamed(values, name):
    """Returns the values with `name` in place of each name of a Kubernetes object."""
    result = dict(values)
    for key, value in values.items():
        if isinstance(value, dict):
            result[key] = renamed(value, name)
        elif re.search("(name|Name|Secret)$", key):
            result[key] = name
    return result


def check_names():
    """Releases with long names share no object, and names that YAML reads as numbers or Booleans remain strings."""
    blue, green = ({d["metadata"]["name"] for d in render({}, "x" * 45 + end)} for end in ("blue", "green"))
    expect(not blue & green, f"two releases share {blue & green}")
    for values in (values for values in GOOD.values() if not values or renamed(values, "4") != values):
        values = renamed(values, "4") | {"fullnameOverride": "on", "nameOverride": "1"}
        for document in render(values, release="2", namespace="3"):
            if document["kind"] in FOREIGN:
                expect(document["metadata"]["name"] is not True, f"the name of a {document['kind']} is a Boolean")
            else:
                kubernetes_validate.validate(document, KUBERNETES[-1], strict=True)


def check_sandbox():
    """Controllers get a minimum only if the values name one, so an upgrade without values does not lower it."""
    for values in ({}, {"sandbox": "native"}, {"sandbox": "gvisor"}):
        files = [d.get("stringData", {}).get("controller.toml") for d in render(values) if d["kind"] == "Secret"]
        (text,) = filter(None, files)
        found = re.findall(r'(?m)^sandbox = "(.*)"$', text)
        expect(found == list(values.values()), f"with {values}, the controllers' minimum is {found}")


def check_running():
    """An upgrade keeps the controllers' number and ids; what `lookup` finds in a cluster is a file here."""
    ids = {"controller": {"ids": [1, 4, 3]}}
    running = next(
        d for d in render(ids) if d["kind"] == "StatefulSet" and d["metadata"]["name"].endswith("-controller")
    )
    with tempfile.TemporaryDirectory() as directory:
        chart = Path(shutil.copytree(CHART, Path(directory) / "helm"))
        (chart / "running.yaml").write_text(yaml.safe_dump(running))
        template = chart / "templates/controller.yaml"
        text, found = re.subn(
            r"(?m):= lookup .+ }}$", ':= .Files.Get "running.yaml" | fromYaml }}', template.read_text()
        )
        expect(found == 1, f"the chart looks {found} times for running controllers")
        template.write_text(text)
        render(ids, chart=chart)
        check_bad({}, "controller.ids is missing", chart)
        check_bad({"controller": {"replicas": 5, "ids": [1, 4, 3, 6, 7]}}, "cannot be changed by an upgrade", chart)


def check_running_postgres():
    """An upgrade removes no replica of PostgreSQL."""
    with tempfile.TemporaryDirectory() as directory:
        chart = Path(shutil.copytree(CHART, Path(directory) / "helm"))
        template = chart / "templates/postgres.yaml"
        template.write_text(re.sub(r"(?m):= lookup .+$", ':= dict "spec" (dict "replicas" 3) }}', template.read_text()))
        render({}, chart=chart)
        check_bad({"postgres": {"replicas": 1}}, "cannot be lowered", chart)


def null_values(defaults):
    """Returns values in which each empty table or list is null, as when its last entry is a comment."""
    tables = {key: null_values(value) for key, value in defaults.items() if isinstance(value, dict)}
    return tables | {key: None for key, value in defaults.items() if value in ({}, [])}


def check_null_values():
    values = null_values(yaml.safe_load((CHART / "values.yaml").read_text()))
    expect(render(values) == render({}), "null values change the manifests")


def check_clusters():
    """Checks the rejections that depend on responses of the cluster."""
    for question, response, values, names in BAD_CLUSTERS:
        with tempfile.TemporaryDirectory() as directory:
            chart = Path(shutil.copytree(CHART, Path(directory) / "helm"))
            checks = chart / "templates/checks.yaml"
            text = checks.read_text()
            expect(
                text.count(question) == 1, f"checks.yaml asks the cluster {text.count(question)} times for {question}"
            )
            checks.write_text(text.replace(question, response))
            print(f"ok   refused by a cluster: {check_bad(values, names, chart)}")


def check_bad(values, names, chart=CHART, release="demo"):
    try:
        render(values, release=release, chart=chart)
    except HelmError as error:
        expect(names in str(error), f"{values}: the refusal does not name {names!r}: {error}")
        return " ".join(str(error).split())
    raise Failure(f"{values} was not refused")


def main():
    try:
        check_schema(write=sys.argv[1:] == ["--write"])
        for title, values in GOOD.items():
            objects, files = check_good(values)
            print(f"ok   {title}: {objects} objects for Kubernetes {', '.join(KUBERNETES)}, {files} TOML files")
        title = "an upgrade"
        check_upgrade()
        print("ok   an upgrade can begin with the controllers")
        check_usual_values()
        print("ok   the usual values reach all pods")
        check_names()
        print("ok   long and numeric names")
        check_sandbox()
        print("ok   an upgrade without values keeps the weakest sandbox")
        check_running()
        print("ok   an upgrade keeps the controllers' number and ids")
        check_running_postgres()
        print("ok   an upgrade keeps the replicas of PostgreSQL")
        check_null_values()
        print("ok   null is the same as an empty table or list")
        check_clusters()
        for release in BAD_NAMES:
            print(f"ok   refused: release {release}: {check_bad({}, 'choose a release name', release=release)}")
        for values, names in BAD:
            print(f"ok   refused: {values}: {check_bad(values, names)}")
    except (Failure, HelmError, kubernetes_validate.ValidationError) as error:
        sys.exit(f"check-helm: {title if 'title' in locals() else 'chart'}: {error}")


if __name__ == "__main__":
    main()
