//! The limits on a request, checked before a parser of the servers gets it. These parsers are
//! recursive, and their trees are much larger than their input. The checks take linear time and
//! build no tree.

mod memory;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};

use self::memory::{Footprint, Position};

/// The stack for threads that run the servers. Requests within the limits need a small part of it.
pub const STACK_BYTES: usize = 64 << 20;
/// The largest XML document: 10,000 parts with their checksums, or 1,000 long keys.
pub const XML_MAX_BYTES: usize = 8 << 20;
const XML_TAGS_MAX: usize = 120_000;
/// The maximum number of XML elements with the same name, which is the number of parts that a
/// multipart upload may have. Even an empty element takes up to 700 bytes once it is parsed.
const XML_REPEATS_MAX: usize = 10_000;

/// The maximum number of values in a JSON document.
const VALUES_MAX: usize = 1 << 18;
/// The maximum number of JSON values in a Kinesis request. The largest valid request has 500
/// records.
const KINESIS_VALUES_MAX: usize = 10_000;
/// The maximum depth of a JSON document. An attribute has up to 32 levels, and each is two levels
/// of JSON.
const DEPTH_MAX: usize = 100;

// The limits of AWS:
// <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/Constraints.html>
const EXPRESSION_MAX_BYTES: usize = 4_096;
const STATEMENT_MAX_CHARS: usize = 8_192;
const OPERATORS_MAX: usize = 300;
/// The maximum bracket depth in an expression. It must exceed 150, because SDKs nest one pair of
/// brackets for each `AND`, and AWS's limit of 300 operators allows 150 comparisons.
const NESTING_MAX: usize = 160;
/// The maximum number of steps in a document path. It is above AWS's limit of 32, so that the
/// DynamoDB engine rejects most longer paths itself with AWS's message.
const PATH_STEPS_MAX: usize = 64;

const EXPRESSIONS: [&str; 5] = [
    "ConditionExpression",
    "FilterExpression",
    "KeyConditionExpression",
    "ProjectionExpression",
    "UpdateExpression",
];
const STATEMENT: &str = "Statement";

/// The reason why a request is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitError {
    /// The document is malformed, too deep, or has too many values.
    #[error("{0}")]
    Document(String),
    /// An expression or a statement is too long or too complex.
    #[error("{0}")]
    Expression(String),
    /// The engine would need too much memory for the attribute values.
    #[error(
        "Item size has exceeded the maximum allowed size: the attributes have too many nested values for this server"
    )]
    Memory,
}

/// Checks the JSON body of a request to DynamoDB, with the expressions and statements in
/// it.
///
/// # Errors
/// The body is not JSON, or exceeds a limit.
pub fn check_request(body: &[u8]) -> Result<(), LimitError> {
    if check_json(body, VALUES_MAX)?.total() > hearth_bounded::memory_limit(body.len()) {
        return Err(LimitError::Memory);
    }
    Ok(())
}

/// Checks the JSON body of a request to Kinesis.
pub(crate) fn check_kinesis_request(body: &[u8]) -> Result<(), LimitError> {
    check_json(body, KINESIS_VALUES_MAX).map(drop)
}

fn check_json(body: &[u8], values_max: usize) -> Result<Footprint, LimitError> {
    let (values, exceeded) = (Cell::new(values_max), Cell::new(None));
    let walker = Walker {
        values: &values,
        exceeded: &exceeded,
        depth: 0,
        member: None,
        position: Position::Request,
    };
    let walked = walker.deserialize(&mut serde_json::Deserializer::from_slice(body));
    walked.map_err(|error| {
        let exceeded = exceeded.take();
        exceeded.unwrap_or_else(|| LimitError::Document(error.to_string()))
    })
}

/// Checks an XML document for S3.
///
/// # Errors
/// The document is too long, or has too many elements.
pub fn check_xml(body: &[u8]) -> Result<(), LimitError> {
    let too_large = || Err(LimitError::Document("The document is too large".to_owned()));
    if body.len() > XML_MAX_BYTES {
        return too_large();
    }
    let mut counts: BTreeMap<&[u8], usize> = BTreeMap::new();
    for (number, tag) in body.split(|byte| *byte == b'<').enumerate() {
        let mut words = tag.split(|byte| !byte.is_ascii_alphanumeric());
        let name = words.next().unwrap_or_default();
        let count = counts.entry(name).or_default();
        // End tags are not counted. They start with `/`, so their name is empty here.
        *count += usize::from(!name.is_empty());
        if number > XML_TAGS_MAX || *count > XML_REPEATS_MAX {
            return too_large();
        }
    }
    Ok(())
}

