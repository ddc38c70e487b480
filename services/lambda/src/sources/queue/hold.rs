//! Keeps a received batch invisible while Hearth delays it. The rules are in
//! `crate::mapping::visibility`.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hearth_aws_client::{RECEIVED_MAX, ServiceError};
use hearth_core::ids::MonotonicMs;
use hearth_kit::requests::QueueMessage;
use hearth_routing::WaitTracker;
use parking_lot::Mutex;

use super::{Reader, ResolvedReceiver};
use crate::mapping::visibility::{BatchPhase, Visibility};

/// The interval at which a batch's visibility is checked. Shorter invocations cause no check.
const CHECK: Duration = Duration::from_millis(250);
/// The additional pause after an extension has failed.
const AFTER_FAILURE: Duration = Duration::from_millis(750);
/// The time for which a reader's batches share the queue's visibility timeout, in milliseconds.
const TIMEOUT_TTL_MS: u64 = 2_000;
/// The maximum number of concurrent requests of one extension.
const REQUESTS_MAX: usize = 16;

/// The queue's visibility timeout, with the time at which it was read.
pub(super) type KnownTimeout = tokio::sync::Mutex<Option<(MonotonicMs, Duration)>>;

/// The visibility of one received batch.
#[derive(Debug)]
pub(super) struct VisibilityHold<'a> {
    reader: &'a Reader,
    found: &'a ResolvedReceiver,
    received: MonotonicMs,
    /// The queue's visibility timeout. It is read when it is first needed.
    timeout: tokio::sync::OnceCell<Duration>,
    /// The start and the length of the last extension.
    extended: Mutex<Option<(MonotonicMs, Duration)>>,
}

impl<'a> VisibilityHold<'a> {
    pub(super) fn new(
        reader: &'a Reader,
        found: &'a ResolvedReceiver,
        received: MonotonicMs,
    ) -> Self {
        Self {
            reader,
            found,
            received,
            timeout: tokio::sync::OnceCell::new(),
            extended: Mutex::default(),
        }
    }

    /// Runs `work`, which processes the messages. Returns `None` and cancels it if the messages
    /// become visible before its function has begun, because they would then run twice.
    pub(super) async fn during<T>(
        &self,
        messages: &[QueueMessage],
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let tracker = Arc::new(WaitTracker::default());
        tokio::select! {
            biased;
            output = Arc::clone(&tracker).track(work) => Some(output),
            () = self.keep_hidden(messages, &tracker) => None,
        }
    }

    /// Returns the current visibility of the messages.
    pub(super) async fn visibility(&self) -> Visibility {
        let timeout = *self.timeout.get_or_init(|| self.queue_timeout()).await;
        let (since, length) = self.extended.lock().unwrap_or((self.received, timeout));
        Visibility {
            timeout,
            left: length.saturating_sub(self.elapsed(since)),
            age: self.elapsed(self.received),
        }
    }

    /// Extends the messages' visibility timeout as needed. Returns if it expires during a wait.
    async fn keep_hidden(&self, messages: &[QueueMessage], tracker: &WaitTracker) {
        let reader = self.reader;
        // While a batch is held for a wait, the reader receives no more.
        let mut backpressure = None;
        loop {
            tokio::time::sleep(CHECK).await;
            let visibility = self.visibility().await;
            let phase = if tracker.is_waiting() {
                BatchPhase::Waiting
            } else {
                backpressure = None;
                let timeout = tracker.function_timeout();
                BatchPhase::Running { timeout }
            };

            let Some(extension) = visibility.extension(phase) else {
                if phase == BatchPhase::Waiting && visibility.has_expired() {
                    return;
                }
                continue;
            };
            if phase == BatchPhase::Waiting {
                backpressure.get_or_insert_with(|| reader.rejected.add());
            }
            if let Err(error) = self.extend(messages, extension).await {
                let what = "delayed messages cannot be kept invisible, and may be received again";
                reader.receiver.monitor.warn(what, &error);
                if self.visibility().await.has_expired() && tracker.is_waiting() {
                    return;
                }
                tokio::time::sleep(AFTER_FAILURE).await;
            }
        }
    }

    async fn extend(
        &self,
        messages: &[QueueMessage],
        length: Duration,
    ) -> Result<(), ServiceError> {
        let (reader, events) = (self.reader, &self.reader.events);
        let sender = reader.receiver.settling_sender(events, self.found.role());
        let handles: Vec<&str> = messages.iter().map(|m| m.receipt_handle.as_str()).collect();
        let since = events.functions.now();
        let mut result = Ok(());
        for round in handles.chunks(RECEIVED_MAX * REQUESTS_MAX) {
            let mut requests = FuturesUnordered::new();
            for some in round.chunks(RECEIVED_MAX) {
                let services = &events.services;
                requests.push(services.hide_in_queue(&sender, &reader.arn, some, length));
            }
            while let Some(hidden) = requests.next().await {
                result = result.and(hidden);
            }
        }
        result.inspect(|()| *self.extended.lock() = Some((since, length)))
    }

    async fn queue_timeout(&self) -> Duration {
        let now = || self.reader.events.functions.now();
        let mut known = self.reader.visibility_timeout.lock().await;
        match *known {
            Some((at, timeout)) if now().since(at) < TIMEOUT_TTL_MS => timeout,
            Some(_) | None => {
                let timeout = self.reader.hidden_for(self.found).await;
                *known = Some((now(), timeout));
                timeout
            }
        }
    }

    fn elapsed(&self, since: MonotonicMs) -> Duration {
        Duration::from_millis(self.reader.events.functions.now().since(since))
    }
}
