//! Tests of response ordering, of streamed parts within their window, and of responses that no
//! caller waits for.

use futures::FutureExt as _;
use futures::StreamExt as _;
use pb::refused::Reason;

use super::*;
use crate::invoke::parts::PartSender;
use crate::invoke::reported::COUNTED_MAX;

fn outcome(bytes: usize) -> InvocationOutcome {
    InvocationOutcome {
        payload: vec![7; bytes].into(),
        ..InvocationOutcome::default()
    }
}

/// Returns the queued frames as (id, bytes, last).
fn drain(stream: &mut OutboxStream) -> Vec<(u64, usize, bool)> {
    let mut frames = Vec::new();
    while let Some(Some(frame)) = stream.next().now_or_never() {
        frames.push(match frame.unwrap().frame.unwrap() {
            Frame::Response(r) => (r.id, r.payload.len(), r.last),
            Frame::Chunk(c) => (c.id, c.payload.len(), c.last),
            Frame::Refused(r) => (r.id, 0, true),
            Frame::Taken(t) => (t.ids[0], t.ids.len(), false),
            Frame::Part(p) => (p.id, p.payload.len(), false),
            Frame::Load(_) | Frame::StartRefused(_) | Frame::Heartbeat(_) | Frame::Closing(_) => {
                (0, 0, true)
            }
        });
    }
    frames
}

#[test]
fn small_answers_leave_between_the_chunks_of_large_ones() {
    let outbox = Arc::new(Outbox::default());
    let mut stream = OutboxStream(Arc::clone(&outbox));
    for id in 1..=4 {
        assert!(outbox.expect(id));
    }
    outbox.respond(1, outcome(2 * FRAME_BYTES + 1));
    outbox.respond(2, outcome(FRAME_BYTES + 1));
    outbox.respond(3, outcome(3));
    outbox.reject(4, Reason::NoSandbox, IdleReport::default());
    let full = FRAME_BYTES;
    let frames = drain(&mut stream);
    assert_eq!(
        frames,
        [
            (3, 3, true),
            (1, full, false),
            (4, 0, true),
            (2, full, false),
            (1, full, false),
            (2, 1, true),
            (1, 1, true),
        ]
    );
    assert_eq!(outbox.state().bytes, 0);
}

#[test]
fn parts_leave_in_order_within_their_window_and_before_their_end() {
    let outbox = Arc::new(Outbox::default());
    let mut stream = OutboxStream(Arc::clone(&outbox));
    assert!(outbox.expect(1));
    let size = u32::try_from(FRAME_BYTES).unwrap() + 10;
    let parts = PartSender {
        outbox: Arc::clone(&outbox),
        id: 1,
        window: outbox.open_window(1, size),
    };
    let sending = parts.send(vec![7; 2 * FRAME_BYTES].into(), "text/plain");
    let mut sending = Box::pin(sending);
    assert!(sending.as_mut().now_or_never().is_none());
    assert_eq!(
        drain(&mut stream),
        [(1, FRAME_BYTES, false), (1, 10, false)]
    );
    outbox.credit(1, size);
    assert!(sending.now_or_never().is_some());
    outbox.respond(1, outcome(3 * FRAME_BYTES));
    let frames = drain(&mut stream);
    assert_eq!(
        frames,
        [(1, FRAME_BYTES - 10, false), (1, FRAME_BYTES, true)]
    );
    assert_eq!(outbox.state().bytes, 0);
    // No caller waits any more. The parts are dropped, and no sender is blocked.
    assert!(
        parts
            .send(vec![7; 10 * FRAME_BYTES].into(), "")
            .now_or_never()
            .is_some()
    );
    assert_eq!(drain(&mut stream), []);
}

