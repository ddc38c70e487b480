"""What functions can reach in the Kubernetes cluster, with default values."""

import pytest

from chart import PORT, client
from support.harness import create, invoke

CONNECT = """
import socket
def handler(event, context):
    try:
        socket.create_connection(event, timeout=3).close()
        return "connected"
    except OSError as error:
        return error.strerror or str(error)
"""


@pytest.fixture(scope="module")
def connect(release):
    """Returns a function that makes a Lambda function connect to a host and a port."""
    with release.forwarded() as env:
        functions = client(env, "lambda")
        create(functions, "connect", {"app.py": CONNECT}, Timeout=30)
        yield lambda host, port: invoke(functions, "connect", [host, port])[1]
        functions.delete_function(FunctionName="connect")


def test_functions_reach_no_internal_port_of_kubernetes_or_hearth(release, connect):
    api = release.get("service", "kubernetes", "--namespace=default")["spec"]["clusterIP"]
    servers = release.get("endpointslice", "kubernetes", "--namespace=default")
    targets = [(api, 443), *((one["addresses"][0], servers["ports"][0]["port"]) for one in servers["endpoints"])]
    for pod in release.get("pods", "-l", "app.kubernetes.io/instance=hearth")["items"]:
        ports = [port for port in pod["spec"]["containers"][0]["ports"] if port["containerPort"] not in (PORT, 9190)]
        targets += [(pod["status"]["podIP"], port["containerPort"]) for port in ports]
        targets.append((pod["status"]["hostIP"], 10250))
    results = {target: connect(*target) for target in set(targets)}
    assert len(results) > 20 and set(results.values()) == {"No route to host"}, results


@pytest.mark.parametrize("suffix", ["svc", "svc.cluster.local"])
def test_functions_reach_services_by_name(release, connect, suffix):
    assert connect(f"hearth.{release.name}.{suffix}", PORT) == "connected"
    assert connect(f"missing.{release.name}.{suffix}", PORT) == "Name or service not known"