/// Checks an expression. `member` is its name in the request, such as `FilterExpression`.
///
/// # Errors
/// The expression is too long or too complex.
pub fn check_expression(member: &str, text: &str) -> Result<(), LimitError> {
    let checked = match text.len() {
        ..=EXPRESSION_MAX_BYTES => check_structure(text, false),
        size => Err(format!(
            "Expression size has exceeded the maximum allowed size; expression size: {size}"
        )),
    };
    checked.map_err(|reason| LimitError::Expression(format!("Invalid {member}: {reason}")))
}

/// Checks a PartiQL statement.
///
/// # Errors
/// The statement is too long or too complex.
pub fn check_statement(text: &str) -> Result<(), LimitError> {
    let checked = match text.chars().nth(STATEMENT_MAX_CHARS) {
        None => check_structure(text, true),
        Some(_) => Err(format!(
            "Member must have length less than or equal to {STATEMENT_MAX_CHARS}"
        )),
    };
    checked.map_err(|reason| LimitError::Expression(format!("Invalid Statement: {reason}")))
}

/// Returns the length of the string or comment at the start of a PartiQL text.
pub(crate) fn opaque_length(text: &str) -> Option<usize> {
    let pairs = [
        ("'", "'"),
        ("\"", "\""),
        ("`", "`"),
        ("--", "\n"),
        ("/*", "*/"),
    ];
    let (open, close) = pairs.into_iter().find(|(open, _)| text.starts_with(open))?;
    let end = text[open.len()..].find(close);
    Some(end.map_or(text.len(), |end| open.len() + end + close.len()))
}

/// Checks everything that makes a parser or an evaluator recurse.
fn check_structure(text: &str, is_partiql: bool) -> Result<(), String> {
    let (mut depth, mut signs, mut operators, mut steps) = (0_usize, 0, 0, 0);
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let word = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
        let opaque = is_partiql.then(|| opaque_length(rest)).flatten();
        let is_set = rest.starts_with("<<") || rest.starts_with(">>");
        let length = opaque.unwrap_or_else(|| word.max(first.len_utf8() + usize::from(is_set)));
        let token = rest[..length].to_ascii_uppercase();
        match &*token {
            "(" | "[" | "{" | "<<" => depth += 1,
            ")" | "]" | "}" | ">>" => depth = depth.saturating_sub(1),
            "AND" | "OR" | "NOT" => operators += 1,
            _ => {}
        }
        // Each `+` or `-`, and each path step, adds a level of recursion in the parser. These
        // levels end at the next comma, comparison or logical operator, so the counts are reset
        // there.
        match &*token {
            "+" | "-" => signs += 1,
            "." | "[" => steps += 1,
            "," | "=" | "<" | ">" | "AND" | "OR" => (signs, steps) = (0, 0),
            _ => {}
        }
        if operators > OPERATORS_MAX {
            return Err(format!(
                "The expression contains too many operators; operator count: {operators}"
            ));
        }
        if depth + signs > NESTING_MAX || steps > PATH_STEPS_MAX {
            return Err("The expression has too many nesting levels".to_owned());
        }
        rest = rest[length..].trim_start();
    }
    Ok(())
}

/// The visitor of one value of a document.
#[derive(Clone, Copy)]
struct Walker<'a> {
    /// The number of values that the document may still have.
    values: &'a Cell<usize>,
    /// The error for an expression that exceeded a limit. It is stored here because serde could
    /// pass it on only as a string.
    exceeded: &'a Cell<Option<LimitError>>,
    depth: usize,
    /// The name of the member being visited, if its value is an expression or a PartiQL statement.
    member: Option<&'static str>,
    position: Position,
}

impl Walker<'_> {
    fn child(self, name: &str) -> Self {
        let mut members = EXPRESSIONS.into_iter().chain([STATEMENT]);
        Self {
            depth: self.depth + 1,
            member: members.find(|member| *member == name),
            position: self.position.child(name),
            ..self
        }
    }
}

