//! AWS CloudTrail's event history: the audit log of each account.
//!
//! - `event`: the record of one API call. `parameters` selects the members that it may show.
//! - `buffer`: the events that a gateway has not stored yet, and the task that stores them.
//! - `lookup`: LookupEvents.

mod buffer;
mod event;
mod lookup;
pub mod model;
mod parameters;
mod record;

use std::sync::LazyLock;

pub use buffer::{AuditBuffer, flush};
pub use event::{ApiCall, CallOutcome, WebIdentityUser, is_data_event, is_read_only};
use hearth_aws_protocol::model::Model;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, Error, Service};
use hearth_logs::ManagedLogGroup;
pub use model::*;

/// The API as AWS's model describes it.
static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// The retention of AWS's event history.
const RETENTION_DAYS: i32 = 90;

/// Returns the service with its operation and its handler.
pub fn service() -> Service {
    Service::new(&MODEL, |_, _, _| Vec::new())
        .with_component::<AuditBuffer>()
        .with_background_task(buffer::work)
        .on(lookup::lookup)
}

/// Deletes the event history of the context's account.
///
/// # Errors
/// No controller responds.
pub async fn delete_events(cx: &Context) -> Result<(), Error> {
    log_group(cx, cx.account()).delete().await
}

/// Returns the log group with an account's events. It is in the platform's account, so that the
/// audited account cannot change it.
fn log_group(cx: &Context, account: &AccountId) -> ManagedLogGroup {
    ManagedLogGroup {
        cx: cx.in_account(&AccountId::platform()),
        name: format!("/hearth/cloudtrail/{account}"),
        retention_days: RETENTION_DAYS,
    }
}
