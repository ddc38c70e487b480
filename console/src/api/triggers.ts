/** Finds what triggers what, from the live configuration of several services. */
import { GetTopicAttributesCommand, SNSClient } from "@aws-sdk/client-sns";
import { useQuery } from "@tanstack/react-query";
import { chunks } from "@/model/collections";
import { ignore } from "@/model/errors";
import { policyTriggers, resourceOfArn, type Trigger } from "@/model/resources";
import { buildGraph, type MapEdge, type MapNode } from "@/model/stacks";
import { listSchedules } from "./events";
import { getFunction, listAliases, listTriggers } from "./lambda";
import { lazyClient } from "./sdk";
import { getQueue } from "./sqs";

const sns = lazyClient((options) => new SNSClient(options));

/** Each alias has a policy and mappings of its own. */
async function functionTriggers(name: string): Promise<Trigger[]> {
  const aliases = (await listAliases(name).catch(ignore("denied")))?.items ?? [];
  const triggers = await Promise.all([name, ...aliases.map((alias) => `${name}:${alias.Name}`)].map(listTriggers));
  return [...new Map(triggers.flat().map((trigger) => [JSON.stringify(trigger), trigger])).values()];
}

/** Schedules act with a role, so the policy of their target does not name them. */
async function scheduleTriggers() {
  const schedules = (await listSchedules().catch(ignore("denied"))) ?? [];
  return schedules.map(({ Arn = "", State = "", Target }) => ({
    source: resourceOfArn(Arn),
    detail: Arn,
    state: State,
    target: resourceOfArn(Target?.Arn ?? ""),
  }));
}

export const useTriggers = (name: string) =>
  useQuery({
    queryKey: ["triggers", name],
    refetchInterval: false,
    queryFn: async () => [
      ...(await functionTriggers(name)),
      ...(await scheduleTriggers()).filter(({ target }) => target.service === "lambda" && target.name === name),
    ],
  });

async function edgesOf(node: MapNode, all: MapNode[]): Promise<MapEdge[]> {
  const incoming = (triggers: Trigger[]) =>
    triggers.map(({ source }): MapEdge => ({ from: source, to: node, kind: "triggers" }));
  switch (node.service) {
    case "lambda": {
      const [fn, triggers] = await Promise.all([getFunction(node.name), functionTriggers(node.name)]);
      const values = Object.values(fn.Environment?.Variables ?? {});
      const used = all.filter(
        (other) => other !== node && values.some((value) => value.split(/[:/]/).at(-1) === other.name),
      );
      const edges = [...incoming(triggers), ...used.map((to): MapEdge => ({ from: node, to, kind: "uses" }))];
      const target = fn.DeadLetterConfig?.TargetArn;
      return target ? [...edges, { from: node, to: resourceOfArn(target), kind: "dead letters" }] : edges;
    }
    case "sqs": {
      const { policy, deadLetterQueue: name } = await getQueue(node.physicalId ?? "");
      const edges = incoming(policyTriggers(policy));
      return name ? [...edges, { from: node, to: { service: "sqs", name }, kind: "dead letters" }] : edges;
    }
    case "sns": {
      const { Attributes } = await sns().send(new GetTopicAttributesCommand({ TopicArn: node.physicalId }));
      return incoming(policyTriggers(Attributes?.Policy));
    }
    case "scheduler":
      return (await scheduleTriggers())
        .filter(({ source }) => source.name === node.name)
        .map(({ target }) => ({ from: node, to: target, kind: "triggers" }));
    default:
      return [];
  }
}

export const useStackGraph = (nodes: MapNode[]) =>
  useQuery({
    queryKey: ["stack-graph", nodes],
    refetchInterval: false,
    queryFn: async ({ signal }) => {
      const found = [];
      for (const batch of chunks(nodes, 5)) {
        signal.throwIfAborted();
        found.push(
          ...(await Promise.all(batch.map((node) => edgesOf(node, nodes).catch(ignore("denied", "missing"))))),
        );
      }
      return {
        ...buildGraph(
          nodes,
          found.flatMap((edges) => edges ?? []),
        ),
        isPartial: found.includes(undefined),
      };
    },
  });
