import { CostExplorerClient, GetCostAndUsageCommand } from "@aws-sdk/client-cost-explorer";
import { useQuery } from "@tanstack/react-query";
import { summarizeUsage } from "@/model/usage";
import { nowMs } from "./config";
import { pollEvery, readPages } from "./queries";
import { lazyClient } from "./sdk";

const costs = lazyClient((options) => new CostExplorerClient(options));

export type UsageDimension = "LINKED_ACCOUNT" | "RESOURCE_ID";

function monthStart(offset: number): string {
  const now = new Date(nowMs());
  return new Date(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() + offset)).toISOString().slice(0, 10);
}

/** The usage of the current month. */
export const useUsage = (dimension: UsageDimension) =>
  useQuery({
    queryKey: ["usage", dimension],
    refetchInterval: pollEvery(60_000),
    queryFn: async () => {
      const { items } = await readPages(async (NextPageToken) => {
        const page = await costs().send(
          new GetCostAndUsageCommand({
            TimePeriod: { Start: monthStart(0), End: monthStart(1) },
            Granularity: "MONTHLY",
            Metrics: ["UnblendedCost", "UsageQuantity"],
            GroupBy: [dimension, "USAGE_TYPE"].map((Key) => ({ Type: "DIMENSION", Key })),
            NextPageToken,
          }),
        );
        return { items: [page], next: page.NextPageToken };
      });
      return summarizeUsage(items);
    },
  });
