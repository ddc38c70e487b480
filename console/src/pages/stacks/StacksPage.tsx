import { LayersIcon } from "lucide-react";
import { useStacks } from "@/api/cloudformation";
import { formatTime, NONE } from "@/model/format";
import { DataTable } from "@/ui/DataTable";
import { ResourceLink } from "@/ui/links";
import { Page } from "@/ui/Page";
import { EmptyState } from "@/ui/states";
import { Status } from "@/ui/Status";

export default function StacksPage() {
  return (
    <Page title="Stacks" description="Applications that SAM, CDK or CloudFormation deployed.">
      <DataTable
        title="Stacks"
        query={useStacks()}
        searchText={(stack) => stack.StackName ?? ""}
        empty={
          <EmptyState icon={LayersIcon} title="No stacks yet">
            Run <code>hearth exec -- sam deploy</code> or <code>hearth exec -- cdk deploy</code>, and follow the
            progress here.
          </EmptyState>
        }
        columns={[
          {
            header: "Name",
            sortBy: "StackName",
            cell: ({ StackName: name = "" }) => <ResourceLink resource={{ service: "cloudformation", name }} />,
          },
          { header: "Status", sortBy: "StackStatus", cell: (stack) => <Status value={stack.StackStatus} /> },
          { header: "Description", cell: (stack) => <span className="muted wrap">{stack.Description ?? NONE}</span> },
          { header: "Updated", cell: (stack) => formatTime(stack.LastUpdatedTime ?? stack.CreationTime) },
        ]}
      />
    </Page>
  );
}
