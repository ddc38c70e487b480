//! The CloudWatch metrics of an event source mapping. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/monitoring-metrics-types.html>.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Filters, Mapping, SourceKind};

/// Something that a reader did. Numbers count records.
#[derive(Clone, Copy, Debug)]
pub enum Activity<'a> {
    /// A read succeeded. `bytes` is the size of the records that passed the filters.
    Polled {
        records: usize,
        filtered: usize,
        bytes: usize,
    },
    /// A read failed.
    PollFailed,
    /// An invocation starts.
    Invoked(usize),
    /// An invocation completed, and left some records unprocessed.
    Completed { failed: usize },
    /// Processed messages were deleted from their queue.
    Deleted(usize),
    /// Discarded records were reported to the on-failure destination.
    DeadLettered(usize),
    /// The on-failure destination could not be notified.
    DestinationFailed,
    /// Discarded records were reported to no destination.
    Dropped(usize),
    /// A Kafka partition was read at the offset `from`. Its next record gets the offset `end`.
    Fetched {
        partition: &'a str,
        from: i64,
        end: i64,
    },
    /// The stored position of a partition is now before the offset `next`.
    Committed { partition: &'a str, next: i64 },
    /// A position could not be stored.
    CommitFailed,
}

/// The setting that enables a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Group {
    /// Nothing. The metric belongs to the function.
    Function,
    /// `EventCount` in `MetricsConfig`.
    EventCount,
    /// `ErrorCount` in `MetricsConfig`, and a Kafka source.
    ErrorCount,
    /// `KafkaMetrics` in `MetricsConfig`, and a Kafka source.
    Kafka,
    /// `ProvisionedPollerConfig`.
    Pollers,
    /// `ProvisionedPollerConfig`, and a Kafka source.
    KafkaPollers,
}

/// A value of a metric in the namespace `AWS/Lambda`.
#[derive(Clone, Copy, Debug)]
pub struct MetricValue {
    pub name: &'static str,
    pub value: f64,
    group: Group,
}

impl MetricValue {
    /// Whether the metric has the dimension `FunctionName`, instead of `EventSourceMappingUUID`.
    pub fn is_of_function(&self) -> bool {
        self.group == Group::Function
    }

    /// Returns CloudWatch's unit.
    pub fn unit(&self) -> &'static str {
        match self.group {
            Group::KafkaPollers => "Bytes",
            _ => "Count",
        }
    }
}

impl Group {
    fn value(self, name: &'static str, value: usize) -> MetricValue {
        MetricValue {
            name,
            value: value as f64,
            group: self,
        }
    }
}

/// The offsets of a Kafka partition: the first one that is not committed, and its end.
#[derive(Clone, Copy, Debug)]
struct Offsets {
    next: i64,
    end: i64,
}

/// Returns the number of offsets from one to another, or zero if `to` is not later.
fn distance(from: i64, to: i64) -> usize {
    usize::try_from(to.saturating_sub(from)).unwrap_or(0)
}

/// Converts the activity of a mapping's reader to metric values.
#[derive(Debug)]
pub struct MappingMetrics {
    groups: Vec<Group>,
    has_filters: bool,
    /// The partitions of the topic. Other sources have none.
    partitions: BTreeMap<String, Offsets>,
}

impl MappingMetrics {
    /// Returns the metrics that a mapping has enabled.
    pub fn new(mapping: &Mapping) -> Self {
        let members = &mapping.members;
        let config: Value = members.get("MetricsConfig").unwrap_or_default();
        let kind = mapping.kind();
        let is_kafka = kind.as_ref().is_ok_and(|kind| kind.is_kafka());
        let has = |group: &str| {
            config["Metrics"]
                .as_array()
                .is_some_and(|all| all.contains(&Value::from(group)))
        };
        let pollers: Value = members.get("ProvisionedPollerConfig").unwrap_or_default();
        let has_pollers = pollers.as_object().is_some_and(|all| !all.is_empty());
        let groups = [
            (Group::Function, true),
            (
                Group::EventCount,
                has("EventCount") && !matches!(kind, Ok(SourceKind::Mq)),
            ),
            (Group::ErrorCount, has("ErrorCount") && is_kafka),
            (Group::Kafka, has("KafkaMetrics") && is_kafka),
            (Group::Pollers, has_pollers),
            (Group::KafkaPollers, has_pollers && is_kafka),
        ];
        let groups = groups.into_iter().filter(|(_, is_enabled)| *is_enabled);
        Self {
            groups: groups.map(|(group, _)| group).collect(),
            has_filters: !Filters::from_fields(members).is_empty(),
            partitions: BTreeMap::new(),
        }
    }

