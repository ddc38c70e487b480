//! The records of one shard on their way to the function.
//!
//! ```text
//! take -> lane (records with the same key) -> batch -> Run --> Done: the records are settled
//!                                               ^       |
//!                                               |       +----> Refused, Failed: again, later
//!                                               +-- halves <---+     |
//!                                                                    +--> GiveUp -> Done
//! ```
//!
//! A lane runs one batch at a time, so that records with the same key keep their order. The
//! position of the shard is before the first record that is not settled.

use std::collections::VecDeque;
use std::sync::Arc;

use hearth_core::Backoff;
use hearth_core::ids::{MonotonicMs, UnixMs};
use hearth_core::limits::SYNC_REQUEST_MAX_BYTES;

use super::tumbling::{STATE_MAX_BYTES, Window, WindowPart};
use super::{
    BatchOutcome, DiscardReason, Record, RecordOrigin, ShardPosition, ShardProgress, StreamRules,
};
use crate::mapping::delivery::SourceBatch;

/// The maximum bytes of records in memory before reading pauses. This is Hearth's own limit: it
/// leaves room for the next event while one runs.
const BYTES_MAX: usize = 2 * SYNC_REQUEST_MAX_BYTES;
/// The maximum number of records that have been read but not settled, not counting running batches.
/// The limit is Hearth's own. It bounds how many records are processed again if the reader dies
/// while the records of one key keep failing.
const OPEN_MAX: usize = 10_000;
/// The bytes reserved in an event for everything except its records and its tumbling window's
/// state. Most of them are for the names of a Kafka cluster's bootstrap servers.
const FRAME_BYTES: usize = 4_096;
/// Minimum and maximum backoff after a function error. AWS documents none.
const FAILED: Backoff = Backoff::from_millis(500, 30_000);
/// The minimum and maximum backoff after a batch could not be run, because of a throttle or a
/// system error.
const REJECTED: Backoff = Backoff::from_millis(100, 5_000);

/// The current time on the monotonic clock and on the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    /// The time used for backoff.
    pub monotonic: MonotonicMs,
    /// The time used to compute record ages.
    pub unix: UnixMs,
}

/// The function's last response to a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastResponse {
    pub request_id: String,
    /// The version that ran.
    pub executed_version: String,
    /// The kind of error. `None` if the function reported records that it could not process.
    pub function_error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct LaneEntry {
    /// The record's sequence index within the shard.
    number: u64,
    /// The time at which the record was read.
    since: MonotonicMs,
    record: Record,
}

/// Stream records that are sent to a function in one invocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    entries: VecDeque<LaneEntry>,
    part: WindowPart,
    /// The number of attempts in which the function failed on this batch.
    attempts: u32,
    /// The number of consecutive attempts that could not run, because of a throttle or a system
    /// error.
    rejections: u32,
    due: MonotonicMs,
    /// The function's last response to these records.
    pub last: Option<LastResponse>,
}

impl Batch {
    /// Returns the records, in order.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.entries.iter().map(|entry| &entry.record)
    }

    /// Splits the batch into batches of one record each. They inherit this batch's attempt count.
    pub fn split_into_single_records(&self) -> impl Iterator<Item = Self> + '_ {
        self.entries.iter().map(|entry| Self {
            entries: VecDeque::from([entry.clone()]),
            last: self.last.clone(),
            ..*self
        })
    }

    /// Returns the number of failed attempts.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Whether the function's response to this batch must include the state of the tumbling window.
    pub(super) fn needs_state(&self) -> bool {
        self.part == WindowPart::Records
    }

    /// Splits the first `count` records off the batch. They keep the batch's attempts.
    fn take_first(&mut self, count: usize) -> Self {
        let rest = self.entries.split_off(count);
        Self {
            entries: std::mem::replace(&mut self.entries, rest),
            last: self.last.clone(),
            ..*self
        }
    }
}

