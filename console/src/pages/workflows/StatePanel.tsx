import { FormField } from "@cloudscape-design/components";
import { CircleDashedIcon, MousePointerClickIcon } from "lucide-react";
import { formatPreciseClock } from "@/model/format";
import { paths } from "@/model/paths";
import { maskSecrets } from "@/model/secrets";
import { invocationRequestId, type Attempt, type Visit } from "@/model/workflowHistory";
import { Choice } from "@/ui/fields";
import { AppLink } from "@/ui/links";
import { Panel } from "@/ui/Page";
import { EmptyState } from "@/ui/states";
import { Status } from "@/ui/Status";
import { TextBlock } from "@/ui/text";
import { elapsed, FailureAlert } from "./results";

interface Props {
  arn: string;
  name: string;
  visits: Visit[];
  visit: Visit | undefined;
  onVisit: (id: string) => void;
}

const visitOption = ({ id, iteration, status }: Visit, index: number) => ({
  value: String(id),
  label: [`Visit ${index + 1}`, ...iteration.map((one) => `index ${one}`), status].join(" · "),
});

export function StatePanel({ arn, name, visits, visit, onVisit }: Props) {
  if (!visit)
    return (
      <Panel title={name || "State"}>
        {name ? (
          <EmptyState icon={CircleDashedIcon} title="Not reached" />
        ) : (
          <EmptyState icon={MousePointerClickIcon} title="Select a state">
            See its input, its output and each attempt.
          </EmptyState>
        )}
      </Panel>
    );
  const { type, status, startMs, endMs, failure, attempts, input, output } = visit;
  return (
    <Panel
      title={name}
      description={`${type} · ${formatPreciseClock(startMs)} · ${elapsed(startMs, endMs)}`}
      actions={<Status value={status} />}
    >
      <div className="stack">
        {visits.length > 1 && (
          <Choice label="Visit" options={visits.map(visitOption)} value={String(visit.id)} onChange={onVisit} />
        )}
        {attempts.length > 0 && (
          <ul className="rows" aria-label="Attempts">
            {attempts.map((attempt, index) => (
              <AttemptRow key={index} arn={arn} attempt={attempt} number={index + 1} />
            ))}
          </ul>
        )}
        <FailureAlert failure={failure} isCaught={status === "Caught" || status === "Running"} />
        {Object.entries({ Input: input, Output: output }).map(
          ([label, text]) =>
            text && (
              <FormField key={label} stretch label={label}>
                <TextBlock label={`${label} of the state`} text={text} />
              </FormField>
            ),
        )}
      </div>
    </Panel>
  );
}

function AttemptRow({ arn, attempt, number }: { arn: string; attempt: Attempt; number: number }) {
  const { id, status, startMs, endMs, failure, isLambda, executionArn } = attempt;
  const invocation = { RequestId: invocationRequestId(arn, id), StartTimeUs: startMs * 1000 };
  return (
    <li>
      <span className="grow">
        Attempt {number} <span className="muted numeric">· {elapsed(startMs, endMs)}</span>
        <span className="truncate danger small" title={maskSecrets(failure?.cause ?? "")}>
          {failure?.error}
        </span>
      </span>
      <span className="numeric">
        {isLambda && <AppLink to={paths.invocation(invocation)}>Invocation</AppLink>}
        {executionArn && <AppLink to={paths.workflowExecution(executionArn)}>Execution</AppLink>}
      </span>
      <Status value={status} />
    </li>
  );
}
