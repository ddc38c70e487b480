//! One connection to PostgreSQL. It sends several statements in one round trip.

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{FutureExt as _, maybe_done};
use tokio::sync::mpsc;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Config, Notification, Row, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::store::{StoreError, Value, internal};

/// The longest wait for the results of one round trip. Then the connection is closed. A statement
/// is never cancelled, because a cancelled commit reports success without being replicated.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(20);
const STATEMENTS_MAX: usize = 256;
const NOTIFICATIONS_MAX: usize = 256;

/// A statement with its parameters.
pub(super) type Command = (String, Vec<Value>);

pub(super) struct Connection {
    pub(super) client: Client,
    /// The server's `host:port`.
    pub(super) server: String,
    /// The number of the server's history, which grows with each failover.
    pub(super) timeline: i64,
    pub(super) notifications: mpsc::Receiver<Notification>,
    statements: HashMap<String, Statement>,
    /// Set when the server stops waiting for its standbys, because an operator told it to.
    is_cancelled: Arc<AtomicBool>,
    _task: AbortOnDropHandle<()>,
}

/// Classifies an error of a statement that was not committed.
pub(super) fn classify(error: &tokio_postgres::Error) -> StoreError {
    let Some(reported) = error.as_db_error() else {
        let cause = std::iter::successors(error.source(), |&cause| cause.source()).last();
        let text = cause.map_or_else(|| error.to_string(), ToString::to_string);
        let inner = cause.and_then(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref());
        return match inner.and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => StoreError::Unusable(format!(
                "{text}. Name the CA of its certificate with sslrootcert in the URL"
            )),
            _ => StoreError::Unavailable(text),
        };
    };
    let (code, text) = (reported.code(), reported.message().to_owned());
    // Source: <https://www.postgresql.org/docs/current/errcodes-appendix.html>
    match code.code().get(..2) {
        _ if *code == SqlState::DISK_FULL => StoreError::Full,
        _ if *code == SqlState::DATA_CORRUPTED => StoreError::Damaged(text),
        _ if *code == SqlState::INSUFFICIENT_PRIVILEGE => StoreError::Unusable(text),
        // The next connection finds out whether the tables are gone.
        _ if *code == SqlState::UNDEFINED_TABLE => StoreError::Unavailable(text),
        Some("28" | "3D") => StoreError::Unusable(text),
        Some("08" | "25" | "40" | "53" | "55" | "57" | "58") => StoreError::Unavailable(text),
        _ => StoreError::Internal(text),
    }
}

fn is_cancellation(notice: &DbError) -> bool {
    notice.parsed_severity() == Some(Severity::Warning) && notice.code().code().starts_with("57")
}

fn typed(value: &Value) -> (&(dyn ToSql + Sync), Type) {
    match value {
        Value::Integer(number) => (number, Type::INT8),
        Value::Text(text) => (text, Type::TEXT),
        Value::Bytes(bytes) => (bytes, Type::BYTEA),
    }
}

fn values(row: &Row) -> Result<Vec<Value>, StoreError> {
    let value = |(at, column): (usize, &tokio_postgres::Column)| match *column.type_() {
        Type::INT8 => row.try_get(at).map(Value::Integer),
        Type::INT4 => row
            .try_get(at)
            .map(|n: Option<i32>| Value::Integer(n.map(i64::from))),
        Type::BOOL => row
            .try_get(at)
            .map(|b: Option<bool>| Value::Integer(b.map(i64::from))),
        Type::BYTEA => row.try_get(at).map(Value::Bytes),
        _ => row.try_get(at).map(Value::Text),
    };
    let columns = row.columns().iter().enumerate();
    columns
        .map(value)
        .collect::<Result<_, _>>()
        .map_err(internal)
}

fn timed_out() -> String {
    let seconds = ROUND_TRIP_MAX.as_secs();
    format!("it did not respond within {seconds} seconds")
}

