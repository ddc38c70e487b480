//! The controllers' rules for the log groups on this worker: retention, and which events are
//! deleted. The worker fetches the rules from any controller once a minute, and soon after a new
//! group is created. The last fetched rules apply until the next response arrives.

use std::time::Duration;

use hearth_core::Backoff;
use hearth_core::ids::AccountId;
use hearth_core::logs::records::RecordGroup;
use hearth_core::logs::{GroupName, LogGroupRule, RetentionDays};
use hearth_logstore::LogStore;
use hearth_node::NodeEnv;
use hearth_node::clock::SharedClock;
use hearth_proto::internal::v1 as pb;
use pb::catalog_client::CatalogClient;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::info;

use super::convert::{group_key, rule};
use crate::controllers::Controllers;

/// The time between two checks for new groups.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time between two requests for the rules of all groups.
const REQUEST_INTERVAL_MS: u64 = 60_000;

/// The backoff after a failed request.
const BACKOFF: Backoff = Backoff::from_millis(1_000, REQUEST_INTERVAL_MS);

/// The maximum number of groups in one request, which is the controllers' limit.
const PART: usize = 1_000;

/// The response timeout.
const DEADLINE: Duration = Duration::from_secs(2);

/// Decides when to fetch the log group rules again. The type is pure.
#[derive(Debug, Default)]
struct RefreshSchedule {
    /// The number of groups that had been created at the last request.
    groups_started: u64,
    due_ms: u64,
    failures: u32,
}

impl RefreshSchedule {
    fn is_due(&self, groups_started: u64, now_ms: u64) -> bool {
        let is_new = self.failures == 0 && groups_started != self.groups_started;
        is_new || now_ms >= self.due_ms
    }

    fn on_response(&mut self, groups_started: u64, now_ms: u64) {
        *self = Self {
            groups_started,
            due_ms: now_ms.saturating_add(REQUEST_INTERVAL_MS),
            failures: 0,
        };
    }

    fn on_failure(&mut self, now_ms: u64) {
        let pause_ms = BACKOFF.delay_ms(self.failures);
        self.failures = self.failures.saturating_add(1);
        self.due_ms = now_ms.saturating_add(pause_ms);
    }
}

/// Keeps the rules of the store current until the token is cancelled.
pub(crate) async fn follow(
    store: LogStore,
    controllers: Controllers,
    node_env: NodeEnv,
    token: CancellationToken,
) {
    let mut schedule = RefreshSchedule::default();
    loop {
        let groups_started = store.groups_started();
        if schedule.is_due(groups_started, node_env.clock.monotonic_ms()) {
            let request = tokio::select! {
                () = token.cancelled() => return,
                request = fetch_rules(&store, &controllers, &node_env) => request,
            };
            on_result(&mut schedule, request, groups_started, &node_env.clock);
        }
        tokio::select! {
            () = token.cancelled() => return,
            () = hearth_node::clock::tick(&node_env.clock, CHECK_INTERVAL) => {}
        }
    }
}

fn on_result(
    schedule: &mut RefreshSchedule,
    request: Result<(), Status>,
    groups_started: u64,
    clock: &SharedClock,
) {
    let now_ms = clock.monotonic_ms();
    match request {
        Ok(()) => schedule.on_response(groups_started, now_ms),
        Err(status) => {
            info!(
                error = status.message(),
                "the rules of log groups cannot be read from the controllers"
            );
            schedule.on_failure(now_ms);
        }
    }
}

