//! The evaluation of expressions.

use time::{Date, Month, OffsetDateTime, Time};

use super::event::QueryRow;
use super::read::{Expression, Operator};
use super::value::{Value, date};

const DAY_MS: u32 = 86_400_000;
/// The first Monday of 1970, in milliseconds. Weeks are aligned to it, because they start on
/// Monday.
const MONDAY_MS: f64 = 4.0 * 86_400_000.0;

#[derive(Clone, Copy, Debug, PartialEq)]
enum TimeSpan {
    /// A span of fixed length: the length in milliseconds, and the time to which spans are aligned.
    Fixed(f64, f64),
    Months(u32),
}

impl TimeSpan {
    fn new(count: u32, unit: &str) -> Option<Self> {
        let fixed = |ms: u32| Some(Self::Fixed(f64::from(count) * f64::from(ms), 0.0));
        let months = |months: u32| count.checked_mul(months).map(Self::Months);
        let span = match unit {
            "ms" | "msec" | "msecs" | "millisecond" | "milliseconds" => fixed(1),
            "s" | "sec" | "secs" | "second" | "seconds" => fixed(1_000),
            "m" | "min" | "mins" | "minute" | "minutes" => fixed(60_000),
            "h" | "hr" | "hrs" | "hour" | "hours" => fixed(3_600_000),
            "d" | "day" | "days" => fixed(DAY_MS),
            "w" | "week" | "weeks" => {
                let week_ms = 7.0 * f64::from(DAY_MS);
                Some(Self::Fixed(f64::from(count) * week_ms, MONDAY_MS))
            }
            "mo" | "mon" | "mons" | "month" | "months" => months(1),
            "q" | "qtr" | "qtrs" | "quarter" | "quarters" => months(3),
            "y" | "yr" | "yrs" | "year" | "years" => months(12),
            _ => None,
        };
        span.filter(|_| count > 0)
    }

    /// Returns the start of the span that contains the time `ms`, moved forward by `later` spans.
    fn begin(self, ms: f64, later: u32) -> Option<f64> {
        match self {
            Self::Fixed(length, origin) => {
                let count = ((ms - origin) / length).floor() + f64::from(later);
                Some(origin + count * length)
            }
            Self::Months(months) => {
                let at = date(ms)?;
                let year = u32::try_from(at.year()).ok()?;
                let month = year * 12 + u32::from(u8::from(at.month())) - 1;
                let begin = month - month % months + later * months;
                let year = i32::try_from(begin / 12).ok()?;
                let month = u8::try_from(begin % 12 + 1).ok()?;
                let month = Month::try_from(month).ok()?;
                let date = Date::from_calendar_date(year, month, 1).ok()?;
                let begin = OffsetDateTime::new_utc(date, Time::MIDNIGHT);
                Some(begin.unix_timestamp() as f64 * 1_000.0)
            }
        }
    }
}

impl Expression {
    /// Returns the value of the expression for a row.
    pub(super) fn value<'e>(&'e self, row: &'e QueryRow, now_ms: u64) -> Value<'e> {
        let is_true = |part: &Self| part.value(row, now_ms).is_true();
        match self {
            Self::Field(name) => row.field(name),
            Self::Constant(value) => value.clone(),
            Self::Span(..) => Value::Missing,
            Self::Not(inner) => Value::from_flag(!is_true(inner)),
            Self::All(parts) => Value::from_flag(parts.iter().all(is_true)),
            Self::Any(parts) => Value::from_flag(parts.iter().any(is_true)),
            Self::Pair(operator, pair) => {
                let (left, right) = (pair.0.value(row, now_ms), pair.1.value(row, now_ms));
                operator.apply(&left, &right)
            }
            Self::Like(inner, pattern) => {
                let value = inner.value(row, now_ms);
                Value::from_flag(!value.is_missing() && pattern.is_match(&value.formatted()))
            }
            Self::In(inner, items) => {
                let value = inner.value(row, now_ms);
                let is_equal = |item: &Self| item.value(row, now_ms).is_equal(&value);
                Value::from_flag(!value.is_missing() && items.iter().any(is_equal))
            }
            Self::Call(function, arguments) => {
                let values = arguments.iter().map(|one| one.value(row, now_ms));
                match (function.name, arguments.as_slice()) {
                    ("now", _) => Value::Number((now_ms / 1_000) as f64),
                    ("bin", [span]) => begin(&row.field("@timestamp"), span, 0),
                    ("datefloor", [at, span]) => begin(&at.value(row, now_ms), span, 0),
                    ("dateceil", [at, span]) => begin(&at.value(row, now_ms), span, 1),
                    _ => (function.run)(&values.collect::<Vec<_>>()),
                }
            }
        }
    }
}

/// Returns the start of a span, as a time.
fn begin(at: &Value<'_>, span: &Expression, later: u32) -> Value<'static> {
    let begin = || {
        let Expression::Span(count, unit) = span else {
            return None;
        };
        let (span, ms) = (TimeSpan::new(*count, unit)?, at.number()?);
        // A time at the start of a span is its own ceiling.
        let floor = span.begin(ms, 0)?;
        if later > 0 && floor < ms {
            span.begin(ms, later)
        } else {
            Some(floor)
        }
    };
    begin().map_or(Value::Missing, Value::Time)
}

impl Operator {
    fn apply(self, left: &Value<'_>, right: &Value<'_>) -> Value<'static> {
        let number = |result: fn(f64, f64) -> f64| {
            let both = left.number().zip(right.number());
            let result = both.map(|(left, right)| result(left, right));
            let result = result.filter(|result| result.is_finite());
            result.map_or(Value::Missing, Value::Number)
        };
        let order = |is: fn(std::cmp::Ordering) -> bool| {
            let is_known = !left.is_missing() && !right.is_missing();
            // A number and a string are not comparable, so an ordering comparison between them is
            // false.
            let is_alike = left.number().is_some() == right.number().is_some();
            Value::from_flag(is_known && is_alike && is(left.order(right)))
        };
        match self {
            Self::Equal => Value::from_flag(left.is_equal(right)),
            Self::NotEqual => Value::from_flag(!left.is_equal(right)),
            Self::Less => order(std::cmp::Ordering::is_lt),
            Self::LessOrEqual => order(std::cmp::Ordering::is_le),
            Self::Greater => order(std::cmp::Ordering::is_gt),
            Self::GreaterOrEqual => order(std::cmp::Ordering::is_ge),
            Self::Add => number(|left, right| left + right),
            Self::Subtract => number(|left, right| left - right),
            Self::Multiply => number(|left, right| left * right),
            Self::Divide => number(|left, right| left / right),
            Self::Remainder => number(|left, right| left % right),
            Self::Power => number(f64::powf),
        }
    }
}
