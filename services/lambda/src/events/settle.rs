//! Sends settlements, which tell the message log what became of leased events, for one group of the
//! log. They are batched: while one batch is in flight, the next one accumulates. This module also
//! renews the leases of long attempts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::error::ErrorCode;
use hearth_core::ids::{MonotonicMs, UnixMs};
use hearth_core::messages::{LeaseId, MessageChange, MessageStep};
use hearth_node::clock::SharedClock;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::LEASE;
use super::log::EventGroup;
use super::log_time::LogTime;

/// The maximum number of settlements in one request.
const BATCH: usize = 256;
/// The interval between lease renewals. After an outage, the controllers allow time for the next
/// renewal before they let leases expire (`controller/src/messages/grace.rs`).
const RENEW_EVERY: Duration = Duration::from_secs(10);
/// The maximum number of tries to settle a batch. Each try takes as long as the log's deadline. An
/// event that is not settled by then is run again when its lease expires.
const TRIES: u32 = 6;
/// The maximum number of tries to settle a batch while the log is unavailable, which lasts some
/// hours. Trying for so long is safe, because no other gateway can lease these events meanwhile,
/// and their leases can be renewed when the log is back.
pub(super) const TRIES_AWAY: u32 = 2_000;
/// The safety margin that is subtracted from the end of a lease, in milliseconds. It is needed
/// because the log granted the lease a moment before this gateway received it.
const SLACK_MS: u64 = 2_000;

/// Returns the time until which a lease granted or renewed at about `now` is definitely held.
fn lease_end(now: MonotonicMs) -> MonotonicMs {
    let lease_ms = u64::try_from(LEASE.as_millis()).unwrap_or(u64::MAX);
    now.plus(lease_ms.saturating_sub(SLACK_MS))
}

/// The state of a lease, as far as this gateway knows.
#[derive(Debug)]
struct LeaseState {
    epoch: u64,
    /// The time until which this gateway definitely holds the lease.
    until: MonotonicMs,
    /// The log's clock, which determines when the lease expires.
    time: LogTime,
}

/// The leases of running or waiting attempts, by message number.
#[derive(Debug, Default)]
pub(super) struct ActiveLeases(Mutex<HashMap<u64, LeaseState>>);

impl ActiveLeases {
    fn leases(&self) -> MutexGuard<'_, HashMap<u64, LeaseState>> {
        self.0.lock()
    }

    /// Starts renewing a lease. The renewals stop when the event is settled, or earlier if the
    /// returned guard is dropped.
    pub(super) fn start_renewing(
        self: &Arc<Self>,
        lease: LeaseId,
        now: MonotonicMs,
        time: LogTime,
    ) -> LeaseGuard {
        let held = LeaseState {
            epoch: lease.epoch,
            until: lease_end(now),
            time,
        };
        self.leases().insert(lease.number, held);
        LeaseGuard {
            running: Arc::clone(self),
            lease: Some(lease),
        }
    }

    fn end(&self, lease: &LeaseId) {
        let mut leases = self.leases();
        // Remove the entry only if it is still for this lease, because this gateway may have leased
        // the same event again by now.
        let held = leases.get(&lease.number);
        if held.is_some_and(|held| held.epoch == lease.epoch) {
            leases.remove(&lease.number);
        }
    }

    /// Records that the lease was renewed at `now` or later.
    fn mark_renewed(&self, lease: &LeaseId, now: MonotonicMs) {
        if let Some(held) = self.leases().get_mut(&lease.number)
            && held.epoch == lease.epoch
        {
            held.until = lease_end(now);
        }
    }

    /// Returns the changes that extend all leases, from `now` on.
    fn renewal_changes(&self, now: MonotonicMs) -> Vec<MessageChange> {
        let lease_ms = u64::try_from(LEASE.as_millis()).unwrap_or(u64::MAX);
        let longer = |(&number, held): (&u64, &LeaseState)| MessageChange {
            lease: LeaseId {
                number,
                epoch: held.epoch,
            },
            step: MessageStep::Hold {
                until: UnixMs(held.time.at(now).0.saturating_add(lease_ms)),
            },
        };
        self.leases().iter().map(longer).collect()
    }
}

/// Keeps the lease of an attempt renewed. If the guard is dropped before the attempt is settled,
/// the renewals stop.
#[derive(Debug)]
pub(super) struct LeaseGuard {
    running: Arc<ActiveLeases>,
    lease: Option<LeaseId>,
}

impl LeaseGuard {
    /// Whether this gateway definitely still holds the event: no other gateway can have leased it
    /// by now.
    pub(super) fn is_held(&self, now: MonotonicMs) -> bool {
        let leases = self.running.leases();
        self.lease.as_ref().is_some_and(|lease| {
            let held = leases.get(&lease.number);
            held.is_some_and(|held| held.epoch == lease.epoch && now < held.until)
        })
    }

    /// Records that the settlement has been submitted.
    pub(super) fn mark_settling(mut self) {
        self.lease = None;
    }
}

impl Drop for LeaseGuard {
    fn drop(&mut self) {
        if let Some(lease) = &self.lease {
            self.running.end(lease);
        }
    }
}

