//! The space on the disks of the database's copies. A node beside a copy reports its disk in a
//! table, so that all nodes keep the budget of the fullest one.

use std::time::Duration;

use hearth_node::disk::DiskBudget;
use tracing::debug;

use crate::store::{BACKGROUND, Store, StoreError, Transaction, params};

const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// The age at which a report is repeated, and that at which its node counts as gone.
const REPEAT_AFTER_MS: u64 = 30_000;
const VALID_MS: u64 = 90_000;
/// A change of the space by this fraction is reported at once.
const CHANGE_DIVISOR: u64 = 16;

#[derive(Clone, Copy, Debug)]
struct DiskReport {
    available_bytes: u64,
    /// Milliseconds since 1970.
    at_ms: u64,
}

impl DiskReport {
    fn replaces(self, last: Self) -> bool {
        let change = self.available_bytes.abs_diff(last.available_bytes);
        self.at_ms.abs_diff(last.at_ms) >= REPEAT_AFTER_MS
            || change > last.available_bytes / CHANGE_DIVISOR
    }

    fn write(self, tx: &Transaction<'_>, node: &str) -> Result<(), StoreError> {
        tx.execute("DELETE FROM disks WHERE expires < $1", params![self.at_ms])?;
        tx.execute(
            "INSERT INTO disks VALUES ($1, $2, $3)
            ON CONFLICT (node) DO UPDATE SET available = $2, expires = $3",
            params![node, self.available_bytes, self.at_ms + VALID_MS],
        )
    }
}

/// Returns the bytes that are available on the fullest disk, or `None` if no node reports one.
pub(super) fn least_available(
    tx: &Transaction<'_>,
    now_ms: u64,
) -> Result<Option<u64>, StoreError> {
    let sql = "SELECT available FROM disks WHERE expires >= $1";
    let rows = tx.query::<(u64,)>(sql, params![now_ms])?;
    Ok(rows.into_iter().map(|(bytes,)| bytes).min())
}

/// Reports a disk, forever.
pub(super) async fn report(store: &Store, budget: &DiskBudget) {
    let node_env = &store.0.node_env;
    let (node, mut last) = (node_env.random.uuid(), None);
    loop {
        let current = DiskReport {
            available_bytes: budget.space().available_bytes(),
            at_ms: node_env.clock.unix_ms(),
        };
        if last.is_none_or(|last| current.replaces(last)) {
            let node = node.clone();
            match store
                .write(BACKGROUND, move |tx| current.write(tx, &node))
                .await
            {
                Ok(()) => last = Some(current),
                Err(error) => debug!(%error, "the space on the database's disk cannot be reported"),
            }
        }
        tokio::time::sleep(MEASURE_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_replaced_when_it_is_old_or_the_space_has_changed() {
        let report = |available_bytes, at_ms| DiskReport {
            available_bytes,
            at_ms,
        };
        for (bytes, at_ms, is_due) in [
            (1_500, 29_999, false),
            (1_600, 30_000, true),
            (1_499, 1, true),
            (1_701, 1, true),
        ] {
            assert_eq!(
                report(bytes, at_ms).replaces(report(1_600, 0)),
                is_due,
                "{bytes}"
            );
        }
        assert!(!report(0, 1).replaces(report(0, 0)));
    }
}
