//! The restores, backups, exports and imports that are in progress. A job's progress commits with
//! its rows, so any server can continue it. The storage runs the copies, and gateways the transfers.

use hearth_dynamodb::{RequestError, StoredItem};
use serde::{Deserialize, Serialize};

use super::archive::{self, ArchiveEntry as _};
use super::backups::Backup;
use super::catalog::Table;
use super::history::{Snapshot, SnapshotPage};
use super::rows::Writer;
use super::streams::{self, Origin};
use super::transfers::TransferState;
use super::{Request, Result, no_space};
use crate::space::Space;
use crate::store::{Lock, StoreError, Transaction, from_stored, params};

/// The most jobs of an account. AWS runs "up to 50 concurrent table restores".
const JOBS_MAX: usize = 50;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) id: i64,
    pub(super) owner: String,
    /// The owner's quota at the start, for a server that has had no request of that account.
    quota: Option<u64>,
    pub(super) source: Option<Snapshot>,
    pub(super) work: Work,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Work {
    Copy {
        target: CopyTarget,
        /// The position of the source's next page.
        start: Vec<u8>,
        steps: u64,
    },
    Transfer(TransferState),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum CopyTarget {
    Table(NewTable),
    /// The name of a backup in the archive.
    Backup(String),
    /// The same for a deleted table's backup. It has the table's own rows, so the job has no source,
    /// and only deletes the records of the table's streams.
    DeletedTable(String),
}

/// A table that a job fills.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct NewTable {
    name: String,
    id: i64,
}

impl NewTable {
    pub(super) fn of(table: &Table) -> Self {
        let (name, id) = (table.name.clone(), table.id);
        Self { name, id }
    }

    /// Locks the table, and returns it unless it has been deleted.
    pub(super) fn lock(&self, tx: &Transaction<'_>) -> Result<Option<Table>, StoreError> {
        Table::lock(tx, &self.name);
        Ok(Table::find(tx, &self.name)?.filter(|table| table.id == self.id))
    }
}

impl Work {
    pub(super) fn copy(target: CopyTarget) -> Self {
        let (start, steps) = (Vec::new(), 0);
        Self::Copy {
            target,
            start,
            steps,
        }
    }
}

/// Returns the earliest time that a job reads of a table's or a backup's items, if any reads them.
pub(super) fn oldest_read_us(tx: &Transaction<'_>, items: i64) -> Result<Option<u64>, StoreError> {
    let sql = "SELECT oldest FROM dynamodb_jobs WHERE source = $1";
    let rows = tx.query::<(u64,)>(sql, params![items])?;
    Ok(rows.into_iter().map(|(oldest,)| oldest).min())
}

/// Returns the ids and owners of the copies or the transfers that are due, in the order of their turns.
pub(super) fn due(
    tx: &Transaction<'_>,
    is_transfer: bool,
    now_ms: u64,
) -> Result<Vec<(i64, String)>, StoreError> {
    let sql = "SELECT id, owner FROM dynamodb_jobs WHERE is_transfer = $1 AND due <= $2
        ORDER BY due LIMIT $3";
    tx.query(sql, params![is_transfer, now_ms, 4 * JOBS_MAX])
}

/// Rejects a new job of an account that has too many. Call it after the request's other locks.
pub(super) fn check_count(tx: &Transaction<'_>, owner: &str) -> Result<()> {
    tx.lock([Lock::exclusive(format!("dynamodb jobs/{owner}"))]);
    let sql = "SELECT count(*) FROM dynamodb_jobs WHERE owner = $1";
    if tx.first::<(usize,)>(sql, params![owner])? >= Some((JOBS_MAX,)) {
        let text = format!(
            "An account can have {JOBS_MAX} backups, restores, exports and imports in progress. Try again when one has finished."
        );
        return Err(RequestError::LimitExceeded(text).into());
    }
    Ok(())
}

impl Job {
    pub(super) fn start(
        request: &Request,
        tx: &Transaction<'_>,
        owner: &str,
        source: Option<Snapshot>,
        work: Work,
    ) -> Result<(), StoreError> {
        let job = Self {
            id: tx.next_id()?,
            owner: owner.to_owned(),
            quota: request.tables.store.space().quota(owner),
            source,
            work,
        };
        job.save(tx)
    }

