//! Finds the operation for a method and a path. The code is pure and service-independent.

use percent_encoding::percent_decode_str;

use crate::model::{Operation, Segment};

/// The maximum number of segments in a routed path. The longest template has 6 segments, and a
/// label that is an ARN with unescaped slashes adds a few.
const MAX_SEGMENTS: usize = 32;

/// The name of a placeholder in a path template, and the percent-decoded value that it matched.
pub type Label = (&'static str, String);

/// Finds the operation for a method and a path, and returns it with the values of the path's
/// placeholders (labels). If several templates match, the one with the most literal segments wins,
/// and among those the one that requires the most query parameters.
pub fn find(
    table: &'static [Operation],
    method: &str,
    path: &str,
    query: Option<&str>,
) -> Option<(&'static Operation, Vec<Label>)> {
    let path = path.strip_prefix('/')?;
    // Ignore a trailing slash, which older SDKs add to the paths of collections.
    let path = path.strip_suffix('/').unwrap_or(path);
    let segments: Vec<&str> = path.split('/').collect();
    if segments.len() > MAX_SEGMENTS {
        return None;
    }
    // First match each label to exactly one path segment. If no template matches, let an ARN span
    // several segments, because some clients and proxies do not escape its slashes.
    best(table, method, &segments, query, false)
        .or_else(|| best(table, method, &segments, query, true))
}

fn best(
    table: &'static [Operation],
    method: &str,
    path: &[&str],
    query: Option<&str>,
    spread: bool,
) -> Option<(&'static Operation, Vec<Label>)> {
    let mut best: Option<((usize, usize), &'static Operation, Vec<Label>)> = None;
    for operation in table {
        if operation.method != method
            || !has_same_literals(operation.segments, path, spread)
            || !has_query(operation, query)
        {
            continue;
        }
        let rank = (literals(operation), operation.query.len());
        if best.as_ref().is_some_and(|(other, ..)| *other >= rank) {
            continue;
        }
        let mut labels = Vec::new();
        if matches(operation.segments, path, spread, &mut labels) {
            best = Some((rank, operation, labels));
        }
    }
    best.map(|(_, operation, labels)| (operation, labels))
}

/// Whether a template's literal segments match the path. This cheap test rules out most templates.
/// It compares only the segments before the first label that may span several segments, because the
/// positions after that label are unknown.
fn has_same_literals(template: &[Segment], path: &[&str], spread: bool) -> bool {
    let is_wide = |segment: &Segment| match segment {
        Segment::Literal(_) => false,
        Segment::Label(_) => spread,
        Segment::Greedy(_) => true,
    };
    let fixed = template.iter().take_while(|segment| !is_wide(segment));
    let is_fixed_all = !template.iter().any(is_wide);
    (!is_fixed_all || template.len() == path.len())
        && fixed.zip(path).all(|(segment, part)| match segment {
            Segment::Literal(literal) => literal == part,
            Segment::Label(_) | Segment::Greedy(_) => true,
        })
}

fn literals(operation: &Operation) -> usize {
    let is_literal = |segment: &&Segment| matches!(segment, Segment::Literal(_));
    operation.segments.iter().filter(is_literal).count()
}

fn has_query(operation: &Operation, query: Option<&str>) -> bool {
    operation.query.iter().all(|&(name, value)| {
        query_pairs(query.unwrap_or_default()).any(|(n, v)| n == name && v == value)
    })
}

fn matches(
    template: &'static [Segment],
    path: &[&str],
    spread: bool,
    labels: &mut Vec<Label>,
) -> bool {
    let Some((first, template)) = template.split_first() else {
        return path.is_empty();
    };
    let Some(&segment) = path.first() else {
        return false;
    };
    let (name, max) = match *first {
        Segment::Literal(literal) => {
            return segment == literal && matches(template, &path[1..], spread, labels);
        }
        Segment::Label(name) if spread && is_arn(segment) => (name, path.len()),
        Segment::Label(name) => (name, 1),
        Segment::Greedy(name) => (name, path.len()),
    };
    if segment.is_empty() {
        return false;
    }
    for taken in (1..=max).rev() {
        let before = labels.len();
        let Some(value) = decode(&path[..taken].join("/")) else {
            continue;
        };
        labels.push((name, value));
        if matches(template, &path[taken..], spread, labels) {
            return true;
        }
        labels.truncate(before);
    }
    false
}

fn is_arn(segment: &str) -> bool {
    decode(segment).is_some_and(|text| text.starts_with("arn:"))
}

fn decode(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(Into::into)
}

/// Returns the decoded pairs of a query string. Pairs that are not UTF-8 are skipped.
pub(crate) fn query_pairs(query: &str) -> impl Iterator<Item = (String, String)> {
    query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .filter_map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            // Decode a plus sign as a space, as in form encoding. Browsers encode spaces that way,
            // although AWS's SDKs do not.
            let value = value.replace('+', " ");
            Some((decode(name)?, decode(&value)?))
        })
}
