//! Property tests of the invariants that hold after any sequence of commands.

use hearth_core::control::VersionChange;
use hearth_core::function::Function;
use hearth_core::ids::{GrantSequence, NodeId, PoolKey, Version};
use hearth_core::name::Qualifier;
use hearth_core::permits::GrantChange;
use hearth_core::versions::Scaling;
use proptest::prelude::*;

use super::providers::{create_on, scalable};
use super::versions::{alias_to, change, published};
use super::{
    account, create, grow, name, pool, register, reserve, settle, update_code, update_timeout,
};
use crate::state::command::{Command, SettleOutcome};
use crate::state::reply::Reply;
use crate::state::snapshot::Snapshot;

/// The name of the only test function that has a capacity provider. It can be scaled in the initial
/// state of each generated command sequence.
const SCALABLE: &str = "c";
/// The log index of the first command in a generated sequence.
const FIRST: u64 = 9;

fn create_command(text: &str) -> Command {
    if text == SCALABLE {
        create_on(text, "a")
    } else {
        create(text)
    }
}

fn version_changes() -> impl Strategy<Value = VersionChange> {
    let alias = || prop::sample::select(vec!["live", "next"]).prop_map(str::to_owned);
    let version = || (1_u64..4).prop_map(Version::Number);
    let amount = || prop::option::of(0_u32..600);
    let qualifier = || {
        prop_oneof![
            version().prop_map(Qualifier::Version),
            alias().prop_map(Qualifier::Alias),
        ]
    };
    prop_oneof![
        Just(published()),
        (1_u64..4).prop_map(|version| VersionChange::Delete { version }),
        (alias(), version()).prop_map(|(alias, version)| alias_to(&alias, version)),
        (alias(), version()).prop_map(|(alias, version)| VersionChange::UpdateAlias {
            alias,
            version: Some(version),
            description: None,
            weights: None,
            revision_id: None,
        }),
        alias().prop_map(|alias| VersionChange::DeleteAlias { alias }),
        (qualifier(), 1_u32..600).prop_map(|(qualifier, requested)| {
            VersionChange::PutProvisioned {
                qualifier,
                requested,
            }
        }),
        qualifier().prop_map(|qualifier| VersionChange::DeleteProvisioned { qualifier }),
        (1_u64..4, prop::option::of((amount(), amount()))).prop_map(|(version, scaling)| {
            let scaling = scaling.map(|(min, max)| Scaling { min, max });
            VersionChange::Scale { version, scaling }
        }),
    ]
}

fn commands() -> impl Strategy<Value = Command> {
    let text = prop::sample::select(vec!["a", "b", SCALABLE]);
    let worker = (1_u64..4, 1_u64..4);
    let function = prop::option::of(text.clone());
    prop_oneof![
        text.clone().prop_map(create_command),
        text.clone().prop_map(|t| update_code(t, None)),
        (text.clone(), 1_u32..900).prop_map(|(t, s)| update_timeout(t, s)),
        (text.clone(), FIRST..50).prop_map(|(t, g)| settle(t, g, SettleOutcome::Successful)),
        (text.clone(), prop::option::of(0_u32..950)).prop_map(|(t, r)| reserve(t, r)),
        (text.clone(), "[xy]").prop_map(|(t, value)| Command::TagFunction {
            account: account(),
            name: name(t),
            set: [("team".to_owned(), value)].into(),
            remove: vec![],
            revision_id: "r-tagged".into(),
        }),
        (text.clone(), version_changes()).prop_map(|(t, c)| change(t, c)),
        text.clone().prop_map(|t| Command::ThenPublish {
            first: Box::new(create_command(t)),
            revision_id: "r-published".into(),
        }),
        text.prop_map(|t| Command::DeleteFunction {
            account: account(),
            name: name(t)
        }),
        worker
            .clone()
            .prop_map(|(id, incarnation)| register(id, incarnation)),
        (1_u64..4).prop_map(|id| Command::ForgetWorker { worker: NodeId(id) }),
        (worker, function.clone(), 0_u32..1_200).prop_map(|((id, incarnation), f, n)| grow(
            id,
            incarnation,
            f,
            n
        )),
        (1_u64..4, function, 0_u32..400, 1_u64..40).prop_map(|(id, f, n, base)| {
            Command::ChangeGrants {
                term: 0,
                changes: vec![GrantChange::Shrink {
                    worker: NodeId(id),
                    pool: pool(f),
                    n,
                    base: GrantSequence(base),
                }],
            }
        }),
    ]
}

