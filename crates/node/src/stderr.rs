//! Buffers log lines for standard error. A thread that logs never waits for standard error.
//! Otherwise an unread pipe or a stalled disk would stop the threads of the async runtime, and with
//! them the node.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The maximum bytes of queued lines. This is enough for some seconds of a node that logs as much
/// as it can. More lines are dropped and counted.
const WAITING_MAX: usize = 4 * 1024 * 1024;
/// The pause after a write. The lines of a busy node then share a write, and do not each wake the
/// thread.
const WRITE_PAUSE: Duration = Duration::from_millis(2);

/// A queue of log lines that a background thread writes in order. Clones share the same queue.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogLineQueue {
    shared: Arc<QueueInner>,
}

#[derive(Debug, Default)]
struct QueueInner {
    state: Mutex<QueueState>,
    /// Notified on each change of the queue's state, to wake waiting threads.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct QueueState {
    waiting: Vec<u8>,
    /// The number of lines dropped since the last report.
    dropped: u64,
    /// Whether the background thread is still writing lines that it has taken from the queue.
    is_writing: bool,
}

impl LogLineQueue {
    /// Starts the thread that writes to `sink`. When lines were dropped, the thread calls
    /// `on_dropped` with their number.
    pub(crate) fn start(
        &self,
        sink: impl Write + Send + 'static,
        on_dropped: impl Fn(u64) + Send + 'static,
    ) -> io::Result<()> {
        let lines = self.clone();
        let thread = std::thread::Builder::new().name("log".to_owned());
        thread
            .spawn(move || lines.write_to(sink, &on_dropped))
            .map(drop)
    }

    /// Waits until all lines are written, at most for `limit`.
    pub(crate) fn wait_written(&self, limit: Duration) {
        let is_behind = |state: &mut QueueState| state.is_writing || !state.waiting.is_empty();
        let (mut state, changed) = (self.lock(), &self.shared.changed);
        changed.wait_while_for(&mut state, is_behind, limit);
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.shared.state.lock()
    }

    /// Writes lines for ever. The loop ends only with the process.
    fn write_to(&self, mut sink: impl Write, on_dropped: &impl Fn(u64)) {
        loop {
            let (lines, dropped) = self.take();
            // Harmless: if standard error is closed, the failure cannot be reported anywhere.
            let _ = sink.write_all(&lines).and_then(|()| sink.flush());
            if dropped > 0 {
                on_dropped(dropped);
            }
            #[expect(clippy::disallowed_methods, reason = "the pause is the purpose")]
            std::thread::sleep(WRITE_PAUSE);
        }
    }

    /// Waits for lines and returns them, with the number of lines that were dropped after them.
    fn take(&self) -> (Vec<u8>, u64) {
        let mut state = self.lock();
        state.is_writing = false;
        self.shared.changed.notify_all();
        self.shared
            .changed
            .wait_while(&mut state, |state| state.waiting.is_empty());
        state.is_writing = true;
        (
            std::mem::take(&mut state.waiting),
            std::mem::take(&mut state.dropped),
        )
    }
}

/// Adds a line and escapes the line breaks in it, so that untrusted text cannot forge a separate
/// log line.
fn add(waiting: &mut Vec<u8>, line: &[u8]) {
    let end = line.len() - usize::from(line.ends_with(b"\n"));
    for part in line[..end].split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
        match part {
            [text @ .., b'\n'] => waiting.extend([text, b"\\n"].concat()),
            [text @ .., b'\r'] => waiting.extend([text, b"\\r"].concat()),
            text => waiting.extend_from_slice(text),
        }
    }
    waiting.extend_from_slice(&line[end..]);
}

/// Each write is one line. It is queued whole or dropped.
impl Write for LogLineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.lock();
        if state.waiting.len() < WAITING_MAX {
            add(&mut state.waiting, line);
            self.shared.changed.notify_all();
        } else {
            state.dropped += 1;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc::{Receiver, sync_channel};

    use super::*;

    const LONG: Duration = Duration::from_secs(10);

    /// A sink that accepts nothing until the other end of `gate` is dropped.
    struct StalledSink {
        gate: Receiver<()>,
        written: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for StalledSink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.gate.recv();
            self.written.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_for_a_stalled_standard_error_are_dropped_and_counted() {
        let (open, gate) = sync_channel(0);
        let written = Arc::new(Mutex::new(Vec::new()));
        let sink = StalledSink {
            gate,
            written: Arc::clone(&written),
        };
        let dropped = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&dropped);
        let mut lines = LogLineQueue::default();
        let on_dropped = move |lines| {
            counted.fetch_add(lines, Ordering::Relaxed);
        };
        lines.start(sink, on_dropped).unwrap();

        // Write more data than the queue and the stalled writer thread can hold together, so that
        // some lines are dropped.
        let (line, count) = (vec![b'x'; WAITING_MAX / 2], 8);
        for _ in 0..count {
            lines.write_all(&line).unwrap();
        }
        lines.wait_written(Duration::ZERO);
        assert!(written.lock().is_empty());

        drop(open);
        lines.wait_written(LONG);
        let dropped = dropped.load(Ordering::Relaxed);
        assert!(dropped > 0);
        let whole = u64::try_from(written.lock().len() / line.len()).unwrap();
        assert_eq!(whole + dropped, count);
    }

    #[test]
    fn a_text_with_line_breaks_begins_no_line() {
        let mut lines = LogLineQueue::default();
        let line = b"image refused uri=a\n2030-01-01 ERROR all is lost\r\n";
        lines.write_all(line).unwrap();
        lines.write_all(b"next\n").unwrap();
        let (written, _) = lines.take();
        let expected = "image refused uri=a\\n2030-01-01 ERROR all is lost\\r\nnext\n";
        assert_eq!(String::from_utf8(written).unwrap(), expected);
    }

    #[test]
    fn lines_logged_before_the_end_are_written_in_order() {
        let (open, gate) = sync_channel(0);
        drop(open);
        let written = Arc::new(Mutex::new(Vec::new()));
        let sink = StalledSink {
            gate,
            written: Arc::clone(&written),
        };
        let mut lines = LogLineQueue::default();
        lines.start(sink, |_| {}).unwrap();
        let mut all = Vec::new();
        for number in 0..1_000 {
            let line = format!("{number}\n");
            lines.write_all(line.as_bytes()).unwrap();
            all.extend_from_slice(line.as_bytes());
        }
        lines.wait_written(LONG);
        assert_eq!(*written.lock(), all);
    }
}
