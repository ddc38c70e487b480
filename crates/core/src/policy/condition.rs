//! The `Condition` element of policy statements: its operators, how they compare values, and their
//! result if the request lacks the condition key.

use core::net::IpAddr;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::pattern::Pattern;
use super::{PolicyValues, Request};

/// Number of parts of an ARN between its colons.
const ARN_PARTS: usize = 6;
/// The length in bytes of an ISO 8601 timestamp up to its minutes, such as `2030-06-01T12:00`.
const UP_TO_MINUTES: usize = 16;

/// The kind of comparison between two values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ComparisonKind {
    /// Text. `BinaryEquals` uses it too, since it compares base64.
    Equal,
    /// Case-insensitive text, and booleans.
    EqualInAnyCase,
    /// Text with wildcards.
    Like,
    /// ARNs: "each of the six colon-delimited components is checked separately".
    Arn,
    /// A number, or a time as seconds since 1970.
    Ordered(OrderedValueKind, OrderOperator),
    /// An IP address within a network.
    Ip,
    /// Whether the key is absent.
    Null,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OrderedValueKind {
    Number,
    Date,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OrderOperator {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// Determines which values of a multivalued condition key must match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetQualifier {
    /// No set qualifier: the key's single value must match.
    One,
    /// All values: `ForAllValues:`.
    All,
    /// Any value: `ForAnyValue:`.
    Any,
}

/// An operator of a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Operator {
    test: ComparisonKind,
    /// Whether this is a negated operator such as `StringNotEquals`, which holds if the values do
    /// not match.
    is_negated: bool,
    /// Whether the condition holds when the request has no such key: `...IfExists`.
    if_exists: bool,
    quantity: SetQualifier,
}

impl Operator {
    pub(super) fn of(name: &str) -> Option<Self> {
        let (quantity, name) = if let Some(name) = name.strip_prefix("ForAllValues:") {
            (SetQualifier::All, name)
        } else if let Some(name) = name.strip_prefix("ForAnyValue:") {
            (SetQualifier::Any, name)
        } else {
            (SetQualifier::One, name)
        };
        let (name, if_exists) = match name.strip_suffix("IfExists") {
            Some(name) => (name, true),
            None => (name, false),
        };
        let (test, is_negated) = test(name)?;
        let is_possible =
            test != ComparisonKind::Null || (!if_exists && quantity == SetQualifier::One);
        is_possible.then_some(Self {
            test,
            is_negated,
            if_exists,
            quantity,
        })
    }

    /// Whether the operator holds for values that do not match.
    pub(super) fn is_negated(self) -> bool {
        self.is_negated
    }

    /// Whether the operator holds for text that matches one of its values.
    pub(super) fn is_text_match(self) -> bool {
        let is_text = matches!(
            self.test,
            ComparisonKind::Equal | ComparisonKind::EqualInAnyCase | ComparisonKind::Like
        );
        is_text && !self.is_negated
    }

    pub(super) fn holds(
        self,
        key: &str,
        of: &PolicyValues,
        request: &Request<'_>,
        has_variables: bool,
    ) -> bool {
        let is_there = request.values(key).next().is_some();
        if self.test == ComparisonKind::Null {
            return of.any(|requested| requested.eq_ignore_ascii_case("true") != is_there);
        }
        if !is_there {
            return match self.quantity {
                SetQualifier::All => true,
                SetQualifier::Any => self.if_exists,
                SetQualifier::One => self.if_exists || self.is_negated,
            };
        }
        let mut values = request.values(key);
        let matches = |value: &str| {
            of.any(|requested| self.test.matches(requested, value, request, has_variables))
        };
        match (self.quantity, self.is_negated) {
            (SetQualifier::All, is_negated) => values.all(|value| matches(value) != is_negated),
            (SetQualifier::Any, is_negated) => values.any(|value| matches(value) != is_negated),
            (SetQualifier::One, false) => values.any(matches),
            (SetQualifier::One, true) => !values.any(matches),
        }
    }
}

fn test(name: &str) -> Option<(ComparisonKind, bool)> {
    if let Some(scale) = name.strip_prefix("Numeric") {
        return ordered(OrderedValueKind::Number, scale);
    }
    if let Some(scale) = name.strip_prefix("Date") {
        return ordered(OrderedValueKind::Date, scale);
    }
    Some(match name {
        "StringEquals" | "BinaryEquals" => (ComparisonKind::Equal, false),
        "StringNotEquals" => (ComparisonKind::Equal, true),
        "StringEqualsIgnoreCase" | "Bool" => (ComparisonKind::EqualInAnyCase, false),
        "StringNotEqualsIgnoreCase" => (ComparisonKind::EqualInAnyCase, true),
        "StringLike" => (ComparisonKind::Like, false),
        "StringNotLike" => (ComparisonKind::Like, true),
        "ArnEquals" | "ArnLike" => (ComparisonKind::Arn, false),
        "ArnNotEquals" | "ArnNotLike" => (ComparisonKind::Arn, true),
        "IpAddress" => (ComparisonKind::Ip, false),
        "NotIpAddress" => (ComparisonKind::Ip, true),
        "Null" => (ComparisonKind::Null, false),
        _ => return None,
    })
}

