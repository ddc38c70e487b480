//! The deletion of queues. Other gateways still accept messages for a deleted queue until they
//! learn of the deletion a moment later. So the creation of a new queue with the same name waits
//! for that moment to pass.

use std::time::Duration;

use bytes::Bytes;
use hearth_core::store::{DocumentType, JsonBody, Key};
use hearth_kit::deliveries::{Delivery, DeliveryOutcome};
use hearth_kit::messages::Target;
use hearth_kit::timers::{Timer, TimerMessage, TimerSource};
use hearth_kit::{Context, Error, NewDocument, StoredDocument, TransactionBuilder, transact};
use serde::{Deserialize, Serialize};

use crate::address::QueueRef;
use crate::documents::Queue;
use crate::errors::no_queue;
use crate::model::DeleteQueueRequest;

/// The time within which all gateways learn of a deletion, in milliseconds.
const MIRRORED_MS: u64 = 500;
/// The prefix of the receiver name in the delayed deliveries that purge a deleted queue's messages.
/// It cannot collide with a queue name.
const RECEIVER: &str = "deleted:";

/// The tombstone of a deleted queue. Its document has the queue's name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct QueueTombstone {
    /// The id of the queue.
    id: String,
    /// The time of the deletion, in milliseconds since 1970.
    at_ms: u64,
}

impl DocumentType for QueueTombstone {
    const KIND: &'static str = "sqs/deleted";
}

impl TimerSource for QueueTombstone {
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        let to = format!("{RECEIVER}{name}/{}", self.id);
        let details = JsonBody::from_value(&());
        Ok(vec![Timer {
            id: cx.timer_id(&format!("sqs/{to}")),
            at_ms: self.at_ms.saturating_add(2 * MIRRORED_MS),
            message: TimerMessage::Delivery(Delivery {
                service: crate::MODEL.client,
                to,
                details: details.map_err(|error| Error::internal_failure(error.to_string()))?,
                payload: Bytes::new(),
            }),
        }])
    }
}

/// Deletes a queue with its messages. A delayed second purge deletes the messages that other
/// gateways accept before they learn of the deletion. That purge is a timer of the tombstone, so it
/// is rebuilt if it is lost.
pub(crate) async fn delete_queue(cx: &Context, input: DeleteQueueRequest) -> Result<(), Error> {
    let address = QueueRef::from_url(cx, &input.queue_url)?;
    let home = address.owner_context(cx);
    let (found, tombstone) = transact!(home, |plan| {
        let found = home.get::<Queue>(&address.name).await?;
        let found = found.ok_or_else(no_queue)?;
        plan.delete(&found);
        let tombstone = QueueTombstone {
            id: found.value.id.clone(),
            at_ms: cx.platform.unix_ms(),
        };
        plan.write(NewDocument::new(&address.name, &tombstone))?;
        (found, tombstone)
    })?;
    let target = found.value.target(&address);
    // Harmless: the tombstone's timer purges the queue again.
    drop(home.platform.messages().purge(&target).await);
    // Harmless: the timers of stored documents are rebuilt periodically.
    drop(home.set_timers(&address.name, &tombstone).await);
    Ok(())
}

/// If a queue with this name was just deleted, waits until all gateways have learned of that, and
/// adds the removal of its tombstone to the transaction.
pub(crate) async fn wait(
    cx: &Context,
    plan: &mut TransactionBuilder,
    name: &str,
) -> Result<(), Error> {
    if let Some(found) = cx.get::<QueueTombstone>(name).await? {
        let known_until = found.value.at_ms.saturating_add(MIRRORED_MS);
        let rest = known_until.saturating_sub(cx.platform.unix_ms());
        let rest = Duration::from_millis(rest.min(MIRRORED_MS));
        cx.platform.wait(rest).await;
        // Harmless: without this last chance to rebuild the purge, the old messages expire.
        drop(cx.set_timers(name, &found.value).await);
        plan.delete(&found);
    }
    Ok(())
}

/// Runs the delayed purge of a deleted queue's messages. Returns `None` if `to` names another kind
/// of delivery.
pub(crate) async fn attempt(cx: &Context, to: &str) -> Option<DeliveryOutcome> {
    let queue = to.strip_prefix(RECEIVER)?;
    let target = Target {
        account: cx.account().clone(),
        key: Key::new(Queue::KIND, queue),
    };
    let purged = cx.platform.messages().purge(&target).await;
    let name = queue.split('/').next().unwrap_or_default();
    let forgotten = remove_tombstone(cx, name).await;
    let after = Duration::from_secs(5);
    Some(match (purged, forgotten) {
        (Ok(()), Ok(_)) => DeliveryOutcome::Done,
        (Err(error), _) => DeliveryOutcome::interrupted(after, error),
        (_, Err(error)) => DeliveryOutcome::interrupted(after, error),
    })
}

/// Removes the tombstone of a deletion that all gateways know of.
async fn remove_tombstone(cx: &Context, name: &str) -> Result<(), Error> {
    let latest = cx.platform.unix_ms().saturating_sub(MIRRORED_MS);
    let found: Option<StoredDocument<QueueTombstone>> = cx.get(name).await?;
    if let Some(found) = found.filter(|found| found.value.at_ms <= latest) {
        let mut plan = cx.plan();
        plan.delete(&found);
        cx.commit(plan).await?;
    }
    Ok(())
}
