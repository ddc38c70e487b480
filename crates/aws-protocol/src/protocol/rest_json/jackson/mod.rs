//! The descriptions of malformed JSON in the words of Jackson, because AWS's answers quote Jackson.

mod scan;

use self::scan::{Place, Scan};

/// The bytes of the document that Jackson shows.
const SHOWN_BYTES: usize = 500;

/// The part of the document that an answer may quote. Only an event is quoted. A request body may
/// have an environment's secrets, and messages are written to logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quote {
    Document,
    Nothing,
}

/// Returns Jackson's sentence about a document that is not JSON.
pub fn describe(document: &[u8], quote: Quote) -> String {
    tell(document, &source(document, quote), quote)
}

fn tell(document: &[u8], source: &str, quote: Quote) -> String {
    let shown = |place: Place| {
        let Place { line, column } = place;
        format!("[Source: {source}; line: {line}, column: {column}]")
    };
    let (what, place) = Scan::new(document, quote, &shown).first_error();
    format!("{what}\n at {}", shown(place))
}

fn source(document: &[u8], quote: Quote) -> String {
    if quote == Quote::Nothing {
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
