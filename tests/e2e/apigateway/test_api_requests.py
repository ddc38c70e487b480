"""What integrations receive and return: names of headers, compressed bodies, encoded paths, tenants, and Java's
patterns."""

import gzip
import http.client
import http.server
import json
import threading
import urllib.parse

import pytest

from support.harness import create, permit_service, until
from support.principals import allow, create_role, error_of, policy

ECHO = """
import json
def handler(event, context):
    tenant = getattr(context, "tenant_id", None)
    return {"statusCode": 200, "body": json.dumps({"tenant": tenant, "headers": event.get("headers"), "body": event.get("body")})}
"""
PASSWORD = "^(?=.*[0-9]).{3,}$"


class Backend(http.server.BaseHTTPRequestHandler):
    """Returns the request's path, compressed."""

    def do_GET(self):
        body = gzip.compress(self.path.encode())
        self.send_response(200)
        self.send_header("Content-Encoding", "gzip")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture(scope="module")
def backend():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Backend) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="module")
def rest(cluster):
    return cluster.client(service="apigateway")


def function_uri(client, name, code=ECHO, **members):
    arn = create(client, name, {"app.py": code}, **members)["FunctionArn"]
    permit_service(client, arn, "apigateway")
    return f"arn:aws:apigateway:us-east-1:lambda:path/2015-03-31/functions/{arn}/invocations"


def define(rest, integration, method=None, **members):
    """Creates an API with the method ANY on `/{proxy+}`, and returns the arguments that name the method."""
    api = rest.create_rest_api(name="requests", **members)
    resource = rest.create_resource(restApiId=api["id"], parentId=api["rootResourceId"], pathPart="{proxy+}")["id"]
    place = {"restApiId": api["id"], "resourceId": resource, "httpMethod": "ANY"}
    parameters = {"method.request.path.proxy": True, "method.request.header.x-tenant": False}
    rest.put_method(
        **place, authorizationType="NONE", requestParameters=parameters, **(method(api["id"]) if method else {})
    )
    rest.put_integration(**place, **integration)
    return place


def deploy(rest, place):
    rest.create_deployment(restApiId=place["restApiId"], stageName="s")
    return place["restApiId"]


def send(cluster, api, path="/s/a", body=None, headers=()):
    connection = http.client.HTTPConnection(urllib.parse.urlsplit(cluster.info["endpoint"]).netloc, timeout=30)
    connection.request("POST" if body else "GET", path, body, {"Host": f"{api}.execute-api.localhost", **dict(headers)})
    response = connection.getresponse()
    response.data = response.read()
    connection.close()
    return response


def test_a_function_gets_headers_as_sent_and_a_decompressed_body(cluster, client, rest, name):
    api = deploy(
        rest,
        define(
            rest,
            {"type": "AWS_PROXY", "integrationHttpMethod": "POST", "uri": function_uri(client, name)},
            minimumCompressionSize=10,
        ),
    )
    headers = {
        "cookie": "cart=1",
        "content-type": "text/plain",
        "accept": "*/*",
        "referer": "here",
        "Cache-Control": "no-cache",
        "content-encoding": "gzip",
    }
    event = json.loads(send(cluster, api, body=gzip.compress(b"plain"), headers=headers).data)
    assert headers.items() <= event["headers"].items() and event["body"] == "plain"
    assert send(cluster, api, body=b"not gzip", headers=headers).status == 415
    assert send(cluster, api, body=gzip.compress(bytes(11 << 20)), headers=headers).status == 413
    response = send(cluster, api, headers={"Accept-Encoding": "gzip"})
    assert response.headers["Content-Encoding"] == "gzip" and "headers" in json.loads(gzip.decompress(response.data))