/// Without a heartbeat in time, the gateway's lease expires, and the worker starts nothing more.
#[test]
fn waiting_parts_of_streams_do_not_delay_other_frames() {
    let outbox = Arc::new(Outbox::default());
    let mut stream = OutboxStream(Arc::clone(&outbox));
    for id in 1..=4 {
        assert!(outbox.expect(id));
    }
    for id in 1..=2 {
        let window = outbox.open_window(id, 1 << 20);
        let outbox = Arc::clone(&outbox);
        let parts = PartSender { outbox, id, window };
        let sent = parts.send(vec![7; 2 * FRAME_BYTES].into(), "");
        assert!(sent.now_or_never().is_some());
    }
    outbox.respond(2, outcome(0));
    outbox.respond(3, outcome(FRAME_BYTES + 1));
    outbox.respond(4, outcome(3));
    outbox.send_frame(Frame::Heartbeat(pb::StreamHeartbeat::default()));
    let full = FRAME_BYTES;
    let frames = drain(&mut stream);
    assert_eq!(
        frames,
        [
            (4, 3, true),
            (3, full, false),
            (1, full, false),
            (0, 0, true),
            (3, 1, true),
            (1, full, false),
            (2, full, false),
            (2, full, false),
            (2, 0, true),
        ]
    );
    assert_eq!(outbox.state().bytes, 0);
}

#[test]
fn the_end_of_a_stream_undoes_no_report_that_overtook_it() {
    let outbox = Arc::new(Outbox::default());
    let mut stream = OutboxStream(Arc::clone(&outbox));
    assert!(outbox.expect(1));
    let window = outbox.open_window(1, 9);
    let parts = PartSender {
        outbox: Arc::clone(&outbox),
        id: 1,
        window,
    };
    let sent = parts.send(vec![7; 9].into(), "").now_or_never();
    assert!(sent.is_some());
    let free = IdleReport {
        idle: 1,
        received: 5,
        ..IdleReport::default()
    };
    outbox.respond(1, InvocationOutcome { free, ..outcome(0) });
    let frames = std::iter::from_fn(|| stream.next().now_or_never().flatten());
    let Some(Frame::Response(end)) = frames.last().unwrap().unwrap().frame else {
        panic!("its end is the last of it");
    };
    assert_eq!((end.idle, end.received), (1, 0));
}

#[test]
fn a_sender_whose_caller_left_is_not_held_up() {
    let outbox = Arc::new(Outbox::default());
    assert!(outbox.expect(1));
    let window = outbox.open_window(1, 1);
    let parts = PartSender {
        outbox: Arc::clone(&outbox),
        id: 1,
        window,
    };
    let mut sending = Box::pin(parts.send(vec![7; 9].into(), ""));
    assert!(sending.as_mut().now_or_never().is_none());
    assert!(outbox.cancel(1));
    assert!(sending.now_or_never().is_some());
    outbox.credit(1, 5);
    assert!(outbox.state().windows.is_empty());
}

fn pool() -> PoolKey {
    PoolKey::unreserved(&"000000000000".parse().unwrap())
}

#[test]
fn a_report_that_says_nothing_new_does_not_leave() {
    let (outbox, mut stream) = with_started(1..=1);
    // Returns whether a report is sent, given the number of invocations admitted so far.
    let mut note_sent = |admitted, complete| {
        let load = pb::Load {
            complete,
            ..pb::Load::default()
        };
        let at_rest = pb::PoolUse {
            ceiling: 5,
            admitted,
            ..pb::PoolUse::default()
        };
        outbox.send_load(load, Vec::new(), vec![(pool(), at_rest)]);
        drain(&mut stream).contains(&(0, 0, true))
    };
    assert!(note_sent(2, true));
    assert!(!note_sent(2, false));
    outbox.mark_started(3, &pool());
    assert!(!note_sent(3, false));
    assert!(note_sent(4, false), "another gateway's");
    assert!(note_sent(4, true));
    outbox.on_start_requested();
    assert!(note_sent(4, false) && !note_sent(4, false));
    outbox.reject(1, Reason::NoPermit, IdleReport::default());
    assert!(note_sent(4, false) && !note_sent(4, false));
}

