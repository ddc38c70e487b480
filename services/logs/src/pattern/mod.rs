//! CloudWatch Logs filter patterns, and matching lines against them. The first character determines
//! the form of a pattern:
//!
//! - terms for lines of any kind (`terms`),
//! - `{ ... }` for lines that are JSON (`json`),
//! - `[ ... ]` for space-delimited lines (`fields`).
//!
//! Parsing is linear in the pattern length, and matching is linear in the line length. A pattern
//! has at most 1,024 characters, at most [`DEPTH_MAX`] nested parentheses and at most [`TERMS_MAX`]
//! terms. Its regular expressions do not backtrack.

mod expression;
mod fields;
mod glob;
mod json;
mod regex;
mod scanner;
mod selector;
mod terms;
mod value;

use hearth_core::error::Error;
use hearth_core::logs::ConstraintViolation;

use self::fields::FieldsPattern;
use self::json::JsonPattern;
use self::scanner::Scanner;
use self::selector::Selector;
use self::terms::TermsPattern;

/// The maximum length of a pattern in characters, as AWS's API model defines it for
/// `FilterPattern`.
pub const PATTERN_MAX: usize = 1_024;
/// Deepest nesting of parentheses. Hearth's own limit: AWS documents none.
pub const DEPTH_MAX: usize = 32;
/// Maximum number of terms, conditions or fields in a pattern. Hearth's own limit: AWS documents
/// none.
pub const TERMS_MAX: usize = 128;
/// "There is a limit of 2 regex for each filter pattern when creating a delimited or JSON filter
/// pattern for metric filters and subscription filters or when filtering log events or Live Tail."
pub const REGEXES_MAX: usize = 2;
/// "You can only use up to one wildcard selector in a property selector, and up to three wildcard
/// selectors in a filter pattern with compound expressions."
pub const WILDCARDS_MAX: usize = 3;

/// Why a filter pattern is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The pattern is too long.
    #[error(transparent)]
    Violation(#[from] ConstraintViolation),
    /// The pattern opens as a JSON or space-delimited pattern, but is not closed.
    #[error("If a filter pattern starts with '{open}' it must end with '{close}'")]
    Unclosed {
        /// The opening bracket or brace with which the pattern starts.
        open: char,
        /// The closing bracket or brace that the pattern lacks.
        close: char,
    },
    /// The pattern has characters that must be in quotation marks, or that have no meaning at their
    /// position.
    #[error("Invalid character(s) in term '{0}'")]
    Characters(String),
    /// A token is missing or unexpected.
    #[error("Invalid filter pattern: expected {expected} at '{found}'")]
    Expected {
        /// The text that is allowed at this position.
        expected: &'static str,
        /// The text that was found; empty at the end of the pattern.
        found: String,
    },
    /// A `<`, `>`, `<=` or `>=` has no number after it.
    #[error("Invalid filter pattern: '{0}' is not a number")]
    NotANumber(String),
    /// A regular expression is not valid, or has an unsupported part.
    #[error("Invalid filter pattern: '%{text}%' is not a supported regular expression: {reason}")]
    Regex {
        /// The text between the percent signs.
        text: String,
        /// The reason why the regular expression is rejected.
        reason: String,
    },
    /// The pattern has more than [`REGEXES_MAX`] regular expressions.
    #[error("Invalid filter pattern: more than {REGEXES_MAX} regular expressions")]
    ManyRegexes,
    /// The pattern has more than one wildcard in a selector, or more than [`WILDCARDS_MAX`].
    #[error(
        "Invalid filter pattern: more than one wildcard in a selector, or more than {WILDCARDS_MAX}"
    )]
    ManyWildcards,
    /// The pattern has more than [`TERMS_MAX`] terms.
    #[error("Invalid filter pattern: more than {TERMS_MAX} terms")]
    ManyTerms,
    /// The pattern has more than [`DEPTH_MAX`] nested parentheses.
    #[error("Invalid filter pattern: more than {DEPTH_MAX} parentheses in each other")]
    Deep,
}

