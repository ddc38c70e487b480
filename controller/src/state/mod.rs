//! The replicated state: pure data and `apply`, without clock, randomness, IO or hash maps. Every
//! controller that applies the same commands holds the same state. JSON and Raft are in
//! `crate::machine`.

pub mod accounts;
pub(crate) mod assignment;
pub mod command;
pub mod dedup;
mod dependents;
mod documents;
pub mod functions;
#[cfg(test)]
pub(crate) mod golden_log;
pub mod grants;
pub mod nodes;
mod provisioned;
mod published;
pub mod reply;
pub mod revocations;
pub(crate) mod segments;
mod settings;
pub(crate) mod snap_start;
pub mod snapshot;
#[cfg(test)]
pub(crate) mod tests;
pub mod tokens;
mod unsettled;

use std::collections::{BTreeMap, BTreeSet};

use accounts::AccountLimits;
use command::{Command, Registration};
use dedup::DedupCache;
use functions::{Functions, RevisionStamp};
use grants::Grants;
use hearth_core::error::{Error, Result};
use hearth_core::function::{CodeRef, Function};
use hearth_core::ids::{AccountId, Digest, GrantSequence, NodeId};
use hearth_core::layer;
use hearth_core::name::FunctionName;
use hearth_core::permits::GrantChange;
use hearth_core::store::Documents;
use nodes::Nodes;
use reply::{Effect, Reply};
use serde::{Deserialize, Serialize};
use tokens::JoinTokens;

/// The state that the controllers agree on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The region that ARNs carry. It is empty until the first leader has configured the cluster.
    pub region: String,
    /// The default limits of an account.
    pub limits: AccountLimits,
    pub functions: Functions,
    /// The pools and their grants.
    pub grants: Grants,
    pub nodes: Nodes,
    /// The Raft term of the newest leader that has committed the start of its term.
    pub leader_term: u64,
    /// The outcomes of the newest deduplicated commands.
    #[serde(default, skip_serializing_if = "DedupCache::is_empty")]
    pub once: DedupCache,
    /// The tokens with which nodes join.
    #[serde(default, skip_serializing_if = "JoinTokens::is_empty")]
    pub join_tokens: JoinTokens,
    /// The resources of the services, stored as generic documents.
    #[serde(default, skip_serializing_if = "Documents::is_empty")]
    pub documents: Documents,
    /// The highest level of commands that all members can read, set by [`Command::RaiseLevel`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub level: u32,
    /// The id by which this cluster marks a shared blob store as its own, since other clusters
    /// could use the same store. It is empty until the first [`Command::OwnBlobs`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub blob_owner: String,
    /// A random id of the restore that this state comes from. It is empty without one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub restore_id: String,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde hands a reference to it"
)]
fn is_zero(level: &u32) -> bool {
    *level == 0
}

/// The reply and the effects of one command.
type ApplyOutcome = (Reply, Vec<Effect>);

fn done() -> ApplyOutcome {
    (Reply::Done, Vec::new())
}

fn rejected_outcome(error: Error) -> ApplyOutcome {
    (Reply::Refused(error), Vec::new())
}

fn changed(function: Function) -> ApplyOutcome {
    let effect = Effect::Function(function.account.clone(), function.name.clone());
    (Reply::Function(Box::new(function)), vec![effect])
}

impl State {
    /// Applies the command at log index `index`. A command that cannot be executed also gets a
    /// reply.
    pub fn apply(&mut self, index: u64, command: &Command) -> (Reply, Vec<Effect>) {
        let outcome = self
            .try_apply(index, command)
            .unwrap_or_else(rejected_outcome);
        self.grants.forget_removed();
        outcome
    }

