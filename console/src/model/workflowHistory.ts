/** Turns the history of a workflow's execution into the visits of its states. */
import type { HistoryEvent } from "@aws-sdk/client-sfn";
import { parseJson } from "./json";

/** The first of these decides the status of a state that ran in several iterations. */
const VISIT_STATUSES = ["Running", "Failed", "Aborted", "Caught", "Succeeded"] as const;
type VisitStatus = (typeof VISIT_STATUSES)[number];

export interface Failure {
  error?: string;
  cause?: string;
}
export interface Attempt {
  /** The event that scheduled or started it. */
  id: number;
  startMs: number;
  endMs?: number;
  status: VisitStatus;
  failure?: Failure;
  isLambda: boolean;
  executionArn?: string;
  mapRunArn?: string;
}
export interface Visit {
  /** The event that entered the state. */
  id: number;
  name: string;
  type: string;
  /** The index in each Map state around it, from the outside in. */
  iteration: number[];
  parent?: Visit;
  children: Visit[];
  /** The state that led here. */
  from?: string;
  status: VisitStatus;
  startMs: number;
  endMs?: number;
  input?: string;
  output?: string;
  failure?: Failure;
  attempts: Attempt[];
}

/** Where an event is. With `inside`, it starts a branch or an iteration of the visit. */
interface Position {
  visit: Visit;
  inside?: number[];
}
/** The members of the various `...EventDetails`. An event has at most one of them. */
interface Details extends Failure {
  name?: string;
  index?: number;
  input?: string;
  output?: string;
  resourceType?: string;
  mapRunArn?: string;
}

const ATTEMPT_START = /^((Task|LambdaFunction|Activity)Scheduled|(Parallel|Map)StateStarted|MapRunRedriven)$/;
const hasExited = ({ status }: Visit) => status === "Succeeded" || status === "Caught";
const detailsOf = (event: HistoryEvent): Details =>
  Object.entries(event).find(([key, value]) => value && key.endsWith("EventDetails"))?.[1] ?? {};

function endAttempt({ attempts }: Visit, status: VisitStatus, endMs: number, failure?: Failure) {
  const attempt = attempts.at(-1);
  if (attempt?.status === "Running") Object.assign(attempt, { status, endMs, failure });
}

/** Completes the visits that still run when their scope stops. Their own `...Aborted` events have no name. */
function interrupt(visits: Visit[], endMs: number, isFailure: boolean) {
  for (const visit of visits) {
    if (visit.status !== "Running") continue;
    interrupt(visit.children, endMs, isFailure);
    visit.status = isFailure && visit.failure ? "Failed" : "Aborted";
    visit.endMs = endMs;
    endAttempt(visit, visit.status, endMs, visit.failure);
  }
}

/** Returns the visit that an event belongs to. The event before it may be one of a nested state. */
function findOwner(type: string, name: string | undefined, previous: Visit | undefined): Visit | undefined {
  const container = /^(Parallel|Map)/.exec(type)?.[0];
  if (name === undefined && !container) return previous;
  const around: Visit[] = [];
  for (let visit = previous; visit; visit = visit.parent) around.push(visit);
  if (name !== undefined) return around.find((visit) => visit.name === name);
  const open = around.filter((visit) => visit.type === container && !hasExited(visit));
  return open.find((visit) => !visit.attempts.at(-1)?.endMs) ?? open[0];
}

/** Continues a stopped visit and its nested ones for a redrive. */
function resume(visit: Visit, startMs: number) {
  const last = visit.attempts.at(-1);
  const nested = visit.children.filter((child) => !hasExited(child) && child.id > (last?.id ?? 0));
  Object.assign(visit, { status: "Running", endMs: undefined, failure: visit.type === "Fail" ? {} : undefined });
  if (last && nested.length) visit.attempts.push({ id: last.id, startMs, status: "Running", isLambda: false });
  nested.forEach((child) => resume(child, startMs));
}

/** A Parallel or Map state does not name its error, which is that of a nested state. */
const nestedFailure = ({ children, attempts }: Visit) =>
  children.findLast((child) => child.status === "Failed" && child.id > (attempts.at(-1)?.id ?? 0))?.failure;

