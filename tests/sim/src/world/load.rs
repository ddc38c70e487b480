//! The open-loop load: invocations and metadata calls that are sent without waiting for responses.
//! The probes of the healed cluster are started from here too.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use super::client::{self, ClientResponse};
use super::now_ms;
use super::script::{self, ScriptedAction, ScriptedEvent};
use crate::history::{MetadataCall, MetadataRequest, MetadataResponse as Response};
use crate::invariants;
use crate::invariants::a_2xx_ran_a_configuration_that_was_serving_during_the_call::FaultWindows;
use crate::ledger::{
    AccountFunction, Invocation, InvocationOutcome, Ledger, ValueWrite, qualified,
};
use crate::plan::{ACCOUNTS, ALIAS, FunctionPlan, RunPlan};
use crate::rng::SimRng;

/// The functions that are never invoked: only their metadata is used.
pub(crate) const NAMES: [&str; 3] = ["m1", "m2", NEVER_DELETED];
/// The function that clients never delete. If it disappears, the loss cannot be explained by a
/// deletion whose response was lost.
const NEVER_DELETED: &str = "m3";

/// The current phase of the run, shared between the simulation driver and the simulated clients.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedPhase(Arc<Mutex<Phase>>);

#[derive(Debug, Default)]
pub(crate) struct Phase {
    /// Whether the functions exist.
    pub(crate) is_ready: bool,
    /// Whether the load has ended.
    pub(crate) is_load_over: bool,
    /// The times in which nodes may not have the newest changes.
    pub(crate) disturbed: FaultWindows,
    /// Whether the probes may start.
    pub(crate) may_probe: bool,
    /// Whether the probes have finished.
    pub(crate) is_probed: bool,
    next_nonce: u64,
}

impl Phase {
    pub(crate) fn nonce(&mut self) -> u64 {
        self.next_nonce += 1;
        self.next_nonce
    }
}

