//! Pauses of executions: the function is not invoked, while waits and callbacks continue. An
//! invocation in progress stops at its next checkpoint, because the response has no token for
//! another.

use hearth_aws_protocol::ApiError;
use hearth_kit::{Context, timestamp};

use super::execution::{Draft, Head, Pause};
use super::jobs::wake;
use super::names::Named;
use super::state::{Change, Entry};
use super::store;
use crate::{
    PauseDetails, PauseDurableExecutionRequest, PauseDurableExecutionResponse,
    ResumeDurableExecutionRequest, ResumeDurableExecutionResponse, codes,
};

fn conflict(text: &str) -> ApiError {
    ApiError::new(codes::RESOURCE_CONFLICT, text)
}

pub(crate) async fn pause(
    cx: &Context,
    input: PauseDurableExecutionRequest,
) -> Result<PauseDurableExecutionResponse, ApiError> {
    let named = Named::read(cx, &input.durable_execution_arn)?;
    let holds_time = input.execution_timeout_paused != Some(false);
    let pause = |draft: &mut Draft, now| {
        named.check(&draft.head)?;
        let token = input.client_token.clone();
        match &draft.head.pause {
            Some(known) if token.is_some() && known.token == token => return Ok(()),
            Some(_) => return Err(conflict("The durable execution is already paused.")),
            None if draft.head.ended.is_some() => {
                return Err(conflict("The durable execution has already ended."));
            }
            None => {}
        }
        draft.head.pause = Some(Pause {
            at: now,
            holds_time,
            reason: input.reason.clone(),
            token,
        });
        draft.push(Entry {
            payload: input.reason.clone(),
            replays: holds_time,
            ..Entry::new(now, &named.id, Change::Paused)
        });
        Ok(())
    };
    store::change(cx, &named.key, pause).await?;
    Ok(PauseDurableExecutionResponse::default())
}

pub(crate) async fn resume(
    cx: &Context,
    input: ResumeDurableExecutionRequest,
) -> Result<ResumeDurableExecutionResponse, ApiError> {
    let named = Named::read(cx, &input.durable_execution_arn)?;
    let resume = |draft: &mut Draft, now| {
        named.check(&draft.head)?;
        let entry = Entry {
            payload: input.reason.clone(),
            ..Entry::new(now, &named.id, Change::Resumed)
        };
        let job = format!("{}/{}", named.id, draft.state.entries + 1);
        match draft.resume(entry, &job) {
            true => Ok(job),
            false => Err(conflict("The durable execution is not paused.")),
        }
    };
    let (draft, job) = store::change(cx, &named.key, resume).await?;
    wake(cx, &draft.head, job).await?;
    Ok(ResumeDurableExecutionResponse::default())
}

/// Returns the pause of an execution as AWS returns it.
pub(super) fn details(head: &Head) -> Option<PauseDetails> {
    let pause = head.pause.as_ref().filter(|_| head.ended.is_none())?;
    Some(PauseDetails {
        pause_request_timestamp: Some(timestamp(pause.at)),
        reason: pause.reason.clone(),
        execution_timeout_paused: Some(pause.holds_time),
    })
}
