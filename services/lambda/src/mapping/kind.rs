//! Kinds of event sources: the fields that each kind accepts, their defaults, and AWS's messages
//! for rejected fields.

use std::collections::BTreeMap;

use hearth_core::Arn;
use hearth_core::error::Result;
use serde_json::{Value, json};

use super::{Filters, ModelFields, invalid};

/// The maximum number of filters per mapping. "You can define up to five different filters ... you
/// can request a quota increase for up to 10".
const FILTERS_MAX: usize = 10;

/// The default batching window of broker mappings, in milliseconds: "For Amazon MSK, self-managed
/// Apache Kafka, Amazon MQ ... the default batching window is 500 ms".
pub(super) const BROKER_WAIT_MS: u64 = 500;

pub(super) const MANAGED_KAFKA: &str = "AmazonManagedKafkaEventSourceConfig";
pub(super) const SELF_MANAGED_KAFKA: &str = "SelfManagedKafkaEventSourceConfig";

/// The request fields that are specific to mappings of streams.
const OF_STREAMS: [&str; 6] = [
    "ParallelizationFactor",
    "StartingPosition",
    "MaximumRecordAgeInSeconds",
    "BisectBatchOnFunctionError",
    "MaximumRetryAttempts",
    "TumblingWindowInSeconds",
];

/// The kind of source that a mapping reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceKind {
    /// An SQS queue.
    Sqs {
        /// Whether it is a FIFO queue.
        fifo: bool,
    },
    /// A Kinesis stream or a consumer of one.
    Kinesis,
    /// The stream of a DynamoDB table.
    DynamoDb,
    /// A Kafka cluster that AWS manages.
    ManagedKafka,
    /// A self-managed Kafka cluster.
    SelfManagedKafka,
    /// A broker of Amazon MQ.
    Mq,
    /// A cluster of Amazon DocumentDB.
    DocumentDb,
}

impl SourceKind {
    /// Determines a source's kind from its ARN, or from the fields for a self-managed cluster.
    pub(super) fn from_source(arn: Option<&str>, members: &ModelFields) -> Result<Self> {
        if members.has("SelfManagedEventSource") {
            if !members.has("SourceAccessConfigurations") {
                return Err(invalid(
                    "Required 'sourceAccessConfigurations' parameter is missing.",
                ));
            }
            return Ok(Self::SelfManagedKafka);
        }
        let unknown = || invalid("Unrecognized event source.");
        let arn = arn.ok_or_else(unknown)?;
        match Arn::parts(arn).service {
            "sqs" => Ok(Self::Sqs {
                fifo: arn.ends_with(".fifo"),
            }),
            "kinesis" => Ok(Self::Kinesis),
            "dynamodb" => Ok(Self::DynamoDb),
            "kafka" => Ok(Self::ManagedKafka),
            "mq" => Ok(Self::Mq),
            "rds" => Ok(Self::DocumentDb),
            _ => Err(unknown()),
        }
    }

