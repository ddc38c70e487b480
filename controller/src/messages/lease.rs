//! Leases the due messages of one Raft group to consumers. Consumers in the same wait queue are
//! served one at a time, in request order, because two concurrent requests would otherwise choose
//! the same message.
//!
//! A lease that no consumer gets hides its message until it expires, which takes up to 12 hours for
//! a queue. So a lease is delivered or released, also if the leadership moves meanwhile. It is
//! still lost if a controller crashes, if the consumer disconnects while the response is on its
//! way, or if the command is proposed again after an unknown outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hearth_core::error::{Error, ErrorCode};
use hearth_core::ids::{NodeId, UnixMs};
use hearth_core::limits::MESSAGE_CHANGES_MAX;
use hearth_core::messages::{
    Command, LeaseFilter, LeaseId, Message, MessageChange, MessagePhase, MessageStep, Reply,
    RoundRobin, Target,
};
use hearth_core::planted::{self, PlantedBug};
use hearth_node::clock::SharedClock;
use hearth_node::shutdown::Shutdown;
use parking_lot::Mutex as StdMutex;
use tokio::sync::{Mutex, RwLock, oneshot, watch};
use tracing::info;

use super::grace::LeaseGrace;
use super::machine::{CommandBatch, CommittedBatch, MessageMachine};
use super::retry_elsewhere_error;
use crate::raft::Consensus;
use crate::skipped::log_retry;

/// Maximum messages per batch: 64 MiB of payloads, if all are of the largest size.
pub(super) const COUNT_MAX: usize = 64;
/// Shortest and longest lease, milliseconds.
const LEASE_MS: std::ops::RangeInclusive<u64> = 1_000..=300_000;
/// The longest lease for a consumer that reads a single target, milliseconds. It is the maximum
/// visibility timeout of SQS, "12 hours".
const LEASE_OF_TARGET_MAX_MS: u64 = 43_200_000;
/// Maximum leased messages per target, as in SQS: "there is a maximum of approximately 120,000 in
/// flight messages".
const IN_FLIGHT_MAX: usize = 120_000;
/// Longest wait for a due message; shorter than the idle timeout of a load balancer.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// How long a consumer waits for the commit of its lease, before it tries another controller.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the leader waits for that commit. A lost quorum may return and still commit the lease.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the leader still waits for that commit after its shutdown has started.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

const ENDS: &str = "this controller is shutting down";

/// A consumer's request for messages.
#[derive(Clone, Debug)]
pub(crate) struct LeaseQuery {
    pub(crate) want: LeaseFilter,
    pub(crate) holder: NodeId,
    pub(crate) lease_ms: u64,
    pub(crate) wait: Duration,
    /// The controller that has forwarded the request.
    pub(crate) forwarder: Option<NodeId>,
}

/// Leased messages with their payloads, on their way to a consumer. Any that the consumer does not
/// take are released, so that they can be leased again.
#[derive(Debug)]
pub(crate) struct LeasedBatch {
    messages: std::vec::IntoIter<(Message, Bytes)>,
    taken: watch::Sender<usize>,
}

impl Iterator for LeasedBatch {
    type Item = (Message, Bytes);

    fn next(&mut self) -> Option<Self::Item> {
        let message = self.messages.next()?;
        self.taken.send_modify(|taken| *taken += 1);
        Some(message)
    }
}

/// The outcome of commands that may lease messages.
#[derive(Debug)]
pub(super) struct CommittedLeases {
    pub(super) batch: CommittedBatch,
    /// The messages of all commands, in their order.
    pub(super) leased: LeasedBatch,
}

impl CommittedLeases {
    pub(super) fn without_messages(batch: CommittedBatch) -> Self {
        let leased = LeasedBatch {
            messages: Vec::new().into_iter(),
            taken: watch::Sender::default(),
        };
        Self { batch, leased }
    }
}

/// Returns the end of a lease that a consumer of a single target requests.
pub(super) fn end_of_target_lease(lease_ms: u64, now: UnixMs) -> UnixMs {
    if planted::is_planted(PlantedBug::HeldMessageLeased) {
        return now;
    }
    UnixMs(now.0.saturating_add(lease_ms.min(LEASE_OF_TARGET_MAX_MS)))
}

