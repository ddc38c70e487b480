//! The consumer loop of the message log: lease, handle, settle, back off, log and count.
//!
//! A service implements [`Consumer`], which returns an outcome for each message. A message without
//! an outcome is retried when its lease expires. Code that decides about a message outside the
//! loop reports its decision with a [`Reporter`], so that no message disappears without a reason.
//!
//! The loop's own task only leases, renews and settles. Each handler runs as a task of its message's
//! account, so one account's work cannot make the leases of another expire.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, join_all, select};
use futures::stream::{FuturesUnordered, StreamExt as _};
use futures::{FutureExt as _, select};
use hearth_core::error::Result;
use hearth_core::events::DELIVERIES;
use hearth_core::ids::UnixMs;
use hearth_core::limits::MESSAGE_CHANGES_MAX;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use tracing::{info, warn};

use crate::Context;
use crate::messages::{
    LeaseRequest, LeaseSource, MessageChange, MessageOutcome, MessagePhase, MessageStep,
    QueueLease, Target,
};

/// The long-poll timeout of a request that leases due messages.
const WAIT: Duration = Duration::from_secs(10);
/// The shorter timeout that is used while the consumer or a target is at its concurrency limit.
const SHORT_WAIT: Duration = Duration::from_millis(100);
/// The backoff after a failed request to the message log.
const PAUSE: Duration = Duration::from_millis(500);
/// The label of a failed request for messages.
const LEASE_FAILED: &str = "lease_failed";

/// The outcome of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The receiver has the message, or the job is complete.
    Done,
    /// The receiver's configuration excludes the message.
    Filtered,
    /// The receiver did not accept the message, and its dead-letter queue has it.
    DeadLettered {
        /// Why the receiver did not accept it, for operators.
        reason: String,
    },
    /// The message is not due yet, or its job has more work. This attempt does not count.
    Again {
        /// The delay before the next attempt.
        after: Duration,
    },
    /// The cluster failed, not the receiver. This attempt does not count.
    Interrupted {
        /// The delay before the next attempt.
        after: Duration,
        /// The reason, for operators.
        reason: String,
    },
    /// The attempt failed, and must be retried.
    Retry {
        /// The delay before the next attempt.
        after: Duration,
        /// The reason, for operators.
        reason: String,
    },
    /// The delivery failed permanently. It counts as dropped, and the message log keeps it for a
    /// redrive.
    Failed {
        /// The reason, for operators.
        reason: String,
    },
    /// The message is dropped, and a redrive would not help. For example, its receiver was deleted.
    Dropped {
        /// The reason, for operators.
        reason: String,
    },
}

impl DeliveryOutcome {
    /// Returns [`Self::Interrupted`].
    pub fn interrupted(after: Duration, cause: impl Display) -> Self {
        let reason = cause.to_string();
        Self::Interrupted { after, reason }
    }

    /// Returns [`Self::Dropped`].
    pub fn dropped(cause: impl Display) -> Self {
        let reason = cause.to_string();
        Self::Dropped { reason }
    }

    /// Returns the outcome of a message that cannot be decoded. The reason has the position of the
    /// error but not its text, which may quote the message.
    pub fn unreadable(error: &serde_json::Error) -> Self {
        let (kind, column) = (error.classify(), error.column());
        let reason = format!("The message cannot be read: {kind:?} error at column {column}.");
        Self::Failed { reason }
    }

    /// Whether the message needs no further attempt.
    pub fn is_final(&self) -> bool {
        !matches!(
            self,
            Self::Again { .. } | Self::Interrupted { .. } | Self::Retry { .. }
        )
    }

    /// Returns the outcome's label in metrics, and its reason.
    fn describe(&self) -> (&'static str, Option<&str>) {
        match self {
            Self::Done => ("delivered", None),
            Self::Filtered => ("filtered", None),
            Self::Again { .. } => ("deferred", None),
            Self::DeadLettered { reason } => ("dead_lettered", Some(reason.as_str())),
            Self::Interrupted { reason, .. } | Self::Retry { reason, .. } => {
                ("retry", Some(reason.as_str()))
            }
            Self::Failed { reason } | Self::Dropped { reason } => {
                ("dropped", Some(reason.as_str()))
            }
        }
    }

