//! `hearth events`: shows the messages in the log, such as event invocations and deliveries, and
//! retries failed ones.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::bail;
use hearth_core::events::{DELIVERIES, FUNCTIONS};
use hearth_node::grpc::{ClusterChannel, with_deadline};
use hearth_proto::internal::v1 as pb;
use pb::message_log_client::MessageLogClient;
use tonic::{Response, Status};

use crate::cli::{EventSelection, EventsCommand, MembersArgs};
use crate::members::find;
use crate::show;

mod entry;

use entry::MessageEntry;

/// The timeout of a request to the controllers. It leaves time for a leader election.
const DEADLINE: Duration = Duration::from_secs(8);
/// The maximum number of events that one request redrives.
const REDRIVEN: u32 = 1_000;

/// The names by which the command line refers to the services that deliver messages.
pub(crate) const SERVICES: [&str; 10] = [
    "lambda",
    "sns",
    "events",
    "eventbridge",
    "scheduler",
    "s3events",
    "cloudwatch",
    "logs",
    "cloudwatchlogs",
    "firehose",
];

pub(crate) async fn run(command: EventsCommand) -> anyhow::Result<()> {
    match command {
        EventsCommand::List {
            selection,
            queue,
            failed,
            limit,
            json,
            at,
        } => {
            let mut log = MessageLogHandle::find(&at).await?;
            let selection = EventSelection { queue, ..selection };
            let (entries, truncated) = log.list(&selection, failed, limit).await?;
            show(std::io::stdout(), &shown(&entries, json)?)?;
            if truncated {
                eprintln!(
                    "hearth: there are more; name a --function or --service, or raise --limit (1000 at most)"
                );
            }
        }
        EventsCommand::Show {
            request_id,
            json,
            at,
        } => {
            let mut log = MessageLogHandle::find(&at).await?;
            let entries = log.show(&request_id).await?;
            let texts = entries.iter().map(MessageEntry::text);
            let text = if json {
                shown(&entries, json)?
            } else {
                texts.collect::<anyhow::Result<Vec<_>>>()?.join("\n")
            };
            show(std::io::stdout(), &text)?;
        }
        EventsCommand::Redrive {
            request_ids,
            selection,
            at,
        } => {
            let mut log = MessageLogHandle::find(&at).await?;
            if request_ids.is_empty() {
                redrive_all(&mut log, &selection).await?;
            } else {
                redrive(&mut log, &request_ids).await?;
            }
        }
    }
    Ok(())
}

async fn redrive(log: &mut MessageLogHandle, request_ids: &[String]) -> anyhow::Result<()> {
    let redriven = log.redrive(request_ids.to_vec()).await?;
    for request_id in &redriven {
        println!("{request_id} waits again");
    }
    if let Some(other) = request_ids.iter().find(|id| !redriven.contains(id)) {
        bail!(
            "event {other} was not started again: it has not failed, or it no longer exists (a queue's dead letters are moved by `aws sqs start-message-move-task`)"
        );
    }
    Ok(())
}

/// Redrives (retries) all failed events, the oldest first. Each event is redriven only once, even
/// if it fails again while this function runs.
async fn redrive_all(log: &mut MessageLogHandle, selection: &EventSelection) -> anyhow::Result<()> {
    let mut redriven = BTreeSet::<String>::new();
    loop {
        let (failed, has_more) = log.list(selection, true, REDRIVEN).await?;
        let failed = failed.into_iter().map(|entry| entry.request_id);
        let wanted: Vec<String> = failed.filter(|id| !redriven.contains(id)).collect();
        if !wanted.is_empty() {
            redrive(log, &wanted).await?;
        } else if has_more {
            bail!(
                "{REDRIVEN} have failed again, and there are more: fix the cause before you try again"
            );
        } else if redriven.is_empty() {
            println!("no event has failed");
        }
        redriven.extend(wanted);
        if !has_more {
            return Ok(());
        }
    }
}

/// A gRPC client of the message log, and the address of the controller that it is connected to.
struct MessageLogHandle {
    addr: String,
    client: MessageLogClient<ClusterChannel>,
}

impl MessageLogHandle {
    async fn find(at: &MembersArgs) -> anyhow::Result<Self> {
        let (addr, channel) = find(at).await?;
        let client = MessageLogClient::new(channel);
        Ok(Self { addr, client })
    }

