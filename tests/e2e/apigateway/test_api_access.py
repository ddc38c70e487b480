"""API Gateway gives a narrow user no more rights than the user's policies do: roles, paths, outbound requests,
domains."""

import contextlib
import json
import pathlib
import urllib.parse
import uuid

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest
from botocore.exceptions import ClientError

from support.apigateway import Issuer, prefix, uri
from support.harness import create, until
from support.principals import allow, as_somebody, create_role, policy
from support.urls import ask

SERVICE = "apigateway.amazonaws.com"
READ_SECRET = "arn:aws:apigateway:us-east-1:secretsmanager:action/GetSecretValue"

# As an authorizer it allows all paths but one. As an integration it returns the ARN that the authorizer saw.
APP = """
def handler(event, context):
    arn = event.get("routeArn") or event.get("methodArn")
    if not arn:
        return {"statusCode": 200, "body": "tenant " + str(event.get("requestContext", {}).get("authorizer"))}
    statements = [{"Action": "execute-api:Invoke", "Effect": effect, "Resource": resource}
                  for effect, resource in (("Allow", "*"), ("Deny", "arn:aws:execute-api:*:*:*/*/GET/users/9"))]
    return {"principalId": "me", "context": {"arn": arn}, "policyDocument": {"Version": "2012-10-17", "Statement": statements}}
"""


@pytest.fixture(scope="module")
def rest(cluster):
    return cluster.client(service="apigateway")


@pytest.fixture(scope="module")
def http(cluster):
    return cluster.client(service="apigatewayv2")


@pytest.fixture(scope="module")
def function(client):
    arn = create(client, "api-access", {"app.py": APP})["FunctionArn"]
    client.add_permission(FunctionName=arn, StatementId="api", Action="lambda:InvokeFunction", Principal=SERVICE)
    return arn


def user(cluster, *statements):
    iam, name = cluster.client(service="iam"), f"u-{uuid.uuid4().hex[:10]}"
    iam.create_user(UserName=name)
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(*statements))
    return iam.create_access_key(UserName=name)["AccessKey"]


def role(cluster, action, service=SERVICE):
    return create_role(cluster, {"Service": service}, allow(action))


def rejected(text, call, **arguments):
    with pytest.raises(ClientError, match=text):
        call(**arguments)


def method(rest, **members):
    """A new REST API with the method `GET /`, as the arguments that name the method."""
    api = rest.create_rest_api(name="access", **members)
    place = {"restApiId": api["id"], "resourceId": api["rootResourceId"], "httpMethod": "GET"}
    rest.put_method(**place, authorizationType="NONE")
    return place


def integrate(rest, place, **members):
    rest.put_integration(**place, type="AWS", integrationHttpMethod="POST", **members)
    rest.put_integration_response(**place, statusCode="200")


def replace(path, value):
    return [{"op": "replace", "path": path, "value": value}]


