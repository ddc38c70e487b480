//! Checks commands against the size quotas (shares) of the replicated state (`crate::shares`). The
//! check runs before a command is proposed and not in `apply`, so that the rule can change without
//! raising the command level. As a result, concurrent commands may together exceed a share by their
//! own size.

use std::collections::BTreeMap;

use hearth_core::account::{AccountRecord, AccountState};
use hearth_core::attached::FunctionSettingsChange;
use hearth_core::control::VersionChange;
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::ids::AccountId;
use hearth_core::logs::LogGroup;
use hearth_core::store::{DocumentSizes, DocumentType as _, Documents, JsonBody, Transaction};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::operations::Operations;
use crate::machine::ReplicatedState;
use crate::shares::{self, QuotaService, StateGrowth};
use crate::state::command::Command;

/// A transaction that changes or deletes a document may exceed its size quota (use the overdraft)
/// if it adds at most this many bytes besides [`PROGRESS_KINDS`]. That is enough to attach a policy
/// that denies access, or to schedule a deletion.
const SMALL_CHANGE_BYTES: i64 = 2_048;
/// Kinds of documents that record the progress of an already accepted operation, such as the
/// deletion of a stack. They may exceed the size quota (use the overdraft), so that the operation
/// can finish.
const PROGRESS_KINDS: [&str; 4] = [
    "cloudformation/event",
    "cloudformation/resource",
    "cloudformation/signal",
    "kit/made",
];
/// Kinds of documents that each step of a running workflow changes. Such a step may exceed the size
/// quota too, because only its end frees the workflow's bytes.
const STEP_KINDS: [&str; 2] = ["states/execution", "states/map-run"];
/// A stack with a running operation has steps too. They add its outputs, or the reason of a failure.
const STACK_KIND: &str = "cloudformation/stack";

/// The part of a stack's document that tells whether an operation runs.
#[derive(Deserialize)]
struct StackState {
    operation: Option<IgnoredAny>,
}

/// Whether a change of this existing document is a step of work that was accepted before.
fn is_running(kind: &str, body: &JsonBody) -> bool {
    STEP_KINDS.contains(&kind)
        || kind == STACK_KIND && matches!(body.read(), Ok(StackState { operation: Some(_) }))
}

impl Operations {
    /// Rejects a command that would exceed a share of the state.
    pub(super) async fn check_growth(&self, command: &Command) -> Result<()> {
        let check = |machine: &ReplicatedState| check(machine, command, self.state_max_bytes);
        if self.consensus.read(check).is_ok() {
            return Ok(());
        }
        // Catch up and check again before rejecting, because this controller may not yet have
        // applied deletions that freed space.
        self.barrier().await?;
        self.consensus.read(check)
    }
}

fn check(machine: &ReplicatedState, command: &Command, capacity: u64) -> Result<()> {
    for growth in growth_of(command, &machine.state().documents) {
        let record = AccountRecord::read(&machine.state().documents, growth.account);
        let record = record.map_err(|error| Error::new(ErrorCode::Internal, error.to_string()))?;
        let state = record.map(|record| record.state);
        // Deleting a log group writes a tombstone, which the account's deletion removes afterwards.
        if state == Some(AccountState::Deleting)
            && growth.service == QuotaService::from_kind(LogGroup::KIND)
        {
            continue;
        }
        // Work that was in flight must not leave new data in a deleted account.
        if state.is_some_and(AccountState::is_deleted)
            && growth.service != QuotaService::from_kind(AccountRecord::KIND)
        {
            let text = format!("The account {} is deleted.", growth.account);
            return Err(Error::new(ErrorCode::LimitExceeded, text));
        }
        let checked = machine.usage().check(&growth, capacity);
        // Use `LimitExceeded`, because clients do not retry that error.
        checked.map_err(|full| Error::new(ErrorCode::LimitExceeded, full.to_string()))?;
    }
    Ok(())
}