    /// Returns the human-readable name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sqs { .. } => "Amazon SQS",
            Self::Kinesis => "Amazon Kinesis",
            Self::DynamoDb => "Amazon DynamoDB Streams",
            Self::ManagedKafka => "Amazon MSK",
            Self::SelfManagedKafka => "self-managed Apache Kafka",
            Self::Mq => "Amazon MQ",
            Self::DocumentDb => "Amazon DocumentDB",
        }
    }

    fn is_stream(self) -> bool {
        matches!(self, Self::Kinesis | Self::DynamoDb)
    }

    /// Whether events that failed can be sent to a destination.
    pub(super) fn supports_failure_destination(self) -> bool {
        self.is_stream() || self.is_kafka()
    }

    /// Whether the source is a topic of Apache Kafka.
    pub fn is_kafka(self) -> bool {
        matches!(self, Self::ManagedKafka | Self::SelfManagedKafka)
    }

    /// Returns the `LastProcessingResult` that a mapping shows before its first batch. Mappings of
    /// SQS queues show none.
    pub fn last_result(self) -> Option<&'static str> {
        let is_queue = matches!(self, Self::Sqs { .. });
        (!is_queue).then_some("No records processed")
    }

    /// Returns the reason for a mapping's state after a user's request.
    pub fn user_reason(self) -> &'static str {
        match self {
            Self::Sqs { .. } | Self::Mq | Self::ManagedKafka | Self::SelfManagedKafka => {
                "USER_INITIATED"
            }
            Self::Kinesis | Self::DynamoDb | Self::DocumentDb => "User action",
        }
    }

    /// Returns the default values of fields that were not sent.
    pub(super) fn defaults(self) -> ModelFields {
        let mut members = ModelFields::default();
        let mut all = |values: &[(&str, Value)]| {
            for (name, value) in values {
                members.put(name, Some(value));
            }
        };
        match self {
            Self::Sqs { .. } => all(&[
                ("BatchSize", json!(10)),
                ("MaximumBatchingWindowInSeconds", json!(0)),
                ("FunctionResponseTypes", json!([])),
            ]),
            Self::Kinesis | Self::DynamoDb => all(&[
                ("BatchSize", json!(100)),
                ("MaximumBatchingWindowInSeconds", json!(0)),
                ("FunctionResponseTypes", json!([])),
                ("ParallelizationFactor", json!(1)),
                ("DestinationConfig", json!({"OnFailure": {}})),
                ("MaximumRecordAgeInSeconds", json!(-1)),
                ("BisectBatchOnFunctionError", json!(false)),
                ("MaximumRetryAttempts", json!(-1)),
                ("TumblingWindowInSeconds", json!(0)),
            ]),
            Self::ManagedKafka | Self::SelfManagedKafka => all(&[
                ("BatchSize", json!(100)),
                ("StartingPosition", json!("TRIM_HORIZON")),
                ("DestinationConfig", json!({"OnFailure": {}})),
            ]),
            Self::Mq | Self::DocumentDb => all(&[("BatchSize", json!(100))]),
        }
        members
    }

    /// Returns the name of the field that holds the consumer group of a Kafka cluster.
    pub(super) fn kafka_config(self) -> Option<&'static str> {
        match self {
            Self::ManagedKafka => Some(MANAGED_KAFKA),
            Self::SelfManagedKafka => Some(SELF_MANAGED_KAFKA),
            Self::Sqs { .. } | Self::Kinesis | Self::DynamoDb | Self::Mq | Self::DocumentDb => None,
        }
    }

    /// Names the consumer group of a Kafka cluster after the mapping's id, if no group was sent.
    /// "The identifier for the Kafka consumer group to join ... Defaults to a random UUID".
    pub(super) fn name_group(self, members: &mut ModelFields, id: &str) {
        let Some(config) = self.kafka_config() else {
            return;
        };
        let mut fields: serde_json::Map<String, Value> = members.get(config).unwrap_or_default();
        fields.entry("ConsumerGroupId").or_insert_with(|| json!(id));
        members.put(config, Some(fields));
    }

    /// Checks that this kind of source accepts the fields. The defaults must be set already.
    pub(super) fn check(self, members: &ModelFields) -> Result<()> {
        self.check_unsupported(members)?;
        self.check_batch(members)?;
        self.check_topic(members)?;
        check_filters(members)
    }

    /// Checks the Kafka topic that is the destination for failed events: "The destination topic
    /// name cannot be the same as any of your source topic names." AWS's text for this error is not
    /// known.
    fn check_topic(self, members: &ModelFields) -> Result<()> {
        let destinations: Value = members.get("DestinationConfig").unwrap_or_default();
        let to = destinations["OnFailure"]["Destination"].as_str();
        let Some(to) = to.and_then(|to| to.strip_prefix("kafka://")) else {
            return Ok(());
        };
        let topics: Vec<String> = members.get("Topics").unwrap_or_default();
        if self.is_kafka() && !topics.iter().any(|topic| topic == to) {
            return Ok(());
        }
        Err(invalid(
            "The destination must be another topic of the event source's own cluster.",
        ))
    }

    fn check_unsupported(self, members: &ModelFields) -> Result<()> {
        let unsupported = |name: &str| {
            let (first, rest) = name.split_at(1);
            let first = first.to_lowercase();
            Err(invalid(format!(
                "Unsupported '{first}{rest}' parameter for given event source mapping type."
            )))
        };
        let destinations: Option<Value> = members.get("DestinationConfig");
        if let Some(destinations) = destinations
            && (!self.supports_failure_destination() || destinations.get("OnSuccess").is_some())
        {
            return unsupported("DestinationConfig");
        }
        let is_foreign = |name: &&str| match *name {
            "StartingPosition" => matches!(self, Self::Sqs { .. } | Self::Mq),
            "ScalingConfig" => !matches!(self, Self::Sqs { .. }),
            "Topics" => !self.is_kafka(),
            "Queues" => self != Self::Mq,
            "DocumentDBEventSourceConfig" => self != Self::DocumentDb,
            MANAGED_KAFKA => self != Self::ManagedKafka,
            SELF_MANAGED_KAFKA => self != Self::SelfManagedKafka,
            "FunctionResponseTypes" => matches!(self, Self::Mq | Self::DocumentDb),
            "TumblingWindowInSeconds" | "ParallelizationFactor" => !self.is_stream(),
            name if OF_STREAMS.contains(&name) => !self.is_stream() && !self.is_kafka(),
            _ => false,
        };
        match members.names().find(is_foreign) {
            Some("StartingPosition") if matches!(self, Self::Sqs { .. }) => Err(invalid(
                "StartingPosition is not valid for SQS event sources.",
            )),
            Some(name) => unsupported(name),
            None => Ok(()),
        }
    }

    /// Checks that a new mapping has a valid starting position, if its source needs one.
    pub(super) fn check_position(self, members: &ModelFields, arn: Option<&str>) -> Result<()> {
        let position: Option<String> = members.get("StartingPosition");
        if !self.is_stream() && self != Self::DocumentDb {
            return Ok(());
        }
        match position.as_deref() {
            None => Err(invalid(
                "1 validation error detected: Value null at 'startingPosition' failed to satisfy constraint: Member must not be null.",
            )),
            Some("AT_TIMESTAMP") if self == Self::DynamoDb => {
                let arn = arn.unwrap_or_default();
                Err(invalid(format!(
                    "Unsupported starting position for arn type: {arn}"
                )))
            }
            Some("AT_TIMESTAMP") if !members.has("StartingPositionTimestamp") => Err(invalid(
                "StartingPositionTimestamp is required with the starting position AT_TIMESTAMP",
            )),
            Some(_) => Ok(()),
        }
    }

    fn check_batch(self, members: &ModelFields) -> Result<()> {
        let size: u32 = members.get("BatchSize").unwrap_or_default();
        let window: u32 = members
            .get("MaximumBatchingWindowInSeconds")
            .unwrap_or_default();
        // The maximum batch size depends on the poller mode: "For FIFO queues, the max is 10,000 if
        // the event source mapping uses provisioned mode."
        let pollers: Option<serde_json::Map<String, serde_json::Value>> =
            members.get("ProvisionedPollerConfig");
        let is_on_demand = pollers.is_none_or(|pollers| pollers.is_empty());
        match self {
            Self::Sqs { fifo: true } if is_on_demand && size > 10 => Err(invalid(
                "Batch size must be less than or equal to 10 for FIFO queues",
            )),
            Self::Sqs { fifo: true } if is_on_demand && window > 0 => {
                Err(invalid("Batching window is not supported for FIFO queues"))
            }
            Self::Sqs { .. } if size > 10 && window == 0 => Err(invalid(
                "Maximum batch window in seconds must be greater than 0 if maximum batch size is greater than 10",
            )),
            Self::Sqs { .. }
            | Self::Kinesis
            | Self::DynamoDb
            | Self::ManagedKafka
            | Self::SelfManagedKafka
            | Self::Mq
            | Self::DocumentDb => Ok(()),
        }
    }
}

fn check_filters(members: &ModelFields) -> Result<()> {
    let filters = Filters::from_fields(members);
    if filters.len() > FILTERS_MAX {
        return Err(invalid(format!(
            "A mapping has at most {FILTERS_MAX} filters."
        )));
    }
    if filters.are_valid() {
        Ok(())
    } else {
        Err(invalid("Invalid filter pattern definition."))
    }
}

/// Returns the servers of a self-managed cluster, each as `host:port`.
pub(super) fn servers(members: &ModelFields) -> Vec<String> {
    let source: Option<BTreeMap<String, BTreeMap<String, Vec<String>>>> =
        members.get("SelfManagedEventSource");
    let endpoints = source.and_then(|mut source| source.remove("Endpoints"));
    let servers = endpoints.and_then(|mut all| all.remove("KAFKA_BOOTSTRAP_SERVERS"));
    servers.unwrap_or_default()
}
