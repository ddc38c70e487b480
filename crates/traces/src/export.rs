//! Sends sampled records to the operator's collector by OTLP/gRPC.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hearth_core::ids::AccountId;
use hearth_core::share::Share;
use hearth_kit::ArnScope;
use hearth_records::Record;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tracing::warn;

use crate::to_otlp;

const QUEUE_BYTES: usize = 32 << 20;
/// Collectors accept 4 MB by default, and a span can be several times as large as its document.
const BATCH_BYTES: usize = 512 << 10;
/// The estimated size of a record without its document.
const RECORD_BYTES: usize = 1 << 10;
const INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pauses between the attempts to send a batch, in seconds.
const RETRY_PAUSES: [u64; 4] = [1, 2, 4, 8];
/// The time for the last spans when the node stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Queue {
    records: VecDeque<(AccountId, Record)>,
    bytes: usize,
    shares: BTreeMap<AccountId, usize>,
    dropped: u64,
}

/// Returns the estimated size of a record, or `None` if it is not exported.
fn exported_bytes(record: &Record) -> Option<usize> {
    match record {
        Record::Invocation(one) => one.trace.sampled.then_some(RECORD_BYTES),
        Record::Call(one) => one.trace.sampled.then_some(RECORD_BYTES),
        Record::Span(one) => Some(RECORD_BYTES + one.document.len()),
        Record::Payload(_) => None,
    }
}

impl Queue {
    /// An account may use as much as remains free, which leaves room for the others.
    fn push(&mut self, account: &AccountId, record: &Record) {
        let Some(bytes) = exported_bytes(record) else {
            return;
        };
        let share = self.shares.entry(account.clone()).or_default();
        if (*share + bytes) as u64 > Share::HALF.limit((QUEUE_BYTES - self.bytes) as u64) {
            self.dropped += 1;
            return;
        }
        *share += bytes;
        self.bytes += bytes;
        self.records.push_back((account.clone(), record.clone()));
    }

    fn take_batch(&mut self) -> Vec<(AccountId, Record)> {
        let (mut batch, rest) = (Vec::new(), self.bytes.saturating_sub(BATCH_BYTES));
        while self.bytes > rest
            && let Some((account, record)) = self.records.pop_front()
        {
            let bytes = exported_bytes(&record).unwrap_or_default();
            self.bytes -= bytes;
            *self.shares.entry(account.clone()).or_default() -= bytes;
            batch.push((account, record));
        }
        self.shares.retain(|_, bytes| *bytes > 0);
        batch
    }
}

/// A bounded queue of spans. A slow collector loses spans, and delays nothing.
#[derive(Debug)]
pub struct Exporter {
    endpoint: Endpoint,
    region: String,
    queue: Mutex<Queue>,
}

impl Exporter {
    /// Returns `None` without a valid URL. The node's telemetry rejects an invalid one earlier.
    pub fn new(url: Option<&str>, region: &str) -> Option<Self> {
        // Harmless: A node with an invalid URL does not start.
        let endpoint = Endpoint::from_shared(url?.to_owned()).ok()?;
        Some(Self {
            endpoint: endpoint.connect_timeout(TIMEOUT),
            region: region.to_owned(),
            queue: Mutex::default(),
        })
    }

    /// Queues a record if it is sampled.
    pub fn push(&self, account: &AccountId, record: &Record) {
        self.queue.lock().push(account, record);
    }

    /// Sends the queued spans until `stop` completes, and then the remaining ones.
    pub async fn run(&self, stop: impl Future<Output = ()>) {
        let client = TraceServiceClient::new(self.endpoint.connect_lazy());
        let periodically = async {
            loop {
                sleep(INTERVAL).await;
                self.drain(&client).await;
            }
        };
        tokio::select! {
            () = stop => {}
            () = periodically => {}
        }
        if timeout(FLUSH_TIMEOUT, self.drain(&client)).await.is_err() {
            warn!("the last spans were not exported: the collector did not respond in time");
        }
    }

    async fn drain(&self, client: &TraceServiceClient<Channel>) {
        loop {
            let (batch, dropped) = {
                let mut queue = self.queue.lock();
                (queue.take_batch(), std::mem::take(&mut queue.dropped))
            };
            if dropped > 0 {
                warn!(
                    spans = dropped,
                    "spans were not exported: the queue is full"
                );
            }
            if batch.is_empty() {
                return;
            }
            let region = &self.region;
            let spans = batch
                .iter()
                .filter_map(|(account, record)| to_otlp(record, ArnScope { region, account }));
            let request = ExportTraceServiceRequest {
                resource_spans: spans.collect(),
            };
            if let Err(status) = send(client.clone(), &request).await {
                warn!(spans = batch.len(), code = ?status.code(), "the collector did not accept spans");
            }
        }
    }
}

async fn send(
    mut client: TraceServiceClient<Channel>,
    request: &ExportTraceServiceRequest,
) -> Result<(), Status> {
    let mut pauses = RETRY_PAUSES.into_iter();
    loop {
        let status = match timeout(TIMEOUT, client.export(request.clone())).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(status)) => status,
            // Harmless: The timeout is handled as a status.
            Err(_) => Status::deadline_exceeded("no response"),
        };
        let is_retryable = matches!(
            status.code(),
            Code::Unavailable
                | Code::DeadlineExceeded
                | Code::Cancelled
                | Code::Aborted
                | Code::Unknown
        );
        let pause = pauses.next().filter(|_| is_retryable).ok_or(status)?;
        sleep(Duration::from_secs(pause)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_account_leaves_room_for_another() {
        let [loud, quiet] = ["111111111111", "222222222222"].map(|id| id.parse().unwrap());
        let (mut queue, span) = (Queue::default(), Record::Span(Box::default()));
        queue.push(&loud, &Record::Invocation(Box::default()));
        assert_eq!(queue.bytes, 0, "the invocation is not sampled");
        (0..40_000).for_each(|_| queue.push(&loud, &span));
        assert_eq!(queue.bytes, QUEUE_BYTES / 2);
        queue.push(&quiet, &span);
        assert_eq!(queue.records.back().unwrap().0, quiet);
        assert_eq!(queue.take_batch().len(), BATCH_BYTES / RECORD_BYTES);
        while !queue.take_batch().is_empty() {}
        assert!(queue.bytes == 0 && queue.shares.is_empty());
    }
}
