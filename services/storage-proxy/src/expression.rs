//! Tokenizes DynamoDB expressions and PartiQL statements, and extracts the attributes and partition
//! keys that they use. Input that is not understood yields `None`, which leaves the IAM condition
//! key unknown.

use std::collections::BTreeSet;

use super::document::Json;

/// The longest statement: 8,192 characters. Expressions are shorter.
const TEXT_MAX_BYTES: usize = 4 * 8_192;
/// The maximum parenthesis depth at which keys are found.
const DEPTH_MAX: usize = 32;
/// The longest partition key, in base64.
const KEY_MAX_BYTES: usize = 2_800;
/// The grammars' keywords. They are reserved, so they are not names of attributes.
const KEYWORDS: &str = "ADD AND ASC BETWEEN BY DELETE DESC FALSE IN IS MISSING NOT NULL OR ORDER \
                        REMOVE SET TRUE WHERE";

/// A token. Names and values are borrowed from the request, with placeholders resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// A keyword, a function or a name.
    Word(&'a str),
    /// A name in double quotes, or that of a `#placeholder`.
    Name(&'a str),
    /// A string in single quotes. Quotes in it are still doubled.
    Text(&'a str),
    /// Any other value, such as a number or a placeholder's value. It includes its text if the
    /// value can be a partition key.
    Value(Option<&'a str>),
    Symbol(char),
}

impl<'a> Token<'a> {
    pub(super) fn is(&self, keyword: &str) -> bool {
        matches!(self, Self::Word(word) if word.eq_ignore_ascii_case(keyword))
    }

    pub(super) fn name(&self) -> Option<&'a str> {
        match self {
            Self::Word(name) | Self::Name(name) => Some(name),
            _ => None,
        }
    }

    /// Returns the token as the value of `dynamodb:LeadingKeys`.
    pub(super) fn key(&self) -> Option<String> {
        match self {
            Self::Text(text) => Some(text.replace("''", "'")),
            Self::Value(text) => text.map(str::to_owned),
            _ => None,
        }
    }
}

/// Returns the text of an attribute value that can be a partition key.
pub(super) fn key_text(value: &Json) -> Option<&str> {
    let [(kind, text)] = value.members() else {
        return None;
    };
    let text = text.as_str().filter(|text| text.len() <= KEY_MAX_BYTES)?;
    match &**kind {
        "S" | "B" => Some(text),
        "N" => canonical_number(text),
        _ => None,
    }
}

/// Returns a number only if it is written in canonical form. Other forms are unsafe: `01` and `1.0`
/// select the same item as `1`, but a policy for `1` would not match them.
fn canonical_number(text: &str) -> Option<&str> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "1"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|c| c.is_ascii_digit());
    let is_padded = (whole != "0" && whole.starts_with('0')) || fraction.ends_with('0');
    (is_digits(whole) && is_digits(fraction) && !is_padded && text != "-0").then_some(text)
}

/// Returns the tokens of an expression of a request.
pub(super) fn of_expression<'a>(text: &'a str, request: &'a Json) -> Option<Vec<Token<'a>>> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_ascii_start();
    while let Some(first) = rest.chars().next().filter(|_| text.len() <= TEXT_MAX_BYTES) {
        let (token, length) = match first {
            '#' | ':' => {
                let placeholder = &rest[..1 + word_length(&rest[1..])];
                let token = match first {
                    '#' => Token::Name(request.get("ExpressionAttributeNames").text(placeholder)?),
                    _ => Token::Value(key_text(
                        request.get("ExpressionAttributeValues").get(placeholder),
                    )),
                };
                (token, placeholder.len())
            }
            _ => plain_token(rest, first)?,
        };
        tokens.push(token);
        rest = rest[length..].trim_ascii_start();
    }
    rest.is_empty().then_some(tokens)
}

/// Returns the tokens of a PartiQL statement. Text that lexers disagree about gives `None`.
pub(super) fn tokenize_statement<'a>(
    text: &'a str,
    parameters: &'a [Json],
) -> Option<Vec<Token<'a>>> {
    let (mut tokens, mut parameters) = (Vec::new(), parameters.iter());
    let mut rest = text.trim_ascii_start();
    while let Some(first) = rest.chars().next().filter(|_| text.len() <= TEXT_MAX_BYTES) {
        let (token, length) = match first {
            '-' if rest.starts_with("--") => {
                let comment = rest.split('\n').next()?;
                let is_one_line = !comment.trim_end().contains('\r') && comment.is_ascii();
                (None, is_one_line.then_some(comment.len())?)
            }
            '/' => {
                let (comment, _) = rest.strip_prefix("/*")?.split_once("*/")?;
                (
                    None,
                    (!comment.contains("/*")).then_some(comment.len() + 4)?,
                )
            }
            '`' => {
                let (ion, _) = rest[1..].split_once('`')?;
                let is_plain = !ion.contains(['\'', '"', '/', '{']);
                (Some(Token::Value(None)), is_plain.then_some(ion.len() + 2)?)
            }
            '\'' => quoted(rest, '\'').map(|text| (Some(Token::Text(text)), text.len() + 2))?,
            '"' => {
                let name = quoted(rest, '"').filter(|name| !name.contains('"'))?;
                (Some(Token::Name(name)), name.len() + 2)
            }
            '?' => (Some(Token::Value(parameters.next().and_then(key_text))), 1),
            _ => plain_token(rest, first).map(|(token, length)| (Some(token), length))?,
        };
        tokens.extend(token);
        rest = rest[length..].trim_ascii_start();
    }
    rest.is_empty().then_some(tokens)
}

