// What the tests share: clients, packages of functions, names, waiting.
import { readFileSync } from "node:fs";
import { randomBytes } from "node:crypto";
import { after } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { CreateFunctionCommand, InvokeCommand, LambdaClient, waitUntilFunctionActiveV2 } from "@aws-sdk/client-lambda";

export const ROLE = "arn:aws:iam::000000000000:role/demo";
// Address, keys and region come from the environment, as for any user of the SDK.
export const client = new LambdaClient({});
// Else the process waits for connections that are kept.
after(() => client.destroy());
export const SOON = { client, maxWaitTime: 60, minDelay: 1, maxDelay: 1 };

/** The package NAME.zip, which tests/e2e/sdks/test_sdks.py wrote. */
export const packaged = (name) => readFileSync(`${process.env.HEARTH_SDK_ZIPS}/${name}.zip`);
export const unique = (what) => `${what}-${randomBytes(6).toString("hex")}`;
export const arn = (name) => `arn:aws:lambda:us-east-1:000000000000:function:${name}`;
export const json = (bytes) => JSON.parse(Buffer.from(bytes).toString());

export function make(name, members = {}) {
  return client.send(new CreateFunctionCommand({
    FunctionName: name, Runtime: "python3.11", Handler: "app.handler", Role: ROLE, Code: { ZipFile: packaged("app") }, ...members,
  }));
}

export async function made(what, members) {
  const name = unique(what);
  await make(name, members);
  await waitUntilFunctionActiveV2(SOON, { FunctionName: name });
  return name;
}

export async function invoke(name, event, members = {}, by = client) {
  const answer = await by.send(new InvokeCommand({ FunctionName: name, Payload: JSON.stringify(event), ...members }));
  // The SDK shows an empty body as null.
  return { ...answer, got: answer.Payload ? json(answer.Payload) : null };
}

/** The first value of `condition()` that is one; fails naming `what` when there is none in time. */
export async function until(condition, what, seconds = 30) {
  for (const deadline = Date.now() + seconds * 1000; Date.now() < deadline; await pause(50)) {
    const value = await condition();
    if (value) return value;
  }
  throw new Error(`not within ${seconds} s: ${what}`);
}

/** What `promise` fails with. */
export async function failure(promise) {
  try {
    await promise;
  } catch (error) {
    return error;
  }
  throw new Error("no failure");
}

export async function all(pages, member) {
  const found = [];
  let count = 0;
  for await (const page of pages) {
    found.push(...page[member]);
    count += 1;
  }
  return { found, count };
}