    /// Returns the change that applies the outcome to a leased message.
    fn into_step(self, now_ms: u64) -> MessageStep {
        let end = |reason: String, failed: bool| MessageStep::End {
            end: MessageOutcome::Delivered(reason),
            failed,
            counts: true,
        };
        let requeue = |after: Duration, reason: Option<String>| MessageStep::Return {
            due: UnixMs(now_ms.saturating_add(millis(after))),
            counts: reason.is_some(),
            reason,
        };
        match self {
            Self::Done | Self::Filtered => end("Success".to_owned(), false),
            Self::DeadLettered { reason } | Self::Dropped { reason } => end(reason, false),
            Self::Failed { reason } => end(reason, true),
            Self::Again { after } | Self::Interrupted { after, .. } => requeue(after, None),
            Self::Retry { after, reason } => requeue(after, Some(reason)),
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The labels of [`ConsumerMetrics`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OutcomeLabels {
    consumer: String,
    outcome: &'static str,
}

/// The node component that counts outcomes. Consumers and outcomes are named by the code, so their
/// number is fixed.
#[derive(Debug, Default)]
pub struct ConsumerMetrics {
    counters: Family<OutcomeLabels, Counter>,
}

impl ConsumerMetrics {
    /// Creates the component with counters that the node has registered.
    pub fn new(counters: Family<OutcomeLabels, Counter>) -> Self {
        let metrics = Self { counters };
        // One series exists from the start, so that a scrape finds the metric on an idle node.
        metrics.counter(DELIVERIES, LEASE_FAILED);
        metrics
    }

    /// Returns how often a consumer has had an outcome, such as `dropped`.
    pub fn count(&self, consumer: &str, outcome: &'static str) -> u64 {
        self.counter(consumer, outcome).get()
    }

    fn counter(&self, consumer: &str, outcome: &'static str) -> Counter {
        let consumer = consumer.to_owned();
        let labels = OutcomeLabels { consumer, outcome };
        Counter::clone(&self.counters.get_or_create(&labels))
    }
}

/// Counts and logs what happens to the messages of one receiver.
#[derive(Clone, Copy, Debug)]
pub struct Reporter<'a> {
    cx: &'a Context,
    consumer: &'a str,
    receiver: &'a str,
}

impl Context {
    /// Returns the reporter for a receiver of this account. `consumer` becomes a metric label, so
    /// it must not come from a tenant.
    pub fn reporter<'a>(&'a self, consumer: &'a str, receiver: &'a str) -> Reporter<'a> {
        Reporter {
            cx: self,
            consumer,
            receiver,
        }
    }
}

impl Reporter<'_> {
    /// Reports the outcome of one message.
    pub fn outcome(&self, outcome: &DeliveryOutcome) {
        self.outcomes(outcome, 1);
    }

    /// Reports the outcome of `count` messages.
    pub fn outcomes(&self, outcome: &DeliveryOutcome, count: usize) {
        let (label, reason) = outcome.describe();
        if count > 0 {
            self.report(label, reason, u64::try_from(count).unwrap_or(u64::MAX));
        }
    }

    /// Reports a failed request to the message log.
    fn failure(&self, label: &'static str, cause: &impl Display) {
        self.report(label, Some(&cause.to_string()), 1);
    }

    fn report(&self, outcome: &'static str, reason: Option<&str>, count: u64) {
        let (consumer, receiver, platform) = (self.consumer, self.receiver, &self.cx.platform);
        if let Some(metrics) = platform.parts().get::<ConsumerMetrics>() {
            metrics.counter(consumer, outcome).inc_by(count);
        }
        let Some(reason) = reason else { return };
        let account = self.cx.account().as_str();
        if outcome == LEASE_FAILED {
            // This is not a warning, because every election causes it.
            info!(consumer, reason, "no messages could be leased");
        } else {
            warn!(
                consumer,
                outcome, account, receiver, reason, "a consumer could not process a message"
            );
        }
    }

    /// Applies one step to leased messages of one target. Returns whether all leases were still
    /// valid.
    ///
    /// # Errors
    /// The message log failed. That is already reported, and the remaining messages become due when
    /// their leases expire.
    pub async fn settle(&self, leased: &[QueueLease], step: &MessageStep) -> Result<bool> {
        let mut are_valid = true;
        for some in leased.chunks(MESSAGE_CHANGES_MAX) {
            let changes = some.iter().map(|one| MessageChange {
                lease: one.message.lease_id(),
                step: step.clone(),
            });
            let changes: Vec<MessageChange> = changes.collect();
            let log = self.cx.platform.messages();
            let changed = log.change(some[0].group, &changes).await;
            let valid = changed.inspect_err(|error| self.failure("settle_failed", error))?;
            are_valid &= !valid.contains(&false);
        }
        Ok(are_valid)
    }
}

