/** The gateway's public configuration, and its clock. */
import { ApiError } from "@/model/errors";

export const DEADLINE_MS = 30_000;
/** The `Date` header has whole seconds and arrives late, so a smaller difference is noise. */
const MIN_CLOCK_OFFSET_MS = 3000;

export interface OidcConfig {
  Issuer: string;
  ClientId: string;
  RoleArn?: string;
  Scopes: string;
}
interface Config {
  Region: string;
  Release: string;
  ApiUrl: string;
  Oidc?: OidcConfig;
}

let loaded: Config | undefined;
let clockOffsetMs = 0;

export async function loadConfig(): Promise<void> {
  const response = await fetch("/_console/config", { cache: "no-store", signal: AbortSignal.timeout(5000) });
  if (!response.ok) throw new ApiError("Unavailable", "The gateway is not ready.", response.status);
  const offset = Date.parse(response.headers.get("date") ?? "") - Date.now();
  clockOffsetMs = Math.abs(offset) > MIN_CLOCK_OFFSET_MS ? offset : 0;
  loaded = await response.json();
}

export function config(): Config {
  if (!loaded) throw new Error("The configuration is not loaded yet.");
  return loaded;
}

/** The cluster's time. Signatures and time ranges must not depend on the clock of the user's machine. */
export const nowMs = () => Date.now() + clockOffsetMs;