    fn try_apply(&mut self, index: u64, command: &Command) -> Result<ApplyOutcome> {
        match command {
            Command::Configure { .. } => Ok(self.configure(index, command)),
            Command::CreateFunction { .. } => self.create_function(index, command),
            Command::UpdateFunctionCode { .. } => self.update_code(index, command),
            Command::UpdateFunctionConfiguration { .. } => self.update_config(index, command),
            Command::DeleteFunction { account, name } => self.delete_function(index, account, name),
            Command::SettleFunction { .. } => Ok(self.settle_function(command)),
            Command::SettleVersion { .. } => Ok(self.settle_version(index, command)),
            Command::SetReservedConcurrency { .. } => self.set_reserved(index, command),
            Command::TagFunction {
                account,
                name,
                set,
                remove,
                revision_id,
            } => {
                let mut tags = self
                    .functions
                    .find(&self.region, account, name)?
                    .tags
                    .clone();
                tags.retain(|key, _| !remove.contains(key));
                tags.extend(set.clone());
                let function = self
                    .functions
                    .tag(account, name, tags, revision_id, index)?;
                Ok(function.map_or_else(done, changed))
            }
            Command::ThenPublish { first, revision_id } => {
                self.then_publish(index, first, revision_id)
            }
            Command::ChangeVersions { .. } => self.change_versions(index, command),
            Command::ChangeAttached { .. } => self.change_attached(index, command),
            Command::Transact { transaction } => self.transact(index, transaction),
            Command::WithDocuments { first, transaction } => {
                self.apply_with_documents(index, first, transaction)
            }
            Command::PlaceFunctions { account, placement } => {
                let effects = self.place_functions(index, account, placement);
                Ok((Reply::Done, effects))
            }
            Command::RegisterWorker {
                worker,
                registration,
            } => Ok(self.register_worker(index, *worker, registration)),
            Command::SetWorkerHealth { .. } => Ok(self.set_worker_health(command)),
            Command::ForgetWorker { worker } => Ok(self.forget_worker(index, *worker)),
            Command::ForgetSilentWorker {
                worker,
                incarnation,
            } => Ok(self.forget_silent_worker(index, *worker, *incarnation)),
            Command::BeginTerm { term } => Ok(self.begin_term(*term)),
            Command::ChangeGrants { term, changes } if *term == self.leader_term => {
                Ok(self.change_grants(index, changes))
            }
            Command::ChangeGrants { .. } => Ok((Reply::Superseded, Vec::new())),
            Command::Once { token, command } => Ok(self.apply_once(index, token, command)),
            Command::SetDrain { role, node, drain } => Ok(self.set_drain(*role, *node, *drain)),
            Command::CreateJoinToken { .. } => self.create_join_token(command),
            Command::UseJoinToken { .. } => self.use_join_token(command),
            Command::SetRevoked { role, id, revoked } => self
                .nodes
                .revocations
                .set(role, *id, *revoked)
                .map(|()| done()),
            Command::ApproveLabels { worker, labels } => {
                self.nodes.approve_labels(*worker, labels).map(|()| done())
            }
            Command::RaiseLevel { level } => {
                self.level = self.level.max(*level);
                Ok(done())
            }
            Command::OwnBlobs { id } => {
                if self.blob_owner.is_empty() {
                    self.blob_owner.clone_from(id);
                }
                Ok(done())
            }
        }
    }

    fn configure(&mut self, index: u64, command: &Command) -> ApplyOutcome {
        let Command::Configure {
            region,
            concurrency_limit,
            code_storage_bytes,
            sandbox,
        } = command
        else {
            return done();
        };
        if self.region.is_empty() {
            self.region.clone_from(region);
        }
        self.limits = AccountLimits {
            concurrency: *concurrency_limit,
            code_storage_bytes: *code_storage_bytes,
            sandbox: *sandbox,
        };
        let accounts: Vec<AccountId> = self.functions.accounts().cloned().collect();
        let mut effects = Vec::new();
        for account in accounts {
            self.set_unreserved(index, &account);
            effects.extend(self.isolate_functions(index, &account));
        }
        (Reply::Done, effects)
    }

    fn create_function(&mut self, index: u64, command: &Command) -> Result<ApplyOutcome> {
        let Command::CreateFunction {
            account,
            name,
            config,
            code,
            tags,
            code_signing,
            revision_id,
            at,
        } = command
        else {
            return Ok(done());
        };
        layer::check_unpacked(code, &config.layer_contents)?;
        if self.functions.function(account, name).is_none() {
            let before = self.code_bytes(account);
            let after = before.saturating_add(code.size_bytes);
            self.limits.check_code(before, after)?;
        }
        let change = RevisionStamp {
            generation: index,
            at: *at,
            revision_id,
        };
        let mut function = functions::new_function(account, name, config, code, tags);
        function.attached.code_signing.clone_from(code_signing);
        function.isolation = self.isolation_of(account);
        let function = self.functions.create(function, &change)?;
        self.set_unreserved(index, account);
        self.grants.raise_timeout(&function);
        Ok(changed(function))
    }

