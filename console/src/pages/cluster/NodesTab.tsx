import { ServerIcon } from "lucide-react";
import type { ReactNode } from "react";
import { useCluster } from "@/api/hearth";
import { mapData } from "@/api/queries";
import { formatCount, formatMegabytes, NONE, plural, sentenceCase } from "@/model/format";
import { sum } from "@/model/numbers";
import type { ClusterNode } from "@/model/records";
import { DataTable, type Column } from "@/ui/DataTable";
import { Meter, Stat, Stats } from "@/ui/Facts";
import { EmptyState, Pending, usableData } from "@/ui/states";
import { Status } from "@/ui/Status";
import { HealthStat } from "./HealthStat";

function nodeState(node: ClusterNode): string {
  if (!node.Alive) return "Unreachable";
  return node.Draining ? "Draining" : "Healthy";
}

const ofWorker = (cell: (node: ClusterNode) => ReactNode) => (node: ClusterNode) =>
  node.Role === "worker" ? cell(node) : NONE;

const MemoryMeter = ({ total, free }: { total: number; free: number }) => (
  <Meter fraction={1 - free / total}>{formatMegabytes(free)} free</Meter>
);

const columns = (leaderId: string | undefined): Column<ClusterNode>[] => [
  {
    header: "Node",
    sortBy: "Role",
    cell: (node) => (
      <span className="row">
        <ServerIcon size={15} className="muted" />
        {sentenceCase(node.Role)} {node.Id}
        {node.Role === "controller" && node.Id === leaderId && <span className="tag">Leader</span>}
      </span>
    ),
  },
  { header: "State", cell: (node) => <Status value={nodeState(node)} /> },
  { header: "Address", cell: (node) => <code>{node.Address || NONE}</code> },
  { header: "Release", cell: (node) => node.Release || NONE },
  { header: "Sandboxes", sortBy: "Sandboxes", cell: ofWorker((node) => node.Sandboxes) },
  { header: "In flight", sortBy: "InFlight", cell: ofWorker((node) => node.InFlight) },
  { header: "Memory", cell: ofWorker((node) => <MemoryMeter total={node.MemoryMb} free={node.FreeMemoryMb} />) },
];

export function NodesTab() {
  const query = useCluster();
  const cluster = usableData(query);
  if (!cluster) return <Pending query={query} />;
  const { ClusterId, LeaderId, Term, AppliedIndex, Nodes = [] } = cluster;
  const total = (key: "MemoryMb" | "FreeMemoryMb" | "Sandboxes" | "InFlight") =>
    sum(Nodes.filter((node) => node.Alive && node.Role === "worker").map((node) => node[key]));
  return (
    <div className="stack">
      <Stats>
        <HealthStat />
        <Stat
          label="Raft leader"
          value={LeaderId ? `Controller ${LeaderId}` : "None"}
          isBad={!LeaderId}
          note={`Term ${Term} · applied index ${formatCount(AppliedIndex)}`}
        />
        <Stat
          label="Capacity"
          value={formatMegabytes(total("MemoryMb"))}
          note={<MemoryMeter total={total("MemoryMb")} free={total("FreeMemoryMb")} />}
        />
        <Stat
          label="Sandboxes"
          value={formatCount(total("Sandboxes"))}
          note={`${plural(total("InFlight"), "invocation")} in flight`}
        />
      </Stats>
      <DataTable
        title="Nodes"
        description={`Cluster ${ClusterId}`}
        query={mapData(query, () => Nodes)}
        columns={columns(LeaderId)}
        empty={<EmptyState icon={ServerIcon} title="No nodes have joined" />}
      />
    </div>
  );
}
