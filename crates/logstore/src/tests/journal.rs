//! Tests of the journal that all groups share.

use std::time::Duration;

use super::*;

impl Fixture {
    /// Runs the steps that follow when no events arrive, until everything is durable.
    fn settle(&mut self) {
        while self.writer.pause() <= Duration::from_secs(1) {
            self.clock.advance_ms(1_000);
            self.writer.step();
        }
    }

    fn is_on_disk(&self, text: &str) -> bool {
        let files = self.files().into_iter().chain([self.journal()]);
        let mut contents = files.filter_map(|path| std::fs::read(path).ok());
        contents.any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
    }
}

#[test]
fn quiet_groups_change_only_the_journal_and_survive_a_crash() {
    let mut fixture = Fixture::new(small());
    let mut sizes = Vec::new();
    for text in ["a", "b", "c"] {
        let after = fixture.store.last_written();
        for n in 0..20 {
            fixture.append_and_write(&format!("g{n}"), "s", &[(1, text)]);
        }
        fixture.settle();
        sizes.push(fixture.bytes_on_disk());
        let new = fixture.store.new_events_of_account(&account(), after);
        let new: Vec<_> = new.flat_map(|(_, events)| texts(&events)).collect();
        assert_eq!(new, [text; 20]);
    }
    assert_eq!(sizes, [sizes[0]; 3]);
    for _ in 0..2 {
        (0..20).for_each(|n| assert_eq!(fixture.messages(&format!("g{n}")), ["a", "b", "c"]));
        fixture.reopen(true);
        assert!(!fixture.journal().exists());
    }
}

#[test]
fn a_torn_journal_loses_only_its_last_write() {
    for cut in [1, 30, 60] {
        let mut fixture = Fixture::new(small());
        fixture.append_and_write("g", "s", &[(1, "a")]);
        fixture.append_and_write("g", "s", &[(2, "b")]);
        let bytes = std::fs::read(fixture.journal()).unwrap();
        std::fs::write(fixture.journal(), &bytes[..bytes.len() - cut]).unwrap();
        fixture.reopen(true);
        assert_eq!(fixture.messages("g"), ["a"]);
    }
}

#[test]
fn small_and_large_writes_keep_their_order_through_many_journals() {
    let mut fixture = Fixture::new(StoreOptions {
        segment_bytes: 500_000,
        ..small()
    });
    let mut expected = Vec::new();
    for n in 0..70 {
        let text = "x".repeat(if n % 17 == 9 { 70_000 } else { 5_000 + n });
        let before = fixture.store.events(&account(), &group("g"), everything());
        fixture.clock.advance_ms(300);
        fixture.append_and_write("g", "s", &[(1, &text)]);
        assert!(texts(&before.collect::<Vec<_>>()) == expected);
        expected.push(text);
        let bytes = fixture.journal().metadata().map_or(0, |file| file.len());
        assert!(bytes <= fixture.options.journal_bytes());
    }
    fixture.reopen(true);
    assert!(fixture.messages("g") == expected);
}

#[test]
fn deleted_events_leave_the_journal_and_never_return() {
    let mut fixture = Fixture::new(small());
    fixture.append_and_write("kept", "s", &[(1, "public")]);
    fixture.append_and_write("g", "s", &[(1, "secret")]);
    assert!(fixture.is_on_disk("secret"));
    let journal = std::fs::read(fixture.journal()).unwrap();
    fixture.store.delete_written(&account(), &group("g"), 0);
    fixture.settle();
    assert!(!fixture.is_on_disk("secret") && fixture.is_on_disk("public"));
    // A power cut undoes the deletion of the journal.
    std::fs::write(fixture.journal(), journal).unwrap();
    fixture.reopen(true);
    assert!(!fixture.is_on_disk("secret"));
    assert_eq!(fixture.messages("kept"), ["public"]);
}

#[test]
fn without_a_journal_events_go_to_their_segments() {
    let mut fixture = Fixture::new(small());
    std::fs::create_dir(fixture.journal()).unwrap();
    fixture.append_and_write("g", "s", &[(1, "a")]);
    fixture.append_and_write("g", "s", &[(2, "b")]);
    fixture.reopen(true);
    assert_eq!(fixture.messages("g"), ["a", "b"]);
}

#[test]
fn an_idle_writer_sleeps_for_an_hour_and_a_closed_one_leaves_no_journal() {
    let mut fixture = Fixture::new(small());
    fixture.append_and_write("g", "s", &[(1, "a")]);
    for seconds in [1, 60, 3_600, 3_600] {
        assert_eq!(fixture.writer.pause().as_secs(), seconds);
        fixture.clock.advance_ms(seconds * 1_000);
        fixture.writer.step();
    }
    fixture.store.close();
    fixture.writer.step();
    assert!(!fixture.journal().exists());
}