fn word_length(text: &str) -> usize {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    end.unwrap_or(text.len())
}

/// Returns the word, number or symbol at the start of a text, and its length.
fn plain_token(text: &str, first: char) -> Option<(Token<'_>, usize)> {
    let mut length = word_length(text);
    if length == 0 {
        let is_symbol = "()[]{},.:;*+-=<>!".contains(first);
        return is_symbol.then_some((Token::Symbol(first), 1));
    }
    if !first.is_ascii_digit() {
        return Some((Token::Word(&text[..length]), length));
    }
    if let Some(fraction) = text[length..].strip_prefix('.') {
        length += 1 + word_length(fraction);
    }
    // Check that the word is really a number, because a server would read `1FROM` as two tokens.
    let number = &text[..length];
    let is_number = number
        .chars()
        .all(|c| c.is_ascii_digit() || ".eE".contains(c));
    is_number.then(|| (Token::Value(canonical_number(number)), length))
}

/// Returns the content of the quotes at the start of a text. A doubled quote does not end it.
fn quoted(text: &str, quote: char) -> Option<&str> {
    let mut end = 1;
    loop {
        end += text[end..].find(quote)?;
        if !text[end + 1..].starts_with(quote) {
            return Some(&text[1..end]);
        }
        end += 2;
    }
}

/// Adds the top-level attributes that tokens name.
pub(super) fn add_attributes<'a>(tokens: &[Token<'a>], names: &mut BTreeSet<&'a str>) {
    for (index, token) in tokens.iter().enumerate() {
        let is_nested = index > 0 && tokens[index - 1] == Token::Symbol('.');
        let is_call = tokens.get(index + 1) == Some(&Token::Symbol('('));
        let is_grammar = match token {
            Token::Word(_) => is_call || KEYWORDS.split(' ').any(|keyword| token.is(keyword)),
            _ => false,
        };
        names.extend(token.name().filter(|_| !is_nested && !is_grammar));
    }
}

/// Splits tokens at the separators outside of all brackets.
pub(super) fn split<'t, 'a>(
    tokens: &'t [Token<'a>],
    mut is_separator: impl FnMut(&Token<'a>) -> bool,
) -> Vec<&'t [Token<'a>]> {
    let mut depth = 0_i32;
    let parts = tokens.split(|token| {
        match token {
            Token::Symbol('(' | '[' | '{') => depth += 1,
            Token::Symbol(')' | ']' | '}') => depth -= 1,
            _ => {}
        }
        depth == 0 && is_separator(token)
    });
    parts.collect()
}

/// Returns the values to which a condition restricts the partition key. `None` if the condition may
/// also match other partition keys.
pub(super) fn leading_keys(condition: &[Token<'_>], key: &str) -> Option<Vec<String>> {
    // `CASE` has operators between `WHEN` and `END`, without brackets.
    let has_case = condition.iter().any(|token| token.is("CASE"));
    restriction(condition, key, DEPTH_MAX).filter(|_| !has_case)
}

fn restriction(condition: &[Token<'_>], key: &str, depth: usize) -> Option<Vec<String>> {
    let mut keys = Vec::new();
    for alternative in split(condition, |token| token.is("OR")) {
        let mut is_in_between = false;
        let terms = split(alternative, |token| {
            is_in_between |= token.is("BETWEEN");
            token.is("AND") && !std::mem::take(&mut is_in_between)
        });
        let has_key = |term: &&[Token<'_>]| {
            term.iter().any(|token| match token {
                Token::Word(name) | Token::Name(name) => name.eq_ignore_ascii_case(key),
                Token::Text(text) => *text == key,
                Token::Value(_) | Token::Symbol(_) => false,
            })
        };
        // Every term that mentions the partition key must be understood, because the server may
        // take the key from any of them.
        let terms: Vec<_> = terms.into_iter().filter(has_key).collect();
        terms.first()?;
        for term in terms {
            keys.extend(term_keys(term, key, depth)?);
        }
    }
    Some(keys)
}

fn term_keys(term: &[Token<'_>], key: &str, depth: usize) -> Option<Vec<String>> {
    use Token::Symbol;
    match term {
        [name, Symbol('='), value] | [value, Symbol('='), name] if name.name() == Some(key) => {
            Some(vec![value.key()?])
        }
        [
            name,
            word,
            Symbol('[' | '('),
            values @ ..,
            Symbol(']' | ')'),
        ] if name.name() == Some(key) && word.is("IN") => {
            let values = values.split(|token| *token == Symbol(','));
            let keys = values.map(|value| value.first().filter(|_| value.len() == 1)?.key());
            keys.collect()
        }
        // Strip the outer parentheses only if they are a matching pair, unlike those in `(a) =
        // (b)`.
        [Symbol('('), inner @ .., Symbol(')')] if split(term, |_| true).len() == 2 => {
            restriction(inner, key, depth.checked_sub(1)?)
        }
        _ => None,
    }
}
