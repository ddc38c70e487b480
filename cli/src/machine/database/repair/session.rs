//! A standby's session on the primary. It holds the advisory lock that permits one copy at a time.
//! The lock works with any of Patroni's stores, and a member that crashes loses it with its session.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdout, Command};

use super::rules::PrimaryStatus;

const QUERY_LIMIT: Duration = Duration::from_secs(15);
/// The timeout releases the lock of a machine that has lost its power or its network.
const PARAMETERS: &str = "dbname=postgres application_name=hearth-repair connect_timeout=5 \
    options='-c idle_session_timeout=60s'";
/// It needs only the privileges of Patroni's role for `pg_rewind`. Advisory locks belong to one
/// database, so this one cannot collide with those of the storage.
const STATUS: &str = "SELECT json_build_object(
    'is_in_recovery', pg_is_in_recovery(),
    'has_lock', pg_try_advisory_lock(1),
    'base_backups', (SELECT count(*) FROM pg_stat_progress_basebackup),
    'size_bytes', (SELECT sum(pg_database_size(oid)) FROM pg_database),
    'oldest_segment', (SELECT name FROM pg_ls_dir('pg_wal', false, false) AS name
        WHERE name ~ '^[0-9A-F]{24}$' ORDER BY substr(name, 9) COLLATE \"C\" LIMIT 1));\n";

/// A running `psql`. Dropping it releases the lock.
pub(super) struct Session {
    psql: Child,
    output: BufReader<ChildStdout>,
    /// The connection string of the server.
    pub(super) server: String,
}

impl Session {
    pub(super) fn open(psql: &Path, server: &str) -> anyhow::Result<Self> {
        let spawned = Command::new(psql)
            .args(["--no-psqlrc", "--no-password", "--no-align"])
            .args(["--tuples-only", "--set=ON_ERROR_STOP=1"])
            .arg(format!("{server} {PARAMETERS}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn();
        let mut psql = spawned.with_context(|| format!("starting {}", psql.display()))?;
        let output = psql.stdout.take().context("psql has no output")?;
        Ok(Self {
            psql,
            output: BufReader::new(output),
            server: server.to_owned(),
        })
    }

    /// Tries to take the lock, and returns the server's status. After an error, drop the session.
    pub(super) async fn status(&mut self) -> anyhow::Result<PrimaryStatus> {
        let status = tokio::time::timeout(QUERY_LIMIT, self.query()).await;
        status.context("the query timed out")?
    }

    async fn query(&mut self) -> anyhow::Result<PrimaryStatus> {
        let input = self.psql.stdin.as_mut().context("psql has no input")?;
        input.write_all(STATUS.as_bytes()).await?;
        let mut text = String::new();
        if self.output.read_line(&mut text).await? == 0 {
            let errors = self.psql.stderr.as_mut().context("psql has exited")?;
            errors.read_to_string(&mut text).await?;
            bail!("{}", text.lines().next().unwrap_or("psql has exited"));
        }
        Ok(serde_json::from_str(&text)?)
    }
}