def test_each_use_of_a_role_in_a_rest_api_needs_pass_role(cluster, rest, name, function):
    cluster.client(service="secretsmanager").create_secret(Name=name, SecretString="hush")
    admin, mine = role(cluster, "*"), role(cluster, "sqs:*")
    to_api_gateway = {"StringEquals": {"iam:PassedToService": SERVICE}}
    key = user(cluster, allow("apigateway:*"), allow("iam:PassRole", mine, Condition=to_api_gateway))
    narrow = as_somebody(cluster, "apigateway", key)
    place = method(rest)
    api = {"restApiId": place["restApiId"]}
    read = {"uri": READ_SECRET, "requestTemplates": {"application/json": '{"SecretId": "$stageVariables.secret"}'}}
    integrate(rest, place, credentials=admin, **read)
    rest.create_deployment(**api, stageName="dev", variables={"secret": name})
    until(lambda: b"hush" in ask(prefix(cluster, api["restApiId"]), "/dev/").body, "the role reads the secret")

    other = {**place, "httpMethod": "POST"}
    narrow.put_method(**other, authorizationType="NONE")
    for credentials in (admin, admin + "${stageVariables.:user/}", mine + "${stageVariables.x}"):
        rejected("PassRole", integrate, rest=narrow, place=other, credentials=credentials, **read)
    narrow.delete_method(**other)
    narrow.update_integration(**place, patchOperations=replace("/timeoutInMillis", "9000"))
    for patch in (replace("/uri", uri(function)), replace("/requestTemplates/application~1json", "{}")):
        rejected("PassRole", narrow.update_integration, **place, patchOperations=patch)
    rejected("PassRole", narrow.update_stage, **api, stageName="dev", patchOperations=replace("/variables/secret", "x"))
    rejected("PassRole", narrow.create_deployment, **api, stageName="mine", variables={"secret": "x"})
    rejected("PassRole", narrow.test_invoke_method, **place, stageVariables={"secret": name})
    rejected("PassRole", narrow.create_rest_api, name="copy", cloneFrom=api["restApiId"])
    rejected("PassRole", narrow.update_account, patchOperations=replace("/cloudwatchRoleArn", admin))
    rejected(
        "PassRole",
        narrow.create_authorizer,
        **api,
        name="a",
        type="TOKEN",
        authorizerUri=uri(function),
        identitySource="method.request.header.a",
        authorizerCredentials=admin,
    )
    log_group = "arn:aws:logs:us-east-1:000000000000:log-group:audit"
    rejected(
        "logs:",
        narrow.update_stage,
        **api,
        stageName="dev",
        patchOperations=replace("/accessLogSettings/destinationArn", log_group),
    )

    # The role must trust API Gateway, and its policies decide.
    for client, credentials in (
        (narrow, mine),
        (rest, role(cluster, "*", "lambda.amazonaws.com")),
        (rest, admin + "x"),
    ):
        integrate(client, place, credentials=credentials, **read)
        assert "hush" not in client.test_invoke_method(**place, stageVariables={"secret": name})["body"]


def test_each_use_of_a_role_in_an_http_api_needs_pass_role(cluster, http, function):
    admin = role(cluster, "*")
    narrow = as_somebody(cluster, "apigatewayv2", user(cluster, allow("apigateway:*")))
    api = http.create_api(Name="access", ProtocolType="HTTP", Target=function, CredentialsArn=admin)["ApiId"]
    integration = {"IntegrationType": "AWS_PROXY", "IntegrationUri": function, "PayloadFormatVersion": "2.0"}
    narrow.create_integration(ApiId=api, **integration)
    rejected("PassRole", narrow.create_integration, ApiId=api, CredentialsArn=admin, **integration)
    rejected("PassRole", narrow.update_api, ApiId=api, Target=function + "-other")
    extension = {"type": "aws_proxy", "uri": function, "payloadFormatVersion": "2.0", "credentials": admin}
    body = json.dumps({"openapi": "3.0.1", "paths": {"/": {"get": {"x-amazon-apigateway-integration": extension}}}})
    rejected("PassRole", narrow.reimport_api, ApiId=api, Body=body)
    rejected("PassRole", narrow.import_api, Body=body)
    http.update_api(ApiId=api, Target=function + ":${stageVariables.alias}")
    rejected("PassRole", narrow.update_stage, ApiId=api, StageName="$default", StageVariables={"alias": "x"})


def test_an_event_invocation_needs_the_policy_of_the_function(cluster, client, rest, name, function):
    closed = create(client, name, {"app.py": APP})["FunctionArn"]
    for target, status in ((function, 200), (closed, 500)):
        place = method(rest)
        integrate(
            rest,
            place,
            uri=uri(target),
            requestParameters={"integration.request.header.X-Amz-Invocation-Type": "'Event'"},
        )
        rest.create_deployment(restApiId=place["restApiId"], stageName="dev")
        assert ask(prefix(cluster, place["restApiId"]), "/dev/").status == status
        assert rest.test_invoke_method(**place)["status"] == status


