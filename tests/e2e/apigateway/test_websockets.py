"""WebSocket APIs of API Gateway: a real client, and functions' messages by `@connections` at any gateway."""

import json

import botocore.exceptions
import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import connect

from support.harness import Cluster, create, permit_service, until

APP = """
import boto3, json

def handler(event, context):
    at = event["requestContext"]
    if at["eventType"] == "CONNECT":
        token = (event.get("queryStringParameters") or {}).get("token")
        return {"statusCode": 200 if token == "good" else 401}
    if event.get("body") == "call me":
        management = boto3.client("apigatewaymanagementapi", endpoint_url=f"https://{at['domainName']}/{at['stage']}")
        management.post_to_connection(ConnectionId=at["connectionId"], Data=b"called")
    return {"statusCode": 200, "body": json.dumps({"route": at["routeKey"], "id": at["connectionId"], "body": event.get("body")})}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("sockets"), gateways=2) as cluster:
        yield cluster.with_role()


def test_a_client_talks_to_functions_and_they_to_it(cluster):
    functions, apis = cluster.client(), cluster.client(service="apigatewayv2")
    arn = create(functions, "chat", {"app.py": APP}, MemorySize=1024, Timeout=30)["FunctionArn"]
    permit_service(functions, "chat", "apigateway")
    api = apis.create_api(Name="chat", ProtocolType="WEBSOCKET", RouteSelectionExpression="$request.body.action")
    assert api["ApiEndpoint"].startswith("ws://")
    api, address = api["ApiId"], api["ApiEndpoint"]
    integration = apis.create_integration(ApiId=api, IntegrationType="AWS_PROXY", IntegrationUri=arn)["IntegrationId"]
    for key in ("$connect", "$disconnect", "$default", "hello"):
        route = apis.create_route(ApiId=api, RouteKey=key, Target=f"integrations/{integration}")["RouteId"]
        if not key.endswith("connect"):
            apis.create_route_response(ApiId=api, RouteId=route, RouteResponseKey="$default")
    apis.create_stage(ApiId=api, StageName="prod", AutoDeploy=True)

    def opened():
        return connect(f"{address}/prod?token=good")

    with until(opened, "the stage is known") as client:
        client.send(json.dumps({"action": "hello"}))
        response = json.loads(client.recv(timeout=30))
        assert response["route"] == "hello"
        client.send("anything")
        assert json.loads(client.recv(timeout=30))["route"] == "$default"
        client.send("call me")
        assert client.recv(timeout=30) == "called"
        assert json.loads(client.recv(timeout=30))["body"] == "call me"
        # Both gateways reach the client, though one alone has its connection.
        endpoints = [f"http://{node['addr']}" for node in cluster.nodes("gateway")]
        assert len(endpoints) == 2
        for endpoint in endpoints:
            management = cluster.client(f"{endpoint}/_aws/execute-api/{api}/prod", service="apigatewaymanagementapi")
            management.post_to_connection(ConnectionId=response["id"], Data=endpoint.encode())
            assert client.recv(timeout=30) == endpoint
            assert management.get_connection(ConnectionId=response["id"])["Identity"]["SourceIp"] == "127.0.0.1"
        management.delete_connection(ConnectionId=response["id"])
        with pytest.raises(ConnectionClosed):
            client.recv(timeout=30)

    def is_closed():
        # Not pytest.raises, whose failure `until` would not catch.
        try:
            management.post_to_connection(ConnectionId=response["id"], Data=b"x")
        except botocore.exceptions.ClientError as error:
            return error.response["Error"]["Code"] == "GoneException"

    until(is_closed, "the connection is gone")
    with pytest.raises(InvalidStatus) as refused:
        connect(f"{address}/prod?token=bad")
    assert refused.value.response.status_code == 401
