import { BracesIcon } from "lucide-react";
import { sentPayloads } from "@/api/lambda";
import { formatBytes } from "@/model/format";
import { paths } from "@/model/paths";
import type { InvocationDetail, Payload } from "@/model/records";
import { LinkButton } from "@/ui/links";
import { Panel } from "@/ui/Page";
import { Denied, EmptyState } from "@/ui/states";
import { TextBlock } from "@/ui/text";

export function Payloads({ detail }: { detail: InvocationDetail }) {
  const payloads = detail.PayloadStatus === "Recorded" ? detail : sentPayloads(detail.Invocation.RequestId);
  if (payloads)
    return (
      <div className="columns">
        <PayloadPanel title="Event" payload={payloads.Event} />
        <PayloadPanel title="Response" payload={payloads.Response} />
      </div>
    );
  const configure = (
    <LinkButton to={paths.function(detail.Invocation.FunctionName, "configuration")}>Configure recording</LinkButton>
  );
  return (
    <Panel title="Event and response">
      {detail.PayloadStatus === "Denied" ? (
        <Denied>
          Payloads need the permission <code>hearth:GetInvocationPayload</code>.
        </Denied>
      ) : (
        <EmptyState icon={BracesIcon} title="Not recorded" action={configure}>
          Payloads can hold personal data, so each function chooses: all invocations, only failures, or none.
        </EmptyState>
      )}
    </Panel>
  );
}

function PayloadPanel({ title, payload }: { title: string; payload: Payload | undefined }) {
  if (!payload)
    return (
      <Panel title={title}>
        <EmptyState icon={BracesIcon} title={`No ${title.toLowerCase()} was recorded`} />
      </Panel>
    );
  const notes = [formatBytes(payload.Bytes), payload.Truncated && "truncated", payload.Masked && "secrets masked"];
  return (
    <Panel title={title} actions={<span className="muted small">{notes.filter(Boolean).join(" · ")}</span>}>
      <TextBlock label={title} text={payload.Text} />
    </Panel>
  );
}
