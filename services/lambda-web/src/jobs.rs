//! The work that follows a change: a new revision is started before it gets requests, and the
//! function of a deleted one is removed after its requests have ended. The jobs are deliveries in
//! the message log, so any gateway completes them.

use std::time::Duration;

use bytes::Bytes;
use hearth_core::function::State as FunctionState;
use hearth_core::store::JsonBody;
use hearth_kit::deliveries::{Delivery, DeliveryAttempt, DeliveryFuture, DeliveryOutcome};
use hearth_kit::timers::{Timer, TimerMessage, TimerSource};
use hearth_kit::{Context, Error, StoredDocument, too_many_writers};
use hearth_lambda::{LambdaComponents, invoke, web};
use hearth_link::web::{START_CHECK, request_head};
use http::Method;
use http::header::{HOST, HeaderValue, USER_AGENT};
use serde::{Deserialize, Serialize};

use crate::documents::{Revision, State, WebFunction};
use crate::messages::ErrorDocument;
use crate::{SERVICE, functions, names};

/// The time for which a revision may be pending. A worker may have to pull a large image.
const PENDING_MAX_MS: u64 = 45 * 60_000;
/// The time after which a function whose revision was not stored is deleted. No request takes longer.
const CREATION_MAX: Duration = Duration::from_mins(15);
/// The time in which gateways learn of a change, and the requests in their queues get a sandbox.
const ROUTING_DELAY: Duration = Duration::from_mins(1);
/// The delay after an attempt in which the cluster failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The number of times that limits are applied while other requests keep changing the function.
const LIMIT_ATTEMPTS: usize = 10;

#[derive(Debug, Deserialize, Serialize)]
enum Job {
    /// Starts the server of a pending revision.
    Start(String),
    /// Deletes the functions of those revisions that the web function does not have.
    Remove(Vec<String>),
}

impl Job {
    fn delivery(&self, name: &str) -> Result<Delivery, Error> {
        let details = JsonBody::from_value(self);
        Ok(Delivery {
            service: SERVICE,
            to: name.to_owned(),
            details: details.map_err(|error| Error::internal_failure(error.to_string()))?,
            payload: Bytes::new(),
        })
    }
}

impl TimerSource for WebFunction {
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        let timer = |revision: &Revision| {
            Ok(Timer {
                id: cx.timer_id(&format!("{SERVICE}/{name}/{}", revision.id)),
                at_ms: 0,
                message: TimerMessage::Delivery(Job::Start(revision.id.clone()).delivery(name)?),
            })
        };
        let pending = self
            .revisions
            .iter()
            .filter(|one| one.state == State::Pending);
        pending.map(timer).collect()
    }
}

/// Schedules the removal of revisions' functions. Call it before the revisions are deleted: it has
/// no effect on those that still exist then.
pub(crate) async fn remove_later(cx: &Context, name: &str, all: &[Revision]) -> Result<(), Error> {
    let Some(timeout_s) = all.iter().map(|one| one.timeout_s).max() else {
        return Ok(());
    };
    let job = Job::Remove(all.iter().map(|one| one.id.clone()).collect());
    let delay = ROUTING_DELAY + Duration::from_secs(timeout_s.into());
    cx.enqueue_delivery_once(cx.uuid(), delay, job.delivery(name)?)
        .await
}

/// Schedules the removal of a function that is about to be created, in case its request fails later.
pub(crate) async fn remove_if_abandoned(
    cx: &Context,
    name: &str,
    new: &Revision,
) -> Result<(), Error> {
    let delivery = Job::Remove(vec![new.id.clone()]).delivery(name)?;
    cx.enqueue_delivery_once(cx.uuid(), CREATION_MAX, delivery)
        .await
}

/// Gives each revision's function the maximum of sandboxes that its endpoints allow. A concurrent
/// call may have overwritten a newer limit, so this repeats until the document is unchanged.
pub(crate) async fn apply_limits(cx: &Context, named: &str) -> Result<(), Error> {
    let mut applied = None;
    for _ in 0..LIMIT_ATTEMPTS {
        let found = functions::read(cx, named).await?;
        if applied.replace(found.revision) == Some(found.revision) {
            return Ok(());
        }
        for (id, max) in found.value.sandbox_limits() {
            if found.value.revision(id)?.state == State::Active {
                web::limit(cx, &names::runner(cx, &found.name, id)?, max).await?;
            }
        }
    }
    Err(too_many_writers())
}

