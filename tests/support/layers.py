"""Publishes layers, and creates clients of other accounts to share them with."""

from support.harness import zipped
from support.principals import as_somebody


def publish(client, name, files, **members):
    return client.publish_layer_version(LayerName=name, Content={"ZipFile": zipped(files)}, **members)


def account(cluster, number):
    return as_somebody(cluster, "lambda", {"AccessKeyId": number, "SecretAccessKey": "x"})
