"""Reads a node's Prometheus metrics."""

import http.client


def metric(node, name):
    """The value of a metric without labels, or the sum over its labels, of a node's admin port."""
    connection = http.client.HTTPConnection(node["admin_addr"], timeout=2)
    try:
        connection.request("GET", "/metrics")
        text = connection.getresponse().read().decode()
    finally:
        connection.close()
    lines = [line for line in text.splitlines() if line.split("{")[0].split(" ")[0] == name]
    assert lines, f"{name} is not among the metrics of {node['role']} {node['id']}"
    return sum(float(line.rsplit(" ", 1)[1]) for line in lines)