/// Requests the rules of all groups, in batches.
async fn fetch_rules(
    store: &LogStore,
    controllers: &Controllers,
    node_env: &NodeEnv,
) -> Result<(), Status> {
    let is_internal =
        |key: &(AccountId, GroupName)| RecordGroup::from_name(key.1.as_str()).is_some();
    let (internal, others): (Vec<_>, Vec<_>) =
        store.groups_all().into_iter().partition(is_internal);
    // An internal group mixes the records of many log groups, so a worker keeps it for the shortest
    // retention that any can have. The uploaded copy follows the retention of each.
    for (account, group) in &internal {
        store.set_retention(account, group, RetentionDays::try_from(1_u32).ok());
    }
    for groups in others.chunks(PART) {
        let reply = request_part(groups, controllers, node_env).await?;
        for (account, group, rule) in merge(groups, &reply) {
            let retention = rule.as_ref().and_then(|rule| rule.retention);
            store.set_retention(account, group, retention);
            if let Some(deleted) = rule.and_then(|rule| rule.deleted) {
                store.delete_before(account, group, deleted.0);
            }
        }
    }
    Ok(())
}

/// Returns the rule of each requested group, if there is one. A rule that cannot be parsed is
/// ignored.
fn merge<'a>(
    request: &'a [(AccountId, GroupName)],
    reply: &pb::LogGroupsReply,
) -> impl Iterator<Item = (&'a AccountId, &'a GroupName, Option<LogGroupRule>)> {
    let rules = reply.groups.iter().filter_map(rule);
    let mut rules: std::collections::HashMap<_, _> = rules
        .map(|(account, rule)| ((account, rule.name.clone()), rule))
        .collect();
    request.iter().map(move |key| {
        let rule = rules.remove(key);
        (&key.0, &key.1, rule)
    })
}

async fn request_part(
    groups: &[(AccountId, GroupName)],
    controllers: &Controllers,
    node_env: &NodeEnv,
) -> Result<pb::LogGroupsReply, Status> {
    let mut last = Status::unavailable("no controller is known");
    for controller in controllers.in_random_order(node_env) {
        let channel = match controllers.channel(&controller) {
            Ok(channel) => channel,
            Err(error) => {
                last = Status::unavailable(error.to_string());
                continue;
            }
        };
        let request = pb::LogGroupsRequest {
            groups: groups.iter().map(group_key).collect(),
        };
        let mut client = CatalogClient::new(channel);
        let calling = client.log_groups(request);
        match hearth_node::grpc::with_deadline(calling, DEADLINE).await {
            Ok(reply) => return Ok(reply.into_inner()),
            Err(status) => last = status,
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_asked_once_a_minute_and_when_a_group_begins() {
        let mut schedule = RefreshSchedule::default();
        assert!(schedule.is_due(0, 5));
        schedule.on_response(0, 5);
        assert!(!schedule.is_due(0, 1_000));
        assert!(schedule.is_due(1, 1_000));
        schedule.on_response(1, 1_000);
        assert!(!schedule.is_due(1, 60_999));
        assert!(schedule.is_due(1, 61_000));
    }

    #[test]
    fn after_a_failure_it_is_asked_soon_and_then_less_often() {
        let (mut schedule, mut now) = (RefreshSchedule::default(), 0);
        let mut pauses = Vec::new();
        for _ in 0..9 {
            schedule.on_failure(now);
            // New groups do not make the next request earlier.
            assert!(!schedule.is_due(9, now));
            pauses.push((schedule.due_ms - now) / 1_000);
            now = schedule.due_ms;
            assert!(schedule.is_due(0, now));
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60, 60]);
    }

    #[test]
    fn a_group_without_a_response_has_no_rule() {
        let account: AccountId = "123456789012".parse().unwrap();
        let request = ["a", "b"].map(|name| (account.clone(), name.parse().unwrap()));
        let reply = pb::LogGroupsReply {
            groups: vec![
                pb::LogGroupRule {
                    key: Some(group_key(&request[1])),
                    retention_days: 7,
                    deleted_ms: 5,
                },
                pb::LogGroupRule::default(),
            ],
        };
        let merged: Vec<_> = merge(&request, &reply).map(|(_, _, rule)| rule).collect();
        assert_eq!(merged[0], None);
        let rule = merged[1].as_ref().unwrap();
        assert_eq!(rule.retention.map(|days| days.days()), Some(7));
        assert_eq!(rule.deleted.map(|at| at.0), Some(5));
    }
}