/// Grants leases on the messages of one Raft group, while this controller leads that group. Clones
/// share the state.
#[derive(Clone, Debug)]
pub(crate) struct Leases {
    consensus: Consensus<MessageMachine>,
    pub(super) grace: LeaseGrace,
    clock: SharedClock,
    shutdown: Shutdown,
    lines: Arc<ConsumerQueues>,
    /// The last controller whose forwarded requests were interrupted.
    interrupted: watch::Sender<Option<NodeId>>,
    /// Each commit of leases holds a read lock.
    commits: Arc<RwLock<()>>,
}

/// The wait queues of consumers. Consumers of one message kind share a queue, and so do those of
/// one target. A target's messages are leased either by kind or by target, so no message is in two
/// queues.
#[derive(Debug, Default)]
struct ConsumerQueues(StdMutex<BTreeMap<ConsumerQueueKey, Arc<ConsumerQueue>>>);

/// Identifies a wait queue of consumers: a message kind, plus the target if the consumers read only
/// one.
type ConsumerQueueKey = (String, Option<Target>);

/// A wait queue of consumers.
#[derive(Debug, Default)]
struct ConsumerQueue {
    /// Held by the long-polling consumer at the head of the queue, so that the others wait behind
    /// it. Consumers that do not wait for messages skip this lock.
    turn: Mutex<()>,
    /// The round-robin state that decides which messages are leased next.
    order: Mutex<RoundRobin>,
    /// Sequence numbers of the messages whose leases are being committed, so that no other consumer
    /// chooses them. Only per-target queues use this set, because their consumers do not wait for
    /// each other's commits.
    leasing: watch::Sender<BTreeSet<u64>>,
}

/// A guard that marks messages, by sequence number, while their leases are being committed.
struct LeasingGuard<'l>(&'l ConsumerQueue, Vec<u64>);

impl<'l> LeasingGuard<'l> {
    fn begin(line: &'l ConsumerQueue, chosen: &[LeaseId]) -> Self {
        let numbers: Vec<u64> = chosen.iter().map(|lease| lease.number).collect();
        line.leasing.send_modify(|leasing| leasing.extend(&numbers));
        Self(line, numbers)
    }
}

impl Drop for LeasingGuard<'_> {
    fn drop(&mut self) {
        self.0.leasing.send_modify(|leasing| {
            self.1.iter().for_each(|number| _ = leasing.remove(number));
        });
    }
}

impl ConsumerQueues {
    /// Returns a consumer's wait queue. Per-target queues are removed when they are empty.
    fn queue_for(&self, want: &LeaseFilter) -> Arc<ConsumerQueue> {
        let mut lines = self.0.lock();
        lines.retain(|(_, target), line| target.is_none() || Arc::strong_count(line) > 1);
        let kind = match want.only {
            Some(_) => String::new(),
            None => want.kind.clone(),
        };
        Arc::clone(lines.entry((kind, want.only.clone())).or_default())
    }
}

impl Leases {
    pub(crate) fn new(
        consensus: Consensus<MessageMachine>,
        clock: SharedClock,
        shutdown: Shutdown,
    ) -> Self {
        Self {
            grace: LeaseGrace::new(consensus.clone(), clock.clone()),
            consensus,
            clock,
            shutdown,
            lines: Arc::default(),
            interrupted: watch::Sender::default(),
            commits: Arc::default(),
        }
    }

    /// Fails the requests from `forwarder` that still wait for a message.
    pub(crate) fn interrupt(&self, forwarder: NodeId) {
        self.interrupted.send_replace(Some(forwarder));
    }

    /// Waits for the commits of leases that are in progress.
    pub(crate) async fn wait_for_commits(&self) {
        let _exclusive = self.commits.write().await;
    }

    /// Returns the error of a waiting request, once this controller or its forwarder shuts down.
    fn interruption(&self, forwarder: Option<NodeId>) -> impl Future<Output = Error> {
        let mut interrupted = self.interrupted.subscribe();
        async move {
            loop {
                tokio::select! {
                    () = self.shutdown.cancelled() => break,
                    Ok(()) = interrupted.changed() => {}
                }
                if *interrupted.borrow_and_update() == forwarder {
                    break;
                }
            }
            retry_elsewhere_error(ENDS)
        }
    }

