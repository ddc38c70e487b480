//! Evaluation of metric math. Everything here is pure: the values of metrics are arguments.
//!
//! "Missing values in a time series are treated as 0. If the value of a data point causes a
//! function to attempt to divide by zero, the data point is dropped."

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::metrics::Query;

use crate::math::{Expression, Operator};

/// The maximum number of periods that `FILL` fills, equal to the maximum number of values in a
/// response.
const PERIODS_MAX: usize = 100_800;
/// The maximum nesting depth of operations, including those of referenced expressions. Each level
/// uses some of the thread's stack. The limit is Hearth's own.
const DEPTH_MAX: usize = 200;
/// The maximum number of values that a request's expressions may produce, and the extra allowance
/// per value read. A value takes about 32 bytes. The limits are Hearth's own.
const COMPUTED_MAX: usize = 300_000;
const COMPUTED_PER_READ: usize = 8;

/// A time series.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Series {
    pub(crate) label: String,
    pub(crate) period_s: u64,
    /// The values, keyed by the start of their period.
    pub(crate) values: BTreeMap<u64, f64>,
}

/// The value of an expression.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Number(f64),
    Text(String),
    One(Series),
    Many(Vec<Series>),
}

/// The reason why an expression has no value.
pub(crate) type MathError = String;
type MathResult = Result<Value, MathError>;

/// The inputs that expressions are evaluated against.
#[derive(Debug)]
pub(crate) struct EvaluationScope<'a> {
    /// The expressions by the ids of their queries.
    expressions: &'a BTreeMap<String, Expression>,
    /// The metrics by the ids of their queries.
    metrics: &'a BTreeMap<String, Series>,
    /// The results of `SEARCH` by its arguments.
    found: &'a [(Vec<Expression>, Vec<Series>)],
    /// The time range and period of the request, which `FILL` needs.
    span: &'a Query,
    known: BTreeMap<String, Value>,
    open: BTreeSet<String>,
    depth: usize,
    /// The number of values that may still be produced.
    capacity: usize,
}

fn math_error<T>(text: impl Into<MathError>) -> Result<T, MathError> {
    Err(text.into())
}

impl<'a> EvaluationScope<'a> {
    pub(crate) fn new(
        expressions: &'a BTreeMap<String, Expression>,
        metrics: &'a BTreeMap<String, Series>,
        found: &'a [(Vec<Expression>, Vec<Series>)],
        span: &'a Query,
    ) -> Self {
        let read = metrics
            .values()
            .chain(found.iter().flat_map(|(_, all)| all));
        let read: usize = read.map(Series::size).sum();
        Self {
            expressions,
            metrics,
            found,
            span,
            known: BTreeMap::new(),
            open: BTreeSet::new(),
            depth: 0,
            capacity: COMPUTED_MAX + COMPUTED_PER_READ * read,
        }
    }

    /// Returns the result of a query.
    pub(crate) fn result(&mut self, id: &str) -> MathResult {
        if let Some(series) = self.metrics.get(id) {
            return Ok(Value::One(series.clone()));
        }
        if let Some(value) = self.known.get(id) {
            return Ok(value.clone());
        }
        let expressions = self.expressions;
        let Some(expression) = expressions.get(id) else {
            return math_error(format!("There is no query with the id {id}."));
        };
        if !self.open.insert(id.to_owned()) {
            return math_error(format!("The expression {id} refers to itself."));
        }
        let value = self.value(expression)?;
        self.open.remove(id);
        self.known.insert(id.to_owned(), value.clone());
        Ok(value)
    }

    /// Returns the result of a query as time series.
    pub(crate) fn series(&mut self, id: &str) -> Result<Vec<Series>, MathError> {
        match self.result(id)? {
            Value::One(series) => Ok(vec![series]),
            Value::Many(all) => Ok(all),
            Value::Number(_) | Value::Text(_) => {
                math_error("The expression does not result in a time series.")
            }
        }
    }

