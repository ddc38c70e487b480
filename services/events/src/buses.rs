//! Buses and their resource policies.

use hearth_core::policy::Policy;
use hearth_kit::{
    Context, Error, NewDocument, StoredDocument, TagError, TagRequest, TagRules, Tags, timestamp,
    transact,
};
use serde_json::{Value, json};

use crate::documents::{Bus, Rule};
use crate::model::{
    CreateEventBusRequest, CreateEventBusResponse, DeleteEventBusRequest, DescribeEventBusRequest,
    DescribeEventBusResponse, EventBus, ListEventBusesRequest, ListEventBusesResponse,
    PutPermissionRequest, RemovePermissionRequest, UpdateEventBusRequest, UpdateEventBusResponse,
    codes,
};
use crate::names::{BusName, BusOrRule, DEFAULT, bus_arn, document};
use crate::{after, keys, limit, not_found, rules, taken, validation};

/// The maximum number of buses per account: "Event buses: 100", which AWS raises on request.
const BUSES_MAX: u32 = 1_000;
/// "The permission policy on the event bus cannot exceed 10 KB in size."
const POLICY_MAX_BYTES: usize = 10_240;

/// Reads a bus of the context's account. The default bus always exists.
pub(crate) async fn find(
    home: &Context,
    bus: &BusName,
) -> Result<Option<StoredDocument<Bus>>, Error> {
    match home.get::<Bus>(&bus.name).await? {
        None if bus.name != DEFAULT => Err(bus.missing()),
        found => Ok(found),
    }
}

/// Updates a bus. The default bus has no stored document until its first update, which creates one.
pub(crate) async fn change<R>(
    cx: &Context,
    bus: &BusName,
    change: impl Fn(&mut StoredDocument<Bus>) -> Result<R, Error>,
) -> Result<R, Error> {
    let home = bus.owner_context(cx);
    transact!(home, |plan| {
        let found = find(&home, bus).await?;
        let is_new = found.is_none();
        let mut found = found.unwrap_or_else(|| StoredDocument {
            name: bus.name.clone(),
            revision: 0,
            value: Bus::default(),
            tags: Default::default(),
            secret: None,
        });
        let result = change(&mut found)?;
        if is_new {
            plan.create(NewDocument::new(&found.name, &found.value).with_tags(&found.tags))?
        } else {
            plan.replace(&found)?
        }
        result
    })
}

pub(crate) async fn create_event_bus(
    cx: &Context,
    input: CreateEventBusRequest,
) -> Result<CreateEventBusResponse, Error> {
    let name = input.name;
    if input.event_source_name.is_some() {
        return Err(validation("Hearth does not support partner event sources."));
    }
    if name.contains('/') {
        return Err(validation("Event bus name must not contain '/'."));
    }
    let exists = || taken(format!("Event bus {name} already exists."));
    if name == DEFAULT || cx.get::<Bus>(&name).await?.is_some() {
        return Err(exists());
    }
    keys::check_bus(cx, &name, input.kms_key_identifier.as_deref()).await?;
    let now = cx.platform.unix_ms();
    let bus = Bus {
        description: input.description.clone(),
        key_id: input.kms_key_identifier.clone(),
        dead_letters: input.dead_letter_config.clone(),
        logs: input.log_config.clone(),
        policy: None,
        created_ms: now,
        modified_ms: now,
    };
    let tags = TAGS.create(input.tags)?;
    let mut plan = cx.plan();
    let full = "The requested resource exceeds the maximum number allowed.";
    plan.require_fewer_than::<Bus>("", BUSES_MAX, Error::new(codes::LIMIT_EXCEEDED, full));
    plan.create(NewDocument::new(&name, &bus).with_tags(&tags))?;
    if !cx.commit(plan).await? {
        return Err(exists());
    }
    Ok(CreateEventBusResponse {
        event_bus_arn: Some(bus_arn(cx, &name)),
        description: input.description,
        kms_key_identifier: input.kms_key_identifier,
        dead_letter_config: input.dead_letter_config,
        log_config: input.log_config,
    })
}

