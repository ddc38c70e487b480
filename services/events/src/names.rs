//! The names and ARNs of buses and rules, and the ARNs that policies are evaluated for.

use hearth_core::Arn;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, Error};
use serde_json::{Map, Value};

use crate::not_found;

/// The bus that every account has.
pub(crate) const DEFAULT: &str = "default";

/// Identifies an event bus by its account and its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BusName {
    pub(crate) account: AccountId,
    pub(crate) name: String,
}

impl BusName {
    /// Returns the bus that a request names, by its name or its ARN. Without a name it is the
    /// default bus.
    pub(crate) fn from_request(cx: &Context, text: Option<&str>) -> Self {
        Self::from_name_or_arn(cx, text.unwrap_or(DEFAULT))
    }

    pub(crate) fn from_name_or_arn(cx: &Context, text: &str) -> Self {
        let own_account = || Self {
            account: cx.account().clone(),
            name: text.to_owned(),
        };
        Self::from_arn(text).unwrap_or_else(own_account)
    }

    /// Parses the ARN of a bus.
    pub(crate) fn from_arn(arn: &str) -> Option<Self> {
        let (account, resource) = split(arn)?;
        Some(Self {
            account: account.parse().ok()?,
            name: resource.strip_prefix("event-bus/")?.to_owned(),
        })
    }

    /// Returns the context of the bus's account.
    pub(crate) fn owner_context(&self, cx: &Context) -> Context {
        if self.account == *cx.account() {
            cx.clone()
        } else {
            cx.in_account(&self.account)
        }
    }

    pub(crate) fn missing(&self) -> Error {
        not_found(format!("Event bus {} does not exist.", self.name))
    }
}

/// Returns the account and the resource of an EventBridge ARN.
fn split(arn: &str) -> Option<(&str, &str)> {
    let arn = Arn::parse(arn).filter(|arn| arn.service == "events")?;
    Some((arn.account, arn.resource))
}

/// Returns the ARN of a bus of the context's account.
pub(crate) fn bus_arn(cx: &Context, name: &str) -> String {
    cx.arn("events", &format!("event-bus/{name}"))
}

/// Returns the name of a rule's document.
pub(crate) fn document(bus: &str, rule: &str) -> String {
    format!("{bus}/{rule}")
}

/// Returns the ARN of a rule. `document` is the name of its document.
pub(crate) fn rule_arn(cx: &Context, document: &str) -> String {
    let name = document.strip_prefix("default/").unwrap_or(document);
    cx.arn("events", &format!("rule/{name}"))
}

/// A reference to a bus or a rule, the two kinds of resources that have tags and permissions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BusOrRule {
    Bus(BusName),
    /// A rule by its bus and its name.
    Rule(BusName, String),
}

impl BusOrRule {
    /// Parses the ARN of a bus or a rule.
    pub(crate) fn from_arn(arn: &str) -> Option<Self> {
        if let Some(bus) = BusName::from_arn(arn) {
            return Some(Self::Bus(bus));
        }
        let (account, resource) = split(arn)?;
        let name = resource.strip_prefix("rule/")?;
        // Split at the last slash, because the names of partner buses contain slashes and rule
        // names do not.
        let (bus, rule) = name.rsplit_once('/').unwrap_or((DEFAULT, name));
        let bus = BusName {
            account: account.parse().ok()?,
            name: bus.to_owned(),
        };
        Some(Self::Rule(bus, rule.to_owned()))
    }

    /// Returns the bus or the rule that a request refers to.
    fn from_request(cx: &Context, operation: &str, members: &Map<String, Value>) -> Option<Self> {
        let text = |member: &str| members.get(member).and_then(Value::as_str);
        if let Some(arn) = text("ResourceARN") {
            return Self::from_arn(arn);
        }
        if operation.ends_with("EventBus") {
            return Some(Self::Bus(BusName::from_request(cx, text("Name"))));
        }
        let bus = BusName::from_request(cx, text("EventBusName"));
        let is_rule = operation.ends_with("Rule") || operation.ends_with("Targets");
        let rule = text("Rule").or_else(|| text("Name")).filter(|_| is_rule);
        match (rule, operation) {
            (Some(rule), _) => Some(Self::Rule(bus, rule.to_owned())),
            (None, "PutPermission" | "RemovePermission") => Some(Self::Bus(bus)),
            (None, _) => None,
        }
    }
}

