import { ZapIcon } from "lucide-react";
import { lambdaMetrics } from "@/api/cloudwatch";
import { useTriggers } from "@/api/triggers";
import type { Trigger } from "@/model/resources";
import { CONCURRENCY_CHART, DURATION_CHART, FAILURES_CHART, TRAFFIC_CHART } from "@/ui/charts";
import { DataTable, type Column } from "@/ui/DataTable";
import { RangeChoice } from "@/ui/fields";
import { describeService, ResourceLink, UrlOrText } from "@/ui/links";
import { MetricChart } from "@/ui/MetricChart";
import { EmptyState } from "@/ui/states";
import { Status } from "@/ui/Status";

const COLUMNS: Column<Trigger>[] = [
  { header: "Source", cell: ({ source }) => <ResourceLink resource={source} /> },
  { header: "Type", cell: ({ source }) => describeService(source.service).label },
  { header: "State", cell: ({ state }) => <Status value={state} /> },
  { header: "Details", cell: ({ detail }) => <UrlOrText text={detail} /> },
];

export const OverviewTab = ({ name }: { name: string }) => (
  <div className="stack">
    <div className="toolbar">
      <RangeChoice />
    </div>
    <div className="columns">
      {[TRAFFIC_CHART, DURATION_CHART, FAILURES_CHART, CONCURRENCY_CHART].map((spec) => (
        <MetricChart key={spec.title} source={lambdaMetrics(name)} spec={spec} />
      ))}
    </div>
    <DataTable<Trigger>
      title="Triggers"
      query={useTriggers(name)}
      columns={COLUMNS}
      empty={
        <EmptyState icon={ZapIcon} title="No triggers">
          Event sources, schedules, URLs and the services in the function's policy appear here.
        </EmptyState>
      }
    />
  </div>
);
