"""Reads a node's Prometheus metrics, and CloudWatch metrics."""

import datetime
import http.client


def series(node, name, **labels):
    """The values of a metric's series that have these labels, of a node's admin port."""
    connection = http.client.HTTPConnection(node["admin_addr"], timeout=2)
    try:
        connection.request("GET", "/metrics")
        text = connection.getresponse().read().decode()
    finally:
        connection.close()
    lines = [line for line in text.splitlines() if line.split("{")[0].split(" ")[0] == name]
    if not lines:
        # A metric with labels appears with its first value, so `until` may wait for it.
        raise LookupError(f"{name} is not among the metrics of {node['role']} {node['id']}")
    pairs = [f'{label}="{value}"' for label, value in labels.items()]
    return [float(line.rsplit(" ", 1)[1]) for line in lines if all(pair in line for pair in pairs)]


def metric(node, name):
    """The value of a metric without labels, or the sum over its labels, of a node's admin port."""
    return sum(series(node, name))


def cloudwatch_maximum(cluster, namespace, name, **dimensions):
    """The largest value of a CloudWatch metric in the last hour, or 0."""
    return max(statistics(cluster, "Maximum", namespace, name, dimensions), default=0)


def lambda_sum(cluster, name, **dimensions):
    """The sum of a metric of Lambda in the last hour."""
    return sum(statistics(cluster, "Sum", "AWS/Lambda", name, dimensions))


def statistics(cluster, statistic, namespace, name, dimensions):
    """A statistic of each minute of the last hour, from GetMetricStatistics."""
    now = datetime.datetime.now(datetime.UTC)
    points = cluster.client(service="cloudwatch").get_metric_statistics(
        Namespace=namespace,
        MetricName=name,
        Dimensions=[{"Name": key, "Value": value} for key, value in dimensions.items()],
        StartTime=now - datetime.timedelta(hours=1),
        EndTime=now + datetime.timedelta(minutes=1),
        Period=60,
        Statistics=[statistic],
    )["Datapoints"]
    return [point[statistic] for point in points]
