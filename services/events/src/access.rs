//! The authorization of EventBridge's operations. Bus policies authorize services and other
//! accounts. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-use-conditions.html>

use std::collections::BTreeSet;

use hearth_aws_protocol::model::Operation;
use hearth_core::Arn;
use hearth_kit::authority::ConditionContext;
use hearth_kit::{
    AccessQuery, AuthorizeFuture, ConditionKeys, Context, Error, Identity, InputMembers, Tags,
    TagsFuture,
};
use serde_json::Value;

use crate::documents::{Bus, Rule};
use crate::names::{self, BusName, BusOrRule, DEFAULT, bus_arn};

/// The IAM condition keys whose values come from request members, each with the path of its member.
pub(crate) const KEYS: ConditionKeys = &[("events:targetarn", "Targets.Arn")];
/// The fields of events and patterns that policies can test.
const FIELDS: [(&str, &str); 5] = [
    ("events:source", "/source"),
    ("events:detail-type", "/detail-type"),
    ("events:detail.service", "/detail/service"),
    ("events:detail.eventtypecode", "/detail/eventTypeCode"),
    (
        "events:detail.useridentity.principalid",
        "/detail/userIdentity/principalId",
    ),
];

/// Checks that the caller may run an operation with these members.
pub(crate) fn authorize<'a>(
    cx: &'a Context,
    operation: &'static Operation,
    members: &'a InputMembers,
) -> AuthorizeFuture<'a> {
    Box::pin(async move {
        let entries = members.named.get("Entries").and_then(Value::as_array);
        if let Some(entries) = entries.filter(|_| operation.name == "PutEvents") {
            return check_entries(cx, entries);
        }
        let action = format!("events:{}", operation.name);
        let (bus, resource) = names::resource(cx, operation.name, &members.named);
        let condition_keys = match operation.name {
            "PutRule" => pattern_keys(members.named.get("EventPattern").and_then(Value::as_str)),
            _ => ConditionContext::default(),
        };
        check(cx, &bus, &action, &resource, &condition_keys.context())
    })
}

/// Authorizes each event of a batch separately, so that one event with an allowed source does not
/// let the other events through.
fn check_entries(cx: &Context, entries: &[Value]) -> Result<(), Error> {
    let mut seen = BTreeSet::new();
    for entry in entries {
        let [name, source, kind] =
            ["EventBusName", "Source", "DetailType"].map(|of| entry[of].as_str());
        if !seen.insert([name, source, kind]) {
            continue;
        }
        let bus = BusName::from_request(cx, name);
        // Services put their events on the default bus of the account that the events concern.
        let is_service = matches!(cx.caller.identity, Identity::Service { .. });
        if is_service && bus.account == *cx.account() && bus.name == DEFAULT {
            continue;
        }
        let context = [
            ("events:source", source.unwrap_or_default()),
            ("events:detail-type", kind.unwrap_or_default()),
            ("events:eventbusinvocation", "false"),
        ];
        let resource = bus_arn(&bus.owner_context(cx), &bus.name);
        check(cx, &bus, "events:PutEvents", &resource, &context)?;
    }
    Ok(())
}

/// Returns the IAM condition keys that describe a rule's event pattern. If a field of the pattern
/// is not a list of strings, the value of its key stays unknown.
fn pattern_keys(pattern: Option<&str>) -> ConditionContext {
    let mut condition_keys = ConditionContext::default();
    let Some(pattern) = pattern.filter(|text| !text.is_empty()) else {
        FIELDS
            .iter()
            .for_each(|(key, _)| condition_keys.declare(*key));
        return condition_keys;
    };
    // Harmless: the keys stay unknown, and the handler rejects the pattern.
    let parsed = hearth_core::json::from_str::<Value>(pattern).ok();
    let Some(parsed) = parsed.filter(|_| !pattern.contains("$or")) else {
        return condition_keys;
    };
    for (key, pointer) in FIELDS {
        match parsed.pointer(pointer) {
            None => condition_keys.declare(key),
            Some(Value::Array(values)) if values.iter().all(Value::is_string) => {
                values
                    .iter()
                    .filter_map(Value::as_str)
                    .for_each(|value| condition_keys.add(key, value));
            }
            Some(_) => {}
        }
    }
    condition_keys
}

/// Checks that the caller may perform one action. For a bus of another account, the bus's policy
/// must allow the action.
fn check(
    cx: &Context,
    bus: &BusName,
    action: &str,
    resource: &str,
    context: &[(&str, &str)],
) -> Result<(), Error> {
    let view = bus.owner_context(cx).watched::<Bus>(&bus.name);
    let question = AccessQuery {
        policy: view.as_ref().and_then(|view| view.policy.as_ref()),
        is_own: bus.account == *cx.account(),
        context,
        ..AccessQuery::new(action, resource)
    };
    if cx.caller.is_root() && !question.is_own && !cx.permissions.resource_policy_allows(&question)
    {
        return Err(Error::access_denied(format!(
            "User: {} is not authorized to perform: {action} on resource: {resource}",
            cx.caller.arn()
        )));
    }
    cx.permissions.check_access(&question)
}

/// Returns the tags of a bus or a rule. Other resources have none.
pub(crate) fn tags<'a>(cx: &'a Context, arn: Arn<'a>) -> TagsFuture<'a> {
    Box::pin(async move {
        match BusOrRule::from_arn(&arn.to_string()) {
            Some(BusOrRule::Bus(bus)) => cx.tags::<Bus>(&bus.name).await,
            Some(BusOrRule::Rule(bus, rule)) => {
                cx.tags::<Rule>(&names::document(&bus.name, &rule)).await
            }
            None => Ok(Some(Tags::new())),
        }
    })
}
