//! The aggregates of `stats`. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/logs/CWL_QuerySyntax-Stats.html>

use std::collections::HashSet;

use super::event::QueryRow;
use super::read::Expression;
use super::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AggregateKind {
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
const KINDS: &[(&str, AggregateKind, (usize, usize))] = &[
    ("count", AggregateKind::Count, (0, 1)),
    ("count_distinct", AggregateKind::CountDistinct, (1, 1)),
    ("sum", AggregateKind::Sum, (1, 1)),
    ("avg", AggregateKind::Average, (1, 1)),
    ("stddev", AggregateKind::Deviation, (1, 1)),
    ("min", AggregateKind::Least, (1, 1)),
    ("max", AggregateKind::Greatest, (1, 1)),
    ("pct", AggregateKind::Percentile, (2, 2)),
    ("percentile", AggregateKind::Percentile, (2, 2)),
    ("earliest", AggregateKind::Earliest, (1, 1)),
    ("latest", AggregateKind::Latest, (1, 1)),
    ("sortsfirst", AggregateKind::SortsFirst, (1, 1)),
    ("sortslast", AggregateKind::SortsLast, (1, 1)),
];

/// Returns an aggregate by its name, ignoring case, and its argument counts.
pub(super) fn find(name: &str) -> Option<(AggregateKind, (usize, usize))> {
    let mut kinds = KINDS.iter();
    let found = kinds.find(|(own, ..)| own.eq_ignore_ascii_case(name));
    found.map(|(_, kind, count)| (*kind, *count))
}

/// Returns the name of the temporary field that holds an aggregate's result until the enclosing
/// expression is evaluated. The name cannot occur in a query, so it cannot collide with a user's
/// field.
pub(super) fn field(index: usize) -> String {
    format!("\0{index}")
}

/// An aggregate of a query.
#[derive(Clone, Debug)]
pub(super) struct Aggregate {
    kind: AggregateKind,
    arguments: Vec<Expression>,
}

impl Aggregate {
    pub(super) fn new(kind: AggregateKind, arguments: Vec<Expression>) -> Self {
        Self { kind, arguments }
    }
}

/// The result of an aggregate so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Accumulator {
    count: f64,
    sum: f64,
    squares: f64,
    /// For aggregates that select one value, such as `min` or `latest`: the time of the selected
    /// value's event, and the value.
    best: Option<(f64, Value<'static>)>,
    /// The length of the longest value that was chosen so far, in bytes.
    longest: usize,
    distinct: HashSet<String>,
    /// All values seen so far, which are needed to compute a percentile.
    values: Vec<f64>,
}

impl Accumulator {
    /// Adds a row. Returns the estimated bytes of memory that it needs.
    pub(super) fn add(&mut self, aggregate: &Aggregate, row: &QueryRow, now_ms: u64) -> usize {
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
            AggregateKind::Count => self.count += 1.0,
            AggregateKind::CountDistinct => {
                let text = value.formatted().into_owned();
                let bytes = text.len() + 50;
                return if self.distinct.insert(text) { bytes } else { 0 };
            }
            AggregateKind::Sum | AggregateKind::Average | AggregateKind::Deviation => {
                if let Some(number) = value.number() {
                    self.count += 1.0;
                    self.sum += number;
                    self.squares += number * number;
                }
            }
            AggregateKind::Percentile => {
                self.values.extend(value.number());
                return size_of::<f64>();
            }
            kind => return self.choose(kind, at, value),
        }
        0
    }

    /// Selects a value if the aggregate prefers it to the one selected so far. Returns the
    /// additional bytes of memory that it needs.
    fn choose(&mut self, kind: AggregateKind, at: f64, value: Value<'_>) -> usize {
        let best = self.best.as_ref();
        let is_better = best.is_none_or(|(known_at, known)| match kind {
            AggregateKind::Earliest => at < *known_at,
            AggregateKind::Latest => at > *known_at,
            AggregateKind::SortsFirst => value.order(known).is_lt(),
            AggregateKind::SortsLast => value.order(known).is_gt(),
            _ => is_numeric_first(&value, known, kind == AggregateKind::Least),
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

    pub(super) fn result(mut self, aggregate: &Aggregate) -> Value<'static> {
        let of_some = |number: f64| {
            if self.count > 0.0 {
                Value::Number(number)
            } else {
                Value::Missing
            }
        };
        match aggregate.kind {
            AggregateKind::Count => Value::Number(self.count),
            AggregateKind::CountDistinct => Value::Number(self.distinct.len() as f64),
            AggregateKind::Sum => of_some(self.sum),
            AggregateKind::Average => of_some(self.sum / self.count),
            AggregateKind::Deviation => {
                let mean = self.sum / self.count;
                of_some((self.squares / self.count - mean * mean).max(0.0).sqrt())
            }
            AggregateKind::Percentile => {
                let percent = aggregate.arguments.get(1);
                let percent = percent.and_then(|one| one.value(&QueryRow::default(), 0).number());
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
            AggregateKind::Least
            | AggregateKind::Greatest
            | AggregateKind::Earliest
            | AggregateKind::Latest
            | AggregateKind::SortsFirst
            | AggregateKind::SortsLast => self.best.map_or(Value::Missing, |(_, value)| value),
        }
    }
}

/// Whether `new` should replace `old` as the minimum (if `is_less`) or the maximum. In both cases a
/// number is preferred to a string.
fn is_numeric_first(new: &Value<'_>, old: &Value<'_>, is_less: bool) -> bool {
    match (new.number().is_some(), old.number().is_some()) {
        (true, false) => true,
        (false, true) => false,
        _ if is_less => new.order(old).is_lt(),
        _ => new.order(old).is_gt(),
    }
}
