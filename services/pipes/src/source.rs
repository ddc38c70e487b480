//! Converts the source of a pipe to a Lambda event source mapping. Pipes and mappings have the same
//! source settings under different names.

use hearth_core::Arn;
use hearth_core::ids::UnixMs;
use hearth_core::name::FunctionName;
use hearth_kit::Error;
use hearth_lambda::mapping::{Mapping, MappingRequestFields};
use serde_json::{Map, Value, json};

use crate::documents::PipeSettings;
use crate::invalid;
use crate::model::PipeSourceParameters;

/// The name prefix of a self-managed Kafka cluster.
const SELF_MANAGED: &str = "smk://";
/// The source settings that are fixed when a pipe is created. Update requests do not contain them,
/// so their old values are kept.
const FIXED: [&str; 8] = [
    "StartingPosition",
    "StartingPositionTimestamp",
    "TopicName",
    "QueueName",
    "ConsumerGroupID",
    "VirtualHost",
    "AdditionalBootstrapServers",
    "Credentials",
];
/// Pairs the name of each kind of credentials in a pipe with its name in an event source mapping.
const CREDENTIALS: [(&str, &str); 4] = [
    ("BasicAuth", "BASIC_AUTH"),
    ("SaslScram512Auth", "SASL_SCRAM_512_AUTH"),
    ("SaslScram256Auth", "SASL_SCRAM_256_AUTH"),
    ("ClientCertificateTlsAuth", "CLIENT_CERTIFICATE_TLS_AUTH"),
];

fn object(value: Option<impl serde::Serialize>) -> Map<String, Value> {
    match serde_json::to_value(value) {
        Ok(Value::Object(members)) => members,
        _ => Map::new(),
    }
}

/// Returns the mapping that reads the source of a pipe.
///
/// # Errors
/// The source cannot have these settings.
pub(crate) fn mapping(
    id: &str,
    name: &str,
    settings: &PipeSettings,
    enabled: bool,
) -> Result<Mapping, Error> {
    let rejected = |error: hearth_core::Error| invalid(error.message);
    // The mapping uses the pipe's name as its function name. Pipe names may contain dots and
    // function names may not, so dots are replaced.
    let function: FunctionName = name
        .replace('.', "-")
        .parse()
        .map_err(|_| invalid("The name of the pipe is invalid."))?;
    let mut fields = members(settings);
    fields.enabled = Some(enabled);
    fields.check_common().map_err(rejected)?;
    Mapping::new(id, &function, &fields, UnixMs(settings.created_ms)).map_err(rejected)
}

fn members(settings: &PipeSettings) -> MappingRequestFields {
    let mut fields = MappingRequestFields::default();
    let source = &settings.source;
    let mut all = object(settings.source_parameters.as_ref());
    let mut put = |name: &str, value: Value| fields.members.put(name, Some(value));
    if let Some(filters) = all.remove("FilterCriteria") {
        put("FilterCriteria", filters);
    }
    // After the filter criteria are removed, the only remaining member is the parameter object for
    // the kind of source.
    let parameters = all.into_iter().next().map(|(_, parameters)| parameters);
    let parameters = object(parameters);
    let mut access = Vec::new();
    for (name, value) in &parameters {
        let value = value.clone();
        match name.as_str() {
            "DeadLetterConfig" => {
                let target = json!({"OnFailure": {"Destination": value["Arn"]}});
                put("DestinationConfig", target);
            }
            "OnPartialBatchItemFailure" => put("BisectBatchOnFunctionError", true.into()),
            "TopicName" => put("Topics", json!([value])),
            "QueueName" => put("Queues", json!([value])),
            "ConsumerGroupID" => {
                let config = if source.starts_with(SELF_MANAGED) {
                    "SelfManagedKafkaEventSourceConfig"
                } else {
                    "AmazonManagedKafkaEventSourceConfig"
                };
                put(config, json!({ "ConsumerGroupId": value }));
            }
            "Credentials" => {
                let named = CREDENTIALS.iter();
                access.extend(named.filter_map(|(name, kind)| {
                    Some(json!({"Type": kind, "URI": value.get(name)?}))
                }));
            }
            "VirtualHost" => access.push(json!({"Type": "VIRTUAL_HOST", "URI": value})),
            "ServerRootCaCertificate" => {
                access.push(json!({"Type": "SERVER_ROOT_CA_CERTIFICATE", "URI": value}));
            }
            "AdditionalBootstrapServers" | "Vpc" => {}
            name => put(name, value),
        }
    }
    if let Some(server) = source.strip_prefix(SELF_MANAGED) {
        let mut servers = vec![json!(server)];
        let more = parameters.get("AdditionalBootstrapServers");
        servers.extend(
            more.and_then(Value::as_array)
                .into_iter()
                .flatten()
                .cloned(),
        );
        let endpoints = json!({"Endpoints": {"KAFKA_BOOTSTRAP_SERVERS": servers}});
        put("SelfManagedEventSource", endpoints);
        put("FunctionResponseTypes", json!(["ReportBatchItemFailures"]));
        put("SourceAccessConfigurations", access.into());
    } else {
        if !access.is_empty() {
            put("SourceAccessConfigurations", access.into());
        }
        let service = Arn::parts(source).service;
        if ["sqs", "kinesis", "dynamodb", "kafka"].contains(&service) {
            put("FunctionResponseTypes", json!(["ReportBatchItemFailures"]));
        }
        fields.source_arn = Some(source.clone());
    }
    fields
}

/// Returns the source parameters after an update. The parameter object for the kind of source is
/// replaced as a whole: "EventBridge updates the fields in these objects atomically as one and
/// overrides existing values."
pub(crate) fn updated(
    before: Option<&PipeSourceParameters>,
    update: Value,
) -> Result<PipeSourceParameters, Error> {
    let mut all = object(before);
    for (name, mut value) in object(Some(update)) {
        let old = all.get(&name).and_then(Value::as_object);
        if let (Some(old), Value::Object(new)) = (old, &mut value) {
            let fixed = FIXED.iter().filter_map(|name| old.get_key_value(*name));
            for (name, value) in fixed {
                new.entry(name).or_insert_with(|| value.clone());
            }
        }
        all.insert(name, value);
    }
    let read = hearth_aws_protocol::from_member(all.into());
    read.map_err(|error| invalid(error.to_string()))
}
