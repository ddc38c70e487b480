/** The empty, loading, denied and error states that all pages share. */
import { Button, StatusIndicator } from "@cloudscape-design/components";
import { LockIcon, SearchXIcon, TriangleAlertIcon, type LucideIcon } from "lucide-react";
import type { ReactNode } from "react";
import type { Loadable } from "@/api/queries";
import { classifyError } from "@/model/errors";
import "./states.css";

export function EmptyState({
  icon: Icon,
  title,
  action,
  children,
}: {
  icon: LucideIcon;
  title: string;
  action?: ReactNode;
  children?: ReactNode;
}) {
  return (
    <div className="empty-state">
      <span className="emblem">
        <Icon size={20} />
      </span>
      <strong>{title}</strong>
      {children && <p>{children}</p>}
      {action}
    </div>
  );
}

export const Loading = () => (
  <div className="skeleton" role="status" aria-busy aria-label="Loading">
    <span />
    <span />
    <span />
  </div>
);

export const Denied = ({ children }: { children: ReactNode }) => (
  <EmptyState icon={LockIcon} title="You do not have access to this">
    {children}
  </EmptyState>
);

export const shortError = (error: Error) => (classifyError(error) === "denied" ? "No access" : "Unavailable");

export function ErrorState({ error, onRetry }: { error: Error; onRetry: () => unknown }) {
  const kind = classifyError(error);
  const retry = (
    <Button formAction="none" onClick={() => onRetry()}>
      Try again
    </Button>
  );
  if (kind === "denied") return <Denied>{error.message}</Denied>;
  if (kind === "missing")
    return (
      <EmptyState icon={SearchXIcon} title="Not found" action={retry}>
        {error.message}
      </EmptyState>
    );
  return (
    <EmptyState icon={TriangleAlertIcon} title="This could not be loaded" action={retry}>
      {error.message}
    </EmptyState>
  );
}

export const Pending = ({ query }: { query: Loadable<unknown> }) =>
  query.error ? <ErrorState error={query.error} onRetry={query.refetch} /> : <Loading />;

/** Earlier data stays on the page after a failed refresh, unless the resource or the permission is gone. */
export const usableData = <T,>({ data, error }: Loadable<T>) =>
  ["denied", "missing"].includes(classifyError(error)) ? undefined : data;

export const StaleNotice = ({ error }: { error: Error | null }) =>
  error && <StatusIndicator type="warning">This may be out of date: {error.message}</StatusIndicator>;

export function Loaded<T>({ query, children }: { query: Loadable<T>; children: (data: NonNullable<T>) => ReactNode }) {
  const data = usableData(query);
  return data == null ? (
    <Pending query={query} />
  ) : (
    <>
      <StaleNotice error={query.error} />
      {children(data)}
    </>
  );
}

/** `Loaded` for the cell of a table. */
export function LoadedCell<T>({
  query,
  children,
}: {
  query: Loadable<T>;
  children: (data: NonNullable<T>) => ReactNode;
}) {
  return query.data == null ? (
    <span className="muted" aria-busy={!query.error}>
      {query.error ? shortError(query.error) : "…"}
    </span>
  ) : (
    children(query.data)
  );
}
