//! The check that a caller still belongs to the cluster. The server applies it to every call, and
//! closes the connections that a caller had when its certificate was revoked.

use futures::future::BoxFuture;
use hearth_node::grpc::Membership;
use hearth_node::net::Caller;
use tokio::sync::watch;
use tonic::Status;

use crate::state::revocations::Revocations;

/// The revocations that this controller has applied.
#[derive(Clone, Debug)]
pub(crate) struct MembershipCheck(pub(crate) watch::Receiver<Revocations>);

/// Rejects a role and id whose certificates are revoked.
pub(crate) fn check_name(revocations: &Revocations, role: &str, id: u64) -> Result<(), Status> {
    if !revocations.contains(role, id) {
        return Ok(());
    }
    Err(Status::permission_denied(format!(
        "{role}/{id} was removed from this cluster, and its certificates are revoked: use another id, or run `hearth revoke {role} {id} --undo`"
    )))
}

fn check_caller(revocations: &Revocations, caller: &Caller) -> Result<(), Status> {
    match caller {
        Caller::Node(name) => check_name(revocations, name.role.as_str(), name.id),
        Caller::Unknown | Caller::Joining => Ok(()),
    }
}

impl Membership for MembershipCheck {
    /// Rejects a caller whose certificate is revoked.
    fn check(&self, caller: &Caller) -> Result<(), Status> {
        check_caller(&self.0.borrow(), caller)
    }

    /// Completes when an accepted caller is revoked. A caller that is revoked already keeps its
    /// connection, so that its calls get the reason.
    fn removal(&self, caller: Caller) -> BoxFuture<'static, ()> {
        let mut revocations = self.0.clone();
        Box::pin(async move {
            let mut was_member = false;
            loop {
                let is_member = check_caller(&revocations.borrow_and_update(), &caller).is_ok();
                if was_member && !is_member {
                    return;
                }
                was_member = is_member;
                if revocations.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hearth_node::tls::{NodeName, NodeRole};

    use super::*;
    use crate::machine::{ReplicatedState, encode};
    use crate::raft::Machine as _;
    use crate::state::command::Command;

    fn operator(id: u64) -> Caller {
        let name = NodeName::new("c", NodeRole::Operator, id);
        Caller::Node(Arc::new(name.unwrap()))
    }

    #[tokio::test]
    async fn a_revocation_rejects_calls_closes_connections_and_survives_a_snapshot() {
        let mut machine = ReplicatedState::default();
        let members = MembershipCheck(machine.watch_revocations());
        let mut removed = members.removal(operator(7));
        let mut other = members.removal(operator(8));
        assert!(futures::poll!(&mut removed).is_pending());
        assert!(futures::poll!(&mut other).is_pending());
        let command = Command::SetRevoked {
            role: "operator".to_owned(),
            id: 7,
            revoked: true,
        };
        machine.apply(1, &encode(&command));
        assert!(futures::poll!(&mut removed).is_ready());
        assert!(futures::poll!(&mut other).is_pending());
        members.check(&operator(7)).unwrap_err();
        members.check(&operator(8)).unwrap();

        let mut restored = ReplicatedState::default();
        let members = MembershipCheck(restored.watch_revocations());
        restored.restore(&machine.snapshot()).unwrap();
        members.check(&operator(7)).unwrap_err();
    }
}
