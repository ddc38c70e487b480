//! Executes metadata operations: turns each request into a Raft command or a read of the state, and
//! builds its response.

use std::sync::Arc;

use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::error::{Error, ErrorCode, NOT_DONE, Result, UPGRADE_PENDING};
use hearth_core::function::{CodeRef, Function};
use hearth_core::ids::{AccountId, Digest, UnixMs};
use hearth_core::limits;
use hearth_core::name::FunctionName;
use hearth_core::planted::{self, PlantedBug};
use hearth_core::store::{DocumentQuery, Page, Secret, Transaction};
use hearth_node::clock::SharedClock;
use hearth_node::random::SharedRandom;

use super::environments::SecretCipher;
use super::page::PageBudget;
use crate::blobs::BlobStore;
use crate::machine::ReplicatedState;
use crate::metrics::ControllerMetrics;
use crate::raft::{Consensus, ProposeError, ReadError};
use crate::state::State;
use crate::state::command::Command;
use crate::state::reply::Reply;

/// Maximum functions per page, even if the gateway requests more.
const PAGE_MAX: usize = 1_000;

/// Executes metadata operations on any controller.
#[derive(Clone, Debug)]
pub(crate) struct Operations {
    pub(crate) consensus: Consensus<ReplicatedState>,
    pub(crate) clock: SharedClock,
    pub(crate) random: SharedRandom,
    pub(crate) metrics: Arc<ControllerMetrics>,
    /// The store that must have the code before a function references it.
    pub(crate) blobs: Arc<dyn BlobStore>,
    pub(crate) environments: Arc<SecretCipher>,
    /// Maximum size of the replicated state, bytes. All accounts and services share this space.
    pub(crate) state_max_bytes: u64,
}

/// The proof that this controller has all writes that were complete when it was requested.
#[derive(Debug)]
pub(super) struct ConfirmedReader<'a>(&'a Operations);

impl ConfirmedReader<'_> {
    /// Returns an account's documents, with their secret parts decrypted.
    pub(super) fn query(&self, account: &AccountId, query: &DocumentQuery) -> Page {
        let read = |m: &ReplicatedState| m.state().documents.query(account, query);
        let mut page = self.0.consensus.read(read);
        self.0.environments.decrypt_documents(account, &mut page);
        page
    }
}