    /// Leases due messages. Returns `None` if none became due within the wait time. Fails if this
    /// controller does not lead or is stopping, so that the consumer pauses and then tries another
    /// controller.
    pub(crate) async fn next(&self, mut query: LeaseQuery) -> Result<Option<LeasedBatch>, Error> {
        query.want.count = query.want.count.clamp(1, COUNT_MAX);
        let mut over = std::pin::pin!(tokio::time::sleep(query.wait.min(WAIT_MAX)));
        let mut interruption = std::pin::pin!(self.interruption(query.forwarder));
        let line = self.lines.queue_for(&query.want);
        let turn = async {
            if query.wait.is_zero() {
                None
            } else {
                Some(line.turn.lock().await)
            }
        };
        let mut turn = tokio::select! {
            biased;
            turn = turn => turn,
            error = &mut interruption => return Err(error),
            () = &mut over => return Ok(None),
        };
        let mut applied = self.consensus.watch_applied();
        let mut leadership = self.consensus.watch_leadership();
        let mut leasing = line.leasing.subscribe();
        loop {
            applied.mark_unchanged();
            leadership.mark_unchanged();
            self.grace.ensure_granted().await?;
            let mut order = line.order.lock().await;
            let now = UnixMs(self.clock.unix_ms());
            if let Some(target) = &query.want.only {
                self.check_in_flight(target, now)?;
            }
            query.want.except = leasing.borrow_and_update().clone();
            let (chosen, due) = self.choose(&mut order, &query.want, now);
            if !chosen.is_empty() {
                let only = query.want.only.as_ref();
                let _leasing = only.map(|_| LeasingGuard::begin(&line, &chosen));
                let _order = match query.want.only {
                    None => Some(order),
                    Some(_) => {
                        drop(order);
                        drop(turn.take());
                        None
                    }
                };
                let command = self.lease_command(&query, &chosen, now);
                let committed = self.commit_and_deliver(vec![(command, Bytes::new())]);
                let leased = committed.await?.leased;
                if !leased.messages.as_slice().is_empty() {
                    return Ok(Some(leased));
                }
                continue;
            }
            drop(order);
            let until_due = due.map(|due| Duration::from_millis(due.0.saturating_sub(now.0)));
            // Harmless: these channels close only when the group stops, which ends the request too.
            tokio::select! {
                _ = applied.changed() => {}
                _ = leadership.changed() => {}
                _ = leasing.changed() => {}
                () = tokio::time::sleep(until_due.unwrap_or(WAIT_MAX)) => {}
                error = &mut interruption => return Err(error),
                () = &mut over => return Ok(None),
            }
        }
    }

    /// Whether this controller may lease messages now: it leads a majority, and is not stopping.
    pub(super) async fn may_grant(&self) -> bool {
        // Harmless: the consumer then calls `next`, which returns the error.
        !self.shutdown.token().is_cancelled() && self.grace.ensure_granted().await.is_ok()
    }

    /// Whether a `Receive` would find a message in the current state.
    pub(super) fn finds_message(&self, command: &Command) -> bool {
        let Command::Receive { target, now, .. } = command else {
            return false;
        };
        let want = LeaseFilter {
            only: Some(target.clone()),
            count: 1,
            ..LeaseFilter::default()
        };
        let first = |m: &MessageMachine| RoundRobin::default().choose(m.group(), &want, *now);
        !self.consensus.read(first).is_empty()
    }

    /// Checks that the target has not reached its limit of leased (in-flight) messages.
    pub(super) fn check_in_flight(&self, target: &Target, now: UnixMs) -> Result<(), Error> {
        let is_full =
            |machine: &MessageMachine| machine.group().has_leased(target, IN_FLIGHT_MAX, now);
        if self.consensus.read(is_full) {
            let text = format!("consumers have {IN_FLIGHT_MAX} messages of the target already");
            return Err(Error::new(ErrorCode::Throttled, text));
        }
        Ok(())
    }

    /// Returns due messages, and the time at which the next one is due.
    fn choose(
        &self,
        order: &mut RoundRobin,
        want: &LeaseFilter,
        now: UnixMs,
    ) -> (Vec<LeaseId>, Option<UnixMs>) {
        self.consensus.read(|machine| {
            let group = machine.group();
            let chosen = order.choose(group, want, now);
            let lost = chosen.iter().filter(|m| {
                m.queue_options.is_none() && matches!(m.phase, MessagePhase::Leased { .. })
            });
            let lost = lost.count();
            if lost > 0 {
                info!(
                    lost,
                    "leases expired without a response from their consumers"
                );
            }
            let chosen: Vec<_> = chosen.iter().map(Message::lease_id).collect();
            let due = || group.due_after(want, now);
            let due = chosen.is_empty().then(due).flatten();
            (chosen, due)
        })
    }

