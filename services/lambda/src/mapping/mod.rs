//! Event source mappings, which send events from a source to a function. `kind` has the fields that
//! each kind of source accepts. `filter` has the filters, whose patterns are those of
//! `hearth_kit::pattern`. `step` has the states of a mapping.
//! `hearth_core::source_assignment` chooses the gateway that reads a
//! mapping. `queue` has the rules for the messages of a queue, `stream` those for the records of
//! streams and topics, `rabbit` those for the messages of RabbitMQ. `delivery` has the batches and
//! outcomes that readers exchange with functions and pipes. `metrics` has CloudWatch's metrics.
//! `visibility` decides when a delayed batch of a queue is kept invisible.

pub mod delivery;
mod filter;
mod kind;
pub mod metrics;
mod pipe;
pub mod queue;
pub mod rabbit;
mod step;
pub mod stream;
pub mod visibility;

use std::collections::BTreeMap;

pub use filter::Filters;
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::fields::ModelFields;
use hearth_core::ids::{AccountId, UnixMs};
use hearth_core::name::{FunctionName, Qualifier, function_arn};
use hearth_core::store::DocumentType;
pub use kind::SourceKind;
pub use pipe::Pipe;
use serde::{Deserialize, Serialize};
use serde_json::Value;
pub use step::MappingTransition;

const DESTINATIONS: &str = "DestinationConfig";
const ACCESS: &str = "SourceAccessConfigurations";

/// Copies the RabbitMQ virtual host from the mapping's previous fields `before`, because an update
/// cannot change it: "This property cannot be specified in an UpdateEventSourceMapping API call."
fn keep_virtual_host(fields: &mut ModelFields, before: &ModelFields) {
    let is_host = |one: &Value| one["Type"] == "VIRTUAL_HOST";
    let previous: Vec<Value> = before.get(ACCESS).unwrap_or_default();
    let mut all: Vec<Value> = fields.get(ACCESS).unwrap_or_default();
    all.retain(|one| !is_host(one));
    all.extend(previous.into_iter().filter(is_host));
    fields.put(ACCESS, Some(all));
}

/// An event source mapping.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mapping {
    /// The mapping's id, which is a UUID.
    pub id: String,
    /// The function that gets the events.
    pub function: FunctionName,
    /// The version or alias of the function.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qualifier: Option<Qualifier>,
    /// The ARN of the event source. It is `None` for a self-managed Kafka cluster, whose servers
    /// are listed in `members`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_arn: Option<String>,
    /// Whether the source is to be read.
    pub enabled: bool,
    /// All other settings of the mapping, keyed by their member names in AWS's API.
    pub members: ModelFields,
    /// Time of the last change.
    pub last_modified: UnixMs,
    /// The state transition that started at `last_modified`. It is `None` for a mapping that was
    /// created disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_step: Option<MappingTransition>,
    /// Creation time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub made: Option<UnixMs>,
}

impl DocumentType for Mapping {
    const KIND: &'static str = "lambda/event-source-mapping";
}

/// The fields of a request that creates or updates a mapping.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MappingRequestFields {
    /// The function with its version or alias, if the request names one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<(FunctionName, Option<Qualifier>)>,
    /// See [`Mapping::source_arn`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_arn: Option<String>,
    /// See [`Mapping::enabled`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// See [`Mapping::members`].
    #[serde(default)]
    pub members: ModelFields,
}

impl MappingRequestFields {
    /// Runs the checks that apply to every kind of source.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidParameterValue`], with AWS's message.
    pub fn check_common(&self) -> Result<()> {
        // Harmless: an update names no source, and an unknown ARN is rejected below.
        let kind = SourceKind::from_source(self.source_arn.as_deref(), &self.members).ok();
        if let Some(arn) = &self.source_arn
            && !self.members.has("SelfManagedEventSource")
            && kind.is_none()
        {
            return Err(invalid(format!(
                "Unrecognized event source. Unsupported source arn : {arn}"
            )));
        }
        self.check_destinations(kind)?;
        if !Filters::from_fields(&self.members).are_valid() {
            return Err(invalid("Invalid filter pattern definition."));
        }
        let age_s: Option<i64> = self.members.get("MaximumRecordAgeInSeconds");
        if age_s.is_some_and(|age| age != -1 && !(60..=604_800).contains(&age)) {
            return Err(invalid(
                "MaximumRecordAgeInSeconds must be either -1 (forever) or between 60 and 604800 (inclusive)",
            ));
        }
        let destinations: Option<Value> = self.members.get(DESTINATIONS);
        let on_failure = destinations.as_ref().and_then(|all| all.get("OnFailure"));
        if on_failure.is_some_and(|to| to.get("Destination").is_none()) {
            return Err(invalid(
                "The Destination field is required for an OnFailure configuration.",
            ));
        }
        Ok(())
    }

