//! The part of Amazon Ion's text format that DynamoDB uses. Ion's library has no limit on the depth
//! of a value, so a file could overflow the stack. Source:
//! <https://amazon-ion.github.io/ion-docs/docs/spec.html>

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use crate::response::to_raw;
use crate::value::{LEVELS_MAX, TOO_DEEP};
use crate::{AttributeValue, Item, Scalar, ScalarType};

pub(super) const VERSION_MARKER: &str = "$ion_1_0";
/// The start of the annotation that makes a list a set.
const SET: &str = "$dynamodb_";

type Result<T> = std::result::Result<T, String>;

/// Appends a line with a structure that has one field.
pub(super) fn write_record(out: &mut String, field: &str, item: &Item) {
    out.extend([VERSION_MARKER, " {", field, ":"]);
    write_item(out, item);
    out.push_str("}\n");
}

fn write_item(out: &mut String, item: &Item) {
    write_sequence(out, ['{', '}'], item.iter(), |out, (name, value)| {
        let is_plain = name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_')
            && !["false", "nan", "null", "true"].contains(&name);
        if is_plain {
            out.push_str(name);
        } else {
            out.push_str(to_raw(&name).get());
        }
        out.push(':');
        write_value(out, value);
    });
}

fn write_value(out: &mut String, value: &AttributeValue) {
    match value {
        AttributeValue::Scalar(scalar) => write_scalar(out, scalar),
        AttributeValue::Set(elements) => {
            out.extend([SET, value.type_name(), "::"]);
            write_sequence(out, ['[', ']'], elements.iter(), write_scalar);
        }
        AttributeValue::Bool(true) => out.push_str("true"),
        AttributeValue::Bool(false) => out.push_str("false"),
        AttributeValue::Null => out.push_str("null"),
        AttributeValue::List(all) => write_sequence(out, ['[', ']'], all.iter(), write_value),
        AttributeValue::Map(members) => write_item(out, members),
    }
}

fn write_scalar(out: &mut String, scalar: &Scalar) {
    match scalar {
        // Each string of JSON is one of Ion.
        Scalar::String(text) => out.push_str(to_raw(text).get()),
        Scalar::Number(number) if number.as_str().contains('.') => out.push_str(number.as_str()),
        Scalar::Number(number) => out.extend([number.as_str(), "."]),
        Scalar::Binary(_) => out.extend(["{{", &scalar.to_string(), "}}"]),
    }
}

fn write_sequence<T>(
    out: &mut String,
    brackets: [char; 2],
    elements: impl Iterator<Item = T>,
    write: impl Fn(&mut String, T),
) {
    out.push(brackets[0]);
    for (at, element) in elements.enumerate() {
        if at > 0 {
            out.push(',');
        }
        write(out, element);
    }
    out.push(brackets[1]);
}

/// Returns the item in a line such as `$ion_1_0 {Item:{id:7.}}`.
pub(super) fn parse_record(line: &str) -> Result<Item> {
    let mut parser = Parser(line);
    parser.accept(VERSION_MARKER);
    let record = parser.value(0)?;
    if let AttributeValue::Map(mut record) = record
        && parser.0.trim().is_empty()
        && let Some(AttributeValue::Map(item)) = record.get_mut("Item")
    {
        return Ok(std::mem::take(item));
    }
    Err("It is not one structure with the field Item".to_owned())
}

pub(super) fn binary(base64: &str) -> Result<Scalar> {
    let bytes = BASE64_STANDARD.decode(base64.trim());
    Ok(Scalar::Binary(
        bytes.map_err(|error| error.to_string())?.into(),
    ))
}

