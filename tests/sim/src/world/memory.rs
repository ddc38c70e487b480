//! The probe of the memory model: a function that was measured as small fills all workers, while
//! its neighbours with reserved concurrency are invoked.

use serde_json::json;

use super::load::{Users, pause};
use super::script::ScriptedAction;
use super::{client, events, now_ms};
use crate::invariants::{an_accepted_event_is_run_to_its_end, workers_stay_within_their_memory};
use crate::plan::FunctionPlan;

/// The limit of the greedy function, and the number of its events for each worker. Together they
/// exceed a worker's memory.
const LIMIT_MIB: u64 = 10_240;
const EVENTS_PER_WORKER: u64 = 9;
/// The maximum duration of the probe, in milliseconds.
const WITHIN_MS: u64 = 60_000;

pub(crate) async fn probe(users: &Users) {
    let functions = &users.plan.load.functions;
    let greedy = FunctionPlan {
        name: "greedy",
        ..functions[0].clone()
    };
    let environment = client::environment(greedy.account, greedy.name, 1, 10);
    let mut body = client::creation(greedy.name, &environment, 30, &users.zip);
    body["MemorySize"] = json!(LIMIT_MIB);
    client::call("g1", greedy.account, "POST", "/2015-03-31/functions", &body).await;
    let until = now_ms() + WITHIN_MS;
    let is_done = || an_accepted_event_is_run_to_its_end::holds(&users.ledger.seen());
    for _ in 0..8 {
        pause(300).await;
        events::send(users, "g1", &greedy, 10, ScriptedAction::Answer).await;
    }
    let count = EVENTS_PER_WORKER * users.plan.size.workers;
    let send = |_| events::send(users, "g1", &greedy, 2_000, ScriptedAction::FillMemory);
    futures::future::join_all((0..count).map(send)).await;
    let neighbours = async {
        while !is_done() && now_ms() < until {
            for function in functions.iter().filter(|one| one.reserved.is_some()) {
                if !users
                    .invoke_through("g1", function, 10, ScriptedAction::Answer)
                    .await
                {
                    let promise = "reserved concurrency is served on full workers";
                    users
                        .ledger
                        .seen()
                        .violate(promise, now_ms(), function.name);
                }
            }
            pause(500).await;
        }
    };
    let memory = async {
        while !is_done() && now_ms() < until {
            workers_stay_within_their_memory::check(&mut users.ledger.seen(), now_ms());
            pause(100).await;
        }
    };
    futures::join!(neighbours, memory);
    an_accepted_event_is_run_to_its_end::check(&mut users.ledger.seen(), u64::MAX, now_ms());
}
