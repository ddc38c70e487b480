//! The dispatcher: it leases due events from the log and runs as many at a time as capacity allows.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use hearth_core::events::FunctionKey;
use hearth_core::ids::UnixMs;
use hearth_core::messages::{LeaseId, MessageChange, MessageStep};
use hearth_node::clock::SharedClock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::account_shares::EventShares;
use super::attempt::attempt;
use super::log::{self, EventGroup, LeaseQuery, LeasedEvent};
use super::log_time::LogTime;
use super::run_slots::{RunSlot, RunSlots};
use super::settle::{self, ActiveLeases};
use super::{EventRunner, LEASE, log_retry};
use crate::events::adaptive_limit::FreeCapacity;
use crate::events::retry::{CompletionCondition, EventDecision};

/// The maximum number of events in one lease request to one group.
const BATCH: usize = 32;
/// The reduced number of events per lease request. It is used while no events arrive, or while
/// leased events may have to wait for their run slots.
const FEW: usize = 4;
/// How long one lease request waits for an event to become due.
const WAIT: Duration = Duration::from_secs(10);
/// The reduced wait of a lease request. It is used while capacity is low or while some functions'
/// events are being skipped, so that the dispatcher can ask for those events again soon.
const SHORT_WAIT: Duration = Duration::from_millis(100);
/// The pause after a failed request to the log, and while this gateway drains.
const PAUSE: Duration = Duration::from_millis(500);
/// The memory reserved for one event until its size is known, in KiB.
const LARGEST_KIB: u32 = 1_024;
/// The total memory budget of all running events, in KiB.
const MEMORY_KIB: usize = 256 * 1_024;
/// How long an event may wait for its run slot while other events need the capacity that it holds.
/// A shorter time would be wasteful, because releasing a lease costs two commands in the message
/// log.
const SLOT_WAIT: Duration = Duration::from_secs(1);
/// The delay, in milliseconds, before an event is due again after it was returned to the log to
/// free capacity for other events.
const ROOM_MADE_MS: u64 = 10_000;
/// The delay, in milliseconds, before an event is due again that exceeded its account's share.
const OVER_SHARE_MS: u64 = 1_000;
/// The maximum number of settlements that wait to be sent.
const SETTLEMENTS: usize = 1_024;
/// The additional time at shutdown for releasing the leases of events that are still running, so
/// that other gateways can lease them.
const GIVING_BACK: Duration = Duration::from_millis(500);

/// The capacity for concurrent attempts.
#[derive(Debug)]
struct DispatchCapacity {
    total: usize,
    slots: Arc<Semaphore>,
    memory: Arc<Semaphore>,
    shares: EventShares,
    /// Whether capacity was nearly or fully exhausted when permits were requested.
    is_short: AtomicBool,
}

/// The capacity reserved for one attempt.
#[derive(Debug)]
struct AttemptPermit {
    _slot: OwnedSemaphorePermit,
    memory: OwnedSemaphorePermit,
}

impl AttemptPermit {
    /// Releases the memory that the event does not need.
    fn shrink_to(&mut self, bytes: usize) {
        let needed = bytes.div_ceil(1_024).max(1);
        drop(
            self.memory
                .split(self.memory.num_permits().saturating_sub(needed)),
        );
    }
}

impl DispatchCapacity {
    fn new(slots: u32) -> Self {
        Self {
            total: slots as usize,
            slots: Arc::new(Semaphore::new(slots as usize)),
            memory: Arc::new(Semaphore::new(MEMORY_KIB)),
            shares: EventShares::new(slots as usize, MEMORY_KIB),
            is_short: AtomicBool::new(false),
        }
    }

    /// Returns how much capacity is free. The permits in `permits` count as free, because they are
    /// reserved but have no events yet.
    fn free_capacity(&self, permits: &[AttemptPermit]) -> FreeCapacity {
        let kib = permits.iter().map(|permit| permit.memory.num_permits());
        let memory = self.memory.available_permits() + kib.sum::<usize>();
        let slots = self.slots.available_permits() + permits.len();
        FreeCapacity::from_free(slots, self.total).min(FreeCapacity::from_free(memory, MEMORY_KIB))
    }

