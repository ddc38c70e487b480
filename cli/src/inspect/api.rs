//! Calls of Hearth's API, and the members of its responses that the commands show. An absent member
//! has its default value.

use http::{Method, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::text::escape;
use crate::aws_client::AwsClient;

/// An error response.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct ResponseError {
    code: String,
    message: String,
}

/// Whether an error is a response with this code.
pub(super) fn has_code(error: &anyhow::Error, code: &str) -> bool {
    let response = error.downcast_ref::<ResponseError>();
    response.is_some_and(|response| response.code.ends_with(code))
}

pub(super) fn parse<T: DeserializeOwned>(status: StatusCode, body: &str) -> anyhow::Result<T> {
    if status.is_success() {
        return Ok(serde_json::from_str(body)?);
    }
    let error = crate::aws_client::json_body(status, body)?;
    let message = ["message", "Message"]
        .iter()
        .find_map(|name| error[name].as_str());
    anyhow::bail!(ResponseError {
        code: error["__type"].as_str().unwrap_or_default().to_owned(),
        message: message.map_or_else(|| format!("the gateway responded with {status}"), escape),
    })
}

pub(super) async fn call<T: DeserializeOwned>(
    client: &AwsClient,
    operation: &str,
    input: &Value,
) -> anyhow::Result<T> {
    let target = format!("Hearth_20261228.{operation}");
    let headers = [
        ("content-type", "application/x-amz-json-1.1"),
        ("x-amz-target", &target),
    ];
    let (status, body) = client.post("hearth", &headers, input.to_string()).await?;
    parse(status, &body)
}

pub(super) async fn create_link(client: &AwsClient) -> anyhow::Result<SignInLink> {
    let path = hearth_gateway::SIGN_IN_LINK_PATH;
    let (status, body) = client
        .request("hearth", Method::POST, path, String::new())
        .await?;
    parse(status, &body)
}

/// Returns the newest `count` invocations that match `filter`, from at most `pages` pages.
pub(super) async fn list_invocations(
    client: &AwsClient,
    mut filter: Value,
    count: usize,
    pages: usize,
) -> anyhow::Result<InvocationPage> {
    let mut all = InvocationPage::default();
    for _ in 0..pages {
        filter["MaxResults"] = (count - all.invocations.len()).into();
        let page: InvocationPage = call(client, "ListInvocations", &filter).await?;
        all.invocations.extend(page.invocations);
        all.next_token = page.next_token;
        match &all.next_token {
            Some(token) if all.invocations.len() < count => {
                filter["NextToken"] = token.as_str().into()
            }
            Some(_) | None => break,
        }
    }
    Ok(all)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct SignInLink {
    pub(super) url: String,
    pub(super) arn: String,
    pub(super) expiration: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct InvocationPage {
    pub(super) invocations: Vec<Invocation>,
    pub(super) next_token: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Explanation {
    pub(super) invocation: Invocation,
    pub(super) attempts: Vec<Invocation>,
    pub(super) calls: Vec<Call>,
    pub(super) spans: Vec<Span>,
    pub(super) advice: Vec<Advice>,
    pub(super) payload_status: String,
    pub(super) event: Option<Payload>,
    pub(super) response: Option<Payload>,
    pub(super) log_status: String,
    pub(super) log: Vec<LogLine>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Invocation {
    pub(super) request_id: String,
    pub(super) span_id: String,
    pub(super) trace_id: String,
    #[serde(flatten)]
    pub(super) function: FunctionInfo,
    pub(super) start_time_us: u64,
    pub(super) duration_us: u64,
    pub(super) outcome: String,
    pub(super) error: Option<ErrorDetail>,
    pub(super) trigger: Trigger,
    pub(super) phases: Phases,
    pub(super) sandbox: Option<Sandbox>,
    pub(super) skipped: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct FunctionInfo {
    #[serde(rename = "FunctionName")]
    pub(super) name: String,
    pub(super) version: String,
    pub(super) memory_mb: u64,
}

impl Invocation {
    pub(super) fn has_failed(&self) -> bool {
        self.outcome != "Success"
    }

    pub(super) fn end_time_us(&self) -> u64 {
        self.start_time_us.saturating_add(self.duration_us)
    }

    /// Returns the error, or else the outcome, safe for a terminal.
    pub(super) fn result(&self) -> String {
        self.error
            .as_ref()
            .map_or_else(|| escape(&self.outcome), ErrorDetail::text)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ErrorDetail {
    pub(super) type_: String,
    pub(super) message: String,
}

impl ErrorDetail {
    /// Returns the type and the message, safe for a terminal.
    pub(super) fn text(&self) -> String {
        escape(format!("{}: {}", self.type_, self.message).trim_matches([':', ' ']))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Trigger {
    pub(super) type_: String,
    pub(super) source: String,
    pub(super) async_: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Phases {
    pub(super) queue_us: u64,
    pub(super) admission_us: u64,
    pub(super) code_us: u64,
    pub(super) init_us: u64,
    pub(super) run_us: u64,
    pub(super) cpu_throttle_us: u64,
    pub(super) memory_pause_us: u64,
    pub(super) response_us: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Sandbox {
    pub(super) worker_id: String,
    pub(super) cold_start: bool,
    pub(super) cpu_us: Option<u64>,
    pub(super) max_memory_used_mb: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Call {
    pub(super) service: String,
    pub(super) operation: String,
    pub(super) resource: String,
    pub(super) duration_us: u64,
    pub(super) status: u16,
    pub(super) error: Option<ErrorDetail>,
    pub(super) decision: String,
    pub(super) action: String,
    pub(super) role_arn: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Span {
    pub(super) span_id: String,
    pub(super) parent_span_id: String,
    pub(super) name: String,
    pub(super) kind: String,
    pub(super) start_time_us: u64,
    pub(super) duration_us: u64,
    pub(super) failed: bool,
    pub(super) invocation: Option<Invocation>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Advice {
    pub(super) severity: String,
    pub(super) text: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Payload {
    pub(super) text: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct LogLine {
    pub(super) time_us: u64,
    pub(super) message: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Cluster {
    pub(super) cluster_id: String,
    pub(super) leader_id: String,
    pub(super) term: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) capacity: Option<Capacity>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Node {
    pub(super) id: String,
    pub(super) role: String,
    pub(super) address: String,
    pub(super) alive: bool,
    pub(super) draining: bool,
    pub(super) sandboxes: u64,
    pub(super) in_flight: u64,
    #[serde(flatten)]
    pub(super) capacity: Capacity,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Capacity {
    pub(super) used_memory_mb: u64,
    pub(super) charged_memory_mb: u64,
    pub(super) reserved_memory_mb: u64,
    pub(super) free_memory_mb: u64,
    /// Absent unless the node is a worker that reports to the leader.
    pub(super) saturation_percent: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct UnbackedReservationList {
    pub(super) reservations: Vec<UnbackedReservation>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct UnbackedReservation {
    pub(super) message: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct SandboxList {
    pub(super) versions: Vec<VersionSandboxes>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct VersionSandboxes {
    pub(super) function_name: String,
    pub(super) idle: u64,
    pub(super) busy: u64,
    pub(super) starting: u64,
    pub(super) queued: u64,
}
