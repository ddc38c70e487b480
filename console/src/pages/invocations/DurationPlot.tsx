import { navigate } from "wouter/use-browser-location";
import { formatCount, formatDuration, formatTime, plural } from "@/model/format";
import { endTimeUs, hasFailed } from "@/model/invocations";
import { percentile, sum } from "@/model/numbers";
import { paths } from "@/model/paths";
import type { Invocation } from "@/model/records";
import { Panel } from "@/ui/Page";

/** A dot for each invocation, by its time and the logarithm of its duration. The table has the same links. */
export function DurationPlot({ invocations }: { invocations: Invocation[] }) {
  const durations = invocations.map((one) => Math.max(one.DurationUs, 1));
  const times = invocations.map(endTimeUs);
  const [from, to] = [Math.min(...times) - 1e5, Math.max(...times) + 1e5];
  const low = Math.floor(Math.log10(Math.min(...durations)));
  const high = Math.floor(Math.log10(Math.max(...durations))) + 1;
  const y = (us: number) => `${(100 * (high - Math.log10(Math.max(us, 1)))) / (high - low)}%`;
  const decades = Array.from({ length: high - low + 1 }, (_, index) => 10 ** (low + index));
  const skipped = sum(invocations.map((one) => one.Skipped));
  const summary = [
    `Median ${formatDuration(percentile(durations, 0.5))}`,
    `p99 ${formatDuration(percentile(durations, 0.99))}`,
    ...(skipped ? [`${formatCount(skipped)} more were not recorded under load`] : []),
  ].join(" · ");
  const legend = Object.entries(COLORS).map(([kind, background]) => (
    <span key={kind} className="row small">
      <span className="swatch" style={{ background }} />
      {kind}
    </span>
  ));
  return (
    <Panel title="Durations" description={summary} actions={legend}>
      <div className="duration-plot">
        <svg role="img" aria-label={`Durations of ${plural(invocations.length, "invocation")}`}>
          {decades.map((us) => (
            <g key={us}>
              <line x2="100%" y1={y(us)} y2={y(us)} />
              <text x={-10} y={y(us)} dy={4} textAnchor="end">
                {formatDuration(us)}
              </text>
            </g>
          ))}
          <text y="100%" dy={18}>
            {formatTime(from / 1000)}
          </text>
          <text x="100%" y="100%" dy={18} textAnchor="end">
            {formatTime(to / 1000)}
          </text>
          {invocations.map((one) => (
            <circle
              key={one.SpanId}
              cx={`${(100 * (endTimeUs(one) - from)) / (to - from)}%`}
              cy={y(one.DurationUs)}
              r={3.5}
              fill={colorOf(one)}
              onClick={() => navigate(paths.invocation(one))}
            >
              <title>{`${one.FunctionName}: ${formatDuration(one.DurationUs)}`}</title>
            </circle>
          ))}
        </svg>
      </div>
    </Panel>
  );
}

const COLORS = { Warm: "var(--teal)", Cold: "var(--blue)", Failed: "var(--red)" };

function colorOf(invocation: Invocation): string {
  if (hasFailed(invocation)) return COLORS.Failed;
  return invocation.Sandbox?.ColdStart ? COLORS.Cold : COLORS.Warm;
}
