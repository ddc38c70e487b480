import { Autosuggest, type AutosuggestProps } from "@cloudscape-design/components";
import { useEffect, useRef, useState } from "react";
import { navigate } from "wouter/use-browser-location";
import { useStacks } from "@/api/cloudformation";
import { useFunctions } from "@/api/lambda";
import { useStateMachines } from "@/api/stepfunctions";
import { paths } from "@/model/paths";

const MAX_SUGGESTIONS = 20;
const REQUEST_ID = /^[\da-f-]{36}$|=$/;

/** Jumps to a function, a workflow, a stack or an invocation. Ctrl+K focuses it. */
export function QuickFind() {
  const input = useRef<AutosuggestProps.Ref>(null);
  const [text, setText] = useState("");
  const wanted = text.trim();
  const functions = useFunctions(wanted !== "").data ?? [];
  const stacks = useStacks(wanted !== "").data ?? [];
  const workflows = useStateMachines(wanted !== "").data ?? [];
  useEffect(() => {
    const onKeyDown = (event: KeyboardEvent) => {
      if (event.key !== "k" || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      input.current?.focus();
    };
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, []);
  const matching = (names: string[]) =>
    wanted ? names.filter((name) => name.toLowerCase().includes(wanted.toLowerCase())).slice(0, MAX_SUGGESTIONS) : [];
  const options = [
    ...matching(stacks.map((stack) => stack.StackName ?? "")).map((label) => ({
      label,
      labelTag: "Stack",
      value: paths.stack(label),
    })),
    ...matching(functions.map((fn) => fn.FunctionName)).map((label) => ({
      label,
      labelTag: "Function",
      value: paths.function(label),
    })),
    ...matching(workflows.map((one) => one.name ?? "")).map((label) => ({
      label,
      labelTag: "Workflow",
      value: paths.workflow(label),
    })),
  ];
  const searchPath = REQUEST_ID.test(wanted)
    ? paths.invocation({ RequestId: wanted })
    : paths.invocations({ search: wanted });
  return (
    <div className="quick-find">
      <Autosuggest
        ref={input}
        value={text}
        options={options}
        filteringType="manual"
        ariaLabel="Quick find"
        clearAriaLabel="Clear"
        placeholder="Find a function, workflow, stack or request ID (Ctrl+K)"
        enteredTextLabel={(value) => `Find invocations with “${value}”`}
        onChange={({ detail }) => setText(detail.value)}
        onSelect={({ detail }) => {
          setText("");
          navigate(options.some(({ value }) => value === detail.value) ? detail.value : searchPath);
        }}
      />
    </div>
  );
}
