//! Recorded payloads, and the masking of secrets. Secrets are masked before they are stored. They
//! are recognized by their names and by well-known formats, so a secret under a harmless name stays.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use regex::Regex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const MASK: &str = "****";
/// The size of the largest payload that is recorded.
const PAYLOAD_MAX_BYTES: usize = 256 << 10;
/// The recorded part of a payload that is not JSON.
const TEXT_MAX_BYTES: usize = 16 << 10;
/// The number of encodings within each other that are searched, as of JSON in a string in JSON.
const ENCODINGS_MAX: u8 = 4;
/// The endings of the names of secrets.
const NAMES: &str = "(?:passw(?:or)?d[a-z0-9_-]{0,13}|passphrase|pwd|secret(?:[_-]?(?:string|binary|value|hash))?\
    |token|authorization|cookie|credential|signature|identitysource|cvv|card[_-]?number\
    |(?:api|access|private|secret|signing)[_-]?key)s?";

static SECRET_NAME: LazyLock<Regex> = LazyLock::new(|| pattern(&format!("(?i-u){NAMES}\\]?$")));

/// Patterns whose first group and last group stay, while the text between them is masked.
static SECRET_TEXTS: LazyLock<[Regex; 7]> = LazyLock::new(|| {
    [
        r"()(?s:-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*-----|$))()",
        r"()eyJ[A-Za-z0-9_-]{8,}\.[A-Za-z0-9_.-]{8,}()",
        r"((?:Bearer|Basic) )[A-Za-z0-9._~+/=-]{16,}()",
        r"(://[^ /:@]*:)[^ /@]+(@)",
        r"((?i-u:authorization|cookie): )[^\r\n]+()",
        &format!("((?i-u:<[a-z:_-]*{NAMES}(?: [ -=?-~]*)?>))[^<]+(</)"),
        // The forms `name=value`, `name: value` and `'name': 'value'`, and a part of a multipart form.
        &format!(
            r#"((?i-u:{NAMES})(?:\\*["'] ?: ?\[?|\]? ?= ?|: |"\r\n\r\n))(?:"(?:[^"\\]|\\.)*"?|'(?:[^'\\]|\\.)*'?|(?:Bearer |Basic )?[^ \r\n&;,]+)()"#
        ),
    ]
    .map(pattern)
});

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the pattern is a constant")
}

/// The invocations whose payloads a function records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadPolicy {
    None,
    Failures,
    All,
}

impl PayloadPolicy {
    /// The function tag that sets the policy. A tag works in any template, also on AWS.
    pub const TAG: &str = "hearth:record-payloads";

    /// Reads a function's tags. An unknown value records nothing.
    pub fn from_tags(tags: &BTreeMap<String, String>) -> Self {
        match tags.get(Self::TAG).map(String::as_str) {
            Some("all") => Self::All,
            Some("failures") => Self::Failures,
            _ => Self::None,
        }
    }

    /// Whether the payloads of an invocation are recorded.
    pub fn includes(self, has_failed: bool) -> bool {
        self == Self::All || (self == Self::Failures && has_failed)
    }
}

/// An event or a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Payload {
    pub text: String,
    /// The original size.
    pub bytes: u64,
    /// Whether `text` is incomplete. It is empty for a payload that was too large to mask.
    pub truncated: bool,
    pub masked: bool,
}

impl Payload {
    /// Masks a payload. One without secrets keeps its exact text.
    pub fn new(bytes: &[u8]) -> Self {
        let mut payload = Self {
            bytes: bytes.len() as u64,
            truncated: bytes.len() > PAYLOAD_MAX_BYTES,
            ..Self::default()
        };
        if payload.truncated {
            return payload;
        }
        let text = String::from_utf8_lossy(bytes);
        let masked = mask_document(&text, ENCODINGS_MAX);
        payload.masked = masked.is_some();
        payload.text = masked.unwrap_or_else(|| text.into_owned());
        let is_json = hearth_core::json::from_slice::<serde::de::IgnoredAny>(bytes).is_ok();
        let max_bytes = if is_json {
            PAYLOAD_MAX_BYTES
        } else {
            TEXT_MAX_BYTES
        };
        payload.truncated = payload.text.len() > max_bytes;
        payload
            .text
            .truncate(payload.text.floor_char_boundary(max_bytes));
        payload
    }
}

/// Masks the secrets in unstructured text, such as a log line or a query string.
pub fn mask_text(text: &str) -> Cow<'_, str> {
    let mut text = Cow::Borrowed(text);
    for secret in &*SECRET_TEXTS {
        if let Cow::Owned(masked) = secret.replace_all(&text, "${1}****${2}") {
            text = Cow::Owned(masked);
        }
    }
    text
}

/// Masks the secrets in a named value, such as an attribute of a span.
pub fn mask_attribute(name: &str, value: &mut String) {
    if SECRET_NAME.is_match(name) {
        MASK.clone_into(value);
    } else if let Some(masked) = mask_document(value, ENCODINGS_MAX) {
        *value = masked;
    }
}

