//! The jobs of durable executions: messages in the message log that make an execution progress.
//! Each gateway leases due jobs and keeps renewing the leases. If a gateway fails, another gateway
//! takes over its jobs when the leases expire.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hearth_core::ids::AccountId;
use hearth_core::store::{JsonBody, Key};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::consumer::{Consumer, ConsumerOptions, DeliveryOutcome, consume, consume_due};
use crate::messages::{OutgoingMessage, QueueLease, Target};
use crate::timers::{Timer, TimerMessage};
use crate::{Context, Error};

/// How long a leased job is hidden from other gateways.
const LEASE: Duration = Duration::from_secs(15);
const RENEW_EVERY: Duration = Duration::from_secs(4);
/// The delay of a job whose account has used up its share of this gateway.
const SHARE_DELAY: Duration = Duration::from_secs(2);

/// The action of one kind of job.
#[async_trait]
pub trait Work: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The kind of the messages' targets.
    const KIND: &'static str;
    /// The maximum number of jobs that a gateway runs concurrently for one account. All accounts
    /// together may run twice as many.
    const CONCURRENCY: usize;

    /// Runs one attempt of a job. The future is dropped if the job's lease is lost.
    async fn run(cx: &Context, job: &Job<Self>) -> DeliveryOutcome;

    /// Returns the timer for a job with this work. `key` names the job's target.
    ///
    /// # Errors
    /// The work cannot be serialized.
    fn timer(&self, key: &str, id: String, at_ms: u64) -> Result<Timer, Error> {
        let message = TimerMessage::Job {
            target: Key::new(Self::KIND, key),
            details: details(self)?,
        };
        Ok(Timer { id, at_ms, message })
    }

    /// Returns the message for a job that is due now. Jobs with the same id are deduplicated.
    ///
    /// # Errors
    /// The work cannot be serialized.
    fn message(
        &self,
        cx: &Context,
        key: &str,
        id: String,
        payload: Bytes,
    ) -> Result<OutgoingMessage, Error> {
        Ok(OutgoingMessage {
            id,
            target: Target {
                account: cx.account().clone(),
                key: Key::new(Self::KIND, key),
            },
            details: details(self)?,
            payload,
            delay: Duration::ZERO,
        })
    }
}

fn details(work: &impl Serialize) -> Result<JsonBody, Error> {
    let details = JsonBody::from_value(work);
    details.map_err(|error| Error::internal_failure("A job cannot be stored.").with_source(error))
}

/// A job that this gateway has leased.
#[derive(Debug)]
pub struct Job<W> {
    pub id: String,
    /// The name of the job's target. The message log is fair among targets.
    pub key: String,
    pub work: W,
    pub payload: Bytes,
    /// The time since the job was queued.
    pub age_ms: u64,
}

/// The node component by which a gateway that shuts down hands its jobs over to others.
#[derive(Debug, Default)]
pub struct JobDrain {
    is_draining: AtomicBool,
    holds: Arc<()>,
}

impl JobDrain {
    /// Stops the leasing of jobs.
    pub fn start(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    /// Whether no job has work that would be lost with this gateway.
    pub fn is_complete(&self) -> bool {
        Arc::strong_count(&self.holds) == 1
    }

    /// Whether a job should start nothing new, and end as soon as that loses nothing: the gateway
    /// shuts down, or the job's account is suspended.
    pub fn is_draining(cx: &Context) -> bool {
        let drain = cx.platform.parts().get::<Self>();
        drain.is_some_and(|drain| drain.is_draining.load(Ordering::Relaxed)) || cx.is_suspended()
    }

    /// Returns a value for whose lifetime a gateway delays its exit, up to its shutdown timeout.
    pub fn hold(cx: &Context) -> Option<Arc<()>> {
        Some(Arc::clone(&cx.platform.parts().get::<Self>()?.holds))
    }
}

/// Processes jobs until the gateway exits.
pub async fn work<W: Work>(cx: &Context) {
    consume(cx, JobConsumer::<W>::new()).await;
}

/// Runs the jobs that are due now, and any that they cause. For tests on the in-memory platform.
pub async fn run_due<W: Work>(cx: &Context) {
    consume_due(cx, JobConsumer::<W>::new()).await;
}

struct JobConsumer<W> {
    /// The number of running jobs of each account that has any.
    running: Mutex<BTreeMap<AccountId, usize>>,
    work: PhantomData<W>,
}

/// One running job in the count of its account.
struct Slot<'a> {
    running: &'a Mutex<BTreeMap<AccountId, usize>>,
    account: &'a AccountId,
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut running = self.running.lock();
        match running.get_mut(self.account) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(running.remove(self.account)),
        }
    }
}

impl<W: Work> JobConsumer<W> {
    fn new() -> Self {
        Self {
            running: Mutex::default(),
            work: PhantomData,
        }
    }

    fn take_slot<'a>(&'a self, account: &'a AccountId) -> Option<Slot<'a>> {
        let mut running = self.running.lock();
        let count = running.entry(account.clone()).or_default();
        (*count < W::CONCURRENCY).then(|| {
            *count += 1;
            Slot {
                running: &self.running,
                account,
            }
        })
    }
}

#[async_trait]
impl<W: Work> Consumer for JobConsumer<W> {
    fn options(&self) -> ConsumerOptions {
        ConsumerOptions {
            kind: W::KIND,
            lease: LEASE,
            renew_every: Some(RENEW_EVERY),
            attempts: 2 * W::CONCURRENCY,
            attempts_per_target: W::CONCURRENCY,
        }
    }

    fn is_paused(&self, cx: &Context) -> bool {
        JobDrain::is_draining(cx)
    }

    async fn handle(&self, cx: &Context, leased: &QueueLease) -> DeliveryOutcome {
        let message = &leased.message;
        if self.is_paused(cx) {
            return DeliveryOutcome::Again {
                after: Duration::ZERO,
            };
        }
        let Some(_slot) = self.take_slot(cx.account()) else {
            return DeliveryOutcome::Again { after: SHARE_DELAY };
        };
        let work = match message.details.read() {
            Ok(work) => work,
            Err(error) => return DeliveryOutcome::unreadable(&error),
        };
        let job = Job {
            id: message.id.clone(),
            key: message.target.key.name.clone(),
            work,
            payload: leased.payload.clone(),
            age_ms: cx.platform.unix_ms().saturating_sub(message.accepted.0),
        };
        W::run(cx, &job).await
    }
}