def test_the_role_of_a_streamed_integration_decides(cluster, rest, function):
    streamed = (
        uri(function).replace("2015-03-31", "2021-11-15").replace("/invocations", "/response-streaming-invocations")
    )
    for action, is_denied in (("lambda:InvokeFunction", False), ("sqs:*", True)):
        place = method(rest)
        rest.put_integration(
            **place,
            type="AWS_PROXY",
            integrationHttpMethod="POST",
            uri=streamed,
            responseTransferMode="STREAM",
            credentials=role(cluster, action),
        )
        rest.create_deployment(restApiId=place["restApiId"], stageName="dev")
        assert (ask(prefix(cluster, place["restApiId"]), "/dev/").status == 500) == is_denied


def test_the_role_of_the_account_writes_access_logs(cluster, rest, name):
    logs, writer = cluster.client(service="logs"), role(cluster, "logs:*")
    deny = {**allow("logs:*", f"arn:aws:logs:*:*:log-group:{name}-closed:*"), "Effect": "Deny"}
    cluster.client(service="iam").put_role_policy(
        RoleName=writer.split("/")[1], PolicyName="d", PolicyDocument=policy(deny)
    )
    narrow = as_somebody(cluster, "apigateway", user(cluster, allow("apigateway:*")))
    place = method(rest)
    rest.put_integration(**place, type="MOCK")
    rest.update_account(patchOperations=replace("/cloudwatchRoleArn", writer))
    try:
        for stage in ("closed", "open"):
            logs.create_log_group(logGroupName=f"{name}-{stage}")
            narrow.create_deployment(restApiId=place["restApiId"], stageName=stage)
            patches = replace(
                "/accessLogSettings/destinationArn", f"arn:aws:logs:us-east-1:000000000000:log-group:{name}-{stage}"
            )
            patches += replace("/accessLogSettings/format", "$context.requestId")
            narrow.update_stage(restApiId=place["restApiId"], stageName=stage, patchOperations=patches)
            ask(prefix(cluster, place["restApiId"]), f"/{stage}/")
        until(lambda: logs.filter_log_events(logGroupName=f"{name}-open")["events"], "a line of the access log")
        assert not logs.filter_log_events(logGroupName=f"{name}-closed")["events"]
        rejected("logs:", narrow.update_account, patchOperations=replace("/cloudwatchRoleArn", ""))
    finally:
        rest.update_account(patchOperations=replace("/cloudwatchRoleArn", ""))


@pytest.mark.parametrize("key", ["GET /users/{id}", "ANY /{proxy+}", "$default"])
def test_policies_of_an_http_api_see_the_real_path(cluster, http, function, key):
    api = http.create_api(Name="paths", ProtocolType="HTTP", Target=function, RouteKey=key)["ApiId"]
    route = {"ApiId": api, "RouteId": http.get_routes(ApiId=api)["Items"][0]["RouteId"]}
    authorizer = http.create_authorizer(
        ApiId=api,
        Name="a",
        AuthorizerType="REQUEST",
        AuthorizerUri=function,
        AuthorizerPayloadFormatVersion="2.0",
        IdentitySource=["$request.header.token"],
        AuthorizerResultTtlInSeconds=300,
    )["AuthorizerId"]
    http.update_route(**route, AuthorizationType="CUSTOM", AuthorizerId=authorizer)
    url, token = prefix(cluster, api), {"token": "a"}
    assert f"{api}/$default/GET/users/8" in ask(url, "/users/8", headers=token).body.decode()
    for path in ("/users/9", "/users/%39"):
        assert ask(url, path, headers=token).status == 403
    for path in ("/users/9/", "/users//9", "/users/8/../9", "/users/8%2F%2e%2e%2F9"):
        assert ask(url, path, headers=token).status in (403, 404), path

    http.update_route(**route, AuthorizationType="AWS_IAM")
    from_here = {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}
    access = user(
        cluster,
        allow("execute-api:Invoke", Condition=from_here),
        {**allow("execute-api:Invoke", f"arn:aws:execute-api:*:*:{api}/*/GET/users/9"), "Effect": "Deny"},
    )
    credentials = botocore.credentials.Credentials(access["AccessKeyId"], access["SecretAccessKey"])
    for path, status in (("/users/8", 200), ("/users/9", 403)):
        request = botocore.awsrequest.AWSRequest("GET", url + path)
        botocore.auth.SigV4Auth(credentials, "execute-api", cluster.info["region"]).add_auth(request)
        assert ask(url, path, headers=dict(request.headers)).status == status


