//! CreateLogGroup, DeleteLogGroup, DescribeLogGroups, ListLogGroups, PutRetentionPolicy,
//! DeleteRetentionPolicy, PutLogGroupDeletionProtection.

use std::collections::BTreeMap;

use hearth_aws_protocol::ApiError;
use hearth_core::logs::{GroupName, LogGroupChange, LogGroupClass, RetentionDays};
use hearth_core::store::{DocumentType, TRANSACTION_MAX};
use hearth_kit::Context;
use hearth_logstore::page::{DescribeEntry, DescribeQuery, DescribeRequest, TokenScope};

use super::errors::{from_core, invalid};
use super::metric_filters::{MetricFilter, PAGE};
use super::subscriptions::Subscription;
use super::{group_arn, keys, named_group, policies, settings, workers};
use crate::arn::GroupIdentifier;
use crate::resources::TAGS;
use crate::{
    CreateLogGroupRequest, DeleteLogGroupRequest, DeleteRetentionPolicyRequest,
    DescribeLogGroupsRequest, DescribeLogGroupsResponse, ListLogGroupsRequest,
    ListLogGroupsResponse, LogGroup as Document, LogGroupSummary,
    PutLogGroupDeletionProtectionRequest, PutRetentionPolicyRequest,
};

fn named(name: &str) -> Result<GroupName, ApiError> {
    name.parse().map_err(from_core)
}

pub(super) async fn create(cx: &Context, input: CreateLogGroupRequest) -> Result<(), ApiError> {
    let name = named(&input.log_group_name)?;
    cx.check_placeholder_key(
        "AWS::Logs::LogGroup",
        "KmsKeyId",
        input.kms_key_id.as_deref(),
    )
    .map_err(invalid)?;
    let class = input.log_group_class.as_deref();
    let class = class.map_or(Some(LogGroupClass::Standard), LogGroupClass::from_name);
    let class = class.ok_or_else(|| {
        invalid("Hearth has no deliveries of logs. Use the class STANDARD or INFREQUENT_ACCESS.")
    })?;
    let change = LogGroupChange::Create {
        tags: TAGS.create(input.tags)?,
        class,
        is_protected: input.deletion_protection_enabled == Some(true),
    };
    settings::change(cx, name.clone(), change).await?;
    if let Some(id) = input.kms_key_id {
        keys::store(cx, &name, id).await?;
    }
    Ok(())
}

pub(super) async fn put_protection(
    cx: &Context,
    input: PutLogGroupDeletionProtectionRequest,
) -> Result<(), ApiError> {
    let name = named_group(cx, None, Some(&input.log_group_identifier))?;
    let is_protected = input.deletion_protection_enabled;
    settings::change(cx, name, LogGroupChange::SetProtection { is_protected }).await?;
    Ok(())
}

pub(super) async fn delete(cx: &Context, input: DeleteLogGroupRequest) -> Result<(), ApiError> {
    let name = named(&input.log_group_name)?;
    settings::group(cx, name.clone()).await?.check_deletable()?;
    // Delete the group's filters, policy and key too, so that a later group with the same name does not
    // inherit them.
    remove_all::<MetricFilter>(cx, &name).await?;
    remove_all::<Subscription>(cx, &name).await?;
    policies::delete_of_group(cx, &name).await?;
    keys::delete_of_group(cx, &name).await?;
    let deleted = settings::change(cx, name.clone(), LogGroupChange::Delete).await?;
    // Tell the connected workers to delete the group's events now. Other workers delete them when
    // they reconnect and read the group settings.
    if let Some(at) = deleted.deleted {
        workers(cx).delete(cx.account(), &name, at).await;
    }
    Ok(())
}

/// Removes a group's documents, whose names start with the group's name.
async fn remove_all<T: DocumentType>(cx: &Context, group: &GroupName) -> Result<(), ApiError> {
    let mut names = Vec::new();
    cx.each::<T>(&format!("{group}:"), |found| names.push(found.name))
        .await?;
    for names in names.chunks(TRANSACTION_MAX) {
        let mut plan = cx.plan();
        names.iter().for_each(|name| plan.remove::<T>(name));
        cx.commit(plan).await?;
    }
    Ok(())
}

