//! An in-memory message log with the same rules as the controllers' log.

use async_trait::async_trait;
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::ids::{NodeId, UnixMs};
use hearth_core::limits::MESSAGE_CHANGES_MAX;
use hearth_core::messages::{
    Command, GroupCapacity, LeaseFilter, Message, MessageChange, MessageFilter, MessageGroupState,
    MessageOutcome, MessagePhase, MessageStep, NewMessage, QueueCounts, QueueMessageOptions, Reply,
    RoundRobin, Target,
};
use parking_lot::{Mutex, MutexGuard};

use crate::messages::{
    LeaseRequest, LeaseSource, MessageOptions, Messages, OutgoingMessage, QueueLease, SendReceipt,
};
use crate::{InMemoryPlatform, Platform as _};

/// The in-memory message log. Unlike the controllers' log, it has only one group.
#[derive(Debug, Default)]
pub(crate) struct InMemoryMessageLog(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    group: MessageGroupState,
    order: RoundRobin,
    /// The number of commands applied to the log so far.
    index: u64,
}

impl State {
    fn apply(&mut self, command: Command, payload: &[u8]) -> Reply {
        self.index += 1;
        self.group.apply(self.index, command, payload)
    }
}

impl InMemoryMessageLog {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

fn millis(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl InMemoryPlatform {
    fn keep(
        &self,
        message: OutgoingMessage,
        options: Option<MessageOptions>,
    ) -> Result<SendReceipt> {
        self.begin_call()?;
        let now = UnixMs(self.unix_ms());
        let queue_options = options.map(|options| {
            QueueMessageOptions::new(now, millis(options.keep), options.group, options.unique)
        });
        let id = message.id.clone();
        let command = Command::Append {
            message: NewMessage {
                id: message.id,
                target: message.target,
                details: message.details,
                payload_bytes: u32::try_from(message.payload.len()).unwrap_or(u32::MAX),
                due: UnixMs(now.0.saturating_add(millis(message.delay))),
                queue_options,
            },
            room: GroupCapacity {
                messages: u32::MAX,
                bytes: u64::MAX,
            },
            now,
        };
        let mut state = self.log.state();
        match state.apply(command, &message.payload) {
            Reply::Refused(rejection) => Err(rejection.to_error()),
            Reply::Duplicate { id, number } => Ok(SendReceipt { id, number }),
            Reply::Kept | Reply::Changed(_) | Reply::Leased(_) | Reply::TooLarge => {
                let number = state.group.get(&id).map_or(state.index, |one| one.number);
                Ok(SendReceipt { id, number })
            }
        }
    }

    fn changed(&self, changes: Vec<MessageChange>) -> Result<Vec<bool>> {
        let now = UnixMs(self.unix_ms());
        match self
            .log
            .state()
            .apply(Command::Change { changes, now }, &[])
        {
            Reply::Changed(taken) => Ok(taken),
            other => {
                let text = format!("the log responded with {other:?}");
                Err(Error::new(ErrorCode::Internal, text))
            }
        }
    }
}

impl InMemoryPlatform {
    /// Empties the message log, as a restore from a backup without messages does.
    pub fn lose_messages(&self) {
        *self.log.state() = State::default();
    }

    /// Redrives all failed messages, as an operator does. Returns the reasons for their failures.
    pub fn redrive(&self) -> Vec<String> {
        let selection = MessageFilter {
            failed: true,
            ..MessageFilter::default()
        };
        let failed = self.log.state().group.list(&selection, usize::MAX);
        let changes = failed.iter().map(|message| MessageChange {
            lease: message.lease_id(),
            step: MessageStep::Redrive,
        });
        self.changed(changes.collect())
            .expect("the log is in memory");
        let reasons = failed
            .into_iter()
            .filter_map(|message| match message.phase {
                MessagePhase::Settled {
                    end: MessageOutcome::Delivered(reason),
                    ..
                } => Some(reason),
                _ => None,
            });
        reasons.collect()
    }
}

#[async_trait]
impl Messages for InMemoryPlatform {
    async fn groups(&self) -> Result<u32> {
        Ok(1)
    }

    async fn append(&self, message: OutgoingMessage) -> Result<()> {
        self.keep(message, None).map(drop)
    }

    async fn send(&self, message: OutgoingMessage, options: MessageOptions) -> Result<SendReceipt> {
        self.keep(message, Some(options))
    }

    async fn count(&self, target: &Target) -> Result<QueueCounts> {
        self.begin_call()?;
        let now = UnixMs(self.unix_ms());
        Ok(self.log.state().group.counts(target, now))
    }

    async fn purge(&self, target: &Target) -> Result<()> {
        self.begin_call()?;
        let state = self.log.state();
        let all = state.group.open_messages_for(target, u64::MAX, usize::MAX);
        let changes = all.into_iter().map(|message| MessageChange {
            lease: message.lease_id(),
            step: MessageStep::Delete { in_time: false },
        });
        let changes = changes.collect();
        drop(state);
        self.changed(changes).map(drop)
    }

    /// Returns the messages that are due now, without waiting.
    async fn lease(&self, requested: LeaseRequest) -> Result<Vec<QueueLease>> {
        self.begin_call()?;
        let now = UnixMs(self.unix_ms());
        let mut want = LeaseFilter {
            count: usize::try_from(requested.count).unwrap_or(usize::MAX),
            ..LeaseFilter::default()
        };
        match requested.from {
            LeaseSource::Group { kind, skip, .. } => (want.kind, want.skip) = (kind, skip),
            LeaseSource::Target(target) => want.only = Some(target),
        }
        let mut state = self.log.state();
        let changes = state.group.expired(usize::MAX, now);
        state.apply(Command::Change { changes, now }, &[]);
        let State { group, order, .. } = &mut *state;
        let chosen = order.choose(group, &want, now);
        let chosen: Vec<_> = chosen.iter().map(Message::lease_id).collect();
        let step = MessageStep::Lease {
            holder: NodeId(1),
            until: UnixMs(now.0.saturating_add(millis(requested.lease))),
        };
        let changes = chosen.iter().map(|lease| MessageChange {
            lease: *lease,
            step: step.clone(),
        });
        let changes = changes.collect();
        state.apply(Command::Change { changes, now }, &[]);
        let leased = chosen.iter().filter_map(|lease| {
            Some(QueueLease {
                group: 0,
                message: state.group.message(lease.number)?,
                payload: state.group.payload(lease.number)?.into(),
            })
        });
        Ok(leased.collect())
    }

    async fn change(&self, _: u32, changes: &[MessageChange]) -> Result<Vec<bool>> {
        self.begin_call()?;
        if changes.len() > MESSAGE_CHANGES_MAX {
            let text = format!("more than {MESSAGE_CHANGES_MAX} at once");
            return Err(Error::invalid(text));
        }
        self.changed(changes.to_vec())
    }
}
