//! The options of a worker node, as in its TOML file.

mod access_points;
mod logs;
mod metrics;
mod network;
mod pools;
mod snapshots;

use std::collections::BTreeMap;
use std::path::PathBuf;

use hearth_core::limits::{INIT_TIMEOUT_MS, WORKER_LEASE_MS};
use hearth_core::provider::{ARCHITECTURE_LABEL, Labels};
use hearth_logstore::StoreOptionsError;
use hearth_node::config::{DocumentedOptions, HumanDuration, HumanSize};
use hearth_node::grpc::{ChannelOptions, ServerOptions};
use hearth_node::telemetry::TelemetryOptions;
use hearth_node::tls::TlsOptions;
use hearth_oci_registry::{RegistryOptions, RegistryOptionsError};
use serde::{Deserialize, Serialize};

use crate::sandbox::choice::NATIVE;
use crate::sandbox::native::cgroup::own_memory_limit_mib;
use crate::sandbox::oci::OciConfig;

/// The percentage of the host's memory that is offered when the options do not set it. The rest is
/// for the worker itself, and for the page cache that makes starts quick.
const MEMORY_SHARE_PERCENT: u64 = 80;

pub use access_points::AccessPointOptions;
pub use logs::LogsOptions;
pub use metrics::MetricsOptions;
pub use network::{EndpointUrl, NetworkMode, NetworkOptions};
pub use pools::PoolsOptions;
pub use snapshots::SnapshotsOptions;

