//! The syntax of filter expressions:
//! <https://docs.aws.amazon.com/xray/latest/devguide/xray-console-filters.html>.

use serde_json::Value;

const TEXT_MAX_BYTES: usize = 2_000;
const DEPTH_MAX: usize = 32;

/// A parsed expression.
#[derive(Debug, PartialEq)]
pub(crate) enum Filter {
    All(Vec<Filter>),
    Any(Vec<Filter>),
    Not(Box<Filter>),
    Exists(Field),
    Compare(Field, Operator, Value),
    /// `service(..) {..}`, or `edge(..) {..}` if it has a caller.
    Service {
        caller: Option<ServicePattern>,
        service: ServicePattern,
        condition: Box<Filter>,
    },
}

/// The name and type of a service. An absent part matches any service.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ServicePattern {
    pub(crate) name: Option<String>,
    pub(crate) kind: Option<String>,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Field {
    Ok,
    Partial,
    Root,
    ResponseTime,
    Duration,
    /// A flag of the first segment.
    Flag(&'static str),
    /// A flag of any segment.
    AnyFlag(&'static str),
    /// A member of the first segment, as a JSON pointer.
    Member(&'static str),
    /// A member of any segment.
    AnyMember(&'static str),
    Annotation(String),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Contains,
    BeginsWith,
    EndsWith,
}

/// A function that checks the type of an operand.
type Accepts = fn(&Value) -> bool;

const OPERATORS: [(&str, Operator, Accepts); 9] = [
    ("=", Operator::Equal, |_| true),
    ("!=", Operator::NotEqual, |_| true),
    ("<=", Operator::LessOrEqual, Value::is_number),
    ("<", Operator::Less, Value::is_number),
    (">=", Operator::GreaterOrEqual, Value::is_number),
    (">", Operator::Greater, Value::is_number),
    ("contains", Operator::Contains, Value::is_string),
    ("beginswith", Operator::BeginsWith, Value::is_string),
    ("endswith", Operator::EndsWith, Value::is_string),
];

fn keyword(word: &str) -> Option<(Field, Accepts)> {
    Some(match &*word.to_ascii_lowercase() {
        "ok" => (Field::Ok, Value::is_boolean),
        "error" => (Field::Flag("error"), Value::is_boolean),
        "fault" => (Field::Flag("fault"), Value::is_boolean),
        "throttle" => (Field::AnyFlag("throttle"), Value::is_boolean),
        "inferred" => (Field::AnyFlag("inferred"), Value::is_boolean),
        "partial" => (Field::Partial, Value::is_boolean),
        "root" => (Field::Root, Value::is_boolean),
        "responsetime" => (Field::ResponseTime, Value::is_number),
        "duration" => (Field::Duration, Value::is_number),
        "http.status" => (Field::Member("/http/response/status"), Value::is_number),
        "http.url" => (Field::Member("/http/request/url"), Value::is_string),
        "http.method" => (Field::Member("/http/request/method"), Value::is_string),
        "http.useragent" => (Field::Member("/http/request/user_agent"), Value::is_string),
        "http.clientip" => (Field::Member("/http/request/client_ip"), Value::is_string),
        "name" => (Field::AnyMember("name"), Value::is_string),
        "type" => (Field::AnyMember("origin"), Value::is_string),
        "user" => (Field::AnyMember("user"), Value::is_string),
        "resource.arn" => (Field::AnyMember("resource_arn"), Value::is_string),
        _ => return None,
    })
}

/// Parses an expression. An empty one matches all traces.
pub(crate) fn parse(text: &str) -> Result<Filter, String> {
    if text.len() > TEXT_MAX_BYTES {
        return Err(format!("it is longer than {TEXT_MAX_BYTES} bytes"));
    }
    let mut parser = Parser {
        rest: text.trim_start(),
    };
    if parser.rest.is_empty() {
        return Ok(Filter::All(Vec::new()));
    }
    let filter = parser.any(0)?;
    parser
        .rest
        .is_empty()
        .then_some(filter)
        .ok_or_else(|| parser.expected("the end"))
}

fn is_word_part(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | '.' | '-')
}

#[derive(Clone, Copy)]
struct Parser<'a> {
    /// The unread text, without leading space.
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn expected(&self, what: &str) -> String {
        format!("expected {what} at '{:.30}'", self.rest)
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest.trim_start();
        taken
    }

    fn word(&mut self) -> &'a str {
        self.take(
            self.rest
                .find(|letter| !is_word_part(letter))
                .unwrap_or(self.rest.len()),
        )
    }

    /// Whether a symbol or a whole word is next.
    fn is_at(mut self, token: &str) -> bool {
        if token.starts_with(is_word_part) {
            self.word().eq_ignore_ascii_case(token)
        } else {
            self.rest.starts_with(token)
        }
    }

    fn accept(&mut self, token: &str) -> bool {
        self.is_at(token) && !self.take(token.len()).is_empty()
    }

    fn require(&mut self, token: &str) -> Result<(), String> {
        self.accept(token)
            .then_some(())
            .ok_or_else(|| self.expected(token))
    }

    fn string(&mut self) -> Result<String, String> {
        let quoted = self.rest.strip_prefix('"').unwrap_or_default();
        let (mut letters, mut text) = (quoted.chars(), String::new());
        loop {
            match letters
                .next()
                .ok_or_else(|| self.expected("a quoted string"))?
            {
                '"' => break,
                '\\' => text.extend(letters.next()),
                letter => text.push(letter),
            }
        }
        self.rest = letters.as_str().trim_start();
        Ok(text)
    }

    fn any(&mut self, depth: usize) -> Result<Filter, String> {
        let mut terms = vec![self.all(depth)?];
        while self.accept("or") {
            terms.push(self.all(depth)?);
        }
        Ok(Filter::Any(terms))
    }

    /// `AND` is optional between terms.
    fn all(&mut self, depth: usize) -> Result<Filter, String> {
        let mut terms = vec![self.term(depth)?];
        while !self.rest.is_empty() && !["or", ")", "}"].iter().any(|end| self.is_at(end)) {
            self.accept("and");
            terms.push(self.term(depth)?);
        }
        Ok(Filter::All(terms))
    }

    fn term(&mut self, depth: usize) -> Result<Filter, String> {
        if depth > DEPTH_MAX {
            Err("it is nested too deeply".to_owned())
        } else if self.accept("!") || self.accept("not") {
            Ok(Filter::Not(Box::new(self.term(depth + 1)?)))
        } else if self.accept("(") {
            let inner = self.any(depth + 1)?;
            self.require(")").map(|()| inner)
        } else if self.is_at("service") || self.is_at("edge") {
            self.service(depth)
        } else {
            self.comparison()
        }
    }

    fn service(&mut self, depth: usize) -> Result<Filter, String> {
        let is_edge = self.word().eq_ignore_ascii_case("edge");
        self.require("(")?;
        let caller = is_edge.then(|| self.pattern(",")).transpose()?;
        let service = self.pattern(")")?;
        let mut condition = Box::new(Filter::All(Vec::new()));
        if self.accept("{") {
            *condition = self.any(depth + 1)?;
            self.require("}")?;
        }
        Ok(Filter::Service {
            caller,
            service,
            condition,
        })
    }

    /// Reads `"name"`, `id(name: "name", type: "type")` or nothing, and then `end`.
    fn pattern(&mut self, end: &str) -> Result<ServicePattern, String> {
        let mut pattern = ServicePattern::default();
        if self.accept("id") {
            self.require("(")?;
            while !self.accept(")") {
                let part = match self.word() {
                    "name" => &mut pattern.name,
                    "type" => &mut pattern.kind,
                    other => return Err(format!("'{other}' is not supported in id()")),
                };
                self.require(":")?;
                *part = Some(self.string()?);
                self.accept(",");
            }
        } else if !self.is_at(end) {
            pattern.name = Some(self.string()?);
        }
        self.require(end).map(|()| pattern)
    }

    fn field(&mut self) -> Result<(Field, Accepts), String> {
        let start = *self;
        let word = self.word();
        let (prefix, mut key) = word.split_once('.').unwrap_or((word, ""));
        if !prefix.eq_ignore_ascii_case("annotation") {
            return keyword(word).ok_or_else(|| start.expected("a supported keyword"));
        }
        if key.is_empty() {
            self.require("[")?;
            key = self.word();
            self.require("]")?;
        }
        Ok((Field::Annotation(key.to_owned()), |_| true))
    }

    fn comparison(&mut self) -> Result<Filter, String> {
        let (field, fits_field) = self.field()?;
        let Some((_, operator, fits_operator)) = OPERATORS.iter().find(|one| self.accept(one.0))
        else {
            return match field {
                Field::Annotation(_) => Ok(Filter::Exists(field)),
                _ if fits_field(&true.into()) => {
                    Ok(Filter::Compare(field, Operator::Equal, true.into()))
                }
                _ => Err(self.expected("an operator")),
            };
        };
        let start = *self;
        let value = if self.is_at("\"") {
            self.string()?.into()
        } else {
            let word = self.word().to_ascii_lowercase();
            let flag = word.parse::<bool>().map(Value::from);
            // Harmless: a word that is neither a flag nor a number is null, which is rejected
            // below.
            flag.unwrap_or_else(|_| word.parse::<f64>().ok().into())
        };
        if value.is_null() || !fits_field(&value) || !fits_operator(&value) {
            return Err(start.expected("a valid value for the keyword and the operator"));
        }
        Ok(Filter::Compare(field, *operator, value))
    }
}
