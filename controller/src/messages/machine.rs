//! The Raft state machine of one group of the message log. The messages follow the rules in
//! `hearth_core::messages`, and are in a database on disk (ADR 50).
//!
//! A Raft snapshot of the group is only a checkpoint: it syncs the database, and records its applied
//! index. The database may be ahead of the newest snapshot, and ignores commands that it has.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{io, mem};

use bytes::Bytes;
use hearth_core::error::{Error, ErrorCode};
use hearth_core::messages::{Command, Message, MessageGroupState, Reply};
use hearth_proto::internal::v1 as pb;
use prost::Message as _;
use tokio::sync::watch;

use super::retry_elsewhere_error;
use super::store::{DiskStore, FailureSignal};
use super::transfer::{Generation, StateDirectory, StateExport, StateImport};
use crate::raft::storage::Storage;
use crate::raft::{
    CommittedCommand, Consensus, Machine, ProposeError, RestoreError, StateInstaller, StateSink,
    StateStream, WriteSnapshot,
};

/// The level that adds batches and `Command::Receive`.
const BATCH_LEVEL: u32 = 2;
/// The newest format of snapshots. A state has it from its first batch on, because an earlier release
/// would give its next message a number that is in use.
const FORMAT: u32 = 2;

/// Commands with their payloads, which are one entry of the log.
pub(super) type CommandBatch = Vec<(Command, Bytes)>;

/// The outcome of a [`CommandBatch`].
#[derive(Debug)]
pub(super) struct CommittedBatch {
    /// The index of the entry.
    pub(super) index: u64,
    /// The position of the first command. The others follow it.
    pub(super) first: u64,
    /// One for each command.
    pub(super) replies: Vec<Reply>,
}

/// The Raft state machine of one group of the message log.
#[derive(derive_more::Debug)]
#[debug("MessageMachine {{ .. }}")]
pub(crate) struct MessageMachine {
    state: DiskState,
    /// The applied index of the snapshot that is being restored.
    restoring: Option<u64>,
    /// Total size of the log records applied since this controller started, bytes.
    brought: u64,
    broken: FailureSignal,
}

/// The messages in one database.
struct DiskState {
    group: MessageGroupState<DiskStore>,
    generation: Arc<Generation>,
}

impl DiskState {
    fn open(generation: Generation, broken: &FailureSignal) -> io::Result<Self> {
        let store = DiskStore::open(Arc::clone(&generation.engine), Arc::clone(broken))?;
        Ok(Self {
            group: MessageGroupState::open(store),
            generation: Arc::new(generation),
        })
    }

    fn applied(&self) -> u64 {
        self.group.store().applied()
    }
}

/// Returns the body of a snapshot, for a database that is durable up to the entry `applied`.
pub(super) fn checkpoint(applied: u64, position: Option<u64>) -> Vec<u8> {
    let snapshot = pb::MessageLogSnapshot {
        format_version: position.map_or(1, |_| FORMAT),
        applied,
    };
    snapshot.encode_to_vec()
}

/// The receiver of another controller's state.
struct PeerState {
    directory: Arc<StateDirectory>,
    import: Option<StateImport>,
    broken: FailureSignal,
}

impl StateSink<MessageMachine> for PeerState {
    fn write(&mut self, frame: &[u8]) -> io::Result<()> {
        match &mut self.import {
            Some(import) => import.write(frame),
            None => self
                .import
                .insert(StateImport::new(&self.directory)?)
                .write(frame),
        }
    }

    fn finish(self: Box<Self>) -> io::Result<StateInstaller<MessageMachine>> {
        let import = self.import.ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut state = DiskState::open(import.finish()?, &self.broken)?;
        Ok(Box::new(move |machine: &mut MessageMachine| {
            if let Err(error) = machine.advance_to(&mut state) {
                let reason = format!("the messages of a peer cannot be stored: {error}");
                machine.broken.send_replace(Some(reason));
            }
        }))
    }
}

