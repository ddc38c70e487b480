//! Validates the updates that a function reports about its operations in a checkpoint, and converts
//! them to journal entries. The error messages match AWS's.

use std::collections::BTreeMap;

use hearth_core::name::{FunctionRef, NameScope};
use hearth_core::tenant::TenantId;

use super::chained;
use super::state::{Entry, EntryEvent, Operation, OperationInfo, OperationKind, State, Status};
use crate::{ErrorObject, OperationUpdate};

/// The maximum size of an operation's error, in bytes.
const ERROR_MAX: usize = 32_768;
/// The maximum size of a chained invocation's input or result, in bytes.
pub(super) const CHAINED_MAX: usize = 1_048_576;
/// The maximum number of operations of an execution.
const OPERATIONS_MAX: usize = 3_000;
/// The maximum size of an execution's data, in bytes.
const BYTES_MAX: usize = 100 << 20;

/// Applies the updates of a checkpoint to the execution's state, and returns the resulting journal
/// entries.
///
/// # Errors
/// AWS's message for an invalid update. The state must then be discarded.
pub(super) fn apply(
    state: &mut State,
    updates: Vec<OperationUpdate>,
    scope: &NameScope,
    token: &str,
    now: u64,
) -> Result<Vec<Entry>, String> {
    check_order(&updates)?;
    let mut last: BTreeMap<String, (String, String)> = BTreeMap::new();
    let mut entries = Vec::with_capacity(updates.len());
    for update in updates {
        let id = update.id.clone();
        let (kind, action) = (update.type_.as_str(), update.action.as_str());
        if let Some((kind, before)) = last.get(&id) {
            let may_repeat = matches!(kind.as_str(), "STEP" | "CONTEXT");
            if !(may_repeat && before == "START" && action != "START") {
                return Err("Cannot checkpoint multiple operations with the same ID.".to_owned());
            }
        }
        last.insert(id, (kind.to_owned(), action.to_owned()));
        let entry = entry(state, &update, scope, token, now)?;
        state.apply(entry.clone());
        entries.push(entry);
    }
    if state.operations.len() > OPERATIONS_MAX || state.bytes > BYTES_MAX {
        return Err("The durable execution exceeds its maximum size.".to_owned());
    }
    Ok(entries)
}

fn check_order(updates: &[OperationUpdate]) -> Result<(), String> {
    let is_execution = |update: &&OperationUpdate| update.type_ == "EXECUTION";
    let count = updates.iter().filter(is_execution).count();
    if count > 1 {
        return Err("Cannot checkpoint multiple EXECUTION updates.".to_owned());
    }
    if count == 1 && !updates.last().as_ref().is_some_and(is_execution) {
        return Err("EXECUTION checkpoint must be the last update.".to_owned());
    }
    Ok(())
}

fn kind(name: &str) -> Result<OperationKind, String> {
    serde_json::from_value(name.into()).map_err(|_| "Unknown operation type.".to_owned())
}

fn entry(
    state: &State,
    update: &OperationUpdate,
    scope: &NameScope,
    token: &str,
    now: u64,
) -> Result<Entry, String> {
    let (id, kind) = (update.id.as_str(), kind(&update.type_)?);
    let known = match kind {
        // Find the execution's operation by its kind, because an update of the execution has a
        // different id than that operation.
        OperationKind::Execution => state.execution(),
        _ => state.find(id),
    };
    if let Some(parent) = &update.parent_id {
        let parent = state.find(parent);
        if parent.is_none_or(|parent| parent.about.kind != OperationKind::Context) {
            return Err("Invalid parent operation id.".to_owned());
        }
    }
    check_same(known, kind, update)?;
    check_sizes(kind, update)?;
    let status = status(kind, &update.action, known, update)?;
    let about = match known {
        Some(_) => None,
        None => Some(operation_info(kind, update, scope, token)?),
    };
    let delay = update.step_options.as_ref();
    let delay = delay.and_then(|options| options.next_attempt_delay_seconds);
    let context = update.context_options.as_ref();
    Ok(Entry {
        about,
        payload: update.payload.clone(),
        error: update.error.clone(),
        time: (status == Status::Pending)
            .then(|| now.saturating_add(u64::from(seconds(delay)) * 1_000)),
        replays: context.is_some_and(|options| options.replay_children == Some(true)),
        ..Entry::new(
            now,
            known.map_or(id, |known| known.id.as_str()),
            EntryEvent::To(status),
        )
    })
}

// Harmless: validation against the API model has rejected negative values.
fn seconds(sent: Option<i32>) -> u32 {
    sent.and_then(|sent| u32::try_from(sent).ok()).unwrap_or(0)
}

/// Checks that an update is consistent with the immutable properties that the operation's first
/// update set.
fn check_same(
    known: Option<&Operation>,
    kind: OperationKind,
    update: &OperationUpdate,
) -> Result<(), String> {
    let Some(known) = known.filter(|_| kind != OperationKind::Execution) else {
        return Ok(());
    };
    let differs = |sent: &Option<String>, own: &Option<String>| sent.is_some() && sent != own;
    let about = &known.about;
    let what = match () {
        () if about.kind != kind => "type",
        () if differs(&update.sub_type, &about.sub_type) => "subtype",
        () if differs(&update.name, &about.name) => "name",
        () if differs(&update.parent_id, &about.parent) => "parent id",
        () => return Ok(()),
    };
    Err(format!("Inconsistent operation {what}."))
}