def test_settings_that_restrict_access_are_enforced_or_rejected(cluster, rest, http, function):
    operation = {
        "x-amazon-apigateway-integration": {"type": "aws_proxy", "uri": uri(function), "payloadFormatVersion": "2.0"}
    }
    openapi = {"openapi": "3.0.1", "info": {"title": "a"}, "paths": {"/users/{id}": {"get": operation}}}
    document = policy(
        allow("execute-api:Invoke", Principal="*"),
        {**allow("execute-api:Invoke", "execute-api:/dev/GET/users/9", Principal="*"), "Effect": "Deny"},
    )
    api = rest.import_rest_api(body=json.dumps({**openapi, "x-amazon-apigateway-policy": document}))["id"]
    rest.create_deployment(restApiId=api, stageName="dev")
    statuses = [ask(prefix(cluster, api), f"/dev/users/{id}").status for id in ("8", "9", "%39", "9/")]
    assert statuses == [200, 403, 403, 403]
    rest.update_rest_api(restApiId=api, patchOperations=replace("/endpointConfiguration/types/EDGE", "PRIVATE"))
    assert ask(prefix(cluster, api), "/dev/users/8").status == 403

    servers = [{"url": "/", "x-amazon-apigateway-endpoint-configuration": {"disableExecuteApiEndpoint": True}}]
    body = json.dumps({**openapi, "servers": servers})
    assert rest.import_rest_api(body=body)["disableExecuteApiEndpoint"]
    api = http.import_api(Body=body)["ApiId"]
    http.create_stage(ApiId=api, StageName="$default", AutoDeploy=True)
    assert ask(prefix(cluster, api), "/users/8").status == 404

    api = http.create_api(Name="a", ProtocolType="WEBSOCKET", RouteSelectionExpression="$request.body.a")["ApiId"]
    rejected("API keys", http.create_route, ApiId=api, RouteKey="$connect", ApiKeyRequired=True)
    rejected("connect route only", http.create_route, ApiId=api, RouteKey="send", AuthorizationType="AWS_IAM")
    domain = {"DomainName": "mutual.example.com"}
    http.create_domain_name(**domain)
    rejected("mutual TLS", http.update_domain_name, **domain, MutualTlsAuthentication={"TruststoreUri": "s3://a/b"})


def listening_ports(pid):
    """The TCP ports that a process and its children listen on in this network namespace."""
    rows = [row.split() for row in pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:]]
    listening = {f"socket:[{row[9]}]": int(row[1].split(":")[1], 16) for row in rows if row[3] == "0A"}
    ports, pids = set(), [pid]
    for one in pids:
        for path in (*pathlib.Path(f"/proc/{one}").glob("task/*/children"), *pathlib.Path(f"/proc/{one}").glob("fd/*")):
            with contextlib.suppress(OSError):
                if path.name == "children":
                    pids += path.read_text().split()
                else:
                    ports.add(listening.get(str(path.readlink())))
    return ports - {None}


def test_an_integration_reaches_no_port_of_the_cluster(cluster, http):
    api = http.create_api(
        Name="proxy", ProtocolType="HTTP", Target="http://${stageVariables.host}/{path}", RouteKey="GET /{path+}"
    )

    def through(host, path):
        http.update_stage(ApiId=api["ApiId"], StageName="$default", StageVariables={"host": host})
        return ask(api["ApiEndpoint"], path).status

    with Issuer() as server:
        server.pages["/9"] = "nine"
        host = f"localhost:{server.server.server_port}"
        # The server gets the path that was authorized: it is not decoded twice.
        assert [through(host, path) for path in ("/9", "/9%3F", "/%2539")] == [200, 404, 404]
    ports = listening_ports(cluster.process.pid)
    assert len(ports) >= 7, "two ports of each role, and one of the storage"
    for port in ports:
        for host in ("127.0.0.1", "localhost", "0.0.0.0", "[::ffff:127.0.0.1]", "2130706433"):
            assert through(f"{host}:{port}", "/metrics") == 500, (host, port)


