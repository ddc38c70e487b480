import type { Rule } from "@aws-sdk/client-eventbridge";
import type { ScheduleSummary } from "@aws-sdk/client-scheduler";
import { ClockIcon, SplitIcon } from "lucide-react";
import { useEventBuses, useRules, useRuleTargets, useSchedule, useSchedules } from "@/api/events";
import { mapData } from "@/api/queries";
import { resourceOfArn } from "@/model/resources";
import { DataTable, type Column } from "@/ui/DataTable";
import { Choice } from "@/ui/fields";
import { useParam } from "@/ui/hooks";
import { ResourceLink } from "@/ui/links";
import { EmptyState, LoadedCell } from "@/ui/states";
import { Status } from "@/ui/Status";

const Targets = ({ rule }: { rule: Rule }) => (
  <LoadedCell query={useRuleTargets(rule)}>
    {(targets) => targets.map(({ Id, Arn = "" }) => <ResourceLink key={Id} resource={resourceOfArn(Arn)} />)}
  </LoadedCell>
);

const Expression = ({ schedule }: { schedule: ScheduleSummary }) => (
  <LoadedCell query={useSchedule(schedule)}>
    {(one) => (
      <code>
        {one.ScheduleExpression} {one.ScheduleExpressionTimezone}
      </code>
    )}
  </LoadedCell>
);

const RULE_COLUMNS: Column<Rule>[] = [
  { header: "Name", sortBy: "Name", cell: (rule) => rule.Name },
  { header: "State", sortBy: "State", cell: (rule) => <Status value={rule.State} /> },
  { header: "When", cell: (rule) => <code className="wrap">{rule.ScheduleExpression ?? rule.EventPattern}</code> },
  { header: "Targets", cell: (rule) => <Targets rule={rule} /> },
];

const SCHEDULE_COLUMNS: Column<ScheduleSummary>[] = [
  { header: "Name", sortBy: "Name", cell: (one) => one.Name },
  { header: "Group", sortBy: "GroupName", cell: (one) => one.GroupName },
  { header: "State", sortBy: "State", cell: (one) => <Status value={one.State} /> },
  { header: "When", cell: (one) => <Expression schedule={one} /> },
  { header: "Target", cell: (one) => <ResourceLink resource={resourceOfArn(one.Target?.Arn ?? "")} /> },
];

export const SchedulesTab = () => (
  <div className="stack">
    <DataTable
      title="Schedules"
      query={useSchedules()}
      columns={SCHEDULE_COLUMNS}
      searchText={(one) => one.Name ?? ""}
      empty={
        <EmptyState icon={ClockIcon} title="No schedules">
          Create one with <code>aws scheduler create-schedule</code>.
        </EmptyState>
      }
    />
    <DataTable
      title="Scheduled rules"
      query={mapData(useRules("default"), (rules) => rules.filter((rule) => rule.ScheduleExpression))}
      columns={RULE_COLUMNS}
      empty={<EmptyState icon={ClockIcon} title="No rule has a schedule" />}
    />
  </div>
);

export function RulesTab() {
  const [bus, setBus] = useParam("bus", "default");
  const buses = useEventBuses().data?.map((value) => ({ value, label: `Bus: ${value}` })) ?? [];
  return (
    <DataTable
      title="Rules"
      query={useRules(bus)}
      columns={RULE_COLUMNS}
      searchText={(rule) => rule.Name ?? ""}
      actions={<Choice label="Event bus" options={buses} value={bus} onChange={setBus} />}
      empty={
        <EmptyState icon={SplitIcon} title="No rules on this bus">
          A rule sends matching events to its targets.
        </EmptyState>
      }
    />
  );
}
