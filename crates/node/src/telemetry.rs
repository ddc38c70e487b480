//! The logs and traces of a process. They are set up once and flushed at exit. W3C trace context
//! carries traces between nodes.
//!
//! Metrics are in `metrics.rs`. The spans themselves are in the components.
//!
//! **Redaction rule for logs and spans.** Never record an event, a response, a function's
//! environment, a secret key, a signature, an `Authorization` header or a session token, not even
//! shortened. Record ids, names, sizes, digests, durations and error codes. The output of a
//! function goes to the function's own log, not to this one.

mod context;
mod limiter;
mod span_fields;

use std::fs::File;
use std::io::{IsTerminal, Write};
use std::str::FromStr;
use std::sync::OnceLock;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use serde::{Deserialize, Serialize};
use tracing::{Level, Metadata, Subscriber, warn};
use tracing_subscriber::filter::{EnvFilter, LevelFilter, Targets, filter_fn};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

pub use self::context::{set_parent, traceparent};
use self::limiter::RateLimited;
use self::span_fields::AppendOnlyJsonFields;
use crate::config::DocumentedOptions;
use crate::stderr::LogLineQueue;

/// The longest wait for one export, and for the last spans at shutdown.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest wait for standard error to accept the last lines.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);

/// The log lines of this process that wait to be written.
static LOG: OnceLock<LogLineQueue> = OnceLock::new();
/// The warnings that wait for standard error, if the log goes to a file.
static ALERTS: OnceLock<LogLineQueue> = OnceLock::new();

/// The tracing target whose spans are exported: Hearth's own crates. Exporting the exporter's own
/// spans would create more spans in a loop.
const TRACED_TARGETS: &str = "hearth";

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Pretty on a terminal, JSON otherwise.
    #[default]
    Auto,
    /// One JSON object per line.
    Json,
    /// Human-readable text.
    Pretty,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            "json" => Ok(Self::Json),
            "pretty" => Ok(Self::Pretty),
            _ => Err(format!(
                "`{text}` is not a log format: auto, json or pretty"
            )),
        }
    }
}

/// The settings of a process's logs and traces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TelemetryOptions {
    /// Format of the log lines on standard error: `auto`, `json` or `pretty`. Default `auto`.
    pub log_format: LogFormat,
    /// Filter of the log, in tracing's syntax. Default `info`. Traces do not depend on it.
    pub log_filter: String,
    /// OTLP/gRPC collector for traces, such as `http://127.0.0.1:4317`. Default none: no export.
    pub otlp_endpoint: Option<String>,
    /// `service.instance.id` of the traces. Default none; the role sets its node's id.
    pub service_instance: Option<String>,
}

impl Default for TelemetryOptions {
    fn default() -> Self {
        Self {
            log_format: LogFormat::Auto,
            log_filter: "info".to_owned(),
            otlp_endpoint: None,
            service_instance: None,
        }
    }
}

impl DocumentedOptions for TelemetryOptions {
    const SAMPLE: &'static str = r#"# Shape of the log lines on standard error: "auto" (pretty on a terminal, else json), "json" or "pretty".
log_format = "auto"
# Log filter in tracing's syntax, such as "info,hearth_worker=debug". It does not affect traces.
log_filter = "info"
# Address of an OTLP/gRPC collector for traces; without it nothing is exported.
# otlp_endpoint = "http://127.0.0.1:4317"
# service.instance.id of the traces; the role fills in its node's id when not set.
# service_instance = "worker-1"
"#;
}

/// The reason why telemetry could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The filter's syntax is wrong.
    #[error("log_filter `{filter}` is not valid")]
    Filter {
        filter: String,
        #[source]
        source: tracing_subscriber::filter::ParseError,
    },
    /// The exporter rejected its endpoint.
    #[error("otlp_endpoint `{endpoint}` cannot be used")]
    Exporter {
        endpoint: String,
        #[source]
        source: opentelemetry_otlp::ExporterBuildError,
    },
    /// The thread for the log could not be started.
    #[error("the log cannot be written")]
    Log(#[source] std::io::Error),
    /// [`init`] was called before.
    #[error("telemetry is set up already")]
    AlreadySet,
}

