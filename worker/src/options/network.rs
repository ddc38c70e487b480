//! The options for the network of functions.

use std::net::Ipv4Addr;

use hearth_node::config::{DocumentedOptions, HumanSize};
use serde::{Deserialize, Serialize};

use crate::sandbox::native::{Destination, Network, NetworkConfig};

/// The mode of the functions' network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NetworkMode {
    /// Functions reach other hosts if this host can be set up for that. Otherwise functions have
    /// only loopback, and a warning gives the reason.
    #[default]
    Auto,
    /// Functions reach other hosts, or the worker does not start.
    Egress,
    /// Functions have only loopback.
    Isolated,
}

/// The URL at which functions reach AWS's APIs: the value of `AWS_ENDPOINT_URL`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum EndpointUrl {
    /// An endpoint inside each sandbox. The worker relays its connections to a gateway.
    #[default]
    Auto,
    /// The variable is not set, nothing is relayed, and AWS's host names lead to AWS.
    Off,
    /// A URL that functions reach through their network.
    Url(String),
}

impl TryFrom<String> for EndpointUrl {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_url = ["http://", "https://"].iter().any(|scheme| {
            text.strip_prefix(scheme)
                .is_some_and(|rest| !rest.is_empty())
        });
        match text.as_str() {
            "auto" => Ok(Self::Auto),
            "off" => Ok(Self::Off),
            _ if is_url && !text.contains(|c: char| c.is_whitespace() || c.is_control()) => {
                Ok(Self::Url(text))
            }
            _ => Err("must be \"auto\", \"off\", or an address with http:// or https://"),
        }
    }
}

impl From<EndpointUrl> for String {
    fn from(url: EndpointUrl) -> Self {
        match url {
            EndpointUrl::Auto => "auto".to_owned(),
            EndpointUrl::Off => "off".to_owned(),
            EndpointUrl::Url(url) => url,
        }
    }
}

/// The options for the network of functions, as [`NetworkOptions::SAMPLE`] describes them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NetworkOptions {
    pub mode: NetworkMode,
    /// The name servers of functions.
    pub dns: Vec<Ipv4Addr>,
    /// The DNS domain of a Kubernetes cluster, below which names that end in `.svc` are resolved.
    /// Empty outside of Kubernetes.
    pub cluster_domain: String,
    /// Destinations that functions can reach even if they are in `deny`.
    pub allow: Vec<Destination>,
    /// Destinations that functions cannot reach.
    pub deny: Vec<Destination>,
    /// The bandwidth of one sandbox in each direction, in bytes per second.
    pub bandwidth: HumanSize,
    /// The URL at which functions reach AWS's APIs.
    pub endpoint_url: EndpointUrl,
}

impl Default for NetworkOptions {
    fn default() -> Self {
        Self {
            mode: NetworkMode::Auto,
            dns: Vec::new(),
            cluster_domain: String::new(),
            allow: Vec::new(),
            deny: Vec::new(),
            bandwidth: HumanSize::from_mib(75),
            endpoint_url: EndpointUrl::Auto,
        }
    }
}

impl NetworkOptions {
    /// Returns the options in the form that the native driver takes.
    pub fn native(&self) -> Network {
        let config = NetworkConfig {
            dns: self.dns.clone(),
            allow: self.allow.clone(),
            deny: self.deny.clone(),
            bandwidth_bytes: self.bandwidth.0,
        };
        match self.mode {
            NetworkMode::Auto => Network::EgressIfPossible(config),
            NetworkMode::Egress => Network::Egress(config),
            NetworkMode::Isolated => Network::Isolated,
        }
    }
}

impl DocumentedOptions for NetworkOptions {
    const SAMPLE: &'static str = crate::network_sample!();
}

/// Expands to the [`NetworkOptions`] section of the worker's sample file, for `concat!`.
#[macro_export]
macro_rules! network_sample {
    () => {
        r#"# "egress": functions reach the network through this host, and the worker does not start if that is impossible. "isolated":
# functions have only loopback. "auto": like egress if the host supports it (root, nftables, veth), and otherwise isolated, with a
# warning.
mode = "auto"
# Name servers, IPv4. Empty: those that the host has when the worker starts.
dns = []
# The DNS domain of a Kubernetes cluster, such as "cluster.local". With it, functions can resolve NAME.NAMESPACE.svc.
cluster_domain = ""
# The destinations that functions may reach, even if they are denied below or by default. Each is an
# address, a network or one port of them, such as "10.0.0.5:5432". Denied by default: this host,
# other sandboxes, loopback, link-local and metadata addresses.
allow = []
# The destinations that functions may not reach. List here the networks of the cluster's nodes and
# the management networks.
deny = []
# Maximum bytes a second for one sandbox, in each direction. Packets beyond that are dropped.
bandwidth = "75MiB"
# The value of AWS_ENDPOINT_URL in functions. "auto" is an address inside the sandbox. The worker relays its connections to a gateway.
# "off" leaves the variable out, and AWS's host names then lead to AWS. Another value is a URL, such as "https://lambda.example.com".
endpoint_url = "auto"
"#
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_documented() {
        hearth_node::config::assert_documented::<NetworkOptions>();
    }

    #[test]
    fn an_endpoint_is_a_word_or_an_address() {
        let read = |text: &str| toml::from_str(&format!("endpoint_url = '{text}'"));
        let read = |text: &str| read(text).map(|options: NetworkOptions| options.endpoint_url);
        let url = "https://lambda.example.com";
        assert_eq!(read("off"), Ok(EndpointUrl::Off));
        assert_eq!(read(url), Ok(EndpointUrl::Url(url.to_owned())));
        for wrong in ["", "on", "lambda.example.com", "https://", "http://a b"] {
            let error = read(wrong).unwrap_err().to_string();
            assert!(error.contains("http://"), "{wrong}: {error}");
        }
    }
}
