/** Tracks whether a gateway responds. Queries pause while none does, and resume by themselves. */
import { onlineManager } from "@tanstack/react-query";
import { useSyncExternalStore } from "react";
import { loadConfig } from "./config";

// The browser's own "offline" says nothing about a cluster on this machine or in a closed network.
onlineManager.setEventListener(() => undefined);

export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

let probing: Promise<void> | undefined;

async function probe(): Promise<void> {
  for (let delayMs = 500; ; delayMs = Math.min(delayMs * 2, 3000)) {
    const isUp = await loadConfig().then(
      () => true,
      () => false,
    );
    onlineManager.setOnline(isUp);
    if (isUp) return;
    await sleep(delayMs);
  }
}

/** Resolves as soon as a gateway responds. */
export const connect = () => (probing ??= probe().finally(() => (probing = undefined)));

export const useIsConnected = () => useSyncExternalStore(onlineManager.subscribe, () => onlineManager.isOnline());
