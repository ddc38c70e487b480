//! Executes the action that was decided for a batch of stream records: invokes the function, or
//! sends a failure document to the on-failure destination.

use std::sync::Arc;

use hearth_core::Arn;
use hearth_core::ids::UnixMs;
use hearth_core::limits::SYNC_REQUEST_MAX_BYTES;
use hearth_kit::TargetMessage;
use tracing::info;

use super::Stream;
use super::server::ReadError;
use crate::events::document::sanitize_for_message;
use crate::events::retry::AttemptOutcome;
use crate::mapping::delivery::SourceBatch;
use crate::mapping::metrics::Activity;
use crate::mapping::stream::{
    BatchAction, BatchJob, BatchOutcome, DiscardReason, DiscardedBatch, LastResponse, object_key,
};
use crate::sources::receiver::{OutgoingEvent, ReceiverResponse, ResolvedReceiver};

impl Stream {
    /// Executes a batch's job.
    pub(super) async fn work(
        self: Arc<Self>,
        shard: Arc<str>,
        mut job: BatchJob,
    ) -> (BatchJob, BatchOutcome) {
        let records = job.batch.records().count();
        // Harmless: `find` logs its failure, and the batch is retried.
        let Ok(found) = self.receiver.find(&self.events).await else {
            self.count(Activity::Completed { failed: records });
            return (job, BatchOutcome::Rejected);
        };
        let verdict = match job.task {
            BatchAction::Run => {
                let verdict = self.invoke(&shard, &mut job, &found).await;
                let failed = match &verdict {
                    BatchOutcome::Done { .. } => 0,
                    BatchOutcome::Failed { done, .. } => records.saturating_sub(*done),
                    BatchOutcome::Rejected => records,
                };
                self.count(Activity::Completed { failed });
                verdict
            }
            BatchAction::GiveUp(condition) => {
                self.give_up(&shard, &job, condition, &found).await;
                BatchOutcome::Done { state: None }
            }
        };
        (job, verdict)
    }

    async fn invoke(
        &self,
        shard: &str,
        job: &mut BatchJob,
        found: &ResolvedReceiver,
    ) -> BatchOutcome {
        let batch = self.event(shard, job, found.role());
        if batch.event.len() > SYNC_REQUEST_MAX_BYTES {
            if self.topic.is_none() {
                let what = "a record is too large for the event of a function";
                self.receiver.monitor.warn(what, &shard);
                return BatchOutcome::FAILED;
            }
            let condition = DiscardReason::MaximumPayloadSizeExceeded;
            self.give_up(shard, job, condition, found).await;
            return BatchOutcome::Done { state: None };
        }
        let request_id = self.events.functions.node_env.random.uuid();
        let sent = OutgoingEvent {
            request_id: request_id.clone(),
            trace_id: self.events.functions.new_trace_id(),
            batch,
            origin: self
                .receiver
                .origin(job.batch.records().map(|record| record.at).min()),
        };
        self.record_iterator_age(job, found);
        let (end, response) = self.receiver.run(&self.events, sent, found).await;
        let outcome = match response {
            Some(ReceiverResponse::Function(outcome)) => outcome,
            Some(ReceiverResponse::Pipe(outcomes)) => {
                return BatchOutcome::from_outcomes(&outcomes, &job.batch, None);
            }
            None if end == AttemptOutcome::RecursiveLoop => return BatchOutcome::FAILED,
            None => return BatchOutcome::Rejected,
        };
        let error = outcome.function_error;
        job.batch.last = Some(LastResponse {
            request_id,
            executed_version: outcome.executed_version.to_string(),
            function_error: (end != AttemptOutcome::Succeeded).then_some(error),
        });
        if end == AttemptOutcome::Succeeded {
            BatchOutcome::from_response(&outcome.payload, &job.batch, &self.rules)
        } else {
            BatchOutcome::FAILED
        }
    }

