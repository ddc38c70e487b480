"""Responses that come while the function produces them: InvokeWithResponseStream through boto3, functions through AWS's
own streaming clients for Node.js (`awslambda.streamifyResponse`) and Rust (`lambda_runtime::streaming`)."""

import base64
import json
import pathlib
import time

import botocore.exceptions
import pytest

from support.harness import ROOT, create, processes, release, until

RUNTIME = {"runtime": "nodejs22.x", "handler": "index.handler", "MemorySize": 256}

# With `hold`, it waits after each part until the test releases it.
APP = """
import { existsSync, writeFileSync } from "node:fs";
export const handler = awslambda.streamifyResponse(async (event, stream, context) => {
  const pause = (ms) => new Promise((go) => setTimeout(go, ms));
  console.log("streaming", event.what);
  if (event.what === "parts") {
    for (let i = 0; i < event.count; i++) {
      if (event.hold) writeFileSync(`/tmp/${event.hold}`, "");
      stream.write(`part ${i};`);
      do await pause(event.pause); while (event.hold && existsSync(`/tmp/${event.hold}`));
    }
  } else if (event.what === "many") {
    const block = Buffer.alloc(65536, 7);
    for (let i = 0; i < event.blocks; i++) {
      if (!stream.write(block)) await new Promise((go) => stream.once("drain", go));
      if (event.note) writeFileSync(`/tmp/${event.note}`, `${i + 1}`);
    }
  } else if (event.what === "fails") {
    if (event.after) { stream.write("begun;"); await pause(200); }
    throw new RangeError("no way");
  } else if (event.what === "exits") {
    // Long enough for the part to be on its way, however busy the machine is.
    stream.write("begun;"); await pause(2000); process.exit(3);
  } else if (event.what === "hangs") {
    stream.write("begun;"); await pause(60000);
  }
  stream.end();
});
"""
RUST = ROOT / "target/functions/rust/stream"  # of scripts/build-functions
WHOLE = "export const handler = async (event) => ({ whole: event });\n"


@pytest.fixture(scope="module")
def streaming(cluster):
    client = cluster.client()
    create(client, "streaming", {"index.mjs": APP}, Timeout=120, **RUNTIME)
    create(client, "hasty", {"index.mjs": APP}, Timeout=5, **RUNTIME)
    return client


def stream(client, event, name="streaming", **members):
    response = client.invoke_with_response_stream(FunctionName=name, Payload=json.dumps(event), **members)
    assert response["StatusCode"] == 200 and response["ExecutedVersion"] == "$LATEST"
    assert response["ResponseStreamContentType"] == "application/vnd.amazon.eventstream"
    return response["EventStream"]


def collect(events):
    """The bytes that came, when each part came, and how it ended."""
    parts, times, end = [], [], None
    for event in events:
        assert end is None, "something after the end"
        if "PayloadChunk" in event:
            parts.append(event["PayloadChunk"]["Payload"])
            times.append(time.monotonic())
        else:
            end = event["InvokeComplete"]
    return b"".join(parts), times, end


def test_parts_come_as_they_are_produced(streaming, name):
    events = iter(stream(streaming, {"what": "parts", "count": 4, "pause": 10, "hold": name}, LogType="Tail"))
    for n in range(4):
        assert next(events)["PayloadChunk"]["Payload"] == b"part %d;" % n
        assert release(name)
    rest, _, end = collect(events)
    assert (rest, list(end)) == (b"", ["LogResult"])
    log = base64.b64decode(end["LogResult"]).decode()
    assert "streaming parts" in log and "REPORT RequestId" in log


def test_a_large_response_passes_whole_and_others_are_served_meanwhile(streaming):
    blocks = 480  # 30 MB: more than a response in one piece may have
    events = stream(streaming, {"what": "many", "blocks": blocks})
    total, end = 0, None
    for n, event in enumerate(events):
        if "PayloadChunk" in event:
            total += len(event["PayloadChunk"]["Payload"])
        else:
            end = event["InvokeComplete"]
        if n == 3:
            assert collect(stream(streaming, {"what": "parts", "count": 1, "pause": 1}))[0] == b"part 0;"
    assert (total, end) == (blocks * 65536, {})


def test_a_reader_that_waits_holds_its_function_back(streaming, name):
    blocks = 3000  # 190 MB: more than all buffers on the way take
    events = stream(streaming, {"what": "many", "blocks": blocks, "note": name})
    next(iter(events))

    def written():
        return int(pathlib.Path(f"/proc/{processes(name)[0]}/root/tmp/{name}").read_text())

    def stands():
        before = written()
        time.sleep(1)
        return written() == before and before

    assert until(stands, "the function writes no more") < blocks
    events.close()


def test_more_than_200_mb_are_cut_off_with_an_error(streaming):
    got, _, end = collect(stream(streaming, {"what": "many", "blocks": 3201}))
    assert len(got) <= 200 << 20
    assert end["ErrorCode"] == "Unhandled"
    assert json.loads(end["ErrorDetails"])["errorType"] == "Function.ResponseSizeTooLarge"
    assert "(209715200 bytes)" in end["ErrorDetails"]


