//! The options of a storage node.

use std::net::SocketAddr;
use std::path::PathBuf;

use hearth_node::config::DocumentedOptions;
use hearth_node::telemetry::TelemetryOptions;
use hearth_node::tls::TlsOptions;
use serde::{Deserialize, Serialize};

use super::DATA;
use crate::{ContentOptions, OBJECTS, ObjectServerOptions, PostgresOptions};

/// The options of a storage node. The sample describes them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeOptions {
    pub node_id: u64,
    pub cluster_id: String,
    pub listen: SocketAddr,
    pub admin_listen: SocketAddr,
    pub data_dir: PathBuf,
    pub controllers: Vec<String>,
    pub region: String,
    pub account_id: String,
    pub postgres: PostgresOptions,
    pub objects: ObjectServerOptions,
    pub tls: TlsOptions,
    pub telemetry: TelemetryOptions,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self {
            node_id: 301,
            cluster_id: String::new(),
            listen: SocketAddr::from(([127, 0, 0, 1], 7600)),
            admin_listen: SocketAddr::from(([127, 0, 0, 1], 7680)),
            data_dir: PathBuf::from("/var/lib/hearth/storage"),
            controllers: vec!["127.0.0.1:7400".to_owned()],
            region: "us-east-1".to_owned(),
            account_id: "000000000000".to_owned(),
            postgres: PostgresOptions::default(),
            objects: ObjectServerOptions::default(),
            tls: TlsOptions::default(),
            telemetry: TelemetryOptions::default(),
        }
    }
}

impl NodeOptions {
    /// Checks the options once, at startup.
    pub fn validate(&self) -> Result<(), &'static str> {
        let is_of_region = |c: u8| c.is_ascii_alphanumeric() || c == b'-';
        if self.cluster_id.is_empty() {
            Err("cluster_id is empty: set it to that of the controllers")
        } else if self.data_dir.as_os_str().is_empty() {
            Err("data_dir is empty: name a directory")
        } else if self.region.is_empty() || !self.region.bytes().all(is_of_region) {
            Err("region must be a name such as us-east-1")
        } else if self.account_id.len() != 12
            || !self.account_id.bytes().all(|c| c.is_ascii_digit())
        {
            Err("account_id must be 12 digits")
        } else if self.objects.is_set() && !self.postgres.is_set() {
            Err("[objects] needs [postgres]: set postgres.url, or remove [objects]")
        } else {
            Ok(())
        }
    }

    /// Returns `REGION:ACCOUNT`, as in ARNs.
    pub(crate) fn scope(&self) -> String {
        format!("{}:{}", self.region, self.account_id)
    }

    /// Returns where the contents of objects are.
    pub(crate) fn contents(&self) -> ContentOptions {
        if self.objects.is_set() {
            ContentOptions::Server(self.objects.clone())
        } else if self.postgres.is_set() {
            ContentOptions::Database
        } else {
            ContentOptions::Directory(self.data_dir.join(DATA).join(OBJECTS))
        }
    }
}

impl DocumentedOptions for NodeOptions {
    const SAMPLE: &'static str = concat!(
        r#"# A storage node serves S3, DynamoDB and Kinesis to the gateways. With [postgres] it keeps no data, and any number of nodes serve.
# Without it, the node is the only replica: take backups (`hearth storage backup`).

# This node's number, unique in the cluster. Default 301.
node_id = 301
# The cluster that this node belongs to. No default.
cluster_id = ""
# The address for gateways and for backups. Default 127.0.0.1:7600.
listen = "127.0.0.1:7600"
# The address of /metrics, /healthz and /readyz, without authentication. Default 127.0.0.1:7680.
admin_listen = "127.0.0.1:7680"
# The directory of this node's identity. Without [postgres], it also has the buckets, tables and streams. Default /var/lib/hearth/storage.
data_dir = "/var/lib/hearth/storage"
# host:port of the controllers. They provide this node's certificate, and at each start the key of its objects. Default one on this machine.
controllers = ["127.0.0.1:7400"]
# The region and the account, as in the gateways' options. They cannot change later. Default us-east-1 and 000000000000.
region = "us-east-1"
account_id = "000000000000"

# The PostgreSQL database of the buckets, tables and streams. Hearth uses its schema `hearth`, and needs no superuser.
[postgres]
# postgresql://USER:PASSWORD@HOST1,HOST2/DATABASE, with the parameters hostaddr, sslmode (verify-full or disable), sslrootcert, sslcert and sslkey. Default none: a SQLite file in data_dir.
url = ""
# A file with that URL, instead of url. It is read again for each new connection, as are the certificates. Default none.
url_file = ""
# The connections for requests, 4 to 512. Half of them write. Default 24.
connections = 24
# PostgreSQL's directory, if it is on this machine. All storage nodes then reject writes before its disk is full. Default none.
data_dir = ""
# The most data in the database, in MiB. Default 0: no limit.
capacity_mb = 0

# An S3 server for the encrypted contents of objects. It needs [postgres], and must be the same for all storage nodes.
[objects]
# The server's URL. Default none: the contents are in the database.
url = ""
# An existing bucket, and its region. Default none, and us-east-1.
bucket = ""
region = ""
# The access key for that bucket. Default none.
access_key_id = ""
secret_access_key = ""
# A PEM file with CAs that are trusted besides the system's. Default none.
ca = ""

# TLS to gateways, operators and controllers.
[tls]
"#,
        hearth_node::tls_sample!(),
        r#"
[telemetry]
# Format of the log lines on standard error: "auto" (pretty on a terminal, else json), "json" or "pretty". Default auto.
log_format = "auto"
# The filter for logs and traces, in tracing's filter syntax. Default info.
log_filter = "info"
# Address of an OTLP/gRPC collector for traces. Default none: nothing is exported.
# otlp_endpoint = "http://127.0.0.1:4317"
# service.instance.id of the traces. Default: the node's id.
# service_instance = "storage-301"
"#
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_the_default_and_names_every_option() {
        hearth_node::config::assert_documented::<NodeOptions>();
    }

    #[test]
    fn invalid_options_are_rejected() {
        let mut options = NodeOptions::default();
        assert!(options.validate().unwrap_err().starts_with("cluster_id"));
        options.cluster_id = "prod".to_owned();
        assert_eq!(options.validate(), Ok(()));
        options.objects.url = "https://s3.example.com".to_owned();
        assert!(options.validate().unwrap_err().starts_with("[objects]"));
        options.account_id = "12".to_owned();
        assert!(options.validate().unwrap_err().starts_with("account_id"));
        options.region = "a:b".to_owned();
        assert!(options.validate().unwrap_err().starts_with("region"));
    }
}
