import { ExecutionStatus } from "@aws-sdk/client-sfn";
import { WorkflowIcon } from "lucide-react";
import { mapData } from "@/api/queries";
import { useWorkflowExecutions } from "@/api/stepfunctions";
import { formatTime, sentenceCase } from "@/model/format";
import { paths } from "@/model/paths";
import { useCursor } from "@/pages/data/useCursor";
import { DataTable } from "@/ui/DataTable";
import { Choice } from "@/ui/fields";
import { useParam } from "@/ui/hooks";
import { AppLink } from "@/ui/links";
import { EmptyState } from "@/ui/states";
import { Status } from "@/ui/Status";
import { elapsed } from "./results";

export function ExecutionTable({ title, of }: { title: string; of: { stateMachineArn?: string; mapRunArn?: string } }) {
  const [chosen, setChosen] = useParam("status");
  // Only a child of a map run can wait for a redrive.
  const statuses = Object.values(ExecutionStatus).filter((one) => of.mapRunArn || one !== "PENDING_REDRIVE");
  const statusFilter = statuses.find((one) => one === chosen);
  const cursor = useCursor<string>(`${of.mapRunArn} ${statusFilter}`);
  const query = useWorkflowExecutions({ ...of, statusFilter, nextToken: cursor.token });
  const options = [
    { value: "", label: "Any status" },
    ...statuses.map((value) => ({ value, label: sentenceCase(value) })),
  ];
  return (
    <DataTable
      title={title}
      query={mapData(query, (page) => page.executions ?? [])}
      rowKey={(one) => one.executionArn ?? ""}
      pagination={cursor.pagination(query.data?.nextToken)}
      actions={<Choice label="Status" options={options} value={statusFilter ?? ""} onChange={setChosen} />}
      empty={
        <EmptyState icon={WorkflowIcon} title={statusFilter ? "No executions have this status" : "No executions yet"} />
      }
      columns={[
        {
          header: "Name",
          cell: (one) => <AppLink to={paths.workflowExecution(one.executionArn ?? "")}>{one.name}</AppLink>,
        },
        { header: "Status", cell: (one) => <Status value={one.status} /> },
        { header: "Started", cell: (one) => formatTime(one.startDate) },
        { header: "Duration", cell: (one) => elapsed(one.startDate, one.stopDate) },
      ]}
    />
  );
}