impl<'de> DeserializeSeed<'de> for Walker<'_> {
    type Value = Footprint;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Footprint, D::Error> {
        let left = self.values.get().checked_sub(1);
        self.values
            .set(left.ok_or_else(|| Error::custom("The request has too many values"))?);
        if self.depth > DEPTH_MAX {
            let text = "Nesting Levels have exceeded supported limits";
            self.exceeded
                .set(Some(LimitError::Expression(text.to_owned())));
            return Err(Error::custom(text));
        }
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Walker<'_> {
    type Value = Footprint;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Footprint, E> {
        Ok(Footprint::default())
    }

    fn visit_bool<E>(self, _: bool) -> Result<Footprint, E> {
        Ok(Footprint::default())
    }

    fn visit_i64<E>(self, _: i64) -> Result<Footprint, E> {
        Ok(Footprint::default())
    }

    fn visit_u64<E>(self, _: u64) -> Result<Footprint, E> {
        Ok(Footprint::default())
    }

    fn visit_f64<E>(self, _: f64) -> Result<Footprint, E> {
        Ok(Footprint::default())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Footprint, E> {
        let checked = match self.member {
            None => Ok(()),
            Some(STATEMENT) => check_statement(text),
            Some(member) => check_expression(member, text),
        };
        checked.map_err(|error| {
            self.exceeded.set(Some(error));
            Error::custom("An expression exceeds a limit")
        })?;
        Ok(Footprint::of_text(
            text,
            self.member == Some("UpdateExpression"),
        ))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Footprint, A::Error> {
        let mut list = Footprint::of_list();
        while let Some(element) = input.next_element_seed(self.child(""))? {
            list.add_element(&element);
        }
        Ok(list)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Footprint, A::Error> {
        let mut object = memory::ObjectFootprint::default();
        while let Some(name) = input.next_key::<String>()? {
            if name == hearth_bounded::json::RESERVED_NAME {
                return Err(A::Error::custom("the name of a member is reserved"));
            }
            let member = input.next_value_seed(self.child(&name))?;
            object.add(name, member);
        }
        Ok(object.finish(self.position))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(member: &str, text: &str) -> Result<(), LimitError> {
        check_request(
            json!({"TransactItems": [{"Put": {member: text}}]})
                .to_string()
                .as_bytes(),
        )
    }

    #[test]
    fn deep_and_long_expressions_are_rejected() {
        for text in [
            "(".repeat(4_000) + "id = :v",
            "NOT ".repeat(1_000) + "id = :v",
            "a=:v or ".repeat(500) + "id = :v",
            "a.".repeat(2_000) + "a",
            "- ".repeat(2_000),
            "<<".repeat(2_000),
            "size(".repeat(800),
            "a".repeat(9_000),
        ] {
            for member in EXPRESSIONS.into_iter().chain([STATEMENT]) {
                let checked = check(member, &text);
                assert!(
                    matches!(checked, Err(LimitError::Expression(_))),
                    "{text:.20}"
                );
            }
        }
    }

    #[test]
    fn large_requests_that_aws_accepts_pass() {
        let built = "(".repeat(100) + "a.b = :v" + &" OR a.b = :v)".repeat(100);
        assert_eq!(check("FilterExpression", &built), Ok(()));
        let (text, numbers) = ("(".repeat(500), "-1.5, ".repeat(500));
        let insert = format!("INSERT INTO t VALUE {{'a': 'é''{text}', 'b': [{numbers}0]}}");
        assert_eq!(check(STATEMENT, &insert), Ok(()));
        assert_eq!(check("S", &text), Ok(()));
    }

    #[test]
    fn values_that_the_engine_multiplies_are_rejected() {
        let check = |request: serde_json::Value| check_request(request.to_string().as_bytes());
        let list = |length| json!({"L": vec![json!({"N": "1"}); length]});
        let nested = (0..30).fold(list(2_000), |inner, _| json!({"M": {"a": inner}}));
        let update = |copies| {
            let (text, value) = ("a=:v,".repeat(copies), "v".repeat(300_000));
            json!({"UpdateExpression": text, "ExpressionAttributeValues": {":v": {"S": value}}})
        };
        let item: serde_json::Map<_, _> = (0..1_000).map(|n| (n.to_string(), list(1))).collect();
        for request in [
            json!({"Item": {"a": list(100_000)}}),
            json!({"Item": {"a": nested}}),
            json!({"Expected": vec![json!({"Item": item}); 25]}),
            update(500),
        ] {
            assert_eq!(check(request), Err(LimitError::Memory));
        }
        for request in [
            json!({"Item": {"a": list(12_000), "b": list(12_000)}}),
            json!({"RequestItems": {"t": vec![json!({"PutRequest": {"Item": item}}); 25]}}),
            update(3),
        ] {
            assert_eq!(check(request), Ok(()));
        }
    }

    #[test]
    fn deep_and_wide_documents_are_rejected() {
        let deep = r#"{"L":["#.repeat(60) + &"]}".repeat(60);
        let wide = format!("[{}0]", "0,".repeat(VALUES_MAX));
        assert!(check_request(deep.as_bytes()).is_err());
        assert!(check_request(wide.as_bytes()).is_err());
        let reserved = br#"{"x": {"\u0024serde_json::private::RawValue": "1"}}"#;
        assert!(check_request(reserved).is_err());
        assert!(check_kinesis_request(reserved).is_err());
        assert!(check_xml("<Part/>".repeat(10_001).as_bytes()).is_err());
        let part = "<Part><ETag>a</ETag><PartNumber>1</PartNumber></Part>";
        assert_eq!(check_xml(part.repeat(10_000).as_bytes()), Ok(()));
    }
}
