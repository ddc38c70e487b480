//! The extensions of a sandbox. `crate::rules::extensions` has the rules for their calls and exits.
//! This module sends events to the extensions that wait. Sandbox shutdown is in
//! [`super::shutdown`], and the HTTP side in [`crate::runtime_api`].

use serde::Serialize;
use tokio::sync::oneshot;

use super::{
    CompletionCause, CurrentInvocation, DeferredActions, FunctionFailure, PostedResult,
    RuntimeEvent, Sandbox, SandboxInner,
};
use crate::logs::sink::LinePosition;
use crate::pool::gates::HeldPermit;
use crate::rules::extensions::shutdown::{Shutdown, ShutdownReason};
use crate::rules::extensions::{
    ExtensionFailure, ExtensionRejection, Extensions, PermitRelease, permit_release,
};
use crate::rules::memory::AdmissionClass;
use crate::rules::report::{EndStatus, InitPhase};
use crate::rules::sandbox::{Event, State};
use crate::rules::telemetry::event::Record;
use crate::rules::telemetry::subscription::Subscription;
use crate::runtime_api::fault::{errno_text, signal_text};
use crate::sandbox::driver::{ExitStatus, ProcessEvent, SandboxProcess};
use crate::snapshots::SavedExtensions;
use crate::telemetry::TelemetryHub;

/// The response to an extension's `GET /event/next`, as JSON.
#[derive(Debug)]
pub(crate) struct EventJson(pub(crate) Vec<u8>);

/// The additional state of a sandbox with extensions.
#[derive(Debug)]
pub(super) struct ExtensionState {
    pub(super) rules: Extensions,
    /// The `GET /event/next` requests that wait, by the extension's index.
    waiting: Vec<Option<oneshot::Sender<EventJson>>>,
    pub(super) shutdown: Option<Shutdown>,
    pub(super) is_runtime_alive: bool,
    /// Whether the runtime has requested its first event, and this was reported to telemetry.
    is_runtime_done: bool,
    /// The invocation that has its response but has not completed.
    pub(super) post: Option<Box<PostRuntimePhase>>,
}

/// An invocation between the runtime's response and the last extension's next request.
#[derive(Debug)]
pub(crate) struct PostRuntimePhase {
    pub(crate) request_id: String,
    pub(crate) invoked_arn: String,
    pub(crate) trace_id: String,
    pub(crate) taken_us: u64,
    pub(crate) earlier_paused_us: u64,
    pub(crate) class: AdmissionClass,
    pub(crate) responded_us: u64,
    /// The time at which the runtime requested its next event.
    pub(crate) runtime_done_us: Option<u64>,
    pub(crate) produced_bytes: u64,
    pub(crate) status: EndStatus,
    /// The response, held back if the caller wants the log tail. The tail ends with the REPORT
    /// line, which is written only when the extensions are done.
    pub(in crate::pool) held: Option<(CurrentInvocation, PostedResult)>,
    /// The permit that the invocation uses as long as this value exists.
    pub(in crate::pool) permit: Option<HeldPermit>,
}

/// An extension's registration request.
#[derive(Debug)]
pub(crate) struct ExtensionRegistration<'a> {
    pub(crate) name: &'a str,
    pub(crate) events: &'a [String],
    /// The identifier for a new internal extension.
    pub(crate) identifier: String,
}

/// The reason why a subscription is rejected.
#[derive(Debug)]
pub(crate) enum SubscribeRejection {
    Unknown,
    /// The init phase has ended.
    Closed,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct InvokeEvent<'a> {
    event_type: &'static str,
    deadline_ms: u64,
    request_id: &'a str,
    invoked_function_arn: &'a str,
    tracing: EventTracing<'a>,
}

#[derive(Serialize)]
struct EventTracing<'a> {
    #[serde(rename = "type")]
    kind: &'static str,
    value: &'a str,
}

pub(super) fn event_json(event: &impl Serialize) -> EventJson {
    EventJson(serde_json::to_vec(event).expect("plain structs serialise"))
}

/// Takes the invocation that is waiting for its extensions, if there is one, in order to complete
/// it early with `status`.
pub(super) fn take_post(
    inner: &mut SandboxInner,
    status: EndStatus,
) -> Option<(Box<PostRuntimePhase>, Option<EndStatus>)> {
    let post = inner.ext.as_mut().and_then(|ext| ext.post.take());
    post.map(|post| (post, Some(status)))
}

