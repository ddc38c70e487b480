//! Converts the records of a batch to the events of a pipe. Unlike in a function's event, the
//! members of a Kinesis record are at the top level. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-pipes-event-source.html>.

use hearth_core::json::compact;
use hearth_kit::CallError;
use hearth_lambda::mapping::delivery::{RawObject, SourceBatch};
use serde_json::Value;
use serde_json::value::RawValue;

/// The maximum number of events in an enrichment's response: ten for each record of the largest
/// batch.
const ENRICHED_MAX: usize = 100_000;

/// One event of a batch from the pipe's source.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PipeEvent {
    /// The id with which a target reports that this event failed: "For Amazon SQS, this is the
    /// `messageId`. For Kinesis and DynamoDB, this is the `eventID`." RabbitMQ's events have none.
    pub(crate) id: Option<String>,
    pub(crate) json: String,
}

/// Returns one event for each record of a batch.
pub(crate) fn events(batch: &SourceBatch) -> Result<Vec<PipeEvent>, CallError> {
    let events = batch.records.iter().map(|one| event(one, &batch.shared));
    events.collect::<Result<Vec<_>, _>>().map_err(|_| {
        // The parser's error can quote the record.
        CallError::new("InternalFailure", "A record of the source is invalid.", 500)
    })
}

fn event(record: &[u8], shared: &[(&str, String)]) -> Result<PipeEvent, serde_json::Error> {
    let mut members: RawObject = serde_json::from_slice(record)?;
    members.flatten("kinesis")?;
    for (name, value) in shared {
        members.insert(name, &Value::from(value.as_str()));
    }
    let id = match members.get("messageId").or_else(|| members.get("eventID")) {
        Some(id) => Some(serde_json::from_str::<String>(id)?),
        None => members.get("offset").map(str::to_owned),
    };
    let json = members.to_string();
    Ok(PipeEvent { id, json })
}

/// Returns the events in an enrichment's response, each as JSON. "If you don't want to invoke the
/// target, return an empty response, such as `""`, `{}`, or `[]`."
pub(crate) fn enriched_events(response: &str) -> Result<Vec<String>, CallError> {
    let invalid = |text: &str| CallError::new("InvalidEnrichmentResponse", text, 400);
    let not_json = |_: serde_json::Error| invalid("The enrichment must return JSON.");
    if response.trim().is_empty() {
        return Ok(Vec::new());
    }
    let raw: &RawValue = serde_json::from_str(response).map_err(not_json)?;
    let json = compact(raw.get());
    if ["null", "\"\"", "{}"].contains(&json.as_str()) {
        return Ok(Vec::new());
    }
    if !json.starts_with('[') {
        return Ok(vec![json]);
    }
    let items: Vec<&RawValue> = serde_json::from_str(&json).map_err(not_json)?;
    if items.len() > ENRICHED_MAX {
        let text = format!("The enrichment must return at most {ENRICHED_MAX} events.");
        return Err(invalid(&text));
    }
    Ok(items.iter().map(|item| item.get().to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn events_are_flat_and_have_the_shared_members() {
        let read = |record: Value, shared: &[(&str, String)]| {
            let event = event(record.to_string().as_bytes(), shared).unwrap();
            let value: Value = serde_json::from_str(&event.json).unwrap();
            json!([event.id, value])
        };
        let message = json!({"messageId": "m", "body": "b"});
        assert_eq!(read(message.clone(), &[]), json!(["m", message]));
        let nested = json!({"eventID": "shard:7", "kinesis": {"sequenceNumber": "7"}});
        let flat = json!({"eventID": "shard:7", "sequenceNumber": "7"});
        assert_eq!(read(nested, &[]), json!(["shard:7", flat]));
        let shared = [("eventSourceKey", "k".to_owned())];
        let kafka = json!(["5", {"eventSourceKey": "k", "offset": 5}]);
        assert_eq!(read(json!({"offset": 5}), &shared), kafka);
        let rabbit = json!([null, {"eventSourceKey": "k", "data": "aGk="}]);
        assert_eq!(read(json!({"data": "aGk="}), &shared), rabbit);
        assert!(event(b"[]", &[]).is_err());
    }

    #[test]
    fn only_an_empty_response_of_an_enrichment_has_no_events() {
        for empty in ["", "null", "\"\"", "{ }", "[ ]"] {
            assert!(enriched_events(empty).unwrap().is_empty(), "{empty}");
        }
        let events = enriched_events(r#"[ {"a": "b \" c\\"}, 1 ]"#).unwrap();
        assert_eq!(events, [r#"{"a":"b \" c\\"}"#, "1"]);
        let dense = format!("[{}]", vec![r#"{"":0}"#; 50_000].join(","));
        assert_eq!(enriched_events(&dense).unwrap().len(), 50_000);
        assert!(enriched_events("[1").is_err());
    }
}
