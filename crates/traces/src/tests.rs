//! Tests of the parsers and conversions together.

use hearth_kit::ArnScope;
use hearth_records::Record;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use prost::Message as _;
use serde_json::json;

use super::otlp::Encoding;
use super::*;

const NOW_MS: u64 = 1_700_000_000_000;
const TRACE: &str = "1-6553f100-bd862e3fe1be46a994272793";
const HEADER: &str = "{\"format\": \"json\", \"version\": 1}\n";

fn example() -> Value {
    json!({
        "trace_id": TRACE, "id": "00000000000000A1", "name": "shop", "fault": true,
        "start_time": 1_700_000_000.25, "end_time": 1_700_000_001,
        "annotations": { "order": 7, "password": "two words" }, "metadata": { "default": { "a": 1 } },
        "http": { "response": { "status": 503 } },
        "subsegments": [{ "id": "00000000000000a2", "name": "pay", "start_time": 1_700_000_000.5, "in_progress": true }],
    })
}

#[test]
fn nested_subsegments_become_spans() {
    let parsed = parse_datagram(format!("{HEADER}{}", example()).as_bytes(), NOW_MS).unwrap();
    let [root, child] = &parsed.spans[..] else {
        panic!("{parsed:?}");
    };
    assert_eq!((root.duration_us, root.failed), (750_000, true));
    let shown = json!({ "http.response.status_code": "503", "order": "7", "password": "****" });
    assert_eq!(json!(root.attributes), shown);
    assert_eq!((&*child.trace_id, child.duration_us), (TRACE, 0));
    assert_eq!(child.parent_span_id.as_deref(), Some("00000000000000a1"));
}

#[test]
fn invalid_documents_are_rejected() {
    for (member, value, error) in [
        ("trace_id", json!("1-2-3"), SpanError::InvalidTraceId),
        ("id", json!(7), SpanError::InvalidId),
        ("type", json!("subsegment"), SpanError::InvalidParentId),
        ("name", Value::Null, SpanError::MissingName),
        ("end_time", Value::Null, SpanError::InvalidTime),
        ("end_time", json!(1e300), SpanError::InvalidTime),
        ("start_time", json!(1), SpanError::InvalidTime),
        ("user", json!("x".repeat(1 << 16)), SpanError::TooLarge),
    ] {
        let mut document = example();
        document[member] = value;
        assert_eq!(
            segment::parse(document.to_string().as_bytes(), NOW_MS),
            Err(error)
        );
    }
}

#[test]
fn a_segment_keeps_its_meaning_in_otlp() {
    let account = &"123456789012".parse().unwrap();
    let scope = ArnScope {
        region: "us-east-1",
        account,
    };
    let spans = segment::parse(example().to_string().as_bytes(), NOW_MS).unwrap();
    let record = |span: &SpanRecord| Record::Span(Box::new(span.clone()));
    let resource_spans = spans
        .iter()
        .filter_map(|span| to_otlp(&record(span), scope))
        .collect();
    let encoded = STANDARD.encode(ExportTraceServiceRequest { resource_spans }.encode_to_vec());
    let parse = |prefix| {
        parse_datagram(format!("{HEADER}{prefix}{encoded}").as_bytes(), NOW_MS)
            .unwrap()
            .spans
    };
    assert_eq!((parse("T1S").len(), parse("T1U").len()), (1, 0));
    let document = to_document(&record(&parse("T1S")[0]), scope).unwrap();
    for member in ["trace_id", "name", "fault", "start_time", "http"] {
        assert_eq!(document[member], example()[member]);
    }
}

#[test]
fn requests_that_would_expand_are_rejected() {
    let resource = json!({ "attributes": [{ "key": "x".repeat(50_000) }] });
    let spans = vec![json!({}); 5_000];
    let repeated =
        json!({ "resourceSpans": [{ "resource": resource, "scopeSpans": [{ "spans": spans }] }] });
    for (body, encoding) in [
        ([0x0a, 0].repeat(1 << 20), Encoding::Protobuf),
        (repeated.to_string().into_bytes(), Encoding::Json),
    ] {
        assert_eq!(
            otlp::parse(&body, encoding, NOW_MS).unwrap_err(),
            SpanError::TooLarge
        );
    }
}