/// A guard that flushes the span exporter and the log when it is dropped. It waits at most 3 s for
/// the spans.
#[derive(Debug)]
#[must_use = "spans and the log are flushed when the guard is dropped at the end of the process"]
pub struct TelemetryGuard {
    provider: Option<SdkTracerProvider>,
}

impl TelemetryGuard {
    /// Flushes without blocking the runtime. At the end of `main`, dropping the guard is enough.
    pub async fn shutdown(self) {
        // Harmless: the join fails only if the flush panicked, and nothing can be logged any more.
        let _ = tokio::task::spawn_blocking(move || drop(self)).await;
    }
}

impl Drop for TelemetryGuard {
    fn drop(&mut self) {
        if let Some(provider) = self.provider.take() {
            // Harmless: a collector that cannot be reached at exit must not make the shutdown fail.
            let _ = provider.shutdown_with_timeout(EXPORT_TIMEOUT);
        }
        flush_log();
    }
}

/// Waits 1 s at most until the log is written. For a process that exits without dropping the guard.
pub fn flush_log() {
    for lines in [&LOG, &ALERTS].into_iter().filter_map(OnceLock::get) {
        lines.wait_written(LOG_TIMEOUT);
    }
}

/// Sets up logs and traces for this process, once. With an endpoint it must be called inside a
/// multi-threaded tokio runtime.
///
/// Spans are batched in a bounded queue, and a separate thread sends them. A full queue drops spans
/// and does not wait. The log does the same when standard error accepts no more lines. A span that
/// neither the log's filter nor an exporter wants costs one atomic load.
pub fn init(role: &str, options: &TelemetryOptions) -> Result<TelemetryGuard, TelemetryError> {
    let json = match options.log_format {
        LogFormat::Json => true,
        LogFormat::Pretty => false,
        LogFormat::Auto => !std::io::stderr().is_terminal(),
    };
    start(role, options, json, std::io::stderr(), None)
}

/// Sets up logs and traces as [`init`] does, but writes the log as JSON lines to `file`. Standard
/// error shows only warnings and errors, for the person at the terminal.
pub fn init_to_file(
    role: &str,
    options: &TelemetryOptions,
    file: File,
) -> Result<TelemetryGuard, TelemetryError> {
    let shown = ALERTS.get_or_init(LogLineQueue::default);
    let started = shown.start(std::io::stderr(), |_| {});
    started.map_err(TelemetryError::Log)?;
    start(role, options, true, file, Some(shown))
}

fn start(
    role: &str,
    options: &TelemetryOptions,
    json: bool,
    sink: impl Write + Send + 'static,
    shown: Option<&'static LogLineQueue>,
) -> Result<TelemetryGuard, TelemetryError> {
    let endpoint = options.otlp_endpoint.as_deref();
    let provider = endpoint
        .map(|endpoint| exporter(role, endpoint, options))
        .transpose()?;
    let lines = LOG.get_or_init(LogLineQueue::default);
    subscriber(options, json, provider.as_ref(), move || lines.clone())?
        .with(shown.map(|shown| alerts(move || shown.clone())))
        .try_init()
        .map_err(|_| TelemetryError::AlreadySet)?;
    let report = |dropped: u64| {
        warn!(
            dropped,
            "log lines were dropped: they came faster than they could be written"
        );
    };
    lines.start(sink, report).map_err(TelemetryError::Log)?;
    Ok(TelemetryGuard { provider })
}