pub(crate) async fn update_event_bus(
    cx: &Context,
    input: UpdateEventBusRequest,
) -> Result<UpdateEventBusResponse, Error> {
    let bus = BusName::from_request(cx, input.name.as_deref());
    let key = input.kms_key_identifier.as_deref();
    keys::check_bus(&bus.owner_context(cx), &bus.name, key).await?;
    let changed = change(cx, &bus, |found| {
        let bus = &mut found.value;
        bus.description.clone_from(&input.description);
        bus.key_id.clone_from(&input.kms_key_identifier);
        bus.dead_letters.clone_from(&input.dead_letter_config);
        bus.logs.clone_from(&input.log_config);
        bus.modified_ms = cx.platform.unix_ms();
        Ok(bus.clone())
    });
    let changed = changed.await?;
    Ok(UpdateEventBusResponse {
        arn: Some(bus_arn(&bus.owner_context(cx), &bus.name)),
        name: Some(bus.name),
        kms_key_identifier: changed.key_id,
        description: changed.description,
        dead_letter_config: changed.dead_letters,
        log_config: changed.logs,
    })
}

/// Deletes a bus. A bus that does not exist is not an error.
pub(crate) async fn delete_event_bus(
    cx: &Context,
    input: DeleteEventBusRequest,
) -> Result<(), Error> {
    let bus = BusName::from_name_or_arn(cx, &input.name);
    if bus.name == DEFAULT {
        return Err(validation("Cannot delete event bus default."));
    }
    let home = bus.owner_context(cx);
    transact!(home, |plan| {
        let Some(found) = home.get::<Bus>(&bus.name).await? else {
            return Ok(());
        };
        let text = format!(
            "Event bus {} cannot be deleted while it has rules.",
            bus.name
        );
        plan.require_none::<Rule>(&format!("{}/", bus.name), validation(text));
        plan.delete(&found);
    })
}

pub(crate) async fn describe_event_bus(
    cx: &Context,
    input: DescribeEventBusRequest,
) -> Result<DescribeEventBusResponse, Error> {
    let bus = BusName::from_request(cx, input.name.as_deref());
    let home = bus.owner_context(cx);
    let found = find(&home, &bus).await?;
    let shown = show(&home, &bus.name, found.as_ref());
    let value = found.map(|found| found.value).unwrap_or_default();
    Ok(DescribeEventBusResponse {
        name: shown.name,
        arn: shown.arn,
        description: shown.description,
        kms_key_identifier: value.key_id,
        dead_letter_config: value.dead_letters,
        policy: shown.policy,
        log_config: value.logs,
        creation_time: shown.creation_time,
        last_modified_time: shown.last_modified_time,
        managed_by: None,
    })
}

fn show(home: &Context, name: &str, found: Option<&StoredDocument<Bus>>) -> EventBus {
    let value = found.map(|found| &found.value);
    let time = |ms: Option<u64>| ms.filter(|ms| *ms > 0).map(timestamp);
    EventBus {
        name: Some(name.to_owned()),
        arn: Some(bus_arn(home, name)),
        description: value.and_then(|bus| bus.description.clone()),
        policy: value.and_then(|bus| bus.policy.clone()),
        creation_time: time(value.map(|bus| bus.created_ms)),
        last_modified_time: time(value.map(|bus| bus.modified_ms)),
        managed_by: None,
    }
}

pub(crate) async fn list_event_buses(
    cx: &Context,
    input: ListEventBusesRequest,
) -> Result<ListEventBusesResponse, Error> {
    let prefix = input.name_prefix.unwrap_or_default();
    let (after, limit) = (after(input.next_token.as_deref())?, limit(input.limit));
    let mut buses = Vec::new();
    // List the default bus first, even if it has no stored document.
    if after.is_none() && DEFAULT.starts_with(&prefix) {
        let found = cx.get::<Bus>(DEFAULT).await?;
        buses.push(show(cx, DEFAULT, found.as_ref()));
    }
    let take = |found: StoredDocument<Bus>| {
        let shown = show(cx, &found.name, Some(&found));
        (found.name != DEFAULT).then_some(shown)
    };
    let (others, next_token) = cx.list(&prefix, after, limit, take).await?;
    buses.extend(others);
    Ok(ListEventBusesResponse {
        event_buses: Some(buses),
        next_token,
    })
}

/// Builds a policy statement from the individual members of a PutPermission request.
fn statement(input: &PutPermissionRequest, bus_arn: &str) -> Result<Value, Error> {
    let needed = |value: &Option<String>, name: &str| {
        let missing = || validation(format!("Parameter {name} must be specified."));
        value.clone().ok_or_else(missing)
    };
    let principal = match needed(&input.principal, "Principal")?.as_str() {
        "*" => json!("*"),
        account => json!({"AWS": format!("arn:aws:iam::{account}:root")}),
    };
    let mut statement = json!({
        "Sid": needed(&input.statement_id, "StatementId")?,
        "Effect": "Allow",
        "Principal": principal,
        "Action": needed(&input.action, "Action")?,
        "Resource": bus_arn,
    });
    if let Some(condition) = &input.condition {
        statement["Condition"] = json!({&condition.type_: {&condition.key: &condition.value}});
    }
    Ok(statement)
}

