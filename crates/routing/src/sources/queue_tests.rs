//! Tests of the order of batches and of their traces.

use hearth_node::clock::ManualClock;

use super::*;

/// The function accepts one batch at a time, and that one runs. Another batch was rejected, and a
/// reader waits to receive a third.
#[tokio::test]
async fn nothing_is_received_before_what_was_rejected_has_a_slot() {
    let function = FunctionKey {
        account: "123456789012".parse().unwrap(),
        function: "f".parse().unwrap(),
    };
    let clock: SharedClock = Arc::new(ManualClock::new(0));
    let (run_slots, count) = (
        Arc::new(RunSlots::starting_with(2)),
        Arc::new(AsyncCounter::default()),
    );
    let runs = next_slot(&run_slots, &count, &function, &clock).await;
    let mut second = next_slot(&run_slots, &count, &function, &clock).await;
    let mut third = Box::pin(next_slot(&run_slots, &count, &function, &clock));
    assert!(futures::poll!(&mut third).is_pending(), "two at first");
    let rejected = count.add();
    second.release_rejected(AttemptOutcome::Throttled);
    assert!(futures::poll!(&mut third).is_pending());
    runs.finish(AttemptOutcome::Succeeded);
    assert!(futures::poll!(&mut third).is_pending(), "it is not first");
    second.wait().await;
    drop(rejected);
    assert!(futures::poll!(&mut third).is_pending(), "one runs");
    second.finish(AttemptOutcome::Succeeded);
    third.await;
}

#[test]
fn a_batch_continues_the_chain_in_which_its_function_ran_most_often() {
    let message = |trace: String| QueueMessage {
        attributes: [(TRACE.to_owned(), trace)].into(),
        ..QueueMessage::default()
    };
    let function = LineageId::from_arn("f");
    let mut often = "Root=1".to_owned();
    for _ in 0..3 {
        lineage::enter(&mut often, function, false).unwrap();
    }
    let (long, good) = (message("x".repeat(TRACE_ID_MAX_BYTES + 1)), message(often));
    assert_eq!(trace(std::slice::from_ref(&long), function), None);
    let batch = [
        long,
        message("Root=2".into()),
        good.clone(),
        message("Root=3".into()),
    ];
    assert_eq!(trace(&batch, function), good.attributes.get(TRACE));
}
