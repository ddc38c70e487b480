/** The URLs of the console's pages. */

type Query = Record<string, string | number | undefined>;

function path(segments: string[], query: Query = {}): string {
  const search = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) if (value) search.set(name, String(value));
  return `/ui/${segments.map(encodeURIComponent).join("/")}${search.size ? `?${search}` : ""}`;
}

export const paths = {
  home: "/",
  callback: path(["callback"]),
  invocations: (query?: Query) => path(["invocations"], query),
  invocation: (of: { RequestId: string; StartTimeUs?: number; SpanId?: string }) =>
    path(["invocations", of.RequestId], { at: of.StartTimeUs, span: of.SpanId }),
  functions: path(["functions"]),
  createFunction: path(["create-function"]),
  function: (name: string, tab?: string) => path(["functions", name], { tab }),
  stacks: path(["stacks"]),
  stack: (name: string) => path(["stacks", name]),
  workflows: path(["workflows"]),
  workflow: (name: string) => path(["workflows", name]),
  workflowExecution: (arn: string) => path(["workflows", "executions", arn]),
  events: (tab?: string) => path(["events"], { tab }),
  queue: (name: string) => path(["events", "queues", name]),
  execution: (arn: string) => path(["events", "execution"], { arn }),
  data: path(["data"]),
  bucket: (name: string, prefix?: string) => path(["data", "buckets", name], { prefix }),
  table: (name: string) => path(["data", "tables", name]),
  cluster: (tab?: string) => path(["cluster"], { tab }),
};

/** Only these URLs may become links. Other schemes, such as `javascript:`, can run scripts. */
export const isWebUrl = (text: string) => /^https?:\/\/\S+$/i.test(text) && URL.canParse(text);
