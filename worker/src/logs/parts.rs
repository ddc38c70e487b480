//! Reads the events of a log group in steps, and sends them to the client in parts. The next part
//! is read once the client has consumed the previous one.
//!
//! To build one page of results, a gateway reads from all workers at the same time and at the same
//! pace. A reader therefore holds a read permit for one step only, not for the whole page.
//! Otherwise two page requests could deadlock, each holding a permit that the other needs.

use std::sync::Arc;
use std::time::Duration;

use hearth_core::ids::AccountId;
use hearth_logstore::{EventReader, ReadStep};
use hearth_node::blocking;
use hearth_node::clock::SharedClock;
use hearth_node::slots::{Slot, Slots};
use hearth_proto::internal::v1 as pb;
use tokio::sync::mpsc;
use tonic::Status;

use super::convert;

/// The maximum number of concurrent reads of the log store. A list request and a single step of an
/// event reader each take one permit.
pub(super) const READS_MAX: usize = 8;
/// The maximum wait for a read permit. It is long enough for every reader to run one step of
/// [`PART_MS`]. A caller's own deadline may expire sooner.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which a client that reads no part counts as disconnected.
const TAKEN_WITHIN: Duration = Duration::from_secs(10);

/// The maximum number of events in a part, and the maximum total size of their messages. A single
/// message can be larger. Both are far below the 4 MB of a gRPC message.
const PART_EVENTS: usize = 256;
const PART_BYTES: usize = 256 * 1024;
/// The size of the first part in bytes. Each further part is twice as large as the previous one.
/// Parts start small, because a gateway buffers one part from each worker and needs only a few
/// events from most workers.
const FIRST_PART_BYTES: usize = 16 * 1024;
/// The time after which a part is sent with the events found so far, even if there are none. This
/// way a gateway only has to wait for the next part, never for the whole search.
const PART_MS: u64 = 500;

pub(super) type PartSender<T> = mpsc::Sender<Result<T, Status>>;

pub(super) fn too_many_readers() -> Status {
    Status::resource_exhausted("this worker is serving too many log queries; try again later")
}

/// Waits for a permit to read.
pub(super) async fn permit(permits: &Slots, account: &AccountId) -> Result<Slot, Status> {
    let permit = tokio::time::timeout(PERMIT_TIMEOUT, permits.acquire(account.as_str()));
    permit.await.map_err(|_| too_many_readers())
}

/// Sends a part to the client. Returns false if the client has disconnected or stops reading.
pub(super) async fn send_part<T>(sender: &PartSender<T>, part: T) -> bool {
    let sending = sender.send(Ok(part));
    matches!(
        tokio::time::timeout(TAKEN_WITHIN, sending).await,
        Ok(Ok(()))
    )
}

/// Returns the next events, up to about `max_bytes`, and whether there may be more. `is_due` says
/// whether the step has taken long enough.
fn next_part(
    events: &mut EventReader,
    max_bytes: usize,
    is_due: impl Fn() -> bool,
) -> (pb::LogEventsPart, bool) {
    let (mut part, mut bytes) = (Vec::new(), 0);
    let mut has_more = true;
    while part.len() < PART_EVENTS && bytes < max_bytes {
        match events.step() {
            ReadStep::Event(event) => {
                bytes += event.message.len();
                part.push(convert::event(event));
            }
            ReadStep::Searched => {}
            ReadStep::End => {
                has_more = false;
                break;
            }
        }
        if is_due() {
            break;
        }
    }
    let incomplete = events.is_incomplete();
    (
        pb::LogEventsPart {
            events: part,
            incomplete,
            last: false,
        },
        has_more,
    )
}

