//! The language of event patterns, which select events by their fields. EventBridge's rules and the
//! filters of event source mappings use it. `read` has the syntax and AWS's errors, `matches`
//! applies a pattern to an event, and `index` finds the patterns that may match an event. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-event-patterns.html>.

mod address;
mod index;
mod matches;
mod read;
mod wildcard;

use address::CidrBlock;
pub use index::PatternIndex;
pub use matches::NormalizedEvent;
pub use read::InvalidPattern;
use serde_json::Value;
use wildcard::Wildcard;

/// A parsed pattern. An event must match all of its conditions.
#[derive(Clone, Debug, PartialEq)]
pub struct Pattern(Vec<Condition>);

/// A condition for an object.
#[derive(Clone, Debug, PartialEq)]
enum Condition {
    /// The field with this name passes one of the tests.
    Field(String, Vec<ValueMatcher>),
    /// The object in the field with this name matches all conditions.
    Inside(String, Vec<Condition>),
    /// The object matches all conditions of one of the lists: `$or`.
    Any(Vec<Vec<Condition>>),
}

/// A test of a field's value.
#[derive(Clone, Debug, PartialEq)]
enum ValueMatcher {
    /// The field's value equals the given value.
    Is(Value),
    Exists(bool),
    Text(StringMatcher),
    /// The field's value is a number that satisfies all of the comparisons.
    Number(Vec<(NumericOperator, f64)>),
    Address(CidrBlock),
    /// The field's value equals none of the given values.
    NoneOf(Vec<Value>),
    /// The field's value matches none of the string tests.
    NoText(Vec<StringMatcher>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum NumericOperator {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// A test of a string. For case-insensitive tests, the string is stored in lower case.
#[derive(Clone, Debug, PartialEq)]
enum StringMatcher {
    Prefix(String),
    Suffix(String),
    EqualInAnyCase(String),
    PrefixInAnyCase(String),
    SuffixInAnyCase(String),
    Like(Wildcard),
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{NormalizedEvent, Pattern, PatternIndex};

    fn pattern(pattern: &Value) -> Pattern {
        Pattern::read(&pattern.to_string()).unwrap_or_else(|error| panic!("{pattern}: {error}"))
    }

    /// Checks for each pattern whether the event matches.
    fn check(event: &Value, table: impl IntoIterator<Item = (Value, bool)>) {
        for (requested, expected) in table {
            let matches = pattern(&requested)
                .matches(&NormalizedEvent::from(event))
                .unwrap();
            assert_eq!(matches, expected, "{requested}");
        }
    }

    #[test]
    fn fields_are_one_of_their_lists() {
        let event = json!({
            "Country": "UK", "Age": 41, "Tags": ["a", "b"], "Empty": "", "Nothing": null, "None": [],
            "Id": 1_234_567_890_123_456_789_u64, "Of": [{"n": 1}, {"n": 2}], "state.status": "on",
            "state": {"code": 7},
        });
        check(
            &event,
            [
                (json!({"Country": ["UK"]}), true),
                (json!({"Country": ["US", "UK"], "Age": [41.0]}), true),
                (json!({"Country": ["UK"], "Age": [40]}), false),
                (json!({"country": ["UK"]}), false),
                (json!({"Age": ["41"]}), false),
                (json!({"Id": [1_234_567_890_123_456_789_u64]}), true),
                (json!({"Id": [1_234_567_890_123_456_788_u64]}), false),
                (json!({"Tags": ["b", "c"]}), true),
                (json!({"Empty": [""], "Nothing": [null]}), true),
                (json!({"Missing": [null]}), false),
                (json!({"None": [null]}), false),
                (json!({"Of": {"n": [2]}}), true),
                (
                    json!({"Of.n": [2], "state": {"status": ["on"], "code": [7]}}),
                    true,
                ),
                (json!({"$or": [{"Age": [1]}, {"Tags": ["a"]}]}), true),
                (json!({"$or": [{"Age": [1]}, {"Age": [2]}]}), false),
            ],
        );
    }

    #[test]
    fn comparisons_are_as_awss_guide_explains_them() {
        let event = json!({
            "Country": "UK", "Age": 41, "Ip": "10.0.0.7", "Ip6": "2001:db8:1::5", "None": [],
            "File": "images/1/cat*.JPG", "Nothing": null,
        });
        let of = |name: &str, comparison: Value| json!({ name: [comparison] });
        check(
            &event,
            [
                (of("Country", json!({"exists": true})), true),
                (of("Missing", json!({"exists": false})), true),
                (json!({"Missing": {"x": [{"exists": false}]}}), true),
                (of("None", json!({"exists": true})), false),
                (of("Country", json!({"prefix": "U"})), true),
                (of("Age", json!({"prefix": "4"})), false),
                (of("File", json!({"suffix": ".JPG"})), true),
                (
                    of("File", json!({"suffix": {"equals-ignore-case": ".jpg"}})),
                    true,
                ),
                (
                    of("File", json!({"prefix": {"equals-ignore-case": "IMAGES/"}})),
                    true,
                ),
                (of("Country", json!({"equals-ignore-case": "uk"})), true),
                (of("File", json!({"wildcard": "images/*/cat*"})), true),
                (of("File", json!({"wildcard": "images/*/cat\\*.JPG"})), true),
                (of("File", json!({"wildcard": "images/*/dog*"})), false),
                (of("File", json!({"wildcard": ""})), false),
                (of("Ip", json!({"cidr": "10.0.0.0/29"})), true),
                (of("Ip", json!({"cidr": "10.0.0.8/29"})), false),
                (of("Ip6", json!({"cidr": "2001:db8:1::/64"})), true),
                (of("Age", json!({"numeric": [">", 40, "<=", 41]})), true),
                (of("Age", json!({"numeric": ["<", 41]})), false),
                (of("Nothing", json!({"numeric": ["<", 41]})), false),
                (of("Country", json!({"anything-but": ["US", "FR"]})), true),
                (of("Country", json!({"anything-but": "UK"})), false),
                (
                    of("Country", json!({"anything-but": {"prefix": "U"}})),
                    false,
                ),
                (
                    of("Country", json!({"anything-but": {"suffix": ["K", "S"]}})),
                    false,
                ),
                (
                    of(
                        "Country",
                        json!({"anything-but": {"equals-ignore-case": "uk"}}),
                    ),
                    false,
                ),
                (
                    of("File", json!({"anything-but": {"wildcard": "*/2/*"}})),
                    true,
                ),
                (of("Nothing", json!({"anything-but": "UK"})), true),
                (of("Missing", json!({"anything-but": "UK"})), false),
            ],
        );
    }

    /// Invalid patterns, and AWS's reasons.
    const INVALID: &[(&str, &str)] = &[
        ("[]", "Filter is not an object"),
        ("{}", "Empty objects are not allowed"),
        (r#"{"a":{}}"#, "Empty objects are not allowed"),
        (r#"{"a":[]}"#, "Empty arrays are not allowed"),
        (r#"{"a":"b"}"#, "\"a\" must be an object or an array"),
        (
            r#"{"a":[["b"]]}"#,
            "Match value must be String, number, true, false, or null",
        ),
        (
            r#"{"a":[{"EXISTS":true}]}"#,
            "Unrecognized match type EXISTS",
        ),
        (
            r#"{"a":[{"exists":1}]}"#,
            "exists match pattern must be either true or false.",
        ),
        (
            r#"{"a":[{"prefix":1}]}"#,
            "prefix match pattern must be a string",
        ),
        (
            r#"{"a":[{"prefix":"b","suffix":"c"}]}"#,
            "Only one key allowed in match expression",
        ),
        (
            r#"{"a":[{"wildcard":"b:**"}]}"#,
            "Consecutive wildcard characters at pos 3",
        ),
        (
            r#"{"a":[{"cidr":"b"}]}"#,
            "Malformed CIDR, one '/' required",
        ),
        (r#"{"a":[{"cidr":"b/8"}]}"#, "Nonstandard IP address: b"),
        (
            r#"{"a":[{"cidr":"10.0.0.0/33"}]}"#,
            "IPv4 mask bits must be < 32",
        ),
        (
            r#"{"a":[{"numeric":["==",1]}]}"#,
            "Unrecognized numeric range operator: ==",
        ),
        (
            r#"{"a":[{"numeric":["="]}]}"#,
            "Value of equals must be numeric",
        ),
        (
            r#"{"a":[{"numeric":[">",0,">",0]}]}"#,
            "Bad numeric range operator: >",
        ),
        (
            r#"{"a":[{"numeric":[">",5,"<",5]}]}"#,
            "Bottom must be less than top",
        ),
        (
            r#"{"a":[{"anything-but":{"prefix":""}}]}"#,
            "Null prefix/suffix not allowed",
        ),
        (
            r#"{"a":[{"anything-but":{"cidr":"b"}}]}"#,
            "Unsupported anything-but pattern: cidr",
        ),
        (
            r#"{"$or":[{"a":["b"]}]}"#,
            "There must have at least 2 Objects in $or relationship.",
        ),
    ];

    #[test]
    fn errors_are_in_awss_words() {
        for (pattern, reason) in INVALID {
            let error = Pattern::read(pattern).unwrap_err();
            let expected = format!("Event pattern is not valid. Reason: {reason}");
            assert_eq!(error.to_string(), expected, "{pattern}");
        }
        let deep = format!("{}[1]{}", r#"{"a":"#.repeat(100), "}".repeat(100));
        assert!(Pattern::read(&deep).is_err());
    }

    #[test]
    fn names_with_many_dots_do_no_harm() {
        let name = |dots: usize| format!("{}a", "a.".repeat(dots));
        for (dots, is_read) in [(3, true), (63, true), (64, false), (500_000, false)] {
            let (expected, event) = (json!({ name(dots): [1] }), json!({ name(dots): 1, "b": 2 }));
            let event = NormalizedEvent::from(&event);
            assert!(
                pattern(&json!({"b": [2]})).matches(&event).unwrap(),
                "{dots}"
            );
            let read = Pattern::read(&expected.to_string());
            assert_eq!(read.is_ok(), is_read, "{dots}");
            let matches = read.is_ok_and(|read| read.matches(&event).unwrap());
            assert_eq!(matches, is_read, "{dots}");
        }
        // The limit on dots applies to a whole path, so the names of nested objects share it.
        let mut event = json!(1);
        for _ in 0..100 {
            event = json!({ name(60): event });
        }
        assert!(
            !pattern(&json!({"a": [1]}))
                .matches(&NormalizedEvent::from(&event))
                .unwrap()
        );
    }

    #[test]
    fn an_event_is_compared_with_the_patterns_that_may_match_it_alone() {
        let mut patterns: Vec<Value> = (0..10_000)
            .map(|n| json!({"source": ["shop"], "detail": {"order": [format!("order-{n}")]}}))
            .collect();
        patterns.push(json!({"source": [{"prefix": "sh"}]}));
        patterns.push(json!({"$or": [{"detail": {"order": ["x"]}}, {"source": ["bank"]}]}));
        patterns.push(json!({"detail": {"refund": [{"exists": false}]}}));
        patterns.push(json!({"detail": {"price": [{"numeric": [">", 5]}]}}));
        let patterns: Vec<Pattern> = patterns.iter().map(pattern).collect();
        let index = PatternIndex::new(&patterns);
        for (event, candidates) in [
            (
                json!({"source": "shop", "detail": {"order": "order-7"}}),
                vec![7, 10_000, 10_002],
            ),
            (
                json!({"source": "bank", "detail": {"order": ["order-8", "order-9"], "price": 1}}),
                vec![8, 9, 10_000, 10_001, 10_002, 10_003],
            ),
        ] {
            let event = NormalizedEvent::from(&event);
            assert_eq!(index.candidates(&event), candidates);
            let matching =
                (0..patterns.len()).filter(|number| patterns[*number].matches(&event).unwrap());
            assert!(
                matching
                    .into_iter()
                    .all(|number| candidates.contains(&number))
            );
        }
    }

    #[test]
    fn a_pattern_that_needs_too_much_work_is_an_error() {
        let expected: Vec<u32> = (1..2_000).chain([0]).collect();
        let pattern = Pattern::read(&serde_json::json!({ "a": expected }).to_string()).unwrap();
        let event = |length| serde_json::json!({ "a": vec![0; length] });
        assert!(
            pattern
                .matches(&NormalizedEvent::from(&event(100)))
                .unwrap()
        );
        assert!(
            pattern
                .matches(&NormalizedEvent::from(&event(100_000)))
                .is_err()
        );
    }
}
