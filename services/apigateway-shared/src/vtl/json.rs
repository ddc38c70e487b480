//! Reads and writes JSON as the Java library json-smart does. Responses recorded from AWS show its
//! formatting, for example `{a=[{"b":1}]}` for a list in a map.
//!
//! The reader is permissive. A payload that is not JSON is a single string, so `$input.json('$')`
//! puts a form like `a=1&b=2` in quotes. Names and strings may have single quotes or none.

use indexmap::IndexMap;

use super::value::{Heap, Key, List, Value, float, write as write_number};
use super::{VtlError, deeper};
use hearth_core::bounded::cursor::Cursor;

/// Reads a document.
pub(super) fn read(heap: &mut Heap, text: &str) -> Result<Value, VtlError> {
    heap.spend_text(text.len())?;
    let mut reader = Reader {
        heap,
        cursor: Cursor::new(text),
    };
    reader.value(&[], 0)
}

struct Reader<'h, 't> {
    heap: &'h mut Heap,
    cursor: Cursor<'t>,
}

impl Reader<'_, '_> {
    fn syntax_error(&self) -> VtlError {
        let offset = self.cursor.at();
        let text = match self.cursor.peek() {
            Some(c) => format!("The JSON has an unexpected character ({c}) at byte {offset}"),
            None => "The JSON ends too early".to_owned(),
        };
        VtlError::new(text)
    }

    /// Parses a value. An unquoted string extends to one of the characters in `ends`.
    fn value(&mut self, ends: &[char], depth: usize) -> Result<Value, VtlError> {
        let depth = deeper(depth)?;
        self.cursor.skip_spaces();
        match self.cursor.peek() {
            Some('{') => self.map(depth),
            Some('[') => self.list(depth),
            Some('"' | '\'') => {
                let text = self.quoted()?;
                self.heap.new_text(&text)
            }
            Some(':' | '}' | ']') => Err(self.syntax_error()),
            _ => plain(self.heap, self.cursor.take(|c| !ends.contains(&c))),
        }
    }

    fn list(&mut self, depth: usize) -> Result<Value, VtlError> {
        self.cursor.next();
        let mut items = Vec::new();
        loop {
            self.skip_commas();
            match self.cursor.peek() {
                None => return Err(self.syntax_error()),
                Some(']') => break,
                Some(_) => {
                    self.heap.spend_entries(1)?;
                    items.push(self.value(&[',', ']'], depth)?);
                }
            }
        }
        self.cursor.next();
        let is_json = true;
        self.heap.add_list(List { items, is_json })
    }

    fn map(&mut self, depth: usize) -> Result<Value, VtlError> {
        self.cursor.next();
        let mut entries = IndexMap::new();
        loop {
            self.skip_commas();
            let key = match self.cursor.peek() {
                None => return Err(self.syntax_error()),
                Some('}') => break,
                Some('"' | '\'') => self.quoted()?,
                Some(_) => self.cursor.take(|c| c != ':').trim().to_owned(),
            };
            self.cursor.skip_spaces();
            if !self.cursor.eat(":") {
                return Err(self.syntax_error());
            }
            let value = self.value(&[',', '}'], depth)?;
            self.heap.spend_entries(1)?;
            entries.insert(Key::Text(self.heap.memory.text(&key)?), value);
        }
        self.cursor.next();
        let map = self.heap.new_map(IndexMap::new())?;
        self.heap[map].entries = entries;
        Ok(Value::Map(map))
    }

    /// Skips spaces and commas. Extra commas are allowed.
    fn skip_commas(&mut self) {
        self.cursor.take(|c| c == ',' || c.is_ascii_whitespace());
    }

    fn quoted(&mut self) -> Result<String, VtlError> {
        let quote = self.cursor.next();
        let mut units = Vec::new();
        let mut text = String::new();
        loop {
            let plain = self.cursor.take(|c| Some(c) != quote && c != '\\');
            if !plain.is_empty() {
                text.push_str(&String::from_utf16_lossy(&units));
                units.clear();
                text.push_str(plain);
            }
            match self.cursor.next() {
                None => return Err(self.syntax_error()),
                Some('\\') => units.extend(self.escape()?),
                Some(_) => break,
            }
        }
        text.push_str(&String::from_utf16_lossy(&units));
        Ok(text)
    }

