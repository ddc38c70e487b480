//! The metrics of topics in CloudWatch. Source:
//! <https://docs.aws.amazon.com/sns/latest/dg/sns-monitoring-using-cloudwatch.html>

use hearth_core::Arn;
use hearth_core::usage::items::{TOPIC_MESSAGES, chunks};
use hearth_kit::{Context, MetricScope};

/// Records metrics for a topic of the context's account. Each has a name, a unit and a value.
pub(crate) fn count(home: &Context, topic_arn: &str, values: &[(&str, &str, f64)]) {
    let name = Arn::parts(topic_arn).resource;
    let counted = MetricScope {
        namespace: "AWS/SNS",
        dimensions: &[&[("TopicName", name)]],
    };
    home.count(home.account(), counted, values);
}

/// Records the usage of a message of the given size for billing.
pub(crate) fn record_usage(home: &Context, topic_arn: &str, bytes: usize) {
    let name = Arn::parts(topic_arn).resource;
    let topic = format!("sns:{name}");
    home.record_usage(home.account(), TOPIC_MESSAGES, &topic, chunks(bytes));
}
