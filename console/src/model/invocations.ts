/** Rules for lists of invocations and for their calls. */
import { sentenceCase } from "./format";
import type { Call, Invocation, Phases } from "./records";
import { maskSecrets } from "./secrets";

export const PAYLOAD_TAG = "hearth:record-payloads";
export const PAYLOAD_MODES = [
  { value: "", label: "Never" },
  { value: "failures", label: "For failures" },
  { value: "all", label: "For all invocations" },
];

/** The browser holds this many invocations at a time, however many the cluster has. */
export const WINDOW_SIZE = 500;

export const PHASES: { key: keyof Phases; label: string; meaning: string; color: string }[] = [
  { key: "QueueUs", label: "Queue", meaning: "Waiting as an event", color: "var(--gray)" },
  { key: "AdmissionUs", label: "Admission", meaning: "Finding a sandbox", color: "var(--pink)" },
  { key: "CodeUs", label: "Code", meaning: "Fetching the package", color: "var(--violet)" },
  { key: "InitUs", label: "Init", meaning: "Starting the runtime", color: "var(--blue)" },
  { key: "RunUs", label: "Run", meaning: "In the handler", color: "var(--teal)" },
  { key: "CpuThrottleUs", label: "CPU throttling", meaning: "Out of CPU share", color: "var(--amber)" },
  { key: "ResponseUs", label: "Response", meaning: "Returning the result", color: "var(--lime)" },
];

export const endTimeUs = (span: { StartTimeUs: number; DurationUs: number }) => span.StartTimeUs + span.DurationUs;
export const hasFailed = (invocation: Invocation) => invocation.Outcome !== "Success";

export const errorSummary = ({ Error: error, Outcome }: Invocation) =>
  error ? `${error.Type}: ${maskSecrets(error.Message)}` : sentenceCase(Outcome);

export interface InvocationWindow {
  invocations: Invocation[];
  hasOlder: boolean;
}

/** Returns the newest invocations of overlapping windows, each once. */
export function mergeWindows(windows: InvocationWindow[]): InvocationWindow {
  const byId = new Map(windows.flatMap((window) => window.invocations).map((one) => [one.SpanId, one]));
  const sorted = [...byId.values()].sort((a, b) => endTimeUs(b) - endTimeUs(a));
  return {
    invocations: sorted.slice(0, WINDOW_SIZE),
    hasOlder: sorted.length > WINDOW_SIZE || windows.some((window) => window.hasOlder),
  };
}

export interface ErrorGroup {
  key: string;
  count: number;
  latest: Invocation;
  first: Invocation;
}

/** Groups failures whose messages differ only in numbers and ids. The input is newest first, the result largest first. */
export function groupErrors(invocations: Invocation[]): ErrorGroup[] {
  const groups = new Map<string, ErrorGroup>();
  for (const one of invocations.filter(hasFailed)) {
    const message = one.Error?.Message.replace(/[\w-]+/g, (word) => (/\d/.test(word) ? "#" : word));
    const key = JSON.stringify([one.FunctionName, one.Outcome, one.Error?.Type, message]);
    const group = groups.get(key);
    groups.set(key, { key, count: (group?.count ?? 0) + 1, latest: group?.latest ?? one, first: one });
  }
  return [...groups.values()].sort((a, b) => b.count - a.count);
}

/** Returns a statement for each action and resource that IAM denied. */
export function missingStatements(calls: Call[]) {
  const statements = calls.flatMap(({ Decision, Action, Resource = "*" }) =>
    Decision === "Denied" && Action ? [{ Effect: "Allow", Action, Resource }] : [],
  );
  return [...new Map(statements.map((one) => [`${one.Action} ${one.Resource}`, one])).values()];
}