pub(super) async fn put_retention(
    cx: &Context,
    input: PutRetentionPolicyRequest,
) -> Result<(), ApiError> {
    let name = named(&input.log_group_name)?;
    let days = i64::from(input.retention_in_days);
    let retention = Some(RetentionDays::try_from(days).map_err(from_core)?);
    settings::change(cx, name, LogGroupChange::SetRetention { retention }).await?;
    Ok(())
}

pub(super) async fn delete_retention(
    cx: &Context,
    input: DeleteRetentionPolicyRequest,
) -> Result<(), ApiError> {
    let name = named(&input.log_group_name)?;
    let retention = None;
    settings::change(cx, name, LogGroupChange::SetRetention { retention }).await?;
    Ok(())
}

/// A group in the format of DescribeLogGroups.
#[derive(Debug)]
struct GroupRow {
    name: GroupName,
    created_ms: u64,
    retention: Option<RetentionDays>,
    class: LogGroupClass,
    is_protected: bool,
    bytes: u64,
}

impl GroupRow {
    /// Whether the group matches a request's optional filter by class.
    fn has_class(&self, name: Option<&str>) -> bool {
        name.is_none_or(|name| name == self.class.name())
    }
}

impl DescribeEntry for GroupRow {
    fn name(&self) -> &str {
        self.name.as_str()
    }
    fn last_event_ms(&self) -> Option<u64> {
        None
    }
}

pub(super) async fn describe(
    cx: &Context,
    input: DescribeLogGroupsRequest,
) -> Result<DescribeLogGroupsResponse, ApiError> {
    let scope = TokenScope::account(cx.account());
    let request = DescribeRequest {
        prefix: input.log_group_name_prefix.as_deref(),
        pattern: input.log_group_name_pattern.as_deref(),
        token: input.next_token.as_deref(),
        limit: input.limit.map(i64::from),
        ..DescribeRequest::default()
    };
    let query = DescribeQuery::new(scope, &request).map_err(from_core)?;
    let requested = identified(cx, input.log_group_identifiers.as_deref())?;
    let class = input.log_group_class.as_deref();
    let mut rows = rows(cx).await?;
    rows.retain(|name, row| {
        let is_requested = requested.as_ref().is_none_or(|names| names.contains(name));
        is_requested && row.has_class(class)
    });
    let page = query.page(rows.values());
    let names = Vec::from_iter(page.entries.iter().map(|row| row.name.as_str()));
    let keys = keys::of_groups(cx, &names).await?;
    let document = |row: &&GroupRow| Document {
        kms_key_id: keys.get(row.name.as_str()).cloned(),
        metric_filter_count: Some(filters(cx, &row.name)),
        ..document(cx, row)
    };
    Ok(DescribeLogGroupsResponse {
        log_groups: Some(page.entries.iter().map(document).collect()),
        next_token: page.next,
    })
}

/// Returns the number of a group's metric filters, as this gateway knows them.
fn filters(cx: &Context, group: &GroupName) -> i32 {
    let prefix = format!("{group}:");
    let mirror = cx.platform.mirror();
    let filters = mirror.all::<MetricFilter>(cx.account(), &prefix);
    i32::try_from(filters.len()).unwrap_or(i32::MAX)
}

/// Whether a name matches one of the alternatives in a pattern: "Use ^ to match log group names by
/// prefix. For a substring match, specify the string to match."
fn matches_name_pattern(name: &str, pattern: &str) -> bool {
    pattern.split('|').any(|one| match one.strip_prefix('^') {
        Some(begin) => name.starts_with(begin),
        None => name.contains(one),
    })
}

