//! Transactions on documents, alone or together with a command about a function.

use hearth_core::error::Result;
use hearth_core::store::{Blob, Conflict, DocumentWrite, Transaction};

use super::command::Command;
use super::reply::{Effect, Reply};
use super::{ApplyOutcome, State};

impl State {
    pub(super) fn transact(
        &mut self,
        index: u64,
        transaction: &Transaction,
    ) -> Result<ApplyOutcome> {
        if let Err(conflict) = self.check_documents(transaction) {
            return Ok((Reply::Transacted(Err(conflict)), Vec::new()));
        }
        self.check_blobs(transaction)?;
        let effects = self.write_documents(index, transaction);
        Ok((Reply::Transacted(Ok(index)), effects))
    }

    /// Executes a command if the checks of a transaction hold, and applies the writes if the
    /// command is accepted.
    pub(super) fn apply_with_documents(
        &mut self,
        index: u64,
        first: &Command,
        transaction: &Transaction,
    ) -> Result<ApplyOutcome> {
        if let Err(conflict) = self.check_documents(transaction) {
            return Ok((Reply::Transacted(Err(conflict)), Vec::new()));
        }
        self.check_blobs(transaction)?;
        let (reply, mut effects) = self.try_apply(index, first)?;
        if !matches!(reply, Reply::Refused(_)) {
            effects.extend(self.write_documents(index, transaction));
        }
        Ok((reply, effects))
    }

    fn check_documents(&self, transaction: &Transaction) -> Result<(), Conflict> {
        let is_used = |arn: &str| {
            let mut dependents = self.dependents(&transaction.account, arn);
            dependents.next().is_some()
        };
        self.documents.check(transaction, is_used)
    }

    /// Checks that the account has room for the blobs that a transaction refers to.
    fn check_blobs(&self, transaction: &Transaction) -> Result<()> {
        let account = &transaction.account;
        let (mut added, mut removed) = (0, 0);
        for write in &transaction.writes {
            added += size(write.content.iter().flat_map(|content| &content.blobs));
            let known = self.documents.get(account, &write.key);
            removed += size(known.iter().flat_map(|known| &known.content.blobs));
        }
        if added <= removed {
            return Ok(());
        }
        let before = self.code_bytes(account);
        self.limits.check_code(before, before - removed + added)
    }

    fn write_documents(&mut self, index: u64, transaction: &Transaction) -> Vec<Effect> {
        self.documents.write(index, transaction);
        let account = &transaction.account;
        let effect = |write: &DocumentWrite| Effect::Document(account.clone(), write.key.clone());
        let mut effects: Vec<Effect> = transaction.writes.iter().map(effect).collect();
        if super::accounts::changes_record(transaction) {
            self.set_unreserved(index, account);
            effects.extend(self.isolate_functions(index, account));
        }
        effects
    }
}

fn size<'b>(blobs: impl Iterator<Item = &'b Blob>) -> u64 {
    blobs
        .map(|blob| blob.size_bytes)
        .fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use hearth_core::ErrorCode;
    use hearth_core::ids::Digest;
    use hearth_core::store::{DocumentContent, JsonBody, Key, TransactionCheck};

    use super::*;
    use crate::state::tests::providers::{arn, create_on};
    use crate::state::tests::{account, configured, create, error, function};

    fn key(name: &str) -> Key {
        Key::new("test/thing", name)
    }

    /// Writes a document that refers to a blob of this size.
    fn transaction(checks: Vec<TransactionCheck>, name: &str, size_bytes: u64) -> Transaction {
        let content = DocumentContent {
            schema: 1,
            tags: BTreeMap::new(),
            body: JsonBody::from_value(&name).unwrap(),
            secret: None,
            blobs: vec![Blob {
                digest: Digest([7; 32]),
                size_bytes,
            }],
        };
        Transaction {
            account: account(),
            checks,
            writes: vec![DocumentWrite {
                key: key(name),
                content: Some(content),
            }],
        }
    }

    fn with(first: Command, transaction: Transaction) -> Command {
        Command::WithDocuments {
            first: Box::new(first),
            transaction,
        }
    }

    #[test]
    fn a_function_and_its_documents_are_written_together_or_not_at_all() {
        let mut state = configured();
        let absent = || vec![TransactionCheck::Absent(key("a"))];
        let command = with(create("f"), transaction(absent(), "a", 1));
        let (reply, effects) = state.apply(2, &command);
        assert_eq!(function((reply, Vec::new())).name.as_str(), "f");
        assert!(effects.contains(&Effect::Document(account(), key("a"))));
        let before = state.clone();
        let conflict = with(create("g"), transaction(absent(), "b", 1));
        let (reply, effects) = state.apply(3, &conflict);
        assert_eq!(reply, Reply::Transacted(Err(Conflict { check: 0 })));
        assert_eq!(effects, []);
        let taken = with(create("f"), transaction(Vec::new(), "b", 1));
        let (code, _) = error(state.apply(4, &taken));
        assert_eq!(code, ErrorCode::ResourceConflict);
        assert_eq!(state, before);
    }

    #[test]
    fn a_document_is_in_use_while_a_function_names_its_arn() {
        let mut state = configured();
        state.apply(2, &create_on("f", "p"));
        let delete = |provider: &str| Command::Transact {
            transaction: Transaction {
                account: account(),
                checks: vec![TransactionCheck::Unused(arn(provider))],
                writes: Vec::new(),
            },
        };
        let conflict = Reply::Transacted(Err(Conflict { check: 0 }));
        assert_eq!(state.apply(3, &delete("p")).0, conflict);
        assert_eq!(state.apply(4, &delete("q")).0, Reply::Transacted(Ok(4)));
    }

    #[test]
    fn blobs_of_documents_are_kept_and_count_as_code() {
        let mut state = configured();
        let write = |name: &str, size| Command::Transact {
            transaction: transaction(Vec::new(), name, size),
        };
        state.apply(2, &write("a", 600));
        assert_eq!(state.account(&account()).code_bytes, 600);
        assert_eq!(state.blobs().get(&Digest([7; 32])), Some(&600));
        let (code, _) = error(state.apply(3, &write("b", 500)));
        assert_eq!(code, ErrorCode::CodeStorageExceeded);
        assert_eq!(state.apply(4, &write("a", 900)).0, Reply::Transacted(Ok(4)));
        let stored = serde_json::to_string(&state).unwrap();
        assert_eq!(serde_json::from_str::<State>(&stored).unwrap(), state);
    }
}
