/** The charts of functions and queues. */
import { formatCount, formatDuration } from "@/model/format";
import type { ChartSpec } from "./MetricChart";

const errors = { name: "Errors", stat: "Sum", label: "Errors", color: "--red" };

export const TRAFFIC_CHART: ChartSpec = {
  title: "Traffic",
  kind: "bars",
  format: formatCount,
  series: [{ name: "Invocations", stat: "Sum", label: "Invocations", color: "--teal" }, errors],
};

export const DURATION_CHART: ChartSpec = {
  title: "Duration",
  kind: "lines",
  format: (ms) => formatDuration(ms * 1000),
  series: [
    { name: "Duration", stat: "p50", label: "Median", color: "--blue" },
    { name: "Duration", stat: "p99", label: "p99", color: "--orange" },
  ],
};

export const FAILURES_CHART: ChartSpec = {
  title: "Errors and throttles",
  kind: "lines",
  format: formatCount,
  series: [errors, { name: "Throttles", stat: "Sum", label: "Throttles", color: "--amber" }],
};

export const CONCURRENCY_CHART: ChartSpec = {
  title: "Concurrency",
  kind: "lines",
  format: formatCount,
  series: [{ name: "ConcurrentExecutions", stat: "Maximum", label: "Busiest worker", color: "--violet" }],
};

export const DEPTH_CHART: ChartSpec = {
  title: "Depth",
  kind: "lines",
  format: formatCount,
  series: [
    { name: "ApproximateNumberOfMessagesVisible", stat: "Maximum", label: "Available", color: "--orange" },
    { name: "ApproximateNumberOfMessagesNotVisible", stat: "Maximum", label: "In flight", color: "--blue" },
  ],
};

export const AGE_CHART: ChartSpec = {
  title: "Age of the oldest message",
  kind: "lines",
  format: (seconds) => formatDuration(seconds * 1e6),
  series: [{ name: "ApproximateAgeOfOldestMessage", stat: "Maximum", label: "Age", color: "--violet" }],
};
