import { Page, PageTabs } from "@/ui/Page";
import { ExecutionsTab } from "./executions";
import { QueueTable } from "./QueueTable";
import { RulesTab, SchedulesTab } from "./schedules";

export default function EventsPage() {
  return (
    <Page title="Queues and events" description="Work that waits, repeats or runs for a long time.">
      <PageTabs
        tabs={[
          { id: "queues", label: "Queues", content: <QueueTable /> },
          { id: "schedules", label: "Schedules", content: <SchedulesTab /> },
          { id: "rules", label: "Rules", content: <RulesTab /> },
          { id: "executions", label: "Durable executions", content: <ExecutionsTab /> },
        ]}
      />
    </Page>
  );
}
