//! Query execution: events pass through the commands one by one, and the remaining work is done at
//! the end.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::aggregate::{Accumulator, field};
use super::commands::{Command, ParseCommand, Query, RESULTS_MAX, StatsCommand};
use super::event::{Event, QueryRow};
use super::read::Expression;
use super::value::Value;

/// The maximum memory of a run, in bytes. The limit is Hearth's own.
const MEMORY_MAX: usize = 64 << 20;

/// The fields and values of a result.
pub(crate) type ResultRow = Vec<(String, String)>;

/// A group of events: the values of its keys, and its accumulators.
#[derive(Debug, Default)]
struct Group {
    keys: Vec<Value<'static>>,
    tallies: Vec<Accumulator>,
}

/// The state that a command keeps between rows while a query runs.
#[derive(Debug)]
enum CommandState {
    None,
    Groups(HashMap<String, Group>),
    Rows(Vec<QueryRow>),
    /// For `limit`: the number of rows that may still pass.
    Left(usize),
    Seen(HashSet<String>),
}

#[derive(Debug)]
pub(crate) struct QueryRun {
    query: Query,
    states: Vec<CommandState>,
    results: Vec<ResultRow>,
    limit: usize,
    now_ms: u64,
    memory: usize,
    matched: usize,
}

impl QueryRun {
    /// Starts a run with at most `limit` results.
    pub(crate) fn new(query: Query, limit: usize, now_ms: u64) -> Self {
        let state = |command: &Command| match command {
            Command::Fields(_) | Command::Filter(_) | Command::Parse(_) => CommandState::None,
            Command::Stats(_) => CommandState::Groups(HashMap::new()),
            Command::Sort(_) => CommandState::Rows(Vec::new()),
            Command::Limit(count) => CommandState::Left(*count),
            Command::Dedup(_) => CommandState::Seen(HashSet::new()),
        };
        Self {
            states: query.commands.iter().map(state).collect(),
            query,
            results: Vec::new(),
            limit: limit.min(RESULTS_MAX),
            now_ms,
            memory: 0,
            matched: 0,
        }
    }

    /// Processes an event. Events arrive in the order that the query requires.
    pub(crate) fn push(&mut self, event: Event) {
        let is_match = self.pass(QueryRow::of_event(event), 0);
        self.matched += usize::from(is_match);
    }

    /// Whether more events cannot change the results.
    pub(crate) fn is_done(&self) -> bool {
        if self.results.len() >= self.limit {
            return true;
        }
        for state in &self.states {
            match state {
                CommandState::Groups(_) | CommandState::Rows(_) => return false,
                CommandState::Left(0) => return true,
                CommandState::None | CommandState::Left(_) | CommandState::Seen(_) => {}
            }
        }
        false
    }

    /// Whether the run needs more memory than it may have.
    pub(crate) fn is_too_large(&self) -> bool {
        self.memory > MEMORY_MAX
    }

    /// Returns the number of events that matched.
    pub(crate) fn matched(&self) -> usize {
        self.matched
    }

    /// Returns the results so far. Groups and sort orders are only known at the end.
    pub(crate) fn results(&self) -> &[ResultRow] {
        &self.results
    }

    /// Completes the run and returns the results.
    pub(crate) fn finish(mut self) -> Vec<ResultRow> {
        for index in 0..self.states.len() {
            let state = std::mem::replace(&mut self.states[index], CommandState::None);
            let rows = match (state, &self.query.commands[index]) {
                (CommandState::Groups(groups), Command::Stats(stats)) => {
                    let now_ms = self.now_ms;
                    let groups = groups.into_values();
                    let mut rows: Vec<QueryRow> =
                        groups.map(|group| grouped(group, stats, now_ms)).collect();
                    // Sort the groups by their keys, so that the order of the results is
                    // deterministic.
                    let keys: Vec<_> = stats.by.iter().map(|(name, _)| name.clone()).collect();
                    rows.sort_by(|one, other| {
                        let mut orders = keys
                            .iter()
                            .map(|key| one.field(key).order(&other.field(key)));
                        orders
                            .find(|order| order.is_ne())
                            .unwrap_or(std::cmp::Ordering::Equal)
                    });
                    rows
                }
                (CommandState::Rows(mut rows), Command::Sort(keys)) => {
                    sort(&mut rows, keys, self.now_ms);
                    rows
                }
                (other, _) => {
                    self.states[index] = other;
                    continue;
                }
            };
            for row in rows {
                self.pass(row, index + 1);
            }
        }
        self.results
    }

