//! The API calls that read and write one function's metadata, and their sequential specification.
//! The search for a valid order is in `linearizability`.

use crate::linearizability::{self, LinearizabilityResult, Model, TimedCall};

/// A request that reads or writes a function's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetadataRequest {
    /// CreateFunction with this value in its environment.
    Create(u64),
    /// GetFunctionConfiguration.
    Get,
    /// GetFunctionConcurrency.
    GetLimit,
    /// UpdateFunctionConfiguration that sets this value in the function's environment.
    Update(u64),
    /// PutFunctionConcurrency.
    SetLimit(u64),
    /// DeleteFunction.
    Delete,
}

/// The response to a metadata request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetadataResponse {
    /// The call was applied.
    Done,
    /// The value in the function's environment, as a read returned it.
    Value(u64),
    /// The function's reserved concurrency, as a read returned it.
    Limit(Option<u64>),
    /// The function does not exist.
    Missing,
    /// The call was rejected because of the state of the function (409). The function exists, and
    /// nothing happened.
    Conflict,
    /// The call was rejected as invalid (400) or throttled (429). Nothing happened.
    Rejected,
}

/// A call. `reply` is `None` when the outcome is unknown.
#[derive(Clone, Copy, Debug)]
pub struct MetadataCall {
    pub request: MetadataRequest,
    pub reply: Option<MetadataResponse>,
    /// The position of the request among all requests and responses
    /// ([`crate::ledger::Observations::moment`]). One millisecond may have many of them.
    pub began: u64,
    /// The position of the response in the same order as `began`.
    pub completed: u64,
    /// The time of the request in milliseconds, for the reader of a report.
    pub at_ms: u64,
}

/// The state of a function: the value in its environment and its reserved concurrency. `None`: the
/// function does not exist.
type FunctionState = Option<(u64, Option<u64>)>;

struct OneFunction;

/// Returns the state after a call that is applied, regardless of its response.
fn effect(state: FunctionState, request: MetadataRequest) -> FunctionState {
    match (request, state) {
        (MetadataRequest::Create(value), None) => Some((value, None)),
        (MetadataRequest::Update(value), Some((_, limit))) => Some((value, limit)),
        (MetadataRequest::SetLimit(limit), Some((value, _))) => Some((value, Some(limit))),
        (MetadataRequest::Delete, Some(_)) => None,
        (MetadataRequest::Create(_), Some(_))
        | (
            MetadataRequest::Update(_) | MetadataRequest::SetLimit(_) | MetadataRequest::Delete,
            None,
        )
        | (MetadataRequest::Get | MetadataRequest::GetLimit, _) => state,
    }
}

impl Model for OneFunction {
    type State = FunctionState;
    type Call = (MetadataRequest, Option<MetadataResponse>);

    fn initial(&self) -> FunctionState {
        None
    }

    fn step(&self, state: &FunctionState, (request, response): &Self::Call) -> Vec<FunctionState> {
        let state = *state;
        let is_right = match (request, response) {
            // A call without a response is treated as applied. The search covers the other
            // possibility by also trying orders that leave the call out.
            (_, None) => return vec![effect(state, *request)],
            (MetadataRequest::Create(_), Some(MetadataResponse::Done)) => state.is_none(),
            (MetadataRequest::Get, Some(MetadataResponse::Value(value))) => {
                state.is_some_and(|(v, _)| v == *value)
            }
            (MetadataRequest::GetLimit, Some(MetadataResponse::Limit(limit))) => {
                state.is_some_and(|(_, l)| l == *limit)
            }
            (
                MetadataRequest::Update(_) | MetadataRequest::SetLimit(_) | MetadataRequest::Delete,
                Some(MetadataResponse::Done),
            ) => state.is_some(),
            (_, Some(MetadataResponse::Rejected)) => return vec![state],
            (_, Some(MetadataResponse::Conflict)) => {
                return state
                    .map(|function| vec![Some(function)])
                    .unwrap_or_default();
            }
            (_, Some(MetadataResponse::Missing)) => state.is_none(),
            (
                _,
                Some(
                    MetadataResponse::Done
                    | MetadataResponse::Value(_)
                    | MetadataResponse::Limit(_),
                ),
            ) => false,
        };
        if is_right {
            vec![effect(state, *request)]
        } else {
            Vec::new()
        }
    }

    fn only_reads(&self, (request, response): &Self::Call) -> bool {
        match response {
            Some(
                MetadataResponse::Missing | MetadataResponse::Conflict | MetadataResponse::Rejected,
            ) => true,
            Some(
                MetadataResponse::Done | MetadataResponse::Value(_) | MetadataResponse::Limit(_),
            )
            | None => {
                matches!(request, MetadataRequest::Get | MetadataRequest::GetLimit)
            }
        }
    }
}

