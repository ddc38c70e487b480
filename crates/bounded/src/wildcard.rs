//! Wildcard matching without backtracking.
//!
//! The pattern is split at each `*`, and each segment is searched for once, from left to right, in
//! linear time. If a segment contains `?`, each character of the text costs one step per 64
//! characters of the segment.

use std::borrow::Cow;
use std::collections::BTreeMap;

/// One element of a wildcard pattern. Callers parse their own wildcard syntax into these tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// Any text, including the empty string.
    Any,
    /// Any one character.
    One,
    Literal(Cow<'a, str>),
}

/// Appends the tokens of a pattern in which `*` is any text and `?` any character.
pub fn tokenize<'a>(pattern: &'a str, tokens: &mut Vec<Token<'a>>) {
    for part in pattern.split_inclusive(['*', '?']) {
        let (literal, wildcard) = match (part.strip_suffix('*'), part.strip_suffix('?')) {
            (Some(literal), _) => (literal, Some(Token::Any)),
            (_, Some(literal)) => (literal, Some(Token::One)),
            _ => (part, None),
        };
        if !literal.is_empty() {
            tokens.push(Token::Literal(literal.into()));
        }
        let is_repeated = wildcard == Some(Token::Any) && tokens.last() == Some(&Token::Any);
        tokens.extend(wildcard.filter(|_| !is_repeated));
    }
}

/// Returns the pattern that matches these literals in order, with a `*` wildcard between each two.
pub fn between(literals: impl IntoIterator<Item = String>) -> Vec<Token<'static>> {
    let pairs = literals.into_iter();
    let pairs = pairs.flat_map(|literal| [Token::Any, Token::Literal(literal.into())]);
    pairs.skip(1).collect()
}

/// Whether the whole text matches.
#[must_use]
pub fn matches(pattern: &[Token<'_>], text: &str) -> bool {
    remainder(pattern, text).is_some()
}

/// Returns the text that the last `*` matches, if the whole text matches.
fn remainder<'t>(pattern: &[Token<'_>], text: &'t str) -> Option<&'t str> {
    let mut segments = pattern.split(|token| matches!(token, Token::Any));
    let mut rest = segments.next()?.iter().try_fold(text, strip_first)?;
    let Some(last) = segments.next_back() else {
        return rest.is_empty().then_some(rest);
    };
    rest = last.iter().try_rfold(rest, strip_last)?;
    segments.try_fold(rest, |rest, segment| match segment {
        [] => Some(rest),
        [Token::Literal(literal)] if literal.len() > rest.len() => None,
        [Token::Literal(literal)] => Some(rest.split_once(&**literal)?.1),
        _ => after_segment(segment, rest),
    })
}

fn strip_first<'t>(text: &'t str, token: &Token<'_>) -> Option<&'t str> {
    match token {
        Token::Literal(literal) => text.strip_prefix(&**literal),
        Token::One | Token::Any => text.strip_prefix(|_| true),
    }
}

fn strip_last<'t>(text: &'t str, token: &Token<'_>) -> Option<&'t str> {
    match token {
        Token::Literal(literal) => text.strip_suffix(&**literal),
        Token::One | Token::Any => text.strip_suffix(|_| true),
    }
}

/// Returns the text after the first match of a segment, by the shift-and algorithm: bit `i` of the
/// state is set if the first `i + 1` characters of the segment end at the current character.
fn after_segment<'t>(segment: &[Token<'_>], text: &'t str) -> Option<&'t str> {
    let mut expected: Vec<Option<char>> = Vec::new();
    for token in segment {
        match token {
            Token::Literal(literal) => expected.extend(literal.chars().map(Some)),
            Token::One | Token::Any => expected.push(None),
        }
        if expected.len() > text.len() {
            return None;
        }
    }
    let Some(last) = expected.len().checked_sub(1) else {
        return Some(text);
    };
    let mut any = vec![0_u64; last / 64 + 1];
    // Store only the nonzero words of each character's bit mask, so that memory stays linear in the
    // segment's length.
    let mut masks: BTreeMap<char, Vec<(usize, u64)>> = BTreeMap::new();
    for (at, character) in expected.iter().enumerate() {
        let (word, bit) = (at / 64, 1 << (at % 64));
        let Some(character) = character else {
            any[word] |= bit;
            continue;
        };
        let mask = masks.entry(*character).or_default();
        match mask.last_mut() {
            Some((known, bits)) if *known == word => *bits |= bit,
            _ => mask.push((word, bit)),
        }
    }
    let (mut state, mut shifted) = (vec![0_u64; any.len()], vec![0_u64; any.len()]);
    for (at, character) in text.char_indices() {
        let mut carry = 1;
        for word in 0..any.len() {
            shifted[word] = (state[word] << 1) | carry;
            carry = state[word] >> 63;
            state[word] = shifted[word] & any[word];
        }
        for (word, bits) in masks.get(&character).into_iter().flatten() {
            state[*word] |= shifted[*word] & bits;
        }
        if (state[last / 64] >> (last % 64)) & 1 == 1 {
            return Some(&text[at + character.len_utf8()..]);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn is_like(pattern: &str, text: &str) -> bool {
        let mut tokens = Vec::new();
        tokenize(pattern, &mut tokens);
        matches(&tokens, text)
    }

    proptest! {
        #[test]
        fn agrees_with_a_regular_expression(pattern in "[aé*?]{0,8}", text in "[aé]{0,10}") {
            let regex = format!("^{}$", pattern.replace('?', ".").replace('*', ".*"));
            let expected = ::regex::Regex::new(&regex).unwrap().is_match(&text);
            prop_assert_eq!(is_like(&pattern, &text), expected);
        }
    }

    #[test]
    fn a_segment_may_be_longer_than_a_word() {
        let pattern = format!("*{}b*", "a?".repeat(70));
        assert!(is_like(&pattern, &format!("xa{}bx", "ac".repeat(70))));
        assert!(!is_like(&pattern, &format!("xx{}bx", "ac".repeat(69))));
    }

    #[test]
    fn a_long_pattern_does_not_backtrack() {
        let (long, text) = ("a".repeat(6_000), "a".repeat(1 << 20));
        assert!(!is_like(&format!("*{long}b"), &text));
        assert!(!is_like(&format!("*{long}b*"), &text));
    }
}
