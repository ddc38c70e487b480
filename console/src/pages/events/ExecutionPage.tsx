import { Alert } from "@cloudscape-design/components";
import { BracesIcon } from "lucide-react";
import { nowMs } from "@/api/config";
import { useExecution, useExecutionHistory } from "@/api/lambda";
import { historySpans } from "@/model/durable";
import { formatTime } from "@/model/format";
import { paths } from "@/model/paths";
import { nameOfArn } from "@/model/resources";
import { maskSecrets } from "@/model/secrets";
import { useParam } from "@/ui/hooks";
import { LinkButton } from "@/ui/links";
import { Page, Panel } from "@/ui/Page";
import { EmptyState, Loaded, usableData } from "@/ui/states";
import { Status } from "@/ui/Status";
import { TextBlock } from "@/ui/text";
import { Waterfall } from "@/ui/Waterfall";

export default function ExecutionPage() {
  const [arn] = useParam("arn");
  const query = useExecution(arn);
  const history = useExecutionHistory(arn);
  const execution = usableData(query);
  return (
    <Page
      title={execution?.DurableExecutionName ?? "Durable execution"}
      parent={{ label: "Durable executions", href: paths.events("executions") }}
      status={execution && <Status value={execution.Status} />}
      description={execution && `${nameOfArn(arn)} · started ${formatTime(execution.StartTimestamp)}`}
      actions={<LinkButton to={paths.function(nameOfArn(arn), "invocations")}>Invocations</LinkButton>}
    >
      <Loaded query={query}>
        {({ Error: error, EndTimestamp, InputPayload = "", Result }) => (
          <>
            {error && (
              <Alert type="error" header={error.ErrorType}>
                {maskSecrets(error.ErrorMessage ?? "")}
              </Alert>
            )}
            <Panel title="Timeline">
              <Loaded query={history}>
                {(events) => <Waterfall spans={historySpans(events, EndTimestamp?.getTime() ?? nowMs())} />}
              </Loaded>
            </Panel>
            <div className="columns">
              <Panel title="Input">
                <TextBlock label="Input" text={InputPayload} />
              </Panel>
              <Panel title="Result">
                {Result ? (
                  <TextBlock label="Result" text={Result} />
                ) : (
                  <EmptyState icon={BracesIcon} title="No result" />
                )}
              </Panel>
            </div>
          </>
        )}
      </Loaded>
    </Page>
  );
}
