//! The headers of an object that AWS stores as they were sent, but the s3s crate rejects: those with
//! non-ASCII bytes, and an `Expires` that is not a date.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use s3s::dto::{Timestamp, TimestampFormat};
use serde::{Deserialize, Serialize};

/// The stored headers, each with the name under which it passes the s3s crate.
const NAMES: [(&str, &str); 6] = [
    ("cache-control", "x-hearth-cache-control"),
    ("content-disposition", "x-hearth-content-disposition"),
    ("content-encoding", "x-hearth-content-encoding"),
    ("content-language", "x-hearth-content-language"),
    ("content-type", "x-hearth-content-type"),
    ("expires", "x-hearth-expires"),
];
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Headers by name. The values are percent-encoded, because they need not be UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RawHeaders(BTreeMap<String, String>);

impl RawHeaders {
    /// Renames the headers of a request that the s3s crate would reject.
    pub(super) fn hide(headers: &mut HeaderMap) {
        for (name, hidden) in NAMES {
            // A client could otherwise bypass the signature of a presigned URL with this name.
            headers.remove(hidden);
            let is_valid = |text: &str| {
                let is_free_text = name != "expires" || text.is_empty();
                is_free_text || Timestamp::parse(TimestampFormat::HttpDate, text).is_ok()
            };
            let value = headers.get(name);
            if let Some(value) = value.filter(|value| !value.to_str().is_ok_and(is_valid)) {
                headers.insert(hidden, value.clone());
                headers.remove(name);
            }
        }
    }

    /// Returns the headers that [`Self::hide`] has renamed.
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let found = NAMES.into_iter().filter_map(|(name, hidden)| {
            let value = percent_encode(headers.get(hidden)?.as_bytes(), ESCAPED);
            Some((name.to_owned(), value.to_string()))
        });
        Self(found.collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the headers as they were sent.
    pub(super) fn headers(&self) -> HeaderMap {
        let headers = NAMES.into_iter().filter_map(|(name, _)| {
            let bytes: Vec<u8> = percent_decode_str(self.0.get(name)?).collect();
            // Harmless: the bytes came from a header.
            let value = HeaderValue::from_bytes(&bytes).ok()?;
            Some((HeaderName::from_static(name), value))
        });
        headers.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rejected_values_are_hidden_and_they_return_unchanged() {
        for (name, bytes, is_hidden) in [
            ("content-disposition", "Ü %41".as_bytes(), true),
            ("content-disposition", b"\xdc", true),
            ("content-disposition", b"inline", false),
            ("expires", b"0", true),
            ("expires", b"Tue, 01 Jan 2030 00:00:00 GMT", false),
            ("x-hearth-content-type", b"text/html", false),
        ] {
            let value = HeaderValue::from_bytes(bytes).unwrap();
            let sent = HeaderMap::from_iter([(HeaderName::from_static(name), value)]);
            let mut headers = sent.clone();
            RawHeaders::hide(&mut headers);
            let expected = if is_hidden { sent } else { HeaderMap::new() };
            assert_eq!(RawHeaders::of(&headers).headers(), expected, "{name}");
        }
    }
}