    /// Returns at most `max` permits. Waits for the first one, and takes more if they are
    /// available.
    // Harmless: the semaphores are never closed, so an error means that no permit is free.
    async fn acquire_permits(&self, max: usize) -> Vec<AttemptPermit> {
        // Measure the free capacity before acquiring permits, so that only permits in use by events
        // count as taken.
        let is_short = self.free_capacity(&[]) == FreeCapacity::Last;
        self.is_short.store(is_short, Relaxed);
        let slots = Arc::clone(&self.slots).acquire_owned().await;
        let memory = Arc::clone(&self.memory)
            .acquire_many_owned(LARGEST_KIB)
            .await;
        let mut permits = Vec::with_capacity(max);
        let (mut slot, mut memory) = (slots.ok(), memory.ok());
        while let (Some(_slot), Some(kib)) = (slot, memory) {
            permits.push(AttemptPermit { _slot, memory: kib });
            if permits.len() == max {
                break;
            }
            slot = Arc::clone(&self.slots).try_acquire_owned().ok();
            memory = Arc::clone(&self.memory)
                .try_acquire_many_owned(LARGEST_KIB)
                .ok();
        }
        permits
    }

    /// Returns when an event that waits for its run slot must give up its capacity.
    async fn wait_until_needed(&self) {
        loop {
            tokio::time::sleep(SLOT_WAIT).await;
            if self.is_short.load(Relaxed) {
                return;
            }
        }
    }
}

/// Waits for an event's run slot. Fails if the event must give up its capacity instead, with the
/// number of milliseconds after which the event is due again.
///
/// Giving up is necessary because the log can skip only a limited number of functions. If more
/// functions stay at their limits for a long time, their waiting events would otherwise use up all
/// capacity.
async fn run_slot(
    capacity: &DispatchCapacity,
    run_slots: &Arc<RunSlots>,
    function: &FunctionKey,
    clock: &SharedClock,
    stop: &CancellationToken,
) -> Result<RunSlot, u64> {
    tokio::select! {
        biased;
        () = stop.cancelled() => Err(0),
        run_slot = run_slots.acquire(function, clock) => Ok(run_slot),
        () = capacity.wait_until_needed() => Err(ROOM_MADE_MS),
    }
}

/// Dispatches events until `stop`. Each group of the log has its own dispatcher, and all share the
/// capacity.
pub(crate) async fn run(
    events: Arc<EventRunner>,
    stop: CancellationToken,
    shutdown_timeout: Duration,
) {
    let capacity = Arc::new(DispatchCapacity::new(events.options.max_in_flight));
    let run_slots = Arc::new(RunSlots::default());
    let groups = loop {
        tokio::select! {
            () = stop.cancelled() => return,
            groups = log::groups(&events.log) => match groups {
                Ok(groups) => break groups,
                Err(error) => log_retry("the groups of the message log are not known yet", &error),
            },
        }
        tokio::time::sleep(PAUSE).await;
    };
    let dispatchers = groups.into_iter().map(|log| {
        let (capacity, run_slots) = (Arc::clone(&capacity), Arc::clone(&run_slots));
        let running = Arc::default();
        let dispatcher = Dispatcher {
            events: Arc::clone(&events),
            log,
            running,
            capacity,
            run_slots,
            shutdown_timeout,
        };
        dispatcher.run(stop.clone())
    });
    join_all(dispatchers).await;
}

/// The dispatcher of one group's events.
struct Dispatcher {
    events: Arc<EventRunner>,
    log: Arc<dyn EventGroup>,
    running: Arc<ActiveLeases>,
    capacity: Arc<DispatchCapacity>,
    run_slots: Arc<RunSlots>,
    shutdown_timeout: Duration,
}

impl Dispatcher {
    async fn run(self, stop: CancellationToken) {
        let (log, running) = (&self.log, &self.running);
        let (settlements, queue) = mpsc::channel(SETTLEMENTS);
        let settling = settle::run(Arc::clone(log), Arc::clone(running), queue, stop.clone());
        // Attempts may run long after `stop`, so their leases are renewed until the last has ended.
        let ended = CancellationToken::new();
        let clock = self.events.functions.node_env.clock.clone();
        let renewing = settle::renew(Arc::clone(log), Arc::clone(running), clock, ended.clone());
        let polling = async {
            self.poll(settlements, stop).await;
            ended.cancel();
        };
        tokio::join!(settling, renewing, polling);
    }

