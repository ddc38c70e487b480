//! Tests of polling for new events, as readers that follow groups do.

use super::*;

/// Polls two groups. Returns their new messages, and the ingestion number after which the next poll
/// continues.
fn new_events(at: &Fixture, after: u64, since_ms: u64) -> (Vec<String>, u64) {
    let groups = [group("a"), group("b")];
    let new_events = at.store.new_events(&account(), &groups, after, since_ms);
    let until = new_events.until();
    let mut found = Vec::new();
    for (group, events) in new_events {
        let texts = texts(&events).into_iter();
        found.extend(texts.map(|text| format!("{group} {text}")));
    }
    (found, until)
}

#[test]
fn each_event_is_new_once() {
    let mut at = Fixture::new(StoreOptions::default());
    assert_eq!(new_events(&at, 0, 0).0, [""; 0]);
    at.append_and_write("a", "s", &[(5, "1"), (3, "2")]);
    at.append_and_write("b", "s", &[(5, "3")]);
    at.append_and_write("c", "s", &[(5, "other")]);
    let (found, first) = new_events(&at, 0, 0);
    assert_eq!(found, ["a 1", "a 2", "b 3"]);
    assert_eq!(new_events(&at, first, 0), (Vec::new(), first));
    at.clock.advance_ms(1_000);
    at.append_and_write("a", "t", &[(5, "4")]);
    let (found, second) = new_events(&at, first, 0);
    assert_eq!(found, ["a 4"]);
    assert_eq!(new_events(&at, 0, NOW_MS + 1_000).0, ["a 4"]);
    // Ingestion numbers keep increasing after a crash.
    at.reopen(true);
    at.append_and_write("b", "s", &[(5, "5")]);
    assert_eq!(new_events(&at, second, 0).0, ["b 5"]);
    assert_eq!(new_events(&at, first, 0).0, ["a 4", "b 5"]);
}

#[test]
fn much_output_comes_in_several_responses() {
    let mut at = Fixture::new(StoreOptions::default());
    let line = "x".repeat(100_000);
    for round in 0..10 {
        let name = if round % 2 == 0 { "a" } else { "b" };
        at.append_and_write(name, "s", &[(1, line.as_str()); 20]);
    }
    let (mut after, mut counts) = (0, Vec::new());
    while counts.iter().sum::<usize>() < 200 {
        let (found, until) = new_events(&at, after, 0);
        assert!(until > after);
        counts.push(found.len());
        after = until;
    }
    assert_eq!(new_events(&at, after, 0), (Vec::new(), after));
    assert!((2..=4).contains(&counts.len()), "{counts:?}");
}
