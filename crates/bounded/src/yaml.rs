//! YAML as JSON values, with limits on memory, aliases and depth. JSON is accepted too.

use std::collections::BTreeMap;

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput, Tag};
use serde_json::{Map, Number, Value};

use crate::{Allowance, LimitExceeded, json, memory_limit};

/// The maximum total bytes copied for anchors and aliases.
const COPIES_MAX_BYTES: usize = 4 << 20;
const DEPTH_MAX: usize = 100;
const KEY_MAX_BYTES: usize = 1_024;
/// The maximum number of keys whose line numbers are recorded, and their maximum depth.
const LINES_MAX: usize = 10_000;
const LINES_DEPTH: usize = 3;
const LINES_PATH_MAX_BYTES: usize = 512;
/// Estimated bytes of memory for one token in the YAML scanner's queue.
const TOKEN_BYTES: usize = 128;

const TOO_LARGE: &str = "The template has too many values.";
const TOO_DEEP: &str = "The template is nested too deeply.";

/// The kind of YAML document, which determines how tags, numbers and duplicate keys are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// A CloudFormation template. `!Ref X` becomes `{Ref: X}`. A number that would not print the
    /// same after parsing, such as `1.10`, stays a string. If a key is repeated, the last value
    /// wins.
    CloudFormation,
    /// An OpenAPI definition. Tags are ignored, and duplicate keys are rejected. The target of each
    /// `$ref` counts toward the limit on copied bytes, because importing the API copies it.
    OpenApi,
}

/// A parsed document.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct YamlTree {
    pub root: Value,
    /// The line number of each key in the top three levels, by its path, such as `Resources/Table`.
    pub lines: BTreeMap<String, usize>,
}

impl YamlTree {
    /// Returns the 1-based line number of a key.
    #[must_use]
    pub fn line(&self, path: &str) -> Option<usize> {
        self.lines.get(path).copied()
    }
}

/// Parses the first document of a text.
///
/// # Errors
/// The text is malformed or exceeds a limit. The message uses CloudFormation's wording.
pub fn parse(text: &str, dialect: Dialect) -> Result<YamlTree, String> {
    let tree = parse_text(text.strip_prefix('\u{feff}').unwrap_or(text), dialect)?;
    if dialect == Dialect::OpenApi {
        let copies = Allowance::new(memory_limit(0));
        let paths = &tree.root["paths"];
        charge_references(&tree.root, paths, "paths", 0, &copies).map_err(|_| TOO_LARGE)?;
    }
    Ok(tree)
}

/// Counts the target of every `$ref` inside a value toward the limit on copied bytes. `name` is the
/// value's key. References of a schema are not counted, because they become model names and are not
/// copied.
fn charge_references(
    root: &Value,
    value: &Value,
    name: &str,
    depth: usize,
    copies: &Allowance,
) -> Result<(), LimitExceeded> {
    if depth > DEPTH_MAX {
        return Err(LimitExceeded);
    }
    let below = |value, name| charge_references(root, value, name, depth + 1, copies);
    for item in value.as_array().into_iter().flatten() {
        below(item, name)?;
    }
    for (key, member) in value.as_object().into_iter().flatten() {
        let pointer = member.as_str().and_then(|text| text.strip_prefix('#'));
        match pointer
            .filter(|_| key == "$ref")
            .and_then(|to| root.pointer(to))
        {
            Some(target) => {
                copies.spend(json::size_of(target))?;
                below(target, name)?;
            }
            None if key == "schema" && !matches!(name, "paths" | "responses") => {}
            None => below(member, key)?,
        }
    }
    Ok(())
}

fn parse_text(text: &str, dialect: Dialect) -> Result<YamlTree, String> {
    // Try to parse the text as JSON first, because JSON allows tabs between tokens and YAML does
    // not.
    // Harmless: a text that is not JSON is parsed as YAML below, which reports its errors.
    if text.trim_start().starts_with('{')
        && let Ok(root) = json::from_str(text)
    {
        let lines = json_lines(text);
        return Ok(YamlTree { root, lines });
    }
    if queued_size(text) > memory_limit(text.len()) {
        return Err(TOO_LARGE.to_owned());
    }
    let mut reader = Reader {
        events: Parser::new_from_str(text),
        dialect,
        anchors: BTreeMap::new(),
        lines: BTreeMap::new(),
        memory: Allowance::new(memory_limit(text.len())),
        copies: Allowance::new(COPIES_MAX_BYTES),
    };
    let root = reader.document()?;
    let lines = reader.lines;
    Ok(YamlTree { root, lines })
}