/// The rest of a line.
struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    /// Skips a token if it is next.
    fn accept(&mut self, token: &str) -> bool {
        let rest = self.0.trim_start().strip_prefix(token);
        rest.inspect(|rest| self.0 = rest).is_some()
    }

    fn expect(&mut self, token: &str) -> Result<()> {
        if self.accept(token) {
            return Ok(());
        }
        Err(format!("Expected '{token}' in Ion text"))
    }

    /// Returns the next identifier or number.
    fn word(&mut self) -> &'a str {
        let text = self.0.trim_start();
        let end = text.find(|c: char| !c.is_ascii_alphanumeric() && !"$_.+-".contains(c));
        let (word, rest) = text.split_at(end.unwrap_or(text.len()));
        self.0 = rest;
        word
    }

    fn value(&mut self, level: usize) -> Result<AttributeValue> {
        // This only limits the recursion, in which `Item` and a set count as levels too.
        if level > LEVELS_MAX + 2 {
            return Err(TOO_DEEP.to_owned());
        }
        if self.accept("{{") {
            let (base64, rest) = self.0.split_once("}}").ok_or("A blob has no end")?;
            self.0 = rest;
            return binary(base64).map(AttributeValue::Scalar);
        }
        if self.accept("{") {
            let fields = self.sequence("}", |parser| {
                let name = parser.name()?;
                parser.expect(":")?;
                Ok((name, parser.value(level + 1)?))
            });
            return Item::new(fields?).map(AttributeValue::Map);
        }
        if self.accept("[") {
            let elements = self.sequence("]", |parser| parser.value(level + 1));
            return elements.map(AttributeValue::List);
        }
        if self.accept("\"") {
            return Ok(AttributeValue::Scalar(Scalar::String(self.text('"')?)));
        }

        match self.word() {
            "true" => Ok(AttributeValue::Bool(true)),
            "false" => Ok(AttributeValue::Bool(false)),
            "$dynamodb_SS" => self.set(ScalarType::String, level),
            "$dynamodb_NS" => self.set(ScalarType::Number, level),
            "$dynamodb_BS" => self.set(ScalarType::Binary, level),
            word if word == "null" || word.starts_with("null.") => Ok(AttributeValue::Null),
            word if word.starts_with(|c: char| c.is_ascii_digit() || c == '-') => {
                let number = word.replace(['d', 'D'], "e").replace('_', "");
                Ok(number.parse::<crate::Number>()?.into())
            }
            _ => Err("It has a value that DynamoDB has no type for, or is not Ion text".to_owned()),
        }
    }

    fn set(&mut self, kind: ScalarType, level: usize) -> Result<AttributeValue> {
        self.expect("::")?;
        self.expect("[")?;
        let elements = self.sequence("]", |parser| match parser.value(level + 1)? {
            AttributeValue::Scalar(scalar) => Ok(scalar),
            _ => Err("The elements of a set must be strings, decimals or blobs".to_owned()),
        });
        AttributeValue::set(kind, elements?)
    }

    /// Reads elements up to a closing bracket. Ion allows a comma after the last.
    fn sequence<T>(&mut self, end: &str, read: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut elements = Vec::new();
        while !self.accept(end) {
            elements.push(read(self)?);
            if !self.accept(",") {
                self.expect(end)?;
                break;
            }
        }
        Ok(elements)
    }

    fn name(&mut self) -> Result<Box<str>> {
        if self.accept("\"") {
            self.text('"')
        } else if self.accept("'") {
            self.text('\'')
        } else {
            Ok(self.word().into())
        }
    }

    /// Reads a string or a symbol, after its opening quote.
    fn text(&mut self, quote: char) -> Result<Box<str>> {
        let mut text = String::new();
        loop {
            let end = self.0.find([quote, '\\']).ok_or("A string has no end")?;
            let (plain, rest) = self.0.split_at(end);
            text.push_str(plain);
            self.0 = &rest[1..];
            if rest.starts_with(quote) {
                return Ok(text.into());
            }
            text.push(self.escape().ok_or("A string has an invalid escape")?);
        }
    }

    /// Reads an escape sequence, after its backslash.
    fn escape(&mut self) -> Option<char> {
        let (letter, rest) = self.0.split_at_checked(1)?;
        self.0 = rest;
        let code = match letter {
            "x" => self.hex(2)?,
            "u" => self.hex(4)?,
            "U" => self.hex(8)?,
            _ => {
                let at = "0abtnfrv?'\"/\\".find(letter)?;
                b"\0\x07\x08\t\n\x0c\r\x0b?'\"/\\"[at].into()
            }
        };
        if !(0xd800..0xdc00).contains(&code) {
            return char::from_u32(code);
        }
        self.0 = self.0.strip_prefix("\\u")?;
        let low = self.hex(4).filter(|low| (0xdc00..0xe000).contains(low))?;
        char::from_u32(0x1_0000 + ((code - 0xd800) << 10) + (low - 0xdc00))
    }

    fn hex(&mut self, length: usize) -> Option<u32> {
        let (digits, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        let mut digits = digits.chars();
        digits.try_fold(0, |code, digit| Some(code << 4 | digit.to_digit(16)?))
    }
}