/// Returns an outbox and its stream, with started invocations.
fn with_started(ids: std::ops::RangeInclusive<u64>) -> (Arc<Outbox>, OutboxStream) {
    let outbox = Arc::new(Outbox::default());
    for id in ids {
        assert!(outbox.expect(id));
        outbox.mark_started(id, &pool());
    }
    let stream = OutboxStream(Arc::clone(&outbox));
    (outbox, stream)
}

#[test]
fn only_long_invocations_are_acknowledged_before_their_response() {
    let (outbox, mut stream) = with_started(1..=4);
    outbox.respond(1, outcome(5));
    assert!(outbox.ack_still_running());
    outbox.reject(2, Reason::SandboxDied, IdleReport::default());
    assert_eq!(drain(&mut stream), [(1, 5, true), (2, 0, true)]);
    assert!(!outbox.ack_still_running());
    outbox.respond(3, outcome(6));
    assert_eq!(drain(&mut stream), [(3, 2, false), (3, 6, true)]);
}

/// The gateway reassigns an invocation to another worker if it was neither acknowledged nor
/// responded to before the closing frame.
#[test]
fn all_that_is_begun_is_acknowledged_before_the_last_word() {
    let (outbox, mut stream) = with_started(1..=3);
    outbox.respond(1, outcome(5));
    // The closing frame may overtake these frames.
    outbox.respond(2, outcome(FRAME_BYTES + 1));
    outbox.send_closing();
    let frames = drain(&mut stream);
    let last_word = frames.iter().position(|frame| *frame == (0, 0, true));
    let before = &frames[..last_word.expect("a last word")];
    assert!(before.contains(&(1, 5, true)), "{frames:?}");
    assert!(before.contains(&(2, 2, false)), "{frames:?}");
}

#[test]
fn cancelled_answers_are_dropped_and_a_full_queue_stops_reading() {
    let outbox = Arc::new(Outbox::default());
    let mut stream = OutboxStream(Arc::clone(&outbox));
    assert!(outbox.expect(1) && !outbox.expect(1));
    assert!(outbox.cancel(1) && !outbox.cancel(1));
    outbox.respond(1, outcome(9));
    assert_eq!(drain(&mut stream), []);
    assert!(outbox.expect(2));
    outbox.respond(2, outcome(BYTES_MAX));
    assert!(outbox.wait_for_capacity().now_or_never().is_none());
    assert!(outbox.is_read(), "a heartbeat would leave at once");
    drain(&mut stream);
    assert!(outbox.wait_for_capacity().now_or_never().is_some());
    drop(stream);
    outbox.send_frame(Frame::Load(pb::Load::default()));
    assert!(outbox.state().small.is_empty());
}

#[test]
fn a_reader_that_waits_for_room_goes_on_without_the_gateway() {
    let outbox = Arc::new(Outbox::default());
    let stream = OutboxStream(Arc::clone(&outbox));
    assert!(outbox.expect(1));
    outbox.respond(1, outcome(BYTES_MAX));
    let mut room = Box::pin(outbox.wait_for_capacity());
    assert!(room.as_mut().now_or_never().is_none());
    drop(stream);
    assert!(room.now_or_never().is_some());
    let state = outbox.state();
    assert!(state.small.is_empty() && state.big.is_empty());
}

#[test]
fn versions_that_all_stay_are_not_looked_through_for_each_invocation() {
    let outbox = Outbox::default();
    let (mut key, _) = crate::test_support::version("f", 0);
    let looks = std::cell::Cell::new(0);
    for generation in 0..=COUNTED_MAX as u64 + 9 {
        key.generation = generation;
        outbox.on_received(&key, |_| {
            looks.set(looks.get() + 1);
            true
        });
    }
    assert_eq!(looks.get(), COUNTED_MAX + 1, "once each");
}