/// The decision about a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchAction {
    /// Invoke the function with the records.
    Run,
    /// Send a document to the on-failure destination, then settle the records.
    GiveUp(DiscardReason),
}

/// A batch together with the action to take on it. Its outcome is reported through
/// [`ShardLanes::complete_job`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchJob {
    /// The action to take on the batch.
    pub task: BatchAction,
    pub batch: Batch,
    lane: usize,
    /// The tumbling window that the records belong to, if any.
    window: Option<Window>,
}

impl BatchJob {
    /// Serializes the batch as the JSON event that the function receives.
    pub fn event(&self, origin: RecordOrigin<'_>) -> SourceBatch {
        let records: Vec<&str> = self.batch.records().map(|one| one.json.as_str()).collect();
        match &self.window {
            None => SourceBatch::from_records(&records, "}"),
            Some(window) => {
                let members = window.event_fields(self.batch.part, origin.source_arn, origin.shard);
                SourceBatch::from_records(&records, &format!(",{members}"))
            }
        }
    }
}

#[derive(Debug, Default)]
struct Lane {
    queue: VecDeque<LaneEntry>,
    /// Batches that are already formed, such as those to retry. They run before the records in
    /// `queue`.
    batches: VecDeque<Batch>,
    is_running: bool,
}

/// The records of a shard, from the time at which they are read until they are settled.
#[derive(Debug)]
pub struct ShardLanes {
    rules: Arc<StreamRules>,
    lanes: Vec<Lane>,
    /// The sequence numbers of all records from the oldest unsettled one on, each with a flag that
    /// says whether it is settled.
    open: VecDeque<(String, bool)>,
    /// The index, within the shard, of the first record in `open`.
    first: u64,
    /// The size of all records in memory.
    bytes: usize,
    /// The shard position just before the first record in `open`. All earlier records are settled.
    position: ShardPosition,
    /// The current tumbling window, with the shard position before its first record.
    window: Option<(Window, ShardPosition)>,
    is_completed: bool,
    is_ok: Option<bool>,
}

impl ShardLanes {
    /// Returns the state of a shard that is read from this position.
    pub fn new(rules: Arc<StreamRules>, progress: ShardProgress) -> Self {
        Self {
            lanes: (0..rules.lanes).map(|_| Lane::default()).collect(),
            rules,
            open: VecDeque::new(),
            first: 0,
            bytes: 0,
            position: progress.position,
            window: None,
            is_completed: false,
            is_ok: progress.is_ok,
        }
    }

    /// Whether more records should be read.
    pub fn has_capacity(&self) -> bool {
        let running = self.rules.lanes * self.rules.batch_size;
        !self.is_completed && self.bytes < BYTES_MAX && self.open.len() < OPEN_MAX.max(2 * running)
    }

    /// Returns the size of the records in memory, bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the progress to store.
    pub fn progress(&self) -> ShardProgress {
        let position = match &self.window {
            Some((_, before)) => before,
            None if self.is_finished() => &ShardPosition::End,
            None => &self.position,
        };
        ShardProgress {
            position: position.clone(),
            is_ok: self.is_ok,
            problem: None,
        }
    }

    /// Whether all records of the shard are settled, and no more will arrive.
    pub fn is_finished(&self) -> bool {
        self.is_completed && self.open.is_empty() && self.window.is_none()
    }

    /// Appends newly read records. A record with empty JSON did not pass the filters, and is not
    /// sent to the function.
    pub fn take(&mut self, records: Vec<Record>, now: ClockReading) {
        for record in records {
            let number = self.first + self.open.len() as u64;
            let is_dropped = record.json.is_empty() || self.rules.is_before_start(&record);
            self.open.push_back((record.sequence.clone(), is_dropped));
            if !is_dropped {
                self.bytes += record.json.len();
                let lanes = self.lanes.len() as u64;
                let lane = usize::try_from(record.key % lanes).unwrap_or(0);
                self.lanes[lane].queue.push_back(LaneEntry {
                    number,
                    since: now.monotonic,
                    record,
                });
            }
        }
        self.advance();
    }

