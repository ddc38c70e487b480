import * as sdk from "@aws-sdk/client-lambda";
import { useQuery } from "@tanstack/react-query";
import { ApiError, ignore } from "@/model/errors";
import { PAYLOAD_TAG } from "@/model/invocations";
import type { Payload } from "@/model/records";
import { policyTriggers, resourceOfArn, type Trigger } from "@/model/resources";
import { readZip, writeZip, type ZipEntry } from "@/model/zip";
import { DEADLINE_MS, nowMs } from "./config";
import { sleep } from "./connection";
import { readPages, useList } from "./queries";
import { lazyClient } from "./sdk";

const INVOKE_DEADLINE_MS = 16 * 60_000;
const UPDATE_DEADLINE_MS = 5 * 60_000;

const lambda = lazyClient((options) => new sdk.LambdaClient(options));

export type LambdaFunction = sdk.FunctionConfiguration & { FunctionName: string; Tags?: Record<string, string> };

export const useFunctions = (enabled = true) =>
  useList(
    ["functions"],
    async (Marker) => {
      const page = await lambda().send(new sdk.ListFunctionsCommand({ Marker }));
      return { items: page.Functions as LambdaFunction[], next: page.NextMarker };
    },
    { enabled },
  );

export async function getFunction(FunctionName: string): Promise<LambdaFunction> {
  const { Configuration, Tags } = await lambda().send(new sdk.GetFunctionCommand({ FunctionName }));
  return { ...Configuration, FunctionName, Tags };
}

export const useFunction = (name: string) =>
  useQuery({ queryKey: ["function", name], queryFn: () => getFunction(name) });

export const useAccountSettings = () =>
  useQuery({ queryKey: ["account-settings"], queryFn: () => lambda().send(new sdk.GetAccountSettingsCommand()) });

export const useVersions = (FunctionName: string) =>
  useList(["versions", FunctionName], async (Marker) => {
    const page = await lambda().send(new sdk.ListVersionsByFunctionCommand({ FunctionName, Marker }));
    return { items: page.Versions, next: page.NextMarker };
  });

export async function listAliases(FunctionName: string, Marker?: string) {
  const page = await lambda().send(new sdk.ListAliasesCommand({ FunctionName, Marker }));
  return { items: page.Aliases, next: page.NextMarker };
}

export const useAliases = (name: string) => useList(["aliases", name], (marker) => listAliases(name, marker));

export async function listTriggers(FunctionName: string): Promise<Trigger[]> {
  const [mappings, policy, urls] = await Promise.all([
    readPages(async (Marker) => {
      const page = await lambda().send(new sdk.ListEventSourceMappingsCommand({ FunctionName, Marker }));
      return { items: page.EventSourceMappings, next: page.NextMarker };
    }),
    lambda().send(new sdk.GetPolicyCommand({ FunctionName })).catch(ignore("missing")),
    lambda().send(new sdk.ListFunctionUrlConfigsCommand({ FunctionName })),
  ]);
  return [
    ...mappings.items.map((mapping) => ({
      source: resourceOfArn(mapping.EventSourceArn ?? mapping.Topics?.join() ?? ""),
      detail: [`Batches of up to ${mapping.BatchSize}`, mapping.LastProcessingResult].filter(Boolean).join(" · "),
      state: mapping.State ?? "",
    })),
    ...policyTriggers(policy?.Policy),
    ...(urls.FunctionUrlConfigs ?? []).map((url) => ({
      source: { service: "url", name: url.AuthType === "NONE" ? "Public URL" : "URL with IAM" },
      detail: url.FunctionUrl ?? "",
      state: "Enabled",
    })),
  ];
}

async function waitUntilReady(name: string): Promise<LambdaFunction> {
  for (const deadline = Date.now() + UPDATE_DEADLINE_MS; Date.now() < deadline; await sleep(400)) {
    const fn = await getFunction(name);
    if (fn.State === "Failed" || fn.LastUpdateStatus === "Failed")
      throw new Error(fn.LastUpdateStatusReason ?? fn.StateReason);
    if (fn.State !== "Pending" && fn.LastUpdateStatus !== "InProgress") return fn;
  }
  throw new Error(`${name} is still being prepared. Its page shows when it is ready.`);
}

export async function createFunction(input: sdk.CreateFunctionRequest & { FunctionName: string }) {
  await lambda().send(new sdk.CreateFunctionCommand(input));
  return waitUntilReady(input.FunctionName);
}

export const deleteFunction = (FunctionName: string) => lambda().send(new sdk.DeleteFunctionCommand({ FunctionName }));

/** Fails if one of the changed settings has another value now than in `base`. */
export async function updateConfiguration(
  base: LambdaFunction,
  changes: Partial<sdk.UpdateFunctionConfigurationRequest>,
) {
  const current = await getFunction(base.FunctionName);
  const { FunctionName, RevisionId } = current;
  const settings = (fn: LambdaFunction) => JSON.stringify(Object.keys(changes).map((key) => Reflect.get(fn, key)));
  if (settings(current) !== settings(base))
    throw new Error("Someone changed these settings after you opened them. Cancel, and edit them again.");
  await lambda().send(new sdk.UpdateFunctionConfigurationCommand({ ...changes, FunctionName, RevisionId }));
  return waitUntilReady(FunctionName);
}

