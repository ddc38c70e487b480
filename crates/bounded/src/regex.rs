//! Regular expressions with limits on their size and on the work of a search.
//!
//! The `regex` crate does not backtrack, but a search may still take time proportional to the
//! pattern's size times the text's length. A search is rejected before it starts if that product is
//! too large.

pub use ::regex::{Captures, Error, escape};
use regex_syntax::hir::{Hir, HirKind};

use crate::LimitExceeded;

const PATTERN_MAX_BYTES: usize = 8 << 10;
const COMPILED_MAX_BYTES: usize = 1 << 20;
const CACHE_MAX_BYTES: usize = 256 << 10;
/// The deepest nesting of groups and repetitions. The compiler recurses, with up to 12 KB of stack a level.
const DEPTH_MAX: u32 = 64;
/// Maximum number of Unicode classes in a pattern. It is limited because the parser builds a table
/// of several kilobytes for each.
const UNICODE_CLASSES_MAX: usize = 64;
/// Maximum number of character classes in a case-insensitive pattern that has ranges beyond ASCII.
/// It is limited because the parser case-folds every character of a range, which takes
/// milliseconds. Each operand of a set operation counts as a class.
const FOLDED_CLASSES_MAX: usize = 16;
/// Limit on a pattern's number of positions (simultaneous matcher states) times its number of
/// capture groups. That product determines the memory that a search needs.
const SLOTS_MAX: usize = 100_000;
/// The maximum number of steps in one search. A step takes up to 20 ns.
pub const WORK_MAX: usize = 32_000_000;

/// A compiled pattern. As in Java and RE2, the classes `\d`, `\s` and `\w` are ASCII.
#[derive(Clone, Debug)]
pub struct Regex {
    compiled: ::regex::Regex,
    weight: usize,
    may_rescan: bool,
}

impl Regex {
    /// Compiles a pattern.
    ///
    /// # Errors
    /// The pattern is invalid or too large, or has look-around or back references.
    pub fn new(pattern: &str) -> Result<Self, Error> {
        let too_large = Error::CompiledTooBig(COMPILED_MAX_BYTES);
        check_size(pattern)?;
        let pattern = ascii_classes(pattern);
        let tree = regex_syntax::ParserBuilder::new()
            .nest_limit(DEPTH_MAX)
            .build()
            .parse(&pattern);
        let tree = tree.map_err(|error| Error::Syntax(error.to_string()))?;
        let groups = tree.properties().explicit_captures_len();
        // A plain literal is cheap whatever its length, because the `regex` crate finds it by
        // substring search.
        let positions = if tree.properties().is_literal() {
            1
        } else {
            positions(&tree)
        };
        if positions.saturating_mul(1 + groups) > SLOTS_MAX {
            return Err(too_large);
        }
        let compiled = ::regex::RegexBuilder::new(&pattern)
            .size_limit(COMPILED_MAX_BYTES)
            .dfa_size_limit(CACHE_MAX_BYTES)
            .build()?;
        Ok(Self {
            compiled,
            weight: positions * (1 + groups / 16),
            may_rescan: has_optional_loop(&tree, false),
        })
    }

    /// Returns the maximum number of steps of one search in a text of this length.
    #[must_use]
    pub fn work(&self, text_bytes: usize) -> usize {
        self.weight.saturating_mul(text_bytes.saturating_add(1))
    }

    /// Whether a search may read far beyond its match, as for `.*b|a`. Finding all matches then
    /// takes quadratic time.
    #[must_use]
    pub fn may_rescan(&self) -> bool {
        self.may_rescan
    }

    /// Returns the underlying `regex` crate pattern, after checking that searching `text` stays
    /// within the work limit.
    ///
    /// # Errors
    /// The search may take more than [`WORK_MAX`] steps.
    pub fn searcher(&self, text: &str) -> Result<&::regex::Regex, LimitExceeded> {
        if self.work(text.len()) <= WORK_MAX {
            Ok(&self.compiled)
        } else {
            Err(LimitExceeded)
        }
    }

    /// Whether the pattern matches the text. Returns `false` if the search would exceed the work
    /// limit.
    #[must_use]
    pub fn is_match(&self, text: &str) -> bool {
        self.searcher(text).is_ok_and(|regex| regex.is_match(text))
    }

    /// Returns the capture groups of the first match. Returns `None` if there is no match, or if
    /// the search would exceed the work limit.
    #[must_use]
    pub fn captures<'t>(&self, text: &'t str) -> Option<Captures<'t>> {
        // Harmless: `None` is the documented result of a search that exceeds the limit.
        self.searcher(text).ok()?.captures(text)
    }

    /// Returns the names of the groups, starting with the whole match.
    pub fn capture_names(&self) -> impl Iterator<Item = Option<&str>> {
        self.compiled.capture_names()
    }
}