/// Returns the bytes that a command adds to each service. Deletions add none.
fn growth_of<'a>(command: &'a Command, documents: &Documents) -> Vec<StateGrowth<'a>> {
    let of_function = |account: &'a AccountId| {
        vec![StateGrowth {
            account,
            service: QuotaService::LAMBDA,
            bytes: shares::json_bytes(command),
            may_overdraw: false,
        }]
    };
    match command {
        Command::Once { command, .. } => growth_of(command, documents),
        Command::ThenPublish { first, .. } => growth_of(first, documents),
        Command::CreateFunction { account, .. }
        | Command::UpdateFunctionCode { account, .. }
        | Command::UpdateFunctionConfiguration { account, .. } => of_function(account),
        Command::TagFunction { account, set, .. } if !set.is_empty() => of_function(account),
        Command::ChangeVersions {
            account, change, ..
        } if matches!(
            **change,
            VersionChange::Publish { .. }
                | VersionChange::PublishLatest { .. }
                | VersionChange::CreateAlias { .. }
        ) =>
        {
            of_function(account)
        }
        Command::ChangeAttached {
            account, change, ..
        } if attaches(change) => of_function(account),
        Command::Transact { transaction } => growth_of_documents(transaction, documents),
        Command::WithDocuments { first, transaction } => {
            let mut growth = growth_of(first, documents);
            growth.extend(growth_of_documents(transaction, documents));
            growth
        }
        // These commands are exempt from the quota. They add a few hundred bytes at most, nodes and
        // operators depend on them, and some of them are needed to stop a function by limiting it.
        Command::TagFunction { .. }
        | Command::ChangeVersions { .. }
        | Command::ChangeAttached { .. }
        | Command::Configure { .. }
        | Command::DeleteFunction { .. }
        | Command::SettleFunction { .. }
        | Command::SettleVersion { .. }
        | Command::SetReservedConcurrency { .. }
        | Command::PlaceFunctions { .. }
        | Command::RegisterWorker { .. }
        | Command::SetWorkerHealth { .. }
        | Command::ForgetWorker { .. }
        | Command::ForgetSilentWorker { .. }
        | Command::BeginTerm { .. }
        | Command::ChangeGrants { .. }
        | Command::CreateJoinToken { .. }
        | Command::UseJoinToken { .. }
        | Command::SetDrain { .. }
        | Command::SetRevoked { .. }
        | Command::ApproveLabels { .. }
        | Command::RaiseLevel { .. }
        | Command::OwnBlobs { .. } => Vec::new(),
    }
}

fn growth_of_documents<'a>(
    transaction: &'a Transaction,
    documents: &Documents,
) -> Vec<StateGrowth<'a>> {
    let account = &transaction.account;
    // If a transaction writes a key more than once, only the last write counts.
    let writes = transaction.writes.iter();
    let writes: BTreeMap<_, _> = writes.map(|write| (&write.key, &write.content)).collect();
    let mut added: BTreeMap<QuotaService<'a>, i64> = BTreeMap::new();
    let (mut changes_existing, mut is_progress, mut is_step) = (false, true, false);
    let mut other_bytes = 0;
    for (key, new) in writes {
        let size = |content| DocumentSizes::document_bytes(&key.name, content).cast_signed();
        let old = documents.get(account, key).map(|old| &old.content);
        let bytes = new.as_ref().map_or(0, size) - old.map_or(0, size);
        *added.entry(QuotaService::from_kind(&key.kind)).or_default() += bytes;
        changes_existing |= old.is_some();
        is_step |= old.is_some_and(|old| is_running(&key.kind, &old.body));
        if !PROGRESS_KINDS.contains(&key.kind.as_str()) {
            is_progress = false;
            other_bytes += bytes;
        }
    }
    let is_small_change = changes_existing && other_bytes <= SMALL_CHANGE_BYTES;
    let total: i64 = added.values().sum();
    added.retain(|_, bytes| total > 0 && *bytes > 0);
    let growth = |(service, bytes): (QuotaService<'a>, i64)| StateGrowth {
        account,
        service,
        bytes: bytes.unsigned_abs(),
        may_overdraw: is_progress || is_step || is_small_change,
    };
    added.into_iter().map(growth).collect()
}