/// The options of a worker. [`Options::SAMPLE`] is a sample TOML file with these options.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Options {
    /// The id of this node. It must be unique in the cluster, and never be reused with another data
    /// directory. Default 1.
    pub node_id: u64,
    /// The id of the cluster. No default.
    pub cluster_id: String,
    /// The address on which gateways connect. Port 0 selects a free port. Default `127.0.0.1:9120`.
    pub listen: String,
    /// The address advertised to gateways. Default: the address of `listen`. If that is a wildcard
    /// address, it is the address with which this node reaches the controllers.
    pub advertise: Option<String>,
    /// The address of `/metrics`, `/healthz` and `/readyz`. Default `127.0.0.1:9121`.
    pub admin_listen: String,
    /// The directory for unpacked code and for data that must survive a restart. Default
    /// `/var/lib/hearth/worker`.
    pub data_dir: PathBuf,
    /// The addresses of some of the cluster's controllers. The default is an empty list, with which
    /// no function can run.
    pub controllers: Vec<String>,
    /// The directory of the runtime packs. Default `/var/lib/hearth/runtimes`.
    pub runtimes_dir: PathBuf,
    /// Whether a missing runtime is built from packages on first use. Default false.
    pub install_runtimes: bool,
    /// The directory of `hearth dev` and `hearth debug`. `hearth up` sets it. Default none.
    pub development_dir: Option<PathBuf>,
    /// The memory offered to sandboxes, in MB. Default 80 % of the host's memory, or of the
    /// container's limit.
    pub memory_mib: Option<u64>,
    /// The largest ratio of a running sandbox's memory limit to the memory that it is charged, from
    /// 1 to 100. With 1, each sandbox is charged its limit. Default 16.
    pub memory_overcommit: f64,
    /// The disk space for caching unpacked code that no sandbox currently uses. Default 10GiB.
    pub code_cache: HumanSize,
    /// The idle time after which a sandbox is stopped. It is stopped sooner if memory is scarce, or
    /// if its function has others. Default 4h.
    pub idle_timeout: HumanDuration,
    /// The number of concurrent sandbox starts, which is halved on saturated CPUs. A function's
    /// first start may exceed it. Default: two for each CPU.
    pub max_cold_starts: Option<u32>,
    /// The init phase timeout. An init phase that takes longer is run again within the first
    /// invocation. Default 10s, as on AWS. For provisioned concurrency the timeout is 130s or the
    /// function's timeout, whichever is longer.
    pub init_timeout: HumanDuration,
    /// The time that a sandbox waits for an event before it is frozen. AWS freezes it immediately.
    /// Default 50ms.
    pub freeze_after: HumanDuration,
    /// Whether the worker runs on a host without cgroups. Memory and CPU limits are not enforced
    /// there, so this is for development. Default false.
    pub allow_no_cgroups: bool,
    /// Whether the worker manages the cgroup that it is started in, and keeps its sandboxes there.
    /// It applies to cgroup v2. Default false.
    pub delegated_cgroup: bool,
    /// Whether a gateway in the same process sends invocations through memory,
    /// after it has authenticated over the network. Default true.
    pub local_links: bool,
    /// The value of `AWS_REGION` in functions. Default `us-east-1`.
    pub region: String,
    /// How long the worker keeps serving reserved concurrency without contact to a controller. It
    /// must be the same on all nodes. Default 30s.
    pub lease: HumanDuration,
    /// The time that running invocations have to complete when the worker stops. Default 30s.
    pub drain_timeout: HumanDuration,
    /// The span of the newest logs, metrics and usage that the sudden loss of this worker can cost.
    /// Default 10s.
    pub loss_window: HumanDuration,
    /// The labels by which capacity providers select workers. Default none. The worker adds the
    /// label `architecture` itself.
    pub labels: BTreeMap<String, String>,
    /// The weakest sandbox driver in which this worker runs functions. Default `native`.
    pub sandbox: String,
    /// Additional sandbox drivers that use OCI runtimes, keyed by the name that functions give in
    /// the tag `hearth:sandbox`. Default none.
    pub oci: BTreeMap<String, OciConfig>,
    /// The directories that functions can mount, by the ARN of their access point. Default none.
    pub access_points: BTreeMap<String, AccessPointOptions>,
    /// The sandboxes that are prepared for cold starts.
    pub pools: PoolsOptions,
    /// The snapshots of SnapStart.
    pub snapshots: SnapshotsOptions,
    /// The options for functions' logs.
    pub logs: LogsOptions,
    pub metrics: MetricsOptions,
    /// The network of functions.
    pub network: NetworkOptions,
    /// The registries of container images.
    pub registries: RegistryOptions,
    /// The identity of this node, and the identities that it trusts.
    pub tls: TlsOptions,
    /// The options of the server for gateways.
    pub server: ServerOptions,
    /// The options of the channels to controllers.
    pub channel: ChannelOptions,
    /// The worker's own logs and traces.
    pub telemetry: TelemetryOptions,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            node_id: 1,
            cluster_id: String::new(),
            listen: "127.0.0.1:9120".into(),
            advertise: None,
            admin_listen: "127.0.0.1:9121".into(),
            data_dir: "/var/lib/hearth/worker".into(),
            controllers: Vec::new(),
            runtimes_dir: "/var/lib/hearth/runtimes".into(),
            install_runtimes: false,
            development_dir: None,
            memory_mib: None,
            memory_overcommit: 16.0,
            code_cache: HumanSize::from_mib(10 * 1024),
            idle_timeout: HumanDuration::from_secs(4 * 3_600),
            max_cold_starts: None,
            init_timeout: HumanDuration::from_millis(INIT_TIMEOUT_MS),
            freeze_after: HumanDuration::from_millis(50),
            allow_no_cgroups: false,
            delegated_cgroup: false,
            local_links: true,
            region: "us-east-1".into(),
            lease: HumanDuration::from_millis(WORKER_LEASE_MS),
            drain_timeout: HumanDuration::from_secs(30),
            loss_window: HumanDuration::from_secs(10),
            labels: BTreeMap::new(),
            sandbox: NATIVE.into(),
            oci: BTreeMap::new(),
            access_points: BTreeMap::new(),
            pools: PoolsOptions::default(),
            snapshots: SnapshotsOptions::default(),
            logs: LogsOptions::default(),
            metrics: MetricsOptions::default(),
            network: NetworkOptions::default(),
            registries: RegistryOptions::default(),
            tls: TlsOptions::default(),
            server: ServerOptions::default(),
            channel: ChannelOptions::default(),
            telemetry: TelemetryOptions::default(),
        }
    }
}

