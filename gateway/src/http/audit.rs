//! The audit log, with a line for each request except invocations. A line has the caller, the
//! operation, the source and the result, but never the content. An authenticated management call
//! also gets a CloudTrail event, which is durable.

use std::net::IpAddr;

use hearth_aws_protocol::model::Operation;
use hearth_aws_protocol::{ApiError, codes};
use hearth_cloudtrail::{ApiCall, AuditBuffer, CallOutcome, WebIdentityUser, is_data_event};
use hearth_core::iam::role_key_from_arn;
use hearth_core::ids::AccountId;
use hearth_iam::{LastUseTracker, OidcProvider};
use hearth_kit::{Caller, Context, Identity, InputMembers, SerializedOutput, Service};
use hearth_sts::IdentityToken;
use http::header::USER_AGENT;
use http::request::Parts;
use tracing::info;

use super::function_calls::FunctionCall;
use super::invoke::VerifiedInvocation;
use super::signed::Signer;
use super::url;
use crate::app::App;

/// The status that is logged if the client disconnected before the response. HTTP proxies use the
/// same non-standard code.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// The details of a request, collected while it is served.
#[derive(Debug, Default)]
pub(crate) struct AuditRecord {
    /// The request's service.
    pub(crate) service: &'static str,
    /// The operation, once it is found.
    pub(crate) operation: Option<&'static str>,
    /// The caller's ARN, once the signature is verified. It is not recorded for invocations.
    pub(crate) caller: Option<String>,
    /// The call for CloudTrail, once it is known to be an authenticated management call.
    pub(crate) call: Option<Box<ApiCall>>,
    /// A call with a web identity that is not verified yet.
    web_call: Option<Box<ApiCall>>,
    /// The call for the record of an invocation, if the caller is a function.
    pub(super) function_call: Option<Box<FunctionCall>>,
}

impl AuditRecord {
    /// Records the caller for the request's line.
    pub(crate) fn set_caller(&mut self, caller: &Caller) {
        if self.is_written() {
            self.caller = Some(caller.arn());
        }
    }

    /// Records the call for its invocation, if the context's caller is a function.
    pub(super) fn observe(&mut self, app: &App, cx: &mut Context, parts: &Parts) {
        self.function_call = FunctionCall::begin(app, &cx.caller, parts);
        if let Some(call) = &self.function_call {
            call.observe(cx);
        }
    }

    /// Records an invocation for the invocation that requests it, if the caller is a function.
    pub(super) fn observe_invocation(&mut self, app: &App, request: &VerifiedInvocation<'_>) {
        self.function_call = FunctionCall::begin(app, &request.caller, request.parts);
        if let (Some(call), [(_, name)]) = (&self.function_call, request.route.labels.as_slice()) {
            call.set_resource("lambda:InvokeFunction", name);
        }
    }

    /// Records that the request was rejected before its signature was verified. An invocation with
    /// a wrong signature then has a line, like one with an unknown key.
    pub(super) fn set_unverified(&mut self, error: &ApiError) {
        if error.status() == http::StatusCode::FORBIDDEN && !self.is_written() {
            self.operation = None;
        }
    }

    /// Starts the CloudTrail event of an authenticated call, unless the operation moves data.
    pub(super) fn begin_call(&mut self, signer: &Signer, operation: &str, parts: &Parts) {
        if is_data_event(self.service, operation) {
            return;
        }
        let mut call = ApiCall::new(signer.caller.clone(), self.service, operation);
        call.access_key_id = Some(signer.access_key_id.clone()).filter(|id| !id.is_empty());
        let agent = parts.headers.get(USER_AGENT);
        call.user_agent = agent.and_then(|agent| Some(agent.to_str().ok()?.to_owned()));
        self.call = Some(Box::new(call));
    }

    /// Records the input of the call.
    pub(super) fn set_input(
        &mut self,
        service: &Service,
        operation: &Operation,
        input: &InputMembers,
    ) {
        let Some(call) = &mut self.call else { return };
        call.set_input(operation, input);
        if service.allows_unsigned(operation.name) {
            // The event belongs to the role's account. It is kept only if the token is verified.
            self.web_call = self
                .call
                .take()
                .and_then(|call| with_web_identity(call, input));
        }
    }

    /// Records the output of the call.
    pub(super) fn set_output(&mut self, operation: &Operation, output: &SerializedOutput) {
        self.call = self.call.take().or_else(|| self.web_call.take());
        if let Some(call) = &mut self.call {
            call.set_output(operation, output);
        }
    }

