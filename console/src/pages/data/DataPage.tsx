import { ArchiveIcon, DatabaseIcon } from "lucide-react";
import { useTable, useTables } from "@/api/dynamodb";
import { useBuckets } from "@/api/s3";
import { formatTime } from "@/model/format";
import { DataTable } from "@/ui/DataTable";
import { ResourceLink } from "@/ui/links";
import { Page } from "@/ui/Page";
import { EmptyState, LoadedCell } from "@/ui/states";
import { Backups } from "./Backups";

export default function DataPage() {
  return (
    <Page title="Data" description="Browse the objects in buckets and the items in tables, and restore tables.">
      <DataTable
        title="Buckets"
        query={useBuckets()}
        searchText={(bucket) => bucket.Name ?? ""}
        empty={
          <EmptyState icon={ArchiveIcon} title="No buckets yet">
            Create one with <code>aws s3 mb</code>, or in a stack.
          </EmptyState>
        }
        columns={[
          {
            header: "Name",
            sortBy: "Name",
            cell: ({ Name: name = "" }) => <ResourceLink resource={{ service: "s3", name }} />,
          },
          { header: "Created", sortBy: "CreationDate", cell: (bucket) => formatTime(bucket.CreationDate) },
        ]}
      />
      <DataTable
        title="Tables"
        query={useTables()}
        searchText={(name) => name}
        empty={
          <EmptyState icon={DatabaseIcon} title="No tables yet">
            Create one with <code>aws dynamodb create-table</code>, or in a stack.
          </EmptyState>
        }
        columns={[
          { header: "Name", cell: (name) => <ResourceLink resource={{ service: "dynamodb", name }} /> },
          { header: "Key", cell: (name) => <TableKey name={name} /> },
        ]}
      />
      <Backups />
    </Page>
  );
}

const TableKey = ({ name }: { name: string }) => (
  <LoadedCell query={useTable(name)}>
    {(table) => <code>{table.KeySchema?.map((key) => key.AttributeName).join(", ")}</code>}
  </LoadedCell>
);