impl ExtensionState {
    fn new(rules: Extensions, is_runtime_alive: bool) -> Self {
        Self {
            waiting: rules.list().iter().map(|_| None).collect(),
            rules,
            shutdown: None,
            is_runtime_alive,
            is_runtime_done: false,
            post: None,
        }
    }

    pub(super) fn shutdown_at_us(&self) -> Option<u64> {
        self.shutdown.as_ref().and_then(Shutdown::at_us)
    }

    pub(super) fn send(&mut self, index: usize, event: EventJson) {
        if let Some(waiting) = self.waiting.get_mut(index).and_then(Option::take) {
            // Harmless: If the connection is closed, the extension's deadline expires.
            let _ = waiting.send(event);
        }
    }
}

impl Sandbox {
    /// Records that the extensions' processes are running. `names` has names and identifiers, in
    /// start order.
    pub(crate) fn on_extensions_started(&self, names: impl IntoIterator<Item = (String, String)>) {
        let mut inner = self.inner();
        // The extensions of a snapshot have registered already.
        if inner.snap_start.is_restore() {
            return;
        }
        inner.ext = Some(Box::new(ExtensionState::new(
            Extensions::external(names),
            false,
        )));
        self.open_hub(&inner);
    }

    /// Returns the state of a template's extensions, and stops the delivery of their telemetry.
    pub(super) fn save_extensions(&self, inner: &SandboxInner) -> Option<SavedExtensions> {
        let (ext, hub) = (inner.ext.as_ref()?, self.log.hub()?);
        hub.set_frozen(true);
        let is_waiting = |index: usize| {
            let request = ext.waiting[index].as_ref();
            request.is_some_and(|request| !request.is_closed())
        };
        Some(SavedExtensions {
            rules: ext.rules.for_copy(is_waiting),
            subscriptions: hub.subscriptions(),
        })
    }

    /// Gives a copy of a snapshot the registrations and subscriptions of its template.
    pub(super) fn restore_extensions(&self, inner: &mut SandboxInner, saved: &SavedExtensions) {
        inner.ext = Some(Box::new(ExtensionState::new(saved.rules.clone(), true)));
        self.open_hub(inner);
        if let Some(hub) = self.log.hub() {
            for (name, subscription) in &saved.subscriptions {
                hub.subscribe(name, subscription.clone());
            }
        }
        // The sandbox's task starts the deliveries.
        self.wake.notify_one();
    }

    /// Opens the telemetry buffer. It keeps records from the beginning, for extensions that
    /// subscribe in time.
    fn open_hub(&self, inner: &SandboxInner) {
        let hub = TelemetryHub::new(self.clock.clone(), self.pool.key.tenant.clone());
        let ago_ms = self
            .clock
            .monotonic_us()
            .saturating_sub(inner.times.started_us)
            / 1_000;
        if inner.snap_start.is_restore() {
            hub.restore_started(&self.pool);
        } else {
            hub.init_started(&self.init_info(inner), &self.pool, ago_ms);
        }
        self.log.attach(hub);
    }

    /// Handles `POST /extension/register`. Returns the extension's identifier.
    pub(crate) fn register(
        &self,
        requested: ExtensionRegistration<'_>,
    ) -> Result<String, ExtensionRejection> {
        if self.is_shared() && requested.events.iter().any(|event| event == "INVOKE") {
            return Err(ExtensionRejection::InvalidEventType {
                event: "INVOKE".to_owned(),
                why: "InvokeEventNotSupportedForManagedInstances",
            });
        }
        let mut inner = self.inner();
        if inner.ext.is_none() {
            if inner.state != State::Starting {
                return Err(ExtensionRejection::RegistrationClosed);
            }
            let mut rules = Extensions::default();
            rules.register(
                requested.name,
                requested.events,
                requested.identifier.clone(),
            )?;
            inner.ext = Some(Box::new(ExtensionState::new(rules, true)));
            self.open_hub(&inner);
            return Ok(requested.identifier);
        }
        let Some(ext) = &mut inner.ext else {
            return Err(ExtensionRejection::RegistrationClosed);
        };
        let index = ext
            .rules
            .register(requested.name, requested.events, requested.identifier)?;
        ext.waiting.resize_with(ext.rules.list().len(), || None);
        if !ext.is_runtime_alive && ext.shutdown.is_none() && ext.rules.is_registered() {
            let started = self
                .launched
                .processes
                .get()
                .map(|processes| processes.start_runtime());
            ext.is_runtime_alive = matches!(started, Some(Ok(())));
        }
        Ok(ext.rules.list()[index].identifier.clone())
    }

