import { useCluster } from "@/api/hearth";
import { plural } from "@/model/format";
import { QueryStat } from "@/ui/Facts";

export const HealthStat = () => (
  <QueryStat label="Cluster" query={useCluster()}>
    {({ Nodes = [], LeaderId }) => {
      const alive = Nodes.filter((node) => node.Alive).length;
      const isBad = !LeaderId || alive < Nodes.length;
      return { value: isBad ? "Degraded" : "Healthy", note: `${alive} of ${plural(Nodes.length, "node")} up`, isBad };
    }}
  </QueryStat>
);
