//! Works on the text of a JSON document without building values, so at any size and depth.

use std::ops::Range;

use memchr::memmem;

use crate::json::{LEVELS_MAX, from_accepted, string_length};

/// The name of a member whose string serde_json parses as a further document, with a new limit of
/// depth. Every reader of a tenant's input must reject it, because nested ones overflow the stack.
pub const RESERVED_NAME: &str = "$serde_json::private::RawValue";

/// The positions of the strings, scalars and brackets of a text. The text need not be valid.
struct Tokens<'a> {
    text: &'a [u8],
    at: usize,
}

impl Iterator for Tokens<'_> {
    type Item = Range<usize>;

    fn next(&mut self) -> Option<Range<usize>> {
        let is_gap = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b',' | b':');
        let start = self.at + self.text[self.at..].iter().position(|byte| !is_gap(byte))?;
        let rest = &self.text[start + 1..];
        let is_scalar = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(*byte);
        let more = match self.text[start] {
            b'"' => rest.len().min(string_length(rest) + 1),
            b'{' | b'[' | b'}' | b']' => 0,
            _ => rest.iter().take_while(is_scalar).count(),
        };
        self.at = start + 1 + more;
        Some(start..self.at)
    }
}

impl Tokens<'_> {
    /// Skips the rest of the value whose first token is at `start`. Returns the end of the value.
    fn skip_value(&mut self, start: usize) -> usize {
        let mut depth = usize::from(matches!(self.text[start], b'{' | b'['));
        while depth > 0
            && let Some(token) = self.next()
        {
            match self.text[token.start] {
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
        }
        self.at
    }
}

/// Whether a token is the name of a member and equals `name`, however it is escaped.
fn is_name(text: &[u8], token: &Range<usize>, name: &str) -> bool {
    let quoted = &text[token.clone()];
    let is_equal = if quoted.contains(&b'\\') {
        serde_json::from_slice::<String>(quoted).is_ok_and(|decoded| decoded == name)
    } else {
        quoted.get(1..quoted.len() - 1) == Some(name.as_bytes())
    };
    is_equal && text[token.end..].trim_ascii_start().starts_with(b":")
}

fn is_reserved(text: &[u8], token: &Range<usize>) -> bool {
    matches!(text[token.clone()], [b'"', b'$' | b'\\', ..]) && is_name(text, token, RESERVED_NAME)
}

/// Whether a text has a member named [`RESERVED_NAME`].
pub(crate) fn has_reserved_name(text: &[u8]) -> bool {
    let has = |part: &str| memmem::find(text, part.as_bytes()).is_some();
    let mut tokens = Tokens { text, at: 0 };
    (has(RESERVED_NAME) || has("\\u00")) && tokens.any(|token| is_reserved(text, &token))
}

/// Returns valid JSON with substitutes for the parts that serde_json rejects.
pub(crate) fn with_substitutes(text: &[u8]) -> Vec<u8> {
    let (mut tokens, mut output) = (Tokens { text, at: 0 }, Vec::with_capacity(text.len()));
    let (mut copied, mut depth) = (0, 0_usize);
    while let Some(token) = tokens.next() {
        output.extend_from_slice(&text[copied..token.end]);
        let start = output.len() - token.len();
        match text[token.start] {
            // This is the last level that serde_json reads, so only its brackets remain.
            b'{' | b'[' if depth + 2 == LEVELS_MAX => {
                output.push(text[tokens.skip_value(token.start) - 1]);
            }
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            b'"' if is_reserved(text, &token) => {
                output.pop();
                output.extend_from_slice(br#"\ufffd""#);
            }
            b'"' => replace_lone_surrogates(&mut output[start..]),
            first @ (b'-' | b'0'..=b'9')
                if serde_json::from_slice::<f64>(&output[start..]).is_err() =>
            {
                output.truncate(start + usize::from(first == b'-'));
                output.extend_from_slice(b"1e308");
            }
            _ => {}
        }
        copied = tokens.at;
    }
    output
}

fn replace_lone_surrogates(string: &mut [u8]) {
    let mut at = 0;
    while let Some(found) = memchr::memchr(b'\\', &string[at..]) {
        at += found;
        at += match (code_unit(&string[at..]), string.get(at + 6..)) {
            (Some(0xD800..=0xDBFF), Some(next))
                if matches!(code_unit(next), Some(0xDC00..=0xDFFF)) =>
            {
                12
            }
            (Some(0xD800..=0xDFFF), _) => {
                string[at..at + 6].copy_from_slice(br"\ufffd");
                6
            }
            _ => 2,
        };
    }
}

/// Returns the UTF-16 code unit of the `\u` escape at the start of a text.
fn code_unit(text: &[u8]) -> Option<u32> {
    let mut digits = text.strip_prefix(b"\\u")?.get(..4)?.iter();
    digits.try_fold(0_u32, |unit, digit| {
        Some(unit * 16 + char::from(*digit).to_digit(16)?)
    })
}

/// Returns the positions of the values at a path in valid JSON, in one pass over the text. A step
/// is a name, an index, or `*` for all entries. A path of more than 128 steps selects nothing.
#[must_use]
pub fn select(json: &str, steps: &[&str]) -> Vec<Range<usize>> {
    let (text, mut found) = (json.as_bytes(), Vec::new());
    let mut tokens = Tokens { text, at: 0 };
    if let Some(root) = tokens.next().filter(|_| steps.len() <= LEVELS_MAX) {
        select_in(&mut tokens, root.start, steps, &mut found);
    }
    found
}

/// Reads the rest of the value whose first token is at `start`.
fn select_in(tokens: &mut Tokens<'_>, start: usize, steps: &[&str], found: &mut Vec<Range<usize>>) {
    let text = tokens.text;
    let Some((step, rest)) = steps.split_first() else {
        found.push(start..tokens.skip_value(start));
        return;
    };
    let (mut index, selected_index) = (0_usize, step.parse::<usize>());
    while matches!(text[start], b'{' | b'[')
        && let Some(mut token) = tokens.next()
        && !matches!(text[token.start], b'}' | b']')
    {
        let is_selected = if text[start] == b'{' {
            let Some(value) = tokens.next() else { return };
            is_name(text, &std::mem::replace(&mut token, value), step)
        } else {
            selected_index == Ok(index)
        };
        if is_selected || *step == "*" {
            select_in(tokens, token.start, rest, found);
        } else {
            tokens.skip_value(token.start);
        }
        index += 1;
    }
}

/// Returns the content of a JSON string, and any other JSON as it is.
#[must_use]
pub fn unquote(json: &str) -> String {
    match json
        .starts_with('"')
        .then(|| from_accepted(json.as_bytes()))
    {
        Some(Ok(content)) => content,
        _ => json.to_owned(),
    }
}

/// Removes the white space between the tokens of valid JSON.
#[must_use]
pub fn compact(json: &str) -> String {
    let (mut is_string, mut is_escaped) = (false, false);
    let mut json = json.to_owned();
    json.retain(|character| {
        is_string ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_string || !character.is_ascii_whitespace()
    });
    json
}
