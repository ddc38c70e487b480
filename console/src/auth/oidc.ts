/** OpenID Connect's code flow with PKCE. It avoids `crypto.subtle`, which browsers lack on plain HTTP. */
import { Sha256 } from "@aws-crypto/sha256-js";
import { DEADLINE_MS, type OidcConfig } from "@/api/config";
import { parseJson } from "@/model/json";
import { isWebUrl, paths } from "@/model/paths";

const PENDING_KEY = "hearth.oidc";

interface PendingSignIn {
  state: string;
  nonce: string;
  verifier: string;
  clientId: string;
  tokenEndpoint: string;
  roleArn: string;
  returnTo: string;
}

const base64Url = (bytes: Uint8Array) =>
  btoa(String.fromCharCode(...bytes))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");
const randomText = () => base64Url(crypto.getRandomValues(new Uint8Array(32)));
const redirectUri = () => location.origin + paths.callback;

async function callProvider(url: string, init?: RequestInit): Promise<Record<string, string>> {
  const response = await fetch(url, { ...init, signal: AbortSignal.timeout(DEADLINE_MS) }).catch(() => {
    throw new Error(`The identity provider did not respond at ${url}. It must allow requests from ${location.origin}.`);
  });
  const body = await response.json();
  if (!response.ok)
    throw new Error(body.error_description ?? body.error ?? `The identity provider returned HTTP ${response.status}.`);
  return body;
}

/** Sends the browser to the identity provider. */
export async function startAuthorization({ Issuer, ClientId, Scopes }: OidcConfig, roleArn: string): Promise<void> {
  const { authorization_endpoint = "", token_endpoint = "" } = await callProvider(
    `${Issuer.replace(/\/$/, "")}/.well-known/openid-configuration`,
  );
  if (!isWebUrl(authorization_endpoint)) throw new Error("The identity provider has no valid authorization endpoint.");
  const pending: PendingSignIn = {
    state: randomText(),
    nonce: randomText(),
    verifier: randomText(),
    clientId: ClientId,
    tokenEndpoint: token_endpoint,
    roleArn,
    returnTo: location.href,
  };
  sessionStorage.setItem(PENDING_KEY, JSON.stringify(pending));
  const challenge = new Sha256();
  challenge.update(pending.verifier);
  const query = {
    response_type: "code",
    client_id: ClientId,
    redirect_uri: redirectUri(),
    scope: Scopes,
    state: pending.state,
    nonce: pending.nonce,
    code_challenge: base64Url(challenge.digestSync()),
    code_challenge_method: "S256",
  };
  const url = new URL(authorization_endpoint);
  for (const [name, value] of Object.entries(query)) url.searchParams.set(name, value);
  location.assign(url);
}

/** Exchanges the callback's code, and returns the input of AssumeRoleWithWebIdentity. STS verifies the token. */
export async function finishAuthorization() {
  const query = new URLSearchParams(location.search);
  const pending = parseJson(sessionStorage.getItem(PENDING_KEY) ?? "") as PendingSignIn | undefined;
  sessionStorage.removeItem(PENDING_KEY);
  history.replaceState(null, "", pending?.returnTo ?? paths.home);
  if (!pending || query.get("state") !== pending.state)
    throw new Error("This sign-in was not started in this tab. Try again.");
  const code = query.get("code");
  if (!code) throw new Error(query.get("error_description") ?? "The identity provider denied the sign-in.");
  const body = new URLSearchParams({
    grant_type: "authorization_code",
    code,
    client_id: pending.clientId,
    redirect_uri: redirectUri(),
    code_verifier: pending.verifier,
  });
  const { id_token = "" } = await callProvider(pending.tokenEndpoint, { method: "POST", body });
  const payload = (id_token.split(".")[1] ?? "").replaceAll("-", "+").replaceAll("_", "/");
  const claims = parseJson(atob(payload)) as { nonce?: string; email?: string; sub: string } | undefined;
  if (claims?.nonce !== pending.nonce) throw new Error("The identity provider returned no token for this sign-in.");
  const RoleSessionName = (claims.email ?? claims.sub)
    .replace(/[^\w+=,.@-]/g, "-")
    .slice(0, 64)
    .padEnd(2, "-");
  return { RoleArn: pending.roleArn, RoleSessionName, WebIdentityToken: id_token };
}
