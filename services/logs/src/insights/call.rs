//! The functions of queries. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/logs/CWL_QuerySyntax-operations-functions.html>

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::Value as Json;

use super::value::Value;

/// The maximum number of arguments of a variadic function.
const MANY: usize = 50;
/// The maximum length of a string that a query function builds, in bytes. Without it, a few nested
/// calls could exhaust the host's memory.
const TEXT_MAX: usize = 256 << 10;

type FunctionImpl = for<'a> fn(&[Value<'a>]) -> Value<'a>;

/// A scalar function.
#[derive(derive_more::Debug)]
#[debug("{name}")]
pub(super) struct QueryFunction {
    pub(super) name: &'static str,
    /// The minimum and maximum number of arguments.
    pub(super) arguments: (usize, usize),
    pub(super) run: FunctionImpl,
}

const fn row(
    name: &'static str,
    min_args: usize,
    max_args: usize,
    run: FunctionImpl,
) -> QueryFunction {
    QueryFunction {
        name,
        arguments: (min_args, max_args),
        run,
    }
}

/// The functions by name. Time functions are in `eval`, since they need units or the clock.
static FUNCTIONS: &[QueryFunction] = &[
    row("abs", 1, 1, |args| numeric(args, f64::abs)),
    row("ceil", 1, 1, |args| numeric(args, f64::ceil)),
    row("floor", 1, 1, |args| numeric(args, f64::floor)),
    row("log", 1, 1, |args| numeric(args, f64::ln)),
    row("sqrt", 1, 1, |args| numeric(args, f64::sqrt)),
    row("greatest", 1, MANY, |args| {
        of_all(args, |one, other| one.max(other))
    }),
    row("least", 1, MANY, |args| {
        of_all(args, |one, other| one.min(other))
    }),
    row("ispresent", 1, 1, |args| {
        Value::from_flag(!args[0].is_missing())
    }),
    row("coalesce", 1, MANY, |args| {
        let mut present = args.iter().filter(|value| !value.is_missing());
        present.next().cloned().unwrap_or(Value::Missing)
    }),
    row("isempty", 1, 1, |args| {
        Value::from_flag(args[0].formatted().is_empty())
    }),
    row("isblank", 1, 1, |args| {
        Value::from_flag(args[0].formatted().trim().is_empty())
    }),
    row("concat", 1, MANY, |args| {
        let texts = || args.iter().map(|value| value.formatted());
        let length: usize = texts().map(|text| text.len()).sum();
        limited(length, || texts().collect())
    }),
    row("ltrim", 1, 2, |args| {
        trimmed(args, |text, is_cut| text.trim_start_matches(is_cut))
    }),
    row("rtrim", 1, 2, |args| {
        trimmed(args, |text, is_cut| text.trim_end_matches(is_cut))
    }),
    row("trim", 1, 2, |args| {
        trimmed(args, |text, is_cut| text.trim_matches(is_cut))
    }),
    row("strlen", 1, 1, |args| match &args[0] {
        Value::Missing => Value::Missing,
        value => Value::Number(value.formatted().chars().count() as f64),
    }),
    row("toupper", 1, 1, |args| {
        map_text(args, |text| text.to_uppercase())
    }),
    row("tolower", 1, 1, |args| {
        map_text(args, |text| text.to_lowercase())
    }),
    row("substr", 2, 3, |args| {
        let count = |at: usize| args.get(at).and_then(Value::number).map(char_count);
        let (from, length) = (count(1).unwrap_or(0), count(2).unwrap_or(usize::MAX));
        map_text(args, |text| text.chars().skip(from).take(length).collect())
    }),
    row("replace", 3, 3, |args| {
        if args[0].is_missing() {
            return Value::Missing;
        }
        let (text, wanted, by) = (
            args[0].formatted(),
            args[1].formatted(),
            args[2].formatted(),
        );
        let more = text.matches(&*wanted).count().saturating_mul(by.len());
        let length = text.len().saturating_add(more);
        limited(length, || text.replace(&*wanted, &by))
    }),
    row("strcontains", 2, 2, |args| {
        Value::from_flag(args[0].formatted().contains(&*args[1].formatted()))
    }),
    row("isvalidip", 1, 1, |args| {
        Value::from_flag(address(&args[0]).is_some())
    }),
    row("isvalidipv4", 1, 1, |args| {
        Value::from_flag(address(&args[0]).is_some_and(|ip| ip.is_ipv4()))
    }),
    row("isvalidipv6", 1, 1, |args| {
        Value::from_flag(address(&args[0]).is_some_and(|ip| ip.is_ipv6()))
    }),
    row("isipinsubnet", 2, 2, |args| is_in_subnet(args, |_| true)),
    row("isipv4insubnet", 2, 2, |args| {
        is_in_subnet(args, IpAddr::is_ipv4)
    }),
    row("isipv6insubnet", 2, 2, |args| {
        is_in_subnet(args, IpAddr::is_ipv6)
    }),
    row("frommillis", 1, 1, |args| {
        args[0].number().map_or(Value::Missing, Value::Time)
    }),
    row("tomillis", 1, 1, |args| {
        args[0].number().map_or(Value::Missing, Value::Number)
    }),
    row(
        "jsonparse",
        1,
        1,
        |args| match hearth_core::json::from_str::<Json>(&args[0].formatted()) {
            Ok(json) => Value::from_json(&json).into_owned(),
            // Harmless: the query language defines invalid JSON as a missing value.
            Err(_) => Value::Missing,
        },
    ),
    row("jsonstringify", 1, 1, |args| map_text(args, str::to_owned)),
    row("bin", 1, 1, |_| Value::Missing),
    row("datefloor", 2, 2, |_| Value::Missing),
    row("dateceil", 2, 2, |_| Value::Missing),
    row("now", 0, 0, |_| Value::Missing),
];

