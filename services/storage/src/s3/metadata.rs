//! User metadata in headers. Non-ASCII text is encoded per RFC 2047. AWS chooses between the
//! encodings "B" and "Q" as JavaMail does.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

use super::raw_headers::RawHeaders;

/// The header name prefix.
pub(super) const PREFIX: &str = "x-amz-meta-";
/// The maximum length of the encoded text in one RFC 2047 encoded word.
const WORD_MAX: usize = 63;

fn decoded_word(word: &str) -> Option<Vec<u8>> {
    let mut parts = word.strip_prefix("=?")?.strip_suffix("?=")?.splitn(3, '?');
    let (_charset, encoding, text) = (parts.next()?, parts.next()?, parts.next()?);
    match encoding {
        "B" | "b" => BASE64_STANDARD.decode(text).ok(),
        "Q" | "q" => {
            let escaped = text.replace('%', "%25").replace('=', "%");
            Some(percent_decode_str(&escaped.replace('_', " ")).collect())
        }
        _ => None,
    }
}

/// Returns the text of a header's value. A value that cannot be decoded is taken literally.
fn decoded(value: &str) -> String {
    let words: Option<Vec<_>> = value.split_ascii_whitespace().map(decoded_word).collect();
    match words {
        Some(words) => String::from_utf8_lossy(&words.concat()).into_owned(),
        None => value.to_owned(),
    }
}

/// Encodes a text as a single RFC 2047 encoded word, the form that the s3s crate can read.
pub(super) fn as_word(text: &str) -> String {
    format!("=?UTF-8?B?{}?=", BASE64_STANDARD.encode(text))
}

/// Writes all metadata in the form that the crate s3s reads.
pub(super) fn normalize(headers: &mut HeaderMap) {
    RawHeaders::hide(headers);
    for (name, value) in headers.iter_mut() {
        if !name.as_str().starts_with(PREFIX) || !value.as_bytes().starts_with(b"=?") {
            continue;
        }
        let text = decoded(&String::from_utf8_lossy(value.as_bytes()));
        // Harmless: an encoded word is printable ASCII.
        if let Ok(word) = HeaderValue::from_str(&as_word(&text)) {
            *value = word;
        }
    }
}

fn quoted(text: &str) -> String {
    let quoted = text.bytes().map(|byte| match byte {
        b' ' => "_".to_owned(),
        b'=' | b'_' | b'?' | 0..0x20 | 0x7f.. => format!("={byte:02X}"),
        _ => char::from(byte).to_string(),
    });
    quoted.collect()
}

/// Appends a text to `words` as RFC 2047 encoded words. A text that is too long for one word is
/// split in half recursively.
fn add_words(text: &str, is_quoted: bool, words: &mut Vec<String>) {
    let (name, encoded) = if is_quoted {
        ('Q', quoted(text))
    } else {
        ('B', BASE64_STANDARD.encode(text))
    };
    let middle = text.chars().count() / 2;
    match text.char_indices().nth(middle) {
        Some((middle, _)) if middle > 0 && encoded.len() > WORD_MAX => {
            add_words(&text[..middle], is_quoted, words);
            add_words(&text[middle..], is_quoted, words);
        }
        _ => words.push(format!("=?UTF-8?{name}?{encoded}?=")),
    }
}

/// Returns a text as the value of a header.
fn encoded(text: &str) -> String {
    let is_plain = |character: &char| matches!(character, ' '..='~' | '\t');
    let all = text.chars().count();
    let plain = text.chars().filter(is_plain).count();
    if plain == all {
        return text.to_owned();
    }
    let mut words = Vec::new();
    add_words(text, plain > all - plain, &mut words);
    words.join(" ")
}

/// Returns the headers of an object's metadata.
pub(super) fn headers<'m>(
    metadata: impl IntoIterator<Item = (&'m String, &'m String)>,
) -> HeaderMap {
    let headers = metadata.into_iter().filter_map(|(name, text)| {
        let name = HeaderName::from_bytes(format!("{PREFIX}{name}").as_bytes());
        // Harmless: the names came from headers, and `encoded` returns printable ASCII.
        Some((name.ok()?, HeaderValue::from_str(&encoded(text)).ok()?))
    });
    headers.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoded texts are from AWS responses.
    #[test]
    fn texts_are_encoded_as_aws_does() {
        for (text, value) in [
            ("plain ~text", "plain ~text"),
            ("ÄMÄZÕÑ S3", "=?UTF-8?Q?=C3=84M=C3=84Z=C3=95=C3=91_S3?="),
            ("\u{0}\u{1}\u{2}\u{3}", "=?UTF-8?B?AAECAw==?="),
        ] {
            assert_eq!(encoded(text), value);
            assert_eq!(decoded(value), text);
        }
        let long = "é ".repeat(100);
        assert!(encoded(&long).split(' ').all(|word| word.len() <= 75));
        assert_eq!(decoded(&encoded(&long)), long);
        assert_eq!(decoded("=?UTF-8?B?=GGG?="), "=?UTF-8?B?=GGG?=");
    }
}
