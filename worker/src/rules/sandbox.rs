//! The sandbox lifecycle as a state transition table. The table is pure: the owner kills, delivers
//! and removes as the [`TransitionAction`] says. The choice of a sandbox for an invocation is in
//! `pool`. The driver creates the sandboxes.
//!
//! ```text
//!  Launching --Spawned--> Starting --NextCalled--> Idle --Bind--> Bound --Taken--> Busy
//!                          |    |                   ^                               |  |
//!               InitError, |    | Deadline          | NextCalled   Response, Error  |  | Deadline
//!               Exited     v    v                   |                               v  v
//!                InitFailed    TimedOut         Finishing <-------------------------+  TimedOut
//!                     |            | Exited         | Exited                              | Exited
//!                     | Bind       v                v                                     v
//!                     |          Reset --Spawned--> Starting                            Reset
//!                     v
//!                 Stopping --Exited--> Removed       (Kill: from anywhere to Stopping)
//! ```
//!
//! After a timeout or an exit the sandbox is *reset*. Its processes have exited, but its slot and
//! its /tmp stay, and the runtime is started in it again. "When a timeout occurs [...] Lambda does
//! a reset": module globals are lost, /tmp survives.

/// The id of a sandbox on its worker. It is never reused within the worker's lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SandboxId(pub u64);

/// The state of a sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum State {
    /// The driver is creating the sandbox; none of the user's code runs.
    Launching,
    /// The init phase: the runtime loads the user's code.
    Starting,
    /// The runtime waits in `GET /next`.
    Idle,
    /// The sandbox is assigned to an invocation, but the event has not been sent to the runtime
    /// yet.
    Bound,
    /// The runtime is processing an event.
    Busy,
    /// The response has arrived; the runtime has not requested the next event yet.
    Finishing,
    /// The init phase failed. The next invocation that is assigned to this sandbox runs the phase
    /// again in a new one.
    InitFailed,
    /// The init phase or an invocation took too long. The processes are being killed for a reset.
    TimedOut,
    /// No process runs in the sandbox, and the runtime is to be started again.
    Reset,
    /// The processes are being killed, and the sandbox will be removed rather than reset.
    Stopping,
    /// The sandbox no longer exists.
    Removed,
}

/// An event in the lifecycle of a sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Event {
    /// The driver has started the runtime in the sandbox.
    Spawned,
    /// The runtime asked for an event: `GET /next`.
    NextCalled,
    /// The runtime posted `/init/error`.
    InitError,
    /// The pool assigned the sandbox to an invocation.
    Bind,
    /// The event was written to the runtime.
    Taken,
    /// The runtime posted `/invocation/{id}/response` for the id of its invocation.
    Response,
    /// The runtime posted `/invocation/{id}/error` for the id of its invocation.
    Error,
    /// The last process of the sandbox has exited, or the sandbox could not be started.
    Exited,
    /// The current phase has timed out.
    Deadline,
    /// The sandbox must terminate in any state: it was idle for too long, its memory is needed, the
    /// version was deleted, or the worker stops.
    Kill,
}

/// The action that the caller must perform after a state transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum TransitionAction {
    /// Do nothing.
    Nothing,
    /// Offer the sandbox to the pool as idle.
    Ready,
    /// Write the event to the waiting `GET /next`.
    Deliver,
    /// Forward the response.
    Respond,
    /// Forward the function's error.
    RespondError,
    /// Remove the sandbox. It could not be started, which is a platform failure.
    StartFailed,
    /// The init phase failed. If it ran within an invocation, respond with the init error;
    /// otherwise offer the sandbox to the pool, so that the next invocation retries the phase. The
    /// error is `Runtime.ExitError` if the runtime exited.
    KeepInitError,
    /// The init phase took too long: kill the processes and wait for `Exited`.
    InitTimedOut,
    /// Run the init phase again for the invocation, in another sandbox. Kill the processes of this
    /// one, and report `Exited` when none is left.
    ServeInitError,
    /// Respond that the task timed out, kill the processes and wait for `Exited`.
    ResponseTimedOut,
    /// Respond with `Runtime.ExitError`, then start the runtime again or remove the sandbox.
    ResponseExited,
    /// Kill the runtime and wait for `Exited`. The response was sent, but the runtime did not
    /// request the next event in time.
    KillForReset,
    /// Start the runtime again, or remove the sandbox.
    Relaunch,
    /// Remove the sandbox; its processes have exited. The event was never sent, so the invocation
    /// may go elsewhere.
    LostBeforeTaken,
    /// Kill the processes, and report `Exited` when none is left. The event was never sent, so the
    /// invocation may go elsewhere.
    KillBeforeTaken,
    /// Respond that the invocation was lost, because the function already had the event and it
    /// cannot be sent elsewhere. Kill the processes, and report `Exited`.
    KillAfterTaken,
    /// Kill the processes, and report `Exited` when none is left.
    Kill,
    /// Free the sandbox's resources.
    Remove,
}

