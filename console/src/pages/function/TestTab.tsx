import { Alert, Button } from "@cloudscape-design/components";
import { useMutation } from "@tanstack/react-query";
import { PlayIcon } from "lucide-react";
import { useState } from "react";
import { invoke, type LambdaFunction } from "@/api/lambda";
import { isJson, parseJson } from "@/model/json";
import { paths } from "@/model/paths";
import { SAMPLE_EVENTS } from "@/model/templates";
import { ActionDialog, ActionError, DialogButton } from "@/ui/actions";
import { ChoiceField, TextField } from "@/ui/fields";
import { useFields } from "@/ui/hooks";
import { LinkButton } from "@/ui/links";
import { Panel } from "@/ui/Page";
import { EmptyState, Loading } from "@/ui/states";
import { Status } from "@/ui/Status";
import { TextBlock } from "@/ui/text";
import { EventField, QualifierField } from "./invokeFields";
import { hasDraft } from "./useDraft";

/** The test events of a function, in this browser's storage. */
function useSavedEvents(functionArn = "") {
  const key = `hearth.test-events.${functionArn}`;
  const [events, setEvents] = useState(
    () => new Map(parseJson(localStorage.getItem(key) ?? "") as [string, string][] | undefined),
  );
  const store = (entries: [string, string][]) => {
    const next = new Map(entries);
    localStorage.setItem(key, JSON.stringify([...next]));
    setEvents(next);
  };
  return {
    events,
    save: (name: string, text: string) => store([...events, [name, text]]),
    remove: (name: string) => store([...events].filter(([other]) => other !== name)),
  };
}

export function TestTab({ fn }: { fn: LambdaFunction }) {
  const saved = useSavedEvents(fn.FunctionArn);
  const all = new Map([...SAMPLE_EVENTS, ...saved.events]);
  const [{ chosen, event, qualifier, tenant, newName }, field] = useFields({
    chosen: "Hello",
    event: all.get("Hello") ?? "",
    qualifier: "$LATEST",
    tenant: "",
    newName: "",
  });
  const run = useMutation({
    mutationFn: () =>
      invoke({ FunctionName: fn.FunctionName, Qualifier: qualifier, Payload: event, TenantId: tenant || undefined }),
  });
  const choose = (name: string) => {
    field("chosen").onChange(name);
    field("event").onChange(all.get(name) ?? "");
  };
  const save = async () => {
    saved.save(newName, event);
    field("chosen").onChange(newName);
  };
  const actions = (
    <>
      {saved.events.has(chosen) && (
        <Button
          onClick={() => {
            saved.remove(chosen);
            choose("Hello");
          }}
        >
          Remove
        </Button>
      )}
      <DialogButton label="Save as">
        {(close) => (
          <ActionDialog
            title="Save test event"
            confirm="Save"
            isValid={newName !== ""}
            onConfirm={save}
            onClose={close}
          >
            <TextField label="Name" hint="The event is stored in this browser." {...field("newName")} />
          </ActionDialog>
        )}
      </DialogButton>
      <Button
        variant="primary"
        iconName="play"
        disabled={!isJson(event)}
        loading={run.isPending}
        onClick={() => run.mutate()}
      >
        Invoke
      </Button>
    </>
  );
  return (
    <div className="columns">
      <Panel title="Test event" actions={actions}>
        <div className="stack">
          <div className="columns">
            <ChoiceField label="Sample or saved event" options={[...all.keys()]} value={chosen} onChange={choose} />
            <QualifierField name={fn.FunctionName} {...field("qualifier")} />
          </div>
          {fn.TenancyConfig && <TextField label="Tenant ID" {...field("tenant")} />}
          <EventField {...field("event")} />
        </div>
      </Panel>
      <Panel
        title="Result"
        actions={run.data && <LinkButton to={paths.invocation(run.data.record)}>Explain this invocation</LinkButton>}
      >
        {run.isIdle && (
          <EmptyState icon={PlayIcon} title="Nothing has run yet">
            Invoke the function to see its response and its log.
          </EmptyState>
        )}
        {run.isPending && <Loading />}
        <ActionError error={run.error} />
        {run.data && (
          <div className="stack">
            {hasDraft(fn.FunctionName) && (
              <Alert type="warning">Your edits in the Code tab are not deployed, so they did not run.</Alert>
            )}
            <span role="status">
              <Status value={run.data.hasFailed ? "Failed" : "Success"} />
            </span>
            <TextBlock label="Response" text={run.data.payload} />
            <TextBlock label="Log" text={run.data.log} />
          </div>
        )}
      </Panel>
    </div>
  );
}
