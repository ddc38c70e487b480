//! The asynchronous (`Event`) invocations of the load. A client does not track an event after it is
//! accepted.

use super::load::{Users, pause};
use super::script::{ScriptedAction, ScriptedEvent};
use super::{client, now_ms};
use crate::ledger::SentEventInvocation;
use crate::plan::FunctionPlan;
use crate::rng::SimRng;

/// The mean pause between two event invocations, in milliseconds.
const PAUSE_MS: u64 = 150;

/// Sends event invocations until the load is over.
pub(crate) async fn load(users: Users, mut rng: SimRng) {
    while !users.control.phase().is_load_over {
        pause(rng.pause_ms(PAUSE_MS)).await;
        let function = rng.pick(&users.plan.load.functions).clone();
        let work_ms = rng.below(users.plan.load.work_ms);
        let gateway = users.gateway(&mut rng);
        let users = users.clone();
        tokio::spawn(async move {
            send(&users, &gateway, &function, work_ms, ScriptedAction::Answer).await
        });
    }
}

/// Creates an event, and records it as sent.
pub(super) fn record(
    users: &Users,
    function: &FunctionPlan,
    work_ms: u64,
    then: ScriptedAction,
) -> ScriptedEvent {
    let nonce = users.control.phase().nonce();
    let event = ScriptedEvent {
        nonce,
        account: function.account.to_owned(),
        function: function.name.to_owned(),
        work_ms,
        then,
    };
    let sent = SentEventInvocation {
        function: (event.account.clone(), event.function.clone()),
        sent_ms: now_ms(),
        accepted_ms: None,
        runs: 0,
        done: 0,
    };
    users.ledger.seen().events.insert(nonce, sent);
    event
}

/// Sends one event invocation.
pub(super) async fn send(
    users: &Users,
    gateway: &str,
    function: &FunctionPlan,
    work_ms: u64,
    then: ScriptedAction,
) {
    let event = record(users, function, work_ms, then);
    let nonce = event.nonce;
    let path = format!("/2014-11-13/functions/{}/invoke-async/", function.name);
    let body = serde_json::to_value(&event).expect("an event is JSON");
    let response = client::call(gateway, function.account, "POST", &path, &body).await;
    let at = now_ms();
    let mut seen = users.ledger.seen();
    let status = response.map(|response| response.status);
    seen.trace(at, &format!("event {nonce} returned {status:?}"));
    if status == Some(202)
        && let Some(sent) = seen.events.get_mut(&nonce)
    {
        sent.accepted_ms = Some(at);
    }
}
