//! The interface through which readers of event sources use other parts of the gateway. The gateway
//! provides the implementation.

use std::fmt::Debug;

use async_trait::async_trait;
use hearth_core::ids::AccountId;
use hearth_kit::Context;

use crate::mapping::Pipe;
use crate::mapping::delivery::{RecordOutcomes, SourceBatch};
use crate::sources::Brokers;

/// Events of a pipe that are forwarded together.
#[derive(Debug)]
pub struct PipeBatch<'a> {
    pub account: &'a AccountId,
    pub pipe: &'a Pipe,
    /// The trace that the events continue.
    pub trace_id: &'a str,
    /// The records of the source.
    pub records: &'a SourceBatch,
}

/// The outcome of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PipeBatchOutcome {
    /// The pipe has an outcome for each record.
    Done(RecordOutcomes),
    /// The enrichment or the target failed. The cause quotes no event, so it can be logged.
    Failed(String),
    /// The enrichment or the target could not be called. The same events may succeed later.
    Rejected(String),
}

/// The services of the gateway for readers of event sources.
#[async_trait]
pub trait SourceSupport: Debug + Send + Sync {
    /// Forwards a batch to the target of its pipe.
    async fn pass(&self, batch: PipeBatch<'_>) -> PipeBatchOutcome;

    /// Returns the message brokers that the gateway may reach.
    fn brokers(&self) -> &Brokers;

    /// Checks that no `host:port` name resolves to one of Hearth's own ports or to a link-local
    /// address.
    ///
    /// # Errors
    /// The reason for the rejection, in a form that can be shown to the account.
    async fn check_servers(&self, servers: &[String]) -> Result<(), String>;

    /// Returns an anonymous context for an account, or `None` while the gateway shuts down.
    fn context(&self, account: &AccountId, trace_id: &str) -> Option<Context>;
}
