import { WorkflowIcon } from "lucide-react";
import type { ReactNode } from "react";
import { useExecutions, useFunctions } from "@/api/lambda";
import { mapData } from "@/api/queries";
import { formatTime } from "@/model/format";
import { paths } from "@/model/paths";
import { DataTable } from "@/ui/DataTable";
import { Choice } from "@/ui/fields";
import { useParam } from "@/ui/hooks";
import { AppLink } from "@/ui/links";
import { EmptyState, Pending } from "@/ui/states";
import { Status } from "@/ui/Status";

export function ExecutionsTab() {
  const [chosen, setChosen] = useParam("function");
  const query = mapData(useFunctions(), (all) => all.filter((fn) => fn.DurableConfig).map((fn) => fn.FunctionName));
  const name = chosen || query.data?.[0];
  if (name)
    return (
      <ExecutionTable
        name={name}
        actions={<Choice label="Function" options={query.data ?? []} value={name} onChange={setChosen} />}
      />
    );
  if (!query.data || query.isIncomplete) return <Pending query={query} />;
  return (
    <EmptyState icon={WorkflowIcon} title="No durable functions">
      A function with <code>DurableConfig</code> saves each step, and can wait for up to a year.
    </EmptyState>
  );
}

export function ExecutionTable({ name, actions }: { name: string; actions?: ReactNode }) {
  const query = useExecutions(name);
  return (
    <DataTable
      title="Executions"
      query={{
        ...mapData(query, (page) => page.DurableExecutions ?? []),
        isIncomplete: Boolean(query.data?.NextMarker),
      }}
      actions={actions}
      searchText={(one) => `${one.DurableExecutionName} ${one.Status}`}
      empty={
        <EmptyState icon={WorkflowIcon} title="No executions yet">
          Invoke the function to start one.
        </EmptyState>
      }
      columns={[
        {
          header: "Name",
          cell: (one) => (
            <AppLink to={paths.execution(one.DurableExecutionArn ?? "")}>{one.DurableExecutionName}</AppLink>
          ),
        },
        { header: "Status", sortBy: "Status", cell: (one) => <Status value={one.Status} /> },
        { header: "Started", sortBy: "StartTimestamp", cell: (one) => formatTime(one.StartTimestamp) },
        { header: "Completed", cell: (one) => formatTime(one.EndTimestamp) },
      ]}
    />
  );
}
