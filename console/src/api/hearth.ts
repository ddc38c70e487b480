/** Hearth's own API, which has no client in the AWS SDK. */
import { Sha256 } from "@aws-crypto/sha256-js";
import { SignatureV4 } from "@smithy/signature-v4";
import { useQuery } from "@tanstack/react-query";
import { session } from "@/auth/session";
import { chunks } from "@/model/collections";
import { ApiError, classifyError } from "@/model/errors";
import { endTimeUs, mergeWindows, WINDOW_SIZE, type InvocationWindow } from "@/model/invocations";
import { parseJson } from "@/model/json";
import type { TimeRange } from "@/model/ranges";
import type {
  Cluster,
  Invocation,
  InvocationDetail,
  InvocationQuery,
  SandboxCounts,
  UnbackedReservation,
} from "@/model/records";
import { config, DEADLINE_MS, nowMs } from "./config";
import { LIVE_MS, pollEvery, readPages, shouldRetry } from "./queries";

const MAX_FUNCTION_NAMES = 100;
/** Records reach the store shortly after their invocation, so consecutive polls overlap. */
const OVERLAP_US = 10e6;
/** Log lines and spans of other functions may still arrive for this long after an invocation. */
const SETTLING_US = 8e6;

async function call<T>(operation: string, input: object, signal: AbortSignal): Promise<T> {
  const signer = new SignatureV4({
    service: "hearth",
    region: config().Region,
    credentials: session().credentials,
    sha256: Sha256,
  });
  const { protocol, hostname, host } = location;
  const headers = {
    host,
    "content-type": "application/x-amz-json-1.1",
    "x-amz-target": `Hearth_20261228.${operation}`,
  };
  const request = await signer.sign(
    { method: "POST", protocol, hostname, path: "/", headers, body: JSON.stringify(input) },
    { signingDate: new Date(nowMs()) },
  );
  const response = await fetch("/", {
    ...request,
    signal: AbortSignal.any([signal, AbortSignal.timeout(DEADLINE_MS)]),
  });
  if (response.ok) return response.json();
  const error = parseJson(await response.text()) as Record<string, string> | undefined;
  throw new ApiError(
    error?.__type?.split("#").at(-1) ?? "Error",
    error?.Message ?? error?.message ?? `HTTP ${response.status}`,
    response.status,
  );
}

async function listInvocations(query: InvocationQuery, signal: AbortSignal): Promise<InvocationWindow> {
  const windows = [];
  for (const FunctionNames of query.FunctionNames ? chunks(query.FunctionNames, MAX_FUNCTION_NAMES) : [undefined]) {
    const { items, next } = await readPages(
      async (NextToken) => {
        const input = { ...query, FunctionNames, MaxResults: WINDOW_SIZE, NextToken };
        const page = await call<{ Invocations?: Invocation[]; NextToken?: string }>("ListInvocations", input, signal);
        return { items: page.Invocations, next: page.NextToken };
      },
      (items) => items.length >= WINDOW_SIZE,
    );
    windows.push({ invocations: items, hasOlder: next !== undefined });
  }
  return mergeWindows(windows);
}

type Feed = InvocationWindow & { readAtUs: number };

/** The newest invocations that match. After the first read, each poll asks only for new ones. */
export function useInvocations(query: InvocationQuery, range: TimeRange, isLive = true) {
  return useQuery({
    queryKey: ["invocations", query, range.id],
    gcTime: 0,
    refetchInterval: isLive && pollEvery(LIVE_MS),
    queryFn: async ({ client, queryKey, signal }): Promise<Feed> => {
      const readAtUs = nowMs() * 1000;
      const fromUs = (query.EndTimeUs ?? readAtUs) - range.seconds * 1e6;
      const known = query.EndTimeUs ? undefined : client.getQueryData<Feed>(queryKey);
      const fresh = await listInvocations(
        { ...query, StartTimeUs: Math.max(0, fromUs, (known?.readAtUs ?? 0) - OVERLAP_US) },
        signal,
      );
      const invocations = known?.invocations.filter((one) => endTimeUs(one) >= fromUs) ?? [];
      return { ...mergeWindows([{ invocations, hasOlder: known?.hasOlder ?? false }, fresh]), readAtUs };
    },
  });
}

export function useInvocation(input: { RequestId: string; SpanId?: string; NearTimeUs?: number }) {
  const isRecent = (timeUs = 0) => nowMs() * 1000 - timeUs < SETTLING_US;
  return useQuery({
    queryKey: ["invocation", input],
    queryFn: async ({ signal }) => {
      const {
        items: [detail],
      } = await readPages(async (NextToken) => {
        const page = await call<InvocationDetail | { NextToken: string }>(
          "GetInvocation",
          { ...input, NextToken },
          signal,
        );
        return "Invocation" in page ? { items: [page] } : { items: [], next: page.NextToken };
      });
      if (!detail) throw new Error("The search took too long. Find the invocation in the list of its function.");
      return detail;
    },
    retry: (failures, error) =>
      classifyError(error) === "missing" ? isRecent(input.NearTimeUs) && failures < 10 : shouldRetry(failures, error),
    refetchInterval: ({ state: { data } }) => (data && isRecent(endTimeUs(data.Invocation)) ? LIVE_MS : false),
  });
}

export const useCluster = () =>
  useQuery({ queryKey: ["cluster"], queryFn: ({ signal }) => call<Cluster>("GetCluster", {}, signal) });

export const useSandboxes = () =>
  useQuery({
    queryKey: ["sandboxes"],
    queryFn: async ({ signal }) =>
      (await call<{ Versions?: SandboxCounts[] }>("ListSandboxes", {}, signal)).Versions ?? [],
    refetchInterval: pollEvery(LIVE_MS),
  });

export const useUnbackedReservations = (FunctionName: string) =>
  useQuery({
    queryKey: ["unbacked-reservations", FunctionName],
    queryFn: async ({ signal }) =>
      (await call<{ Reservations?: UnbackedReservation[] }>("ListUnbackedReservations", { FunctionName }, signal))
        .Reservations ?? [],
  });