/// Returns [`YamlTree::lines`] for a valid JSON text. A key keeps its escape sequences.
fn json_lines(text: &str) -> BTreeMap<String, usize> {
    // The current key of each open object. An open array has none.
    let mut open: Vec<Option<&str>> = Vec::new();
    let (mut lines, mut line, mut string) = (BTreeMap::new(), 1, "");
    let mut bytes = text.bytes().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\n' => line += 1,
            b'{' | b'[' => open.push(None),
            b'}' | b']' => drop(open.pop()),
            b'"' => {
                while let Some((end, byte)) = bytes.next() {
                    if byte == b'\\' {
                        bytes.next();
                    } else if byte == b'"' {
                        string = &text[at + 1..end];
                        break;
                    }
                }
            }
            b':' if open.len() <= LINES_DEPTH && lines.len() < LINES_MAX => {
                open.pop();
                open.push(
                    Some(string).filter(|key| key.len() <= LINES_PATH_MAX_BYTES / LINES_DEPTH),
                );
                if let Some(path) = open.iter().copied().collect::<Option<Vec<_>>>() {
                    lines.insert(path.join("/"), line);
                }
            }
            _ => {}
        }
    }
    lines
}

/// Estimates the peak memory of the YAML scanner's token queue. The scanner queues all tokens of a
/// flow collection before it emits the first event, because the collection may turn out to be a
/// mapping key.
fn queued_size(text: &str) -> usize {
    let flow = text.find(['[', '{']).map_or("", |at| &text[at..]);
    let size = |byte: u8| match byte {
        b',' | b':' | b'?' => 2 * TOKEN_BYTES,
        b'[' | b']' | b'{' | b'}' | b'&' | b'*' | b'!' | b'#' => TOKEN_BYTES,
        b'"' | b'\'' => TOKEN_BYTES / 2,
        _ => 0,
    };
    flow.bytes().map(size).sum()
}

struct Reader<'t> {
    events: Parser<'t, StrInput<'t>>,
    dialect: Dialect,
    anchors: BTreeMap<usize, Value>,
    lines: BTreeMap<String, usize>,
    memory: Allowance,
    copies: Allowance,
}

/// A value's position in the YAML document: its nesting depth, and its path if it is in one of the top
/// levels.
#[derive(Clone, Copy)]
struct Position<'p> {
    depth: usize,
    path: Option<&'p str>,
}

impl<'t> Reader<'t> {
    fn next(&mut self) -> Result<(Event<'t>, usize), String> {
        match self.events.next_event() {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => {
                let (line, column) = (error.marker().line(), error.marker().col() + 1);
                let info = error.info();
                Err(format!(
                    "YAML not well-formed. (line {line}, column {column}: {info})"
                ))
            }
            None => Ok((Event::StreamEnd, 0)),
        }
    }

    fn document(&mut self) -> Result<Value, String> {
        let (depth, path) = (0, Some(""));
        loop {
            let (event, line) = self.next()?;
            match event {
                Event::StreamStart | Event::DocumentStart(_) | Event::Nothing => {}
                Event::StreamEnd | Event::DocumentEnd => return Ok(Value::Null),
                other => return self.value(other, line, Position { depth, path }),
            }
        }
    }

    fn allocate(&self, bytes: usize) -> Result<(), String> {
        self.memory.spend(bytes).map_err(|_| TOO_LARGE.to_owned())
    }

    fn copy(&self, value: &Value) -> Result<Value, String> {
        let size = json::ARRAY_BYTES + json::size_of(value);
        self.copies.spend(size).map_err(|_| TOO_LARGE)?;
        self.allocate(size)?;
        Ok(value.clone())
    }

    /// Builds the value that starts with this parser event, consuming the events of its children.
    fn value(&mut self, event: Event<'t>, line: usize, at: Position<'_>) -> Result<Value, String> {
        if at.depth > DEPTH_MAX {
            return Err(TOO_DEEP.to_owned());
        }
        // A tag such as `!Ref` wraps the value in an object, which adds one level of nesting.
        let inner = |tag: bool| Position {
            depth: at.depth + 1 + usize::from(tag),
            ..at
        };
        let (value, anchor, tag) = match event {
            Event::Alias(anchor) => {
                let value = self.copy(self.anchors.get(&anchor).unwrap_or(&Value::Null))?;
                if at.depth + json::depth_of(&value) > DEPTH_MAX {
                    return Err(TOO_DEEP.to_owned());
                }
                return Ok(value);
            }
            Event::Scalar(text, style, anchor, tag) => {
                self.allocate(json::STRING_BYTES + text.len())?;
                let value = if style == ScalarStyle::Plain && tag.is_none() {
                    plain(&text, self.dialect)
                } else {
                    Value::from(&*text)
                };
                (value, anchor, tag)
            }
            Event::SequenceStart(anchor, tag) => (self.list(inner(tag.is_some()))?, anchor, tag),
            Event::MappingStart(anchor, tag) => (self.map(inner(tag.is_some()))?, anchor, tag),
            _ => return Err(format!("YAML not well-formed. (line {line})")),
        };
        let value = match tag {
            Some(tag) => {
                let name = tag.handle.len() + tag.suffix.len();
                self.allocate(json::OBJECT_BYTES + json::ARRAY_BYTES + name)?;
                tagged(&tag, value, self.dialect)
            }
            None => value,
        };
        if anchor > 0 {
            let copy = self.copy(&value)?;
            self.anchors.insert(anchor, copy);
        }
        Ok(value)
    }

