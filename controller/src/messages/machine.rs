//! The Raft state machine of one group of the message log. It holds the messages, which follow the
//! rules in `hearth_core::messages`, and their payloads. Payloads stay in memory for as long as
//! they may be needed.

use std::collections::BTreeMap;

use bytes::Bytes;
use hearth_core::error::{Error, ErrorCode};
use hearth_core::messages::{Command, Message, MessageGroupState, Reply};
use hearth_proto::internal::v1 as pb;
use prost::Message as _;
use tokio::sync::watch;

use super::retry_elsewhere_error;
use crate::raft::{Consensus, Machine, ProposeError, RestoreError, StateInstaller, WriteSnapshot};

/// Format of the log and of snapshots. A snapshot of another format is rejected.
const FORMAT: u32 = 1;

/// The Raft state machine of one group of the message log.
#[derive(Debug, Default)]
pub(crate) struct MessageMachine {
    group: MessageGroupState,
    /// Payloads by the message's number.
    payloads: BTreeMap<u64, Bytes>,
    /// Total size of the log records applied since this controller started, bytes.
    brought: u64,
    /// Set to the reason when the state has missed a command and is no longer valid.
    broken: watch::Sender<Option<String>>,
}

/// Encodes a command for the log.
fn record(command: &Command, payload: Bytes) -> Bytes {
    let command = serde_json::to_vec(command).expect("commands have no failing serializers");
    let command = command.into();
    pb::MessageLogRecord { command, payload }
        .encode_to_vec()
        .into()
}

fn read(record: &[u8]) -> Result<(Command, Bytes), String> {
    let record = pb::MessageLogRecord::decode(record).map_err(|error| error.to_string())?;
    let command = serde_json::from_slice(&record.command).map_err(|error| error.to_string())?;
    Ok((command, record.payload))
}

impl MessageMachine {
    /// Returns the state of the group's messages, without their payloads.
    pub(crate) fn group(&self) -> &MessageGroupState {
        &self.group
    }

    /// Returns a message with its payload.
    pub(super) fn message(&self, number: u64) -> Option<(Message, Bytes)> {
        let message = self.group.message(number)?.clone();
        Some((message, self.payloads.get(&number)?.clone()))
    }

    /// Returns by how many bytes the log has grown since this controller started. Records of
    /// rejected commands count too.
    pub(super) fn appended_bytes(&self) -> u64 {
        self.brought
    }

    /// Returns a value that becomes `Some(reason)` when the state has missed a command: the process
    /// must then exit.
    pub(crate) fn watch_broken(&self) -> watch::Receiver<Option<String>> {
        self.broken.subscribe()
    }

    fn carry_out(&mut self, index: u64, command: Command, payload: Bytes) -> Reply {
        let changed: Vec<u64> = match &command {
            Command::Append { .. } => Vec::new(),
            Command::Change { changes, .. } => changes.iter().map(|c| c.lease.number).collect(),
        };
        let reply = self.group.apply(index, command);
        if self.group.message(index).is_some() {
            self.payloads.insert(index, payload);
        }
        for number in changed {
            let message = self.group.message(number);
            if !message.is_some_and(Message::needs_payload) {
                self.payloads.remove(&number);
            }
        }
        reply
    }
}

impl Machine for MessageMachine {
    fn apply(&mut self, index: u64, record: &[u8]) -> Vec<u8> {
        self.brought = self.brought.saturating_add(record.len() as u64);
        let reply = match read(record) {
            Ok((command, payload)) => self.carry_out(index, command, payload),
            Err(error) => {
                let reason = format!(
                    "record {index} of the message log is of a later release, upgrade this controller: {error}"
                );
                tracing::error!(index, reason, "a record cannot be read");
                self.broken.send_replace(Some(reason));
                return Vec::new();
            }
        };
        serde_json::to_vec(&reply).expect("replies have no failing serializers")
    }

    fn snapshot(&self) -> Vec<u8> {
        self.freeze()()
    }

    fn freeze(&self) -> WriteSnapshot {
        let (group, payloads) = (self.group.clone(), self.payloads.clone());
        Box::new(move || {
            let group = serde_json::to_vec(&group).expect("the state has no failing serializers");
            let payload = |(number, payload)| pb::MessagePayload { number, payload };
            pb::MessageLogSnapshot {
                format_version: FORMAT,
                group: group.into(),
                payloads: payloads.into_iter().map(payload).collect(),
            }
            .encode_to_vec()
        })
    }