    /// Returns the values that an activity adds to the enabled metrics.
    pub fn observe(&mut self, activity: Activity<'_>) -> Vec<MetricValue> {
        let event = |name, count| Group::EventCount.value(name, count);
        let error = |name| Group::ErrorCount.value(name, 1);
        let mut values = match activity {
            Activity::Polled {
                records,
                filtered,
                bytes,
            } => {
                let mut values = vec![
                    event("PolledEventCount", records),
                    // One gateway reads each mapping.
                    Group::Pollers.value("ProvisionedPollers", 1),
                    Group::KafkaPollers.value("EventPollerThroughputInBytes", bytes),
                ];
                if self.has_filters && records > 0 {
                    values.push(event("FilteredOutEventCount", filtered));
                }
                values
            }
            Activity::PollFailed => vec![error("PollingErrorCount")],
            Activity::Invoked(records) => vec![event("InvokedEventCount", records)],
            Activity::Completed { failed } => {
                // A reader that retries a batch may not fetch, so the lag is reported here too.
                let mut values = self.lags();
                values.push(event("FailedInvokeEventCount", failed));
                values.extend((failed > 0).then(|| error("InvokeErrorCount")));
                values
            }
            Activity::Deleted(records) => vec![event("DeletedEventCount", records)],
            Activity::DeadLettered(records) => {
                vec![event("OnFailureDestinationDeliveredEventCount", records)]
            }
            Activity::DestinationFailed => vec![
                Group::Function.value("DestinationDeliveryFailures", 1),
                error("OnFailureDestinationDeliveryErrorCount"),
            ],
            Activity::Dropped(records) => vec![event("DroppedEventCount", records)],
            Activity::Fetched {
                partition,
                from,
                end,
            } => {
                let offsets = self.partitions.entry(partition.to_owned());
                offsets.or_insert(Offsets { next: from, end }).end = end;
                self.lags()
            }
            Activity::Committed { partition, next } => {
                let offsets = self.partitions.get_mut(partition);
                let before = offsets.map(|offsets| std::mem::replace(&mut offsets.next, next));
                let mut values = self.lags();
                values.extend(
                    before.map(|before| event("CommittedEventCount", distance(before, next))),
                );
                values
            }
            Activity::CommitFailed => vec![error("CommitErrorCount")],
        };
        values.retain(|value| self.groups.contains(&value.group));
        values
    }

    fn lags(&self) -> Vec<MetricValue> {
        let lags = self
            .partitions
            .values()
            .map(|one| distance(one.next, one.end));
        let Some(max) = lags.clone().max() else {
            return Vec::new();
        };
        let sum: usize = lags.sum();
        vec![
            Group::Function.value("OffsetLag", sum),
            Group::Kafka.value("MaxOffsetLag", max),
            Group::Kafka.value("SumOffsetLag", sum),
        ]
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::ids::UnixMs;
    use serde_json::json;

    use super::*;
    use crate::mapping::MappingRequestFields;

    const QUEUE: &str = "arn:aws:sqs:eu-west-1:123456789012:q";
    const KAFKA: &str = "arn:aws:kafka:eu-west-1:123456789012:cluster/c/1";
    const POLLED: Activity<'_> = Activity::Polled {
        records: 3,
        filtered: 1,
        bytes: 9,
    };

    fn metrics(arn: &str, members: &Value) -> MappingMetrics {
        let fields = MappingRequestFields {
            source_arn: Some(QUEUE.to_owned()),
            ..MappingRequestFields::default()
        };
        let mut mapping = Mapping::new("id", &"f".parse().unwrap(), &fields, UnixMs(1)).unwrap();
        mapping.source_arn = Some(arn.to_owned());
        for (name, value) in members.as_object().unwrap() {
            mapping.members.put(name, Some(value));
        }
        MappingMetrics::new(&mapping)
    }

    fn observe(metrics: &mut MappingMetrics, activity: Activity<'_>) -> String {
        let values = metrics.observe(activity);
        let values = values
            .iter()
            .map(|one| format!("{}={}", one.name, one.value));
        values.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_mapping_has_only_the_metrics_that_it_enables() {
        assert_eq!(observe(&mut metrics(QUEUE, &json!({})), POLLED), "");
        let members = json!({
            "MetricsConfig": {"Metrics": ["EventCount", "ErrorCount"]},
            "FilterCriteria": {"Filters": [{"Pattern": r#"{"a":[1]}"#}]},
        });
        let mut queue = metrics(QUEUE, &members);
        for (activity, expected) in [
            (POLLED, "PolledEventCount=3 FilteredOutEventCount=1"),
            (Activity::Invoked(2), "InvokedEventCount=2"),
            (
                Activity::Completed { failed: 1 },
                "FailedInvokeEventCount=1",
            ),
            (Activity::Deleted(1), "DeletedEventCount=1"),
            (Activity::PollFailed, ""),
        ] {
            assert_eq!(observe(&mut queue, activity), expected);
        }
    }

    #[test]
    fn a_topic_has_errors_commits_and_lags() {
        let members = json!({
            "MetricsConfig": {"Metrics": ["EventCount", "ErrorCount", "KafkaMetrics"]},
            "ProvisionedPollerConfig": {"MinimumPollers": 1},
        });
        let mut topic = metrics(KAFKA, &members);
        let fetched = |partition, from, end| Activity::Fetched {
            partition,
            from,
            end,
        };
        for (activity, expected) in [
            (
                POLLED,
                "PolledEventCount=3 ProvisionedPollers=1 EventPollerThroughputInBytes=9",
            ),
            (Activity::PollFailed, "PollingErrorCount=1"),
            (Activity::CommitFailed, "CommitErrorCount=1"),
            (
                Activity::Completed { failed: 2 },
                "FailedInvokeEventCount=2 InvokeErrorCount=1",
            ),
            (
                Activity::DeadLettered(2),
                "OnFailureDestinationDeliveredEventCount=2",
            ),
            (
                Activity::DestinationFailed,
                "DestinationDeliveryFailures=1 OnFailureDestinationDeliveryErrorCount=1",
            ),
            (Activity::Dropped(2), "DroppedEventCount=2"),
            (
                fetched("t-0", 10, 15),
                "OffsetLag=5 MaxOffsetLag=5 SumOffsetLag=5",
            ),
            (
                fetched("t-1", 0, 2),
                "OffsetLag=7 MaxOffsetLag=5 SumOffsetLag=7",
            ),
            (
                fetched("t-0", 15, 16),
                "OffsetLag=8 MaxOffsetLag=6 SumOffsetLag=8",
            ),
            (
                Activity::Committed {
                    partition: "t-0",
                    next: 15,
                },
                "OffsetLag=3 MaxOffsetLag=2 SumOffsetLag=3 CommittedEventCount=5",
            ),
        ] {
            assert_eq!(observe(&mut topic, activity), expected);
        }
    }
}
