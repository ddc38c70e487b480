"""Single sign-on with an independent OpenID Connect provider (npm `oidc-provider`), and the audit log."""

import base64
import hashlib
import html
import http.cookiejar
import json
import os
import re
import subprocess
import types
import urllib.parse
import urllib.request
import uuid

import boto3
import botocore.config
import pytest

from support.accounts import create_account
from support.errors import refused
from support.harness import HEARTH, Cluster, run_hearth, until
from support.oidc import first_url, started, trust_provider
from support.principals import ACCOUNT, as_somebody, policy
from support.sdks import needed


@pytest.fixture
def provider(cluster, provider_folder):
    """A running provider that the cluster's own account trusts."""
    with started(["node", "server.mjs"], cwd=provider_folder) as process:
        provider = trust_provider(cluster, first_url(process.stdout))
        provider.process = process
        yield provider


class CallbackStopper(urllib.request.HTTPRedirectHandler):
    """Stops at the redirect to the client, and returns it as the response."""

    def http_error_303(self, request, response, code, message, headers):
        if "/callback?" in headers["Location"]:
            return response
        return super().http_error_303(request, response, code, message, headers)


def sign_in(url, login, *handlers):
    """Submits the provider's forms as a person would. Returns the last response."""
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar()), *handlers)
    response = browser.open(url, timeout=30)
    for _ in range(6):
        page = response.read().decode()
        form = re.search(r'<form[^>]* action="([^"]+)"', page)
        if not form:
            return response
        fields = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page), login=login, password="any")
        target = urllib.parse.urljoin(response.url, html.unescape(form[1]))
        response = browser.open(target, urllib.parse.urlencode(fields).encode(), timeout=30)
    raise AssertionError(f"the provider still shows a form: {page}")


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def id_token(provider, login, client="hearth"):
    verifier = uuid.uuid4().hex * 2
    common = {"client_id": client, "redirect_uri": "http://127.0.0.1/callback"}
    query = {
        "response_type": "code",
        "scope": "openid",
        "code_challenge": encode(hashlib.sha256(verifier.encode()).digest()),
        "code_challenge_method": "S256",
    }
    redirect = sign_in(f"{provider.issuer}/auth?{urllib.parse.urlencode(common | query)}", login, CallbackStopper)
    code = urllib.parse.parse_qs(urllib.parse.urlparse(redirect.headers["Location"]).query)["code"][0]
    form = urllib.parse.urlencode(
        common | {"grant_type": "authorization_code", "code": code, "code_verifier": verifier}
    )
    return json.load(urllib.request.urlopen(f"{provider.issuer}/token", form.encode(), timeout=30))["id_token"]


def assume(cluster, provider, token):
    config = botocore.config.Config(signature_version=botocore.UNSIGNED, retries={"max_attempts": 0})
    sts = boto3.client("sts", endpoint_url=cluster.info["endpoint"], region_name=cluster.info["region"], config=config)
    return sts.assume_role_with_web_identity(RoleArn=provider.role, RoleSessionName="job", WebIdentityToken=token)


def without_keys(cluster, home, **variables):
    env = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "XDG_"))}
    reach = {"AWS_ENDPOINT_URL": cluster.info["endpoint"], "AWS_DEFAULT_REGION": cluster.info["region"]}
    return env | reach | {"HOME": str(home)} | variables


def caller_of_cli(cluster, env, *flags):
    command = ["aws", "--endpoint-url", cluster.info["endpoint"], *flags, "sts", "get-caller-identity"]
    return subprocess.run(command, env=env, capture_output=True, text=True, timeout=60)


def events(account, attribute, value):
    query = [{"AttributeKey": attribute, "AttributeValue": value}]
    return account.client(service="cloudtrail", retries=5).lookup_events(LookupAttributes=query)["Events"]


def test_a_token_gives_the_permissions_of_the_role_also_while_the_provider_is_down(cluster, provider):
    token = id_token(provider, "alice")
    session = assume(cluster, provider, token)
    assert (session["SubjectFromWebIdentityToken"], session["Audience"]) == ("alice", "hearth")
    provider.process.kill()
    provider.process.wait()
    for keys in (session["Credentials"], assume(cluster, provider, token)["Credentials"]):
        as_somebody(cluster, "lambda", keys).list_functions()
        assert refused(as_somebody(cluster, "iam", keys).list_users).code == "AccessDenied"


def test_policies_of_the_role_see_the_claims_of_the_session(cluster, provider):
    iam, prefix = cluster.client(service="iam"), provider.issuer.removeprefix("http://")
    session = as_somebody(cluster, "lambda", assume(cluster, provider, id_token(provider, "alice"))["Credentials"])
    for key, value, is_denied in [
        (f"{prefix}:sub", "alice", True),
        (f"{prefix}:sub", "bob", False),
        (f"{prefix}:aud", "hearth", True),
        (f"{prefix}:amr", "mfa", False),
        ("aws:FederatedProvider", provider.arn, True),
        (f"{prefix}:groups", "a claim that the session did not keep", True),
    ]:
        deny = {"Effect": "Deny", "Action": "*", "Resource": "*", "Condition": {"StringEquals": {key: value}}}
        iam.put_role_policy(RoleName=provider.role_name, PolicyName="deny", PolicyDocument=policy(deny))
        if is_denied:
            assert "explicit deny" in refused(session.list_functions).message, key
        else:
            session.list_functions()


