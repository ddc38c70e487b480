//! The replicated document store: its types, and the rules for transactions.
//!
//! A document is one resource that a service stores for an account, such as a parameter, a secret
//! or a queue. Its body is the service's own JSON, which the store does not interpret. A handler
//! reads documents, computes its changes, and sends a [`Transaction`]. The writes are applied if
//! all checks pass, and otherwise none is. So a new service needs no new command in the Raft log.

mod document;
mod documents;
mod sizes;

pub use document::{Blob, Document, DocumentContent, DocumentType, JsonBody, Secret};
pub use documents::{Documents, Page, UnreadableDocument};
use serde::{Deserialize, Serialize};
pub use sizes::DocumentSizes;

use crate::ids::AccountId;

/// The maximum number of checks, and of writes, in one transaction. This limit is Hearth's own, and
/// bounds the time that applying a transaction takes.
pub const TRANSACTION_MAX: usize = 100;

/// The kind of the documents that refer to segments of usage. They outlive their account,
/// because its past usage stays on the bill.
pub const USAGE_KIND: &str = "segments/usage";

/// The name of a document within its account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    /// Service and kind of the document: `ssm/parameter`.
    pub kind: String,
    /// The document's own name, unique within its kind.
    pub name: String,
}

impl Key {
    /// Builds the key of a document.
    pub fn new(kind: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            kind: kind.into(),
            name: name.into(),
        }
    }
}

/// All documents of one kind whose names share a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPrefix {
    /// Service and kind of the documents.
    pub kind: String,
    /// The name prefix. It is empty for all documents of the kind.
    pub name: String,
}

impl KeyPrefix {
    /// Builds the prefix for the documents of a kind with names that start with `name`.
    pub fn new(kind: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            kind: kind.into(),
            name: name.into(),
        }
    }
}

/// A precondition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionCheck {
    /// The document still has the revision that was read.
    Revision(Key, u64),
    /// The document does not exist.
    Absent(Key),
    /// No document has this prefix.
    Empty(KeyPrefix),
    /// Fewer documents than the given number have this prefix.
    Fewer(KeyPrefix, u32),
    /// No function of the account references this ARN, subnet or security group in its
    /// configuration.
    Unused(String),
}

/// A change of one document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentWrite {
    /// The document.
    pub key: Key,
    /// The new content; `None` deletes the document.
    pub content: Option<DocumentContent>,
}

/// Checks and writes that are applied atomically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The owner of all documents in the transaction.
    pub account: AccountId,
    /// Conditions, checked in this order.
    pub checks: Vec<TransactionCheck>,
    /// Changes, applied in this order.
    pub writes: Vec<DocumentWrite>,
}

/// The error for a check that failed. Nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("check {check} of the transaction does not hold")]
pub struct Conflict {
    /// Index of the first check that failed.
    pub check: usize,
}

/// The notification of a changed document that readers of the catalog receive. It never includes
/// the document's secret part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedDocument {
    /// The owner.
    pub account: AccountId,
    /// The document.
    pub key: Key,
    /// The revision of the document. For a deleted document, it is a Raft log index at which the
    /// document did not exist.
    pub revision: u64,
    /// The content, or `None` for a deleted document.
    pub content: Option<DocumentContent>,
}

