//! Table-driven tests of defaults, rejections and conflicts.

use super::*;
use serde_json::json;

const UUID: &str = "5d7b5dc5-7e3c-4b5e-8d4b-000000000001";
const QUEUE: &str = "arn:aws:sqs:us-east-1:123456789012:q";
const STREAM: &str = "arn:aws:kinesis:us-east-1:123456789012:stream/s";
const TABLE: &str = "arn:aws:dynamodb:us-east-1:123456789012:table/t/stream/x";

fn said(arn: Option<&str>, members: Value) -> MappingRequestFields {
    let mut said = MappingRequestFields {
        source_arn: arn.map(str::to_owned),
        ..MappingRequestFields::default()
    };
    for (name, value) in members.as_object().unwrap() {
        said.members.put(name, Some(value));
    }
    said
}

fn made(arn: Option<&str>, members: Value) -> Result<Mapping> {
    let function = "f".parse().unwrap();
    Mapping::new(UUID, &function, &said(arn, members), UnixMs(1))
}

fn refused(arn: Option<&str>, members: Value) -> String {
    made(arn, members).unwrap_err().message
}

fn members(mapping: &Mapping) -> Value {
    let all = mapping.members.0.iter();
    let read = |text: &String| serde_json::from_str::<Value>(text).unwrap();
    all.map(|(name, text)| (name.clone(), read(text)))
        .collect::<serde_json::Map<_, _>>()
        .into()
}

#[test]
fn missing_members_have_the_defaults_of_aws() {
    let queue = made(Some(QUEUE), json!({})).unwrap();
    assert_eq!(
        members(&queue),
        json!({"BatchSize": 10, "MaximumBatchingWindowInSeconds": 0, "FunctionResponseTypes": []})
    );
    assert!(queue.enabled);
    let stream = made(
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
    let kafka = made(None, own).unwrap();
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
        assert_eq!(refused(arn, members.clone()), text, "{arn:?} {members}");
    }
    assert!(made(Some(QUEUE), filter(r#"{"a":["b"]}"#)).is_ok());
    let larger = json!({"BatchSize": 11, "MaximumBatchingWindowInSeconds": 1});
    assert!(made(Some(QUEUE), larger).is_ok());
}

#[test]
fn an_update_changes_what_was_sent() {
    let stream = made(Some(STREAM), json!({"StartingPosition": "LATEST"})).unwrap();
    let mut update = said(None, json!({"BatchSize": 5}));
    update.enabled = Some(false);
    let updated = stream.updated(&update, UnixMs(2)).unwrap();
    assert_eq!(updated.members.get::<u32>("BatchSize"), Some(5));
    assert_eq!(updated.members.get::<i32>("MaximumRetryAttempts"), Some(-1));
    assert_eq!((updated.enabled, updated.last_modified), (false, UnixMs(2)));
    assert_eq!(updated.function, stream.function);
    let queue = made(Some(QUEUE), json!({})).unwrap();
    assert!(
        queue
            .updated(&said(None, json!({"BatchSize": 100})), UnixMs(2))
            .is_err()
    );
}

#[test]
fn an_update_leaves_the_consumer_group() {
    let config = "AmazonManagedKafkaEventSourceConfig";
    let cluster = "arn:aws:kafka:us-east-1:123456789012:cluster/c/1";
    let before = made(Some(cluster), json!({"Topics": ["t"]})).unwrap();
    let update = |sent: Value| {
        let mut update = said(None, json!({config: sent}));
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
    let queue = made(Some(QUEUE), json!({})).unwrap();
    assert_eq!(
        conflict(&queue, &queue).unwrap(),
        format!(
            "An event source mapping with SQS arn (\" {QUEUE} \") and function (\" f \") already exists. {rest}"
        )
    );
    let stream = made(Some(STREAM), json!({"StartingPosition": "LATEST"})).unwrap();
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
        made(None, own).unwrap()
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
            assert_eq!(error.code, crate::ErrorCode::ResourceInUse);
            let text = format!("Cannot {what} the event source mapping because it is in use.");
            assert_eq!(error.message, text);
        }
    }
}

#[test]
fn members_that_are_invalid_for_all_sources_are_rejected_first() {
    let check = |members: Value| said(None, members).check_common().map_err(|e| e.message);
    let rule = "arn:aws:events:us-east-1:123456789012:rule/r";
    let unknown = said(Some(rule), json!({})).check_common().unwrap_err();
    assert_eq!(
        unknown.message,
        format!("Unrecognized event source. Unsupported source arn : {rule}")
    );
    assert_eq!(said(Some(QUEUE), json!({})).check_common(), Ok(()));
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
        let rejected = said(Some(arn), json!({"DestinationConfig": members})).check_common();
        assert_eq!(rejected.unwrap_err().message, unsupported, "{arn}");
    }
    let nowhere = check(json!({"DestinationConfig": {"OnFailure": {}}})).unwrap_err();
    assert!(nowhere.starts_with("The Destination field"), "{nowhere}");
}

/// Messages that do not pass the filters are deleted from their queue.
#[test]
fn filters_with_a_comparison_that_nothing_meets_are_rejected() {
    let check = |comparison: &Value| {
        let pattern = json!({"$or": [{"a": [1]}, {"body": {"b": ["c", comparison]}}]});
        let criteria = json!({"Filters": [{"Pattern": pattern.to_string()}]});
        said(Some(QUEUE), json!({"FilterCriteria": criteria})).check_common()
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
    let before = made(broker, access).unwrap();
    // Some logins have no secret. They still count.
    let access = json!({"SourceAccessConfigurations": [login("new"), {"Type": "IAM_AUTH"}]});
    let after = before.updated(&said(None, access), UnixMs(2)).unwrap();
    let wanted = [
        ("BASIC_AUTH", "new"),
        ("IAM_AUTH", ""),
        ("VIRTUAL_HOST", "shop"),
    ];
    let wanted = wanted.map(|(kind, value)| (kind.to_owned(), value.to_owned()));
    assert_eq!(after.access(), wanted);
}

#[test]
fn documents_are_whole_unless_one_says_so() {
    let mut one = said(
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
    let mut other = said(Some(QUEUE), json!({}));
    other.apply_documentdb_defaults();
    assert_eq!(other, said(Some(QUEUE), json!({})));
}