    pub(super) fn find(tx: &Transaction<'_>, id: i64) -> Result<Option<Self>, StoreError> {
        let sql = "SELECT document FROM dynamodb_jobs WHERE id = $1";
        let row = tx.first::<(String,)>(sql, params![id])?;
        Ok(row.map(|(text,)| from_stored(&text)).transpose()?)
    }

    /// Locks a job and returns it. This lock comes before those of tables.
    pub(super) fn lock(tx: &Transaction<'_>, id: i64) -> Result<Option<Self>, StoreError> {
        tx.lock([Self::lock_of(id)]);
        Self::find(tx, id)
    }

    pub(super) fn lock_of(id: i64) -> Lock {
        Lock::exclusive(format!("dynamodb job/{id}"))
    }

    pub(super) fn save(&self, tx: &Transaction<'_>) -> Result<(), StoreError> {
        let (items, history) = self.source.map(|one| (one.items, one.history)).unzip();
        let mut oldest_us = self.source.map(|one| one.at_us);
        let (is_transfer, due) = match &self.work {
            // A number of steps is always in the past, and gives new copies their turns first.
            Work::Copy { steps, .. } => (false, *steps),
            Work::Transfer(transfer) => {
                oldest_us = transfer.changes_after_us().or(oldest_us);
                (true, transfer.due_ms)
            }
        };
        let (history, document) = (history.flatten(), serde_json::to_string(self)?);
        tx.execute(
            "INSERT INTO dynamodb_jobs VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
            ON CONFLICT (id) DO UPDATE SET due = $7, document = $8",
            params![
                self.id,
                self.owner,
                items,
                history,
                oldest_us,
                is_transfer,
                due,
                document
            ],
        )
    }

    pub(super) fn delete(&self, tx: &Transaction<'_>) -> Result<(), StoreError> {
        tx.execute("DELETE FROM dynamodb_jobs WHERE id = $1", params![self.id])
    }

    /// Checks that the owner has room for the rows of a step.
    pub(super) fn check_space(&self, space: &Space, writer: &Writer<'_, '_>) -> Result<()> {
        if writer.written_bytes == 0 {
            return Ok(());
        }
        space.assume_quota(&self.owner, self.quota);
        space
            .check(&self.owner, writer.written_bytes)
            .map_err(no_space)
    }
}

/// The next page of a copy.
pub(super) struct CopyStep {
    pub(super) job: i64,
    /// The job's steps before this one.
    pub(super) number: u64,
    pub(super) page: SnapshotPage<(Vec<u8>, StoredItem)>,
}

impl CopyStep {
    /// Writes the page, unless another server has been faster. After the last one, the table or the
    /// backup becomes usable.
    pub(super) fn write(&self, tx: &Transaction<'_>, space: &Space) -> Result<()> {
        let Some(mut job) = Job::lock(tx, self.job)? else {
            return Ok(());
        };
        let target = match &job.work {
            Work::Copy { target, steps, .. } if *steps == self.number => target.clone(),
            _ => return Ok(()),
        };
        let fill = |table: &Table| {
            let mut writer = Writer::new(tx, table);
            for (position, item) in &self.page.entries {
                writer.replace(position, None, Some(item), Origin::client(0))?;
            }
            job.check_space(space, &writer)
        };

        let mut next = None;
        match &target {
            CopyTarget::Table(new) => {
                if let Some(mut table) = new.lock(tx)? {
                    fill(&table)?;
                    next.clone_from(&self.page.next);
                    table.is_filling = next.is_some();
                    table.save(tx)?;
                }
            }
            CopyTarget::Backup(name) => {
                if let Some(mut backup) = archive::lock::<Backup>(tx, &job.owner, name)? {
                    fill(&backup.table)?;
                    next.clone_from(&self.page.next);
                    backup.is_available = next.is_none();
                    backup.save(tx, &job.owner)?;
                }
            }
            CopyTarget::DeletedTable(name) => {
                if let Some(backup) = archive::lock::<Backup>(tx, &job.owner, name)? {
                    next = streams::delete_oldest(tx, &backup.table, u64::MAX)?.then(Vec::new);
                }
            }
        }

        let Some(start) = next else {
            return Ok(job.delete(tx)?);
        };
        let steps = self.number + 1;
        job.work = Work::Copy {
            target,
            start,
            steps,
        };
        Ok(job.save(tx)?)
    }
}
