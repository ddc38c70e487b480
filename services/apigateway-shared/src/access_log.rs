//! Access logs: one line for each request, in the format of the stage. Lines are buffered in memory
//! for a second, and then sent to the stage's log group as a batch. They are lost if the gateway
//! dies in that second. Source:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/set-up-logging.html>

use std::collections::BTreeMap;
use std::time::Duration;

use hearth_core::ids::AccountId;
use hearth_kit::requests::{LogEvent, PutLogEvents};
use hearth_kit::{BackgroundTaskFuture, CallError, Context, Error, WorkKind};
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tracing::warn;

use crate::roles::assume_role;

/// How long lines are buffered.
const GATHER: Duration = Duration::from_secs(1);
/// The maximum bytes of buffered lines per gateway. Further lines are dropped and counted.
const WAITING_MAX_BYTES: usize = 8 << 20;
/// The maximum bytes and lines per request: "The maximum batch size is 1,048,576 bytes", "The
/// maximum number of log events in a batch is 10,000".
const BATCH_MAX: (usize, usize) = (512 << 10, 5_000);
/// The maximum size of a line, in bytes. The limit is Hearth's own.
const LINE_MAX_BYTES: usize = 64 << 10;
/// The estimated overhead per line, in bytes.
const LINE_OVERHEAD: usize = 64;

/// The destination of log lines: the account, the log group, the stream, and the role that writes
/// them.
type LogDestination = (AccountId, String, String, Option<String>);
/// The time of a line in milliseconds since 1970, and its text.
type Line = (u64, String);

#[derive(Debug, Default)]
struct LineBuffer {
    lines: BTreeMap<LogDestination, Vec<Line>>,
    bytes: usize,
    dropped: u64,
}

/// The access log lines buffered at a gateway.
#[derive(Debug, Default)]
pub struct AccessLogs(Mutex<LineBuffer>);

impl AccessLogs {
    fn waiting(&self) -> MutexGuard<'_, LineBuffer> {
        self.0.lock()
    }

    /// Adds a line. `destination` is the ARN of a log group of the API's account, and `stream` the
    /// name of the log stream. `role` is the account's CloudWatch role.
    pub fn add(
        &self,
        cx: &Context,
        destination: &str,
        stream: &str,
        role: Option<String>,
        mut text: String,
    ) {
        let Some(group) = group_name(destination) else {
            return;
        };
        if text.len() > LINE_MAX_BYTES {
            text.truncate(text.floor_char_boundary(LINE_MAX_BYTES));
        }
        let destination = (
            cx.account().clone(),
            group.to_owned(),
            stream.to_owned(),
            role,
        );
        let mut waiting = self.waiting();
        let bytes = text.len() + LINE_OVERHEAD;
        if waiting.bytes + bytes > WAITING_MAX_BYTES {
            waiting.dropped += 1;
            return;
        }
        waiting.bytes += bytes;
        let line = (cx.platform.unix_ms(), text);
        waiting.lines.entry(destination).or_default().push(line);
    }

    /// Sends all buffered lines to their log groups.
    pub async fn flush(&self, cx: &Context) {
        let LineBuffer { lines, dropped, .. } = std::mem::take(&mut *self.waiting());
        if dropped > 0 {
            warn!(dropped, "lines of access logs were dropped");
        }
        for (destination, mut lines) in lines {
            // "The log events in the batch must be in chronological order".
            lines.sort_by_key(|(at, _)| *at);
            for batch in batches(lines) {
                if let Err(error) = put(cx, &destination, &batch).await {
                    let lines = batch.len();
                    warn!(group = destination.1, lines, %error, "an access log was not written");
                }
            }
        }
    }
}

fn group_name(destination: &str) -> Option<&str> {
    let (_, name) = destination.split_once(":log-group:")?;
    Some(name.trim_end_matches(":*"))
}

/// Checks that the caller may send a stage's access log to a destination. Without a role the
/// platform writes the lines, so the caller must be allowed to write them too, or to set up a log
/// delivery as on AWS.
///
/// # Errors
/// The caller's policies allow neither.
pub fn authorize_destination(cx: &Context, destination: &str) -> Result<(), Error> {
    let Some(group) = group_name(destination) else {
        return Ok(());
    };
    let arn = cx.arn("logs", &format!("log-group:{group}:*"));
    let allowed = cx.permissions.check("logs:PutLogEvents", &arn);
    allowed.or_else(|_| cx.permissions.check("logs:CreateLogDelivery", "*"))
}

