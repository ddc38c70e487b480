//! A cursor for scanning a text from left to right.

/// The text and the current byte offset.
#[derive(Clone, Debug)]
pub struct Cursor<'t> {
    text: &'t str,
    at: usize,
}

impl<'t> Cursor<'t> {
    pub fn new(text: &'t str) -> Self {
        Self { text, at: 0 }
    }

    /// Returns the current byte offset.
    pub fn at(&self) -> usize {
        self.at
    }

    /// Returns the text consumed since byte offset `start`.
    pub fn since(&self, start: usize) -> &'t str {
        &self.text[start..self.at]
    }

    pub fn rest(&self) -> &'t str {
        &self.text[self.at..]
    }

    pub fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    #[expect(clippy::should_implement_trait, reason = "a cursor is no iterator")]
    pub fn next(&mut self) -> Option<char> {
        let next = self.peek();
        self.at += next.map_or(0, char::len_utf8);
        next
    }

    /// Skips bytes that were already peeked at.
    pub fn skip(&mut self, bytes: usize) {
        self.at += bytes;
    }

    /// Consumes the expected text, if it is next.
    pub fn eat(&mut self, expected: &str) -> bool {
        let found = self.rest().starts_with(expected);
        if found {
            self.at += expected.len();
        }
        found
    }

    /// Consumes a word, if it is next and not the prefix of a longer word.
    pub fn eat_word(&mut self, word: &str) -> bool {
        let is_word = self
            .rest()
            .strip_prefix(word)
            .is_some_and(|after| !after.starts_with(is_word_char));
        !word.is_empty() && is_word && self.eat(word)
    }

    /// Consumes and returns the characters that satisfy the predicate.
    pub fn take(&mut self, belongs: impl Fn(char) -> bool) -> &'t str {
        let rest = self.rest();
        let length = rest.find(|c| !belongs(c)).unwrap_or(rest.len());
        self.at += length;
        &rest[..length]
    }

    /// Advances past the next end delimiter and returns the text before it.
    pub fn take_until(&mut self, end: &str) -> Option<&'t str> {
        let rest = self.rest();
        let length = rest.find(end)?;
        self.at += length + end.len();
        Some(&rest[..length])
    }

    pub fn skip_spaces(&mut self) {
        self.take(|c| matches!(c, ' ' | '\t' | '\n' | '\r'));
    }

    /// Skips blanks and the line ending, if the rest of the line is blank.
    pub fn skip_line_end(&mut self) {
        let rest = self.rest();
        let after = rest.trim_start_matches([' ', '\t']);
        let end = ["\r\n", "\n", "\r"]
            .into_iter()
            .find(|end| after.starts_with(end));
        if let Some(end) = end {
            self.at += rest.len() - after.len() + end.len();
        }
    }
}

/// Whether a character can be in the name of a directive.
pub fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '@')
}