impl DocumentedOptions for Options {
    const SAMPLE: &'static str = concat!(
        r#"# Number of this node, unique in the cluster, never reused for another data directory.
node_id = 1
# Id of the cluster, as `hearth status` shows it.
cluster_id = ""
# The address to which gateways connect. Port 0 picks a free port.
listen = "127.0.0.1:9120"
# The address sent to gateways. The default is the listen address. If that is 0.0.0.0, it is the
# local address from which the worker reaches the controllers.
# advertise = "worker-1.example.com:9120"
# Where /metrics, /healthz and /readyz are served.
admin_listen = "127.0.0.1:9121"
# Directory for unpacked code, and for state that must survive a restart.
data_dir = "/var/lib/hearth/worker"
# host:port of one or more controllers.
controllers = []
# Where runtime packs are (`hearth runtime install`).
runtimes_dir = "/var/lib/hearth/runtimes"
# Whether a missing runtime is built from packages on first use. It needs the package registries.
install_runtimes = false
# The directory of `hearth dev` and `hearth debug`. `hearth up` sets it.
# development_dir = "/var/lib/hearth/cluster/development"
# Memory offered to sandboxes, MB; by default 80 % of the host's, in a container of the container's.
# With delegated_cgroup, a lower memory limit of the unit or pod reduces it.
# memory_mib = 8192
# A running sandbox is charged its measured peak plus a margin, and at least its limit divided by this ratio.
# 1: always its limit (docs/operate/capacity.md).
memory_overcommit = 16.0
# Disk space for unpacked code that is not in use.
code_cache = "10GiB"
# How long an idle sandbox is kept. It is stopped sooner if memory is scarce, or if its function has other sandboxes.
idle_timeout = "4h"
# Concurrent starts, by default two for each CPU; half as many on saturated CPUs. A function's first start may exceed it.
# max_cold_starts = 8
# Longest init phase; one that takes longer is run again within the first invocation. For provisioned concurrency it is 130s or the
# function's timeout, if that is longer.
init_timeout = "10s"
# How long a sandbox may be idle before it is frozen. Nothing runs in it until its next invocation.
freeze_after = "50ms"
# Whether the worker may run on a host without cgroups, where memory and CPU limits are not enforced. For development only.
allow_no_cgroups = false
# With cgroup v2: true keeps sandboxes in the worker's own cgroup, so that its limits and metrics include them. That needs a container
# or a systemd unit with Delegate=yes. `hearth init`, `hearth join` and the chart set it. false: they are below the root cgroup.
delegated_cgroup = false
# A gateway in the same process sends invocations through memory. false: over TLS, like any other.
local_links = true
# The value of AWS_REGION in functions.
region = "us-east-1"
# How long this worker serves reserved concurrency without contact to a controller. Use the same value on all nodes. To lower it,
# change the workers first. To raise it, change the controllers first.
lease = "30s"
# The time that running invocations may continue after the worker gets a request to stop.
drain_timeout = "30s"
# The sudden loss of this worker costs at most the logs, metrics and usage of this span (docs/operate/records.md).
loss_window = "10s"
# The weakest sandbox in which this worker runs functions: native, gvisor, or a name from the table oci.
sandbox = "native"

# Labels by which capacity providers select workers (see docs/services/capacity-providers.md): gpu = "yes", instance-type = "big".
# With reserved-for = "ID,ID", the worker runs only functions of these accounts (docs/operate/sandboxes.md).
[labels]

# Additional OCI runtimes. A function selects one by name with its tag hearth:sandbox (see docs/operate/sandboxes.md).
[oci]
# [oci.runc]
# program = "/usr/sbin/runc"
# Replaces the gVisor of the pack:
# [oci.gvisor]
# program = "/usr/local/bin/runsc"
# args = ["--platform=systrap", "--network=host", "--overlay2=none"]
# user_namespace = true
# exit_status = "run"

# Directories that functions can mount, by the ARN of their access point (docs/services/file-systems.md).
[access_points]
# [access_points."arn:aws:elasticfilesystem:us-east-1:000000000000:access-point/fsap-0123456789abcdef0"]
# directory = "/srv/shared/models"

# The resources that are prepared in advance for cold starts
# (docs/internals/adr/0016-sandboxes-are-prepared.md).
[pools]
# Maximum number of prepared sandboxes of each kind. Each runtime has empty ones, and stem cells, which have already loaded the
# runtime's client. 0: none.
each = 4
# Memory for all prepared sandboxes, in MB, taken from what functions do not use. By default it is 2 % of the memory offered, at
# most 512.
# memory_mib = 256

# The snapshots of versions with SnapStart (docs/services/snapstart.md).
[snapshots]
# Whether this worker takes snapshots. Without them, such versions start normally and still run their hooks.
enabled = true
# Space for encrypted snapshots in data_dir. The least recently used ones are removed first.
max_size = "10GiB"
# Memory for decrypted snapshots, MB, in addition to the memory offered; by default 10 % of that. No snapshot can be larger.
# memory_mib = 1024

# The storage of function output, for `aws logs` and similar tools (docs/services/logs.md). It is in the
# folder logs of data_dir.
[logs]
# Whether logs are stored.
enabled = true
# Disk space for logs. When it is full, the oldest logs are deleted.
max_size = "1GiB"
# Memory for the index of the logs, which needs about 160 bytes for each sandbox in each file. When it is full, the oldest logs
# are deleted.
max_index = "64MiB"

# Metrics of functions, services and clients, in metrics.sqlite of data_dir, for `aws cloudwatch` and alarms.
[metrics]
# Whether this worker stores metrics. If it does not, other workers store those that clients send.
enabled = true
# Disk space for metrics. When it is full, the oldest days are deleted.
max_size = "1GiB"
# Days for which metrics are kept.
days = 15

# The network of functions.
[network]
"#,
        crate::network_sample!(),
        r#"
# Container registries; the same on gateways, which resolve references.
[registries]
"#,
        hearth_oci_registry::registries_sample!(),
        r#"
# TLS between nodes.
[tls]
"#,
        hearth_node::tls_sample!(),
        r#"
# The server for calls from gateways.
[server]
keep_alive_interval = "1s"
keep_alive_timeout = "2s"
max_connections = 8192
max_streams_per_connection = 1024
stream_window = "4MiB"
connection_window = "16MiB"
max_message_size = "8MiB"

# How controllers are called.
[channel]
connect_timeout = "1s"
keep_alive_interval = "1s"
keep_alive_timeout = "2s"
stream_window = "4MiB"
connection_window = "16MiB"
max_message_size = "8MiB"

# Logs and traces; log_format is auto, json or pretty.
[telemetry]
log_format = "auto"
log_filter = "info"
# Collector of traces, OTLP over gRPC.
# otlp_endpoint = "http://127.0.0.1:4317"
# Name of this node in traces.
# service_instance = "worker-1"
"#
    );
}

