//! Event (asynchronous) invocations. A client's event is in the message log when the client gets
//! the 202 response. Any gateway leases the event from there and runs it on the shared invoke path.
//! The rules in `retry` govern retries. When the event completes, the gateway
//! notifies the function's destinations.
//!
//! - `log`: the message log as gateways see it, and the log of the controllers; `log_time`: its
//!   clock;
//! - `dispatch`: leases, and the number of simultaneous attempts;
//! - `attempt`: one attempt of one event;
//! - `run`: running a function without a waiting client;
//! - `settle`: settlements of events in batches, and lease renewals for long attempts;
//! - `tell`: destinations and dead-letter queues.

mod account_shares;
mod adaptive_limit;
mod attempt;
mod dispatch;
pub mod document;
mod identity_tokens;
pub mod log;
mod log_time;
mod metrics;
mod notify;
mod options;
mod pause;
pub mod retry;
pub(crate) mod run;
pub(crate) mod run_slots;
mod settle;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hearth_aws_client::{Sender, Services};
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::events::{Event, EventDetails, FunctionKey};
use hearth_core::iam::LAMBDA_SERVICE;
use hearth_core::ids::{AccountId, NodeId, UnixMs};
use hearth_core::messages::{AttemptProgress, LeaseId, MessagePhase, Target};
use hearth_core::name::FunctionRef;
use hearth_kit::deliveries::DeliveryOutcome;
use hearth_kit::{CallError, Context, Directory, Mirror};
use hearth_node::shutdown::Shutdown;
use hearth_routing::{
    ControllerClient, DrainHandle, FunctionContext, InvokeOutcome, MessageLog, Routing,
};
pub use identity_tokens::TokenIssuer;
pub use log::NewEvent;
use log::{EventLog as _, LeasedEvent};
use notify::EventCompletion;
pub use options::EventOptions;
pub use run::ResolvedFunction;
use tokio_util::sync::CancellationToken;

use crate::events::metrics::EventMetrics;
use crate::events::retry::{AttemptOutcome, CompletionCondition};
use crate::mapping::Mapping;
use crate::sources::memory::BatchMemoryBudget;
use crate::sources::support::SourceSupport;
use crate::sources::{self, UnreadableSourceError};

/// The duration of a dispatcher's lease of an event. If the dispatcher fails, the event is run
/// again after this time.
const LEASE: Duration = Duration::from_secs(30);

/// The dependencies and options of [`EventRunner`], in addition to those of [`Routing`].
#[derive(Debug)]
pub struct EventsConfig<'a> {
    /// Options of event invocations.
    pub options: &'a EventOptions,
    /// The time limit for an operation of the message log.
    pub control_timeout: Duration,
    /// Clients for destinations and event sources.
    pub services: Services,
    /// The issuer of identity tokens for functions, or `None` without an issuer.
    pub token_issuer: Option<TokenIssuer>,
    /// Registry of this gateway's metrics.
    pub metrics: &'a hearth_node::metrics::Metrics,
}

/// Runs functions without a waiting client, for events from the message log and messages from event
/// sources.
#[derive(Debug)]
pub struct EventRunner {
    /// The message log.
    pub log: MessageLog,
    /// Clients for destinations and event sources.
    pub services: Services,
    /// The memory budget for invocation records that are being sent to destinations.
    pub(crate) records: Arc<BatchMemoryBudget>,
    pub(crate) functions: FunctionContext,
    pub(crate) controllers: Arc<ControllerClient>,
    /// The gateway's mirror of stored documents, which includes the event source mappings.
    pub(crate) mirror: Arc<Mirror>,
    pub(crate) directory: Directory,
    pub(crate) token_issuer: Option<TokenIssuer>,
    pub(crate) drain: DrainHandle,
    pub(crate) options: EventOptions,
    pub(crate) metrics: EventMetrics,
    /// The service implementations that readers of event sources use. They are set once those
    /// services are running.
    pub(crate) support: OnceLock<Arc<dyn SourceSupport>>,
}

impl EventRunner {
    /// Creates the event runner. The controllers store the message log.
    pub fn new(routing: &Routing, feeding: EventsConfig<'_>) -> Arc<Self> {
        let Routing {
            functions,
            controllers,
            directory,
            drain,
            mirror,
        } = routing.clone();
        let (node, timeout) = (functions.invoker.node_id(), feeding.control_timeout);
        let log = MessageLog::new(Arc::clone(&controllers), node, timeout)
            .with_accounts(Arc::clone(&routing.mirror));
        Arc::new(Self {
            log,
            services: feeding.services,
            records: Arc::default(),
            functions,
            controllers,
            mirror,
            directory,
            token_issuer: feeding.token_issuer,
            drain,
            options: feeding.options.clone(),
            metrics: EventMetrics::register(feeding.metrics),
            support: OnceLock::new(),
        })
    }

    /// Sets the services for readers of event sources. Later calls change nothing.
    pub fn set_support(&self, support: Arc<dyn SourceSupport>) {
        drop(self.support.set(support));
    }

