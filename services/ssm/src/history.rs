//! GetParameterHistory.

use hearth_kit::{Context, Error, page, timestamp};

use crate::documents::{Parameter, VersionWithValue, versions};
use crate::model::{
    GetParameterHistoryRequest, GetParameterHistoryResult, ParameterHistory, codes,
};
use crate::names::ParameterRef;
use crate::{after, limit, not_found};

/// Lists the versions of a parameter, the oldest first.
pub(crate) async fn get_parameter_history(
    cx: &Context,
    input: GetParameterHistoryRequest,
) -> Result<GetParameterHistoryResult, Error> {
    let name = input.name.as_str();
    let name = ParameterRef::parse_unversioned(cx.scope(), name)?;
    let after = after(input.next_token.as_deref())?;
    // The pagination token holds the number of the last version on the previous page.
    let after = after.map_or(Ok(0), |number| number.parse::<i64>());
    let after =
        after.map_err(|_| Error::new(codes::INVALID_NEXT_TOKEN, "The token is invalid."))?;
    let found = cx.get::<Parameter>(name.document()).await?;
    let found = found.ok_or_else(not_found)?;
    let (oldest, latest) = (found.value.oldest(), found.value.latest.number);
    let numbers = oldest.max(after.saturating_add(1))..=latest;
    let numbers = numbers.take(limit(input.max_results, 50));
    let requested: Vec<_> = numbers.map(|number| (&found, number)).collect();
    let last = requested.last().map(|(_, number)| *number);
    let next = last.filter(|last| *last < latest);
    let read = versions(cx, &requested).await?;
    let arn = name.arn(cx.scope());
    let mut history = Vec::new();
    for revealed in read.into_iter().flatten() {
        let value = revealed.value(cx, &arn, input.with_decryption).await?;
        let labels = found.value.labels_of(revealed.version.number);
        history.push(entry(name.display_name(), value, labels, revealed));
    }
    Ok(GetParameterHistoryResult {
        parameters: Some(history),
        next_token: next.map(|last| page::token(&last.to_string())),
    })
}

fn entry(
    name: &str,
    value: String,
    labels: Vec<String>,
    revealed: VersionWithValue,
) -> ParameterHistory {
    let version = revealed.version;
    ParameterHistory {
        name: Some(name.to_owned()),
        type_: Some(version.kind),
        key_id: version.key_id,
        last_modified_date: Some(timestamp(version.modified_ms)),
        last_modified_user: Some(version.modified_by),
        description: version.description,
        value: Some(value),
        allowed_pattern: version.allowed_pattern,
        version: Some(version.number),
        labels: Some(labels),
        tier: Some(version.tier),
        policies: Some(Vec::new()),
        data_type: Some(version.data_type),
    }
}
