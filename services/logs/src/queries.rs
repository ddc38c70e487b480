//! StartQuery, GetQueryResults, StopQuery, DescribeQueries, GetLogRecord, GetLogGroupFields.
//! `insights` has the language, and `searches` runs the queries.

use hearth_aws_protocol::{ApiError, codes as shared};
use hearth_core::logs::GroupName;
use hearth_core::store::{DocumentType, TRANSACTION_MAX};
use hearth_kit::{Context, NewDocument, page, too_many_writers};
use hearth_logstore::page::EventPosition;
use hearth_logstore::selection::StreamSelection;
use hearth_node::blocking;
use serde::{Deserialize, Serialize};

use super::errors::{from_core, invalid};
use super::groups::signed;
use super::insights::{Query, QuerySyntaxError, RESULTS_MAX, fields};
use super::merge::EventSelection;
use super::searches::{self, LocalQueries};
use super::{named_group, settings, workers};
use crate::arn::GroupIdentifier;
use crate::{
    DescribeQueriesRequest, DescribeQueriesResponse, GetLogGroupFieldsRequest,
    GetLogGroupFieldsResponse, GetLogRecordRequest, GetLogRecordResponse, GetQueryResultsRequest,
    GetQueryResultsResponse, LogGroupField, QueryInfo, QueryStatistics, ResultField,
    StartQueryRequest, StartQueryResponse, StopQueryRequest, StopQueryResponse, codes,
};

/// "You can include up to 50 log groups."
const GROUPS_MAX: usize = 50;
/// How long a query is retained, and how many queries are retained for that long. The limits are
/// Hearth's own.
const RETENTION_MS: u64 = 86_400_000;
const RETAINED_MAX: usize = 2_000;
/// The hard limit on the number of stored queries. A cleanup runs every few minutes and deletes the
/// queries above the lower limit `RETAINED_MAX`.
const QUERIES_MAX: u32 = 5_000;
/// The time range in which GetLogGroupFields searches for events, and how many it reads.
const FIELDS_MS: u64 = 16 * 60_000;
const FIELDS_EVENTS: usize = 1_000;

/// The status of a query.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum QueryState {
    #[default]
    Scheduled,
    Running,
    Complete,
    Failed,
    Cancelled,
    Timeout,
}

impl QueryState {
    pub(super) fn is_finished(self) -> bool {
        !matches!(self, Self::Scheduled | Self::Running)
    }

    fn name(self) -> String {
        format!("{self:?}")
    }
}

/// The parameters of a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueryParams {
    pub(super) groups: Vec<GroupName>,
    pub(super) text: String,
    pub(super) from_ms: u64,
    /// The end of the queried time range, inclusive, in milliseconds since 1970.
    pub(super) to_ms: u64,
    /// The maximum number of results.
    pub(super) limit: usize,
}

/// A stored Logs Insights query. Its document is named after the query id.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct StoredQuery {
    asked: QueryParams,
    created_ms: u64,
    status: QueryState,
}

impl DocumentType for StoredQuery {
    const KIND: &'static str = "logs/query";
}

/// Returns the error for a malformed query, with the position of the problem.
pub(super) fn malformed(text: &str, fault: &QuerySyntaxError) -> ApiError {
    let before = text.get(..fault.at).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    let text = format!("{} at line {line} and position {column}", fault.text);
    ApiError::new(codes::MALFORMED_QUERY, text)
}

/// Returns the groups of a query, and checks that they exist.
async fn groups(cx: &Context, input: &StartQueryRequest) -> Result<Vec<GroupName>, ApiError> {
    let one: Vec<&String> = input.log_group_name.iter().collect();
    let names = input.log_group_names.iter().flatten().collect::<Vec<_>>();
    let identifiers = input.log_group_identifiers.iter().flatten();
    let identifiers = identifiers.collect::<Vec<_>>();
    let mut lists = [one, names, identifiers].into_iter();
    let list = lists.by_ref().find(|list| !list.is_empty());
    let list = list.ok_or_else(|| invalid("At least one log group must be specified."))?;
    if lists.any(|list| !list.is_empty()) {
        return Err(invalid(
            "Exactly one of logGroupName, logGroupNames and logGroupIdentifiers must be specified.",
        ));
    }
    if list.len() > GROUPS_MAX {
        return Err(invalid(format!(
            "A query can have at most {GROUPS_MAX} log groups."
        )));
    }
    let mut groups: Vec<GroupName> = Vec::new();
    for text in list {
        let identifier: GroupIdentifier = text.parse().map_err(from_core)?;
        let name = identifier.within(&cx.region, cx.account());
        let group = settings::group(cx, name.map_err(from_core)?).await?;
        group.check(cx).await.map_err(|error| {
            if error.code() != codes::RESOURCE_NOT_FOUND {
                return error;
            }
            let text = format!(
                "Log group '{}' does not exist for account ID '{}'",
                group.name,
                cx.account()
            );
            ApiError::new(codes::RESOURCE_NOT_FOUND, text)
        })?;
        if !groups.contains(&group.name) {
            groups.push(group.name);
        }
    }
    Ok(groups)
}

