//! The lines of the bill, with the dimensions and tags by which requests filter and group them.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use hearth_core::usage::{DAY_S, Query, month_of};
use hearth_kit::requests::ListTags;
use hearth_kit::{CallError, Context, Error, WorkKind};

use crate::bill::{Charge, bill};
use crate::model::{Expression, GroupDefinition, codes};
use crate::{Billing, invalid, store};

/// The number of functions whose tags are read concurrently.
const AT_ONCE: usize = 32;

pub(crate) type Tags = BTreeMap<String, String>;

#[derive(Debug)]
pub(crate) struct BillLine {
    pub(crate) charge: Charge,
    /// The ARN of the resource.
    pub(crate) arn: String,
    region: String,
    /// The resource's current tags. They are loaded only for functions.
    pub(crate) tags: Tags,
}

/// The bill lines for a set of time intervals.
#[derive(Debug)]
pub(crate) struct BillLines {
    pub(crate) all: Vec<BillLine>,
    /// Whether all existing workers have responded.
    pub(crate) is_complete: bool,
}

/// Reads the lines for the intervals between the given times. `has_tags`: also load the tags of the
/// lines.
pub(crate) async fn read(
    cx: &Context,
    limits_s: &[u64],
    has_tags: bool,
) -> Result<BillLines, Error> {
    let start_s = limits_s.first().copied().unwrap_or_default();
    // Extend the query back to the start of the month, because earlier usage consumes the free
    // tier. Split the extension at the last midnight, because workers retain daily totals longer
    // than hourly ones.
    let before = [month_of(start_s), start_s - start_s % DAY_S].into_iter();
    let before = before.filter(|limit_s| *limit_s < start_s);
    let billing: &Billing = cx.part();
    let query = Query {
        account: billing.account(cx),
        limits_s: before.chain(limits_s.iter().copied()).collect(),
    };
    let (used, is_complete) = store::read(cx, &query).await?;
    let charges = bill(used, &billing.prices).into_iter();
    let charges = charges.filter(|charge| charge.used.at_s >= start_s);
    let lines = charges.map(|charge| BillLine {
        arn: charge.used.arn(&cx.region),
        region: cx.region.to_string(),
        tags: Tags::new(),
        charge,
    });
    let mut all: Vec<BillLine> = lines.collect();
    if has_tags {
        add_tags(cx, &mut all).await?;
    }
    Ok(BillLines { all, is_complete })
}

/// Returns the tags of a function. A deleted one has none.
async fn tags_of(cx: Context, arn: String) -> Result<(String, Tags), CallError> {
    let tags = match cx.send(&ListTags { resource: &arn }).await {
        Ok(response) => response.tags,
        Err(failure) if failure.is_not_found() || failure.status == 403 => Tags::new(),
        Err(failure) => return Err(failure),
    };
    Ok((arn, tags))
}

async fn add_tags(cx: &Context, lines: &mut [BillLine]) -> Result<(), Error> {
    let functions = lines
        .iter()
        .filter(|line| line.arn.starts_with("arn:aws:lambda:"));
    let functions = functions.map(|line| (line.charge.used.account.clone(), line.arn.clone()));
    let functions: BTreeSet<_> = functions.collect();
    let functions: Vec<_> = functions.into_iter().collect();
    let mut found: BTreeMap<String, Tags> = BTreeMap::new();
    for part in functions.chunks(AT_ONCE) {
        let request = part.iter();
        let request = request.map(|(account, arn)| {
            // The bill includes the functions of suspended accounts.
            let cx = cx.in_account(account).for_work(WorkKind::Maintenance);
            tags_of(
                cx.service_linked("ce.amazonaws.com", &["lambda:ListTags"], "*"),
                arn.clone(),
            )
        });
        for tags in join_all(request).await {
            // Fail if tags cannot be read. Otherwise the function would silently be missing from a
            // bill that is filtered by tag.
            let (arn, tags) = tags.map_err(|failure| {
                let text = format!("The tags of functions cannot be read: {failure}");
                Error::new(codes::SERVICE_UNAVAILABLE, text)
            })?;
            found.insert(arn, tags);
        }
    }
    for line in lines {
        if let Some(tags) = found.get(&line.arn) {
            line.tags.clone_from(tags);
        }
    }
    Ok(())
}

impl BillLine {
    /// Returns the value of a dimension.
    pub(crate) fn dimension(&self, name: &str) -> Result<&str, Error> {
        let Charge { used, item, .. } = &self.charge;
        Ok(match name {
            "LINKED_ACCOUNT" => used.account.as_str(),
            "RECORD_TYPE" => "Usage",
            "REGION" => &self.region,
            "RESOURCE_ID" => &self.arn,
            "SERVICE" => item.service(),
            "SERVICE_CODE" => item.code,
            "USAGE_TYPE" => item.usage_type,
            _ => return Err(invalid(format!("Hearth's bill has no dimension {name}."))),
        })
    }

