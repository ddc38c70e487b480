//! The rules for receivers of messages: protocols and their endpoints.

use hearth_core::Arn;
use hearth_core::ids::AccountId;
use hearth_kit::Error;

use crate::invalid;
use crate::model::codes;

/// The protocols that Hearth cannot deliver to, each with the reason. Subscriptions with these
/// protocols are accepted, so that templates which have them can be deployed, but their messages go
/// only to dead-letter queues.
const UNREACHABLE: [(&str, &str); 4] = [
    (
        "application",
        "Hearth does not send mobile push notifications",
    ),
    ("email", "Hearth does not send email"),
    ("email-json", "Hearth does not send email"),
    ("sms", "Hearth does not send text messages"),
];

/// Returns the reason why messages cannot reach the receivers of a protocol.
pub(crate) fn unreachable(protocol: &str) -> Option<&'static str> {
    let found = UNREACHABLE.iter().find(|(name, _)| *name == protocol);
    found.map(|(_, why)| *why)
}

/// Whether a protocol reaches HTTP endpoints.
pub(crate) fn is_web(protocol: &str) -> bool {
    matches!(protocol, "http" | "https")
}

/// Checks a receiver. Returns whether it needs no confirmation, because the subscriber owns it.
///
/// # Errors
/// No such receiver can get messages of the topic.
pub(crate) fn check(
    protocol: &str,
    endpoint: &str,
    is_fifo: bool,
    subscriber: &AccountId,
) -> Result<bool, Error> {
    let owned = |service: &str, text: &str| {
        let parts = Arn::parse_for(service, endpoint);
        let parts = parts.filter(|parts| !parts.resource.is_empty());
        parts.ok_or_else(|| invalid(text))
    };
    let is_trusted = match protocol {
        "sqs" => {
            let queue = owned("sqs", "SQS endpoint ARN")?;
            if queue.resource.ends_with(".fifo") && !is_fifo {
                let text = "Invalid parameter: Endpoint Reason: FIFO SQS Queues can not be subscribed to standard SNS topics";
                return Err(invalid(text));
            }
            queue.account == subscriber.as_str()
        }
        _ if is_fifo => {
            let text =
                format!("Protocol Reason: FIFO topics deliver only to queues, not to {protocol}");
            return Err(invalid(text));
        }
        "lambda" => owned("lambda", "Lambda endpoint ARN")?.account == subscriber.as_str(),
        "http" | "https" => {
            let host = endpoint
                .strip_prefix(protocol)
                .and_then(|rest| rest.strip_prefix("://"));
            let is_valid = host.is_some_and(|host| !host.is_empty());
            if !is_valid || endpoint.parse::<http::Uri>().is_err() {
                return Err(invalid("Endpoint must match the specified protocol"));
            }
            false
        }
        "email" | "email-json" => match endpoint.split_once('@') {
            Some((name, host)) if !name.is_empty() && !host.is_empty() => false,
            _ => return Err(invalid("Email address")),
        },
        "sms" if !is_phone(endpoint) => {
            let text = format!("Invalid SMS endpoint: {endpoint}");
            return Err(Error::new(codes::INVALID_PARAMETER, text));
        }
        "sms" => true,
        "application" => {
            let device = owned("sns", "Application endpoint arn invalid")?;
            let is_device = device.resource.starts_with("endpoint/");
            is_device
                .then_some(true)
                .ok_or_else(|| invalid("Application endpoint arn invalid"))?
        }
        "firehose" => {
            let stream = owned("firehose", "Firehose endpoint ARN")?;
            if !stream.resource.starts_with("deliverystream/") {
                return Err(invalid("Firehose endpoint ARN"));
            }
            stream.account == subscriber.as_str()
        }
        other => {
            let text = format!("Amazon SNS does not support this protocol string: {other}");
            return Err(invalid(text));
        }
    };
    Ok(is_trusted)
}

/// Whether a string is a phone number. Single separators may appear between its digits.
fn is_phone(text: &str) -> bool {
    let digits = text.strip_prefix('+').unwrap_or(text);
    let are_apart = digits
        .as_bytes()
        .windows(2)
        .all(|pair| pair.iter().any(u8::is_ascii_digit));
    let is_number = |byte: u8| byte.is_ascii_digit() || matches!(byte, b'-' | b'.' | b' ');
    let ends = [digits.bytes().next(), digits.bytes().last()];
    are_apart
        && digits.bytes().all(is_number)
        && ends
            .iter()
            .all(|end| end.is_some_and(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receivers_of_the_own_account_need_no_confirmation() {
        let own_account = "123456789012".parse().unwrap();
        for (protocol, endpoint, expected) in [
            ("sqs", "arn:aws:sqs:us-east-1:123456789012:q", Some(true)),
            ("sqs", "arn:aws:sqs:us-east-1:210987654321:q", Some(false)),
            ("sqs", "arn:aws:sqs:us-east-1:123456789012:q.fifo", None),
            ("lambda", "arn:aws:sqs:us-east-1:123456789012:q", None),
            (
                "firehose",
                "arn:aws:firehose:us-east-1:123456789012:deliverystream/s",
                Some(true),
            ),
            (
                "firehose",
                "arn:aws:firehose:us-east-1:123456789012:s",
                None,
            ),
            (
                "application",
                "arn:aws:sns:us-east-1:123456789012:endpoint/GCM/a/b",
                Some(true),
            ),
            (
                "application",
                "arn:aws:sns:us-east-1:123456789012:topic",
                None,
            ),
            ("sms", "+4912345", Some(true)),
            ("sms", "+49a", None),
            ("email", "a@example.com", Some(false)),
            ("https", "http://example.com", None),
            ("pigeon", "coop", None),
        ] {
            let checked = check(protocol, endpoint, false, &own_account);
            assert_eq!(checked.ok(), expected, "{protocol} {endpoint}");
        }
    }
}
