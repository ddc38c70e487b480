//! Event source mappings. This module reads the messages of a source and passes them to the
//! function on the shared invoke path. It deletes them from a queue when the function has processed
//! them, and stores its position in a stream. `crate::mapping` has the rules of a mapping.
//!
//! - here: the mappings that this gateway must read, and a reader for each;
//! - `queue`: the reader of a queue (SQS);
//! - `stream`: the reader of a stream (DynamoDB Streams, Kinesis) or a topic (Apache Kafka);
//! - `rabbit`: the reader of a RabbitMQ queue;
//! - `brokers`: the operator's options for message brokers, and `access` the credentials for them;
//! - `positions`: the stored positions in streams, and results of connections;
//! - `receiver`: the function or the pipe that gets the events;
//! - `monitor`: the log lines and metrics of a reader;
//! - `polls`: the number of simultaneous receives of a reader;
//! - `count`: the number of batches of a mapping;
//! - `memory`: the memory budget of all readers.

mod access;
mod brokers;
mod count;
pub(crate) mod memory;
mod monitor;
mod polls;
mod positions;
mod queue;
#[cfg(feature = "brokers")]
mod rabbit;
mod receiver;
pub(crate) mod stream;
pub(crate) mod support;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearth_aws_client::{Service, ServiceError};
use hearth_core::ids::{AccountId, NodeId, UnixMs};
use hearth_core::source_assignment::reader;
use hearth_kit::{DocumentType, StoredDocument, WatchedDocument, WatchedKind};
use hearth_proto::internal::v1 as pb;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub use self::brokers::{BrokerOptions, Brokers, UnreadableSourceError};
use self::count::AsyncCounter;
use self::memory::BatchMemoryBudget;
use self::positions::PositionStore;
use self::receiver::EventReceiver;
pub use self::support::{PipeBatch, PipeBatchOutcome, SourceSupport};
use crate::events::{EventRunner, log_retry};
use crate::mapping::stream::ShardProgress;
use crate::mapping::{Filters, Mapping, Pipe, SourceKind};

/// The interval at which this gateway asks the controller leader for its assignment of mappings. If
/// the leader does not hear from a gateway for four intervals, it reassigns that gateway's
/// mappings.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for a controller's response. It is short enough to leave time for trying the next
/// controller.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The part of a mapping or pipe that its reader depends on. Other fields are omitted, so that
/// changing them does not restart the reader.
#[derive(Clone, Debug, PartialEq, Eq)]
struct EventSource {
    mapping: Arc<Mapping>,
    /// The pipe that receives the events. `None`: a function receives them.
    pipe: Option<Arc<Pipe>>,
}

impl EventSource {
    fn new(mapping: Mapping, pipe: Option<Pipe>) -> Self {
        let mapping = Arc::new(Mapping {
            last_modified: UnixMs(0),
            last_step: None,
            ..mapping
        });
        Self {
            mapping,
            pipe: pipe.map(Arc::new),
        }
    }
}

/// The view of an event source mapping that the gateway's mirror keeps.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
struct MirroredMapping(Mapping);

impl DocumentType for MirroredMapping {
    const KIND: &'static str = Mapping::KIND;
}

impl WatchedDocument for MirroredMapping {
    type View = EventSource;

    fn view(found: StoredDocument<Self>) -> EventSource {
        EventSource::new(found.value.0, None)
    }
}

/// The view of a pipe that the gateway's mirror keeps.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
struct MirroredPipe(Pipe);

impl DocumentType for MirroredPipe {
    const KIND: &'static str = Pipe::KIND;
}

impl WatchedDocument for MirroredPipe {
    type View = EventSource;

    fn view(found: StoredDocument<Self>) -> EventSource {
        let pipe = found.value.0;
        EventSource::new(pipe.source.clone(), Some(pipe))
    }
}

/// The kinds of documents that readers of event sources need.
pub fn watched_kinds() -> [WatchedKind; 2] {
    [
        WatchedKind::of::<MirroredMapping>(),
        WatchedKind::of::<MirroredPipe>(),
    ]
}

