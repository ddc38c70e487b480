import { CircleCheckIcon, TriangleAlertIcon } from "lucide-react";
import { useStacks } from "@/api/cloudformation";
import { useFiringAlarms } from "@/api/cloudwatch";
import { useCluster, useInvocations } from "@/api/hearth";
import { mapData, type Loadable } from "@/api/queries";
import { useQueues } from "@/api/sqs";
import { plural, sentenceCase } from "@/model/format";
import { errorSummary, groupErrors } from "@/model/invocations";
import { paths } from "@/model/paths";
import { isUnhealthy } from "@/model/stacks";
import { useRange } from "@/ui/fields";
import { AppLink, describeService } from "@/ui/links";
import { Panel } from "@/ui/Page";
import { EmptyState, Loading, shortError } from "@/ui/states";

const MAX_PER_SOURCE = 5;

interface Finding {
  title: string;
  detail?: string;
  href?: string;
  service: string;
}

function useFindings(): Record<string, Loadable<Finding[]>> {
  return {
    nodes: mapData(useCluster(), ({ Nodes = [] }) =>
      Nodes.filter((node) => !node.Alive).map((node) => ({
        service: "",
        title: `${sentenceCase(node.Role)} ${node.Id} is unreachable`,
        detail: node.Address,
        href: paths.cluster(),
      })),
    ),
    alarms: mapData(useFiringAlarms(), (alarms) =>
      alarms.map((alarm) => ({ service: "", title: `Alarm ${alarm.AlarmName} is firing`, detail: alarm.StateReason })),
    ),
    invocations: mapData(useInvocations({ Outcome: "Failed" }, useRange()), ({ invocations, hasOlder }) =>
      groupErrors(invocations).map(({ count, latest }) => ({
        service: "lambda",
        title: `${latest.FunctionName} failed ${hasOlder ? "at least " : ""}${plural(count, "time")}`,
        detail: errorSummary(latest),
        href: paths.invocation(latest),
      })),
    ),
    queues: mapData(useQueues(), (queues) => {
      const sources = Map.groupBy(queues, (queue) => queue.deadLetterQueue);
      return queues
        .filter((queue) => queue.available && sources.has(queue.name))
        .map(({ name, available = 0 }) => ({
          service: "sqs",
          title: `${name} has ${plural(available, "dead letter")}`,
          detail: `From ${sources
            .get(name)
            ?.map((queue) => queue.name)
            .join(", ")}`,
          href: paths.queue(name),
        }));
    }),
    stacks: mapData(useStacks(), (stacks) =>
      stacks
        .filter((stack) => isUnhealthy(stack.StackStatus))
        .map(({ StackName = "", StackStatus = "" }) => ({
          service: "cloudformation",
          title: `The last operation on stack ${StackName} failed`,
          detail: sentenceCase(StackStatus),
          href: paths.stack(StackName),
        })),
    ),
  };
}

export function Attention() {
  const sources = Object.entries(useFindings());
  const findings = sources.flatMap(([, query]) => query.data?.slice(0, MAX_PER_SOURCE) ?? []);
  const unchecked = sources.flatMap(([name, { error }]) =>
    error ? `${name} (${shortError(error).toLowerCase()})` : [],
  );
  const isLoading = sources.some(([, query]) => !query.data && !query.error);
  return (
    <Panel title="Needs attention" description={unchecked.length > 0 && `Not checked: ${unchecked.join(", ")}.`}>
      <ul className="rows">
        {findings.map((finding, index) => (
          <FindingRow key={index} {...finding} />
        ))}
      </ul>
      {isLoading && <Loading />}
      {!isLoading && !findings.length && (
        <EmptyState icon={CircleCheckIcon} title="No problems found">
          Failures, dead letters, alarms and lost nodes appear here.
        </EmptyState>
      )}
    </Panel>
  );
}

function FindingRow({ service, title, detail, href }: Finding) {
  const Icon = service ? describeService(service).Icon : TriangleAlertIcon;
  return (
    <li>
      <span className="emblem">
        <Icon size={18} />
      </span>
      <div className="grow">
        <AppLink to={href}>{title}</AppLink>
        <div className="muted small truncate">{detail}</div>
      </div>
    </li>
  );
}