/// Rejects the options of a query that Hearth would otherwise ignore.
fn check_options(input: &StartQueryRequest) -> Result<(), ApiError> {
    let language = input.query_language.as_deref();
    if language.is_some_and(|one| one != "CWLI") {
        return Err(invalid("Hearth supports only the query language CWLI."));
    }
    let unsupported = [
        (
            "resultMode UNLIMITED",
            input.result_mode.as_deref() == Some("UNLIMITED"),
        ),
        ("maxScanGigabytes", input.max_scan_gigabytes.is_some()),
        ("outputConfiguration", input.output_configuration.is_some()),
    ];
    match unsupported.into_iter().find(|(_, is_set)| *is_set) {
        Some((name, _)) => Err(invalid(format!("Hearth does not support {name}."))),
        None => Ok(()),
    }
}

pub(super) async fn start(
    cx: &Context,
    input: StartQueryRequest,
) -> Result<StartQueryResponse, ApiError> {
    check_options(&input)?;
    // Harmless: no event is older than 1970.
    let ms = |seconds: i64| u64::try_from(seconds).unwrap_or(0);
    let (from_s, to_s) = (ms(input.start_time), ms(input.end_time));
    if from_s > to_s {
        return Err(invalid("The start time must not be after the end time."));
    }
    let groups = groups(cx, &input).await?;
    let text = input.query_string;
    Query::parse(&text, groups.len() == 1).map_err(|fault| malformed(&text, &fault))?;
    let limit = input.limit.and_then(|limit| usize::try_from(limit).ok());
    let known = StoredQuery {
        asked: QueryParams {
            groups,
            text,
            from_ms: from_s.saturating_mul(1_000),
            to_ms: to_s.saturating_mul(1_000).saturating_add(999),
            limit: limit.unwrap_or(RESULTS_MAX).min(RESULTS_MAX),
        },
        created_ms: cx.platform.unix_ms(),
        status: QueryState::Running,
    };
    let id = cx.uuid();
    let mut plan = cx.plan();
    let full = ApiError::new(shared::LIMIT_EXCEEDED, "Resource limit exceeded.");
    plan.require_fewer_than::<StoredQuery>("", QUERIES_MAX, full);
    plan.create(NewDocument::new(&id, &known))?;
    if !cx.commit(plan).await? {
        return Err(too_many_writers());
    }
    cx.part::<LocalQueries>()
        .progress(cx.account(), &id, &known.asked, known.status);
    Ok(StartQueryResponse { query_id: Some(id) })
}

fn no_query() -> ApiError {
    let text = "The specified query does not exist.";
    ApiError::new(codes::RESOURCE_NOT_FOUND, text)
}

/// Whether a client has stopped a query, possibly through another gateway.
// Harmless: after a failed read the query continues, and checks again later.
pub(super) async fn is_stopped(cx: &Context, id: &str) -> bool {
    let known = cx.get::<StoredQuery>(id).await;
    known.is_ok_and(|known| known.is_none_or(|one| one.value.status == QueryState::Cancelled))
}

/// Records the completion of a query that this gateway ran.
pub(super) async fn record_completion(cx: &Context, id: &str, status: QueryState) {
    let noted = cx.update::<StoredQuery, _>(id, |found| {
        if !found.value.status.is_finished() {
            found.value.status = status;
        }
        Ok(())
    });
    // The query then appears to be running until it is deleted, but its results are not affected.
    if let Err(error) = noted.await {
        tracing::info!(%error, "the final status of a query was not stored");
    }
}

/// Returns the groups that a query reads. An unknown query has none.
pub(super) async fn groups_of(cx: &Context, id: &str) -> Result<Vec<GroupName>, ApiError> {
    let known = cx.get::<StoredQuery>(id).await?;
    Ok(known
        .map(|known| known.value.asked.groups)
        .unwrap_or_default())
}

