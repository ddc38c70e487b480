//! Tests of schedules on an in-memory platform, with a fake queue service that records what it
//! receives.

use std::sync::Arc;

use hearth_kit::testing::{CallResult, TestClient, fake_service};
use hearth_kit::{Error, InMemoryPlatform, Service, StoredDocument, run};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::documents::Schedule;
use crate::model::codes;
use crate::ticks;

/// 2023-11-14T22:13:20Z
const NOW_MS: u64 = 1_700_000_000_000;
const MINUTE_MS: u64 = 60_000;

/// The inputs that the queue service received.
type RecordedInputs = Arc<Mutex<Vec<Value>>>;

/// Creates a fake queue service. The queue `gone` does not exist.
fn queues(seen: &RecordedInputs) -> Service {
    let members = [
        "QueueUrl",
        "MessageBody",
        "MessageAttributes",
        "MessageGroupId",
    ];
    let seen = Arc::clone(seen);
    fake_service("sqs", "SendMessage", &members, move |input| {
        if input["QueueUrl"].as_str().unwrap().ends_with("/gone") {
            return Err(Error::new(codes::RESOURCE_NOT_FOUND, "gone"));
        }
        seen.lock().push(input);
        Ok(json!({"MessageId": "m"}))
    })
}

#[derive(derive_more::Deref)]
struct TestEnv {
    #[deref]
    client: TestClient,
    seen: RecordedInputs,
}

impl TestEnv {
    fn new() -> Self {
        let seen = RecordedInputs::default();
        let services = vec![crate::service(), queues(&seen)];
        let memory = InMemoryPlatform::with_services(NOW_MS, services);
        Self {
            client: TestClient::new(crate::service(), memory),
            seen,
        }
    }

    fn create(&self, name: &str, expression: &str, more: Value) -> CallResult {
        let mut input = json!({
            "Name": name,
            "ScheduleExpression": expression,
            "FlexibleTimeWindow": {"Mode": "OFF"},
            "Target": {
                "Arn": "arn:aws:sqs:us-east-1:123456789012:q",
                "RoleArn": "arn:aws:iam::123456789012:role/r",
                "Input": "<aws.scheduler.scheduled-time>",
            },
        });
        for (member, value) in more.as_object().unwrap() {
            match value {
                Value::Object(inner) if member == "Target" => {
                    input["Target"]
                        .as_object_mut()
                        .unwrap()
                        .extend(inner.clone());
                }
                value => input[member] = value.clone(),
            }
        }
        self.call("CreateSchedule", input)
    }

    /// Advances the clock by some minutes, and returns the inputs of the calls made meanwhile.
    fn advance_minutes(&self, minutes: u64) -> Vec<String> {
        for _ in 0..minutes {
            run(self.memory.run_deliveries(self.cx.account()));
            self.memory.advance(MINUTE_MS);
        }
        let seen = std::mem::take(&mut *self.seen.lock());
        let bodies = seen
            .iter()
            .map(|input| input["MessageBody"].as_str().unwrap().to_owned());
        bodies.collect()
    }
}

#[test]
fn each_time_has_one_call() {
    let world = TestEnv::new();
    world.create("s", "rate(2 minutes)", json!({})).unwrap();
    assert_eq!(
        world.advance_minutes(4),
        ["2023-11-14T22:13:20Z", "2023-11-14T22:15:20Z"]
    );
    // No gateway runs for a while. The calls happen late.
    world.memory.advance(6 * MINUTE_MS);
    assert_eq!(world.advance_minutes(1).len(), 4);
    let changed = json!({"Name": "s", "ScheduleExpression": "cron(30 22 * * ? *)",
        "FlexibleTimeWindow": {"Mode": "OFF"}, "Target": {
            "Arn": "arn:aws:sqs:us-east-1:123456789012:q", "RoleArn": "arn:aws:iam::123456789012:role/r"}});
    world.call("UpdateSchedule", changed).unwrap();
    let calls = world.advance_minutes(20);
    assert_eq!(calls.len(), 1);
    let event: Value = serde_json::from_str(&calls[0]).unwrap();
    assert_eq!(
        (&event["source"], &event["time"]),
        (&json!("aws.scheduler"), &json!("2023-11-14T22:30:00Z"))
    );
    world.call("DeleteSchedule", json!({"Name": "s"})).unwrap();
    assert_eq!(world.advance_minutes(3 * 24 * 60).len(), 0);
}

#[test]
fn a_tick_waits_for_a_schedule_that_is_not_stored_yet() {
    let world = TestEnv::new();
    world.create("s", "rate(2 minutes)", json!({})).unwrap();
    let stored = run(world.cx.get::<Schedule>("default/s")).unwrap().unwrap();
    let new = Schedule {
        series: world.cx.uuid(),
        ..stored.value
    };
    run(ticks::enqueue_first_tick(&world.cx, "default/s", &new)).unwrap();
    let deliver = || {
        run(world.memory.run_deliveries(world.cx.account()));
        std::mem::take(&mut *world.seen.lock()).len()
    };
    assert_eq!(deliver(), 1, "only the stored state has a call");
    let change = world
        .cx
        .update("default/s", |found: &mut StoredDocument<Schedule>| {
            found.value = new.clone();
            Ok(())
        });
    run(change).unwrap();
    world.memory.advance(50);
    assert_eq!(deliver(), 1);
}

