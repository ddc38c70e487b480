//! Describes malformed JSON in the wording of Jackson, the Java JSON parser, because AWS's error
//! messages quote Jackson.

mod scan;

use self::scan::{Scanner, SourcePosition};

/// Maximum number of bytes of the document that Jackson quotes in an error message.
const QUOTED_MAX_BYTES: usize = 500;

/// How much of a malformed document an error message may quote. Only invocation payloads (events)
/// are quoted, because other request bodies may contain secret environment variables, and error
/// messages are logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuotePolicy {
    Document,
    Nothing,
}

/// Returns Jackson's error message for a document that is not JSON.
pub fn describe(document: &[u8], quote: QuotePolicy) -> String {
    describe_error(document, &source(document, quote), quote)
}

fn describe_error(document: &[u8], source: &str, quote: QuotePolicy) -> String {
    let format_position = |position: SourcePosition| {
        let SourcePosition { line, column } = position;
        format!("[Source: {source}; line: {line}, column: {column}]")
    };
    let (what, position) = Scanner::new(document, quote, &format_position).first_error();
    format!("{what}\n at {}", format_position(position))
}

fn source(document: &[u8], quote: QuotePolicy) -> String {
    if quote == QuotePolicy::Nothing {
        return "(byte[])".to_owned();
    }
    let (first, rest) = document.split_at(document.len().min(QUOTED_MAX_BYTES));
    let first = String::from_utf8_lossy(first);
    match rest.len() {
        0 => format!("(byte[])\"{first}\""),
        more => format!("(byte[])\"{first}\"[truncated {more} bytes]"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns Jackson's error message without the quoted document, and the position of the error.
    fn message_and_position(document: &[u8]) -> (String, String) {
        let text = describe_error(document, "(byte[])", QuotePolicy::Document);
        let (what, position) = text.rsplit_once("\n at [Source: (byte[]); ").unwrap();
        (what.to_owned(), position.trim_end_matches(']').to_owned())
    }

    #[test]
    fn error_texts_are_those_that_users_saw_at_aws() {
        const VALUES: &str =
            "(JSON String, Number, Array, Object or token 'null', 'true' or 'false')";
        let token = |token: &str| format!("Unrecognized token '{token}': was expecting {VALUES}");
        let table: [(&[u8], String, &str); 7] = [
            (b"test data", token("test"), "line: 1, column: 6"),
            (b"hello", token("hello"), "line: 1, column: 6"),
            (b"nul", token("nul"), "line: 1, column: 4"),
            (
                br#"{"bodyjson": "{"payload":"payload"}"}"#,
                "Unexpected character ('p' (code 112)): was expecting comma to separate Object entries"
                    .to_owned(),
                "line: 1, column: 18",
            ),
            (
                b"\x99abc",
                format!(
                    "Unexpected character ((CTRL-CHAR, code 153)): expected a valid value {VALUES}"
                ),
                "line: 1, column: 2",
            ),
            (
                b"{key1:1}",
                "Unexpected character ('k' (code 107)): was expecting double-quote to start field name"
                    .to_owned(),
                "line: 1, column: 3",
            ),
            (
                b"{'a': 1}",
                "Unexpected character (''' (code 39)): was expecting double-quote to start field name"
                    .to_owned(),
                "line: 1, column: 3",
            ),
        ];
        for (document, what, position) in table {
            assert_eq!(message_and_position(document), (what, position.to_owned()));
        }
    }

    #[test]
    fn an_early_end_is_reported_with_the_open_element() {
        let table: [(&[u8], &str); 8] = [
            (
                b"{",
                "Unexpected end-of-input: expected close marker for Object (start marker at [Source: (byte[]); line: 1, column: 1])",
            ),
            (
                b"\n[1",
                "Unexpected end-of-input: expected close marker for Array (start marker at [Source: (byte[]); line: 2, column: 1])",
            ),
            (
                b"[1,",
                "Unexpected end-of-input within/between Array entries",
            ),
            (b"\"a", "Unexpected end-of-input in VALUE_STRING"),
            (b"{\"a", "Unexpected end-of-input in field name"),
            (
                b"{\"a\"",
                "Unexpected end-of-input within/between Object entries",
            ),
            (
                b"{\"a\":",
                "Unexpected end-of-input within/between Object entries",
            ),
            (b"  ", "No content to map due to end-of-input"),
        ];
        for (document, what) in table {
            assert_eq!(message_and_position(document).0, what);
        }
    }

    #[test]
    fn smaller_mistakes_have_their_own_words() {
        let table: [(&[u8], &str); 11] = [
            (
                b"[1,]",
                "Unexpected character (']' (code 93)): expected a value",
            ),
            (
                b"{\"a\":1,}",
                "Unexpected character ('}' (code 125)): was expecting double-quote",
            ),
            (
                b"{\"a\" 1}",
                "Unexpected character ('1' (code 49)): was expecting a colon",
            ),
            (
                b"[1}",
                "Unexpected close marker '}': expected ']' (for Array starting at",
            ),
            (
                b"\"a\nb\"",
                "Illegal unquoted character ((CTRL-CHAR, code 10)): has to be escaped using backslash to be included in string value",
            ),
            (b"\"\\x\"", "Unrecognized character escape 'x' (code 120)"),
            (b"[01]", "Invalid numeric value: Leading zeroes not allowed"),
            (
                b"[-a]",
                "Unexpected character ('a' (code 97)) in numeric value: expected digit",
            ),
            (
                b"[1.x]",
                "Unexpected character ('x' (code 120)) in numeric value: Decimal point",
            ),
            (
                b"12ab",
                "Unexpected character ('a' (code 97)): Expected space separating",
            ),
            (b"\"\xff\"", "Invalid UTF-8 start byte 0xff"),
        ];
        for (document, what) in table {
            let (message, _) = message_and_position(document);
            assert!(message.starts_with(what), "{message}");
        }
    }

    #[test]
    fn a_long_document_is_quoted_in_part() {
        let document = format!("x{}", " ".repeat(600));
        let text = describe(document.as_bytes(), QuotePolicy::Document);
        let quoted = format!("\"x{}\"[truncated 101 bytes]; line: 1", " ".repeat(499));
        assert!(text.contains(&quoted), "{text}");
    }

    #[test]
    fn every_invalid_document_has_a_description() {
        let pieces: [&[u8]; 12] = [
            b"{", b"}", b"[", b"]", b"\"", b",", b":", b"\\", b"1", b"-", b"\xc3", b"t",
        ];
        // Try every document that is a concatenation of four of these pieces.
        for number in 0..pieces.len().pow(4) {
            let digits = (0..4).map(|position| number / pieces.len().pow(position) % pieces.len());
            let document: Vec<u8> = digits.flat_map(|digit| pieces[digit].to_vec()).collect();
            if serde_json::from_slice::<serde::de::IgnoredAny>(&document).is_err() {
                assert!(!describe(&document, QuotePolicy::Document).is_empty());
            }
        }
    }

    #[test]
    fn descriptions_have_a_limit_and_no_secrets() {
        let long = [b'a'; 1_000];
        assert!(
            message_and_position(&long)
                .0
                .contains(&format!("'{}...'", "a".repeat(256)))
        );
        let deep = [b'['; 10_000];
        let (what, position) = message_and_position(&deep);
        assert!(what.starts_with("Document nesting depth (1001)"), "{what}");
        assert_eq!(position, "line: 1, column: 1002");
        let secret = describe(br#"{"PASSWORD": hunter2}"#, QuotePolicy::Nothing);
        assert!(secret.starts_with("Unrecognized token: was"), "{secret}");
    }
}
