//! Tests of a function that is on many workers.

use super::*;

#[test]
fn of_many_workers_some_are_looked_at_beginning_anywhere() {
    let queue = queue();
    let workers: Vec<_> = (1..=100).map(|id| worker(id, 1, 8_192)).collect();
    for worker in &workers {
        queue.on_report(worker, free(1, 0), [0, 0], NOW);
    }
    let picked = |first: u64| match queue.acquire(
        &settings(),
        Arrival::default(),
        LATER,
        NOW,
        [first << 32, 0],
    ) {
        AcquireResult::Slot(slot) => slot.worker.id.0,
        other => panic!("{other:?}"),
    };
    assert_eq!([picked(0), picked(50), picked(99)], [1, 51, 1]);
    // Draining workers accept no invocations, so they do not count as candidates.
    for worker in &workers[50..] {
        worker.tables.set_draining(true);
    }
    assert_eq!(picked(50), 1);
}