fn exporter(
    role: &str,
    endpoint: &str,
    options: &TelemetryOptions,
) -> Result<SdkTracerProvider, TelemetryError> {
    let exporter = SpanExporter::builder()
        .with_tonic()
        .with_endpoint(endpoint)
        .with_timeout(EXPORT_TIMEOUT)
        .build()
        .map_err(|source| TelemetryError::Exporter {
            endpoint: endpoint.to_owned(),
            source,
        })?;
    let instance = options.service_instance.clone();
    let resource = Resource::builder()
        .with_service_name(format!("hearth-{role}"))
        .with_attributes(instance.map(|id| KeyValue::new("service.instance.id", id)))
        .with_attribute(KeyValue::new("service.version", crate::version()))
        .build();
    Ok(SdkTracerProvider::builder()
        .with_batch_exporter(exporter)
        .with_resource(resource)
        .build())
}

/// Builds the tracing subscriber for logs and traces. Each has its own filter, because the phases
/// of an invocation are DEBUG spans that should be exported but not logged. A span that passes
/// neither filter is never created.
fn subscriber<W>(
    options: &TelemetryOptions,
    json: bool,
    provider: Option<&SdkTracerProvider>,
    writer: W,
) -> Result<impl Subscriber + for<'s> LookupSpan<'s> + Send + Sync + use<W>, TelemetryError>
where
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    // Silence these libraries, because they log every step, or errors that Hearth reports itself.
    let quiet = "openraft=warn,lapin=off,rskafka=off,s3s=off";
    let filter = EnvFilter::builder()
        .parse(format!("{quiet},{}", options.log_filter))
        .map_err(|source| TelemetryError::Filter {
            filter: options.log_filter.clone(),
            source,
        })?;
    let traces = provider.map(|provider| {
        tracing_opentelemetry::layer()
            .with_tracer(provider.tracer("hearth"))
            .with_filter(filter_fn(is_traced).with_max_level_hint(LevelFilter::DEBUG))
    });
    Ok(Registry::default()
        .with(logs(json, writer).with_filter(filter))
        .with(traces))
}

fn is_traced(metadata: &Metadata<'_>) -> bool {
    metadata.target().starts_with(TRACED_TARGETS) && *metadata.level() <= Level::DEBUG
}

fn logs<S, W>(json: bool, writer: W) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    let layer = tracing_subscriber::fmt::layer().with_writer(writer);
    if json {
        let layer = layer.json().flatten_event(true);
        let layer = layer.fmt_fields(AppendOnlyJsonFields::default());
        layer.map_event_format(RateLimited::new).boxed()
    } else {
        let layer = layer.with_ansi(std::io::stderr().is_terminal());
        layer.map_event_format(RateLimited::new).boxed()
    }
}