pub(crate) fn attempt<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    Box::pin(async move {
        let job = match attempt.details.read() {
            Ok(job) => job,
            Err(error) => {
                return DeliveryOutcome::Dropped {
                    reason: error.to_string(),
                };
            }
        };
        let outcome = run(cx, &attempt.to, job).await;
        outcome.unwrap_or_else(|error| DeliveryOutcome::Interrupted {
            after: RETRY_DELAY,
            reason: error.log_text(),
        })
    })
}

async fn run(cx: &Context, name: &str, job: Job) -> Result<DeliveryOutcome, Error> {
    let found = cx.get::<WebFunction>(name).await?;
    let revisions = found.map_or_else(Vec::new, |found| found.value.revisions);
    let find = |id: &str| revisions.iter().find(|one| one.id == id);
    match job {
        Job::Remove(ids) => {
            for id in ids.iter().filter(|id| find(id).is_none()) {
                web::delete(cx, &names::runner(cx, name, id)?).await?;
            }
        }
        Job::Start(id) => {
            let Some(revision) = find(&id) else {
                return Ok(DeliveryOutcome::Done);
            };
            if revision.state == State::Pending {
                let age_ms = cx.platform.unix_ms().saturating_sub(revision.created_ms);
                let Some(result) = Box::pin(start(cx, name, revision, age_ms)).await? else {
                    let after = Duration::from_millis((age_ms / 10).clamp(50, 5_000));
                    return Ok(DeliveryOutcome::Again { after });
                };
                record(cx, name, &id, &result).await?;
            }
            apply_limits(cx, name).await?;
        }
    }
    Ok(DeliveryOutcome::Done)
}

/// The final state of a revision, with [`Revision::problem`] and [`Revision::log`].
type StartResult = (State, Option<String>, String);

/// Starts a sandbox of a revision, which stays warm for its first requests. Returns `None` if it is
/// too early to tell. As on AWS, a server that fails does not fail its revision by default.
async fn start(
    cx: &Context,
    name: &str,
    revision: &Revision,
    age_ms: u64,
) -> Result<Option<StartResult>, Error> {
    let (runner, is_late) = (
        names::runner(cx, name, &revision.id)?,
        age_ms > PENDING_MAX_MS,
    );
    let failed = |problem: String| Some((State::Failed, Some(problem), String::new()));
    match web::state(cx, &runner).await? {
        FunctionState::Pending if is_late => {
            return Ok(failed("No worker has the code.".to_owned()));
        }
        FunctionState::Pending => return Ok(None),
        FunctionState::Failed(reason) => return Ok(failed(reason.message)),
        FunctionState::Active => {}
    }

    let mut call = web::prepare(cx, &runner, start_check(revision)).await?;
    (call.request_id, call.log_tail) = (cx.uuid(), true);
    let (cause, log) = match invoke::run(cx.part::<LambdaComponents>(), call).await {
        Ok(outcome) if outcome.function_error.is_empty() => {
            return Ok(Some((State::Active, None, String::new())));
        }
        Ok(outcome) => {
            let error = ErrorDocument::parse(&outcome.payload);
            let cause = format!("{}: {}", error.error_type, error.error_message);
            (cause, server_log(&outcome.log_tail))
        }
        Err(error) if !revision.requires_start || is_late => {
            (error.message().to_owned(), String::new())
        }
        // Harmless: the cluster has no room now, and the last attempt reports that.
        Err(_) => return Ok(None),
    };
    let state = if revision.requires_start {
        State::Failed
    } else {
        State::Active
    };
    Ok(Some((
        state,
        Some(format!("The server did not start. {cause}")),
        log,
    )))
}

/// Returns the payload that starts a revision. A required start includes a request, for which any
/// status will do, because servers such as gunicorn listen before they load the application.
fn start_check(revision: &Revision) -> Bytes {
    if !revision.requires_start {
        return Bytes::from_static(START_CHECK);
    }
    let headers = [(HOST, "localhost"), (USER_AGENT, "hearth-start-check")];
    let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
    request_head(&Method::OPTIONS, "/", &headers.into_iter().collect()).into()
}

/// Returns the lines of a log tail without the platform's records.
fn server_log(tail: &[u8]) -> String {
    let text = String::from_utf8_lossy(tail);
    let own = text
        .lines()
        .filter(|line| !line.contains(r#""type":"platform."#));
    own.collect::<Vec<_>>().join("\n")
}

async fn record(cx: &Context, name: &str, id: &str, result: &StartResult) -> Result<(), Error> {
    let settle = |found: &mut StoredDocument<WebFunction>| {
        let mut all = found.value.revisions.iter_mut();
        if let Some(revision) = all.find(|one| one.id == id && one.state == State::Pending) {
            (revision.state, revision.problem, revision.log) = result.clone();
        }
        Ok(())
    };
    cx.update(name, settle).await.map(drop)
}
