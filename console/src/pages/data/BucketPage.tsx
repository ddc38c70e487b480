import { ArchiveIcon, FileIcon, FolderIcon } from "lucide-react";
import { useState } from "react";
import { mapData } from "@/api/queries";
import { useObjects, type BucketEntry } from "@/api/s3";
import { formatBytes, formatTime, NONE } from "@/model/format";
import { paths } from "@/model/paths";
import { DataTable } from "@/ui/DataTable";
import { SearchBox } from "@/ui/fields";
import { useDebounced, useParam } from "@/ui/hooks";
import { AppLink, LinkButton } from "@/ui/links";
import { Page } from "@/ui/Page";
import { EmptyState } from "@/ui/states";
import { ObjectDialog } from "./ObjectDialog";
import { useCursor } from "./useCursor";

const folderOf = (key: string) => key.slice(0, key.lastIndexOf("/") + 1);

export default function BucketPage({ name }: { name: string }) {
  const [typed, setTyped] = useParam("prefix");
  const prefix = useDebounced(typed);
  const folder = folderOf(prefix);
  const cursor = useCursor<string>(prefix);
  const query = useObjects(name, prefix, cursor.token);
  const [opened, setOpened] = useState<BucketEntry>();
  const nameCell = (entry: BucketEntry) => {
    const label = entry.key.slice(folder.length) || entry.key;
    return entry.isFolder ? (
      <span className="row">
        <FolderIcon size={15} className="muted" />
        <AppLink to={paths.bucket(name, entry.key)}>{label}</AppLink>
      </span>
    ) : (
      <span className="row">
        <FileIcon size={15} className="muted" />
        <button className="link wrap" onClick={() => setOpened(entry)}>
          {label}
        </button>
      </span>
    );
  };
  return (
    <Page title={name} parent={{ label: "Data", href: paths.data }} description={`s3://${name}/${folder}`}>
      <div className="toolbar">
        <LinkButton iconName="arrow-up" disabled={!folder} to={paths.bucket(name, folderOf(folder.slice(0, -1)))}>
          Up
        </LinkButton>
        <SearchBox label="Key prefix" value={typed} onChange={setTyped} />
      </div>
      <DataTable
        title="Objects"
        query={mapData(query, (page) => page.entries)}
        pagination={cursor.pagination(query.data?.next)}
        empty={<EmptyState icon={ArchiveIcon} title={prefix ? "No key has this prefix" : "This bucket is empty"} />}
        columns={[
          { header: "Name", cell: nameCell },
          { header: "Size", cell: (entry) => (entry.isFolder ? NONE : formatBytes(entry.size)) },
          { header: "Modified", cell: (entry) => formatTime(entry.modified) },
        ]}
      />
      {opened && <ObjectDialog bucket={name} entry={opened} onClose={() => setOpened(undefined)} />}
    </Page>
  );
}
