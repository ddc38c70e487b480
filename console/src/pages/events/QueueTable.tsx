import { StatusIndicator } from "@cloudscape-design/components";
import { InboxIcon } from "lucide-react";
import { queueMetrics, useMetrics } from "@/api/cloudwatch";
import { useQueues, type Queue } from "@/api/sqs";
import { formatCount, NONE, plural } from "@/model/format";
import { sum } from "@/model/numbers";
import { paths } from "@/model/paths";
import { HOUR } from "@/model/ranges";
import { AGE_CHART } from "@/ui/charts";
import { DataTable } from "@/ui/DataTable";
import { AppLink, ResourceLink } from "@/ui/links";
import { EmptyState, LoadedCell } from "@/ui/states";

const count = (value: number | undefined) => (value === undefined ? NONE : formatCount(value));

export function QueueTable() {
  const query = useQueues();
  const deadLetterQueues = new Set(query.data?.map((queue) => queue.deadLetterQueue));
  return (
    <DataTable
      title="Queues"
      query={query}
      searchText={(queue) => queue.name}
      empty={
        <EmptyState icon={InboxIcon} title="No queues yet">
          Create one with <code>aws sqs create-queue</code>, or in a stack.
        </EmptyState>
      }
      columns={[
        { header: "Name", sortBy: "name", cell: ({ name }) => <ResourceLink resource={{ service: "sqs", name }} /> },
        {
          header: "Available",
          sortBy: "available",
          cell: ({ name, available }) =>
            available && deadLetterQueues.has(name) ? (
              <StatusIndicator type="error">{plural(available, "dead letter")}</StatusIndicator>
            ) : (
              count(available)
            ),
        },
        { header: "In flight", sortBy: "inFlight", cell: (queue) => count(queue.inFlight) },
        { header: "Oldest", cell: (queue) => <OldestAge queue={queue} /> },
        {
          header: "Dead-letter queue",
          cell: ({ deadLetterQueue: name }) =>
            name ? (
              <AppLink quiet to={paths.queue(name)}>
                {name}
              </AppLink>
            ) : (
              NONE
            ),
        },
      ]}
    />
  );
}

export const OldestAge = ({ queue }: { queue: Queue }) =>
  sum([queue.available, queue.inFlight, queue.delayed]) ? <MeasuredAge name={queue.name} /> : NONE;

const MeasuredAge = ({ name }: { name: string }) => (
  <LoadedCell query={useMetrics(queueMetrics(name), AGE_CHART.series, HOUR)}>
    {({ values: [ages] }) => {
      const seconds = ages?.findLast((age) => age !== null);
      return seconds ? AGE_CHART.format(seconds) : "Not measured yet";
    }}
  </LoadedCell>
);
