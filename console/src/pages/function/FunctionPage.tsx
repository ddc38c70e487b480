import { Alert } from "@cloudscape-design/components";
import { useState } from "react";
import { navigate } from "wouter/use-browser-location";
import { useUnbackedReservations } from "@/api/hearth";
import { deleteFunction, useFunction } from "@/api/lambda";
import { paths } from "@/model/paths";
import { ExecutionTable } from "@/pages/events/executions";
import { InvocationExplorer } from "@/pages/invocations/InvocationExplorer";
import { ActionDialog, DialogButton } from "@/ui/actions";
import { TextField } from "@/ui/fields";
import { Page, PageTabs } from "@/ui/Page";
import { Loaded, usableData } from "@/ui/states";
import { Status } from "@/ui/Status";
import { CodeTab } from "./CodeTab";
import { ConfigurationTab } from "./ConfigurationTab";
import { LogsTab } from "./LogsTab";
import { OverviewTab } from "./OverviewTab";
import { TestTab } from "./TestTab";
import { VersionsTab } from "./VersionsTab";

export default function FunctionPage({ name }: { name: string }) {
  const query = useFunction(name);
  const fn = usableData(query);
  return (
    <Page
      title={name}
      parent={{ label: "Functions", href: paths.functions }}
      status={fn && <Status value={fn.State} />}
      description={
        fn &&
        [fn.Description, fn.Runtime ?? "Container image", `${fn.MemorySize} MB`, `${fn.Timeout} s timeout`]
          .filter(Boolean)
          .join(" · ")
      }
      actions={
        fn && <DialogButton label="Delete">{(close) => <DeleteDialog name={name} onClose={close} />}</DialogButton>
      }
    >
      {(fn?.State === "Failed" || fn?.LastUpdateStatus === "Failed") && (
        <Alert type="error">{fn.LastUpdateStatusReason ?? fn.StateReason}</Alert>
      )}
      {fn && <ReservationWarning name={name} />}
      <Loaded query={query}>
        {(fn) => (
          <PageTabs
            tabs={[
              { id: "overview", label: "Overview", content: <OverviewTab name={name} /> },
              { id: "invocations", label: "Invocations", content: <InvocationExplorer functions={[name]} /> },
              { id: "code", label: "Code", content: <CodeTab fn={fn} />, contentRenderStrategy: "lazy" },
              { id: "test", label: "Test", content: <TestTab fn={fn} />, contentRenderStrategy: "lazy" },
              {
                id: "logs",
                label: "Logs",
                content: <LogsTab group={fn.LoggingConfig?.LogGroup ?? `/aws/lambda/${name}`} />,
              },
              { id: "configuration", label: "Configuration", content: <ConfigurationTab fn={fn} /> },
              { id: "versions", label: "Versions", content: <VersionsTab name={name} /> },
              ...(fn.DurableConfig
                ? [{ id: "executions", label: "Executions", content: <ExecutionTable name={name} /> }]
                : []),
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}

function ReservationWarning({ name }: { name: string }) {
  const unbacked = usableData(useUnbackedReservations(name))?.[0];
  return (
    unbacked && (
      <Alert type="warning" header="Reserved concurrency is not guaranteed when the cluster is full">
        {unbacked.Message}
      </Alert>
    )
  );
}

function DeleteDialog({ name, onClose }: { name: string; onClose: () => void }) {
  const [typed, setTyped] = useState("");
  return (
    <ActionDialog
      title={`Delete ${name}`}
      confirm="Delete"
      isValid={typed === name}
      onConfirm={() => deleteFunction(name).then(() => navigate(paths.functions))}
      onClose={onClose}
    >
      <Alert type="warning">This deletes the code, all versions and all aliases. It cannot be undone.</Alert>
      <TextField label="Type the function's name to confirm" value={typed} onChange={setTyped} />
    </ActionDialog>
  );
}
