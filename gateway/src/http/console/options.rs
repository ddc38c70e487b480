//! The table `[console]` of a gateway's options.

use std::net::SocketAddr;
use std::path::PathBuf;

use hearth_core::iam::role_key_from_arn;
use hearth_core::names::ClusterUrl;
use serde::{Deserialize, Serialize};

/// The options of the web console.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConsoleOptions {
    /// Whether the console is served, if it has an address.
    pub enabled: bool,
    /// The console's address, for HTTP and HTTPS. `None`: there is no console.
    pub listen: Option<SocketAddr>,
    /// The URL at which browsers reach the console. `None`: the API's, with the console's port.
    pub url: Option<ClusterUrl>,
    /// An archive that is served instead of the embedded one.
    pub archive: Option<PathBuf>,
    /// Single sign-on.
    pub oidc: Option<ConsoleOidcOptions>,
}

impl Default for ConsoleOptions {
    fn default() -> Self {
        Self {
            enabled: true,
            listen: None,
            url: None,
            archive: None,
            oidc: None,
        }
    }
}

/// The console's registration as a public client of an OpenID Connect provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsoleOidcOptions {
    pub issuer: String,
    pub client_id: String,
    /// The role that users assume. `None`: the sign-in page asks for it.
    pub role_arn: Option<String>,
    /// The requested scopes, separated by spaces.
    #[serde(default = "default_scopes")]
    pub scopes: String,
    /// The origin of the token endpoint, if it is not the issuer's.
    #[serde(default)]
    pub origins: Vec<ClusterUrl>,
}

fn default_scopes() -> String {
    "openid email profile".to_owned()
}

impl ConsoleOidcOptions {
    /// Returns the issuer without its path. A `ClusterUrl` has no character that is special in a
    /// Content-Security-Policy.
    pub(super) fn issuer_origin(&self) -> Option<ClusterUrl> {
        let url = reqwest::Url::parse(&self.issuer).ok()?;
        url.origin().ascii_serialization().parse().ok()
    }
}

impl ConsoleOptions {
    /// The port that `hearth up`, `hearth init` and the Helm chart choose.
    pub const PORT: u16 = 9190;

    /// Returns the address at which the console is served.
    pub fn address(&self) -> Option<SocketAddr> {
        self.listen.filter(|_| self.enabled)
    }

    pub(crate) fn validate(&self, api: Option<&ClusterUrl>) -> Result<(), &'static str> {
        if self.url.is_some() && self.url.as_ref() == api {
            return Err(
                "url must differ from domain, where functions and buckets serve their own pages",
            );
        }
        let Some(oidc) = &self.oidc else {
            return Ok(());
        };
        if oidc.issuer_origin().is_none() {
            Err("oidc.issuer is not a URL such as https://login.example.com")
        } else if oidc.client_id.is_empty() {
            Err("oidc.client_id is empty")
        } else if oidc
            .role_arn
            .as_deref()
            .is_some_and(|arn| role_key_from_arn(arn).is_none())
        {
            Err("oidc.role_arn is not the ARN of a role")
        } else if !oidc.scopes.split(' ').any(|scope| scope == "openid") {
            Err("oidc.scopes must include openid")
        } else {
            Ok(())
        }
    }
}
