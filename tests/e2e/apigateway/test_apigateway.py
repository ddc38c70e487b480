"""REST APIs of API Gateway: created by boto3, called by plain HTTP."""

import http.client
import json
import os
import time
import urllib.parse

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from support.apigateway import Issuer, send, uri
from support.harness import create, permit_service, processes, until

# Responds with its event.
ECHO = """
import json

def handler(event, context):
    body = event["body"] or ""
    asked = json.loads(body) if body.startswith("{") else {}
    return asked.get("answer") or {"statusCode": 200, "body": json.dumps(event)}
"""

# Allows the token "let me in" alone.
AUTHORIZER = """
def handler(event, context):
    token = event["authorizationToken"]
    if token == "who":
        raise Exception("Unauthorized")
    effect = "Allow" if token == "let me in" else "Deny"
    statement = {"Action": "execute-api:Invoke", "Effect": effect, "Resource": event["methodArn"]}
    return {"principalId": "me", "context": {"team": "red"}, "policyDocument": {"Version": "2012-10-17", "Statement": [statement]}}
"""

# Responds with twice its number, or fails.
DOUBLE = """
def handler(event, context):
    if event["n"] < 0:
        raise ValueError("negative: " + str(event["n"]))
    return {"twice": 2 * event["n"]}
"""


@pytest.fixture(scope="module")
def apis(cluster):
    return cluster.client(service="apigateway")


@pytest.fixture(scope="module")
def functions(client):
    """The ARNs of the functions. Their policies let API Gateway invoke them."""
    arns = {}
    for name, code in (("api-echo", ECHO), ("api-authorizer", AUTHORIZER), ("api-double", DOUBLE)):
        arns[name] = create(client, name, {"app.py": code})["FunctionArn"]
        permit_service(client, name, "apigateway")
    return arns


def test_an_api_as_sam_writes_it(cluster, apis, functions):
    integration = {"type": "aws_proxy", "httpMethod": "POST", "uri": uri(functions["api-echo"])}
    document = {
        "swagger": "2.0",
        "info": {"version": "1.0", "title": "from-sam"},
        "paths": {
            "/hello/{name}": {"get": {"x-amazon-apigateway-integration": integration, "responses": {}}},
            "/{proxy+}": {
                "x-amazon-apigateway-any-method": {"x-amazon-apigateway-integration": integration, "responses": {}}
            },
            "/closed": {
                "get": {"x-amazon-apigateway-integration": integration, "responses": {}, "security": [{"Own": []}]}
            },
        },
        "securityDefinitions": {
            "Own": {
                "type": "apiKey",
                "name": "Authorization",
                "in": "header",
                "x-amazon-apigateway-authtype": "custom",
                "x-amazon-apigateway-authorizer": {"type": "token", "authorizerUri": uri(functions["api-authorizer"])},
            }
        },
    }
    api = apis.import_rest_api(body=json.dumps(document), parameters={"endpointConfigurationTypes": "REGIONAL"})
    assert api["name"] == "from-sam" and api["endpointConfiguration"]["types"] == ["REGIONAL"]
    apis.create_deployment(restApiId=api["id"], stageName="Prod", variables={"color": "blue"})
    for by_path in (False, True):
        status, headers, event = send(
            cluster, api["id"], "/Prod/hello/you?a=1&a=2", headers={"X-Own": "x"}, by_path=by_path
        )
        assert status == 200 and headers["x-amzn-requestid"]
        assert (event["resource"], event["path"], event["pathParameters"]) == (
            "/hello/{name}",
            "/hello/you",
            {"name": "you"},
        )
        assert event["multiValueQueryStringParameters"] == {"a": ["1", "2"]} and event["stageVariables"] == {
            "color": "blue"
        }
        assert event["headers"]["X-Own"] == "x" and event["requestContext"]["identity"]["sourceIp"] == "127.0.0.1"
    status, _, event = send(cluster, api["id"], "/Prod/a/b/c", "DELETE")
    assert (status, event["httpMethod"], event["pathParameters"]) == (200, "DELETE", {"proxy": "a/b/c"})
    response = {"answer": {"statusCode": 418, "headers": {"X-Tea": "yes"}, "body": "short"}}
    status, headers, body = send(cluster, api["id"], "/Prod/tea", "POST", json.dumps(response))
    assert (status, headers["x-tea"], body) == (418, "yes", b"short")
    status, _, body = send(cluster, api["id"], "/Prod/tea", "POST", json.dumps({"answer": ["no response"]}))
    assert (status, body) == (502, {"message": "Internal server error"})
    for token, expected in ((None, 401), ("who", 401), ("other", 403), ("let me in", 200)):
        status, _, event = send(cluster, api["id"], "/Prod/closed", headers={"Authorization": token} if token else {})
        assert status == expected, event
    assert event["requestContext"]["authorizer"]["team"] == "red"
    assert send(cluster, api["id"], "/Other/hello/you")[0] == 403
    apis.delete_rest_api(restApiId=api["id"])
    assert send(cluster, api["id"], "/Prod/hello/you")[0] in (403, 404)