    /// Handles `GET /extension/event/next`. The receiver gets the event when one arrives.
    pub(crate) fn on_extension_next(
        &self,
        identifier: &str,
    ) -> Result<oneshot::Receiver<EventJson>, ExtensionRejection> {
        let now = self.clock.monotonic_us();
        let unknown = || ExtensionRejection::Unknown(identifier.to_owned());
        let mut todo = DeferredActions::default();
        let mut inner = self.inner();
        let ext = inner.ext.as_mut().ok_or_else(unknown)?;
        let index = ext.rules.next(identifier)?;
        let (waiting, receiver) = oneshot::channel();
        ext.waiting[index] = Some(waiting);
        if let Some(shutdown) = &ext.shutdown {
            if shutdown.is_extensions_turn() && ext.rules.takes_shutdown_event(index) {
                let event = self.shutdown_event(shutdown);
                ext.send(index, event);
            }
            return Ok(receiver);
        }
        let is_ready = ext.rules.is_ready();
        if inner.snap_start.is_template() {
            self.finish_template_if_ready(&mut inner);
        } else if is_ready
            && matches!(inner.state, State::Starting | State::Finishing)
            && !inner.requests.waiting.is_empty()
        {
            self.on_ready(&mut inner, now, &mut todo);
        }
        drop(inner);
        self.perform(todo);
        Ok(receiver)
    }

    /// Handles `POST /extension/init/error` or `exit/error`. The sandbox fails when the extension
    /// exits, which it must do after this call.
    pub(crate) fn on_extension_error(
        &self,
        identifier: &str,
        error_type: &str,
        is_init: bool,
    ) -> Result<(), ExtensionRejection> {
        let mut inner = self.inner();
        let unknown = || ExtensionRejection::Unknown(identifier.to_owned());
        let rules = &mut inner.ext.as_mut().ok_or_else(unknown)?.rules;
        if is_init {
            rules.init_error(identifier, error_type)
        } else {
            rules.exit_error(identifier, error_type)
        }
    }

    /// Returns the name of the extension that subscribes to telemetry, while a subscription is
    /// possible.
    pub(crate) fn may_subscribe(&self, identifier: &str) -> Result<String, SubscribeRejection> {
        let inner = self.inner();
        let rules = &inner.ext.as_ref().ok_or(SubscribeRejection::Unknown)?.rules;
        let index = rules
            .find(identifier)
            .map_err(|_| SubscribeRejection::Unknown)?;
        if inner.state == State::Starting {
            Ok(rules.list()[index].name.clone())
        } else {
            Err(SubscribeRejection::Closed)
        }
    }

    /// Adds a subscription that [`Sandbox::may_subscribe`] allowed.
    pub(crate) fn subscribe(&self, name: &str, subscription: Subscription) {
        let types: Vec<_> = subscription
            .categories
            .iter()
            .map(|category| category.title())
            .collect();
        let categories = subscription.categories.clone();
        let is_taken = self
            .log
            .hub()
            .is_some_and(|hub| hub.subscribe(name, subscription));
        if is_taken {
            let categories = &categories;
            let record = Record::Subscribed { name, categories };
            self.log.write_platform(LinePosition::Now, &record, || {
                let types = types.join(", ");
                format!("TELEMETRY\tName: {name}\tState: Subscribed\tTypes: [{types}]\n")
            });
            // Wake the sandbox's task, so that it starts delivering telemetry to the new
            // subscriber.
            self.wake.notify_one();
        }
    }

    /// Records that the runtime waits for an event. Returns whether all extensions do too.
    pub(super) fn on_runtime_ready(&self, inner: &mut SandboxInner, now: u64) -> bool {
        let info = self.init_info(inner);
        let is_init = inner.state == State::Starting && !inner.snap_start.is_restore();
        let Some(ext) = &mut inner.ext else {
            return true;
        };
        ext.rules.on_runtime_next();
        if let Some(hub) = self.log.hub() {
            if is_init && !std::mem::replace(&mut ext.is_runtime_done, true) {
                hub.init_runtime_done(&info, &EndStatus::Success);
            } else if let Some(post) = ext
                .post
                .as_mut()
                .filter(|post| post.runtime_done_us.is_none())
            {
                post.runtime_done_us = Some(now);
                hub.runtime_done(post, now);
            }
        }
        ext.rules.is_ready()
    }

