import { lazy, type ComponentType } from "react";
import { connect, sleep } from "@/api/connection";

const RELOADED_KEY = "hearth.reloaded-at";
const MIN_RELOAD_INTERVAL_MS = 5000;

/**
 * `lazy` that survives a lost or upgraded gateway. Browsers remember a failed import until the page is reloaded,
 * so this waits for a gateway and reloads. The URL has the state of the page.
 */
export const lazyComponent = <Props>(load: () => Promise<{ default: ComponentType<Props> }>) =>
  lazy(() =>
    load().catch(async (error: unknown) => {
      await connect();
      if (Date.now() - Number(sessionStorage.getItem(RELOADED_KEY)) > MIN_RELOAD_INTERVAL_MS) {
        sessionStorage.setItem(RELOADED_KEY, String(Date.now()));
        location.reload();
        await sleep(MIN_RELOAD_INTERVAL_MS);
      }
      throw error;
    }),
  );
