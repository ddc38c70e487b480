//! Assembles the records of one trace into X-Ray's segments.

use std::collections::{BTreeMap, BTreeSet};

use hearth_kit::ArnScope;
use hearth_records::{InvocationRecord, Outcome, Record};
use hearth_traces::{resource_document, seconds, to_document};
use serde_json::{Value, json};

/// The deepest nesting of subsegments. Deeper ones, and cycles, become documents of their own.
const DEPTH_MAX: usize = 48;
/// The limits of a service's identity, which summaries and graphs repeat.
const NAME_MAX_BYTES: usize = 200;
const ORIGIN_MAX_BYTES: usize = 64;

/// The role of a span that Hearth derives from another one.
#[derive(Clone, Copy)]
enum SpanRole {
    Service = 1,
    Init,
    Dwell,
    Inferred,
}

/// Returns an id that is the same in every response.
fn derived_id(id: &str, role: SpanRole) -> String {
    let mask = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(role as u64);
    format!("{:016x}", u64::from_str_radix(id, 16).unwrap_or(0) ^ mask)
}

/// The identity of a node in a service graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServiceKey<'a> {
    pub(crate) name: &'a str,
    pub(crate) kind: Option<&'a str>,
}

/// A segment or a subsegment: a JSON object without nested subsegments.
#[derive(Clone, Debug)]
pub(crate) struct Span(pub(crate) Value);

impl Span {
    pub(crate) fn id(&self) -> &str {
        self.0["id"].as_str().unwrap_or_default()
    }

    fn parent_id(&self) -> Option<&str> {
        self.0["parent_id"].as_str()
    }

    fn request_id(&self) -> Option<&str> {
        self.0["aws"]["request_id"].as_str()
    }

    pub(crate) fn is_segment(&self) -> bool {
        self.0["type"] != "subsegment"
    }

    pub(crate) fn has(&self, flag: &str) -> bool {
        self.0[flag] == true
    }

    pub(crate) fn start(&self) -> f64 {
        self.0["start_time"].as_f64().unwrap_or_default()
    }

    pub(crate) fn end(&self) -> f64 {
        self.0["end_time"]
            .as_f64()
            .unwrap_or_default()
            .max(self.start())
    }

    pub(crate) fn duration(&self) -> f64 {
        round(self.end() - self.start())
    }

    pub(crate) fn service(&self) -> ServiceKey<'_> {
        let text = |member: &str, max_bytes| {
            let text = self.0[member].as_str()?;
            Some(&text[..text.floor_char_boundary(max_bytes)])
        };
        ServiceKey {
            name: text("name", NAME_MAX_BYTES).unwrap_or_default(),
            kind: text("origin", ORIGIN_MAX_BYTES),
        }
    }

    /// Returns a related span: `document`, completed with some members of this span.
    fn derive(&self, role: SpanRole, mut document: Value, copied: &[&str]) -> Self {
        document["id"] = derived_id(self.id(), role).into();
        for name in copied.iter().chain(&["trace_id", "start_time", "end_time"]) {
            if document[name].is_null() && !self.0[name].is_null() {
                document[name] = self.0[name].clone();
            }
        }
        Self(document)
    }
}

/// Rounds seconds to milliseconds, as X-Ray reports them.
pub(crate) fn round(seconds: f64) -> f64 {
    (seconds * 1_000.0).round() / 1_000.0
}

/// A segment with all its subsegments.
#[derive(Debug)]
pub(crate) struct Segment<'a> {
    pub(crate) span: &'a Span,
    /// The segment that caused this one.
    pub(crate) caller: Option<&'a Span>,
    pub(crate) subsegments: Vec<&'a Span>,
}

impl<'a> Segment<'a> {
    pub(crate) fn spans(&self) -> impl Iterator<Item = &'a Span> {
        std::iter::once(self.span).chain(self.subsegments.iter().copied())
    }

    /// Whether only subsegments have arrived, as while a function still runs.
    pub(crate) fn is_orphan(&self) -> bool {
        !self.span.is_segment()
    }

    /// Whether a part is missing or still in progress.
    pub(crate) fn is_partial(&self) -> bool {
        self.is_orphan() || self.spans().any(|span| span.0["end_time"].is_null())
    }

    /// Returns the document with nested subsegments.
    pub(crate) fn document(&self) -> Value {
        let mut children: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for span in &self.subsegments {
            children
                .entry(span.parent_id().unwrap_or_default())
                .or_default()
                .push(*span);
        }
        nest(self.span, &mut children)
    }
}

