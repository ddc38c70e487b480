//! Machine tokens, and the enrollment of a machine that presents one. The rules are in
//! `crate::enrollment`.

use std::collections::HashMap;
use std::io::ErrorKind;

use hearth_core::ids::UnixMs;
use hearth_node::tls::{NodeName, NodeRole, fingerprint};
use hearth_proto::internal::v1 as pb;
use hearth_proto::status::to_status;
use tonic::Status;

use super::trust::TrustService;
use crate::enrollment::{self, MACHINE_ROLE};
use crate::state::command::Command;
use crate::state::tokens::JoinAttempt;

impl TrustService {
    /// Rejects the request unless `hearth init` or `hearth join` has set this controller up.
    pub(super) fn require_machine_dir(&self) -> Result<(), Status> {
        if self.machine_dir.as_os_str().is_empty() {
            return Err(Status::failed_precondition(
                "`hearth init` did not create this cluster, so its nodes join one by one: see `hearth token create --role`",
            ));
        }
        Ok(())
    }

    /// Returns a number that no machine and no token has.
    pub(super) async fn next_machine_number(&self) -> Result<u64, Status> {
        let barrier = self.operations.barrier().await;
        barrier.map_err(|error| to_status(&error))?;
        let consensus = &self.operations.consensus;
        let members = consensus.members();
        let controllers = members
            .voters
            .into_keys()
            .chain(members.learners.into_keys());
        // A restored state may lack the tokens of machines whose workers have registered again.
        let (of_tokens, last_worker) = consensus.read(|m| {
            let workers = m.state().nodes.workers().map(|(id, _)| id.0);
            (m.state().join_tokens.highest_machine(), workers.max())
        });
        let of_nodes = controllers
            .chain(last_worker)
            .map(enrollment::machine_number);
        // The first machine has no token.
        Ok(of_nodes.fold(of_tokens.max(1), u64::max) + 1)
    }

    /// Redeems a machine token. Every check precedes that, so a rejected machine can try again.
    pub(super) async fn enroll_machine(
        &self,
        request: pb::EnrollRequest,
    ) -> Result<pb::EnrollReply, Status> {
        let (hash, attempt) = (
            fingerprint(request.secret.as_bytes()),
            fingerprint(request.attempt.as_bytes()),
        );
        let now_ms = self.now_ms();
        let joining = JoinAttempt {
            hash: &hash,
            role: MACHINE_ROLE,
            node: request.machine,
            request: &attempt,
            at: UnixMs(now_ms),
        };
        let checked = self.check_token(&joining).await;
        checked.map_err(|error| to_status(&error))?;
        let skew_ms = now_ms.abs_diff(request.now_ms);
        enrollment::check_machine(&request.release, hearth_node::version(), skew_ms)
            .map_err(Status::failed_precondition)?;
        let controllers = self.controller_addresses();
        let consensus = &self.operations.consensus;
        let allowed = consensus.read(|m| m.state().join_tokens.machine_roles(&hash));
        let roles = enrollment::choose_roles(&allowed, &request.roles, controllers.len())
            .map_err(Status::failed_precondition)?;
        let settings = self.read_files(&[]).await?;
        let has_database = settings.values().any(|text| enrollment::has_database(text));
        let roles = enrollment::with_storage(&roles, has_database);
        let files = self.read_files(&roles).await?;
        let bundle = self.bundle()?;
        let authority = self.authority(bundle.clone()).await?;
        let issue = |role: &NodeRole| {
            let id = enrollment::node_id(request.machine, *role);
            let name = NodeName::new(&self.cluster_id, *role, id).map_err(internal)?;
            let issued = authority.issue(&bundle, &name, now_ms, self.certificate_life);
            Ok((role.to_string(), issued.map_err(internal)?.node_pem()))
        };
        let credentials = roles.iter().map(issue).collect::<Result<_, Status>>()?;
        let command = Command::UseJoinToken {
            hash,
            role: MACHINE_ROLE.to_owned(),
            node: request.machine,
            request: attempt,
            at: UnixMs(now_ms),
        };
        let admitted = self.operations.write(&command, false).await;
        admitted.map_err(|error| to_status(&error))?;
        tracing::info!(machine = request.machine, ?roles, "a machine joined");
        Ok(pb::EnrollReply {
            files: files.into_iter().collect(),
            credentials,
            bundle: bundle.pem(),
            controllers,
        })
    }

    async fn read_files(&self, roles: &[NodeRole]) -> Result<HashMap<String, String>, Status> {
        self.require_machine_dir()?;
        let mut files = HashMap::new();
        for name in enrollment::files_for(roles) {
            let path = self.machine_dir.join(&name);
            match tokio::fs::read_to_string(&path).await {
                Ok(text) if name == enrollment::SECRETS_FILE => {
                    files.insert(name, enrollment::secrets_for(roles, &text));
                }
                Ok(text) => drop(files.insert(name, text)),
                Err(error)
                    if error.kind() == ErrorKind::NotFound && enrollment::is_optional(&name) => {}
                Err(error) => {
                    return Err(Status::failed_precondition(format!(
                        "the controller cannot read {} ({error}): join through another controller",
                        path.display()
                    )));
                }
            }
        }
        Ok(files)
    }
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}
