//! Gives the event source pollers access to this gateway: to pipes, service contexts, and the
//! operator's options for message brokers.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use hearth_core::ids::AccountId;
use hearth_kit::{CallError, Caller, Context, Platform as _, RequestInfo, WorkKind};
use hearth_lambda::sources::{Brokers, PipeBatch, PipeBatchOutcome, SourceSupport};
use serde_json::Value;

use crate::app::App;
use crate::platform;
use crate::web::OutboundClient;

#[derive(Debug)]
struct OfGateway {
    app: Weak<App>,
    brokers: Brokers,
}

/// Lets the readers of event sources reach the services.
pub(crate) fn connect(app: &Arc<App>) {
    let support = OfGateway {
        app: Arc::downgrade(app),
        brokers: Brokers {
            options: app.options.brokers.clone(),
            reach_private: app.options.apis_reach_private,
        },
    };
    app.lambda.events.set_support(Arc::new(support));
}

#[async_trait]
impl SourceSupport for OfGateway {
    async fn pass(&self, batch: PipeBatch<'_>) -> PipeBatchOutcome {
        let Some(cx) = self.context(batch.account, batch.trace_id) else {
            return PipeBatchOutcome::Rejected("the gateway is shutting down".to_owned());
        };
        match hearth_pipes::pass(
            &cx.for_work(WorkKind::Background),
            batch.pipe,
            batch.records,
        )
        .await
        {
            Ok(outcomes) => PipeBatchOutcome::Done(outcomes),
            Err(failure) => {
                // Only the message of an access denial is logged, because other messages may quote
                // the tenant's events.
                let cause = if failure.code.contains("AccessDenied") {
                    failure.to_string()
                } else {
                    format!("{} {}", failure.code, error_type(&failure))
                };
                if failure.is_retryable() {
                    PipeBatchOutcome::Rejected(cause)
                } else {
                    PipeBatchOutcome::Failed(cause)
                }
            }
        }
    }

    fn brokers(&self) -> &Brokers {
        &self.brokers
    }

    async fn check_servers(&self, servers: &[String]) -> Result<(), String> {
        let app = self.app.upgrade().ok_or("the gateway is shutting down")?;
        let checked = async {
            OutboundClient::ready(&app)
                .await?
                .check_servers(servers.to_vec())
                .await
        };
        checked.await.map_err(|failure| failure.message)
    }

    fn context(&self, account: &AccountId, trace_id: &str) -> Option<Context> {
        let app = self.app.upgrade()?;
        let request = RequestInfo {
            id: app.node_env.random.uuid(),
            origin: format!("http://{}", app.address()),
            trace_id: trace_id.to_owned(),
            ..RequestInfo::default()
        };
        Some(platform::context(
            &app,
            &Caller::anonymous(account.clone()),
            request,
        ))
    }
}

/// Returns only the type of a function's error. The message and stack trace are private to the
/// account, so they appear only in the pipe's log.
fn error_type(failure: &CallError) -> String {
    // Harmless: a function's error need not be JSON, and then has no type.
    let payload: Value = hearth_core::json::from_str(&failure.message).unwrap_or(Value::Null);
    let kind = payload["errorType"].as_str().unwrap_or_default();
    kind.chars().take(100).collect()
}
