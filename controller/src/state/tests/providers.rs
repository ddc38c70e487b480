//! Functions that reference a capacity provider: where they run, and how they are scaled.

use std::collections::BTreeMap;

use hearth_core::ErrorCode;
use hearth_core::control::VersionChange;
use hearth_core::error::Error;
use hearth_core::function::{ConfigPatch, Function};
use hearth_core::ids::{PoolKey, UnixMs, Version};
use hearth_core::provider::{Selector, WorkerPlacement, provider_arn};
use hearth_core::versions::Scaling;
use serde_json::json;

use super::versions::{self, alias_to, put, update_alias};
use super::{account, configured, create, error, function, name, settle, update_code};
use crate::state::State;
use crate::state::command::{Command, SettleOutcome};
use crate::state::reply::{Effect, Reply};

/// The placement of a provider that selects workers by one label.
fn placement(provider: &str, zone: &str) -> WorkerPlacement {
    WorkerPlacement {
        provider: arn(provider),
        selector: Selector {
            labels: [("zone".to_owned(), zone.to_owned())].into(),
            ..Selector::default()
        },
    }
}

pub(in crate::state) fn arn(provider: &str) -> String {
    provider_arn("us-east-1", &account(), provider)
}

fn provider_fields(arn: &str) -> BTreeMap<String, String> {
    let named = json!({"CapacityProviderArn": arn});
    let config = json!({"LambdaManagedInstancesCapacityProviderConfig": named});
    BTreeMap::from([("CapacityProviderConfig".to_owned(), config.to_string())])
}

/// Returns the command that creates a function with a capacity provider. The provider selects the
/// workers whose zone label is the provider's name.
pub(in crate::state) fn create_on(text: &str, provider: &str) -> Command {
    let mut command = create(text);
    if let Command::CreateFunction { config, .. } = &mut command {
        config.other_fields = provider_fields(&arn(provider));
        config.placement = Some(Box::new(placement(provider, provider)));
    }
    command
}

fn update_to(text: &str, provider: &str) -> Command {
    Command::UpdateFunctionConfiguration {
        account: account(),
        name: name(text),
        patch: Box::new(ConfigPatch {
            other_fields: provider_fields(&arn(provider)),
            placement: Some(Box::new(placement(provider, provider))),
            ..ConfigPatch::default()
        }),
        expected_revision: None,
        revision_id: "r".into(),
        at: UnixMs(7),
    }
}

fn publish(text: &str) -> Command {
    let change = VersionChange::Publish {
        code_sha256: None,
        description: None,
        revision_id: None,
    };
    Command::ChangeVersions {
        account: account(),
        name: name(text),
        change: Box::new(change),
        revision_id: "r".into(),
        latest_revision_id: "r".into(),
        at: UnixMs(8),
    }
}

/// Returns a state with a function that can be scaled. The function has a capacity provider and two
/// versions. The next index is 9.
pub(in crate::state) fn scalable(text: &str) -> State {
    let mut state = configured();
    let commands = [
        create_on(text, "a"),
        settle(text, 3, SettleOutcome::Successful),
        publish(text),
        update_code(text, None),
        settle(text, 6, SettleOutcome::Successful),
        publish(text),
    ];
    for (index, command) in (3..).zip(&commands) {
        state.apply(index, command);
    }
    state
}

fn scale(version: u64, min: Option<u32>, max: Option<u32>) -> VersionChange {
    let scaling = Some(Scaling { min, max });
    VersionChange::Scale { version, scaling }
}

fn rejection(state: &mut State, command: &Command) -> Error {
    match state.apply(90, command).0 {
        Reply::Refused(error) => error,
        other => panic!("{other:?}"),
    }
}

/// Returns the zones that a function's `$LATEST`, its serving version and its published versions
/// select.
fn zones(function: &Function) -> Vec<&str> {
    let versions = function.versions.values().map(|v| &v.snapshot);
    let all = std::iter::once(&function.latest).chain(&function.serving);
    let placements = all
        .chain(versions)
        .filter_map(|v| v.config.placement.as_ref());
    placements.map(|p| &*p.selector.labels["zone"]).collect()
}

#[test]
fn a_function_runs_where_its_provider_says_also_when_that_changes() {
    let mut state = configured();
    let created = function(state.apply(3, &create_on("f", "a")));
    assert_eq!(zones(&created), ["a"]);
    state.apply(4, &settle("f", 3, SettleOutcome::Successful));
    state.apply(5, &publish("f"));
    state.apply(6, &create("g"));
    let update = Command::PlaceFunctions {
        account: account(),
        placement: placement("a", "b"),
    };
    let (_, effects) = state.apply(7, &update);
    assert_eq!(effects, [Effect::Function(account(), name("f"))]);
    let f = state.functions.function(&account(), &name("f")).unwrap();
    assert_eq!((zones(f), f.changed), (vec!["b", "b", "b"], 7));
    assert_eq!(state.apply(8, &update).1, [], "nothing has changed");
}