    /// Sends the INVOKE event to the extensions that subscribe to it.
    pub(super) fn send_invoke(
        &self,
        inner: &mut SandboxInner,
        delivery: &RuntimeEvent,
        version: &str,
    ) {
        if let Some(hub) = self.log.hub() {
            hub.started(&delivery.request_id, version, &delivery.trace_id);
        }
        let Some(ext) = &mut inner.ext else { return };
        for index in ext.rules.on_invoke() {
            let event = InvokeEvent {
                event_type: "INVOKE",
                deadline_ms: delivery.deadline_unix_ms,
                request_id: &delivery.request_id,
                invoked_function_arn: &delivery.invoked_arn,
                tracing: EventTracing {
                    kind: "X-Amzn-Trace-Id",
                    value: &delivery.trace_id,
                },
            };
            ext.send(index, event_json(&event));
        }
    }

    /// Records that the runtime has responded. The invocation completes when its extensions are
    /// done.
    pub(super) fn on_responded(
        inner: &mut SandboxInner,
        mut current: CurrentInvocation,
        posted: PostedResult,
        now: u64,
        todo: &mut DeferredActions,
    ) {
        let is_streaming = inner.is_streaming();
        let Some(ext) = &mut inner.ext else { return };
        let permit = match permit_release(Some(&ext.rules), is_streaming) {
            PermitRelease::WithResponse => None,
            PermitRelease::WhenReady => current.invocation.permit.take(),
        };
        let mut post = Box::new(PostRuntimePhase {
            request_id: current.invocation.request_id.clone(),
            invoked_arn: current.invocation.invoked_arn.clone(),
            trace_id: current.invocation.trace_id.clone(),
            taken_us: current.taken_us,
            earlier_paused_us: current.earlier_paused_us,
            class: current.invocation.class,
            responded_us: now,
            runtime_done_us: None,
            produced_bytes: posted.produced_bytes(),
            status: EndStatus::Success,
            held: None,
            permit,
        });
        if current.invocation.log_tail {
            post.held = Some((current, posted));
        } else {
            todo.responded = Some((current, CompletionCause::Posted(posted)));
        }
        ext.post = Some(post);
    }

    /// Returns whether the initialisation runs as a phase of its own or within an invocation.
    pub(super) fn init_phase(&self, inner: &SandboxInner) -> InitPhase {
        if inner.requests.pending.is_empty() {
            InitPhase::Init
        } else {
            InitPhase::Invoke
        }
    }

    /// Reports the result of the init phase to the log and to telemetry. Subscriptions are rejected
    /// from now on.
    pub(super) fn report_init_done(
        &self,
        inner: &mut SandboxInner,
        init_us: u64,
        phase: InitPhase,
        status: &EndStatus,
    ) {
        let info = crate::telemetry::init_info(self.initialization(), phase);
        self.log_init_end(inner, info, init_us, phase, status);
        let is_restore = inner.snap_start.is_restore();
        let Some(ext) = &mut inner.ext else { return };
        for extension in ext.rules.list() {
            let (name, state) = (&extension.name, extension.state);
            self.log
                .write_platform(LinePosition::Now, &Record::Extension(extension), || {
                    let events = extension.events().join(", ");
                    format!("EXTENSION\tName: {name}\tState: {state}\tEvents: [{events}]\n")
                });
        }
        if let Some(hub) = self.log.hub().filter(|_| !is_restore) {
            if !std::mem::replace(&mut ext.is_runtime_done, true) {
                hub.init_runtime_done(&info, status);
            }
            hub.init_done(&info, ext.rules.list(), status, init_us);
        }
    }

    pub(super) fn init_info(
        &self,
        inner: &SandboxInner,
    ) -> crate::rules::telemetry::event::InitInfo {
        crate::telemetry::init_info(self.initialization(), self.init_phase(inner))
    }