    fn list(&mut self, at: Position<'_>) -> Result<Value, String> {
        let mut items = Vec::new();
        loop {
            let (event, line) = self.next()?;
            if matches!(event, Event::SequenceEnd) {
                return Ok(Value::Array(items));
            }
            self.allocate(json::entry_size(false, items.len()))?;
            items.push(self.value(event, line, Position { path: None, ..at })?);
        }
    }

    fn map(&mut self, at: Position<'_>) -> Result<Value, String> {
        let (mut members, mut merged) = (Map::new(), Vec::new());
        loop {
            let (event, line) = self.next()?;
            let invalid = |why| Err(format!("Template format error: {why} (line {line})"));
            let key = match event {
                Event::MappingEnd => break,
                Event::Scalar(key, ..) if key == json::RESERVED_NAME => {
                    return invalid("a key is reserved");
                }
                Event::Scalar(key, ..) if key.len() <= KEY_MAX_BYTES => String::from(&*key),
                Event::Scalar(..) => return invalid("a key is too long"),
                _ => return invalid("a key is no text"),
            };
            if self.dialect == Dialect::OpenApi && members.contains_key(&key) {
                return invalid("a key is repeated");
            }
            self.allocate(json::entry_size(true, members.len()) + json::STRING_BYTES + key.len())?;
            let path = self.record_line(at, &key, line);
            let (event, line) = self.next()?;
            let path = path.as_deref();
            match self.value(event, line, Position { path, ..at })? {
                Value::Object(other) if key == "<<" => merged.push(Value::Object(other)),
                Value::Array(others) if key == "<<" => merged.extend(others),
                value => drop(members.insert(key, value)),
            }
        }
        // Apply YAML merge keys (`<<`): copy the members of the merged maps, except those that this
        // map defines itself.
        for other in merged {
            let Value::Object(other) = other else {
                return Err("Template format error: a merge key needs maps".to_owned());
            };
            for (name, value) in other {
                members.entry(name).or_insert(value);
            }
        }
        Ok(Value::Object(members))
    }

    /// Records the line of a key in the upper levels, and returns its path.
    fn record_line(&mut self, at: Position<'_>, key: &str, line: usize) -> Option<String> {
        let is_kept = at.depth <= LINES_DEPTH && self.lines.len() < LINES_MAX;
        let path = match at.path.filter(|_| is_kept)? {
            "" => key.to_owned(),
            parent => format!("{parent}/{key}"),
        };
        let path = Some(path).filter(|path| path.len() <= LINES_PATH_MAX_BYTES)?;
        self.lines.insert(path.clone(), line);
        Some(path)
    }
}

/// Expands a CloudFormation short-form tag such as `!Ref X` into its long form, `{Ref: X}`.
fn tagged(tag: &Tag, value: Value, dialect: Dialect) -> Value {
    if tag.handle != "!" || dialect != Dialect::CloudFormation {
        return value;
    }
    let name = match tag.suffix.as_str() {
        "Ref" | "Condition" => tag.suffix.clone(),
        name => format!("Fn::{name}"),
    };
    let value = match value {
        Value::String(text) if name == "Fn::GetAtt" => {
            let (resource, attribute) = text.split_once('.').unwrap_or((&text, ""));
            Value::from(vec![resource, attribute])
        }
        value => value,
    };
    Value::Object(Map::from_iter([(name, value)]))
}

