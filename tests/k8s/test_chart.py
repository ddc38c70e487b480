"""A release from its installation to its end, on a real cluster (`make test SUITE=kubernetes`)."""

import re

import pytest

from chart import CHART, PORT, ROLES, Load, client, run, until


def test_a_function_is_invoked_through_the_service(release):
    log = release.test()
    assert "1 invocations, 0 failed" in log, log


def test_an_upgrade_under_load_fails_no_invocation(release, album):
    album.use()
    load = Load(release)
    before = {pod["metadata"]["uid"] for pod in release.get("pods")["items"]}
    release.upgrade(1)
    done, failed, log = load.end()
    print(f"upgrade under load: {done} invocations, {failed} failed")
    after = [
        pod
        for pod in release.get("pods")["items"]
        if pod["metadata"]["labels"].get("app.kubernetes.io/component") in ROLES
    ]
    assert after and not before & {pod["metadata"]["uid"] for pod in after}, "some pods were not replaced"
    assert done > 100 and failed == 0, log
    album.use()


def test_gateways_serve_the_certificate_of_a_secret(release, tmp_path):
    cert, key = tmp_path / "tls.crt", tmp_path / "tls.key"
    names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *names, "-out", cert, "-keyout", key)
    release.kubectl("create", "secret", "tls", "clients", "--cert", cert, "--key", key)
    release.set("clientTls.secretName=clients")
    with release.forwarded() as env:
        sts = client(env, "sts", endpoint_url=f"https://localhost:{PORT}", verify=str(cert))
        assert sts.get_caller_identity()["Account"] == "000000000000"


def test_a_rollback_leaves_changed_credentials(release):
    """If the Secrets were a part of the release, a rollback would restore old ones."""
    release.change("hearth-root", "access-key-id", "AKIACHANGEDSINCETHEN")
    changed = release.secrets()
    release.upgrade(2)
    assert release.secrets() == changed
    release.helm("rollback", "hearth", "1", "--wait", "--timeout=15m")
    release.rolled_out()
    assert release.secrets() == changed
    assert "1 invocations, 0 failed" in release.test()


def test_both_keys_and_the_labels_of_workers_are_changed_as_documented(release):
    release.change("hearth-root", "master-key", release.operate("master-key rotate").strip())
    release.operate("master-key retire")
    root_key = dict(re.findall(r"AWS_(\w+)=(\S+)", release.operate("root-key rotate")))
    for name, value in root_key.items():
        release.change("hearth-root", name.lower().replace("_", "-"), value)
    # This restarts the controllers too, which then have only the new master key.
    release.set("worker.labels.zone=a")
    assert "zone=a" in release.operate("nodes")
    assert len(root_key) == 2 and "1 invocations, 0 failed" in release.test()
    release.helm("rollback", "hearth")
    release.rolled_out()
    assert "zone=a" not in release.operate("nodes")


def test_a_chart_rendered_without_a_cluster_keeps_the_secrets(release):
    """Argo CD renders the chart in this way, too."""
    before = release.secrets()
    for _ in range(2):
        release.kubectl("apply", "--server-side", "--force-conflicts", "-f", "-", stdin=release.rendered())
        release.rolled_out()
        assert release.secrets() == before


def test_nodes_are_listed_where_they_are_reached(release):
    nodes = release.operate("nodes")
    print(nodes)
    assert "0.0.0.0" not in nodes
    assert f"hearth-worker-0.hearth-worker.{release.name}.svc" in nodes
    addresses = {f"{pod['status']['podIP']}:{PORT}" for pod in release.pods("gateway")}
    assert {node["addr"] for node in release.nodes("gateway")} == addresses


def test_doctor_and_the_test_fail_without_storage(release):
    findings = release.operate("doctor")
    print(findings)
    assert re.search("ok +storage +PostgreSQL has 3 copies", findings)
    release.kubectl("scale", "deployment/hearth-storage", "--replicas=0")
    try:
        until(lambda: not release.pods("storage"), "the storage nodes have ended")
        doctor = release.kubectl("exec", "hearth-controller-0", "--", "hearth", "doctor", check=False)
        print(doctor.stdout)
        assert doctor.returncode != 0 and re.search(
            rf"FAIL +storage .*\n +fix: `kubectl -n {release.name} ", doctor.stdout
        )
        assert release.helm("test", "hearth", check=False).returncode != 0
        assert "dynamodb" in release.kubectl("logs", "hearth-test").stdout
    finally:
        release.kubectl("scale", "deployment/hearth-storage", "--replicas=3")
        release.rolled_out()


def test_an_uninstalled_release_says_what_stays_and_comes_back_with_it(release, album):
    album.use()
    before = release.secrets()
    reason = release.helm("uninstall", "hearth", "--wait", "--timeout=10m").stdout
    print(reason)
    assert "hearth-secrets-and-volumes-stay" in reason
    assert release.secrets() == before
    release.install()
    assert release.secrets() == before
    album.use()


@pytest.mark.parametrize(
    ("name", "values", "reason"),
    [
        ("hearth", [], "pod-security.kubernetes.io/enforce=privileged"),
        ("1prod", ["worker.replicas=0"], "choose a release name"),
        ("my.hearth", ["worker.replicas=0"], "choose a release name"),
        (
            "hearth",
            ["worker.replicas=0", "gateway.service.loadBalancerSourceRanges={10.0.0.0/8}"],
            "needs gateway.service.type LoadBalancer",
        ),
    ],
)
def test_invalid_values_are_rejected_before_anything_is_created(baseline, name, values, reason):
    refused = baseline.helm(
        "install", name, CHART, *(word for value in values for word in ("--set", value)), check=False
    )
    assert refused.returncode != 0 and reason in refused.stderr, refused.stderr
    made = baseline.get("statefulsets,services,secrets,serviceaccounts,persistentvolumeclaims")["items"]
    assert [item["metadata"]["name"] for item in made] in ([], ["default"])
