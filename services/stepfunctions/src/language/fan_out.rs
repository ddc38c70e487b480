//! The states that run branches: `Parallel`, and `Map` in both modes.

use hearth_core::json::compact;
use serde_json::{Value, json};

use super::data::{Failure, Fault, PAYLOAD_MAX_BYTES, Payload, random_bytes, uuid};
use super::definition::{MapState, State, StateKind};
use super::expression::{Environment, Scope};
use super::items::{self, MapRunRequest, RawItem, Tolerance};
use super::run::{BRANCH_BYTES, Branch, Child, Iterations, Phase, Stage, Task, TaskResult};
use super::step::{CallRequest, Step, check_size};

/// "Inline Map supports up to 40 concurrent iterations."
const INLINE_CONCURRENCY_MAX: usize = 40;
/// The maximum size of the results of all branches, before a state selects from them. The limit is
/// Hearth's own.
pub(crate) const RESULTS_MAX_BYTES: usize = 4 << 20;
/// The time in which a test must select all items of a mocked `Map`. The limit is Hearth's own.
const MOCK_MAX_MS: u64 = 5_000;

impl Step<'_> {
    /// Starts the branches of a `Parallel` state. Returns the result instead if a test mocks it.
    pub(super) fn start_branches(
        &mut self,
        state: &State,
        starts: &[String],
        branch: &mut Branch,
        env: &Environment<'_>,
        input: Value,
    ) -> Result<Option<TaskResult>, Fault> {
        let input = checked(&self.arguments(state, env, input)?, &branch.state)?;
        if let Some(mock) = self
            .probe(&branch.state)
            .and_then(|probe| probe.mock.clone())
        {
            return Ok(Some(mock));
        }
        // The branches share their input only until the run is stored.
        let bytes = starts.len() * (BRANCH_BYTES + input.len());
        check_size(bytes)?;
        env.meter.hold(starts.len() * BRANCH_BYTES)?;
        self.bytes += bytes;
        self.emit(branch, "ParallelStateStarted", Value::Null);
        branch.phase = Phase::Parallel(
            starts
                .iter()
                .map(|start| Branch::new(start, input.clone(), branch.previous))
                .collect(),
        );
        Ok(None)
    }

    /// Advances the branches of a `Parallel` state. Returns its result once all have ended.
    pub(super) fn poll_branches(
        &mut self,
        branch: &mut Branch,
        outer: Option<&Scope<'_>>,
    ) -> Result<Option<Payload>, Fault> {
        let Phase::Parallel(branches) = &mut branch.phase else {
            return Ok(None);
        };
        let scope = Scope {
            local: &branch.variables,
            outer,
        };
        for index in 0..branches.len() {
            if let Err(failure) = self.advance(&mut branches[index], Some(&scope)) {
                branch.previous = branches[index].previous;
                let others = branches
                    .iter_mut()
                    .enumerate()
                    .filter(|(other, _)| *other != index);
                others.for_each(|(_, other)| self.abort(other, true));
                return Err(failure.into());
            }
        }
        if !branches.iter().all(Branch::has_ended) {
            return Ok(None);
        }
        branch.previous = branches
            .iter()
            .map(|inner| inner.previous)
            .fold(branch.previous, u32::max);
        let result = joined(branches.iter().map(|inner| &inner.input), &branch.state)?;
        self.record(branch.previous, "ParallelStateSucceeded", Value::Null);
        Ok(Some(result))
    }

    /// Starts a `Map` state. Returns the result instead if a test mocks it.
    pub(super) fn start_map(
        &mut self,
        state: &State,
        map: &MapState,
        branch: &mut Branch,
        mut env: Environment<'_>,
        input: &Value,
    ) -> Result<Option<TaskResult>, Fault> {
        if self
            .probe(&branch.state)
            .is_some_and(|probe| probe.mock.is_some())
        {
            return self.mock_map(state, map, &mut env, input).map(Some);
        }
        if let Some(distributed) = &map.distributed {
            let resumed = branch.map_run.clone();
            let arn = resumed.clone().unwrap_or_else(|| {
                let new_id = || uuid(random_bytes(self.interpreter.sources));
                let label = distributed.label.clone().unwrap_or_else(new_id);
                let machine =
                    self.interpreter
                        .identity
                        .machine_arn
                        .replacen(":stateMachine:", ":mapRun:", 1);
                format!("{machine}/{label}:{}", new_id())
            });
            let mut request = MapRunRequest::new(map, arn.clone(), &env, input)?;
            if resumed.is_some() {
                let count = self.interpreter.identity.redrive.map(|(count, _)| count);
                self.emit(
                    branch,
                    "MapRunRedriven",
                    json!({"mapRunArn": arn, "redriveCount": count}),
                );
            } else {
                self.emit(
                    branch,
                    "MapStateStarted",
                    json!({"length": request.items.len()}),
                );
            }
            request.tolerance = Tolerance::new(map, &env, input)?;
            if resumed.is_none() {
                self.emit(branch, "MapRunStarted", json!({"mapRunArn": arn}));
            }
            let task = Task {
                child: Some(Child::MapRun(arn.clone())),
                ..self.new_task()
            };
            branch.map_run = Some(arn);
            self.call(
                branch,
                task,
                branch.previous,
                CallRequest::MapRun(Box::new(request)),
            );
            return Ok(None);
        }
        let items = items::inline(map, &env, input)?;
        let concurrency = match items::max_concurrency(map, &env, input)? as usize {
            0 => INLINE_CONCURRENCY_MAX,
            limit => limit.min(INLINE_CONCURRENCY_MAX),
        };
        self.emit(branch, "MapStateStarted", json!({"length": items.len()}));
        Tolerance::new(map, &env, input)?;
        self.bytes += items::bytes(&items);
        let pending = items.into_iter().rev().map(|(_, item)| item).collect();
        branch.phase = Phase::Map(Box::new(Iterations {
            pending,
            running: Vec::new(),
            results: Vec::new(),
            concurrency,
        }));
        Ok(None)
    }

    /// Evaluates the fields of a `Map` state for a test, and returns its mocked result.
    fn mock_map(
        &mut self,
        state: &State,
        map: &MapState,
        env: &mut Environment<'_>,
        input: &Value,
    ) -> Result<TaskResult, Fault> {
        let name = env.visit.state.clone();
        let probe = self.probe(&name).cloned().unwrap_or_default();
        let all = match probe.reader_items {
            Some(items) => items,
            None if map
                .distributed
                .as_ref()
                .is_some_and(|settings| settings.reader.is_some()) =>
            {
                Vec::new()
            }
            None => items::inline(map, env, input)?,
        };
        env.meter.hold(2 * items::bytes(&all))?;
        if !state.is_jsonata {
            let values = Payload::array(all.iter().map(|(_, item)| item));
            self.inspect(&name, "afterItemsPath", &compact(values.as_str()));
        }
        let tolerance = Tolerance::new(map, env, input)?;
        self.inspect(
            &name,
            "maxConcurrency",
            &items::max_concurrency(map, env, input)?,
        );
        self.inspect(
            &name,
            "toleratedFailureCount",
            &Value::from(tolerance.count),
        );
        self.inspect(
            &name,
            "toleratedFailurePercentage",
            &Value::from(tolerance.percentage),
        );
        let total = all.len();
        if let Some(probe) = self.probe(&name) {
            probe.iterations = Some(total);
        }
        self.inspect_items(map, env, input, all)?;
        // As on AWS, a mocked error is kept, and a state without thresholds never exceeds one.
        if map.distributed.is_some()
            && matches!(probe.mock, Some(Ok(_)))
            && tolerance != Tolerance::default()
            && tolerance.is_exceeded(probe.failed_iterations.into(), total as u64)
        {
            return Ok(Err(Tolerance::failure()));
        }
        Ok(probe.mock.unwrap_or_else(|| Err(Failure::default())))
    }

    /// Shows a test the inputs that a `Map` state makes of its items.
    fn inspect_items(
        &mut self,
        map: &MapState,
        env: &mut Environment<'_>,
        input: &Value,
        all: Vec<RawItem>,
    ) -> Result<(), Fault> {
        let name = env.visit.state.clone();
        let (mut selected, mut bytes) = (Vec::new(), 0);
        for (index, item) in all.into_iter().enumerate() {
            let input = items::select(map, env, input, index, item.into())?;
            env.meter.hold(3 * input.bytes())?;
            bytes += input.len();
            if bytes > RESULTS_MAX_BYTES {
                return Err(Failure::data_limit(&name).into());
            }
            if self.interpreter.sources.now_ms() > self.now_ms + MOCK_MAX_MS {
                return Err(Fault::runtime(
                    "The ItemSelector takes too long for a test.",
                ));
            }
            selected.push(input);
        }
        if map.item_selector.is_some() {
            self.inspect(
                &name,
                "afterItemSelector",
                &Payload::array(&selected).as_str(),
            );
        }
        if let Some(mut batcher) = items::Batcher::new(map, env, input)? {
            let (mut batches, mut bytes) = (Vec::new(), 0);
            for item in selected {
                let Some(batch) = batcher.push(item)? else {
                    continue;
                };
                bytes += batch.input.len();
                if bytes > RESULTS_MAX_BYTES {
                    return Err(Failure::data_limit(&name).into());
                }
                env.meter.hold(3 * batch.input.bytes())?;
                batches.push(batch);
            }
            batches.extend(batcher.flush());
            self.inspect(
                &name,
                "afterItemBatcher",
                &Payload::array(batches.iter().map(|batch| &batch.input)).as_str(),
            );
        }
        Ok(())
    }

    /// Advances the iterations of an inline `Map`. Returns its result once all have ended.
    pub(super) fn poll_iterations(
        &mut self,
        state: &State,
        branch: &mut Branch,
        outer: Option<&Scope<'_>>,
    ) -> Result<Option<Payload>, Fault> {
        loop {
            self.start_iterations(state, branch, outer)?;
            let Phase::Map(map) = &mut branch.phase else {
                return Ok(None);
            };
            let (scope, before) = (
                Scope {
                    local: &branch.variables,
                    outer,
                },
                map.running.len(),
            );
            let details = |index: usize| json!({"name": branch.state, "index": index});
            let mut position = 0;
            while let Some((index, inner)) = map.running.get_mut(position) {
                if let Err(failure) = self.advance(inner, Some(&scope)) {
                    branch.previous = inner.previous;
                    self.record(inner.previous, "MapIterationFailed", details(*index));
                    for (_, (index, other)) in map
                        .running
                        .iter_mut()
                        .enumerate()
                        .filter(|(other, _)| *other != position)
                    {
                        self.abort(other, true);
                        self.record(other.previous, "MapIterationAborted", details(*index));
                    }
                    return Err(failure.into());
                }
                if inner.has_ended() {
                    let id = self.record(inner.previous, "MapIterationSucceeded", details(*index));
                    // As on AWS, the next iteration follows the last state of this one.
                    branch.previous = if map.pending.is_empty() {
                        id
                    } else {
                        inner.previous
                    };
                    map.results[*index] = Some(inner.input.clone());
                    map.running.remove(position);
                } else {
                    position += 1;
                }
            }
            if map.running.is_empty() && map.pending.is_empty() {
                let result = joined(map.results.iter().flatten(), &branch.state)?;
                self.record(branch.previous, "MapStateSucceeded", Value::Null);
                return Ok(Some(result));
            }
            if map.running.len() == before || self.is_spent() {
                return Ok(None);
            }
        }
    }

    /// Starts as many iterations as the concurrency allows.
    fn start_iterations(
        &mut self,
        state: &State,
        branch: &mut Branch,
        outer: Option<&Scope<'_>>,
    ) -> Result<(), Fault> {
        let has_room =
            |map: &Iterations| map.running.len() < map.concurrency && !map.pending.is_empty();
        let (StateKind::Map(settings), true) = (
            &state.kind,
            matches!(&branch.phase, Phase::Map(map) if has_room(map)),
        ) else {
            return Ok(());
        };
        let variables = branch.variables.clone();
        let selecting = settings
            .item_selector
            .as_ref()
            .map(|_| self.environment(state, branch, &variables, outer));
        let mut selecting = selecting.transpose()?;
        while let Phase::Map(map) = &mut branch.phase
            && let Some(item) = map
                .pending
                .last()
                .filter(|_| has_room(map) && !self.is_spent())
        {
            let index = map.results.len();
            let input = match &mut selecting {
                Some((env, input)) => {
                    items::select(settings, env, input, index, (None, item.clone()).into())?
                }
                None => item.clone(),
            };
            self.bytes += input.len();
            let started = self.record(
                branch.previous,
                "MapIterationStarted",
                json!({"name": branch.state, "index": index}),
            );
            map.pending.pop();
            map.results.push(None);
            map.running
                .push((index, Branch::new(&settings.start, input, started)));
        }
        Ok(())
    }

    /// Records the news of a Map Run. Returns its result once it has ended.
    pub(super) fn poll_map_run(
        &mut self,
        state: &State,
        branch: &mut Branch,
        outer: Option<&Scope<'_>>,
        mut task: Task,
    ) -> Result<Option<Payload>, Fault> {
        let result = match (task.callback.take(), task.response.take()) {
            // Harmless: the error is the result, which is recorded below.
            (Some(result), _) | (None, Some(result @ Err(_))) => result,
            (None, Some(Ok(_))) => {
                task.stage = Stage::Callback;
                branch.phase = Phase::Task(Box::new(task));
                return Ok(None);
            }
            (None, None) => {
                // The call was lost. A Map Run is created only once, so the call is repeated.
                let (StateKind::Map(map), Some(arn)) = (&state.kind, branch.map_run.clone()) else {
                    return Ok(None);
                };
                let variables = branch.variables.clone();
                let (env, input) = self.environment(state, branch, &variables, outer)?;
                let mut request = MapRunRequest::new(map, arn, &env, &input)?;
                request.tolerance = Tolerance::new(map, &env, &input)?;
                self.call(
                    branch,
                    task,
                    branch.previous,
                    CallRequest::MapRun(Box::new(request)),
                );
                return Ok(None);
            }
        };
        match &result {
            Ok(_) => {
                self.emit(branch, "MapRunSucceeded", Value::Null);
                self.record(branch.previous, "MapStateSucceeded", Value::Null);
            }
            Err(failure) => self.emit(
                branch,
                "MapRunFailed",
                json!({"error": failure.error, "cause": failure.cause}),
            ),
        }
        Ok(Some(result?))
    }
}

/// Converts the input of a branch.
pub(super) fn checked(value: &Value, state: &str) -> Result<Payload, Failure> {
    Payload::within(value, PAYLOAD_MAX_BYTES).ok_or_else(|| Failure::data_limit(state))
}

/// Returns the array of the outputs of all branches.
fn joined<'a>(
    outputs: impl Iterator<Item = &'a Payload> + Clone,
    state: &str,
) -> Result<Payload, Failure> {
    if outputs.clone().map(Payload::len).sum::<usize>() > RESULTS_MAX_BYTES {
        return Err(Failure::data_limit(state));
    }
    Ok(Payload::array(outputs))
}
