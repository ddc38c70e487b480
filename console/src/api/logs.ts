import { CloudWatchLogsClient, FilterLogEventsCommand, type FilteredLogEvent } from "@aws-sdk/client-cloudwatch-logs";
import { useQuery } from "@tanstack/react-query";
import { ignore } from "@/model/errors";
import { nowMs } from "./config";
import { LIVE_MS, pollEvery, readPages } from "./queries";
import { lazyClient } from "./sdk";

const MAX_LINES = 1000;
const HISTORY_MS = 15 * 60_000;
const OVERLAP_MS = 5000;

const logs = lazyClient((options) => new CloudWatchLogsClient(options));

interface Tail {
  events: FilteredLogEvent[];
  readAtMs: number;
  hasGaps: boolean;
}

/** Follows a log group. If it has more new lines than one poll reads, the tail skips ahead instead of falling behind. */
export const useLogTail = (logGroupName: string, filterPattern: string, isLive: boolean) =>
  useQuery({
    queryKey: ["log-tail", logGroupName, filterPattern],
    gcTime: 0,
    refetchInterval: isLive && pollEvery(LIVE_MS),
    queryFn: async ({ client, queryKey, signal }): Promise<Tail> => {
      const known = client.getQueryData<Tail>(queryKey);
      const readAtMs = nowMs();
      const startTime = known ? known.readAtMs - OVERLAP_MS : readAtMs - HISTORY_MS;
      const { items, next } = await readPages(
        async (nextToken) => {
          const command = new FilterLogEventsCommand({ logGroupName, filterPattern, startTime, nextToken });
          const page = await logs().send(command, { abortSignal: signal }).catch(ignore("missing"));
          return { items: page?.events, next: page?.nextToken };
        },
        (items) => items.length >= 10 * MAX_LINES,
      );
      const byId = new Map([...(known?.events ?? []), ...items].map((event) => [event.eventId, event]));
      const events = [...byId.values()].sort((a, b) => (a.timestamp ?? 0) - (b.timestamp ?? 0)).slice(-MAX_LINES);
      return { events, readAtMs, hasGaps: Boolean(known?.hasGaps || next) };
    },
  });