/// Returns a layer that writes warnings and errors in short lines: level, message, fields.
fn alerts<S, W>(writer: W) -> impl Layer<S>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    // Hide openraft's warnings, because it warns about stale messages during every ordinary
    // election.
    let alarming = "warn,openraft=error,lapin=off,rskafka=off,s3s=off".parse::<Targets>();
    tracing_subscriber::fmt::layer()
        .compact()
        .without_time()
        .with_target(false)
        .with_ansi(false)
        .with_writer(writer)
        .map_event_format(RateLimited::new)
        .with_filter(alarming.expect("the filter is a valid constant"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;
    use crate::config::assert_documented;

    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[derive(Clone, Default)]
    struct LogBuffer(Arc<Mutex<Vec<u8>>>);

    impl Write for LogBuffer {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    impl LogBuffer {
        fn text(&self) -> String {
            String::from_utf8(self.0.lock().clone()).unwrap()
        }
    }

    /// Runs `work` with a subscriber, one test at a time. Otherwise the filters of concurrent
    /// tests' subscribers would interfere when a span is first used.
    fn with_subscriber<T>(
        subscriber: impl Subscriber + Send + Sync + 'static,
        work: impl FnOnce() -> T,
    ) -> T {
        static ONE: Mutex<()> = Mutex::new(());
        let _one = ONE.lock();
        tracing::subscriber::with_default(subscriber, work)
    }

    fn with_filter(filter: &str) -> TelemetryOptions {
        TelemetryOptions {
            log_filter: filter.to_owned(),
            ..TelemetryOptions::default()
        }
    }

    #[test]
    fn options_are_documented() {
        assert_documented::<TelemetryOptions>();
    }

    #[test]
    fn logs_are_json_lines_and_filtered() {
        let buffer = LogBuffer::default();
        let writer = buffer.clone();
        let subscriber =
            subscriber(&with_filter("warn"), true, None, move || writer.clone()).unwrap();
        with_subscriber(subscriber, || {
            tracing::warn!(attempt = 2, "event delivery failed");
            tracing::info!("not wanted");
            assert!(tracing::info_span!("quiet").is_disabled());
        });
        let text = buffer.text();
        let line: serde_json::Value = serde_json::from_str(text.trim()).unwrap();
        assert_eq!(line["attempt"], 2);
        assert_eq!(line["message"], "event delivery failed");
    }

    #[test]
    fn a_line_has_the_last_value_of_each_field_of_its_span() {
        let buffer = LogBuffer::default();
        let writer = buffer.clone();
        let subscriber =
            subscriber(&with_filter("info"), true, None, move || writer.clone()).unwrap();
        with_subscriber(subscriber, || {
            let empty = tracing::field::Empty;
            let span = tracing::info_span!("request", id = empty, step = empty, none = empty);
            span.record("id", "a \"}").record("none", None::<u8>);
            for step in 0..500 {
                span.record("step", step);
            }
            span.in_scope(|| tracing::info!("done"));
        });
        let line: serde_json::Value = serde_json::from_str(buffer.text().trim()).unwrap();
        let expected = serde_json::json!({"name": "request", "id": "a \"}", "step": 499});
        assert_eq!(line["span"], expected);
    }

    #[test]
    fn each_kind_of_line_has_its_own_rate_limit() {
        let buffer = LogBuffer::default();
        let writer = buffer.clone();
        let subscriber =
            subscriber(&with_filter("info"), true, None, move || writer.clone()).unwrap();
        with_subscriber(subscriber, || {
            for request_id in 0..30 {
                let account = if request_id < 29 { "noisy" } else { "quiet" };
                tracing::info!(account, request_id, "a request failed");
                tracing::info!(target: "hearth::audit", "control call");
            }
        });
        let counts =
            ["noisy", "quiet", "control call"].map(|text| buffer.text().matches(text).count());
        assert_eq!(counts, [10, 1, 30]);
    }

    #[test]
    fn a_terminal_shows_warnings_and_the_file_has_everything() {
        let (file, terminal) = (LogBuffer::default(), LogBuffer::default());
        let (to_file, to_terminal) = (file.clone(), terminal.clone());
        let subscriber = subscriber(&with_filter("info"), true, None, move || to_file.clone())
            .unwrap()
            .with(alerts(move || to_terminal.clone()));
        with_subscriber(subscriber, || {
            tracing::info!("the worker started");
            tracing::warn!(free_mib = 12, "the disk is almost full");
            tracing::warn!(target: "openraft::core", "a message of an earlier vote");
        });
        assert_eq!(file.text().lines().count(), 3);
        let expected = "WARN the disk is almost full free_mib=12";
        assert_eq!(terminal.text().trim(), expected);
    }

    #[test]
    fn trace_context_passes_from_node_to_node() {
        let provider = SdkTracerProvider::builder().build();
        let subscriber =
            subscriber(&with_filter("info"), true, Some(&provider), std::io::sink).unwrap();
        with_subscriber(subscriber, || {
            let span = tracing::info_span!("invoke");
            set_parent(&span, PARENT);
            let sent = traceparent(&span).unwrap();
            assert!(sent.starts_with("00-0af7651916cd43dd8448eb211c80319c-"));
            assert!(sent.ends_with("-01") && sent != PARENT, "{sent}");

            let root = tracing::info_span!("invoke");
            set_parent(&root, "nonsense");
            assert!(traceparent(&root).is_some());
            assert_eq!(traceparent(&tracing::trace_span!("off")), None);
        });
    }

    #[test]
    fn phases_are_traced_only_with_an_exporter_and_never_logged() {
        let provider = SdkTracerProvider::builder().build();
        let buffer = LogBuffer::default();
        let writer = buffer.clone();
        let traced = subscriber(&with_filter("info"), true, Some(&provider), move || {
            writer.clone()
        });
        with_subscriber(traced.unwrap(), || {
            let span = tracing::debug_span!("queue");
            assert!(traceparent(&span).is_some());
            span.in_scope(|| tracing::debug!("a detail"));
            let foreign = tracing::info_span!(target: "h2::codec", "frame");
            assert_eq!(traceparent(&foreign), None);
        });
        assert_eq!(buffer.text(), "");
        let untraced = subscriber(&with_filter("info"), true, None, std::io::sink).unwrap();
        with_subscriber(untraced, || {
            assert!(tracing::debug_span!("queue").is_disabled());
        });
    }

    #[test]
    fn without_a_tracer_there_is_no_context() {
        let subscriber = subscriber(&with_filter("info"), false, None, std::io::sink).unwrap();
        with_subscriber(subscriber, || {
            let span = tracing::info_span!("invoke");
            set_parent(&span, PARENT);
            assert_eq!(traceparent(&span), None);
        });
    }

    #[test]
    fn a_bad_filter_is_named() {
        let options = with_filter("hearth=loud");
        let Err(error) = subscriber(&options, true, None, std::io::sink) else {
            panic!("accepted");
        };
        assert!(error.to_string().contains("hearth=loud"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_absent_collector_neither_blocks_nor_fails() {
        let endpoint = "http://127.0.0.1:1";
        let options = TelemetryOptions::default();
        let provider = exporter("worker", endpoint, &options).unwrap();
        let created = subscriber(&options, true, Some(&provider), std::io::sink).unwrap();
        with_subscriber(created, || drop(tracing::info_span!("invoke").entered()));
        let guard = TelemetryGuard {
            provider: Some(provider),
        };
        let ended = tokio::time::timeout(EXPORT_TIMEOUT * 4, guard.shutdown());
        ended.await.unwrap();
    }

    /// Starts a collector that responds to every gRPC call with an empty message. It forwards the
    /// requests to the test.
    async fn collector() -> (String, tokio::sync::mpsc::Receiver<bytes::Bytes>) {
        use http_body_util::{BodyExt, Full};
        use hyper_util::rt::{TokioExecutor, TokioIo};

        let listener = crate::listen::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let (sender, received) = tokio::sync::mpsc::channel(8);
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let reply = hyper::service::service_fn(move |request: http::Request<_>| {
                let sender = sender.clone();
                async move {
                    let body: hyper::body::Incoming = request.into_body();
                    let _ = sender.send(body.collect().await?.to_bytes()).await;
                    let mut trailers = http::HeaderMap::new();
                    trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
                    let empty = Full::new(bytes::Bytes::from_static(&[0; 5]))
                        .with_trailers(async { Some(Ok(trailers)) });
                    let response =
                        http::Response::builder().header("content-type", "application/grpc");
                    Ok::<_, hyper::Error>(response.body(empty).unwrap())
                }
            });
            let _ = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(stream), reply)
                .await;
        });
        (endpoint, received)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn spans_reach_the_collector_by_the_end_of_shutdown() {
        let (endpoint, mut received) = collector().await;
        let options = TelemetryOptions {
            service_instance: Some("worker-7".to_owned()),
            ..TelemetryOptions::default()
        };
        let provider = exporter("worker", &endpoint, &options).unwrap();
        let created = subscriber(&options, true, Some(&provider), std::io::sink).unwrap();
        with_subscriber(created, || {
            drop(tracing::info_span!("phase_of_an_invocation").entered());
        });
        let guard = TelemetryGuard {
            provider: Some(provider),
        };
        guard.shutdown().await;
        let sent = received.try_recv().unwrap();
        let sent = String::from_utf8_lossy(&sent);
        for text in ["phase_of_an_invocation", "hearth-worker", "worker-7"] {
            assert!(sent.contains(text), "{text} was not exported");
        }
    }
}
