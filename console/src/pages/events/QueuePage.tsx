import { Button } from "@cloudscape-design/components";
import { useMutation } from "@tanstack/react-query";
import { InboxIcon } from "lucide-react";
import { queueMetrics } from "@/api/cloudwatch";
import { peekMessages, startRedrive, useQueue, useRedrives, useSourceQueues, type Queue } from "@/api/sqs";
import { formatCount, formatTime, plural } from "@/model/format";
import { paths } from "@/model/paths";
import { ActionDialog, ActionError, DialogButton } from "@/ui/actions";
import { AGE_CHART, DEPTH_CHART } from "@/ui/charts";
import { Stat, Stats } from "@/ui/Facts";
import { RangeChoice } from "@/ui/fields";
import { AppLink } from "@/ui/links";
import { MetricChart } from "@/ui/MetricChart";
import { Page, Panel } from "@/ui/Page";
import { EmptyState, Loaded } from "@/ui/states";
import { Status } from "@/ui/Status";
import { TextBlock } from "@/ui/text";
import { OldestAge } from "./QueueTable";

export default function QueuePage({ name }: { name: string }) {
  const query = useQueue(name);
  return (
    <Page
      title={name}
      parent={{ label: "Queues and events", href: paths.events() }}
      description={query.data?.arn}
      actions={<RangeChoice />}
    >
      <Loaded query={query}>{(queue) => <QueueDetails queue={queue} />}</Loaded>
    </Page>
  );
}

function QueueDetails({ queue }: { queue: Queue }) {
  const { name, available = 0, inFlight = 0, delayed = 0, deadLetterQueue, maxReceives = 0 } = queue;
  const sources = useSourceQueues(queue).data ?? [];
  return (
    <>
      <Stats>
        <Stat
          label="Available"
          value={formatCount(available)}
          note="Waiting for a consumer"
          isBad={sources.length > 0 && available > 0}
        />
        <Stat label="In flight" value={formatCount(inFlight)} note="Received, not yet deleted" />
        <Stat label="Delayed" value={formatCount(delayed)} note="Not yet visible" />
        <Stat label="Oldest message" value={<OldestAge queue={queue} />} note="Measured once a minute" />
        {deadLetterQueue && (
          <Stat
            label="Dead letter after"
            value={plural(maxReceives, "receive")}
            note={<AppLink to={paths.queue(deadLetterQueue)}>{deadLetterQueue}</AppLink>}
          />
        )}
      </Stats>
      {sources.length > 0 && <Redrives queue={queue} sources={sources.join(", ")} />}
      <Messages queue={queue} />
      <div className="columns">
        <MetricChart source={queueMetrics(name)} spec={DEPTH_CHART} />
        <MetricChart source={queueMetrics(name)} spec={AGE_CHART} />
      </div>
    </>
  );
}

function Redrives({ queue, sources }: { queue: Queue; sources: string }) {
  const button = (
    <DialogButton label="Redrive" variant="primary" iconName="redo" disabled={!queue.available}>
      {(close) => (
        <ActionDialog
          title={`Redrive ${plural(queue.available ?? 0, "message")}`}
          confirm="Start redrive"
          onConfirm={() => startRedrive(queue)}
          onClose={close}
        >
          Each message returns to the queue that it came from. Fix the consumer first, or it will come back here.
        </ActionDialog>
      )}
    </DialogButton>
  );
  return (
    <Panel
      title="Dead letters"
      description={`This queue holds the messages that failed in ${sources}.`}
      actions={button}
    >
      <Loaded query={useRedrives(queue)}>
        {(tasks) => (
          <ul className="rows">
            {!tasks.length && <li className="muted">No redrive has run yet.</li>}
            {tasks.map((task, index) => (
              <li key={index}>
                <Status value={task.Status} />
                <span className="grow">
                  {plural(task.ApproximateNumberOfMessagesMoved ?? 0, "message")} moved. {task.FailureReason}
                </span>
                <span className="muted">{formatTime(task.StartedTimestamp)}</span>
              </li>
            ))}
          </ul>
        )}
      </Loaded>
    </Panel>
  );
}

function Messages({ queue }: { queue: Queue }) {
  const peek = useMutation({ mutationFn: () => peekMessages(queue) });
  return (
    <Panel
      title="Messages"
      actions={
        <Button loading={peek.isPending} onClick={() => peek.mutate()}>
          Show messages
        </Button>
      }
    >
      <div className="stack">
        <span className="muted">
          This shows up to 10 messages without deleting them. It counts as a receive
          {queue.deadLetterQueue && ", which can move them to the dead-letter queue"}.
        </span>
        <ActionError error={peek.error} />
        {peek.data?.length === 0 && <EmptyState icon={InboxIcon} title="No messages are available" />}
        {peek.data?.map(({ MessageId, Body = "", Attributes }, index) => (
          <div key={index}>
            <div className="muted small">
              {MessageId} · sent {formatTime(Number(Attributes?.SentTimestamp))} ·{" "}
              {plural(Number(Attributes?.ApproximateReceiveCount), "receive")}
            </div>
            <TextBlock label="Message body" text={Body} />
          </div>
        ))}
      </div>
    </Panel>
  );
}
