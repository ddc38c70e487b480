//! A scanner that reads a document as Jackson's byte parser (`UTF8StreamJsonParser`, 2.10 to 2.14)
//! does, until it finds the error. Only documents that another parser rejected are scanned.

use super::QuotePolicy;

const VALUES: &str = "(JSON String, Number, Array, Object or token 'null', 'true' or 'false')";

/// Maximum number of characters of an unrecognized token that an error message quotes.
const TOKEN_MAX_CHARS: usize = 256;
/// The maximum nesting depth of arrays and objects. Jackson has this limit since 2.15.
const NESTING_MAX: usize = 1_000;

/// The position of the parser, counted from 1. The column is the one after the last byte that was
/// read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SourcePosition {
    pub(super) line: usize,
    pub(super) column: usize,
}

/// An array or object that has not been closed yet.
struct OpenContainer {
    is_object: bool,
    at: SourcePosition,
    has_entries: bool,
}

impl OpenContainer {
    fn kind(&self) -> &'static str {
        if self.is_object { "Object" } else { "Array" }
    }
}

/// Scans one malformed JSON document to find the error that Jackson would report.
pub(super) struct Scanner<'a> {
    text: &'a [u8],
    /// The number of bytes that were read.
    read: usize,
    line: usize,
    /// The byte offset at which the current line starts.
    line_start: usize,
    open: Vec<OpenContainer>,
    /// Whether tokens from the document may be shown.
    quote: QuotePolicy,
    /// Formats a position for use in a message.
    format_position: &'a dyn Fn(SourcePosition) -> String,
}

/// The result of one scanning step. The error is Jackson's description of the syntax error.
type ScanResult<T = ()> = Result<T, String>;

impl<'a> Scanner<'a> {
    pub(super) fn new(
        text: &'a [u8],
        quote: QuotePolicy,
        format_position: &'a dyn Fn(SourcePosition) -> String,
    ) -> Self {
        Self {
            text,
            read: 0,
            line: 1,
            line_start: 0,
            open: Vec::new(),
            quote,
            format_position,
        }
    }

    /// Returns the first error, and the position at which it was detected.
    pub(super) fn first_error(mut self) -> (String, SourcePosition) {
        if self.text.iter().all(u8::is_ascii_whitespace) {
            let position = SourcePosition { line: 1, column: 0 };
            return ("No content to map due to end-of-input".to_owned(), position);
        }
        let what = loop {
            match self.next() {
                Ok(true) => {}
                // The scan found no error, so the problem is in a part of the document that Jackson
                // would not read. Use a generic message.
                Ok(false) => break format!("Unexpected end-of-input: expected a value {VALUES}"),
                Err(what) => break what,
            }
        };
        (what, self.position())
    }

    fn position(&self) -> SourcePosition {
        SourcePosition {
            line: self.line,
            column: self.read - self.line_start + 1,
        }
    }

    fn take(&mut self) -> Option<u8> {
        let byte = *self.text.get(self.read)?;
        self.read += 1;
        Some(byte)
    }

    /// Returns the next byte that is not a space.
    fn skip_space(&mut self) -> ScanResult<Option<u8>> {
        while let Some(byte) = self.take() {
            match byte {
                b'\n' => {
                    self.line += 1;
                    self.line_start = self.read;
                }
                b' ' | b'\t' | b'\r' => {}
                0..b' ' => {
                    let what = described(byte.into());
                    return Err(format!(
                        "Illegal character ({what}): only regular white space (\\r, \\n, \\t) is allowed between tokens"
                    ));
                }
                _ => return Ok(Some(byte)),
            }
        }
        Ok(None)
    }

    /// Returns the next byte that is not a space. The end of the document is an error here.
    fn expect_byte(&mut self) -> ScanResult<u8> {
        let kind = self.open.last().map_or("root", OpenContainer::kind);
        let found = self.skip_space()?;
        found.ok_or_else(|| format!("Unexpected end-of-input within/between {kind} entries"))
    }

