//! Serves the rules of log groups to workers that have log events for those groups. The response
//! comes from this controller's copy of the state, which may be stale. That is acceptable because
//! workers poll periodically.

use hearth_core::ids::AccountId;
use hearth_core::logs::{GroupName, LogGroup, LogGroupRule};
use hearth_proto::internal::v1 as pb;
use tonic::Status;

use crate::skipped::ok_or_warn;
use crate::state::State;

/// Maximum groups per request.
const KEYS_MAX: usize = 1_000;

/// A group and its account.
type Key = (AccountId, GroupName);

/// Returns the log groups that a request asks about.
pub(super) fn keys(request: pb::LogGroupsRequest) -> Result<Vec<Key>, Status> {
    if request.groups.len() > KEYS_MAX {
        return Err(Status::invalid_argument(format!(
            "at most {KEYS_MAX} log groups can be requested at a time"
        )));
    }
    request.groups.into_iter().map(key).collect()
}

fn key(request: pb::LogGroupKey) -> Result<Key, Status> {
    let account = request.account.parse();
    let account = account.map_err(|_| Status::invalid_argument("malformed account"))?;
    let name = request.name.parse();
    let name = name.map_err(|_| Status::invalid_argument("malformed name of a log group"))?;
    Ok((account, name))
}

/// Returns the rules of the groups that have any.
pub(super) fn rules(state: &State, keys: &[Key]) -> pb::LogGroupsReply {
    let known = keys.iter().filter_map(|(account, name)| {
        let group = state.documents.read::<LogGroup>(account, name.as_str());
        let group = ok_or_warn(group, "workers do not get the rules of a log group")??;
        Some(to_proto(account, &group.rule()))
    });
    pb::LogGroupsReply {
        groups: known.collect(),
    }
}

fn to_proto(account: &AccountId, rule: &LogGroupRule) -> pb::LogGroupRule {
    pb::LogGroupRule {
        key: Some(pb::LogGroupKey {
            account: account.as_str().to_owned(),
            name: rule.name.as_str().to_owned(),
        }),
        retention_days: rule.retention.map_or(0, |retention| retention.days()),
        deleted_ms: rule.deleted.map_or(0, |at| at.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group_key(account: &str, name: &str) -> pb::LogGroupKey {
        pb::LogGroupKey {
            account: account.to_owned(),
            name: name.to_owned(),
        }
    }

    #[test]
    fn malformed_and_too_many_keys_are_rejected() {
        let read = |groups| keys(pb::LogGroupsRequest { groups });
        let good = group_key("123456789012", "/aws/lambda/f");
        assert_eq!(read(vec![good.clone(); KEYS_MAX]).unwrap().len(), KEYS_MAX);
        for groups in [
            vec![good.clone(); KEYS_MAX + 1],
            vec![good.clone(), group_key("", "/aws/lambda/f")],
            vec![good, group_key("123456789012", "a b")],
        ] {
            let rejected = read(groups).unwrap_err();
            assert_eq!(rejected.code(), tonic::Code::InvalidArgument);
        }
    }
}
