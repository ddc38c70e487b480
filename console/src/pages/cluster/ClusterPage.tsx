import { BoxIcon, UsersIcon } from "lucide-react";
import { useCluster, useSandboxes } from "@/api/hearth";
import { useAccountSettings } from "@/api/lambda";
import { mapData } from "@/api/queries";
import { formatBytes, formatCount } from "@/model/format";
import type { SandboxCounts } from "@/model/records";
import { DataTable, type Column } from "@/ui/DataTable";
import { Facts, Meter } from "@/ui/Facts";
import { ResourceLink } from "@/ui/links";
import { Page, PageTabs, Panel } from "@/ui/Page";
import { EmptyState, Loaded } from "@/ui/states";
import { Status } from "@/ui/Status";
import { NodesTab } from "./NodesTab";
import { UsageTab } from "./UsageTab";

export default function ClusterPage() {
  return (
    <Page title="Cluster" description="The machines, what runs on them, and who uses them.">
      <PageTabs
        tabs={[
          { id: "nodes", label: "Nodes", content: <NodesTab /> },
          { id: "sandboxes", label: "Warm sandboxes", content: <SandboxesTab /> },
          { id: "quotas", label: "Quotas", content: <QuotasTab /> },
          { id: "usage", label: "Usage", content: <UsageTab /> },
        ]}
      />
    </Page>
  );
}

const SandboxesTab = () => (
  <DataTable
    title="Sandboxes"
    description="An idle sandbox serves the next invocation without a cold start."
    query={useSandboxes()}
    searchText={(one) => one.FunctionName}
    empty={
      <EmptyState icon={BoxIcon} title="No warm sandboxes">
        A sandbox stays warm for a while after an invocation.
      </EmptyState>
    }
    columns={[
      {
        header: "Function",
        sortBy: "FunctionName",
        cell: (one) => <ResourceLink resource={{ service: "lambda", name: one.FunctionName }} />,
      },
      ...(["Version", "Idle", "Busy", "Starting", "Queued"] as const).map((key): Column<SandboxCounts> => ({
        header: key,
        sortBy: key,
        cell: (one) => one[key],
      })),
    ]}
  />
);

const QuotasTab = () => (
  <div className="stack">
    <Panel title="This account">
      <Loaded query={useAccountSettings()}>
        {({ AccountLimit: limit = {}, AccountUsage: usage = {} }) => (
          <Facts
            items={{
              "Concurrent executions": formatCount(limit.ConcurrentExecutions ?? 0),
              "Not reserved": formatCount(limit.UnreservedConcurrentExecutions ?? 0),
              "Code storage": (
                <Meter fraction={(usage.TotalCodeSize ?? 0) / (limit.TotalCodeSize ?? 1)}>
                  {formatBytes(usage.TotalCodeSize)} of {formatBytes(limit.TotalCodeSize)}
                </Meter>
              ),
              "Largest package": `${formatBytes(limit.CodeSizeZipped)}, or ${formatBytes(limit.CodeSizeUnzipped)} unpacked`,
            }}
          />
        )}
      </Loaded>
    </Panel>
    <DataTable
      title="Accounts"
      query={mapData(useCluster(), (cluster) => cluster.Accounts ?? [])}
      searchText={(one) => `${one.Id} ${one.Name}`}
      empty={
        <EmptyState icon={UsersIcon} title="No other accounts">
          Give each team an account with its own quotas and bill.
        </EmptyState>
      }
      columns={[
        { header: "Name", sortBy: "Name", cell: (one) => one.Name },
        { header: "ID", cell: (one) => <code>{one.Id}</code> },
        { header: "State", cell: (one) => <Status value={one.State} /> },
        { header: "Concurrency quota", cell: (one) => one.ConcurrencyLimit ?? "Default" },
      ]}
    />
  </div>
);
