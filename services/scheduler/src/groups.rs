//! Groups of schedules. Every account has the group `default`.

use std::collections::BTreeMap;

use hearth_kit::{
    Context, Error, NewDocument, StoredDocument, TagError, TagRequest, TagRules, Tags, timestamp,
    too_many_writers,
};

use crate::documents::{CreationInfo, GROUPS_MAX, Group, Schedule};
use crate::model::{
    CreateScheduleGroupInput, CreateScheduleGroupOutput, DeleteScheduleGroupInput,
    DeleteScheduleGroupOutput, GetScheduleGroupInput, GetScheduleGroupOutput,
    ListScheduleGroupsInput, ListScheduleGroupsOutput, ScheduleGroupSummary, codes,
};
use crate::{DEFAULT_GROUP, after, invalid, limit};

/// The number of schedules that one transaction deletes.
const DELETED: usize = 200;

pub(crate) fn arn(cx: &Context, name: &str) -> String {
    cx.arn("scheduler", &format!("schedule-group/{name}"))
}

/// Reads a group. The first request for the default group creates it.
///
/// # Errors
/// The account has no such group.
pub(crate) async fn find(cx: &Context, name: &str) -> Result<StoredDocument<Group>, Error> {
    for plan in cx.attempts() {
        match cx.get::<Group>(name).await? {
            Some(found) => return Ok(found),
            None if name == DEFAULT_GROUP => {
                insert_group(cx, plan, name, None, &BTreeMap::new()).await?;
            }
            None => {
                let text = format!("Schedule group {name} does not exist.");
                return Err(Error::new(codes::RESOURCE_NOT_FOUND, text));
            }
        }
    }
    Err(too_many_writers())
}

async fn insert_group(
    cx: &Context,
    mut plan: hearth_kit::TransactionBuilder,
    name: &str,
    token: Option<&String>,
    tags: &BTreeMap<String, String>,
) -> Result<bool, Error> {
    let created_ms = cx.platform.unix_ms();
    let text = "The account has too many schedule groups.";
    let full = Error::new(codes::SERVICE_QUOTA_EXCEEDED, text);
    plan.require_fewer_than::<Group>("", GROUPS_MAX, full);
    let token = token.cloned();
    plan.create(
        NewDocument::new(
            name,
            &Group {
                origin: CreationInfo { created_ms, token },
                modified_ms: created_ms,
            },
        )
        .with_tags(tags),
    )?;
    cx.commit(plan).await
}

pub(crate) async fn create_schedule_group(
    cx: &Context,
    input: CreateScheduleGroupInput,
) -> Result<CreateScheduleGroupOutput, Error> {
    let name = input.name;
    let (token, tags) = (input.client_token, TAGS.create(input.tags)?);
    for plan in cx.attempts() {
        if let Some(found) = cx.get::<Group>(&name).await? {
            if token.is_none() || found.value.origin.token != token {
                let text = format!("Schedule group {name} already exists.");
                return Err(Error::new(codes::CONFLICT, text));
            }
        } else if !insert_group(cx, plan, &name, token.as_ref(), &tags).await? {
            continue;
        }
        return Ok(CreateScheduleGroupOutput {
            schedule_group_arn: Some(arn(cx, &name)),
        });
    }
    Err(too_many_writers())
}

fn show(cx: &Context, found: &StoredDocument<Group>) -> ScheduleGroupSummary {
    ScheduleGroupSummary {
        arn: Some(arn(cx, &found.name)),
        name: Some(found.name.clone()),
        state: Some("ACTIVE".to_owned()),
        creation_date: Some(timestamp(found.value.origin.created_ms)),
        last_modification_date: Some(timestamp(found.value.modified_ms)),
    }
}

pub(crate) async fn get_schedule_group(
    cx: &Context,
    input: GetScheduleGroupInput,
) -> Result<GetScheduleGroupOutput, Error> {
    let found = find(cx, &input.name).await?;
    let shown = show(cx, &found);
    Ok(GetScheduleGroupOutput {
        arn: shown.arn,
        name: shown.name,
        state: shown.state,
        creation_date: shown.creation_date,
        last_modification_date: shown.last_modification_date,
    })
}

pub(crate) async fn delete_schedule_group(
    cx: &Context,
    input: DeleteScheduleGroupInput,
) -> Result<DeleteScheduleGroupOutput, Error> {
    let name = input.name;
    if name == DEFAULT_GROUP {
        return Err(invalid("The default schedule group cannot be deleted."));
    }
    let group = find(cx, &name).await?;
    let prefix = format!("{name}/");
    loop {
        let mut plan = cx.plan();
        let (found, _) = cx.scan::<Schedule>(&prefix, None, DELETED).await?;
        if found.is_empty() {
            let text = format!("Schedule group {name} gets new schedules.");
            plan.require_none::<Schedule>(&prefix, Error::new(codes::CONFLICT, text));
            plan.remove::<Group>(&group.name);
            cx.commit(plan).await?;
            return Ok(DeleteScheduleGroupOutput::default());
        }
        for one in &found {
            plan.remove::<Schedule>(&one.name);
        }
        cx.commit(plan).await?;
    }
}

pub(crate) async fn list_schedule_groups(
    cx: &Context,
    input: ListScheduleGroupsInput,
) -> Result<ListScheduleGroupsOutput, Error> {
    find(cx, DEFAULT_GROUP).await?;
    let after = after(input.next_token.as_deref())?;
    let prefix = input.name_prefix.unwrap_or_default();
    let shown = |found: StoredDocument<Group>| Some(show(cx, &found));
    let list = cx.list(&prefix, after, limit(input.max_results), shown);
    let (groups, next_token) = list.await?;
    Ok(ListScheduleGroupsOutput {
        schedule_groups: Some(groups),
        next_token,
    })
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => invalid("A schedule group has at most 50 tags."),
    _ => invalid(error.to_string()),
});

/// Changes or lists the tags of a group.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    let missing = |name| Error::new(codes::RESOURCE_NOT_FOUND, format!("{name} does not exist."));
    let name = request.resource.strip_prefix(&arn(cx, ""));
    let name = name.ok_or_else(|| missing(request.resource.as_str()))?;
    // This creates the default group on first use.
    find(cx, name).await?;
    cx.apply_tags::<Group>(name, &request)
        .await?
        .ok_or_else(|| missing(name))
}