    /// Marks the shard as closed: no more records will be added.
    pub fn end(&mut self) {
        self.is_completed = true;
    }

    /// Advances the position past settled records.
    fn advance(&mut self) {
        while let Some((sequence, _)) = self.open.pop_front_if(|(_, is_settled)| *is_settled) {
            self.position = ShardPosition::After(sequence);
            self.first += 1;
        }
    }

    fn settle(&mut self, entries: &VecDeque<LaneEntry>) {
        for entry in entries {
            self.bytes -= entry.record.json.len();
            let index = usize::try_from(entry.number - self.first).unwrap_or(usize::MAX);
            if let Some((_, is_settled)) = self.open.get_mut(index) {
                *is_settled = true;
            }
        }
        self.advance();
    }

    /// Returns the next batch that is due, if its lane is free.
    pub fn next(&mut self, now: ClockReading) -> Option<BatchJob> {
        (0..self.lanes.len()).find_map(|lane| self.next_of(lane, now))
    }

    fn next_of(&mut self, lane: usize, now: ClockReading) -> Option<BatchJob> {
        if self.lanes[lane].is_running {
            return None;
        }
        if self.lanes[lane].batches.is_empty() {
            let batch = self.gather(lane, now)?;
            self.lanes[lane].batches.push_back(batch);
        }
        let rules = Arc::clone(&self.rules);
        let batches = &mut self.lanes[lane].batches;
        let batch = batches.front_mut()?;
        let is_old = |record: &Record| {
            let age_ms = now.unix.0.saturating_sub(record.at.0);
            rules.age_max_ms.is_some_and(|max_ms| age_ms > max_ms)
        };
        let old = batch.records().take_while(|record| is_old(record)).count();
        // The final invocation of a tumbling window is never abandoned, because only a successful
        // invocation closes the window.
        let is_exhausted = rules.retries_max.is_some_and(|max| batch.attempts > max);
        let (task, batch) = if old > 0 {
            let old = batch.take_first(old);
            batches.pop_front_if(|batch| batch.entries.is_empty());
            (BatchAction::GiveUp(DiscardReason::RecordAgeExceeded), old)
        } else if is_exhausted && batch.part == WindowPart::Records {
            let task = BatchAction::GiveUp(DiscardReason::RetryAttemptsExhausted);
            (task, batches.pop_front()?)
        } else if batch.due <= now.monotonic {
            (BatchAction::Run, batches.pop_front()?)
        } else {
            return None;
        };
        self.lanes[lane].is_running = true;
        let window = self.window.as_ref().map(|(window, _)| window.clone());
        Some(BatchJob {
            task,
            batch,
            lane,
            window,
        })
    }

    /// Builds a batch of waiting records, if it is full or has waited long enough.
    fn gather(&mut self, lane: usize, now: ClockReading) -> Option<Batch> {
        let queue = &mut self.lanes[lane].queue;
        let of_part = |part| {
            Some(Batch {
                part,
                ..Batch::default()
            })
        };
        if let Some(length_ms) = self.rules.tumbling_ms {
            if self.window.is_none() {
                let at = queue.front()?.record.at;
                self.window = Some((Window::containing(at, length_ms), self.position.clone()));
            }
            let (window, _) = self.window.as_ref()?;
            if window.is_full() {
                return of_part(WindowPart::Early);
            }
            let is_over = match queue.front() {
                Some(entry) => !window.has(entry.record.at),
                None => self.is_completed || window.left_ms(now.unix) == 0,
            };
            if is_over {
                return of_part(WindowPart::Final);
            }
        }
        let window = self.window.as_ref().map(|(window, _)| window);
        let state_bytes = window.map_or(0, |_| STATE_MAX_BYTES);
        let mut available = SYNC_REQUEST_MAX_BYTES - FRAME_BYTES - state_bytes;
        let mut is_full = false;
        let fitting = queue
            .iter()
            .take(self.rules.batch_size)
            .take_while(|entry| {
                let bytes = entry.record.json.len() + 1;
                let fits =
                    bytes <= available && window.is_none_or(|window| window.has(entry.record.at));
                is_full |= !fits;
                available = available.saturating_sub(bytes);
                fits
            });
        // Take at least one record. If that record alone is too large, the invocation is rejected
        // later.
        let count = fitting.count().max(1);
        let waited_ms = now.monotonic.since(queue.front()?.since);
        is_full |= count >= self.rules.batch_size || self.is_completed;
        if !is_full && waited_ms < self.rules.wait_ms {
            return None;
        }
        let rest = queue.split_off(count);
        Some(Batch {
            entries: std::mem::replace(queue, rest),
            ..Batch::default()
        })
    }