#[test]
fn a_function_can_change_its_provider_but_not_add_a_first_one() {
    let mut state = configured();
    state.apply(4, &create_on("f", "a"));
    state.apply(5, &settle("f", 4, SettleOutcome::Successful));
    let moving = function(state.apply(6, &update_to("f", "b")));
    assert_eq!(zones(&moving), ["b", "a"], "the old configuration serves");
    state.apply(7, &create("plain"));
    state.apply(8, &settle("plain", 7, SettleOutcome::Successful));
    let error = rejection(&mut state, &update_to("plain", "a"));
    assert_eq!(error.code, ErrorCode::InvalidParameterValue);
    assert!(error.message.ends_with("for Lambda Default functions."));
}

#[test]
fn dependents_come_in_pages() {
    let mut state = configured();
    for (index, text) in [(3, "f"), (13, "g")] {
        state.apply(index, &create_on(text, "a"));
        state.apply(index + 1, &settle(text, index, SettleOutcome::Successful));
        state.apply(index + 2, &publish(text));
    }
    state.apply(20, &create("plain"));
    let (mut after, mut seen) = (None, Vec::new());
    loop {
        let (versions, more) = state.list_dependents(&account(), &arn("a"), after.as_ref(), 3);
        seen.extend(versions.iter().map(|(f, v, _)| format!("{f}:{v}")));
        if !more {
            break;
        }
        after = versions.last().map(|(f, v, _)| (f.clone(), *v));
    }
    assert_eq!(seen, ["f:$LATEST", "f:1", "g:$LATEST", "g:1"]);
}

#[test]
fn a_version_keeps_as_many_sandboxes_as_it_is_scaled_to_and_no_more() {
    let mut state = scalable("f");
    let scale = |min, max| versions::change("f", scale(1, min, max));
    let put = |requested| versions::change("f", put("1", requested));
    let provisioned = |f: Function| f.provisioned_by_version().get(&1).copied();
    assert_eq!(
        provisioned(function(state.apply(9, &scale(Some(2), Some(3))))),
        Some(2)
    );
    assert_eq!(
        state
            .grants
            .table()
            .limit(&PoolKey::provisioned(&account(), &name("f"), 1)),
        Some(2)
    );
    // The scaling configuration sets this version's provisioned concurrency already.
    assert_eq!(
        rejection(&mut state, &put(1)).code,
        ErrorCode::ResourceConflict
    );
    assert_eq!(
        rejection(&mut state, &scale(Some(3), Some(2))).code,
        ErrorCode::InvalidParameterValue
    );
    assert_eq!(
        provisioned(function(state.apply(10, &scale(None, Some(5))))),
        None
    );
    assert_eq!(
        rejection(&mut state, &put(6)).code,
        ErrorCode::ResourceConflict
    );
    assert_eq!(provisioned(function(state.apply(11, &put(4)))), Some(4));
    assert_eq!(
        rejection(&mut state, &scale(None, Some(3))).code,
        ErrorCode::InvalidParameterValue
    );
    assert_eq!(
        provisioned(function(state.apply(12, &scale(None, Some(9))))),
        Some(4)
    );
}

#[test]
fn a_version_can_raise_its_provisioned_concurrency() {
    let mut state = scalable("f");
    for (index, min) in [(9, 500), (10, 600)] {
        let scaled = versions::change("f", scale(1, Some(min), None));
        let provisioned = function(state.apply(index, &scaled)).provisioned_total();
        assert_eq!(provisioned, u64::from(min));
    }
}

#[test]
fn an_alias_takes_no_more_sandboxes_to_a_version_than_it_may_have() {
    let mut state = scalable("f");
    let changes = [
        scale(2, None, Some(3)),
        alias_to("live", Version::Number(1)),
        put("live", 4),
    ];
    for (index, change) in (9..).zip(changes) {
        function(state.apply(index, &versions::change("f", change)));
    }
    let moved = versions::change("f", update_alias("live", Some(2), &[]));
    let (code, _) = error(state.apply(12, &moved));
    assert_eq!(code, ErrorCode::ResourceConflict);
    let fewer = versions::change("f", put("live", 3));
    function(state.apply(13, &fewer));
    let moved = function(state.apply(14, &moved));
    assert_eq!(moved.provisioned_by_version().get(&2), Some(&3));
}