/// The next state and the owner's action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transition {
    /// The new state.
    pub(crate) next: State,
    /// The owner's action.
    pub(crate) outcome: TransitionAction,
}

/// The error for an event that cannot happen in this state. If the event came from the runtime, it
/// is the runtime's mistake, and the Runtime API responds with `InvalidStateTransition`. If it came
/// from the worker's own code, it is a bug in Hearth. The state is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{event:?} cannot happen to a sandbox that is {state:?}")]
pub(crate) struct IllegalTransition {
    /// The state in which the event occurred.
    pub(crate) state: State,
    /// The event that is not allowed in that state.
    pub(crate) event: Event,
}

impl State {
    /// Returns the transition for an event, from the table above.
    pub(crate) fn on(self, event: Event) -> Result<Transition, IllegalTransition> {
        let cell = match self {
            Self::Launching => on_launching(event),
            Self::Starting => on_starting(event),
            Self::Idle => on_idle(event),
            Self::Bound => on_bound(event),
            Self::Busy => on_busy(event),
            Self::Finishing => on_finishing(event),
            Self::InitFailed => on_init_failed(event),
            Self::TimedOut => on_timed_out(event),
            Self::Reset => on_reset(event),
            Self::Stopping => on_stopping(event),
            Self::Removed => None,
        };
        cell.map(|(next, outcome)| Transition { next, outcome })
            .ok_or(IllegalTransition { state: self, event })
    }
}

type TableEntry = Option<(State, TransitionAction)>;

fn on_launching(event: Event) -> TableEntry {
    match event {
        Event::Spawned => Some((State::Starting, TransitionAction::Nothing)),
        Event::Exited => Some((State::Removed, TransitionAction::StartFailed)),
        Event::Deadline | Event::Kill => Some((State::Stopping, TransitionAction::Kill)),
        Event::NextCalled
        | Event::InitError
        | Event::Bind
        | Event::Taken
        | Event::Response
        | Event::Error => None,
    }
}

fn on_starting(event: Event) -> TableEntry {
    match event {
        Event::NextCalled => Some((State::Idle, TransitionAction::Ready)),
        Event::InitError | Event::Exited => {
            Some((State::InitFailed, TransitionAction::KeepInitError))
        }
        Event::Deadline => Some((State::TimedOut, TransitionAction::InitTimedOut)),
        Event::Kill => Some((State::Stopping, TransitionAction::Kill)),
        Event::Spawned | Event::Bind | Event::Taken | Event::Response | Event::Error => None,
    }
}

fn on_idle(event: Event) -> TableEntry {
    match event {
        Event::Bind => Some((State::Bound, TransitionAction::Deliver)),
        Event::Exited => Some((State::Removed, TransitionAction::Remove)),
        Event::Kill => Some((State::Stopping, TransitionAction::Kill)),
        // The runtime polls again on another connection; the response on the first one may have
        // been cut off.
        Event::NextCalled => Some((State::Idle, TransitionAction::Nothing)),
        // Ignore the invocation's timer, which fired just as the response arrived.
        Event::Deadline => Some((State::Idle, TransitionAction::Nothing)),
        Event::Spawned | Event::InitError | Event::Taken | Event::Response | Event::Error => None,
    }
}

