//! Regular expressions in the syntax of Java's `Pattern`, which AWS uses for tenants' patterns.
//!
//! Most patterns run on [`Regex`] in linear time. Those with look-around, back references or atomic
//! groups run on a custom backtracking matcher that counts each step. Existing libraries are not
//! enough, because they limit only the number of backtracks, and the whole text can be scanned many
//! times between two backtracks.

mod backtracking;

use std::ops::Range;

use fancy_regex::Expr;

use self::backtracking::Program;
use crate::regex::{self, Error, Regex};
use crate::{Allowance, LimitExceeded};

/// The maximum number of steps of the backtracking matcher for one text. A step takes about 10 ns.
const STEPS_MAX: usize = 4_000_000;

/// The names of Java's POSIX character classes, such as `\p{Alpha}`. They need translating, because
/// they are ASCII in Java while Rust reads some of them as Unicode properties.
const POSIX_CLASSES: [&str; 12] = [
    "ASCII", "Alnum", "Alpha", "Blank", "Cntrl", "Digit", "Graph", "Lower", "Print", "Punct",
    "Space", "Upper",
];

/// The byte range of a match, followed by that of each capture group that took part in it.
pub type Groups = Vec<Option<Range<usize>>>;

/// A compiled pattern.
#[derive(Clone, Debug)]
pub struct JavaRegex(Engine);

#[derive(Clone, Debug)]
enum Engine {
    Linear(Regex),
    Backtracking(Program),
}

impl JavaRegex {
    /// Compiles a pattern that may match any part of a text.
    ///
    /// # Errors
    /// The pattern is invalid or too large.
    pub fn new(pattern: &str) -> Result<Self, Error> {
        regex::check_size(pattern)?;
        let pattern = translate(pattern);
        let needs_backtracking = |expression: &Expr| {
            matches!(
                expression,
                Expr::LookAround(..) | Expr::AtomicGroup(_) | Expr::Backref { .. }
            )
        };
        Ok(Self(
            match Expr::parse_tree(&regex::ascii_classes(&pattern)) {
                Ok(tree) if tree.expr.has_descendant_or_self(needs_backtracking) => {
                    Engine::Backtracking(Program::compile(&tree.expr)?)
                }
                _ => Engine::Linear(Regex::new(&pattern)?),
            },
        ))
    }

    /// Compiles a pattern that must match a whole text, as in Java's `matches`.
    ///
    /// # Errors
    /// The same as for [`Self::new`].
    pub fn whole(pattern: &str) -> Result<Self, Error> {
        regex::check_size(pattern)?;
        let pattern = translate(pattern);
        // Parse the pattern on its own first, because an unbalanced one such as `a)(b` would become
        // valid once it is wrapped in parentheses.
        Expr::parse_tree(&pattern).map_err(|error| Error::Syntax(error.to_string()))?;
        Self::new(&format!(r"\A(?:{pattern})\z"))
    }

    /// Returns the number of steps that the caller should charge to its work limit before searching
    /// a text of this length. A backtracking search adds its own [steps](Search::steps).
    #[must_use]
    pub fn work(&self, text_bytes: usize) -> usize {
        match &self.0 {
            Engine::Linear(regex) => regex.work(text_bytes),
            Engine::Backtracking(program) => program.len(),
        }
    }

    /// Whether a search may read far beyond its match without counting those steps, so that finding
    /// all matches may take quadratic time.
    #[must_use]
    pub fn may_rescan(&self) -> bool {
        matches!(&self.0, Engine::Linear(regex) if regex.may_rescan())
    }

    /// Whether the pattern runs on the backtracking matcher. If so, [`Search::steps`] must be added
    /// to [`Self::work`].
    #[must_use]
    pub fn backtracks(&self) -> bool {
        matches!(self.0, Engine::Backtracking(_))
    }

    /// Whether the text has a match.
    ///
    /// # Errors
    /// The search needs too many steps.
    pub fn is_match(&self, text: &str) -> Result<bool, LimitExceeded> {
        match &self.0 {
            Engine::Linear(regex) => Ok(regex.searcher(text)?.is_match(text)),
            Engine::Backtracking(_) => Ok(self.search(text).next_match()?.is_some()),
        }
    }

    /// Starts a search for all matches in a text. One step limit applies to the whole search.
    #[must_use]
    pub fn search<'a>(&'a self, text: &'a str) -> Search<'a> {
        Search {
            regex: self,
            text,
            start: 0,
            steps: Allowance::new(STEPS_MAX),
        }
    }
}

/// The matches in one text, in the order of Java's `Matcher.find`.
#[derive(Debug)]
pub struct Search<'a> {
    regex: &'a JavaRegex,
    text: &'a str,
    start: usize,
    steps: Allowance,
}

