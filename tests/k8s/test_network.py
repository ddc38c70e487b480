"""A function in a private network, which the workers' pods reach by an additional interface (docs/services/vpc.md).

The values must give the workers that interface. NETWORK has the options of `hearth networks add`
for it. PEER is the HOST:PORT of a server in that network.
"""

import base64
import contextlib
import os
import re
import subprocess

import boto3
import pytest

from support.harness import create, invoke, until  # noqa: E402

pytestmark = pytest.mark.skipif(
    not (os.environ.get("NETWORK") and os.environ.get("PEER")), reason="NETWORK and PEER are not set"
)

APP = """
import socket
def handler(event, context):
    try:
        with socket.create_connection(event["peer"].split(":"), timeout=3) as connection:
            return connection.getsockname()[0]
    except OSError:
        return None
"""


@contextlib.contextmanager
def clients(release):
    """Creates clients of boto3 for the release's Service."""
    root = {key: base64.b64decode(value).decode() for key, value in release.secrets()["hearth-root"].items()}
    session = boto3.Session(root["access-key-id"], root["secret-access-key"], region_name="us-east-1")
    with subprocess.Popen(
        ["kubectl", "-n", release.name, "port-forward", "service/hearth", ":9100"], stdout=subprocess.PIPE, text=True
    ) as forward:
        try:
            address = re.search(r"127\.0\.0\.1:\d+", forward.stdout.readline())[0]
            yield lambda service: session.client(service, endpoint_url=f"http://{address}")
        finally:
            forward.terminate()


def test_a_function_reaches_the_network_of_an_additional_interface(release):
    print(release.operate(f"networks add factory {os.environ['NETWORK']}"))
    with clients(release) as client:
        functions, ec2 = client("lambda"), client("ec2")
        (subnet,) = ec2.describe_subnets(Filters=[{"Name": "tag:Name", "Values": ["factory"]}])["Subnets"]
        group = ec2.create_security_group(GroupName="inside", Description="of a test", VpcId=subnet["VpcId"])["GroupId"]
        create(
            functions,
            "inside",
            {"app.py": APP},
            Timeout=30,
            VpcConfig={"SubnetIds": [subnet["SubnetId"]], "SecurityGroupIds": [group]},
        )
        call = lambda: invoke(functions, "inside", {"peer": os.environ["PEER"]})[1]
        address = call()
        print(f"the function has the address {address}")
        found = ec2.describe_network_interfaces(Filters=[{"Name": "group-id", "Values": [group]}])["NetworkInterfaces"]
        assert address in [one["PrivateIpAddress"] for interface in found for one in interface["PrivateIpAddresses"]]
        ec2.revoke_security_group_egress(
            GroupId=group, IpPermissions=[{"IpProtocol": "-1", "IpRanges": [{"CidrIp": "0.0.0.0/0"}]}]
        )
        until(lambda: call() is None, "the security group closes the way")
        functions.delete_function(FunctionName="inside")
