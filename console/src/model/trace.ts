import type { Span } from "./records";

/** Orders spans as a tree, depth first. Functions send spans of their own, so parents may be absent or form cycles. */
export function flattenTrace(spans: Span[]): { span: Span; depth: number }[] {
  const sorted = spans.toSorted((a, b) => a.StartTimeUs - b.StartTimeUs);
  const ids = new Set(sorted.map((span) => span.SpanId));
  const children = Map.groupBy(sorted, (span) => span.ParentSpanId);
  const roots = sorted.filter((span) => !ids.has(span.ParentSpanId ?? ""));
  const pending = [...roots, ...sorted].map((span) => ({ span, depth: 0 })).reverse();
  const rows = [];
  for (let row = pending.pop(); row; row = pending.pop()) {
    if (!ids.delete(row.span.SpanId)) continue;
    rows.push(row);
    for (const span of children.get(row.span.SpanId)?.toReversed() ?? []) pending.push({ span, depth: row.depth + 1 });
  }
  return rows;
}
