/** Names the resources behind ARNs and resource policies. */
import { parseJson } from "./json";
import { paths } from "./paths";

export interface Resource {
  service: string;
  name: string;
  /** Set if the name does not identify the resource, as for the execution of a workflow. */
  arn?: string;
}

/** Takes the ARN of a state machine or an execution. The child of a map run has `MACHINE/LABEL` there. */
export const stateMachineName = (arn: string) => arn.split(/[:/]/)[6] ?? "";

export function resourceOfArn(arn: string): Resource {
  const [prefix, , service = "", , , ...rest] = arn.split(":");
  if (prefix !== "arn") return { service: "", name: arn };
  const parts = rest.join("/").split("/").filter(Boolean);
  if (service === "execute-api") return { service: "apigateway", name: parts[0] ?? "" };
  // An Express execution has no page, so its state machine stands for it.
  if (service === "states")
    return ["stateMachine", "express"].includes(parts[0] ?? "")
      ? { service, name: stateMachineName(arn) }
      : { service, name: parts.at(-1) ?? arn, arn };
  const index = service === "s3" ? 0 : ["lambda", "dynamodb", "kinesis", "apigateway"].includes(service) ? 1 : -1;
  return { service, name: parts.at(index) ?? arn };
}

export const nameOfArn = (arn = "") => resourceOfArn(arn).name;

export function resourcePath({ service, name, arn }: Resource): string | undefined {
  if (!name || name.includes("*")) return undefined;
  switch (service) {
    case "lambda":
      return paths.function(name);
    case "sqs":
      return paths.queue(name);
    case "s3":
      return paths.bucket(name);
    case "dynamodb":
      return paths.table(name);
    case "cloudformation":
      return paths.stack(name);
    case "states":
      if (!arn) return paths.workflow(name);
      return arn.includes(":execution:") ? paths.workflowExecution(arn) : undefined;
    case "events":
      return paths.events("rules");
    case "scheduler":
      return paths.events("schedules");
    default:
      return undefined;
  }
}

export interface Trigger {
  source: Resource;
  detail: string;
  state: string;
}

interface Statement {
  Effect?: string;
  Principal?: { Service?: string | string[] };
  Condition?: Record<string, Record<string, string | string[]>>;
}

/** Returns the services and resources that a resource policy lets in. */
export function policyTriggers(policy: string | undefined): Trigger[] {
  const document = parseJson(policy) as { Statement?: Statement | Statement[] } | undefined;
  const allowed = [document?.Statement ?? []].flat().filter((statement) => statement.Effect === "Allow");
  return allowed.flatMap(({ Principal, Condition = {} }) => {
    const arns = Object.entries(Condition)
      .flatMap(([operator, keys]) => (operator.includes("Not") ? [] : Object.entries(keys)))
      .flatMap(([key, values]) => (key.toLowerCase() === "aws:sourcearn" ? values : []));
    if (arns.length) return arns.map((arn) => ({ source: resourceOfArn(arn), detail: arn, state: "Allowed" }));
    return [Principal?.Service ?? []]
      .flat()
      .map((host) => ({
        source: { service: host.split(".")[0] ?? "", name: "*" },
        detail: `Any resource of ${host}`,
        state: "Allowed",
      }));
  });
}
