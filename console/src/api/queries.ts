/** The query cache: retries, polling and paginated lists. */
import { MutationCache, QueryClient, useInfiniteQuery, type QueryKey } from "@tanstack/react-query";
import { useEffect, useMemo } from "react";
import { signOut } from "@/auth/session";
import { classifyError } from "@/model/errors";
import { connect } from "./connection";

export const LIVE_MS = 2000;
export const REFRESH_MS = 10_000;
const BATCH_MS = 500;
const MAX_PAGES = 1000;

export function shouldRetry(failures: number, error: Error): boolean {
  const kind = classifyError(error);
  if (kind === "expired" && failures > 0) signOut("Your session has ended. Sign in again to continue.");
  if (kind === "unreachable" || kind === "transient") void connect();
  return ["unreachable", "transient", "expired"].includes(kind) && failures < 3;
}

/** Polls, but not after a denial: each attempt would be an entry in the audit log. */
export const pollEvery = (ms: number) => (query: { state: { error: Error | null } }) =>
  ["denied", "missing"].includes(classifyError(query.state.error)) ? false : ms;

export const queryClient: QueryClient = new QueryClient({
  defaultOptions: {
    queries: {
      retry: shouldRetry,
      retryDelay: 1000,
      refetchInterval: pollEvery(REFRESH_MS),
      refetchOnWindowFocus: false,
      staleTime: 1000,
    },
    mutations: { networkMode: "always" },
  },
  mutationCache: new MutationCache({ onSettled: () => void queryClient.invalidateQueries() }),
});

/** The part of a query's result that components need. */
export interface Loadable<T> {
  data: T | undefined;
  error: Error | null;
  refetch: () => unknown;
  isIncomplete?: boolean;
}

export const mapData = <T, U>(
  { data, error, refetch, isIncomplete }: Loadable<T>,
  map: (data: T) => U,
): Loadable<U> => ({ data: data === undefined ? undefined : map(data), error, refetch, isIncomplete });

type FetchPage<T> = (token: string | undefined) => Promise<{ items: T[] | undefined; next?: string }>;

/** Reads pages until the last one, or until `isEnough`. The result has `next` if pages remain. */
export async function readPages<T>(fetchPage: FetchPage<T>, isEnough?: (items: T[]) => boolean, start?: string) {
  const items: T[] = [];
  let next = start;
  for (let count = 0; count < MAX_PAGES; count++) {
    const page = await fetchPage(next);
    items.push(...(page.items ?? []));
    next = page.next || undefined;
    if (!next || isEnough?.(items)) break;
  }
  return { items, next };
}

/** Loads a whole list in batches, so that its first items appear at once. Long lists are refreshed less often. */
export function useList<T>(
  queryKey: QueryKey,
  fetchPage: FetchPage<T>,
  { enabled = true, refreshMs = REFRESH_MS } = {},
): Loadable<T[]> {
  const { data, error, refetch, hasNextPage, isFetching, fetchNextPage } = useInfiniteQuery({
    queryKey,
    enabled,
    initialPageParam: undefined as string | undefined,
    queryFn: ({ pageParam }) => {
      const deadline = Date.now() + BATCH_MS;
      return readPages(fetchPage, () => Date.now() > deadline, pageParam);
    },
    getNextPageParam: (batch) => batch.next,
    staleTime: (query) => refreshMs * ((query.state.data?.pages.length ?? 1) - 1),
    refetchInterval: (query) => pollEvery(refreshMs * (query.state.data?.pages.length ?? 1))(query),
  });
  const batches = data?.pages.length ?? 0;
  useEffect(() => {
    if (enabled && hasNextPage && !isFetching && !error && batches < MAX_PAGES) void fetchNextPage();
  }, [enabled, hasNextPage, isFetching, error, batches, fetchNextPage]);
  const items = useMemo(() => data?.pages.flatMap((batch) => batch.items), [data]);
  return { data: items, error, refetch, isIncomplete: hasNextPage };
}