    /// Returns the command that leases the chosen messages.
    fn lease_command(&self, query: &LeaseQuery, chosen: &[LeaseId], now: UnixMs) -> Command {
        let until = match &query.want.only {
            Some(_) => end_of_target_lease(query.lease_ms, now),
            None => {
                let lease_ms = query.lease_ms.clamp(*LEASE_MS.start(), *LEASE_MS.end());
                UnixMs(now.0.saturating_add(lease_ms))
            }
        };
        let holder = query.holder;
        match &query.want.only {
            // A gateway's batch may take some of the chosen messages first. To lease the others
            // would then break the order of a FIFO group, so the state machine chooses again.
            Some(target) if self.consensus.accepts_batches() => Command::Receive {
                target: target.clone(),
                count: chosen.len(),
                max_bytes: u64::MAX,
                holder,
                until,
                now,
            },
            _ => command_for_all(chosen, &MessageStep::Lease { holder, until }, now),
        }
    }

    /// Commits commands that lease messages. A separate task does that, and releases the messages if
    /// the consumer disconnects meanwhile. Otherwise no other consumer would get them until the
    /// leases expired.
    pub(super) async fn commit_and_deliver(
        &self,
        commands: CommandBatch,
    ) -> Result<CommittedLeases, Error> {
        let (consumer, response) = oneshot::channel();
        let leasing = self.clone().lease_and_deliver(commands, consumer);
        self.shutdown.spawn("lease of messages", leasing);
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, response).await;
        response
            .map_err(|_| retry_elsewhere_error("the lease was not committed in time"))?
            .map_err(|_| retry_elsewhere_error(ENDS))?
    }

    /// Leases messages for a consumer, and releases those that it never takes.
    async fn lease_and_deliver(
        self,
        commands: CommandBatch,
        consumer: oneshot::Sender<Result<CommittedLeases, Error>>,
    ) {
        let (batch, messages) = match self.commit(commands).await {
            Ok(committed) => committed,
            // Harmless: a send failure only means that the consumer has disconnected.
            Err(error) => return drop(consumer.send(Err(error))),
        };
        let leases: Vec<LeaseId> = messages.iter().map(|(one, _)| one.lease_id()).collect();
        let (taken, mut so_far) = watch::channel(0);
        let messages = messages.into_iter();
        let leased = LeasedBatch { messages, taken };
        drop(consumer.send(Ok(CommittedLeases { batch, leased })));
        // Wait until the consumer drops the batch, which closes this channel. Its last value is the
        // number of messages that the consumer took.
        while so_far.changed().await.is_ok() {}
        let taken = *so_far.borrow();
        self.release(leases.get(taken..).unwrap_or_default()).await;
    }

    /// Releases leased messages. They become due at once, and the lease does not count as a
    /// delivery attempt.
    async fn release(&self, leases: &[LeaseId]) {
        let now = UnixMs(self.clock.unix_ms());
        let step = MessageStep::Return {
            due: now,
            counts: false,
            reason: None,
        };
        for some in leases.chunks(MESSAGE_CHANGES_MAX) {
            let returned = self.consensus.change(command_for_all(some, &step, now));
            if let Err(error) = returned.await {
                let what = "messages without a consumer are delivered again after their leases";
                return log_retry(&error, what);
            }
        }
    }

    /// Commits the commands, and returns the messages that got a lease, with their payloads.
    async fn commit(
        &self,
        commands: CommandBatch,
    ) -> Result<(CommittedBatch, Vec<(Message, Bytes)>), Error> {
        let _in_progress = self.commits.read().await;
        let shutdown = async {
            self.shutdown.cancelled().await;
            tokio::time::sleep(SHUTDOWN_TIMEOUT).await;
        };
        let batch = tokio::select! {
            batch = self.consensus.commit_leases(&commands, COMMIT_TIMEOUT) => batch?,
            () = shutdown => return Err(retry_elsewhere_error(ENDS)),
        };
        let leases = granted_leases(&commands, &batch);

        // If the leadership has moved meanwhile, the new leader has applied the entry first.
        if let Err(error) = self.consensus.wait_until_applied(batch.index).await {
            self.release(&leases).await;
            return Err(retry_elsewhere_error(&error.to_string()));
        }
        let messages = self.consensus.read(|machine| {
            // Skip a message with a later lease. A visibility timeout of 0 allows that.
            let read = |lease: &LeaseId| {
                let found = machine.message(lease.number);
                found.filter(|(message, _)| message.epoch == lease.epoch)
            };
            leases.iter().filter_map(read).collect()
        });
        Ok((batch, messages))
    }
}

