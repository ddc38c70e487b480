//! Tests of the mirror with in-order updates and late responses.

use std::collections::BTreeMap;

use hearth_core::store::{DocumentWrite, JsonBody, Secret};
use serde::{Deserialize, Serialize};

use super::*;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Api {
    id: String,
    text: String,
}

impl DocumentType for Api {
    const KIND: &'static str = "test/api";
}

impl WatchedDocument for Api {
    type View = (Api, Option<String>);

    fn view(found: StoredDocument<Self>) -> Self::View {
        (found.value, found.secret)
    }

    fn ids(view: &Self::View) -> Vec<String> {
        vec![view.0.id.clone()]
    }
}

fn account() -> AccountId {
    "123456789012".parse().unwrap()
}

fn content(id: &str, text: &str) -> DocumentContent {
    let value = Api {
        id: id.into(),
        text: text.into(),
    };
    DocumentContent {
        schema: 1,
        tags: BTreeMap::new(),
        body: JsonBody::from_value(&value).unwrap(),
        secret: None,
        blobs: Vec::new(),
    }
}

fn changed(name: &str, revision: u64, content: Option<DocumentContent>) -> ChangedDocument {
    ChangedDocument {
        account: account(),
        key: Key::new(Api::KIND, name),
        revision,
        content,
    }
}

/// Builds a document whose text is its revision.
fn live(name: &str, revision: u64) -> ChangedDocument {
    let text = revision.to_string();
    changed(name, revision, Some(content(name, &text)))
}

fn written(name: &str, content: Option<DocumentContent>) -> Transaction {
    Transaction {
        account: account(),
        checks: Vec::new(),
        writes: vec![DocumentWrite {
            key: Key::new(Api::KIND, name),
            content,
        }],
    }
}

fn mirror() -> Mirror {
    Mirror::new([WatchedKind::of::<Api>()])
}

fn changes(index: u64, documents: Vec<ChangedDocument>) -> Update {
    Update {
        index,
        documents,
        ..Update::default()
    }
}

fn snapshot(index: u64, documents: Vec<ChangedDocument>) -> Update {
    Update {
        index,
        begins: true,
        completes: true,
        documents,
    }
}

fn texts(mirror: &Mirror) -> String {
    let all = mirror.all::<Api>(&account(), "");
    let texts: Vec<_> = all
        .iter()
        .map(|(name, view)| format!("{name}{}", view.0.text))
        .collect();
    texts.join(" ")
}

#[test]
fn a_full_snapshot_and_changes_make_the_same_documents_as_the_store_has() {
    let mirror = mirror();
    mirror.apply(changes(1, vec![]));
    assert!(!mirror.is_complete());
    mirror.apply(snapshot(5, vec![live("a", 3), live("b", 5)]));
    assert!(mirror.is_complete());
    let unknown = ChangedDocument {
        key: Key::new("test/other", "x"),
        ..live("x", 6)
    };
    mirror.apply(changes(
        7,
        vec![live("c", 6), changed("a", 7, None), unknown],
    ));
    assert_eq!(texts(&mirror), "b5 c6");
    assert_eq!(mirror.all::<Api>(&account(), "c").len(), 1);
    mirror.apply(Update {
        completes: false,
        ..snapshot(9, vec![live("c", 9)])
    });
    assert_eq!(texts(&mirror), "b5 c9", "the snapshot is not complete");
    mirror.apply(Update {
        completes: true,
        ..changes(9, vec![live("d", 8)])
    });
    assert_eq!(texts(&mirror), "c9 d8");
}

#[test]
fn a_gateway_sees_its_own_writes_at_once_and_late_responses_undo_nothing() {
    let mirror = mirror();
    mirror.apply(snapshot(5, vec![live("a", 3)]));
    mirror.apply_local_write(&written("a", Some(content("a", "7"))), 7);
    mirror.apply_local_write(&written("b", Some(content("b", "8"))), 8);
    assert_eq!(texts(&mirror), "a7 b8");
    mirror.apply(changes(6, vec![live("a", 6)]));
    mirror.apply(snapshot(6, vec![live("a", 6)]));
    assert_eq!(texts(&mirror), "a7 b8", "the stream is behind");
    mirror.apply_local_write(&written("a", None), 9);
    mirror.apply(changes(7, vec![live("a", 7)]));
    assert_eq!(texts(&mirror), "b8", "deleted here");
    mirror.apply(changes(
        10,
        vec![changed("a", 9, None), changed("b", 10, None)],
    ));
    mirror.apply_local_write(&written("b", Some(content("b", "8"))), 8);
    assert_eq!(texts(&mirror), "", "deleted by others since");
    mirror.apply_local_write(&written("b", Some(content("b", "11"))), 11);
    assert_eq!(texts(&mirror), "b11", "made again");
}

#[test]
fn a_late_response_during_a_full_snapshot_ends_with_it() {
    let mirror = mirror();
    mirror.apply(snapshot(5, vec![]));
    mirror.apply(Update {
        completes: false,
        ..snapshot(20, vec![])
    });
    // Written at 10, and deleted by others at 15.
    mirror.apply_local_write(&written("a", Some(content("a", "10"))), 10);
    mirror.apply(Update {
        completes: true,
        ..changes(20, vec![])
    });
    assert_eq!(texts(&mirror), "");
}

#[test]
fn documents_are_found_by_their_ids_as_long_as_they_have_them() {
    let mirror = mirror();
    mirror.apply(snapshot(
        5,
        vec![changed("a", 1, Some(content("old", "1")))],
    ));
    let text = |id: &str| {
        let found = mirror.by_id::<Api>(id);
        found.map(|(owner, view)| (owner == account(), view.0.text.clone()))
    };
    assert_eq!(text("old"), Some((true, "1".into())));
    mirror.apply(changes(6, vec![changed("a", 6, Some(content("new", "6")))]));
    assert_eq!((text("old"), text("new")), (None, Some((true, "6".into()))));
    mirror.apply(snapshot(7, vec![]));
    assert_eq!(text("new"), None);
    assert!(mirror.state().kinds[Api::KIND].ids.is_empty());
}

#[test]
fn a_log_that_began_anew_is_believed_although_its_numbers_are_smaller() {
    let mirror = mirror();
    mirror.apply(snapshot(50, vec![live("a", 40), live("b", 41)]));
    mirror.mark_log_restarted();
    mirror.apply(snapshot(5, vec![live("a", 4)]));
    assert_eq!(texts(&mirror), "a4");
}

#[test]
fn secrets_do_not_reach_a_mirror() {
    let mirror = mirror();
    let mut secret = content("a", "1");
    secret.secret = Some(Secret::Plain("hush".into()));
    mirror.apply_local_write(&written("a", Some(secret)), 5);
    let view = mirror.get::<Api>(&account(), "a").unwrap();
    assert_eq!(view.1, None);
}
