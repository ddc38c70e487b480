/** Stores the credentials. All tabs share those that expire; a typed key stays in its tab and ends with it. */
import { parseJson } from "@/model/json";

const SESSION_KEY = "hearth.session";
const NOTICE_KEY = "hearth.sign-out-notice";

export interface Credentials {
  accessKeyId: string;
  secretAccessKey: string;
  sessionToken?: string;
}
export interface Session {
  credentials: Credentials;
  account: string;
  arn: string;
  expiresAtMs?: number;
}

let current: Session | undefined;

export function session(): Session {
  if (!current) throw new Error("Nobody is signed in.");
  return current;
}

export function restoreSession(nowMs: number): boolean {
  const stored = parseJson(sessionStorage.getItem(SESSION_KEY) ?? localStorage.getItem(SESSION_KEY) ?? "") as
    Session | undefined;
  current = stored?.credentials && (stored.expiresAtMs ?? Infinity) > nowMs ? stored : undefined;
  return current !== undefined;
}

export function saveSession(next: Session): void {
  current = next;
  sessionStorage.removeItem(SESSION_KEY);
  sessionStorage.removeItem(NOTICE_KEY);
  (next.expiresAtMs ? localStorage : sessionStorage).setItem(SESSION_KEY, JSON.stringify(next));
}

/** Reloads the page, so that nothing of the session stays in memory. */
export function signOut(notice = ""): void {
  sessionStorage.removeItem(SESSION_KEY);
  localStorage.removeItem(SESSION_KEY);
  sessionStorage.setItem(NOTICE_KEY, notice);
  location.reload();
}

export const signOutNotice = () => sessionStorage.getItem(NOTICE_KEY) ?? "";

/** Reloads this tab when another one signs in or out. */
export function followOtherTabs(): void {
  addEventListener("storage", (event) => event.key === SESSION_KEY && location.reload());
}
