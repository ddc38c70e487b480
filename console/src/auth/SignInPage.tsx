import { Alert, Button, Header } from "@cloudscape-design/components";
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { config, type OidcConfig } from "@/api/config";
import { Brand } from "@/shell/Brand";
import { ActionForm } from "@/ui/actions";
import { TextField } from "@/ui/fields";
import { useFields } from "@/ui/hooks";
import { startAuthorization } from "./oidc";
import { signInWithKey } from "./signIn";
import "./SignInPage.css";

export function SignInPage({ notice, onSignedIn }: { notice: string; onSignedIn: () => void }) {
  const { Oidc, Region, Release } = config();
  return (
    <main className="sign-in">
      <div className="pitch">
        <Brand />
        <p>
          Every invocation,
          <br />
          <em>explained.</em>
        </p>
        <span>
          {Region} · Hearth {Release}
        </span>
      </div>
      <div className="methods stack">
        <Header variant="h1" description="The console acts with your own IAM permissions.">
          Sign in to Hearth
        </Header>
        {notice && <Alert type="warning">{notice}</Alert>}
        {Oidc && <ProviderForm oidc={Oidc} />}
        <KeyForm isPrimary={!Oidc} onSignedIn={onSignedIn} />
        <p className="muted">
          Or run <code>hearth console</code> for a link that signs in once.
        </p>
      </div>
    </main>
  );
}

function ProviderForm({ oidc }: { oidc: OidcConfig }) {
  const [role, setRole] = useState(oidc.RoleArn ?? "");
  const redirect = useMutation({ mutationFn: () => startAuthorization(oidc, role.trim()) });
  return (
    <ActionForm action={redirect}>
      <TextField label="Role ARN" value={role} onChange={setRole} />
      <Button variant="primary" fullWidth disabled={!role} loading={redirect.isPending}>
        Continue with single sign-on
      </Button>
      <div className="divider muted small">or use an access key</div>
    </ActionForm>
  );
}

function KeyForm({ isPrimary, onSignedIn }: { isPrimary: boolean; onSignedIn: () => void }) {
  const [{ id, secret, token }, field] = useFields({ id: "", secret: "", token: "" });
  const signIn = useMutation({
    mutationFn: () =>
      signInWithKey({
        accessKeyId: id.trim(),
        secretAccessKey: secret.trim(),
        sessionToken: token.trim() || undefined,
      }),
    onSuccess: onSignedIn,
  });
  return (
    <ActionForm action={signIn}>
      <TextField label="Access key ID" {...field("id")} />
      <TextField
        label="Secret access key"
        type="password"
        hint="It signs requests in this tab, and is never sent."
        {...field("secret")}
      />
      <TextField label="Session token (optional)" type="password" {...field("token")} />
      <Button variant={isPrimary ? "primary" : "normal"} fullWidth loading={signIn.isPending}>
        Sign in
      </Button>
    </ActionForm>
  );
}