def test_an_api_created_by_single_operations(cluster, apis, functions):
    api = apis.create_rest_api(name="by-hand")
    place = {
        "restApiId": api["id"],
        "resourceId": apis.create_resource(restApiId=api["id"], parentId=api["rootResourceId"], pathPart="double")[
            "id"
        ],
    }
    post = {**place, "httpMethod": "POST"}
    apis.put_method(**post, authorizationType="NONE", apiKeyRequired=True)
    apis.put_integration(
        **post,
        type="AWS",
        integrationHttpMethod="POST",
        uri=uri(functions["api-double"]),
        requestTemplates={"application/json": '{"n": $input.json("$.number")}'},
    )
    apis.put_integration_response(
        **post, statusCode="200", responseTemplates={"application/json": '{"result": $input.json("$.twice")}'}
    )
    apis.put_integration_response(
        **post,
        statusCode="400",
        selectionPattern="negative.*",
        responseTemplates={"application/json": '{"error": $input.json("$.errorMessage")}'},
    )
    options = {**place, "httpMethod": "OPTIONS"}
    apis.put_method(**options, authorizationType="NONE")
    apis.put_integration(**options, type="MOCK", requestTemplates={"application/json": '{"statusCode": 200}'})
    apis.put_integration_response(
        **options,
        statusCode="204",
        responseParameters={"method.response.header.Access-Control-Allow-Origin": "'*'"},
    )
    apis.create_deployment(restApiId=api["id"], stageName="dev")
    key = apis.create_api_key(name="by-hand", enabled=True)
    plan = apis.create_usage_plan(name="by-hand", apiStages=[{"apiId": api["id"], "stage": "dev"}])
    apis.create_usage_plan_key(usagePlanId=plan["id"], keyId=key["id"], keyType="API_KEY")

    def double(number, **headers):
        status, _, body = send(cluster, api["id"], "/dev/double", "POST", json.dumps({"number": number}), headers)
        return status, body

    with_key = {"x-api-key": key["value"]}
    assert double(4) == (403, {"message": "Forbidden"})
    assert until(lambda: double(4, **with_key) == (200, {"result": 8}), "the key is known")
    assert double(-1, **with_key) == (400, {"error": "negative: -1"})
    status, headers, _ = send(cluster, api["id"], "/dev/double", "OPTIONS", headers={"Origin": "http://a"})
    assert (status, headers["Access-Control-Allow-Origin"]) == (204, "*")
    apis.delete_rest_api(restApiId=api["id"])


