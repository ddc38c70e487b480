//! Wildcard patterns: "Use the asterisk ("*") as a wild card to match text."

use hearth_core::bounded::wildcard::{self, Token};

/// A pattern in which an asterisk matches any text, including the empty string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Glob(Vec<Token<'static>>);

impl Glob {
    pub(super) fn new(text: &str) -> Self {
        Self(wildcard::between(text.split('*').map(str::to_owned)))
    }

    /// Whether the whole text matches.
    pub(super) fn matches(&self, text: &str) -> bool {
        wildcard::matches(&self.0, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_asterisk_stands_for_any_text() {
        for (glob, matching, other) in [
            ("a", vec!["a"], vec!["", "aa", "ab"]),
            ("*", vec!["", "a", "**"], vec![]),
            ("4*", vec!["4", "404"], vec!["", "504"]),
            ("*.html*", vec![".html", "/index.html HTTP"], vec!["html"]),
            ("a*a", vec!["aa", "aba"], vec!["a", "ab"]),
            ("a*b**c", vec!["abc", "a-b-c", "abbc"], vec!["ac", "acb"]),
            ("", vec![""], vec!["a"]),
        ] {
            let is = Glob::new(glob);
            for text in matching {
                assert!(is.matches(text), "{glob} {text}");
            }
            for text in other {
                assert!(!is.matches(text), "{glob} {text}");
            }
        }
    }
}
