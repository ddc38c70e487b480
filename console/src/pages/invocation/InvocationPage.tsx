import { Alert, Button } from "@cloudscape-design/components";
import { ScrollTextIcon } from "lucide-react";
import { useInvocation } from "@/api/hearth";
import { formatDuration, formatTime, NONE } from "@/model/format";
import { errorSummary } from "@/model/invocations";
import { paths } from "@/model/paths";
import type { Invocation, InvocationDetail } from "@/model/records";
import { nameOfArn, resourceOfArn } from "@/model/resources";
import { maskSecrets } from "@/model/secrets";
import { DialogButton } from "@/ui/actions";
import { Facts, Meter, Stat, Stats } from "@/ui/Facts";
import { useParam } from "@/ui/hooks";
import { AppLink, describeService, LinkButton, ResourceLink } from "@/ui/links";
import { LogView } from "@/ui/LogView";
import { Page, Panel } from "@/ui/Page";
import { PhaseBreakdown } from "@/ui/phases";
import { Denied, EmptyState, Pending, usableData } from "@/ui/states";
import { Status } from "@/ui/Status";
import { CopyButton } from "@/ui/text";
import { Waterfall } from "@/ui/Waterfall";
import { DeniedCalls } from "./DeniedCalls";
import { Payloads } from "./Payloads";
import { RunAgainDialog } from "./RunAgainDialog";

const PARENT = { label: "Invocations", href: paths.invocations() };
const ALERT_TYPES = { Error: "error", Warning: "warning", Info: "info" } as const;

export default function InvocationPage({ name: requestId }: { name: string }) {
  const [at] = useParam("at");
  const [span] = useParam("span");
  const query = useInvocation({ RequestId: requestId, SpanId: span || undefined, NearTimeUs: Number(at) || undefined });
  const detail = usableData(query);
  if (!detail)
    return (
      <Page title="Invocation" description={requestId} parent={PARENT}>
        <Pending query={query} />
      </Page>
    );
  const { Invocation: invocation, Advice = [], Spans = [], Attempts = [] } = detail;
  const actions = (
    <>
      <Button iconName="refresh" ariaLabel="Refresh" onClick={() => query.refetch()} />
      <LinkButton to={paths.function(invocation.FunctionName, "code")}>Edit code</LinkButton>
      <DialogButton label="Run again" variant="primary" iconName="play">
        {(close) => <RunAgainDialog detail={detail} onClose={close} />}
      </DialogButton>
    </>
  );
  return (
    <Page
      title={invocation.FunctionName}
      parent={PARENT}
      status={<Status value={invocation.Outcome} />}
      actions={actions}
      description={
        <>
          {formatTime(invocation.StartTimeUs / 1000)} · <code>{invocation.RequestId}</code>{" "}
          <CopyButton label="Request ID" text={invocation.RequestId} />
        </>
      }
    >
      {Advice.length > 0 && (
        <section aria-label="Advice" className="stack tight">
          {Advice.map(({ Severity, Text }, index) => (
            <Alert key={index} type={ALERT_TYPES[Severity]} statusIconAriaLabel={Severity}>
              {maskSecrets(Text)}
            </Alert>
          ))}
        </section>
      )}
      <KeyFigures invocation={invocation} />
      <Panel title="Where the time went">
        <div className="stack">
          <PhaseBreakdown invocation={invocation} />
          {Spans.length > 0 && <Waterfall spans={Spans} currentId={invocation.SpanId} />}
        </div>
      </Panel>
      <DeniedCalls calls={detail.Calls ?? []} />
      {Attempts.length > 1 && <AttemptList attempts={Attempts} current={invocation} />}
      <Payloads detail={detail} />
      <InvocationLog detail={detail} />
      <Details invocation={invocation} />
    </Page>
  );
}

const KeyFigures = ({
  invocation: { DurationUs, TimeoutSeconds, Sandbox, MemoryMb, Trigger: trigger, Version, Qualifier, Outcome: outcome },
}: {
  invocation: Invocation;
}) => (
  <Stats>
    <Stat
      label="Total time"
      value={formatDuration(DurationUs)}
      note={`Timeout ${TimeoutSeconds} s`}
      isBad={outcome === "Timeout"}
    />
    {Sandbox ? (
      <Stat label="Start" value={Sandbox.ColdStart ? "Cold" : "Warm"} note={`Worker ${Sandbox.WorkerId}`} />
    ) : (
      <Stat label="Start" value={NONE} note="No sandbox reported on it" />
    )}
    {Sandbox && (
      <Stat
        label="Memory"
        value={`${Sandbox.MaxMemoryUsedMb} MB`}
        note={<Meter fraction={Sandbox.MaxMemoryUsedMb / MemoryMb}>of {MemoryMb} MB</Meter>}
        isBad={outcome === "OutOfMemory"}
      />
    )}
    <Stat
      label="Trigger"
      value={describeService(trigger.Type).label}
      note={nameOfArn(trigger.Source) || (trigger.Async ? "Asynchronous" : "Synchronous")}
    />
    <Stat
      label="Version"
      value={Version}
      note={Qualifier && Qualifier !== Version ? `Alias ${Qualifier}` : "No alias"}
    />
  </Stats>
);

const AttemptList = ({ attempts, current }: { attempts: Invocation[]; current: Invocation }) => (
  <Panel title="Attempts">
    <ul className="rows">
      {attempts.map((one, index) => (
        <li key={one.SpanId}>
          <span className="grow">
            <AppLink to={one.SpanId === current.SpanId ? undefined : paths.invocation(one)}>
              Attempt {index + 1}
            </AppLink>
          </span>
          <Status value={one.Outcome} />
          <span className="muted numeric">{formatTime(one.StartTimeUs / 1000)}</span>
        </li>
      ))}
    </ul>
  </Panel>
);

function InvocationLog({ detail: { Log = [], LogStatus } }: { detail: InvocationDetail }) {
  const absent =
    LogStatus === "Denied" ? (
      <Denied>
        The log needs the permission <code>logs:GetLogEvents</code>.
      </Denied>
    ) : (
      <EmptyState
        icon={ScrollTextIcon}
        title={LogStatus === "Unavailable" ? "The log is not available" : "No log lines"}
      />
    );
  return (
    <Panel
      title="Log"
      description={LogStatus === "Truncated" && "Only a part is shown. The function's log group has the rest."}
    >
      {Log.length ? <LogView lines={Log} /> : absent}
    </Panel>
  );
}

const Details = ({ invocation }: { invocation: Invocation }) => {
  const {
    FunctionName,
    TraceId,
    TenantId,
    Sandbox,
    Trigger: { Source },
  } = invocation;
  return (
    <Panel title="Details">
      <div className="stack">
        <Facts
          items={{
            Function: <AppLink to={paths.function(FunctionName)}>{FunctionName}</AppLink>,
            Trace: (
              <AppLink to={paths.invocations({ search: TraceId, range: "14d" })}>
                <code>{TraceId}</code>
              </AppLink>
            ),
            "X-Ray": invocation.Sampled ? "Sampled" : "Not sampled",
            Source: Source && <ResourceLink resource={resourceOfArn(Source)} />,
            Tenant: TenantId,
            "CPU time": Sandbox?.CpuUs && formatDuration(Sandbox.CpuUs),
            Billed: Sandbox && formatDuration(Sandbox.BilledMs * 1000),
          }}
        />
        {invocation.Error && <code className="danger">{errorSummary(invocation)}</code>}
      </div>
    </Panel>
  );
};