    fn update_code(&mut self, index: u64, command: &Command) -> Result<ApplyOutcome> {
        let Command::UpdateFunctionCode {
            account,
            name,
            code,
            architectures,
            expected_revision,
            revision_id,
            at,
        } = command
        else {
            return Ok(done());
        };
        self.check_code_update(account, name, code, expected_revision.as_deref())?;
        let change = RevisionStamp {
            generation: index,
            at: *at,
            revision_id,
        };
        let function = self
            .functions
            .begin_update(account, name, &change, |latest| {
                latest.code = code.clone();
                if let Some(architectures) = architectures {
                    latest.config.architectures.clone_from(architectures);
                }
            });
        Ok(function.map_or_else(done, changed))
    }

    /// Checks that `code` may replace the function's code. An update with `DryRun` runs only this
    /// check.
    pub fn check_code_update(
        &self,
        account: &AccountId,
        name: &FunctionName,
        code: &CodeRef,
        expected_revision: Option<&str>,
    ) -> Result<&Function> {
        let function =
            self.functions
                .check_update(&self.region, account, name, expected_revision)?;
        functions::check_kind(function, code)?;
        let before = self.code_bytes(account);
        let after = before
            .saturating_sub(function.latest.code.size_bytes)
            .saturating_add(code.size_bytes);
        self.limits.check_code(before, after)?;
        layer::check_unpacked(code, &function.latest.config.layer_contents)?;
        Ok(function)
    }

    fn update_config(&mut self, index: u64, command: &Command) -> Result<ApplyOutcome> {
        let Command::UpdateFunctionConfiguration {
            account,
            name,
            patch,
            expected_revision,
            revision_id,
            at,
        } = command
        else {
            return Ok(done());
        };
        let function = self.functions.check_update(
            &self.region,
            account,
            name,
            expected_revision.as_deref(),
        )?;
        functions::check_patch(function, patch)?;
        let mut config = function.latest.config.clone();
        patch.apply_to(&mut config);
        layer::check_unpacked(&function.latest.code, &config.layer_contents)?;
        let change = RevisionStamp {
            generation: index,
            at: *at,
            revision_id,
        };
        let function = self
            .functions
            .begin_update(account, name, &change, |latest| {
                latest.config = config;
            });
        let Some(function) = function else {
            return Ok(done());
        };
        self.grants.raise_timeout(&function);
        Ok(changed(function))
    }

    fn delete_function(
        &mut self,
        index: u64,
        account: &AccountId,
        name: &FunctionName,
    ) -> Result<ApplyOutcome> {
        let function = self.functions.delete(&self.region, account, name)?;
        let has_own_pools =
            function.dedicated_concurrency() > 0 || function.reserved_concurrency.is_some();
        if function.reserved_concurrency.is_some() {
            self.grants
                .set_reserved(account, name, None, GrantSequence(index));
        }
        if !function.provisioned.is_empty() {
            self.set_pools(index, account, name);
        }
        if has_own_pools {
            self.set_unreserved(index, account);
        }
        Ok((
            Reply::Done,
            vec![Effect::Function(account.clone(), name.clone())],
        ))
    }

    fn settle_function(&mut self, command: &Command) -> ApplyOutcome {
        let Command::SettleFunction {
            account,
            name,
            generation,
            outcome,
            revision_id,
        } = command
        else {
            return done();
        };
        self.functions
            .settle(account, name, *generation, outcome, revision_id)
            .map_or_else(done, changed)
    }

    fn set_reserved(&mut self, index: u64, command: &Command) -> Result<ApplyOutcome> {
        let Command::SetReservedConcurrency {
            account,
            name,
            reserved,
            revision_id,
        } = command
        else {
            return Ok(done());
        };
        let function = self.functions.find(&self.region, account, name)?;
        let provisioned = function.provisioned_total();
        let before = self.functions.set_aside(account);
        let expected = reserved.map_or(provisioned, u64::from);
        let after = before - function.dedicated_concurrency() + expected;
        self.limits_of(account)
            .check_set_aside("ReservedConcurrentExecutions", before, after)?;
        provisioned::check_reserved(*reserved, provisioned)?;
        let function = self
            .functions
            .set_reserved(account, name, *reserved, revision_id, index);
        let Some(function) = function else {
            return Ok(done());
        };
        let on_demand = reserved.map(|n| {
            let provisioned = u32::try_from(provisioned).unwrap_or(u32::MAX);
            n.saturating_sub(provisioned)
        });
        self.grants
            .set_reserved(account, name, on_demand, GrantSequence(index));
        if !function.provisioned.is_empty() {
            self.set_pools(index, account, name);
        }
        self.set_unreserved(index, account);
        self.grants.raise_timeout(&function);
        Ok(changed(function))
    }

