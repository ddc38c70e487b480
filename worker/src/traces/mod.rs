//! Receives the spans of functions, by the X-Ray daemon's protocol and by OTLP. They go to the log
//! store and to the operator's collector (docs/internals/adr/0054).

mod otlp;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures::future::join;
use hearth_logstore::NewEvent;
use hearth_records::{Record, RecordGroup, RecordStream};
use hearth_traces::{ParsedSpans, SpanError, parse_datagram};
use tokio::net::UdpSocket;

use crate::logs::sink::LinePosition;
use crate::pool::Engine;
use crate::pool::sandbox::Sandbox;
use crate::sandbox::trace_ports::TracePorts;

const DATAGRAM_MAX_BYTES: usize = 64 << 10;
/// Each received or stored byte costs a sandbox one microsecond of its budget, which is 1 MB a
/// second. This much may be spent in advance.
const BURST_US: u64 = 8_000_000;
/// The cost of a message or a connection in addition to its bytes.
const MESSAGE_BYTES: usize = 256;

/// Serves a sandbox's ports until the future is dropped. An extension may be a collector, so a
/// sandbox with extensions gets only those OTLP ports that are free after its init phase.
pub(crate) async fn serve(
    engine: &Engine,
    sandbox: &Sandbox,
    ports: Option<TracePorts>,
    has_extensions: bool,
) {
    let Some(ports) = ports else {
        return;
    };
    let receiver = Receiver {
        engine,
        sandbox,
        paid_until_us: AtomicU64::new(0),
        has_warned: AtomicBool::new(false),
    };
    let otlp = async {
        if has_extensions {
            sandbox.launched.initialized.notified().await;
        }
        otlp::serve(&receiver, ports.otlp.listen()).await;
    };
    join(receiver.receive_datagrams(ports.daemon), otlp).await;
}

/// The receiver of one sandbox.
struct Receiver<'a> {
    engine: &'a Engine,
    sandbox: &'a Sandbox,
    /// The monotonic time at which the budget is full again.
    paid_until_us: AtomicU64,
    has_warned: AtomicBool,
}

impl Receiver<'_> {
    fn charge(&self, bytes: usize) {
        self.paid_until_us
            .fetch_max(self.sandbox.clock.monotonic_us(), Relaxed);
        self.paid_until_us.fetch_add(bytes as u64, Relaxed);
    }

    /// Charges for the next message, and waits while the budget is overdrawn. Meanwhile the kernel
    /// drops datagrams, and connections wait.
    async fn pace(&self) {
        self.charge(MESSAGE_BYTES);
        let allowed_us = self.sandbox.clock.monotonic_us() + BURST_US;
        if let Some(debt_us) = self.paid_until_us.load(Relaxed).checked_sub(allowed_us) {
            self.warn("the function sends more than 1 MB a second");
            tokio::time::sleep(Duration::from_micros(debt_us)).await;
        }
        tokio::task::coop::consume_budget().await;
    }

    /// Writes the first problem to the function's log, because UDP has no responses.
    fn warn(&self, reason: impl std::fmt::Display) {
        if !self.has_warned.swap(true, Relaxed) {
            let line = format!("WARNING Trace spans may be missing: {reason}.\n");
            self.sandbox
                .log
                .write_platform_line(LinePosition::Now, &line);
            self.sandbox.log.flush();
        }
    }

    async fn receive_datagrams(&self, socket: std::net::UdpSocket) {
        let Ok(socket) = UdpSocket::from_std(socket).inspect_err(|error| self.warn(error)) else {
            return;
        };
        while socket.readable().await.is_ok() {
            // An idle sandbox has no buffer.
            let mut datagram = Vec::with_capacity(DATAGRAM_MAX_BYTES);
            // Harmless: The readiness may be spurious, and then there is no datagram.
            if let Ok(length) = socket.try_recv_buf(&mut datagram) {
                self.charge(length);
                // Harmless: `store` writes the first error to the function's log.
                drop(self.store(parse_datagram(&datagram, self.sandbox.clock.unix_ms())));
            }
            self.pace().await;
        }
    }

    /// Stores the valid spans of a message, and returns the errors of the others.
    fn store(&self, parsed: Result<ParsedSpans, SpanError>) -> Result<Vec<SpanError>, SpanError> {
        let parsed = parsed.inspect_err(|error| self.warn(error))?;
        if let Some(error) = parsed.rejected.first() {
            self.warn(error);
        }
        let (key, group) = (&self.sandbox.pool.key, RecordGroup::Spans.name());
        let stream = RecordStream::new(&key.function, self.sandbox.log.names().0);
        for mut span in parsed.spans {
            span.function_name = Some(key.function.to_string());
            let record = Record::Span(Box::new(span));
            let (timestamp_ms, message) = (record.end_ms(), &record.encode());
            self.charge(message.len());
            if let Some(store) = self.engine.logs.store() {
                // Harmless: The store counts what it drops.
                let _ = store.append(
                    &key.account,
                    &group,
                    stream.name(),
                    &[NewEvent {
                        timestamp_ms,
                        message,
                    }],
                );
            }
            if let Some(exporter) = &self.engine.logs.span_exporter {
                exporter.push(&key.account, &record);
            }
        }
        Ok(parsed.rejected)
    }
}