def test_other_tokens_are_rejected(cluster, provider):
    valid, of_bob = id_token(provider, "alice"), id_token(provider, "bob")
    header, claims, _ = valid.split(".")
    unsigned = encode(json.dumps({"alg": "none"}).encode())
    invalid = {
        "another audience": id_token(provider, "alice", "other"),
        "another signature": f"{header}.{claims}.{of_bob.split('.')[2]}",
        "no signature": f"{unsigned}.{claims}.",
        "no token": "a.b.c.d",
    }
    codes = {
        what: refused(lambda token=token: assume(cluster, provider, token)).code for what, token in invalid.items()
    }
    assert codes == dict.fromkeys(invalid, "InvalidIdentityToken")
    assert refused(lambda: assume(cluster, provider, of_bob)).code == "AccessDenied"
    assume(cluster, provider, valid)
    cluster.client(service="iam").delete_open_id_connect_provider(OpenIDConnectProviderArn=provider.arn)
    assert refused(lambda: assume(cluster, provider, valid)).code == "InvalidIdentityToken"


def test_an_sdk_signs_in_with_a_token_file(cluster, provider, tmp_path, monkeypatch):
    (tmp_path / "token").write_text(id_token(provider, "alice"))
    variables = {"AWS_ROLE_ARN": provider.role, "AWS_WEB_IDENTITY_TOKEN_FILE": str(tmp_path / "token")}
    monkeypatch.setattr(os, "environ", without_keys(cluster, tmp_path, **variables))
    assert f":assumed-role/{provider.role_name}/" in boto3.Session().client("sts").get_caller_identity()["Arn"]


@pytest.mark.parametrize("flow", ["--no-browser", "--device"])
def test_login_serves_the_aws_cli_until_logout(cluster, provider, tmp_path, flow):
    needed("aws")
    env = without_keys(cluster, tmp_path)
    flags = ["--endpoint", cluster.info["endpoint"], "--issuer", provider.issuer, "--role-arn", provider.role]
    with started([HEARTH, "login", flow, "--client-id", "hearth", *flags], env=env, stderr=subprocess.STDOUT) as login:
        sign_in(first_url(login.stdout), "alice")
        assert login.wait(60) == 0, login.stdout.read()
    assert {file.stat().st_mode & 0o777 for file in (tmp_path / ".config/hearth/logins").iterdir()} == {0o600}
    # With expired credentials and no usable identity token, only the refresh token gives access.
    file = tmp_path / ".config/hearth/logins/hearth.json"
    stored = json.loads(file.read_text())
    stored["credentials"]["Expiration"], stored["tokens"]["id_token"] = "2020-01-01T00:00:00Z", "expired"
    file.write_text(json.dumps(stored))
    caller = caller_of_cli(cluster, env, "--profile", "hearth")
    assert f":assumed-role/{provider.role_name}/" in caller.stdout, caller.stderr
    assert json.loads(file.read_text())["credentials"]["AccessKeyId"] != stored["credentials"]["AccessKeyId"]
    run_hearth("logout", env=env)
    assert "hearth login" in caller_of_cli(cluster, env, "--profile", "hearth").stderr


def test_a_denied_call_is_in_the_audit_log_and_the_key_shows_its_use(cluster):
    iam, name = cluster.client(service="iam"), f"u-{uuid.uuid4().hex[:8]}"
    iam.create_user(UserName=name)
    key = iam.create_access_key(UserName=name)["AccessKey"]

    def last_use():
        return iam.get_access_key_last_used(AccessKeyId=key["AccessKeyId"])["AccessKeyLastUsed"]

    assert last_use()["ServiceName"] == "N/A"
    refused(lambda: as_somebody(cluster, "sqs", key).create_queue(QueueName="denied"))
    until(lambda: last_use()["ServiceName"] == "sqs", "the last use of the key", every=0.5)
    until(lambda: events(cluster, "Username", name), "the audit event", every=0.5)
    (event,) = events(cluster, "AccessKeyId", key["AccessKeyId"])
    record = json.loads(event["CloudTrailEvent"])
    assert (record["eventSource"], record["eventName"]) == ("sqs.amazonaws.com", "CreateQueue")
    assert record["errorCode"].startswith("AccessDenied")
    assert record["userIdentity"]["arn"] == f"arn:aws:iam::{ACCOUNT}:user/{name}"
    created = json.dumps(events(cluster, "EventName", "CreateAccessKey"), default=str)
    assert name in created
    assert key["SecretAccessKey"] not in created


def test_a_member_account_has_its_own_providers_and_events(cluster, provider):
    member, token = create_account(cluster, f"team-{uuid.uuid4().hex[:8]}"), id_token(provider, "alice")
    without_provider = types.SimpleNamespace(role=member.role)
    assert refused(lambda: assume(cluster, without_provider, token)).code == "InvalidIdentityToken"
    own = trust_provider(member, provider.issuer)
    keys = assume(cluster, own, token)["Credentials"]
    assert as_somebody(cluster, "sts", keys).get_caller_identity()["Account"] == member.id

    def created_roles(account):
        return json.dumps(events(account, "EventName", "CreateRole"), default=str)

    until(lambda: own.role_name in created_roles(member), "the member's event", every=0.5)
    until(lambda: provider.role_name in created_roles(cluster), "the management account's event", every=0.5)
    assert provider.role_name not in created_roles(member)
    assert own.role_name not in created_roles(cluster)
    until(lambda: events(member, "EventName", "AssumeRoleWithWebIdentity"), "the event of the sign-in", every=0.5)
    # The audit log is not among the account's own logs.
    assert member.client("logs").describe_log_groups()["logGroups"] == []


def test_audit_events_survive_a_crash_of_every_node(tmp_path):
    with Cluster(tmp_path) as cluster:

        def event_ids():
            return [event["EventId"] for event in events(cluster, "EventName", "CreateUser")]

        cluster.client(service="iam").create_user(UserName="audited")
        until(event_ids, "the audit event", every=0.2)
        (before,) = event_ids()
        cluster.kill_everything()
        cluster.start()
        until(lambda: event_ids() == [before], "the same event after the restart", every=0.5)