    /// Sets the defaults of a new DocumentDB mapping, where no value was sent.
    pub fn apply_documentdb_defaults(&mut self) {
        let name = "DocumentDBEventSourceConfig";
        let config: Option<serde_json::Map<String, Value>> = self.members.get(name);
        if let Some(mut config) = config {
            let full = config.entry("FullDocument");
            full.or_insert_with(|| Value::from("Default"));
            self.members.put(name, Some(config));
            let window = "MaximumBatchingWindowInSeconds";
            if !self.members.has(window) {
                self.members.put(window, Some(0));
            }
        }
    }

    /// Checks the destinations. `kind` is `None` if the source is unknown.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidParameterValue`], with AWS's message.
    pub fn check_destinations(&self, kind: Option<SourceKind>) -> Result<()> {
        let destinations: Option<Value> = self.members.get(DESTINATIONS);
        let is_rejected = destinations.is_some_and(|to| {
            to.get("OnSuccess").is_some()
                || kind.is_some_and(|kind| !kind.supports_failure_destination())
        });
        if is_rejected {
            return Err(invalid(
                "Unsupported DestinationConfig parameter for given event source mapping type.",
            ));
        }
        Ok(())
    }

    /// Whether an update has fields that can be checked only with the mapping's source.
    pub fn depends_on_source(&self) -> bool {
        let names = [kind::MANAGED_KAFKA, kind::SELF_MANAGED_KAFKA, DESTINATIONS];
        names.iter().any(|name| self.members.has(name))
    }

    /// Makes an update keep the mapping's Kafka consumer group, whether or not the update names it.
    ///
    /// "After creating a Kafka event source mapping with the consumer group ID specified, you
    /// cannot update this value."
    ///
    /// # Errors
    /// [`ErrorCode::InvalidParameterValue`] if the update names another group.
    pub fn keep_group(&mut self, before: &Mapping) -> Result<()> {
        type Config = serde_json::Map<String, Value>;
        let Some(name) = before.kind()?.kafka_config() else {
            return Ok(());
        };
        let Some(mut sent) = self.members.get::<Config>(name) else {
            return Ok(());
        };
        let had: Config = before.members.get(name).unwrap_or_default();
        for fixed in ["ConsumerGroupId", "ConsumptionMode"] {
            let Some(value) = had.get(fixed) else {
                continue;
            };
            if sent.get(fixed).is_some_and(|sent| sent != value) {
                return Err(invalid(format!(
                    "{fixed} cannot be changed after the event source mapping was created."
                )));
            }
            sent.insert(fixed.to_owned(), value.clone());
        }
        self.members.put(name, Some(sent));
        Ok(())
    }

    /// Returns the source kind of a new mapping. Rejects fields that the source does not accept.
    pub fn check_new(&self) -> Result<SourceKind> {
        let kind = SourceKind::from_source(self.source_arn.as_deref(), &self.members)?;
        kind.check_position(&self.members, self.source_arn.as_deref())?;
        kind.check(&kind.defaults().overridden_by(&self.members))?;
        Ok(kind)
    }
}

impl Mapping {
    /// Creates a new mapping from a request's fields, with the id that the caller generated.
    pub fn new(
        id: &str,
        function: &FunctionName,
        fields: &MappingRequestFields,
        at: UnixMs,
    ) -> Result<Self> {
        let kind = fields.check_new()?;
        let mut members = kind.defaults().overridden_by(&fields.members);
        kind.name_group(&mut members, id);
        let enabled = fields.enabled.unwrap_or(true);
        Ok(Self {
            id: id.to_owned(),
            function: function.clone(),
            qualifier: fields
                .function
                .as_ref()
                .and_then(|(_, qualifier)| qualifier.clone()),
            source_arn: fields.source_arn.clone(),
            enabled,
            members,
            last_modified: at,
            last_step: enabled.then_some(MappingTransition::Creating),
            made: Some(at),
        })
    }