impl Connection {
    pub(super) async fn open(
        server: &str,
        config: &Config,
        tls: MakeRustlsConnect,
    ) -> Result<Self, StoreError> {
        let (client, mut socket) = config.connect(tls).await.map_err(|e| classify(&e))?;
        let (sender, notifications) = mpsc::channel(NOTIFICATIONS_MAX);
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_cancelled);
        let task = tokio::spawn(async move {
            while let Some(message) = std::future::poll_fn(|cx| socket.poll_message(cx)).await {
                match message {
                    Ok(AsyncMessage::Notice(notice)) if is_cancellation(&notice) => {
                        flag.store(true, Ordering::Release);
                    }
                    // Harmless: a reader that misses a notification waits for its timeout.
                    Ok(AsyncMessage::Notification(one)) => drop(sender.try_send(one)),
                    Ok(_) => {}
                    Err(error) => return debug!(%error, "a connection to PostgreSQL closed"),
                }
            }
        });
        Ok(Self {
            client,
            server: server.to_owned(),
            timeline: 0,
            notifications,
            statements: HashMap::new(),
            is_cancelled,
            _task: AbortOnDropHandle::new(task),
        })
    }

    async fn prepare(&mut self, (sql, params): &Command) -> Result<Statement, StoreError> {
        if let Some(statement) = self.statements.get(sql) {
            return Ok(statement.clone());
        }
        let types: Vec<Type> = params.iter().map(|value| typed(value).1).collect();
        let native = sql
            .replace("next_id()", "nextval('ids')")
            .replace("connection_id()", "pg_backend_pid()");
        let prepared = self.client.prepare_typed(&native, &types);
        let prepared = tokio::time::timeout(ROUND_TRIP_MAX, prepared).await;
        let prepared = prepared.map_err(|_| StoreError::Unavailable(timed_out()))?;
        let statement = prepared.map_err(|error| classify(&error))?;
        if self.statements.len() >= STATEMENTS_MAX {
            self.statements.clear();
        }
        self.statements.insert(sql.clone(), statement.clone());
        Ok(statement)
    }

    /// Sends statements at once, and returns the rows of the last. `commits` tells that the last
    /// one commits. After an error, the connection must not be used again, except to return to a
    /// savepoint.
    pub(super) async fn run(
        &mut self,
        commands: &[Command],
        commits: bool,
    ) -> Result<Vec<Vec<Value>>, StoreError> {
        let mut prepared = Vec::with_capacity(commands.len());
        for command in commands {
            let params: Vec<_> = command.1.iter().map(|value| typed(value).0).collect();
            prepared.push((self.prepare(command).await?, params));
        }
        let mut queries = Vec::with_capacity(prepared.len());
        for (statement, params) in &prepared {
            // The first poll sends the statement, so this loop fixes their order.
            let mut query = Box::pin(maybe_done(self.client.query(statement, params)));
            query.as_mut().now_or_never();
            queries.push(query);
        }
        let uncertain = |text: String| StoreError::interrupted(text, commits);
        let results = async {
            let mut rows = Vec::new();
            for (number, mut query) in queries.into_iter().enumerate() {
                query.as_mut().await;
                let result = query.as_mut().take_output();
                rows = result.expect("it has finished").map_err(|error| {
                    // The server runs no commit after a statement that it has rejected.
                    let is_rejected = error.as_db_error().is_some() && number + 1 < commands.len();
                    match classify(&error) {
                        StoreError::Unavailable(text) if !is_rejected => uncertain(text),
                        other => other,
                    }
                })?;
            }
            Ok(rows)
        };
        let rows: Result<_, StoreError> = tokio::time::timeout(ROUND_TRIP_MAX, results)
            .await
            .map_err(|_| uncertain(timed_out()))?;
        if self.is_cancelled.load(Ordering::Acquire) {
            return Err(uncertain("its wait for a standby was cancelled".to_owned()));
        }
        rows?.iter().map(values).collect()
    }

    /// Sends `ROLLBACK` without waiting. The next statement follows it, or fails with the connection.
    pub(super) fn roll_back(&self) {
        self.client.batch_execute("ROLLBACK").now_or_never();
    }
}
