import type { StackEvent } from "@aws-sdk/client-cloudformation";
import { strFromU8, strToU8, unzipSync, zipSync } from "fflate";
import { expect, test } from "vitest";
import { formatDuration } from "./format";
import { groupErrors, mergeWindows, WINDOW_SIZE } from "./invocations";
import { indentJson } from "./json";
import { isWebUrl } from "./paths";
import type { Invocation, Span } from "./records";
import { maskSecrets } from "./secrets";
import { firstFailure } from "./stacks";
import { flattenTrace } from "./trace";
import { modeOf, readText, readZip, writeZip } from "./zip";

const failure = (id: number, Message = "") =>
  ({
    SpanId: String(id),
    StartTimeUs: id,
    DurationUs: 1,
    Outcome: "Error",
    Error: { Type: "E", Message },
  }) as Invocation;

test("overlapping windows merge into the newest invocations", () => {
  const from = (first: number) => ({
    invocations: Array.from({ length: WINDOW_SIZE }, (_, index) => failure(first + index)),
    hasOlder: false,
  });
  expect(mergeWindows([from(0), from(0)]).hasOlder).toBe(false);
  const { invocations, hasOlder } = mergeWindows([from(0), from(10)]);
  expect([invocations.length, invocations.at(-1)?.SpanId, hasOlder]).toEqual([WINDOW_SIZE, "10", true]);
});

test("errors that differ in ids share a group", () => {
  const groups = groupErrors([failure(3, "disk full"), failure(2, "no order ab-12"), failure(1, "no order 7")]);
  expect(groups.map(({ count, latest }) => [count, latest.SpanId])).toEqual([
    [2, "2"],
    [1, "3"],
  ]);
});

test("a trace with an absent parent and a cycle shows each span once", () => {
  const spans = ["ba", "a?", "xy", "yx", "ca"].map(
    ([SpanId, ParentSpanId], StartTimeUs) => ({ SpanId, ParentSpanId, StartTimeUs }) as Span,
  );
  expect(flattenTrace(spans).map(({ span, depth }) => span.SpanId + depth)).toEqual(["a0", "b1", "c1", "x0", "y1"]);
});

test("the first failure skips cancellations and earlier operations", () => {
  const events = [
    ["stack", "UPDATE_ROLLBACK_IN_PROGRESS", "failed"],
    ["a", "UPDATE_FAILED", "the cause"],
    ["b", "UPDATE_FAILED", "Resource update cancelled"],
    ["stack", "UPDATE_IN_PROGRESS"],
    ["c", "UPDATE_FAILED", "old"],
  ].map(
    ([PhysicalResourceId, ResourceStatus, ResourceStatusReason]) =>
      ({ StackId: "stack", PhysicalResourceId, ResourceStatus, ResourceStatusReason }) as StackEvent,
  );
  expect(firstFailure(events)?.ResourceStatusReason).toBe("the cause");
  expect(firstFailure(events.slice(3))).toBeUndefined();
});

test("editing an archive keeps modes, links and other entries", () => {
  const file = (text: string, mode: number): [Uint8Array, object] => [strToU8(text), { os: 3, attrs: mode << 16 }];
  const before = readZip(zipSync({ run: file("old", 0o100755), link: file("run", 0o120777) }));
  const zip = writeZip(
    before,
    new Map([
      ["run", "né"],
      ["a/b", ""],
    ]),
  );
  expect(readZip(zip).map((entry) => [entry.name, modeOf(entry), readText(entry)])).toEqual([
    ["link", 0o120777, undefined],
    ["run", 0o100755, "né"],
    ["a/b", 0o100644, ""],
  ]);
  expect(Object.values(unzipSync(zip)).map((bytes) => strFromU8(bytes))).toEqual(["run", "né", ""]);
  expect(() => readZip(new Uint8Array(100))).toThrow("not a ZIP");
});

test.each([
  '{"password": "a \\" hunter2"}',
  "{'api_key': 'hunter2'}",
  '"{\\"token\\":\\"hunter2\\"}"',
  "DB_PASSWORD=hunter2",
  "Authorization: Bearer hunter2",
  "postgres://me:hunter2@db",
])("masks %s", (text) => {
  expect(maskSecrets(text)).not.toContain("hunter2");
});

test("masking keeps the names of actions and resources", () => {
  const text = "secretsmanager:GetSecretValue on arn:aws:secretsmanager:us-east-1:0:secret:db";
  expect(maskSecrets(text)).toBe(text);
});

test("indenting keeps large numbers and strings", () => {
  expect(indentJson('{"a":[9007199254740993,{}],"b":"\\", :{"}')).toBe(
    '{\n  "a": [\n    9007199254740993,\n    {}\n  ],\n  "b": "\\", :{"\n}',
  );
});

test.each(["javascript:alert(1)//https://a", " javascript:1", "data:text/html,a", "//a.example"])(
  "%s is no link",
  (url) => {
    expect(isWebUrl(url)).toBe(false);
  },
);

test("durations have three digits", () => {
  expect([0, 12, 1234, 999_900, 90e6].map(formatDuration)).toEqual(["0 ms", "12 µs", "1.23 ms", "1 s", "1.5 min"]);
});