fn check_sizes(kind: OperationKind, update: &OperationUpdate) -> Result<(), String> {
    let size = |error: &ErrorObject| serde_json::to_string(error).map_or(0, |text| text.len());
    if update.error.as_ref().map_or(0, size) > ERROR_MAX {
        return Err(format!(
            "Error object size must be less than {ERROR_MAX} bytes."
        ));
    }
    let payload = update.payload.as_ref().map_or(0, String::len);
    if kind == OperationKind::ChainedInvoke && payload > CHAINED_MAX {
        return Err(format!(
            "CHAINED_INVOKE input payload size must be less than or equal to {CHAINED_MAX} bytes."
        ));
    }
    Ok(())
}

/// Returns the status that an action leads to.
fn status(
    kind: OperationKind,
    action: &str,
    known: Option<&Operation>,
    update: &OperationUpdate,
) -> Result<Status, String> {
    let now = known.map(|known| known.status);
    let reject = |text: &str| Err(text.to_owned());
    let status = match (kind, action) {
        (OperationKind::Step, "START") => match now {
            None | Some(Status::Ready) => return Ok(Status::Started),
            Some(_) => return reject("Invalid current STEP state to start."),
        },
        (
            OperationKind::Context
            | OperationKind::Wait
            | OperationKind::Callback
            | OperationKind::ChainedInvoke,
            "START",
        ) => {
            return match (now, kind) {
                (None, _) => Ok(Status::Started),
                (_, OperationKind::Context) => reject("Cannot start a CONTEXT that already exist."),
                (_, OperationKind::Wait) => reject("Cannot start a WAIT that already exist."),
                (_, OperationKind::Callback) => {
                    reject("Cannot start a CALLBACK that already exist.")
                }
                _ => reject("Cannot start a CHAINED_INVOKE operation that already exists."),
            };
        }
        (OperationKind::Wait, "CANCEL") if now == Some(Status::Started) => {
            return Ok(Status::Cancelled);
        }
        (OperationKind::Wait, "CANCEL") => {
            return reject("Cannot cancel a WAIT that does not exist or has already completed.");
        }
        (OperationKind::Step, "RETRY") if update.step_options.is_none() => {
            return reject("Invalid StepOptions for the given action.");
        }
        (OperationKind::Step, "RETRY") if update.error.is_some() && update.payload.is_some() => {
            return reject("Cannot provide both error and payload to RETRY a STEP.");
        }
        (OperationKind::Step, "RETRY") => Status::Pending,
        (OperationKind::Step | OperationKind::Context | OperationKind::Execution, "SUCCEED") => {
            Status::Succeeded
        }
        (OperationKind::Step | OperationKind::Context | OperationKind::Execution, "FAIL") => {
            Status::Failed
        }
        _ => return reject("Invalid action for the given operation type."),
    };
    let is_open = match kind {
        OperationKind::Step => matches!(now, None | Some(Status::Started | Status::Ready)),
        _ => matches!(now, None | Some(Status::Started)),
    };
    match status {
        Status::Pending if !is_open => reject("Invalid current STEP state to re-attempt."),
        _ if !is_open && kind == OperationKind::Step => {
            reject("Invalid current STEP state to close.")
        }
        _ if !is_open => reject("Invalid current CONTEXT state to close."),
        Status::Failed if update.payload.is_some() => {
            reject("Cannot provide a Payload for FAIL action.")
        }
        Status::Succeeded if update.error.is_some() => {
            reject("Cannot provide an Error for SUCCEED action.")
        }
        status => Ok(status),
    }
}

/// Returns the immutable members of a new operation.
fn operation_info(
    kind: OperationKind,
    update: &OperationUpdate,
    scope: &NameScope,
    token: &str,
) -> Result<OperationInfo, String> {
    let mut about = OperationInfo {
        kind,
        parent: update.parent_id.clone(),
        name: update.name.clone(),
        sub_type: update.sub_type.clone(),
        seconds: 0,
        silence_s: 0,
        function: None,
        tenant: None,
        job: None,
    };
    match kind {
        OperationKind::Wait => {
            let options = update.wait_options.as_ref();
            about.seconds = seconds(options.and_then(|options| options.wait_seconds)).max(1);
        }
        OperationKind::Callback => {
            if let Some(options) = &update.callback_options {
                about.seconds = seconds(options.timeout_seconds);
                about.silence_s = seconds(options.heartbeat_timeout_seconds);
            }
        }
        OperationKind::ChainedInvoke => {
            let options = update.chained_invoke_options.as_ref();
            let options = options
                .ok_or("Update for CHAINED_INVOKE operation requires ChainedInvokeOptions.")?;
            let name = options.function_name.as_str();
            let function = FunctionRef::resolve(name, None, scope)
                .map_err(|_| format!("Invalid function ARN '{name}'"))?;
            if function.account != scope.account {
                let text = "Cannot start a CHAINED_INVOKE on a function in another account.";
                return Err(text.to_owned());
            }
            if let Some(tenant) = &options.tenant_id {
                let parsed: Result<TenantId, _> = tenant.parse();
                parsed.map_err(|error| error.to_string())?;
            }
            about.function = Some(name.to_owned());
            about.tenant = options.tenant_id.clone();
            about.job = Some(chained::job(token, &update.id));
        }
        OperationKind::Execution | OperationKind::Context | OperationKind::Step => {}
    }
    Ok(about)
}
