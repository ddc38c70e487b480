//! The users that change reserved limits, and send more invocations than these limits allow.

use serde_json::json;

use super::load::{Users, pause, record_write};
use super::script::ScriptedAction;
use super::{client, now_ms};
use crate::invariants::in_flight_is_never_above_a_reserved_limit::DRAIN_MS;
use crate::ledger::{AccountFunction, ValueWrite};
use crate::plan::FunctionPlan;
use crate::rng::SimRng;

impl Users {
    pub(crate) fn note_limit(
        &self,
        key: &AccountFunction,
        value: u64,
        began_ms: u64,
        acked_ms: Option<u64>,
    ) {
        let mut seen = self.ledger.seen();
        let written = ValueWrite {
            value,
            also: None,
            began_ms,
            acked_ms,
        };
        seen.trace(now_ms(), &format!("limit of {key:?}: {written:?}"));
        record_write(seen.limits.entry(key.clone()).or_default(), written);
    }

    /// Changes a function's reserved concurrency repeatedly, one change at a time. After some of
    /// the changes, it waits until the new limit must be fully in force, and then sends more
    /// invocations than the limit allows.
    pub(crate) async fn vary_limit(self, f: FunctionPlan, mut rng: SimRng) {
        loop {
            pause(rng.between(500, 4_000)).await;
            if self.control.phase().is_load_over {
                return;
            }
            let limit = rng.between(1, 8);
            let is_done = self.set_limit(&f, limit, &mut rng).await;
            if is_done && rng.percent(30) {
                pause(DRAIN_MS).await;
                if self.control.phase().is_load_over {
                    return;
                }
                self.offer(&f, limit + 3, &mut rng).await;
            }
        }
    }

    /// Sends this number of invocations at the same time.
    pub(crate) async fn offer(&self, f: &FunctionPlan, count: u64, rng: &mut SimRng) {
        let all = (0..count).map(|_| {
            let mut rng = rng.fork();
            async move { self.invoke(f, 400, ScriptedAction::Answer, &mut rng).await }
        });
        futures::future::join_all(all).await;
    }

    pub(crate) async fn set_limit(&self, f: &FunctionPlan, limit: u64, rng: &mut SimRng) -> bool {
        let key = (f.account.to_owned(), f.name.to_owned());
        let path = client::set_limit_path(f.name);
        let body = json!({"ReservedConcurrentExecutions": limit});
        let began = now_ms();
        self.note_limit(&key, limit, began, None);
        match self.put_status(f.account, &path, &body, rng).await {
            Some(200) => {
                self.note_limit(&key, limit, began, Some(now_ms()));
                true
            }
            // The request was rejected, so this limit will never be in force and its record is
            // removed.
            Some(400..500) => {
                let mut seen = self.ledger.seen();
                if let Some(limits) = seen.limits.get_mut(&key) {
                    limits.retain(|w| w.began_ms != began || w.acked_ms.is_some());
                }
                false
            }
            Some(_) | None => false,
        }
    }
}