/// The reason why options were rejected.
#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    /// An option has a value that is not allowed.
    #[error("option `{option}` {rule}")]
    Value {
        /// The option's name.
        option: &'static str,
        /// The requirement that the value violates, for the error message.
        rule: &'static str,
    },
    /// The space for logs is below the minimum of the store.
    #[error("option `logs.max_size` must be at least {least}")]
    LogsSize {
        /// The smallest allowed value of `logs.max_size`.
        least: HumanSize,
    },
    /// Other options of the log store are invalid.
    #[error("options of `logs` are wrong")]
    Logs(#[source] StoreOptionsError),
    /// A registry's options are invalid.
    #[error(transparent)]
    Registries(RegistryOptionsError),
}

impl Options {
    /// Checks the rules that types cannot express.
    ///
    /// # Errors
    /// The first invalid option.
    pub fn validate(&self) -> Result<(), OptionsError> {
        let rules = [
            (!self.cluster_id.is_empty(), "cluster_id", "must be set"),
            (!self.region.is_empty(), "region", "must not be empty"),
            (
                hearth_core::isolation::is_valid_reservation(&self.labels),
                "labels.reserved-for",
                "must have account ids, separated by commas",
            ),
            (
                self.access_points
                    .iter()
                    .all(|(arn, one)| one.is_valid(arn)),
                "access_points",
                "needs ARNs with an account and absolute directories; uid and gid must not be 0, or be set with all_squash",
            ),
            (
                (self.network.cluster_domain.split_terminator('.')).all(|label| {
                    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
                    !label.is_empty() && label.bytes().all(is_plain)
                }) && !self.network.cluster_domain.ends_with('.'),
                "network.cluster_domain",
                "must be a domain such as cluster.local, without a last dot",
            ),
            (self.memory_mib != Some(0), "memory_mib", "must not be 0"),
            (
                (1.0..=100.0).contains(&self.memory_overcommit),
                "memory_overcommit",
                "must be from 1 to 100",
            ),
            (
                self.max_cold_starts != Some(0),
                "max_cold_starts",
                "must not be 0",
            ),
            (
                self.lease.as_millis() >= 1_000,
                "lease",
                "must be at least 1s",
            ),
            (
                self.loss_window.as_millis() >= 1_000,
                "loss_window",
                "must be at least 1s",
            ),
        ];
        match rules.into_iter().find(|(holds, _, _)| !holds) {
            None => {
                self.logs.validate()?;
                self.registries.validate().map_err(OptionsError::Registries)
            }
            Some((_, option, rule)) => Err(OptionsError::Value { option, rule }),
        }
    }

    /// Returns the labels that the operator configured, plus a label with this host's CPU
    /// architecture as AWS names it.
    pub fn all_labels(&self) -> Labels {
        let mut labels = self.labels.clone();
        let known = labels.entry(ARCHITECTURE_LABEL.to_owned());
        known.or_insert_with(|| hearth_core::architecture::NATIVE.to_owned());
        labels
    }

    #[expect(clippy::cast_possible_truncation, reason = "the range is validated")]
    pub(crate) fn overcommit_percent(&self) -> u64 {
        (self.memory_overcommit * 100.0).round() as u64
    }

