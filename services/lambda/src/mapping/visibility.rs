//! The rules for keeping received SQS messages invisible. Only the function uses up a message's
//! visibility timeout. Time that Hearth adds, because the workers are full, does not.

use std::time::Duration;

/// SQS's longest visibility timeout. It counts from the receive, however often it is extended.
const HIDDEN_MAX: Duration = Duration::from_hours(12);
/// The part of the visibility timeout that a wait may use up, so that ordinary cold starts cost no
/// request.
const WAIT_FREE: Duration = Duration::from_secs(1);
/// Bounds of the time that is allowed for an extension to take effect.
const MARGIN_MIN: Duration = Duration::from_secs(1);
const MARGIN_MAX: Duration = Duration::from_secs(3);

/// The current phase of a received batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchPhase {
    /// The batch waits for a sandbox.
    Waiting,
    /// The batch is being processed.
    Running {
        /// The function's timeout. `None` for a pipe that invokes no function.
        timeout: Option<Duration>,
    },
}

/// The visibility of a received batch.
#[derive(Clone, Copy, Debug)]
pub struct Visibility {
    /// The queue's visibility timeout.
    pub timeout: Duration,
    /// The time until the messages become visible.
    pub left: Duration,
    /// The time since they were received.
    pub age: Duration,
}

impl Visibility {
    /// Returns the new visibility timeout of the messages, if they need one now.
    ///
    /// A waiting batch keeps its whole visibility timeout for the function. If the function's timeout
    /// fits into that, only a delay such as a pause can bring a running batch near its end, so it is
    /// extended in small steps. A function with a longer timeout gets no extension, as on AWS.
    pub fn extension(self, phase: BatchPhase) -> Option<Duration> {
        let margin = (self.timeout / 3).clamp(MARGIN_MIN, MARGIN_MAX);
        let (needed, extension) = match phase {
            BatchPhase::Waiting => (
                self.timeout - WAIT_FREE.min(self.timeout / 2),
                self.timeout + margin,
            ),
            BatchPhase::Running { timeout } if timeout? <= self.timeout => (margin, 2 * margin),
            BatchPhase::Running { .. } => return None,
        };
        let extension = extension.min(HIDDEN_MAX.saturating_sub(self.age + MARGIN_MAX));
        // SQS takes whole seconds.
        let extension = Duration::from_secs(extension.as_secs());
        (self.left < needed && extension > self.left + margin / 2).then_some(extension)
    }

    /// Whether the messages could not be kept invisible, so that another reader may have them. A
    /// queue without a visibility timeout makes no such promise.
    pub fn has_expired(self) -> bool {
        self.left.is_zero() && !self.timeout.is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(250);

    fn running(timeout_s: u64) -> BatchPhase {
        let timeout = Some(Duration::from_secs(timeout_s));
        BatchPhase::Running { timeout }
    }

    /// Plays phases with their seconds. Returns the number of extensions, and the age in seconds at
    /// which the messages became visible.
    fn play(timeout_s: u64, phases: &[(BatchPhase, u64)]) -> (u32, Option<u64>) {
        let timeout = Duration::from_secs(timeout_s);
        let mut visibility = Visibility {
            timeout,
            left: timeout,
            age: Duration::ZERO,
        };
        let mut extensions = 0;
        for (phase, seconds) in phases {
            for _ in 0..seconds * 4 {
                visibility.left = visibility.left.saturating_sub(STEP);
                visibility.age += STEP;
                if visibility.has_expired() {
                    return (extensions, Some(visibility.age.as_secs()));
                }
                if let Some(extension) = visibility.extension(*phase) {
                    visibility.left = extension;
                    extensions += 1;
                }
            }
        }
        (extensions, None)
    }

    #[test]
    fn neither_a_wait_nor_a_pause_makes_messages_visible() {
        for timeout_s in [1, 2, 6, 30, 900] {
            for wait_s in [0, 1, 24, 3_600] {
                let phases = [(BatchPhase::Waiting, wait_s), (running(timeout_s), 2_000)];
                assert_eq!(play(timeout_s, &phases).1, None, "{timeout_s} {wait_s}");
            }
        }
    }

    #[test]
    fn a_function_that_outlasts_the_visibility_timeout_loses_its_messages() {
        assert_eq!(play(6, &[(running(60), 20)]), (0, Some(6)));
        let no_function = BatchPhase::Running { timeout: None };
        assert_eq!(play(6, &[(no_function, 20)]), (0, Some(6)));
        let (_, visible) = play(6, &[(BatchPhase::Waiting, 24), (running(60), 20)]);
        assert!(matches!(visible, Some(29..=32)), "{visible:?}");
    }

    #[test]
    fn ordinary_invocations_cost_no_request() {
        for timeout_s in [0, 30, 180] {
            let phases = [(BatchPhase::Waiting, 1), (running(25), 25)];
            assert_eq!(play(timeout_s, &phases), (0, None), "{timeout_s}");
        }
    }

    #[test]
    fn a_wait_ends_at_the_limit_of_sqs() {
        for timeout_s in [30, 43_200] {
            let (extensions, visible) = play(timeout_s, &[(BatchPhase::Waiting, 50_000)]);
            assert!(matches!(visible, Some(43_190..=43_200)), "{visible:?}");
            assert!(extensions < 12_000, "{extensions}");
        }
    }
}
