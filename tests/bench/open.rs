//! The open-loop load: requests are sent at their scheduled times without waiting for the responses
//! to earlier ones, as from many clients.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use hearth_tests::http::Connection;
use tokio::task::JoinSet;

use super::load::now;

/// The maximum number of requests in flight. With more, a client would run out of sockets and the
/// bench would measure itself.
const IN_FLIGHT_MAX: usize = 8_000;

/// One request: its time since the start, and its outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestSample {
    pub(crate) at: Duration,
    pub(crate) took: Duration,
    pub(crate) outcome: RequestOutcome,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestOutcome {
    /// Status 200 within the deadline.
    Good,
    /// Status 429.
    Throttled,
    /// Another status.
    Failed,
    /// No response within the deadline, so the client closed the connection.
    Late,
    /// The request was not sent, as too many were in flight.
    NotSent,
}

type IdleConnections = Arc<Mutex<Vec<Connection>>>;

/// Sends `rate` requests a second for `span`. Each request times out after `deadline`.
pub(crate) async fn drive(
    addr: &str,
    request: &[u8],
    rate: f64,
    span: Duration,
    deadline: Duration,
) -> anyhow::Result<Vec<RequestSample>> {
    let (addr, request): (Arc<str>, Arc<[u8]>) = (addr.into(), request.into());
    let idle = IdleConnections::default();
    let begin = now();
    let (mut tasks, mut sent, mut count) = (JoinSet::new(), Vec::new(), 0_u32);
    loop {
        let at = Duration::from_secs_f64(f64::from(count) / rate);
        if at >= span {
            break;
        }
        while let Some(done) = tasks.try_join_next() {
            sent.push(done.context("a request")?);
        }
        let early = at.saturating_sub(begin.elapsed());
        if !early.is_zero() {
            tokio::time::sleep(early).await;
        }
        count += 1;
        if tasks.len() >= IN_FLIGHT_MAX {
            let (took, outcome) = (Duration::ZERO, RequestOutcome::NotSent);
            sent.push(RequestSample { at, took, outcome });
            // The other tasks must run.
            tokio::task::yield_now().await;
            continue;
        }
        let (addr, request, idle) = (Arc::clone(&addr), Arc::clone(&request), Arc::clone(&idle));
        tasks.spawn(async move { one(&addr, &request, &idle, at, begin, deadline).await });
    }
    while let Some(done) = tasks.join_next().await {
        sent.push(done.context("a request")?);
    }
    sent.sort_by_key(|sent| sent.at);
    Ok(sent)
}

async fn one(
    addr: &str,
    request: &[u8],
    idle: &IdleConnections,
    at: Duration,
    begin: Instant,
    deadline: Duration,
) -> RequestSample {
    let exchange = async {
        let known = idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let mut connection = match known {
            Some(connection) => connection,
            None => Connection::open(addr).await?,
        };
        let response = connection.send(request).await?;
        anyhow::Ok((connection, response.status))
    };
    let outcome = match tokio::time::timeout(deadline, exchange).await {
        Ok(Ok((connection, status))) => {
            idle.lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(connection);
            match status {
                200 => RequestOutcome::Good,
                429 => RequestOutcome::Throttled,
                _ => RequestOutcome::Failed,
            }
        }
        Ok(Err(_)) => RequestOutcome::Failed,
        Err(_) => RequestOutcome::Late,
    };
    // The time counts from the planned start of the request, so that a late client does not improve
    // the result.
    let took = begin.elapsed().saturating_sub(at);
    RequestSample { at, took, outcome }
}