/// The resources other than buses and rules that a request can name. Each entry has the request
/// member that holds the name, the operation names that it applies to, and the resource type in the
/// ARN.
const NAMED: [(&str, &[&str], &str); 4] = [
    ("ArchiveName", &[], "archive"),
    ("ReplayName", &[], "replay"),
    ("Name", &["Connection"], "connection"),
    ("Name", &["ApiDestination"], "api-destination"),
];

/// Returns the bus that a request refers to, and the ARN that the request is authorized against.
/// The ARN is `*` if the request names no single resource. The events of PutEvents are authorized
/// separately.
pub(crate) fn resource(
    cx: &Context,
    operation: &str,
    members: &Map<String, Value>,
) -> (BusName, String) {
    match BusOrRule::from_request(cx, operation, members) {
        Some(BusOrRule::Bus(bus)) => {
            let arn = bus_arn(&bus.owner_context(cx), &bus.name);
            return (bus, arn);
        }
        Some(BusOrRule::Rule(bus, rule)) => {
            let arn = rule_arn(&bus.owner_context(cx), &document(&bus.name, &rule));
            return (bus, arn);
        }
        None => {}
    }
    let text = |member: &str| members.get(member).and_then(Value::as_str);
    let arn = NAMED.iter().find_map(|(member, operations, kind)| {
        let is_of = operations.is_empty() || operations.iter().any(|one| operation.ends_with(one));
        let name = text(member).filter(|_| is_of)?;
        Some(cx.arn("events", &format!("{kind}/{name}")))
    });
    let bus = BusName::from_request(cx, text("EventBusName"));
    (bus, arn.unwrap_or_else(|| "*".to_owned()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hearth_kit::{Caller, InMemoryPlatform, Permissions, run};
    use parking_lot::Mutex;
    use serde_json::json;

    use super::*;

    #[test]
    fn permissions_are_checked_for_the_resource_that_a_request_changes() {
        let own_account: AccountId = "123456789012".parse().unwrap();
        let request: Arc<Mutex<Vec<(String, String, bool)>>> = Arc::default();
        let seen = Arc::clone(&request);
        let evaluator = move |question: &hearth_kit::AccessQuery<'_>| {
            let (action, resource) = (question.action.to_owned(), question.resource.to_owned());
            seen.lock().push((action, resource, question.is_own));
            Ok(())
        };
        let cx = Context {
            caller: Caller::service(&own_account, "test.amazonaws.com", "arn:aws:test"),
            permissions: Permissions::from_evaluator(evaluator),
            ..InMemoryPlatform::new(0).context(&own_account)
        };
        let arn = |account: &str, name: &str| format!("arn:aws:events:us-east-1:{account}:{name}");
        let (of_own, of_other) = (
            |name: &str| arn("123456789012", name),
            |name: &str| arn("111111111111", name),
        );
        let service = crate::service();
        for (operation, members, resource, is_own) in [
            // An `Entries` member must not change the resource of an operation other than
            // PutEvents.
            (
                "DeleteRule",
                json!({"Name": "r", "Entries": []}),
                of_own("rule/r"),
                true,
            ),
            (
                "PutTargets",
                json!({"Rule": "r", "EventBusName": of_other("event-bus/b")}),
                of_other("rule/b/r"),
                false,
            ),
            (
                "DescribeEventBus",
                json!({"Name": of_other("event-bus/b")}),
                of_other("event-bus/b"),
                false,
            ),
            (
                "DescribeEventBus",
                json!({}),
                of_own("event-bus/default"),
                true,
            ),
            (
                "TagResource",
                json!({"ResourceARN": of_other("rule/r")}),
                of_other("rule/r"),
                false,
            ),
            // Handlers ignore the region in an ARN, so an ARN with another region must not evade a
            // policy.
            (
                "UntagResource",
                json!({"ResourceARN": of_own("rule/b/r").replace("east", "west")}),
                of_own("rule/b/r"),
                true,
            ),
            ("ListRules", json!({}), "*".to_owned(), true),
        ] {
            let members = members.as_object().unwrap().clone().into();
            let known = service.model.operation(operation).unwrap();
            run(service.authorize(&cx, known, &members)).unwrap();
            let question = request.lock().pop();
            let expected = (format!("events:{operation}"), resource, is_own);
            assert_eq!(question, Some(expected), "{members:?}");
        }
    }
}