    /// Returns the time, in milliseconds, until [`Self::next`] may return another batch.
    pub fn wait_ms(&self, now: ClockReading) -> Option<u64> {
        let idle = self.lanes.iter().filter(|lane| !lane.is_running);
        let waits = idle.filter_map(|lane| {
            if let Some(batch) = lane.batches.front() {
                return Some(batch.due.since(now.monotonic));
            }
            let waiting = lane.queue.front().map(|entry| {
                let waited_ms = now.monotonic.since(entry.since);
                self.rules.wait_ms.saturating_sub(waited_ms)
            });
            let window = self.window.as_ref();
            waiting.or_else(|| window.map(|(window, _)| window.left_ms(now.unix)))
        });
        waits.min()
    }

    /// Completes a batch with its result.
    pub fn complete_job(&mut self, job: BatchJob, verdict: BatchOutcome, now: ClockReading) {
        let BatchJob {
            task,
            mut batch,
            lane,
            ..
        } = job;
        self.lanes[lane].is_running = false;
        let is_run = task == BatchAction::Run;
        match verdict {
            BatchOutcome::Done { state } => {
                if is_run {
                    self.is_ok = Some(true);
                    self.end_part(batch.part, state);
                }
                self.settle(&batch.entries);
            }
            BatchOutcome::Rejected => {
                self.is_ok = Some(false);
                batch.due = now.monotonic.plus(REJECTED.delay_ms(batch.rejections));
                batch.rejections = batch.rejections.saturating_add(1);
                self.lanes[lane].batches.push_front(batch);
            }
            BatchOutcome::Failed { done, state } => {
                self.is_ok = Some(false);
                batch.rejections = 0;
                if done > 0 {
                    // The records after those that were processed form a new batch with its own
                    // attempt count, as on AWS.
                    let settled = batch.take_first(done);
                    batch.attempts = 0;
                    self.end_part(batch.part, state);
                    self.settle(&settled.entries);
                } else if self.rules.bisects && batch.entries.len() > 1 {
                    // "Splitting a batch does not count towards the retry quota."
                    let half = batch.take_first(batch.entries.len() / 2);
                    self.lanes[lane].batches.push_front(batch);
                    batch = half;
                } else {
                    batch.due = now.monotonic.plus(FAILED.delay_ms(batch.attempts));
                    batch.attempts = batch.attempts.saturating_add(1);
                }
                self.lanes[lane].batches.push_front(batch);
            }
        }
    }

