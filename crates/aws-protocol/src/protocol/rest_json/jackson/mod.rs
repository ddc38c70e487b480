//! Describes malformed JSON in Jackson's wording, because AWS's error messages quote Jackson.

mod scan;

use self::scan::{Scanner, SourcePosition};

/// The number of bytes of the document that Jackson shows.
const SHOWN_BYTES: usize = 500;

/// How much of the document an error message may quote. Only events are quoted: a request body may
/// contain secret environment variables, and messages are logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuotePolicy {
    Document,
    Nothing,
}

/// Returns Jackson's error message for a document that is not JSON.
pub fn describe(document: &[u8], quote: QuotePolicy) -> String {
    tell(document, &source(document, quote), quote)
}

fn tell(document: &[u8], source: &str, quote: QuotePolicy) -> String {
    let shown = |place: SourcePosition| {
        let SourcePosition { line, column } = place;
        format!("[Source: {source}; line: {line}, column: {column}]")
    };
    let (what, place) = Scanner::new(document, quote, &shown).first_error();
    format!("{what}\n at {}", shown(place))
}

fn source(document: &[u8], quote: QuotePolicy) -> String {
    if quote == QuotePolicy::Nothing {
        return "(byte[])".to_owned();
    }
    let (first, rest) = document.split_at(document.len().min(SHOWN_BYTES));
    let first = String::from_utf8_lossy(first);
    match rest.len() {
        0 => format!("(byte[])\"{first}\""),
        more => format!("(byte[])\"{first}\"[truncated {more} bytes]"),
    }
}

#[cfg(test)]
mod tests;