    /// Returns the mapping updated with the fields that were sent.
    pub fn updated(&self, fields: &MappingRequestFields, at: UnixMs) -> Result<Self> {
        let kind = self.kind()?;
        let mut members = self.members.clone().overridden_by(&fields.members);
        if fields.members.has(ACCESS) {
            keep_virtual_host(&mut members, &self.members);
        }
        kind.check(&members)?;
        let (function, qualifier) = match &fields.function {
            Some((function, qualifier)) => (function.clone(), qualifier.clone()),
            None => (self.function.clone(), self.qualifier.clone()),
        };
        let next = Self {
            function,
            qualifier,
            enabled: fields.enabled.unwrap_or(self.enabled),
            members,
            last_modified: at,
            ..self.clone()
        };
        Ok(Self {
            last_step: Some(self.step_to(&next)),
            ..next
        })
    }

    /// Returns the kind of source that the mapping reads.
    pub fn kind(&self) -> Result<SourceKind> {
        SourceKind::from_source(self.source_arn.as_deref(), &self.members)
    }

    /// Returns the servers of a self-managed cluster of Apache Kafka, each as `host:port`.
    pub fn servers(&self) -> Vec<String> {
        kind::servers(&self.members)
    }

    /// Returns the mapping's source access configurations for connecting to a broker, without those
    /// for VPC networking. Each is a type and a value. The value is the ARN of a secret or a
    /// literal, and is empty for some types.
    pub fn access(&self) -> Vec<(String, String)> {
        let all: Option<Vec<BTreeMap<String, String>>> = self.members.get(ACCESS);
        let all = all.unwrap_or_default().into_iter();
        let access = all.map(|mut one| {
            let mut take = |name: &str| one.remove(name).unwrap_or_default();
            (take("Type"), take("URI"))
        });
        access
            .filter(|(kind, _)| !kind.starts_with("VPC_"))
            .collect()
    }

    /// Rejects the mapping `new`, with AWS's message, if it would send the same events to the same
    /// function as this mapping.
    pub fn check_not_duplicate(&self, new: &Self, region: &str, account: &AccountId) -> Result<()> {
        let is_same_function = (&self.function, &self.qualifier) == (&new.function, &new.qualifier);
        let (old_from, from) = (self.sources(), new.sources());
        if !is_same_function || !old_from.iter().any(|source| from.contains(source)) {
            return Ok(());
        }
        let (uuid, function) = (&self.id, &self.function);
        let arn = self.source_arn.as_deref().unwrap_or_default();
        let rest = format!("Please update or delete the existing mapping with UUID {uuid}");
        let text = match self.kind()? {
            SourceKind::Sqs { .. } => format!(
                "An event source mapping with SQS arn (\" {arn} \") and function (\" {function} \") already exists. {rest}"
            ),
            SourceKind::SelfManagedKafka | SourceKind::ManagedKafka => {
                let topics = |mapping: &Self| -> Vec<String> {
                    mapping.members.get("Topics").unwrap_or_default()
                };
                let (old, named) = (topics(self), topics(new));
                if !old.iter().any(|topic| named.contains(topic)) {
                    return Ok(());
                }
                let function = function_arn(region, account, function);
                format!(
                    "An event source mapping with event source (\"{}\"), function (\"{function}\"), topics (\"{}\") already exists. {rest}",
                    from.join(","),
                    named.join(",")
                )
            }
            SourceKind::Kinesis
            | SourceKind::DynamoDb
            | SourceKind::Mq
            | SourceKind::DocumentDb => format!(
                "The event source arn (\" {arn} \") and function (\" {function} \") provided mapping already exists. {rest}"
            ),
        };
        Err(Error::new(ErrorCode::ResourceConflict, text))
    }

    fn sources(&self) -> Vec<String> {
        match &self.source_arn {
            Some(arn) => vec![arn.clone()],
            None => kind::servers(&self.members),
        }
    }
}

