//! Evaluates filter expressions. The work is linear in the number of terms and of spans.

use serde_json::Value;

use crate::filter::{Field, Filter, Operator, ServicePattern};
use crate::trace::{Segment, Span, total_duration};

/// Whether a trace matches. Within `service()` and `edge()`, `segments` is a single segment.
pub(crate) fn matches(filter: &Filter, segments: &[Segment<'_>]) -> bool {
    match filter {
        Filter::All(terms) => terms.iter().all(|term| matches(term, segments)),
        Filter::Any(terms) => terms.iter().any(|term| matches(term, segments)),
        Filter::Not(term) => !matches(term, segments),
        Filter::Exists(field) => any_value(field, segments, &|value| !value.is_null()),
        Filter::Compare(field, operator, operand) => {
            any_value(field, segments, &|value| compare(value, *operator, operand))
        }
        Filter::Service {
            caller,
            service,
            condition,
        } => segments.iter().any(|segment| {
            let is_caller = |pattern| segment.caller.is_some_and(|span| is_service(pattern, span));
            is_service(service, segment.span)
                && caller.as_ref().is_none_or(is_caller)
                && matches(condition, std::slice::from_ref(segment))
        }),
    }
}

fn is_service(pattern: &ServicePattern, span: &Span) -> bool {
    let service = span.service();
    pattern
        .name
        .as_deref()
        .is_none_or(|name| name == service.name)
        && pattern
            .kind
            .as_deref()
            .is_none_or(|kind| Some(kind) == service.kind)
}

fn any_value(field: &Field, segments: &[Segment<'_>], test: &dyn Fn(&Value) -> bool) -> bool {
    let Some(first) = segments.first() else {
        return false;
    };
    let (root, mut all) = (first.span, segments.iter());
    match field {
        Field::Ok => {
            test(&(!root.has("error") && !root.has("fault") && !root.has("throttle")).into())
        }
        Field::Partial => test(&all.any(Segment::is_partial).into()),
        Field::Root => test(&first.caller.is_none().into()),
        Field::ResponseTime => test(&root.duration().into()),
        Field::Duration => test(&total_duration(segments).into()),
        Field::Flag(flag) => test(&root.has(flag).into()),
        Field::AnyFlag(flag) => test(&all.any(|one| one.span.has(flag)).into()),
        Field::Member(pointer) => root.0.pointer(pointer).is_some_and(test),
        Field::AnyMember(name) => all.any(|one| test(&one.span.0[name])),
        Field::Annotation(key) => all
            .flat_map(Segment::spans)
            .any(|span| test(&span.0["annotations"][key])),
    }
}

/// Values of different types never match.
fn compare(value: &Value, operator: Operator, operand: &Value) -> bool {
    let order = match (value, operand) {
        (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        (Value::Bool(a), Value::Bool(b)) => Some(a.cmp(b)),
        _ => None,
    };
    let (text, part) = (
        value.as_str().unwrap_or_default(),
        operand.as_str().unwrap_or_default(),
    );
    order.is_some_and(|order| match operator {
        Operator::Equal => order.is_eq(),
        Operator::NotEqual => order.is_ne(),
        Operator::Less => order.is_lt(),
        Operator::LessOrEqual => order.is_le(),
        Operator::Greater => order.is_gt(),
        Operator::GreaterOrEqual => order.is_ge(),
        Operator::Contains => text.contains(part),
        Operator::BeginsWith => text.starts_with(part),
        Operator::EndsWith => text.ends_with(part),
    })
}