proptest! {
    #[test]
    fn same_commands_give_the_same_state_and_snapshots_keep_it(
        history in prop::collection::vec(commands(), 0..40), cut in 0_u64..40,
    ) {
        let (mut a, mut b) = (scalable(SCALABLE), scalable(SCALABLE));
        for (index, command) in (FIRST..).zip(&history) {
            if index == cut + FIRST {
                let json = serde_json::to_vec(&Snapshot::from_state(&b)).unwrap();
                let restored: Snapshot = serde_json::from_slice(&json).unwrap();
                b = restored.into_state().unwrap();
            }
            prop_assert_eq!(a.apply(index, command), b.apply(index, command));
        }
        prop_assert_eq!(a, b);
    }

    /// A gateway reads its own writes by merging the reply into its catalog. So the reply must
    /// contain the changed function, and that function must compare as newer than its previous
    /// state.
    #[test]
    fn each_change_of_a_function_is_returned_and_ordered(
        history in prop::collection::vec(commands(), 0..40),
    ) {
        let mut state = scalable(SCALABLE);
        let age = |function: &Function| (function.last_change(), !function.is_unsettled());
        for (index, command) in (FIRST..).zip(&history) {
            let before = state.clone();
            let (reply, _) = state.apply(index, command);
            for old in before.functions.iter() {
                let new = state.functions.function(&old.account, &old.name);
                if let Some(new) = new.filter(|new| *new != old) {
                    prop_assert!(age(new) > age(old), "{:?}", command);
                    prop_assert_eq!(&reply, &Reply::Function(Box::new(new.clone())));
                }
            }
        }
    }

    #[test]
    fn commands_survive_the_log(command in commands()) {
        let json = serde_json::to_vec(&command).unwrap();
        prop_assert_eq!(serde_json::from_slice::<Command>(&json).unwrap(), command);
    }

    /// The limits of a function's own pools add up to the concurrency set aside for the function,
    /// and the limits of an account's pools add up to the account's limit. A provisioned pool gets
    /// permits only as far as its parent pool has released them.
    #[test]
    fn pools_add_up_whatever_is_published_and_provisioned(
        history in prop::collection::vec(commands(), 0..60),
    ) {
        let mut state = scalable(SCALABLE);
        for (index, command) in (FIRST..).zip(&history) {
            state.apply(index, command);
            let table = state.grants.table();
            let limit = |pool: &PoolKey| u64::from(table.limit(pool).unwrap_or(0));
            let account = account();
            let mut sum = limit(&PoolKey::unreserved(&account));
            for function in state.functions.in_account(&account) {
                let own = table.pools_of(&account, &function.name);
                let own: u64 = own.iter().map(limit).sum();
                prop_assert_eq!(own, function.dedicated_concurrency());
                prop_assert!(function.provisioned_total() <= function.dedicated_concurrency());
                sum += own;
            }
            if state.functions.in_account(&account).next().is_some() {
                prop_assert_eq!(sum, 1_000);
            }
            let stored = serde_json::to_string(&state.functions).unwrap();
            let counted: crate::state::functions::Functions = serde_json::from_str(&stored).unwrap();
            prop_assert_eq!(&counted, &state.functions, "sums follow from the functions");
        }
    }

    #[test]
    fn no_version_keeps_more_sandboxes_than_it_may_have(
        history in prop::collection::vec(version_changes(), 0..60),
    ) {
        let mut state = scalable(SCALABLE);
        for (index, what) in (FIRST..).zip(history) {
            state.apply(index, &change(SCALABLE, what));
            let function = state.functions.function(&account(), &name(SCALABLE)).unwrap();
            for (version, provisioned) in function.provisioned_by_version() {
                let scaling = function.versions[&version].scaling.unwrap_or_default();
                prop_assert!(scaling.max.is_none_or(|max| provisioned <= max), "{}: {}", version, provisioned);
            }
        }
    }

    /// A pool's granted permits may exceed its limit only after the limit was lowered, and their
    /// sum may then only fall.
    #[test]
    fn grants_never_rise_above_the_limit(history in prop::collection::vec(commands(), 0..60)) {
        let mut state = scalable(SCALABLE);
        for (index, command) in (FIRST..).zip(&history) {
            let before = state.clone();
            state.apply(index, command);
            state.grants.table().check();
            for (pool, limit) in state.grants.table().pools() {
                let sum = state.grants.table().granted_sum(pool);
                let was = before.grants.table().granted_sum(pool);
                prop_assert!(sum <= u64::from(limit).max(was), "{}: {} of {}", pool, sum, limit);
            }
            let reserved = state.functions.set_aside(&account());
            prop_assert!(reserved <= 900);
        }
    }
}
