//! The metrics of rules in CloudWatch. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-monitoring.html>

use hearth_kit::{Context, MetricScope};

use crate::names::DEFAULT;

/// Increments metrics for a rule. `document` is the name of the rule's document, and `names` are
/// the metric names.
pub(crate) fn count(cx: &Context, document: &str, names: &[&str]) {
    let (bus, rule) = document.rsplit_once('/').unwrap_or((DEFAULT, document));
    let dimensions = [("EventBusName", bus), ("RuleName", rule)];
    let counted = MetricScope {
        namespace: "AWS/Events",
        dimensions: &[&dimensions[1..], &dimensions[..]],
    };
    for name in names {
        cx.count(cx.account(), counted, &[(*name, "Count", 1.0)]);
    }
}
