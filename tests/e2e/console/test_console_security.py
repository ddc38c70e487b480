"""Sign-in, narrow permissions, secrets and hostile content."""

import json
import urllib.parse

import pytest
from playwright.sync_api import expect

from support.browser import Console
from support.console_scene import RECORD_PAYLOADS, create_dead_letter, create_table, invocation_path
from support.harness import Cluster, create, invoke
from support.oidc import first_url, started, trust_provider
from support.principals import allow, create_user

HOSTILE = "<img id=injected src=x onerror=alert(1)><script>alert(2)</script>"
ECHO = {"app.py": "def handler(event, context):\n    print(event)\n    raise ValueError(event['text'])\n"}


def test_hostile_content_stays_text(browser, cluster, client, name):
    create(client, name, ECHO | {HOSTILE.replace("/", ""): ""}, Description=HOSTILE, Tags=RECORD_PAYLOADS)
    invocation = invocation_path(invoke(client, name, {"text": HOSTILE})[0])
    create_table(cluster, name, {"id": {"S": HOSTILE}, HOSTILE: {"S": "a"}})
    create_dead_letter(cluster, name, HOSTILE)
    s3 = cluster.client(service="s3")
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="a.html", Body=HOSTILE, ContentType="text/html")
    s3.put_object(Bucket=name, Key="a.svg", Body=f"<svg onload='alert(3)'>{HOSTILE}</svg>", ContentType="image/svg+xml")
    outputs = {
        "Script": {"Value": "javascript:alert(4)"},
        "Web": {"Value": "https://a.example/"},
        "Html": {"Value": HOSTILE},
    }
    template = {"Resources": {"Topic": {"Type": "AWS::SNS::Topic"}}, "Outputs": outputs}
    cluster.client(service="cloudformation").create_stack(StackName=name, TemplateBody=json.dumps(template))

    # The CSP is off, so that it cannot hide a mistake of the application.
    with Console(browser, cluster, bypass_csp=True) as console:
        console.sign_in()
        page = console.page

        def is_text(area):
            expect(area).to_contain_text("<img id=injected")
            expect(page.locator("#injected, iframe, object, [src^='blob:'], [href^='javascript:']")).to_have_count(0)

        for path, area in (
            (invocation, console.panel("Log")),
            (f"/ui/invocations?function={name}", console.panel("Errors by cause")),
            (f"/ui/functions/{name}?tab=logs", console.panel("Live logs")),
            (f"/ui/functions/{name}?tab=code", console.panel("Source")),
            (f"/ui/functions/{urllib.parse.quote(HOSTILE, safe='')}", page.get_by_role("heading", level=1)),
            (f"/ui/data/tables/{name}", console.rows("Items")),
            (f"/ui/stacks/{name}", console.panel("Outputs")),
        ):
            console.go(path)
            is_text(area)
        expect(console.panel("Outputs").get_by_role("link")).to_have_attribute("href", "https://a.example/")
        console.go(f"/ui/events/queues/{name}-failed")
        console.button("Show messages").click()
        is_text(console.panel("Messages"))
        console.go(f"/ui/data/buckets/{name}")
        for key in ("a.html", "a.svg"):
            console.button(key).click()
            is_text(console.dialog)
            console.confirm("Close")


@pytest.mark.slow
def test_the_csp_stops_injected_markup(console):
    with console.page.expect_console_message(lambda line: "Content Security Policy" in line.text):
        console.page.evaluate("html => document.body.insertAdjacentHTML('beforeend', html)", HOSTILE)
    console.problems = [problem for problem in console.problems if "Content Security Policy" not in problem]