/// Returns the leases that committed commands have created.
fn granted_leases(commands: &[(Command, Bytes)], batch: &CommittedBatch) -> Vec<LeaseId> {
    let mut leases = Vec::new();
    for (epoch, ((command, _), reply)) in (batch.first..).zip(commands.iter().zip(&batch.replies)) {
        let lease = |number| LeaseId { number, epoch };
        match (command, reply) {
            (_, Reply::Leased(numbers)) => leases.extend(numbers.iter().copied().map(lease)),
            (Command::Change { changes, .. }, Reply::Changed(applied)) => {
                let granted = changes.iter().zip(applied).filter(|(change, is_applied)| {
                    **is_applied && matches!(change.step, MessageStep::Lease { .. })
                });
                leases.extend(granted.map(|(change, _)| lease(change.lease.number)));
            }
            _ => {}
        }
    }
    leases
}

/// Builds a command that applies the same state change (`step`) to all of the leased messages.
fn command_for_all(leases: &[LeaseId], step: &MessageStep, now: UnixMs) -> Command {
    let change = |lease: &LeaseId| MessageChange {
        lease: *lease,
        step: step.clone(),
    };
    let changes = leases.iter().map(change).collect();
    Command::Change { changes, now }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use hearth_core::messages::{GroupCapacity, NewMessage, Reply, Target};
    use hearth_core::store::{JsonBody, Key};
    use hearth_node::clock::SystemClock;
    use hearth_node::health::Health;

    use super::*;
    use crate::raft::Options;

    const KIND: &str = "test/queue";

    /// Starts a single-node Raft group that holds one message, and returns its `Leases`.
    async fn leases(dir: &Path) -> Leases {
        let members = BTreeMap::from([(1, "127.0.0.1:1".to_owned())]);
        let options = Options::new(1, "c", dir, members.clone());
        let machine = MessageMachine::open(Arc::clone(&options.storage), dir).unwrap();
        let consensus = Consensus::start(options, machine);
        let consensus = consensus.await.unwrap();
        consensus.initialize(&members).await.unwrap();
        let append = Command::Append {
            message: NewMessage {
                id: "r".to_owned(),
                target: Target {
                    account: "123456789012".parse().unwrap(),
                    key: Key::new(KIND, "q"),
                },
                details: JsonBody::from_value(&()).unwrap(),
                payload_bytes: 0,
                due: UnixMs(1),
                queue_options: None,
            },
            room: GroupCapacity {
                messages: 1,
                bytes: 1_024,
            },
            now: UnixMs(1),
        };
        let (_, reply) = consensus.commit(append, Bytes::new()).await.unwrap();
        assert_eq!(reply, Reply::Kept);
        let clock = SystemClock::shared();
        let shutdown = Shutdown::new(Health::default());
        Leases::new(consensus, clock, shutdown)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn messages_that_a_consumer_does_not_take_are_due_again_at_no_cost() {
        let dir = tempfile::tempdir().unwrap();
        let leases = leases(dir.path()).await;
        while leases.grace.ensure_granted().await.is_err() {
            tokio::task::yield_now().await;
        }
        let query = LeaseQuery {
            want: LeaseFilter {
                kind: KIND.to_owned(),
                count: 1,
                ..LeaseFilter::default()
            },
            holder: NodeId(201),
            lease_ms: 300_000,
            wait: WAIT_MAX,
            forwarder: None,
        };
        // The consumer disconnects while the lease is committed.
        let cancelled = tokio::time::timeout(Duration::ZERO, leases.next(query.clone())).await;
        drop(cancelled);
        // The consumer disconnects as the response arrives.
        let untaken = leases.next(query.clone()).await.unwrap();
        drop(untaken.expect("it is due again"));
        let mut taken = leases.next(query).await.unwrap().expect("and once more");
        let (message, _) = taken.next().unwrap();
        assert_eq!((message.id.as_str(), message.progress.attempts), ("r", 1));
        leases.consensus.shutdown().await;
    }
}
