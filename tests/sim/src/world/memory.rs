//! The probe of the memory model: a function that was measured as small fills all workers, while
//! its neighbours with reserved concurrency are invoked, and another account grows within its share.

use serde_json::json;

use super::load::{Users, pause};
use super::script::ScriptedAction;
use super::{client, events, now_ms};
use crate::invariants::{
    an_accepted_event_is_run_to_its_end, an_account_below_its_share_loses_no_invocation,
    workers_stay_within_their_memory,
};
use crate::plan::{ACCOUNTS, FunctionPlan};
use crate::rng::SimRng;

/// The limit of the greedy function, and the number of its events for each worker. Together they
/// exceed a worker's memory.
const LIMIT_MIB: u64 = 10_240;
const EVENTS_PER_WORKER: u64 = 9;
/// The number of events of the modest function. Their limits fit into half of one worker.
const MODEST_EVENTS: u64 = 3;
/// The maximum duration of the probe, in milliseconds.
const WITHIN_MS: u64 = 60_000;

pub(crate) async fn probe(users: &Users, mut rng: SimRng) {
    let functions = &users.plan.load.functions;
    let until = now_ms() + WITHIN_MS;
    let is_done = || an_accepted_event_is_run_to_its_end::holds(&users.ledger.seen());
    let (greedy, modest) = futures::join!(
        deploy(users, ACCOUNTS[0], "greedy"),
        deploy(users, ACCOUNTS[1], "modest")
    );
    let mut sending = Vec::new();
    for (function, count, least_mib) in [
        (&modest, MODEST_EVENTS, LIMIT_MIB / 2),
        (
            &greedy,
            EVENTS_PER_WORKER * users.plan.size.workers,
            LIMIT_MIB * 3 / 4,
        ),
    ] {
        for _ in 0..count {
            let fill = ScriptedAction::FillMemory(rng.between(least_mib, LIMIT_MIB));
            sending.push(events::send(
                users,
                "g1",
                function,
                rng.between(1_500, 2_500),
                fill,
            ));
        }
    }
    futures::future::join_all(sending).await;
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
    an_account_below_its_share_loses_no_invocation::check(
        &mut users.ledger.seen(),
        modest.name,
        now_ms(),
    );
}

/// Creates a function, and lets the workers measure it as small.
async fn deploy(users: &Users, account: &'static str, name: &'static str) -> FunctionPlan {
    let function = FunctionPlan {
        account,
        name,
        ..users.plan.load.functions[0].clone()
    };
    let environment = client::environment(account, name, 1, 10);
    let mut body = client::creation(name, &environment, 30, &users.zip);
    body["MemorySize"] = json!(LIMIT_MIB);
    client::call("g1", account, "POST", "/2015-03-31/functions", &body).await;
    for _ in 0..8 {
        pause(300).await;
        events::send(users, "g1", &function, 10, ScriptedAction::Answer).await;
    }
    function
}
