import { useMapRun } from "@/api/stepfunctions";
import { formatCount } from "@/model/format";
import { Stat, Stats } from "@/ui/Facts";
import { Loaded } from "@/ui/states";
import { ExecutionTable } from "./ExecutionTable";

const COUNTS = [
  { key: "total", label: "Items" },
  { key: "pending", label: "Pending" },
  { key: "running", label: "Running" },
  { key: "succeeded", label: "Succeeded" },
  { key: "failed", label: "Failed" },
  { key: "aborted", label: "Aborted" },
] as const;

/** The run of a distributed Map state. */
export const MapRun = ({ arn }: { arn: string }) => (
  <>
    <Loaded query={useMapRun(arn)}>
      {({ itemCounts: counts }) => (
        <Stats>
          {COUNTS.map(({ key, label }) => {
            const timedOut = (key === "failed" && counts?.timedOut) || 0;
            const count = (counts?.[key] ?? 0) + timedOut;
            const note = timedOut > 0 && `${formatCount(timedOut)} timed out`;
            return (
              <Stat
                key={key}
                label={label}
                value={formatCount(count)}
                note={note}
                isBad={key === "failed" && count > 0}
              />
            );
          })}
        </Stats>
      )}
    </Loaded>
    <ExecutionTable title="Child executions" of={{ mapRunArn: arn }} />
  </>
);
