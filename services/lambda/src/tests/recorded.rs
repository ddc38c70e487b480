//! Tests of routing and decoding with requests that botocore serialized.
//! `crates/aws-protocol/vectors/record_requests.py` recorded one for every operation.

use std::collections::BTreeMap;

use http::Request;
use serde::Deserialize;

use super::*;

#[derive(Deserialize)]
struct BotocoreRequest {
    requests: Vec<RecordedRequest>,
}

#[derive(Deserialize)]
struct RecordedRequest {
    operation: String,
    method: String,
    url: String,
    headers: BTreeMap<String, String>,
    body: String,
    members: Value,
}

fn recorded() -> BotocoreRequest {
    serde_json::from_str(include_str!(
        "../../../../crates/aws-protocol/vectors/requests.json"
    ))
    .unwrap()
}

#[test]
fn every_request_of_botocore_is_routed_and_has_all_its_members() {
    let requests = recorded().requests;
    assert_eq!(requests.len(), MODEL.operations.len());
    for recorded in requests {
        let mut builder = Request::builder()
            .method(recorded.method.as_str())
            .uri(&recorded.url);
        for (name, value) in &recorded.headers {
            builder = builder.header(name, value);
        }
        let (parts, ()) = builder.body(()).unwrap().into_parts();
        let route = route(&parts).unwrap();
        assert_eq!(route.operation.name, recorded.operation);
        let body = Bytes::from(hex::decode(recorded.body).unwrap());
        let members = MODEL.members(&route, &parts, &body).unwrap();
        assert_eq!(
            Value::Object(members.named),
            recorded.members,
            "{}",
            recorded.operation
        );
        let has_payload = route.operation.input.unwrap().raw_payload().is_some();
        assert_eq!(members.payload.is_some(), has_payload);
    }
}
