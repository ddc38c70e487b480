//! Schedules: their lifecycle and their settings.

use hearth_aws_protocol::Timestamp;
use hearth_kit::{Context, Error, KeyUse, NewDocument, StoredDocument, timestamp, transact};

use crate::documents::{CreationInfo, Group, SCHEDULES_MAX, Schedule, ScheduleTiming};
use crate::model::{
    CreateScheduleInput, CreateScheduleOutput, DeleteScheduleInput, DeleteScheduleOutput,
    FlexibleTimeWindow, GetScheduleInput, GetScheduleOutput, ListSchedulesInput,
    ListSchedulesOutput, ScheduleSummary, TargetSummary, UpdateScheduleInput, UpdateScheduleOutput,
    codes,
};
use crate::{DEFAULT_GROUP, PRINCIPAL, after, groups, invalid, limit, targets, ticks};

/// Returns the ARN of a schedule by the name of its document.
pub(crate) fn arn(cx: &Context, name: &str) -> String {
    cx.arn("scheduler", &format!("schedule/{name}"))
}

/// Checks that the caller can use the customer managed key of a schedule, by its document's name. Source:
/// <https://docs.aws.amazon.com/scheduler/latest/UserGuide/encryption-rest.html>.
pub(crate) async fn check_key(
    cx: &Context,
    name: &str,
    schedule: &Schedule,
    key_use: KeyUse,
) -> Result<(), Error> {
    let (key, arn) = (schedule.kms_key_arn.as_deref(), arn(cx, name));
    let context = ("aws:scheduler:schedule:arn", arn.as_str());
    cx.authorize_key("scheduler", key, key_use, context).await
}

/// Returns the name of a schedule's document.
fn document(group: Option<String>, name: String) -> String {
    let group = group.unwrap_or_else(|| DEFAULT_GROUP.to_owned());
    format!("{group}/{}", name)
}

fn missing(document: &str) -> Error {
    let name = document.split('/').next_back().unwrap_or_default();
    let text = format!("Schedule {name} does not exist.");
    Error::new(codes::RESOURCE_NOT_FOUND, text)
}

fn ms(at: Timestamp) -> u64 {
    u64::try_from(at.0.unix_timestamp())
        .unwrap_or(0)
        .saturating_mul(1_000)
}

/// Reads the settings of a new schedule.
///
/// # Errors
/// AWS's errors for invalid settings.
fn read(cx: &Context, input: CreateScheduleInput) -> Result<Schedule, Error> {
    let times = ScheduleTiming {
        expression: input.schedule_expression,
        zone: input.schedule_expression_timezone,
        start_ms: input.start_date.map(ms),
        end_ms: input.end_date.map(ms),
    };
    times.check().map_err(invalid)?;
    let window = input.flexible_time_window;
    let minutes = window.maximum_window_in_minutes;
    let window_minutes = match (window.mode.as_str(), minutes) {
        ("FLEXIBLE", Some(minutes)) => u32::try_from(minutes).ok(),
        ("FLEXIBLE", None) => {
            return Err(invalid(
                "A flexible time window needs MaximumWindowInMinutes.",
            ));
        }
        (_, None) => None,
        (_, Some(_)) => {
            return Err(invalid(
                "MaximumWindowInMinutes needs a flexible time window.",
            ));
        }
    };
    let target = input.target;
    targets::check(cx, &target).map_err(invalid)?;
    let role = target.role_arn.as_str();
    let group = input.group_name.as_deref().unwrap_or(DEFAULT_GROUP);
    if cx
        .assume_role(role, PRINCIPAL, &groups::arn(cx, group))
        .is_err()
    {
        let text = "The execution role you provide must allow AWS EventBridge Scheduler to assume the role.";
        return Err(invalid(text));
    }
    let created_ms = cx.platform.unix_ms();
    Ok(Schedule {
        origin: CreationInfo {
            created_ms,
            token: input.client_token,
        },
        modified_ms: created_ms,
        series: cx.uuid(),
        is_pending_once: times.is_once(),
        times,
        is_enabled: input.state.as_deref() != Some("DISABLED"),
        window_minutes,
        description: input.description,
        kms_key_arn: input.kms_key_arn,
        target,
        is_deleted_after: input.action_after_completion.as_deref() == Some("DELETE"),
    })
}

pub(crate) async fn create_schedule(
    cx: &Context,
    input: CreateScheduleInput,
) -> Result<CreateScheduleOutput, Error> {
    let name = document(input.group_name.clone(), input.name.clone());
    let schedule = read(cx, input)?;
    check_key(cx, &name, &schedule, KeyUse::GenerateDataKey).await?;
    let (group, short) = name.split_once('/').unwrap_or_default();
    // Queue the first tick before the schedule is stored. If storing fails, the tick finds no
    // schedule and is discarded.
    ticks::enqueue_first_tick(cx, &name, &schedule).await?;
    let created = CreateScheduleOutput {
        schedule_arn: Some(arn(cx, &name)),
    };
    transact!(cx, |plan| {
        if let Some(found) = cx.get::<Schedule>(&name).await? {
            let token = &schedule.origin.token;
            if token.is_some() && found.value.origin.token == *token {
                return Ok(created);
            }
            let text = format!("Schedule {short} already exists.");
            return Err(Error::new(codes::CONFLICT, text));
        }
        let group: StoredDocument<Group> = groups::find(cx, group).await?;
        plan.unchanged(&group);
        let text = "The account has too many schedules.";
        let full = Error::new(codes::SERVICE_QUOTA_EXCEEDED, text);
        plan.require_fewer_than::<Schedule>("", SCHEDULES_MAX, full);
        plan.create(NewDocument::new(&name, &schedule))?;
    })?;
    Ok(created)
}

