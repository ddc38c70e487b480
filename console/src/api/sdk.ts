import { session, type Credentials } from "@/auth/session";
import { config, DEADLINE_MS, nowMs } from "./config";

export function clientOptions(credentials?: Credentials) {
  return {
    endpoint: location.origin,
    region: config().Region,
    credentials: credentials && { ...credentials },
    systemClockOffset: nowMs() - Date.now(),
    // The query cache retries reads. A change or an invocation must not be repeated silently.
    maxAttempts: 1,
    requestHandler: { requestTimeout: DEADLINE_MS, cache: "no-store" as const },
  };
}

/** Creates an SDK client at its first use. It can keep its credentials, because the end of a session reloads the page. */
export function lazyClient<T>(create: (options: ReturnType<typeof clientOptions>) => T): () => T {
  let client: T | undefined;
  return () => (client ??= create(clientOptions(session().credentials)));
}
