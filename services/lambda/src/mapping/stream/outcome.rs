//! A function's response to a batch of records.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::StreamRules;
use super::lanes::Batch;
use crate::mapping::delivery::RecordOutcomes;

/// The result of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    /// All records are processed.
    Done {
        /// The new state of the tumbling window, as JSON. `None` if the mapping has no tumbling
        /// windows.
        state: Option<String>,
    },
    /// The function returned an error, or reported records that it could not process.
    Failed {
        /// The number of leading records that were processed despite the failure.
        done: usize,
        /// The new state of the tumbling window, after the records that were processed.
        state: Option<String>,
    },
    /// The function did not accept the batch: it was throttled, or Hearth had an error.
    Rejected,
}

#[derive(Deserialize)]
struct WindowResponse<'a> {
    #[serde(borrow)]
    state: &'a RawValue,
}

impl BatchOutcome {
    /// The outcome when the function failed without processing any record.
    pub const FAILED: Self = Self::Failed {
        done: 0,
        state: None,
    };

    /// Determines the outcome of a batch from the response of a function that returned without an
    /// error.
    ///
    /// "If your response returns multiple `batchItemFailures`, Lambda uses the lowest sequence
    /// number as the checkpoint. Lambda then retries all records starting from that checkpoint."
    pub fn from_response(response: &[u8], batch: &Batch, rules: &StreamRules) -> Self {
        // The state stays raw, so its number of values needs no limit.
        let reply: Result<WindowResponse<'_>, _> = serde_json::from_slice(response);
        // Harmless: if the window needs a state, a response without one fails below.
        let state = reply.ok().map(|reply| reply.state.get().to_owned());
        // "If the response doesn't contain a state property, Lambda considers this a failed
        // invocation."
        if state.is_none() && rules.tumbling_ms.is_some() && batch.needs_state() {
            return Self::FAILED;
        }
        let ids: Vec<&str> = batch.records().map(|one| one.sequence.as_str()).collect();
        let outcomes = RecordOutcomes::from_response(response, &ids, rules.reports_failures);
        Self::from_outcomes(&outcomes, batch, state)
    }

    /// Determines the outcome of a batch, which is retried from its first unprocessed record.
    pub fn from_outcomes(outcomes: &RecordOutcomes, batch: &Batch, state: Option<String>) -> Self {
        let first = outcomes.retried(batch.records().count()).next();
        match first {
            Some(done) => Self::Failed { done, state },
            None => Self::Done { state },
        }
    }
}