    /// Returns the identity with which Lambda uses a function's role for its sources and destinations.
    /// `trace_id` may be empty.
    pub fn sender<'a>(
        &'a self,
        function: &'a FunctionKey,
        role: &'a str,
        trace_id: &str,
    ) -> Sender<'a> {
        let (account, name) = (&function.account, function.function.as_str());
        let region = &self.functions.catalog.region;
        let arn = format!("arn:aws:lambda:{region}:{account}:function:{name}");
        let session = self.context(account, trace_id);
        Sender {
            account: account.as_str(),
            role,
            function: name,
            token: Box::new(move || self.identity(function, role)),
            session: session.and_then(|cx| cx.assume_role(role, LAMBDA_SERVICE, &arn)),
        }
    }

    /// Returns an anonymous context for an account.
    pub(crate) fn context(
        &self,
        account: &AccountId,
        trace_id: &str,
    ) -> Result<Context, CallError> {
        let cx = self
            .support
            .get()
            .and_then(|support| support.context(account, trace_id));
        cx.ok_or_else(|| {
            CallError::new(
                "ServiceUnavailable",
                "The gateway is starting or stopping.",
                503,
            )
        })
    }

    /// Stores a client's event. When this returns, the event survives the loss of any machine.
    pub async fn accept(&self, event: NewEvent) -> Result<()> {
        let function = function_ref(&event.function, &event.details);
        self.log.append(event).await?;
        self.metrics.accepted.inc();
        self.count("AsyncEventsReceived", &function);
        Ok(())
    }

    /// Counts an event that was dropped because it cannot be read.
    fn count_unreadable(&self, target: &Target) {
        let (account, name) = (&target.account, target.key.name.as_str());
        // Harmless: a gateway has no context only while it starts or stops. The drop is logged.
        if let Ok(cx) = self.context(account, "") {
            let outcome = DeliveryOutcome::dropped("The event cannot be read.");
            cx.reporter("lambda", name).outcome(&outcome);
        }
        // Harmless: a target without a valid function name has no CloudWatch metrics.
        if let Ok(name) = name.parse() {
            let function = FunctionRef {
                account: account.clone(),
                name,
                qualifier: None,
            };
            self.count("AsyncEventsDropped", &function);
        }
    }

    /// Adds one to a CloudWatch metric of a function.
    fn count(&self, metric: &str, function: &FunctionRef) {
        let functions = &self.functions;
        functions
            .metrics
            .count(metric, function, functions.unix_ms());
    }

    /// Notifies a function's destinations that an asynchronously started durable execution has
    /// completed. `accepted` is the execution's start time. An error means that the function cannot
    /// be looked up at the moment.
    pub async fn notify_execution_completed(
        &self,
        event: NewEvent,
        accepted: UnixMs,
        outcome: InvokeOutcome,
    ) -> Result<()> {
        let function = function_ref(&event.function, &event.details);
        let found = match self.find(&function).await {
            Ok(found) => found,
            Err(AttemptOutcome::FunctionDeleted) => return Ok(()),
            Err(_) => {
                let text = "The function's destinations are not known now.";
                return Err(Error::new(ErrorCode::Unavailable, text));
            }
        };
        let condition = if outcome.function_error.is_empty() {
            CompletionCondition::Success
        } else {
            self.count("AsyncEventsDropped", &function);
            CompletionCondition::RetriesExhausted
        };
        let entry = Event {
            request_id: event.request_id,
            function: event.function,
            details: event.details,
            accepted,
            progress: AttemptProgress::new(accepted),
            tried: Vec::new(),
            phase: MessagePhase::Queued { due: accepted },
        };
        let ending = EventCompletion {
            trace_id: None,
            at: UnixMs(self.functions.unix_ms()),
            event: &LeasedEvent {
                lease: LeaseId {
                    number: 0,
                    epoch: 0,
                },
                entry,
                payload: event.payload,
            },
            condition,
            mark: found.version.mark,
            attempts: 1,
        };
        notify::notify_all(self, &found.record, &found.version, &ending, Some(outcome)).await;
        Ok(())
    }

    /// Finds the current state of the function that an event or event source names. An alias is
    /// resolved each time.
    pub async fn find(
        &self,
        function: &FunctionRef,
    ) -> std::result::Result<ResolvedFunction, AttemptOutcome> {
        run::find(self, function).await
    }

    /// Checks that this gateway can read the source of a mapping.
    ///
    /// # Errors
    /// The message says which option is missing.
    pub fn check_source(
        &self,
        account: &AccountId,
        mapping: &Mapping,
    ) -> std::result::Result<(), UnreadableSourceError> {
        sources::broker(self, account, mapping).map(drop)
    }

    /// Starts running functions until `serving` is cancelled. Running events and batches then get
    /// `shutdown_timeout` to finish. The returned token is cancelled when the last has finished.
    pub fn run(
        self: &Arc<Self>,
        serving: &CancellationToken,
        shutdown_timeout: Duration,
        shutdown: &Shutdown,
    ) -> CancellationToken {
        let worked = CancellationToken::new();
        let of_events = Arc::new(worked.clone().drop_guard());
        let of_sources = Arc::clone(&of_events);
        let dispatching = dispatch::run(Arc::clone(self), serving.clone(), shutdown_timeout);
        let (catalog, until) = (Arc::clone(&self.functions.catalog), serving.clone());
        shutdown.spawn("events", async move {
            let _worked = of_events;
            // Wait until the catalog is fully loaded before dispatching events, because an attempt
            // needs the role of its function.
            until
                .run_until_cancelled(catalog.wait_until_complete())
                .await;
            dispatching.await;
        });
        let reading = sources::run(Arc::clone(self), serving.clone(), shutdown_timeout);
        shutdown.spawn("event sources", async move {
            let _worked = of_sources;
            reading.await;
        });
        worked
    }

    pub(crate) fn node_id(&self) -> NodeId {
        self.functions.invoker.node_id()
    }
}

/// Logs the cause of a failure that is retried. It is not a warning, because every election causes
/// some.
pub(crate) fn log_retry(what: &'static str, cause: &impl std::fmt::Display) {
    tracing::info!(%cause, "{what}");
}

/// Returns the function of an event, with the qualifier that the event was sent to.
fn function_ref(function: &FunctionKey, details: &EventDetails) -> FunctionRef {
    FunctionRef {
        account: function.account.clone(),
        name: function.function.clone(),
        qualifier: details.qualifier.clone(),
    }
}