/// Returns the options for the broker that a mapping reads. There is none for queues and streams.
///
/// # Errors
/// This gateway cannot read the source.
pub(crate) fn broker(
    events: &EventRunner,
    account: &AccountId,
    mapping: &Mapping,
) -> Result<Option<BrokerOptions>, UnreadableSourceError> {
    if !Filters::from_fields(&mapping.members).are_valid() {
        return Err(UnreadableSourceError::Filter);
    }
    let service = match mapping.kind() {
        Ok(SourceKind::Sqs { .. }) => Service::Sqs,
        Ok(SourceKind::Kinesis) => Service::Kinesis,
        Ok(SourceKind::DynamoDb) => Service::DynamoDb,
        Ok(SourceKind::ManagedKafka | SourceKind::SelfManagedKafka | SourceKind::Mq) => {
            if cfg!(not(feature = "brokers")) {
                return Err(UnreadableSourceError::NotBuilt);
            }
            let support = events
                .support
                .get()
                .ok_or(UnreadableSourceError::Starting)?;
            return support.brokers().find(account, mapping).map(Some);
        }
        Ok(kind @ SourceKind::DocumentDb) => {
            return Err(UnreadableSourceError::NoReader(kind.name()));
        }
        Err(_) => return Err(UnreadableSourceError::NoReader("source of this kind")),
    };
    if events.services.has(service) {
        Ok(None)
    } else {
        Err(UnreadableSourceError::Service(
            ServiceError::NotConfigured { service },
        ))
    }
}

/// Reads event sources until `stop`. A draining gateway reads nothing.
pub(crate) async fn run(
    events: Arc<EventRunner>,
    stop: CancellationToken,
    shutdown_timeout: Duration,
) {
    let sources = [Service::Sqs, Service::DynamoDb, Service::Kinesis];
    if !sources.iter().any(|source| events.services.has(*source)) {
        // A gateway that can read no sources asks for no mappings.
        return;
    }
    let mut readers = Readers::default();
    loop {
        tokio::select! {
            () = stop.cancelled() => break,
            () = hearth_node::clock::tick(&events.functions.node_env.clock, REFRESH_INTERVAL) => {}
        }
        let leaves = events.drain.is_draining();
        match request_assignment(&events, leaves).await {
            Ok(reply) => readers.gateways = reply.gateways.into_iter().map(NodeId).collect(),
            // If the controllers do not respond, the readers continue with the last known
            // assignment.
            Err(status) => log_retry("the readers of event sources are not known yet", &status),
        }
        let event_source = if leaves {
            Vec::new()
        } else {
            readers.assigned_sources(&events)
        };
        readers.set_sources(&events, event_source);
    }
    readers.set_sources(&events, Vec::new());
    let last = async { while readers.tasks.join_next().await.is_some() {} };
    // Tell the leader that this gateway is leaving, so that other gateways take over its mappings
    // immediately.
    let ending = async { tokio::join!(request_assignment(&events, true), last) };
    // Harmless: readers that are too slow are stopped below, and their batches are read again.
    let _ = tokio::time::timeout(shutdown_timeout, ending).await;
    readers.tasks.shutdown().await;
}

async fn request_assignment(
    events: &EventRunner,
    leaves: bool,
) -> Result<pb::EventSourcesReply, Status> {
    let request = pb::EventSourcesRequest {
        node_id: events.functions.invoker.node_id().0,
        is_leaving: leaves,
    };
    events
        .controllers
        .poll_event_sources(request, REQUEST_TIMEOUT)
        .await
}

/// A reader and its source.
#[derive(Debug)]
struct Reader {
    source: (AccountId, Arc<EventSource>),
    stop: CancellationToken,
    /// The number of the mapping's running batches. A replacement reader shares this counter,
    /// because running batches are not aborted when a reader is replaced.
    slots: Arc<AsyncCounter>,
}

/// The readers of this gateway, by the ids of their mappings.
#[derive(Debug, Default)]
struct Readers {
    /// The gateways that read sources, as last reported by the leader.
    gateways: Vec<NodeId>,
    reading: BTreeMap<String, Reader>,
    tasks: JoinSet<()>,
    memory: Arc<BatchMemoryBudget>,
}

impl Readers {
    /// The sources that this gateway is to read.
    fn assigned_sources(&self, events: &EventRunner) -> Vec<(AccountId, Arc<EventSource>)> {
        let me = Some(events.functions.invoker.node_id());
        let mut all = events.mirror.all_accounts_documents::<MirroredMapping>();
        all.extend(events.mirror.all_accounts_documents::<MirroredPipe>());
        all.retain(|(account, source)| {
            let mapping = &source.mapping;
            mapping.enabled
                && reader(&self.gateways, &mapping.id) == me
                && events.mirror.is_account_active(account)
        });
        all
    }

