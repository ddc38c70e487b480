/** The shapes of Hearth's own API (services/hearth/service-2.json). Empty lists and `false` may be absent. */

export const OUTCOMES = [
  "Success",
  "Error",
  "Timeout",
  "OutOfMemory",
  "Crash",
  "InitError",
  "Throttled",
  "PlatformError",
  "Canceled",
] as const;
export type Outcome = (typeof OUTCOMES)[number];
export type Phases = Record<
  "QueueUs" | "AdmissionUs" | "CodeUs" | "InitUs" | "RunUs" | "CpuThrottleUs" | "ResponseUs",
  number
>;

interface ErrorInfo {
  Type: string;
  Message: string;
}
interface Timed {
  SpanId: string;
  StartTimeUs: number;
  DurationUs: number;
}

export interface Invocation extends Timed {
  RequestId: string;
  TraceId: string;
  Sampled?: boolean;
  FunctionName: string;
  Version: string;
  Qualifier?: string;
  TenantId?: string;
  Outcome: Outcome;
  Error?: ErrorInfo;
  Trigger: { Type: string; Source?: string; Async?: boolean; Attempt?: number };
  Phases: Phases;
  Sandbox?: { WorkerId: string; ColdStart?: boolean; CpuUs?: number; MaxMemoryUsedMb: number; BilledMs: number };
  MemoryMb: number;
  TimeoutSeconds: number;
  Skipped?: number;
}

export interface Call extends Timed {
  Service: string;
  Operation: string;
  Resource?: string;
  Status: number;
  Error?: ErrorInfo;
  Decision: "Allowed" | "Denied";
  Action?: string;
  RoleArn: string;
}

export interface Span extends Timed {
  ParentSpanId?: string;
  Name: string;
  Failed?: boolean;
  Invocation?: Invocation;
  Call?: Call;
  Attributes?: Record<string, string>;
}

export interface Payload {
  Text: string;
  Bytes: number;
  Truncated?: boolean;
  Masked?: boolean;
}

export interface LogLine {
  TimeUs: number;
  Message: string;
}

export interface InvocationDetail {
  Invocation: Invocation;
  Attempts?: Invocation[];
  Calls?: Call[];
  Spans?: Span[];
  Advice?: { Kind: string; Severity: "Error" | "Warning" | "Info"; Text: string }[];
  PayloadStatus: "Recorded" | "NotRecorded" | "Denied";
  Event?: Payload;
  Response?: Payload;
  LogStatus: "Complete" | "Truncated" | "Denied" | "Unavailable";
  Log?: LogLine[];
}

export interface InvocationQuery {
  FunctionNames?: string[];
  Outcome?: string;
  ColdStart?: boolean;
  MinDurationUs?: number;
  Version?: string;
  Search?: string;
  StartTimeUs?: number;
  EndTimeUs?: number;
}

export interface Capacity {
  MemoryMb: number;
  UsedMemoryMb: number;
  ChargedMemoryMb: number;
  ReservedMemoryMb: number;
  FreeMemoryMb: number;
  SaturationPercent: number;
}

export interface UnbackedReservation {
  FunctionName: string;
  Message: string;
}

export interface ClusterNode extends Partial<Capacity> {
  Id: string;
  Role: string;
  Address: string;
  Alive?: boolean;
  Draining?: boolean;
  Release: string;
  Sandboxes: number;
  InFlight: number;
}

export interface Cluster {
  ClusterId: string;
  LeaderId?: string;
  Term: number;
  AppliedIndex: number;
  Nodes?: ClusterNode[];
  Capacity?: Capacity;
  Accounts?: { Id: string; Name: string; State: string; ConcurrencyLimit?: number }[];
}

export interface SandboxCounts {
  FunctionName: string;
  Version: string;
  Idle: number;
  Busy: number;
  Starting: number;
  Queued: number;
}
