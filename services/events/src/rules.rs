//! Rules.

use hearth_kit::pattern::Pattern;
use hearth_kit::schedule::Schedule;
use hearth_kit::{Context, Error, Identity, NewDocument, StoredDocument, transact};

use crate::buses::TAGS;
use crate::documents::Rule;
use crate::model::{
    DeleteRuleRequest, DescribeRuleRequest, DescribeRuleResponse, DisableRuleRequest,
    EnableRuleRequest, ListRuleNamesByTargetRequest, ListRuleNamesByTargetResponse,
    ListRulesRequest, ListRulesResponse, PutRuleRequest, PutRuleResponse, Rule as ShownRule, codes,
};
use crate::names::{BusName, DEFAULT, document, rule_arn};
use crate::{after, buses, invalid_pattern, limit, not_found, validation};

/// The maximum number of rules per bus. AWS has a quota of 300, which it raises on request.
const RULES_MAX: u32 = 20_000;

pub(crate) fn missing(bus: &str, rule: &str) -> Error {
    not_found(format!("Rule {rule} does not exist on EventBus {bus}."))
}

/// Reads a rule of the context's account.
pub(crate) async fn find(
    home: &Context,
    bus: &BusName,
    rule: &str,
) -> Result<StoredDocument<Rule>, Error> {
    let found = home.get::<Rule>(&document(&bus.name, rule)).await?;
    if found.is_none() {
        buses::find(home, bus).await?;
    }
    found.ok_or_else(|| missing(&bus.name, rule))
}

/// Checks that a request may change a rule. A managed rule is protected, because it belongs to the
/// service that created it.
pub(crate) fn check_manager(cx: &Context, rule: &Rule, forces: Option<bool>) -> Result<(), Error> {
    let is_service = matches!(cx.caller.identity, Identity::Service { .. });
    match &rule.managed_by {
        Some(service) if !is_service && forces != Some(true) => {
            let text = format!("Rule is managed by {service} and can't be changed.");
            Err(Error::new(codes::MANAGED_RULE, text))
        }
        _ => Ok(()),
    }
}

/// Checks the pattern and the schedule of a request.
fn check(input: &PutRuleRequest, bus: &str) -> Result<(), Error> {
    let provided = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let (pattern, schedule) = (
        provided(&input.event_pattern),
        provided(&input.schedule_expression),
    );
    if pattern.is_none() && schedule.is_none() {
        return Err(validation(
            "Parameter(s) EventPattern or ScheduleExpression must be specified.",
        ));
    }
    if let Some(pattern) = pattern {
        Pattern::read(&pattern).map_err(invalid_pattern)?;
    }
    let Some(schedule) = schedule else {
        return Ok(());
    };
    if bus != DEFAULT {
        return Err(validation(
            "ScheduleExpression is supported only on the default event bus.",
        ));
    }
    match Schedule::parse(&schedule) {
        Some(Schedule::Rate(_) | Schedule::Cron(_)) => Ok(()),
        _ => Err(validation("Parameter ScheduleExpression is not valid.")),
    }
}

/// Creates a rule, or replaces the settings of one. Its targets are kept.
pub(crate) async fn put_rule(
    cx: &Context,
    input: PutRuleRequest,
) -> Result<PutRuleResponse, Error> {
    let bus = BusName::from_request(cx, input.event_bus_name.as_deref());
    check(&input, &bus.name)?;
    let home = &bus.owner_context(cx);
    let name = document(&bus.name, &input.name);
    let provided = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let rule = transact!(home, |plan| {
        buses::find(home, &bus).await?;
        let found = home.get::<Rule>(&name).await?;
        let old = found.as_ref().map(|found| &found.value);
        if let Some(old) = old {
            check_manager(cx, old, None)?;
        }
        let is_service = matches!(cx.caller.identity, Identity::Service { .. });
        let mut rule = Rule {
            pattern: provided(&input.event_pattern),
            schedule: provided(&input.schedule_expression),
            state: provided(&input.state).unwrap_or_else(|| "ENABLED".to_owned()),
            description: input.description.clone(),
            role: input.role_arn.clone(),
            managed_by: is_service.then(|| cx.caller.arn()),
            ticks: home.uuid(),
            since_ms: home.platform.unix_ms(),
            targets: old.map(|old| old.targets.clone()).unwrap_or_default(),
        };
        if let Some(old) = old.filter(|old| old.schedule == rule.schedule) {
            rule.ticks.clone_from(&old.ticks);
            rule.since_ms = old.since_ms;
        }
        match found {
            Some(mut found) => {
                found.value = rule.clone();
                plan.replace(&found)?;
            }
            None => {
                let full = "The requested resource exceeds the maximum number allowed.";
                let full = Error::new(codes::LIMIT_EXCEEDED, full);
                plan.require_fewer_than::<Rule>(&format!("{}/", bus.name), RULES_MAX, full);
                let tags = TAGS.create(input.tags.clone())?;
                plan.create(NewDocument::new(&name, &rule).with_tags(&tags))?;
            }
        }
        rule
    })?;
    home.set_timers(&name, &rule).await?;
    Ok(PutRuleResponse {
        rule_arn: Some(rule_arn(home, &name)),
    })
}

