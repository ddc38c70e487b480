//! Text with wildcards and variables: `arn:aws:s3:::b/${aws:username}/*`.

use std::borrow::Cow;

use hearth_bounded::wildcard::{self, Token};

use super::Request;

/// The maximum length in bytes of a request's resource or of one condition value.
/// `VALUES_MAX_BYTES` limits the total of all values. These limits are Hearth's own, and exist
/// because each pattern of a policy may have to scan all values. Real ARNs have at most 2,048
/// characters.
const VALUE_MAX_BYTES: usize = 16 << 10;
const VALUES_MAX_BYTES: usize = 256 << 10;
/// The fixed overhead in bytes that each condition value counts for, so that the total size limit
/// also bounds the number of values.
const VALUE_BYTES: usize = 32;

/// A pattern after its variables were replaced by their values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pattern<'a>(Vec<Token<'a>>);

/// Whether a text matches a pattern, in which `*` stands for any text and `?` for any character.
pub fn is_like(pattern: &str, text: &str) -> bool {
    // A pattern that needs more bytes than the text has cannot match. Rejecting it here also bounds
    // the number of its tokens by the length of the text.
    let mut needed = pattern.bytes().filter(|byte| *byte != b'*');
    if needed.nth(text.len()).is_some() {
        return false;
    }
    let mut tokens = Vec::new();
    wildcard::tokenize(pattern, &mut tokens);
    wildcard::matches(&tokens, text)
}

/// Whether a request is too large to be compared with patterns. Every policy denies such a request.
pub(super) fn is_oversized(request: &Request<'_>) -> bool {
    let lengths = || request.context.iter().map(|(_, value)| value.len());
    request.resource.len() > VALUE_MAX_BYTES
        || lengths().any(|length| length > VALUE_MAX_BYTES)
        || lengths().map(|length| VALUE_BYTES + length).sum::<usize>() > VALUES_MAX_BYTES
}

impl<'a> Pattern<'a> {
    /// Builds a pattern with wildcards. Variables are replaced by their values if `has_variables`.
    /// Returns `None` if the request has no value for one of them: "the value is effectively null",
    /// and matches nothing.
    pub(super) fn new(text: &'a str, request: &Request<'a>, has_variables: bool) -> Option<Self> {
        Self::read(text, request, has_variables, wildcard::tokenize)
    }

    /// Does the same as [`Self::new`], without wildcards.
    pub(super) fn exact(text: &'a str, request: &Request<'a>, has_variables: bool) -> Option<Self> {
        Self::read(text, request, has_variables, literal)
    }

    /// Builds the pattern for an action name. It is in lower case, because actions are compared
    /// case-insensitively.
    pub(super) fn for_action(text: &'a str) -> Self {
        let mut tokens = Vec::new();
        wildcard::tokenize(text, &mut tokens);
        Self(tokens).in_lower_case()
    }

    /// Returns the pattern in lower case. Only ASCII letters change.
    pub(super) fn in_lower_case(mut self) -> Self {
        for token in &mut self.0 {
            if let Token::Literal(text) = token {
                text.to_mut().make_ascii_lowercase();
            }
        }
        self
    }

    fn read(
        text: &'a str,
        request: &Request<'a>,
        has_variables: bool,
        tokenize: fn(&'a str, &mut Vec<Token<'a>>),
    ) -> Option<Self> {
        let (mut tokens, mut rest, mut inserted) = (Vec::new(), text, 0);
        while has_variables && let Some((before, after)) = rest.split_once("${") {
            let (name, behind) = after.split_once('}')?;
            tokenize(before, &mut tokens);
            let value = value(name, request)?;
            // Stop inserting variable values once they exceed the maximum length of a request's
            // value. The pattern cannot match anything then, so more text would not change the
            // result.
            if inserted <= VALUE_MAX_BYTES {
                inserted += value.len();
                literal(value, &mut tokens);
            }
            rest = behind;
        }
        tokenize(rest, &mut tokens);
        Some(Self(tokens))
    }

    /// Returns the parts of the pattern between colons, at most `parts`. The last part holds the
    /// remainder.
    pub(super) fn parts(&self, parts: usize) -> Vec<Pattern<'_>> {
        let (mut done, mut part) = (Vec::new(), Vec::new());
        for token in &self.0 {
            let Token::Literal(text) = token else {
                part.push(token.clone());
                continue;
            };
            for (at, piece) in text.splitn(parts - done.len(), ':').enumerate() {
                if at > 0 {
                    done.push(Pattern(std::mem::take(&mut part)));
                }
                literal(piece, &mut part);
            }
        }
        done.push(Pattern(part));
        done
    }

    /// Whether the whole text matches the pattern.
    pub(super) fn matches(&self, text: &str) -> bool {
        wildcard::matches(&self.0, text)
    }
}

fn literal<'a>(text: &'a str, tokens: &mut Vec<Token<'a>>) {
    if !text.is_empty() {
        tokens.push(Token::Literal(Cow::Borrowed(text)));
    }
}

/// Returns the value of a variable. The name is `aws:username`, `aws:username, 'default'`, or one
/// of `*`, `?` and `$`, which stand for themselves.
fn value<'a>(name: &'a str, request: &Request<'a>) -> Option<&'a str> {
    if matches!(name, "*" | "?" | "$") {
        return Some(name);
    }
    let (name, default) = match name.split_once(',') {
        Some((name, default)) => {
            let default = default.trim().strip_prefix('\'');
            (
                name.trim(),
                default.and_then(|text| text.strip_suffix('\'')),
            )
        }
        None => (name, None),
    };
    request.variable(name).or(default)
}

#[cfg(test)]
mod tests {
    use crate::policy::{Policy, PolicyResult, Request};

    #[test]
    fn an_oversized_request_is_denied_without_matching() {
        let text = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"*","Resource":"*"}}"#;
        let (policy, long) = (Policy::parse_identity(text).unwrap(), "a".repeat(1 << 20));
        let outcome = |resource, value| {
            let mut request = Request::NONE;
            let context = [("key", value)];
            (request.resource, request.context) = (resource, &context);
            policy.evaluate(&request)
        };
        assert_eq!(outcome("a", "a"), PolicyResult::Allow);
        assert_eq!(
            (outcome(&long, "a"), outcome("a", &long)),
            (PolicyResult::Deny, PolicyResult::Deny)
        );
    }
}
