"""Publishes layers, and creates clients of other accounts to share them with."""

import boto3
import botocore.config

from support.harness import zipped


def publish(client, name, files, **members):
    return client.publish_layer_version(LayerName=name, Content={"ZipFile": zipped(files)}, **members)


def account(cluster, number):
    return boto3.client(
        "lambda",
        endpoint_url=cluster.info["endpoint"],
        region_name="us-east-1",
        aws_access_key_id=number,
        aws_secret_access_key="x",
        config=botocore.config.Config(retries={"max_attempts": 0}),
    )
