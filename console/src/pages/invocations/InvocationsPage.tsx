import { useStacks } from "@/api/cloudformation";
import { useFunctions } from "@/api/lambda";
import { Choice } from "@/ui/fields";
import { useParam } from "@/ui/hooks";
import { Page } from "@/ui/Page";
import { InvocationExplorer, StackInvocations } from "./InvocationExplorer";

export default function InvocationsPage() {
  const [name, setName] = useParam("function");
  const [stack, setStack] = useParam("stack");
  const functions = useFunctions().data?.map((fn) => fn.FunctionName) ?? [];
  const stacks = useStacks().data?.map((one) => one.StackName ?? "") ?? [];
  const scope = (
    <>
      <Choice
        label="Stack"
        value={stack}
        options={[{ value: "", label: "All stacks" }, ...stacks]}
        onChange={(value) => {
          setName("");
          setStack(value);
        }}
      />
      <Choice
        label="Function"
        value={name}
        options={[{ value: "", label: "All functions" }, ...functions]}
        onChange={(value) => {
          setStack("");
          setName(value);
        }}
      />
    </>
  );
  return (
    <Page
      title="Invocations"
      description="One row is one invocation. Open it to see what happened, and why."
      actions={scope}
    >
      {stack ? <StackInvocations stack={stack} /> : <InvocationExplorer functions={name ? [name] : undefined} />}
    </Page>
  );
}
