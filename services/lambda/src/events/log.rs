//! The message log of events, as dispatchers see it. [`EventLog`] stores events, and [`EventGroup`]
//! leases out the events of one group.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::events::{Event, EventDetails, FUNCTIONS, FunctionKey};
use hearth_core::messages::{LeaseId, MessageChange, MessageOutcome, MessageStep, Target};
use hearth_core::store::JsonBody;
use hearth_kit::messages::{self, LeaseRequest, LeaseSource, Messages as _, OutgoingMessage};
use hearth_routing::{MessageLog, lineage};
use tracing::warn;

/// An event to store.
#[derive(Clone, Debug)]
pub struct NewEvent {
    /// The id of the request, by which the log deduplicates events.
    pub request_id: String,
    /// The function to invoke.
    pub function: FunctionKey,
    /// The invocation's qualifier, tenant and trace.
    pub details: EventDetails,
    /// The JSON payload that the function receives.
    pub payload: Bytes,
}

/// An event that this gateway must run.
#[derive(Clone, Debug)]
pub struct LeasedEvent {
    /// The lease with which the event is settled.
    pub lease: LeaseId,
    /// The event, with its function and its attempts.
    pub entry: Event,
    /// The JSON payload that the function receives.
    pub payload: Bytes,
}

/// The response to a [`LeaseQuery`].
#[derive(Debug, Default)]
pub struct LeasedEvents {
    /// The leased events.
    pub events: Vec<LeasedEvent>,
    /// The target of each event that was dropped because it cannot be read.
    pub dropped: Vec<Target>,
}

/// A dispatcher's request for events.
#[derive(Clone, Debug)]
pub struct LeaseQuery {
    /// The maximum number of events.
    pub count: u32,
    /// The duration of each lease.
    pub lease: Duration,
    /// The longest wait for the first event.
    pub wait: Duration,
    /// The functions whose events should be skipped.
    pub skip: BTreeSet<FunctionKey>,
}

/// The message log as seen by code that appends events. `Unavailable` is returned only after the
/// log's own deadline has passed, so a caller can retry immediately without a pause.
#[async_trait]
pub trait EventLog: Debug + Send + Sync {
    /// Stores an event, once for each request id. When this returns, the event survives the loss of
    /// any machine.
    async fn append(&self, event: NewEvent) -> Result<()>;
}

/// One group of the log, for dispatchers. `Unavailable` has the same meaning as for [`EventLog`].
#[async_trait]
pub trait EventGroup: Debug + Send + Sync {
    /// Leases due events and counts the attempt of each. No other dispatcher gets these events for
    /// `want.lease`. Waits up to `want.wait` for the first event.
    async fn lease(&self, want: LeaseQuery) -> Result<LeasedEvents>;

    /// Extends or ends leases. Returns for each lease whether this gateway still had it.
    async fn change(&self, changes: &[MessageChange]) -> Result<Vec<bool>>;
}

/// One group of the message log.
#[derive(Clone, Debug)]
struct LogGroup {
    log: MessageLog,
    number: u32,
}

/// Returns all groups of the log.
pub async fn groups(log: &MessageLog) -> Result<Vec<Arc<dyn EventGroup>>> {
    let group = |number| -> Arc<dyn EventGroup> {
        let log = log.clone();
        Arc::new(LogGroup { log, number })
    };
    Ok((0..log.groups().await?).map(group).collect())
}

#[async_trait]
impl EventLog for MessageLog {
    async fn append(&self, event: NewEvent) -> Result<()> {
        let mut details = event.details;
        let trace_id = lineage::stored_header(&details.trace_id).len();
        details.trace_id.truncate(trace_id);
        let details = JsonBody::from_value(&details);
        let message = OutgoingMessage {
            id: event.request_id,
            target: event.function.target(),
            details: details.map_err(|e| Error::new(ErrorCode::Internal, e.to_string()))?,
            payload: event.payload,
            delay: Duration::ZERO,
        };
        messages::Messages::append(self, message).await
    }
}

#[async_trait]
impl EventGroup for LogGroup {
    async fn lease(&self, want: LeaseQuery) -> Result<LeasedEvents> {
        let requested = LeaseRequest {
            from: LeaseSource::Group {
                number: self.number,
                kind: FUNCTIONS.to_owned(),
                skip: want.skip.iter().map(FunctionKey::target).collect(),
            },
            count: want.count,
            lease: want.lease,
            wait: want.wait,
        };
        let (mut events, mut dropped, mut unreadable) = (Vec::new(), Vec::new(), Vec::new());
        for leased in self.log.lease(requested).await? {
            let (lease, payload) = (leased.message.lease_id(), leased.payload);
            let target = leased.message.target.clone();
            match Event::try_from(leased.message) {
                Ok(entry) => events.push(LeasedEvent {
                    lease,
                    entry,
                    payload,
                }),
                // Such an event fails alone, and the log keeps it for a redrive.
                Err(error) => {
                    let end = MessageOutcome::Delivered(error.message);
                    let step = MessageStep::End {
                        end,
                        failed: true,
                        counts: true,
                    };
                    unreadable.push(MessageChange { lease, step });
                    dropped.push(target);
                }
            }
        }
        if !unreadable.is_empty() {
            warn!(
                events = unreadable.len(),
                "events are dropped, because they cannot be read"
            );
            if let Err(error) = self.log.change(self.number, &unreadable).await {
                // They are leased again later, and counted then.
                dropped.clear();
                warn!(%error, "unreadable events could not be settled");
            }
        }
        Ok(LeasedEvents { events, dropped })
    }

    async fn change(&self, changes: &[MessageChange]) -> Result<Vec<bool>> {
        self.log.change(self.number, changes).await
    }
}
