"""Requests for AWS services that Hearth does not have: each client reads the rejection in its own protocol."""

import subprocess

import botocore
import pytest

from support import errors
from support.harness import ROOT, Cluster

# An operation without input, and the service's name in credential scopes where that is another one.
# A service that Hearth gets is taken off these lists.
CALLS = [
    ("cloudfront", "list_functions"),
    ("dynamodb", "list_tables"),
    ("emr", "list_clusters", "elasticmapreduce"),
    ("route53", "list_hosted_zones"),
    ("s3", "list_buckets"),
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A cluster without servers of S3 and DynamoDB."""
    with Cluster(tmp_path_factory.mktemp("bare"), extra=["--no-storage"]) as cluster:
        yield cluster


def refusal(name):
    return 501, "NotImplemented", f"Hearth does not have the service {name}. "


def refused(call, **members):
    """The rejection without the list of services that Hearth has."""
    status, code, text = errors.refused(call, **members)
    return status, code, text.partition("It has: ")[0]


@pytest.mark.parametrize(
    "service, call, scope", [(*call, call[0])[:3] for call in CALLS], ids=[call[0] for call in CALLS]
)
def test_the_error_names_the_service_that_is_missing(cluster, service, call, scope):
    assert refused(getattr(cluster.client(service=service), call)) == refusal(scope)


def test_the_list_of_distributions_is_empty(cluster):
    listed = cluster.client(service="cloudfront").list_distributions()["DistributionList"]
    assert listed == {"Marker": "", "MaxItems": 100, "IsTruncated": False, "Quantity": 0}


def test_a_body_that_waits_for_a_go_ahead_is_not_sent(cluster):
    put = cluster.client(service="s3").put_object
    assert refused(put, Bucket="b", Key="k", Body=b"x" * 3_000_000) == refusal("s3")


def test_an_unsigned_request_names_its_service_in_the_target(cluster):
    client = cluster.client(service="cognito-identity", signature_version=botocore.UNSIGNED)
    found = refused(client.get_id, IdentityPoolId="us-east-1:12345678-1234-1234-1234-123456789012")
    assert found == refusal("AWSCognitoIdentityService")


@pytest.mark.parametrize(
    "words, operation, name",
    [
        ("dynamodb list-tables", "ListTables", "dynamodb"),
        ("s3 ls", "ListBuckets", "s3"),
        ("rds describe-db-instances", "DescribeDBInstances", "rds"),
    ],
)
def test_the_aws_cli_prints_the_rejection(cluster, words, operation, name):
    command = [str(ROOT / ".venv/bin/aws"), "--endpoint-url", cluster.info["endpoint"], *words.split()]
    done = subprocess.run(command, env=cluster.env(), capture_output=True, text=True, timeout=120)
    assert done.returncode != 0
    _, code, text = refusal(name)
    assert f"An error occurred ({code}) when calling the {operation} operation: {text}" in done.stderr
