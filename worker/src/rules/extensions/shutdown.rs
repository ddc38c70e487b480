//! The shutdown of a sandbox with extensions. First the runtime is asked to exit, then the
//! extensions, each within its time limit. Then all processes are killed. The module is pure: the
//! owner carries out each [`ShutdownStep`] and reports the events.
//!
//! On a busy host a program may get no CPU within these times, and its last output would be missing
//! from the log. So time in which the whole sandbox waits for a CPU does not count, up to 2 s.
//!
//! "Duration: The maximum duration of the Shutdown phase depends on the configuration of registered
//! extensions: 0 ms - A function with no registered extensions; 500 ms - A function with a
//! registered internal extension; 2000 ms - A function with one or more registered external
//! extensions." (AWS Lambda developer guide, Extensions API)

/// The maximum time by which the shutdown phase is extended because the sandbox was waiting for a
/// CPU, in microseconds.
const STARVED_MAX_US: u64 = 2_000_000;

/// The maximum duration of the shutdown phase, in microseconds.
pub const LONGEST_US: u64 = ExtensionPresence::External.budget_us() + STARVED_MAX_US;

/// The kinds of registered extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExtensionPresence {
    /// No extension.
    None,
    /// Internal extensions only.
    Internal,
    /// At least one external extension.
    External,
}

impl ExtensionPresence {
    /// Returns the duration of the shutdown phase in microseconds.
    pub(crate) const fn budget_us(self) -> u64 {
        match self {
            Self::None => 0,
            Self::Internal => 500_000,
            Self::External => 2_000_000,
        }
    }

    /// Returns the runtime's part of the phase in microseconds. It is AWS's share of three tenths,
    /// or all of the phase without external extensions.
    fn runtime_us(self) -> u64 {
        match self {
            Self::None | Self::Internal => self.budget_us(),
            Self::External => self.budget_us() * 3 / 10,
        }
    }
}

/// The shutdown reason, as sent in the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShutdownReason {
    /// The sandbox is not needed any more: it was idle for too long, it was replaced, or the worker
    /// stops.
    Spindown,
    /// An invocation or the init phase took too long.
    Timeout,
    /// The runtime or an extension failed.
    Failure,
}

impl ShutdownReason {
    /// Returns AWS's name for the reason.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Spindown => "spindown",
            Self::Timeout => "timeout",
            Self::Failure => "failure",
        }
    }
}

/// A shutdown action that the caller must carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShutdownStep {
    /// Send SIGTERM to the runtime.
    TerminateRuntime,
    /// Send SIGKILL to the runtime if it still runs, and SHUTDOWN to the extensions.
    NotifyExtensions,
    /// Send SIGKILL to all processes.
    KillAll,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShutdownStage {
    Runtime,
    Extensions,
    Over,
}

/// A shutdown phase in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shutdown {
    reason: ShutdownReason,
    stage: ShutdownStage,
    runtime_until_us: u64,
    until_us: u64,
    /// The value of the CPU starvation counter at the start of the phase.
    starved_before_us: i64,
    /// The time that the sandbox has waited for a CPU since the phase began, capped at
    /// `STARVED_MAX_US`. The deadlines are extended by this time.
    starved_us: u64,
}

impl Shutdown {
    /// Starts a shutdown phase. `is_runtime_alive` says whether a runtime has to be asked to exit.
    /// `starved_us` is a counter of the time that the sandbox waits for a CPU. The counter may
    /// start at any number.
    pub(crate) fn begin(
        reason: ShutdownReason,
        presence: ExtensionPresence,
        is_runtime_alive: bool,
        now_us: u64,
        starved_us: i64,
    ) -> (Self, ShutdownStep) {
        let mut shutdown = Self {
            reason,
            stage: ShutdownStage::Runtime,
            runtime_until_us: now_us.saturating_add(presence.runtime_us()),
            until_us: now_us.saturating_add(presence.budget_us()),
            starved_before_us: starved_us,
            starved_us: 0,
        };
        let step = if presence == ExtensionPresence::None {
            shutdown.end()
        } else if is_runtime_alive {
            ShutdownStep::TerminateRuntime
        } else {
            shutdown.after_runtime(presence)
        };
        (shutdown, step)
    }

    pub(crate) fn reason(&self) -> ShutdownReason {
        self.reason
    }

    /// Whether the extensions get their SHUTDOWN event now, or have already received it.
    pub(crate) fn is_extensions_turn(&self) -> bool {
        self.stage != ShutdownStage::Runtime
    }

    /// Returns the time when all processes are killed.
    pub(crate) fn until_us(&self) -> u64 {
        self.until_us.saturating_add(self.starved_us)
    }

    /// Returns the time of the next call to [`Shutdown::on_time`].
    pub(crate) fn at_us(&self) -> Option<u64> {
        match self.stage {
            ShutdownStage::Runtime => Some(self.runtime_until_us.saturating_add(self.starved_us)),
            ShutdownStage::Extensions => Some(self.until_us()),
            ShutdownStage::Over => None,
        }
    }

    /// Records that the runtime has exited.
    pub(crate) fn on_runtime_exit(&mut self, presence: ExtensionPresence) -> Option<ShutdownStep> {
        (self.stage == ShutdownStage::Runtime).then(|| self.after_runtime(presence))
    }

    /// Records that no extension is left to wait for.
    pub(crate) fn on_extensions_done(&mut self) -> Option<ShutdownStep> {
        (self.stage == ShutdownStage::Extensions).then(|| self.end())
    }

