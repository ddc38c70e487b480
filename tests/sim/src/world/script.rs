//! The program in the fake sandboxes: a runtime client that follows the instructions in each event,
//! and reports to the ledger.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hearth_worker::sandbox::driver::ExitStatus;
use hearth_worker::sandbox::fake::{FakeMemory, FakeSandbox};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::invariants;
use crate::ledger::{Ledger, RunningEvent};
use crate::world::now_ms;

/// The memory that a sandbox uses, in MB.
const USUAL_MIB: u64 = 20;
/// The time after which a shared sandbox responds to an event that hangs. It exceeds all timeouts.
const LATE_RESPONSE: Duration = Duration::from_secs(4);

/// The instruction that an event gives the function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ScriptedAction {
    /// The function responds.
    Answer,
    /// The function fills this many MB, works for the same time again, and responds.
    FillMemory(u64),
    /// The function posts an error.
    Fail,
    /// The function exits its process.
    Crash,
    /// The function times out.
    Hang,
}

/// The payload of an invocation, which tells the fake function what to do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ScriptedEvent {
    pub(crate) nonce: u64,
    pub(crate) account: String,
    pub(crate) function: String,
    pub(crate) work_ms: u64,
    pub(crate) then: ScriptedAction,
}

impl ScriptedEvent {
    /// Reads an event, which may be the body of a batch's only SQS message.
    fn from_payload(payload: &[u8]) -> Option<Self> {
        let payload: serde_json::Value = serde_json::from_slice(payload).ok()?;
        match payload["Records"][0]["body"].as_str() {
            Some(body) => serde_json::from_str(body).ok(),
            None => serde_json::from_value(payload).ok(),
        }
    }
}

/// The JSON body with which the fake function responds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ScriptedResponse {
    pub(crate) nonce: u64,
    pub(crate) value: u64,
}

/// A guard that removes an event from the ledger, however the sandbox exits.
struct RunningEventGuard {
    ledger: Ledger,
    number: u64,
}

impl Drop for RunningEventGuard {
    fn drop(&mut self) {
        self.ledger.seen().leave(self.number);
    }
}

struct Runtime {
    worker: String,
    sandbox: String,
    account: String,
    function: String,
    value: u64,
    init_ms: u64,
    slots: usize,
    memory: Arc<FakeMemory>,
    frozen: watch::Receiver<bool>,
    ledger: Ledger,
    sender: SendRequest<Full<Bytes>>,
}

/// Runs the script of every sandbox of a worker.
pub(crate) async fn run(inside: FakeSandbox, worker: String, ledger: Ledger) -> ExitStatus {
    let mut variables = inside.spec.env.iter();
    let slots = variables.find(|(name, _)| name == "AWS_LAMBDA_MAX_CONCURRENCY");
    let slots = slots.and_then(|(_, value)| value.parse().ok()).unwrap_or(1);
    // Like Node.js, a shared sandbox asks for more events than it has slots.
    let clients =
        (1..2 * slots).map(|_| Box::pin(play(&inside, slots, worker.clone(), ledger.clone())));
    let (status, ..) = futures::future::select_all(clients).await;
    match status {
        Some(status) => status,
        // The Runtime API is closed, because the worker terminates the sandbox.
        None => ExitStatus::Exited(1),
    }
}

async fn play(
    inside: &FakeSandbox,
    slots: usize,
    worker: String,
    ledger: Ledger,
) -> Option<ExitStatus> {
    let variable = |name: &str| {
        let found = inside.spec.env.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| value.clone()).unwrap_or_default()
    };
    let stream = inside.runtime_api.connect().await.ok()?;
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (sender, connection) = handshake.await.ok()?;
    tokio::spawn(async move { drop(connection.await) });
    let mut runtime = Runtime {
        sandbox: format!("{worker}/{}", inside.spec.id),
        worker,
        account: variable("ACCOUNT"),
        function: variable("NAME"),
        value: variable("VALUE").parse().unwrap_or(0),
        init_ms: variable("INIT_MS").parse().unwrap_or(10),
        slots,
        memory: Arc::clone(&inside.memory),
        frozen: inside.frozen.clone(),
        ledger,
        sender,
    };
    runtime.memory.set(USUAL_MIB);
    tokio::time::sleep(Duration::from_millis(runtime.init_ms)).await;
    loop {
        if let Some(status) = runtime.handle_event().await? {
            return Some(status);
        }
    }
}

