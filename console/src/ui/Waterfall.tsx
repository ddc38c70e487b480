import { Button } from "@cloudscape-design/components";
import { useMemo, useState } from "react";
import { formatDuration, plural } from "@/model/format";
import { endTimeUs } from "@/model/invocations";
import { axisTicks } from "@/model/numbers";
import { paths } from "@/model/paths";
import type { Span } from "@/model/records";
import { nameOfArn } from "@/model/resources";
import { isSecretName, maskSecrets } from "@/model/secrets";
import { flattenTrace } from "@/model/trace";
import { Facts } from "./Facts";
import { AppLink, ServiceLabel } from "./links";
import { PhaseBar } from "./phases";
import { Status } from "./Status";
import { Secret } from "./text";
import "./Waterfall.css";

const ROWS_AT_A_TIME = 200;
const MAX_INDENT = 10;

/** Spans as a tree on a common time axis. A row opens to show its details. */
export function Waterfall({ spans, currentId }: { spans: Span[]; currentId?: string }) {
  const rows = useMemo(() => flattenTrace(spans), [spans]);
  const [limit, setLimit] = useState(ROWS_AT_A_TIME);
  const [openId, setOpenId] = useState<string>();
  const startUs = spans.reduce((min, span) => Math.min(min, span.StartTimeUs), Infinity);
  const totalUs = spans.reduce((max, span) => Math.max(max, endTimeUs(span) - startUs), 1);
  const percent = (us: number) => `${(us / totalUs) * 100}%`;
  const ticks = axisTicks(totalUs);
  return (
    <div className="waterfall">
      <div className="span axis muted small" aria-hidden>
        <span>Span</span>
        <span className="track">
          {ticks.map((tick) => (
            <span key={tick} style={{ left: percent(tick) }}>
              {formatDuration(tick)}
            </span>
          ))}
        </span>
      </div>
      {rows.slice(0, limit).map(({ span, depth }) => (
        <div key={span.SpanId}>
          <button
            className="span"
            aria-current={span.SpanId === currentId}
            aria-expanded={span.SpanId === openId}
            onClick={() => setOpenId(span.SpanId === openId ? undefined : span.SpanId)}
          >
            <span style={{ paddingLeft: Math.min(depth, MAX_INDENT) * 14 }}>
              <SpanName span={span} />
            </span>
            <span className="track" style={{ backgroundSize: percent(ticks[1] ?? totalUs) }}>
              <span style={{ left: percent(span.StartTimeUs - startUs), width: percent(span.DurationUs) }}>
                {span.Invocation ? (
                  <PhaseBar phases={span.Invocation.Phases} />
                ) : (
                  <span className={span.Failed ? "bar failed" : "bar"} />
                )}
              </span>
            </span>
            <span className="duration numeric small">{formatDuration(span.DurationUs)}</span>
          </button>
          {span.SpanId === openId && <SpanDetails span={span} offsetUs={span.StartTimeUs - startUs} />}
        </div>
      ))}
      {rows.length > limit && (
        <Button onClick={() => setLimit(limit + ROWS_AT_A_TIME)}>Show more of {plural(rows.length, "span")}</Button>
      )}
    </div>
  );
}

const SpanName = ({ span }: { span: Span }) => (
  <ServiceLabel service={span.Invocation ? "lambda" : (span.Call?.Service ?? "")}>
    <span className="truncate">
      {span.Name} <span className="muted small">{nameOfArn(span.Call?.Resource)}</span>
    </span>
    {span.Invocation?.Sandbox?.ColdStart && <span className="tag">Cold</span>}
    {span.Failed && <span className="tag failed">{span.Call?.Decision === "Denied" ? "Denied" : "Failed"}</span>}
  </ServiceLabel>
);

function SpanDetails({
  span: { Name, Invocation: invocation, Call: call, Attributes = {} },
  offsetUs,
}: {
  span: Span;
  offsetUs: number;
}) {
  const error = call?.Error ?? invocation?.Error;
  const attributes = Object.entries(Attributes).map(([name, value]) => [
    name,
    isSecretName(name) ? <Secret label={name} value={value} /> : maskSecrets(value),
  ]);
  return (
    <div className="details stack">
      <Facts
        items={{
          Name,
          "Starts after": formatDuration(offsetUs),
          Request: invocation && <AppLink to={paths.invocation(invocation)}>{invocation.RequestId}</AppLink>,
          "IAM decision": call && <Status value={call.Decision} />,
          "HTTP status": call?.Status,
          Resource: call?.Resource,
          Role: call?.RoleArn,
        }}
      />
      {attributes.length > 0 && <Facts items={Object.fromEntries(attributes)} />}
      {error && (
        <code className="danger">
          {error.Type}: {maskSecrets(error.Message)}
        </code>
      )}
    </div>
  );
}
