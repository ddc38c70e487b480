import { useStateMachine } from "@/api/stepfunctions";
import { sentenceCase } from "@/model/format";
import { paths } from "@/model/paths";
import { DialogButton } from "@/ui/actions";
import { Page, PageTabs, Panel } from "@/ui/Page";
import { Loaded, usableData } from "@/ui/states";
import { TextBlock } from "@/ui/text";
import { ExecutionTable } from "./ExecutionTable";
import { StartDialog, StartExpressDialog } from "./start";
import { WorkflowGraph } from "./WorkflowGraph";

export default function WorkflowPage({ name }: { name: string }) {
  const query = useStateMachine(name);
  const machine = usableData(query);
  const { stateMachineArn: arn = "", definition = "", type = "" } = machine ?? {};
  const Start = type === "EXPRESS" ? StartExpressDialog : StartDialog;
  const tabs = [
    {
      id: "executions",
      label: "Executions",
      content: <ExecutionTable title="Executions" of={{ stateMachineArn: arn }} />,
    },
    { id: "graph", label: "Graph", content: <WorkflowGraph definition={definition} /> },
    {
      id: "definition",
      label: "Definition",
      content: (
        <Panel title="Definition">
          <TextBlock label="Definition" text={definition} />
        </Panel>
      ),
    },
  ];
  return (
    <Page
      title={name}
      parent={{ label: "Workflows", href: paths.workflows }}
      description={machine && `${sentenceCase(type)} · ${arn}`}
      actions={
        machine && (
          <DialogButton label="Start execution" variant="primary" iconName="play">
            {(close) => <Start arn={arn} onClose={close} />}
          </DialogButton>
        )
      }
    >
      {/* An Express workflow keeps no executions. */}
      <Loaded query={query}>{() => <PageTabs tabs={type === "EXPRESS" ? tabs.slice(1) : tabs} />}</Loaded>
    </Page>
  );
}