impl Operations {
    /// Waits until documents can be read linearizably.
    pub(super) async fn confirm_reads(&self) -> Result<ConfirmedReader<'_>> {
        self.environments.wait_for_keys().await?;
        self.barrier().await?;
        Ok(ConfirmedReader(self))
    }

    /// Executes any operation except `ClusterStatus`, which needs the leader's soft state. If an
    /// idempotency `token` is given, a write is executed only once, however often it is retried.
    pub(crate) async fn execute(
        &self,
        request: ControlRequest,
        token: Option<String>,
    ) -> Result<ControlReply> {
        if let ControlRequest::QueryDocuments { account, query } = &request {
            let page = self.confirm_reads().await?.query(account, query);
            return Ok(ControlReply::Documents(page));
        }
        self.environments.wait_for_keys().await?;
        let request = self.environments.encrypt_request(request, &self.random);
        if has_plain_secret(&request) {
            let text = "The controllers have no key to encrypt secrets with. Set [environments] key in their options.";
            return Err(Error::invalid(text));
        }
        let reply = self.execute_encrypted(request, token).await?;
        Ok(self.environments.decrypt_reply(reply))
    }

    async fn execute_encrypted(
        &self,
        request: ControlRequest,
        token: Option<String>,
    ) -> Result<ControlReply> {
        match (self.command(&request), token) {
            (Some(command), None) => {
                self.check_code(&command).await?;
                self.write(&command, false).await
            }
            (Some(command), Some(token)) => {
                self.check_code(&command).await?;
                let command = Box::new(command);
                self.write(&Command::Once { token, command }, true).await
            }
            (None, _) => self.read(request).await,
        }
    }

    /// Checks that all code that a command references is in the blob store. The code cannot
    /// disappear before the commit, because garbage collection skips recently stored blobs.
    async fn check_code(&self, command: &Command) -> Result<()> {
        for digest in referenced_blobs(command) {
            match self.blobs.exists(digest).await {
                Ok(true) => {}
                Ok(false) => {
                    return Err(Error::invalid(format!(
                        "The cluster has no code with the SHA-256 digest {digest}. Put the code first, then name it."
                    )));
                }
                Err(error) => {
                    tracing::warn!(%digest, %error, "the search for code failed");
                    return Err(Error::new(
                        ErrorCode::Unavailable,
                        format!("the code cannot be looked for: {error}"),
                    ));
                }
            }
        }
        Ok(())
    }

    pub(super) async fn write(&self, command: &Command, once: bool) -> Result<ControlReply> {
        self.check_growth(command).await?;
        self.metrics.proposals.inc();
        let reply = if once {
            self.consensus.commit_idempotent(command).await
        } else {
            self.consensus.commit(command).await
        };
        match reply.map_err(|error| propose_error(&error))? {
            Reply::Function(function) => Ok(ControlReply::Function(function)),
            Reply::Transacted(result) => Ok(ControlReply::Transacted(result)),
            Reply::Done => Ok(ControlReply::Done),
            Reply::Refused(error) => Err(error),
            Reply::Grants(_) | Reply::Superseded | Reply::Unreadable => Err(Error::new(
                ErrorCode::Internal,
                "the controllers are of different releases; finish the upgrade",
            )),
        }
    }

    /// Waits until this controller can serve a linearizable read.
    pub(crate) async fn barrier(&self) -> Result<()> {
        if planted::is_planted(PlantedBug::ReadsUnconfirmed) {
            return Ok(());
        }
        let read = self.consensus.read_index().await;
        read.map(|_| ()).map_err(|error| read_error(&error))
    }

    async fn read(&self, request: ControlRequest) -> Result<ControlReply> {
        self.barrier().await?;
        self.consensus.read(|m| execute_read(m.state(), &request))
    }

    /// Converts a write request into its Raft command. Returns `None` for a read-only request.
    fn command(&self, request: &ControlRequest) -> Option<Command> {
        match request.clone() {
            ControlRequest::UpdateFunctionCode { dry_run: true, .. }
            | ControlRequest::GetFunction { .. }
            | ControlRequest::QueryDocuments { .. }
            | ControlRequest::GetProvisioned { .. }
            | ControlRequest::ListDependents { .. }
            | ControlRequest::ListFunctions { .. }
            | ControlRequest::GetAccount { .. }
            | ControlRequest::ListUnbackedReservations { .. }
            | ControlRequest::ClusterStatus => None,
            ControlRequest::ThenPublish { first } => Some(Command::ThenPublish {
                first: Box::new(self.command(&first)?),
                revision_id: self.random.uuid(),
            }),
            ControlRequest::DeleteFunction { account, name } => {
                Some(Command::DeleteFunction { account, name })
            }
            ControlRequest::Transact { transaction } => Some(Command::Transact { transaction }),
            ControlRequest::WithDocuments { first, transaction } => Some(Command::WithDocuments {
                first: Box::new(self.command(&first)?),
                transaction,
            }),
            ControlRequest::PlaceFunctions { account, placement } => {
                Some(Command::PlaceFunctions { account, placement })
            }
            ControlRequest::TagFunction {
                account,
                name,
                set,
                remove,
            } => Some(Command::TagFunction {
                account,
                name,
                set,
                remove,
                revision_id: self.random.uuid(),
            }),
            request @ (ControlRequest::ChangeVersions { .. }
            | ControlRequest::ChangeAttached { .. }) => self.change_command(request),
            request @ (ControlRequest::CreateFunction { .. }
            | ControlRequest::UpdateFunctionCode { dry_run: false, .. }
            | ControlRequest::UpdateFunctionConfiguration { .. }
            | ControlRequest::SetReservedConcurrency { .. }) => self.revision_command(request),
        }
    }

    /// Converts a request whose change is described by a type from `core` into its Raft command.
    /// The revision ids and the time are assigned here, because applying a command must be
    /// deterministic.
    fn change_command(&self, request: ControlRequest) -> Option<Command> {
        let at = UnixMs(self.clock.unix_ms());
        let revision_id = self.random.uuid();
        match request {
            ControlRequest::ChangeVersions {
                account,
                name,
                change,
            } => Some(Command::ChangeVersions {
                account,
                name,
                change: Box::new(change),
                revision_id,
                latest_revision_id: self.random.uuid(),
                at,
            }),
            ControlRequest::ChangeAttached {
                account,
                name,
                change,
            } => Some(Command::ChangeAttached {
                account,
                name,
                change,
                revision_id,
                at,
            }),
            _ => None,
        }
    }

    /// Converts a request that gives the function a new revision into its Raft command. The
    /// revision id and the time are assigned here, because applying a command must be
    /// deterministic.
    fn revision_command(&self, request: ControlRequest) -> Option<Command> {
        let at = UnixMs(self.clock.unix_ms());
        let revision_id = self.random.uuid();
        match request {
            ControlRequest::CreateFunction {
                account,
                name,
                config,
                code,
                tags,
                code_signing,
            } => Some(Command::CreateFunction {
                account,
                name,
                config: Box::new(config),
                code,
                tags,
                code_signing,
                revision_id,
                at,
            }),
            ControlRequest::UpdateFunctionCode {
                account,
                name,
                code,
                architectures,
                revision_id: expected_revision,
                dry_run: _,
            } => Some(Command::UpdateFunctionCode {
                account,
                name,
                code,
                architectures,
                expected_revision,
                revision_id,
                at,
            }),
            ControlRequest::UpdateFunctionConfiguration {
                account,
                name,
                patch,
                revision_id: expected_revision,
            } => Some(Command::UpdateFunctionConfiguration {
                account,
                name,
                patch: Box::new(patch),
                expected_revision,
                revision_id,
                at,
            }),
            ControlRequest::SetReservedConcurrency {
                account,
                name,
                reserved,
            } => Some(Command::SetReservedConcurrency {
                account,
                name,
                reserved,
                revision_id,
            }),
            _ => None,
        }
    }
}