@pytest.mark.slow
def test_secrets_are_masked_until_revealed(console, client, name):
    create(client, name, ECHO, Environment={"Variables": {"PLAIN": "hunter2"}}, Tags=RECORD_PAYLOADS)
    console.go(invocation_path(invoke(client, name, {"text": "visible", "password": "hunter2"})[0]))
    expect(console.panel("Log")).to_contain_text("password")
    console.button("Run again").click()
    expect(console.dialog).to_contain_text("Secrets in the event were replaced")
    assert "hunter2" not in console.page.content()
    console.go(f"/ui/functions/{name}?tab=configuration")
    console.shows("PLAIN")
    assert "hunter2" not in console.page.content()
    console.button("Reveal PLAIN").click()
    console.shows("hunter2")


@pytest.mark.slow
def test_a_narrow_user_sees_only_what_the_policy_allows(visitor, cluster, client, name):
    arn = create(client, name, ECHO, Tags=RECORD_PAYLOADS)["FunctionArn"]
    create(client, f"other-{name}", ECHO)
    for function in (f"other-{name}", name):
        invoke(client, function, {"text": "failed", "note": "confidential"})
    key = create_user(cluster, allow(["hearth:ListInvocations", "hearth:GetInvocation"], arn)).credentials
    visitor.page.goto(f"{visitor.url}/ui/invocations")
    visitor.enter_key(key["AccessKeyId"], "wrong")
    visitor.shows("signature")
    visitor.enter_key(key["AccessKeyId"], key["SecretAccessKey"])
    visitor.shows(name)
    expect(visitor.rows("Invocations")).to_have_count(1)
    assert key["SecretAccessKey"] not in visitor.page.evaluate("JSON.stringify(localStorage)")
    visitor.rows("Invocations").click()
    visitor.shows("hearth:GetInvocationPayload", "logs:GetLogEvents")
    assert "confidential" not in visitor.page.content()
    for section in ("functions", f"functions/{name}", "stacks", "events", "data", "cluster"):
        visitor.go("/")
        visitor.shows("Not checked: nodes (no access)")
        visitor.go(f"/ui/{section}")
        visitor.shows("You do not have access")

    cluster.client(service="iam").delete_access_key(UserName=key["UserName"], AccessKeyId=key["AccessKeyId"])
    visitor.go("/ui/invocations")
    visitor.shows("Your session has ended")


@pytest.mark.slow
def test_a_link_signs_in_once_and_signing_out_reaches_all_tabs(visitor, cluster):
    link = cluster.console_link()
    visitor.page.goto(link)
    visitor.shows("Needs attention")
    assert "signin" not in visitor.page.url
    second = visitor.context.new_page()
    second.goto(cluster.console_url())
    visitor.button("Sign out", second).click()
    visitor.shows("Sign in to Hearth")
    with visitor.page.expect_response("**/_console/signin") as reply:
        visitor.page.goto(link)
    visitor.shows("Sign in to Hearth", reply.value.json()["Message"])


@pytest.fixture
def federated(provider_folder, tmp_path):
    """A cluster whose console has single sign-on, and the role that alice may assume."""
    with started(["node", "server.mjs"], cwd=provider_folder) as process:
        issuer = first_url(process.stdout)
        options = f'[gateway.console.oidc]\nissuer = "{issuer}"\nclient_id = "hearth"\n'
        with Cluster(tmp_path, options=options) as cluster:
            yield cluster, trust_provider(cluster, issuer).role


@pytest.mark.slow
def test_single_sign_on(browser, federated):
    cluster, role = federated
    for login, outcome in (("alice", "No functions yet"), ("mallory", "sts:AssumeRoleWithWebIdentity")):
        with Console(browser, cluster) as console:
            # The provider accepts any port only for loopback, where the browser would offer `crypto.subtle`.
            console.context.add_init_script("delete Crypto.prototype.subtle")
            console.page.goto(f"{cluster.console_url()}/ui/callback?code=forged&state=forged")
            console.shows("not started in this tab")
            console.go("/ui/functions")
            console.page.get_by_label("Role ARN").fill(role)
            console.button("Continue with single sign-on").click()
            console.page.locator("[name=login]").fill(login)
            console.page.locator("[name=password]").fill("any")
            console.button("Sign-in").click()
            console.button("Continue").click()
            console.shows(outcome)
