//! The audit log, with a line for each request except invocations. A line has the caller, the
//! operation, the source and the result, but never the content.

use std::net::IpAddr;

use hearth_kit::Caller;
use tracing::info;

use super::url;

/// The status that is logged if the client disconnected before the response. HTTP proxies use the
/// same non-standard code.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// The facts about a request, collected while it is served.
#[derive(Debug, Default)]
pub(crate) struct AuditRecord {
    /// The request's service.
    pub(crate) service: &'static str,
    /// The operation, once it is found.
    pub(crate) operation: Option<&'static str>,
    /// The caller's ARN, once the signature is verified. It is not recorded for invocations.
    pub(crate) caller: Option<String>,
}

impl AuditRecord {
    /// Records the caller for the request's line.
    pub(crate) fn set_caller(&mut self, caller: &Caller) {
        if self.is_written() {
            self.caller = Some(caller.arn());
        }
    }

    fn is_written(&self) -> bool {
        !self.operation.is_some_and(is_unaudited)
    }
}

/// Whether an operation has no line in the log.
pub(super) fn is_unaudited(operation: &str) -> bool {
    INVOCATIONS.contains(&operation)
}

/// The operations that get no audit log line, because they are the bulk of the gateway's traffic.
/// The first two are the requests to REST APIs and HTTP APIs, which have their own access logs.
const INVOCATIONS: [&str; 6] = [
    "ExecuteApi",
    "HttpApi",
    "Invoke",
    "InvokeAsync",
    "InvokeWithResponseStream",
    url::OPERATION,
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
