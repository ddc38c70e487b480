import { BracesIcon } from "lucide-react";
import { useMemo } from "react";
import {
  redriveExecution,
  stopExecution,
  useExecutionDefinition,
  useWorkflowExecution,
  useWorkflowHistory,
} from "@/api/stepfunctions";
import { formatTime, plural } from "@/model/format";
import { paths } from "@/model/paths";
import { stateMachineName } from "@/model/resources";
import { notableVisit, readVisits, stoppedAt } from "@/model/workflowHistory";
import { ActionDialog, DialogButton } from "@/ui/actions";
import { useParam } from "@/ui/hooks";
import { Page, Panel } from "@/ui/Page";
import { EmptyState, Loaded, usableData } from "@/ui/states";
import { Status } from "@/ui/Status";
import { TextBlock } from "@/ui/text";
import { MapRun } from "./MapRun";
import { elapsed, FailureAlert } from "./results";
import { StatePanel } from "./StatePanel";
import { WorkflowGraph } from "./WorkflowGraph";

export default function WorkflowExecutionPage({ name: arn }: { name: string }) {
  const query = useWorkflowExecution(arn);
  const execution = usableData(query);
  const { status, startDate, stopDate, redriveStatus, redriveCount = 0, input, output } = execution ?? {};
  const machine = stateMachineName(arn);
  const notes = [
    `Started ${formatTime(startDate)}`,
    elapsed(startDate, stopDate),
    redriveCount && plural(redriveCount, "redrive"),
  ];
  return (
    <Page
      title={execution?.name ?? "Execution"}
      parent={{ label: machine, href: paths.workflow(machine) }}
      status={execution && <Status value={status} />}
      description={execution && notes.filter(Boolean).join(" · ")}
      actions={
        status === "RUNNING" ? <StopButton arn={arn} /> : redriveStatus === "REDRIVABLE" && <RedriveButton arn={arn} />
      }
    >
      <Loaded query={query}>
        {({ error, cause }) => (
          <>
            {/* The Express child of a map run has no history. */}
            {!arn.includes(":express:") && <Progress arn={arn} redriveCount={redriveCount} />}
            <div className="columns">
              <Panel title="Input">
                <TextBlock label="Input" text={input ?? ""} />
              </Panel>
              <Panel title="Result">
                <FailureAlert failure={{ error, cause }} />
                {output && <TextBlock label="Result" text={output} />}
                {!(output || error || cause) && <EmptyState icon={BracesIcon} title="No result" />}
              </Panel>
            </div>
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Progress({ arn, redriveCount }: { arn: string; redriveCount: number }) {
  const definition = useExecutionDefinition(arn);
  const history = useWorkflowHistory(arn, redriveCount);
  const visits = useMemo(() => readVisits(history.data ?? []), [history.data]);
  const [chosen, setChosen] = useParam("state");
  const [visitId, setVisitId] = useParam("visit");
  const name = chosen || stoppedAt(visits);
  const own = visits.get(name) ?? [];
  const visit = own.find(({ id }) => String(id) === visitId) ?? notableVisit(own);
  const mapRunArn = visit?.attempts.findLast((attempt) => attempt.mapRunArn)?.mapRunArn;
  return (
    <Loaded query={history}>
      {() => (
        <>
          <div className="workflow">
            <div className="stack">
              <Loaded query={definition}>
                {(text) => <WorkflowGraph definition={text} visits={visits} selected={name} onSelect={setChosen} />}
              </Loaded>
            </div>
            <StatePanel arn={arn} name={name} visits={own} visit={visit} onVisit={setVisitId} />
          </div>
          {mapRunArn && <MapRun arn={mapRunArn} />}
        </>
      )}
    </Loaded>
  );
}

const StopButton = ({ arn }: { arn: string }) => (
  <DialogButton label="Stop">
    {(close) => (
      <ActionDialog title="Stop the execution" confirm="Stop" onConfirm={() => stopExecution(arn)} onClose={close}>
        No further state starts. A function that is already running is not stopped.
      </ActionDialog>
    )}
  </DialogButton>
);

const RedriveButton = ({ arn }: { arn: string }) => (
  <DialogButton label="Redrive" variant="primary" iconName="redo">
    {(close) => (
      <ActionDialog
        title="Redrive the execution"
        confirm="Redrive"
        onConfirm={() => redriveExecution(arn)}
        onClose={close}
      >
        It continues at the states that did not succeed, with the same definition and input.
      </ActionDialog>
    )}
  </DialogButton>
);
