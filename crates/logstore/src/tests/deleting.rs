//! Tests of deleted events: the events that are still visible, and the files that are left. Events
//! are also read right after they are written.

use super::*;

fn delete(fixture: &Fixture, name: &str, before_ms: u64) {
    fixture
        .store
        .delete_before(&account(), &group(name), before_ms);
}

#[test]
fn an_account_without_events_has_no_folder() {
    let mut fixture = Fixture::new(small());
    let folder = fixture.dir.path().join(account().as_str());
    for deleted_ms in [NOW_MS + 10, NOW_MS + 20] {
        fixture.append_and_write("g", "s", &[(1, "a")]);
        assert!(folder.exists());
        fixture.clock.advance_ms(10);
        delete(&fixture, "g", deleted_ms);
        fixture.writer.step();
        assert!(!folder.exists());
    }
}

#[test]
fn deleted_events_disappear_at_once_and_their_segments_soon() {
    let mut fixture = Fixture::new(small());
    fixture.append_and_write("g", "old", &[(1, "a"), (NOW_MS + 9_000, "b")]);
    fixture.append_and_write("h", "s", &[(1, "other")]);
    fixture.clock.advance_ms(10);
    delete(&fixture, "g", NOW_MS + 10);
    assert!(fixture.messages("g").is_empty());
    assert!(fixture.store.streams(&account(), &group("g")).is_empty());
    let names = |fixture: &Fixture| {
        let groups = fixture.store.groups(&account()).into_iter();
        groups.map(|g| g.name.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(names(&fixture), ["h"]);
    assert_eq!(fixture.files().len(), 2);
    fixture.writer.step();
    assert_eq!(fixture.files().len(), 1);
    // Events ingested after the deletion are visible, even if their timestamp is earlier.
    fixture.append_and_write("g", "new", &[(2, "c")]);
    assert_eq!(fixture.messages("g"), ["c"]);
    assert_eq!(names(&fixture), ["g", "h"]);
    assert_eq!(fixture.messages("h"), ["other"]);
}

#[test]
fn of_a_segment_with_both_the_deleted_ones_are_passed_over() {
    let mut fixture = Fixture::new(small());
    fixture.append_and_write("g", "old", &[(NOW_MS, "a")]);
    fixture.append_and_write("g", "both", &[(NOW_MS, "b")]);
    fixture.clock.advance_ms(100);
    fixture.append_and_write("g", "both", &[(NOW_MS + 100, "c")]);
    delete(&fixture, "g", NOW_MS + 50);
    for _ in 0..2 {
        assert_eq!(fixture.messages("g"), ["c"]);
        let streams = fixture.store.streams(&account(), &group("g"));
        assert_eq!(streams.len(), 1);
        assert_eq!(streams[0].name.as_str(), "both");
        assert!(streams[0].first_event_ms >= NOW_MS + 50);
        let groups = fixture.store.groups(&account());
        assert_eq!(groups[0].created_ms, NOW_MS + 50);
        fixture.writer.step();
    }
    // The new event goes to a new segment. The partly deleted segment is removed once the rest of
    // its events are deleted.
    fixture.append_and_write("g", "both", &[(NOW_MS + 101, "d")]);
    assert_eq!(fixture.files().len(), 2);
    fixture.clock.advance_ms(100);
    delete(&fixture, "g", NOW_MS + 200);
    fixture.writer.step();
    assert!(fixture.files().is_empty());
    assert_eq!(fixture.store.stats().bytes, 0);
}

#[test]
fn a_deletion_is_never_taken_back_but_by_a_restart() {
    let mut fixture = Fixture::new(small());
    fixture.append_and_write("g", "s", &[(1, "a")]);
    fixture.clock.advance_ms(100);
    fixture.append_and_write("g", "s", &[(2, "b")]);
    delete(&fixture, "g", NOW_MS + 100);
    delete(&fixture, "g", NOW_MS + 1);
    assert_eq!(fixture.messages("g"), ["b"]);
    fixture.reopen(false);
    assert_eq!(fixture.messages("g"), ["a", "b"]);
    delete(&fixture, "g", NOW_MS + 100);
    assert_eq!(fixture.messages("g"), ["b"]);
    // A deletion in a group without events has no effect on later events.
    delete(&fixture, "none", NOW_MS);
    fixture.append_and_write("none", "s", &[(1, "c")]);
    assert_eq!(fixture.messages("none"), ["c"]);
}

#[test]
fn events_that_a_slow_clock_dates_before_a_deletion_expire() {
    let mut fixture = Fixture::new(small());
    fixture.append_and_write("g", "s", &[(1, "a")]);
    delete(&fixture, "g", NOW_MS + 50);
    fixture.append_and_write("g", "s", &[(1, "b")]);
    fixture.append_and_write("g", "t", &[(1, "c")]);
    delete(&fixture, "g", NOW_MS + 60);
    fixture.clock.advance_ms(61_000);
    fixture.writer.step();
    assert!(fixture.files().is_empty());
}

#[test]
fn new_events_do_not_restore_the_deleted_ones() {
    let mut fixture = Fixture::new(small());
    fixture.append_and_write("g", "s", &[(1, "a")]);
    fixture.clock.advance_ms(100);
    delete(&fixture, "g", NOW_MS + 100);
    fixture.append_and_write("g", "s", &[(2, "b")]);
    // The store forgets the deletion when it is reopened.
    fixture.reopen(false);
    assert_eq!(fixture.messages("g"), ["b"]);
}

#[test]
fn events_of_a_fast_clock_are_deleted_and_later_ones_are_shown() {
    let mut fixture = Fixture::new(small());
    fixture.append_and_write("g", "s", &[(1, "a")]);
    let now_ms = NOW_MS - 1_000_000;
    fixture.clock.set_unix_ms(now_ms);
    fixture.append_and_write("g", "s", &[(2, "b")]);
    fixture
        .store
        .delete_written(&account(), &group("g"), now_ms);
    assert!(fixture.messages("g").is_empty());
    fixture.append_and_write("g", "s", &[(3, "c")]);
    assert_eq!(fixture.messages("g"), ["c"]);
}

#[test]
fn groups_are_named_with_their_accounts_and_a_new_one_is_noticed() {
    let mut fixture = Fixture::new(small());
    let started = fixture.store.groups_started();
    fixture.append_and_write("g", "s", &[(1, "a")]);
    assert_eq!(fixture.store.groups_started(), started + 1);
    fixture.append_and_write("g", "t", &[(1, "b")]);
    assert_eq!(fixture.store.groups_started(), started + 1);
    assert_eq!(fixture.store.groups_all(), [(account(), group("g"))]);
    fixture.clock.advance_ms(5);
    delete(&fixture, "g", NOW_MS + 5);
    fixture.writer.step();
    assert!(fixture.store.groups_all().is_empty());
    fixture.append_and_write("g", "s", &[(1, "c")]);
    assert_eq!(fixture.store.groups_started(), started + 2);
}

/// The paused clock does not advance during a write, so a slow disk cannot make the flush time out.
#[tokio::test(start_paused = true)]
async fn appended_events_can_be_read_after_a_flush() {
    let Fixture {
        store,
        writer,
        dir: _dir,
        ..
    } = Fixture::new(small());
    store.flushed().await;
    let running = tokio::spawn(writer.run());
    let (account, group) = (account(), group("g"));
    for n in 1..20 {
        let event = NewEvent {
            timestamp_ms: n,
            message: b"x",
        };
        store.append(&account, &group, &"s".parse().unwrap(), &[event]);
        store.flushed().await;
        let found = store.events(&account, &group, everything()).count();
        assert_eq!(found as u64, n);
    }
    store.close();
    running.await.unwrap();
    // Nothing is written any more, so this call must not wait.
    store.flushed().await;
}
