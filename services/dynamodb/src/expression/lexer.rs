//! Splits an expression or a PartiQL statement into tokens. It never fails: text that is not
//! understood becomes a symbol that no rule of the parser accepts.

/// The language of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    Expression,
    PartiQl,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenKind {
    /// A keyword, a function or a name.
    Word,
    /// `#name`.
    NamePlaceholder,
    /// `:value`, or `?` in PartiQL.
    ValuePlaceholder,
    /// A number without a sign.
    Number,
    /// `'text'`.
    String,
    /// `"name"`.
    QuotedName,
    Symbol,
    End,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Token<'a> {
    pub(super) kind: TokenKind,
    pub(super) text: &'a str,
    /// The offset of its first byte.
    pub(super) start: usize,
}

impl Token<'_> {
    /// Whether this is a symbol, or a keyword in any case.
    pub(super) fn is(&self, text: &str) -> bool {
        matches!(self.kind, TokenKind::Word | TokenKind::Symbol)
            && self.text.eq_ignore_ascii_case(text)
    }

    /// Returns the content of a string or a quoted name. A quote in it is written twice.
    pub(super) fn unquoted(&self) -> String {
        let quote = &self.text[..1];
        self.text[1..self.text.len() - 1].replace(&quote.repeat(2), quote)
    }
}

pub(super) fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Returns the tokens of a text. The last one has the kind `End`.
pub(super) fn tokenize(text: &str, syntax: Syntax) -> Vec<Token<'_>> {
    let (mut tokens, mut rest) = (Vec::new(), text);
    loop {
        rest = rest.trim_ascii_start();
        if let Some(after) = after_comment(rest).filter(|_| syntax == Syntax::PartiQl) {
            rest = after;
            continue;
        }
        let (kind, length) = match syntax {
            Syntax::Expression => expression_token(rest),
            Syntax::PartiQl => partiql_token(rest),
        };
        tokens.push(Token {
            kind,
            text: &rest[..length],
            start: text.len() - rest.len(),
        });
        if kind == TokenKind::End {
            return tokens;
        }
        rest = &rest[length..];
    }
}

fn after_comment(text: &str) -> Option<&str> {
    match text.strip_prefix("--") {
        Some(comment) => Some(comment.split_once('\n').map_or("", |(_, after)| after)),
        None => Some(text.strip_prefix("/*")?.split_once("*/")?.1),
    }
}

fn length_while(text: &str, belongs: fn(char) -> bool) -> usize {
    text.find(|c| !belongs(c)).unwrap_or(text.len())
}

fn digits(text: &str) -> usize {
    length_while(text, |c| c.is_ascii_digit())
}

/// Returns the kind and the length of the token at the start of an expression.
fn expression_token(text: &str) -> (TokenKind, usize) {
    let Some(first) = text.chars().next() else {
        return (TokenKind::End, 0);
    };
    let following = length_while(&text[first.len_utf8()..], is_word_char);
    match first {
        '#' if following > 0 => (TokenKind::NamePlaceholder, 1 + following),
        ':' if following > 0 => (TokenKind::ValuePlaceholder, 1 + following),
        'a'..='z' | 'A'..='Z' => (TokenKind::Word, 1 + following),
        '0'..='9' => (TokenKind::Number, digits(text)),
        _ if ["<>", "<=", ">="].iter().any(|one| text.starts_with(one)) => (TokenKind::Symbol, 2),
        _ => (TokenKind::Symbol, first.len_utf8()),
    }
}

/// Returns the kind and the length of the token at the start of a PartiQL text.
fn partiql_token(text: &str) -> (TokenKind, usize) {
    let quoted =
        |kind, quote| quoted_length(text, quote).map_or((TokenKind::Symbol, 1), |n| (kind, n));
    match text.as_bytes() {
        [b'\'', ..] => quoted(TokenKind::String, '\''),
        [b'"', ..] => quoted(TokenKind::QuotedName, '"'),
        [b'?', ..] => (TokenKind::ValuePlaceholder, 1),
        [b'_', ..] => (TokenKind::Word, length_while(text, is_word_char)),
        [b'#' | b':', ..] => (TokenKind::Symbol, 1),
        [b'<', b'<', ..] | [b'>', b'>', ..] | [b'!', b'=', ..] => (TokenKind::Symbol, 2),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            let length = number_length(text);
            match length_while(&text[length..], is_word_char) {
                0 => (TokenKind::Number, length),
                // Lexers disagree about text such as `1FROM`.
                more => (TokenKind::Symbol, length + more),
            }
        }
        _ => expression_token(text),
    }
}

fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut length = 0;
    while text[length..].starts_with(quote) {
        length += text[length + 1..].find(quote)? + 2;
    }
    Some(length)
}

fn number_length(text: &str) -> usize {
    let mut length = digits(text);
    if let Some(fraction) = text[length..].strip_prefix('.') {
        length += 1 + digits(fraction);
    }
    if let Some(exponent) = text[length..].strip_prefix(['e', 'E']) {
        let unsigned = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
        if digits(unsigned) > 0 {
            length = text.len() - unsigned.len() + digits(unsigned);
        }
    }
    length
}
