//! `$input` and `$util`.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-mapping-template-reference.html>

use base64::Engine;
use base64::alphabet::STANDARD as ALPHABET;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::value::{Heap, Value};
use super::{VtlError, json};

/// The bytes that Java's `URLEncoder` replaces. It writes a space as `+`.
const URL: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'.')
    .remove(b'-')
    .remove(b'*')
    .remove(b'_');
/// A base64 decoder that accepts input with or without padding.
const UNPADDED: GeneralPurpose = GeneralPurpose::new(
    &ALPHABET,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

const PASS_THROUGH_MIN_BYTES: usize = 256 << 10;

/// The payload and the parameters of a request.
#[derive(Debug)]
pub(super) struct Input<'a> {
    body: &'a str,
    /// The payload as a value, created on first use.
    text: Option<Value>,
    /// The maps `path`, `querystring` and `header`.
    parameters: Value,
    /// The payload as JSON, parsed on first use.
    document: Option<Value>,
}

impl<'a> Input<'a> {
    /// Templates see an empty payload as `{}`.
    pub(super) fn new(body: &'a str, parameters: Value) -> Self {
        let body = if body.is_empty() { "{}" } else { body };
        Self {
            body,
            text: None,
            parameters,
            document: None,
        }
    }

    pub(super) fn body(&mut self, heap: &Heap) -> Result<Value, VtlError> {
        match &self.text {
            Some(text) => Ok(text.clone()),
            None => Ok(self.text.insert(heap.new_text(self.body)?).clone()),
        }
    }

    /// Whether the payload is a large JSON collection that the template has not parsed or changed.
    /// `$input.json('$')` then returns it as it is, because its parsed form may not fit in memory.
    fn can_pass_through(&self, heap: &Heap) -> Result<bool, VtlError> {
        if self.document.is_some() || self.body.len() < PASS_THROUGH_MIN_BYTES {
            return Ok(false);
        }
        heap.spend_text(self.body.len())?;
        let is_json = serde_json::from_str::<serde::de::IgnoredAny>(self.body).is_ok();
        Ok(is_json && self.body.trim_start().starts_with(['{', '[']))
    }

    pub(super) fn call(
        &mut self,
        heap: &mut Heap,
        name: &str,
        arguments: &[Value],
    ) -> Result<Value, VtlError> {
        Ok(match (name, arguments) {
            ("getBody", []) => self.body(heap)?,
            ("params", []) => self.parameters.clone(),
            ("params", [name]) => {
                let name = heap.print(name)?;
                heap.spend_text(name.len() * 4 + 256)?;
                self.parameter(heap, &name)
            }
            ("path", [path]) => self.find(heap, path)?.unwrap_or(Value::Null),
            ("json", [Value::Text(path)]) if &**path == "$" && self.can_pass_through(heap)? => {
                self.body(heap)?
            }
            ("json", [path]) => match self.find(heap, path)? {
                None | Some(Value::Null) => Value::text("\"\""),
                Some(value) => {
                    let mut out = String::new();
                    json::write(heap, &mut out, &value, false)?;
                    heap.new_text(&out)?
                }
            },
            _ => Value::Null,
        })
    }

    fn find(&mut self, heap: &mut Heap, path: &Value) -> Result<Option<Value>, VtlError> {
        let document = match &self.document {
            Some(document) => document.clone(),
            None => self.document.insert(json::read(heap, self.body)?).clone(),
        };
        let path = heap.print(path)?;
        heap.spend(path.len())?;
        super::path::find(heap, &path, &document)
    }

    /// Returns a parameter. AWS: the function looks in "path, query string, and header value (in
    /// that order)". The names of headers may differ in case.
    fn parameter(&self, heap: &Heap, name: &str) -> Value {
        let Value::Map(parameters) = self.parameters else {
            return Value::Null;
        };
        let parts = ["path", "querystring", "header"].map(|part| heap.find(parameters, part));
        let exact = parts.iter().find_map(|part| match part {
            Some(Value::Map(part)) => heap.find(*part, name),
            _ => None,
        });
        exact
            .or_else(|| match &parts[2] {
                Some(Value::Map(headers)) => {
                    let mut headers = heap[*headers].entries.iter();
                    let is_name = |key: &Value| {
                        matches!(key, Value::Text(key) if key.eq_ignore_ascii_case(name))
                    };
                    let found = headers.find(|(key, _)| is_name(&key.value()));
                    found.map(|(_, value)| value.clone())
                }
                _ => None,
            })
            .unwrap_or(Value::Null)
    }
}

/// Calls a function of `$util`.
pub(super) fn util(heap: &mut Heap, name: &str, arguments: &[Value]) -> Result<Value, VtlError> {
    let [argument] = arguments else {
        return Ok(Value::Null);
    };
    let text = heap.print(argument)?;
    heap.spend_text(text.len().saturating_mul(2))?;
    // Check the memory limit first, because an escaped character takes up to six bytes, and
    // `urlEncode` creates a second copy.
    if matches!(name, "escapeJavaScript" | "urlEncode") {
        let escaped = text.bytes().filter(|byte| !byte.is_ascii_alphanumeric());
        let escaped = escaped.filter(|byte| name == "urlEncode" || !(b' '..=b'~').contains(byte));
        heap.memory.check(text.len() + 5 * escaped.count())?;
    }
    let new = match name {
        "escapeJavaScript" => escape(&text),
        "parseJson" => return json::read(heap, &text),
        "urlEncode" => utf8_percent_encode(&text, URL)
            .to_string()
            .replace("%20", "+"),
        "urlDecode" => {
            let text = text.replace('+', " ");
            percent_decode_str(&text).decode_utf8_lossy().into_owned()
        }
        "base64Encode" => STANDARD.encode(&*text),
        "base64Decode" => decode(&text)?,
        _ => return Ok(Value::Null),
    };
    heap.spend_text(new.len())?;
    heap.new_text(&new)
}

/// Decodes base64 in either alphabet, with or without line breaks.
fn decode(text: &str) -> Result<String, VtlError> {
    let standard: String = text
        .chars()
        .filter(|c| !c.is_ascii_whitespace())
        .map(|c| match c {
            '-' => '+',
            '_' => '/',
            c => c,
        })
        .collect();
    let bytes = UNPADDED.decode(standard);
    let bytes = bytes.map_err(|_| VtlError::new("The text is not in base64"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Escapes a text by the rules of JavaScript. AWS: "This function will turn any regular single
/// quotes (') into escaped ones (\'). However, the escaped single quotes are not valid in JSON."
fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\'' | '"' | '\\' | '/' => out.extend(['\\', c]),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            ' '..='\u{7f}' => out.push(c),
            c => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    out.push_str(&format!("\\u{unit:04X}"));
                }
            }
        }
    }
    out
}
