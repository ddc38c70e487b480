"""The console's port, its sign-in links, and the commands `hearth console`, `hearth why` and `hearth top`."""

import functools
import json
import os
import pty
import re
import select
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import urllib3

from support.accounts import create_account
from support.at_rest import holders, wait_until_uploaded
from support.harness import HEARTH, ROLE, Cluster, create, hearth, invoke, run_hearth, until
from support.principals import ACCOUNT, Principal, allow, create_role, create_user, deny, error_of, is_denied, policy
from support.stacks import Services, Stack

OPTIONS = """
[gateway.console.oidc]
issuer = "https://id.example.com/realm"
client_id = "console"
origins = ["https://tokens.example.com"]
"""
APP = r"""
def handler(event, context):
    if event.get("fail"):
        print("log \x1b]0;title\x07 \x9b2J \u202e")
        raise ValueError("bad \x1b[2J order")
    return "tenant content"
"""
CONTROL = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f\u202e]")
HTTP = urllib3.PoolManager(maxsize=8, retries=False, timeout=60)
get, post = (functools.partial(HTTP.request, method) for method in ("GET", "POST"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    log = ["--log", "info,hearth_gateway=debug"]
    with Cluster(tmp_path_factory.mktemp("console"), gateways=2, extra=log, options=OPTIONS) as cluster:
        for name in ("shop", "other"):
            create(cluster.client(), name, {"app.py": APP}, MemorySize=512)
        yield cluster


def variables(credentials):
    return {
        "AWS_ACCESS_KEY_ID": credentials["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": credentials["SecretAccessKey"],
        "AWS_SESSION_TOKEN": credentials.get("SessionToken", ""),
    }


def run_as(user, *command):
    env = user.cluster.env() | variables(user.credentials)
    return run_hearth(*command, check=False, env=env)


def redeem(cluster, link, gateway=0):
    code = link.split("#signin=")[1]
    return post(f"{cluster.console_url(gateway)}/_console/signin", json={"Code": code})


def fail(cluster, name):
    return invoke(cluster.client(), name, {"fail": True})[0]["ResponseMetadata"]["RequestId"]


def test_the_page_has_a_strict_policy_and_its_assets_are_cached(cluster):
    url = cluster.console_url()
    page = get(f"{url}/ui/functions/shop", headers={"accept-encoding": "br, gzip"})
    rules = dict(rule.split(" ", 1) for rule in page.headers["content-security-policy"].split("; "))
    assert (rules["default-src"], rules["script-src"], rules["frame-ancestors"]) == ("'none'", "'self'", "'none'")
    assert rules["connect-src"] == "'self' https://id.example.com https://tokens.example.com"
    assert (page.headers["cache-control"], page.headers["content-encoding"]) == ("no-cache", "gzip")
    plain = get(url, headers={"accept-encoding": "gzip;q=0"})
    assert plain.data.decode() == page.data.decode() and "content-encoding" not in plain.headers
    path = re.search(r'src="(/_console/assets/[^"]+)"', page.data.decode())[1]
    script = get(url + path).headers
    assert "immutable" in script["cache-control"] and script["content-type"].startswith("text/javascript")
    missing = get(f"{url}/_console/assets/missing.js")
    assert (missing.status, missing.headers["cache-control"]) == (404, "no-store")
    assert get(cluster.info["endpoint"] + path).status in (400, 403, 404)


def test_the_port_serves_https_with_the_clusters_ca(cluster, tmp_path):
    (tmp_path / "ca.pem").write_text(hearth(cluster, "ca", "export").stdout)
    url = cluster.console_url(1).replace("http:", "https:")
    config = urllib3.PoolManager(ca_certs=tmp_path / "ca.pem").request("GET", f"{url}/_console/config").json()
    assert (config["ApiUrl"], config["Oidc"]["ClientId"]) == (cluster.info["endpoint"], "console")


def test_no_content_of_a_tenant_has_the_consoles_origin(cluster):
    api, console = cluster.info["endpoint"], cluster.console_url()
    functions, s3, apis = (cluster.client(console, service) for service in ("lambda", "s3", "apigatewayv2"))
    function_url = functions.create_function_url_config(FunctionName="shop", AuthType="NONE")["FunctionUrl"]
    grant = {"FunctionName": "shop", "Principal": "*"}
    functions.add_permission(**grant, StatementId="url", Action="lambda:InvokeFunctionUrl", FunctionUrlAuthType="NONE")
    functions.add_permission(**grant, StatementId="api", Action="lambda:InvokeFunction")
    function = functions.get_function(FunctionName="shop")
    http_api = apis.create_api(Name="a", ProtocolType="HTTP", Target=function["Configuration"]["FunctionArn"])
    s3.create_bucket(Bucket="pages")
    s3.delete_public_access_block(Bucket="pages")
    s3.put_bucket_policy(Bucket="pages", Policy=policy(allow("s3:GetObject", "arn:aws:s3:::pages/*", Principal="*")))
    page = {"Bucket": "pages", "Key": "a.html"}
    s3.put_object(**page, Body=b"tenant content", ContentType="text/html", CacheControl="public, max-age=999")

    forged = {"authorization": "AWS4-HMAC-SHA256 x"}
    by_path = [f"_hearth/url/{function_url[7:39]}/", f"_aws/execute-api/{http_api['ApiId']}/", "pages/a.html"]
    api_port, console_port = (":" + url.rsplit(":", 1)[1] for url in (api, console))
    for url in (function_url, http_api["ApiEndpoint"] + "/", *(f"{api}/{path}" for path in by_path)):
        assert api_port in url and "tenant content" in get(url).data.decode()
        assert get(url.replace(api_port, console_port)).status == 404
        assert get(url.replace(api_port, console_port), headers=forged).status in (400, 403, 404)
    for version in ("s3", "s3v4"):
        for endpoint, status in ((api, 200), (console, 404)):
            signer = cluster.client(endpoint, "s3", signature_version=version)
            assert get(signer.generate_presigned_url("get_object", page)).status == status
    grpc = post(f"{console}/grpc.health.v1.Health/Check", headers={"content-type": "application/grpc"})
    assert grpc.status == 404

    headers = s3.get_object(**page)["ResponseMetadata"]["HTTPHeaders"]
    assert headers["content-security-policy"].startswith("sandbox")
    assert (headers["x-content-type-options"], headers["cache-control"]) == ("nosniff", "no-store")
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["pages"]
    assert get(function["Code"]["Location"].replace(api, console)).data.startswith(b"PK")


def test_the_only_unsigned_operation_is_assume_role_with_web_identity(cluster):
    assume = cluster.client(cluster.console_url(), "sts").assume_role_with_web_identity
    role = f"arn:aws:iam::{ACCOUNT}:role/any"
    assert error_of(assume, RoleArn=role, RoleSessionName="me", WebIdentityToken="a.b.c")[0] == "InvalidIdentityToken"
    assert post(cluster.console_url(), fields={"Action": "ListUsers"}, encode_multipart=False).status == 403
    assert post(cluster.info["endpoint"] + "/_hearth/console/links").status == 403


def test_a_link_works_once_across_gateways_and_is_stored_nowhere(cluster):
    link = hearth(cluster, "console").stdout.strip()
    assert link.startswith(cluster.console_url() + "/#signin=")
    for wrong in (link[:-1] + "x", "#signin=", "#signin=a" + "é" * 25 + "a"):
        assert redeem(cluster, wrong).status == 403
    with ThreadPoolExecutor(8) as pool:
        responses = list(pool.map(lambda turn: redeem(cluster, link, turn % 2), range(8)))
    assert sorted(response.status for response in responses) == [200] + [403] * 7
    [session] = [response.json() for response in responses if response.status == 200]
    assert session["Expiration"] == pytest.approx(time.time() + 12 * 3600, abs=120)
    root = Principal(cluster, session)
    root.iam.create_user(UserName="from-the-console")
    login = [{"AttributeKey": "EventName", "AttributeValue": "ConsoleLogin"}]
    [event] = until(lambda: root.cloudtrail.lookup_events(LookupAttributes=login)["Events"], "the event", every=0.2)
    assert event["AccessKeyId"] == session["AccessKeyId"]
    wait_until_uploaded(event["EventId"], cluster)
    assert holders(link[-32:], cluster.data_dir) == holders(session["SecretAccessKey"], cluster.data_dir) == []


def test_a_link_has_the_permissions_and_the_expiry_of_its_creator(cluster):
    user = create_user(cluster, allow("iam:ListRoles"))
    assumed = cluster.client(service="sts").assume_role(
        RoleArn=create_role(cluster, {"AWS": ACCOUNT}, allow()),
        RoleSessionName="narrow",
        DurationSeconds=900,
        Policy=policy(allow("iam:ListRoles")),
    )["Credentials"]
    for creator in (user, Principal(cluster, assumed)):
        session = Principal(cluster, redeem(cluster, cluster.console_link(variables(creator.credentials))).json())
        assert session.sts.get_caller_identity()["Arn"] == creator.sts.get_caller_identity()["Arn"]
        assert session.iam.list_roles()["Roles"] and is_denied(session.iam.list_users)
    assert session.credentials["Expiration"] == assumed["Expiration"].timestamp()


def test_only_the_operator_sees_the_nodes_and_each_account_its_sandboxes(cluster):
    invoke(cluster.client(), "other", {})
    second = cluster.client(cluster.info["endpoints"][1], "hearth")
    idle = [{"FunctionName": "other", "Version": "$LATEST", "Idle": 1, "Busy": 0, "Starting": 0, "Queued": 0}]
    until(lambda: second.list_sandboxes(FunctionName="other")["Versions"] == idle, "the other gateway knows it")
    assert {node["Id"] for node in second.get_cluster()["Nodes"]} == {"1", "101", "201", "202"}
    member = create_account(cluster, "team").root
    member = Principal(cluster, redeem(cluster, cluster.console_link(variables(member.credentials))).json())
    assert is_denied(member.hearth.get_cluster) and member.hearth.list_sandboxes()["Versions"] == []


def test_why_explains_a_failure_without_its_control_characters(cluster):
    request_id = fail(cluster, "shop")
    text = hearth(cluster, "why", request_id).stdout
    for part in ("shop failed after", r"ValueError: bad \u{1b}[2J order", "Where the time went", r"log \u{1b}]0;title"):
        assert part in text
    latest = hearth(cluster, "why", "--function", "shop", "--json").stdout
    assert json.loads(latest)["Invocation"]["RequestId"] == request_id
    assert not CONTROL.search(text + latest)


def test_top_shows_a_narrow_user_only_the_allowed_functions(cluster):
    allowed, hidden = fail(cluster, "shop"), fail(cluster, "other")
    until(lambda: hidden in hearth(cluster, "top").stdout, "the failure is listed", every=0.2)
    text = hearth(cluster, "top").stdout
    assert re.search(r"controller 1 .* leader", text) and not CONTROL.search(text)
    assert re.search(r"\n  other +0\.0[23] +1 +1 .* 0 +1 +0 +0\n", text), text
    user = create_user(cluster, allow("hearth:*", "arn:aws:lambda:*:*:function:*"), deny("*", "arn:aws:*:*:*:*other"))
    text = run_as(user, "top").stdout
    assert allowed in text and "other" not in text and "Nodes" not in text
    assert "needs the permission logs:GetLogEvents" in run_as(user, "why").stdout


def test_top_redraws_a_terminal_and_restores_it(cluster):
    ours, theirs = pty.openpty()
    top = subprocess.Popen([HEARTH, "top", "--interval", "500ms"], env=cluster.env() | {"TERM": "xterm"}, stdout=theirs)
    seen = bytearray()

    def read():
        if select.select([ours], [], [], 0)[0]:
            seen.extend(os.read(ours, 65536))
        return seen

    try:
        until(lambda: read().count(b"Failures") >= 2, "two frames")
        top.send_signal(signal.SIGINT)
        until(lambda: read().endswith(b"\x1b[?1049l"), "the normal screen")
        assert top.wait(10) == 0
    finally:
        top.kill()
        os.close(ours)
        os.close(theirs)


def test_why_explains_a_role_that_does_not_exist(cluster):
    code = "import boto3\ndef handler(event, context):\n    boto3.client('sts').get_caller_identity()\n"
    role = f"arn:aws:iam::{ACCOUNT}:role/missing"
    create(cluster.client(), "roleless", {"app.py": code}, role=role, MemorySize=1024, Timeout=60)
    request_id = fail(cluster, "roleless")
    text = until(lambda: hearth(cluster, "why", request_id).stdout, "the invocation's record")
    assert "only if its role exists" in " ".join(text.split())


def test_why_finds_a_function_by_its_logical_id(cluster):
    def deploy(name, logical_id):
        properties = {"Runtime": "python3.11", "Handler": "index.handler", "Role": ROLE, "Code": {"ZipFile": APP}}
        template = {"Resources": {logical_id: {"Type": "AWS::Lambda::Function", "Properties": properties}}}
        stack = Stack(Services(cluster), name)
        stack.expect(template, "CREATE_COMPLETE")
        return stack.ids()[logical_id]

    first = deploy("first", "Checkout")
    request_id = fail(cluster, first)
    assert request_id in hearth(cluster, "why", "--function", "Checkout").stdout

    outsider = create_user(cluster, allow(["hearth:*", "logs:*"]))
    assert "you need cloudformation:ListStacks" in run_as(outsider, "why", "--function", "Checkout").stderr

    second = deploy("second", "Checkout886CB40B")
    rejection = hearth(cluster, "why", "--function", "Checkout", check=False)
    assert rejection.returncode and f"--function {first}" in rejection.stderr
    assert f"--function {second}   # in the stack second" in rejection.stderr