    /// Ends the current shutdown stage if its deadline has passed. Time spent waiting for a CPU
    /// does not count towards the deadline. `starved_us` is as for [`Shutdown::begin`].
    pub(crate) fn on_time(
        &mut self,
        presence: ExtensionPresence,
        now_us: u64,
        starved_us: i64,
    ) -> Option<ShutdownStep> {
        let starved_us = starved_us.saturating_sub(self.starved_before_us);
        self.starved_us = u64::try_from(starved_us).map_or(0, |us| us.min(STARVED_MAX_US));
        if self.at_us().is_none_or(|at_us| now_us < at_us) {
            return None;
        }
        match self.stage {
            ShutdownStage::Runtime => Some(self.after_runtime(presence)),
            ShutdownStage::Extensions => Some(self.end()),
            ShutdownStage::Over => None,
        }
    }

    fn after_runtime(&mut self, presence: ExtensionPresence) -> ShutdownStep {
        match presence {
            ExtensionPresence::External => {
                self.stage = ShutdownStage::Extensions;
                ShutdownStep::NotifyExtensions
            }
            ExtensionPresence::None | ExtensionPresence::Internal => self.end(),
        }
    }

    fn end(&mut self) -> ShutdownStep {
        self.stage = ShutdownStage::Over;
        ShutdownStep::KillAll
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000;
    /// The initial value of the CPU starvation counter.
    const BEFORE: i64 = -7_000;

    fn begin(presence: ExtensionPresence, is_runtime_alive: bool) -> (Shutdown, ShutdownStep) {
        Shutdown::begin(
            ShutdownReason::Spindown,
            presence,
            is_runtime_alive,
            0,
            BEFORE,
        )
    }

    #[test]
    fn the_time_for_a_shutdown_depends_on_the_extensions() {
        let (over, step) = begin(ExtensionPresence::None, true);
        assert_eq!((over.at_us(), step), (None, ShutdownStep::KillAll));
        let (mut internal, step) = begin(ExtensionPresence::Internal, true);
        assert_eq!(
            (internal.at_us(), step),
            (Some(500 * MS), ShutdownStep::TerminateRuntime)
        );
        assert_eq!(
            internal.on_time(ExtensionPresence::Internal, 499 * MS, BEFORE),
            None
        );
        assert_eq!(
            internal.on_time(ExtensionPresence::Internal, 500 * MS, BEFORE),
            Some(ShutdownStep::KillAll)
        );
        let (external, _) = begin(ExtensionPresence::External, true);
        assert_eq!(external.until_us(), 2_000 * MS);
    }

    #[test]
    fn extensions_are_notified_when_the_runtime_ends_or_is_late() {
        let (mut ended, _) = begin(ExtensionPresence::External, true);
        assert!(!ended.is_extensions_turn());
        assert_eq!(
            ended.on_runtime_exit(ExtensionPresence::External),
            Some(ShutdownStep::NotifyExtensions)
        );
        assert_eq!(
            ended.on_runtime_exit(ExtensionPresence::External),
            None,
            "notified once"
        );
        let (mut deaf, _) = begin(ExtensionPresence::External, true);
        assert_eq!(
            deaf.on_time(ExtensionPresence::External, 599 * MS, BEFORE),
            None
        );
        assert_eq!(
            deaf.on_time(ExtensionPresence::External, 600 * MS, BEFORE),
            Some(ShutdownStep::NotifyExtensions)
        );
        let (_, step) = begin(ExtensionPresence::External, false);
        assert_eq!(
            step,
            ShutdownStep::NotifyExtensions,
            "no runtime to wait for"
        );
    }

    #[test]
    fn it_ends_with_the_last_extension_or_at_the_deadline() {
        let (mut quick, _) = begin(ExtensionPresence::External, false);
        assert_eq!(quick.on_extensions_done(), Some(ShutdownStep::KillAll));
        assert_eq!(
            quick.on_time(ExtensionPresence::External, u64::MAX, BEFORE),
            None,
            "said once"
        );
        let (mut slow, _) = begin(ExtensionPresence::External, false);
        assert_eq!(
            slow.on_time(ExtensionPresence::External, 1_999 * MS, BEFORE),
            None
        );
        assert_eq!(
            slow.on_time(ExtensionPresence::External, 2_000 * MS, BEFORE),
            Some(ShutdownStep::KillAll)
        );
        let (mut early, _) = begin(ExtensionPresence::External, true);
        assert_eq!(early.on_extensions_done(), None, "the runtime has its time");
    }

    /// The sandbox gets no CPU for 100 ms, then for a second, and then no more.
    #[test]
    fn time_without_a_cpu_does_not_count_within_limits() {
        let (mut starved, _) = begin(ExtensionPresence::External, true);
        let mut at = |now_ms: u64, starved_ms: i64| {
            let starved_us = starved_ms * 1_000 + BEFORE;
            (
                starved.on_time(ExtensionPresence::External, now_ms * MS, starved_us),
                starved.at_us(),
            )
        };
        assert_eq!(at(500, -100), (None, Some(600 * MS)));
        assert_eq!(at(600, 100), (None, Some(700 * MS)));
        assert_eq!(
            at(700, 100),
            (Some(ShutdownStep::NotifyExtensions), Some(2_100 * MS))
        );
        assert_eq!(at(2_100, 1_100), (None, Some(3_100 * MS)));
        assert_eq!(at(3_100, 3_000_000), (None, Some(LONGEST_US)));
        assert_eq!(at(7_000, 3_000_000), (Some(ShutdownStep::KillAll), None));
    }
}
