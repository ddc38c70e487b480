// A certified OpenID Connect provider on a free port. It prints its URL, and accepts every login name.
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import Provider from "oidc-provider";

const server = createServer().listen(0, "127.0.0.1");
await once(server, "listening");
const issuer = `http://127.0.0.1:${server.address().port}`;
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
const client = (id) => ({
  client_id: id,
  application_type: "native",
  token_endpoint_auth_method: "none",
  redirect_uris: ["http://127.0.0.1/callback", "http://127.0.0.1/ui/callback"],
  grant_types: ["authorization_code", "refresh_token", "urn:ietf:params:oauth:grant-type:device_code"],
});
const provider = new Provider(issuer, {
  clients: [client("hearth"), client("other")],
  clientBasedCORS: () => true,
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  features: { deviceFlow: { enabled: true }, revocation: { enabled: true } },
});
server.on("request", provider.callback());
console.log(issuer);
