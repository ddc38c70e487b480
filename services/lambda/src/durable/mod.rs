//! Durable functions. An execution is a series of invocations of one function, each of which
//! resumes where the previous one stopped. The function's SDK checkpoints each step with this
//! service before it continues, and receives all recorded steps with the next invocation.
//!
//! - `state`, `updates`, `execution`: the rules, without IO: the operations of an execution, what a
//!   checkpoint may change, and when the function is invoked;
//! - `store`: an execution is a document and a journal, and a checkpoint is one transaction;
//! - `jobs`, `drive`, `chained`: log messages wake executions when they are due;
//! - `start`: the entry points, and waiting for a result;
//! - `handlers`, `responses`, `names`: the operations of the API;
//! - `status_events`: events about changes of the status.

mod chained;
mod drive;
mod execution;
pub(crate) mod handlers;
mod jobs;
mod names;
pub(crate) mod pause;
mod responses;
mod start;
mod state;
mod status_events;
mod store;
mod updates;

use std::sync::Arc;

use execution::ExecutionRecord;
use hearth_aws_protocol::ApiError;
use hearth_kit::{BackgroundTaskFuture, Context, Service, StoredDocument};
use hearth_routing::Invoker;
use start::Executions;
pub use start::invoke;
pub(crate) use start::{accept, check_unnamed};

use crate::errors::from_kit_error;
use crate::part::lambda;

const DAY_MS: u64 = 86_400_000;
/// The time for which the journal of a completed execution stays in memory, for those who await it.
const ARCHIVE_AFTER_MS: u64 = 60_000;

/// A guard that removes the service from the invoke path when the gateway shuts down.
struct InvokerRegistration(Arc<Invoker>);

impl Drop for InvokerRegistration {
    fn drop(&mut self) {
        self.0.set_durable(None);
    }
}

/// Runs executions until the gateway exits.
pub(crate) fn work(cx: Context) -> BackgroundTaskFuture {
    Box::pin(async move {
        let invoker = Arc::clone(&lambda(&cx).functions.invoker);
        invoker.set_durable(Some(Arc::new(Executions(cx.clone()))));
        let _served = InvokerRegistration(invoker);
        hearth_kit::durable::jobs::work::<jobs::JobKind>(&cx).await;
    })
}

/// Registers the store, the timers and the retention of executions.
pub(crate) fn with_maintenance(service: Service) -> Service {
    store::with_store(service)
        .with_timers::<ExecutionRecord>()
        .with_periodic_task(|cx| Box::pin(retire_completed(cx)))
}