fn on_bound(event: Event) -> TableEntry {
    match event {
        Event::Taken => Some((State::Busy, TransitionAction::Nothing)),
        Event::Exited => Some((State::Removed, TransitionAction::LostBeforeTaken)),
        Event::Deadline | Event::Kill => Some((State::Stopping, TransitionAction::KillBeforeTaken)),
        Event::Spawned
        | Event::NextCalled
        | Event::InitError
        | Event::Bind
        | Event::Response
        | Event::Error => None,
    }
}

fn on_busy(event: Event) -> TableEntry {
    match event {
        Event::Response => Some((State::Finishing, TransitionAction::Respond)),
        Event::Error => Some((State::Finishing, TransitionAction::RespondError)),
        Event::Exited => Some((State::Reset, TransitionAction::ResponseExited)),
        Event::Deadline => Some((State::TimedOut, TransitionAction::ResponseTimedOut)),
        Event::Kill => Some((State::Stopping, TransitionAction::KillAfterTaken)),
        Event::Spawned | Event::NextCalled | Event::InitError | Event::Bind | Event::Taken => None,
    }
}

fn on_finishing(event: Event) -> TableEntry {
    match event {
        Event::NextCalled => Some((State::Idle, TransitionAction::Ready)),
        Event::Exited => Some((State::Reset, TransitionAction::Relaunch)),
        Event::Deadline => Some((State::TimedOut, TransitionAction::KillForReset)),
        Event::Kill => Some((State::Stopping, TransitionAction::Kill)),
        Event::Spawned
        | Event::InitError
        | Event::Bind
        | Event::Taken
        | Event::Response
        | Event::Error => None,
    }
}

fn on_init_failed(event: Event) -> TableEntry {
    match event {
        Event::Bind => Some((State::Stopping, TransitionAction::ServeInitError)),
        Event::Kill => Some((State::Stopping, TransitionAction::Kill)),
        // The runtime exits after it has posted its error; the phase's timer may still fire.
        Event::Exited | Event::Deadline => Some((State::InitFailed, TransitionAction::Nothing)),
        Event::Spawned
        | Event::NextCalled
        | Event::InitError
        | Event::Taken
        | Event::Response
        | Event::Error => None,
    }
}

fn on_timed_out(event: Event) -> TableEntry {
    match event {
        Event::Exited => Some((State::Reset, TransitionAction::Relaunch)),
        Event::Kill => Some((State::Stopping, TransitionAction::Kill)),
        // These events come from a process that is being killed.
        Event::NextCalled | Event::InitError | Event::Response | Event::Error | Event::Deadline => {
            Some((State::TimedOut, TransitionAction::Nothing))
        }
        Event::Spawned | Event::Bind | Event::Taken => None,
    }
}

fn on_reset(event: Event) -> TableEntry {
    match event {
        Event::Spawned => Some((State::Starting, TransitionAction::Nothing)),
        // The runtime could not be started again.
        Event::Exited => Some((State::Removed, TransitionAction::StartFailed)),
        Event::Kill => Some((State::Stopping, TransitionAction::Kill)),
        // Ignore a timer from the phase before the process exited.
        Event::Deadline => Some((State::Reset, TransitionAction::Nothing)),
        Event::NextCalled
        | Event::InitError
        | Event::Bind
        | Event::Taken
        | Event::Response
        | Event::Error => None,
    }
}

