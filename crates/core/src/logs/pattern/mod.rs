//! CloudWatch Logs filter patterns, and matching lines against them. The first character determines
//! the form of a pattern:
//!
//! - terms for lines of any kind (`terms`),
//! - `{ ... }` for lines that are JSON (`json`),
//! - `[ ... ]` for space-delimited lines (`fields`).
//!
//! Parsing is linear in the pattern length, and matching is linear in the line length. A pattern
//! has at most 1,024 characters, at most [`DEPTH_MAX`] nested parentheses and at most [`TERMS_MAX`]
//! terms. Its regular expressions do not backtrack.

mod expression;
mod fields;
mod glob;
mod json;
#[cfg(test)]
mod json_tests;
#[cfg(test)]
mod properties;
mod regex;
mod scanner;
mod selector;
mod terms;
#[cfg(test)]
mod tests;
mod value;

use self::fields::FieldsPattern;
use self::json::JsonPattern;
use self::scanner::Scanner;
use self::selector::Selector;
use self::terms::TermsPattern;
use super::violation::ConstraintViolation;
use crate::error::{Error, ErrorCode};

/// Longest `FilterPattern` of the service model, characters.
pub const PATTERN_MAX: usize = 1_024;
/// Deepest nesting of parentheses. Hearth's own limit: AWS documents none.
pub const DEPTH_MAX: usize = 32;
/// Maximum number of terms, conditions or fields in a pattern. Hearth's own limit: AWS documents
/// none.
pub const TERMS_MAX: usize = 128;
/// "There is a limit of 2 regex for each filter pattern when creating a delimited or JSON filter
/// pattern for metric filters and subscription filters or when filtering log events or Live Tail."
pub const REGEXES_MAX: usize = 2;
/// "You can only use up to one wildcard selector in a property selector, and up to three wildcard
/// selectors in a filter pattern with compound expressions."
pub const WILDCARDS_MAX: usize = 3;

/// Why a filter pattern is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The pattern is too long.
    #[error(transparent)]
    Violation(#[from] ConstraintViolation),
    /// The pattern opens as a JSON or space-delimited pattern, but is not closed.
    #[error("If a filter pattern starts with '{open}' it must end with '{close}'")]
    Unclosed {
        /// The first character.
        open: char,
        /// The missing last character.
        close: char,
    },
    /// The pattern has characters that must be in quotation marks, or that have no meaning at their
    /// position.
    #[error("Invalid character(s) in term '{0}'")]
    Characters(String),
    /// A token is missing or unexpected.
    #[error("Invalid filter pattern: expected {expected} at '{found}'")]
    Expected {
        /// The text that is allowed at this position.
        expected: &'static str,
        /// The text that was found; empty at the end of the pattern.
        found: String,
    },
    /// A `<`, `>`, `<=` or `>=` has no number after it.
    #[error("Invalid filter pattern: '{0}' is not a number")]
    NotANumber(String),
    /// A regular expression is not valid, or has an unsupported part.
    #[error("Invalid filter pattern: '%{text}%' is not a supported regular expression: {reason}")]
    Regex {
        /// The text between the percent signs.
        text: String,
        /// The problem.
        reason: String,
    },
    /// The pattern has more than [`REGEXES_MAX`] regular expressions.
    #[error("Invalid filter pattern: more than {REGEXES_MAX} regular expressions")]
    ManyRegexes,
    /// The pattern has more than one wildcard in a selector, or more than [`WILDCARDS_MAX`].
    #[error(
        "Invalid filter pattern: more than one wildcard in a selector, or more than {WILDCARDS_MAX}"
    )]
    ManyWildcards,
    /// The pattern has more than [`TERMS_MAX`] terms.
    #[error("Invalid filter pattern: more than {TERMS_MAX} terms")]
    ManyTerms,
    /// The pattern has more than [`DEPTH_MAX`] nested parentheses.
    #[error("Invalid filter pattern: more than {DEPTH_MAX} parentheses in each other")]
    Deep,
}

impl From<PatternError> for Error {
    fn from(error: PatternError) -> Self {
        Self::new(ErrorCode::InvalidParameterValue, error.to_string())
    }
}

/// A valid filter pattern.
#[derive(Clone, Debug)]
pub struct Pattern(PatternKind);

#[derive(Clone, Debug)]
enum PatternKind {
    Terms(TermsPattern),
    Json(JsonPattern),
    Fields(FieldsPattern),
}

impl Pattern {
    /// Parses a pattern. An empty one matches every line: "If not provided, all the events are
    /// matched."
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        if text.chars().nth(PATTERN_MAX).is_some() {
            return Err(ConstraintViolation::too_long("filterPattern", text, PATTERN_MAX).into());
        }
        let text = text.trim();
        let form = if let Some(inner) = enclosed(text, '{', '}')? {
            PatternKind::Json(JsonPattern::parse(&mut Scanner::new(inner))?)
        } else if let Some(inner) = enclosed(text, '[', ']')? {
            PatternKind::Fields(FieldsPattern::parse(&mut Scanner::new(inner))?)
        } else {
            PatternKind::Terms(TermsPattern::parse(&mut Scanner::new(text))?)
        };
        Ok(Self(form))
    }

    /// Whether a line matches the pattern.
    pub fn matches(&self, line: &str) -> bool {
        match &self.0 {
            PatternKind::Terms(terms) => terms.matches(line),
            PatternKind::Json(json) => json.matches(line),
            PatternKind::Fields(fields) => fields.matches(line),
        }
    }

    /// Returns the references to the values that the pattern itself compares or names: `$.a.b` for
    /// lines that are JSON, `$name` for space-delimited lines.
    pub fn references(&self) -> Vec<String> {
        match &self.0 {
            PatternKind::Terms(_) => Vec::new(),
            PatternKind::Json(json) => json.references(),
            PatternKind::Fields(fields) => fields.references(),
        }
    }

    /// Whether this reference can select a value in a line. A metric filter extracts it from each
    /// matching line. For JSON lines, any selector is a valid reference.
    pub fn can_extract(&self, reference: &str) -> bool {
        match &self.0 {
            PatternKind::Terms(_) => false,
            PatternKind::Json(_) => Selector::read(reference).is_some(),
            PatternKind::Fields(fields) => fields.references().iter().any(|own| own == reference),
        }
    }

    /// Returns the values that the references select in a matching line, as strings.
    pub fn extract(&self, line: &str, references: &[&str]) -> Vec<Option<String>> {
        match &self.0 {
            PatternKind::Terms(_) => vec![None; references.len()],
            PatternKind::Json(_) => JsonPattern::extract(line, references),
            PatternKind::Fields(fields) => fields.extract(line, references),
        }
    }

    /// Whether the pattern matches every line, so that no line need be checked.
    pub fn matches_everything(&self) -> bool {
        match &self.0 {
            PatternKind::Terms(terms) => terms.is_everything(),
            PatternKind::Json(_) | PatternKind::Fields(_) => false,
        }
    }
}

/// Returns the text between a first and a last character. Returns `None` if the text does not start
/// with `open`.
fn enclosed(text: &str, open: char, close: char) -> Result<Option<&str>, PatternError> {
    let Some(rest) = text.strip_prefix(open) else {
        return Ok(None);
    };
    let inner = rest.strip_suffix(close);
    inner
        .map(Some)
        .ok_or(PatternError::Unclosed { open, close })
}