/// Periodically flushes this gateway's buffered lines.
pub fn work(cx: Context) -> BackgroundTaskFuture {
    Box::pin(async move {
        loop {
            cx.platform.tick(GATHER).await;
            cx.part::<AccessLogs>().flush(&cx).await;
        }
    })
}

/// Splits lines into batches that fit in one request.
fn batches(lines: Vec<Line>) -> Vec<Vec<LogEvent>> {
    let (mut all, mut bytes) = (Vec::new(), usize::MAX);
    for (at, text) in lines {
        let last: Option<&mut Vec<LogEvent>> = all.last_mut();
        let size = text.len() + LINE_OVERHEAD;
        let event = LogEvent {
            timestamp: at,
            message: text,
        };
        bytes = bytes.saturating_add(size);
        match last.filter(|last| bytes <= BATCH_MAX.0 && last.len() < BATCH_MAX.1) {
            Some(last) => last.push(event),
            None => {
                all.push(vec![event]);
                bytes = size;
            }
        }
    }
    all
}

/// Writes lines to a stream, which is created if it is missing.
async fn put(
    cx: &Context,
    (account, group, stream, role): &LogDestination,
    lines: &[LogEvent],
) -> Result<(), CallError> {
    // All accounts share this writer, so it must not wait for one.
    let cx = cx.in_account(account).for_work(WorkKind::Maintenance);
    let cx = match role {
        Some(role) => assume_role(&cx, role)?,
        // Without a role, write as the service itself. This is safe because `authorize_destination`
        // checked the permissions of the caller that chose the log group.
        None => {
            let streams = cx.arn("logs", &format!("log-group:{group}:*"));
            let actions = &["logs:CreateLogStream", "logs:PutLogEvents"];
            cx.service_linked(crate::roles::PRINCIPAL, actions, &streams)
        }
    };
    let request = PutLogEvents {
        log_group_name: group,
        log_stream_name: stream,
        log_events: lines,
    };
    cx.put_log_events(&request).await
}

/// Returns the line of a request. `variable` returns the value of a variable of `$context`. An
/// unknown one is a dash.
pub fn line(format: &str, variable: impl Fn(&str) -> Option<String>) -> String {
    let mut line = String::new();
    let mut rest = format;
    while line.len() <= LINE_MAX_BYTES
        && let Some((before, after)) = rest.split_once("$context.")
    {
        let is_name = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
        let end = after.find(|letter| !is_name(letter)).unwrap_or(after.len());
        let name = after[..end].trim_end_matches(['.', '-']);
        line.push_str(before);
        let value = variable(name).filter(|value| !value.is_empty());
        line.push_str(value.as_deref().unwrap_or("-"));
        rest = &after[name.len()..];
    }
    line + rest
}

/// Returns a variable by its path in an object: `identity.sourceIp`.
pub fn member(context: &Value, name: &str) -> Option<String> {
    match context.pointer(&format!("/{}", name.replace('.', "/")))? {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn repeated_variables_do_not_multiply_a_long_value() {
        let format = "$context.a ".repeat(5_000);
        let line = line(&format, |_| Some("x".repeat(30_000)));
        assert!(line.len() < 3 * LINE_MAX_BYTES);
    }

    #[test]
    fn a_line_has_the_form_of_the_stage() {
        let context = json!({ "a": { "b": "x" }, "status": 200, "none": null });
        let line = |format| line(format, |name| member(&context, name));
        for (format, expected) in [
            (r#"{"b":"$context.a.b"}"#, r#"{"b":"x"}"#),
            ("$context.status $context.none $context.c.", "200 - -."),
            ("$context.a.b-$context.status", "x-200"),
            ("plain $", "plain $"),
        ] {
            assert_eq!(line(format), expected, "{format}");
        }
    }

    #[test]
    fn batches_have_the_size_of_a_request() {
        let lines = |count, length| vec![(1, "x".repeat(length)); count];
        let sizes = |lines| batches(lines).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(lines(0, 1)), [0; 0]);
        assert_eq!(sizes(lines(5_001, 1)), [5_000, 1]);
        assert_eq!(sizes(lines(20, 60_000)), [8, 8, 4]);
    }
}
