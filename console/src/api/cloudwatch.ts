import { CloudWatchClient, DescribeAlarmsCommand, GetMetricDataCommand } from "@aws-sdk/client-cloudwatch";
import { useQuery } from "@tanstack/react-query";
import type { TimeRange } from "@/model/ranges";
import { nowMs } from "./config";
import { lazyClient } from "./sdk";

const cloudWatch = lazyClient((options) => new CloudWatchClient(options));

export interface MetricSource {
  Namespace: string;
  Dimensions?: { Name: string; Value: string }[];
}
export interface Metric {
  name: string;
  stat: string;
}

export interface MetricValues {
  /** The start of each period, in seconds. */
  times: number[];
  /** The values of each metric. A period without data is null. */
  values: (number | null)[][];
}

export const lambdaMetrics = (name?: string): MetricSource => ({
  Namespace: "AWS/Lambda",
  Dimensions: name ? [{ Name: "FunctionName", Value: name }] : [],
});
export const queueMetrics = (name: string): MetricSource => ({
  Namespace: "AWS/SQS",
  Dimensions: [{ Name: "QueueName", Value: name }],
});

async function getMetrics(
  source: MetricSource,
  metrics: Metric[],
  { seconds, periodSeconds }: TimeRange,
): Promise<MetricValues> {
  const end = Math.ceil(nowMs() / 1000 / periodSeconds) * periodSeconds;
  const times = Array.from({ length: seconds / periodSeconds }, (_, index) => end - seconds + index * periodSeconds);
  const MetricDataQueries = metrics.map(({ name, stat }, index) => ({
    Id: `m${index}`,
    MetricStat: { Metric: { ...source, MetricName: name }, Stat: stat, Period: periodSeconds },
  }));
  const { MetricDataResults } = await cloudWatch().send(
    new GetMetricDataCommand({
      StartTime: new Date((end - seconds) * 1000),
      EndTime: new Date(end * 1000),
      MetricDataQueries,
    }),
  );
  const values = MetricDataQueries.map(({ Id }) => {
    const result = MetricDataResults?.find((one) => one.Id === Id);
    const byTime = new Map(result?.Timestamps?.map((time, index) => [time.getTime() / 1000, result.Values?.[index]]));
    return times.map((time) => byTime.get(time) ?? null);
  });
  return { times, values };
}

export const useMetrics = (source: MetricSource, metrics: Metric[], range: TimeRange) =>
  useQuery({ queryKey: ["metrics", source, metrics, range.id], queryFn: () => getMetrics(source, metrics, range) });

export const useFiringAlarms = () =>
  useQuery({
    queryKey: ["alarms"],
    queryFn: async () =>
      (await cloudWatch().send(new DescribeAlarmsCommand({ StateValue: "ALARM" }))).MetricAlarms ?? [],
  });
