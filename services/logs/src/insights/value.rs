//! The values of fields, and their order. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/logs/CWL_QuerySyntax-Sort.html>

use std::borrow::Cow;
use std::cmp::Ordering;

use serde_json::Value as Json;
use time::OffsetDateTime;

/// The value of a field in an event.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value<'a> {
    /// The event lacks the field.
    Missing,
    Number(f64),
    /// A time in milliseconds since 1970.
    Time(f64),
    Text(Cow<'a, str>),
}

impl<'a> Value<'a> {
    /// Converts a JSON value to a field value. Arrays and objects become strings.
    pub(super) fn from_json(json: &'a Json) -> Self {
        match json {
            Json::Null => Self::Missing,
            Json::Bool(is_true) => Self::from_flag(*is_true),
            Json::String(text) => Self::Text(text.as_str().into()),
            // Sorted, so that equal objects fall into the same group.
            Json::Number(_) | Json::Array(_) | Json::Object(_) => {
                Self::Text(hearth_core::json::sorted_text(json).into())
            }
        }
    }

    /// Converts a boolean to the number 1 or 0.
    pub(super) fn from_flag(is_true: bool) -> Self {
        Self::Number(if is_true { 1.0 } else { 0.0 })
    }

    pub(super) fn text(text: impl Into<String>) -> Self {
        Self::Text(Cow::Owned(text.into()))
    }

    pub(super) fn is_missing(&self) -> bool {
        *self == Self::Missing
    }

    /// Whether a filter keeps events with this value.
    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Missing => false,
            Self::Number(number) | Self::Time(number) => *number != 0.0,
            Self::Text(text) => !matches!(&**text, "" | "0" | "false"),
        }
    }

    /// Returns the number that the value is or can be read as.
    pub(super) fn number(&self) -> Option<f64> {
        match self {
            Self::Missing => None,
            Self::Number(number) | Self::Time(number) => Some(*number),
            Self::Text(text) => {
                let text = text.trim();
                let is_number = text.ends_with(|last: char| last.is_ascii_digit() || last == '.');
                let number = is_number.then(|| text.parse::<f64>().ok());
                number.flatten().filter(|number| number.is_finite())
            }
        }
    }

    /// Formats the value for results. A missing value is an empty string.
    pub(super) fn formatted(&self) -> Cow<'_, str> {
        match self {
            Self::Missing => Cow::Borrowed(""),
            Self::Number(number) => format_number(*number).into(),
            Self::Time(ms) => format_time(*ms).into(),
            Self::Text(text) => Cow::Borrowed(text),
        }
    }

    /// Returns the value without its borrowed parts.
    pub(super) fn into_owned(self) -> Value<'static> {
        match self {
            Self::Missing => Value::Missing,
            Self::Number(number) => Value::Number(number),
            Self::Time(ms) => Value::Time(ms),
            Self::Text(text) => Value::Text(Cow::Owned(text.into_owned())),
        }
    }

    /// Whether two values are equal. A number equals the string that represents it.
    pub(super) fn is_equal(&self, other: &Value<'_>) -> bool {
        match (self.number(), other.number()) {
            (Some(one), Some(other)) => one.total_cmp(&other).is_eq(),
            _ => self.formatted() == other.formatted(),
        }
    }

    /// Compares values as `sort` does: "All non-number values come before all number values."
    /// Missing values sort last.
    pub(super) fn order(&self, other: &Value<'_>) -> Ordering {
        match (self.is_missing(), other.is_missing()) {
            (false, false) => {}
            (one, other) => return one.cmp(&other),
        }
        match (self.number(), other.number()) {
            (Some(one), Some(other)) => one.total_cmp(&other),
            (Some(_), None) => Ordering::Greater,
            (None, Some(_)) => Ordering::Less,
            (None, None) => natural(&self.formatted(), &other.formatted()),
        }
    }
}

/// Compares strings: "It orders non-numeric portions by their Unicode values, and it orders numeric
/// portions by their length first and then by their numerical value."
fn natural(one: &str, other: &str) -> Ordering {
    let (mut one, mut other) = (one, other);
    loop {
        let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
        let (first, second) = (digits(one), digits(other));
        if first > 0 && second > 0 {
            let order = first
                .cmp(&second)
                .then_with(|| one[..first].cmp(&other[..second]));
            if order.is_ne() {
                return order;
            }
            (one, other) = (&one[first..], &other[second..]);
            continue;
        }
        let (mut left, mut right) = (one.chars(), other.chars());
        match (left.next(), right.next()) {
            (Some(a), Some(b)) if a == b => (one, other) = (left.as_str(), right.as_str()),
            (a, b) => return a.cmp(&b),
        }
    }
}

/// Formats a number with at most four decimals.
fn format_number(number: f64) -> String {
    let text = format!("{number:.4}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    match text {
        "-0" => "0".to_owned(),
        text => text.to_owned(),
    }
}

/// Converts milliseconds since 1970 to a calendar date and time.
pub(super) fn date(ms: f64) -> Option<OffsetDateTime> {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the cast saturates, and no such time has a date"
    )]
    let ms = ms.floor() as i64;
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000).ok()
}

fn format_time(ms: f64) -> String {
    let Some(at) = date(ms) else {
        return format_number(ms);
    };
    format!(
        "{:04}-{:02}-{:02} {:02}:{:02}:{:02}.{:03}",
        at.year(),
        u8::from(at.month()),
        at.day(),
        at.hour(),
        at.minute(),
        at.second(),
        at.millisecond()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Value<'_> {
        Value::Text(text.into())
    }

    #[test]
    fn values_are_sorted_as_in_the_guide() {
        let sorted = [
            "#",
            "*%04",
            "0#",
            "5A",
            "111A",
            "2345_",
            "@",
            "@_",
            "A",
            "A9876fghj",
            "a12345hfh",
            "0",
            "01",
            "1",
            "2",
            "3",
        ];
        for pair in sorted.windows(2) {
            let order = text(pair[0]).order(&text(pair[1]));
            assert_ne!(order, Ordering::Greater, "{pair:?}");
        }
        assert_eq!(text("3").order(&Value::Missing), Ordering::Less);
    }

    #[test]
    fn values_are_shown_with_four_decimals_or_as_dates() {
        for (value, output) in [
            (Value::Number(2.0), "2"),
            (Value::Number(1.0 / 3.0), "0.3333"),
            (Value::Number(-0.000_01), "0"),
            (Value::Number(128_000_000.0), "128000000"),
            (Value::Time(1_700_000_000_123.0), "2023-11-14 22:13:20.123"),
            (Value::Missing, ""),
        ] {
            assert_eq!(value.formatted(), output);
        }
    }

    #[test]
    fn numbers_are_equal_to_their_texts() {
        assert!(text("404").is_equal(&Value::Number(404.0)));
        assert!(text("a").is_equal(&text("a")) && !text("a").is_equal(&text("A")));
        assert!(!text("nan").is_equal(&Value::Number(f64::NAN)));
        assert!(!Value::Missing.is_equal(&text("a")));
    }
}
