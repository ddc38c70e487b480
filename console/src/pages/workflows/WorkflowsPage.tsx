import { WorkflowIcon } from "lucide-react";
import { useStateMachines } from "@/api/stepfunctions";
import { formatTime, sentenceCase } from "@/model/format";
import { DataTable } from "@/ui/DataTable";
import { ResourceLink } from "@/ui/links";
import { Page } from "@/ui/Page";
import { EmptyState } from "@/ui/states";

export default function WorkflowsPage() {
  return (
    <Page title="Workflows" description="The state machines of Step Functions, and their executions.">
      <DataTable
        title="State machines"
        query={useStateMachines()}
        searchText={(one) => one.name ?? ""}
        empty={
          <EmptyState icon={WorkflowIcon} title="No workflows yet">
            Deploy one in a stack, or create one with <code>aws stepfunctions create-state-machine</code>.
          </EmptyState>
        }
        columns={[
          {
            header: "Name",
            sortBy: "name",
            cell: ({ name = "" }) => <ResourceLink resource={{ service: "states", name }} />,
          },
          { header: "Type", sortBy: "type", cell: (one) => sentenceCase(one.type ?? "") },
          { header: "Created", sortBy: "creationDate", cell: (one) => formatTime(one.creationDate) },
        ]}
      />
    </Page>
  );
}