    /// Evaluates an expression within the limits. An error fails the whole request.
    fn value(&mut self, expression: &Expression) -> MathResult {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return math_error("The expressions have too many operations in one another.");
        }
        let value = self.unlimited(expression)?;
        self.depth -= 1;
        self.check_value_budget(value.size())?;
        self.capacity -= value.size();
        Ok(value)
    }

    /// Fails if this many more values would exceed the limit.
    fn check_value_budget(&self, values: usize) -> Result<(), MathError> {
        if values > self.capacity {
            math_error("The expressions have too many values.")
        } else {
            Ok(())
        }
    }

    fn unlimited(&mut self, expression: &Expression) -> MathResult {
        match expression {
            Expression::Number(number) => Ok(Value::Number(*number)),
            Expression::Text(text) => Ok(Value::Text(text.clone())),
            Expression::Name(word) if matches!(&**word, "REPEAT" | "LINEAR") => {
                Ok(Value::Text(word.clone()))
            }
            Expression::Name(id) => self.result(id),
            Expression::Negative(inner) => self.value(inner)?.map_numbers(&|value| -value),
            Expression::Binary(operator, left, right) => {
                let (left, right) = (self.value(left)?, self.value(right)?);
                // Check the budget first, because combining one series with each series of an array
                // multiplies the number of values.
                if let (Value::One(one), Value::Many(all)) | (Value::Many(all), Value::One(one)) =
                    (&left, &right)
                {
                    self.check_value_budget(one.size().saturating_mul(all.len()))?;
                }
                binary(*operator, left, right)
            }
            Expression::Array(parts) => {
                let mut all = Vec::new();
                for part in parts {
                    all.extend(self.value(part)?.many()?);
                }
                Ok(Value::Many(all))
            }
            Expression::Call(name, parts) => self.call(name, parts),
        }
    }

    fn call(&mut self, name: &str, parts: &[Expression]) -> MathResult {
        if name == "SEARCH" {
            let found = self.found.iter().find(|(known, _)| known == parts);
            return Ok(Value::Many(
                found.map(|(_, all)| all.clone()).unwrap_or_default(),
            ));
        }
        let mut values = Vec::new();
        for part in parts {
            values.push(self.value(part)?);
        }
        if name == "METRICS" {
            let part = match values.first() {
                Some(Value::Text(part)) => part.as_str(),
                _ => "",
            };
            let metrics = self.metrics.iter().filter(|(id, _)| id.contains(part));
            return Ok(Value::Many(metrics.map(|(_, one)| one.clone()).collect()));
        }
        let mut values = values.into_iter();
        let Some(first) = values.next() else {
            return math_error(format!("The function {name} needs a parameter."));
        };
        match (name, values.next(), values.next()) {
            ("FILL", Some(filler), None) => self.fill(first, &filler),
            ("IF", Some(yes), no) => choose(&first, &yes, no.as_ref()),
            (name, None, None) => function(name, first),
            _ => math_error(format!("The function {name} has other parameters.")),
        }
    }

    /// Fills series so that every period has a value.
    fn fill(&self, value: Value, filler: &Value) -> MathResult {
        let length_s = self.span.to_s.saturating_sub(self.span.from_s);
        let periods = |series: &Series| {
            let periods = usize::try_from(length_s / series.period_s.max(1));
            periods.map_or(PERIODS_MAX, |periods| periods.min(PERIODS_MAX))
        };
        if let Value::Many(all) = &value {
            self.check_value_budget(all.iter().map(periods).sum())?;
        }
        value.map(&|series| {
            let mut filled = series.clone();
            let step = usize::try_from(series.period_s.max(1)).unwrap_or(usize::MAX);
            let from = self.span.period_of(self.span.from_s, series.period_s);
            let periods = (from..self.span.to_s).step_by(step);
            for at in periods.take(PERIODS_MAX) {
                if series.values.contains_key(&at) {
                    continue;
                }
                let before = series.values.range(..at).next_back();
                let after = series.values.range(at..).next();
                let value = match filler {
                    Value::Number(number) => Some(*number),
                    Value::One(other) => other.values.get(&at).copied(),
                    Value::Text(word) if word == "REPEAT" => before.map(|(_, value)| *value),
                    _ => before.zip(after).map(|((begin, one), (end, other))| {
                        let share = seconds(at - begin) / seconds(end - begin);
                        one + (other - one) * share
                    }),
                };
                filled.values.extend(value.map(|value| (at, value)));
            }
            filled
        })
    }
}

/// Converts a duration in seconds to a float.
fn seconds(length_s: u64) -> f64 {
    std::time::Duration::from_secs(length_s).as_secs_f64()
}

impl Series {
    /// Returns the memory use of a series, in values.
    fn size(&self) -> usize {
        10 + self.label.len() / 32 + self.values.len()
    }
}

