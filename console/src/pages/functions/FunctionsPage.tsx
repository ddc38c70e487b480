import { SquareFunctionIcon } from "lucide-react";
import { useFunctions, type LambdaFunction } from "@/api/lambda";
import { formatTime, NONE } from "@/model/format";
import { paths } from "@/model/paths";
import { DataTable, type Column } from "@/ui/DataTable";
import { LinkButton, ResourceLink } from "@/ui/links";
import { Page } from "@/ui/Page";
import { EmptyState } from "@/ui/states";

const COLUMNS: Column<LambdaFunction>[] = [
  {
    header: "Name",
    sortBy: "FunctionName",
    cell: (fn) => <ResourceLink resource={{ service: "lambda", name: fn.FunctionName }} />,
  },
  { header: "Description", cell: (fn) => <span className="muted truncate">{fn.Description || NONE}</span> },
  { header: "Runtime", sortBy: "Runtime", cell: (fn) => fn.Runtime ?? "Image" },
  { header: "Memory", sortBy: "MemorySize", cell: (fn) => `${fn.MemorySize} MB` },
  { header: "Timeout", sortBy: "Timeout", cell: (fn) => `${fn.Timeout} s` },
  { header: "Modified", sortBy: "LastModified", cell: (fn) => formatTime(fn.LastModified) },
];

export default function FunctionsPage() {
  return (
    <Page
      title="Functions"
      description="Open a function to monitor, edit and test it."
      actions={
        <LinkButton variant="primary" to={paths.createFunction}>
          Create function
        </LinkButton>
      }
    >
      <DataTable
        title="Functions"
        query={useFunctions()}
        columns={COLUMNS}
        searchText={(fn) => [fn.FunctionName, fn.Runtime, fn.Description].join(" ")}
        empty={
          <EmptyState icon={SquareFunctionIcon} title="No functions yet">
            Create one here, or deploy with the AWS CLI, SAM, CDK or Terraform.
          </EmptyState>
        }
      />
    </Page>
  );
}