fn ordered(scale: OrderedValueKind, name: &str) -> Option<(ComparisonKind, bool)> {
    let (order, is_negated) = match name {
        "Equals" => (OrderOperator::Equal, false),
        "NotEquals" => (OrderOperator::Equal, true),
        "LessThan" => (OrderOperator::Less, false),
        "LessThanEquals" => (OrderOperator::LessOrEqual, false),
        "GreaterThan" => (OrderOperator::Greater, false),
        "GreaterThanEquals" => (OrderOperator::GreaterOrEqual, false),
        _ => return None,
    };
    Some((ComparisonKind::Ordered(scale, order), is_negated))
}

impl ComparisonKind {
    fn matches(
        self,
        requested: &str,
        value: &str,
        request: &Request<'_>,
        has_variables: bool,
    ) -> bool {
        let exact = || Pattern::exact(requested, request, has_variables);
        let like = || Pattern::new(requested, request, has_variables);
        match self {
            Self::Equal => exact().is_some_and(|pattern| pattern.matches(value)),
            Self::EqualInAnyCase => {
                let pattern = exact().map(Pattern::in_lower_case);
                pattern.is_some_and(|pattern| pattern.matches(&value.to_ascii_lowercase()))
            }
            Self::Like => like().is_some_and(|pattern| pattern.matches(value)),
            Self::Arn => like().is_some_and(|pattern| {
                let (parts, values) = (pattern.parts(ARN_PARTS), value.splitn(ARN_PARTS, ':'));
                let values: Vec<&str> = values.collect();
                parts.len() == values.len()
                    && parts
                        .iter()
                        .zip(values)
                        .all(|(part, value)| part.matches(value))
            }),
            Self::Ordered(scale, order) => {
                let both = scale.read(value).zip(scale.read(requested));
                both.is_some_and(|(value, requested)| order.holds(value, requested))
            }
            Self::Ip => is_within(value, requested),
            // `Null` tests whether the key is present, not its value, so the caller evaluates it
            // instead.
            Self::Null => false,
        }
    }
}

impl OrderedValueKind {
    fn read(self, text: &str) -> Option<f64> {
        let number = text.trim().parse::<f64>().ok().filter(|n| n.is_finite());
        match self {
            Self::Number => number,
            Self::Date => number.or_else(|| seconds(text)),
        }
    }
}

/// Parses a timestamp into seconds since 1970. It accepts the forms of W3C's note on ISO 8601: a
/// full timestamp, a date, or a time without seconds (`2030-06-01T12:00Z`).
fn seconds(text: &str) -> Option<f64> {
    let parse = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok();
    let of_minute = || {
        let (minute, zone) = text.split_at_checked(UP_TO_MINUTES)?;
        parse(&format!("{minute}:00{zone}"))
    };
    let time = parse(text).or_else(|| parse(&format!("{text}T00:00:00Z")));
    let time = time.or_else(of_minute);
    #[expect(
        clippy::cast_precision_loss,
        reason = "exact for 10^5 years around 1970"
    )]
    time.map(|time| time.unix_timestamp() as f64)
}

impl OrderOperator {
    fn holds(self, value: f64, requested: f64) -> bool {
        let order = value.total_cmp(&requested);
        match self {
            Self::Equal => order.is_eq(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
        }
    }
}

/// Whether an IP address is within `network`, which is a CIDR range such as `203.0.113.0/24` or a
/// single address.
fn is_within(address: &str, network: &str) -> bool {
    let (network, prefix) = match network.split_once('/') {
        Some((network, prefix)) => (network, prefix.parse::<u32>().ok()),
        None => (network, Some(u32::MAX)),
    };
    let same = |a: u128, b: u128, bits: u32, prefix: u32| {
        let rest = bits - prefix.min(bits);
        a.checked_shr(rest).unwrap_or(0) == b.checked_shr(rest).unwrap_or(0)
    };
    match (address.parse(), network.parse(), prefix) {
        (Ok(IpAddr::V4(a)), Ok(IpAddr::V4(b)), Some(prefix)) => {
            same(u128::from(a.to_bits()), u128::from(b.to_bits()), 32, prefix)
        }
        (Ok(IpAddr::V6(a)), Ok(IpAddr::V6(b)), Some(prefix)) => {
            same(a.to_bits(), b.to_bits(), 128, prefix)
        }
        _ => false,
    }
}
