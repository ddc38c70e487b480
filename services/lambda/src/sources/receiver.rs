//! The receiver of the events of a source: a function, or a pipe.

use std::sync::Arc;

use hearth_aws_client::Sender;
use hearth_core::events::FunctionKey;
use hearth_core::ids::{AccountId, UnixMs};
use hearth_core::name::FunctionRef;
use hearth_kit::{CallError, WorkKind};
use hearth_records::Trigger;
use hearth_routing::lineage::LineageId;
use hearth_routing::{InvocationOrigin, InvokeOutcome};

use super::monitor::SourceMonitor;
use super::{EventSource, MirroredMapping, MirroredPipe};
use crate::events::EventRunner;
use crate::events::retry::AttemptOutcome;
use crate::events::run::{self, RunParams};
use crate::mapping::Pipe;
use crate::mapping::delivery::{RecordOutcomes, SourceBatch};
use crate::mapping::metrics::Activity;
use crate::sources::support::{PipeBatch, PipeBatchOutcome};

/// The service that the role of a pipe must trust.
const PIPES_SERVICE: &str = "pipes.amazonaws.com";
/// The time that a pipe is assumed to need for a batch, in seconds. It takes the place of a
/// function's timeout when a batch must finish within a queue's visibility timeout.
const PIPE_TIMEOUT_S: u32 = 10;

/// The receiver of a source's events.
#[derive(Debug)]
pub(super) struct EventReceiver {
    /// The account and the name of the function. For a pipe, the name is a stand-in that identifies
    /// the pipe.
    pub(super) key: FunctionKey,
    function: FunctionRef,
    pipe: Option<Arc<Pipe>>,
    trigger: Trigger,
    pub(super) monitor: SourceMonitor,
}

/// The function or pipe that receives a source's events, as looked up at this moment.
#[derive(Debug)]
pub(super) enum ResolvedReceiver {
    /// A function, with the version that the mapping's qualifier resolves to.
    Function(run::ResolvedFunction),
    /// An EventBridge pipe, whose service forwards the events to its target.
    Pipe(Arc<Pipe>),
}

/// One event for a receiver.
pub(super) struct OutgoingEvent {
    pub(super) request_id: String,
    pub(super) trace_id: String,
    pub(super) batch: SourceBatch,
    pub(super) origin: InvocationOrigin,
}

/// The response of a receiver that ran.
pub(super) enum ReceiverResponse {
    Function(InvokeOutcome),
    Pipe(RecordOutcomes),
}

impl ReceiverResponse {
    /// Returns the outcomes of the records `ids`. `reports_failures` says whether a function's
    /// response lists failed records.
    pub(super) fn outcomes(self, ids: &[&str], reports_failures: bool) -> RecordOutcomes {
        match self {
            Self::Function(outcome) if outcome.function_error.is_empty() => {
                RecordOutcomes::from_response(&outcome.payload, ids, reports_failures)
            }
            Self::Function(_) => RecordOutcomes::default(),
            Self::Pipe(outcomes) => outcomes,
        }
    }
}

impl EventReceiver {
    pub(super) fn new(account: AccountId, source: &EventSource) -> Self {
        let mapping = &source.mapping;
        let source_arn = mapping.source_arn.clone();
        Self {
            monitor: SourceMonitor::new(account.clone(), source),
            key: FunctionKey {
                account: account.clone(),
                function: mapping.function.clone(),
            },
            function: FunctionRef {
                account,
                name: mapping.function.clone(),
                qualifier: mapping.qualifier.clone(),
            },
            pipe: source.pipe.clone(),
            trigger: Trigger {
                is_async: true,
                ..source_arn.map_or_else(|| Trigger::of_kind("kafka"), Trigger::from_source)
            },
        }
    }

    /// Returns the cause of an invocation whose batch has waited since a time.
    pub(super) fn origin(&self, queued: Option<UnixMs>) -> InvocationOrigin {
        InvocationOrigin {
            queued,
            ..self.trigger.clone().into()
        }
    }

    /// Looks up the current state of the function or pipe. An alias is resolved again on each call.
    pub(super) async fn find(
        &self,
        events: &EventRunner,
    ) -> Result<ResolvedReceiver, AttemptOutcome> {
        match &self.pipe {
            Some(pipe) => Ok(ResolvedReceiver::Pipe(Arc::clone(pipe))),
            None => run::find(events, &self.function)
                .await
                .map(ResolvedReceiver::Function)
                .inspect_err(|end| {
                    let what = "the function cannot be found";
                    self.monitor.warn(what, &format!("{end:?}"));
                }),
        }
    }

    /// Whether the mapping or the pipe still exists.
    pub(super) fn exists(&self, events: &EventRunner, id: &str) -> bool {
        let account = &self.key.account;
        match &self.pipe {
            Some(pipe) => {
                let found = events.mirror.get::<MirroredPipe>(account, pipe.name());
                found.is_some_and(|found| found.mapping.id == id)
            }
            None => events.mirror.get::<MirroredMapping>(account, id).is_some(),
        }
    }

