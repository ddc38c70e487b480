import { useCollection } from "@cloudscape-design/collection-hooks";
import { Button, Header, Pagination, Table } from "@cloudscape-design/components";
import { SearchXIcon } from "lucide-react";
import type { ReactNode } from "react";
import type { Loadable } from "@/api/queries";
import { formatCount } from "@/model/format";
import { SearchBox } from "./fields";
import { useParam } from "./hooks";
import { EmptyState, Pending, StaleNotice, usableData } from "./states";

const PAGE_SIZE = 25;
export const PAGINATION_LABELS = {
  nextPageLabel: "Next page",
  previousPageLabel: "Previous page",
  pageLabel: (page: number) => `Page ${page}`,
};

export interface Column<T> {
  header: string;
  cell: (item: T) => ReactNode;
  sortBy?: keyof T & string;
}

interface Props<T> {
  title: string;
  description?: ReactNode;
  actions?: ReactNode;
  query: Loadable<T[]>;
  columns: Column<T>[];
  empty: ReactNode;
  /** Keeps focus and open dialogs with their row when the list changes. */
  rowKey?: (item: T) => string;
  /** Adds a filter that searches this text. */
  searchText?: (item: T) => string;
  /** Replaces the table's own pagination, for a list that the server paginates. */
  pagination?: ReactNode;
}

/** A table that renders one page at a time, and has all states of its query. */
export function DataTable<T>({
  title,
  description,
  actions,
  query,
  columns,
  empty,
  rowKey,
  searchText,
  pagination,
}: Props<T>) {
  const data = usableData(query);
  const [filter, setFilter] = useParam(`find-${title.toLowerCase()}`);
  const matching =
    searchText && filter ? data?.filter((item) => searchText(item).toLowerCase().includes(filter.toLowerCase())) : data;
  const { items, collectionProps, paginationProps } = useCollection(matching ?? [], {
    sorting: {},
    pagination: pagination ? undefined : { pageSize: PAGE_SIZE },
  });
  const counter =
    matching && !pagination ? `(${formatCount(matching.length)}${query.isIncomplete ? "+" : ""})` : undefined;
  const noMatches = (
    <EmptyState
      icon={SearchXIcon}
      title={query.isIncomplete ? "No matches yet" : "No matches"}
      action={<Button onClick={() => setFilter("")}>Clear filter</Button>}
    />
  );
  const tools = (
    <div className="toolbar">
      {searchText && <SearchBox label={`Filter ${title.toLowerCase()}`} value={filter} onChange={setFilter} />}
      {pagination ??
        (paginationProps.pagesCount > 1 && <Pagination {...paginationProps} ariaLabels={PAGINATION_LABELS} />)}
      {actions}
    </div>
  );
  return (
    <Table
      {...collectionProps}
      items={items}
      trackBy={rowKey}
      ariaLabels={{ tableLabel: title }}
      columnDefinitions={columns.map(({ header, cell, sortBy }) => ({
        id: header,
        header,
        cell,
        sortingField: sortBy,
      }))}
      header={
        <Header
          counter={counter}
          actions={tools}
          description={data && query.error ? <StaleNotice error={query.error} /> : description}
        >
          {title}
        </Header>
      }
      empty={data ? data.length ? noMatches : empty : <Pending query={query} />}
    />
  );
}
