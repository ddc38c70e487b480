"""HTTP APIs of API Gateway: boto3 creates them, and plain HTTP clients call them."""

import json
import time
import urllib.parse

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from support.apigateway import Issuer, prefix
from support.harness import create, permit_service, until
from support.urls import ask

APP = """
import json

def handler(event, context):
    if "raise" in event.get("rawPath", ""):
        raise RuntimeError("no")
    return {"statusCode": 200, "headers": {"content-type": "application/json"}, "cookies": ["a=1", "b=2"],
            "body": json.dumps(event)}

def allow(event, context):
    return {"isAuthorized": event["headers"].get("token") == "good", "context": {"team": "blue"}}
"""


@pytest.fixture(scope="module")
def apis(cluster):
    return cluster.client(service="apigatewayv2")


@pytest.fixture(scope="module")
def functions(cluster):
    """ARNs of a function that responds with its event, and of an authorizer; API Gateway may invoke both."""
    client, arns = cluster.client(), []
    for name, handler in (("http-api-echo", "app.handler"), ("http-api-allow", "app.allow")):
        arns.append(create(client, name, {"app.py": APP}, handler=handler)["FunctionArn"])
        permit_service(client, name, "apigateway")
    return arns


def test_an_api_of_one_target_responds(cluster, apis, functions):
    api = apis.create_api(Name="quick", ProtocolType="HTTP", Target=functions[0])
    own_host = f"{api['ApiId']}.execute-api.us-east-1.localhost"
    assert api["ApiEndpoint"] == cluster.info["endpoint"].replace("127.0.0.1", own_host)
    response = until(lambda: (found := ask(api["ApiEndpoint"], "/a/b?x=1&x=2")).status == 200 and found, "an answer")
    event = response.json()
    assert (event["version"], event["routeKey"], event["rawPath"]) == ("2.0", "$default", "/a/b")
    assert event["queryStringParameters"] == {"x": "1,2"}
    assert [value for name, value in response.list if name.lower() == "set-cookie"] == ["a=1", "b=2"]
    # The host in AWS's form leads to the same API.
    host = f"{api['ApiId']}.execute-api.{cluster.info['region']}.amazonaws.com"
    assert ask(cluster.info["endpoint"], "/c", headers={"host": host}).json()["requestContext"]["domainName"] == host
    failed = ask(api["ApiEndpoint"], "/raise")
    assert (failed.status, failed.json()) == (500, {"message": "Internal Server Error"})
    apis.delete_api(ApiId=api["ApiId"])
    until(lambda: ask(api["ApiEndpoint"], "/a").status != 200, "the API is gone")


