//! The documents sent to a function's destinations when an event completes: invocation records for
//! destinations, and message attributes for dead-letter queues. Sending, and each service's
//! envelope, are implemented elsewhere.

use std::borrow::Cow;

use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::ids::{UnixMs, Version, timestamp};
use hearth_core::limits::DEAD_LETTER_MESSAGE_MAX_BYTES;
use hearth_core::name::FunctionName;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::retry::CompletionCondition;

/// The `source` field of the events that are sent to an event bus destination.
pub const BUS_SOURCE: &str = "lambda";

/// Returns the `detail-type` of events for an event bus.
pub fn bus_detail_type(condition: CompletionCondition) -> &'static str {
    if condition.is_failure() {
        "Lambda Function Invocation Result - Failure"
    } else {
        "Lambda Function Invocation Result - Success"
    }
}

/// The final outcome of an asynchronous invocation, from which its invocation record is built.
#[derive(Clone, Copy, Debug)]
pub struct Invocation<'a> {
    /// The time at which the event completed.
    pub at: UnixMs,
    /// Id of the request, the same for all attempts.
    pub request_id: &'a str,
    /// ARN of the function, with the qualifier of the request.
    pub function_arn: &'a str,
    /// Why the event completed.
    pub condition: CompletionCondition,
    /// The number of attempts that counted toward the retry limit, including the last one. Zero:
    /// the event was never tried.
    pub attempts: u32,
    /// The payload with which the function was invoked. The record includes it as the request
    /// payload.
    pub payload: &'a [u8],
    /// The last response of the function, if it ever ran.
    pub response: Option<Response<'a>>,
}

/// A function's response.
#[derive(Clone, Copy, Debug)]
pub struct Response<'a> {
    /// The version that ran.
    pub executed_version: Version,
    /// The kind of function error: `Unhandled` if the function failed, otherwise `None`.
    pub function_error: Option<&'a str>,
    pub payload: &'a [u8],
}

/// Status of every function response, failed or not: "Function errors are HTTP 200".
const STATUS_OK: u16 = 200;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Record<'a> {
    version: &'static str,
    timestamp: String,
    request_context: RequestContext<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_payload: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_context: Option<ResponseContext<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_payload: Option<Box<RawValue>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RequestContext<'a> {
    request_id: &'a str,
    function_arn: &'a str,
    condition: &'static str,
    approximate_invoke_count: u32,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ResponseContext<'a> {
    status_code: u16,
    executed_version: Version,
    #[serde(skip_serializing_if = "Option::is_none")]
    function_error: Option<&'a str>,
}

impl Invocation<'_> {
    /// Returns the invocation record, JSON. Empty fields are omitted: `functionError` of a success,
    /// and the whole response if there was none.
    pub fn record(&self) -> Result<String> {
        let response = self.response.as_ref();
        let response_result = response.map(|r| embedded(r.payload)).transpose()?;
        self.record_with(Some(embedded(self.payload)?), response_result)
    }

    /// Returns the record without the event and the response. "If the combined size of the function
    /// request and response payload exceeds the limit, Lambda will drop the payload when sending
    /// `OnFailure` event to the destination."
    pub fn record_without_payloads(&self) -> Result<String> {
        self.record_with(None, None)
    }

    fn record_with(
        &self,
        request_payload: Option<Box<RawValue>>,
        response_payload: Option<Box<RawValue>>,
    ) -> Result<String> {
        let record = Record {
            version: "1.0",
            timestamp: timestamp(self.at.0),
            request_context: RequestContext {
                request_id: self.request_id,
                function_arn: self.function_arn,
                condition: self.condition.as_str(),
                approximate_invoke_count: self.attempts,
            },
            request_payload,
            response_context: self.response.as_ref().map(|response| ResponseContext {
                status_code: STATUS_OK,
                executed_version: response.executed_version,
                function_error: response.function_error,
            }),
            response_payload,
        };
        serde_json::to_string(&record).map_err(|error| unwritable(&error))
    }
}

/// Converts a payload to a JSON value for an invocation record, preserving numbers exactly as they
/// were written. A payload that is not JSON becomes a string, and an empty one becomes null.
fn embedded(payload: &[u8]) -> Result<Box<RawValue>> {
    if payload.is_empty() {
        return to_raw_value(&()).map_err(|error| unwritable(&error));
    }
    // Harmless: any other payload is embedded as a string.
    if let Ok(json) = serde_json::from_slice::<&RawValue>(payload) {
        return Ok(json.to_owned());
    }
    to_raw_value(&String::from_utf8_lossy(payload)).map_err(|error| unwritable(&error))
}

fn unwritable(error: &serde_json::Error) -> Error {
    let text = format!("an invocation record cannot be written: {error}");
    Error::new(ErrorCode::Internal, text)
}