fn nest(span: &Span, children: &mut BTreeMap<&str, Vec<&Span>>) -> Value {
    let mut document = span.0.clone();
    if let Some(own) = children.remove(span.id()) {
        let nested = own.into_iter().map(|child| {
            let mut child = nest(child, children);
            if let Some(members) = child.as_object_mut() {
                members.retain(|name, _| !matches!(&**name, "trace_id" | "parent_id" | "type"));
            }
            child
        });
        document["subsegments"] = nested.collect();
    }
    document
}

/// Returns the time from the first start to the last end.
pub(crate) fn total_duration(segments: &[Segment<'_>]) -> f64 {
    let spans = || segments.iter().flat_map(Segment::spans);
    let start = spans().map(Span::start).fold(f64::MAX, f64::min);
    round(spans().map(Span::end).fold(start, f64::max) - start)
}

/// The sampled spans of one trace, by id.
#[derive(Debug, Default)]
pub(crate) struct Trace(BTreeMap<String, Span>);

impl Trace {
    pub(crate) fn assemble(records: &[&Record], scope: ArnScope<'_>) -> Self {
        let (mut trace, mut calls, mut consumers) = (Self::default(), Vec::new(), Vec::new());
        for record in records {
            let Some(span) = to_document(record, scope).map(Span) else {
                continue;
            };
            match record {
                Record::Invocation(one) => {
                    trace.add_invocation(span, one);
                    consumers.push(&**one);
                }
                Record::Call(_) => calls.push(span),
                Record::Span(_) | Record::Payload(_) => trace.add(span),
            }
        }
        trace.add_calls(calls);
        consumers.retain(|one| matches!(&*one.trigger.kind, "sqs" | "s3"));
        trace.connect_sources(&consumers);
        trace.infer_remote_services();
        trace
    }

    /// A complete span replaces the one that was in progress.
    fn add(&mut self, span: Span) {
        if self
            .0
            .get(span.id())
            .is_none_or(|known| known.0["end_time"].is_null())
        {
            self.0.insert(span.id().to_owned(), span);
        }
    }

    /// Splits an invocation as AWS does: the service's segment has the waiting time, and the
    /// function's segment starts with the init phase.
    fn add_invocation(&mut self, mut function: Span, record: &InvocationRecord) {
        let status = match record.outcome {
            Outcome::Throttled => 429,
            Outcome::PlatformError => 500,
            _ if record.trigger.is_async => 202,
            _ => 200,
        };
        let document = json!({
            "origin": "AWS::Lambda", "aws": { "request_id": record.request_id },
            "http": { "response": { "status": status } },
        });
        let copied = [
            "name",
            "parent_id",
            "resource_arn",
            "error",
            "fault",
            "throttle",
        ];
        let service = function.derive(SpanRole::Service, document, &copied);
        let (phases, at) = (&record.phases, |us| seconds(record.start_time_us + us));
        let subsegment = |name, parent: &Span, end_us| json!({ "name": name, "type": "subsegment", "parent_id": parent.id(), "end_time": at(end_us) });
        if phases.queue_us > 0 {
            let dwell = subsegment("Dwell Time", &service, phases.queue_us);
            self.add(function.derive(SpanRole::Dwell, dwell, &[]));
        }
        function.0["parent_id"] = service.id().into();
        function.0["start_time"] = at(phases.before_handler_us() - phases.init_us).into();
        if phases.init_us > 0 {
            let init = subsegment("Init", &function, phases.before_handler_us());
            self.add(function.derive(SpanRole::Init, init, &[]));
        }
        if record.outcome != Outcome::Throttled {
            self.add(function);
        }
        self.add(service);
    }

    /// Adds each call as the segment of the called service, unless the service wrote its own. It
    /// goes below the SDK's subsegment for the same request, if there is one.
    fn add_calls(&mut self, mut calls: Vec<Span>) {
        let by_request = |is_segment: bool| -> BTreeMap<_, _> {
            let spans = self
                .0
                .values()
                .filter(|span| span.is_segment() == is_segment);
            spans
                .filter_map(|span| Some((span.request_id()?, span.id())))
                .collect()
        };
        let (served, sent) = (by_request(true), by_request(false));
        calls.retain(|call| call.request_id().is_none_or(|id| !served.contains_key(id)));
        for call in &mut calls {
            if let Some(parent) = call
                .request_id()
                .and_then(|id| sent.get(id))
                .map(|id| json!(id))
            {
                call.0["parent_id"] = parent;
            }
        }
        calls.into_iter().for_each(|call| self.add(call));
    }

    /// Puts the queue or bucket between a producer and the invocation that it caused. This is the
    /// segment of the producer's call, or else an inferred one.
    fn connect_sources(&mut self, consumers: &[&InvocationRecord]) {
        let key = |trace: &Self, span: &Span| {
            let caller = trace.caller(span).map(|caller| caller.id().to_owned());
            let ServiceKey { name, kind } = span.service();
            (caller, name.to_owned(), kind.map(str::to_owned))
        };
        let segments = self.0.values().filter(|span| span.is_segment());
        let known: BTreeMap<_, _> = segments
            .map(|span| (key(self, span), span.id().to_owned()))
            .collect();
        for record in consumers {
            let id = derived_id(&record.trace.span_id, SpanRole::Service);
            let Some(mut service) = self.0.remove(&id) else {
                continue;
            };
            let mut document =
                resource_document(&record.trigger.kind, record.trigger.source.as_deref());
            document["inferred"] = true.into();
            document["end_time"] = service.start().into();
            let source = service.derive(SpanRole::Inferred, document, &["parent_id"]);
            if let Some(call) = known.get(&key(self, &source)) {
                service.0["parent_id"] = call.as_str().into();
            } else {
                service.0["parent_id"] = source.id().into();
                self.add(source);
            }
            self.add(service);
        }
    }

    /// Adds a segment for each remote call whose server sent none.
    fn infer_remote_services(&mut self) {
        let segments = || self.0.values().filter(|span| span.is_segment());
        let parents: BTreeSet<_> = segments().filter_map(Span::parent_id).collect();
        let served: BTreeSet<_> = segments().filter_map(Span::request_id).collect();
        let infer = |span: &Span| {
            let origin = match span.0["namespace"].as_str()? {
                "aws" => format!("AWS::{}", span.service().name),
                "remote" => "remote".to_owned(),
                _ => return None,
            };
            let document = json!({ "origin": origin, "inferred": true, "parent_id": span.id() });
            let copied = [
                "name",
                "aws",
                "http",
                "error",
                "fault",
                "throttle",
                "in_progress",
            ];
            Some(span.derive(SpanRole::Inferred, document, &copied))
        };
        let calls = self
            .0
            .values()
            .filter(|span| !span.is_segment() && !parents.contains(span.id()));
        let calls = calls.filter(|span| span.request_id().is_none_or(|id| !served.contains(id)));
        let inferred: Vec<_> = calls.filter_map(infer).collect();
        inferred.into_iter().for_each(|span| self.add(span));
    }

    fn parent(&self, span: &Span) -> Option<&Span> {
        self.0.get(span.parent_id()?)
    }

    /// Returns the segment that contains a span, or the topmost subsegment while that is missing.
    fn owner<'a>(&'a self, span: &'a Span) -> &'a Span {
        let mut ancestors =
            std::iter::successors(Some(span), |span| self.parent(span)).take(DEPTH_MAX);
        ancestors
            .find(|one| one.is_segment() || self.parent(one).is_none())
            .unwrap_or(span)
    }

    fn caller(&self, segment: &Span) -> Option<&Span> {
        self.parent(segment).map(|parent| self.owner(parent))
    }

    /// Returns the segments: the entry point first, and the others by their start.
    pub(crate) fn segments(&self) -> Vec<Segment<'_>> {
        let mut spans: Vec<_> = self.0.values().collect();
        spans.sort_by(|a, b| a.start().total_cmp(&b.start()));
        let mut segments = BTreeMap::new();
        for span in spans {
            let owner = self.owner(span);
            let segment = segments.entry(owner.id()).or_insert_with(|| Segment {
                span: owner,
                caller: self.caller(owner),
                subsegments: Vec::new(),
            });
            segment
                .subsegments
                .extend((span.id() != owner.id()).then_some(span));
        }
        let mut segments: Vec<_> = segments.into_values().collect();
        segments.sort_by(|a, b| a.span.start().total_cmp(&b.span.start()));
        if let Some(entry) = segments.iter().position(|one| one.caller.is_none()) {
            segments[..=entry].rotate_right(1);
        }
        segments
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cycles_and_long_chains_lose_no_span() {
        for first_parent in [5_000, 999] {
            let mut trace = Trace::default();
            for id in 0..1_000 {
                let parent = if id == 0 { first_parent } else { id - 1 };
                trace.add(Span(json!({ "id": id.to_string(), "parent_id": parent.to_string(), "type": "subsegment" })));
            }
            let documents: Value = trace.segments().iter().map(Segment::document).collect();
            assert_eq!(documents.to_string().matches("\"id\"").count(), 1_000);
        }
    }
}
