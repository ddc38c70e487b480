//! Timers: delayed messages that a stored resource needs in the message log, such as the next tick
//! of a schedule.
//!
//! The resource is the source of truth. Its type implements [`TimerSource`], and the service
//! registers the type with [`Service::with_timers`](crate::Service::with_timers). Every gateway
//! rebuilds the timers from the documents when it starts, and then every [`REBUILD_EVERY`]. A
//! timer's id follows from its document, and the log stores an id once. So a missing message is
//! added again, and one that is present is not doubled. A message can be missing after a restore,
//! or because a gateway failed between writing a document and queuing its message.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use hearth_core::error::ErrorCode;
use hearth_core::store::{JsonBody, Key};
use sha2::{Digest as _, Sha256};

use crate::context::unavailable;
use crate::deliveries::Delivery;
use crate::messages::{OutgoingMessage, Target};
use crate::{Context, DocumentType, Error};

/// The interval between two rebuilds of the timers.
pub const REBUILD_EVERY: Duration = Duration::from_mins(5);
/// A rebuild skips timers that are due later than this, because a later rebuild is early enough for
/// them. So a resource that sleeps for long costs no writes.
pub const HORIZON: Duration = Duration::from_mins(20);
/// The longest delay of a message. A timer that is due later is delivered early, so that its
/// handler can drop it if the resource has changed.
const DELAY_MAX: Duration = Duration::from_hours(24);
/// The number of documents that a rebuild reads at a time.
const PAGE_DOCUMENTS: usize = 200;
/// The number of timers that a rebuild sets concurrently.
const CONCURRENT_TIMERS: usize = 16;

/// A message that must be in the message log until its time has come.
#[derive(Clone, Debug)]
pub struct Timer {
    /// The message's id, 1 to 64 bytes. Every gateway must compute the same one.
    pub id: String,
    /// The time at which the message is due, in milliseconds since 1970.
    pub at_ms: u64,
    pub message: TimerMessage,
}

/// The receiver and content of a timer.
#[derive(Clone, Debug)]
pub enum TimerMessage {
    /// A delivery, which the service's delivery handler gets.
    Delivery(Delivery),
    /// A message that the service leases itself.
    Job { target: Key, details: JsonBody },
}

/// A type of document whose work is driven by timers.
pub trait TimerSource: DocumentType + Send + Sync + 'static {
    /// Whether the order of the documents' names is that of their timers. A rebuild then reads only
    /// the documents that are due soon.
    const IS_ORDERED_BY_TIME: bool = false;

    /// Returns the timers that the document with this name needs now. A timer that has fired must
    /// not be returned again, unless its handler has no effect the second time.
    ///
    /// # Errors
    /// The details of a message cannot be serialized.
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error>;
}

/// A function that rebuilds the timers of one type of document in one account.
pub(crate) type RebuildFn = for<'a> fn(&'a Context) -> BoxFuture<'a, Result<(), Error>>;

impl Context {
    /// Returns the delay of a timer for the time `at_ms`. It is zero if the time has come, and at
    /// most a day: a handler that gets a timer early asks for it again after this delay.
    pub fn timer_delay(&self, at_ms: u64) -> Duration {
        Duration::from_millis(at_ms.saturating_sub(self.platform.unix_ms())).min(DELAY_MAX)
    }

    /// Derives the id of a timer from a text of any length that is unique within the account.
    pub fn timer_id(&self, text: &str) -> String {
        hex::encode(Sha256::digest(format!("{}/{text}", self.account())))
    }

    /// Adds a timer to the message log, unless the log has its id.
    ///
    /// # Errors
    /// The log does not accept the message.
    pub async fn set_timer(&self, timer: Timer) -> Result<(), Error> {
        let (id, delay) = (timer.id, self.timer_delay(timer.at_ms));
        let (key, details) = match timer.message {
            TimerMessage::Delivery(delivery) => {
                return self.enqueue_delivery_once(id, delay, delivery).await;
            }
            TimerMessage::Job { target, details } => (target, details),
        };
        let account = self.account().clone();
        let message = OutgoingMessage {
            id,
            target: Target { account, key },
            details,
            payload: Bytes::new(),
            delay,
        };
        match self.platform.messages().append(message).await {
            Err(error) if error.code == ErrorCode::AlreadyExists => Ok(()),
            appended => appended.map_err(unavailable),
        }
    }

    /// Sets the timers of a document that was created or changed.
    ///
    /// # Errors
    /// The log does not accept a message.
    pub async fn set_timers<T: TimerSource>(&self, name: &str, document: &T) -> Result<(), Error> {
        for timer in document.timers(self, name)? {
            self.set_timer(timer).await?;
        }
        Ok(())
    }
}

/// Sets the timers of all documents of a type that are due soon. A failed timer does not keep the
/// others from being set; the first error is returned.
pub(crate) fn rebuild<T: TimerSource>(cx: &Context) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let (mut after, mut outcome) = (None::<String>, Ok(()));
        loop {
            let (page, more) = cx.scan::<T>("", after.as_deref(), PAGE_DOCUMENTS).await?;
            let (mut timers, mut ids) = (Vec::new(), BTreeSet::new());
            for found in &page {
                timers.extend(found.value.timers(cx, &found.name)?);
            }
            let is_distant = |timer: &Timer| cx.timer_delay(timer.at_ms) > HORIZON;
            let more = more && !(T::IS_ORDERED_BY_TIME && timers.iter().any(is_distant));
            // Documents may share a timer, as the alarms of an account do.
            timers.retain(|one| !is_distant(one) && ids.insert(one.id.clone()));
            let setting = stream::iter(timers).map(|timer| cx.set_timer(timer));
            let results: Vec<_> = setting.buffer_unordered(CONCURRENT_TIMERS).collect().await;
            outcome = results.into_iter().fold(outcome, Result::and);
            after = page.last().map(|last| last.name.clone());
            if !more || after.is_none() {
                return outcome;
            }
        }
    })
}