/// Converts an unquoted YAML scalar to a JSON null, boolean, number or string.
fn plain(text: &str, dialect: Dialect) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Value::Null,
        "true" | "True" | "TRUE" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => {
            return Value::Bool(true);
        }
        "false" | "False" | "FALSE" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => {
            return Value::Bool(false);
        }
        _ => {}
    }
    let is_number = text.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    match is_number.then(|| text.parse::<Number>().ok()).flatten() {
        Some(number) if dialect == Dialect::OpenApi || number.to_string() == text => number.into(),
        _ => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(text: &str) -> Result<YamlTree, String> {
        parse(text, Dialect::CloudFormation)
    }

    #[test]
    fn the_keys_of_json_have_lines() {
        let text = "{\n\t\"A\": {\"x\": \"}\\\":\",\n\"y\": [{\"z\": 1}]},\n\"B\":\n{\"x\": 2}}";
        let lines = parse(text, Dialect::CloudFormation).unwrap().lines;
        let expected = [("A", 2), ("A/x", 2), ("A/y", 3), ("B", 4), ("B/x", 5)];
        assert_eq!(
            lines,
            expected.map(|(path, line)| (path.to_owned(), line)).into()
        );
    }

    #[test]
    fn short_forms_of_functions_become_long_ones() {
        let text = "A: !Ref X\nB: !GetAtt X.Arn.y\nC: !Sub\n  - ${a}\n  - a: !If [c, 1, !Ref 'AWS::NoValue']\nD: !Condition c";
        let tree = read(text).unwrap();
        let expected = json!({
            "A": {"Ref": "X"},
            "B": {"Fn::GetAtt": ["X", "Arn.y"]},
            "C": {"Fn::Sub": ["${a}", {"a": {"Fn::If": ["c", 1, {"Ref": "AWS::NoValue"}]}}]},
            "D": {"Condition": "c"},
        });
        assert_eq!(tree.root, expected);
        assert_eq!((tree.line("B"), tree.line("C")), (Some(2), Some(3)));
    }

    #[test]
    fn values_keep_their_form() {
        let text = "a: 2012-10-17\nb: 012345678901\nc: 1.10\nd: 128\ne: 'true'\nf: yes\ng:\nh: 0.5";
        let expected = json!({"a": "2012-10-17", "b": "012345678901", "c": "1.10", "d": 128,
            "e": "true", "f": true, "g": null, "h": 0.5});
        assert_eq!(read(text).unwrap().root, expected);
    }

    /// The specification of YAML wants more indentation, but PyYAML and so the AWS CLI do not.
    #[test]
    fn a_quoted_string_may_continue_at_the_column_of_its_dash() {
        let text = "A:\n  - '{\n    \"a\": 1\n  }'";
        assert_eq!(read(text).unwrap().root, json!({"A": ["{ \"a\": 1 }"]}));
    }

    #[test]
    fn hostile_texts_end_with_an_error() {
        let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for n in 1..9 {
            let alias = format!("*a{}", n - 1);
            bomb += &format!("a{n}: &a{n} [{}]\n", vec![alias; 10].join(", "));
        }
        let mut deep = "a0: &a0 [x]\n".to_owned();
        for n in 1..200 {
            deep += &format!("a{n}: &a{n} [*a{}]\n", n - 1);
        }
        let key = format!("? {}\n: {{a: b}}", "k".repeat(2_000));
        let (brackets, reserved) = ("[".repeat(10_000), format!("{}: a", json::RESERVED_NAME));
        for text in [bomb, deep, key, brackets, reserved, "a: b: c".to_owned()] {
            let start: String = text.chars().take(20).collect();
            assert!(read(&text).is_err(), "{start}");
        }
    }

    #[test]
    fn json_with_tabs_is_read() {
        assert_eq!(read("{\t\"a\":\t[1]}").unwrap().root, json!({"a": [1]}));
    }

    #[test]
    fn aliases_are_charged_by_their_bytes() {
        let mut text = format!("a0: &a0 {}\n", "x".repeat(20_000));
        for n in 1..5 {
            let alias = format!("*a{}", n - 1);
            text += &format!("a{n}: &a{n} [{}]\n", vec![alias; 10].join(", "));
        }
        assert_eq!(read(&text), Err(TOO_LARGE.to_owned()));
    }

    #[test]
    fn a_long_flow_collection_is_not_scanned() {
        let text = format!("a: [[{}]]", "b,".repeat(500_000));
        assert_eq!(read(&text), Err(TOO_LARGE.to_owned()));
    }

    #[test]
    fn open_api_references_are_charged_except_in_schemas() {
        let document = |key: &str| {
            let paths = vec![json!({key: {"$ref": "#/large"}}); 100];
            json!({"large": "a".repeat(200_000), "paths": {"/": paths}}).to_string()
        };
        assert!(parse(&document("schema"), Dialect::OpenApi).is_ok());
        assert!(parse(&document("requestBody"), Dialect::OpenApi).is_err());
    }

    #[test]
    fn open_api_has_merge_keys_and_plain_numbers() {
        let text = "a: &a {x: 1.10, y: 1}\nb: {<<: [*a], y: 2}";
        let root = parse(text, Dialect::OpenApi).unwrap().root;
        assert_eq!(root["b"], json!({"x": 1.1, "y": 2}));
        assert!(parse("a: 1\na: 2", Dialect::OpenApi).is_err());
    }
}
