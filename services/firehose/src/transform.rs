//! The function that transforms records before they are delivered. Source:
//! <https://docs.aws.amazon.com/firehose/latest/dev/data-transformation.html>.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::{Either, select};
use hearth_kit::Context;
use hearth_kit::requests::Invoke;
use serde_json::{Value, json};

/// The maximum total size of the records in one invocation, in bytes. In base64 they must fit
/// Lambda's request limit of 6 MB.
const INVOCATION_MAX_BYTES: usize = 3 << 20;
/// The maximum number of records in one invocation. Each adds an id and a time to the request, and an
/// object to the response, so many small records would exceed the limits of both.
const INVOCATION_MAX_RECORDS: usize = 10_000;
/// The time limit for transforming all records of one S3 object. It leaves time for the rest of the
/// delivery attempt.
const FUNCTION_MAX: Duration = Duration::from_secs(30);
/// The maximum length of an error message. It is limited because each abandoned record carries a
/// copy.
const REASON_MAX_CHARS: usize = 500;

/// A record that the function did not transform.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FailedRecord {
    pub(crate) data: Bytes,
    pub(crate) code: &'static str,
    pub(crate) reason: String,
}

/// The function's output records.
#[derive(Debug, Default)]
pub(crate) struct TransformOutput {
    pub(crate) records: Vec<Bytes>,
    pub(crate) failed: Vec<FailedRecord>,
}

/// The reason why records were not transformed.
#[derive(Debug)]
pub(crate) enum TransformError {
    /// The function failed, does not exist, is throttled or did not respond in time.
    Function(String),
    /// The cluster could not run the function to its end, for example because its workers are full.
    Unavailable(String),
}

impl TransformError {
    fn function(reason: &str) -> Self {
        Self::Function(reason.chars().take(REASON_MAX_CHARS).collect())
    }
}

/// Invokes a Lambda function to transform records. `cx` must act as the stream's IAM role.
pub(crate) async fn transform(
    cx: &Context,
    function: &str,
    stream: &str,
    records: &[Bytes],
) -> Result<TransformOutput, TransformError> {
    let changing = pin!(change(cx, function, stream, records));
    match select(changing, pin!(cx.platform.wait(FUNCTION_MAX))).await {
        Either::Left((changed, _)) => changed,
        Either::Right(_) => {
            let seconds = FUNCTION_MAX.as_secs();
            let reason = format!("The function did not respond within {seconds} s.");
            Err(TransformError::Function(reason))
        }
    }
}

/// Invokes the function with one chunk of records at a time.
async fn change(
    cx: &Context,
    function: &str,
    stream: &str,
    records: &[Bytes],
) -> Result<TransformOutput, TransformError> {
    let mut changed = TransformOutput::default();
    let mut rest = records;
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = rest
            .iter()
            .take(INVOCATION_MAX_RECORDS)
            .take_while(|record| {
                bytes += record.len();
                bytes <= INVOCATION_MAX_BYTES
            });
        let count = fits.count().max(1);
        let (batch, others) = rest.split_at(count.min(rest.len()));
        let event = event(cx, stream, batch).to_string();
        let response = cx.send(&Invoke::new(function, &event)).await;
        let response = response.map_err(|failure| match failure.status {
            500 | 503 => TransformError::Unavailable(failure.message),
            _ => TransformError::function(&failure.message),
        })?;
        let payload = hearth_core::json::from_accepted::<Value>(response.payload.as_bytes());
        let payload = payload.map_err(|error| {
            TransformError::function(&format!("The function's response cannot be read: {error}"))
        })?;
        if response.function_error.is_some() {
            let reason = format!("The function failed: {}", payload["errorMessage"]);
            return Err(TransformError::function(&reason));
        }
        read(batch, &payload, &mut changed);
        rest = others;
    }
    Ok(changed)
}

fn event(cx: &Context, stream: &str, records: &[Bytes]) -> Value {
    let now = cx.platform.unix_ms();
    let records = records.iter().enumerate().map(|(position, record)| {
        json!({
            "recordId": position.to_string(),
            "approximateArrivalTimestamp": now,
            "data": STANDARD.encode(record),
        })
    });
    json!({
        "invocationId": cx.uuid(),
        "deliveryStreamArn": stream,
        "region": &*cx.region,
        "records": records.collect::<Vec<_>>(),
    })
}

/// Classifies the records by the function's response.
fn read(records: &[Bytes], response: &Value, changed: &mut TransformOutput) {
    let responses = response["records"].as_array().into_iter().flatten();
    let responses = responses.filter_map(|one| Some((one["recordId"].as_str()?, one)));
    let responses: BTreeMap<&str, &Value> = responses.collect();
    for (position, record) in records.iter().enumerate() {
        let id = position.to_string();
        let mut failed = |code, reason: &str| {
            changed.failed.push(FailedRecord {
                data: record.clone(),
                code,
                reason: reason.to_owned(),
            });
        };
        let Some(found) = responses.get(id.as_str()) else {
            failed(
                "Lambda.MissingRecordId",
                "The function returned no result for the record.",
            );
            continue;
        };
        let data = found["data"].as_str().map(|data| STANDARD.decode(data));
        match (found["result"].as_str(), data) {
            (Some("Ok"), Some(Ok(data))) => changed.records.push(data.into()),
            (Some("Ok"), _) => {
                failed(
                    "Lambda.JsonProcessingException",
                    "The data of the result is missing or not base64.",
                );
            }
            (Some("Dropped"), _) => {}
            _ => failed(
                "Lambda.ProcessingFailedStatus",
                "ProcessingFailed status set for record",
            ),
        }
    }
}