def test_a_header_that_is_not_ascii_reaches_the_client_as_utf8(cluster, client, rest, name):
    code = 'def handler(event, context):\n    return {"statusCode": 200, "headers": {"x-file": "Übung.pdf"}}'
    proxy = {"type": "AWS_PROXY", "integrationHttpMethod": "POST", "uri": function_uri(client, name, code)}
    mapped = define(rest, {"type": "MOCK", "requestTemplates": {"application/json": '{"statusCode": 200}'}})
    header = "method.response.header.x-file"
    rest.put_method_response(**mapped, statusCode="200", responseParameters={header: False})
    rest.put_integration_response(**mapped, statusCode="200", responseParameters={header: "'Übung.pdf'"})

    for place in (define(rest, proxy), mapped):
        assert send(cluster, deploy(rest, place)).headers["x-file"].encode("latin-1").decode() == "Übung.pdf"


def test_proxies_keep_the_encoding_of_the_path_and_of_the_response(cluster, rest, backend):
    integration = {
        "type": "HTTP_PROXY",
        "integrationHttpMethod": "ANY",
        "uri": backend + "/{proxy}",
        "requestParameters": {"integration.request.path.proxy": "method.request.path.proxy"},
    }
    apis, v2 = [(deploy(rest, define(rest, integration)), "/s")], cluster.client(service="apigatewayv2")
    for route, uri in [("ANY /{proxy+}", backend + "/{proxy}"), ("$default", backend)]:
        apis.append((v2.create_api(Name="requests", ProtocolType="HTTP", Target=uri, RouteKey=route)["ApiId"], ""))
    api = v2.create_api(Name="requests", ProtocolType="HTTP", Target=backend + "/replaced", RouteKey="ANY /{proxy+}")[
        "ApiId"
    ]
    [integration] = v2.get_integrations(ApiId=api)["Items"]
    v2.update_integration(
        ApiId=api, IntegrationId=integration["IntegrationId"], RequestParameters={"overwrite:path": "$request.path"}
    )
    for api, stage in [*apis, (api, "")]:  # noqa: B020 (the list is built first)
        response = send(cluster, api, stage + "/a%20b/%C3%A4?q=1")
        assert (response.status, response.headers["Content-Encoding"], gzip.decompress(response.data)) == (
            200,
            "gzip",
            b"/a%20b/%C3%A4?q=1",
        )


@pytest.mark.parametrize("kind", ["AWS_PROXY", "AWS"])
def test_only_a_mapping_sets_the_tenant(cluster, client, rest, name, kind):
    place = define(
        rest,
        {
            "type": kind,
            "integrationHttpMethod": "POST",
            "uri": function_uri(client, name, TenancyConfig={"TenantIsolationMode": "PER_TENANT"}),
            "requestParameters": {"integration.request.header.X-Amz-Tenant-Id": "method.request.header.x-tenant"},
        },
    )
    rest.put_method_response(**place, statusCode="200")
    rest.put_integration_response(**place, statusCode="200")
    api = deploy(rest, place)
    response = send(cluster, api, body=b"{}", headers={"x-tenant": "blue", "X-Amz-Tenant-Id": "red"})
    assert (response.status, b"blue" in response.data.split(b"headers")[0]) == (200, True), response.data
    assert send(cluster, api, body=b"{}", headers={"X-Amz-Tenant-Id": "red"}).status >= 500