    /// Returns the identity that reads the source. A pipe's role must trust Pipes, and has no identity
    /// token.
    pub(super) fn sender<'a>(&'a self, events: &'a EventRunner, role: &'a str) -> Sender<'a> {
        let Some(pipe) = &self.pipe else {
            return events.sender(&self.key, role, "");
        };
        let session = events.context(&self.key.account, "");
        Sender {
            account: self.key.account.as_str(),
            role,
            function: self.key.function.as_str(),
            token: Box::new(|| None),
            session: session.and_then(|cx| cx.assume_role(role, PIPES_SERVICE, &pipe.arn)),
        }
    }

    /// Returns the identity that hides and deletes received messages. It works while the account is
    /// suspended, because those messages would otherwise run again.
    pub(super) fn settling_sender<'a>(
        &'a self,
        events: &'a EventRunner,
        role: &'a str,
    ) -> Sender<'a> {
        let mut sender = self.sender(events, role);
        sender.session = sender.session.map(|cx| cx.for_work(WorkKind::Maintenance));
        sender
    }

    /// Waits until a batch of `bytes` is within its account's rate. It keeps no share, because the
    /// reader has reserved the batch's memory, and the function's concurrency limits the batches.
    async fn admit(&self, events: &EventRunner, bytes: usize) -> Result<(), CallError> {
        let cx = events.context(&self.key.account, "")?;
        drop(cx.for_work(WorkKind::Background).admit(bytes).await?);
        Ok(())
    }

    /// Delivers one event and waits for it to complete.
    pub(super) async fn run(
        &self,
        events: &EventRunner,
        sent: OutgoingEvent,
        found: &ResolvedReceiver,
    ) -> (AttemptOutcome, Option<ReceiverResponse>) {
        let pipe = match found {
            ResolvedReceiver::Function(found) => {
                if let Err(error) = self.admit(events, sent.batch.event.len()).await {
                    let what = "the function cannot be invoked";
                    self.monitor.warn(what, &error.to_string());
                    return (AttemptOutcome::NoCapacity, None);
                }

                self.monitor
                    .count(events, Activity::Invoked(sent.batch.records.len()));
                let run = RunParams {
                    request_id: sent.request_id,
                    qualifier: self.function.qualifier.clone(),
                    tenant: None,
                    trace_id: sent.trace_id,
                    payload: sent.batch.event,
                    origin: sent.origin,
                };
                let (end, outcome) = run::run(events, run, found).await;
                let is_throttle =
                    matches!(end, AttemptOutcome::Throttled | AttemptOutcome::NoCapacity);
                if outcome.is_none() && !is_throttle {
                    let what = "the function cannot be invoked";
                    self.monitor.warn(what, &format!("{end:?}"));
                }
                return (end, outcome.map(ReceiverResponse::Function));
            }
            ResolvedReceiver::Pipe(pipe) => pipe,
        };
        let Some(support) = events.support.get() else {
            return (AttemptOutcome::SystemError, None);
        };
        let batch = PipeBatch {
            account: &self.key.account,
            pipe,
            trace_id: &sent.trace_id,
            records: &sent.batch,
        };
        let what = "the target or the enrichment of a pipe failed, so its events are retried";
        match support.pass(batch).await {
            PipeBatchOutcome::Done(outcomes) => {
                let count = outcomes.retried(sent.batch.records.len()).count();
                if count > 0 {
                    let cause = format!("the target did not accept {count} events");
                    self.monitor.warn(what, &cause);
                }
                (
                    AttemptOutcome::Succeeded,
                    Some(ReceiverResponse::Pipe(outcomes)),
                )
            }
            PipeBatchOutcome::Failed(cause) => {
                self.monitor.warn(what, &cause);
                let none = ReceiverResponse::Pipe(RecordOutcomes::default());
                (AttemptOutcome::FunctionError, Some(none))
            }
            PipeBatchOutcome::Rejected(cause) => {
                self.monitor.warn(what, &cause);
                (AttemptOutcome::SystemError, None)
            }
        }
    }
}

impl ResolvedReceiver {
    /// Returns the ARN of the role that reads the source.
    pub(super) fn role(&self) -> &str {
        match self {
            Self::Function(found) => &found.version.role,
            Self::Pipe(pipe) => &pipe.role,
        }
    }

    /// Returns the maximum run time, in seconds.
    pub(super) fn timeout_s(&self) -> u32 {
        match self {
            Self::Function(found) => found.version.timeout_s,
            Self::Pipe(_) => PIPE_TIMEOUT_S,
        }
    }

    pub(super) fn arn(&self, receiver: &EventReceiver) -> String {
        match (self, &receiver.function.qualifier) {
            (Self::Function(found), Some(qualifier)) => {
                format!("{}:{qualifier}", found.version.arn)
            }
            (Self::Function(found), None) => found.version.arn.clone(),
            (Self::Pipe(pipe), _) => pipe.arn.clone(),
        }
    }

    /// Whether the receiver can accept events now.
    pub(super) fn is_invocable(&self) -> bool {
        match self {
            Self::Function(run::ResolvedFunction { version, .. }) => {
                !version.is_stopped() && version.check_invocable().is_ok()
            }
            Self::Pipe(_) => true,
        }
    }

    /// Returns the id by which recursive loop detection identifies the receiver, and whether the
    /// receiver is allowed to run in a recursive loop. Functions that a pipe invokes are checked at
    /// that invocation instead.
    pub(super) fn mark(&self) -> (LineageId, bool) {
        match self {
            Self::Function(found) => (found.version.mark, found.version.may_loop),
            Self::Pipe(pipe) => (LineageId::from_arn(&pipe.arn), true),
        }
    }
}