/// The result of a linearizability check that found no violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryCheckResult {
    /// The calls can be linearized.
    Yes,
    /// The search gave up.
    Undecided,
}

/// Whether the call can affect the linearizability check. A rejected call, or a read without a
/// response, is valid at any position. Such calls are left out, because each would double the work
/// of the search.
fn matters(call: &MetadataCall) -> bool {
    match (call.request, call.reply) {
        (MetadataRequest::Get | MetadataRequest::GetLimit, None)
        | (_, Some(MetadataResponse::Rejected)) => false,
        (
            MetadataRequest::Create(_)
            | MetadataRequest::Update(_)
            | MetadataRequest::SetLimit(_)
            | MetadataRequest::Delete
            | MetadataRequest::Get
            | MetadataRequest::GetLimit,
            _,
        ) => true,
    }
}

/// Checks that the calls to one function, which did not exist before, can be linearized.
///
/// # Errors
/// No valid order exists. The message lists the calls that could not be placed.
pub fn check_function(calls: &[MetadataCall]) -> Result<HistoryCheckResult, String> {
    let calls: Vec<MetadataCall> = calls.iter().copied().filter(matters).collect();
    let history: Vec<_> = calls
        .iter()
        .map(|call| TimedCall {
            began: call.began,
            completed: call.reply.map(|_| call.completed),
            call: (call.request, call.reply),
        })
        .collect();
    match linearizability::check(&OneFunction, &history) {
        LinearizabilityResult::Linearizable => Ok(HistoryCheckResult::Yes),
        LinearizabilityResult::Undecided => Ok(HistoryCheckResult::Undecided),
        LinearizabilityResult::Violated { ordered, stuck } => {
            let stuck: Vec<_> = stuck.iter().map(|i| calls[*i]).collect();
            Err(format!(
                "after {ordered} of {} calls none of these fits: {stuck:?}",
                calls.len()
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::MetadataRequest::{Create, Delete, Get, GetLimit, SetLimit, Update};
    use super::MetadataResponse::{Conflict, Done, Limit, Missing, Value};
    use super::*;

    fn call(
        request: MetadataRequest,
        reply: Option<MetadataResponse>,
        began: u64,
        completed: u64,
    ) -> MetadataCall {
        MetadataCall {
            request,
            reply,
            began,
            completed,
            at_ms: began,
        }
    }

    fn done(request: MetadataRequest, began: u64, completed: u64) -> MetadataCall {
        call(request, Some(Done), began, completed)
    }

    #[test]
    fn a_lost_update_is_found() {
        let calls = |seen| {
            [
                done(Create(1), 0, 1),
                done(Update(2), 2, 3),
                call(Get, Some(Value(seen)), 4, 5),
            ]
        };
        assert_eq!(check_function(&calls(2)), Ok(HistoryCheckResult::Yes));
        assert!(check_function(&calls(1)).is_err());
    }

    #[test]
    fn a_delete_that_takes_effect_after_its_response_is_found() {
        let calls = [
            done(Create(1), 0, 1),
            done(Delete, 2, 3),
            done(Create(2), 4, 5),
            call(Get, Some(Missing), 6, 7),
        ];
        assert!(check_function(&calls).is_err());
    }

    #[test]
    fn an_unknown_outcome_may_be_either() {
        for seen in [1, 2] {
            let calls = [
                done(Create(1), 0, 1),
                call(Update(2), None, 2, 3),
                call(Get, Some(Value(seen)), 4, 5),
            ];
            assert_eq!(check_function(&calls), Ok(HistoryCheckResult::Yes));
        }
    }

    #[test]
    fn a_conflict_needs_a_function() {
        for (deleted, is_good) in [(10, true), (2, false)] {
            let calls = [
                done(Create(1), 0, 1),
                done(Delete, deleted, deleted + 1),
                call(Create(2), Some(Conflict), 5, 6),
            ];
            assert_eq!(check_function(&calls).is_ok(), is_good);
        }
    }

    /// One deletion is applied twice: before and after a creation.
    #[test]
    fn a_deletion_that_is_done_twice_is_found() {
        let calls = [
            done(Create(1), 0, 1),
            done(Delete, 2, 9),
            done(Create(2), 4, 5),
            call(Get, Some(Missing), 10, 11),
        ];
        assert!(check_function(&calls).is_err());
    }

    #[test]
    fn limits_are_part_of_the_function_and_end_with_it() {
        let calls = [
            done(Create(1), 0, 1),
            done(SetLimit(5), 2, 3),
            call(GetLimit, Some(Limit(Some(5))), 4, 5),
            done(Delete, 6, 7),
            call(GetLimit, Some(Missing), 8, 9),
            done(Create(2), 10, 11),
            call(GetLimit, Some(Limit(None)), 12, 13),
        ];
        assert_eq!(check_function(&calls), Ok(HistoryCheckResult::Yes));
    }
}
