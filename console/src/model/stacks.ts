import type { StackEvent, StackResourceSummary } from "@aws-sdk/client-cloudformation";
import type { Resource } from "./resources";

const SERVICES = new Map([
  ["AWS::Lambda::Function", "lambda"],
  ["AWS::SQS::Queue", "sqs"],
  ["AWS::SNS::Topic", "sns"],
  ["AWS::S3::Bucket", "s3"],
  ["AWS::DynamoDB::Table", "dynamodb"],
  ["AWS::Kinesis::Stream", "kinesis"],
  ["AWS::Events::Rule", "events"],
  ["AWS::Scheduler::Schedule", "scheduler"],
  ["AWS::StepFunctions::StateMachine", "states"],
  ["AWS::ApiGateway::RestApi", "apigateway"],
  ["AWS::ApiGatewayV2::Api", "apigateway"],
  ["AWS::CloudFormation::Stack", "cloudformation"],
]);

export interface MapNode extends Resource {
  label: string;
  physicalId?: string;
}
export interface MapEdge {
  from: Resource;
  to: Resource;
  kind: "triggers" | "dead letters" | "uses";
}
export interface StackGraph {
  nodes: MapNode[];
  edges: MapEdge[];
}

export const nodeId = ({ service, name }: Resource) => `${service}:${name}`;
export const isInProgress = (status = "") => status.endsWith("_IN_PROGRESS");
export const isUnhealthy = (status = "") => /FAILED|ROLLBACK/.test(status);

/** Returns undefined for supporting resources, such as roles and permissions. */
export function toMapNode({
  ResourceType = "",
  PhysicalResourceId: physicalId,
  LogicalResourceId = "",
  ResourceStatus,
}: StackResourceSummary): MapNode | undefined {
  const service = SERVICES.get(ResourceType);
  if (!service || !physicalId || ResourceStatus === "DELETE_COMPLETE" || ResourceStatus === "CREATE_FAILED")
    return undefined;
  const name = physicalId.split(/[:/|]/).at(service === "cloudformation" ? -2 : -1) ?? physicalId;
  return { service, name, physicalId, label: LogicalResourceId };
}

/** The start of the status reason of a resource whose type or setting has no effect. */
export const PLACEHOLDER = "Placeholder: ";

export const hasPlaceholder = (resource: StackResourceSummary) =>
  Boolean(resource.ResourceStatusReason?.startsWith(PLACEHOLDER));

/** Removes repeated edges, and adds a node for each resource outside the stack that an edge names. */
export function buildGraph(own: MapNode[], edges: MapEdge[]): StackGraph {
  const named = edges
    .flatMap((edge) => [edge.from, edge.to])
    .map((resource) => ({ ...resource, label: resource.name }));
  return {
    nodes: [...new Map([...named, ...own].map((node) => [nodeId(node), node])).values()],
    edges: [...new Map(edges.map((edge) => [`${nodeId(edge.from)} ${nodeId(edge.to)}`, edge])).values()],
  };
}

/** Returns the cause of the latest operation's failure, rather than the cancellations after it. Events are newest first. */
export function firstFailure(events: StackEvent[]): StackEvent | undefined {
  const start = events.findIndex(
    (event) =>
      event.PhysicalResourceId === event.StackId &&
      /^(CREATE|UPDATE|DELETE|IMPORT)_IN_PROGRESS$/.test(event.ResourceStatus ?? ""),
  );
  return events
    .slice(0, start < 0 ? undefined : start)
    .findLast(
      ({ ResourceStatus, ResourceStatusReason: reason }) =>
        isUnhealthy(ResourceStatus) && reason && !/^Resource \w+ cancell?ed/.test(reason),
    );
}