def test_a_document_of_sam_is_deployed(cluster, apis, functions):
    def operation(security):
        uri = f"arn:aws:apigateway:us-east-1:lambda:path/2015-03-31/functions/{functions[0]}/invocations"
        integration = {"type": "aws_proxy", "httpMethod": "POST", "payloadFormatVersion": "2.0", "uri": uri}
        return {"x-amazon-apigateway-integration": integration, "responses": {}, "security": security}

    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    public = {**json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key())), "kid": "k1", "use": "sig"}
    with Issuer() as issuer:
        issuer.pages["/.well-known/openid-configuration"] = json.dumps({"jwks_uri": f"{issuer.url}/keys"})
        issuer.pages["/keys"] = json.dumps({"keys": [public]})
        document = {
            "openapi": "3.0.1",
            "info": {"title": "shop", "version": "1.0"},
            "paths": {
                "/open/{id}": {"get": operation([{"NONE": []}])},
                "/token": {"get": operation([{"Issuer": ["read"]}])},
                "/function": {"get": operation([{"Function": []}])},
            },
            "components": {
                "securitySchemes": {
                    "Issuer": {
                        "type": "oauth2",
                        "x-amazon-apigateway-authorizer": {
                            "type": "jwt",
                            "identitySource": "$request.header.Authorization",
                            "jwtConfiguration": {"issuer": issuer.url, "audience": ["me"]},
                        },
                    },
                    "Function": {
                        "type": "apiKey",
                        "name": "Unused",
                        "in": "header",
                        "x-amazon-apigateway-authorizer": {
                            "type": "request",
                            "authorizerUri": functions[1],
                            "enableSimpleResponses": True,
                            "authorizerPayloadFormatVersion": "2.0",
                            "identitySource": "$request.header.token",
                        },
                    },
                }
            },
            "x-amazon-apigateway-cors": {"allowOrigins": ["https://a.example"], "allowMethods": ["GET"]},
        }
        api = apis.import_api(Body=json.dumps(document), FailOnWarnings=True)["ApiId"]
        apis.create_stage(ApiId=api, StageName="$default", AutoDeploy=True, StageVariables={"color": "red"})
        url = prefix(cluster, api)
        event = until(lambda: (found := ask(url, "/open/7")).status == 200 and found, "an answer").json()
        assert (event["pathParameters"], event["stageVariables"]) == ({"id": "7"}, {"color": "red"})
        assert ask(url, "/nowhere").json() == {"message": "Not Found"}

        def token(**claims):
            claims = {"iss": issuer.url, "aud": "me", "exp": int(time.time()) + 60, "scope": "read", **claims}
            signed = jwt.encode(claims, jwt.Key.load(key, "RS256"), algorithm="RS256", headers={"kid": "k1"})
            return ask(url, "/token", headers={"authorization": f"Bearer {signed}"})

        assert token().json()["requestContext"]["authorizer"]["jwt"]["claims"]["aud"] == "me"
        assert [token(scope="write").status, token(aud="you").status, token(exp=1).status] == [403, 401, 401]
        assert ask(url, "/token").headers["www-authenticate"] == "Bearer"

    allowed = ask(url, "/function", headers={"token": "good"})
    assert allowed.json()["requestContext"]["authorizer"] == {"lambda": {"team": "blue"}}
    assert [ask(url, "/function", headers={"token": "bad"}).status, ask(url, "/function").status] == [403, 401]
    preflight = ask(
        url, "/open/7", "OPTIONS", headers={"origin": "https://a.example", "access-control-request-method": "GET"}
    )
    assert (preflight.status, preflight.headers["access-control-allow-origin"]) == (204, "https://a.example")
    exported = apis.export_api(ApiId=api, Specification="OAS30", OutputType="JSON")["body"].read()
    assert set(json.loads(exported)["paths"]) == set(document["paths"])


def test_routes_with_iam_need_a_signature(cluster, apis, functions):
    api = apis.create_api(Name="signed", ProtocolType="HTTP")["ApiId"]
    integration = apis.create_integration(
        ApiId=api, IntegrationType="AWS_PROXY", IntegrationUri=functions[0], PayloadFormatVersion="2.0"
    )["IntegrationId"]
    apis.create_route(ApiId=api, RouteKey="GET /a", AuthorizationType="AWS_IAM", Target=f"integrations/{integration}")
    apis.create_stage(ApiId=api, StageName="prod")
    apis.create_deployment(ApiId=api, StageName="prod")
    url = f"{prefix(cluster, api)}/prod/a"
    response = until(lambda: (found := ask(url)).status == 403 and found, "a refusal")
    assert response.json() == {"message": "Forbidden"}
    request = botocore.awsrequest.AWSRequest("GET", url, headers={"host": urllib.parse.urlsplit(url).netloc})
    info = cluster.info
    credentials = botocore.credentials.Credentials(info["access_key_id"], info["secret_access_key"])
    botocore.auth.SigV4Auth(credentials, "execute-api", info["region"]).add_auth(request)
    event = ask(url, headers=dict(request.headers)).json()
    assert event["requestContext"]["authorizer"]["iam"]["accessKey"] == info["access_key_id"]