fn attaches(change: &FunctionSettingsChange) -> bool {
    match change {
        FunctionSettingsChange::Permit { .. }
        | FunctionSettingsChange::SetEventInvoke { .. }
        | FunctionSettingsChange::CreateUrl { .. }
        | FunctionSettingsChange::UpdateUrl { .. }
        | FunctionSettingsChange::SetRuntimeManagement { .. } => true,
        FunctionSettingsChange::SetPolicy { policy, .. } => policy.is_some(),
        FunctionSettingsChange::Revoke { .. }
        | FunctionSettingsChange::DeleteEventInvoke { .. }
        | FunctionSettingsChange::DeleteUrl { .. }
        | FunctionSettingsChange::SetRecursion { .. }
        | FunctionSettingsChange::SetCodeSigning { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::store::{DocumentContent, DocumentWrite, Key};

    use super::*;
    use crate::machine::encode;
    use crate::raft::Machine as _;
    use crate::state::tests::create;

    const CAPACITY: u64 = 2 << 20;
    const POOL: u64 = CAPACITY / 2;

    /// Builds the command that writes a document of this size, or deletes it.
    fn write(account: &AccountId, kind: &str, name: &str, bytes: Option<usize>) -> Command {
        let content = bytes.map(|bytes| DocumentContent {
            schema: 1,
            body: JsonBody::from_value(&"a".repeat(bytes)).unwrap(),
            secret: None,
            tags: BTreeMap::new(),
            blobs: Vec::new(),
        });
        let key = Key::new(kind, name);
        let transaction = Transaction {
            account: account.clone(),
            checks: Vec::new(),
            writes: vec![DocumentWrite { key, content }],
        };
        Command::Transact { transaction }
    }

    fn submit(machine: &mut ReplicatedState, command: &Command) -> Result<()> {
        check(machine, command, CAPACITY)?;
        machine.apply(machine.applied() + 1, &encode(command));
        Ok(())
    }

    /// Creates small documents until one is rejected. Returns the bytes of the kind in the account.
    fn fill(machine: &mut ReplicatedState, account: &AccountId, kind: &str) -> u64 {
        let next = |n: u64| write(account, kind, &n.to_string(), Some(400));
        let error = (0..CAPACITY).find_map(|n| submit(machine, &next(n)).err());
        assert_eq!(error.unwrap().code, ErrorCode::LimitExceeded);
        let mut kinds = machine
            .state()
            .documents
            .sizes()
            .by_kind_in_account(account);
        kinds.find(|one| one.0 == kind).map_or(0, |one| one.1)
    }

    fn account() -> AccountId {
        "123456789012".parse().unwrap()
    }

    fn tenant(number: u32) -> AccountId {
        format!("{number:012}").parse().unwrap()
    }

    #[test]
    fn one_service_leaves_room_for_other_services_and_accounts() {
        let mut machine = ReplicatedState::default();
        let users = fill(&mut machine, &tenant(1), "cognito/user");
        assert!((POOL / 2 - 1_000..=POOL / 2).contains(&users), "{users}");
        for number in 2..10 {
            assert!(fill(&mut machine, &tenant(number), "cognito/user") > 0);
        }
        let stacks = fill(&mut machine, &tenant(2), "cloudformation/stack");
        assert!(stacks > POOL / 10, "{stacks}");
    }

    #[test]
    fn one_account_leaves_room_for_others_and_all_leave_the_reserve() {
        let mut machine = ReplicatedState::default();
        let kinds = ["a/a", "b/b", "c/c", "d/d", "lambda/durable-journal"];
        let used: u64 = kinds
            .map(|kind| fill(&mut machine, &account(), kind))
            .iter()
            .sum();
        assert!(used < POOL / 5 * 4, "{used}");
        assert!(fill(&mut machine, &tenant(1), "e/e") > POOL / 10);
        let last = (2..100).find(|n| fill(&mut machine, &tenant(*n), "f/f") == 0);
        assert!(last.is_some(), "the pool is full at last");
        assert_eq!(check(&machine, &create("f"), CAPACITY), Ok(()));
        assert!(fill(&mut machine, &account(), "lambda/layer-version") > POOL / 3);
        assert!(check(&machine, &create("f"), CAPACITY - 10_000).is_err());
        assert!(fill(&mut machine, &account(), "iam/entity") > POOL / 5);
    }

    #[test]
    fn a_full_share_accepts_deletions_and_a_limited_amount_of_small_changes() {
        let mut machine = ReplicatedState::default();
        let stack = |name: &str, bytes| write(&account(), "cloudformation/stack", name, bytes);
        fill(&mut machine, &account(), "cloudformation/stack");
        assert!(submit(&mut machine, &stack("0", Some(5_000))).is_err());
        assert_eq!(submit(&mut machine, &stack("0", Some(1_000))), Ok(()));
        let events = fill(&mut machine, &account(), "cloudformation/event");
        assert!((POOL / 20..POOL / 15).contains(&events), "{events}");
        assert!(submit(&mut machine, &stack("0", Some(2_000))).is_err());
        assert_eq!(submit(&mut machine, &stack("0", Some(1_000))), Ok(()));
        for number in 0..200 {
            assert_eq!(
                submit(&mut machine, &stack(&number.to_string(), None)),
                Ok(())
            );
        }
        assert_eq!(submit(&mut machine, &stack("new", Some(400))), Ok(()));
    }

    #[test]
    fn progress_does_not_count_against_the_small_change_in_its_transaction() {
        let mut machine = ReplicatedState::default();
        fill(&mut machine, &account(), "cloudformation/stack");
        let with_event = |name: &str, bytes| {
            let mut command = write(&account(), "cloudformation/stack", name, Some(bytes));
            let event = write(&account(), "cloudformation/event", name, Some(1_900));
            if let (Command::Transact { transaction }, Command::Transact { transaction: other }) =
                (&mut command, event)
            {
                transaction.writes.extend(other.writes);
            }
            command
        };
        assert_eq!(submit(&mut machine, &with_event("0", 1_900)), Ok(()));
        assert!(submit(&mut machine, &with_event("1", 5_000)).is_err());
        assert!(submit(&mut machine, &with_event("new", 400)).is_err());
    }

    #[test]
    fn a_share_full_of_executions_accepts_their_steps_and_new_state_machines() {
        let mut machine = ReplicatedState::default();
        let execution = |name: &str| write(&account(), "states/execution", name, Some(5_000));
        fill(&mut machine, &account(), "states/execution");
        assert!(submit(&mut machine, &execution("new")).is_err());
        assert_eq!(submit(&mut machine, &execution("0")), Ok(()));
        assert!(fill(&mut machine, &account(), "states/revision") > POOL / 10);
    }

    #[test]
    fn a_deleted_account_accepts_only_the_tombstones_of_its_deletion() {
        let mut machine = ReplicatedState::default();
        for (state, expected) in [
            (AccountState::Suspended, [true, true]),
            (AccountState::Deleting, [true, false]),
            (AccountState::Deleted, [false, false]),
        ] {
            let record = AccountRecord {
                name: "team".to_owned(),
                email: String::new(),
                state,
                created: hearth_core::ids::UnixMs(0),
                concurrency: None,
                request_rate: None,
                isolation: Default::default(),
                storage_bytes: None,
                root_key: None,
                deletion_error: None,
            };
            let mut command = write(
                &account(),
                AccountRecord::KIND,
                AccountRecord::NAME,
                Some(0),
            );
            if let Command::Transact { transaction } = &mut command {
                let content = transaction.writes[0].content.as_mut().unwrap();
                content.body = JsonBody::from_value(&record).unwrap();
            }
            submit(&mut machine, &command).unwrap();
            let accepted = [LogGroup::KIND, "ssm/parameter"].map(|kind| {
                check(&machine, &write(&account(), kind, "a", Some(10)), CAPACITY).is_ok()
            });
            assert_eq!(accepted, expected, "{state:?}");
        }
    }

    #[test]
    fn the_usage_after_commands_equals_that_of_their_snapshot() {
        let mut machine = ReplicatedState::default();
        for (index, command) in (1..).zip(crate::state::golden_log::all_commands()) {
            machine.apply(index, &encode(&command));
            let mut restored = ReplicatedState::default();
            restored.restore(&machine.snapshot()).unwrap();
            assert_eq!(machine.usage(), restored.usage(), "{command:?}");
        }
        assert!(machine.usage().percent(1_000) > 0);
    }

    #[test]
    fn an_account_is_at_100_percent_when_its_writes_are_rejected() {
        let mut machine = ReplicatedState::default();
        let small = write(&tenant(2), "ssm/parameter", "p", Some(400));
        submit(&mut machine, &small).unwrap();
        let bytes = fill(&mut machine, &tenant(1), "cognito/user");
        let usages = machine.usage().by_account(CAPACITY);
        assert_eq!((&usages[0].account, usages[0].bytes), (&tenant(1), bytes));
        assert!((99..=100).contains(&usages[0].percent), "{usages:?}");
        assert_eq!((usages.len(), usages[1].percent), (2, 0));
    }
}
