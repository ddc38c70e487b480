//! The targets of rules. They are a part of the rule's document.

use hearth_core::Arn;
use hearth_kit::{AccessQuery, Context, Error, StoredDocument};

use crate::documents::Rule;
use crate::model::{
    ListTargetsByRuleRequest, ListTargetsByRuleResponse, PutTargetsRequest, PutTargetsResponse,
    RemoveTargetsRequest, RemoveTargetsResponse, RemoveTargetsResultEntry, Target, codes,
};
use crate::names::{BusName, document};
use crate::{after, buses, deliver, limit, rules, validation};

/// "Each rule can have up to five (5) targets associated with it at one time."
const TARGETS_MAX: usize = 5;

/// Checks that the caller may make a log group the target of a rule. This is the only check,
/// because no policy is evaluated later, when events are delivered to the group.
async fn check_group(cx: &Context, bus: &BusName, arn: &str) -> Result<(), Error> {
    if Arn::parts(arn).account != bus.account.as_str() || bus.account != *cx.account() {
        return Err(validation(format!(
            "Parameter {arn} is not valid. Reason: The log group must be in the rule's account."
        )));
    }
    let streams = format!("{}:log-stream:*", arn.trim_end_matches(":*"));
    cx.authorize(&AccessQuery::new("logs:PutLogEvents", &streams))
        .await
}

/// Checks one target of a request for a rule of a bus.
async fn check(cx: &Context, bus: &BusName, target: &Target) -> Result<(), Error> {
    let arn = target.arn.as_str();
    let id = target.id.as_str();
    if Arn::parse(arn).is_none() {
        return Err(validation(format!(
            "Parameter {arn} is not valid. Reason: Provided Arn is not in correct format."
        )));
    }
    let inputs = [
        target.input.is_some(),
        target.input_path.is_some(),
        target.input_transformer.is_some(),
    ];
    if inputs.iter().filter(|is_set| **is_set).count() > 1 {
        return Err(validation(format!(
            "Only one of Input, InputPath, or InputTransformer must be provided for target {id}."
        )));
    }
    let group = target
        .sqs_parameters
        .as_ref()
        .and_then(|one| one.message_group_id.as_ref());
    if arn.contains(":sqs:") && arn.ends_with(".fifo") && group.is_none() {
        return Err(validation(format!(
            "Parameter(s) SqsParameters must be specified for target: {id}."
        )));
    }
    if !deliver::is_supported(target) {
        return Err(validation(format!(
            "Parameter {arn} is not valid. Reason: The supported targets are functions, queues, topics, \
             buses, API destinations, log groups, Kinesis streams, Firehose streams, state machines and APIs."
        )));
    }
    if BusName::from_arn(arn).as_ref() == Some(bus) {
        let text = "Source EventBus and Target EventBus must not be the same.";
        return Err(validation(text));
    }
    if Arn::parts(arn).service == "logs" {
        check_group(cx, bus, arn).await?;
    }
    if deliver::needs_role(target) && target.role_arn.is_none() {
        return Err(validation(format!("RoleArn is required for target {arn}.")));
    }
    let queue = target
        .dead_letter_config
        .as_ref()
        .and_then(|one| one.arn.as_deref());
    let mut all = [arn].into_iter().chain(queue);
    all.try_for_each(|arn| hearth_kit::Target::new(arn).check_configurer(cx))
}

/// Changes the targets of a rule.
async fn change<R>(
    cx: &Context,
    bus: Option<&str>,
    rule: &str,
    forces: Option<bool>,
    change: impl Fn(&mut Vec<Target>) -> Result<R, Error>,
) -> Result<R, Error> {
    let bus = BusName::from_request(cx, bus);
    let home = bus.owner_context(cx);
    let name = document(&bus.name, rule);
    let changed = home.update(&name, |found: &mut StoredDocument<Rule>| {
        rules::check_manager(cx, &found.value, forces)?;
        change(&mut found.value.targets)
    });
    match changed.await? {
        Some(result) => Ok(result),
        None => {
            buses::find(&home, &bus).await?;
            Err(rules::missing(&bus.name, rule))
        }
    }
}

pub(crate) async fn put_targets(
    cx: &Context,
    input: PutTargetsRequest,
) -> Result<PutTargetsResponse, Error> {
    let added = input.targets;
    let bus = BusName::from_request(cx, input.event_bus_name.as_deref());
    for target in &added {
        check(cx, &bus, target).await?;
    }
    change(
        cx,
        input.event_bus_name.as_deref(),
        input.rule.as_str(),
        None,
        |targets| {
            for target in &added {
                match targets.iter_mut().find(|old| old.id == target.id) {
                    Some(old) => old.clone_from(target),
                    None => targets.push(target.clone()),
                }
            }
            if targets.len() > TARGETS_MAX {
                let text = "The requested resource exceeds the maximum number allowed.";
                return Err(Error::new(codes::LIMIT_EXCEEDED, text));
            }
            Ok(())
        },
    )
    .await?;
    Ok(PutTargetsResponse {
        failed_entry_count: Some(0),
        failed_entries: Some(Vec::new()),
    })
}

pub(crate) async fn remove_targets(
    cx: &Context,
    input: RemoveTargetsRequest,
) -> Result<RemoveTargetsResponse, Error> {
    let ids = input.ids;
    let missing = change(
        cx,
        input.event_bus_name.as_deref(),
        input.rule.as_str(),
        input.force,
        |targets| {
            let is = |target: &Target, id: &String| target.id == *id;
            let missing = ids
                .iter()
                .filter(|id| !targets.iter().any(|target| is(target, id)));
            let missing: Vec<String> = missing.cloned().collect();
            targets.retain(|target| !ids.iter().any(|id| is(target, id)));
            Ok(missing)
        },
    );
    let failed = missing
        .await?
        .into_iter()
        .map(|id| RemoveTargetsResultEntry {
            error_message: Some(format!("Target {id} does not exist on the rule.")),
            error_code: Some("ResourceNotFoundException".to_owned()),
            target_id: Some(id),
        });
    let failed: Vec<_> = failed.collect();
    Ok(RemoveTargetsResponse {
        failed_entry_count: i32::try_from(failed.len()).ok(),
        failed_entries: Some(failed),
    })
}

pub(crate) async fn list_targets_by_rule(
    cx: &Context,
    input: ListTargetsByRuleRequest,
) -> Result<ListTargetsByRuleResponse, Error> {
    let bus = BusName::from_request(cx, input.event_bus_name.as_deref());
    let found = rules::find(&bus.owner_context(cx), &bus, &input.rule).await?;
    let after = after(input.next_token.as_deref())?;
    let mut rest = found.value.targets;
    let position = rest
        .iter()
        .position(|target| Some(&target.id) == after.as_ref());
    rest.drain(..position.map_or(0, |position| position + 1));
    let limit = limit(input.limit);
    let more = rest.len() > limit;
    rest.truncate(limit);
    let last = rest
        .last()
        .filter(|_| more)
        .map(|target| target.id.as_str());
    Ok(ListTargetsByRuleResponse {
        next_token: last.map(hearth_kit::page::token),
        targets: Some(rest),
    })
}