    /// Reads the next value, field name with its value, or closing bracket. Returns `false` if
    /// there is nothing more to read.
    fn next(&mut self) -> ScanResult<bool> {
        let Some(mut byte) = self.skip_space()? else {
            return match self.open.last() {
                None => Ok(false),
                Some(open) => Err(format!(
                    "Unexpected end-of-input: expected close marker for {} (start marker at {})",
                    open.kind(),
                    (self.format_position)(open.at)
                )),
            };
        };
        if matches!(byte, b']' | b'}') {
            return self.close(byte).map(|()| true);
        }
        let (mut is_object, mut has_entries, mut kind) = (false, false, "root");
        if let Some(open) = self.open.last_mut() {
            (is_object, kind) = (open.is_object, open.kind());
            has_entries = std::mem::replace(&mut open.has_entries, true);
        }
        if has_entries {
            if byte != b',' {
                let what = format!("was expecting comma to separate {kind} entries");
                return Err(unexpected(byte, &what));
            }
            byte = self.expect_byte()?;
        }
        if is_object {
            if byte != b'"' {
                return Err(unexpected(
                    byte,
                    "was expecting double-quote to start field name",
                ));
            }
            self.name()?;
            if self.expect_byte()? != b':' {
                let found = self.text[self.read - 1];
                return Err(unexpected(
                    found,
                    "was expecting a colon to separate field name and value",
                ));
            }
            byte = self.expect_byte()?;
        }
        self.value(byte).map(|()| true)
    }

    fn close(&mut self, byte: u8) -> ScanResult {
        match self.open.pop() {
            Some(open) if open.is_object == (byte == b'}') => Ok(()),
            Some(open) => Err(format!(
                "Unexpected close marker '{}': expected '{}' (for {} starting at {})",
                char::from(byte),
                if open.is_object { '}' } else { ']' },
                open.kind(),
                (self.format_position)(open.at)
            )),
            None => {
                let (at, other) = (self.position(), if byte == b'}' { ']' } else { '}' });
                let (byte, at) = (char::from(byte), (self.format_position)(at));
                Err(format!(
                    "Unexpected close marker '{byte}': expected '{other}' (for root starting at {at})"
                ))
            }
        }
    }

    fn value(&mut self, byte: u8) -> ScanResult {
        match byte {
            b'"' => self.string("VALUE_STRING"),
            b'{' | b'[' if self.open.len() == NESTING_MAX => Err(format!(
                "Document nesting depth ({}) exceeds the maximum allowed ({NESTING_MAX})",
                NESTING_MAX + 1
            )),
            b'{' | b'[' => {
                let mut at = self.position();
                at.column -= 1;
                self.open.push(OpenContainer {
                    is_object: byte == b'{',
                    at,
                    has_entries: false,
                });
                Ok(())
            }
            b'-' | b'0'..=b'9' => self.number(byte),
            b't' => self.word("true"),
            b'f' => self.word("false"),
            b'n' => self.word("null"),
            b',' | b'}' | b']' => Err(unexpected(byte, "expected a value")),
            _ if is_token_char(char::from(byte)) => Err(self.token(char::from(byte).to_string())),
            _ => Err(unexpected(
                byte,
                &format!("expected a valid value {VALUES}"),
            )),
        }
    }

    /// Reads the rest of a keyword such as `true`, whose first letter has already been consumed.
    fn word(&mut self, word: &str) -> ScanResult {
        for (index, letter) in word.bytes().enumerate().skip(1) {
            if self.text.get(self.read) != Some(&letter) {
                return Err(self.token(word[..index].to_owned()));
            }
            self.read += 1;
        }
        let next = self.text.get(self.read).map(|byte| char::from(*byte));
        match next {
            Some(next) if is_token_char(next) => Err(self.token(word.to_owned())),
            Some(_) | None => Ok(()),
        }
    }

    /// Reads the rest of an unrecognized token and the byte after it, and returns Jackson's error
    /// message for that token.
    fn token(&mut self, mut started: String) -> String {
        while let Some(byte) = self.take() {
            if !byte.is_ascii() {
                return format!("Invalid UTF-8 start byte 0x{byte:x}");
            }
            if !is_token_char(char::from(byte)) {
                break;
            }
            if started.len() == TOKEN_MAX_CHARS {
                started.push_str("...");
                break;
            }
            started.push(char::from(byte));
        }
        match self.quote {
            QuotePolicy::Document => {
                format!("Unrecognized token '{started}': was expecting {VALUES}")
            }
            QuotePolicy::Nothing => format!("Unrecognized token: was expecting {VALUES}"),
        }
    }

    fn name(&mut self) -> ScanResult {
        if self.read == self.text.len() {
            return Err("Unexpected end-of-input: was expecting closing '\"' for name".to_owned());
        }
        self.string("field name")
    }

