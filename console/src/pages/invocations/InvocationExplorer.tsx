import { Button } from "@cloudscape-design/components";
import { ActivityIcon } from "lucide-react";
import { useState } from "react";
import { Link } from "wouter";
import { useStackResources } from "@/api/cloudformation";
import { useInvocations } from "@/api/hearth";
import { mapData } from "@/api/queries";
import { formatDuration, formatTime } from "@/model/format";
import { endTimeUs } from "@/model/invocations";
import { paths } from "@/model/paths";
import type { Invocation } from "@/model/records";
import { toMapNode } from "@/model/stacks";
import { DataTable, type Column } from "@/ui/DataTable";
import { LiveButton, useRange } from "@/ui/fields";
import { useParam } from "@/ui/hooks";
import { ServiceLabel } from "@/ui/links";
import { PhaseBar, PhaseLegend } from "@/ui/phases";
import { EmptyState, Loaded, usableData } from "@/ui/states";
import { Status } from "@/ui/Status";
import { DurationPlot } from "./DurationPlot";
import { ErrorGroups } from "./ErrorGroups";
import { FilterBar, useInvocationFilters } from "./filters";
import "./invocations.css";

/** The invocations of these functions, or of the whole account. */
export function InvocationExplorer({ functions }: { functions?: string[] }) {
  const query = { ...useInvocationFilters(), FunctionNames: functions };
  const range = useRange();
  const [before, setBefore] = useParam("before");
  const [wantsLive, setWantsLive] = useState(true);
  const isLive = wantsLive && !before;
  const feed = useInvocations(query, range, isLive);
  // Failures have a query of their own, because successes would push rare ones out of the window.
  const failures = useInvocations({ ...query, Outcome: query.Outcome ?? "Failed" }, range, isLive);
  const { invocations = [], hasOlder } = usableData(feed) ?? {};
  const oldest = invocations.at(-1);
  const actions = (
    <>
      {hasOlder && oldest && <Button onClick={() => setBefore(String(endTimeUs(oldest)))}>Older</Button>}
      {before ? (
        <Button onClick={() => setBefore("")}>Back to newest</Button>
      ) : (
        <LiveButton isLive={isLive} onChange={setWantsLive} />
      )}
    </>
  );
  return (
    <div className="stack">
      <FilterBar />
      {oldest && (
        <div className="columns">
          <DurationPlot invocations={invocations} />
          <ErrorGroups query={failures} />
        </div>
      )}
      <DataTable
        title="Invocations"
        description={<PhaseLegend />}
        actions={actions}
        query={{ ...mapData(feed, () => invocations), isIncomplete: hasOlder }}
        rowKey={(one) => one.SpanId}
        columns={columns(Math.max(1, ...invocations.map((one) => one.DurationUs)))}
        empty={
          <EmptyState icon={ActivityIcon} title="No invocations match">
            Widen the filters, or invoke a function. It appears here within seconds.
          </EmptyState>
        }
      />
    </div>
  );
}

export const StackInvocations = ({ stack }: { stack: string }) => (
  <Loaded query={useStackResources(stack)}>
    {(resources) => (
      <InvocationExplorer
        functions={resources.map(toMapNode).flatMap((node) => (node?.service === "lambda" ? node.name : []))}
      />
    )}
  </Loaded>
);

const columns = (longestUs: number): Column<Invocation>[] => [
  {
    header: "Started",
    sortBy: "StartTimeUs",
    cell: (one) => <span className="muted numeric">{formatTime(one.StartTimeUs / 1000)}</span>,
  },
  {
    header: "Function",
    sortBy: "FunctionName",
    cell: (one) => (
      <Link href={paths.invocation(one)} className="link quiet row-link truncate">
        {one.FunctionName}
        {one.Version !== "$LATEST" && <span className="muted">:{one.Version}</span>}
      </Link>
    ),
  },
  {
    header: "Outcome",
    sortBy: "Outcome",
    cell: (one) => (
      <span className="row">
        <Status value={one.Outcome} />
        {one.Outcome === "Error" && <span className="error-type muted small truncate">{one.Error?.Type}</span>}
      </span>
    ),
  },
  {
    header: "Trigger",
    cell: ({ Trigger: { Type, Attempt = 1 } }) => (
      <span className="row">
        <ServiceLabel service={Type} />
        {Attempt > 1 && <span className="tag">Attempt {Attempt}</span>}
      </span>
    ),
  },
  {
    header: "Total time",
    sortBy: "DurationUs",
    cell: (one) => (
      <span className="row numeric">
        {formatDuration(one.DurationUs)}
        {one.Sandbox?.ColdStart && <span className="tag">Cold</span>}
      </span>
    ),
  },
  // The square root keeps short invocations readable beside a slow one.
  {
    header: "Phases",
    cell: (one) => (
      <div className="phase-cell">
        <div style={{ width: `${Math.sqrt(one.DurationUs / longestUs) * 100}%` }}>
          <PhaseBar phases={one.Phases} />
        </div>
      </div>
    ),
  },
];
