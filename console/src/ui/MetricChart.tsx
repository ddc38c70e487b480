import { ChartLineIcon } from "lucide-react";
import { useEffect, useRef, useState } from "react";
import uPlot from "uplot";
import { useMetrics, type Metric, type MetricSource, type MetricValues } from "@/api/cloudwatch";
import { formatClock, formatTime, NONE } from "@/model/format";
import { sum } from "@/model/numbers";
import { useIsDark } from "@/theme/mode";
import { useRange } from "./fields";
import { Panel } from "./Page";
import { EmptyState, Loaded } from "./states";
import "uplot/dist/uPlot.min.css";

const HEIGHT = 170;

export interface ChartSpec {
  title: string;
  kind: "bars" | "lines";
  format: (value: number) => string;
  /** `color` names a CSS variable. */
  series: (Metric & { label: string; color: string })[];
}

function plotOptions({ kind, format, series }: ChartSpec, element: HTMLElement): uPlot.Options {
  const css = (name: string) => getComputedStyle(element).getPropertyValue(name);
  const axis = { stroke: css("--muted"), font: `11px ${css("--sans")}`, ticks: { show: false } };
  const timeLabel = (seconds: number, step: number) =>
    step >= 86_400 ? formatTime(seconds * 1000).split(",")[0]! : formatClock(seconds * 1000).slice(0, 5);
  return {
    width: element.clientWidth,
    height: HEIGHT,
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: (_, min, max) => [min, max + (max - min) / 30] },
      y: { range: (_, _min, max) => [0, Math.max(max * 1.1, 4)] },
    },
    axes: [
      {
        ...axis,
        size: 26,
        space: 70,
        grid: { show: false },
        values: (_, ticks, _axis, _space, step) => ticks.map((tick) => timeLabel(tick, step)),
      },
      { ...axis, size: 54, grid: { stroke: css("--border"), width: 1 }, values: (_, ticks) => ticks.map(format) },
    ],
    series: [
      {},
      ...series.map(({ color }): uPlot.Series =>
        kind === "bars"
          ? {
              fill: css(color),
              width: 0,
              paths: uPlot.paths.bars?.({ size: [0.7, 24], radius: 0.15 }),
              points: { show: false },
            }
          : {
              stroke: css(color),
              fill: `${css(color)}18`,
              width: 2,
              points: { show: true, size: 4, fill: css(color) },
            },
      ),
    ],
  };
}

function Plot({ spec, data }: { spec: ChartSpec; data: MetricValues }) {
  const box = useRef<HTMLDivElement>(null);
  const [hovered, setHovered] = useState<number>();
  const isDark = useIsDark();
  useEffect(() => {
    const element = box.current!;
    const hooks = { setCursor: [({ cursor }: uPlot) => setHovered(cursor.idx ?? undefined)] };
    const plot = new uPlot({ ...plotOptions(spec, element), hooks }, [data.times, ...data.values], element);
    const observer = new ResizeObserver(() => plot.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    return () => {
      observer.disconnect();
      plot.destroy();
    };
  }, [spec, data, isDark]);
  const isTotal = spec.series.every(({ stat }) => stat === "Sum");
  const legendValue = (values: (number | null)[] = []) => {
    const summary = isTotal ? sum(values) : values.findLast((value) => value !== null);
    const value = hovered === undefined ? summary : values[hovered];
    return value == null ? NONE : spec.format(value);
  };
  return (
    <>
      <div ref={box} role="img" aria-label={`Chart: ${spec.title}`} style={{ height: HEIGHT, overflow: "hidden" }} />
      <div className="toolbar small">
        <span className="grow muted">
          {hovered === undefined ? (isTotal ? "Total" : "Latest") : formatTime((data.times[hovered] ?? 0) * 1000)}
        </span>
        {spec.series.map(({ label, color }, index) => (
          <span key={label} className="row">
            <span className="swatch" style={{ background: `var(${color})` }} />
            <span>
              {label} <strong>{legendValue(data.values[index])}</strong>
            </span>
          </span>
        ))}
      </div>
    </>
  );
}

export function MetricChart({ source, spec }: { source: MetricSource; spec: ChartSpec }) {
  const query = useMetrics(source, spec.series, useRange());
  return (
    <Panel title={spec.title}>
      <Loaded query={query}>
        {(data) =>
          data.values.flat().some((value) => value !== null) ? (
            <Plot spec={spec} data={data} />
          ) : (
            <EmptyState icon={ChartLineIcon} title="No data in this time range">
              New values appear within a minute.
            </EmptyState>
          )
        }
      </Loaded>
    </Panel>
  );
}
