//! Dashboards, which are stored as they are. Hearth does not render them: other tools read them.

use hearth_core::Arn;
use hearth_kit::{
    Context, Error, NewDocument, TagRequest, TagRules, Tags, page, timestamp, transact,
};
use serde_json::Value;

use crate::documents::{Alarm, Dashboard};
use crate::model::{
    DashboardEntry, DeleteDashboardsInput, GetDashboardInput, GetDashboardOutput,
    ListDashboardsInput, ListDashboardsOutput, PutDashboardInput, PutDashboardOutput, codes,
};
use crate::{invalid, invalid_value};

/// The maximum number of dashboards per account. The limit is Hearth's own.
const DASHBOARDS_MAX: u32 = 5_000;
/// The maximum body size, in bytes. The limit is Hearth's own.
const BODY_MAX_BYTES: usize = 1 << 20;
const PAGE: usize = 1_000;

/// Returns the ARN of a dashboard, which has no region.
pub(crate) fn arn(cx: &Context, name: &str) -> String {
    let account = cx.account().as_str();
    format!("arn:aws:cloudwatch::{account}:dashboard/{name}")
}

fn missing(name: &str) -> Error {
    let text = format!("Dashboard {name} does not exist");
    Error::new(codes::DASHBOARD_NOT_FOUND_ERROR, text)
}

pub(crate) async fn put_dashboard(
    cx: &Context,
    input: PutDashboardInput,
) -> Result<PutDashboardOutput, Error> {
    let name = input.dashboard_name;
    let is_of_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if name.is_empty() || !name.chars().all(is_of_name) {
        let text = format!(
            "The value {name} for field DashboardName contains invalid characters. It can only contain alphanumerics, dash (-) and underscore (_).\n"
        );
        return Err(Error::new(codes::DASHBOARD_INVALID_INPUT_ERROR, text));
    }
    let body = input.dashboard_body;
    let is_object = hearth_core::json::from_str::<Value>(&body).is_ok_and(|body| body.is_object());
    if !is_object || body.len() > BODY_MAX_BYTES {
        let text = "The field DashboardBody must be a valid JSON object";
        return Err(Error::new(codes::DASHBOARD_INVALID_INPUT_ERROR, text));
    }
    let dashboard = Dashboard {
        body,
        modified_ms: cx.platform.unix_ms(),
    };
    let new_tags = TAGS.create(input.tags)?;
    transact!(cx, |plan| {
        if let Some(mut found) = cx.get::<Dashboard>(&name).await? {
            found.value.clone_from(&dashboard);
            plan.replace(&found)?;
        } else {
            let full = "The maximum number of dashboards has been reached.";
            let full = Error::new(codes::LIMIT_EXCEEDED, full);
            plan.require_fewer_than::<Dashboard>("", DASHBOARDS_MAX, full);
            plan.create(NewDocument::new(&name, &dashboard).with_tags(&new_tags))?;
        }
    })?;
    Ok(PutDashboardOutput {
        dashboard_validation_messages: Some(Vec::new()),
    })
}

pub(crate) async fn get_dashboard(
    cx: &Context,
    input: GetDashboardInput,
) -> Result<GetDashboardOutput, Error> {
    let name = input.dashboard_name;
    let found = cx.get::<Dashboard>(&name).await?;
    let found = found.ok_or_else(|| missing(&name))?;
    Ok(GetDashboardOutput {
        dashboard_arn: Some(arn(cx, &name)),
        dashboard_body: Some(found.value.body),
        dashboard_name: Some(name),
    })
}

/// Deletes all named dashboards, or none if one is missing.
pub(crate) async fn delete_dashboards(
    cx: &Context,
    input: DeleteDashboardsInput,
) -> Result<(), Error> {
    let names = input.dashboard_names;
    if names.len() > hearth_core::store::TRANSACTION_MAX {
        return Err(invalid("A request has at most 100 names of dashboards."));
    }
    transact!(cx, |plan| {
        for name in &names {
            let found = cx.get::<Dashboard>(name).await?;
            plan.delete(&found.ok_or_else(|| missing(name))?);
        }
    })
}

pub(crate) async fn list_dashboards(
    cx: &Context,
    input: ListDashboardsInput,
) -> Result<ListDashboardsOutput, Error> {
    let after = input.next_token.as_deref().and_then(page::after);
    let prefix = input.dashboard_name_prefix.unwrap_or_default();
    let (entries, next_token) = cx
        .list::<Dashboard, _>(&prefix, after, PAGE, |found| {
            Some(DashboardEntry {
                dashboard_arn: Some(arn(cx, &found.name)),
                last_modified: Some(timestamp(found.value.modified_ms)),
                size: i64::try_from(found.value.body.len()).ok(),
                dashboard_name: Some(found.name),
            })
        })
        .await?;
    Ok(ListDashboardsOutput {
        dashboard_entries: Some(entries),
        next_token,
    })
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| invalid(error.to_string()));

/// Changes or lists the tags of an alarm or a dashboard.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    let provided = &request.resource;
    // Require the ARN to be exactly the resource's own, because the caller's policies were
    // evaluated against this ARN.
    let (name, tags) = match Arn::parts(provided).type_and_id() {
        ("alarm", name) if *provided == crate::documents::arn(cx, name) => {
            (name, cx.apply_tags::<Alarm>(name, &request).await?)
        }
        ("dashboard", name) if *provided == arn(cx, name) => {
            (name, cx.apply_tags::<Dashboard>(name, &request).await?)
        }
        _ => {
            return Err(invalid_value(format!(
                "The ARN {provided} names no alarm or dashboard."
            )));
        }
    };
    // Listing the tags of a missing resource returns an empty list. Changing them is an error.
    tags.or_else(|| request.change.is_none().then(Tags::new))
        .ok_or_else(|| {
            let text = format!("The resource {name} does not exist.");
            Error::new(codes::RESOURCE_NOT_FOUND_EXCEPTION, text)
        })
}
