"""Functions that call AWS's APIs as on AWS: with boto3, without an address, a key or a network."""

import uuid

from support.harness import Cluster, active, invoke, until, zipped
from support.iam import TRUST, document

ACCOUNT = "000000000000"

APP = """
import boto3, json, os, time
from botocore.exceptions import ClientError

ssm, functions = boto3.client("ssm"), boto3.client("lambda")

def handler(event, context):
    if event["do"] == "identity":
        return boto3.client("sts").get_caller_identity()["Arn"]
    if event["do"] == "parameter":
        try:
            ssm.put_parameter(Name=event["name"], Value="v", Type="String", Overwrite=True)
            return ssm.get_parameter(Name=event["name"])["Parameter"]["Value"]
        except ClientError as error:
            return error.response["Error"]["Code"]
    if event["do"] == "call":
        payload = json.dumps({"do": "echo", "text": "x" * event["bytes"]})
        answer = functions.invoke(FunctionName=context.function_name, Payload=payload)
        return len(json.load(answer["Payload"]))
    if event["do"] == "echo":
        return event["text"]
"""


def deploy(client, iam, name):
    """A function whose role may use the parameters below /NAME/, and invoke functions."""
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=TRUST)["Role"]["Arn"]
    parameters = f"arn:aws:ssm:us-east-1:{ACCOUNT}:parameter/{name}/*"
    iam.put_role_policy(RoleName=name, PolicyName="p", PolicyDocument=document("ssm:*Parameter", parameters))
    iam.put_role_policy(RoleName=name, PolicyName="f", PolicyDocument=document("lambda:InvokeFunction"))
    client.create_function(
        FunctionName=name,
        Runtime="python3.11",
        Role=role,
        Handler="app.handler",
        Timeout=60,
        MemorySize=1024,
        Code={"ZipFile": zipped({"app.py": APP})},
    )
    active(client, name)

    def known():
        # Controllers send the credentials of a new role within a second. A sandbox that was sooner has none.
        response, arn = invoke(client, name, {"do": "identity"})
        if "FunctionError" in response:
            client.update_function_configuration(FunctionName=name, Description=uuid.uuid4().hex)
            active(client, name)
            return None
        return arn

    return until(known, "the function has the credentials of its role", every=0.5)


def test_an_unmodified_function_calls_awss_apis_as_its_role(client, iam, name):
    assert deploy(client, iam, name) == f"arn:aws:sts::{ACCOUNT}:assumed-role/{name}/{name}"
    assert invoke(client, name, {"do": "parameter", "name": f"/{name}/a"})[1] == "v"
    assert invoke(client, name, {"do": "parameter", "name": "/others/a"})[1] == "AccessDeniedException"
    # A function calls another with all that an event may have, and gets as much back.
    assert invoke(client, name, {"do": "call", "bytes": 5 << 20})[1] == 5 << 20


def test_an_address_of_the_functions_own_wins(client, iam, name):
    app = "import os\ndef handler(event, context): return os.environ['AWS_ENDPOINT_URL']\n"
    client.create_function(
        FunctionName=name,
        Runtime="python3.11",
        Role=f"arn:aws:iam::{ACCOUNT}:role/demo",
        Handler="app.handler",
        Code={"ZipFile": zipped({"app.py": app})},
        Environment={"Variables": {"AWS_ENDPOINT_URL": "http://own"}},
    )
    active(client, name)
    assert invoke(client, name, {})[1] == "http://own"


def test_functions_use_another_gateway_when_one_has_failed(tmp_path):
    with Cluster(tmp_path, gateways=2) as cluster:
        client = cluster.client()
        deploy(client, cluster.client(service="iam"), "f")
        asked = int(cluster.info["endpoint"].rsplit(":", 1)[1])
        other = next(node for node in cluster.nodes("gateway") if not node["addr"].endswith(f":{asked}"))
        for _ in range(3):
            cluster.kill(other)
            # Connections take turns with the gateways, and each call here has a new one or one that was just broken.
            assert invoke(client, "f", {"do": "identity"})[1].endswith("/f")
            assert invoke(client, "f", {"do": "parameter", "name": "/f/a"})[1] == "v"
            cluster.wait_restarted(other)
            other = next(node for node in cluster.nodes("gateway") if node["id"] == other["id"])