    /// Parses the rest of an escape as a UTF-16 code unit. An unknown escape yields nothing.
    fn escape(&mut self) -> Result<Option<u16>, VtlError> {
        let escaped = self.cursor.next().ok_or_else(|| self.syntax_error())?;
        let code = match escaped {
            'b' => 8,
            't' => 9,
            'n' => 10,
            'f' => 12,
            'r' => 13,
            '"' | '\'' | '\\' | '/' => u16::try_from(u32::from(escaped)).unwrap_or(0),
            'u' => {
                let hex = self.cursor.rest().get(..4);
                let code = hex.and_then(|hex| u16::from_str_radix(hex, 16).ok());
                let code = code.ok_or_else(|| self.syntax_error())?;
                self.cursor.skip(4);
                code
            }
            _ => return Ok(None),
        };
        Ok(Some(code))
    }
}

/// Returns the value of an unquoted token.
fn plain(heap: &Heap, text: &str) -> Result<Value, VtlError> {
    let text = text.trim();
    let digits = text.strip_prefix('-').unwrap_or(text);
    let is_number = digits.starts_with(|c: char| c.is_ascii_digit())
        && digits.ends_with(|c: char| c.is_ascii_digit() || c == '.')
        && digits
            .chars()
            .all(|c| c.is_ascii_digit() || matches!(c, '.' | 'e' | 'E' | '+' | '-'));
    Ok(match text {
        "null" => Value::Null,
        "true" => Value::Bool(true),
        "false" => Value::Bool(false),
        "NaN" => Value::Float(f64::NAN),
        _ if is_number => {
            let int = text.parse().map(Value::Int);
            let number = int.or_else(|_| text.parse().map(Value::Float));
            number.or_else(|_| heap.new_text(text))?
        }
        _ => heap.new_text(text)?,
    })
}

/// Writes a value as JSON. Like json-smart, it escapes slashes when a template prints a list, but
/// not in the output of `$input.json()`.
pub(super) fn write(
    heap: &Heap,
    out: &mut String,
    value: &Value,
    escapes_slashes: bool,
) -> Result<(), VtlError> {
    let writer = Writer {
        heap,
        escapes_slashes,
    };
    writer.value(out, value, 0)
}

struct Writer<'h> {
    heap: &'h Heap,
    escapes_slashes: bool,
}

impl Writer<'_> {
    fn value(&self, out: &mut String, value: &Value, depth: usize) -> Result<(), VtlError> {
        let depth = deeper(depth)?;
        self.heap.grow(out, 0)?;
        match value {
            Value::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Value::Int(value) => write_number(out, value),
            Value::Float(value) if value.is_infinite() => out.push_str("null"),
            Value::Float(value) => out.push_str(&float(*value)),
            Value::Text(text) => self.text(out, text)?,
            Value::List(list) => {
                out.push('[');
                for (i, item) in self.heap[*list].items.iter().enumerate() {
                    out.push_str(if i == 0 { "" } else { "," });
                    self.value(out, item, depth)?;
                }
                out.push(']');
            }
            Value::Map(map) => {
                out.push('{');
                for (i, (key, value)) in self.heap[*map].entries.iter().enumerate() {
                    out.push_str(if i == 0 { "" } else { "," });
                    self.text(out, &self.heap.print(&key.value())?)?;
                    out.push(':');
                    self.value(out, value, depth)?;
                }
                out.push('}');
            }
            Value::Entry(..) => self.text(out, &self.heap.print(value)?)?,
            Value::Null | Value::Block(_) | Value::Loop(_) | Value::Input | Value::Util => {
                out.push_str("null");
            }
        }
        Ok(())
    }

    fn text(&self, out: &mut String, text: &str) -> Result<(), VtlError> {
        self.heap.grow(out, text.len())?;
        out.push('"');
        for c in text.chars() {
            match c {
                '"' | '\\' => out.extend(['\\', c]),
                '/' if self.escapes_slashes => out.push_str("\\/"),
                '\u{8}' => out.push_str("\\b"),
                '\u{c}' => out.push_str("\\f"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{2000}'..='\u{20ff}' => {
                    self.heap.grow(out, 8)?;
                    out.push_str(&format!("\\u{:04X}", u32::from(c)));
                }
                _ => out.push(c),
            }
        }
        out.push('"');
        Ok(())
    }
}