/// The messages that a consumer leases, and its limits.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerOptions {
    /// The kind of the messages' targets.
    pub kind: &'static str,
    /// How long a leased message is hidden from other gateways.
    pub lease: Duration,
    /// How often a lease is renewed. `None` for a handler that always returns within the lease.
    pub renew_every: Option<Duration>,
    /// The maximum number of concurrent attempts for each Raft group of the message log.
    pub attempts: usize,
    /// The number of concurrent attempts for one target at which no more of its messages are
    /// leased.
    pub attempts_per_target: usize,
}

/// The handler of one kind of messages.
#[async_trait]
pub trait Consumer: Send + Sync {
    /// Returns the consumer's messages and limits.
    fn options(&self) -> ConsumerOptions;

    /// Returns the name under which the outcomes for a target are counted.
    fn name<'a>(&self, target: &'a Target) -> &'a str {
        &target.key.kind
    }

    /// Whether no further messages should be leased.
    fn is_paused(&self, _cx: &Context) -> bool {
        false
    }

    /// Runs one attempt. `cx` is a context of the target's account.
    async fn handle(&self, cx: &Context, leased: &QueueLease) -> DeliveryOutcome;
}

/// Processes a consumer's messages. Every gateway runs this for its whole lifetime.
pub async fn consume(cx: &Context, consumer: impl Consumer + 'static) {
    let consumer: &Arc<dyn Consumer> = &(Arc::new(consumer) as _);
    let groups = loop {
        match cx.platform.messages().groups().await {
            Ok(groups) => break groups,
            Err(error) => back_off(cx, consumer, &error).await,
        }
    };
    join_all((0..groups).map(|group| consume_group(cx, consumer, group))).await;
}

/// Processes the messages that are due now, and any that they cause. For tests on the in-memory
/// platform.
pub(crate) async fn consume_due(cx: &Context, consumer: impl Consumer + 'static) {
    let consumer: &Arc<dyn Consumer> = &(Arc::new(consumer) as _);
    let options = consumer.options();
    loop {
        let request = lease_request(options, 0, 1, BTreeSet::new());
        match cx.platform.messages().lease(request).await {
            Ok(leased) if leased.is_empty() => return,
            Ok(leased) => {
                for one in leased {
                    attempt(cx, consumer, one).await;
                }
            }
            Err(error) => back_off(cx, consumer, &error).await,
        }
    }
}

async fn back_off(cx: &Context, consumer: &Arc<dyn Consumer>, error: &hearth_core::Error) {
    let kind = consumer.options().kind;
    cx.reporter(kind, "").failure(LEASE_FAILED, error);
    cx.platform.wait(PAUSE).await;
}

/// Processes the messages in one Raft group of the message log.
async fn consume_group(cx: &Context, consumer: &Arc<dyn Consumer>, group: u32) {
    let options = consumer.options();
    let mut attempts = FuturesUnordered::new();
    let mut busy: BTreeMap<Target, usize> = BTreeMap::new();
    loop {
        let available = options.attempts.saturating_sub(attempts.len());
        let is_full = |(target, count): (&Target, &usize)| {
            (*count >= options.attempts_per_target).then(|| target.clone())
        };
        let skip = busy.iter().filter_map(is_full).collect();
        let request = lease_request(options, group, available, skip);
        let mut leasing = pin!(lease(cx, consumer, request).fuse());
        let leased = loop {
            select! {
                leased = leasing => break leased,
                target = attempts.select_next_some() => mark_attempt_done(&mut busy, &target),
            }
        };
        for one in leased {
            *busy.entry(one.message.target.clone()).or_default() += 1;
            attempts.push(attempt(cx, consumer, one));
        }
    }
}

/// Records that an attempt for a target has completed.
fn mark_attempt_done(busy: &mut BTreeMap<Target, usize>, target: &Target) {
    if let Some(count) = busy.get_mut(target) {
        *count = count.saturating_sub(1);
    }
    busy.retain(|_, count| *count > 0);
}

fn lease_request(
    options: ConsumerOptions,
    group: u32,
    count: usize,
    skip: BTreeSet<Target>,
) -> LeaseRequest {
    LeaseRequest {
        wait: if skip.is_empty() { WAIT } else { SHORT_WAIT },
        from: LeaseSource::Group {
            number: group,
            kind: options.kind.to_owned(),
            skip,
        },
        count: u32::try_from(count).unwrap_or(u32::MAX),
        lease: options.lease,
    }
}

