//! Paces the reads of a shard. A stream server that long-polls waits for records before it
//! responds, so its reader needs no pause. Other servers respond immediately and limit the rate of
//! reads, so their readers pause between reads.

/// The interval between two reads from a server that does not long-poll, in milliseconds. "Each
/// shard can support up to five read transactions per second".
const READ_EVERY_MS: u64 = 250;
/// The maximum number of records that DynamoDB Streams returns in one read. After a read of this
/// size, more records may be waiting.
const FULL: usize = 1_000;

/// The read pacing of one shard's reader.
#[derive(Clone, Copy, Debug)]
pub struct ReadPacer {
    /// The minimum duration of an empty read, in milliseconds, from which the server is considered
    /// to long-poll.
    waited_ms: u64,
    /// Whether the server long-polls. Only the duration of an empty read reveals that, and a busy
    /// shard may never have one. So a server is assumed to long-poll until an empty read shows
    /// otherwise.
    waits: bool,
}

impl ReadPacer {
    /// Returns the pace of a reader that asks its server to wait for `wait_ms` milliseconds.
    pub fn new(wait_ms: u64) -> Self {
        Self {
            waited_ms: wait_ms / 2,
            waits: true,
        }
    }

    /// Records a read, and returns the pause before the next one in milliseconds.
    pub fn pause_ms(&mut self, records: usize, took_ms: u64) -> u64 {
        if records == 0 {
            self.waits = took_ms >= self.waited_ms;
        }
        if self.waits || records >= FULL {
            return 0;
        }
        READ_EVERY_MS.saturating_sub(took_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses<const N: usize>(wait_ms: u64, reads: [(usize, u64); N]) -> [u64; N] {
        let mut pace = ReadPacer::new(wait_ms);
        reads.map(|(records, took_ms)| pace.pause_ms(records, took_ms))
    }

    #[test]
    fn a_server_that_waits_is_read_without_pauses_though_no_read_is_empty() {
        assert_eq!(pauses(1_000, [(1, 3), (1, 90), (0, 1_000), (2, 5)]), [0; 4]);
        assert_eq!(pauses(0, [(0, 0), (1, 0)]), [0; 2]);
    }

    #[test]
    fn another_server_is_read_four_times_a_second_unless_its_pages_are_full() {
        let reads = [(1, 10), (0, 10), (1, 50), (1_000, 10), (1, 400)];
        assert_eq!(pauses(1_000, reads), [0, 240, 200, 0, 0]);
    }
}