    async fn await_response<T>(
        addr: &str,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> anyhow::Result<T> {
        let response = with_deadline(call, DEADLINE).await;
        let response = response.map_err(|status| {
            anyhow::anyhow!("controller {addr} responded: {}", status.message())
        })?;
        Ok(response.into_inner())
    }

    async fn list(
        &mut self,
        selection: &EventSelection,
        failed: bool,
        limit: u32,
    ) -> anyhow::Result<(Vec<MessageEntry>, bool)> {
        let (kind, name) = kind_and_name(selection);
        let request = pb::ListMessagesRequest {
            kind: kind.to_owned(),
            account: selection.account.clone().unwrap_or_default(),
            name,
            failed,
            limit,
        };
        self.send_request(request).await
    }

    async fn send_request(
        &mut self,
        request: pb::ListMessagesRequest,
    ) -> anyhow::Result<(Vec<MessageEntry>, bool)> {
        let reply = Self::await_response(&self.addr, self.client.list(request)).await?;
        let entries = reply.messages.iter().map(|json| MessageEntry::read(json));
        Ok((entries.collect::<anyhow::Result<_>>()?, reply.truncated))
    }

    /// Returns the message with this id. If the id is one that `PutEvents`, `Publish` or
    /// `SendMessage` returned, returns the deliveries and dead letters that originate from it
    /// instead. Only the oldest messages of the log are searched for those.
    async fn show(&mut self, request_id: &str) -> anyhow::Result<Vec<MessageEntry>> {
        let id = request_id.to_owned();
        let request = pb::FindMessageRequest { id };
        let reply = Self::await_response(&self.addr, self.client.find(request)).await?;
        if let Some(message) = reply.message {
            return Ok(vec![MessageEntry::read(&message)?]);
        }
        let (mut found, mut has_more) = (Vec::new(), false);
        for kind in [DELIVERIES, entry::QUEUES] {
            let request = pb::ListMessagesRequest {
                kind: kind.to_owned(),
                limit: REDRIVEN,
                ..pb::ListMessagesRequest::default()
            };
            let (entries, is_cut) = self.send_request(request).await?;
            found.extend(
                entries
                    .into_iter()
                    .filter(|entry| entry.originates_from(request_id)),
            );
            has_more |= is_cut;
        }
        match (found.is_empty(), has_more) {
            (false, _) => Ok(found),
            (true, false) => bail!(
                "there is no event {request_id}: it was never accepted, or has completed and is no longer stored"
            ),
            (true, true) => bail!(
                "there is no event {request_id} among the oldest {REDRIVEN} deliveries and messages of queues; try `hearth events list --failed`"
            ),
        }
    }

    async fn redrive(&mut self, request_ids: Vec<String>) -> anyhow::Result<Vec<String>> {
        let request = pb::RedriveMessagesRequest { ids: request_ids };
        let reply = Self::await_response(&self.addr, self.client.redrive(request)).await?;
        Ok(reply.ids)
    }
}

fn shown(entries: &[MessageEntry], json: bool) -> anyhow::Result<String> {
    if json {
        return Ok(serde_json::to_string_pretty(entries)? + "\n");
    }
    let mut table = entry::headers() + "\n";
    for entry in entries {
        writeln!(table, "{}", entry.line())?;
    }
    Ok(table)
}

/// Converts the command line's filter into the target kind and target name by which the message log
/// selects messages.
fn kind_and_name(selection: &EventSelection) -> (&str, String) {
    match selection {
        EventSelection {
            function: Some(name),
            ..
        } => (FUNCTIONS, name.clone()),
        EventSelection {
            queue: Some(name), ..
        } => (entry::QUEUES, format!("{name}/")),
        EventSelection {
            service: Some(name),
            ..
        } if name == "lambda" => (FUNCTIONS, String::new()),
        EventSelection {
            service: Some(name),
            ..
        } => match name.as_str() {
            // The message log names a service as the AWS SDKs do.
            "events" => (DELIVERIES, "eventbridge/".to_owned()),
            "logs" => (DELIVERIES, "cloudwatchlogs/".to_owned()),
            _ => (DELIVERIES, format!("{name}/")),
        },
        _ => ("", String::new()),
    }
}