    async fn poll(&self, settlements: mpsc::Sender<MessageChange>, stop: CancellationToken) {
        let mut attempts = JoinSet::new();
        let end = CancellationToken::new();
        let mut max = FEW;
        loop {
            // Removes the attempts that have finished.
            while attempts.try_join_next().is_some() {}
            let taken = tokio::select! {
                () = stop.cancelled() => break,
                taken = self.lease_due_events(max) => taken,
            };
            // Reserve only a few permits while there are few events, so that an idle group does not
            // hold capacity that other groups could use.
            max = if taken.len() < max { FEW } else { BATCH };
            for (event, permit) in taken {
                let attempt = self.attempt(event, permit, &settlements, &stop, &end);
                attempts.spawn(attempt);
            }
        }
        if !finish_within(&mut attempts, self.shutdown_timeout).await {
            let left = attempts.len();
            debug!(
                left,
                "attempts of events are stopped, because the gateway is shutting down"
            );
            end.cancel();
            finish_within(&mut attempts, GIVING_BACK).await;
        }
        attempts.shutdown().await;
    }

    /// Runs the attempt of a leased event, until its settlement is submitted.
    fn attempt(
        &self,
        event: LeasedEvent,
        permit: AttemptPermit,
        settlements: &mpsc::Sender<MessageChange>,
        stop: &CancellationToken,
        end: &CancellationToken,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (events, settlements) = (Arc::clone(&self.events), settlements.clone());
        let (capacity, run_slots) = (Arc::clone(&self.capacity), Arc::clone(&self.run_slots));
        let (stop, end) = (stop.clone(), end.clone());
        let time = LogTime::from_lease(&event.entry.phase, events.functions.now());
        let attempting = self
            .running
            .start_renewing(event.lease, events.functions.now(), time);
        let kib = permit.memory.num_permits();
        let share = capacity.shares.take(&event.entry.function, kib);
        async move {
            // The share is released first, so that shares never add up to more than the capacity.
            let _permit = permit;
            let held_share = share;
            let function = &event.entry.function;
            let clock = &events.functions.node_env.clock;
            let run_slot = if held_share.is_some() {
                run_slot(&capacity, &run_slots, function, clock, &stop).await
            } else {
                Err(OVER_SHARE_MS)
            };
            let (request_id, lease) = (event.entry.request_id.clone(), event.lease);
            let decided = OnceLock::new();
            let settlement = match run_slot {
                Ok(run_slot) if attempting.is_held(events.functions.now()) => tokio::select! {
                    biased;
                    settlement = attempt(&events, event, time, run_slot, &decided) => settlement,
                    () = end.cancelled() => match decided.get() {
                        Some(decision) => settlement_on_shutdown(&events, &request_id, lease, *decision, time),
                        None => release_settlement(lease, time.at(events.functions.now())),
                    },
                },
                // The lease expired while the event waited for its run slot, so another dispatcher
                // may have the event by now.
                Ok(_) => return,
                Err(after_ms) => {
                    release_settlement(lease, time.at(events.functions.now().plus(after_ms)))
                }
            };
            // Harmless: the receiver outlives all senders.
            let _ = settlements.send(settlement).await;
            attempting.mark_settling();
        }
    }