fn json(command: &Command) -> Bytes {
    let mut text = Vec::with_capacity(512);
    serde_json::to_writer(&mut text, command).expect("commands have no failing serializers");
    text.into()
}

/// Encodes commands for the log. Without `is_batch` there is one, in the form of level 1.
fn record(commands: &[(Command, Bytes)], is_batch: bool) -> Bytes {
    let mut record = pb::MessageLogRecord::default();
    match commands {
        [(command, payload)] if !is_batch => {
            (record.command, record.payload) = (json(command), payload.clone());
        }
        _ => {
            let encode = |(command, payload): &(Command, Bytes)| pb::MessageLogCommand {
                command: json(command),
                payload: payload.clone(),
            };
            record.batch = commands.iter().map(encode).collect();
        }
    }
    record.encode_to_vec().into()
}

/// The content of an entry of the log.
enum LogRecord {
    Single(Box<Command>, Bytes),
    Batch(CommandBatch),
}

fn read(record: &[u8]) -> Result<LogRecord, String> {
    // The fields are slices of this one copy.
    let record = Bytes::copy_from_slice(record);
    let record = pb::MessageLogRecord::decode(record).map_err(|error| error.to_string())?;
    let parse = |json: &[u8]| serde_json::from_slice(json).map_err(|error| error.to_string());
    if record.batch.is_empty() {
        let command = Box::new(parse(&record.command)?);
        return Ok(LogRecord::Single(command, record.payload));
    }
    let commands = record.batch.into_iter();
    let commands = commands.map(|one| Ok((parse(&one.command)?, one.payload)));
    commands.collect::<Result<_, _>>().map(LogRecord::Batch)
}

impl MessageMachine {
    /// Opens the state of the group whose directory is `dir`. Blocks.
    pub(crate) fn open(storage: Arc<dyn Storage>, dir: &Path) -> io::Result<Self> {
        let broken = FailureSignal::default();
        Ok(Self {
            state: DiskState::open(StateDirectory::open(storage, dir)?, &broken)?,
            restoring: None,
            brought: 0,
            broken,
        })
    }

    /// Returns the state of the group's messages.
    pub(crate) fn group(&self) -> &MessageGroupState<DiskStore> {
        &self.state.group
    }

    /// Returns a position that no applied command exceeds, and that all later commands do.
    pub(super) fn last_position(&self) -> u64 {
        let store = self.group().store();
        store.position().unwrap_or_else(|| store.applied())
    }

    /// Returns a message with its payload.
    pub(super) fn message(&self, number: u64) -> Option<(Message, Bytes)> {
        let group = self.group();
        Some((group.message(number)?, group.payload(number)?.into()))
    }

    /// Begins an export of the state as it is now. It copies nothing until its frames are read.
    pub(crate) fn begin_export(&self) -> io::Result<StateExport> {
        let flushed = self.group().store().flush();
        flushed.ok_or_else(|| io::Error::other("the store of messages has failed"))?;
        Ok(StateExport::new(Arc::clone(&self.state.generation)))
    }

    /// Whether an export is running.
    pub(super) fn is_exporting(&self) -> bool {
        Arc::strong_count(&self.state.generation) > 1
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

    /// Swaps a durable state in, if it is ahead of the current one.
    fn advance_to(&mut self, state: &mut DiskState) -> io::Result<()> {
        if state.applied() > self.state.applied() {
            state.generation.set_current()?;
            mem::swap(&mut self.state, state);
        }
        Ok(())
    }
}

impl Machine for MessageMachine {
    const LEVEL: u32 = BATCH_LEVEL;
    const IS_ON_DISK: bool = true;

    fn proven_level(&self) -> u32 {
        self.group().store().position().map_or(0, |_| BATCH_LEVEL)
    }

