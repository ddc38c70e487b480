//! The `[tls]` section of every role's options.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::config::{DocumentedOptions, HumanDuration};

/// The modes of TLS between nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// TLS if the node has a certificate or a join token, and plaintext otherwise. The `hearth`
    /// executable allows this plaintext fallback only on loopback addresses.
    #[default]
    Auto,
    /// TLS. Without credentials the node does not start.
    On,
    /// Plaintext, for development and private networks.
    Off,
}

/// The settings of a node's own identity, and of its trust in other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TlsOptions {
    /// `auto`, `on` or `off`. Default `auto`.
    pub mode: TlsMode,
    /// Directory of `ca.pem` and `node.pem` (certificate and key). Hearth writes it when the node
    /// joins and at each renewal. Default empty: `tls` in the data directory. A gateway has no data
    /// directory.
    pub dir: PathBuf,
    /// Certificates of the trusted CAs, PEM, one or several. Default empty: `ca.pem` in `dir`.
    pub ca: PathBuf,
    /// Certificate of this node, then the intermediate ones, PEM. Default empty: `node.pem` in
    /// `dir`. If the operator provides this file, Hearth does not renew it. A replaced file is used
    /// without a restart.
    pub cert: PathBuf,
    /// Private key of this node, PEM. Default empty: `node.pem` in `dir`.
    pub key: PathBuf,
    /// File with a join token (`hearth token create`). It is used when there is no certificate yet.
    /// Default empty.
    pub join_token_file: PathBuf,
    /// Only for controllers: `host:port` of controllers of the running cluster. This controller
    /// asks them for its certificate. Default empty: its peers.
    pub join_at: Vec<String>,
    /// Only for controllers: private key of one of the CAs in `ca`, PEM. It signs for nodes that
    /// join and renew. Default empty: this controller signs nothing.
    pub ca_key: PathBuf,
    /// Only for controllers: lifetime of the certificates that this controller signs. Default 30d.
    pub certificate_life: HumanDuration,
    /// Time between two checks for changed files and changes of the cluster's trust. Default 10s.
    pub check_every: HumanDuration,
}

impl Default for TlsOptions {
    fn default() -> Self {
        Self {
            mode: TlsMode::Auto,
            dir: PathBuf::new(),
            ca: PathBuf::new(),
            cert: PathBuf::new(),
            key: PathBuf::new(),
            join_token_file: PathBuf::new(),
            join_at: Vec::new(),
            ca_key: PathBuf::new(),
            certificate_life: HumanDuration::from_secs(30 * 86_400),
            check_every: HumanDuration::from_secs(10),
        }
    }
}

/// The paths of a node's credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of the trusted CAs.
    pub ca: PathBuf,
    /// The certificate with its chain.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

impl TlsFiles {
    /// Returns the paths of the credential files in a directory that Hearth manages. The
    /// certificate and the key share one file that is replaced atomically, so that a crash never
    /// leaves one without the other.
    pub fn in_dir(dir: &Path) -> Self {
        Self {
            ca: dir.join("ca.pem"),
            cert: dir.join("node.pem"),
            key: dir.join("node.pem"),
        }
    }

    /// Returns the file beside the certificate that lists revoked names, one URI a line.
    pub fn revoked(&self) -> PathBuf {
        self.cert.with_file_name("revoked")
    }
}

impl TlsOptions {
    /// Returns options for plaintext.
    pub fn off() -> Self {
        Self {
            mode: TlsMode::Off,
            ..Self::default()
        }
    }

    /// Returns the paths of the files in use. By default `dir` is in `data_dir`.
    pub fn files(&self, data_dir: Option<&Path>) -> TlsFiles {
        let dir = self.own_dir(data_dir).unwrap_or_default();
        let own = TlsFiles::in_dir(&dir);
        let or = |set: &PathBuf, own| {
            if set.as_os_str().is_empty() {
                own
            } else {
                set.clone()
            }
        };
        TlsFiles {
            ca: or(&self.ca, own.ca),
            cert: or(&self.cert, own.cert),
            key: or(&self.key, own.key),
        }
    }

    /// Returns the directory that Hearth itself writes to, if there is one.
    pub fn own_dir(&self, data_dir: Option<&Path>) -> Option<PathBuf> {
        if self.dir.as_os_str().is_empty() {
            data_dir.map(|dir| dir.join("tls"))
        } else {
            Some(self.dir.clone())
        }
    }

    /// Whether the operator provides and replaces the certificate or the key.
    pub fn is_operator_managed(&self) -> bool {
        !self.cert.as_os_str().is_empty() || !self.key.as_os_str().is_empty()
    }

    /// Whether this node speaks TLS. In the mode `auto` it does if it has a certificate or can get
    /// one.
    pub fn is_on(&self, data_dir: Option<&Path>) -> bool {
        match self.mode {
            TlsMode::On => true,
            TlsMode::Off => false,
            TlsMode::Auto => {
                !self.join_token_file.as_os_str().is_empty()
                    || self.is_operator_managed()
                    || self.files(data_dir).cert.exists()
            }
        }
    }
}

/// Expands to the sample text of [`TlsOptions`]. It is a macro so that each role can include it in
/// its own sample file with `concat!`.
#[macro_export]
macro_rules! tls_sample {
    () => {
        r#"# "on": the node does not start without TLS. "off": plaintext, for development. "auto": TLS if there is a certificate or a join
# token, and otherwise plaintext, which is allowed only on loopback addresses.
mode = "auto"
# Directory of ca.pem and node.pem (certificate and key), written when the node joins and at each renewal. Empty: tls in the data directory.
dir = ""
# Certificates of the CAs to trust, one or several. Empty: ca.pem in dir.
ca = ""
# This node's certificate, with any intermediate certificates. Empty: node.pem in dir. If you name a file, you have to renew it
# yourself. It is reloaded without a restart.
cert = ""
# Its private key. Empty: node.pem in dir.
key = ""
# File with a join token (hearth token create), used when there is no certificate yet.
join_token_file = ""
# Controllers only: host:port of running controllers from which this one requests its certificate. Empty: its peers.
join_at = []
# Controllers only: private key of one of the CAs, which signs for nodes that join and renew. Empty: this controller signs
# nothing.
ca_key = ""
# Controllers only: lifetime of the certificates it signs.
certificate_life = "30d"
# Interval between checks for changed files, and for changes to the CAs that the cluster trusts.
check_every = "10s"
"#
    };
}

impl DocumentedOptions for TlsOptions {
    const SAMPLE: &'static str = crate::tls_sample!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::assert_documented;

    #[test]
    fn options_are_documented() {
        assert_documented::<TlsOptions>();
    }

    #[test]
    fn auto_is_on_with_a_certificate_or_the_means_to_get_one() {
        let dir = tempfile::tempdir().unwrap();
        let data = Some(dir.path());
        let auto = TlsOptions::default();
        assert!(!auto.is_on(data));
        assert!(!auto.is_on(None));
        let token = TlsOptions {
            join_token_file: "t".into(),
            ..TlsOptions::default()
        };
        assert!(token.is_on(data));
        std::fs::create_dir(dir.path().join("tls")).unwrap();
        std::fs::write(dir.path().join("tls/node.pem"), "").unwrap();
        assert!(auto.is_on(data));
        assert!(!TlsOptions::off().is_on(data));
    }
}
