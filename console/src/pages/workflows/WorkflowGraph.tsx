import { BanIcon, CircleCheckIcon, CircleDashedIcon, CircleXIcon, LoaderIcon, ShieldAlertIcon } from "lucide-react";
import { useMemo } from "react";
import { formatCount } from "@/model/format";
import { notableVisit, type Visit } from "@/model/workflowHistory";
import { layOutWorkflow, scopeWith, STATE_SIZE, type Layout, type PlacedState } from "@/model/workflowLayout";
import { Panel } from "@/ui/Page";
import "./workflows.css";

const LEGEND = { next: "Next", choice: "Choice", catch: "Catch" };
const STATUS_ICONS = {
  "Not reached": CircleDashedIcon,
  Running: LoaderIcon,
  Succeeded: CircleCheckIcon,
  Failed: CircleXIcon,
  Caught: ShieldAlertIcon,
  Aborted: BanIcon,
};

/** Without these, the graph shows only the definition. */
interface Progress {
  visits?: Map<string, Visit[]>;
  selected?: string;
  onSelect?: (name: string) => void;
}

export function WorkflowGraph({ definition, ...progress }: Progress & { definition: string }) {
  const whole = useMemo(() => layOutWorkflow(definition), [definition]);
  const [first = ""] = progress.visits?.keys() ?? [];
  const layout = scopeWith(whole, first) ?? whole;
  const { width, height } = layout;
  const legend = Object.entries(LEGEND).map(([kind, label]) => (
    <span key={kind} className="row small">
      <svg width={22} height={4} aria-hidden>
        <path className="transition" data-kind={kind} d="M0,2H22" />
      </svg>
      {label}
    </span>
  ));
  return (
    <Panel title="Graph" actions={legend}>
      <div className="workflow-graph" tabIndex={0} role="group" aria-label="States">
        <svg viewBox={`0 0 ${width} ${height}`} style={{ maxWidth: width, minWidth: width * 0.75 }}>
          <marker id="arrow" viewBox="0 0 8 8" refX={7} refY={4} markerWidth={4.5} markerHeight={4.5} orient="auto">
            <path d="M0,0L8,4L0,8z" fill="context-stroke" />
          </marker>
          <Scope layout={layout} {...progress} />
        </svg>
      </div>
    </Panel>
  );
}

function Scope({ layout: { states, edges }, ...progress }: Progress & { layout: Layout }) {
  const { visits } = progress;
  const summary = edges.map(({ from, to, label }) => `${from} to ${to}${label ? ` (${label})` : ""}.`).join(" ");
  return (
    <>
      <g role="img" aria-label={summary || "No transitions"}>
        {edges.map(({ from, to, kind, label, path }, index) => (
          <path
            key={index}
            className="transition"
            data-kind={kind}
            data-taken={visits && (visits.get(to) ?? []).some((visit) => visit.from === from)}
            d={path}
            markerEnd="url(#arrow)"
          >
            {label && <title>{label}</title>}
          </path>
        ))}
      </g>
      {states.map((placed) => (
        <StateBox key={placed.name} placed={placed} {...progress} />
      ))}
    </>
  );
}

function StateBox({ placed, ...progress }: Progress & { placed: PlacedState }) {
  const { name, state, left, top, width, height, scopes } = placed;
  const { visits, selected, onSelect } = progress;
  const own = visits?.get(name) ?? [];
  const status = visits && (notableVisit(own)?.status ?? "Not reached");
  const Icon = status && STATUS_ICONS[status];
  const Element = onSelect ? "button" : "div";
  return (
    <g className="state" transform={`translate(${left},${top})`} data-status={status} data-selected={selected === name}>
      <rect className={scopes.length ? "frame" : undefined} width={width} height={height} rx={10} />
      <foreignObject width={width} height={STATE_SIZE.height}>
        <Element
          className="row"
          title={name}
          aria-pressed={onSelect && selected === name}
          onClick={() => onSelect?.(name)}
        >
          {Icon && <Icon size={18} />}
          <span className="truncate">
            <strong className="truncate">{name}</strong>{" "}
            <span className="muted small">{[state.Type, status].filter(Boolean).join(" · ")}</span>
          </span>
          {own.length > 1 && <span className="count small">{formatCount(own.length)}×</span>}
        </Element>
      </foreignObject>
      {scopes.map((scope, index) => (
        <g key={index} transform={`translate(${scope.left},${STATE_SIZE.height})`}>
          <path className="divider" d={`M${scope.width},0H0${index ? `V${height - STATE_SIZE.height}` : ""}`} />
          {scope.isDistributed ? (
            <Scope layout={scope} onSelect={onSelect && (() => onSelect(name))} />
          ) : (
            <Scope layout={scope} {...progress} />
          )}
        </g>
      ))}
    </g>
  );
}
