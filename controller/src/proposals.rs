//! The single path by which all proposers add commands to the log. A command that some controller
//! could not read is rejected here, before it has any effect.

use bytes::Bytes;

use crate::machine::{self, ReplicatedState};
use crate::raft::{Consensus, ProposeError};
use crate::state::command::Command;
use crate::state::reply::Reply;

impl Consensus<ReplicatedState> {
    /// Encodes a command for the log. Fails if some controller runs a release that cannot read the
    /// command.
    pub(crate) fn admit(&self, command: &Command) -> Result<Bytes, ProposeError> {
        let (needed, agreed) = (command.since_level(), self.level());
        if needed > agreed {
            return Err(ProposeError::Level { needed, agreed });
        }
        Ok(machine::encode(command))
    }

    /// Commits a command and returns its reply.
    pub(crate) async fn commit(&self, command: &Command) -> Result<Reply, ProposeError> {
        let bytes = self.admit(command)?;
        decode_reply(&self.propose(bytes).await?.reply)
    }

    /// Does the same as [`Consensus::commit`], for a command that may be proposed again when its
    /// outcome is unknown.
    pub(crate) async fn commit_idempotent(&self, command: &Command) -> Result<Reply, ProposeError> {
        let bytes = self.admit(command)?;
        decode_reply(&self.propose_idempotent(bytes).await?.reply)
    }
}

/// Decodes the state machine's reply.
pub(crate) fn decode_reply(reply: &[u8]) -> Result<Reply, ProposeError> {
    machine::decode(reply).map_err(|error| {
        ProposeError::OutcomeUnknown(format!("the leader's response cannot be read: {error}"))
    })
}
