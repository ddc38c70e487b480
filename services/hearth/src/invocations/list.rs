//! ListInvocations.

use hearth_aws_protocol::model::Output;
use hearth_core::name::FunctionName;
use hearth_kit::{Context, Error};
use hearth_logs::records::{self, RecordQuery};
use hearth_records::{InvocationRecord, Record, RecordGroup};
use hearth_routing::FunctionContext;
use serde::Serialize;
use serde_json::Value;

use super::{FunctionAccess, is_id, milliseconds};
use crate::ListInvocationsRequest;
use crate::access::check_function;

const ACTION: &str = "hearth:ListInvocations";
const PAGE_DEFAULT: usize = 100;
/// The number of records in each further read, after filters have removed some of the first.
const SCAN_RECORDS: usize = 2_000;
/// The time after which a short page is returned.
const PAGE_TIME_MS: u64 = 1_000;

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct InvocationPage {
    invocations: Vec<InvocationRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_token: Option<String>,
}

impl Output for InvocationPage {
    const SHAPE: &'static str = crate::ListInvocationsResponse::SHAPE;
}

pub(crate) async fn list(
    cx: &Context,
    input: ListInvocationsRequest,
) -> Result<InvocationPage, Error> {
    let mut functions: Vec<FunctionName> = Vec::new();
    for name in input.function_names.iter().flatten() {
        check_function(cx, ACTION, name).await?;
        let invalid = |_| Error::validation(format!("{name} is not the name of a function."));
        functions.push(name.parse().map_err(invalid)?);
        // A web function stands for the functions that run its revisions.
        let catalog = &cx.part::<FunctionContext>().catalog;
        let all = catalog.function_names(cx.account()).into_iter();
        functions.extend(all.filter(|one| one.web_function() == Some(name)));
    }
    let mut access = FunctionAccess::new(cx, ACTION);
    if functions.is_empty() {
        access.check_any().await?;
    }
    let sees_all = cx.caller.is_root()
        || (!functions.is_empty()
            && functions
                .iter()
                .all(|name| access.allows_with_any_tags(name.as_str())));
    let any_of = Vec::from_iter(search_text(&input, sees_all));
    // Harmless: the model allows only 1 to 1,000.
    let wanted = input
        .max_results
        .and_then(|n| n.try_into().ok())
        .unwrap_or(PAGE_DEFAULT);
    let mut query = RecordQuery {
        groups: match input.outcome.as_deref() {
            None => &[RecordGroup::Failures, RecordGroup::Successes],
            Some("Success") => &[RecordGroup::Successes],
            Some(_) => &[RecordGroup::Failures],
        },
        functions: &functions,
        any_of: &any_of,
        from_ms: input.start_time_us.map_or(0, milliseconds),
        to_ms: input
            .end_time_us
            .map_or(u64::MAX, |us| milliseconds(us) + 1),
        limit: wanted,
        token: None,
    };
    let mut response = InvocationPage {
        invocations: Vec::new(),
        next_token: input.next_token.clone(),
    };
    let deadline_ms = cx.platform.unix_ms() + PAGE_TIME_MS;
    loop {
        let token = response.next_token.as_deref();
        let mut page = records::read(cx, RecordQuery { token, ..query }).await?;
        for (index, record) in std::mem::take(&mut page.records).into_iter().enumerate() {
            if let Record::Invocation(record) = record
                && access.allows(&record.function).await?
                && matches(&input, &record)
            {
                response.invocations.push(*record);
            }
            if response.invocations.len() == wanted {
                response.next_token = page.token_after(index);
                return Ok(response);
            }
        }
        response.next_token = page.next_token;
        if response.next_token.is_none() || cx.platform.unix_ms() >= deadline_ms {
            return Ok(response);
        }
        query.limit = SCAN_RECORDS;
    }
}

/// Returns a text that the JSON of each matching record contains, so that the storing nodes can
/// filter. Free text is used only if the caller may see all searched records, because page tokens
/// would reveal matches in the others.
fn search_text(input: &ListInvocationsRequest, sees_all: bool) -> Option<String> {
    let member = |name: &str, value: Value| format!("\"{name}\":{value}");
    let search = input
        .search
        .as_deref()
        .filter(|text| sees_all || is_id(text));
    let quoted = search.map(|text| Value::from(text).to_string());
    let outcome = input
        .outcome
        .as_deref()
        .filter(|one| !matches!(*one, "Failed" | "Success"));
    quoted
        .map(|quoted| quoted[1..quoted.len() - 1].to_owned())
        .or_else(|| (input.cold_start == Some(true)).then(|| member("ColdStart", true.into())))
        .or_else(|| Some(member("Outcome", outcome?.into())))
        .or_else(|| Some(member("Version", input.version.as_deref()?.into())))
}

fn matches(input: &ListInvocationsRequest, record: &InvocationRecord) -> bool {
    let has_outcome = |name: &String| name == "Failed" || *name == format!("{:?}", record.outcome);
    let has_text = |text: &String| {
        let (trace, trigger, error) = (&record.trace, &record.trigger, record.error.iter());
        [
            &record.request_id,
            &trace.trace_id,
            &record.function.function_name,
            &trigger.kind,
        ]
        .into_iter()
        .chain(&trace.linked_trace_ids)
        .chain(&trigger.source)
        .chain(&trigger.request_id)
        .chain(&record.function.tenant_id)
        .chain(error.flat_map(|error| [&error.kind, &error.message]))
        .any(|field| field.contains(text))
    };
    input.outcome.as_ref().is_none_or(has_outcome)
        && input
            .cold_start
            .is_none_or(|cold| cold == record.is_cold_start())
        && input
            .min_duration_us
            .is_none_or(|us| record.duration_us.cast_signed() >= us)
        && input
            .version
            .as_ref()
            .is_none_or(|one| *one == record.function.version)
        && input.search.as_ref().is_none_or(has_text)
}