/// Returns a text that queues and topics accept, with a placeholder for each character that they
/// reject: "#x9 | #xA | #xD | #x20 to #xD7FF | #xE000 to #xFFFD | #x10000 to #x10FFFF" are allowed.
pub fn sanitize_for_message(text: &str) -> Cow<'_, str> {
    let is_rejected = |c: char| matches!(c, '\0'..='\u{8}' | '\u{b}' | '\u{c}' | '\u{e}'..='\u{1f}' | '\u{fffe}' | '\u{ffff}');
    if text.contains(is_rejected) {
        Cow::Owned(text.replace(is_rejected, "\u{fffd}"))
    } else {
        Cow::Borrowed(text)
    }
}

/// Returns the key of the object for a bucket: `aws/lambda/async/<function>/<day>/<time>-<random>`.
pub fn object_key(function: &FunctionName, at: UnixMs, random: &str) -> String {
    // Split the timestamp, which has the form 2019-11-24T21:52:47.333Z, into the parts of the
    // object key.
    let time = timestamp(at.0);
    let (day, time) = time.split_once('T').unwrap_or_default();
    let seconds = time.split('.').next().unwrap_or_default().replace(':', ".");
    let folder = day.replace('-', "/");
    format!("aws/lambda/async/{function}/{folder}/{day}T{seconds}-{random}")
}

/// The error details that are attached to an event when it is sent to a dead-letter queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// "RequestID (String): The ID of the invocation request."
    pub request_id: String,
    /// "ErrorCode (Number): The HTTP status code." For a function error, this is the status of the
    /// invocation's response.
    pub error_code: u16,
    /// "ErrorMessage (String): The first 1 KB of the error message."
    pub error_message: String,
}

/// One attribute of a message, as SQS and SNS have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageAttribute {
    pub name: &'static str,
    /// Data type: `String` or `Number`.
    pub data_type: &'static str,
    /// `StringValue` of the attribute.
    pub value: String,
}

impl DeadLetter {
    /// Returns the dead letter of an event that failed permanently with a function error.
    /// `response` is the function's last response.
    pub fn from_function_error(request_id: &str, response: &[u8]) -> Self {
        #[derive(serde::Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Failure {
            error_message: String,
        }
        let message = match hearth_core::json::from_slice::<Failure>(response) {
            Ok(failure) => failure.error_message,
            // Harmless: a runtime may report a failure in any format, so all of it is used.
            Err(_) => String::from_utf8_lossy(response).into_owned(),
        };
        Self::new(request_id, STATUS_OK, &message)
    }

    /// Returns the dead letter of an event that failed without running its function. It has the
    /// status and text that a client would have received.
    pub fn new(request_id: &str, error_code: u16, message: &str) -> Self {
        let message = sanitize_for_message(first_kb(message));
        // Truncate again, because sanitizing may have replaced characters with longer placeholders.
        let retained = first_kb(&message);
        // Replace an empty message, because SQS rejects attributes with an empty value.
        let retained = if retained.is_empty() {
            "Unknown"
        } else {
            retained
        };
        Self {
            request_id: request_id.to_owned(),
            error_code,
            error_message: retained.to_owned(),
        }
    }

    /// Returns the attributes of the message. The message's body is the event as it was sent.
    pub fn attributes(&self) -> [MessageAttribute; 3] {
        let attribute = |name, data_type, value| MessageAttribute {
            name,
            data_type,
            value,
        };
        [
            attribute("RequestID", "String", self.request_id.clone()),
            attribute("ErrorCode", "Number", self.error_code.to_string()),
            attribute("ErrorMessage", "String", self.error_message.clone()),
        ]
    }
}