impl From<PatternError> for Error {
    fn from(error: PatternError) -> Self {
        Self::invalid(error.to_string())
    }
}

/// A valid filter pattern.
#[derive(Clone, Debug)]
pub struct Pattern(PatternKind);

#[derive(Clone, Debug)]
enum PatternKind {
    Terms(TermsPattern),
    Json(JsonPattern),
    Fields(FieldsPattern),
}

impl Pattern {
    /// Parses a pattern. An empty one matches every line: "If not provided, all the events are
    /// matched."
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        if text.chars().nth(PATTERN_MAX).is_some() {
            return Err(ConstraintViolation::too_long("filterPattern", text, PATTERN_MAX).into());
        }
        let text = text.trim();
        let form = if let Some(inner) = enclosed(text, '{', '}')? {
            PatternKind::Json(JsonPattern::parse(&mut Scanner::new(inner))?)
        } else if let Some(inner) = enclosed(text, '[', ']')? {
            PatternKind::Fields(FieldsPattern::parse(&mut Scanner::new(inner))?)
        } else {
            PatternKind::Terms(TermsPattern::parse(&mut Scanner::new(text))?)
        };
        Ok(Self(form))
    }

    /// Whether a line matches the pattern.
    pub fn matches(&self, line: &str) -> bool {
        match &self.0 {
            PatternKind::Terms(terms) => terms.matches(line),
            PatternKind::Json(json) => json.matches(line),
            PatternKind::Fields(fields) => fields.matches(line),
        }
    }

    /// Returns a reference for each value that the pattern compares or names. A reference has the
    /// form `$.a.b` in a JSON pattern, and `$name` in a space-delimited pattern.
    pub fn references(&self) -> Vec<String> {
        match &self.0 {
            PatternKind::Terms(_) => Vec::new(),
            PatternKind::Json(json) => json.references(),
            PatternKind::Fields(fields) => fields.references(),
        }
    }

    /// Whether `reference` can select a value in lines that match this pattern, so that a metric
    /// filter can extract the value. A JSON pattern allows any valid selector, a space-delimited
    /// pattern only its own fields, and a pattern of terms none.
    pub fn can_extract(&self, reference: &str) -> bool {
        match &self.0 {
            PatternKind::Terms(_) => false,
            PatternKind::Json(_) => Selector::read(reference).is_some(),
            PatternKind::Fields(fields) => fields
                .references()
                .iter()
                .any(|candidate| candidate == reference),
        }
    }

    /// Returns the values that the references select in a matching line, as strings.
    pub fn extract(&self, line: &str, references: &[&str]) -> Vec<Option<String>> {
        match &self.0 {
            PatternKind::Terms(_) => vec![None; references.len()],
            PatternKind::Json(_) => JsonPattern::extract(line, references),
            PatternKind::Fields(fields) => fields.extract(line, references),
        }
    }
}