/// Sends settlements until all senders are dropped. After `stop`, the gateway does not wait for an
/// unavailable log.
pub(super) async fn run(
    log: Arc<dyn EventGroup>,
    running: Arc<ActiveLeases>,
    mut queue: mpsc::Receiver<MessageChange>,
    stop: CancellationToken,
) {
    let mut batch = Vec::with_capacity(BATCH);
    while queue.recv_many(&mut batch, BATCH).await > 0 {
        for attempt in 1.. {
            let Err(error) = log.change(&batch).await else {
                break;
            };
            let is_away = error.code == ErrorCode::Unavailable;
            let tries = if is_away && !stop.is_cancelled() {
                TRIES_AWAY
            } else {
                TRIES
            };
            if attempt >= tries {
                warn!(%error, events = batch.len(), "events could not be settled and will be run again");
                break;
            }
            super::log_retry("events are not settled yet", &error);
        }
        for one in batch.drain(..) {
            running.end(&one.lease);
        }
    }
}

/// Renews leases until `stop`.
pub(super) async fn renew(
    log: Arc<dyn EventGroup>,
    running: Arc<ActiveLeases>,
    clock: SharedClock,
    stop: CancellationToken,
) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RENEW_EVERY) => {}
        }
        let now = MonotonicMs(clock.monotonic_ms());
        for changes in running.renewal_changes(now).chunks(BATCH) {
            match log.change(changes).await {
                Ok(renewed) => {
                    for (change, is_held) in changes.iter().zip(renewed) {
                        if is_held {
                            running.mark_renewed(&change.lease, now);
                        } else {
                            running.end(&change.lease);
                        }
                    }
                }
                Err(error) => {
                    warn!(%error, leases = changes.len(), "leases of events could not be renewed");
                }
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::atomic::AtomicU32;
    use std::sync::atomic::Ordering::Relaxed;

    use async_trait::async_trait;
    use hearth_core::error::{Error, Result};
    use hearth_core::ids::NodeId;
    use hearth_core::messages::MessagePhase;

    use super::*;
    use crate::events::log::{EventLog, LeaseQuery, LeasedEvents, NewEvent};
    use crate::events::retry::EventDecision;

    /// A fake message log that reports being unavailable for a given number of requests.
    #[derive(Debug)]
    pub(in crate::events) struct UnavailableLog(AtomicU32);

    impl UnavailableLog {
        pub(in crate::events) fn for_questions(count: u32) -> Arc<Self> {
            Arc::new(Self(AtomicU32::new(count)))
        }

        /// Returns the number of requests until the log is back.
        pub(in crate::events) fn remaining_failures(&self) -> u32 {
            self.0.load(Relaxed)
        }

        fn result(&self) -> Result<()> {
            if self.remaining_failures() == 0 {
                return Ok(());
            }
            self.0.fetch_sub(1, Relaxed);
            Err(Error::new(ErrorCode::Unavailable, "no leader"))
        }
    }

    #[async_trait]
    impl EventLog for UnavailableLog {
        async fn append(&self, _event: NewEvent) -> Result<()> {
            self.result()
        }
    }

    #[async_trait]
    impl EventGroup for UnavailableLog {
        async fn lease(&self, _want: LeaseQuery) -> Result<LeasedEvents> {
            self.result().map(|()| LeasedEvents::default())
        }

        async fn change(&self, changes: &[MessageChange]) -> Result<Vec<bool>> {
            self.result().map(|()| vec![true; changes.len()])
        }
    }

    /// Settles an event that has completed while the log is unavailable.
    async fn settled(log: &Arc<UnavailableLog>, stop: &CancellationToken) {
        let change = MessageChange {
            lease: LeaseId {
                number: 1,
                epoch: 1,
            },
            step: EventDecision::Drop.step(),
        };
        let (settlements, queue) = mpsc::channel(1);
        settlements.send(change).await.unwrap();
        drop(settlements);
        let log = Arc::clone(log) as Arc<dyn EventGroup>;
        run(log, Arc::default(), queue, stop.clone()).await;
    }

    #[tokio::test]
    async fn ended_events_are_settled_after_any_outage_of_the_log() {
        let (log, stop) = (UnavailableLog::for_questions(100), CancellationToken::new());
        settled(&log, &stop).await;
        assert_eq!(log.remaining_failures(), 0);
        // A gateway that is shutting down does not wait for the log.
        let log = UnavailableLog::for_questions(100);
        stop.cancel();
        settled(&log, &stop).await;
        assert_eq!(log.remaining_failures(), 100 - TRIES);
    }

    #[test]
    fn a_later_lease_of_the_same_event_stays() {
        let lease = |epoch| LeaseId { number: 1, epoch };
        let running = Arc::new(ActiveLeases::default());
        let now = MonotonicMs(0);
        let phase = MessagePhase::Leased {
            holder: NodeId(201),
            until: UnixMs(1_030_000),
        };
        let begin =
            |epoch| running.start_renewing(lease(epoch), now, LogTime::from_lease(&phase, now));
        let (first, second) = (begin(1), begin(2));
        let held = |at| -> Vec<(LeaseId, MessageStep)> {
            let longer = running.renewal_changes(MonotonicMs(at)).into_iter();
            longer.map(|change| (change.lease, change.step)).collect()
        };
        assert!(!first.is_held(now), "the event is the second one's");
        assert!(second.is_held(MonotonicMs(27_999)) && !second.is_held(MonotonicMs(28_000)));
        running.mark_renewed(&lease(1), MonotonicMs(9_000));
        running.mark_renewed(&lease(2), MonotonicMs(10_000));
        assert!(second.is_held(MonotonicMs(37_999)) && !second.is_held(MonotonicMs(38_000)));
        drop(first);
        let until = UnixMs(1_035_000);
        assert_eq!(held(5_000), [(lease(2), MessageStep::Hold { until })]);
        second.mark_settling();
        assert_eq!(held(0).len(), 1, "until it is settled");
        running.end(&lease(2));
        assert_eq!(held(0), []);
    }
}