pub(super) async fn results(
    cx: &Context,
    input: GetQueryResultsRequest,
) -> Result<GetQueryResultsResponse, ApiError> {
    let id = input.query_id;
    let known = cx
        .get::<StoredQuery>(&id)
        .await?
        .ok_or_else(no_query)?
        .value;
    let from = match input.next_token.as_deref() {
        Some(token) => page::after(token).and_then(|text| text.parse::<usize>().ok()),
        None => Some(0),
    };
    let from = from.ok_or_else(|| invalid("The specified nextToken is invalid."))?;
    let searches = cx.part::<LocalQueries>();
    let progress = searches.progress(cx.account(), &id, &known.asked, known.status);
    let status = match known.status {
        QueryState::Cancelled => QueryState::Cancelled,
        _ => progress.status,
    };
    let max = input.max_items.and_then(|max| usize::try_from(max).ok());
    let max = max.unwrap_or(RESULTS_MAX).max(1);
    let rows = progress.results.iter().skip(from).take(max).map(|row| {
        let field = |(field, value): &(String, String)| ResultField {
            field: Some(field.clone()),
            value: Some(value.clone()),
        };
        row.iter().map(field).collect()
    });
    let rows: Vec<Vec<ResultField>> = rows.collect();
    let next = from.saturating_add(rows.len());
    let has_more = status.is_finished() && next < progress.results.len();
    Ok(GetQueryResultsResponse {
        query_language: Some("CWLI".to_owned()),
        results: Some(rows),
        statistics: Some(QueryStatistics {
            records_matched: Some(progress.matched as f64),
            records_scanned: Some(progress.scanned as f64),
            estimated_records_skipped: Some(0.0),
            bytes_scanned: Some(progress.bytes as f64),
            estimated_bytes_skipped: Some(0.0),
            log_groups_scanned: Some(known.asked.groups.len() as f64),
            result_count: Some(progress.results.len() as f64),
        }),
        status: Some(status.name()),
        next_token: has_more.then(|| page::token(&next.to_string())),
        ..Default::default()
    })
}

pub(super) async fn stop(
    cx: &Context,
    input: StopQueryRequest,
) -> Result<StopQueryResponse, ApiError> {
    let id = input.query_id;
    let stopped = cx.update::<StoredQuery, _>(&id, |found| {
        if found.value.status.is_finished() {
            return Err(invalid("The specified query is not running."));
        }
        found.value.status = QueryState::Cancelled;
        Ok(())
    });
    stopped.await?.ok_or_else(no_query)?;
    cx.part::<LocalQueries>().stop(cx.account(), &id);
    Ok(StopQueryResponse {
        success: Some(true),
    })
}

pub(super) async fn describe(
    cx: &Context,
    input: DescribeQueriesRequest,
) -> Result<DescribeQueriesResponse, ApiError> {
    let limit = usize::try_from(input.max_results.unwrap_or(1_000)).unwrap_or(1);
    let page = page::SortedPage::new(input.next_token.as_deref(), true, limit);
    let mut page = page.ok_or_else(|| invalid("The specified nextToken is invalid."))?;
    let group = input.log_group_name.as_deref();
    let is_other = input
        .query_language
        .is_some_and(|language| language != "CWLI");
    cx.each::<StoredQuery>("", |found| {
        let (id, known) = (found.name, found.value);
        let is_of_group = |selection: &str| {
            known
                .asked
                .groups
                .iter()
                .any(|one| one.as_str() == selection)
        };
        let is_status = |selection: &String| *selection == known.status.name();
        if !is_other && group.is_none_or(is_of_group) && input.status.as_ref().is_none_or(is_status)
        {
            page.push(
                format!("{:020}{id}", known.created_ms),
                to_output(id, &known),
            );
        }
    })
    .await?;
    let (queries, next_token) = page.finish();
    Ok(DescribeQueriesResponse {
        queries: Some(queries),
        next_token,
    })
}

fn to_output(id: String, known: &StoredQuery) -> QueryInfo {
    let request = &known.asked;
    let sources = request.groups.iter().map(|group| format!("\"{group}\""));
    let sources: Vec<String> = sources.collect();
    QueryInfo {
        query_language: Some("CWLI".to_owned()),
        query_id: Some(id),
        query_string: Some(format!(
            "SOURCE {} START={} END={} | {}",
            sources.join(", "),
            request.from_ms,
            request.to_ms,
            request.text
        )),
        status: Some(known.status.name()),
        create_time: Some(signed(known.created_ms)),
        log_group_name: request.groups.first().map(ToString::to_string),
        ..QueryInfo::default()
    }
}

