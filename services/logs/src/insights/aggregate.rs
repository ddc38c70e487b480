//! The aggregates of `stats`. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/logs/CWL_QuerySyntax-Stats.html>

use std::collections::HashSet;

use super::event::Row;
use super::read::Expression;
use super::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Count,
    CountDistinct,
    Sum,
    Average,
    Deviation,
    Least,
    Greatest,
    Percentile,
    Earliest,
    Latest,
    SortsFirst,
    SortsLast,
}

/// The aggregates by name, with their minimum and maximum argument counts.
const KINDS: &[(&str, Kind, (usize, usize))] = &[
    ("count", Kind::Count, (0, 1)),
    ("count_distinct", Kind::CountDistinct, (1, 1)),
    ("sum", Kind::Sum, (1, 1)),
    ("avg", Kind::Average, (1, 1)),
    ("stddev", Kind::Deviation, (1, 1)),
    ("min", Kind::Least, (1, 1)),
    ("max", Kind::Greatest, (1, 1)),
    ("pct", Kind::Percentile, (2, 2)),
    ("percentile", Kind::Percentile, (2, 2)),
    ("earliest", Kind::Earliest, (1, 1)),
    ("latest", Kind::Latest, (1, 1)),
    ("sortsfirst", Kind::SortsFirst, (1, 1)),
    ("sortslast", Kind::SortsLast, (1, 1)),
];

/// Returns an aggregate by its name, ignoring case, and its argument counts.
pub(super) fn find(name: &str) -> Option<(Kind, (usize, usize))> {
    let mut kinds = KINDS.iter();
    let found = kinds.find(|(own, ..)| own.eq_ignore_ascii_case(name));
    found.map(|(_, kind, count)| (*kind, *count))
}

/// Returns the name of the field with the result of an aggregate, until its expression is evaluated.
/// No query can have such a name.
pub(super) fn field(index: usize) -> String {
    format!("\0{index}")
}

/// An aggregate of a query.
#[derive(Clone, Debug)]
pub(super) struct Aggregate {
    kind: Kind,
    arguments: Vec<Expression>,
}

impl Aggregate {
    pub(super) fn new(kind: Kind, arguments: Vec<Expression>) -> Self {
        Self { kind, arguments }
    }
}

/// The result of an aggregate so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    count: f64,
    sum: f64,
    squares: f64,
    /// The chosen value, and the time of its event.
    best: Option<(f64, Value<'static>)>,
    /// The length of the longest value that was chosen so far, in bytes.
    longest: usize,
    distinct: HashSet<String>,
    /// The values of a percentile.
    values: Vec<f64>,
}

impl Tally {
    /// Adds a row. Returns the estimated bytes of memory that it needs.
    pub(super) fn add(&mut self, aggregate: &Aggregate, row: &Row, now_ms: u64) -> usize {
        let Some(argument) = aggregate.arguments.first() else {
            self.count += 1.0;
            return 0;
        };
        let value = argument.value(row, now_ms);
        if value.is_missing() {
            return 0;
        }
        let at = row.field("@timestamp").number().unwrap_or_default();
        match aggregate.kind {
            Kind::Count => self.count += 1.0,
            Kind::CountDistinct => {
                let text = value.shown().into_owned();
                let bytes = text.len() + 50;
                return if self.distinct.insert(text) { bytes } else { 0 };
            }
            Kind::Sum | Kind::Average | Kind::Deviation => {
                if let Some(number) = value.number() {
                    self.count += 1.0;
                    self.sum += number;
                    self.squares += number * number;
                }
            }
            Kind::Percentile => {
                self.values.extend(value.number());
                return size_of::<f64>();
            }
            kind => return self.choose(kind, at, value),
        }
        0
    }

    /// Keeps a value if it is better than the current one. Returns the additional bytes that it
    /// needs.
    fn choose(&mut self, kind: Kind, at: f64, value: Value<'_>) -> usize {
        let best = self.best.as_ref();
        let is_better = best.is_none_or(|(known_at, known)| match kind {
            Kind::Earliest => at < *known_at,
            Kind::Latest => at > *known_at,
            Kind::SortsFirst => value.order(known).is_lt(),
            Kind::SortsLast => value.order(known).is_gt(),
            _ => is_numeric_first(&value, known, kind == Kind::Least),
        });
        if !is_better {
            return 0;
        }
        let length = match &value {
            Value::Text(text) => text.len(),
            _ => 0,
        };
        let more = length.saturating_sub(self.longest);
        self.longest += more;
        self.best = Some((at, value.into_owned()));
        more
    }

    /// Returns the result.
    pub(super) fn result(mut self, aggregate: &Aggregate) -> Value<'static> {
        let of_some = |number: f64| match self.count > 0.0 {
            true => Value::Number(number),
            false => Value::Missing,
        };
        match aggregate.kind {
            Kind::Count => Value::Number(self.count),
            Kind::CountDistinct => Value::Number(self.distinct.len() as f64),
            Kind::Sum => of_some(self.sum),
            Kind::Average => of_some(self.sum / self.count),
            Kind::Deviation => {
                let mean = self.sum / self.count;
                of_some((self.squares / self.count - mean * mean).max(0.0).sqrt())
            }
            Kind::Percentile => {
                let percent = aggregate.arguments.get(1);
                let percent = percent.and_then(|one| one.value(&Row::default(), 0).number());
                self.values.sort_unstable_by(f64::total_cmp);
                let rank = self.values.len() as f64 * percent.unwrap_or(50.0) / 100.0;
                #[expect(
                    clippy::cast_possible_truncation,
                    reason = "the cast saturates, and the rank is limited"
                )]
                let rank = rank.ceil() as usize;
                let last = self.values.len().saturating_sub(1);
                let value = self.values.get(rank.saturating_sub(1).min(last));
                value.map_or(Value::Missing, |value| Value::Number(*value))
            }
            Kind::Least
            | Kind::Greatest
            | Kind::Earliest
            | Kind::Latest
            | Kind::SortsFirst
            | Kind::SortsLast => self.best.map_or(Value::Missing, |(_, value)| value),
        }
    }
}

/// Whether a value is less or greater than another one. Numbers precede strings in both cases.
fn is_numeric_first(new: &Value<'_>, old: &Value<'_>, is_less: bool) -> bool {
    match (new.number().is_some(), old.number().is_some()) {
        (true, false) => true,
        (false, true) => false,
        _ if is_less => new.order(old).is_lt(),
        _ => new.order(old).is_gt(),
    }
}
