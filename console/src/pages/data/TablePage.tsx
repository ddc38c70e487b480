import type { TableDescription } from "@aws-sdk/client-dynamodb";
import { Button } from "@cloudscape-design/components";
import { DatabaseIcon } from "lucide-react";
import { useState } from "react";
import { useItems, useTable } from "@/api/dynamodb";
import { mapData } from "@/api/queries";
import { NONE } from "@/model/format";
import { attributeJson, type Item } from "@/model/items";
import { paths } from "@/model/paths";
import { isSecretName, MASK, maskSecrets } from "@/model/secrets";
import { Dialog } from "@/ui/actions";
import { DataTable, type Column } from "@/ui/DataTable";
import { SearchBox } from "@/ui/fields";
import { useDebounced, useParam } from "@/ui/hooks";
import { Page, PageTabs } from "@/ui/Page";
import { EmptyState, Loaded } from "@/ui/states";
import { Status } from "@/ui/Status";
import { TextBlock } from "@/ui/text";
import { TableBackups } from "./Backups";
import { useCursor } from "./useCursor";

const MAX_COLUMNS = 8;
const MAX_CELL_LENGTH = 200;

export default function TablePage({ name }: { name: string }) {
  const query = useTable(name);
  return (
    <Page
      title={name}
      parent={{ label: "Data", href: paths.data }}
      description={query.data?.TableArn}
      status={query.data && <Status value={query.data.TableStatus} />}
    >
      <Loaded query={query}>
        {(table) =>
          table.TableStatus === "CREATING" ? (
            <EmptyState icon={DatabaseIcon} title="The table is being created">
              Its items appear when all of them are there.
            </EmptyState>
          ) : (
            <PageTabs
              tabs={[
                { id: "items", label: "Items", content: <Items table={table} /> },
                { id: "backups", label: "Backups", content: <TableBackups table={name} /> },
              ]}
            />
          )
        }
      </Loaded>
    </Page>
  );
}

function cellText(item: Item, name: string): string {
  const value = Object.hasOwn(item, name) ? item[name] : undefined;
  if (!value) return NONE;
  return isSecretName(name) ? MASK : maskSecrets((value.S ?? attributeJson(value)).slice(0, MAX_CELL_LENGTH));
}

function Items({ table }: { table: TableDescription }) {
  const [typed, setTyped] = useParam("key");
  const partition = useDebounced(typed);
  const cursor = useCursor<Item>(partition);
  const query = useItems(table, partition, cursor.token);
  const [opened, setOpened] = useState<Item>();
  const keys = table.KeySchema?.map((key) => key.AttributeName ?? "") ?? [];
  const names = [...new Set([...keys, ...(query.data?.Items ?? []).flatMap(Object.keys).sort()])].slice(0, MAX_COLUMNS);
  const columns = names.map((name, index): Column<Item> => ({
    header: name,
    cell: (item) =>
      index ? (
        <span className="truncate">{cellText(item, name)}</span>
      ) : (
        <button className="link truncate" onClick={() => setOpened(item)}>
          {cellText(item, name)}
        </button>
      ),
  }));
  return (
    <div className="stack">
      <div className="toolbar">
        <SearchBox label={`Query by partition key (${keys[0]})`} value={typed} onChange={setTyped} />
        <Button iconName="refresh" ariaLabel="Refresh" onClick={() => query.refetch()} />
      </div>
      <DataTable
        title="Items"
        query={mapData(query, (page) => page.Items ?? [])}
        columns={columns}
        pagination={cursor.pagination(query.data?.LastEvaluatedKey)}
        empty={<EmptyState icon={DatabaseIcon} title={partition ? "No items have this key" : "No items"} />}
      />
      {opened && (
        <Dialog title="Item" size="large" onClose={() => setOpened(undefined)}>
          <TextBlock label="Item" text={attributeJson({ M: opened })} />
        </Dialog>
      )}
    </div>
  );
}