    fn register_worker(
        &mut self,
        index: u64,
        worker: NodeId,
        registration: &Registration,
    ) -> ApplyOutcome {
        let registered = self.grants.table.register_worker(
            worker,
            registration.incarnation,
            GrantSequence(index),
        );
        if registered.is_err() {
            return (Reply::Superseded, Vec::new());
        }
        self.nodes.register(worker, registration.clone());
        (Reply::Done, vec![Effect::Worker(worker)])
    }

    fn set_worker_health(&mut self, command: &Command) -> ApplyOutcome {
        let Command::SetWorkerHealth {
            worker,
            incarnation,
            reachable,
            draining,
        } = command
        else {
            return done();
        };
        let changed = self
            .nodes
            .set_health(*worker, *incarnation, *reachable, *draining);
        let effect = changed.then_some(Effect::Worker(*worker));
        (Reply::Done, effect.into_iter().collect())
    }

    fn forget_worker(&mut self, index: u64, worker: NodeId) -> ApplyOutcome {
        // Ignore the error for an unknown worker, because there is then nothing to forget.
        let _unknown = self
            .grants
            .table
            .forget_worker(worker, GrantSequence(index));
        let effect = self.nodes.forget(worker).then_some(Effect::Worker(worker));
        (Reply::Done, effect.into_iter().collect())
    }

    fn apply_once(&mut self, index: u64, token: &str, command: &Command) -> ApplyOutcome {
        if let Some(reply) = self.once.reply(token, self) {
            return (reply, Vec::new());
        }
        let outcome = self.apply(index, command);
        self.once.store(token, &outcome.0);
        outcome
    }

    fn begin_term(&mut self, term: u64) -> ApplyOutcome {
        if term < self.leader_term {
            return (Reply::Superseded, Vec::new());
        }
        self.leader_term = term;
        done()
    }

    fn change_grants(&mut self, index: u64, changes: &[GrantChange]) -> ApplyOutcome {
        let table = &mut self.grants.table;
        let apply = |change| table.apply(change, GrantSequence(index));
        (
            Reply::Grants(changes.iter().map(apply).collect()),
            Vec::new(),
        )
    }

    fn set_unreserved(&mut self, index: u64, account: &AccountId) {
        let limit = self
            .limits_of(account)
            .unreserved(self.functions.set_aside(account));
        self.grants
            .set_unreserved(account, limit, GrantSequence(index));
    }

    /// Returns an account's code storage in bytes: its functions' deployment packages, counted once
    /// per version, plus the blobs that its documents reference.
    pub(super) fn code_bytes(&self, account: &AccountId) -> u64 {
        let documents = self.documents.blobs_of(account).map(|blob| blob.size_bytes);
        documents.fold(self.functions.code_bytes(account), u64::saturating_add)
    }

    /// Returns the blobs that an account refers to, with the sizes that count as code storage.
    pub(crate) fn code_blobs(&self, account: &AccountId) -> BTreeMap<Digest, u64> {
        let codes = self.functions.codes_in_account(account).into_iter();
        let archives = codes.filter(|code| code.image.is_none());
        let documents = self.documents.blobs_of(account);
        archives
            .map(|code| (code.digest, code.size_bytes))
            .chain(documents.map(|blob| (blob.digest, blob.size_bytes)))
            .collect()
    }

    /// Returns the digests of all blobs that functions or documents reference.
    pub fn digests(&self) -> BTreeSet<Digest> {
        self.declared_blobs().into_keys().collect()
    }

    /// Returns all blobs that functions or documents reference, with their sizes in bytes.
    pub fn blobs(&self) -> BTreeMap<Digest, u64> {
        let mut blobs = self.declared_blobs();
        blobs.extend(self.segment_blobs());
        blobs
    }

    /// Returns the same blobs with the sizes that count as code storage.
    fn declared_blobs(&self) -> BTreeMap<Digest, u64> {
        // Skip container images, because they are stored in their registries and not as blobs.
        let codes = self.functions.codes().filter(|code| code.image.is_none());
        let codes = codes.map(|code| (code.digest, code.size_bytes));
        let documents = self.documents.blobs();
        codes
            .chain(documents.map(|blob| (blob.digest, blob.size_bytes)))
            .collect()
    }
}