    /// Returns the memory offered to sandboxes on this host, in MB.
    pub(crate) fn offered_mib(&self) -> u64 {
        let limit_mib = self.delegated_cgroup.then(own_memory_limit_mib);
        self.offered_within(usable_memory_mib(), limit_mib.flatten())
    }

    /// `limit_mib` is that of the unit or pod, which has both the worker and its sandboxes.
    fn offered_within(&self, host_mib: u64, limit_mib: Option<u64>) -> u64 {
        let wanted = self
            .memory_mib
            .unwrap_or(host_mib * MEMORY_SHARE_PERCENT / 100);
        // Sandboxes can exceed their memory by a sixteenth before the kernel pauses them.
        let reserve = |limit: u64| OWN_MEMORY_MIB.clamp(limit / 12, limit / 2);
        limit_mib.map_or(wanted, |limit| wanted.min(limit - reserve(limit)))
    }
}

/// The part of a unit's or pod's memory limit that the worker keeps for itself, in MB.
const OWN_MEMORY_MIB: u64 = 512;

/// The files under the cgroup root that contain the memory limit, for cgroup v2 and v1. In a
/// container with its own cgroups they give the container's limit. A host's root cgroup has no
/// limit.
const GROUP_LIMITS: [&str; 2] = [
    "/sys/fs/cgroup/memory.max",
    "/sys/fs/cgroup/memory/memory.limit_in_bytes",
];

/// Returns the memory that sandboxes can have here, in MB. It is that of this host or of the
/// container. The result is 0 when /proc has no value.
#[must_use]
pub fn usable_memory_mib() -> u64 {
    // Harmless: A host has the file of at most one cgroup version.
    let limits =
        GROUP_LIMITS.map(|file| std::fs::read_to_string(file).unwrap_or_else(|_| "max".into()));
    within_limits(host_memory_mib(), &limits)
}

/// Returns the minimum of the host's memory and the given cgroup limits. For "no limit", cgroup v2
/// writes `max`, and cgroup v1 a number larger than any real memory.
fn within_limits(host_mib: u64, limits: &[String]) -> u64 {
    // Harmless: The only text that is not a number is `max`.
    let bytes = limits.iter().filter_map(|l| l.trim().parse::<u64>().ok());
    bytes.map(|bytes| bytes >> 20).fold(host_mib, u64::min)
}

/// Returns the memory of this host in MB, or 0 when /proc has no value.
pub(crate) fn host_memory_mib() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo")
        .inspect_err(|error| tracing::warn!(%error, "/proc/meminfo cannot be read"))
        .ok();
    text.and_then(|text| parse_meminfo(&text, "MemTotal:"))
        .unwrap_or(0)
}

/// Returns a field of `/proc/meminfo` in MB.
pub(crate) fn parse_meminfo(text: &str, field: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kib / 1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_the_default_and_names_every_option() {
        hearth_node::config::assert_documented::<Options>();
    }

    #[test]
    fn impossible_options_are_named() {
        let mut options = Options::default();
        assert!(
            options
                .validate()
                .unwrap_err()
                .to_string()
                .contains("cluster_id")
        );
        options.cluster_id = "c".into();
        options.validate().unwrap();
        options.memory_mib = Some(0);
        assert!(
            options
                .validate()
                .unwrap_err()
                .to_string()
                .contains("memory_mib")
        );
    }

    #[test]
    fn memory_is_a_share_of_the_hosts_unless_named() {
        let host =
            parse_meminfo("MemFree: 1 kB\nMemTotal:       10240000 kB\n", "MemTotal:").unwrap();
        assert_eq!(host, 10_000);
        let mut options = Options::default();
        assert_eq!(options.offered_within(host, None), 8_000);
        options.memory_mib = Some(5);
        assert_eq!(options.offered_within(host, None), 5);
    }

    #[test]
    fn the_limit_of_the_unit_leaves_room_for_the_worker() {
        let options = Options {
            memory_mib: Some(20_000),
            ..Options::default()
        };
        for (limit, offered) in [
            (600, 300),
            (2_048, 1_536),
            (12_000, 11_000),
            (30_000, 20_000),
        ] {
            assert_eq!(options.offered_within(64_000, Some(limit)), offered);
        }
    }

    #[test]
    fn a_container_offers_no_more_than_it_was_given() {
        let usable = |limit: &str| within_limits(64_000, &[String::new(), limit.to_owned()]);
        assert_eq!(usable("4294967296\n"), 4_096);
        for none in ["max\n", "9223372036854771712\n"] {
            assert_eq!(usable(none), 64_000, "{none}");
        }
    }
}
