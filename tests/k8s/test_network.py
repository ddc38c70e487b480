"""A function in a private network, which the workers' pods reach by an additional interface (docs/services/vpc.md).

The values must give the workers that interface. NETWORK has the options of `hearth networks add`
for it. PEER is the HOST:PORT of a server in that network.
"""

import os

from chart import client
from support.harness import collected_if, create, invoke, until

APP = """
import socket
def handler(event, context):
    try:
        with socket.create_connection(event["peer"].split(":"), timeout=3) as connection:
            return connection.getsockname()[0]
    except OSError:
        return None
"""


@collected_if(os.environ.get("NETWORK") and os.environ.get("PEER"))
def test_a_function_reaches_the_network_of_an_additional_interface(release):
    print(release.operate(f"networks add factory {os.environ['NETWORK']}"))
    with release.forwarded() as env:
        functions, ec2 = client(env, "lambda"), client(env, "ec2")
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