/// Converts the bytes of a message header to the form in broker events: an array of signed numbers,
/// like Java's bytes.
pub fn header(bytes: &[u8]) -> Value {
    bytes.iter().map(|byte| byte.cast_signed()).collect()
}

/// Returns the ARN of a mapping.
pub fn mapping_arn(region: &str, account: &AccountId, id: &str) -> String {
    format!("arn:aws:lambda:{region}:{account}:event-source-mapping:{id}")
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidParameterValue, text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const UUID: &str = "5d7b5dc5-7e3c-4b5e-8d4b-000000000001";
    const QUEUE: &str = "arn:aws:sqs:us-east-1:123456789012:q";
    const STREAM: &str = "arn:aws:kinesis:us-east-1:123456789012:stream/s";
    const TABLE: &str = "arn:aws:dynamodb:us-east-1:123456789012:table/t/stream/x";

    fn request_fields(arn: Option<&str>, members: Value) -> MappingRequestFields {
        let mut fields = MappingRequestFields {
            source_arn: arn.map(str::to_owned),
            ..MappingRequestFields::default()
        };
        for (name, value) in members.as_object().unwrap() {
            fields.members.put(name, Some(value));
        }
        fields
    }

    fn create_mapping(arn: Option<&str>, members: Value) -> Result<Mapping> {
        let function = "f".parse().unwrap();
        Mapping::new(UUID, &function, &request_fields(arn, members), UnixMs(1))
    }

    fn rejection_of(arn: Option<&str>, members: Value) -> String {
        create_mapping(arn, members).unwrap_err().message
    }

    fn members(mapping: &Mapping) -> Value {
        let all = mapping.members.iter();
        let read = |text: &String| serde_json::from_str::<Value>(text).unwrap();
        all.map(|(name, text)| (name.clone(), read(text)))
            .collect::<serde_json::Map<_, _>>()
            .into()
    }

    #[test]
    fn missing_members_have_the_defaults_of_aws() {
        let queue = create_mapping(Some(QUEUE), json!({})).unwrap();
        assert_eq!(
            members(&queue),
            json!({"BatchSize": 10, "MaximumBatchingWindowInSeconds": 0, "FunctionResponseTypes": []})
        );
        assert!(queue.enabled);
        let stream = create_mapping(
            Some(STREAM),
            json!({"StartingPosition": "LATEST", "BatchSize": 7}),
        )
        .unwrap();
        assert_eq!(
            members(&stream),
            json!({
                "BatchSize": 7, "MaximumBatchingWindowInSeconds": 0, "FunctionResponseTypes": [], "ParallelizationFactor": 1,
                "DestinationConfig": {"OnFailure": {}}, "MaximumRecordAgeInSeconds": -1, "BisectBatchOnFunctionError": false,
                "MaximumRetryAttempts": -1, "TumblingWindowInSeconds": 0, "StartingPosition": "LATEST",
            })
        );
        let own = json!({
            "SelfManagedEventSource": {"Endpoints": {"KAFKA_BOOTSTRAP_SERVERS": ["k:9092"]}},
            "SourceAccessConfigurations": [], "Topics": ["t"],
        });
        let kafka = create_mapping(None, own).unwrap();
        assert_eq!(
            members(&kafka)["SelfManagedKafkaEventSourceConfig"],
            json!({"ConsumerGroupId": UUID})
        );
    }

    #[test]
    fn rejections_in_awss_words() {
        let batch = "Maximum batch window in seconds must be greater than 0 if maximum batch size is greater than 10";
        let destinations =
            "Unsupported 'destinationConfig' parameter for given event source mapping type.";
        let null = "1 validation error detected: Value null at 'startingPosition' failed to satisfy constraint: Member must not be null.";
        let filter = |pattern: &str| json!({"FilterCriteria": {"Filters": [{"Pattern": pattern}]}});
        for (arn, members, text) in [
            (None, json!({}), "Unrecognized event source."),
            (
                Some("arn:aws:s3:::b"),
                json!({}),
                "Unrecognized event source.",
            ),
            (
                None,
                json!({"SelfManagedEventSource": {}}),
                "Required 'sourceAccessConfigurations' parameter is missing.",
            ),
            (Some(STREAM), json!({}), null),
            (Some(TABLE), json!({}), null),
            (
                Some(TABLE),
                json!({"StartingPosition": "AT_TIMESTAMP"}),
                "Unsupported starting position for arn type: arn:aws:dynamodb:us-east-1:123456789012:table/t/stream/x",
            ),
            (Some(QUEUE), json!({"BatchSize": 11}), batch),
            (
                Some(QUEUE),
                json!({"DestinationConfig": {"OnFailure": {"Destination": "x"}}}),
                destinations,
            ),
            (
                Some(STREAM),
                json!({"StartingPosition": "LATEST", "DestinationConfig": {"OnSuccess": {"Destination": "x"}}}),
                destinations,
            ),
            (
                Some("arn:aws:kafka:us-east-1:123456789012:cluster/c/1"),
                json!({"Topics": ["t"], "DestinationConfig": {"OnFailure": {"Destination": "kafka://t"}}}),
                "The destination must be another topic of the event source's own cluster.",
            ),
            (
                Some(QUEUE),
                json!({"StartingPosition": "LATEST"}),
                "StartingPosition is not valid for SQS event sources.",
            ),
            (
                Some(QUEUE),
                json!({"ParallelizationFactor": 2}),
                "Unsupported 'parallelizationFactor' parameter for given event source mapping type.",
            ),
            (
                Some(QUEUE),
                filter(r#"{"a":"b"}"#),
                "Invalid filter pattern definition.",
            ),
            (
                Some(QUEUE),
                json!({"FilterCriteria": {"Filters": [{}]}}),
                "Invalid filter pattern definition.",
            ),
        ] {
            assert_eq!(
                rejection_of(arn, members.clone()),
                text,
                "{arn:?} {members}"
            );
        }
        assert!(create_mapping(Some(QUEUE), filter(r#"{"a":["b"]}"#)).is_ok());
        let larger = json!({"BatchSize": 11, "MaximumBatchingWindowInSeconds": 1});
        assert!(create_mapping(Some(QUEUE), larger).is_ok());
    }

    #[test]
    fn an_update_changes_what_was_sent() {
        let stream = create_mapping(Some(STREAM), json!({"StartingPosition": "LATEST"})).unwrap();
        let mut update = request_fields(None, json!({"BatchSize": 5}));
        update.enabled = Some(false);
        let updated = stream.updated(&update, UnixMs(2)).unwrap();
        assert_eq!(updated.members.get::<u32>("BatchSize"), Some(5));
        assert_eq!(updated.members.get::<i32>("MaximumRetryAttempts"), Some(-1));
        assert_eq!((updated.enabled, updated.last_modified), (false, UnixMs(2)));
        assert_eq!(updated.function, stream.function);
        let queue = create_mapping(Some(QUEUE), json!({})).unwrap();
        assert!(
            queue
                .updated(&request_fields(None, json!({"BatchSize": 100})), UnixMs(2))
                .is_err()
        );
    }

    #[test]
    fn an_update_leaves_the_consumer_group() {
        let config = "AmazonManagedKafkaEventSourceConfig";
        let cluster = "arn:aws:kafka:us-east-1:123456789012:cluster/c/1";
        let before = create_mapping(Some(cluster), json!({"Topics": ["t"]})).unwrap();
        let update = |sent: Value| {
            let mut update = request_fields(None, json!({config: sent}));
            assert!(update.depends_on_source());
            update.keep_group(&before)?;
            let after = before.updated(&update, UnixMs(2))?;
            Ok::<_, Error>(members(&after)[config].clone())
        };
        let registry = json!({"EventRecordFormat": "JSON"});
        assert_eq!(
            update(json!({"SchemaRegistryConfig": registry})).unwrap(),
            json!({"SchemaRegistryConfig": registry, "ConsumerGroupId": UUID})
        );
        assert!(update(json!({"ConsumerGroupId": UUID})).is_ok());
        assert!(update(json!({"ConsumerGroupId": "other"})).is_err());
    }

    #[test]
    fn the_same_events_go_to_a_function_once() {
        let account = "123456789012".parse().unwrap();
        let conflict = |old: &Mapping, new: &Mapping| {
            old.check_not_duplicate(new, "us-east-1", &account)
                .err()
                .map(|e| e.message)
        };
        let rest = format!("Please update or delete the existing mapping with UUID {UUID}");
        let queue = create_mapping(Some(QUEUE), json!({})).unwrap();
        assert_eq!(
            conflict(&queue, &queue).unwrap(),
            format!(
                "An event source mapping with SQS arn (\" {QUEUE} \") and function (\" f \") already exists. {rest}"
            )
        );
        let stream = create_mapping(Some(STREAM), json!({"StartingPosition": "LATEST"})).unwrap();
        assert_eq!(
            conflict(&stream, &stream).unwrap(),
            format!(
                "The event source arn (\" {STREAM} \") and function (\" f \") provided mapping already exists. {rest}"
            )
        );
        assert_eq!(conflict(&queue, &stream), None);
        let alias = Mapping {
            qualifier: Some(Qualifier::Alias("live".into())),
            ..queue.clone()
        };
        assert_eq!(conflict(&queue, &alias), None);
        let kafka = |topic: &str| {
            let own = json!({
                "SelfManagedEventSource": {"Endpoints": {"KAFKA_BOOTSTRAP_SERVERS": ["k:9092"]}},
                "SourceAccessConfigurations": [], "Topics": [topic],
            });
            create_mapping(None, own).unwrap()
        };
        assert_eq!(conflict(&kafka("a"), &kafka("b")), None);
        assert_eq!(
            conflict(&kafka("a"), &kafka("a")).unwrap(),
            format!(
                "An event source mapping with event source (\"k:9092\"), function (\"arn:aws:lambda:us-east-1:123456789012:function:f\"), topics (\"a\") already exists. {rest}"
            )
        );
    }

    /// Tests an update and a deletion in every state, and the end of each transition.
    #[test]
    fn a_mapping_takes_one_step_after_the_other() {
        let queue = MappingRequestFields {
            source_arn: Some("arn:aws:sqs:us-east-1:000000000000:q".into()),
            ..MappingRequestFields::default()
        };
        let now = UnixMs(1_000);
        let settled = Mapping::new("id", &"f".parse().unwrap(), &queue, UnixMs(1)).unwrap();
        let disabled = Mapping {
            enabled: false,
            ..settled.clone()
        };
        assert_eq!(settled.state(UnixMs(2)), "Creating");
        let states = (settled.state(now), disabled.state(now));
        assert_eq!(states, ("Enabled", "Disabled"));
        settled.check_settled("update", now).unwrap();
        disabled.check_settled("delete", now).unwrap();
        for (from, to, step) in [
            (&settled, &disabled, MappingTransition::Disabling),
            (&disabled, &settled, MappingTransition::Enabling),
            (&settled, &settled, MappingTransition::Updating),
            (&disabled, &disabled, MappingTransition::Updating),
        ] {
            assert_eq!(from.step_to(to), step);
        }
        use MappingTransition::{Creating, Deleting, Disabling, Enabling, Updating};
        for step in [Creating, Enabling, Disabling, Updating, Deleting] {
            let busy = Mapping {
                last_step: Some(step),
                last_modified: now,
                ..settled.clone()
            };
            assert_eq!(busy.state(now), format!("{step:?}"));
            for what in ["update", "delete"] {
                let error = busy.check_settled(what, now).unwrap_err();
                assert_eq!(error.code, hearth_core::ErrorCode::ResourceInUse);
                let text = format!("Cannot {what} the event source mapping because it is in use.");
                assert_eq!(error.message, text);
            }
        }
    }

    #[test]
    fn members_that_are_invalid_for_all_sources_are_rejected_first() {
        let check = |members: Value| {
            request_fields(None, members)
                .check_common()
                .map_err(|e| e.message)
        };
        let rule = "arn:aws:events:us-east-1:123456789012:rule/r";
        let unknown = request_fields(Some(rule), json!({}))
            .check_common()
            .unwrap_err();
        assert_eq!(
            unknown.message,
            format!("Unrecognized event source. Unsupported source arn : {rule}")
        );
        assert_eq!(
            request_fields(Some(QUEUE), json!({})).check_common(),
            Ok(())
        );
        for good in [
            json!({}),
            json!({"MaximumRecordAgeInSeconds": -1}),
            json!({"MaximumRecordAgeInSeconds": 60, "DestinationConfig": {"OnFailure": {"Destination": ""}}}),
            json!({"DestinationConfig": {}}),
        ] {
            assert_eq!(check(good), Ok(()));
        }
        let age = check(json!({"MaximumRecordAgeInSeconds": 59})).unwrap_err();
        assert!(
            age.starts_with("MaximumRecordAgeInSeconds must be"),
            "{age}"
        );
        let unsupported =
            "Unsupported DestinationConfig parameter for given event source mapping type.";
        let target = json!({"Destination": QUEUE});
        for (arn, members) in [
            (STREAM, json!({"OnSuccess": target})),
            (QUEUE, json!({"OnSuccess": target})),
            (QUEUE, json!({"OnFailure": target})),
        ] {
            let rejected =
                request_fields(Some(arn), json!({"DestinationConfig": members})).check_common();
            assert_eq!(rejected.unwrap_err().message, unsupported, "{arn}");
        }
        let nowhere = check(json!({"DestinationConfig": {"OnFailure": {}}})).unwrap_err();
        assert!(nowhere.starts_with("The Destination field"), "{nowhere}");
    }

    /// A filter that can never match must be rejected, because messages that do not pass the
    /// filters are deleted from their queue.
    #[test]
    fn filters_with_a_comparison_that_nothing_meets_are_rejected() {
        let check = |comparison: &Value| {
            let pattern = json!({"$or": [{"a": [1]}, {"body": {"b": ["c", comparison]}}]});
            let criteria = json!({"Filters": [{"Pattern": pattern.to_string()}]});
            request_fields(Some(QUEUE), json!({"FilterCriteria": criteria})).check_common()
        };
        for good in [
            json!({"prefix": "A"}),
            json!({"suffix": {"equals-ignore-case": "A"}}),
            json!({"cidr": "10.0.0.0/8"}),
            json!({"numeric": ["<", 5]}),
            json!({"numeric": [">", 0, "<=", 5]}),
            json!({"anything-but": {"prefix": "a"}}),
        ] {
            assert_eq!(check(&good), Ok(()), "{good}");
        }
        for bad in [
            json!({"prefix": {"suffix": "a"}}),
            json!({"cidr": "10.0.0/8"}),
            json!({"numeric": [">", 5, "<", 0]}),
        ] {
            let rejected = check(&bad).unwrap_err().message;
            assert_eq!(rejected, "Invalid filter pattern definition.", "{bad}");
        }
    }

    #[test]
    fn an_update_of_the_login_keeps_the_virtual_host() {
        let broker = Some("arn:aws:mq:us-east-1:123456789012:broker:b:b-1");
        let host = json!({"Type": "VIRTUAL_HOST", "URI": "shop"});
        let login = |secret: &str| json!({"Type": "BASIC_AUTH", "URI": secret});
        let vpc = json!({"Type": "VPC_SUBNET", "URI": "subnet:s"});
        let access = json!({"SourceAccessConfigurations": [host, login("old"), vpc]});
        let before = create_mapping(broker, access).unwrap();
        // Some authentication types, such as `IAM_AUTH`, have no secret. They must be kept like the
        // others.
        let access = json!({"SourceAccessConfigurations": [login("new"), {"Type": "IAM_AUTH"}]});
        let after = before
            .updated(&request_fields(None, access), UnixMs(2))
            .unwrap();
        let expected = [
            ("BASIC_AUTH", "new"),
            ("IAM_AUTH", ""),
            ("VIRTUAL_HOST", "shop"),
        ];
        let expected = expected.map(|(kind, value)| (kind.to_owned(), value.to_owned()));
        assert_eq!(after.access(), expected);
    }

    #[test]
    fn documents_are_whole_unless_one_says_so() {
        let mut one = request_fields(
            None,
            json!({"DocumentDBEventSourceConfig": {"DatabaseName": "d"}}),
        );
        one.apply_documentdb_defaults();
        let config: Value = one.members.get("DocumentDBEventSourceConfig").unwrap();
        assert_eq!(
            config,
            json!({"DatabaseName": "d", "FullDocument": "Default"})
        );
        assert!(one.members.has("MaximumBatchingWindowInSeconds"));
        let mut other = request_fields(Some(QUEUE), json!({}));
        other.apply_documentdb_defaults();
        assert_eq!(other, request_fields(Some(QUEUE), json!({})));
    }
}