/// Returns the text between the delimiters `open` and `close`. Returns `None` if the text does not
/// start with `open`.
fn enclosed(text: &str, open: char, close: char) -> Result<Option<&str>, PatternError> {
    let Some(rest) = text.strip_prefix(open) else {
        return Ok(None);
    };
    let inner = rest.strip_suffix(close);
    inner
        .map(Some)
        .ok_or(PatternError::Unclosed { open, close })
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNSTRUCTURED: [&str; 4] = [
        "[ERROR 400] BAD REQUEST",
        "[ERROR 401] UNAUTHORIZED REQUEST",
        "[ERROR 419] MISSING ARGUMENTS",
        "[ERROR 420] INVALID ARGUMENTS",
    ];

    const ACCESS: &str =
        "127.0.0.1 Prod frank [10/Oct/2000:13:25:15 -0700] \"GET /index.html HTTP/1.0\" 404 1534";

    const WORDS: [&str; 4] = [
        "INFO 09/25/2014 12:00:00 GET /service/resource/67 1200",
        "INFO 09/25/2014 12:00:01 POST /service/resource/67/part/111 1310",
        "WARNING 09/25/2014 12:00:02 Invalid user request",
        "ERROR 09/25/2014 12:00:02 Failed to process request",
    ];

    #[track_caller]
    fn is(pattern: &str, line: &str) -> bool {
        Pattern::parse(pattern).unwrap().matches(line)
    }

    /// Returns the indices of the lines that match.
    #[track_caller]
    fn matching_indices(pattern: &str, lines: &[&str]) -> Vec<usize> {
        let pattern = Pattern::parse(pattern).unwrap();
        let lines = lines.iter().enumerate();
        lines
            .filter(|(_, line)| pattern.matches(line))
            .map(|(n, _)| n)
            .collect()
    }

    #[track_caller]
    fn parse_error(pattern: &str) -> PatternError {
        Pattern::parse(pattern).unwrap_err()
    }

    #[test]
    fn terms_of_the_guide_match_what_it_says() {
        for (pattern, expected) in [
            ("ERROR", vec![0, 1, 2, 3]),
            ("ERROR ARGUMENTS", vec![2, 3]),
            ("?ERROR ?ARGUMENTS", vec![0, 1, 2, 3]),
            ("?BAD ?MISSING", vec![0, 2]),
            ("ERROR -ARGUMENTS", vec![0, 1]),
            ("%AUTHORIZED%", vec![1]),
            ("error", vec![]),
            ("\" \"", vec![0, 1, 2, 3]),
            ("", vec![0, 1, 2, 3]),
            ("-\"BAD REQUEST\" -MISSING", vec![1, 3]),
            ("?\"BAD REQUEST\" ?%4[12]%", vec![0, 2, 3]),
        ] {
            assert_eq!(
                matching_indices(pattern, &UNSTRUCTURED),
                expected,
                "{pattern}"
            );
        }
        assert!(is(
            "\"INTERNAL SERVER ERROR\"",
            "[ERROR 500] INTERNAL SERVER ERROR"
        ));
        assert!(!is("\"INTERNAL SERVER ERROR\"", "INTERNAL ERROR OF SERVER"));
    }

    #[test]
    fn optional_terms_are_ignored_beside_others() {
        let lines = [
            "[INFO] REQUEST FAILED",
            "[WARN] UNAUTHORIZED REQUEST",
            "[ERROR] 400 BAD REQUEST",
            "ERROR",
        ];
        assert_eq!(
            matching_indices("?ERROR ?ARGUMENTS REQUEST", &lines),
            [0, 1, 2]
        );
        assert_eq!(matching_indices("?ERROR -REQUEST", &lines), [3]);
    }

    #[test]
    fn a_term_is_found_within_a_word() {
        assert!(is(
            "Exception",
            "[ERROR] Unhanded exception: InvalidQueryException"
        ));
    }

    #[test]
    fn a_phrase_may_have_escaped_quotation_marks() {
        assert!(is(r#""level\":\"error""#, r#"{"level":"error"}"#));
        assert!(is(r#""a\\b""#, r"a\b"));
        assert!(is(r#""a\d""#, r"a\d"));
    }

    #[test]
    fn other_characters_than_letters_digits_and_underscores_are_quoted() {
        for (pattern, character) in [
            ("?Status: timeout", ":"),
            ("a,b", ","),
            ("(a)", "("),
            ("foo-bar", "-"),
            ("/path", "/"),
            ("a\\b", "\\"),
            ("`", "`"),
            ("\"\"", "\"\""),
        ] {
            assert_eq!(
                parse_error(pattern),
                PatternError::Characters(character.to_owned()),
                "{pattern}"
            );
        }
        assert_eq!(
            parse_error("a:b").to_string(),
            "Invalid character(s) in term ':'"
        );
        assert!(is("_a1é", "x_a1éy"));
    }

    #[test]
    fn unfinished_patterns_are_rejected() {
        for (pattern, message) in [
            (
                "{ $.a = 1",
                "If a filter pattern starts with '{' it must end with '}'",
            ),
            (
                "[a, b",
                "If a filter pattern starts with '[' it must end with ']'",
            ),
            (
                "[a, b] c",
                "If a filter pattern starts with '[' it must end with ']'",
            ),
            (
                "{",
                "If a filter pattern starts with '{' it must end with '}'",
            ),
            (
                "\"a",
                "Invalid filter pattern: expected a closing quotation mark at ''",
            ),
            (
                "%a",
                "Invalid filter pattern: expected a closing percent sign at 'a'",
            ),
            ("- a", "Invalid filter pattern: expected a term at ' a'"),
            ("?", "Invalid filter pattern: expected a term at ''"),
        ] {
            assert_eq!(parse_error(pattern).to_string(), message, "{pattern}");
        }
    }

    #[test]
    fn limits_are_those_of_the_model_and_ours() {
        assert!(Pattern::parse(&"é".repeat(PATTERN_MAX)).is_ok());
        assert!(matches!(
            parse_error(&"é".repeat(PATTERN_MAX + 1)),
            PatternError::Violation(_)
        ));
        assert!(Pattern::parse(&"a ".repeat(TERMS_MAX)).is_ok());
        assert_eq!(
            parse_error(&"a ".repeat(TERMS_MAX + 1)),
            PatternError::ManyTerms
        );
        assert!(Pattern::parse("%a% %b%").is_ok());
        assert_eq!(parse_error("%a% %b% %c%"), PatternError::ManyRegexes);
        assert_eq!(
            parse_error("[a=%x%, b=%y%, c=%z%]"),
            PatternError::ManyRegexes
        );
        assert!(Pattern::parse(&format!("[{}]", "a,".repeat(TERMS_MAX - 1))).is_ok());
        assert_eq!(
            parse_error(&format!("[{}]", "a,".repeat(TERMS_MAX))),
            PatternError::ManyTerms
        );
    }

    #[test]
    fn fields_of_the_guide_match_what_it_says() {
        for pattern in [
            "[ip, user, username, timestamp, request, status_code, bytes]",
            r"[ip=%127\.0\.0\.[1-9]%, user, username, timestamp, request =*.html*, status_code = 4*, bytes]",
            "[..., request =*.html*, status_code = 4*, bytes]",
            "[ip, user, username, timestamp, request =*.html*, status_code = 404 || status_code = 410, bytes]",
            "[ip, server, username, timestamp, request, status_code, bytes > 1000]",
            "[..., request=*.html*, status_code=4*,]",
            "[..., request=\"GET /index.html HTTP/1.0\", status_code >= 400 && status_code < 500, bytes = 1534]",
            "[ip, ..., bytes <= 1.534e3]",
            "[ip = 127.0.0.1, ...]",
            "[ip, rest]",
            "[]",
            "[...]",
            "[ , user != Test, ...]",
            "[..., bytes > 1 && (bytes = 7 || bytes = 1534)]",
        ] {
            assert!(is(pattern, ACCESS), "{pattern}");
        }
        for pattern in [
            "[ip, server, username, timestamp, request, status_code, bytes > 2000]",
            "[ip, user, username, timestamp, request, status_code = 410 || status_code = 403, bytes]",
            "[ip = 127.0.0.1]",
            "[a, b, c, d, e, f, g, h]",
            "[a, b, c, d, e, f, g, h, ...]",
            "[..., bytes < 100]",
            "[ip > 1, ...]",
        ] {
            assert!(!is(pattern, ACCESS), "{pattern}");
        }
    }

    #[test]
    fn words_of_the_guide_match_what_it_says() {
        for (pattern, expected) in [
            ("[w1=ERROR, w2]", vec![3]),
            ("[w1=ERROR || w1=WARNING, w2]", vec![2, 3]),
            ("[w1=ERROR || w1=%WARN%, w2]", vec![2, 3]),
            ("[w1!=ERROR && w1!=WARNING, w2]", vec![0, 1]),
            (
                "[logLevel, date, time, method, url=%/service/resource/[0-9]+$%, response_time]",
                vec![0],
            ),
            (
                "[logLevel, date, time, method, url=%/service/resource/[0-9]+/part/[0-9]+$%, response_time]",
                vec![1],
            ),
            ("[w1=ERROR]", vec![]),
        ] {
            assert_eq!(matching_indices(pattern, &WORDS), expected, "{pattern}");
        }
        // The field `w2` has no condition, but the line must still have a second field.
        assert!(!is("[w1=ERROR, w2]", "ERROR"));
        assert!(is("[w1=ERROR]", "ERROR\n"));
    }

    #[test]
    fn fields_that_are_none_are_rejected() {
        for pattern in [
            "[a, ..., b, ...]",
            "[a = ]",
            "[a = 1 ||]",
            "[a b]",
            "[a = 1 b]",
            "[a = x || b = y]",
            "[= 1]",
            "[a > x]",
            "[a > \"1\"]",
            "[(a = 1]",
            "[a = %x]",
            "[a == 1]",
            "[a IS NULL]",
        ] {
            assert!(Pattern::parse(pattern).is_err(), "{pattern}");
        }
    }

    #[test]
    fn values_are_extracted_by_reference() {
        let json = r#"{"a":{"b":[1,2.5]},"type":"x y","ok":true,"none":null}"#;
        for (pattern, line, expected) in [
            (
                "[ip, , user, ..., status = 4*, size]",
                ACCESS,
                vec![
                    ("$ip", "127.0.0.1"),
                    ("$2", "Prod"),
                    ("$user", "frank"),
                    ("$status", "404"),
                    ("$size", "1534"),
                ],
            ),
            (
                "[level = INFO, rest]",
                WORDS[0],
                vec![
                    ("$level", "INFO"),
                    ("$rest", "09/25/2014 12:00:00 GET /service/resource/67 1200"),
                ],
            ),
            (
                "{ $.a.b[1] > 2 && ($.type = * || $.none IS NULL) }",
                json,
                vec![("$.a.b[1]", "2.5"), ("$.type", "x y")],
            ),
            ("ERROR", "ERROR", vec![]),
        ] {
            let pattern = Pattern::parse(pattern).unwrap();
            assert!(pattern.matches(line));
            let references = pattern.references();
            assert!(references.iter().all(|one| pattern.can_extract(one)));
            let names: Vec<&str> = references.iter().map(String::as_str).collect();
            let values = pattern.extract(line, &names).into_iter();
            let found: Vec<_> = names.iter().copied().zip(values).collect();
            let found = found.iter();
            let found: Vec<_> = found
                .filter_map(|(name, value)| Some((*name, value.as_deref()?)))
                .collect();
            assert_eq!(found, expected);
        }
        let pattern = Pattern::parse("{ $.type = * }").unwrap();
        assert_eq!(
            pattern.extract(json, &["$.ok", "$.a", "$x"]),
            [Some("true".to_owned()), None, None]
        );
        assert!(pattern.can_extract("$.other") && !pattern.can_extract("$other"));
    }
}

#[cfg(test)]
mod json_tests {
    use super::*;

    const EVENT: &str = r#"{"eventType":"UpdateTrail","sourceIPAddress":"111.111.111.111",
    "arrayKey":["value","another value"],"objectList":[{"name":"a","id":1},{"name":"b","id":2}],
    "SomeObject":null,"cluster.name":"c","yes":true,"no":false,"n":75,"big":1e3,"text":"3"}"#;

    const COMPOUND: &str = r#"{"user":{"id":1,"email":"John.Stiles@example.com"},
    "users":[{"id":2,"email":"John.Doe@example.com"},{"id":3,"email":"Jane.Doe@example.com"}],
    "actions":["GET","PUT","DELETE"],"coordinates":[[0,1,2],[4,5,6],[7,8,9]]}"#;

    #[track_caller]
    fn is(pattern: &str, line: &str) -> bool {
        Pattern::parse(pattern).unwrap().matches(line)
    }

    #[test]
    fn conditions_of_the_guide_match_what_it_says() {
        for pattern in [
            r#"{ $.eventType = "UpdateTrail" }"#,
            "{ $.eventType = UpdateTrail }",
            "{ $.sourceIPAddress != 123.123.* }",
            r#"{ $.arrayKey[0] = "value" }"#,
            "{ $.eventType = %Trail% }",
            "{ $.arrayKey[*] = %val.{2}% }",
            r"{ $.* = %111\.111\.111\.1[0-9]{1,2}% }",
            r#"{ $.['cluster.name'] = "c" }"#,
            r#"{ $["cluster.name"] = c }"#,
            "{ $.SomeObject IS NULL }",
            "{ $.SomeOtherObject NOT EXISTS }",
            r#"{ $.eventType = "*" && $.sourceIPAddress != 123.123.* }"#,
            "{ $.yes IS TRUE && $.no IS FALSE }",
            "{$.eventType=\"UpdateTrail\"&&$.n=75}",
        ] {
            assert!(is(pattern, EVENT), "{pattern}");
        }
        for pattern in [
            "{ $.eventType = updatetrail }",
            "{ $.sourceIPAddress != 111.111.* }",
            r#"{ $.arrayKey[1] = "value" }"#,
            r#"{ $.arrayKey[2] = "*" }"#,
            "{ $.eventType IS NULL }",
            "{ $.SomeObject NOT EXISTS }",
            "{ $.yes IS FALSE }",
            "{ $.objectList[*].name NOT EXISTS }",
        ] {
            assert!(!is(pattern, EVENT), "{pattern}");
        }
    }

    #[test]
    fn numbers_are_compared_as_numbers() {
        for (pattern, expected) in [
            ("{ $.n > 74.5 }", true),
            ("{ $.n > 75 }", false),
            ("{ $.n >= 75 }", true),
            ("{ $.n < 75 }", false),
            ("{ $.n <= 75 }", true),
            ("{ $.n = 75 }", true),
            ("{ $.n = 7.5e1 }", true),
            ("{ $.n = 75.0}", true),
            ("{ $.n != 500 }", true),
            ("{ $.n = 7* }", true),
            ("{ $.n = * }", true),
            ("{ $.n > -1 }", true),
            ("{ $.big = 1e+3 }", true),
            ("{ $.big != 1e-3 }", true),
            ("{ $.n = \"75\" }", true),
            // A string that looks like a number is compared as text, so `=` matches it but `>` does
            // not.
            ("{ $.text = 3 }", true),
            ("{ $.text > 2 }", false),
        ] {
            assert_eq!(is(pattern, EVENT), expected, "{pattern}");
        }
    }

    #[test]
    fn only_texts_and_numbers_are_compared() {
        for selector in [
            "SomeObject",
            "yes",
            "arrayKey",
            "objectList[0]",
            "missing",
            "n.x",
            "eventType[0]",
        ] {
            for operator in ["=", "!="] {
                assert!(
                    !is(&format!("{{ $.{selector} {operator} x }}"), EVENT),
                    "{selector}"
                );
            }
        }
    }

    #[test]
    fn and_binds_closer_than_or_and_parentheses_closest() {
        for (pattern, expected) in [
            (
                r#"{ ($.user.id = 1) && ($.users[0].email = "John.Doe@example.com") }"#,
                true,
            ),
            (
                r#"{ $.user.email = "John.Stiles@example.com" || $.coordinates[0][1] = "nonmatch" && $.actions[2] = "nonmatch" }"#,
                true,
            ),
            (
                r#"{ ($.user.email = "John.Stiles@example.com" || $.coordinates[0][1] = "nonmatch") && $.actions[2] = "nonmatch" }"#,
                false,
            ),
            (
                r#"{ ($.user.id = 2 && $.users[0].email = "nonmatch") || $.actions[2] = "GET" }"#,
                false,
            ),
            ("{ $.coordinates[1][2] = 6 }", true),
            (
                "{ $.users[*].id = 3 && $.coordinates[*][0] = 7 && $.actions[*] = PUT }",
                true,
            ),
        ] {
            assert_eq!(is(pattern, COMPOUND), expected, "{pattern}");
        }
    }

    #[test]
    fn a_line_that_is_not_json_matches_nothing() {
        for line in ["", "x", "{", "{\"a\":1} x", "x {\"a\":1}", "1", "\"a\""] {
            for pattern in ["{ $.a = 1 }", "{ $.b NOT EXISTS }"] {
                assert!(!is(pattern, line), "{line}");
            }
        }
        assert!(is("{ $.a = 1 }", " {\"a\":1}\n"));
        assert!(is("{ $[0] = 1 }", "[1]"));
        // The line is nested deeper than any JSON reader allows.
        assert!(!is("{ $.a = 1 }", &"[".repeat(1 << 20)));
    }

    #[test]
    fn patterns_that_are_none_are_rejected() {
        for pattern in [
            "{}",
            "{ }",
            "{ $.a }",
            "{ $.a = }",
            "{ a = 1 }",
            "{ $ = 1 }",
            "{ $. = 1 }",
            "{ $.a == 1 }",
            "{ $.a = 1 && }",
            "{ $.a = 1 $.b = 2 }",
            "{ ($.a = 1 }",
            "{ $.a = 1) }",
            "{ $.a IS MAYBE }",
            "{ $.a IS NOT NULL }",
            "{ $.a EXISTS }",
            "{ $.a is null }",
            "{ $.a[x] = 1 }",
            "{ $.a[99999999999999999999] = 1 }",
            "{ $.a[0 = 1 }",
            "{ $.a = \"x }",
            "{ $.a > x }",
            "{ $.a > %x% }",
        ] {
            assert!(Pattern::parse(pattern).is_err(), "{pattern}");
        }
        let error = Pattern::parse("{ $.\"detail-type\" = x }").unwrap_err();
        assert_eq!(error.to_string(), "Invalid character(s) in term '$.\"'");
        assert!(Pattern::parse("{ $.detail-type = x }").is_ok());
    }

    #[test]
    fn wildcards_and_depth_are_limited() {
        let many = |n: usize| format!("{{ {} }}", vec!["$.a[*] = 1"; n].join(" || "));
        assert!(Pattern::parse(&many(3)).is_ok());
        assert_eq!(
            Pattern::parse(&many(4)).unwrap_err(),
            PatternError::ManyWildcards
        );
        assert_eq!(
            Pattern::parse("{ $.*[*] = 1 }").unwrap_err(),
            PatternError::ManyWildcards
        );
        let deep = |n: usize| format!("{{ {}$.a = 1{} }}", "(".repeat(n), ")".repeat(n));
        assert!(is(&deep(DEPTH_MAX), "{\"a\":1}"));
        assert_eq!(
            Pattern::parse(&deep(DEPTH_MAX + 1)).unwrap_err(),
            PatternError::Deep
        );
        assert_eq!(Pattern::parse(&deep(500)).unwrap_err(), PatternError::Deep);
    }
}

#[cfg(test)]
mod property_tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates a random sequence of the fragments that have a special meaning in patterns and log
    /// lines.
    fn pieces() -> impl Strategy<Value = String> {
        let piece = prop::sample::select(vec![
            "{",
            "}",
            "[",
            "]",
            "(",
            ")",
            "$",
            "$.a",
            ".",
            "*",
            "%",
            "%a%",
            "\"",
            "\\",
            "'",
            "=",
            "!=",
            "<",
            ">=",
            "&&",
            "||",
            "IS NULL",
            "NOT EXISTS",
            "...",
            ",",
            " ",
            "?",
            "-",
            "a",
            "é",
            "1e3",
            "1",
            "[0]",
            "[*]",
            "{2,3}",
            ":",
            "\n",
        ]);
        prop::collection::vec(piece, 0..40).prop_map(|pieces| pieces.concat())
    }

    /// Generates a random pattern. Most are wrapped in braces or brackets, so that the tests also
    /// cover JSON and space-delimited patterns.
    fn pattern() -> impl Strategy<Value = String> {
        (pieces(), 0..4_u8).prop_map(|(inner, form)| match form {
            0 => format!("{{{inner}}}"),
            1 => format!("[{inner}]"),
            2 => format!("{{ $.a = {inner} }}"),
            _ => inner,
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn reading_and_matching_never_panic(text in pattern(), line in pieces()) {
            if let Ok(pattern) = Pattern::parse(&text) {
                pattern.matches(&line);
                pattern.matches(&format!("{{\"a\":{line}}}"));
                pattern.matches(r#"{"a":[1,"a",{"a":null}]}"#);
            }
        }

        #[test]
        fn any_text_is_read_or_rejected(text in any::<String>(), line in any::<String>()) {
            if let Ok(pattern) = Pattern::parse(&text) {
                pattern.matches(&line);
            }
        }

        #[test]
        fn a_phrase_matches_the_lines_that_contain_it(phrase in "[a-c \\\\\"]{1,4}", line in "[a-c \\\\\"]{0,12}") {
            let quoted = phrase.replace('\\', "\\\\").replace('"', "\\\"");
            let has = line.contains(&phrase) || phrase.trim().is_empty();
            prop_assert_eq!(Pattern::parse(&format!("\"{quoted}\"")).unwrap().matches(&line), has);
            prop_assert_eq!(Pattern::parse(&format!("-\"{quoted}\"")).unwrap().matches(&line), !has);
        }
    }

    proptest! {
        #[test]
        fn not_equal_is_the_contrary_of_equal(value in "[ab0-9*]{1,3}", text in "[ab0-9]{0,3}") {
            let line = serde_json::json!({ "a": text }).to_string();
            let equal = Pattern::parse(&format!("{{ $.a = {value} }}")).unwrap().matches(&line);
            let other = Pattern::parse(&format!("{{ $.a != {value} }}")).unwrap().matches(&line);
            prop_assert_ne!(equal, other);
            let as_regex = regex_of(&value).is_match(&text);
            prop_assert_eq!(equal, as_regex);
        }
    }

    fn regex_of(glob: &str) -> ::regex::Regex {
        ::regex::Regex::new(&format!("^{}$", glob.replace('*', ".*"))).unwrap()
    }

    /// These lines and patterns make backtracking matchers slow. A linear-time matcher finishes
    /// quickly.
    #[test]
    fn hostile_lines_are_matched_in_a_moment() {
        let line = "a".repeat(1 << 20);
        for pattern in [
            "%a*a*a*a*a*a*b%",
            "{ $.a = a*a*a*a*b }",
            "[x = *a*a*a*a*b]",
            "aaaaaaaab",
            "[..., x = *b]",
        ] {
            assert!(
                !Pattern::parse(pattern).unwrap().matches(&line),
                "{pattern}"
            );
        }
        for line in [
            "[".repeat(1 << 20),
            "\" ".repeat(1 << 19),
            "[ ".repeat(1 << 19),
            "] [".repeat(1 << 18),
        ] {
            assert!(!Pattern::parse("[a = b, ...]").unwrap().matches(&line));
        }
        let wide = format!("{{\"a\":[{}1]}}", "1,".repeat(1 << 16));
        assert!(
            !Pattern::parse("{ $.a[*] = 2 || $.a[*] = 3 || $.a[*] = 4 }")
                .unwrap()
                .matches(&wide)
        );
    }
}