fn on_stopping(event: Event) -> TableEntry {
    match event {
        Event::Exited => Some((State::Removed, TransitionAction::Remove)),
        // A launch may still have been in progress when the stop was ordered. If it completes now,
        // the new process is killed too.
        Event::Spawned => Some((State::Stopping, TransitionAction::Kill)),
        Event::NextCalled
        | Event::InitError
        | Event::Taken
        | Event::Response
        | Event::Error
        | Event::Deadline
        | Event::Kill => Some((State::Stopping, TransitionAction::Nothing)),
        Event::Bind => None,
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the sandbox state transition table, and of the invariants that hold for any
    //! sequence of events.

    use proptest::prelude::*;

    use super::*;

    const STATES: [State; 11] = [
        State::Launching,
        State::Starting,
        State::Idle,
        State::Bound,
        State::Busy,
        State::Finishing,
        State::InitFailed,
        State::TimedOut,
        State::Reset,
        State::Stopping,
        State::Removed,
    ];

    const EVENTS: [Event; 10] = [
        Event::Spawned,
        Event::NextCalled,
        Event::InitError,
        Event::Bind,
        Event::Taken,
        Event::Response,
        Event::Error,
        Event::Exited,
        Event::Deadline,
        Event::Kill,
    ];

    fn table() -> String {
        let mut text = String::new();
        for state in STATES {
            for event in EVENTS {
                if let Ok(Transition { next, outcome }) = state.on(event) {
                    text.push_str(&format!("{state:?} {event:?} -> {next:?} {outcome:?}\n"));
                }
            }
        }
        text
    }

    /// `sandbox_table.txt` lists every legal transition, and any other must be rejected. When the
    /// transition table changes, edit that file by hand.
    #[test]
    fn whole_table_is_as_written() {
        let expected = include_str!("sandbox_table.txt");
        for (expected, actual) in expected.lines().zip(table().lines()) {
            assert_eq!(expected, actual);
        }
        assert_eq!(expected, table());
    }

    #[test]
    fn illegal_transition_is_an_error_that_names_both() {
        let error = State::Idle.on(Event::Response).unwrap_err();
        assert_eq!(
            error.to_string(),
            "Response cannot happen to a sandbox that is Idle"
        );
    }

    #[test]
    fn kill_is_accepted_everywhere_but_beyond_the_end() {
        for state in STATES {
            let next = state.on(Event::Kill).map(|t| t.next);
            match state {
                State::Removed => assert!(next.is_err()),
                State::Launching
                | State::Starting
                | State::Idle
                | State::Bound
                | State::Busy
                | State::Finishing
                | State::InitFailed
                | State::TimedOut
                | State::Reset
                | State::Stopping => assert_eq!(next, Ok(State::Stopping), "{state:?}"),
            }
        }
    }

    fn responds(outcome: TransitionAction) -> bool {
        match outcome {
            TransitionAction::Respond
            | TransitionAction::RespondError
            | TransitionAction::ServeInitError
            | TransitionAction::ResponseTimedOut
            | TransitionAction::ResponseExited
            | TransitionAction::LostBeforeTaken
            | TransitionAction::KillBeforeTaken
            | TransitionAction::KillAfterTaken => true,
            TransitionAction::Nothing
            | TransitionAction::Ready
            | TransitionAction::Deliver
            | TransitionAction::StartFailed
            | TransitionAction::KeepInitError
            | TransitionAction::InitTimedOut
            | TransitionAction::KillForReset
            | TransitionAction::Relaunch
            | TransitionAction::Kill
            | TransitionAction::Remove => false,
        }
    }

    proptest! {
        /// For any sequence of events, each bound invocation gets exactly one response, and a
        /// sandbox that is ordered to stop terminates.
        #[test]
        fn every_invocation_is_answered_exactly_once(
            events in prop::collection::vec(prop::sample::select(EVENTS.to_vec()), 0..200),
        ) {
            let (mut state, mut open) = (State::Launching, 0_u32);
            for event in events.into_iter().chain([Event::Kill, Event::Exited]) {
                let Ok(transition) = state.on(event) else { continue };
                if event == Event::Bind {
                    open += 1;
                }
                if responds(transition.outcome) {
                    prop_assert_eq!(open, 1, "{:?} {:?}", state, event);
                    open = 0;
                }
                state = transition.next;
                let is_held = matches!(state, State::Bound | State::Busy);
                prop_assert_eq!(open, u32::from(is_held));
            }
            prop_assert_eq!(state, State::Removed);
        }
    }
}
