//! The metrics of APIs in CloudWatch. Source:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-metrics-and-dimensions.html>

use std::time::Duration;

use hearth_kit::{Context, MetricScope};
use http::StatusCode;

/// A completed request to an API.
#[derive(Clone, Copy, Debug)]
pub struct CompletedRequest<'a> {
    /// The dimension that identifies the API: `ApiName` of a REST API, `ApiId` of an HTTP API.
    pub api: (&'a str, &'a str),
    /// The name of the stage.
    pub stage: &'a str,
    /// The status of the response.
    pub status: StatusCode,
    /// The time of the request, milliseconds since 1970.
    pub started_ms: u64,
}

impl CompletedRequest<'_> {
    /// Records the request's metrics in the API's account.
    pub fn count(self, cx: &Context) {
        let dimensions = [self.api, ("Stage", self.stage)];
        let counted = MetricScope {
            namespace: "AWS/ApiGateway",
            dimensions: &[&dimensions[..1], &dimensions[..]],
        };
        let passed_ms = cx.platform.unix_ms().saturating_sub(self.started_ms);
        let latency_ms = Duration::from_millis(passed_ms).as_secs_f64() * 1_000.0;
        let (client, server) = match self.api.0 {
            "ApiName" => ("4XXError", "5XXError"),
            _ => ("4xx", "5xx"),
        };
        let is = |holds: bool| if holds { 1.0 } else { 0.0 };
        let values = [
            ("Count", "Count", 1.0),
            (client, "Count", is(self.status.is_client_error())),
            (server, "Count", is(self.status.is_server_error())),
            ("Latency", "Milliseconds", latency_ms),
        ];
        cx.count(cx.account(), counted, &values);
    }
}
