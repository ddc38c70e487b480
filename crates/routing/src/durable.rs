//! Durable functions: an invocation of one starts a durable execution, which consists of several
//! invocations. `hearth_lambda` runs the executions. The invoke path forwards invocations to it, so
//! that every way of invoking a function can start an execution.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::function::FunctionConfig;
use parking_lot::RwLock;
use serde::Deserialize;
use tracing::warn;

use crate::invoke::{InvokeCall, InvokeError, InvokeOutcome};

/// The name of the member in Lambda's API model that makes a function durable.
pub const DURABLE_CONFIG: &str = "DurableConfig";

/// The limits of a function's durable executions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DurableLimits {
    /// The maximum execution time, in seconds.
    #[serde(rename = "ExecutionTimeout")]
    pub timeout_s: u32,
    /// How long a completed execution is retained, in days.
    #[serde(rename = "RetentionPeriodInDays")]
    pub retention_days: u32,
}

impl Default for DurableLimits {
    /// Returns the defaults of AWS's console: a timeout of one day and a retention of 14 days.
    fn default() -> Self {
        Self {
            timeout_s: 86_400,
            retention_days: 14,
        }
    }
}

impl DurableLimits {
    /// Returns the limits of a durable function. `None`: the function is not durable.
    pub(crate) fn from_config(config: &FunctionConfig) -> Option<Result<Self>> {
        Some(Self::parse(config.other_fields.get(DURABLE_CONFIG)?))
    }

    fn parse(stored: &str) -> Result<Self> {
        hearth_core::json::from_str(stored).map_err(|error| {
            warn!(%error, "a stored DurableConfig cannot be read, so no execution starts");
            let text = "The function's DurableConfig cannot be read. Set it again.";
            Error::new(ErrorCode::Internal, text)
        })
    }
}

/// The parameters for starting an execution.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExecutionStart<'a> {
    /// The name of the execution. Reusing a name refers to the same execution.
    pub name: Option<&'a str>,
    /// Whether the function's destinations are notified on completion, as for events.
    pub is_event: bool,
}

/// The service that runs durable executions.
#[async_trait]
pub trait DurableExecutions: Debug + Send + Sync {
    /// Starts an execution and returns its ARN. When this returns, the execution survives the loss
    /// of any machine.
    async fn start(&self, call: &InvokeCall, start: ExecutionStart<'_>) -> Result<String>;

    /// Waits for an execution to complete.
    async fn end(&self, arn: &str) -> Result<InvokeOutcome, InvokeError>;
}

/// The invoke path's reference to the service that runs durable executions. It is empty until that
/// service has started.
#[derive(Debug, Default)]
pub(crate) struct DurableServiceSlot(RwLock<Option<Arc<dyn DurableExecutions>>>);

impl DurableServiceSlot {
    pub(crate) fn set(&self, executions: Option<Arc<dyn DurableExecutions>>) {
        *self.0.write() = executions;
    }

    pub(crate) fn get(&self) -> Result<Arc<dyn DurableExecutions>> {
        let executions = self.0.read();
        let away = || {
            Error::new(
                ErrorCode::Unavailable,
                "The gateway is starting or stopping.",
            )
        };
        executions.clone().ok_or_else(away)
    }

    /// Runs an execution to completion.
    pub(crate) async fn run(&self, call: InvokeCall) -> Result<InvokeOutcome, InvokeError> {
        let executions = self.get().map_err(|_| InvokeError::NoWorker)?;
        let arn = executions.start(&call, ExecutionStart::default()).await;
        let arn = arn.map_err(|_| InvokeError::NoWorker)?;
        executions.end(&arn).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_limits_have_defaults() {
        assert_eq!(DurableLimits::parse("{}"), Ok(DurableLimits::default()));
        assert!(DurableLimits::parse(r#"{"ExecutionTimeout":-1}"#).is_err());
    }
}