/// Returns the statements of a bus's policy.
pub(crate) fn statements(policy: Option<&str>) -> Result<Vec<Value>, Error> {
    let Some(policy) = policy else {
        return Ok(Vec::new());
    };
    let mut policy: serde_json::Map<String, Value> =
        hearth_core::json::from_str(policy).map_err(|error| {
            Error::internal_failure(format!("The event bus's policy cannot be read: {error}"))
        })?;
    Ok(match policy.remove("Statement") {
        Some(Value::Array(all)) => all,
        None | Some(Value::Null) => Vec::new(),
        Some(one) => vec![one],
    })
}

/// Sets the statements of a bus's policy.
fn set(bus: &mut Bus, statements: &[Value]) {
    let policy = json!({"Version": "2012-10-17", "Statement": statements});
    bus.policy = (!statements.is_empty()).then(|| policy.to_string());
}

pub(crate) async fn put_permission(cx: &Context, input: PutPermissionRequest) -> Result<(), Error> {
    let bus = BusName::from_request(cx, input.event_bus_name.as_deref());
    let arn = bus_arn(&bus.owner_context(cx), &bus.name);
    let text = |policy: &str| {
        let invalid = |error: hearth_core::Error| {
            let text = format!("Invalid policy document. {}", error.message);
            validation(text)
        };
        Policy::parse(policy, &arn).map(drop).map_err(invalid)
    };
    let added = match &input.policy {
        Some(policy) => text(policy).map(|()| None)?,
        None => Some(statement(&input, &arn)?),
    };
    change(cx, &bus, |found| {
        match &added {
            None => found.value.policy.clone_from(&input.policy),
            Some(added) => {
                let mut all = statements(found.value.policy.as_deref())?;
                all.retain(|one| one["Sid"] != added["Sid"]);
                all.push(added.clone());
                set(&mut found.value, &all);
            }
        }
        let bytes = found.value.policy.as_ref().map_or(0, String::len);
        if bytes > POLICY_MAX_BYTES {
            let text = "The permission policy on the event bus cannot exceed 10 KB in size.";
            return Err(Error::new(codes::POLICY_LENGTH_EXCEEDED, text));
        }
        Ok(())
    })
    .await
}

pub(crate) async fn remove_permission(
    cx: &Context,
    input: RemovePermissionRequest,
) -> Result<(), Error> {
    let bus = BusName::from_request(cx, input.event_bus_name.as_deref());
    change(cx, &bus, |found| {
        if input.remove_all_permissions == Some(true) {
            found.value.policy = None;
            return Ok(());
        }
        let id = input.statement_id.as_deref().unwrap_or_default();
        let mut all = statements(found.value.policy.as_deref())?;
        let count = all.len();
        all.retain(|one| one["Sid"] != id);
        if all.len() == count {
            return Err(not_found("Statement with the provided id does not exist."));
        }
        set(&mut found.value, &all);
        Ok(())
    })
    .await
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => {
        let text = "The requested resource exceeds the maximum number of tags.";
        Error::new(codes::LIMIT_EXCEEDED, text)
    }
    _ => validation(error.to_string()),
});

/// Changes or lists the tags of a bus or a rule.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    match BusOrRule::from_arn(&request.resource) {
        Some(BusOrRule::Bus(bus)) if request.change.is_some() => {
            change(cx, &bus, |found| request.apply(&mut found.tags)).await?;
            Ok(Tags::new())
        }
        Some(BusOrRule::Bus(bus)) => {
            let found = find(&bus.owner_context(cx), &bus).await?;
            Ok(found.map(|found| found.tags).unwrap_or_default())
        }
        Some(BusOrRule::Rule(bus, rule)) if request.change.is_some() => {
            let (home, name) = (bus.owner_context(cx), document(&bus.name, &rule));
            home.apply_tags::<Rule>(&name, &request)
                .await?
                .ok_or_else(|| rules::missing(&bus.name, &rule))
        }
        Some(BusOrRule::Rule(bus, rule)) => {
            Ok(rules::find(&bus.owner_context(cx), &bus, &rule).await?.tags)
        }
        None => Err(validation("Parameter ResourceARN is not valid.")),
    }
}
