"""What users do in the console, checked through the APIs afterwards."""

import io
import re
import urllib.request
import zipfile

import pytest
from playwright.sync_api import expect

from support.console_scene import RECORD_PAYLOADS, create_dead_letter, create_table, invocation_path
from support.harness import active, create, invoke, zipped
from support.principals import allow, create_role

FIRST_PAGE_MAX_BYTES = 750_000
SAVE = """
import boto3

def handler(event, context):
    boto3.client("s3").put_object(Bucket=context.function_name, Key="note", Body=event["text"])
    return "saved"
"""


def returning(expression):
    return f"def handler(event, context):\n    return {expression}\n"


def test_the_first_page_is_small_and_needs_no_other_host(console):
    console.shows("Needs attention", "Healthy")
    console.wait_until_loaded()
    entries = console.page.evaluate("document.fonts.ready.then(() => performance.getEntries().map(e => e.toJSON()))")
    files = [entry for entry in entries if entry.get("initiatorType") not in (None, "fetch")]
    assert all(file["name"].startswith(console.url) for file in files)
    size = sum(file["encodedBodySize"] for file in files)
    print(f"first page: {size} bytes in {len(files)} files")
    assert 100_000 < size <= FIRST_PAGE_MAX_BYTES
    assert console.page.evaluate("crypto.subtle") is None


def test_create_and_test_a_function(console, client, name):
    console.link("Create function").click()
    console.page.get_by_label("Name", exact=True).fill(name)
    console.button("Create function").click()
    console.write("Source code", returning("event['n'] * 2"))
    console.button("Deploy").click()
    console.shows("Deployed")
    console.open_tab("Test")
    console.write("Event JSON", '{"n": 21}')
    console.button("Invoke").click()
    expect(console.page.get_by_role("group", name="Response")).to_have_text("42")
    console.link("Explain this invocation").click()
    console.shows("Where the time went", "Cold")
    # The page remembers what it sent, but the cluster has not recorded it.
    expect(console.page.get_by_role("group", name="Event")).to_contain_text('"n": 21')
    console.page.reload()
    console.shows("Not recorded")
    assert invoke(client, name, {"n": 4})[1] == 8


@pytest.mark.promise("the console shows which permission a call lacked")
def test_find_why_a_request_failed_fix_it_and_run_it_again(console, cluster, client, name):
    s3 = cluster.client(service="s3")
    s3.create_bucket(Bucket=name)
    role = create_role(cluster, "lambda", allow("logs:*"))
    create(client, name, {"app.py": SAVE}, role=role, MemorySize=1769, Timeout=30, Tags=RECORD_PAYLOADS)
    console.go(f"/ui/invocations?function={name}")
    console.choose("Outcome", "All failures")
    expect(console.page).to_have_url(re.compile("outcome=Failed"))
    console.shows("No invocations match")
    invoke(client, name, {"text": "remember"})

    console.rows("Invocations").filter(has_text=name).click()
    expect(console.panel("Advice")).to_contain_text("s3:PutObject")
    expect(console.panel("Denied calls")).to_contain_text(f'"Resource": "arn:aws:s3:::{name}/note"')
    console.button("Add to role").click()
    console.confirm("Add policy")
    console.button("Run again").click()
    console.confirm("Run")
    expect(console.panel("Response")).to_contain_text('"saved"')
    assert s3.get_object(Bucket=name, Key="note")["Body"].read() == b"remember"


def test_redrive_a_dead_letter(console, cluster, name):
    source = create_dead_letter(cluster, name, "second chance")
    console.go(f"/ui/events?find-queues={name}")
    console.rows("Queues").filter(has_text="1 dead letter").get_by_role("link").click()
    console.button("Show messages").click()
    console.shows("second chance")
    console.button("Redrive").click()
    console.confirm("Start redrive")
    console.shows("1 message moved")
    [message] = cluster.client(service="sqs").receive_message(QueueUrl=source, WaitTimeSeconds=10)["Messages"]
    assert message["Body"] == "second chance"


@pytest.mark.slow
def test_the_editor_keeps_other_files_and_rejects_a_stale_deployment(console, client, name):
    files = {
        "app.py": returning(1),
        "wrapper": "#!/bin/sh\n",
        "extensions.d/é.bin": bytes(range(256)),
        "bootstrap": "old",
    }
    create(client, name, files)
    console.go(f"/ui/functions/{name}?tab=code")
    console.button("bootstrap").click()
    console.write("Source code", "new")
    console.button("Deploy").click()
    console.shows("Deployed")

    def contents(package):
        archive = zipfile.ZipFile(io.BytesIO(package))
        return {entry.filename: (entry.external_attr, archive.read(entry)) for entry in archive.infolist()}

    deployed = urllib.request.urlopen(client.get_function(FunctionName=name)["Code"]["Location"], timeout=30).read()
    assert contents(deployed) == contents(zipped(files | {"bootstrap": "new"}))

    console.button("app.py").click()
    console.write("Source code", returning("'mine'"))
    client.update_function_code(FunctionName=name, ZipFile=zipped({"app.py": returning("'theirs'")}))
    active(client, name)
    console.button("Deploy").click()
    console.shows("Someone deployed other code", "'mine'")
    assert invoke(client, name)[1] == "theirs"
    console.button("Discard").click()
    console.shows("'theirs'")


