import type { ReactNode } from "react";
import type { Loadable } from "@/api/queries";
import { NONE } from "@/model/format";
import { shortError } from "./states";
import "./Facts.css";

/** Labeled values. Those that are undefined are left out. */
export const Facts = ({ items }: { items: Record<string, ReactNode> }) => (
  <dl className="facts">
    {Object.entries(items).map(
      ([label, value]) =>
        value !== undefined && (
          <div key={label}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </div>
        ),
    )}
  </dl>
);

export const Stats = ({ children }: { children: ReactNode }) => <dl className="stats">{children}</dl>;

interface StatValue {
  value: ReactNode;
  note?: ReactNode;
  isBad?: boolean;
}

export const Stat = ({ label, value, note, isBad }: StatValue & { label: string }) => (
  <div>
    <dt>{label}</dt>
    <dd className={isBad ? "value danger" : "value"}>{value}</dd>
    <dd className="muted small truncate">{note}</dd>
  </div>
);

export function QueryStat<T>({
  label,
  query,
  children,
}: {
  label: string;
  query: Loadable<T>;
  children: (data: T) => StatValue;
}) {
  if (query.error) return <Stat label={label} value={NONE} note={shortError(query.error)} />;
  return query.data === undefined ? (
    <Stat label={label} value={<span aria-busy>{NONE}</span>} note="Loading…" />
  ) : (
    <Stat label={label} {...children(query.data)} />
  );
}

export const Meter = ({ fraction, children }: { fraction: number; children: ReactNode }) => (
  <span className="row">
    <span className="meter">
      <span style={{ width: `${Math.min(fraction || 0, 1) * 100}%` }} />
    </span>
    {children}
  </span>
);
