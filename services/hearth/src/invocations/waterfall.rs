//! The spans of a trace, from records of all types. The code does no IO.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

use hearth_records::{CallRecord, InvocationRecord, Outcome, Record, mask_attribute};
use serde::Serialize;

/// The shape `Span` of the API.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct WaterfallSpan {
    span_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    parent_span_id: Option<String>,
    name: String,
    kind: &'static str,
    start_time_us: u64,
    duration_us: u64,
    failed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) invocation: Option<Box<InvocationRecord>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    call: Option<Box<CallRecord>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<String, String>,
}

/// The maximum number of spans between a call and its invocation. It also ends cycles.
const DEPTH_MAX: usize = 64;

fn span(record: Record) -> Option<WaterfallSpan> {
    Some(match record {
        Record::Invocation(one) => WaterfallSpan {
            span_id: one.trace.span_id.clone(),
            parent_span_id: one.trace.parent_span_id.clone(),
            name: one.function.function_name.clone(),
            kind: "Invocation",
            start_time_us: one.start_time_us,
            duration_us: one.duration_us,
            failed: one.outcome != Outcome::Success,
            invocation: Some(one),
            ..WaterfallSpan::default()
        },
        Record::Call(one) => WaterfallSpan {
            span_id: one.trace.span_id.clone(),
            parent_span_id: one.trace.parent_span_id.clone(),
            name: format!("{}:{}", one.service, one.operation),
            kind: "Call",
            start_time_us: one.start_time_us,
            duration_us: one.duration_us,
            failed: one.status >= 400,
            call: Some(one),
            ..WaterfallSpan::default()
        },
        Record::Span(mut one) => {
            for (name, value) in &mut one.attributes {
                mask_attribute(name, value);
            }
            WaterfallSpan {
                span_id: one.span_id,
                parent_span_id: one.parent_span_id,
                name: one.name,
                kind: "Custom",
                start_time_us: one.start_time_us,
                duration_us: one.duration_us,
                failed: one.failed,
                attributes: one.attributes,
                ..WaterfallSpan::default()
            }
        }
        Record::Payload(_) => return None,
    })
}

/// Returns each span once, in the order of their starts.
pub(super) fn spans(records: Vec<Record>) -> Vec<WaterfallSpan> {
    let mut spans: Vec<_> = records.into_iter().filter_map(span).collect();
    // An SDK may send a span twice, first without its end. It cannot replace the platform's spans.
    spans.sort_by_key(|span| (span.kind == "Custom", Reverse(span.duration_us)));
    let mut ids = HashSet::new();
    spans.retain(|span| ids.insert(span.span_id.clone()));
    spans.sort_by_key(|span| span.start_time_us);
    // A tracing SDK names its own span as the parent of a call, and may never send that span. The
    // call then belongs to the function's last invocation that started before it.
    let mut running = BTreeMap::new();
    for span in &mut spans {
        let has_parent = span
            .parent_span_id
            .as_ref()
            .is_some_and(|id| ids.contains(id));
        if span.invocation.is_some() {
            let end_us = span.start_time_us + span.duration_us;
            running.insert(span.name.clone(), (span.span_id.clone(), end_us));
        } else if let Some(call) = span.call.as_ref().filter(|_| !has_parent)
            && let Some((id, end_us)) = running.get(&call.function_name)
            && span.start_time_us <= *end_us
        {
            span.parent_span_id = Some(id.clone());
        }
    }
    spans
}

/// Returns the calls whose nearest invocation is the one with this span id.
pub(super) fn calls_of(spans: &[WaterfallSpan], span_id: &str) -> Vec<CallRecord> {
    let by_id: BTreeMap<_, _> = spans.iter().map(|span| (&span.span_id, span)).collect();
    let own_call = |span: &WaterfallSpan| {
        let call = span.call.as_deref()?;
        let parent = |span: &&WaterfallSpan| by_id.get(span.parent_span_id.as_ref()?).copied();
        let mut ancestors = std::iter::successors(parent(&span), parent).take(DEPTH_MAX);
        let owner = ancestors.find(|span| span.invocation.is_some())?;
        (owner.span_id == span_id && owner.name == call.function_name).then(|| call.clone())
    };
    spans.iter().filter_map(own_call).collect()
}

#[cfg(test)]
mod tests {
    use hearth_records::{SpanRecord, TraceContext};

    use super::*;

    #[test]
    fn calls_reach_their_invocation_through_sent_and_unsent_spans() {
        let context = |id: &str, parent: &str| TraceContext {
            span_id: id.to_owned(),
            parent_span_id: Some(parent.to_owned()),
            ..TraceContext::default()
        };
        let invocation = |id, start_time_us| {
            Record::Invocation(Box::new(InvocationRecord {
                trace: context(id, "first"),
                start_time_us,
                duration_us: 10,
                ..InvocationRecord::default()
            }))
        };
        let call = |id, parent, start_time_us| {
            Record::Call(Box::new(CallRecord {
                trace: context(id, parent),
                start_time_us,
                ..CallRecord::default()
            }))
        };
        let custom = |id: &str, parent: &str| {
            Record::Span(Box::new(SpanRecord {
                span_id: id.to_owned(),
                parent_span_id: Some(parent.to_owned()),
                duration_us: 99,
                ..SpanRecord::default()
            }))
        };
        let spans = spans(vec![
            invocation("first", 0),
            invocation("second", 20),
            custom("first", "forged"),
            custom("sdk", "first"),
            custom("cycle", "cycle"),
            call("a", "first", 1),
            call("b", "sdk", 2),
            call("c", "unsent", 3),
            call("d", "cycle", 4),
            call("e", "unsent", 15),
            call("f", "second", 21),
        ]);
        let calls = calls_of(&spans, "first").into_iter();
        assert_eq!(
            calls.map(|call| call.trace.span_id).collect::<String>(),
            "abc"
        );
    }
}