@pytest.mark.parametrize("after", [True, False])
def test_an_error_is_reported_at_the_end(streaming, after):
    got, _, end = collect(stream(streaming, {"what": "fails", "after": after}))
    assert got == (b"begun;" if after else b"")
    assert end["ErrorCode"] == "Unhandled", end
    details = json.loads(end["ErrorDetails"])
    assert (details["errorType"], details["errorMessage"]) == ("RangeError", "no way")


def test_an_exit_in_the_middle_is_reported(streaming):
    got, _, end = collect(stream(streaming, {"what": "exits"}))
    assert got == b"begun;" and end["ErrorCode"] == "Unhandled"
    assert json.loads(end["ErrorDetails"])["errorType"] == "Runtime.ExitError"
    assert collect(stream(streaming, {"what": "parts", "count": 1, "pause": 1}))[0] == b"part 0;"


def test_a_timeout_in_the_middle_is_reported(streaming):
    got, _, end = collect(stream(streaming, {"what": "hangs"}, name="hasty"))
    assert got == b"begun;" and end["ErrorCode"] == "Unhandled"
    assert "Task timed out after 5.00 seconds" in end["ErrorDetails"]


def test_the_client_for_rust_streams(streaming, name):
    create(streaming, name, {"bootstrap": RUST.read_bytes()}, runtime="provided.al2023", handler="any", Timeout=20)

    def answer(**event):
        got, times, end = collect(stream(streaming, event, name=name))
        # It always begins as a response at a URL does.
        head, body = got.split(bytes(8), 1)
        assert json.loads(head)["statusCode"] == 200
        return body, times, end

    body, _, end = answer(parts=4, pause=1)
    assert (body, end) == (b"part 0;part 1;part 2;part 3;", {})
    # It announces trailers for an error of the stream, and writes them as one more part.
    body, _, end = answer(parts=1, pause=1, end="error")
    assert body.startswith(b"part 0;Lambda-Runtime-Function-Error-Type: Runtime.StreamError\r\n") and end == {}
    # The part arrives although the function never completes its response.
    body, _, end = answer(parts=1, pause=2000, end="exit")
    assert (body, end["ErrorCode"]) == (b"part 0;", "Unhandled")
    assert json.loads(end["ErrorDetails"])["errorType"] == "Runtime.ExitError"
    assert answer(parts=1, pause=1)[0] == b"part 0;"


def test_a_client_that_leaves_frees_the_function(streaming, cluster):
    events = stream(streaming, {"what": "many", "blocks": 3000})
    next(iter(events))
    events.close()

    def runs():
        return collect(stream(streaming, {"what": "parts", "count": 1, "pause": 1}))[0] == b"part 0;"

    # With the function's only permit free again, another invocation runs.
    streaming.put_function_concurrency(FunctionName="streaming", ReservedConcurrentExecutions=1)
    try:
        until(runs, "the function serves again", 100)
    finally:
        streaming.delete_function_concurrency(FunctionName="streaming")
    until(runs, "it serves with the account's permits, for the tests that follow")


def test_a_function_that_does_not_stream_responds_in_one_part(streaming, name):
    create(streaming, name, {"index.mjs": WHOLE}, **RUNTIME)
    got, times, end = collect(stream(streaming, {"a": 1}, name=name))
    assert json.loads(got) == {"whole": {"a": 1}} and len(times) == 1 and end == {}


def test_a_streaming_function_that_is_invoked_as_any_other_responds_whole(streaming):
    payload = json.dumps({"what": "parts", "count": 3, "pause": 1})
    response = streaming.invoke(FunctionName="streaming", Payload=payload)
    assert response["Payload"].read() == b"part 0;part 1;part 2;"


def test_errors_before_the_first_part_are_those_of_invoke(streaming):
    with pytest.raises(botocore.exceptions.ClientError) as error:
        stream(streaming, {}, name="nobody")
    assert error.value.response["Error"]["Code"] == "ResourceNotFoundException"
    assert error.value.response["ResponseMetadata"]["HTTPStatusCode"] == 404
    streaming.put_function_concurrency(FunctionName="hasty", ReservedConcurrentExecutions=0)

    def stopped():
        # Not pytest.raises, whose failure `until` would not catch.
        try:
            collect(stream(streaming, {"what": "parts", "count": 1, "pause": 1}, name="hasty"))
        except botocore.exceptions.ClientError as error:
            return error.response["ResponseMetadata"]["HTTPStatusCode"] == 429

    until(stopped, "the function is stopped")
    streaming.delete_function_concurrency(FunctionName="hasty")
    dry = streaming.invoke_with_response_stream(FunctionName="streaming", InvocationType="DryRun")
    assert dry["StatusCode"] == 204