    /// Records the error of the call.
    pub(super) fn set_error(&mut self, error: &ApiError) {
        if let Some(call) = &mut self.function_call {
            call.set_error(error);
        }
        // STS denies a web identity only after it has verified the token.
        let denied = self
            .web_call
            .take()
            .filter(|_| error.code() == codes::ACCESS_DENIED);
        self.call = self.call.take().or(denied);
        if let Some(call) = &mut self.call {
            call.set_error(error);
        }
    }

    fn is_written(&self) -> bool {
        !self.operation.is_some_and(is_unaudited)
    }
}

/// Attributes a call to the holder of its identity token, in the account of its role.
fn with_web_identity(mut call: Box<ApiCall>, input: &InputMembers) -> Option<Box<ApiCall>> {
    let text = |name: &str| input.named.get(name)?.as_str();
    let (account, _) = role_key_from_arn(text("RoleArn")?)?;
    let token = IdentityToken::parse(text("WebIdentityToken")?)?;
    call.web_identity = Some(WebIdentityUser {
        provider: OidcProvider::arn(&account, OidcProvider::name(token.claim("iss"))),
        subject: token.claim("sub").to_owned(),
    });
    (call.caller.account, call.access_key_id) = (account, None);
    Some(call)
}

impl App {
    /// Adds the event of a completed call to the audit log.
    pub(crate) fn record_call(&self, call: &ApiCall, request_id: &str, status: u16) {
        let exists =
            |id: &AccountId| id == self.auth.root() || self.services.mirror.account(id).is_some();
        let owner = call.foreign_owner(status).filter(exists);
        let outcome = CallOutcome {
            owner: owner.as_ref(),
            event_id: &self.node_env.random.uuid(),
            request_id,
            region: &self.options.region,
            unix_ms: self.unix_ms(),
            status,
        };
        let buffer = self.parts.get::<AuditBuffer>();
        if buffer.is_some_and(|buffer| !buffer.record(call, outcome)) {
            self.admission.metrics.audit_dropped.inc();
        }
    }

    /// Notes the use of a user's access key or of a role, after the signature was verified.
    pub(crate) fn record_use(&self, caller: &Caller, access_key_id: &str, service: &str) {
        let id = match &caller.identity {
            Identity::User { .. } if caller.issued_ms.is_none() => access_key_id,
            Identity::Role { id, .. } => id,
            _ => return,
        };
        if let Some(uses) = self.parts.get::<LastUseTracker>() {
            uses.record(&caller.account, id, service, self.unix_ms());
        }
    }
}

/// Whether an operation has no line in the log.
pub(super) fn is_unaudited(operation: &str) -> bool {
    INVOCATIONS.contains(&operation)
}

/// The operations that get no audit log line, because they are the bulk of the gateway's traffic.
/// The first two are the requests to REST APIs and HTTP APIs, which have their own access logs.
const INVOCATIONS: [&str; 7] = [
    "ExecuteApi",
    "HttpApi",
    "Invoke",
    "InvokeAsync",
    "InvokeWithResponseStream",
    url::OPERATION,
    hearth_lambda_web::INVOKE,
];

/// A request's audit log line. It is written on drop, so a request whose client disconnected has a
/// line too.
#[derive(Debug)]
pub(crate) struct AuditLine {
    pub(crate) record: AuditRecord,
    pub(crate) request_id: String,
    /// The HTTP status of the response, once there is one.
    pub(crate) status: u16,
    source: Option<IpAddr>,
}

impl AuditLine {
    pub(crate) fn new(request_id: String, source: Option<IpAddr>) -> Self {
        Self {
            record: AuditRecord::default(),
            request_id,
            status: CLIENT_CLOSED_REQUEST,
            source,
        }
    }
}

impl Drop for AuditLine {
    fn drop(&mut self) {
        if !self.record.is_written() {
            return;
        }
        let source = self.source.map(|ip| ip.to_canonical().to_string());
        info!(
            target: "hearth::audit",
            request_id = self.request_id,
            caller = self.record.caller.as_deref().unwrap_or("unknown"),
            service = self.record.service,
            operation = self.record.operation.unwrap_or("unknown"),
            source = %source.as_deref().unwrap_or("unknown"),
            status = self.status,
            "control call"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::ServiceRegistry;

    #[test]
    fn requests_at_both_kinds_of_apis_have_no_line() {
        let all = ServiceRegistry::all();
        let frontends = ["apigateway", "apigatewayv2"].map(|client| {
            let service = all.by_client_name(client).unwrap();
            service.frontend().unwrap().name
        });
        assert!(frontends.into_iter().all(is_unaudited), "{frontends:?}");
    }
}