    /// Reads a string up to its closing quote. If that quote is missing, the error message refers
    /// to the string as `what`.
    fn string(&mut self, what: &str) -> ScanResult {
        loop {
            let byte = self.take();
            match byte.ok_or_else(|| format!("Unexpected end-of-input in {what}"))? {
                b'"' => return Ok(()),
                b'\\' => self.escape()?,
                byte @ 0..b' ' => {
                    let within = if what == "field name" {
                        "name"
                    } else {
                        "string value"
                    };
                    return Err(format!(
                        "Illegal unquoted character ({}): has to be escaped using backslash to be included in {within}",
                        described(byte.into())
                    ));
                }
                byte if byte.is_ascii() => {}
                first => self.character(first)?,
            }
        }
    }

    fn escape(&mut self) -> ScanResult {
        let end = || "Unexpected end-of-input in character escape sequence".to_owned();
        match self.take().ok_or_else(end)? {
            b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't' => Ok(()),
            b'u' => {
                for _ in 0..4 {
                    let digit = self.take().ok_or_else(end)?;
                    if !digit.is_ascii_hexdigit() {
                        let what = "expected a hex-digit for character escape sequence";
                        return Err(unexpected(digit, what));
                    }
                }
                Ok(())
            }
            other => {
                let other = described(other.into());
                Err(format!("Unrecognized character escape {other}"))
            }
        }
    }

    /// Reads the rest of a multi-byte character.
    fn character(&mut self, first: u8) -> ScanResult {
        let more = match first {
            0xC0..=0xDF => 1,
            0xE0..=0xEF => 2,
            0xF0..=0xF7 => 3,
            _ => return Err(format!("Invalid UTF-8 start byte 0x{first:x}")),
        };
        for _ in 0..more {
            match self.take() {
                Some(0x80..=0xBF) => {}
                Some(byte) => return Err(format!("Invalid UTF-8 middle byte 0x{byte:x}")),
                None => return Err("Unexpected end-of-input in VALUE_STRING".to_owned()),
            }
        }
        // Reject unpaired surrogates and overlong UTF-8 encodings. Jackson accepts them, but
        // functions do not.
        let character = &self.text[self.read - more - 1..self.read];
        match std::str::from_utf8(character) {
            Ok(_) => Ok(()),
            Err(_) => Err(format!("Invalid UTF-8 middle byte 0x{:x}", character[1])),
        }
    }

    fn number(&mut self, first: u8) -> ScanResult {
        let misplaced = |byte: Option<u8>, what: &str| match byte {
            Some(byte) => {
                let byte = described(byte.into());
                format!("Unexpected character ({byte}) in numeric value: {what}")
            }
            None => "Unexpected end-of-input in a Number value".to_owned(),
        };
        let mut first = Some(first);
        if first == Some(b'-') {
            first = self.take();
            if !first.is_some_and(|byte| byte.is_ascii_digit()) {
                let what = "expected digit (0-9) to follow minus sign, for valid numeric value";
                return Err(misplaced(first, what));
            }
        }
        let more = self.digits();
        if first == Some(b'0') && more > 0 {
            return Err("Invalid numeric value: Leading zeroes not allowed".to_owned());
        }
        if self.text.get(self.read) == Some(&b'.') {
            self.read += 1;
            if self.digits() == 0 {
                let next = self.take();
                return Err(misplaced(next, "Decimal point not followed by a digit"));
            }
        }
        if matches!(self.text.get(self.read), Some(b'e' | b'E')) {
            self.read += 1;
            if matches!(self.text.get(self.read), Some(b'+' | b'-')) {
                self.read += 1;
            }
            if self.digits() == 0 {
                let next = self.take();
                let what = "Exponent indicator not followed by a digit";
                return Err(misplaced(next, what));
            }
        }
        match self.text.get(self.read) {
            Some(byte) if self.open.is_empty() && !byte.is_ascii_whitespace() => {
                self.read += 1;
                let what = "Expected space separating root-level values";
                Err(unexpected(*byte, what))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn digits(&mut self) -> usize {
        let rest = &self.text[self.read..];
        let count = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.read += count;
        count
    }
}

/// Whether a character may be part of a word. This is Java's `isJavaIdentifierPart` for characters
/// of one byte.
fn is_token_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '$'
}

fn unexpected(byte: u8, what: &str) -> String {
    format!("Unexpected character ({}): {what}", described(byte.into()))
}

fn described(c: char) -> String {
    let code = u32::from(c);
    if c.is_control() {
        return format!("(CTRL-CHAR, code {code})");
    }
    format!("'{c}' (code {code})")
}
