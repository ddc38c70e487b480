//! A rate limit for log lines that clients or failures can cause at any rate.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use parking_lot::Mutex;

use crate::clock::{Clock as _, SystemClock};

/// The lines that one key may write in one window.
const LINES_MAX: u32 = 10;
const WINDOW_MS: u64 = 10_000;
/// The number of windows. Keys with the same hash share one, so memory does not grow with the keys.
const SLOTS: usize = 256;

static WINDOWS: [Mutex<Window>; SLOTS] = [const { Mutex::new(Window::EMPTY) }; SLOTS];

#[derive(Debug)]
struct Window {
    ends_ms: u64,
    written: u32,
    suppressed: u64,
}

impl Window {
    const EMPTY: Self = Self {
        ends_ms: 0,
        written: 0,
        suppressed: 0,
    };

    fn admit(&mut self, now_ms: u64) -> Option<u64> {
        if now_ms >= self.ends_ms {
            (self.ends_ms, self.written) = (now_ms + WINDOW_MS, 0);
        }
        if self.written == LINES_MAX {
            self.suppressed += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// Decides whether a log line of the kind `key` is written. If so, returns the number of lines that
/// were suppressed before it. The line should have that number as its field `suppressed`.
pub fn admit_log_line(key: impl Hash) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    let [slot, ..] = hasher.finish().to_le_bytes();
    let mut window = WINDOWS[usize::from(slot)].lock();
    window.admit(SystemClock.monotonic_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_of_a_window_counts_the_suppressed_lines() {
        let mut window = Window::EMPTY;
        let written = (0..25).filter_map(|ms| window.admit(ms)).count();
        assert_eq!(written, 10);
        assert_eq!(window.admit(WINDOW_MS - 1), None);
        assert_eq!(window.admit(WINDOW_MS), Some(16));
        assert_eq!(window.admit(WINDOW_MS), Some(0));
    }
}