/// A query for documents of one account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DocumentQuery {
    /// The documents with these keys, in this order.
    Get(Vec<Key>),
    /// Documents with a prefix, by name.
    Scan {
        prefix: KeyPrefix,
        /// Only names after this one.
        after: Option<String>,
        /// The maximum number of documents in the response.
        limit: usize,
    },
    /// The first documents of all kinds except [`USAGE_KIND`], for the deletion of an account.
    Any {
        /// The maximum number of documents in the response.
        limit: usize,
    },
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const KIND: &str = "test/thing";

    fn account(last: u8) -> AccountId {
        format!("12345678901{last}").parse().unwrap()
    }

    fn content(text: &str) -> DocumentContent {
        DocumentContent {
            schema: 1,
            tags: BTreeMap::new(),
            body: JsonBody::from_value(&text).unwrap(),
            secret: None,
            blobs: Vec::new(),
        }
    }

    fn write(name: &str, text: Option<&str>) -> DocumentWrite {
        DocumentWrite {
            key: Key::new(KIND, name),
            content: text.map(content),
        }
    }

    fn transaction(checks: Vec<TransactionCheck>, writes: Vec<DocumentWrite>) -> Transaction {
        Transaction {
            account: account(0),
            checks,
            writes,
        }
    }

    /// Returns the names of a page, and whether there are more.
    fn scanned(
        documents: &Documents,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> (String, bool) {
        let page = documents.query(
            &account(0),
            &DocumentQuery::Scan {
                prefix: KeyPrefix::new(KIND, prefix),
                after: after.map(str::to_owned),
                limit,
            },
        );
        let names: Vec<_> = page
            .documents
            .into_iter()
            .map(|(key, _)| key.name)
            .collect();
        (names.join(" "), page.more)
    }

    #[test]
    fn a_transaction_is_carried_out_whole_or_not_at_all() {
        let mut documents = Documents::default();
        let created = transaction(vec![], vec![write("a", Some("1")), write("b", Some("1"))]);
        documents.transact(5, &created).unwrap();
        let (a, b, c) = (
            Key::new(KIND, "a"),
            Key::new(KIND, "b"),
            Key::new(KIND, "c"),
        );
        for (checks, expected) in [
            (vec![TransactionCheck::Revision(a.clone(), 4)], Err(0)),
            (
                vec![
                    TransactionCheck::Revision(a, 5),
                    TransactionCheck::Absent(b),
                ],
                Err(1),
            ),
            (vec![TransactionCheck::Revision(c.clone(), 5)], Err(0)),
            (
                vec![TransactionCheck::Empty(KeyPrefix::new(KIND, ""))],
                Err(0),
            ),
            (
                vec![TransactionCheck::Fewer(KeyPrefix::new(KIND, ""), 2)],
                Err(0),
            ),
            (
                vec![TransactionCheck::Fewer(KeyPrefix::new(KIND, ""), 0)],
                Err(0),
            ),
            (
                vec![
                    TransactionCheck::Fewer(KeyPrefix::new(KIND, ""), 3),
                    TransactionCheck::Empty(KeyPrefix::new(KIND, "ab")),
                    TransactionCheck::Empty(KeyPrefix::new("test/other", "")),
                    TransactionCheck::Absent(c),
                ],
                Ok(()),
            ),
        ] {
            let mut after = documents.clone();
            let writes = vec![write("a", None), write("c", Some("2"))];
            let result = after.transact(6, &transaction(checks.clone(), writes));
            assert_eq!(
                result,
                expected.map_err(|check| Conflict { check }),
                "{checks:?}"
            );
            let names = if expected.is_ok() { "b c" } else { "a b" };
            assert_eq!(scanned(&after, "", None, 9).0, names, "{checks:?}");
        }
    }

    #[test]
    fn accounts_see_their_own_documents_alone_and_leave_nothing_behind() {
        let mut documents = Documents::default();
        let mut other = transaction(vec![], vec![write("a", Some("x"))]);
        other.account = account(1);
        documents.transact(1, &other).unwrap();
        assert_eq!(scanned(&documents, "", None, 9), (String::new(), false));
        assert!(documents.get(&account(0), &Key::new(KIND, "a")).is_none());
        other.writes = vec![write("a", None), write("never", None)];
        documents.transact(2, &other).unwrap();
        assert!(documents.is_empty());
    }

    #[test]
    fn pages_follow_one_another_without_gaps() {
        let mut documents = Documents::default();
        let names = ["/a", "/a/b", "/a/c", "/b", "a"];
        let writes = names.iter().map(|name| write(name, Some("x"))).collect();
        documents.transact(1, &transaction(vec![], writes)).unwrap();
        for (prefix, after, limit, expected) in [
            ("", None, 9, ("/a /a/b /a/c /b a", false)),
            ("", None, 2, ("/a /a/b", true)),
            ("", Some("/a/b"), 2, ("/a/c /b", true)),
            ("", Some("/b"), 2, ("a", false)),
            ("/a/", None, 2, ("/a/b /a/c", false)),
            ("/a/", Some("/a/b"), 2, ("/a/c", false)),
            // The cursor may be a name that was deleted since the last page, or one that sorts
            // before the prefix.
            ("/a/", Some("/a/bb"), 2, ("/a/c", false)),
            ("/a/", Some("."), 1, ("/a/b", true)),
            ("/c", None, 9, ("", false)),
        ] {
            let (names, more) = scanned(&documents, prefix, after, limit);
            assert_eq!((names.as_str(), more), expected, "{prefix} after {after:?}");
        }
    }

    #[test]
    fn a_page_ends_before_it_is_too_large_and_has_at_least_one_document() {
        let mut documents = Documents::default();
        let large = "x".repeat(3 << 20);
        for (revision, name) in (1..).zip(["a", "b"]) {
            let writes = vec![write(name, Some(&large))];
            documents
                .transact(revision, &transaction(vec![], writes))
                .unwrap();
        }
        assert_eq!(scanned(&documents, "", None, 9), ("a".to_owned(), true));
        assert_eq!(
            scanned(&documents, "", Some("a"), 9),
            ("b".to_owned(), false)
        );
    }

    #[test]
    fn documents_survive_json_and_secrets_are_never_shown() {
        let mut documents = Documents::default();
        let mut secret = write("a", Some("\"quoted\" \u{e9}"));
        if let Some(content) = &mut secret.content {
            content.secret = Some(Secret::Sealed("hush".into()));
        }
        let created = transaction(vec![], vec![secret]);
        assert!(!format!("{created:?}").contains("hush"));
        let read: Transaction =
            serde_json::from_slice(&serde_json::to_vec(&created).unwrap()).unwrap();
        assert_eq!(read, created);
        documents.transact(3, &created).unwrap();
        let read = serde_json::from_slice(&serde_json::to_vec(&documents).unwrap()).unwrap();
        assert_eq!(documents, read);
        let found = documents.get(&account(0), &Key::new(KIND, "a")).unwrap();
        let text: String = found.content.body.read().unwrap();
        assert_eq!(text, "\"quoted\" \u{e9}");
    }

    /// Generates names from a small alphabet, so that the same name often occurs twice.
    fn name() -> impl Strategy<Value = String> {
        "[ab]{1,2}"
    }

    fn check() -> impl Strategy<Value = TransactionCheck> {
        prop_oneof![
            (name(), 0_u64..9)
                .prop_map(|(name, at)| TransactionCheck::Revision(Key::new(KIND, name), at)),
            name().prop_map(|name| TransactionCheck::Absent(Key::new(KIND, name))),
            name().prop_map(|name| TransactionCheck::Empty(KeyPrefix::new(KIND, name))),
            (name(), 0_u32..3)
                .prop_map(|(name, max)| TransactionCheck::Fewer(KeyPrefix::new(KIND, name), max)),
        ]
    }

    /// Whether a transaction check holds in the reference model, determined by inspecting every
    /// document.
    fn holds(model: &BTreeMap<String, u64>, check: &TransactionCheck) -> bool {
        let with = |prefix: &KeyPrefix| {
            model
                .keys()
                .filter(|name| name.starts_with(&prefix.name))
                .count()
        };
        match check {
            TransactionCheck::Revision(key, revision) => model.get(&key.name) == Some(revision),
            TransactionCheck::Absent(key) => !model.contains_key(&key.name),
            TransactionCheck::Empty(prefix) => with(prefix) == 0,
            TransactionCheck::Fewer(prefix, max) => with(prefix) < *max as usize,
            TransactionCheck::Unused(_) => true,
        }
    }

    proptest! {
        #[test]
        fn behaves_like_a_plain_map(
            steps in prop::collection::vec(
                (prop::collection::vec(check(), 0..3), prop::collection::vec((name(), any::<bool>()), 0..3)),
                0..9,
            ),
        ) {
            let mut documents = Documents::default();
            let mut model: BTreeMap<String, u64> = BTreeMap::new();
            for (revision, (checks, writes)) in (1_u64..).zip(steps) {
                let expected = checks.iter().position(|check| !holds(&model, check));
                if expected.is_none() {
                    for (name, exists) in &writes {
                        if *exists {
                            model.insert(name.clone(), revision);
                        } else {
                            model.remove(name);
                        }
                    }
                }
                let writes = writes.iter().map(|(name, exists)| write(name, exists.then_some("x"))).collect();
                let result = documents.transact(revision, &transaction(checks, writes));
                prop_assert_eq!(result.err().map(|conflict| conflict.check), expected);
                let found: BTreeMap<String, u64> = documents
                    .scan(&account(0), &KeyPrefix::new(KIND, ""), None)
                    .map(|(name, document)| (name.clone(), document.revision))
                    .collect();
                prop_assert_eq!(&found, &model);
            }
        }
    }

    #[test]
    fn the_deletion_of_an_account_leaves_its_usage() {
        let usage = DocumentWrite {
            key: Key::new("segments/usage", "a"),
            content: Some(content("a")),
        };
        let mut documents = Documents::default();
        documents.write(
            1,
            &transaction(Vec::new(), vec![usage, write("b", Some("b"))]),
        );
        let page = documents.query(&account(0), &DocumentQuery::Any { limit: 9 });
        let keys: Vec<Key> = page.documents.into_iter().map(|(key, _)| key).collect();
        assert_eq!(keys, [Key::new(KIND, "b")]);
    }
}