/// Whether a secret of a document would reach the log in plaintext.
fn has_plain_secret(request: &ControlRequest) -> bool {
    let (ControlRequest::Transact { transaction }
    | ControlRequest::WithDocuments { transaction, .. }) = request
    else {
        return false;
    };
    let mut contents = transaction
        .writes
        .iter()
        .filter_map(|write| write.content.as_ref());
    contents.any(|content| matches!(content.secret, Some(Secret::Plain(_))))
}

/// Digests of the blobs that a command references: those of code, of layers and of documents.
fn referenced_blobs(command: &Command) -> Vec<Digest> {
    let stored = |codes: &mut dyn Iterator<Item = &CodeRef>| {
        // Skip container images: they stay in their registry, not in the blob store. A worker finds
        // out later whether the image exists.
        let archives = codes.filter(|code| code.image.is_none());
        archives.map(|code| code.digest).collect()
    };
    let of_documents = |transaction: &Transaction| -> Vec<Digest> {
        let contents = transaction
            .writes
            .iter()
            .filter_map(|write| write.content.as_ref());
        let blobs = contents.flat_map(|content| &content.blobs);
        blobs.map(|blob| blob.digest).collect()
    };
    match command {
        Command::CreateFunction { config, code, .. } => {
            stored(&mut std::iter::once(code).chain(&config.layer_contents))
        }
        Command::UpdateFunctionCode { code, .. } => stored(&mut std::iter::once(code)),
        Command::UpdateFunctionConfiguration { patch, .. } => {
            stored(&mut patch.layers.iter().flat_map(|layers| &layers.contents))
        }
        Command::ThenPublish { first, .. } => referenced_blobs(first),
        Command::Transact { transaction } => of_documents(transaction),
        Command::WithDocuments { first, transaction } => {
            let mut named = referenced_blobs(first);
            named.extend(of_documents(transaction));
            named
        }
        _ => Vec::new(),
    }
}