@pytest.mark.slow
def test_configure_publish_shift_traffic_and_run_on_another_version(console, client, name):
    code = returning("f'{event} on {context.function_version}'")
    create(client, name, {"app.py": code}, Publish=True, Environment={"Variables": {"KEPT": "a"}})
    console.go(f"/ui/functions/{name}?tab=configuration")
    console.button("Edit", console.panel("Environment variables")).click()
    console.button("Add variable").click()
    console.dialog.get_by_label("Name 2").fill("ADDED")
    console.dialog.get_by_label("Value 2").fill("b")
    console.confirm("Save")
    console.shows("ADDED")
    console.choose("Record events", "For all invocations")
    console.shows("For all invocations")
    console.button("Edit", console.panel("General")).click()
    console.dialog.get_by_label("Memory").fill("512")
    console.confirm("Save")

    console.open_tab("Versions")
    console.button("Publish version").click()
    console.confirm("Publish")
    expect(console.rows("Versions")).to_have_count(3)
    second = client.get_function_configuration(FunctionName=f"{name}:2")
    assert (second["MemorySize"], second["Environment"]["Variables"]) == (512, {"KEPT": "a", "ADDED": "b"})
    console.button("Create alias").click()
    console.dialog.get_by_label("Name").fill("live")
    console.confirm("Save")
    console.button("Shift traffic").click()
    console.choose("Second version", "1")
    console.confirm("Save")
    assert client.get_alias(FunctionName=name, Name="live")["RoutingConfig"]["AdditionalVersionWeights"] == {"1": 0.1}

    console.go(invocation_path(invoke(client, name, 2**63 + 1)[0]))
    console.button("Run again").click()
    console.choose("Version or alias", "1")
    console.confirm("Run")
    console.shows(f"{2**63 + 1} on 1")


@pytest.mark.slow
def test_page_through_a_bucket_and_query_a_table(console, cluster, name):
    s3, tables = cluster.client(service="s3"), cluster.client(service="dynamodb")
    s3.create_bucket(Bucket=name)
    create_table(cluster, name)
    for number in range(53):
        s3.put_object(Bucket=name, Key=f"a b+%/{number:02}.txt", Body=f"text {number}")
        tables.put_item(TableName=name, Item={"id": {"S": f"item-{number}"}})
    console.go(f"/ui/data/buckets/{name}")
    console.link("a b+%/").click()
    console.shows("49.txt")
    console.button("Next page").click()
    console.button("52.txt").click()
    with console.page.expect_download() as download:
        console.button("Download").click()
    assert download.value.path().read_text() == "text 52"

    console.go(f"/ui/data/tables/{name}")
    expect(console.rows("Items")).to_have_count(50)
    console.button("Next page").click()
    expect(console.rows("Items")).to_have_count(3)
    console.page.get_by_label("Query by partition key").fill("item-7")
    expect(console.rows("Items")).to_have_text(["item-7"])


@pytest.mark.slow
def test_turn_recovery_on_and_restore_a_deleted_table(console, cluster, name):
    create_table(cluster, name, {"id": {"S": "kept-item"}})
    console.go(f"/ui/data/tables/{name}?tab=backups")
    console.button("Turn on").click()
    console.confirm("Save")
    console.shows("35 days")

    cluster.client(service="dynamodb").delete_table(TableName=name)
    console.go("/ui/data")
    console.rows("Backups").filter(has_text=f"{name}$Deleted").get_by_role("button", name="Restore").click()
    console.confirm("Restore")
    expect(console.rows("Items")).to_have_text(["kept-item"])


@pytest.mark.slow
def test_find_and_invoke_a_function_by_keyboard(console, client, name):
    create(client, name, {"app.py": returning("'by keyboard'")})
    keyboard = console.page.keyboard

    def tab_to(target):
        target.wait_for()
        for _ in range(20):
            keyboard.press("Tab")
            if target.evaluate("element => element === document.activeElement"):
                return
        pytest.fail(f"Tab does not reach {target}")

    keyboard.press("Control+k")
    keyboard.type(name[:-1])
    console.page.get_by_role("option", name=name).wait_for()
    for key in ("ArrowDown", "ArrowDown", "Enter"):
        keyboard.press(key)
    tab_to(console.page.get_by_role("tab", name="Overview"))
    for _ in range(3):
        keyboard.press("ArrowRight")
    tab_to(console.button("Invoke"))
    keyboard.press("Enter")
    console.shows('"by keyboard"')
    # The editor is on the way, and must not trap the focus.
    tab_to(console.link("Explain this invocation"))


@pytest.mark.slow
def test_a_reservation_without_memory_is_explained(console, client, name):
    create(client, name, {"app.py": returning(1)}, MemorySize=2048)
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=800)
    try:
        console.go(f"/ui/functions/{name}")
        console.shows("of its 800 reserved sandboxes, at 2048 MB each", "add workers")
        console.go("/ui/cluster")
        console.shows(re.compile(r"Saturation\d+%"), re.compile(r"Reserved\d+ GB"))
    finally:
        client.delete_function(FunctionName=name)