    /// Passes a row through the commands, starting at an index. Returns whether it passed all
    /// filters.
    fn pass(&mut self, mut row: QueryRow, from: usize) -> bool {
        let now_ms = self.now_ms;
        let commands = self.query.commands.iter().zip(&mut self.states);
        for (command, state) in commands.skip(from) {
            match (command, state) {
                (Command::Fields(named), _) => {
                    for (name, expression) in named {
                        let value = expression.value(&row, now_ms).into_owned();
                        row.set(name, value);
                    }
                }
                (Command::Filter(filter), _) if !filter.value(&row, now_ms).is_true() => {
                    return false;
                }
                (Command::Filter(_), _) => {}
                (Command::Parse(parse), _) => parse.add_to(&mut row, now_ms),
                (Command::Stats(stats), CommandState::Groups(groups)) => {
                    self.memory += count(stats, groups, &row, now_ms);
                    return true;
                }
                (Command::Sort(keys), CommandState::Rows(rows)) => {
                    self.memory += row.bytes();
                    row.shrink();
                    rows.push(row);
                    // To bound memory, periodically drop the rows that can no longer be among the
                    // results.
                    let is_full = self.memory > MEMORY_MAX / 2 || rows.len() > 2 * RESULTS_MAX;
                    let needed = self.query.needed_after(command).filter(|_| is_full);
                    if let Some(needed) =
                        needed.filter(|needed| rows.len() > needed + needed / 4 + 100)
                    {
                        sort(rows, keys, now_ms);
                        let dropped = rows.drain(needed..);
                        let bytes: usize = dropped.map(|row| row.bytes()).sum();
                        self.memory = self.memory.saturating_sub(bytes);
                    }
                    return true;
                }
                (Command::Limit(_), CommandState::Left(left)) => match left.checked_sub(1) {
                    Some(less) => *left = less,
                    None => return true,
                },
                (Command::Dedup(keys), CommandState::Seen(seen)) => {
                    let values: Vec<_> = keys.iter().map(|key| key.value(&row, now_ms)).collect();
                    // "Null values are not considered duplicates for evaluation."
                    if !values.iter().any(Value::is_missing) {
                        let key = joined(&values);
                        self.memory += 50 + key.len();
                        if !seen.insert(key) {
                            return true;
                        }
                    }
                }
                // No other combination occurs, because each state was built from its command.
                _ => {}
            }
        }
        if self.results.len() < self.limit {
            let output = self.query.show(&row);
            let bytes = output
                .iter()
                .map(|(name, value)| 50 + name.len() + value.len());
            self.memory += bytes.sum::<usize>();
            self.results.push(output);
        }
        true
    }
}

impl Query {
    /// Returns how many of this command's first output rows can affect the results. `None`: all of
    /// them can.
    fn needed_after(&self, command: &Command) -> Option<usize> {
        let mut after = self.commands.iter();
        // Harmless: this only advances the iterator past the command.
        let _ = after.find(|one| std::ptr::eq(*one, command));
        let mut needed = after.map(|one| match one {
            Command::Fields(_) | Command::Parse(_) => Some(RESULTS_MAX),
            Command::Limit(count) => Some(*count),
            Command::Filter(_) | Command::Stats(_) | Command::Sort(_) | Command::Dedup(_) => None,
        });
        needed.try_fold(RESULTS_MAX, |least, one| Some(least.min(one?)))
    }