def test_an_integration_reaches_an_api_of_the_cluster_but_not_forever(http):
    with Issuer() as server:
        server.pages["/"] = "inner"
        inner = http.create_api(
            Name="inner", ProtocolType="HTTP", Target=f"http://localhost:{server.server.server_port}"
        )
        outer = http.create_api(Name="outer", ProtocolType="HTTP", Target=inner["ApiEndpoint"])
        assert ask(outer["ApiEndpoint"], "/").body == b"inner"
        [integration] = http.get_integrations(ApiId=inner["ApiId"])["Items"]
        http.update_integration(
            ApiId=inner["ApiId"], IntegrationId=integration["IntegrationId"], IntegrationUri=outer["ApiEndpoint"]
        )
        # Each hop adds to the headers, so the loop ends at their size limit.
        assert ask(outer["ApiEndpoint"], "/").status == 431


def test_a_custom_domain_captures_no_request_to_the_cluster(cluster, rest, http, function, name):
    endpoint, zone = cluster.info["endpoint"], f"{name}.example.com"
    place = method(rest)
    rest.put_method(**{**place, "httpMethod": "ANY"}, authorizationType="NONE")
    for verb in ("GET", "ANY"):
        rest.put_integration(
            **{**place, "httpMethod": verb}, type="AWS_PROXY", integrationHttpMethod="POST", uri=uri(function)
        )
    rest.create_deployment(restApiId=place["restApiId"], stageName="dev")
    rest.create_domain_name(domainName=f"*.{zone}")
    rest.create_base_path_mapping(domainName=f"*.{zone}", restApiId=place["restApiId"], stage="dev")
    cognito = cluster.client(service="cognito-idp")
    pool = cognito.create_user_pool(PoolName=name)["UserPool"]["Id"]
    app = cognito.create_user_pool_client(
        UserPoolId=pool, ClientName="a", ExplicitAuthFlows=["ALLOW_USER_PASSWORD_AUTH"]
    )
    for domain in (name, f"login.{zone}"):
        cognito.create_user_pool_domain(Domain=domain, UserPoolId=pool)
    sign_in = {
        "AuthFlow": "USER_PASSWORD_AUTH",
        "ClientId": app["UserPoolClient"]["ClientId"],
        "AuthParameters": {"USERNAME": "nobody", "PASSWORD": "hush"},
    }
    form = {"content-type": "application/x-www-form-urlencoded"}
    web_identity = urllib.parse.urlencode(
        {"Action": "AssumeRoleWithWebIdentity", "Version": "2011-06-15", "WebIdentityToken": "hush"}
    )

    # The gateway does not know that clients use this name for the cluster.
    for host in (f"cloud.{zone}", f"CLOUD.{zone}.:9100"):

        def send(path, verb="GET", body=None, host=host, **headers):
            return ask(endpoint, path, verb, body, {"host": host, **headers})

        assert send("/", "POST", "a=b", **form).body.startswith(b"tenant")
        target = {
            "x-amz-target": "AWSCognitoIdentityProviderService.InitiateAuth",
            "content-type": "application/x-amz-json-1.1",
        }
        assert "Exception" in send("/", "POST", sign_in, **target).json()["__type"]
        assert send(f"/{pool}/.well-known/jwks.json").json()["keys"]
        assert not send("/", "POST", web_identity, **form).body.startswith(b"tenant")
        assert not send("/?AWSAccessKeyId=a&Signature=b&Expires=1").body.startswith(b"tenant")
    for host in (f"login.{zone}", f"{name}.auth.us-east-1.{zone}"):
        assert not ask(endpoint, "/", headers={"host": host}).body.startswith(b"tenant"), host
    for domain in ("localhost", "localhost.", "*.localhost", "*.com", "127.0.0.1"):
        rejected("BadRequest", http.create_domain_name, DomainName=domain)
