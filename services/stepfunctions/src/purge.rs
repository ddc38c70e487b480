//! The deletion of a state machine with everything that belongs to it.

use hearth_kit::{Context, DocumentType, Error, StoredDocument};

use crate::archive::{self, DELETED, Segment};
use crate::documents::{Alias, Machine, Revision, Version};
use crate::execution::ExecutionRecord;
use crate::language::data::Failure;
use crate::map_run::{self, MapRun};
use crate::{drive, executions};

/// The time for which the request itself may delete a state machine, before its job starts.
pub(crate) const JOB_DELAY_MS: u64 = 1_000;
/// The number of small documents that one transaction deletes.
const DELETED_DOCUMENTS: usize = 90;

/// Deletes a bounded part of a state machine that is being deleted. Returns whether more remains.
pub(crate) async fn delete_some(cx: &Context, name: &str) -> Result<bool, Error> {
    let Some(machine) = cx
        .get::<Machine>(name)
        .await?
        .filter(|machine| machine.value.is_deleting)
    else {
        return Ok(false);
    };
    let (own, children) = (format!("{name}:"), format!("{name}/"));
    if delete_executions(cx, &machine, &own).await?
        || delete_executions(cx, &machine, &children).await?
    {
        return Ok(true);
    }
    let (map_runs, has_more) = cx.scan::<MapRun>(&children, None, DELETED).await?;
    for map_run in map_runs {
        map_run::delete(cx, &map_run).await?;
    }
    // Executions need their revisions until they are deleted.
    let has_more = has_more
        || delete_all::<Segment>(cx, &machine).await?
        || delete_all::<Alias>(cx, &machine).await?
        || delete_all::<Version>(cx, &machine).await?;
    if has_more {
        return Ok(true);
    }
    let (revisions, has_more) = cx.scan::<Revision>(&own, None, DELETED_DOCUMENTS).await?;
    let mut plan = cx.plan();
    revisions
        .iter()
        .for_each(|revision| plan.remove::<Revision>(&revision.name));
    if has_more {
        plan.unchanged(&machine)
    } else {
        plan.delete(&machine)
    }
    Ok(!cx.commit(plan).await? || has_more)
}

/// Aborts and deletes some executions. Returns whether more remain.
async fn delete_executions(
    cx: &Context,
    machine: &StoredDocument<Machine>,
    prefix: &str,
) -> Result<bool, Error> {
    let (found, has_more) = cx.scan::<ExecutionRecord>(prefix, None, DELETED).await?;
    let failure = Failure::new(
        "States.Runtime",
        format!("State machine {} has been deleted", machine.name),
    );
    for stored in found.iter().filter(|stored| stored.value.wakeup.is_some()) {
        if let Some(execution) = executions::abort(cx, &stored.name, &failure).await? {
            drive::follow_up_all(cx, &execution).await?;
        }
    }
    if found.is_empty() {
        return Ok(false);
    }
    let keys: Vec<&str> = found.iter().map(|stored| stored.name.as_str()).collect();
    let mut plan = cx.plan();
    plan.unchanged(machine);
    let is_deleted = archive::delete_executions(cx, &cx.get_all(&keys).await?, plan).await?;
    archive::delete_journals(cx).await?;
    Ok(!is_deleted || has_more)
}

/// Deletes some documents of one type. Returns whether more remain.
async fn delete_all<T: DocumentType>(
    cx: &Context,
    machine: &StoredDocument<Machine>,
) -> Result<bool, Error> {
    let (found, has_more) = cx
        .scan::<T>(&format!("{}:", machine.name), None, DELETED_DOCUMENTS)
        .await?;
    let mut plan = cx.plan();
    plan.unchanged(machine);
    found
        .iter()
        .for_each(|document| plan.remove::<T>(&document.name));
    let is_done = found.is_empty() || cx.commit(plan).await?;
    Ok(has_more || !is_done)
}
