import { CircleCheckIcon } from "lucide-react";
import { mapData, type Loadable } from "@/api/queries";
import { formatTime } from "@/model/format";
import { errorSummary, groupErrors, WINDOW_SIZE, type ErrorGroup, type InvocationWindow } from "@/model/invocations";
import { paths } from "@/model/paths";
import { AppLink } from "@/ui/links";
import { Panel } from "@/ui/Page";
import { EmptyState, Loaded } from "@/ui/states";

export function ErrorGroups({ query }: { query: Loadable<InvocationWindow> }) {
  const list = (groups: ErrorGroup[]) =>
    groups.length ? (
      <ul className="rows error-groups">
        {groups.map((group) => (
          <GroupRow key={group.key} group={group} />
        ))}
      </ul>
    ) : (
      <EmptyState icon={CircleCheckIcon} title="No failures">
        Failures with the same cause are grouped here.
      </EmptyState>
    );
  return (
    <Panel
      title="Errors by cause"
      actions={query.data?.hasOlder && <span className="muted small">Of the newest {WINDOW_SIZE}</span>}
    >
      <Loaded query={mapData(query, ({ invocations }) => groupErrors(invocations))}>{list}</Loaded>
    </Panel>
  );
}

const GroupRow = ({ group: { count, latest, first } }: { group: ErrorGroup }) => (
  <li>
    <strong className="count danger">{count}×</strong>
    <div className="grow">
      <AppLink quiet to={paths.invocation(latest)}>
        <span className="truncate">{errorSummary(latest)}</span>
      </AppLink>
      <div className="muted small truncate">
        {latest.FunctionName} · since {formatTime(first.StartTimeUs / 1000)}
      </div>
    </div>
  </li>
);
