import { formatDuration, formatPercent, NONE } from "@/model/format";
import { PHASES } from "@/model/invocations";
import type { Invocation, Phases } from "@/model/records";
import "./phases.css";

/** Fills its parent with a segment for each phase. */
export function PhaseBar({ phases }: { phases: Phases }) {
  const present = PHASES.filter(({ key }) => phases[key] > 0);
  const summary = present.map(({ key, label }) => `${label} ${formatDuration(phases[key])}`).join(", ") || "No time";
  return (
    <span className="phase-bar" role="img" aria-label={summary} title={summary}>
      {present.map(({ key, color }) => (
        <span key={key} style={{ flexGrow: phases[key], background: color }} />
      ))}
    </span>
  );
}

export const PhaseLegend = () => (
  <span className="phase-legend small">
    {PHASES.map(({ label, color }) => (
      <span key={label} className="row">
        <span className="swatch" style={{ background: color }} />
        {label}
      </span>
    ))}
  </span>
);

export const PhaseBreakdown = ({ invocation: { Phases: phases, DurationUs } }: { invocation: Invocation }) => (
  <div className="phase-breakdown">
    <PhaseBar phases={phases} />
    <dl>
      {PHASES.map(({ key, label, meaning, color }) => (
        <div key={key} title={meaning}>
          <dt className="row muted small">
            <span className="swatch" style={{ background: color }} />
            {label}
          </dt>
          <dd>
            {phases[key] ? (
              <>
                <strong>{formatDuration(phases[key])}</strong>{" "}
                <span className="muted small">{formatPercent(phases[key] / DurationUs)}</span>
              </>
            ) : (
              NONE
            )}
          </dd>
        </div>
      ))}
    </dl>
  </div>
);