#[test]
fn a_schedule_for_one_time_ends_and_may_be_deleted() {
    let world = TestEnv::new();
    let at = "at(2023-11-17T00:00:00)";
    world.create("kept", at, json!({})).unwrap();
    world
        .create("deleted", at, json!({"ActionAfterCompletion": "DELETE"}))
        .unwrap();
    world
        .create("off", at, json!({"State": "DISABLED"}))
        .unwrap();
    assert_eq!(world.advance_minutes(2 * 24 * 60).len(), 0);
    assert_eq!(
        world.advance_minutes(24 * 60),
        ["2023-11-17T00:00:00Z", "2023-11-17T00:00:00Z"]
    );
    let list = world.call("ListSchedules", json!({})).unwrap();
    let names = list["Schedules"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| one["Name"].clone());
    assert_eq!(names.collect::<Vec<_>>(), ["kept", "off"]);
}

#[test]
fn failed_calls_go_to_the_dead_letter_queue() {
    let world = TestEnv::new();
    let target = json!({"Arn": "arn:aws:sqs:us-east-1:123456789012:gone",
        "DeadLetterConfig": {"Arn": "arn:aws:sqs:us-east-1:123456789012:dead"}});
    world
        .create("s", "at(2023-11-14T22:14:00)", json!({"Target": target}))
        .unwrap();
    run(world.memory.run_deliveries(world.cx.account()));
    world.memory.advance(MINUTE_MS);
    run(world.memory.run_deliveries(world.cx.account()));
    let seen = world.seen.lock();
    let attributes = &seen[0]["MessageAttributes"];
    assert_eq!(
        attributes["ERROR_CODE"]["StringValue"],
        "ResourceNotFoundException"
    );
    assert_eq!(
        attributes["SCHEDULE_ARN"]["StringValue"],
        "arn:aws:scheduler:us-east-1:123456789012:schedule/default/s"
    );
}

#[test]
fn groups_have_schedules_and_tags() {
    let world = TestEnv::new();
    let missing = world.create("s", "rate(1 hour)", json!({"GroupName": "g"}));
    assert_eq!(
        missing,
        Err((
            codes::RESOURCE_NOT_FOUND,
            "Schedule group g does not exist.".to_owned()
        ))
    );
    let tags = json!([{"Key": "k", "Value": "v"}]);
    let created = world
        .call("CreateScheduleGroup", json!({"Name": "g", "Tags": tags}))
        .unwrap();
    let listed = world.call(
        "ListTagsForResource",
        json!({"ResourceArn": created["ScheduleGroupArn"]}),
    );
    assert_eq!(listed.unwrap()["Tags"], tags);
    world
        .create(
            "s",
            "rate(1 hour)",
            json!({"GroupName": "g", "ClientToken": "t"}),
        )
        .unwrap();
    world
        .create(
            "s",
            "rate(1 hour)",
            json!({"GroupName": "g", "ClientToken": "t"}),
        )
        .unwrap();
    let taken = world.create("s", "rate(1 hour)", json!({"GroupName": "g"}));
    assert_eq!(
        taken,
        Err((codes::CONFLICT, "Schedule s already exists.".to_owned()))
    );
    world
        .call("DeleteScheduleGroup", json!({"Name": "g"}))
        .unwrap();
    assert_eq!(
        world.call("ListSchedules", json!({})).unwrap()["Schedules"],
        json!([])
    );
    let groups = world.call("ListScheduleGroups", json!({})).unwrap();
    assert_eq!(groups["ScheduleGroups"].as_array().unwrap().len(), 1);
}

#[test]
fn a_rebuilt_timer_fires_once_whether_or_not_its_message_was_lost() {
    let expressions = [
        ("rate(1 minute)", [1, 1, 1]),
        ("cron(* * * * ? *)", [1, 1, 1]),
        ("at(2023-11-14T22:14:00)", [1, 0, 0]),
    ];
    for (expression, expected) in expressions {
        for is_lost in [false, true] {
            let world = TestEnv::new();
            world.create("s", expression, json!({})).unwrap();
            let calls = || {
                run(world.memory.run_deliveries(world.cx.account()));
                std::mem::take(&mut *world.seen.lock()).len()
            };
            calls();
            let found = expected.map(|_| {
                if is_lost {
                    world.memory.lose_messages();
                }
                for _gateway in 0..2 {
                    run(world.service.rebuild_timers(&world.cx)).unwrap();
                }
                world.memory.advance(MINUTE_MS);
                calls()
            });
            assert_eq!(found, expected, "{expression}, lost: {is_lost}");
        }
    }
}

#[test]
fn a_one_time_schedule_fires_late_if_its_time_passed_without_a_tick() {
    let world = TestEnv::new();
    world
        .create("s", "at(2023-11-14T22:14:00)", json!({}))
        .unwrap();
    for _ in 0..2 {
        world.memory.lose_messages();
        world.memory.advance(60 * MINUTE_MS);
        run(world.service.rebuild_timers(&world.cx)).unwrap();
        run(world.memory.run_deliveries(world.cx.account()));
        assert_eq!(world.seen.lock().len(), 1);
    }
}