impl Value {
    /// Returns the memory use of a result, in values.
    fn size(&self) -> usize {
        match self {
            Self::Number(_) => 1,
            Self::Text(text) => 1 + text.len() / 32,
            Self::One(series) => series.size(),
            Self::Many(all) => all.iter().map(Series::size).sum(),
        }
    }

    fn many(self) -> Result<Vec<Series>, MathError> {
        match self {
            Self::One(series) => Ok(vec![series]),
            Self::Many(all) => Ok(all),
            Self::Number(_) | Self::Text(_) => {
                math_error("The expression needs a time series as its argument.")
            }
        }
    }

    /// Maps each series.
    fn map(self, change: &dyn Fn(&Series) -> Series) -> MathResult {
        match self {
            Self::One(series) => Ok(Self::One(change(&series))),
            Self::Many(all) => Ok(Self::Many(all.iter().map(change).collect())),
            Self::Number(_) | Self::Text(_) => {
                math_error("The expression needs a time series as its argument.")
            }
        }
    }

    /// Maps each number. Results that are not numbers are dropped.
    fn map_numbers(self, change: &dyn Fn(f64) -> f64) -> MathResult {
        match self {
            Self::Number(number) => Ok(Self::Number(change(number))),
            other => other.map(&|series| {
                let values = series.values.iter();
                let values = values.map(|(at, value)| (*at, change(*value)));
                Series {
                    values: values.filter(|(_, value)| value.is_finite()).collect(),
                    ..series.clone()
                }
            }),
        }
    }
}

fn apply(operator: Operator, left: f64, right: f64) -> f64 {
    let is = |holds: bool| if holds { 1.0 } else { 0.0 };
    match operator {
        Operator::Add => left + right,
        Operator::Subtract => left - right,
        Operator::Multiply => left * right,
        Operator::Divide => left / right,
        Operator::Power => left.powf(right),
        Operator::Equal => is(left == right),
        Operator::Unequal => is(left != right),
        Operator::AtMost => is(left <= right),
        Operator::AtLeast => is(left >= right),
        Operator::Below => is(left < right),
        Operator::Above => is(left > right),
        Operator::And => is(left != 0.0 && right != 0.0),
        Operator::Or => is(left != 0.0 || right != 0.0),
    }
}

fn binary(operator: Operator, left: Value, right: Value) -> MathResult {
    match (left, right) {
        (Value::Number(left), right) => right.map_numbers(&|right| apply(operator, left, right)),
        (left, Value::Number(right)) => left.map_numbers(&|left| apply(operator, left, right)),
        (Value::One(left), right) => right.map(&|right| combined(operator, &left, right)),
        (left, Value::One(right)) => left.map(&|left| combined(operator, left, &right)),
        _ => math_error("Two arrays cannot be combined."),
    }
}

fn combined(operator: Operator, left: &Series, right: &Series) -> Series {
    let times: BTreeSet<u64> = left
        .values
        .keys()
        .chain(right.values.keys())
        .copied()
        .collect();
    let of = |series: &Series, at: &u64| series.values.get(at).copied().unwrap_or_default();
    let values = times
        .into_iter()
        .map(|at| (at, apply(operator, of(left, &at), of(right, &at))));
    Series {
        values: values.filter(|(_, value)| value.is_finite()).collect(),
        period_s: left.period_s.max(right.period_s),
        label: left.label.clone(),
    }
}

/// Returns the value at a time. A number has the same value at all times.
fn at(value: &Value, time: u64) -> Option<f64> {
    match value {
        Value::Number(number) => Some(*number),
        Value::One(series) => series.values.get(&time).copied(),
        Value::Many(_) | Value::Text(_) => None,
    }
}

/// Chooses between two values at each time.
fn choose(condition: &Value, yes: &Value, no: Option<&Value>) -> MathResult {
    let all = [Some(condition), Some(yes), no];
    let series = all.into_iter().flatten().filter_map(|value| match value {
        Value::One(series) => Some(series),
        _ => None,
    });
    let series: Vec<&Series> = series.collect();
    let Some(first) = series.first() else {
        return math_error("The function IF needs a time series.");
    };
    let times = series.iter().flat_map(|series| series.values.keys());
    let times: BTreeSet<u64> = times.copied().collect();
    let chosen = times.into_iter().filter_map(|time| {
        let is_true = at(condition, time).is_some_and(|value| value != 0.0);
        let value = if is_true { Some(yes) } else { no };
        Some((time, at(value?, time)?))
    });
    Ok(Value::One(Series {
        values: chosen.collect(),
        ..(*first).clone()
    }))
}

