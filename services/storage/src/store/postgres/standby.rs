//! Reads from a standby while the primary does not respond, as during a failover. They may miss the
//! writes of the last seconds, so only eventually consistent reads use them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::select_ok;
use parking_lot::Mutex;

use super::connection::Connection;
use super::{LEASE_MS, Postgres, PostgresSession, SETTINGS, SNAPSHOT, batch, first, read_identity};
use crate::store::transaction::Access;
use crate::store::{BoxSession, StoreError, Transaction, params};

/// The time for which a read waits for the primary alone.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A primary that is cut off from its standbys is stopped within this time.
const CUT_OFF_MAX_MS: u64 = 15_000;

/// Positions in the primary's log. A primary that is cut off still extends its log, and no standby
/// will get that part. So a position is required of standbys only once it is known to be replicated.
#[derive(Debug, Default)]
struct LogPositions {
    /// A standby that has not reached this position is not used.
    required: i64,
    /// The position that is required next, and the monotonic time at which it was read.
    candidate: Option<(i64, u64)>,
}

impl LogPositions {
    /// `commit_started_ms` is the start of the last confirmed commit.
    fn record(&mut self, position: i64, now_ms: u64, commit_started_ms: u64) {
        self.required = match self.candidate {
            None => position,
            Some((candidate, at_ms))
                if commit_started_ms > at_ms || now_ms > at_ms + CUT_OFF_MAX_MS =>
            {
                candidate
            }
            Some(_) => return,
        };
        self.candidate = Some((position, now_ms));
    }
}

#[derive(Default)]
pub(super) struct Standbys {
    idle: Mutex<Vec<Connection>>,
    positions: Mutex<LogPositions>,
    /// The monotonic time of the primary's last confirmed commit, in milliseconds.
    confirmed_ms: AtomicU64,
    /// The same for the last read that a standby has served.
    used_ms: AtomicU64,
}

impl Standbys {
    pub(super) fn record_confirmation(&self, now_ms: u64) {
        self.confirmed_ms.store(now_ms, Ordering::Relaxed);
        self.idle.lock().clear();
    }

    pub(super) fn release(&self, connection: Connection, now_ms: u64) {
        self.used_ms.store(now_ms, Ordering::Relaxed);
        self.idle.lock().push(connection);
    }
}

impl Postgres {
    /// Whether the primary has confirmed no commit for as long as a read waits.
    pub(crate) fn is_silent(&self) -> bool {
        let silence_ms = self
            .now()
            .saturating_sub(self.standbys.confirmed_ms.load(Ordering::Relaxed));
        Duration::from_millis(silence_ms) >= PATIENCE
    }

    /// Whether a standby has stood in for the primary, which has confirmed no commit since.
    pub(crate) fn prefers_standby(&self) -> bool {
        let Standbys {
            confirmed_ms,
            used_ms,
            ..
        } = &self.standbys;
        used_ms.load(Ordering::Relaxed) > confirmed_ms.load(Ordering::Relaxed) && self.is_silent()
    }

    /// Notes how far the primary's log reaches.
    pub(crate) fn record_position(&self, tx: &Transaction<'_>) -> Result<(), StoreError> {
        let sql = "SELECT CAST(pg_current_wal_flush_lsn() - '0/0' AS BIGINT)";
        let (position,) = tx.first(sql, params![])?.unwrap_or_default();
        let commit_started_ms = self.lease.lock().1.saturating_sub(LEASE_MS);
        self.standbys
            .positions
            .lock()
            .record(position, self.now(), commit_started_ms);
        Ok(())
    }

    /// Checks that a server is a standby with this cluster's recent data.
    async fn check_standby(&self, connection: &mut Connection) -> Result<(), StoreError> {
        batch(connection, SETTINGS).await?;
        let sql = "SELECT 1 WHERE pg_is_in_recovery() AND pg_last_wal_replay_lsn() - '0/0' >= $1";
        let position = self.standbys.positions.lock().required;
        if first::<(i64,)>(connection, sql, params![position])
            .await?
            .is_none()
        {
            return Err(StoreError::Unavailable(
                "it is not a standby that is up to date".to_owned(),
            ));
        }
        self.identity
            .check(read_identity(connection).await?.as_ref())
    }

    /// Whether a standby with recent data responds.
    pub(crate) async fn has_standby(&self) -> bool {
        self.connect_to_standby().await.is_ok()
    }

    /// Opens a connection to the standby that responds first.
    async fn connect_to_standby(&self) -> Result<Connection, StoreError> {
        let servers = self.servers().await?;
        let attempts = servers.all.iter().map(|(name, config)| {
            Box::pin(async {
                let mut connection = Connection::open(name, config, servers.tls.clone()).await?;
                self.check_standby(&mut connection)
                    .await
                    .map(|()| connection)
            })
        });
        let found = tokio::time::timeout(CONNECT_TIMEOUT, select_ok(attempts)).await;
        let late = |_| StoreError::Unavailable("no standby responds".to_owned());
        Ok(found.map_err(late)??.0)
    }

    /// Starts a transaction on a standby. This function blocks.
    pub(super) fn begin_on_standby(&self) -> Result<BoxSession<'_>, StoreError> {
        let idle = self.standbys.idle.lock().pop();
        let connection = idle.map_or_else(
            || self.runtime.block_on(self.connect_to_standby(), false),
            Ok,
        )?;
        Ok(Box::new(PostgresSession {
            engine: self,
            connection,
            pending: vec![(SNAPSHOT.to_owned(), Vec::new())],
            pending_bytes: 0,
            access: Access::Standby,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_required_only_when_standbys_can_have_it() {
        let mut positions = LogPositions::default();
        for (position, now_ms, commit_started_ms, required) in [
            (10, 1_000, 0, 10),
            (20, 2_000, 1_900, 10),
            // The primary is cut off after 2,500 ms.
            (30, 3_000, 2_500, 20),
            (40, 4_000, 2_500, 20),
            (50, 17_000, 2_500, 20),
            // It still runs, so this server was only idle.
            (60, 19_000, 2_500, 30),
        ] {
            positions.record(position, now_ms, commit_started_ms);
            assert_eq!(positions.required, required, "{now_ms}");
        }
    }
}