function apply(visit: Visit, event: HistoryEvent) {
  const { id = 0, type = "" } = event;
  const [details, timeMs] = [detailsOf(event), event.timestamp?.getTime() ?? 0];
  if (ATTEMPT_START.test(type)) {
    visit.failure = undefined;
    interrupt(visit.children, timeMs, true);
    endAttempt(visit, "Failed", timeMs, nestedFailure(visit));
    const isLambda = type === "LambdaFunctionScheduled" || details.resourceType === "lambda";
    visit.attempts.push({ id, startMs: timeMs, status: "Running", isLambda });
  } else if (type.endsWith("StateExited")) {
    interrupt(visit.children, timeMs, true);
    Object.assign(visit, { status: visit.failure ? "Caught" : "Succeeded", endMs: timeMs, output: details.output });
    endAttempt(visit, visit.failure ? "Failed" : "Succeeded", timeMs, visit.failure);
  } else if (type.startsWith("MapIteration")) {
    const nested = () => visit.children.filter((child) => child.iteration.at(-1) === details.index);
    if (type.endsWith("Failed")) interrupt(nested(), timeMs, true);
  } else if (/(Failed|TimedOut)$/.test(type)) {
    interrupt(visit.children, timeMs, true);
    visit.failure = details.error || details.cause ? details : (visit.failure ?? nestedFailure(visit) ?? {});
    if (type !== "MapRunFailed") endAttempt(visit, "Failed", timeMs, visit.failure);
  } else if (type.endsWith("Succeeded") && type !== "MapRunSucceeded") endAttempt(visit, "Succeeded", timeMs);
  const attempt = visit.attempts.at(-1);
  if (attempt && details.mapRunArn) attempt.mapRunArn = details.mapRunArn;
  if (attempt && details.resourceType?.match(/states|sfn/)) {
    const { ExecutionArn: arn } = (parseJson(details.output) ?? {}) as { ExecutionArn?: unknown };
    if (typeof arn === "string") attempt.executionArn = arn;
  }
}

/** Returns the visits of each state by its name, which is unique in a definition. Events are oldest first. */
export function readVisits(events: HistoryEvent[]): Map<string, Visit[]> {
  const visits: Visit[] = [];
  const outermost: Visit[] = [];
  const positions = new Map<number | undefined, Position>();
  for (const event of events) {
    const { id = 0, type = "" } = event;
    const [details, timeMs] = [detailsOf(event), event.timestamp?.getTime() ?? 0];
    const { visit: previous, inside } = positions.get(event.previousEventId) ?? {};
    if (type.endsWith("StateEntered")) {
      const visit: Visit = {
        id,
        name: details.name ?? "",
        type: type.replace("StateEntered", ""),
        iteration: inside ?? previous?.iteration ?? [],
        parent: inside ? previous : previous?.parent,
        children: [],
        from: previous && hasExited(previous) ? previous.name : undefined,
        status: "Running",
        startMs: timeMs,
        input: details.input,
        failure: type === "FailStateEntered" ? {} : undefined,
        attempts: [],
      };
      visits.push(visit);
      (visit.parent?.children ?? outermost).push(visit);
      positions.set(id, { visit });
    } else if (type.startsWith("Execution")) {
      const last = outermost.at(-1);
      const isFailure = type === "ExecutionFailed";
      for (let one = isFailure ? (previous ?? last) : undefined; one; one = one.parent)
        if (!hasExited(one) && !one.failure?.error) one.failure = details;
      interrupt(outermost, timeMs, isFailure);
      if (last && type === "ExecutionRedriven") {
        if (!hasExited(last)) resume(last, timeMs);
        positions.set(id, { visit: last });
      }
    } else {
      const visit = findOwner(type, details.name, previous);
      if (!visit) continue;
      // A state can fail without an event of its own, as when no rule of a Choice matches.
      if (previous?.status === "Running" && previous !== visit && /(Failed|StateStarted)$/.test(type))
        previous.failure ??= {};
      apply(visit, event);
      const index = type === "MapIterationStarted" ? [details.index ?? 0] : undefined;
      const starts = index ?? (type === "ParallelStateStarted" ? [] : undefined);
      positions.set(id, { visit, inside: starts && [...visit.iteration, ...starts] });
    }
  }
  return Map.groupBy(visits, (visit) => visit.name);
}

/** Returns the visit that stands for a state: the latest of each iteration, and the most notable of those. */
export function notableVisit(visits: Visit[] = []): Visit | undefined {
  const latest = [...new Map(visits.map((visit) => [visit.iteration.join(), visit])).values()];
  return VISIT_STATUSES.map((status) => latest.find((visit) => visit.status === status)).find(Boolean);
}

/** Returns the name of the innermost state that made the execution fail, or an empty text. */
export function stoppedAt(visits: Map<string, Visit[]>): string {
  const failed = [...visits.values()].map(notableVisit).filter((visit) => visit?.status === "Failed");
  let visit = failed.find((one) => !one?.parent);
  for (let inner = visit; inner; inner = inner.children.findLast((child) => child.status === "Failed")) visit = inner;
  return visit?.name ?? "";
}

/** Tells whether no more events will come, unless the execution is redriven again. */
export const isComplete = (events: HistoryEvent[], redriveCount: number) =>
  /^Execution(Succeeded|Failed|Aborted|TimedOut)$/.test(events.at(-1)?.type ?? "") &&
  events.filter((event) => event.type === "ExecutionRedriven").length >= redriveCount;

/** Returns the request ID of the invocation that an event scheduled. services/stepfunctions has the same rule. */
export function invocationRequestId(executionArn: string, eventId: number): string {
  let hash = 0xcbf29ce484222325n;
  for (const byte of new TextEncoder().encode(executionArn))
    hash = BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x100000001b3n);
  const hex = `${hash.toString(16).padStart(16, "0")}8000${eventId.toString(16).padStart(12, "0")}`;
  return hex.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}