    /// Updates the tumbling window after an invocation: stores the state that the function
    /// returned, or closes the window after its final invocation.
    fn end_part(&mut self, part: WindowPart, state: Option<String>) {
        match (part, &mut self.window) {
            (WindowPart::Final, window) => *window = None,
            (WindowPart::Early, Some((window, _))) => window.set(None),
            (WindowPart::Records, Some((window, _))) => window.set(state),
            (WindowPart::Early | WindowPart::Records, None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, json};

    use super::*;
    use crate::mapping::{Mapping, MappingRequestFields};

    const ORIGIN: RecordOrigin<'_> = RecordOrigin {
        source_arn: "arn:aws:kinesis:eu-west-1:123456789012:stream/s",
        shard: "shard",
        role: "role",
    };

    fn rules(members: Value) -> Arc<StreamRules> {
        let mut fields = MappingRequestFields {
            source_arn: Some(ORIGIN.source_arn.to_owned()),
            ..MappingRequestFields::default()
        };
        fields.members.put("StartingPosition", Some("TRIM_HORIZON"));
        for (name, value) in members.as_object().unwrap() {
            fields.members.put(name, Some(value));
        }
        let mapping = Mapping::new("id", &"f".parse().unwrap(), &fields, UnixMs(1));
        Arc::new(StreamRules::from_mapping(&mapping.unwrap()))
    }

    fn lanes(members: Value) -> ShardLanes {
        let begin = ShardProgress {
            position: ShardPosition::Oldest,
            is_ok: None,
            problem: None,
        };
        ShardLanes::new(rules(members), begin)
    }

    /// Builds one record for each number. The number is also the record's time in seconds and its
    /// key.
    fn records(numbers: impl IntoIterator<Item = u64>) -> Vec<Record> {
        let record = |number: u64| Record {
            sequence: number.to_string(),
            at: UnixMs(number * 1_000),
            key: number,
            json: number.to_string(),
        };
        numbers.into_iter().map(record).collect()
    }

    fn at(ms: u64) -> ClockReading {
        ClockReading {
            monotonic: MonotonicMs(ms),
            unix: UnixMs(ms),
        }
    }

    fn sequences(batch: &Batch) -> Vec<u64> {
        batch
            .records()
            .map(|r| r.sequence.parse().unwrap())
            .collect()
    }

    fn after(number: u64) -> ShardPosition {
        ShardPosition::After(number.to_string())
    }

    /// Runs the batches one after the other as soon as they are due, for at most a minute. Returns
    /// the records of each run, and those that were discarded.
    fn play(
        lanes: &mut ShardLanes,
        mut response: impl FnMut(&[u64]) -> BatchOutcome,
    ) -> (Vec<Vec<u64>>, Vec<Vec<u64>>) {
        let (mut runs, mut given_up) = (Vec::new(), Vec::new());
        let mut now = 0;
        while now < 60_000 {
            let Some(job) = lanes.next(at(now)) else {
                match lanes.wait_ms(at(now)) {
                    Some(wait) => now += wait.max(1),
                    None => break,
                }
                continue;
            };
            let records = sequences(&job.batch);
            let verdict = if job.task == BatchAction::Run {
                let verdict = response(&records);
                runs.push(records);
                verdict
            } else {
                given_up.push(records);
                DONE
            };
            lanes.complete_job(job, verdict, at(now));
        }
        (runs, given_up)
    }

    const DONE: BatchOutcome = BatchOutcome::Done { state: None };

    #[test]
    fn a_failing_batch_is_tried_again_halved_or_given_up() {
        let poison = |records: &[u64]| {
            if records.contains(&3) {
                BatchOutcome::FAILED
            } else {
                DONE
            }
        };
        let table = [
            (
                json!({"MaximumRetryAttempts": 1}),
                json!([[1, 2, 3, 4], [1, 2, 3, 4]]),
                json!([[1, 2, 3, 4]]),
            ),
            (
                json!({"MaximumRetryAttempts": 1, "BisectBatchOnFunctionError": true}),
                json!([[1, 2, 3, 4], [1, 2], [3, 4], [3], [3], [4]]),
                json!([[3]]),
            ),
            (
                json!({"MaximumRetryAttempts": 0, "BatchSize": 2}),
                json!([[1, 2], [3, 4]]),
                json!([[3, 4]]),
            ),
        ];
        for (members, expected, wanted_up) in table {
            let mut lanes = lanes(members.clone());
            lanes.take(records(1..=4), at(0));
            let (runs, given_up) = play(&mut lanes, poison);
            assert_eq!(json!(runs), expected, "{members}");
            assert_eq!(json!(given_up), wanted_up, "{members}");
            assert_eq!(lanes.progress().position, after(4));
            assert_eq!((lanes.bytes(), lanes.is_finished()), (0, false));
            lanes.end();
            assert_eq!(lanes.progress().position, ShardPosition::End);
        }
    }

    #[test]
    fn records_after_a_reported_failure_get_attempts_of_their_own() {
        let mut lanes = lanes(json!({"MaximumRetryAttempts": 1}));
        lanes.take(records(1..=4), at(0));
        let mut job = lanes.next(at(0)).unwrap();
        let rules = rules(json!({"FunctionResponseTypes": ["ReportBatchItemFailures"]}));
        let response = br#"{"batchItemFailures":[{"itemIdentifier":"4"},{"itemIdentifier":"3"}]}"#;
        let verdict = BatchOutcome::from_response(response, &job.batch, &rules);
        let state = None;
        assert_eq!(verdict, BatchOutcome::Failed { done: 2, state });
        job.batch.attempts = 1;
        lanes.complete_job(job, verdict, at(0));
        assert_eq!(lanes.progress().position, after(2));
        let (runs, given_up) = play(&mut lanes, |_| BatchOutcome::FAILED);
        assert_eq!((runs.len(), given_up), (2, vec![vec![3, 4]]));
    }

    #[test]
    fn throttles_do_not_count_and_age_ends_them() {
        let mut lanes = lanes(json!({"MaximumRetryAttempts": 0, "MaximumRecordAgeInSeconds": 60}));
        lanes.take(records([1, 2, 50]), at(0));
        for pause in [100, 200, 400] {
            let now = at(lanes.wait_ms(at(0)).unwrap());
            let job = lanes.next(now).unwrap();
            assert_eq!(job.task, BatchAction::Run);
            lanes.complete_job(job, BatchOutcome::Rejected, now);
            assert_eq!(lanes.wait_ms(now), Some(pause));
        }
        let job = lanes.next(at(62_001)).unwrap();
        let task = BatchAction::GiveUp(DiscardReason::RecordAgeExceeded);
        assert_eq!((&job.task, sequences(&job.batch)), (&task, vec![1, 2]));
        assert!(lanes.next(at(62_001)).is_none(), "the lane is busy");
        lanes.complete_job(job, DONE, at(62_001));
        assert_eq!(sequences(&lanes.next(at(62_001)).unwrap().batch), [50]);
    }

    #[test]
    fn a_batch_waits_for_more_records_as_long_as_its_window() {
        let mut lanes = lanes(json!({"BatchSize": 3, "MaximumBatchingWindowInSeconds": 5}));
        lanes.take(records([1, 2]), at(1_000));
        assert!(lanes.next(at(5_999)).is_none());
        assert_eq!(lanes.wait_ms(at(5_999)), Some(1));
        lanes.take(records([3, 4]), at(5_999));
        let job = lanes.next(at(5_999)).unwrap();
        assert_eq!(sequences(&job.batch), [1, 2, 3]);
        lanes.complete_job(job, DONE, at(6_000));
        assert!(lanes.next(at(6_000)).is_none());
        lanes.end();
        assert_eq!(sequences(&lanes.next(at(6_000)).unwrap().batch), [4]);
    }

    #[test]
    fn records_of_a_key_stay_in_order_while_other_keys_go_on() {
        let mut lanes = lanes(json!({"ParallelizationFactor": 2, "BatchSize": 2}));
        lanes.take(records(1..=8), at(0));
        let (even, odd) = (lanes.next(at(0)).unwrap(), lanes.next(at(0)).unwrap());
        assert_eq!(
            [&even, &odd].map(|job| sequences(&job.batch)),
            [[2, 4], [1, 3]]
        );
        assert!(lanes.next(at(0)).is_none());
        lanes.complete_job(even, DONE, at(0));
        assert_eq!(
            lanes.progress().position,
            ShardPosition::Oldest,
            "1 is not settled"
        );
        let even = lanes.next(at(0)).unwrap();
        assert_eq!(sequences(&even.batch), [6, 8]);
        lanes.complete_job(odd, DONE, at(0));
        assert_eq!(lanes.progress().position, after(4));
    }

    #[test]
    fn records_that_do_not_pass_the_filters_are_settled_at_once() {
        let mut lanes = lanes(json!({}));
        let mut some = records(1..=3);
        some[0].json.clear();
        some[2].json.clear();
        lanes.take(some, at(0));
        assert_eq!(lanes.progress().position, after(1));
        let job = lanes.next(at(0)).unwrap();
        assert_eq!(job.event(ORIGIN).text(), r#"{"Records":[2]}"#);
        lanes.complete_job(job, DONE, at(0));
        assert_eq!(lanes.progress().position, after(3));
    }

    #[test]
    fn records_from_before_the_mapping_are_left_out() {
        let mut lanes =
            lanes(json!({"StartingPosition": "AT_TIMESTAMP", "StartingPositionTimestamp": 2.5}));
        lanes.take(records(1..=3), at(0));
        assert_eq!(sequences(&lanes.next(at(0)).unwrap().batch), [2, 3]);
    }

    #[test]
    fn a_key_that_fails_does_not_fill_the_memory_with_others() {
        let mut lanes = lanes(json!({"ParallelizationFactor": 2}));
        let mut read = 0;
        let mut stuck = None;
        while lanes.has_capacity() && read < 100_000 {
            lanes.take(records(read..read + 500), at(0));
            read += 500;
            while let Some(job) = lanes.next(at(0)) {
                if job.lane == 0 {
                    stuck = Some(job);
                } else {
                    lanes.complete_job(job, DONE, at(0));
                }
            }
        }
        assert!(stuck.is_some());
        assert_eq!(read, 10_000);
    }

    /// The test uses tumbling windows of ten seconds, whose state is the number of records so far.
    #[test]
    fn the_state_of_a_window_passes_on_until_its_end() {
        let members = json!({"TumblingWindowInSeconds": 10, "BatchSize": 2});
        let rules = rules(members.clone());
        let mut lanes = lanes(members);
        lanes.take(records([1, 2, 3, 11]), at(0));
        let mut seen = Vec::new();
        for _ in 0..4 {
            let job = lanes.next(at(4_000)).unwrap();
            let event: BTreeMap<String, Value> =
                serde_json::from_str(&job.event(ORIGIN).text()).unwrap();
            let count = event["Records"].as_array().unwrap().len() as u64;
            let state = event["state"]["n"].as_u64().unwrap_or_default() + count;
            seen.push((count, state, event["isFinalInvokeForWindow"] == true));
            assert_eq!(event["shardId"], "shard");
            let start = if seen.len() < 4 {
                "1970-01-01T00:00:00Z"
            } else {
                "1970-01-01T00:00:10Z"
            };
            assert_eq!(event["window"]["start"], start);
            assert_eq!(
                BatchOutcome::from_response(b"{}", &job.batch, &rules) == BatchOutcome::FAILED,
                count > 0
            );
            let response = json!({"state": {"n": state}}).to_string();
            let verdict = BatchOutcome::from_response(response.as_bytes(), &job.batch, &rules);
            let position = if seen.len() < 4 {
                ShardPosition::Oldest
            } else {
                after(3)
            };
            assert_eq!(lanes.progress().position, position, "the window is open");
            lanes.complete_job(job, verdict, at(4_000));
        }
        assert_eq!(
            seen,
            [(2, 2, false), (1, 3, false), (0, 3, true), (1, 1, false)]
        );
        assert!(lanes.next(at(20_999)).is_none());
        assert_eq!(
            lanes.wait_ms(at(20_000)),
            Some(1_000),
            "late records may come"
        );
        let last = lanes.next(at(21_000)).unwrap();
        lanes.complete_job(last, DONE, at(21_000));
        assert_eq!(lanes.progress().position, after(11));
    }

    #[test]
    fn a_state_that_is_too_large_ends_early() {
        let mut lanes = lanes(json!({"TumblingWindowInSeconds": 10}));
        lanes.take(records([1]), at(0));
        let job = lanes.next(at(0)).unwrap();
        let state = Some(format!("{:?}", "x".repeat(STATE_MAX_BYTES)));
        lanes.complete_job(job, BatchOutcome::Done { state }, at(0));
        lanes.take(records([2]), at(0));
        let early = lanes.next(at(0)).unwrap().event(ORIGIN).text();
        assert!(early.contains(r#""isFinalInvokeForWindow":false,"isWindowTerminatedEarly":true"#));
    }

    #[test]
    fn the_record_of_a_failure_has_the_form_of_aws() {
        let mut lanes = lanes(json!({"MaximumRetryAttempts": 0}));
        lanes.take(records([1, 2]), at(0));
        let mut job = lanes.next(at(0)).unwrap();
        job.batch.last = Some(LastResponse {
            request_id: "r".to_owned(),
            executed_version: "$LATEST".to_owned(),
            function_error: None,
        });
        lanes.complete_job(job, BatchOutcome::FAILED, at(0));
        let job = lanes.next(at(500)).unwrap();
        let singles = job.batch.split_into_single_records();
        let singles = singles.map(|one| (one.records().count(), one.attempts()));
        assert_eq!(singles.collect::<Vec<_>>(), [(1, 1), (1, 1)]);
        let mut failure = super::super::DiscardedBatch {
            at: UnixMs(1_573_692_000_000),
            condition: DiscardReason::RetryAttemptsExhausted,
            batch: &job.batch,
            origin: ORIGIN,
            receiver_arn: "f",
            request_id: "none",
            topic: None,
        };
        let info = |first: &str, last: &str| {
            json!({
                "shardId": "shard", "startSequenceNumber": "1", "endSequenceNumber": "2", "approximateArrivalOfFirstRecord": first,
                "approximateArrivalOfLastRecord": last, "batchSize": 2, "streamArn": failure.origin.source_arn,
            })
        };
        let read = |text: String| serde_json::from_str::<Value>(&text).unwrap();
        let expected = json!({
            "requestContext": {"requestId": "r", "functionArn": "f", "condition": "RetryAttemptsExhausted", "approximateInvokeCount": 1},
            "responseContext": {"statusCode": 200, "executedVersion": "$LATEST", "functionError": null},
            "version": "1.0", "timestamp": "2019-11-14T00:40:00.000Z",
            "KinesisBatchInfo": info("1970-01-01T00:00:01.000Z", "1970-01-01T00:00:02.000Z"),
        });
        assert_eq!(read(failure.document(None)), expected);
        failure.origin.source_arn = "arn:aws:dynamodb:r:1:table/t/stream/s";
        failure.condition = DiscardReason::RecordAgeExceeded;
        let document = read(failure.document(Some("{}")));
        let first = &document["DDBStreamBatchInfo"]["approximateArrivalOfFirstRecord"];
        assert_eq!(
            (first, &document["payload"]),
            (&json!("1970-01-01T00:00:01Z"), &json!("{}"))
        );
        assert!(document.get("responseContext").is_none());
        let pipe = "arn:aws:pipes:r:1:pipe/p";
        failure.receiver_arn = pipe;
        let document = read(failure.document(None));
        let context = json!({"partnerResourceArn": pipe, "condition": "RecordAgeExceeded"});
        assert_eq!(document["context"], context);
        assert!(document.get("requestContext").is_none());
        assert_eq!(
            super::super::object_key("m", "s", failure.at, "x"),
            "aws/lambda/m/s/2019/11/14/2019-11-14T00.40.00-x"
        );
    }
}
