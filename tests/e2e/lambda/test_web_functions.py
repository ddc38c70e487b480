"""Web Functions: HTTP servers behind endpoints, their revisions, and `hearth deploy`."""

import json
import os
import socket
import threading
import urllib.parse
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from support.accounts import create_account
from support.errors import refused
from support.harness import ROLE, Cluster, create, hearth, log_messages, processes, until, until_equal, zipped
from support.metrics import statistics
from support.principals import allow, create_user, deny, is_denied, policy
from support.stacks import ended
from support.urls import ask

BUCKET = "web-code"
# `/gather/N` responds once N such requests run in its process. `/stream` continues after a request to `/more`.
SERVER = """
const [host, port] = process.env.AWS_LAMBDA_HTTP_ENDPOINT.split(":");
const gathered = [], streams = new Set(), sandbox = process.env.AWS_LAMBDA_LOG_STREAM_NAME;
const server = require("http").createServer(async (request, response) => {
  const [, route, argument] = request.url.split("/");
  const body = Buffer.concat(await Array.fromAsync(request));
  console.log("got", request.url);
  if (route === "gather") {
    if (gathered.push(response) >= argument) gathered.splice(0).forEach((one) => one.end(sandbox));
  } else if (route === "stream") {
    streams.add(response.on("close", () => streams.delete(response)));
    response.write("first");
  } else if (route === "more") {
    streams.forEach((one) => (argument ? one.destroy() : one.end("last")));
    response.end();
  } else if (route === "streams") response.end(`${streams.size}`);
  else if (route === "echo") response.end(body);
  else if (route === "exit") process.exit(3);
  else if (route === "reset") request.socket.destroy();
  else if (route === "slow") setTimeout(() => response.end(process.env.TAG), 100);
  else {
    response.writeHead(201, { "set-cookie": ["a=1", "b=2"], "lambda-web-error-type": "forged" });
    response.end(JSON.stringify({ method: request.method, url: request.url, headers: request.headers, env: process.env }));
  }
});
server.listen(port, host);
"""
CRASHES_AFTER_LISTENING = """
require("net").createServer().listen(process.env.PORT);
setTimeout(() => { throw new Error("no database"); }, 300);
"""
PYTHON_SERVER = """
import http.server, os
http.server.test(http.server.SimpleHTTPRequestHandler, port=int(os.environ["PORT"]))
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("web")) as cluster:
        cluster.client(service="s3").create_bucket(Bucket=BUCKET)
        yield cluster.with_role()


@pytest.fixture(scope="module")
def web(cluster):
    return cluster.client(service="lambda-web")


class Site:
    """A web function with the endpoint `dev`."""

    def __init__(self, cluster, web, name):
        self.cluster, self.web, self.name = cluster, web, name
        self.arn = f"arn:aws:lambda:us-east-1:000000000000:web-function/{name}"
        self.endpoint = {"functionName": name, "endpointName": "dev"}

    def config(self, files=None, runtime="nodejs22.x", variables=None, **service):
        key = uuid.uuid4().hex
        self.cluster.client(service="s3").put_object(Bucket=BUCKET, Key=key, Body=zipped(files or {"index.js": SERVER}))
        build = {"codeConfig": {"s3Object": {"bucket": BUCKET, "key": key}}, "runtimeConfig": {"runtime": runtime}}
        service = {"executionRoleArn": ROLE, "environmentVariables": variables or {}, **service}
        return {"buildConfig": build, "serviceConfig": service}

    def create(self, endpoint=None, **config):
        endpoint = {
            "endpointName": "dev",
            "endpointType": "HomeRegion",
            "authType": "ApplicationManaged",
            **(endpoint or {}),
        }
        created = self.web.create_web_function(
            functionName=self.name, revisionConfig=self.config(**config), endpointConfig=endpoint
        )
        self.url = "http://" + created["endpoint"]["domainName"]
        return self.settled(created["revision"]["revisionId"])

    def revise(self, **config):
        created = self.web.create_web_function_revision(functionName=self.name, **self.config(**config))
        return self.settled(created["revisionId"])

    def settled(self, revision_id):
        def read():
            found = self.web.get_web_function_revision(functionName=self.name, revisionId=revision_id)
            return found["state"] != "Pending" and found

        return until(read, "the revision is no longer pending")

    def update(self, **members):
        return self.web.update_web_function_endpoint(**self.endpoint, **members)

    def ask(self, *arguments, **options):
        return ask(self.url, *arguments, **options)

    def failure(self, path="/"):
        response = self.ask(path)
        return response.status, response.headers.get("lambda-web-error-type")

    def tag(self):
        return self.ask("/").json()["env"]["TAG"]


@pytest.fixture
def site(cluster, web, name):
    return Site(cluster, web, name)


@pytest.fixture
def pool():
    with ThreadPoolExecutor(16) as pool:
        yield pool


@pytest.mark.promise
def test_a_directory_is_deployed_again_without_a_failed_request(cluster, name, tmp_path, pool):
    def deploy(*options, check=True):
        return hearth(cluster, "deploy", tmp_path, "--name", name, *options, check=check)

    (tmp_path / "package.json").write_text('{"scripts": {"start": "node --no-warnings web/main.js"}}')
    (tmp_path / "web").mkdir()
    (tmp_path / "web/main.js").write_text(SERVER.replace("listen(port, host)", "listen(process.env.PORT)"))
    url = deploy("--runtime", "nodejs22.x", "--env", "TAG=old", "--env", "KEPT=yes").stdout.strip()
    stop, seen = threading.Event(), set()

    def load():
        while not stop.is_set():
            response = ask(url, "/slow")
            seen.add((response.status, response.body))

    clients = [pool.submit(load) for _ in range(4)]
    try:
        until(lambda: seen, "the first revision responds")
        assert deploy("--env", "TAG=new").stdout.strip() == url
        (tmp_path / "Procfile").write_text("web: node broken.js")
        (tmp_path / "broken.js").write_text(CRASHES_AFTER_LISTENING)
        broken = deploy(check=False)
        assert broken.returncode == 1 and "Error: no database" in broken.stderr and not broken.stdout
        assert ask(url, "/").json()["env"]["KEPT"] == "yes"
    finally:
        stop.set()
    assert [client.result() for client in clients] and seen == {(200, b"old"), (200, b"new")}


def test_any_runtime_serves_and_hidden_files_stay_at_home(cluster, name, tmp_path):
    for file, text in {"server.py": PYTHON_SERVER, "Procfile": "web: python3 server.py", ".env": "SECRET=1"}.items():
        (tmp_path / file).write_text(text)
    options = ["--name", name, "--runtime", "python3.11", "--port", "8080", "--max-concurrency-per-environment", "1"]
    url = hearth(cluster, "deploy", tmp_path, *options).stdout.strip()
    assert [ask(url, path).status for path in ("/Procfile", "/.env", "/Procfile")] == [200, 404, 200]
    for auth, command, status in [("IamAuth", "python3 server.py", 0), ("ApplicationManaged", "false", 1)]:
        again = hearth(cluster, "deploy", tmp_path, *options, "--auth-type", auth, "--command", command, check=False)
        assert (again.returncode, ask(url, "/Procfile").status) == (status, 403)
    hearth(cluster, "deploy", tmp_path, *options, "--auth-type", "ApplicationManaged")
    head = ask(url, "/Procfile", "HEAD")
    assert (head.headers["content-length"], head.body) == ("22", b"")


def test_a_request_and_its_response_pass_unchanged(cluster, site):
    site.create()
    headers = {"authorization": "Bearer x", "lambda-web-endpoint-name": "internal", "x-real-ip": "1.2.3.4"}
    response = site.ask("//2015-03-31/a%2Fb?c=d&c", "PATCH", b"", headers)
    seen, request_id = response.json(), response.headers["lambda-web-request-id"]
    assert (response.status, seen["method"], seen["url"]) == (201, "PATCH", "//2015-03-31/a%2Fb?c=d&c")
    assert [value for name, value in response.list if name.lower() == "set-cookie"] == ["a=1", "b=2"]
    assert "lambda-web-error-type" not in response.headers and "x-real-ip" not in seen["headers"]
    expected = {
        "authorization": "Bearer x",
        "host": urllib.parse.urlsplit(site.url).netloc,
        "lambda-web-endpoint-name": "dev",
        "lambda-web-request-id": request_id,
        "x-forwarded-for": "127.0.0.1",
    }
    assert expected.items() <= seen["headers"].items()
    assert seen["env"]["AWS_LAMBDA_FUNCTION_NAME"] == site.name
    assert not {"PORT", "AWS_LAMBDA_RUNTIME_API"} & seen["env"].keys()

    for body in (b"", b"\n\n\xff", os.urandom(5_000_000)):
        assert site.ask("/echo", "POST", body).body == body
    assert site.ask("/echo", "POST", bytes(7_000_000)).status == 413
    assert site.ask("/", "TRACE").status == 400
    for host in (expected["host"] + "@example.com", expected["host"].replace("localhost", "example.com")):
        assert site.ask("/", headers={"host": host}).status in (400, 404)

    logs, group = cluster.client(service="logs"), f"/aws/lambda/web/{site.name}"
    records = until(lambda: log_messages(logs, group, filterPattern='"got //2015"'), "the record is in the log")
    assert json.loads(records[0])["requestId"] == request_id
    assert "got //2015" in until(lambda: hearth(cluster, "why", request_id, check=False).stdout, "the record")
    assert site.name in hearth(cluster, "why", "--function", site.name).stdout
    dimensions = {"FunctionName": site.name, "EndpointName": "dev"}
    until_equal(
        lambda: sum(statistics(cluster, "Sum", "AWS/Lambda/Web", "ExecutedRequests", dimensions)), 4, "requests"
    )


def test_one_sandbox_serves_many_requests_and_streams(site, pool):
    site.create()
    assert len({response.body for response in pool.map(site.ask, ["/gather/16"] * 16)}) == 1

    def stream():
        connection, response = site.ask("/stream", read=False)
        assert response.read(5) == b"first"
        return connection, response

    _, response = stream()
    site.ask("/more")
    assert response.read() == b"last"

    _, response = stream()
    site.ask("/more/broken")
    with pytest.raises(Exception, match=r"IncompleteRead|reset"):
        response.read()

    connection, _ = stream()
    connection.sock.shutdown(socket.SHUT_RDWR)
    until_equal(lambda: site.ask("/streams").body, b"0", "the server sees that its client has left")


def test_a_failure_of_the_server_has_an_error_type(site, pool):
    site.create(timeoutSeconds=3)
    late = pool.submit(site.failure, "/gather/2")
    assert site.failure("/reset") == (503, "Runtime.OriginRequestError")
    assert late.result() == (504, "Runtime.RequestTimeout")
    assert site.ask("/gather/2").status == 200
    assert site.failure("/exit") == (502, "Runtime.ExitError")
    assert site.failure() == (201, None)


def test_a_server_that_never_listens_is_reported_with_its_log(site):
    code = {"index.js": "console.log('waiting for the database'); setInterval(() => {}, 1000)"}
    revision = site.create(files=code, variables={"HEARTH_WEB_START_TIMEOUT": "1"})
    assert revision["state"] == "Active"
    assert all(text in revision["stateReason"] for text in ("did not listen on port 3000", "waiting for the database"))
    assert site.failure() == (502, "Application.TimeoutListenError")


def test_weights_divide_requests_and_roll_back(site, web):
    old = site.create(variables={"TAG": "old"})["revisionId"]
    new = site.revise(variables={"TAG": "new"})["revisionId"]
    assert site.tag() == "old"

    def weights(*pairs):
        return {"revisionWeights": [{"revisionId": one, "weight": weight} for one, weight in pairs]}

    assert refused(site.update, **weights((old, 50), (new, 40))).code == "ValidationException"
    assert refused(site.update, **weights(("unknown", 100))).status == 404
    site.update(**weights((old, 50), (new, 50)))
    assert {site.tag() for _ in range(40)} == {"old", "new"}
    assert refused(web.delete_web_function_revision, functionName=site.name, revisionId=old).code == "ConflictException"
    site.update(autoDeploymentMode="LatestRevision")
    assert site.tag() == "new"

    pages = web.get_paginator("list_web_function_revisions").paginate(functionName=site.name, maxResults=1)
    assert [[one["revisionId"] for one in page["revisions"]] for page in pages] == [[new], [old]]
    site.update(autoDeploymentMode="Disabled", **weights((old, 100)))
    web.delete_web_function_revision(functionName=site.name, revisionId=new)
    assert site.tag() == "old"
    web.delete_web_function(functionName=site.name)
    assert site.failure() == (404, "Platform.InvalidEndpoint")


def test_the_limits_of_an_endpoint_are_enforced(site, pool):
    site.create({"scalingConfig": {"maxEnvironments": 2}}, maxConcurrencyPerEnvironment=2, timeoutSeconds=3)
    results = sorted(pool.map(site.failure, ["/gather/9"] * 5))
    assert results == [(429, "Platform.EndpointMaxEnvThrottle")] + [(504, "Runtime.RequestTimeout")] * 4
    site.update(scalingConfig={}, throttleConfig={"rateLimit": 0})
    assert site.failure() == (503, "Platform.EndpointDisabled")
    assert refused(site.update, throttleConfig={"rateLimit": 150}).status == 400
    assert "scalingConfig" not in site.update(throttleConfig={})
    assert site.failure() == (201, None)


def test_an_endpoint_with_iam_needs_a_permission(cluster, site, web):
    site.create({"authType": "IamAuth"})
    action, endpoint = "lambda:InvokeWebFunctionEndpoint", f"{site.arn}/endpoint/dev"

    def signed(principal):
        keys, request = principal.credentials, AWSRequest("POST", site.url + "/", data=b"x")
        SigV4Auth(Credentials(keys["AccessKeyId"], keys["SecretAccessKey"]), "lambda", "us-east-1").add_auth(request)
        return site.ask("/", "POST", b"x", dict(request.headers))

    other, allowed, plain = (
        create_account(cluster, site.name),
        create_user(cluster, allow(action, endpoint)),
        create_user(cluster),
    )
    assert [site.ask("/").status, signed(plain).status, signed(other.root).status] == [403] * 3
    assert "authorization" not in signed(allowed).json()["headers"]

    statements = [
        allow(action, endpoint, Principal={"AWS": [other.id, plain.arn]}),
        deny(action, f"{site.arn}/*", Principal={"AWS": allowed.arn}),
    ]
    web.put_resource_policy(resourceArn=site.arn, policy=policy(*statements))
    assert [signed(one).status for one in (plain, other.root, allowed)] == [201, 201, 403]
    assert refused(other.client("lambda-web").get_web_function, functionName=site.arn).status == 404


def test_policies_apply_to_every_spelling_of_a_name(cluster, site, web):
    revision = site.create()
    web.tag_resource(resource=site.arn, tags={"team": "a"})
    tagged = {"Condition": {"StringEquals": {"aws:ResourceTag/team": "a"}}}
    user = create_user(cluster, allow("lambda:*", **tagged), allow("s3:*"), deny("*", f"{site.arn}/endpoint/dev"))
    own = getattr(user, "lambda-web")
    own.get_web_function_revision(functionName=site.arn, revisionId=revision["revisionArn"])
    for function, endpoint in [(site.name, "dev"), (site.arn, f"{site.arn}/endpoint/dev")]:
        assert is_denied(own.delete_web_function_endpoint, functionName=function, endpointName=endpoint)
    assert "iam:PassRole" in refused(own.create_web_function_revision, functionName=site.name, **site.config()).message


def test_lambdas_api_does_not_reach_a_revision(cluster, site):
    client = cluster.client()
    runner = f"{site.name}.{site.create()['revisionId']}"
    for call in (client.invoke, client.get_function, client.delete_function):
        assert refused(call, FunctionName=runner).status in (400, 404)
    names = [site.name, site.name + "z"]
    for one in names:
        create(client, one, {"app.py": ""}, wait=False)
    pages = client.get_paginator("list_functions").paginate(MaxItems=1)
    assert [
        one["FunctionName"] for page in pages for one in page["Functions"] if site.name in one["FunctionName"]
    ] == names


def test_invalid_settings_are_rejected_and_create_nothing(site, web):
    connector = "arn:aws:lambda:us-east-1:000000000000:network-connector:a:1"
    for words, settings in {
        "HEARTH_WEB_COMMAND": {"runtime": "python3.11"},
        "must be image": {"runtime": "cobol"},
        "must be registry": {"runtime": "image"},
        "is reserved": {"variables": {"AWS_LAMBDA_HTTP_ENDPOINT": "a"}},
        "reserved keys": {"variables": {"AWS_REGION": "a"}},
        "a number from": {"variables": {"HEARTH_WEB_MEMORY_SIZE": "1"}},
        "network connectors": {"egressNetworkConnectorArn": connector},
        "only the region": {"endpoint": {"endpointType": "MultiRegion", "regions": ["eu-west-1"]}},
    }.items():
        error = refused(site.create, **settings)
        assert error.code == "ValidationException" and words in error.message
    assert refused(web.get_web_function, functionName=site.name).status == 404


@pytest.mark.slow
def test_a_deleted_function_leaves_no_sandbox(site, web):
    site.create(files={"index.js": f"require('fs').writeFileSync('/tmp/{site.name}', '');" + SERVER}, timeoutSeconds=3)
    assert processes(site.name)
    web.delete_web_function(functionName=site.name)
    until(lambda: not processes(site.name), "the sandbox is stopped", timeout=100, every=1)


def test_a_sam_template_deploys_updates_and_deletes_a_site(site, stacks, web):
    def template(tag, **more):
        code = site.config()["buildConfig"]["codeConfig"]["s3Object"]
        properties = {
            "FunctionName": site.name,
            "CodeUri": f"s3://{BUCKET}/{code['key']}",
            "Runtime": "nodejs22.x",
            "AuthType": "ApplicationManaged",
            "EnvironmentVariables": {"TAG": tag, "HEARTH_WEB_REQUIRE_START": "true"},
            "Tags": {"tag": tag},
            **more,
        }
        document = json.loads(policy(allow("lambda:*", f"{site.arn}/*", Principal={"AWS": "111122223333"}, Sid=tag)))
        resources = {
            "W": {"Type": "AWS::Serverless::WebFunction", "Properties": properties},
            "P": {
                "Type": "AWS::Lambda::ResourcePolicy",
                "Properties": {"ResourceArn": {"Ref": "W"}, "PolicyDocument": document},
            },
        }
        outputs = {"Url": {"Value": {"Fn::Sub": "http://${WEndpoint.DomainName}"}}}
        body = {"Transform": "AWS::Serverless-2016-10-31", "Resources": resources, "Outputs": outputs}
        capabilities = ["CAPABILITY_AUTO_EXPAND", "CAPABILITY_IAM"]
        return {"StackName": site.name, "TemplateBody": json.dumps(body), "Capabilities": capabilities}

    # SAM sets `UpdateReplacePolicy: Retain`, so neither an update nor its rollback deletes a revision.
    for call, request, status, tag, revisions in [
        (stacks.create_stack, template("a", ThrottleConfig={"RateLimit": 100}), "CREATE_COMPLETE", "a", 1),
        (stacks.update_stack, template("b"), "UPDATE_COMPLETE", "b", 2),
        (stacks.update_stack, template("c", EntryPoint="missing.js"), "UPDATE_ROLLBACK_COMPLETE", "b", 3),
    ]:
        call(**request)
        ended(stacks, site.name, status)
        site.url = stacks.describe_stacks(StackName=site.name)["Stacks"][0]["Outputs"][0]["OutputValue"]
        assert site.tag() == tag == web.list_tags(resource=site.arn)["tags"]["tag"]
        assert json.loads(web.get_resource_policy(resourceArn=site.arn)["policy"])["Statement"][0]["Sid"] == tag
        assert len(web.list_web_function_revisions(functionName=site.name)["revisions"]) == revisions
    assert "throttleConfig" not in web.get_web_function_endpoint(functionName=site.name, endpointName="prod")
    for one in ("P", "W", "WEndpoint", "WRevision"):
        drift = stacks.detect_stack_resource_drift(StackName=site.name, LogicalResourceId=one)["StackResourceDrift"]
        assert drift["StackResourceDriftStatus"] == "IN_SYNC", drift["PropertyDifferences"]
    stacks.delete_stack(StackName=site.name)
    until(lambda: site.name not in str(web.list_web_functions()), "the function is deleted")