    /// Handles an event of a process.
    pub(crate) fn on_process(&self, event: ProcessEvent) {
        let now = self.clock.monotonic_us();
        match event {
            ProcessEvent::ExecFailed(SandboxProcess::Runtime, errno) => {
                let program = "fork/exec of the runtime: ".to_owned() + &errno_text(errno);
                // Harmless: It is rejected only if the init phase has already ended.
                let _ = self.on_init_error(FunctionFailure::InvalidEntrypoint(program));
            }
            ProcessEvent::Ended(SandboxProcess::Runtime, status) => {
                self.on_runtime_exit(status, now)
            }
            ProcessEvent::ExecFailed(SandboxProcess::Extension(index), errno) => {
                let mut inner = self.inner();
                let Some(ext) = &mut inner.ext else { return };
                ext.rules.on_launch_error(index);
                let name = ext
                    .rules
                    .list()
                    .get(index)
                    .map(|e| e.name.clone())
                    .unwrap_or_default();
                let text = format!("fork/exec /opt/extensions/{name}: {}", errno_text(errno));
                let todo = self.fail(&mut inner, ExtensionFailure::LaunchError, text, now);
                drop(inner);
                self.perform(todo);
            }
            ProcessEvent::Ended(SandboxProcess::Extension(index), status) => {
                self.on_extension_exit(index, status, now);
            }
        }
    }

    fn on_runtime_exit(&self, status: ExitStatus, now: u64) {
        let mut inner = self.inner();
        let Some(ext) = &mut inner.ext else { return };
        ext.is_runtime_alive = false;
        let presence = ext.rules.presence();
        if let Some(shutdown) = &mut ext.shutdown {
            if let Some(step) = shutdown.on_runtime_exit(presence) {
                self.take_step(&mut inner, step);
            }
            return;
        }
        let is_killed = status == ExitStatus::Signaled(libc::SIGKILL);
        let was_oom = || {
            self.launched
                .control
                .get()
                .is_some_and(|control| control.was_out_of_memory())
        };
        let status = if is_killed && was_oom() {
            ExitStatus::OutOfMemory
        } else {
            status
        };
        let mut todo = self.on_runtime_exited(&mut inner, status, now);
        todo.kill = Some(ShutdownReason::Failure);
        drop(inner);
        self.perform(todo);
    }

    fn on_extension_exit(&self, index: usize, status: ExitStatus, now: u64) {
        let mut inner = self.inner();
        let Some(ext) = &mut inner.ext else { return };
        let failure = ext.rules.on_exit(index);
        if let Some(waiting) = ext.waiting.get_mut(index) {
            *waiting = None;
        }
        let is_over = ext.rules.is_over();
        if let Some(shutdown) = &mut ext.shutdown {
            if let Some(step) = is_over.then(|| shutdown.on_extensions_done()).flatten() {
                self.take_step(&mut inner, step);
            }
            return;
        }
        let text = match status {
            ExitStatus::Exited(0) => "exit code 0".to_owned(),
            ExitStatus::Exited(code) => format!("exit status {code}"),
            ExitStatus::Signaled(signal) => signal_text(signal),
            ExitStatus::OutOfMemory => signal_text(libc::SIGKILL),
        };
        let todo = self.fail(&mut inner, failure, text, now);
        drop(inner);
        self.perform(todo);
    }

    /// Terminates the sandbox because an extension failed.
    fn fail(
        &self,
        inner: &mut SandboxInner,
        failure: ExtensionFailure,
        text: String,
        now: u64,
    ) -> DeferredActions {
        let fault = FunctionFailure::Extension { failure, text };
        let mut todo = DeferredActions::default();
        match inner.state {
            State::Starting => {
                inner.state = State::InitFailed;
                inner.times.deadline_us = None;
                todo = Self::init_failed(inner, fault, now, self);
            }
            State::Idle | State::Bound | State::Busy | State::Finishing => {
                todo.pool.failed_idle = self.is_provisioned && inner.state == State::Idle;
                // Harmless: A state that rejects `Kill` needs no change.
                if let Ok(transition) = inner.state.on(Event::Kill) {
                    inner.state = transition.next;
                }
                todo.lost = inner.take_undelivered();
                todo.over = take_post(inner, fault.end_status());
                todo.ended = inner.fail_running(&fault, now);
                todo.pool.remove = true;
            }
            // The sandbox is already terminating.
            State::Launching
            | State::InitFailed
            | State::TimedOut
            | State::Reset
            | State::Stopping
            | State::Removed => {}
        }
        todo.kill = Some(ShutdownReason::Failure);
        todo
    }
}