    fn apply(&mut self, index: u64, record: &[u8]) -> Vec<u8> {
        self.brought = self.brought.saturating_add(record.len() as u64);
        if index <= self.state.applied() {
            return Vec::new();
        }
        let last = self.group().store().position();
        let first = last.map_or(index, |last| index.max(last + 1));
        let (replies, position) = match read(record) {
            Ok(LogRecord::Single(command, payload)) => {
                let reply = self.state.group.apply(first, *command, &payload);
                (vec![reply], last.map(|_| first))
            }
            Ok(LogRecord::Batch(commands)) => {
                let last = first + commands.len() as u64 - 1;
                (self.state.group.apply_all(first, commands), Some(last))
            }
            Err(error) => {
                let reason = format!(
                    "record {index} of the message log is of a later release, upgrade this controller: {error}"
                );
                tracing::error!(index, reason, "a record cannot be read");
                self.broken.send_replace(Some(reason));
                return Vec::new();
            }
        };
        self.group().store().complete(index, position);
        if self.broken.borrow().is_some() {
            return Vec::new();
        }
        // Before the first batch, a controller of level 1 may have proposed the command.
        let reply = match position {
            Some(_) => serde_json::to_vec(&(first, replies)),
            None => serde_json::to_vec(&replies[0]),
        };
        reply.expect("replies have no failing serializers")
    }

    fn snapshot(&self) -> Vec<u8> {
        self.freeze()()
    }

    fn freeze(&self) -> WriteSnapshot {
        let (engine, applied) = (self.group().store().flush(), self.state.applied());
        let position = self.group().store().position();
        Box::new(move || {
            // A panic stops Raft. It must not purge its log up to a state that is not durable.
            let engine = engine.expect("the store of messages works");
            engine.sync().expect("the store of messages can be synced");
            checkpoint(applied, position)
        })
    }

    fn thaw(bytes: &[u8]) -> Result<StateInstaller<Self>, RestoreError> {
        let stored = pb::MessageLogSnapshot::decode(bytes);
        let stored = stored.map_err(|error| RestoreError(error.to_string()))?;
        if !(1..=FORMAT).contains(&stored.format_version) {
            let found = stored.format_version;
            let text = format!(
                "it has format {found}, but this release supports only formats up to {FORMAT}"
            );
            return Err(RestoreError(text));
        }
        Ok(Box::new(move |machine: &mut Self| {
            machine.restoring = Some(stored.applied);
        }))
    }

    fn after_restore(&mut self) -> Result<(), RestoreError> {
        let failed = |error: io::Error| RestoreError(error.to_string());
        let Some(needed) = self.restoring.take() else {
            return Ok(());
        };
        let applied = self.state.applied();
        if applied < needed {
            return Err(RestoreError(format!(
                "the store of messages has only the commands up to {applied}; move the data directory aside and let this controller rejoin under a new node id"
            )));
        }
        // Sync here too, because the state may have reached the snapshot by applying commands.
        let engine = self.group().store().flush();
        let engine = engine.ok_or_else(|| RestoreError("the store has failed".to_owned()))?;
        engine.sync().map_err(failed)
    }

    fn export(&self) -> Option<StateStream> {
        let bytes = self.group().totals().bytes;
        Some(match self.begin_export() {
            Ok(export) => StateStream {
                bytes,
                frames: Box::new(export),
            },
            Err(error) => StateStream {
                bytes,
                frames: Box::new(std::iter::once(Err(error))),
            },
        })
    }

    fn import(&self) -> Option<Box<dyn StateSink<Self>>> {
        Some(Box::new(PeerState {
            directory: self.state.generation.directory(),
            import: None,
            broken: Arc::clone(&self.broken),
        }))
    }
}

impl Consensus<MessageMachine> {
    /// Whether all members can read batches and `Command::Receive`.
    pub(super) fn accepts_batches(&self) -> bool {
        self.level() >= BATCH_LEVEL
    }

    /// Commits a command, and returns its position and its reply. If the outcome is unknown, the
    /// command is proposed again. That is safe because a repeated message is stored only once, and
    /// a state change is applied only once per lease.
    pub(super) async fn commit(
        &self,
        command: Command,
        payload: Bytes,
    ) -> Result<(u64, Reply), Error> {
        let proposed = self.propose_idempotent(record(&[(command, payload)], false));
        let mut committed = decode_reply(proposed.await, 1)?;
        Ok((committed.first, committed.replies.swap_remove(0)))
    }

