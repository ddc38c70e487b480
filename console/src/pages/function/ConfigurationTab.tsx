import { Button, Input } from "@cloudscape-design/components";
import { useMutation } from "@tanstack/react-query";
import { BracesIcon } from "lucide-react";
import { useState } from "react";
import { setPayloadRecording, updateConfiguration, type LambdaFunction } from "@/api/lambda";
import { formatTime, NONE } from "@/model/format";
import { PAYLOAD_MODES, PAYLOAD_TAG } from "@/model/invocations";
import { isIntegerBetween } from "@/model/numbers";
import { nameOfArn } from "@/model/resources";
import { ActionDialog, ActionError, DialogButton } from "@/ui/actions";
import { Facts } from "@/ui/Facts";
import { ChoiceField, TextField } from "@/ui/fields";
import { useFields } from "@/ui/hooks";
import { Panel } from "@/ui/Page";
import { Denied, EmptyState } from "@/ui/states";
import { RevealButton, Secret } from "@/ui/text";

const TRACING_MODES = [
  { value: "PassThrough", label: "Only if the caller traces" },
  { value: "Active", label: "Active" },
];

export function ConfigurationTab({ fn }: { fn: LambdaFunction }) {
  const variables = Object.entries(fn.Environment?.Variables ?? {});
  const recording = useMutation({ mutationFn: (mode: string) => setPayloadRecording(fn.FunctionName, mode) });
  return (
    <div className="stack">
      <Panel
        title="General"
        actions={<DialogButton label="Edit">{(close) => <GeneralDialog fn={fn} onClose={close} />}</DialogButton>}
      >
        <Facts
          items={{
            Runtime: fn.Runtime,
            Handler: fn.Handler,
            Memory: `${fn.MemorySize} MB`,
            Timeout: `${fn.Timeout} s`,
            Architecture: fn.Architectures?.join(),
            "Temporary storage": `${fn.EphemeralStorage?.Size} MB`,
            Tracing: TRACING_MODES.find(({ value }) => value === fn.TracingConfig?.Mode)?.label,
            Modified: formatTime(fn.LastModified),
            Role: nameOfArn(fn.Role),
            Layers: fn.Layers?.map((layer) => nameOfArn(layer.Arn)).join(", ") || NONE,
            ARN: <code>{fn.FunctionArn}</code>,
          }}
        />
      </Panel>
      <div className="columns">
        <Panel
          title="Environment variables"
          actions={
            <DialogButton label="Edit" disabled={Boolean(fn.Environment?.Error)}>
              {(close) => <EnvironmentDialog fn={fn} onClose={close} />}
            </DialogButton>
          }
        >
          {fn.Environment?.Error ? (
            <Denied>{fn.Environment.Error.Message}</Denied>
          ) : (
            !variables.length && <EmptyState icon={BracesIcon} title="No variables" />
          )}
          <ul className="rows">
            {variables.map(([name, value]) => (
              <li key={name}>
                <code className="grow">{name}</code>
                <Secret label={name} value={value} />
              </li>
            ))}
          </ul>
        </Panel>
        <Panel
          title="Payload recording"
          description="Recorded payloads appear with each invocation, and expire with the logs."
        >
          <div className="stack">
            <ChoiceField
              label="Record events and responses"
              hint={`This sets the tag ${PAYLOAD_TAG}.`}
              options={PAYLOAD_MODES}
              value={fn.Tags?.[PAYLOAD_TAG] ?? ""}
              onChange={recording.mutate}
            />
            <ActionError error={recording.error} />
          </div>
        </Panel>
      </div>
    </div>
  );
}

interface DialogProps {
  fn: LambdaFunction;
  onClose: () => void;
}

function GeneralDialog({ fn, onClose }: DialogProps) {
  const [opened] = useState(fn);
  const [values, field] = useFields({
    description: fn.Description ?? "",
    handler: fn.Handler ?? "",
    memory: String(fn.MemorySize),
    timeout: String(fn.Timeout),
    tracing: fn.TracingConfig?.Mode ?? "PassThrough",
  });
  const isMemoryValid = isIntegerBetween(values.memory, 128, Infinity);
  const isTimeoutValid = isIntegerBetween(values.timeout, 1, Infinity);
  const save = () =>
    updateConfiguration(opened, {
      Description: values.description,
      Handler: values.handler || undefined,
      MemorySize: Number(values.memory),
      Timeout: Number(values.timeout),
      TracingConfig: { Mode: values.tracing === "Active" ? "Active" : "PassThrough" },
    });
  return (
    <ActionDialog
      title="Edit configuration"
      confirm="Save"
      isValid={isMemoryValid && isTimeoutValid}
      onConfirm={save}
      onClose={onClose}
    >
      <TextField label="Description" {...field("description")} />
      {fn.Handler && <TextField label="Handler" {...field("handler")} />}
      <TextField
        label="Memory (MB)"
        type="number"
        hint="At least 128. CPU grows with memory: 1,769 MB gets a whole core."
        isInvalid={!isMemoryValid}
        {...field("memory")}
      />
      <TextField
        label="Timeout (seconds)"
        type="number"
        hint="A whole number, at least 1."
        isInvalid={!isTimeoutValid}
        {...field("timeout")}
      />
      <ChoiceField label="Tracing" options={TRACING_MODES} {...field("tracing")} />
    </ActionDialog>
  );
}

function EnvironmentDialog({ fn, onClose }: DialogProps) {
  const [opened] = useState(fn);
  const [rows, setRows] = useState(Object.entries(fn.Environment?.Variables ?? {}));
  const [isShown, setIsShown] = useState(false);
  const Variables = Object.fromEntries(rows);
  const isValid = Object.keys(Variables).filter(Boolean).length === rows.length;
  return (
    <ActionDialog
      title="Edit environment variables"
      confirm="Save"
      isValid={isValid}
      onConfirm={() => updateConfiguration(opened, { Environment: { Variables } })}
      onClose={onClose}
    >
      {rows.map(([name, value], index) => (
        <div key={index} className="row">
          <div className="grow">
            <Input
              ariaLabel={`Name ${index + 1}`}
              placeholder="Name"
              value={name}
              onChange={({ detail }) => setRows(rows.with(index, [detail.value, value]))}
            />
          </div>
          <div className="grow">
            <Input
              ariaLabel={`Value ${index + 1}`}
              placeholder="Value"
              type={isShown ? "text" : "password"}
              autoComplete="new-password"
              value={value}
              onChange={({ detail }) => setRows(rows.with(index, [name, detail.value]))}
            />
          </div>
          <Button
            variant="icon"
            iconName="remove"
            ariaLabel={`Remove ${name}`}
            onClick={() => setRows(rows.toSpliced(index, 1))}
          />
        </div>
      ))}
      <div className="row">
        <Button iconName="add-plus" onClick={() => setRows([...rows, ["", ""]])}>
          Add variable
        </Button>
        <span className="grow muted small">Each needs a name of its own.</span>
        <RevealButton label="values" isShown={isShown} onChange={setIsShown} />
      </div>
    </ActionDialog>
  );
}
