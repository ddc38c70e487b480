//! Wildcard patterns: `*` stands for any text, and `\*` for an asterisk.

use std::collections::BTreeMap;

use hearth_core::bounded::wildcard::{self, Token};

/// The maximum number of wildcards that may be followed by the same character. A pattern with more
/// is rejected as too complex, as on AWS, which does not publish its exact rule.
const ALIKE_MAX: usize = 4;

/// A wildcard pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wildcard(Vec<Token<'static>>);

impl Wildcard {
    /// Parses a wildcard pattern.
    ///
    /// # Errors
    /// The reason, worded as by AWS.
    pub(super) fn read(text: &str) -> Result<Self, String> {
        let mut parts = vec![String::new()];
        let mut characters = text.char_indices().peekable();
        while let Some((position, character)) = characters.next() {
            // AWS's error messages count positions from the opening quotation mark, so add one.
            let position = position + 1;
            let part = match character {
                '*' if characters.peek().is_some_and(|(_, next)| *next == '*') => {
                    return Err(format!("Consecutive wildcard characters at pos {position}"));
                }
                '*' => {
                    parts.push(String::new());
                    continue;
                }
                '\\' => match characters.next() {
                    Some((_, escaped @ ('*' | '\\'))) => escaped,
                    _ => return Err(format!("Invalid escape character at pos {position}")),
                },
                other => other,
            };
            if let Some(last) = parts.last_mut() {
                last.push(part);
            }
        }
        let mut counts: BTreeMap<char, usize> = BTreeMap::new();
        for next in parts.iter().skip(1).filter_map(|part| part.chars().next()) {
            *counts.entry(next).or_default() += 1;
        }
        if counts.values().any(|count| *count > ALIKE_MAX) {
            return Err(
                "Rule is too complex - try using fewer wildcard characters or fewer repeating \
                 character sequences after a wildcard character"
                    .to_owned(),
            );
        }
        Ok(Self(wildcard::between(parts)))
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        wildcard::matches(&self.0, text)
    }
}
