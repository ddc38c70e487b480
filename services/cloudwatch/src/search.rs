//! The search for metrics within expressions: `SEARCH('{AWS/Lambda,FunctionName} Errors', 'Sum')`.
//! Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/monitoring/search-expression-syntax.html>

use std::collections::BTreeSet;

use hearth_core::metrics::{Metric, MetricListQuery};

use crate::calculate::MathError;
use crate::math::Expression;
use crate::statistic::Statistic;

/// The default period of search results, in seconds.
const PERIOD_S: u64 = 300;

/// A search term that a metric must match.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SearchTerm {
    /// The property of the metric that must match `value`: `MetricName`, `Namespace` or a dimension
    /// name. `None`: any property may match.
    property: Option<String>,
    value: String,
    /// Whether the value must match the whole text.
    is_exact: bool,
}

/// A parsed `SEARCH` expression.
#[derive(Clone, Debug)]
pub(crate) struct MetricSearch {
    namespace: Option<String>,
    /// The dimension names in the search's metric schema (the part in braces). `None`: the search
    /// has no schema.
    dimensions: Option<BTreeSet<String>>,
    terms: Vec<SearchTerm>,
    pub(crate) statistic: Statistic,
    pub(crate) period_s: u64,
}

impl MetricSearch {
    /// Parses the arguments of a search.
    pub(crate) fn read(arguments: &[Expression]) -> Result<Self, MathError> {
        let (text, statistic, period_s) = match arguments {
            [Expression::Text(text), Expression::Text(name)] => (text, name, PERIOD_S),
            [
                Expression::Text(text),
                Expression::Text(name),
                Expression::Number(period),
            ] => {
                let period = std::time::Duration::try_from_secs_f64(*period);
                // Harmless: a period that is negative or out of range counts as 0.
                let period_s = period.map(|period| period.as_secs()).unwrap_or(0);
                (text, name, period_s)
            }
            _ => return Err("SEARCH needs a text, a statistic and a period.".to_owned()),
        };
        let statistic = Statistic::parse(statistic);
        let statistic = statistic.ok_or("The statistic of SEARCH is unknown.")?;
        if period_s == 0 || period_s % 60 != 0 {
            return Err("The period of SEARCH must be a multiple of 60.".to_owned());
        }
        let (schema, rest) = match text.trim_start().strip_prefix('{') {
            Some(rest) => {
                let (schema, rest) = rest.split_once('}').ok_or("SEARCH lacks a }.")?;
                (Some(schema), rest)
            }
            None => (None, text.as_str()),
        };
        let mut names = schema.into_iter().flat_map(|schema| schema.split(','));
        let unquoted = |name: &str| name.trim().trim_matches('"').to_owned();
        let namespace = names.next().map(unquoted);
        Ok(Self {
            namespace,
            dimensions: schema.map(|_| names.map(unquoted).collect()),
            terms: terms(rest)?,
            statistic,
            period_s,
        })
    }

    /// Returns the query that lists the candidate metrics for the search.
    pub(crate) fn listing(&self) -> MetricListQuery {
        let dimensions = self.dimensions.iter().flatten();
        MetricListQuery {
            namespace: self.namespace.clone(),
            dimensions: dimensions.map(|name| (name.clone(), None)).collect(),
            ..MetricListQuery::default()
        }
    }

    pub(crate) fn matches_metric(&self, metric: &Metric) -> bool {
        let has_schema = self.dimensions.as_ref().is_none_or(|names| {
            metric.dimensions.len() == names.len()
                && names
                    .iter()
                    .all(|name| metric.dimensions.contains_key(name))
        });
        let own = [
            ("MetricName", metric.name.as_str()),
            ("Namespace", metric.namespace.as_str()),
        ];
        let dimensions = metric.dimensions.iter();
        let dimensions = dimensions.map(|(name, value)| (name.as_str(), value.as_str()));
        let all: Vec<(&str, &str)> = own.into_iter().chain(dimensions).collect();
        has_schema && self.terms.iter().all(|term| term.is_in(&all))
    }
}

impl SearchTerm {
    fn is_in(&self, properties: &[(&str, &str)]) -> bool {
        let requested = self.value.to_ascii_lowercase();
        properties.iter().any(|(name, value)| {
            let is_own = self.property.as_ref().is_none_or(|own| own == name);
            let has_value = if self.is_exact {
                self.value == *value
            } else {
                value.to_ascii_lowercase().contains(&requested)
            };
            is_own && (has_value || self.property.is_none() && self.value == *name)
        })
    }
}

/// Parses the terms of a search. All of them must match.
fn terms(text: &str) -> Result<Vec<SearchTerm>, MathError> {
    let mut terms = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (first, behind) = word(rest)?;
        let (property, (value, is_exact), behind) = match behind.trim_start().strip_prefix('=') {
            Some(behind) => {
                let (value, behind) = word(behind.trim_start())?;
                (Some(first.0), value, behind)
            }
            None => (None, first, behind),
        };
        rest = behind.trim_start();
        if !is_exact && matches!(value.as_str(), "OR" | "NOT") {
            return Err(format!("Hearth does not have {value} in SEARCH."));
        }
        if is_exact || value != "AND" {
            terms.push(SearchTerm {
                property,
                value,
                is_exact,
            });
        }
    }
    Ok(terms)
}

/// Returns the next word, whether it is in quotation marks, and the text after it.
fn word(text: &str) -> Result<((String, bool), &str), MathError> {
    if let Some(quoted) = text.strip_prefix('"') {
        let (word, rest) = quoted
            .split_once('"')
            .ok_or("SEARCH lacks a quotation mark.")?;
        return Ok(((word.to_owned(), true), rest));
    }
    let end = text.find(|c: char| c.is_whitespace() || c == '=');
    let (word, rest) = text.split_at(end.unwrap_or(text.len()));
    if word.is_empty() || word.contains(['(', ')']) {
        return Err("Hearth does not have parentheses in SEARCH.".to_owned());
    }
    Ok(((word.to_owned(), false), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_finds_metrics_by_schema_and_terms() {
        let metric = Metric {
            namespace: "AWS/Lambda".to_owned(),
            name: "Errors".to_owned(),
            dimensions: [("FunctionName".to_owned(), "shop-cart".to_owned())].into(),
        };
        let search = |query: &str| {
            let arguments = [query, "Sum"].map(|text| Expression::Text(text.to_owned()));
            MetricSearch::read(&arguments)
        };
        for (query, is_found) in [
            ("{AWS/Lambda,FunctionName} MetricName=\"Errors\"", true),
            (
                "{AWS/Lambda,FunctionName} errors AND FunctionName=shop",
                true,
            ),
            ("errors cart", true),
            ("{AWS/Lambda} errors", false),
            ("MetricName=\"Error\"", false),
            ("\"cart\"", false),
        ] {
            assert_eq!(
                search(query).unwrap().matches_metric(&metric),
                is_found,
                "{query}"
            );
        }
        for wrong in ["{a", "\"a", "a OR b", "(a)"] {
            assert!(search(wrong).is_err(), "{wrong}");
        }
    }
}