/// Rejects a pattern whose parsing alone would take too much time or memory.
pub(crate) fn check_size(pattern: &str) -> Result<(), Error> {
    if pattern.len() > PATTERN_MAX_BYTES || has_too_many_classes(pattern) {
        return Err(Error::CompiledTooBig(COMPILED_MAX_BYTES));
    }
    Ok(())
}

fn has_too_many_classes(pattern: &str) -> bool {
    let count = |marks: &[&str]| -> usize {
        let counts = marks.iter().map(|mark| pattern.matches(mark).count());
        counts.sum()
    };
    let unicode = count(&[r"\p", r"\P"]);
    let ignores_case = pattern.split("(?").skip(1).any(|group| {
        let mut flags = group.chars().take_while(char::is_ascii_alphabetic);
        flags.any(|flag| flag == 'i')
    });
    let is_wide = !pattern.is_ascii() || unicode + count(&[r"\x{", r"\u", r"\U"]) > 0;
    unicode > UNICODE_CLASSES_MAX
        || ignores_case && is_wide && unicode + count(&["[", "&&", "--", "~~"]) > FOLDED_CLASSES_MAX
}

/// Returns how many positions in the pattern (matcher states) a search may have to track at once,
/// which bounds its work per character.
fn positions(tree: &Hir) -> usize {
    match tree.kind() {
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Capture(group) => positions(&group.sub).saturating_add(1),
        HirKind::Repetition(repetition) => {
            let copies = repetition.max.unwrap_or(repetition.min).max(1);
            positions(&repetition.sub).saturating_mul(copies as usize)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(positions).fold(0, usize::saturating_add)
        }
    }
}

/// Whether an unbounded repetition is in an optional part of the pattern.
fn has_optional_loop(tree: &Hir, is_optional: bool) -> bool {
    match tree.kind() {
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(_) | HirKind::Literal(_) => false,
        HirKind::Capture(group) => has_optional_loop(&group.sub, is_optional),
        HirKind::Repetition(repetition) => {
            is_optional && repetition.max.is_none() || has_optional_loop(&repetition.sub, true)
        }
        HirKind::Concat(parts) => parts.iter().any(|one| has_optional_loop(one, is_optional)),
        HirKind::Alternation(parts) => parts.iter().any(|one| has_optional_loop(one, true)),
    }
}

/// Replaces `\d`, `\s`, `\w` and their complements by ASCII classes.
pub(crate) fn ascii_classes(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len());
    let mut characters = pattern.chars();
    while let Some(c) = characters.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match characters.next() {
            Some('w') => out.push_str("[[:word:]]"),
            Some('W') => out.push_str("[^[:word:]]"),
            Some('d') => out.push_str("[0-9]"),
            Some('D') => out.push_str("[^0-9]"),
            Some('s') => out.push_str("[[:space:]]"),
            Some('S') => out.push_str("[^[:space:]]"),
            escaped => out.extend(std::iter::once('\\').chain(escaped)),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_patterns_match() {
        for pattern in [r"^[\w-]{1,255}$", r"^[\s\S]*$", r"(?i)A-\d", r"^.{1,512}$"] {
            assert!(Regex::new(pattern).unwrap().is_match("a-1"), "{pattern}");
        }
    }

    #[test]
    fn the_deepest_pattern_fits_into_the_stack_of_a_thread() {
        let repeated = |depth: u32| format!("a{}", "+".repeat(depth as usize));
        assert!(Regex::new(&repeated(DEPTH_MAX)).unwrap().is_match("a"));
        assert!(matches!(
            Regex::new(&repeated(DEPTH_MAX + 1)),
            Err(Error::Syntax(_))
        ));
    }

    #[test]
    fn large_patterns_are_rejected() {
        let folded = format!("(?i){}", r"[\x{0}-\x{10FFFF}]".repeat(100));
        let groups = "(a?)".repeat(1_000);
        let operands = format!("(?i)[{}a]", "a-\u{10ffff}&&".repeat(100));
        let unicode = r"\pL".repeat(100);
        for pattern in ["(a{1000}){1000}", &unicode, &folded, &operands, &groups] {
            assert!(matches!(Regex::new(pattern), Err(Error::CompiledTooBig(_))));
        }
    }

    #[test]
    fn an_expensive_search_is_not_started() {
        let regex = Regex::new("[ab]*a[ab]{5000}c").unwrap();
        assert!(regex.searcher(&"a".repeat(1_000)).is_ok());
        assert!(regex.searcher(&"a".repeat(100_000)).is_err());
    }

    #[test]
    fn patterns_that_rescan_are_recognized() {
        let rescans = |pattern| Regex::new(pattern).unwrap().may_rescan();
        assert!(rescans(".*b|a") && rescans("a(.*b)?"));
        assert!(!rescans(r"\s*,\s*") && !rescans("ab|c"));
    }
}
