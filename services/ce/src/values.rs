//! GetDimensionValues and GetTags: the values by which the bill can be filtered.

use std::collections::BTreeSet;

use hearth_kit::page::SortedPage;
use hearth_kit::{Context, Error};

use crate::lines::{self, BillLine};
use crate::model::{
    DateInterval, DimensionValuesWithAttributes, Expression, GetDimensionValuesRequest,
    GetDimensionValuesResponse, GetTagsRequest, GetTagsResponse, codes,
};
use crate::period::Period;

/// "The default is 1,000 results", which is also the maximum.
const PAGE: usize = 1_000;

/// The request fields common to both operations.
struct ValuesQuery {
    time_period: DateInterval,
    filter: Option<Expression>,
    search: Option<String>,
    token: Option<String>,
    max: Option<i32>,
}

struct ValuesPage {
    values: Vec<String>,
    total: usize,
    next: Option<String>,
}

impl ValuesQuery {
    /// Returns the values that lines have, by name.
    async fn find(
        self,
        cx: &Context,
        has_tags: bool,
        of: impl Fn(&BillLine) -> Result<Vec<String>, Error> + Send,
    ) -> Result<ValuesPage, Error> {
        let interval = self.time_period;
        let has_hours = interval.start.contains('T');
        let granularity = if has_hours { "HOURLY" } else { "MONTHLY" };
        let now_s = cx.platform.unix_ms() / 1_000;
        let period = Period::read(&interval, granularity, now_s)?;
        let has_tags = has_tags || self.filter.as_ref().is_some_and(lines::needs_tags);
        let lines = lines::read(cx, &period.limits_s, has_tags).await?;
        let search = self.search.unwrap_or_default();
        let mut values = BTreeSet::new();
        for line in &lines.all {
            let is_in = self.filter.as_ref().map(|filter| line.is_in(filter));
            if is_in.transpose()?.unwrap_or(true) {
                let found = of(line)?.into_iter();
                values.extend(found.filter(|value| value.contains(&search)));
            }
        }
        let max = self.max.and_then(|max| usize::try_from(max).ok());
        let limit = max.unwrap_or(PAGE).min(PAGE);
        let mut page = SortedPage::new(self.token.as_deref(), false, limit)
            .ok_or_else(|| Error::new(codes::INVALID_NEXT_TOKEN, "The token is invalid."))?;
        let total = values.len();
        for value in values {
            page.push(value.clone(), value);
        }
        let (values, next) = page.finish();
        Ok(ValuesPage {
            values,
            total,
            next,
        })
    }
}

fn size(count: usize) -> Option<i32> {
    i32::try_from(count).ok()
}

pub(crate) async fn get_dimension_values(
    cx: &Context,
    input: GetDimensionValuesRequest,
) -> Result<GetDimensionValuesResponse, Error> {
    let dimension = input.dimension;
    let request = ValuesQuery {
        time_period: input.time_period,
        filter: input.filter,
        search: input.search_string,
        token: input.next_page_token,
        max: input.max_results,
    };
    let of = |line: &BillLine| -> Result<Vec<String>, Error> {
        Ok(vec![line.dimension(&dimension)?.to_owned()])
    };
    let found = request.find(cx, false, of).await?;
    let values = found.values.into_iter();
    let values = values.map(|value| DimensionValuesWithAttributes {
        value: Some(value),
        attributes: Some(lines::Tags::new()),
    });
    let values: Vec<_> = values.collect();
    Ok(GetDimensionValuesResponse {
        return_size: size(values.len()),
        dimension_values: Some(values),
        total_size: size(found.total),
        next_page_token: found.next,
    })
}

pub(crate) async fn get_tags(
    cx: &Context,
    input: GetTagsRequest,
) -> Result<GetTagsResponse, Error> {
    let request = ValuesQuery {
        time_period: input.time_period,
        filter: input.filter,
        search: input.search_string,
        token: input.next_page_token,
        max: input.max_results,
    };
    let key = input.tag_key;
    let of = |line: &BillLine| -> Result<Vec<String>, Error> {
        Ok(match &key {
            None => line.tags.keys().cloned().collect(),
            Some(key) => line.tags.get(key).cloned().into_iter().collect(),
        })
    };
    let found = request.find(cx, true, of).await?;
    Ok(GetTagsResponse {
        return_size: size(found.values.len()),
        tags: Some(found.values),
        total_size: size(found.total),
        next_page_token: found.next,
    })
}