/// Masks JSON, Base64 or plain text. Returns `None` if there is no secret.
// Harmless: The parsers only detect the format. Other text is masked as plain text.
fn mask_document(text: &str, encodings: u8) -> Option<String> {
    if let Some(inner) = encodings.checked_sub(1) {
        if text.trim_start().starts_with(['{', '[', '"'])
            && let Ok(mut value) = hearth_core::json::from_str::<Value>(text)
        {
            return mask_value(&mut value, false, inner).then(|| value.to_string());
        }
        if let Ok(decoded) = STANDARD.decode(text) {
            let masked = mask_document(&String::from_utf8_lossy(&decoded), inner);
            return masked.map(|masked| STANDARD.encode(masked));
        }
        if let Some(masked) = mask_encoded_fields(text) {
            return Some(mask_text(&masked).into_owned());
        }
    }
    match mask_text(text) {
        Cow::Borrowed(_) => None,
        Cow::Owned(masked) => Some(masked),
    }
}

/// Masks the fields of a form or query string that hide a secret behind percent-encoding.
fn mask_encoded_fields(text: &str) -> Option<String> {
    let has_secret = |field: &str| {
        field.contains('%') && {
            let decoded = percent_decode_str(field)
                .decode_utf8_lossy()
                .replace('+', " ");
            matches!(mask_text(&decoded), Cow::Owned(_))
        }
    };
    let mask = |field: &str| match field.split_once('=') {
        _ if !has_secret(field) => field.to_owned(),
        Some((name, _)) => format!("{name}={MASK}"),
        None => MASK.to_owned(),
    };
    let masked = || text.split('&').map(mask).collect::<Vec<_>>().join("&");
    text.split('&').any(has_secret).then(masked)
}

/// Masks a value and keeps its structure. Returns whether it changed.
fn mask_value(value: &mut Value, is_secret: bool, encodings: u8) -> bool {
    let mut has_changed = false;
    match value {
        Value::String(_) | Value::Number(_) if is_secret => {
            (*value, has_changed) = (MASK.into(), true);
        }
        Value::String(text) => {
            if let Some(masked) = mask_document(text, encodings) {
                (*text, has_changed) = (masked, true);
            }
        }
        Value::Array(items) => {
            for item in items {
                has_changed |= mask_value(item, is_secret, encodings);
            }
        }
        Value::Object(members) => {
            let mut labels = ["Name", "name", "Key", "key"]
                .into_iter()
                .filter_map(|label| members.get(label)?.as_str());
            let is_secret_pair = labels.any(|label| SECRET_NAME.is_match(label));
            for (name, member) in members {
                let is_count = member.is_number() && name.ends_with("okens");
                let is_secret = is_secret
                    || (SECRET_NAME.is_match(name) && !is_count)
                    || (is_secret_pair && name.eq_ignore_ascii_case("value"));
                has_changed |= mask_value(member, is_secret, encodings);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
    has_changed
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_are_masked_in_every_encoding() {
        let nested = json!({ "Message": json!({ "db_password": "hunter2" }).to_string() });
        for event in [
            json!({ "headers": { "Authorization": "hunter2", "X-Api-Key": ["hunter2"] } }),
            json!({ "cookies": ["id=hunter2"], "NewImage": { "clientSecret": { "S": "hunter2" } } }),
            json!({ "rawQueryString": "a=1&access_token=hunter2&b=2" }),
            json!({ "body": nested.to_string() }),
            json!({ "body": "name=\"password\"\r\n\r\nhunter2\r\n" }),
            json!("{'password': 'a hunter2'} Authorization: Bearer hunter2"),
            json!([
                "amqp://me:hunter2@host",
                "eyJhbGciOiJub25lIn0.hunter2hunter2.x"
            ]),
            json!({ "a": "user%5Bpassword%5D=hunter2&b=%7B%22token%22%3A%22hunter2%22%7D" }),
            json!({ "user[password]": "hunter2", "Name": "password", "Value": "hunter2" }),
            json!(["Cookie: a=1; id=hunter2", "<Password>hunter2</Password>"]),
            json!("-----BEGIN RSA PRIVATE KEY-----\nhunter2"),
        ] {
            let payload = Payload::new(event.to_string().as_bytes());
            assert!(
                payload.masked && !payload.text.contains("hunter2"),
                "{payload:?}"
            );
            serde_json::from_str::<Value>(&payload.text).unwrap();
        }
        let form = |text| json!({ "body": STANDARD.encode(text) }).to_string();
        let payload = Payload::new(form("user=a&password=b").as_bytes());
        assert_eq!(payload.text, form("user=a&password=****"));
    }

    #[test]
    fn other_text_is_kept_exactly() {
        let event =
            r#"{"z": 1.10, "max_tokens": 9, "SecretId": "arn:aws:secretsmanager:r:1:secret:db"}"#;
        let payload = Payload::new(event.as_bytes());
        assert_eq!((payload.text.as_str(), payload.masked), (event, false));
    }

    #[test]
    fn large_payloads_are_bounded() {
        let payload = Payload::new(&vec![b'1'; PAYLOAD_MAX_BYTES + 1]);
        assert!(payload.truncated && payload.text.is_empty());
        let binary = Payload::new(&vec![0; PAYLOAD_MAX_BYTES]);
        assert!(binary.truncated && binary.text.len() == TEXT_MAX_BYTES);
    }
}
