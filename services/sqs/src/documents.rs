//! The stored documents: queues, and tasks that move messages. The messages are in the message log.

use std::sync::Arc;

use hearth_core::policy::Policy;
use hearth_core::store::Key;
use hearth_kit::messages::Target;
use hearth_kit::{Context, DocumentType, Error, StoredCaller, StoredDocument, WatchedDocument};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::address::QueueRef;
use crate::attributes::Attributes;
use crate::errors::no_queue;
use crate::redrive::{RedriveAllowPolicy, RedrivePolicy};

/// A queue. Its document has the queue's name, and its tags.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Queue {
    /// A random id that clients never see. It distinguishes the queue's messages from those of an
    /// earlier queue with the same name. It is also the secret key that authenticates receipt
    /// handles.
    pub(crate) id: String,
    /// The attributes that clients can set, with their defaults.
    pub(crate) attributes: Attributes,
    /// The time of the creation, in milliseconds since 1970.
    pub(crate) created_ms: u64,
    /// The time of the last change of an attribute.
    pub(crate) modified_ms: u64,
    /// The deduplication scope before the last change, and the time until which it applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) earlier_scope: Option<(String, u64)>,
    /// The time of the last purge of a FIFO queue, which also clears the deduplication ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) purged_ms: Option<u64>,
}

/// The delay before a changed deduplication scope takes effect. AWS says "changes can take up to 60
/// seconds". The delay ensures that a client which resends a message in the meantime does not
/// create a duplicate.
const CHANGE_MS: u64 = 60_000;

impl DocumentType for Queue {
    const KIND: &'static str = "sqs/queue";
}

/// The in-memory form of a queue, with the parts that message operations need.
#[derive(Debug)]
pub(crate) struct QueueView {
    pub(crate) queue: Queue,
    pub(crate) policy: Option<Policy>,
    pub(crate) redrive: Option<RedrivePolicy>,
}

impl QueueView {
    fn of(queue: Queue) -> Self {
        let text = |name: &str| queue.attributes.get(name);
        let policy = text("Policy").map(|text| match hearth_core::json::from_str(text) {
            Ok(policy) => policy,
            Err(error) => {
                warn!(%error, "a queue's policy cannot be read, so it denies all access");
                Policy::deny_all()
            }
        });
        let redrive = text("RedrivePolicy").and_then(|text| {
            RedrivePolicy::read(text)
                .inspect_err(|reason| warn!(%reason, "a stored redrive policy cannot be read"))
                .ok()
        });
        Self {
            policy,
            redrive,
            queue,
        }
    }
}

impl WatchedDocument for Queue {
    type View = QueueView;

    fn view(found: StoredDocument<Self>) -> QueueView {
        QueueView::of(found.value)
    }
}

impl Queue {
    /// Returns the value of an attribute that is a number.
    // Harmless: numeric attributes are checked and normalized before they are stored.
    pub(crate) fn number(&self, name: &str) -> u64 {
        let text = self.attributes.get(name);
        text.and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// Whether the attribute `name` is set to `value`.
    pub(crate) fn has(&self, name: &str, value: &str) -> bool {
        self.attributes.get(name).is_some_and(|text| text == value)
    }

    /// Returns the deduplication scope at a time.
    pub(crate) fn scope(&self, now_ms: u64) -> &str {
        let earlier = self.earlier_scope.as_ref();
        let earlier = earlier.filter(|(_, until_ms)| *until_ms > now_ms);
        let present = || self.attributes.get("DeduplicationScope");
        let scope = earlier.map(|(scope, _)| scope).or_else(present);
        scope.map_or("", String::as_str)
    }

    /// Replaces the queue's attributes as of `now_ms`.
    pub(crate) fn change(&mut self, attributes: Attributes, now_ms: u64) {
        const SCOPE: &str = "DeduplicationScope";
        if attributes.get(SCOPE) != self.attributes.get(SCOPE) {
            let earlier = self.scope(now_ms).to_owned();
            self.earlier_scope = Some((earlier, now_ms.saturating_add(CHANGE_MS)));
        }
        self.attributes = attributes;
        self.modified_ms = now_ms;
    }

    /// Returns the policy that says which queues may use this queue as their dead-letter queue.
    pub(crate) fn redrive_allow_policy(&self) -> Result<RedriveAllowPolicy, Error> {
        let text = self.attributes.get("RedriveAllowPolicy");
        let allowed = text.map(|text| RedriveAllowPolicy::read(text)).transpose();
        Ok(allowed
            .map_err(Error::internal_failure)?
            .unwrap_or_default())
    }

    /// Returns the address under which the message log stores this queue's messages.
    pub(crate) fn target(&self, address: &QueueRef) -> Target {
        Target {
            account: address.account.clone(),
            key: Key::new(Self::KIND, format!("{}/{}", address.name, self.id)),
        }
    }
}

/// Returns a queue from the gateway's in-memory mirror, or from the store if it is too new to be
/// mirrored.
pub(crate) async fn view(
    cx: &Context,
    address: &QueueRef,
) -> Result<Option<Arc<QueueView>>, Error> {
    let home = address.owner_context(cx);
    if let Some(view) = home.watched::<Queue>(&address.name) {
        return Ok(Some(view));
    }
    let found = home.get::<Queue>(&address.name).await?;
    Ok(found.map(|found| Arc::new(QueueView::of(found.value))))
}

/// Returns the queue of a URL.
///
/// # Errors
/// There is no such queue.
pub(crate) async fn queue_by_url(
    cx: &Context,
    url: &str,
) -> Result<(QueueRef, Arc<QueueView>), Error> {
    let address = QueueRef::from_url(cx, url)?;
    let view = view(cx, &address).await?.ok_or_else(no_queue)?;
    Ok((address, view))
}

/// The state of a message move task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MoveTaskState {
    Running,
    Cancelling,
    Cancelled,
    Completed,
    Failed,
}

/// A task that moves the messages of a dead-letter queue. Its document name is the source's name,
/// followed by a string that sorts newer tasks first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MoveTask {
    pub(crate) id: String,
    pub(crate) status: MoveTaskState,
    pub(crate) source: String,
    /// The queue that gets the messages. `None`: each message goes back to its own source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) destination: Option<String>,
    /// The maximum number of messages per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rate: Option<i32>,
    pub(crate) moved: i64,
    pub(crate) to_move: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<String>,
    pub(crate) started_ms: u64,
    /// The caller who started the task. It fails when that caller's credentials are revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) caller: Option<StoredCaller>,
    /// The time of the last progress.
    pub(crate) changed_ms: u64,
}

impl DocumentType for MoveTask {
    const KIND: &'static str = "sqs/move";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_policy_denies_all_access() {
        let queue = r#"{"id":"id","attributes":{"Policy":"{"},"created_ms":0,"modified_ms":0}"#;
        let view = QueueView::of(serde_json::from_str(queue).unwrap());
        assert_eq!(view.policy, Some(Policy::deny_all()));
    }
}