def test_models_selection_patterns_and_templates_have_the_patterns_of_java(cluster, rest):
    def validated(api):
        schema = {
            "definitions": {"password": {"type": "string", "pattern": PASSWORD}},
            "properties": {"password": {"$ref": "#/definitions/password"}},
        }
        rest.create_model(restApiId=api, name="Login", contentType="application/json", schema=json.dumps(schema))
        validator = rest.create_request_validator(restApiId=api, name="body", validateRequestBody=True)["id"]
        return {"requestValidatorId": validator, "requestModels": {"application/json": "Login"}}

    place = define(rest, {"type": "MOCK", "requestTemplates": {"application/json": '{"statusCode": 201}'}}, validated)
    rest.put_method_response(**place, statusCode="202")
    template = f'#set($text = "ab1")$text.matches("{PASSWORD}") $text.replaceAll("(?<=a).", "-")'
    rest.put_integration_response(
        **place, statusCode="202", selectionPattern="(?!200)2..", responseTemplates={"application/json": template}
    )
    api = deploy(rest, place)
    assert send(cluster, api, body=b'{"password": "abc"}').status == 400
    response = send(cluster, api, body=b'{"password": "ab1"}')
    assert (response.status, response.data) == (202, b"true a-1")
    rest.update_model(
        restApiId=api,
        modelName="Login",
        patchOperations=[{"op": "replace", "path": "/schema", "value": '{"pattern": "("}'}],
    )
    assert error_of(rest.create_deployment, restApiId=api)[1].startswith("Invalid model specified: Login")
    rest.put_integration_response(**place, statusCode="202", selectionPattern="(")
    assert error_of(rest.create_deployment, restApiId=api) == (
        "BadRequestException",
        "Invalid selection pattern specified: (",
    )


def test_a_form_for_a_queue_keeps_its_lists_and_maps(cluster, rest, name):
    sqs = cluster.client(service="sqs")
    queue = sqs.create_queue(QueueName=name)["QueueUrl"]
    fields = {
        "Id": "${item}",
        "MessageBody": "${item}",
        "DelaySeconds": "0",
        "MessageAttribute.1.Name": "kind",
        "MessageAttribute.1.Value.DataType": "String",
        "MessageAttribute.1.Value.StringValue": "x${item}",
    }
    entry = "".join(f"&SendMessageBatchRequestEntry.${{foreach.count}}.{key}={value}" for key, value in fields.items())
    template = f"Action=SendMessageBatch#foreach($item in $input.path('$')){entry}#end"
    integration = {
        "type": "AWS",
        "integrationHttpMethod": "POST",
        "uri": f"arn:aws:apigateway:us-east-1:sqs:path/{cluster.info['account_id']}/{name}",
        "credentials": create_role(cluster, "apigateway", allow("sqs:SendMessage")),
        "requestParameters": {"integration.request.header.Content-Type": "'application/x-www-form-urlencoded'"},
        "requestTemplates": {"application/json": template},
    }
    place = define(rest, integration)
    rest.put_method_response(**place, statusCode="200")
    rest.put_integration_response(**place, statusCode="200")
    response = send(cluster, deploy(rest, place), body='["a", "b"]', headers={"content-type": "application/json"})
    assert b"SendMessageBatchResult" in response.data, response.data
    found = {}

    def has_both():
        for message in sqs.receive_message(QueueUrl=queue, MessageAttributeNames=["All"]).get("Messages", []):
            found[message["Body"]] = message["MessageAttributes"]["kind"]["StringValue"]
        return len(found) == 2

    until(has_both, "both messages")
    assert found == {"a": "xa", "b": "xb"}


def test_an_integration_with_the_aws_host_name_of_a_bucket_reaches_the_cluster(cluster, rest):
    s3, bucket = cluster.client(service="s3"), "site-behind-an-api"
    s3.create_bucket(Bucket=bucket)
    for key in ("public", "private"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"page")
    s3.delete_public_access_block(Bucket=bucket)
    with_tls = {"Bool": {"aws:SecureTransport": "true"}}
    statement = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/public", Principal="*", Condition=with_tls)
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(statement))

    def api(scheme):
        integration = {
            "type": "HTTP_PROXY",
            "integrationHttpMethod": "GET",
            "uri": f"{scheme}://{bucket}.s3.us-east-1.amazonaws.com/{{key}}",
            "requestParameters": {"integration.request.path.key": "method.request.path.proxy"},
        }
        return deploy(rest, define(rest, integration))

    secure = api("https")
    until(lambda: send(cluster, secure, "/s/public").data == b"page", "the object")
    for denied in (send(cluster, secure, "/s/private"), send(cluster, api("http"), "/s/public")):
        assert (denied.status, b"AccessDenied" in denied.data) == (403, True)