pub(super) async fn delete_old_queries(cx: &Context) -> Result<(), ApiError> {
    let end_ms = cx.platform.unix_ms().saturating_sub(RETENTION_MS);
    let mut all = Vec::new();
    cx.each::<StoredQuery>("", |found| all.push((found.value.created_ms, found.name)))
        .await?;
    all.sort_unstable();
    let old = all.partition_point(|(created_ms, _)| *created_ms < end_ms);
    all.truncate(old.max(all.len().saturating_sub(RETAINED_MAX)));
    for old in all.chunks(TRANSACTION_MAX) {
        let mut plan = cx.plan();
        old.iter()
            .for_each(|(_, id)| plan.remove::<StoredQuery>(id));
        cx.commit(plan).await?;
    }
    Ok(())
}

pub(super) async fn record(
    cx: &Context,
    input: GetLogRecordRequest,
) -> Result<GetLogRecordResponse, ApiError> {
    let pointer = input.log_record_pointer;
    let pointed = searches::parse_pointer(&pointer);
    let (name, at) = pointed.ok_or_else(|| invalid("Invalid log record pointer"))?;
    let group = settings::group(cx, name).await?;
    let selection = EventSelection {
        account: cx.account(),
        group: &group.name,
        streams: &StreamSelection::All,
        bounds: at.max(group.expired(cx))..at.next(),
        is_ascending: true,
        count: 1,
        ingested_from_ms: group.deleted_ms(),
    };
    let deleted = group.deleted_streams();
    let mut found = workers(cx).read(&selection).await?.events.into_iter();
    let found = found.find(|event| {
        let before = deleted.get(&event.stream);
        before.is_none_or(|before| event.ingested_ms >= *before)
    });
    let found = found.ok_or_else(|| {
        let text = "The specified log record does not exist.";
        ApiError::new(codes::RESOURCE_NOT_FOUND, text)
    })?;
    let log = format!("{}:{}", cx.account(), group.name);
    let event = searches::to_query_event(&group.name, &log, found);
    Ok(GetLogRecordResponse {
        log_record: Some(fields(event).into_iter().collect()),
    })
}

pub(super) async fn group_fields(
    cx: &Context,
    input: GetLogGroupFieldsRequest,
) -> Result<GetLogGroupFieldsResponse, ApiError> {
    let (name, identifier) = (input.log_group_name, input.log_group_identifier);
    let name = named_group(cx, name.as_deref(), identifier.as_deref())?;
    let group = settings::group(cx, name).await?;
    group.check(cx).await?;
    // "If you specify time, the 8 minutes before and 8 minutes after this time are searched. If you
    // omit time, the most recent 15 minutes up to the current time are searched."
    let center_ms = input.time.and_then(|at_s| u64::try_from(at_s).ok());
    let center_ms = center_ms.map(|at_s| at_s.saturating_mul(1_000));
    let now_ms = cx.platform.unix_ms();
    let end_ms = center_ms.map_or(now_ms, |at_ms| at_ms.saturating_add(FIELDS_MS / 2));
    let begin = EventPosition::start_of(end_ms.saturating_sub(FIELDS_MS)).max(group.expired(cx));
    let selection = EventSelection {
        account: cx.account(),
        group: &group.name,
        streams: &StreamSelection::All,
        bounds: begin..EventPosition::start_of(end_ms.saturating_add(1)),
        is_ascending: false,
        count: FIELDS_EVENTS,
        ingested_from_ms: group.deleted_ms(),
    };
    let found = workers(cx).read(&selection).await?.events.into_iter();
    let events = found.map(|event| searches::to_query_event(&group.name, "", event));
    let events = events.collect();
    // Parsing megabytes of JSON is slow, so it runs on a blocking thread.
    let shares = blocking::run(move || searches::shares(events)).await;
    let shares = shares.map_err(|error| ApiError::internal_failure(error.to_string()))?;
    let fields = shares.into_iter().map(|(name, percent)| LogGroupField {
        name: Some(name),
        percent: i32::try_from(percent).ok(),
    });
    Ok(GetLogGroupFieldsResponse {
        log_group_fields: Some(fields.collect()),
    })
}