/// Archives the journals of completed executions, and deletes the executions that are older than
/// their retention period.
async fn retire_completed(cx: &Context) -> Result<(), ApiError> {
    let now = cx.platform.unix_ms();
    let (mut expired, mut completed) = (Vec::new(), Vec::new());
    let visit = |found: StoredDocument<ExecutionRecord>| {
        let head = &found.value;
        let age_ms = head.ended.map_or(0, |at| now.saturating_sub(at));
        if age_ms >= u64::from(head.info.retention_days).max(1) * DAY_MS {
            expired.push(found);
        } else if age_ms >= ARCHIVE_AFTER_MS && head.archive.is_none() {
            completed.push(found);
        }
    };
    cx.each::<ExecutionRecord>("", visit)
        .await
        .map_err(from_kit_error)?;
    for found in expired {
        store::delete(cx, &found).await?;
    }
    for found in completed {
        store::archive(cx, found).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hearth_core::name::NameScope;
    use serde_json::{Value, json};

    use super::execution::{
        DurableInvocationResult, ExecutionDraft, ExecutionInfo, NextStep, Pause, ResultReceiver,
    };
    use super::names::{callback, callback_id};
    use super::responses::HistoryBuilder;
    use super::state::{Entry, EntryEvent, Status, error};
    use super::updates;
    use crate::OperationUpdate;

    const START: u64 = 1_000_000;

    /// An execution whose time stands still until a test moves it.
    struct TestExecution {
        draft: ExecutionDraft,
        now: u64,
        runs: u32,
    }

    impl TestExecution {
        fn new() -> Self {
            let text = str::to_owned;
            let info = ExecutionInfo {
                id: text("id"),
                name: text("name"),
                function: text("f"),
                version: text("1"),
                qualifier: None,
                tenant: None,
                trace_id: String::new(),
                input: String::new(),
                started: START,
                timeout_s: 600,
                retention_days: 1,
                receiver: ResultReceiver::None,
            };
            Self {
                draft: ExecutionDraft::begin(info, text("{}")),
                now: START,
                runs: 0,
            }
        }

        fn claim(&mut self, job: &str) -> NextStep {
            self.runs += 1;
            self.draft.advance_to(self.now);
            let run = format!("run{}", self.runs);
            self.draft.claim(job, run, self.now)
        }

        /// Invokes the function, which sends updates and then responds.
        fn invoke(&mut self, updates: Value, output: DurableInvocationResult) -> Vec<String> {
            let NextStep::Invoke { run, changed } = self.claim("job") else {
                panic!("nothing to do");
            };
            self.checkpoint(updates).unwrap();
            self.draft.release("job", &run, output, self.now);
            changed
        }

        fn checkpoint(&mut self, updates: Value) -> Result<(), String> {
            let updates: Vec<OperationUpdate> = serde_json::from_value(updates).unwrap();
            let scope = NameScope {
                region: "us-east-1".to_owned(),
                account: "000000000000".parse().unwrap(),
            };
            self.draft.advance_to(self.now);
            let entries =
                updates::apply(&mut self.draft.state, updates, &scope, "token", self.now)?;
            self.draft.take(entries);
            self.draft.head.seen = self.draft.state.entries;
            Ok(())
        }

        fn status(&self, id: &str) -> Status {
            self.draft.state.find(id).unwrap().status
        }

        /// Returns the types of the events so far.
        fn history(&self) -> Vec<String> {
            let history = HistoryBuilder {
                arn: "arn",
                has_data: true,
            };
            let events = history.events(self.draft.new.clone()).into_iter();
            events.filter_map(|event| event.event_type).collect()
        }
    }

    fn update(kind: &str, id: &str, action: &str, rest: Value) -> Value {
        let mut update = json!({ "Type": kind, "Id": id, "Action": action });
        let members = update.as_object_mut().unwrap();
        members.extend(rest.as_object().unwrap().clone());
        update
    }

    #[test]
    fn an_execution_waits_without_its_function_and_goes_on() {
        let mut bench = TestExecution::new();
        let first = json!([
            update("STEP", "s", "START", json!({})),
            update("STEP", "s", "SUCCEED", json!({ "Payload": "1" })),
            update(
                "WAIT",
                "w",
                "START",
                json!({ "WaitOptions": { "WaitSeconds": 5 } })
            ),
        ]);
        assert_eq!(
            bench.invoke(first, DurableInvocationResult::Pending),
            [""; 0]
        );
        assert_eq!(bench.claim("job"), NextStep::Wait(START + 5_000));
        bench.now += 5_000;
        let changed = bench.invoke(
            json!([]),
            DurableInvocationResult::Succeeded(Some("2".to_owned())),
        );
        assert_eq!(changed, ["w"]);
        assert_eq!(bench.draft.head.status, Status::Succeeded);
        assert_eq!(bench.draft.state.result.as_deref(), Some("2"));
        assert_eq!(bench.claim("other"), NextStep::Leave);
        assert_eq!(bench.claim("job"), NextStep::Finish);
        let expected = [
            "ExecutionStarted",
            "StepStarted",
            "StepSucceeded",
            "WaitStarted",
            "InvocationCompleted",
            "WaitSucceeded",
            "InvocationCompleted",
            "ExecutionSucceeded",
        ];
        assert_eq!(bench.history(), expected);
    }

    #[test]
    fn a_step_is_tried_again_at_its_time() {
        let mut bench = TestExecution::new();
        let retry = json!({
            "Error": { "ErrorMessage": "no" }, "StepOptions": { "NextAttemptDelaySeconds": 3 },
        });
        let failed = json!([
            update("STEP", "s", "START", json!({})),
            update("STEP", "s", "RETRY", retry),
        ]);
        bench.invoke(failed, DurableInvocationResult::Pending);
        assert_eq!(bench.status("s"), Status::Pending);
        assert_eq!(bench.claim("job"), NextStep::Wait(START + 3_000));
        bench.now += 3_000;
        let done = json!([
            update("STEP", "s", "START", json!({})),
            update("STEP", "s", "SUCCEED", json!({})),
        ]);
        assert_eq!(
            bench.invoke(done, DurableInvocationResult::Succeeded(None)),
            ["s"]
        );
        assert_eq!(bench.draft.state.find("s").unwrap().attempts, 2);
    }

    #[test]
    fn a_callback_wakes_the_execution_by_another_job() {
        let mut bench = TestExecution::new();
        let options =
            json!({ "CallbackOptions": { "TimeoutSeconds": 60, "HeartbeatTimeoutSeconds": 10 } });
        let start = json!([update("CALLBACK", "c", "START", options)]);
        bench.invoke(start, DurableInvocationResult::Pending);
        assert_eq!(bench.claim("job"), NextStep::Wait(START + 10_000));
        bench.now += 8_000;
        bench.draft.new.clear();
        bench.draft.record_heartbeat("c", bench.now);
        assert_eq!(
            bench.draft.new,
            [],
            "heartbeats are no entries of the journal"
        );
        assert_eq!(bench.draft.head.times.heartbeats.len(), 1);
        assert_eq!(bench.claim("job"), NextStep::Wait(START + 18_000));
        assert_eq!(bench.claim("wake"), NextStep::Leave, "there is nothing new");
        bench.draft.push(Entry {
            payload: Some("yes".to_owned()),
            ..Entry::new(bench.now, "c", EntryEvent::To(Status::Succeeded))
        });
        assert!(
            matches!(bench.claim("wake"), NextStep::Invoke { changed, .. } if changed == ["c"])
        );
        assert_eq!(
            bench.claim("job"),
            NextStep::Leave,
            "the newer job drives the execution"
        );

        let mut silent = TestExecution::new();
        let options = json!({ "CallbackOptions": { "HeartbeatTimeoutSeconds": 10 } });
        let start = json!([update("CALLBACK", "c", "START", options)]);
        silent.invoke(start, DurableInvocationResult::Pending);
        silent.now += 10_000;
        silent.invoke(json!([]), DurableInvocationResult::Succeeded(None));
        assert_eq!(silent.status("c"), Status::TimedOut);
    }

    #[test]
    fn a_lost_invocation_is_replaced_and_can_say_nothing_more() {
        let mut bench = TestExecution::new();
        let NextStep::Invoke { run: lost, .. } = bench.claim("job") else {
            panic!("the function must run");
        };
        assert_eq!(bench.claim("other"), NextStep::Leave);
        let token = super::names::token(&bench.draft.head);
        let NextStep::Invoke { run, .. } = bench.claim("job") else {
            panic!("the function must run again");
        };
        assert_ne!(super::names::token(&bench.draft.head), token);
        bench.draft.release(
            "job",
            &lost,
            DurableInvocationResult::Succeeded(None),
            bench.now,
        );
        assert_eq!(bench.draft.head.ended, None);
        bench.draft.release(
            "job",
            &run,
            DurableInvocationResult::Succeeded(None),
            bench.now,
        );
        assert_eq!(bench.draft.head.ended, Some(START));
    }

    #[test]
    fn an_execution_ends_after_its_failures_or_its_time() {
        let broken = || DurableInvocationResult::Broken(error("E", "broken"));
        let idle = || DurableInvocationResult::Pending;
        for (output, max) in [(broken as fn() -> DurableInvocationResult, 5), (idle, 3)] {
            let mut bench = TestExecution::new();
            for _ in 0..max {
                assert_eq!(bench.draft.head.ended, None);
                bench.invoke(json!([]), output());
                bench.now += 5_000;
            }
            assert_eq!(bench.draft.head.status, Status::Failed);
        }
        let mut bench = TestExecution::new();
        bench.invoke(
            json!([update("CALLBACK", "c", "START", json!({}))]),
            DurableInvocationResult::Pending,
        );
        assert_eq!(bench.claim("job"), NextStep::Wait(START + 600_000));
        bench.now += 600_000;
        assert_eq!(bench.claim("job"), NextStep::Finish);
        assert_eq!(bench.draft.head.status, Status::TimedOut);
    }

    #[test]
    fn an_execution_without_its_job_is_forgotten_after_a_minute() {
        let forgotten_at = |bench: &mut TestExecution| {
            bench.draft.head.times.due = bench.draft.due(bench.now);
            let is_forgotten = |s: &u64| bench.draft.head.is_orphaned(START + s * 1_000);
            (0..=700).find(is_forgotten)
        };
        let options = json!({ "CallbackOptions": { "HeartbeatTimeoutSeconds": 200 } });
        let start = json!([update("CALLBACK", "c", "START", options)]);
        let mut bench = TestExecution::new();
        assert_eq!(forgotten_at(&mut bench), Some(60), "it was not invoked");
        let NextStep::Invoke { run, .. } = bench.claim("job") else {
            panic!("the function must run");
        };
        assert_eq!(forgotten_at(&mut bench), None, "the log has its job");
        bench.checkpoint(start).unwrap();
        bench
            .draft
            .release("job", &run, DurableInvocationResult::Pending, bench.now);
        assert_eq!(forgotten_at(&mut bench), Some(260), "it waits");
        bench.now += 10_000;
        let closed = Entry::new(bench.now, "c", EntryEvent::To(Status::Succeeded));
        bench.draft.push(closed);
        assert_eq!(forgotten_at(&mut bench), Some(70), "it has news");
        let stopped = bench.draft.final_entry(Status::Stopped, bench.now);
        bench.draft.end(stopped, "stop");
        assert_eq!(forgotten_at(&mut bench), None, "nobody wants the result");
        bench.draft.head.info.receiver = ResultReceiver::Destinations;
        assert_eq!(forgotten_at(&mut bench), Some(70), "the result is owed");
        assert_eq!(bench.claim("stop"), NextStep::Finish);
        bench.draft.head.job.clear();
        assert_eq!(forgotten_at(&mut bench), None);
        assert_eq!(bench.claim("stop"), NextStep::Leave);
    }

    #[test]
    fn a_paused_execution_goes_on_where_it_was() {
        let mut bench = TestExecution::new();
        let wait = json!({ "WaitOptions": { "WaitSeconds": 5 } });
        bench.invoke(
            json!([update("WAIT", "w", "START", wait)]),
            DurableInvocationResult::Pending,
        );
        bench.draft.head.pause = Some(Pause {
            at: bench.now,
            holds_time: true,
            reason: None,
            token: None,
        });
        assert_eq!(bench.claim("job"), NextStep::Wait(START + 5_000));
        bench.now += 700_000;
        let later = bench.claim("job");
        assert!(
            matches!(later, NextStep::Wait(at) if at > START + 700_000),
            "{later:?}"
        );
        assert_eq!(bench.draft.head.status_name().as_deref(), Some("PAUSED"));
        let resumed = Entry::new(bench.now, "id", EntryEvent::Resumed);
        assert!(bench.draft.resume(resumed, "wake"));
        assert!(
            matches!(bench.claim("wake"), NextStep::Invoke { changed, .. } if changed == ["w"])
        );
        assert_eq!(bench.draft.limit(), START + 600_000 + 700_000);
    }

    #[test]
    fn updates_are_rejected_with_the_texts_of_aws() {
        let step = |action, rest| json!([update("STEP", "s", action, rest)]);
        let table = [
            (
                step("CANCEL", json!({})),
                "Invalid action for the given operation type.",
            ),
            (
                step("RETRY", json!({})),
                "Invalid StepOptions for the given action.",
            ),
            (
                step("SUCCEED", json!({ "Error": {} })),
                "Cannot provide an Error for SUCCEED action.",
            ),
            (
                step("START", json!({ "ParentId": "p" })),
                "Invalid parent operation id.",
            ),
            (
                json!([update("WAIT", "known", "START", json!({}))]),
                "Inconsistent operation type.",
            ),
            (
                json!([update("CONTEXT", "known", "START", json!({}))]),
                "Cannot start a CONTEXT that already exist.",
            ),
            (
                json!([update("WAIT", "w", "CANCEL", json!({}))]),
                "Cannot cancel a WAIT that does not exist or has already completed.",
            ),
            (
                json!([
                    update("EXECUTION", "e", "SUCCEED", json!({})),
                    update("STEP", "s", "START", json!({})),
                ]),
                "EXECUTION checkpoint must be the last update.",
            ),
            (
                json!([
                    update("WAIT", "w", "START", json!({})),
                    update("WAIT", "w", "CANCEL", json!({})),
                ]),
                "Cannot checkpoint multiple operations with the same ID.",
            ),
        ];
        for (updates, expected) in table {
            let mut bench = TestExecution::new();
            let known = json!([update("CONTEXT", "known", "START", json!({}))]);
            bench.checkpoint(known).unwrap();
            assert_eq!(bench.checkpoint(updates).unwrap_err(), expected);
        }
    }

    #[test]
    fn the_steps_of_an_ended_context_are_replayed_if_the_function_asks() {
        for (replays, expected) in [(false, vec!["id", "c"]), (true, vec!["id", "c", "s"])] {
            let mut bench = TestExecution::new();
            let end = json!({ "ContextOptions": { "ReplayChildren": replays } });
            let updates = json!([
                update("CONTEXT", "c", "START", json!({})),
                update("STEP", "s", "START", json!({ "ParentId": "c" })),
                update("STEP", "s", "SUCCEED", json!({ "ParentId": "c" })),
                update("CONTEXT", "c", "SUCCEED", end),
            ]);
            bench.checkpoint(updates).unwrap();
            let output = bench.draft.state.replayed().into_iter();
            assert_eq!(
                output.map(|one| one.id.as_str()).collect::<Vec<_>>(),
                expected
            );
        }
    }

    #[test]
    fn responses_of_functions_are_read_strictly() {
        let read = |text: &str| DurableInvocationResult::read(text.as_bytes());
        assert_eq!(
            read(r#"{"Status":"PENDING"}"#),
            DurableInvocationResult::Pending
        );
        let result = DurableInvocationResult::Succeeded(Some("[1]".to_owned()));
        assert_eq!(read(r#"{"Status":"SUCCEEDED","Result":"[1]"}"#), result);
        let bad = [
            "1",
            "{}",
            r#"{"Status":"NEW"}"#,
            r#"{"Status":"SUCCEEDED","Error":{}}"#,
            r#"{"Status":"FAILED","Result":"1"}"#,
        ];
        for bad in bad {
            assert!(
                matches!(read(bad), DurableInvocationResult::Failed(error) if error.error_type.is_some()),
                "{bad}"
            );
        }
    }

    #[test]
    fn a_callback_id_names_its_execution_and_operation() {
        let id = callback_id(
            "arn:aws:lambda:r:1:function:f:1/durable-execution/n/i",
            "op",
        );
        let (arn, operation) = callback(&id).unwrap();
        assert!(arn.ends_with("/n/i") && operation == "op");
        assert_eq!(callback("?"), None);
    }
}
