//! The sample commands from which the golden log and snapshot files were generated.

use std::collections::BTreeMap;

use hearth_core::attached::FunctionSettingsChange;
use hearth_core::ids::{Digest, NodeId, UnixMs, Version};
use hearth_core::provider::{Selector, WorkerPlacement};
use hearth_core::store::{
    Blob, DocumentContent, DocumentWrite, JsonBody, Key, Secret, Transaction, TransactionCheck,
};

use super::command::{ClusterRole, Command, SettleOutcome};
use super::tests::providers::{arn, create_on};
use super::tests::versions::{alias_to, change, published};
use super::tests::{account, create, history, name, settle, update_code, update_timeout};

fn documents(name: &str, checks: Vec<TransactionCheck>) -> Transaction {
    Transaction {
        account: account(),
        checks,
        writes: vec![DocumentWrite {
            key: Key::new("test/thing", name),
            content: Some(DocumentContent {
                schema: 1,
                tags: BTreeMap::from([("team".into(), "a".into())]),
                body: JsonBody::from_value(&name).unwrap(),
                secret: Some(Secret::Sealed("sealed".into())),
                blobs: vec![Blob {
                    digest: Digest([9; 32]),
                    size_bytes: 1,
                }],
            }),
        }],
    }
}

/// Every command of level 1.
pub(crate) fn all_commands() -> Vec<Command> {
    let once = |token: &str, command| Command::Once {
        token: token.into(),
        command: Box::new(command),
    };
    let token = |hash: &str| Command::CreateJoinToken {
        hash: hash.into(),
        role: "worker".into(),
        node: Some(1),
        machine_roles: Vec::new(),
        expires_at: UnixMs(1_000),
        at: UnixMs(9),
    };
    let mut all = history();
    all.extend([
        settle("f", 4, SettleOutcome::Successful),
        settle("g", 5, SettleOutcome::Successful),
        Command::Transact {
            transaction: documents(
                "a",
                vec![TransactionCheck::Absent(Key::new("test/thing", "a"))],
            ),
        },
        Command::WithDocuments {
            first: Box::new(create_on("h", "p")),
            transaction: documents(
                "b",
                vec![TransactionCheck::Revision(Key::new("test/thing", "a"), 16)],
            ),
        },
        Command::PlaceFunctions {
            account: account(),
            placement: WorkerPlacement {
                provider: arn("p"),
                selector: Selector::default(),
            },
        },
        once("t-timeout", update_timeout("g", 9)),
        settle("g", 19, SettleOutcome::Successful),
        once("t-refused", create("g")),
        change("f", published()),
        change("f", alias_to("live", Version::Number(1))),
        Command::ThenPublish {
            first: Box::new(update_code("g", None)),
            revision_id: "r-published".into(),
        },
        Command::ChangeAttached {
            account: account(),
            name: name("f"),
            change: Box::new(FunctionSettingsChange::SetRecursion { allow: true }),
            revision_id: "r-attached".into(),
            at: UnixMs(9),
        },
        token("00"),
        token("01"),
        Command::UseJoinToken {
            hash: "00".into(),
            role: "worker".into(),
            node: 1,
            request: "02".into(),
            at: UnixMs(10),
        },
        Command::SetDrain {
            role: ClusterRole::Worker,
            node: NodeId(1),
            drain: true,
        },
        Command::ForgetWorker { worker: NodeId(2) },
        Command::DeleteFunction {
            account: account(),
            name: name("h"),
        },
        Command::RaiseLevel { level: 1 },
        Command::OwnBlobs { id: "owner".into() },
    ]);
    all
}