impl Runtime {
    /// Handles one event. `None`: the Runtime API is closed.
    async fn handle_event(&mut self) -> Option<Option<ExitStatus>> {
        let (request_id, body) = self.call("GET", "invocation/next", Bytes::new()).await?;
        let event = ScriptedEvent::from_payload(&body)?;
        let inside = self.enter(&event);
        tokio::time::sleep(Duration::from_millis(event.work_ms)).await;
        if let ScriptedAction::FillMemory(mib) = event.then {
            self.memory.set(mib);
            self.ledger.seen().running.get_mut(&inside.number)?.filled = Some((mib, now_ms()));
            tokio::time::sleep(Duration::from_millis(event.work_ms)).await;
            self.frozen.wait_for(|frozen| !frozen).await.ok()?;
        }
        match event.then {
            ScriptedAction::Answer | ScriptedAction::FillMemory(_) => {
                drop(inside);
                if let Some(sent) = self.ledger.seen().events.get_mut(&event.nonce) {
                    sent.done += 1;
                }
                let response = ScriptedResponse {
                    nonce: event.nonce,
                    value: self.value,
                };
                let body = serde_json::to_vec(&response).ok()?.into();
                let path = format!("invocation/{request_id}/response");
                self.call("POST", &path, body).await?;
                Some(None)
            }
            ScriptedAction::Fail => {
                drop(inside);
                let body =
                    Bytes::from_static(b"{\"errorType\":\"E\",\"errorMessage\":\"asked to\"}");
                let path = format!("invocation/{request_id}/error");
                self.call("POST", &path, body).await?;
                Some(None)
            }
            ScriptedAction::Crash => Some(Some(ExitStatus::Exited(3))),
            // Code that runs on after its timeout has no permit, so it does not count for quotas.
            ScriptedAction::Hang if self.slots > 1 => {
                drop(inside);
                tokio::time::sleep(LATE_RESPONSE).await;
                let path = format!("invocation/{request_id}/response");
                self.call("POST", &path, Bytes::from_static(b"\"late\""))
                    .await?;
                Some(None)
            }
            ScriptedAction::Hang => std::future::pending().await,
        }
    }

    fn enter(&self, event: &ScriptedEvent) -> RunningEventGuard {
        let at = now_ms();
        let mut seen = self.ledger.seen();
        let line = format!(
            "enter {} {}/{} nonce {}",
            self.sandbox, self.account, self.function, event.nonce
        );
        seen.trace(at, &line);
        invariants::a_sandbox_never_has_more_events_than_slots::on_enter(
            &mut seen,
            &self.sandbox,
            self.slots,
            at,
        );
        let own = (self.account.clone(), self.function.clone());
        let meant = (event.account.clone(), event.function.clone());
        invariants::no_event_enters_a_sandbox_of_another_function::on_enter(
            &mut seen, &own, &meant, at,
        );
        if let Some(invocation) = seen.invocations.get_mut(&event.nonce) {
            invocation.runs += 1;
        }
        if let Some(sent) = seen.events.get_mut(&event.nonce) {
            sent.runs += 1;
        }
        let number = seen.enter(RunningEvent {
            filled: None,
            worker: self.worker.clone(),
            sandbox: self.sandbox.clone(),
            function: own.clone(),
            since_ms: at,
        });
        invariants::in_flight_is_never_above_a_reserved_limit::on_enter(&mut seen, &own, at);
        RunningEventGuard {
            ledger: self.ledger.clone(),
            number,
        }
    }

    /// Sends a request, and returns the request id and the response body.
    async fn call(&mut self, method: &str, path: &str, body: Bytes) -> Option<(String, Bytes)> {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("/2018-06-01/runtime/{path}"))
            .header("host", "127.0.0.1:9001")
            .body(Full::new(body))
            .ok()?;
        self.sender.ready().await.ok()?;
        let (head, body) = self.sender.send_request(request).await.ok()?.into_parts();
        let id = head.headers.get("lambda-runtime-aws-request-id");
        let id = id.and_then(|value| value.to_str().ok()).unwrap_or_default();
        Some((id.to_owned(), body.collect().await.ok()?.to_bytes()))
    }
}