    /// Returns the fields of a result. Fields without a value are left out.
    fn show(&self, row: &QueryRow) -> ResultRow {
        let pointer = self.has_events().then(|| "@ptr".to_owned());
        let output = self.columns.iter().chain(&pointer).filter_map(|name| {
            let value = row.field(name);
            (!value.is_missing()).then(|| (name.clone(), value.formatted().into_owned()))
        });
        output.collect()
    }
}

impl ParseCommand {
    fn add_to(&self, row: &mut QueryRow, now_ms: u64) {
        let value = self.field.value(row, now_ms).into_owned();
        let text = value.formatted();
        let Some(found) = self.pattern.captures(&text) else {
            return;
        };
        for (name, found) in self.names.iter().zip(found.iter().skip(1)) {
            if let (Some(name), Some(found)) = (name, found) {
                let value = Value::text(found.as_str());
                row.set(name, value);
            }
        }
    }
}

/// Joins several values into one string.
fn joined(values: &[Value<'_>]) -> String {
    let texts = values.iter().map(|value| match value {
        Value::Missing => "\0".to_owned(),
        value => format!("{}\0\0", value.formatted()),
    });
    texts.collect()
}

/// Adds a row to its group. Returns the estimated bytes of memory that it needs.
fn count(
    stats: &StatsCommand,
    groups: &mut HashMap<String, Group>,
    row: &QueryRow,
    now_ms: u64,
) -> usize {
    let keys = stats.by.iter().map(|(_, key)| key.value(row, now_ms));
    let keys: Vec<Value<'_>> = keys.collect();
    let text = joined(&keys);
    let mut bytes = 0;
    let group = groups.entry(text).or_insert_with_key(|text| {
        bytes += 2 * text.len() + 200 * (1 + stats.aggregates.len());
        Group {
            keys: keys.into_iter().map(Value::into_owned).collect(),
            tallies: vec![Accumulator::default(); stats.aggregates.len()],
        }
    });
    for (tally, aggregate) in group.tallies.iter_mut().zip(&stats.aggregates) {
        bytes += tally.add(aggregate, row, now_ms);
    }
    bytes
}

/// Returns the row of a group.
fn grouped(group: Group, stats: &StatsCommand, now_ms: u64) -> QueryRow {
    let mut row = QueryRow::default();
    let tallies = group.tallies.into_iter().zip(&stats.aggregates);
    for (index, (tally, aggregate)) in tallies.enumerate() {
        row.fields.insert(field(index), tally.result(aggregate));
    }
    // Evaluate the results in order, because an expression may refer to earlier results.
    for (name, expression) in &stats.results {
        let value = expression.value(&row, now_ms).into_owned();
        row.set(name, value);
    }
    let names = stats.by.iter().map(|(name, _)| name.clone());
    let keys: BTreeMap<String, Value<'static>> = names.zip(group.keys).collect();
    row.fields.extend(keys);
    row
}

/// Sorts rows. Those with equal keys keep their order.
fn sort(rows: &mut Vec<QueryRow>, keys: &[(Expression, bool)], now_ms: u64) {
    let keyed = rows.drain(..).map(|mut row| {
        let values = keys
            .iter()
            .map(|(key, _)| key.value(&row, now_ms).into_owned());
        let values = values.collect::<Vec<_>>();
        row.shrink();
        (values, row)
    });
    let mut keyed: Vec<(Vec<Value<'static>>, QueryRow)> = keyed.collect();
    keyed.sort_by(|(one, _), (other, _)| {
        let pairs = one.iter().zip(other).zip(keys);
        let mut orders = pairs.map(|((one, other), (_, is_descending))| {
            // Missing values sort last in both directions.
            if *is_descending && !one.is_missing() && !other.is_missing() {
                other.order(one)
            } else {
                one.order(other)
            }
        });
        let order = orders.find(|order| order.is_ne());
        order.unwrap_or(std::cmp::Ordering::Equal)
    });
    rows.extend(keyed.into_iter().map(|(_, row)| row));
}
