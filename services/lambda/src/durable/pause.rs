//! Pausing of durable executions. While an execution is paused, its function is not invoked, but
//! its waits and callbacks continue. A running invocation stops at its next checkpoint, because the
//! response to that checkpoint has no token for a further one.

use hearth_aws_protocol::ApiError;
use hearth_kit::{Context, timestamp};

use super::execution::{ExecutionDraft, ExecutionRecord, Pause};
use super::jobs::wake;
use super::names::ExecutionRef;
use super::state::{Entry, EntryEvent};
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
    let named = ExecutionRef::read(cx, &input.durable_execution_arn)?;
    let holds_time = input.execution_timeout_paused != Some(false);
    let pause = |draft: &mut ExecutionDraft, now| {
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
            ..Entry::new(now, &named.id, EntryEvent::Paused)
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
    let named = ExecutionRef::read(cx, &input.durable_execution_arn)?;
    let resume = |draft: &mut ExecutionDraft, now| {
        named.check(&draft.head)?;
        let entry = Entry {
            payload: input.reason.clone(),
            ..Entry::new(now, &named.id, EntryEvent::Resumed)
        };
        let job = format!("{}/{}", named.id, draft.state.entries + 1);
        if draft.resume(entry, &job) {
            Ok(job)
        } else {
            Err(conflict("The durable execution is not paused."))
        }
    };
    let (draft, job) = store::change(cx, &named.key, resume).await?;
    wake(cx, &draft.head, job).await?;
    Ok(ResumeDurableExecutionResponse::default())
}

/// Returns the pause of an execution as AWS returns it.
pub(super) fn details(head: &ExecutionRecord) -> Option<PauseDetails> {
    let pause = head.pause.as_ref().filter(|_| head.ended.is_none())?;
    Some(PauseDetails {
        pause_request_timestamp: Some(timestamp(pause.at)),
        reason: pause.reason.clone(),
        execution_timeout_paused: Some(pause.holds_time),
    })
}
