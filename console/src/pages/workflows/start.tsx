import { Button, FormField } from "@cloudscape-design/components";
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { navigate } from "wouter/use-browser-location";
import { startExecution, startSyncExecution } from "@/api/stepfunctions";
import { isJson } from "@/model/json";
import { paths } from "@/model/paths";
import { ActionDialog, ActionError, Dialog } from "@/ui/actions";
import { Editor } from "@/ui/Editor";
import { TextField } from "@/ui/fields";
import { useFields } from "@/ui/hooks";
import { Status } from "@/ui/Status";
import { TextBlock } from "@/ui/text";
import { elapsed, FailureAlert } from "./results";

interface Props {
  arn: string;
  onClose: () => void;
}

const InputField = (field: { value: string; onChange: (value: string) => void }) => (
  <FormField stretch label="Input" errorText={!isJson(field.value) && "The input must be valid JSON."}>
    <Editor label="Input JSON" fileName="input.json" height={200} {...field} />
  </FormField>
);

export function StartDialog({ arn, onClose }: Props) {
  const [{ name, input }, field] = useFields({ name: "", input: "{}" });
  const start = async () => {
    const { executionArn = "" } = await startExecution({ stateMachineArn: arn, name: name || undefined, input });
    navigate(paths.workflowExecution(executionArn));
  };
  return (
    <ActionDialog
      title="Start execution"
      size="large"
      confirm="Start"
      isValid={isJson(input)}
      onConfirm={start}
      onClose={onClose}
    >
      <TextField label="Name" hint="Optional. Each execution needs a name of its own." {...field("name")} />
      <InputField {...field("input")} />
    </ActionDialog>
  );
}

/** Stays open, because an Express execution has no page to show its result. */
export function StartExpressDialog({ arn, onClose }: Props) {
  const [input, setInput] = useState("{}");
  const {
    data: result,
    error,
    isPending,
    mutate,
  } = useMutation({ mutationFn: () => startSyncExecution({ stateMachineArn: arn, input }) });
  const buttons = (
    <>
      <Button onClick={onClose}>Close</Button>
      <Button variant="primary" disabled={!isJson(input)} loading={isPending} onClick={() => mutate()}>
        Start
      </Button>
    </>
  );
  return (
    <Dialog title="Start execution" size="large" buttons={buttons} onClose={onClose}>
      <InputField value={input} onChange={setInput} />
      <ActionError error={error} />
      {result && (
        <div className="stack tight" role="status">
          <span className="row">
            <Status value={result.status} />
            <span className="muted">{elapsed(result.startDate, result.stopDate)}</span>
          </span>
          <FailureAlert failure={result} />
          {result.output && <TextBlock label="Output" text={result.output} />}
        </div>
      )}
    </Dialog>
  );
}
