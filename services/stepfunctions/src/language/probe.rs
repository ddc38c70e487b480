//! The settings and observations of `TestState`, which runs one attempt of one state.

use std::collections::BTreeMap;

use super::data::Payload;
use super::expression::Variables;
use super::items::{self, RawItem};
use super::run::{Phase, Run, TaskResult, result_bytes};

#[derive(Clone, Debug, Default)]
pub(crate) struct Probe {
    /// The name of the tested state.
    pub(crate) state: String,
    /// The outcome that replaces the state's work.
    pub(crate) mock: Option<TaskResult>,
    /// The items that replace those of an `ItemReader`.
    pub(crate) reader_items: Option<Vec<RawItem>>,
    /// The number of iterations of a mocked `Map` that count as failed.
    pub(crate) failed_iterations: u32,
    /// The number of items of a mocked `Map`.
    pub(crate) iterations: Option<usize>,
    /// The number of attempts that the matching retrier has caused before.
    pub(crate) retry_count: u32,
    /// The intermediate values as JSON, by their member of `InspectionData`.
    pub(crate) values: BTreeMap<&'static str, String>,
    pub(crate) next_state: Option<String>,
    /// The error that a retrier or a catcher has handled.
    pub(crate) handled: Option<(super::data::Failure, Handler)>,
}

impl Probe {
    pub(super) fn bytes(&self) -> usize {
        self.mock.as_ref().map_or(0, result_bytes)
            + self.reader_items.as_deref().map_or(0, items::bytes)
            + self.values.values().map(String::len).sum::<usize>()
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Handler {
    Retrier { index: usize, delay_s: u64 },
    Catcher { index: usize },
}

impl Run {
    /// Creates a run that tests one state.
    pub(crate) fn for_test(
        probe: Probe,
        input: Payload,
        variables: Variables,
        deadline_ms: u64,
    ) -> Self {
        let mut run = Self::new(&probe.state, input, deadline_ms);
        run.root.variables = variables;
        run.probe = Some(Box::new(probe));
        run
    }

    /// Returns the variables after a test whose state has ended.
    pub(crate) fn variables(&self) -> Option<&Variables> {
        matches!(self.root.phase, Phase::End).then_some(&self.root.variables)
    }
}