fn first_kb(message: &str) -> &str {
    let end = message.floor_char_boundary(DEAD_LETTER_MESSAGE_MAX_BYTES);
    message.get(..end).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARN: &str = "arn:aws:lambda:eu-west-1:123456789012:function:f:$LATEST";

    fn invocation(
        condition: CompletionCondition,
        response: Option<Response<'_>>,
    ) -> Invocation<'_> {
        Invocation {
            at: UnixMs(1_574_632_367_333),
            request_id: "8ea123e4",
            function_arn: ARN,
            condition,
            attempts: u32::from(response.is_some()) * 3,
            payload: br#"{"big":12345678901234567890, "f":1.10}"#,
            response,
        }
    }

    fn response<'a>(function_error: Option<&'a str>, payload: &'a [u8]) -> Option<Response<'a>> {
        Some(Response {
            executed_version: Version::Latest,
            function_error,
            payload,
        })
    }

    fn head(condition: &str, count: u32) -> String {
        format!(
            r#"{{"version":"1.0","timestamp":"2019-11-24T21:52:47.333Z","requestContext":{{"requestId":"8ea123e4","functionArn":"{ARN}","condition":"{condition}","approximateInvokeCount":{count}}},"requestPayload":{{"big":12345678901234567890, "f":1.10}}"#
        )
    }

    /// The expected fields and their order come from records that AWS produced.
    #[test]
    fn records_are_as_aws_writes_them() {
        let failed = br#"{"errorMessage":"no","errorType":"Exception"}"#;
        let table = [
            (
                invocation(CompletionCondition::Success, response(None, b"null")),
                head("Success", 3)
                    + r#","responseContext":{"statusCode":200,"executedVersion":"$LATEST"},"responsePayload":null}"#,
            ),
            (
                invocation(
                    CompletionCondition::RetriesExhausted,
                    response(Some("Unhandled"), failed),
                ),
                head("RetriesExhausted", 3)
                    + r#","responseContext":{"statusCode":200,"executedVersion":"$LATEST","functionError":"Unhandled"},"responsePayload":{"errorMessage":"no","errorType":"Exception"}}"#,
            ),
            (
                invocation(CompletionCondition::EventAgeExceeded, None),
                head("EventAgeExceeded", 0) + "}",
            ),
            (
                invocation(CompletionCondition::ZeroReservedConcurrency, None),
                head("ZeroReservedConcurrency", 0) + "}",
            ),
        ];
        for (invocation, expected) in table {
            assert_eq!(invocation.record().as_deref(), Ok(expected.as_str()));
        }
    }

    #[test]
    fn without_payloads_a_record_says_all_the_rest() {
        let failed = response(Some("Unhandled"), b"{}");
        let invocation = invocation(CompletionCondition::RetriesExhausted, failed);
        let head = head("RetriesExhausted", 3);
        let (context, _) = head.split_once(r#","requestPayload""#).unwrap();
        let expected = format!(
            r#"{context},"responseContext":{{"statusCode":200,"executedVersion":"$LATEST","functionError":"Unhandled"}}}}"#
        );
        assert_eq!(invocation.record_without_payloads(), Ok(expected));
    }

    #[test]
    fn objects_are_filed_by_day() {
        let name = "my-function".parse().unwrap();
        assert_eq!(
            object_key(&name, UnixMs(1_574_632_367_333), "8ea1"),
            "aws/lambda/async/my-function/2019/11/24/2019-11-24T21.52.47-8ea1"
        );
    }

    #[test]
    fn invalid_json_becomes_a_string_and_an_empty_payload_null() {
        let table: [(&[u8], &str); 5] = [
            (b"", "null"),
            (b"[1]", "[1]"),
            (b"plain \"text\"", r#""plain \"text\"""#),
            (b"{} {}", r#""{} {}""#),
            (b"\xff", "\"\u{fffd}\""),
        ];
        for (payload, expected) in table {
            let json = embedded(payload).expect("text can be written");
            assert_eq!(json.get(), expected);
        }
    }

    #[test]
    fn attributes_of_dead_letters_are_as_aws_sends_them() {
        let output =
            |letter: DeadLetter| letter.attributes().map(|a| (a.name, a.data_type, a.value));
        let expected = |code: &str, message: &str| {
            [
                ("RequestID", "String", "r".to_owned()),
                ("ErrorCode", "Number", code.to_owned()),
                ("ErrorMessage", "String", message.to_owned()),
            ]
        };
        let of = |response: &[u8]| output(DeadLetter::from_function_error("r", response));
        let reply = br#"{"errorMessage":"Test exception","errorType":"Exception"}"#;
        assert_eq!(of(reply), expected("200", "Test exception"));
        assert_eq!(of(b"\"as it likes\""), expected("200", "\"as it likes\""));
        assert_eq!(of(b""), expected("200", "Unknown"));
        let throttled = DeadLetter::new("r", 429, "Rate Exceeded.");
        assert_eq!(output(throttled), expected("429", "Rate Exceeded."));
    }

    #[test]
    fn a_long_message_is_cut_between_characters() {
        let letter = DeadLetter::new("r", 200, &"\u{20ac}".repeat(400));
        assert_eq!(letter.error_message, "\u{20ac}".repeat(341));
    }

    #[test]
    fn characters_that_queues_reject_are_marked() {
        assert_eq!(
            sanitize_for_message("\t\r\n \u{7f}\u{fffd}\u{10ffff}"),
            "\t\r\n \u{7f}\u{fffd}\u{10ffff}"
        );
        let letter = DeadLetter::new("r", 200, "\u{1b}[31mred\0\u{ffff}");
        assert_eq!(letter.error_message, "\u{fffd}[31mred\u{fffd}\u{fffd}");
        let letter = DeadLetter::new("r", 200, &"\u{1b}".repeat(2_000));
        assert_eq!(letter.error_message, "\u{fffd}".repeat(341));
    }

    #[test]
    fn the_detail_type_names_success_or_failure() {
        for condition in [
            CompletionCondition::RetriesExhausted,
            CompletionCondition::EventAgeExceeded,
            CompletionCondition::ZeroReservedConcurrency,
        ] {
            assert!(bus_detail_type(condition).ends_with("Failure"));
        }
        assert!(bus_detail_type(CompletionCondition::Success).ends_with("Success"));
    }
}