    /// Returns the key of the line in a group: the value of a dimension, or `team$blue`.
    pub(crate) fn key(&self, group: &GroupDefinition) -> Result<String, Error> {
        let name = group.key.as_deref().unwrap_or_default();
        match group.type_.as_deref() {
            Some("TAG") => {
                let value = self.tags.get(name).map_or("", String::as_str);
                Ok(format!("{name}${value}"))
            }
            Some("COST_CATEGORY") => Err(invalid("Hearth has no cost categories.")),
            _ => self.dimension(name).map(str::to_owned),
        }
    }

    /// Whether a filter includes the line.
    pub(crate) fn is_in(&self, filter: &Expression) -> Result<bool, Error> {
        let parts = [
            filter.or.is_some(),
            filter.and.is_some(),
            filter.not.is_some(),
            filter.dimensions.is_some(),
            filter.tags.is_some(),
        ];
        if parts.iter().filter(|is_there| **is_there).count() != 1 {
            let text = "An expression must have exactly one of Or, And, Not, Dimensions and Tags.";
            return Err(invalid(text));
        }
        if let Some(all) = &filter.or {
            let parts: Vec<bool> = all
                .iter()
                .map(|one| self.is_in(one))
                .collect::<Result<_, _>>()?;
            return Ok(parts.contains(&true));
        }
        if let Some(all) = &filter.and {
            let parts: Vec<bool> = all
                .iter()
                .map(|one| self.is_in(one))
                .collect::<Result<_, _>>()?;
            return Ok(!parts.contains(&false));
        }
        if let Some(one) = &filter.not {
            return Ok(!self.is_in(one)?);
        }
        if let Some(requested) = &filter.dimensions {
            let value = self.dimension(requested.key.as_deref().unwrap_or_default())?;
            let options = requested.match_options.as_deref().unwrap_or_default();
            let values = requested.values.as_deref().unwrap_or_default();
            return Ok(is_match(Some(value), values, options));
        }
        Ok(filter.tags.as_ref().is_some_and(|requested| {
            let value = self.tags.get(requested.key.as_deref().unwrap_or_default());
            let options = requested.match_options.as_deref().unwrap_or_default();
            let values = requested.values.as_deref().unwrap_or_default();
            is_match(value.map(String::as_str), values, options)
        }))
    }
}

/// Whether a value is one of the requested ones. The default is an exact comparison.
fn is_match(value: Option<&str>, requested: &[String], options: &[String]) -> bool {
    let has = |option: &str| options.iter().any(|one| one == option);
    if has("ABSENT") {
        return value.is_none();
    }
    let fold = |text: &str| {
        if has("CASE_INSENSITIVE") {
            text.to_lowercase()
        } else {
            text.to_owned()
        }
    };
    let Some(value) = value.map(fold) else {
        return false;
    };
    requested.iter().map(|one| fold(one)).any(|one| {
        if has("STARTS_WITH") {
            value.starts_with(&one)
        } else if has("ENDS_WITH") {
            value.ends_with(&one)
        } else if has("CONTAINS") {
            value.contains(&one)
        } else {
            value == one
        }
    })
}

/// Whether a filter needs the tags of resources.
pub(crate) fn needs_tags(filter: &Expression) -> bool {
    let parts = filter.or.iter().chain(&filter.and).flatten();
    filter.tags.is_some() || parts.chain(filter.not.as_deref()).any(needs_tags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_match_by_the_options_of_a_filter() {
        let requested = ["Ab".to_owned(), "x".to_owned()];
        let table: [(Option<&str>, &[&str], bool); 9] = [
            (Some("Ab"), &[], true),
            (Some("ab"), &[], false),
            (Some("ab"), &["EQUALS", "CASE_INSENSITIVE"], true),
            (Some("Abc"), &["STARTS_WITH"], true),
            (Some("cx"), &["ENDS_WITH"], true),
            (Some("cAbc"), &["CONTAINS"], true),
            (None, &[], false),
            (None, &["ABSENT"], true),
            (Some("x"), &["ABSENT"], false),
        ];
        for (value, options, expected) in table {
            let options: Vec<String> = options.iter().map(|one| (*one).to_owned()).collect();
            assert_eq!(
                is_match(value, &requested, &options),
                expected,
                "{value:?} {options:?}"
            );
        }
    }
}