/// Aggregates values into one number.
fn summary(name: &str, values: &[f64]) -> Option<f64> {
    let sum: f64 = values.iter().sum();
    let count = f64::from(u32::try_from(values.len()).unwrap_or(u32::MAX));
    Some(match name {
        "SUM" => sum,
        "AVG" => sum / count,
        "MIN" => values.iter().copied().fold(f64::INFINITY, f64::min),
        "MAX" => values.iter().copied().fold(f64::NEG_INFINITY, f64::max),
        "DATAPOINT_COUNT" => count,
        "STDDEV" => {
            let mean = sum / count;
            let squares = values.iter().map(|value| (value - mean).powi(2));
            (squares.sum::<f64>() / count).sqrt()
        }
        _ => return None,
    })
}

/// Builds a series from each pair of consecutive points. `step` receives the difference of their
/// values and the seconds between them.
fn steps(series: &Series, step: &dyn Fn(f64, f64) -> f64) -> Series {
    let later = series.values.iter().skip(1);
    let pairs = series.values.iter().zip(later);
    let values = pairs.map(|((begin, one), (end, other))| {
        let value = step(other - one, seconds(end - begin));
        (*end, value)
    });
    Series {
        values: values.collect(),
        ..series.clone()
    }
}

fn running_sum(series: &Series) -> Series {
    let mut sum = 0.0;
    let mut summed = series.clone();
    for value in summed.values.values_mut() {
        sum += *value;
        *value = sum;
    }
    summed
}

/// Returns the result of a function with one parameter.
fn function(name: &str, value: Value) -> MathResult {
    if summary(name, &[0.0]).is_some() {
        return summarize(name, value);
    }
    match name {
        "ABS" => value.map_numbers(&f64::abs),
        "CEIL" => value.map_numbers(&f64::ceil),
        "FLOOR" => value.map_numbers(&f64::floor),
        "LOG" => value.map_numbers(&f64::ln),
        "LOG10" => value.map_numbers(&f64::log10),
        "DIFF" => value.map(&|series| steps(series, &|difference, _| difference)),
        "DIFF_TIME" => value.map(&|series| steps(series, &|_, time| time)),
        "RATE" => value.map(&|series| steps(series, &|difference, time| difference / time)),
        "RUNNING_SUM" => value.map(&running_sum),
        "PERIOD" => match value {
            Value::One(series) => Ok(Value::Number(seconds(series.period_s))),
            _ => math_error("The function PERIOD needs a metric."),
        },
        "FIRST" | "LAST" | "METRIC_COUNT" | "REMOVE_EMPTY" => {
            let mut all = value.many()?;
            let one = match name {
                "FIRST" => all.first().cloned(),
                "LAST" => all.pop(),
                "METRIC_COUNT" => {
                    let count = u32::try_from(all.len()).unwrap_or(u32::MAX);
                    return Ok(Value::Number(f64::from(count)));
                }
                _ => {
                    all.retain(|series| !series.values.is_empty());
                    return Ok(Value::Many(all));
                }
            };
            Ok(Value::One(one.unwrap_or_default()))
        }
        _ => math_error(format!("Hearth does not have the function {name}.")),
    }
}