    /// Records the age of a batch's newest record. As in AWS, Kafka sources and pipes have no such
    /// metric.
    fn record_iterator_age(&self, job: &BatchJob, found: &ResolvedReceiver) {
        if self.topic.is_some() || matches!(found, ResolvedReceiver::Pipe(_)) {
            return;
        }
        if let Some(at_ms) = job.batch.records().map(|record| record.at.0).max() {
            let functions = &self.events.functions;
            let now_ms = functions.unix_ms();
            let age_ms = now_ms.saturating_sub(at_ms);
            let key = &self.receiver.key;
            let key = hearth_routing::FunctionKey::new(&key.account, &key.function);
            functions.metrics.record_iterator_age(&key, age_ms, now_ms);
        }
    }

    fn event(&self, shard: &str, job: &BatchJob, role: &str) -> SourceBatch {
        match &self.topic {
            Some(topic) => topic.rules.event(shard, &job.batch),
            None => job.event(self.origin(shard, role)),
        }
    }

    /// Notifies the on-failure destination of discarded records. "If Lambda can't send a record to
    /// a destination", the records are discarded anyway.
    async fn give_up(
        &self,
        shard: &str,
        job: &BatchJob,
        condition: DiscardReason,
        found: &ResolvedReceiver,
    ) {
        let (events, monitor) = (&self.events, &self.receiver.monitor);
        let records = job.batch.records().count();
        if let Some(arn) = &self.rules.on_failure {
            match self.report(shard, job, condition, arn, found).await {
                Ok(()) => {
                    self.count(Activity::DeadLettered(records));
                    info!(
                        stream = self.arn,
                        shard,
                        ?condition,
                        records,
                        arn,
                        "records of a stream are given up"
                    );
                    return;
                }
                Err(error) => {
                    events.metrics.destination_failures.inc();
                    self.count(Activity::DestinationFailed);
                    let what = "the destination of a stream's failures could not be notified";
                    monitor.warn(what, &error);
                }
            }
        }
        monitor.dropped(events, shard, &job.batch, condition);
    }

    async fn report(
        &self,
        shard: &str,
        job: &BatchJob,
        condition: DiscardReason,
        arn: &str,
        found: &ResolvedReceiver,
    ) -> Result<(), ReadError> {
        let role = found.role();
        let sender = self.receiver.sender(&self.events, role);
        let random = self.events.functions.node_env.random.uuid();
        let receiver_arn = found.arn(&self.receiver);
        let at = UnixMs(self.events.functions.unix_ms());
        let failure = DiscardedBatch {
            at,
            condition,
            batch: &job.batch,
            origin: self.origin(shard, role),
            receiver_arn: &receiver_arn,
            request_id: &random,
            topic: self.topic.as_ref().map(|topic| &topic.rules),
        };
        // "Each message contains both metadata about the failure and the actual record content."
        // Each record gets its own message, because a Kafka topic accepts only small messages.
        if let (Some(topic), Some(name)) = (&self.topic, arn.strip_prefix("kafka://")) {
            let documents = job.batch.split_into_single_records().map(|one| {
                let event = topic.rules.event(shard, &one).text();
                let failure = DiscardedBatch {
                    batch: &one,
                    ..failure
                };
                failure.document(Some(&event))
            });
            let documents = documents.collect();
            return Ok(topic.write(self.secrets(role), name, documents, at).await?);
        }
        let services = &self.events.services;
        let sent = match Arn::parts(arn).service {
            "s3" => {
                let event = self.event(shard, job, role).text();
                let text = failure.document(Some(&event));
                let key = object_key(&self.mapping.id, shard, at, &random);
                services.put_object(&sender, arn, &key, text.into()).await
            }
            _ => {
                let text = failure.document(None);
                services
                    .send(
                        &sender,
                        arn,
                        &TargetMessage::new(&*sanitize_for_message(&text)),
                    )
                    .await
            }
        };
        Ok(sent?)
    }
}
