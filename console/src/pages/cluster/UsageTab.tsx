import { ChartLineIcon } from "lucide-react";
import { useUsage, type UsageDimension } from "@/api/costs";
import { session } from "@/auth/session";
import { formatCount, formatMoney } from "@/model/format";
import { sum } from "@/model/numbers";
import { resourceOfArn } from "@/model/resources";
import type { Usage } from "@/model/usage";
import { DataTable, type Column } from "@/ui/DataTable";
import { Meter } from "@/ui/Facts";
import { ResourceLink, ServiceLabel } from "@/ui/links";
import { EmptyState } from "@/ui/states";

export const UsageTab = () => (
  <div className="stack">
    <UsageTable
      title="Usage by account"
      dimension="LINKED_ACCOUNT"
      first={{ header: "Account", cell: ({ key }) => <code>{key}</code> }}
    />
    <UsageTable
      title="Usage by function and resource"
      dimension="RESOURCE_ID"
      first={{ header: "Resource", cell: ({ key }) => <BilledResource arn={key} /> }}
    />
  </div>
);

/** The operator sees the resources of other accounts here, but cannot open them. */
function BilledResource({ arn }: { arn: string }) {
  const resource = resourceOfArn(arn);
  const account = arn.split(":")[4];
  return account === session().account ? (
    <ResourceLink resource={resource} />
  ) : (
    <ServiceLabel service={resource.service}>
      {resource.name} <span className="muted small">{account}</span>
    </ServiceLabel>
  );
}

function UsageTable({ title, dimension, first }: { title: string; dimension: UsageDimension; first: Column<Usage> }) {
  const query = useUsage(dimension);
  const total = sum(query.data?.map((usage) => usage.listCost) ?? []);
  return (
    <DataTable
      title={title}
      description="This month, at the operator's prices."
      query={query}
      empty={<EmptyState icon={ChartLineIcon} title="No usage this month" />}
      columns={[
        first,
        { header: "Requests", sortBy: "requests", cell: (usage) => formatCount(usage.requests) },
        { header: "GB-seconds", sortBy: "gbSeconds", cell: (usage) => formatCount(usage.gbSeconds) },
        {
          header: "Cost",
          sortBy: "listCost",
          cell: (usage) => (
            <Meter fraction={usage.listCost / total}>{formatMoney(usage.listCost, usage.currency)}</Meter>
          ),
        },
        { header: "After the free tier", sortBy: "cost", cell: (usage) => formatMoney(usage.cost, usage.currency) },
      ]}
    />
  );
}