/// Returns a function by its name, ignoring case.
pub(super) fn find(name: &str) -> Option<&'static QueryFunction> {
    let mut all = FUNCTIONS.iter();
    all.find(|function| function.name.eq_ignore_ascii_case(name))
}

fn numeric<'a>(args: &[Value<'a>], run: fn(f64) -> f64) -> Value<'a> {
    let number = args[0].number().map(run);
    let number = number.filter(|number| number.is_finite());
    number.map_or(Value::Missing, Value::Number)
}

fn of_all<'a>(args: &[Value<'a>], choose: fn(f64, f64) -> f64) -> Value<'a> {
    let numbers = args.iter().filter_map(Value::number);
    numbers.reduce(choose).map_or(Value::Missing, Value::Number)
}

/// Builds a string whose length is at most `length`. Returns a missing value instead if that length
/// exceeds the limit for strings.
fn limited<'a>(length: usize, build: impl FnOnce() -> String) -> Value<'a> {
    if length <= TEXT_MAX {
        Value::text(build())
    } else {
        Value::Missing
    }
}

/// Applies a string transformation to the first argument.
fn map_text<'a>(args: &[Value<'a>], change: impl Fn(&str) -> String) -> Value<'a> {
    match &args[0] {
        Value::Missing => Value::Missing,
        value => Value::text(change(&value.formatted())),
    }
}

/// Trims characters from the ends of the first argument: those in the second argument, or
/// whitespace.
fn trimmed<'a>(
    args: &[Value<'a>],
    cut: for<'t> fn(&'t str, &dyn Fn(char) -> bool) -> &'t str,
) -> Value<'a> {
    let characters = args.get(1).map(Value::formatted);
    let characters: Option<BTreeSet<char>> = characters.map(|all| all.chars().collect());
    let is_cut = |c: char| match &characters {
        Some(characters) => characters.contains(&c),
        None => c.is_whitespace(),
    };
    map_text(args, |text| cut(text, &is_cut).to_owned())
}

/// Converts a number to a character count.
fn char_count(number: f64) -> usize {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the cast saturates, as numbers of characters may"
    )]
    let whole = number as usize;
    whole
}

fn address(value: &Value<'_>) -> Option<IpAddr> {
    value.formatted().parse().ok()
}

/// Whether an address is in a subnet such as `10.0.0.0/8`.
fn is_in_subnet<'a>(args: &[Value<'a>], is_kind: fn(&IpAddr) -> bool) -> Value<'a> {
    let is_within = || {
        let address = address(&args[0])?;
        let subnet = args[1].formatted();
        let (network, length) = subnet.split_once('/')?;
        let (network, length) = (network.parse::<IpAddr>().ok()?, length.parse::<u32>().ok()?);
        let (one, other, bits) = match (address, network) {
            (IpAddr::V4(one), IpAddr::V4(other)) => (
                u128::from(one.to_bits()),
                u128::from(other.to_bits()),
                32_u32,
            ),
            (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits(), other.to_bits(), 128),
            _ => return Some(false),
        };
        let differ = (one ^ other).checked_shr(bits.checked_sub(length)?);
        Some(is_kind(&address) && differ.unwrap_or(0) == 0)
    };
    Value::from_flag(is_within().unwrap_or(false))
}