    /// Starts and stops readers so that exactly these sources are read. A reader that has to stop
    /// finishes its current batches first.
    fn set_sources(
        &mut self,
        events: &Arc<EventRunner>,
        sources: Vec<(AccountId, Arc<EventSource>)>,
    ) {
        while self.tasks.try_join_next().is_some() {}
        let mut before = std::mem::take(&mut self.reading);
        for source in sources {
            let id = source.1.mapping.id.clone();
            let reader = match before.remove(&id) {
                Some(known) if known.source == source => known,
                Some(changed) => {
                    changed.stop.cancel();
                    self.begin(events, source.0, source.1, changed.slots)
                }
                None => self.begin(events, source.0, source.1, Arc::default()),
            };
            self.reading.insert(id, reader);
        }
        before.values().for_each(|removed| removed.stop.cancel());
    }

    fn begin(
        &mut self,
        events: &Arc<EventRunner>,
        account: AccountId,
        source: Arc<EventSource>,
        slots: Arc<AsyncCounter>,
    ) -> Reader {
        let stop = CancellationToken::new();
        let source = (account, source);
        let (account, event_source): (_, &EventSource) = (&source.0, &source.1);
        let broker = broker(events, account, &event_source.mapping);
        if let Err(reason) = &broker {
            let mapping = event_source.mapping.id.as_str();
            tracing::warn!(mapping, %reason, "an event source is not read");
        }
        let (events, account) = (Arc::clone(events), account.clone());
        let (memory, count) = (Arc::clone(&self.memory), Arc::clone(&slots));
        match (event_source.mapping.kind(), broker) {
            (Ok(SourceKind::Sqs { .. }), Ok(_)) => {
                let reader = queue::Reader::new(events, account, event_source, memory, count);
                self.tasks.spawn(reader.run(stop.clone()));
            }
            #[cfg(feature = "brokers")]
            (Ok(SourceKind::Mq), Ok(Some(broker))) => {
                let reader = rabbit::Reader::new(events, account, event_source, broker, memory);
                self.tasks.spawn(reader.run(count, stop.clone()));
            }
            (_, Ok(broker)) => {
                let reader = stream::Stream::new(events, account, event_source, broker, memory);
                self.tasks.spawn(reader.run(count, stop.clone()));
            }
            (_, Err(reason)) if event_source.pipe.is_some() => {
                let receiver = EventReceiver::new(account, event_source);
                let id = event_source.mapping.id.clone();
                self.tasks.spawn(async move {
                    let problem = ShardProgress::result(None, Some(reason.to_string()));
                    let positions = PositionStore {
                        events: &events,
                        receiver: &receiver,
                        mapping: &id,
                    };
                    positions.store_result(&mut None, problem).await;
                });
            }
            // Harmless: for a mapping, the API determines the reason itself when it describes it.
            (_, Err(_)) => {}
        }
        Reader {
            source,
            stop,
            slots,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::mapping::MappingRequestFields;

    fn mirrored(mapping: &Mapping) -> EventSource {
        MirroredMapping::view(StoredDocument {
            name: mapping.id.clone(),
            revision: 1,
            value: MirroredMapping(mapping.clone()),
            tags: BTreeMap::new(),
            secret: None,
        })
    }

    #[test]
    fn a_reader_is_replaced_for_what_it_reads_and_not_for_the_steps_of_an_update() {
        let mut fields = MappingRequestFields {
            source_arn: Some("arn:aws:sqs:eu-west-1:123456789012:q".to_owned()),
            ..MappingRequestFields::default()
        };
        let before = Mapping::new("id", &"f".parse().unwrap(), &fields, UnixMs(1)).unwrap();
        let same = before.updated(&fields, UnixMs(2)).unwrap();
        assert_eq!(mirrored(&before), mirrored(&same));
        fields.members.put("BatchSize", Some(3));
        let other = before.updated(&fields, UnixMs(2)).unwrap();
        assert_ne!(mirrored(&before), mirrored(&other));
    }
}