    /// Commits a batch as [`Self::commit`] does a command. The group must accept batches.
    pub(super) async fn commit_all(&self, batch: CommandBatch) -> Result<CommittedBatch, Error> {
        let proposed = self.propose_idempotent(record(&batch, true));
        decode_reply(proposed.await, batch.len())
    }

    /// Commits state changes (steps) of messages. Returns the position, and whether each change
    /// was applied.
    pub(super) async fn change(&self, command: Command) -> Result<(u64, Vec<bool>), Error> {
        match self.commit(command, Bytes::new()).await? {
            (position, Reply::Changed(taken)) => Ok((position, taken)),
            (_, other) => {
                let text = format!("the message log responded with {other:?}");
                Err(Error::new(ErrorCode::Internal, text))
            }
        }
    }

    /// Commits commands that lease messages: one `Change`, or a batch with a `Receive`. It waits for
    /// the outcome for at most `timeout`, which may be longer than the request timeout. A `Receive`
    /// that is proposed twice also leases other messages, which then wait for the end of that lease.
    pub(super) async fn commit_leases(
        &self,
        commands: &[(Command, Bytes)],
        timeout: Duration,
    ) -> Result<CommittedBatch, Error> {
        let is_batch = !matches!(commands, [(Command::Change { .. }, _)]);
        let proposed = self.propose_idempotent_within(record(commands, is_batch), timeout);
        decode_reply(proposed.await, commands.len())
    }
}

/// Reads the reply to an entry with `count` commands.
fn decode_reply(
    proposed: Result<CommittedCommand, ProposeError>,
    count: usize,
) -> Result<CommittedBatch, Error> {
    let CommittedCommand { index, reply } = proposed.map_err(|error| propose_error(&error))?;
    let unreadable = |reason: &dyn std::fmt::Display| {
        let text = format!("the message log's response cannot be read: {reason}");
        Error::new(ErrorCode::Unavailable, text)
    };
    let decoded: Result<(u64, Vec<Reply>), _> = match reply.first() {
        Some(b'[') => serde_json::from_slice(&reply),
        _ => serde_json::from_slice(&reply).map(|only| (index, vec![only])),
    };
    let (first, replies) = decoded.map_err(|error| unreadable(&error))?;
    if replies.len() != count {
        return Err(unreadable(&"it has another number of replies"));
    }
    Ok(CommittedBatch {
        index,
        first,
        replies,
    })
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
    use hearth_core::messages::MessageFilter;

    use super::*;
    use crate::raft::storage::MachineStorage;

    const GOLDEN: &str = include_str!("golden/state.json");

    fn open(dir: &Path) -> MessageMachine {
        MessageMachine::open(Arc::new(MachineStorage), dir).unwrap()
    }

    fn assert_golden(machine: &MessageMachine) {
        let all = machine.group().list(&MessageFilter::default(), 99);
        assert_eq!(serde_json::to_string_pretty(&all).unwrap(), GOLDEN.trim());
        assert_eq!(machine.message(1).unwrap().1, "payload of waits");
    }

    /// Applies the commands of the golden log, one per line, to a new machine.
    fn replayed(dir: &Path) -> MessageMachine {
        #[derive(serde::Deserialize)]
        struct GoldenLine {
            index: u64,
            command: serde_json::Value,
            payload: Option<String>,
            reply: serde_json::Value,
        }
        let mut machine = open(dir);
        for line in include_str!("golden/log.jsonl").lines() {
            let line: GoldenLine = serde_json::from_str(line).unwrap();
            let record = pb::MessageLogRecord {
                command: line.command.to_string().into(),
                payload: line.payload.unwrap_or_default().into(),
                batch: Vec::new(),
            };
            let reply = machine.apply(line.index, &record.encode_to_vec());
            let reply: serde_json::Value = serde_json::from_slice(&reply).unwrap();
            assert_eq!(reply, line.reply, "{}", line.index);
        }
        machine
    }

    #[test]
    fn a_restart_has_the_state_of_the_checkpoint_and_ignores_its_commands() {
        let dir = tempfile::tempdir().unwrap();
        let machine = replayed(dir.path());
        assert_golden(&machine);
        assert!(machine.message(4).is_none(), "a success has no payload");
        let snapshot = machine.snapshot();
        drop(machine);
        let mut machine = open(dir.path());
        machine.restore(&snapshot).unwrap();
        machine.after_restore().unwrap();
        assert!(machine.apply(1, b"not read").is_empty());
        assert!(machine.broken.borrow().is_none());
        assert_golden(&machine);

        let mut empty = open(&dir.path().join("lost"));
        empty.restore(&snapshot).unwrap();
        assert!(empty.after_restore().is_err());
    }

    /// Applies the entries of `golden/batches.jsonl`, which continue the golden log.
    fn apply_golden_batches(machine: &mut MessageMachine) {
        #[derive(serde::Deserialize)]
        struct GoldenEntry {
            index: u64,
            commands: Vec<Command>,
            is_batch: bool,
            reply: serde_json::Value,
        }
        for line in include_str!("golden/batches.jsonl").lines() {
            let entry: GoldenEntry = serde_json::from_str(line).unwrap();
            let commands = entry.commands.into_iter().map(|one| (one, "body".into()));
            let record = record(&Vec::from_iter(commands), entry.is_batch);
            let reply = machine.apply(entry.index, &record);
            let reply: serde_json::Value = serde_json::from_slice(&reply).unwrap();
            assert_eq!(reply, entry.reply, "{}", entry.index);
        }
    }

    #[test]
    fn positions_stay_unique_after_batches_a_restart_and_a_transfer() {
        let dir = tempfile::tempdir().unwrap();
        let format = |snapshot: &[u8]| {
            pb::MessageLogSnapshot::decode(snapshot)
                .unwrap()
                .format_version
        };
        let mut machine = replayed(dir.path());
        assert_eq!(
            (machine.proven_level(), format(&machine.snapshot())),
            (0, 1)
        );
        apply_golden_batches(&mut machine);
        assert_eq!(format(&machine.snapshot()), 2);
        drop(machine);

        let restarted = open(dir.path());
        let mut peer = open(&dir.path().join("peer"));
        let mut sink = peer.import().unwrap();
        for frame in restarted.export().unwrap().frames {
            sink.write(&frame.unwrap()).unwrap();
        }
        sink.finish().unwrap()(&mut peer);
        for mut machine in [restarted, peer] {
            assert_eq!((machine.proven_level(), machine.last_position()), (2, 106));
            let (changes, now) = (Vec::new(), hearth_core::ids::UnixMs(0));
            let nothing = record(&[(Command::Change { changes, now }, Bytes::new())], false);
            assert_eq!(machine.apply(103, &nothing), br#"[107,[{"Changed":[]}]]"#);
            assert_eq!(machine.apply(200, &nothing), br#"[200,[{"Changed":[]}]]"#);
        }
    }

    #[test]
    fn only_a_complete_stream_replaces_the_state() {
        let dir = tempfile::tempdir().unwrap();
        let source = replayed(&dir.path().join("source"));
        let frames: Vec<_> = source
            .export()
            .unwrap()
            .frames
            .map(Result::unwrap)
            .collect();
        let mut machine = open(dir.path());
        let receive = |frames: &[Vec<u8>]| {
            let mut sink = machine.import().unwrap();
            frames.iter().try_for_each(|frame| sink.write(frame))?;
            sink.finish()
        };
        assert!(receive(&frames[..1]).is_err());
        assert!(receive(&frames[1..]).is_err());
        let mut install = receive(&frames).unwrap();
        install(&mut machine);
        drop((install, machine));
        assert_golden(&open(dir.path()));
    }

    #[test]
    fn a_record_or_a_snapshot_of_a_later_release_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = open(dir.path());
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
