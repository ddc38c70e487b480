//! The events that a gateway has not stored yet. A request only adds its event here, and never
//! waits for the log store.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::StreamExt as _;
use hearth_core::ids::AccountId;
use hearth_kit::{BackgroundTaskFuture, Context};
use hearth_logs::InputLogEvent;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::info;

use crate::event::{ApiCall, CallOutcome, is_data_event};
use crate::log_group;

/// The limits of the buffer. An account that is over its reserve can fill only half of it, so a
/// few busy accounts cannot displace the events of the others.
const ACCOUNT_MAX_BYTES: usize = 8 << 20;
const ACCOUNT_RESERVE_BYTES: usize = 256 << 10;
const TOTAL_MAX_BYTES: usize = 64 << 20;
/// The limits of one write, which are below those of `PutLogEvents`.
const BATCH_MAX_BYTES: usize = 512 << 10;
const BATCH_MAX_SPAN_MS: u64 = 3_600_000;
/// The pause after a round of writes, in which the next batches grow.
const PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const ACCOUNTS_AT_A_TIME: usize = 8;

#[derive(Debug, Default)]
struct AccountQueue {
    events: VecDeque<InputLogEvent>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Queues {
    accounts: BTreeMap<AccountId, AccountQueue>,
    bytes: usize,
}

impl Queues {
    /// Adds an event, and returns whether there was room.
    fn push(&mut self, account: &AccountId, event: InputLogEvent) -> bool {
        let bytes = event.message.len();
        let own = self.accounts.get(account).map_or(0, |queue| queue.bytes) + bytes;
        let is_over_reserve = own > ACCOUNT_RESERVE_BYTES;
        let total_max = TOTAL_MAX_BYTES / if is_over_reserve { 2 } else { 1 };
        if own > ACCOUNT_MAX_BYTES || self.bytes + bytes > total_max {
            return false;
        }
        let queue = self.accounts.entry(account.clone()).or_default();
        queue.events.push_back(event);
        queue.bytes = own;
        self.bytes += bytes;
        true
    }

    /// Returns a copy of an account's oldest events, in the order of their times.
    fn batch(&self, account: &AccountId) -> Vec<InputLogEvent> {
        let events = self
            .accounts
            .get(account)
            .into_iter()
            .flat_map(|queue| &queue.events);
        let (mut bytes, mut first) = (0, None);
        let fits = |event: &&InputLogEvent| {
            let (is_first, start) = (first.is_none(), *first.get_or_insert(event.timestamp));
            bytes += event.message.len();
            is_first
                || bytes <= BATCH_MAX_BYTES && event.timestamp.abs_diff(start) < BATCH_MAX_SPAN_MS
        };
        let mut batch: Vec<_> = events.take_while(fits).cloned().collect();
        batch.sort_by_key(|event| event.timestamp);
        batch
    }

    /// Removes an account's oldest events.
    fn remove(&mut self, account: &AccountId, count: usize) {
        let Some(queue) = self.accounts.get_mut(account) else {
            return;
        };
        let bytes: usize = queue
            .events
            .drain(..count)
            .map(|event| event.message.len())
            .sum();
        queue.bytes -= bytes;
        self.bytes -= bytes;
        if queue.events.is_empty() {
            self.accounts.remove(account);
        }
    }
}

/// The node component with the events that are not stored yet.
#[derive(Debug, Default)]
pub struct AuditBuffer {
    queues: Mutex<Queues>,
    has_events: Notify,
    /// Held for a round of writes, so that no batch is written twice.
    writing: tokio::sync::Mutex<()>,
}

impl AuditBuffer {
    /// Adds the event of a call, unless it is a data event. Returns `false` if it was dropped
    /// because the buffer is full.
    pub fn record(&self, call: &ApiCall, outcome: CallOutcome<'_>) -> bool {
        if call.operation.is_empty() || is_data_event(call.service, &call.operation) {
            return true;
        }
        let mut has_room = true;
        let recipients = std::iter::once(&call.caller.account).chain(outcome.owner);
        for account in recipients.filter(|account| !account.is_platform()) {
            let event = InputLogEvent {
                timestamp: outcome.unix_ms.cast_signed(),
                message: serde_json::to_string(&call.to_event(outcome, account))
                    .expect("an event has only strings and JSON values"),
            };
            has_room &= self.queues.lock().push(account, event);
        }
        self.has_events.notify_one();
        has_room
    }

    /// Writes one batch of each account, and returns whether all writes succeeded.
    async fn write_round(&self, cx: &Context) -> bool {
        let _writing = self.writing.lock().await;
        let accounts: Vec<AccountId> = self.queues.lock().accounts.keys().cloned().collect();
        let writes = futures::stream::iter(accounts).map(|account| self.write(cx, account));
        let results: Vec<bool> = writes.buffer_unordered(ACCOUNTS_AT_A_TIME).collect().await;
        !results.contains(&false)
    }

    async fn write(&self, cx: &Context, account: AccountId) -> bool {
        let batch = self.queues.lock().batch(&account);
        let count = batch.len();
        let record = cx.platform.mirror().account(&account);
        // Late events must not create the log group of a deleted account again.
        let written = if record.is_some_and(|record| record.state.is_deleted()) {
            Ok(())
        } else {
            log_group(cx, &account).append(batch).await
        };
        match &written {
            Ok(()) => self.queues.lock().remove(&account, count),
            Err(error) => info!(%account, %error, "audit events were not stored yet"),
        }
        written.is_ok()
    }

    /// Returns the size of the buffered events.
    pub fn bytes(&self) -> usize {
        self.queues.lock().bytes
    }
}

pub(crate) fn work(cx: Context) -> BackgroundTaskFuture {
    Box::pin(async move {
        let buffer: &AuditBuffer = cx.part();
        loop {
            if buffer.bytes() == 0 {
                buffer.has_events.notified().await;
            }
            if !buffer.write_round(&cx).await {
                cx.platform.wait(RETRY_PAUSE).await;
            } else if buffer.bytes() < BATCH_MAX_BYTES {
                cx.platform.wait(PAUSE).await;
            }
        }
    })
}

/// Stores the buffered events, until a write fails. A gateway calls this before it exits.
pub async fn flush(cx: &Context) {
    let buffer: &AuditBuffer = cx.part();
    while buffer.bytes() > 0 && buffer.write_round(cx).await {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_accounts_are_bounded_and_leave_room_for_the_others() {
        let account = |number: u64| format!("{number:012}").parse::<AccountId>().unwrap();
        let event = || InputLogEvent {
            timestamp: 1,
            message: "x".repeat(64 << 10),
        };
        let mut queues = Queues::default();
        for busy in 0..20 {
            while queues.push(&account(busy), event()) {}
            assert!(queues.accounts[&account(busy)].bytes <= ACCOUNT_MAX_BYTES);
        }
        assert!(queues.bytes <= TOTAL_MAX_BYTES && queues.push(&account(99), event()));
        while let Some(first) = queues.accounts.keys().next().cloned() {
            let count = queues.batch(&first).len();
            assert!((1..=8).contains(&count));
            queues.remove(&first, count);
        }
        assert_eq!(queues.bytes, 0);
    }
}
