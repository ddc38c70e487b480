"""The console with a lost gateway, and with long lists."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from support.harness import create, invoke, running

pytestmark = pytest.mark.slow

CODE = {"app.py": "def handler(event, context):\n    assert event, 'the only failure'\n"}
MAX_INTERACTION_CPU_SECONDS = 1


@pytest.fixture
def cluster():
    # With several nodes, the gateway is a process of its own.
    with running(1, 2, 1) as cluster:
        yield cluster


@pytest.mark.parametrize("opens_another_page", [False, True])
def test_a_lost_gateway_causes_a_reconnect(console, cluster, name, opens_another_page):
    create(cluster.client(), name, CODE)
    invoke(cluster.client(), name, 1)
    console.go("/ui/invocations")
    console.shows(name)
    banner = console.page.get_by_text("Reconnecting…")
    [gateway] = cluster.nodes("gateway")
    # The supervisor would restart the gateway before the console notices.
    os.kill(cluster.process.pid, signal.SIGSTOP)
    try:
        cluster.kill(gateway)
        expect(banner).to_be_visible()
        console.shows(name)
        if opens_another_page:
            with console.page.expect_event("requestfailed", lambda request: request.url.endswith(".js")):
                console.page.get_by_role("link", name="Data").click()
            expect(console.button("Sign out")).to_be_visible()
    finally:
        os.kill(cluster.process.pid, signal.SIGCONT)
    cluster.wait_restarted(gateway)
    expect(banner).to_be_hidden()
    invoke(cluster.client(retries=5), name, 0)
    console.shows("No buckets yet" if opens_another_page else "the only failure")


def test_ten_thousand_functions(visitor, cluster):
    client = cluster.client(retries=10, max_pool_connections=16)

    def create_function(number):
        try:
            create(client, f"fn-{number:04}", CODE, wait=False)
        except client.exceptions.ResourceConflictException as error:
            # As on AWS, the SDK's retry finds the function that an attempt without a response has created.
            assert error.response["ResponseMetadata"]["RetryAttempts"], error

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(create_function, range(10_000)))
    visitor.sign_in()
    visitor.go("/ui/functions")
    visitor.shows("fn-0000")
    expect(visitor.main).to_contain_text("(10,000)", timeout=120_000)
    expect(visitor.rows("Functions")).to_have_count(25)

    # CPU time, unlike wall time, does not depend on what else the machine runs.
    devtools = visitor.context.new_cdp_session(visitor.page)
    devtools.send("Performance.enable")
    cpu = lambda: next(
        one["value"] for one in devtools.send("Performance.getMetrics")["metrics"] if one["name"] == "ThreadTime"
    )
    for interact, text in (
        (visitor.button("Next page").click, "fn-0025"),
        (visitor.button("Name").click, "fn-0000"),
        (lambda: visitor.page.get_by_label("Filter functions").fill("9876"), "fn-9876"),
        (lambda: visitor.go("/ui/invocations"), "No invocations"),
        (lambda: visitor.choose("All functions", "fn-0003"), "fn-0003"),
    ):
        before = cpu()
        interact()
        visitor.shows(text)
        spent = cpu() - before
        print(f"{text}: {spent:.2f} s of CPU")
        assert spent < MAX_INTERACTION_CPU_SECONDS


def test_a_long_list_is_read_in_windows_and_hides_no_failure(console, cluster):
    client = cluster.client()
    create(client, "busy", CODE, MemorySize=1769)
    for number in range(600):
        invoke(client, "busy", number)
    console.go("/ui/invocations")
    console.shows("(500+)", "the only failure")
    expect(console.rows("Invocations")).to_have_count(25)
    console.button("Older").click()
    console.button("Started").click()
    expect(console.rows("Invocations").first).to_contain_text("AssertionError")
