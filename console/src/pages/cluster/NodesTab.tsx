import { ServerIcon } from "lucide-react";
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

const MEMORY = [
  { label: "Used", key: "UsedMemoryMb", note: "Held by sandboxes" },
  { label: "Charged", key: "ChargedMemoryMb", note: "With margins" },
  { label: "Reserved", key: "ReservedMemoryMb", note: "Unused part of reservations" },
  { label: "Free", key: "FreeMemoryMb", note: "Without evictions" },
] as const;

/** The threshold of the alert `HearthSaturated`. */
const SATURATED_PERCENT = 85;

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
];

const WORKER_COLUMNS: Column<ClusterNode>[] = [
  { header: "Worker", sortBy: "Id", cell: (node) => node.Id },
  { header: "Sandboxes", sortBy: "Sandboxes", cell: (node) => node.Sandboxes },
  { header: "In flight", sortBy: "InFlight", cell: (node) => node.InFlight },
  ...MEMORY.map(({ label, key }): Column<ClusterNode> => ({
    header: label,
    sortBy: key,
    cell: (node) => (node.SaturationPercent === undefined ? NONE : formatMegabytes(node[key] ?? 0)),
  })),
  {
    header: "Saturation",
    sortBy: "SaturationPercent",
    cell: ({ SaturationPercent: percent }) => (percent === undefined ? NONE : `${percent}%`),
  },
];

export function NodesTab() {
  const query = useCluster();
  const cluster = usableData(query);
  if (!cluster) return <Pending query={query} />;
  const { ClusterId, LeaderId, Term, AppliedIndex, Capacity, Nodes = [] } = cluster;
  const total = (key: "Sandboxes" | "InFlight") =>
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
          label="Saturation"
          value={Capacity ? `${Capacity.SaturationPercent}%` : NONE}
          isBad={Capacity && Capacity.SaturationPercent >= SATURATED_PERCENT}
          note={Capacity && <Meter fraction={Capacity.SaturationPercent / 100}>CPU or memory</Meter>}
        />
        <Stat
          label="Sandboxes"
          value={formatCount(total("Sandboxes"))}
          note={`${plural(total("InFlight"), "invocation")} in flight`}
        />
      </Stats>
      {Capacity && (
        <Stats>
          <Stat label="Memory" value={formatMegabytes(Capacity.MemoryMb)} note="Of workers that accept work" />
          {MEMORY.map(({ label, key, note }) => (
            <Stat key={key} label={label} value={formatMegabytes(Capacity[key])} note={note} />
          ))}
        </Stats>
      )}
      <DataTable
        title="Nodes"
        description={`Cluster ${ClusterId}`}
        query={mapData(query, () => Nodes)}
        columns={columns(LeaderId)}
        empty={<EmptyState icon={ServerIcon} title="No nodes have joined" />}
      />
      <DataTable
        title="Capacity"
        query={mapData(query, () => Nodes.filter((node) => node.Role === "worker"))}
        columns={WORKER_COLUMNS}
        empty={<EmptyState icon={ServerIcon} title="No workers have joined" />}
      />
    </div>
  );
}