/// Enables or disables a rule.
async fn set_enabled(
    cx: &Context,
    bus: Option<String>,
    rule: String,
    state: &str,
) -> Result<(), Error> {
    let bus = BusName::from_request(cx, bus.as_deref());
    let home = &bus.owner_context(cx);
    let name = document(&bus.name, &rule);
    let changed = home.update(&name, |found: &mut StoredDocument<Rule>| {
        check_manager(cx, &found.value, None)?;
        if found.value.state != state {
            found.value.ticks = home.uuid();
            found.value.since_ms = home.platform.unix_ms();
        }
        state.clone_into(&mut found.value.state);
        Ok(found.value.clone())
    });
    match changed.await? {
        Some(rule) => home.set_timers(&name, &rule).await,
        None => {
            buses::find(home, &bus).await?;
            Err(missing(&bus.name, &rule))
        }
    }
}

pub(crate) async fn enable_rule(cx: &Context, input: EnableRuleRequest) -> Result<(), Error> {
    set_enabled(cx, input.event_bus_name, input.name, "ENABLED").await
}

pub(crate) async fn disable_rule(cx: &Context, input: DisableRuleRequest) -> Result<(), Error> {
    set_enabled(cx, input.event_bus_name, input.name, "DISABLED").await
}

/// Deletes a rule without targets. "If you call delete rule multiple times for the same rule, all
/// calls will succeed."
pub(crate) async fn delete_rule(cx: &Context, input: DeleteRuleRequest) -> Result<(), Error> {
    let bus = BusName::from_request(cx, input.event_bus_name.as_deref());
    let home = bus.owner_context(cx);
    buses::find(&home, &bus).await?;
    let name = document(&bus.name, &input.name);
    transact!(home, |plan| {
        let Some(found) = home.get::<Rule>(&name).await? else {
            return Ok(());
        };
        check_manager(cx, &found.value, input.force)?;
        if !found.value.targets.is_empty() {
            return Err(validation("Rule can't be deleted since it has targets."));
        }
        plan.delete(&found);
    })
}

/// Returns a rule in the list format.
fn show(home: &Context, found: StoredDocument<Rule>) -> ShownRule {
    let arn = Some(rule_arn(home, &found.name));
    let (bus, name) = found.name.rsplit_once('/').unwrap_or_default();
    let rule = found.value;
    ShownRule {
        name: Some(name.to_owned()),
        arn,
        event_pattern: rule.pattern,
        state: Some(rule.state),
        description: rule.description,
        schedule_expression: rule.schedule,
        role_arn: rule.role,
        managed_by: rule.managed_by,
        event_bus_name: Some(bus.to_owned()),
    }
}

pub(crate) async fn describe_rule(
    cx: &Context,
    input: DescribeRuleRequest,
) -> Result<DescribeRuleResponse, Error> {
    let bus = BusName::from_request(cx, input.event_bus_name.as_deref());
    let home = bus.owner_context(cx);
    let found = find(&home, &bus, &input.name).await?;
    let shown = show(&home, found);
    Ok(DescribeRuleResponse {
        name: shown.name,
        arn: shown.arn,
        event_pattern: shown.event_pattern,
        schedule_expression: shown.schedule_expression,
        state: shown.state,
        description: shown.description,
        role_arn: shown.role_arn,
        managed_by: shown.managed_by,
        event_bus_name: shown.event_bus_name,
        created_by: Some(home.account().as_str().to_owned()),
    })
}

pub(crate) async fn list_rules(
    cx: &Context,
    input: ListRulesRequest,
) -> Result<ListRulesResponse, Error> {
    let bus = BusName::from_request(cx, input.event_bus_name.as_deref());
    let home = bus.owner_context(cx);
    buses::find(&home, &bus).await?;
    let prefix = document(&bus.name, input.name_prefix.as_deref().unwrap_or_default());
    let (after, limit) = (after(input.next_token.as_deref())?, limit(input.limit));
    let take = |found| Some(show(&home, found));
    let (rules, next_token) = home.list(&prefix, after, limit, take).await?;
    Ok(ListRulesResponse {
        rules: Some(rules),
        next_token,
    })
}

pub(crate) async fn list_rule_names_by_target(
    cx: &Context,
    input: ListRuleNamesByTargetRequest,
) -> Result<ListRuleNamesByTargetResponse, Error> {
    let bus = BusName::from_request(cx, input.event_bus_name.as_deref());
    let home = bus.owner_context(cx);
    buses::find(&home, &bus).await?;
    let (after, limit) = (after(input.next_token.as_deref())?, limit(input.limit));
    let take = |found: StoredDocument<Rule>| {
        let mut targets = found.value.targets.iter();
        let has = targets.any(|target| target.arn == input.target_arn);
        has.then(|| found.name.rsplit('/').next().map(str::to_owned))?
    };
    let (names, next_token) = home
        .list(&document(&bus.name, ""), after, limit, take)
        .await?;
    Ok(ListRuleNamesByTargetResponse {
        rule_names: Some(names),
        next_token,
    })
}