/// Leases the next messages. There may be none.
async fn lease(
    cx: &Context,
    consumer: &Arc<dyn Consumer>,
    request: LeaseRequest,
) -> Vec<QueueLease> {
    if request.count == 0 || consumer.is_paused(cx) {
        cx.platform.wait(SHORT_WAIT).await;
        return Vec::new();
    }
    match cx.platform.messages().lease(request).await {
        Ok(leased) => leased,
        Err(error) => {
            back_off(cx, consumer, &error).await;
            Vec::new()
        }
    }
}

/// Runs one attempt, and applies its outcome to the message. Returns the target.
async fn attempt(cx: &Context, consumer: &Arc<dyn Consumer>, leased: QueueLease) -> Target {
    let target = &leased.message.target;
    let cx = cx.in_account(&target.account);
    let reporter = cx.reporter(consumer.name(target), &target.key.name);
    let renewing = pin!(renew(reporter, consumer.options(), &leased));
    let handling = {
        let (cx, consumer, leased) = (cx.clone(), Arc::clone(consumer), leased.clone());
        async move { consumer.handle(&cx, &leased).await }
    };
    let outcome = match select(Box::pin(cx.run_task(handling)), renewing).await {
        Either::Left((Ok(outcome), _)) => outcome,
        Either::Left((Err(error), _)) => {
            // The message is retried when its lease expires.
            reporter.failure("retry", &error);
            return target.clone();
        }
        Either::Right(_) => {
            reporter.failure("retry", &"The lease expired before the attempt completed.");
            return target.clone();
        }
    };
    reporter.outcome(&outcome);
    let step = outcome.into_step(cx.platform.unix_ms());
    // Harmless: `settle` reports a failure, and the message is retried when its lease expires.
    drop(reporter.settle(std::slice::from_ref(&leased), &step).await);
    target.clone()
}

/// Keeps renewing a lease. Returns only when another gateway may have the message.
async fn renew(reporter: Reporter<'_>, options: ConsumerOptions, leased: &QueueLease) {
    let (Some(every), MessagePhase::Leased { until, .. }) =
        (options.renew_every, &leased.message.phase)
    else {
        return std::future::pending().await;
    };
    // Measure the lease's duration from now on this gateway's clock. Its expiry time `until` is on
    // the message log's clock, which may differ.
    let platform = &reporter.cx.platform;
    let since = platform.unix_ms();
    let mut held_until = since.saturating_add(millis(options.lease));
    loop {
        platform.wait(every).await;
        let now = platform.unix_ms();
        let until = UnixMs(until.0.saturating_add(now.saturating_sub(since)));
        let step = MessageStep::Hold { until };
        // Harmless: `settle` has logged and counted the error.
        match reporter.settle(std::slice::from_ref(leased), &step).await {
            Ok(true) => held_until = now.saturating_add(millis(options.lease)),
            Err(_) if platform.unix_ms() < held_until => {}
            Ok(false) | Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use hearth_core::store::{JsonBody, Key};

    use super::*;
    use crate::InMemoryPlatform;
    use crate::messages::OutgoingMessage;

    const KIND: &str = "test/jobs";

    /// A consumer that drops every message.
    struct Dropping;

    #[async_trait]
    impl Consumer for Dropping {
        fn options(&self) -> ConsumerOptions {
            ConsumerOptions {
                kind: KIND,
                lease: Duration::from_secs(15),
                renew_every: None,
                attempts: 1,
                attempts_per_target: 1,
            }
        }

        async fn handle(&self, _: &Context, _: &QueueLease) -> DeliveryOutcome {
            DeliveryOutcome::dropped("The receiver was deleted.")
        }
    }

    #[test]
    fn failures_of_the_log_are_counted_and_retried() {
        for (call, expected) in [(0, [1, 0, 1]), (1, [0, 1, 2])] {
            let memory = InMemoryPlatform::serving(0, Vec::new(), |_, _| http::Response::default());
            let cx = memory.context(&"123456789012".parse().unwrap());
            let message = OutgoingMessage {
                id: "id".to_owned(),
                target: Target {
                    account: cx.account().clone(),
                    key: Key::new(KIND, "job"),
                },
                details: JsonBody::from_value(&()).unwrap(),
                payload: bytes::Bytes::new(),
                delay: Duration::ZERO,
            };
            block_on(cx.platform.messages().append(message)).unwrap();
            memory.fail_call(call);
            for _ in 0..3 {
                block_on(consume_due(&cx, Dropping));
                memory.advance(20_000);
            }
            let counts = ["lease_failed", "settle_failed", "dropped"]
                .map(|outcome| cx.part::<ConsumerMetrics>().count(KIND, outcome));
            assert_eq!(counts, expected, "call {call} fails");
        }
    }
}