export async function setPayloadRecording(name: string, mode: string) {
  const Resource = (await getFunction(name)).FunctionArn;
  if (mode) await lambda().send(new sdk.TagResourceCommand({ Resource, Tags: { [PAYLOAD_TAG]: mode } }));
  else await lambda().send(new sdk.UntagResourceCommand({ Resource, TagKeys: [PAYLOAD_TAG] }));
}

export interface CodePackage {
  entries: ZipEntry[];
  sha256: string | undefined;
}

export async function downloadCode(FunctionName: string): Promise<CodePackage> {
  const { Code, Configuration } = await lambda().send(new sdk.GetFunctionCommand({ FunctionName }));
  // The location names the API's port. The console's port serves the same path.
  const { pathname, search } = new URL(Code?.Location ?? "");
  const response = await fetch(pathname + search, { cache: "no-store", signal: AbortSignal.timeout(DEADLINE_MS) });
  if (!response.ok)
    throw new ApiError(
      "DownloadFailed",
      `The download of the code failed with HTTP ${response.status}.`,
      response.status,
    );
  return { entries: readZip(new Uint8Array(await response.arrayBuffer())), sha256: Configuration?.CodeSha256 };
}

/** Deploys `base` with `edits`. Another deployment since `base` is a conflict, but a change of the configuration is not. */
export async function deployCode(
  FunctionName: string,
  base: CodePackage,
  edits: ReadonlyMap<string, string>,
): Promise<CodePackage> {
  const zip = writeZip(base.entries, edits);
  const { CodeSha256, RevisionId } = await getFunction(FunctionName);
  if (CodeSha256 !== base.sha256)
    throw new Error(
      "Someone deployed other code after you opened the editor. Copy your changes, then discard them to load that code.",
    );
  const updated = await lambda().send(new sdk.UpdateFunctionCodeCommand({ FunctionName, RevisionId, ZipFile: zip }), {
    requestTimeout: UPDATE_DEADLINE_MS,
  });
  await waitUntilReady(FunctionName);
  return { entries: readZip(zip), sha256: updated.CodeSha256 };
}

export const publishVersion = (FunctionName: string, Description: string) =>
  lambda().send(new sdk.PublishVersionCommand({ FunctionName, Description }));

/** Updates the alias if the input has its revision, and creates it otherwise. */
export const saveAlias = (input: sdk.CreateAliasRequest & { RevisionId?: string }) =>
  input.RevisionId
    ? lambda().send(new sdk.UpdateAliasCommand(input))
    : lambda().send(new sdk.CreateAliasCommand(input));

const MAX_SENT = 10;
const sent = new Map<string, { Event: Payload; Response: Payload }>();

/** Returns the payloads of a recent invocation from this page, which the function need not have recorded. */
export const sentPayloads = (requestId: string) => sent.get(requestId);

function rememberPayloads(requestId: string, event: string, response: string) {
  const payload = (Text: string) => ({ Text, Bytes: new Blob([Text]).size, Truncated: false, Masked: false });
  sent.set(requestId, { Event: payload(event), Response: payload(response) });
  for (const old of [...sent.keys()].slice(0, -MAX_SENT)) sent.delete(old);
}

export async function invoke(input: { FunctionName: string; Qualifier: string; Payload: string; TenantId?: string }) {
  // A policy that names the function without a qualifier does not allow "$LATEST".
  const Qualifier = input.Qualifier === "$LATEST" ? undefined : input.Qualifier;
  const response = await lambda().send(new sdk.InvokeCommand({ ...input, Qualifier, LogType: "Tail" }), {
    requestTimeout: INVOKE_DEADLINE_MS,
  });
  const decoder = new TextDecoder();
  const RequestId = response.$metadata.requestId ?? "";
  const payload = decoder.decode(response.Payload);
  rememberPayloads(RequestId, input.Payload, payload);
  return {
    record: { RequestId, StartTimeUs: nowMs() * 1000 },
    hasFailed: response.FunctionError !== undefined,
    payload,
    log: decoder.decode(Uint8Array.from(atob(response.LogResult ?? ""), (character) => character.charCodeAt(0))),
  };
}

const MAX_EXECUTIONS = 500;

export const useExecutions = (FunctionName: string) =>
  useQuery({
    queryKey: ["executions", FunctionName],
    queryFn: () =>
      lambda().send(new sdk.ListDurableExecutionsByFunctionCommand({ FunctionName, MaxItems: MAX_EXECUTIONS })),
  });

export const useExecution = (DurableExecutionArn: string) =>
  useQuery({
    queryKey: ["execution", DurableExecutionArn],
    queryFn: () => lambda().send(new sdk.GetDurableExecutionCommand({ DurableExecutionArn })),
  });

export const useExecutionHistory = (DurableExecutionArn: string) =>
  useList(["history", DurableExecutionArn], async (Marker) => {
    const page = await lambda().send(
      new sdk.GetDurableExecutionHistoryCommand({ DurableExecutionArn, IncludeExecutionData: true, Marker }),
    );
    return { items: page.Events, next: page.NextMarker };
  });