    fn thaw(bytes: &[u8]) -> Result<StateInstaller<Self>, RestoreError> {
        let stored = pb::MessageLogSnapshot::decode(bytes);
        let stored = stored.map_err(|error| RestoreError(error.to_string()))?;
        if stored.format_version != FORMAT {
            let found = stored.format_version;
            let text = format!("it has format {found}, this release knows {FORMAT}");
            return Err(RestoreError(text));
        }
        let group = serde_json::from_slice(&stored.group);
        let mut group: MessageGroupState =
            group.map_err(|error| RestoreError(error.to_string()))?;
        let payloads = stored.payloads.into_iter();
        let mut payloads = payloads.map(|one| (one.number, one.payload)).collect();
        Ok(Box::new(move |machine: &mut Self| {
            std::mem::swap(&mut machine.group, &mut group);
            std::mem::swap(&mut machine.payloads, &mut payloads);
        }))
    }
}

impl Consensus<MessageMachine> {
    /// Commits a command, and returns its log index and its reply. If the outcome is unknown, the
    /// command is proposed again. That is safe because a repeated message is stored only once, and
    /// a state change is applied only once per lease.
    pub(super) async fn commit(
        &self,
        command: &Command,
        payload: Bytes,
    ) -> Result<(u64, Reply), Error> {
        let proposed = self.propose_idempotent(record(command, payload)).await;
        let proposed = proposed.map_err(|error| propose_error(&error))?;
        let reply = serde_json::from_slice(&proposed.reply).map_err(|error| {
            let text = format!("the message log's response cannot be read: {error}");
            Error::new(ErrorCode::Unavailable, text)
        })?;
        Ok((proposed.index, reply))
    }

    /// Commits state changes (steps) of messages. Returns the log index, and whether each change
    /// was applied.
    pub(super) async fn change(&self, command: Command) -> Result<(u64, Vec<bool>), Error> {
        match self.commit(&command, Bytes::new()).await? {
            (index, Reply::Changed(taken)) => Ok((index, taken)),
            (_, other) => {
                let text = format!("the message log responded with {other:?}");
                Err(Error::new(ErrorCode::Internal, text))
            }
        }
    }
}

fn propose_error(error: &ProposeError) -> Error {
    let text = error.to_string();
    match error {
        ProposeError::TooLarge { .. } => Error::new(ErrorCode::RequestTooLarge, text),
        ProposeError::Level { .. }
        | ProposeError::NotLeader { .. }
        | ProposeError::Unavailable(_) => retry_elsewhere_error(&text),
        ProposeError::OutcomeUnknown(_) => Error::new(ErrorCode::Unavailable, text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies the commands of the golden log, one per line, to a new machine.
    fn replayed() -> MessageMachine {
        #[derive(serde::Deserialize)]
        struct GoldenLine {
            index: u64,
            command: serde_json::Value,
            payload: Option<String>,
            reply: serde_json::Value,
        }
        let mut machine = MessageMachine::default();
        for line in include_str!("golden/log.jsonl").lines() {
            let line: GoldenLine = serde_json::from_str(line).unwrap();
            let record = pb::MessageLogRecord {
                command: line.command.to_string().into(),
                payload: line.payload.unwrap_or_default().into(),
            };
            let reply = machine.apply(line.index, &record.encode_to_vec());
            let reply: serde_json::Value = serde_json::from_slice(&reply).unwrap();
            assert_eq!(reply, line.reply, "{}", line.index);
        }
        machine
    }

    #[test]
    fn logs_and_snapshots_stay_readable() {
        let machine = replayed();
        let created = serde_json::to_string_pretty(machine.group()).unwrap();
        let golden = include_str!("golden/state.json");
        assert_eq!(created.trim(), golden.trim());
        let mut other = MessageMachine::default();
        other.restore(&machine.snapshot()).unwrap();
        assert_eq!(other.group, machine.group);
        assert_eq!(other.payloads, machine.payloads);
    }

    #[test]
    fn a_payload_stays_for_as_long_as_it_may_be_asked_for() {
        let machine = replayed();
        let with_payload = machine.group.messages();
        let with_payload = with_payload.filter(|one| machine.message(one.number).is_some());
        let ids: Vec<&str> = with_payload.map(|one| one.id.as_str()).collect();
        assert_eq!(ids, ["waits", "leased", "failed"], "not of a success");
        assert_eq!(machine.payloads.len(), ids.len());
        let (_, payload) = machine.message(1).unwrap();
        assert_eq!(payload, "payload of waits");
    }

    #[test]
    fn a_record_or_a_snapshot_of_a_later_release_is_rejected() {
        let mut machine = MessageMachine::default();
        let newer = pb::MessageLogSnapshot {
            format_version: FORMAT + 1,
            ..Default::default()
        };
        assert!(machine.restore(&newer.encode_to_vec()).is_err());
        let broken = machine.watch_broken();
        machine.apply(1, b"\x0a\x05\"New\"");
        assert!(broken.borrow().is_some());
    }
}
