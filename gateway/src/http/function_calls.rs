//! The records of functions' calls to AWS services. AWS's SDKs forward the trace header of the
//! running invocation, so no function needs instrumentation.

use std::sync::{Arc, OnceLock};

use hearth_aws_protocol::ApiError;
use hearth_core::policy::DenialMessage;
use hearth_kit::{AccessQuery, Caller, Context, Identity, PermissionEvaluator, Permissions};
use hearth_records::{CallRecord, Decision, ErrorSummary, Record, RecordClass, TraceHeader};
use hearth_routing::{FunctionKey, VersionEntry};
use http::StatusCode;
use http::request::Parts;

use super::audit::AuditLine;
use super::invoke::trace;
use crate::app::App;

/// The longest recorded name of a resource, an action or an operation.
const NAME_MAX_BYTES: usize = 512;

/// An action on a resource that IAM evaluated.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AccessCheck {
    action: String,
    resource: String,
}

fn shorten(text: &str) -> String {
    text[..text.floor_char_boundary(NAME_MAX_BYTES)].to_owned()
}

impl AccessCheck {
    fn new(action: &str, resource: &str) -> Self {
        Self {
            action: shorten(action),
            resource: shorten(resource),
        }
    }
}

/// A function's call that is in progress.
#[derive(Debug)]
pub(crate) struct FunctionCall {
    version: Arc<VersionEntry>,
    trace_header: String,
    /// The operation of a request that is proxied to a storage server.
    operation: Option<String>,
    first_check: Arc<OnceLock<AccessCheck>>,
    denial: Option<AccessCheck>,
    error: Option<ErrorSummary>,
}

impl FunctionCall {
    /// Starts the record of a call, if the caller is a function. The session of an execution role
    /// has the name of its function.
    pub(super) fn begin(app: &App, caller: &Caller, parts: &Parts) -> Option<Box<Self>> {
        let Identity::Role { session, .. } = &caller.identity else {
            return None;
        };
        let key = FunctionKey::new(&caller.account, &session.parse().ok()?);
        let function = app.functions.catalog.find(&key)?;
        let target = parts.headers.get("x-amz-target");
        let target = target.and_then(|target| target.to_str().ok()?.rsplit_once('.'));
        Some(Box::new(Self {
            version: function.version_with_role(&caller.role_arn()?)?,
            trace_header: trace(&parts.headers).id.to_owned(),
            operation: target.map(|(_, operation)| shorten(operation)),
            first_check: Arc::default(),
            denial: None,
            error: None,
        }))
    }

    /// Makes a context report the first resource that it authorizes.
    pub(super) fn observe(&self, cx: &mut Context) {
        cx.permissions = Permissions::from_evaluator(ObservedPermissions {
            permissions: cx.permissions.clone(),
            first_check: Arc::clone(&self.first_check),
        });
    }

    /// Sets the resource of a call that is authorized without a context.
    pub(super) fn set_resource(&self, action: &str, resource: &str) {
        self.first_check
            .get_or_init(|| AccessCheck::new(action, resource));
    }

    /// Notes the error. Only the message of a denial is kept, because others may quote secrets.
    pub(super) fn set_error(&mut self, error: &ApiError) {
        let name = error.code().name;
        let is_denial = error.status() == StatusCode::FORBIDDEN || name.contains("AccessDenied");
        if is_denial {
            let stated = DenialMessage::parse(error.message());
            let stated = stated.map(|denial| AccessCheck::new(denial.action, denial.resource));
            self.denial = stated.or_else(|| self.first_check.get().cloned());
        }
        self.error = Some(ErrorSummary::new(
            name,
            if is_denial { error.message() } else { "" },
        ));
    }

    /// Records the completed call, if the budget of its class allows.
    pub(super) fn finish(self, app: &App, line: &AuditLine, started_us: u64) {
        let header = TraceHeader::parse(&self.trace_header);
        let is_sampled = header.sampled == Some(true);
        let class = match (&self.denial, line.status) {
            (Some(_), _) => RecordClass::DeniedCall,
            (None, 400..) => RecordClass::FailedCall,
            (None, _) if is_sampled => RecordClass::TracedCall,
            (None, _) => RecordClass::Call,
        };
        let (clock, version) = (&app.node_env.clock, &self.version);
        let now_us = clock.monotonic_us();
        if !version.telemetry.records.admit(class, now_us) {
            return;
        }
        let check = self.denial.as_ref().or_else(|| self.first_check.get());
        let modeled = line
            .record
            .operation
            .filter(|name| *name != super::proxy::OPERATION);
        let action = self.first_check.get().or(check);
        let action = action.and_then(|check| Some(check.action.split_once(':')?.1));
        let operation = modeled.or(self.operation.as_deref()).or(action);
        let duration_us = now_us.saturating_sub(started_us);
        let mut trace = header.context(app.node_env.random.u64(), is_sampled);
        if header.parent.is_none() {
            // This gateway generated the header. The init phase has none to forward.
            trace.trace_id.clear();
        }
        let record = CallRecord {
            trace,
            function_name: version.key.function.to_string(),
            role_arn: version.role.clone(),
            request_id: line.request_id.clone(),
            service: line.record.service.to_owned(),
            operation: operation.unwrap_or("Unknown").to_owned(),
            resource: check.map(|check| check.resource.clone()),
            start_time_us: clock.unix_us().saturating_sub(duration_us),
            duration_us,
            status: line.status,
            error: self.error,
            decision: self
                .denial
                .map_or(Decision::Allowed, |check| Decision::Denied {
                    action: check.action,
                }),
        };
        let (account, stream) = (&version.key.account, &version.telemetry.stream);
        app.functions
            .invoker
            .records()
            .push(account, stream, Record::Call(Box::new(record)));
    }
}

struct ObservedPermissions {
    permissions: Permissions,
    first_check: Arc<OnceLock<AccessCheck>>,
}

impl PermissionEvaluator for ObservedPermissions {
    fn check(&self, query: &AccessQuery<'_>) -> Result<(), ApiError> {
        self.first_check
            .get_or_init(|| AccessCheck::new(query.action, query.resource));
        self.permissions.check_access(query)
    }

    fn resource_policy_allows(&self, query: &AccessQuery<'_>) -> bool {
        self.permissions.resource_policy_allows(query)
    }
}