impl Search<'_> {
    /// Returns the byte range and the groups of the next match.
    ///
    /// # Errors
    /// The search needs too many steps.
    pub fn next_match(&mut self) -> Result<Option<(Range<usize>, Groups)>, LimitExceeded> {
        if self.start > self.text.len() {
            return Ok(None);
        }
        let groups = match &self.regex.0 {
            Engine::Linear(regex) => {
                let found = regex
                    .searcher(self.text)?
                    .captures_at(self.text, self.start);
                found.map(|found| found.iter().map(|one| Some(one?.range())).collect())
            }
            Engine::Backtracking(program) => program.find(self.text, self.start, &self.steps)?,
        };
        let found = groups.and_then(|groups: Groups| Some((groups.first()?.clone()?, groups)));
        if let Some((whole, _)) = &found {
            self.start = whole.end;
            if whole.is_empty() {
                self.start += self.text[whole.end..]
                    .chars()
                    .next()
                    .map_or(1, char::len_utf8);
            }
        }
        Ok(found)
    }

    /// Returns the number of bytes after the last match.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.text.len().saturating_sub(self.start)
    }

    /// Returns the steps of the backtracking matcher so far.
    #[must_use]
    pub fn steps(&self) -> usize {
        STEPS_MAX - self.steps.left()
    }
}

/// Rewrites the Java escape sequences that Rust's regex parsers lack or interpret differently.
fn translate(pattern: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(pattern.len()), pattern);
    while let Some((before, after)) = rest.split_once('\\') {
        out.push_str(before);
        let mut characters = after.chars();
        let escaped = characters.next();
        rest = characters.as_str();
        let class = rest.strip_prefix('{').and_then(|name| name.split_once('}'));
        let class = class.filter(|(name, _)| *name == "XDigit" || POSIX_CLASSES.contains(name));
        match (escaped, class) {
            (Some('Q'), _) => {
                let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
                out.push_str(&regex::escape(quoted));
                rest = after;
            }
            (Some(kind @ ('p' | 'P')), Some((name, after))) => {
                let negation = if kind == 'P' { "^" } else { "" };
                out.extend(["[", negation, "[:", &name.to_ascii_lowercase(), ":]]"]);
                rest = after;
            }
            // Escape a hyphen that follows a class such as `\w`, because Java treats it as a
            // literal and not as the start of a range.
            (Some(class @ ('d' | 'D' | 's' | 'S' | 'w' | 'W')), _) if rest.starts_with('-') => {
                out.extend(['\\', class, '\\', '-']);
                rest = &rest[1..];
            }
            (Some('h'), _) => out.push_str(r"[ \t\xA0]"),
            (Some(literal @ ('<' | '>')), _) => out.push(literal),
            _ => out.extend(std::iter::once('\\').chain(escaped)),
        }
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches(regex: &JavaRegex, text: &str) -> Vec<Groups> {
        let mut search = regex.search(text);
        std::iter::from_fn(|| Some(search.next_match().unwrap()?.1)).collect()
    }

    #[test]
    fn whole_texts_match_as_in_java() {
        for (pattern, matching, other) in [
            (r"^(?=.*[0-9]).{3,}$", "ab1", "abc"),
            (r"((?!error).)*", "all fine", "an error"),
            (r".*(?<=\.png)", "ä.png", "ä.jpg"),
            (r".*(?<!a|bc)d", "cd", "bcd"),
            (r"(\w+)-\1", "ab-ab", "ab-ba"),
            (r"(?i)(a)\1", "aA", "ab"),
            (r"a*+a|b", "b", "aa"),
            (r"(?>ab|a)b", "abb", "ab"),
            (r"(?=.)(a*)*b", "aab", "aa"),
            (r"(?=.)\bab\B.", "abc", "ab "),
            (r"\p{Alpha}+\P{Digit}", "ab-", "äb-"),
            (r"\Qa.b\E\<\h", "a.b< ", "axb< "),
            (r"[\w-.]+\d-", "a-.1-", "a/1-"),
            (r"\\Q.", r"\Qx", "."),
        ] {
            let regex = JavaRegex::whole(pattern).unwrap();
            assert_eq!(regex.is_match(matching), Ok(true), "{pattern}");
            assert_eq!(regex.is_match(other), Ok(false), "{pattern}");
        }
        for invalid in [
            "(",
            "a)(b",
            r"(a)\2",
            r"(?=a)\K",
            "(?=a)((a{999}){999}){999}",
        ] {
            assert!(JavaRegex::whole(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn exponential_and_quadratic_searches_stop_at_the_limit() {
        let text = "a".repeat(100_000);
        for pattern in ["(?=a)(a+)+b", "((?=.*$).)*b", "(?<=b.*)a", r"(a*)\1*b"] {
            let regex = JavaRegex::new(pattern).unwrap();
            assert_eq!(regex.is_match(&text), Err(LimitExceeded), "{pattern}");
        }
    }

    proptest! {
        #[test]
        fn both_engines_find_the_same_matches(
            pattern in r"\^?(([ab.]|\[\^a\]|\([ab]{1,2}\|ä\))([*+?]\??|\{1,2\})?){1,4}\$?",
            text in "[abä]{0,8}",
        ) {
            let linear = JavaRegex::new(&pattern).unwrap();
            let backtracking = JavaRegex::new(&format!("(?!x){pattern}")).unwrap();
            prop_assert!(backtracking.backtracks() && !linear.backtracks());
            prop_assert_eq!(matches(&linear, &text), matches(&backtracking, &text));
        }
    }
}
