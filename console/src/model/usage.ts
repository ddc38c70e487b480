import type { GetCostAndUsageResponse } from "@aws-sdk/client-cost-explorer";
import { sum } from "./numbers";

export interface Usage {
  key: string;
  requests: number;
  gbSeconds: number;
  /** The cost before the free tier. It equals `cost` for a usage type whose price is not in the response. */
  listCost: number;
  cost: number;
  currency: string;
}

/** Sums responses that are grouped by some dimension and then by usage type. The most expensive key comes first. */
export function summarizeUsage(pages: GetCostAndUsageResponse[]): Usage[] {
  const prices = new Map(
    pages.flatMap((page) => page.DimensionValueAttributes ?? []).map((one) => [one.Value, one.Attributes?.price]),
  );
  const groups = pages.flatMap((page) => page.ResultsByTime ?? []).flatMap((result) => result.Groups ?? []);
  const lines = groups.map(({ Keys: [key = "", type = ""] = [], Metrics }) => {
    const quantity = Number(Metrics?.UsageQuantity?.Amount ?? 0);
    const cost = Number(Metrics?.UnblendedCost?.Amount ?? 0);
    const price = prices.get(type);
    return {
      key,
      type,
      quantity,
      cost,
      listCost: price ? quantity * Number(price) : cost,
      currency: Metrics?.UnblendedCost?.Unit,
    };
  });
  return [...Map.groupBy(lines, (line) => line.key)]
    .map(([key, own]) => {
      const quantity = (types: RegExp) => sum(own.filter((line) => types.test(line.type)).map((line) => line.quantity));
      return {
        key,
        requests: quantity(/Request/),
        gbSeconds: quantity(/Lambda-(Provisioned-)?GB-Second/),
        listCost: sum(own.map((line) => line.listCost)),
        cost: sum(own.map((line) => line.cost)),
        currency: own[0]?.currency ?? "USD",
      };
    })
    .sort((a, b) => b.listCost - a.listCost);
}