    /// Leases at most `max` due events, and returns each with its permit.
    async fn lease_due_events(&self, max: usize) -> Vec<(LeasedEvent, AttemptPermit)> {
        let Self {
            events,
            capacity,
            run_slots,
            ..
        } = self;
        if events.drain.is_draining() {
            tokio::time::sleep(PAUSE).await;
            return Vec::new();
        }
        let max = if run_slots.are_limited() { FEW } else { max };
        let permits = capacity.acquire_permits(max).await;
        let mut skip =
            run_slots.saturated_functions(capacity.free_capacity(&permits), events.functions.now());
        skip.extend(capacity.shares.blocked_functions());
        // If functions are being skipped or capacity is short, wait only briefly for events,
        // because other groups of the log may have events that need these permits.
        let is_wanted_elsewhere = !skip.is_empty() || capacity.is_short.load(Relaxed);
        let want = LeaseQuery {
            count: u32::try_from(permits.len()).unwrap_or(u32::MAX),
            lease: LEASE,
            wait: if is_wanted_elsewhere {
                SHORT_WAIT
            } else {
                WAIT
            },
            skip,
        };
        match self.log.lease(want).await {
            Ok(leased) => {
                for target in &leased.dropped {
                    events.count_unreadable(target);
                }
                let taken = leased
                    .events
                    .into_iter()
                    .zip(permits)
                    .map(|(event, mut permit)| {
                        permit.shrink_to(event.payload.len());
                        (event, permit)
                    });
                taken.collect()
            }
            Err(error) => {
                log_retry("no events could be leased", &error);
                tokio::time::sleep(PAUSE).await;
                Vec::new()
            }
        }
    }
}

/// Whether all attempts finish within this time.
async fn finish_within(attempts: &mut JoinSet<()>, time: Duration) -> bool {
    let all = async { while attempts.join_next().await.is_some() {} };
    tokio::time::timeout(time, all).await.is_ok()
}

/// Returns the settlement of an event whose attempt is interrupted by gateway shutdown after its
/// outcome was decided. A successful event is not run again merely to notify its destination. A
/// failed event may run again, because its failure destination must be notified.
fn settlement_on_shutdown(
    events: &EventRunner,
    request_id: &str,
    lease: LeaseId,
    decision: EventDecision,
    time: LogTime,
) -> MessageChange {
    let success = CompletionCondition::Success;
    if !matches!(decision, EventDecision::Deliver { condition, .. } if condition == success) {
        return release_settlement(lease, time.at(events.functions.now()));
    }
    events.metrics.destination_failures.inc();
    warn!(
        request_id,
        "the gateway exited before an event's destinations were notified"
    );
    let step = decision.step();
    MessageChange { lease, step }
}

/// Returns the settlement that puts an event back into the log without a function result. It is
/// used if the event gave up its capacity, was still waiting when shutdown started, or was still
/// running when the gateway exited.
fn release_settlement(lease: LeaseId, due: UnixMs) -> MessageChange {
    let counts = false;
    let step = MessageStep::Return {
        due,
        counts,
        reason: None,
    };
    MessageChange { lease, step }
}

#[cfg(test)]
mod tests {
    use hearth_node::clock::ManualClock;

    use super::*;
    use crate::events::retry::AttemptOutcome;

    #[tokio::test]
    async fn permits_without_an_event_count_as_free() {
        let capacity = DispatchCapacity::new(32);
        let permits = capacity.acquire_permits(BATCH).await;
        assert_eq!(permits.len(), 32);
        assert_eq!(capacity.free_capacity(&permits), FreeCapacity::Ample);
        assert_eq!(capacity.free_capacity(&[]), FreeCapacity::Last);
    }

    #[tokio::test]
    async fn an_event_that_waits_for_its_turn_makes_room_when_there_is_none() {
        let (capacity, run_slots) = (DispatchCapacity::new(2), Arc::new(RunSlots::default()));
        let clock: SharedClock = Arc::new(ManualClock::new(0));
        let stop = CancellationToken::new();
        let f = FunctionKey {
            account: "123456789012".parse().unwrap(),
            function: "f".parse().unwrap(),
        };
        // Set up a function whose limit is one, with one event already running.
        let _runs = run_slots.acquire(&f, &clock).await;
        run_slots
            .acquire(&f, &clock)
            .await
            .finish(AttemptOutcome::Throttled);
        let _taken = capacity.acquire_permits(BATCH).await;
        assert!(!capacity.is_short.load(Relaxed), "all was free");
        let mut next = Box::pin(capacity.acquire_permits(BATCH));
        assert!(futures::poll!(&mut next).is_pending());
        let waiting = run_slot(&capacity, &run_slots, &f, &clock, &stop);
        let waited = tokio::time::timeout(WAIT, waiting).await;
        assert_eq!(waited.unwrap().err(), Some(ROOM_MADE_MS));
    }
}
