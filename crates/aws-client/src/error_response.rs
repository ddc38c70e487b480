//! Parses error responses in any protocol, extracting a code and a message. The body may be JSON or
//! XML, truncated, or from an unrelated server. The parser accepts all of these, because an
//! operator needs every available hint.

use hearth_aws_protocol::xml::first_text;
use serde_json::Value;

use crate::error::ServiceError;
use crate::service::Service;

/// The maximum length that is kept of an error's code or message, in bytes. It is limited because
/// both are logged.
const RETAINED_MAX_BYTES: usize = 1_024;

/// Parses an error response body.
pub(crate) fn read(service: Service, status: u16, body: &[u8]) -> ServiceError {
    let (code, message) = parse(body);
    rejected(service, status, &code, &message)
}

/// Returns the message in the body of an error response, cut to 1,024 bytes. It is empty if the
/// body has none.
pub fn error_message(body: &[u8]) -> String {
    cut(&parse(body).1)
}

/// Returns the code and the message.
fn parse(body: &[u8]) -> (String, String) {
    let text = String::from_utf8_lossy(body);
    of_json(&text).unwrap_or_else(|| parse_xml_error(&text))
}

fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(RETAINED_MAX_BYTES)].to_owned()
}

/// Builds a rejection, truncating its code and message to the limit.
pub(crate) fn rejected(service: Service, status: u16, code: &str, message: &str) -> ServiceError {
    ServiceError::Rejected {
        service,
        status,
        code: cut(code),
        message: cut(message),
    }
}

/// Extracts the bare error name from an error type, as Smithy specifies: "If a : character is
/// present, then take only the contents before the first : character in the value. If a # character
/// is present, then take only the contents after the first # character in the value."
/// <https://smithy.io/2.0/aws/protocols/aws-json-1_0-protocol.html>
fn shape(kind: &str) -> &str {
    let kind = kind.split_once(':').map_or(kind, |(before, _)| before);
    kind.split_once('#').map_or(kind, |(_, after)| after)
}

fn of_json(text: &str) -> Option<(String, String)> {
    // Harmless: the caller still returns an error, with the response's status.
    let document: Value = serde_json::from_str(text).ok()?;
    let members = document.as_object()?;
    let first = |names: &[&str]| {
        let found = names.iter().find_map(|name| members.get(*name)?.as_str());
        found.unwrap_or_default().to_owned()
    };
    let code = shape(&first(&["__type", "code"])).to_owned();
    Some((code, first(&["message", "Message"])))
}

/// Returns the first code and the first message of
/// `<Error><Code>..</Code><Message>..</Message></Error>`. There may be more text around it.
fn parse_xml_error(text: &str) -> (String, String) {
    let element = |name: &str| first_text(text, name).unwrap_or_default();
    (element("Code"), element("Message"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(body: &str) -> (String, String) {
        match read(Service::Sqs, 400, body.as_bytes()) {
            ServiceError::Rejected { code, message, .. } => (code, message),
            other => panic!("{other}"),
        }
    }

    #[test]
    fn codes_and_texts_are_found_in_all_documents() {
        let table = [
            (
                r#"{"__type":"com.amazonaws.sqs#QueueDoesNotExist","message":"The specified queue does not exist."}"#,
                "QueueDoesNotExist",
                "The specified queue does not exist.",
            ),
            (
                r#"{"__type":"ResourceNotFoundException","Message":"Event bus b does not exist."}"#,
                "ResourceNotFoundException",
                "Event bus b does not exist.",
            ),
            (
                r#"{"__type":"aws#Denied:http://internal.amazon.com/"}"#,
                "Denied",
                "",
            ),
            (r#"{"message":7,"code":"Odd"}"#, "Odd", ""),
            (
                "<ErrorResponse xmlns=\"http://sns.amazonaws.com/doc/2010-03-31/\"><Error><Type>Sender</Type><Code>NotFound</Code>\
                 <Message>Topic does not exist</Message></Error><RequestId>r</RequestId></ErrorResponse>",
                "NotFound",
                "Topic does not exist",
            ),
            (
                "<?xml version=\"1.0\"?>\n<Error>\n <Code>NoSuchBucket</Code>\n <Message>&lt;b&gt; &amp;amp; &quot;c&quot; isn&apos;t</Message></Error>",
                "NoSuchBucket",
                "<b> &amp; \"c\" isn't",
            ),
            // These documents are truncated.
            (
                "<Error><Code>SlowDown</Code><Message>Reduce",
                "SlowDown",
                "",
            ),
            ("<Error><Code>Slow", "", ""),
            ("{\"__type\":\"Slow", "", ""),
            // These bodies come from a server that is not the AWS service, such as a proxy.
            ("<html><h1>502 Bad Gateway</h1></html>", "", ""),
            ("[1]", "", ""),
            ("", "", ""),
        ];
        for (body, code, message) in table {
            assert_eq!(parsed(body), (code.into(), message.into()), "{body}");
        }
    }

    #[test]
    fn long_codes_and_messages_are_cut() {
        let (code, message) = parsed(&format!(
            "<Code>{}</Code><Message>{}</Message>",
            "c".repeat(5_000),
            "\u{20ac}".repeat(5_000)
        ));
        assert_eq!((code.len(), message.len()), (1_024, 1_023));
    }
}
