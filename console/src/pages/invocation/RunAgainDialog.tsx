import { Alert } from "@cloudscape-design/components";
import { useMemo } from "react";
import { navigate } from "wouter/use-browser-location";
import { invoke, sentPayloads } from "@/api/lambda";
import { indentJson, isJson } from "@/model/json";
import { paths } from "@/model/paths";
import type { InvocationDetail, Payload } from "@/model/records";
import { EventField, QualifierField } from "@/pages/function/invokeFields";
import { ActionDialog } from "@/ui/actions";
import { useFields } from "@/ui/hooks";

function caveat(event: Payload | undefined): string | undefined {
  if (!event)
    return "The original event is not available. Enter the event to send. The function's configuration can record future events.";
  if (event.Truncated) return "Only the start of the event was recorded. Complete it before you run it.";
  return event.Masked
    ? "Secrets in the event were replaced by **** before it was stored. Put them back if the function needs them."
    : undefined;
}

export function RunAgainDialog({ detail, onClose }: { detail: InvocationDetail; onClose: () => void }) {
  const { FunctionName, Version, TenantId, RequestId } = detail.Invocation;
  const payload = sentPayloads(RequestId)?.Event ?? detail.Event;
  const original = payload?.Text || "{}";
  const indented = useMemo(() => indentJson(original), [original]);
  const [{ event, qualifier }, field] = useFields({ event: indented, qualifier: Version });
  const warning = caveat(payload);
  const run = async () => {
    const { record } = await invoke({
      FunctionName,
      TenantId,
      Qualifier: qualifier,
      Payload: event === indented ? original : event,
    });
    navigate(paths.invocation(record));
  };
  return (
    <ActionDialog
      title={`Run ${FunctionName} again`}
      size="large"
      confirm="Run"
      isValid={isJson(event)}
      onConfirm={run}
      onClose={onClose}
    >
      {warning && <Alert type="warning">{warning}</Alert>}
      <QualifierField name={FunctionName} {...field("qualifier")} />
      <EventField {...field("event")} />
      <span className="muted">This is a real invocation, with all its side effects.</span>
    </ActionDialog>
  );
}
