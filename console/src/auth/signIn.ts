/** The three ways to get a session: a one-time link, single sign-on and an access key. */
import { AssumeRoleWithWebIdentityCommand, GetCallerIdentityCommand, STSClient } from "@aws-sdk/client-sts";
import { DEADLINE_MS, nowMs } from "@/api/config";
import { connect } from "@/api/connection";
import { clientOptions } from "@/api/sdk";
import { paths } from "@/model/paths";
import { finishAuthorization } from "./oidc";
import { restoreSession, saveSession, signOutNotice, type Credentials } from "./session";

export const LINK_PREFIX = "#signin=";

export async function signInWithKey(credentials: Credentials, expiresAtMs?: number): Promise<void> {
  const { Account = "", Arn = "" } = await new STSClient(clientOptions(credentials)).send(
    new GetCallerIdentityCommand(),
  );
  saveSession({ credentials, account: Account, arn: Arn, expiresAtMs });
}

const fromSts = ({ AccessKeyId = "", SecretAccessKey = "", SessionToken = "" } = {}): Credentials => ({
  accessKeyId: AccessKeyId,
  secretAccessKey: SecretAccessKey,
  sessionToken: SessionToken,
});

async function signInWithLink(): Promise<void> {
  const Code = decodeURIComponent(location.hash.slice(LINK_PREFIX.length));
  history.replaceState(null, "", location.pathname + location.search);
  const response = await fetch("/_console/signin", {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ Code }),
    signal: AbortSignal.timeout(DEADLINE_MS),
  });
  const body = await response.json();
  if (!response.ok) throw new Error(body.Message);
  await signInWithKey(fromSts(body), body.Expiration * 1000);
}

async function signInWithProvider(): Promise<void> {
  const command = new AssumeRoleWithWebIdentityCommand(await finishAuthorization());
  const { Credentials } = await new STSClient(clientOptions()).send(command);
  await signInWithKey(fromSts(Credentials), Credentials?.Expiration?.getTime());
}

export interface Startup {
  isSignedIn: boolean;
  notice: string;
}

/** Waits for a gateway, then completes the sign-in that the URL carries, or restores the stored session. */
export async function start(): Promise<Startup> {
  await connect();
  let notice = signOutNotice();
  try {
    if (location.hash.startsWith(LINK_PREFIX)) await signInWithLink();
    else if (location.pathname === paths.callback) await signInWithProvider();
  } catch (error) {
    notice = error instanceof Error ? error.message : String(error);
  }
  return { isSignedIn: restoreSession(nowMs()), notice };
}
