import { Alert } from "@cloudscape-design/components";
import { ScrollTextIcon } from "lucide-react";
import { useState } from "react";
import { useLogTail } from "@/api/logs";
import { LiveButton, SearchBox } from "@/ui/fields";
import { useDebounced, useParam } from "@/ui/hooks";
import { LogView } from "@/ui/LogView";
import { Panel } from "@/ui/Page";
import { EmptyState, Loaded } from "@/ui/states";

export function LogsTab({ group }: { group: string }) {
  const [pattern, setPattern] = useParam("pattern");
  const [isLive, setIsLive] = useState(true);
  const tail = useLogTail(group, useDebounced(pattern), isLive);
  return (
    <Panel title="Live logs" description={group} actions={<LiveButton isLive={isLive} onChange={setIsLive} />}>
      <div className="stack">
        <SearchBox label="Filter pattern, such as ERROR" value={pattern} onChange={setPattern} />
        {tail.data?.hasGaps && <Alert>Some lines were skipped to keep up. A filter pattern reduces them.</Alert>}
        <Loaded query={tail}>
          {({ events }) =>
            events.length ? (
              <LogView
                follow
                lines={events.map(({ timestamp = 0, message = "" }) => ({
                  TimeUs: timestamp * 1000,
                  Message: message,
                }))}
              />
            ) : (
              <EmptyState icon={ScrollTextIcon} title="Waiting for log lines">
                The last 15 minutes have none that match.
              </EmptyState>
            )
          }
        </Loaded>
      </div>
    </Panel>
  );
}