impl SharedPhase {
    pub(crate) fn phase(&self) -> MutexGuard<'_, Phase> {
        self.0.lock()
    }

    async fn until(&self, done: impl Fn(&Phase) -> bool) {
        while !done(&self.phase()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// The simulated clients of the cluster, which all run on one host.
#[derive(Clone, Debug)]
pub(crate) struct Users {
    pub(crate) plan: Arc<RunPlan>,
    pub(crate) ledger: Ledger,
    pub(crate) control: SharedPhase,
    pub(crate) zip: Arc<str>,
}

pub(crate) async fn pause(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

impl Users {
    /// Runs the clients' host.
    pub(crate) async fn run(self) {
        let mut rng = SimRng::new(self.plan.seed ^ 0xC11E);
        self.set_up().await;
        self.control.phase().is_ready = true;
        tokio::spawn(self.clone().invoke_load(rng.fork()));
        tokio::spawn(self.clone().bursts(rng.fork()));
        if self.plan.load.has_events {
            let sending = super::events::load(self.clone(), SimRng::new(self.plan.seed ^ 0xE7E7));
            tokio::spawn(sending);
        }
        if self.plan.load.has_queues {
            tokio::spawn(super::queues::load(self.clone()));
        }
        tokio::spawn(self.clone().metadata_load(rng.fork()));
        tokio::spawn(super::documents::load(self.clone()));
        for function in &self.plan.load.functions {
            if function.value_varies {
                let varying = self.clone().vary_value(function.clone(), rng.fork());
                tokio::spawn(varying);
            }
            if function.is_aliased {
                let varying = self.clone().vary_alias(function.clone(), rng.fork());
                tokio::spawn(varying);
            }
            if function.is_aliased && !function.is_weighted {
                let varying = self.clone();
                let varying = varying.vary_provisioned(function.clone(), rng.fork());
                tokio::spawn(varying);
            }
            if function.limit_varies {
                let varying = self.clone().vary_limit(function.clone(), rng.fork());
                tokio::spawn(varying);
            }
        }
        self.control.until(|phase| phase.may_probe).await;
        super::probe::run(&self).await;
        self.control.phase().is_probed = true;
        std::future::pending().await
    }

    pub(crate) fn gateway(&self, rng: &mut SimRng) -> String {
        rng.pick(&RunPlan::names('g', self.plan.size.gateways))
            .clone()
    }

    /// Creates the functions, and waits until they are active.
    async fn set_up(&self) {
        let mut rng = SimRng::new(self.plan.seed ^ 0x5E70);
        let each = self.plan.load.functions.iter();
        let each = each.map(|f| self.set_up_one(f, rng.fork()));
        futures::future::join_all(each).await;
    }

    async fn set_up_one(&self, f: &FunctionPlan, mut rng: SimRng) {
        let environment = client::environment(f.account, f.name, 1, f.init_ms);
        let mut body = client::creation(f.name, &environment, f.timeout_s, &self.zip);
        if let Some(slots) = self.plan.shared_slots() {
            let arn = format!(
                "arn:aws:lambda:us-east-1:{}:capacity-provider:default",
                f.account
            );
            let settings = json!({ "CapacityProviderArn": arn, "PerExecutionEnvironmentMaxConcurrency": slots });
            body["CapacityProviderConfig"] =
                json!({ "LambdaManagedInstancesCapacityProviderConfig": settings });
            body["MemorySize"] = json!(128);
        }
        loop {
            let gateway = self.gateway(&mut rng);
            let path = "/2015-03-31/functions";
            let created = client::call(&gateway, f.account, "POST", path, &body).await;
            if created.is_some_and(|a| matches!(a.status, 201 | 409)) {
                break;
            }
            pause(200).await;
        }
        let key = (f.account.to_owned(), f.name.to_owned());
        self.note_value(&key, 1, 0, Some(now_ms()));
        if let Some(limit) = f.reserved {
            let body = json!({"ReservedConcurrentExecutions": limit});
            let path = client::set_limit_path(f.name);
            while !self.put(f.account, &path, &body, &mut rng).await {
                pause(200).await;
            }
            self.note_limit(&key, limit, 0, Some(now_ms()));
        }
        while f.is_aliased && self.move_alias(f, 1, None, &mut rng).await.is_none() {
            pause(200).await;
        }
        while !self.invoke(f, 1, ScriptedAction::Answer, &mut rng).await {
            pause(200).await;
        }
    }

    pub(crate) async fn put(
        &self,
        account: &str,
        path: &str,
        body: &Value,
        rng: &mut SimRng,
    ) -> bool {
        self.put_status(account, path, body, rng).await == Some(200)
    }

    pub(crate) async fn put_status(
        &self,
        account: &str,
        path: &str,
        body: &Value,
        rng: &mut SimRng,
    ) -> Option<u16> {
        let gateway = self.gateway(rng);
        let response = client::call(&gateway, account, "PUT", path, body).await;
        response.map(|response| response.status)
    }

    pub(crate) fn note_value(
        &self,
        key: &AccountFunction,
        value: u64,
        began_ms: u64,
        acked_ms: Option<u64>,
    ) {
        self.record_values(key, value, None, began_ms, acked_ms);
    }

    /// Records a write of a function's `VALUE` environment variable. For a weighted alias, `also`
    /// is the value of the second version that it routes to.
    pub(crate) fn record_values(
        &self,
        key: &AccountFunction,
        value: u64,
        also: Option<u64>,
        began_ms: u64,
        acked_ms: Option<u64>,
    ) {
        let mut seen = self.ledger.seen();
        let written = ValueWrite {
            value,
            also,
            began_ms,
            acked_ms,
        };
        seen.trace(now_ms(), &format!("value of {key:?}: {written:?}"));
        record_write(seen.values.entry(key.clone()).or_default(), written);
    }

    async fn invoke_load(self, mut rng: SimRng) {
        while !self.control.phase().is_load_over {
            pause(rng.pause_ms(self.plan.load.invoke_pause_ms)).await;
            let function = rng.pick(&self.plan.load.functions).clone();
            let then = match rng.below(40) {
                0 => ScriptedAction::Fail,
                1 => ScriptedAction::Crash,
                2 => ScriptedAction::Hang,
                _ => ScriptedAction::Answer,
            };
            let work_ms = rng.below(self.plan.load.work_ms);
            let (users, mut rng) = (self.clone(), rng.fork());
            tokio::spawn(async move { users.invoke(&function, work_ms, then, &mut rng).await });
        }
    }

    async fn bursts(self, mut rng: SimRng) {
        let Some(function) = self.plan.load.functions.last().cloned() else {
            return;
        };
        for _ in 0..self.plan.load.bursts {
            pause(rng.between(500, 6_000)).await;
            let (users, function, mut rng) = (self.clone(), function.clone(), rng.fork());
            let count = self.plan.load.account_limit + 40;
            tokio::spawn(async move { users.offer(&function, count, &mut rng).await });
        }
    }

    /// Sends one invocation. Returns true if the function ran and responded.
    pub(crate) async fn invoke(
        &self,
        function: &FunctionPlan,
        work_ms: u64,
        then: ScriptedAction,
        rng: &mut SimRng,
    ) -> bool {
        let gateway = self.gateway(rng);
        self.invoke_through(&gateway, function, work_ms, then).await
    }

    /// Does the same as [`Users::invoke`], through this gateway.
    pub(crate) async fn invoke_through(
        &self,
        gateway: &str,
        function: &FunctionPlan,
        work_ms: u64,
        then: ScriptedAction,
    ) -> bool {
        let nonce = self.control.phase().nonce();
        let event = ScriptedEvent {
            nonce,
            account: function.account.to_owned(),
            function: function.name.to_owned(),
            work_ms,
            then,
        };
        let key = (event.account.clone(), event.function.clone());
        let invocation = Invocation {
            gateway: gateway.to_owned(),
            function: key.clone(),
            target: if function.is_aliased {
                qualified(&key, ALIAS)
            } else {
                key
            },
            began_ms: now_ms(),
            runs: 0,
            ending: None,
        };
        self.ledger.seen().invocations.insert(nonce, invocation);
        let mut path = format!("{}/invocations", client::function_path(function.name));
        if function.is_aliased {
            path.push_str(&format!("?Qualifier={ALIAS}"));
        }
        let body = serde_json::to_value(&event).expect("an event is JSON");
        let response = client::call(gateway, function.account, "POST", &path, &body).await;
        let ending = self.ending(nonce, response);
        let has_run = matches!(ending, InvocationOutcome::Ran { .. });
        self.note_ending(nonce, ending);
        has_run
    }

    fn ending(&self, nonce: u64, response: Option<ClientResponse>) -> InvocationOutcome {
        match response {
            None => InvocationOutcome::NoResponse,
            Some(response) if response.status != 200 => {
                InvocationOutcome::Rejected(response.status)
            }
            Some(response) if response.is_function_error => InvocationOutcome::Failed,
            Some(response) => {
                match serde_json::from_slice::<script::ScriptedResponse>(&response.body) {
                    Ok(own) if own.nonce == nonce => InvocationOutcome::Ran { value: own.value },
                    other => {
                        let detail = format!("invocation {nonce} returned {other:?}");
                        let promise = "a response belongs to its invocation";
                        self.ledger.seen().violate(promise, now_ms(), &detail);
                        InvocationOutcome::Failed
                    }
                }
            }
        }
    }

    fn note_ending(&self, nonce: u64, ending: InvocationOutcome) {
        let at = now_ms();
        let known_since = self.control.phase().disturbed.known_since(at);
        let mut seen = self.ledger.seen();
        seen.trace(at, &format!("end {nonce} {ending:?}"));
        let Some(invocation) = seen.invocations.get_mut(&nonce) else {
            return;
        };
        invocation.ending = Some(ending);
        let invocation = invocation.clone();
        invariants::a_2xx_ran_a_configuration_that_was_serving_during_the_call::on_end(
            &mut seen,
            &invocation,
            known_since,
            at,
        );
    }

    /// Changes a function's `VALUE` environment variable repeatedly, one change at a time.
    async fn vary_value(self, f: FunctionPlan, mut rng: SimRng) {
        let key = (f.account.to_owned(), f.name.to_owned());
        let path = format!("{}/configuration", client::function_path(f.name));
        for value in 2.. {
            pause(rng.between(1_000, 5_000)).await;
            if self.control.phase().is_load_over {
                return;
            }
            let environment = client::environment(f.account, f.name, value, f.init_ms);
            let body = json!({ "Environment": environment });
            let began = now_ms();
            self.note_value(&key, value, began, None);
            if self.put(f.account, &path, &body, &mut rng).await {
                self.note_value(&key, value, began, Some(now_ms()));
            }
        }
    }

    /// Sends many concurrent metadata calls for the functions that are never invoked.
    async fn metadata_load(self, mut rng: SimRng) {
        let mut value = 0;
        while !self.control.phase().is_load_over {
            pause(rng.pause_ms(self.plan.load.metadata_pause_ms)).await;
            value += 1;
            let account = *rng.pick(&ACCOUNTS);
            let name = *rng.pick(&NAMES);
            let request = match rng.below(10) {
                0 | 1 => MetadataRequest::Create(value),
                2 | 3 => MetadataRequest::Update(value),
                4 => MetadataRequest::SetLimit(rng.between(1, 3)),
                5 if name != NEVER_DELETED => MetadataRequest::Delete,
                6 => MetadataRequest::GetLimit,
                _ => MetadataRequest::Get,
            };
            let gateway = self.gateway(&mut rng);
            // Some clients read a write immediately after its response, through another gateway.
            let reader = rng.percent(50).then(|| self.gateway(&mut rng));
            let users = self.clone();
            tokio::spawn(async move {
                let response = users.call_metadata(&gateway, account, name, request).await;
                if let (Some(Response::Done), Some(reader)) = (response, reader) {
                    users
                        .call_metadata(&reader, account, name, MetadataRequest::Get)
                        .await;
                }
            });
        }
    }

    /// Sends one metadata call, and records it for the linearizability check.
    pub(crate) async fn call_metadata(
        &self,
        gateway: &str,
        account: &str,
        name: &str,
        request: MetadataRequest,
    ) -> Option<Response> {
        let environment = |value| client::environment(account, name, value, 5);
        let own = client::function_path(name);
        let (method, path, body) = match request {
            MetadataRequest::Create(value) => {
                let body = client::creation(name, &environment(value), 3, &self.zip);
                ("POST", "/2015-03-31/functions".to_owned(), body)
            }
            MetadataRequest::Get => ("GET", format!("{own}/configuration"), Value::Null),
            MetadataRequest::GetLimit => ("GET", client::get_limit_path(name), Value::Null),
            MetadataRequest::Update(value) => {
                let body = json!({"Environment": environment(value)});
                ("PUT", format!("{own}/configuration"), body)
            }
            MetadataRequest::SetLimit(limit) => {
                let body = json!({"ReservedConcurrentExecutions": limit});
                ("PUT", client::set_limit_path(name), body)
            }
            MetadataRequest::Delete => ("DELETE", own, Value::Null),
        };
        let at_ms = now_ms();
        let key = (account.to_owned(), name.to_owned());
        // Record the call before it is sent, because a call that is still in flight at the end of
        // the run may have been applied.
        let at = {
            let mut seen = self.ledger.seen();
            let began = seen.moment();
            let calls = seen.calls.entry(key.clone()).or_default();
            calls.push(MetadataCall {
                request,
                reply: None,
                began,
                completed: u64::MAX,
                at_ms,
            });
            calls.len() - 1
        };
        let reply = client::call(gateway, account, method, &path, &body).await;
        let reply = reply.and_then(|reply| interpret_response(request, &reply));
        let mut seen = self.ledger.seen();
        let completed = seen.moment();
        seen.trace(
            now_ms(),
            &format!("{account}/{name} {request:?} since {at_ms}: {reply:?}"),
        );
        if let Some(call) = seen.calls.get_mut(&key).and_then(|calls| calls.get_mut(at)) {
            (call.reply, call.completed) = (reply, completed);
        }
        reply
    }
}

/// Adds a write to `writes`. If it was already recorded when it was sent, the record is updated
/// with its outcome.
pub(crate) fn record_write(writes: &mut Vec<ValueWrite>, written: ValueWrite) {
    let same = |w: &&mut ValueWrite| w.value == written.value && w.began_ms == written.began_ms;
    match writes.iter_mut().find(same) {
        Some(known) => *known = written,
        None => writes.push(written),
    }
}

/// Interprets a response. `None`: the outcome is unknown.
fn interpret_response(request: MetadataRequest, response: &ClientResponse) -> Option<Response> {
    match (request, response.status) {
        (_, 404) => Some(Response::Missing),
        (_, 409) => Some(Response::Conflict),
        (_, 400..500) => Some(Response::Rejected),
        (MetadataRequest::Get, 200) => client::value_of(&response.json()).map(Response::Value),
        (MetadataRequest::GetLimit, 200) => {
            let limit = &response.json()["ReservedConcurrentExecutions"];
            Some(Response::Limit(limit.as_u64()))
        }
        (_, 200..300) => Some(Response::Done),
        _ => None,
    }
}