/// Returns one number for a series, or one series for several.
fn summarize(name: &str, value: Value) -> MathResult {
    let all = match value {
        Value::One(series) => {
            let values: Vec<f64> = series.values.values().copied().collect();
            let number = if values.is_empty() {
                0.0
            } else {
                summary(name, &values).unwrap_or_default()
            };
            return Ok(Value::Number(number));
        }
        other => other.many()?,
    };
    let mut times: BTreeMap<u64, Vec<f64>> = BTreeMap::new();
    for series in &all {
        for (at, value) in &series.values {
            times.entry(*at).or_default().push(*value);
        }
    }
    let values = times.into_iter();
    let values = values.filter_map(|(at, values)| Some((at, summary(name, &values)?)));
    let first = all.first().cloned().unwrap_or_default();
    Ok(Value::One(Series {
        values: values.collect(),
        ..first
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(values: &[Option<f64>]) -> Series {
        let times = (0..).step_by(60);
        let values = times.zip(values);
        Series {
            label: String::new(),
            period_s: 60,
            values: values
                .filter_map(|(at, value)| Some((at, (*value)?)))
                .collect(),
        }
    }

    #[test]
    fn expressions_have_the_results_of_aws() {
        let metrics: BTreeMap<String, Series> = [
            ("a", series(&[Some(30.0), Some(20.0), Some(0.0), Some(0.0)])),
            ("b", series(&[Some(20.0), None, Some(20.0), None])),
        ]
        .map(|(id, series)| (id.to_owned(), series))
        .into();
        let span = Query {
            to_s: 240,
            ..Query::default()
        };
        for (text, expected) in [
            ("a < b", &[0.0, 0.0, 1.0, 0.0][..]),
            ("a >= 30", &[1.0, 0.0, 0.0, 0.0]),
            ("a > 15 AND b > 15", &[1.0, 0.0, 0.0, 0.0]),
            ("a / b", &[1.5, 0.0]),
            ("100 * -a", &[-3_000.0, -2_000.0, 0.0, 0.0]),
            ("SUM([a, b])", &[50.0, 20.0, 20.0, 0.0]),
            ("SUM(METRICS('b'))", &[20.0, 20.0]),
            ("a - AVG(a)", &[17.5, 7.5, -12.5, -12.5]),
            ("FILL(b, 1)", &[20.0, 1.0, 20.0, 1.0]),
            ("FILL(b, REPEAT)", &[20.0, 20.0, 20.0, 20.0]),
            ("FILL(b, LINEAR)", &[20.0, 20.0, 20.0]),
            ("RATE(a) * PERIOD(a)", &[-10.0, -20.0, 0.0]),
            ("DIFF(other)", &[-10.0, -20.0, 0.0]),
            ("IF(a > 15, a, 7)", &[30.0, 20.0, 7.0, 7.0]),
            ("IF(a > 15, a)", &[30.0, 20.0]),
            ("RUNNING_SUM(b)", &[20.0, 40.0]),
            ("LAST([a, b])", &[20.0, 20.0]),
        ] {
            let parse = |text: &str| Expression::parse(text).unwrap();
            let expressions = [("e", parse(text)), ("other", parse("a + 1"))];
            let expressions = expressions.map(|(id, one)| (id.to_owned(), one));
            let expressions = BTreeMap::from(expressions);
            let mut scope = EvaluationScope::new(&expressions, &metrics, &[], &span);
            let all = scope.series("e").unwrap();
            let values: Vec<f64> = all[0].values.values().copied().collect();
            assert_eq!(values, expected, "{text}");
        }
        for wrong in ["5", "e", "c", "NONE(a)", "FILL(a)", "[a, 1]"] {
            let expression = Expression::parse(wrong).unwrap();
            let expressions = BTreeMap::from([("e".to_owned(), expression)]);
            let mut scope = EvaluationScope::new(&expressions, &metrics, &[], &span);
            assert!(scope.series("e").is_err(), "{wrong}");
        }
    }

    /// A short expression must not be able to exhaust the call stack or the memory of a gateway.
    #[test]
    fn long_and_growing_expressions_are_rejected() {
        let span = Query {
            to_s: 240,
            ..Query::default()
        };
        let metrics = BTreeMap::from([("a".to_owned(), series(&[Some(1.0)]))]);
        let chained = (0..3).map(|index| {
            let terms = "+a".repeat(900);
            (format!("e{index}"), format!("e{}{terms}", index + 1))
        });
        let doubled = (0..60).map(|index| match index {
            59 => ("e59".to_owned(), "[a, a]".to_owned()),
            _ => (format!("e{index}"), format!("[e{0}, e{0}]", index + 1)),
        });
        let (chained, doubled): (Vec<_>, Vec<_>) = (chained.collect(), doubled.collect());
        for texts in [chained, doubled] {
            let expressions = texts.iter();
            let expressions =
                expressions.map(|(id, text)| (id.clone(), Expression::parse(text).unwrap()));
            let expressions: BTreeMap<String, Expression> = expressions.collect();
            let mut scope = EvaluationScope::new(&expressions, &metrics, &[], &span);
            let rejected = scope.series("e0").unwrap_err();
            assert!(rejected.contains("too"), "{rejected}");
        }
    }
}
