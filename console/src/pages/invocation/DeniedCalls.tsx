import { Alert, StatusIndicator } from "@cloudscape-design/components";
import { ShieldXIcon } from "lucide-react";
import { useState } from "react";
import { policyDocument, putRolePolicy } from "@/api/iam";
import { missingStatements } from "@/model/invocations";
import { isJson } from "@/model/json";
import type { Call } from "@/model/records";
import { nameOfArn } from "@/model/resources";
import { ActionDialog, DialogButton } from "@/ui/actions";
import { Editor } from "@/ui/Editor";
import { Panel } from "@/ui/Page";
import { TextBlock } from "@/ui/text";

export const DeniedCalls = ({ calls }: { calls: Call[] }) =>
  [...Map.groupBy(calls, (call) => call.RoleArn)].map(([role, own]) => (
    <MissingPermissions key={role} role={role} calls={own} />
  ));

function MissingPermissions({ role, calls }: { role: string; calls: Call[] }) {
  const [isAdded, setIsAdded] = useState(false);
  const statements = missingStatements(calls);
  if (!statements.length) return null;
  const policy = policyDocument(statements);
  const policyName = `console-${calls[0]?.SpanId}`;
  const add = (edited: string) => putRolePolicy(role, policyName, edited).then(() => setIsAdded(true));
  const button = (
    <DialogButton label="Add to role">
      {(close) => <PolicyDialog role={role} suggested={policy} onAdd={add} onClose={close} />}
    </DialogButton>
  );
  return (
    <Panel title="Denied calls">
      <div className="columns">
        <div className="stack">
          <ul className="rows">
            {statements.map(({ Action, Resource: resource }) => (
              <li key={Action + resource}>
                <span className="emblem">
                  <ShieldXIcon size={20} />
                </span>
                <div className="grow">
                  <strong>{Action}</strong>
                  <div className="muted">
                    <code>{resource}</code>
                  </div>
                </div>
              </li>
            ))}
          </ul>
          <span>
            The role <strong>{nameOfArn(role)}</strong> lacks these permissions. This policy grants them, unless an
            explicit deny or a permissions boundary applies.
          </span>
          <div role="status">
            {isAdded ? <StatusIndicator>Added as the inline policy {policyName}</StatusIndicator> : button}
          </div>
        </div>
        <TextBlock verbatim label="Policy" text={policy} />
      </div>
    </Panel>
  );
}

interface PolicyDialogProps {
  role: string;
  suggested: string;
  onAdd: (policy: string) => Promise<void>;
  onClose: () => void;
}

function PolicyDialog({ role, suggested, onAdd, onClose }: PolicyDialogProps) {
  const [policy, setPolicy] = useState(suggested);
  return (
    <ActionDialog
      title={`Add a policy to ${nameOfArn(role)}`}
      size="large"
      confirm="Add policy"
      isValid={isJson(policy)}
      onConfirm={() => onAdd(policy)}
      onClose={onClose}
    >
      <Alert type="warning">
        The function's code chose these calls. Allow only what it should do: everything with this role gets the same
        access.
      </Alert>
      <Editor label="Policy" fileName="policy.json" height="auto" value={policy} onChange={setPolicy} />
    </ActionDialog>
  );
}