/// Replaces all settings of a schedule: "If you leave an optional parameter out, it is set to its
/// system default value".
pub(crate) async fn update_schedule(
    cx: &Context,
    input: UpdateScheduleInput,
) -> Result<UpdateScheduleOutput, Error> {
    let name = document(input.group_name, input.name);
    let new = read(
        cx,
        CreateScheduleInput {
            schedule_expression: input.schedule_expression,
            start_date: input.start_date,
            end_date: input.end_date,
            description: input.description,
            schedule_expression_timezone: input.schedule_expression_timezone,
            state: input.state,
            kms_key_arn: input.kms_key_arn,
            target: input.target,
            flexible_time_window: input.flexible_time_window,
            action_after_completion: input.action_after_completion,
            ..CreateScheduleInput::default()
        },
    )?;
    check_key(cx, &name, &new, KeyUse::GenerateDataKey).await?;
    ticks::enqueue_first_tick(cx, &name, &new).await?;
    let changed = cx.update(&name, |found: &mut StoredDocument<Schedule>| {
        let origin = found.value.origin.clone();
        found.value = Schedule {
            origin,
            ..new.clone()
        };
        Ok(())
    });
    changed.await?.ok_or_else(|| missing(&name))?;
    Ok(UpdateScheduleOutput {
        schedule_arn: Some(arn(cx, &name)),
    })
}

fn state(schedule: &Schedule) -> String {
    if schedule.is_enabled {
        "ENABLED"
    } else {
        "DISABLED"
    }
    .to_owned()
}

pub(crate) async fn get_schedule(
    cx: &Context,
    input: GetScheduleInput,
) -> Result<GetScheduleOutput, Error> {
    let document = document(input.group_name, input.name);
    let found = cx.get::<Schedule>(&document).await?;
    let schedule = found.ok_or_else(|| missing(&document))?.value;
    check_key(cx, &document, &schedule, KeyUse::Decrypt).await?;
    let (group, name) = document.split_once('/').unwrap_or_default();
    let mode = if schedule.window_minutes.is_some() {
        "FLEXIBLE"
    } else {
        "OFF"
    };
    let after = if schedule.is_deleted_after {
        "DELETE"
    } else {
        "NONE"
    };
    Ok(GetScheduleOutput {
        arn: Some(arn(cx, &document)),
        group_name: Some(group.to_owned()),
        name: Some(name.to_owned()),
        state: Some(state(&schedule)),
        creation_date: Some(timestamp(schedule.origin.created_ms)),
        last_modification_date: Some(timestamp(schedule.modified_ms)),
        start_date: schedule.times.start_ms.map(timestamp),
        end_date: schedule.times.end_ms.map(timestamp),
        schedule_expression_timezone: schedule.times.zone.or_else(|| Some("UTC".to_owned())),
        schedule_expression: Some(schedule.times.expression),
        description: schedule.description,
        kms_key_arn: schedule.kms_key_arn,
        target: Some(targets::with_retry_defaults(schedule.target)),
        flexible_time_window: Some(FlexibleTimeWindow {
            mode: mode.to_owned(),
            maximum_window_in_minutes: schedule.window_minutes.and_then(|min| min.try_into().ok()),
        }),
        action_after_completion: Some(after.to_owned()),
    })
}

pub(crate) async fn delete_schedule(
    cx: &Context,
    input: DeleteScheduleInput,
) -> Result<DeleteScheduleOutput, Error> {
    let name = document(input.group_name, input.name);
    let deleted = cx.delete::<Schedule>(&name).await?;
    deleted.ok_or_else(|| missing(&name))?;
    Ok(DeleteScheduleOutput::default())
}

pub(crate) async fn list_schedules(
    cx: &Context,
    input: ListSchedulesInput,
) -> Result<ListSchedulesOutput, Error> {
    let after = after(input.next_token.as_deref())?;
    let start = input.name_prefix.unwrap_or_default();
    let prefix = match &input.group_name {
        Some(group) => format!("{}/{start}", groups::find(cx, group).await?.name),
        None => String::new(),
    };
    let show = |found: StoredDocument<Schedule>| {
        let (group, name) = found.name.split_once('/')?;
        let schedule = &found.value;
        let is_selected = input
            .state
            .as_ref()
            .is_none_or(|requested| *requested == state(schedule));
        (is_selected && name.starts_with(&start)).then(|| ScheduleSummary {
            arn: Some(arn(cx, &found.name)),
            name: Some(name.to_owned()),
            group_name: Some(group.to_owned()),
            state: Some(state(schedule)),
            creation_date: Some(timestamp(schedule.origin.created_ms)),
            last_modification_date: Some(timestamp(schedule.modified_ms)),
            target: Some(TargetSummary {
                arn: Some(schedule.target.arn.clone()),
            }),
        })
    };
    let (schedules, next_token) = cx
        .list(&prefix, after, limit(input.max_results), show)
        .await?;
    Ok(ListSchedulesOutput {
        schedules: Some(schedules),
        next_token,
    })
}
