//! The probes: requests that verify that the cluster works again after its faults have ended.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::load::{NAMES, Users, pause};
use super::now_ms;
use super::script::ScriptedAction;
use crate::history::{MetadataRequest, MetadataResponse};
use crate::invariants::{no_permit_is_leaked, the_healed_cluster_serves};
use crate::plan::{ACCOUNTS, FunctionPlan, RunPlan};
use crate::rng::SimRng;

/// The maximum time until the healed cluster serves everything again, in milliseconds.
const SERVE_WITHIN_MS: u64 = 20_000;
/// The maximum time until the provisioned sandboxes are ready, in milliseconds.
const READY_WITHIN_MS: u64 = 10_000;
/// The maximum time until a probe has used a concurrency limit in full, in milliseconds.
const USE_WITHIN_MS: u64 = 15_000;
const BETWEEN_TRIES: Duration = Duration::from_millis(250);
/// The number of consecutive attempts that must all succeed.
const IN_A_ROW: u32 = 5;
/// The reserved concurrency that the probes finally set on a function whose limit varied during the
/// run.
const LAST_LIMIT: u64 = 3;
/// How long after a lowered limit is acknowledged new invocations may still be admitted above it,
/// in milliseconds.
const LOWERED_WITHIN_MS: u64 = 2_000;
/// The most concurrency that an account's metadata-only functions can reserve in total: three for
/// each function. The account's unreserved limit may be lower by this much.
const TALKED_ABOUT: u64 = 9;

/// Runs all probes, one after the other.
pub(crate) async fn run(users: &Users) {
    let mut rng = SimRng::new(users.plan.seed ^ 0x960B);
    let until = now_ms() + SERVE_WITHIN_MS;
    let gateways = RunPlan::names('g', users.plan.size.gateways);
    let metadata = gateways.iter().map(|gateway| async move {
        let works = metadata_works(users, gateway, until).await;
        (!works).then(|| format!("metadata through {gateway}"))
    });
    let functions = users.plan.load.functions.iter();
    let functions =
        functions.map(|function| first_failing_gateway(users, function, &gateways, until));
    let (metadata, functions) = futures::join!(
        futures::future::join_all(metadata),
        futures::future::join_all(functions)
    );
    let mut failing: Vec<String> = metadata.into_iter().chain(functions).flatten().collect();
    for function in users
        .plan
        .load
        .functions
        .iter()
        .filter(|f| f.is_aliased && !f.is_weighted)
    {
        let until = until.max(now_ms() + READY_WITHIN_MS);
        if !users
            .provisioned_sandboxes_are_ready(function, until, &mut rng)
            .await
        {
            failing.push(format!("sandboxes of {} to be kept", function.name));
        }
    }
    if !super::documents::read_back(users, until).await {
        failing.push("parameters".to_owned());
    }
    the_healed_cluster_serves::check(&mut users.ledger.seen(), &failing, now_ms());
    if users.plan.load.has_events {
        super::memory::probe(users, rng.fork()).await;
    }
    if users.plan.load.has_queues {
        super::mappings::probe(users).await;
    }
    let reserved = users.plan.load.functions.iter().filter_map(|function| {
        let limit = function.reserved?;
        Some(use_reserved_limit(users, function, limit, rng.fork()))
    });
    futures::future::join_all(reserved).await;
    if users.plan.load.bursts > 0
        && let Some(function) = users.plan.load.functions.last()
    {
        let limit = users.plan.load.account_limit;
        let expected = limit - TALKED_ABOUT..=limit;
        use_whole_limit(users, function, expected, &mut rng).await;
    }
}

/// Returns the first gateway through which the function cannot be invoked in time. The gateways are
/// tried sequentially, because some functions have a concurrency limit of one.
async fn first_failing_gateway(
    users: &Users,
    function: &FunctionPlan,
    gateways: &[String],
    until: u64,
) -> Option<String> {
    for gateway in gateways {
        if !invocation_works(users, gateway, function, until).await {
            let (account, name) = (function.account, function.name);
            return Some(format!("{account}/{name} through {gateway}"));
        }
    }
    None
}

async fn use_reserved_limit(
    users: &Users,
    function: &FunctionPlan,
    mut limit: u64,
    mut rng: SimRng,
) {
    let until = now_ms() + SERVE_WITHIN_MS;
    if function.limit_varies {
        limit = LAST_LIMIT;
        while !users.set_limit(function, limit, &mut rng).await && now_ms() < until {
            tokio::time::sleep(BETWEEN_TRIES).await;
        }
        pause(LOWERED_WITHIN_MS).await;
    }
    use_whole_limit(users, function, limit..=limit, &mut rng).await;
}

/// Whether metadata can be read and written through a gateway. The reads are recorded for the
/// linearizability check.
async fn metadata_works(users: &Users, gateway: &str, until: u64) -> bool {
    for account in ACCOUNTS {
        for name in NAMES {
            while users
                .call_metadata(gateway, account, name, MetadataRequest::Get)
                .await
                .is_none()
            {
                if now_ms() > until {
                    return false;
                }
                tokio::time::sleep(BETWEEN_TRIES).await;
            }
        }
        let name = format!("probe-{gateway}");
        let steps = [
            MetadataRequest::Create(1),
            MetadataRequest::Get,
            MetadataRequest::Delete,
            MetadataRequest::Get,
        ];
        let expected = [
            MetadataResponse::Done,
            MetadataResponse::Value(1),
            MetadataResponse::Done,
            MetadataResponse::Missing,
        ];
        for (request, expected) in steps.into_iter().zip(expected) {
            while users.call_metadata(gateway, account, &name, request).await != Some(expected) {
                if now_ms() > until {
                    return false;
                }
                tokio::time::sleep(BETWEEN_TRIES).await;
            }
        }
    }
    true
}

/// Whether `IN_A_ROW` invocations in a row succeed in time. A single success is not enough.
async fn invocation_works(
    users: &Users,
    gateway: &str,
    function: &FunctionPlan,
    until: u64,
) -> bool {
    let mut in_a_row = 0;
    while in_a_row < IN_A_ROW {
        let is_served = users
            .invoke_through(gateway, function, 10, ScriptedAction::Answer)
            .await;
        in_a_row = if is_served { in_a_row + 1 } else { 0 };
        if !is_served {
            if now_ms() > until {
                return false;
            }
            tokio::time::sleep(BETWEEN_TRIES).await;
        }
    }
    true
}

/// Sends more invocations than the limit allows, until the whole limit was in use at one time.
/// `expected` has the minimum and maximum correct number of concurrent events.
async fn use_whole_limit(
    users: &Users,
    function: &FunctionPlan,
    expected: RangeInclusive<u64>,
    rng: &mut SimRng,
) {
    let (least, max) = expected.into_inner();
    let key = (function.account.to_owned(), function.name.to_owned());
    users.ledger.seen().peaks.remove(&key);
    let until = now_ms() + USE_WITHIN_MS;
    let peak = || {
        let seen = users.ledger.seen();
        let peak = seen.peaks.get(&key).copied().unwrap_or(0);
        u64::try_from(peak).unwrap_or(u64::MAX)
    };
    while peak() < least && now_ms() < until {
        users.offer(function, max + 3, rng).await;
    }
    no_permit_is_leaked::check(&mut users.ledger.seen(), &key, least, max, now_ms());
}