# The function is invoked by its own policy, or with the permissions of the client.
@pytest.mark.parametrize("invoker", [{}, {"credentials": "arn:aws:iam::*:user/*"}], ids=["policy", "client"])
def test_a_signed_request(cluster, apis, functions, invoker):
    api = apis.create_rest_api(name="signed")
    place = {"restApiId": api["id"], "resourceId": api["rootResourceId"], "httpMethod": "GET"}
    apis.put_method(**place, authorizationType="AWS_IAM")
    apis.put_integration(
        **place, type="AWS_PROXY", integrationHttpMethod="POST", uri=uri(functions["api-echo"]), **invoker
    )
    apis.create_deployment(restApiId=api["id"], stageName="dev")
    assert send(cluster, api["id"], "/dev/")[0] == 403
    info = cluster.info
    host = f"{api['id']}.execute-api.localhost:{urllib.parse.urlsplit(info['endpoint']).port}"
    request = botocore.awsrequest.AWSRequest("GET", f"http://{host}/dev/", headers={"Host": host})
    credentials = botocore.credentials.Credentials(info["access_key_id"], info["secret_access_key"])
    botocore.auth.SigV4Auth(credentials, "execute-api", info["region"]).add_auth(request)
    status, _, event = send(cluster, api["id"], "/dev/", headers=dict(request.headers))
    assert status == 200, event
    assert event["requestContext"]["identity"]["accessKey"] == info["access_key_id"]
    apis.delete_rest_api(restApiId=api["id"])


# Writes its response in two parts, the second one when its file is gone.
STREAM = """
const fs = require("fs");
const { setTimeout: wait } = require("timers/promises");

exports.handler = awslambda.streamifyResponse(async (event, stream) => {
  stream = awslambda.HttpResponseStream.from(stream, { statusCode: 203, headers: { "x-path": event.path } });
  fs.writeFileSync("/tmp/api-stream", "");
  stream.write("first;");
  while (fs.existsSync("/tmp/api-stream")) await wait(20);
  stream.end("second");
});
"""


def test_a_response_is_streamed_to_the_owner_of_a_token(cluster, client, apis):
    function = create(
        client, "api-stream", {"index.js": STREAM}, handler="index.handler", runtime="nodejs22.x", Timeout=20
    )["FunctionArn"]
    permit_service(client, "api-stream", "apigateway")
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    public = {**json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key())), "kid": "k1", "use": "sig"}
    with Issuer() as issuer:
        issuer.pages["/.well-known/openid-configuration"] = json.dumps({"jwks_uri": f"{issuer.url}/keys"})
        issuer.pages["/keys"] = json.dumps({"keys": [public]})
        api = apis.create_rest_api(name="streamed")
        authorizer = apis.create_authorizer(
            restApiId=api["id"],
            name="pool",
            type="COGNITO_USER_POOLS",
            providerARNs=[issuer.url],
            identitySource="method.request.header.Authorization",
        )
        place = {"restApiId": api["id"], "resourceId": api["rootResourceId"], "httpMethod": "GET"}
        apis.put_method(
            **place, authorizationType="COGNITO_USER_POOLS", authorizerId=authorizer["id"], authorizationScopes=["read"]
        )
        streaming = (
            f"arn:aws:apigateway:us-east-1:lambda:path/2021-11-15/functions/{function}/response-streaming-invocations"
        )
        apis.put_integration(
            **place, type="AWS_PROXY", integrationHttpMethod="POST", uri=streaming, responseTransferMode="STREAM"
        )
        apis.create_deployment(restApiId=api["id"], stageName="dev")

        def token(**claims):
            claims = {"iss": issuer.url, "exp": int(time.time()) + 60, "scope": "a read", **claims}
            return {
                "Authorization": jwt.encode(
                    claims, jwt.Key.load(key, "RS256"), algorithm="RS256", headers={"kid": "k1"}
                )
            }

        for headers, text in (
            ({}, "Unauthorized"),
            (token(scope="a"), "Unauthorized"),
            (token(exp=1), "The incoming token has expired"),
        ):
            status, _, body = send(cluster, api["id"], "/dev/", headers=headers)
            assert (status, body) == (401, {"message": text})
        gateway = urllib.parse.urlsplit(cluster.info["endpoint"])
        connection = http.client.HTTPConnection(gateway.hostname, gateway.port, timeout=60)
        connection.request("GET", f"/_aws/execute-api/{api['id']}/dev/", headers=token())
        response = connection.getresponse()
        assert (response.status, response.headers["x-path"]) == (203, "/")
        assert response.read1(6) == b"first;"
        # The first part is here while the function still holds back the second.
        os.unlink(f"/proc/{processes('api-stream')[0]}/root/tmp/api-stream")
        assert response.read() == b"second"
        connection.close()
    apis.delete_rest_api(restApiId=api["id"])