/// Executes a read and returns its response.
fn execute_read(state: &State, request: &ControlRequest) -> Result<ControlReply> {
    match request {
        ControlRequest::GetFunction { account, name } => {
            let function = state.functions.find(&state.region, account, name)?;
            Ok(ControlReply::Function(Box::new(function.clone())))
        }
        ControlRequest::ListFunctions {
            account,
            after,
            limit,
        } => {
            let limit = (*limit).clamp(1, PAGE_MAX);
            let mut page = PageBudget::new();
            let fits = |function: &Function| page.try_add(function);
            let (functions, more) = state.functions.page(account, after.as_ref(), limit, fits);
            Ok(ControlReply::Functions { functions, more })
        }
        ControlRequest::ListDependents {
            account,
            arn,
            after,
            limit,
        } => {
            let (versions, more) = state.list_dependents(account, arn, after.as_ref(), *limit);
            Ok(ControlReply::Dependents { versions, more })
        }
        ControlRequest::GetAccount { account } => Ok(ControlReply::Account(state.account(account))),
        ControlRequest::UpdateFunctionCode {
            account,
            name,
            code,
            architectures,
            revision_id,
            dry_run: _,
        } => {
            let expected = revision_id.as_deref();
            dry_run(state, account, name, code, architectures.as_ref(), expected)
        }
        ControlRequest::CreateFunction { .. }
        | ControlRequest::UpdateFunctionConfiguration { .. }
        | ControlRequest::DeleteFunction { .. }
        | ControlRequest::SetReservedConcurrency { .. }
        | ControlRequest::TagFunction { .. }
        | ControlRequest::ThenPublish { .. }
        | ControlRequest::ChangeVersions { .. }
        | ControlRequest::ChangeAttached { .. }
        | ControlRequest::Transact { .. }
        | ControlRequest::WithDocuments { .. }
        | ControlRequest::QueryDocuments { .. }
        | ControlRequest::PlaceFunctions { .. }
        | ControlRequest::GetProvisioned { .. }
        | ControlRequest::ListUnbackedReservations { .. }
        | ControlRequest::ClusterStatus => Err(Error::new(
            ErrorCode::Internal,
            "a write operation was handled as a read",
        )),
    }
}

/// Validates a code update without applying it. AWS on `DryRun`: "Set to true to validate the
/// request parameters and access permissions without modifying the function code."
fn dry_run(
    state: &State,
    account: &AccountId,
    name: &FunctionName,
    code: &CodeRef,
    architectures: Option<&Vec<String>>,
    expected: Option<&str>,
) -> Result<ControlReply> {
    let function = state.check_code_update(account, name, code, expected)?;
    let mut function: Function = function.clone();
    function.latest.code = code.clone();
    if let Some(architectures) = architectures {
        function
            .latest
            .config
            .architectures
            .clone_from(architectures);
    }
    Ok(ControlReply::Function(Box::new(function)))
}

fn propose_error(error: &ProposeError) -> Error {
    match error {
        ProposeError::TooLarge { bytes, .. } => Error::new(
            ErrorCode::RequestTooLarge,
            format!(
                "The stored form of this change is {bytes} bytes; it must be smaller than {} bytes",
                limits::COMMAND_MAX_BYTES
            ),
        ),
        // These errors are transient, so gateways retry. That includes `Level`, because a new
        // cluster agrees on its command level within a moment.
        ProposeError::Level { .. } => {
            Error::new(ErrorCode::Unavailable, error.to_string()).with_reason(UPGRADE_PENDING)
        }
        ProposeError::NotLeader { .. } | ProposeError::Unavailable(_) => {
            Error::new(ErrorCode::Unavailable, error.to_string()).with_reason(NOT_DONE)
        }
        ProposeError::OutcomeUnknown(_) => Error::new(ErrorCode::Unavailable, error.to_string()),
    }
}

fn read_error(error: &ReadError) -> Error {
    Error::new(ErrorCode::Unavailable, error.to_string())
}