pub(super) async fn list(
    cx: &Context,
    input: ListLogGroupsRequest,
) -> Result<ListLogGroupsResponse, ApiError> {
    if input.data_sources.is_some()
        || input.field_index_names.is_some()
        || input.log_group_tags.is_some()
    {
        return Err(invalid(
            "Hearth can filter log groups only by name and class.",
        ));
    }
    let scope = TokenScope::account(cx.account());
    let request = DescribeRequest {
        token: input.next_token.as_deref(),
        limit: input.limit.map(|limit| i64::from(limit.min(PAGE))),
        ..DescribeRequest::default()
    };
    let query = DescribeQuery::new(scope, &request).map_err(from_core)?;
    let class = input.log_group_class.as_deref();
    let pattern = input.log_group_name_pattern.as_deref();
    let mut rows = rows(cx).await?;
    rows.retain(|name, row| {
        row.has_class(class)
            && pattern.is_none_or(|pattern| matches_name_pattern(name.as_str(), pattern))
    });
    let page = query.page(rows.values());
    let summary = |row: &&GroupRow| LogGroupSummary {
        log_group_name: Some(row.name.to_string()),
        log_group_arn: Some(group_arn(cx, row.name.clone()).plain()),
        log_group_class: Some(row.class.name().to_owned()),
    };
    Ok(ListLogGroupsResponse {
        log_groups: Some(page.entries.iter().map(summary).collect()),
        next_token: page.next,
    })
}

/// Returns the groups that a request names by name or ARN.
fn identified(
    cx: &Context,
    identifiers: Option<&[String]>,
) -> Result<Option<Vec<GroupName>>, ApiError> {
    let Some(identifiers) = identifiers.filter(|list| !list.is_empty()) else {
        return Ok(None);
    };
    let (region, account) = (&cx.region, cx.account());
    let group = |text: &String| {
        let identifier: GroupIdentifier = text.parse().map_err(from_core)?;
        identifier.within(region, account).map_err(from_core)
    };
    identifiers
        .iter()
        .map(group)
        .collect::<Result<_, _>>()
        .map(Some)
}

/// Returns all groups: those with settings on the controllers, and those with events on the
/// workers.
async fn rows(cx: &Context) -> Result<BTreeMap<GroupName, GroupRow>, ApiError> {
    let account = cx.account();
    let agreed = settings::groups(cx).await?;
    let mut rows = BTreeMap::new();
    let deleted = agreed.iter().filter_map(|group| {
        let at = group.deleted?;
        Some((group.name.clone(), at.0))
    });
    let deleted: Vec<_> = deleted.collect();
    for group in agreed {
        let Some(created) = group.created else {
            continue;
        };
        let row = GroupRow {
            name: group.name.clone(),
            created_ms: created.0,
            retention: group.retention,
            class: group.class,
            is_protected: group.is_protected,
            bytes: 0,
        };
        rows.insert(group.name, row);
    }
    let listed = workers(cx).groups(account, None, &deleted).await?;
    for found in listed.into_listed()? {
        let row = rows.entry(found.name.clone()).or_insert(GroupRow {
            name: found.name,
            created_ms: found.created_ms,
            retention: None,
            class: LogGroupClass::Standard,
            is_protected: false,
            bytes: 0,
        });
        row.created_ms = row.created_ms.min(found.created_ms);
        row.bytes = row.bytes.saturating_add(found.bytes);
    }
    Ok(rows)
}

fn document(cx: &Context, row: &GroupRow) -> Document {
    let arn = group_arn(cx, row.name.clone());
    let days = row.retention.map(RetentionDays::days);
    Document {
        log_group_name: Some(row.name.to_string()),
        creation_time: Some(signed(row.created_ms)),
        retention_in_days: days.and_then(|days| i32::try_from(days).ok()),
        arn: Some(arn.with_wildcard()),
        stored_bytes: Some(signed(row.bytes)),
        log_group_class: Some(row.class.name().to_owned()),
        log_group_arn: Some(arn.plain()),
        deletion_protection_enabled: Some(row.is_protected),
        ..Document::default()
    }
}

/// Converts an unsigned number to the signed integer type that the API model uses.
pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