/// Sends events until there are no more, or until the client stops reading. The reader holds no
/// permit while a part waits for the client.
pub(super) async fn read(
    mut events: EventReader,
    permits: Slots,
    account: AccountId,
    clock: SharedClock,
    sender: PartSender<pb::LogEventsPart>,
) {
    let mut max_bytes = FIRST_PART_BYTES;
    loop {
        let permit = match permit(&permits, &account).await {
            Ok(permit) => permit,
            Err(status) => {
                let _ = sender.send(Err(status)).await;
                return;
            }
        };
        let clock = Arc::clone(&clock);
        let step = blocking::run(move || {
            // The step owns the permit, so that the permit is held until the step ends, even if the
            // client has stopped waiting.
            let _permit = permit;
            let due_ms = clock.monotonic_ms().saturating_add(PART_MS);
            let is_due = || clock.monotonic_ms() >= due_ms;
            let (part, has_more) = next_part(&mut events, max_bytes, is_due);
            (events, part, has_more)
        });
        let (part, has_more) = match step.await {
            Ok((next, part, has_more)) => {
                events = next;
                (part, has_more)
            }
            Err(error) => {
                let _ = sender.send(Err(Status::internal(error.to_string()))).await;
                return;
            }
        };
        let part = pb::LogEventsPart {
            last: !has_more,
            ..part
        };
        if !send_part(&sender, part).await || !has_more {
            return;
        }
        max_bytes = (2 * max_bytes).min(PART_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use hearth_logstore::page::EventPosition;
    use hearth_logstore::selection::StreamSelection;
    use hearth_logstore::{LogStore, NewEvent, ReadQuery, StoreOptions};
    use hearth_node::NodeEnv;
    use tempfile::TempDir;

    use super::*;

    /// Returns a store with `count` events that all have this message, and a function that reads
    /// them.
    fn store_with_events(
        message: &'static [u8],
        count: usize,
    ) -> (TempDir, impl Fn() -> EventReader) {
        let dir = tempfile::tempdir().unwrap();
        let NodeEnv { clock, random, .. } = NodeEnv::system();
        let options = StoreOptions::default();
        let (store, mut writer) = LogStore::open(dir.path(), options, clock, random).unwrap();
        let (account, group) = ("123456789012".parse().unwrap(), "g".parse().unwrap());
        let event = NewEvent {
            timestamp_ms: 1,
            message,
        };
        store.append(&account, &group, &"s".parse().unwrap(), &vec![event; count]);
        writer.step();
        let query = ReadQuery {
            streams: StreamSelection::All,
            bounds: EventPosition::FIRST..EventPosition::LAST,
            ingested_from_ms: 0,
            is_ascending: true,
            looked_at: usize::MAX,
        };
        let events = move || store.events(&account, &group, query.clone());
        (dir, events)
    }

    /// Three readers share one permit. They all make progress only if a reader holds no permit
    /// while its parts wait for its client.
    #[tokio::test]
    async fn a_reader_has_no_turn_while_its_parts_wait_to_be_taken() {
        let (_dir, events) = store_with_events(&[b'x'; 1_000], 1_000);
        let permits = Slots::new(1);
        let begin = |_| {
            let (sender, parts) = mpsc::channel(1);
            let clock = NodeEnv::system().clock;
            tokio::spawn(read(
                events(),
                permits.clone(),
                AccountId::platform(),
                clock,
                sender,
            ));
            parts
        };
        let mut readers = [0; 3].map(begin);
        let mut read = [0; 3];
        for _ in 0..3 {
            for (parts, read) in readers.iter_mut().zip(&mut read) {
                let part = parts.recv().await.unwrap().unwrap();
                assert!(!part.last);
                *read += part.events.len();
            }
        }
        // The parts are small at first.
        assert!(read.iter().all(|read| *read < 200), "{read:?}");
        for (mut parts, mut read) in readers.into_iter().zip(read) {
            while let Some(part) = parts.recv().await {
                read += part.unwrap().events.len();
            }
            assert_eq!(read, 1_000);
        }
    }

    #[test]
    fn a_part_that_is_due_has_what_there_is_and_the_search_goes_on() {
        let (_dir, events) = store_with_events(b"a", 2);
        let mut events = events();
        let mut next = |is_due: bool| {
            let (part, has_more) = next_part(&mut events, PART_BYTES, || is_due);
            (part.events.len(), has_more)
        };
        // With the time limit already reached, the first step only reads the segment, and each
        // later step returns one event.
        assert_eq!(next(true), (0, true));
        assert_eq!(next(true), (1, true));
        assert_eq!(next(false), (1, false));
    }
}
