//! The operator's options for container registries. Gateways, which resolve image references, and
//! workers, which pull images, have the same configuration section.

use std::collections::BTreeMap;
use std::path::PathBuf;

use hearth_core::image::Reference;
use hearth_core::image::reference::{is_host, registry_of};
use hearth_node::config::HumanDuration;
use serde::{Deserialize, Serialize};

use crate::error::RegistryError;

/// The options for container registries. `registries_sample!` has their sample TOML text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RegistryOptions {
    /// Registries that images may come from, `host` or `host:port`. Default none: any registry is
    /// allowed.
    pub allow: Vec<String>,
    /// Registries and their token servers that are accessed over plain HTTP. Default none.
    pub plain_http: Vec<String>,
    /// PEM file of CAs that are trusted in addition to the system's. Default none.
    pub ca: PathBuf,
    /// File with credentials, in the format of Docker's `config.json`. It is read at each pull.
    /// Default none.
    pub credentials: PathBuf,
    /// The registry that has the images of Amazon ECR's repositories, `host` or `host:port`. Default
    /// none.
    pub ecr: String,
    /// File with the credentials that `ecr:GetAuthorizationToken` returns to clients, in the same
    /// format. Pulls use them if `credentials` has none for this registry. Default
    /// none: the registry accepts all clients.
    pub ecr_login: PathBuf,
    /// Longest time without data from a registry. Default 30s.
    pub timeout: HumanDuration,
    /// Mirrors by registry. They are tried before the registry itself. Default none.
    pub mirrors: BTreeMap<String, Vec<String>>,
}

impl Default for RegistryOptions {
    fn default() -> Self {
        Self {
            allow: Vec::new(),
            plain_http: Vec::new(),
            ca: PathBuf::new(),
            credentials: PathBuf::new(),
            ecr: String::new(),
            ecr_login: PathBuf::new(),
            timeout: HumanDuration::from_secs(30),
            mirrors: BTreeMap::new(),
        }
    }
}

/// Expands to the sample TOML text of the registry options, for the roles' sample files. The text
/// ends inside the `mirrors` table, so any keys appended to it would belong to that table.
#[macro_export]
macro_rules! registries_sample {
    () => {
        r#"# Registries from which functions may use images, as host or host:port. Default none: any.
allow = []
# Registries, and their token servers, that are accessed over plain HTTP instead of HTTPS. Default none.
plain_http = []
# PEM file of CAs that sign registries' certificates, besides the system's; read again when it is replaced. Default "": none.
ca = ""
# File with credentials, in the format of Docker's config.json ("auths"). It is read at each pull, so that it may be replaced
# while the node runs. Default "": none.
credentials = ""
# Registry with the images of Amazon ECR's repositories, host or host:port. Functions find ACCOUNT.dkr.ecr.REGION.amazonaws.com
# there, and clients push to it. Default "": none.
ecr = ""
# File with the credentials that ecr:GetAuthorizationToken returns to clients, as above. This node uses them too, if
# credentials has none for the registry. Default "": the registry accepts all.
ecr_login = ""
# Longest silence of a registry. Default 30s.
timeout = "30s"

# Mirrors, which are tried before the registry itself. Default none.
[registries.mirrors]
# "registry.example.com" = ["mirror.example.com:5000"]
"#
    };
}

/// An option that is not a valid host.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("registries.{option}: {host:?} is not host or host:port")]
pub struct RegistryOptionsError {
    option: &'static str,
    host: String,
}

impl RegistryOptions {
    /// Checks the options once, at startup.
    ///
    /// # Errors
    /// The first invalid host.
    pub fn validate(&self) -> Result<(), RegistryOptionsError> {
        let mirrors = self
            .mirrors
            .iter()
            .flat_map(|(host, mirrors)| std::iter::once(host).chain(mirrors));
        let ecr = Some(&self.ecr).filter(|host| !host.is_empty());
        let all = (self.allow.iter().map(|host| ("allow", host)))
            .chain(ecr.map(|host| ("ecr", host)))
            .chain(self.plain_http.iter().map(|host| ("plain_http", host)))
            .chain(mirrors.map(|host| ("mirrors", host)));
        for (option, host) in all {
            if !is_host(host) {
                let host = host.clone();
                return Err(RegistryOptionsError { option, host });
            }
        }
        Ok(())
    }

    /// Rewrites an Amazon ECR image reference to point at the operator's registry:
    /// `ACCOUNT.dkr.ecr.REGION.amazonaws.com/app` becomes `registry.example.com/ACCOUNT/app`.
    pub(crate) fn resolve_ecr(&self, reference: &Reference) -> Reference {
        let mut own = reference.clone();
        if let Some((account, region)) = reference.host.split_once(".dkr.ecr.")
            && region.contains(".amazonaws.com")
            && !self.ecr.is_empty()
        {
            own.host.clone_from(&self.ecr);
            own.repository = format!("{account}/{}", reference.repository);
        }
        own
    }

    /// Returns the hosts to try for images of a registry, in order. The registry itself comes last.
    pub(crate) fn hosts_for(&self, host: &str) -> Result<Vec<String>, RegistryError> {
        let registry = registry_of(host);
        let is_it = |name: &String| registry_of(name) == registry;
        if !self.allow.is_empty() && !self.allow.iter().any(is_it) {
            return Err(RegistryError::NotAllowed {
                host: host.to_owned(),
            });
        }
        let mirrors = self.mirrors.iter().filter(|(name, _)| is_it(name));
        let mirrors = mirrors.flat_map(|(_, mirrors)| mirrors.iter().cloned());
        Ok(mirrors.chain([registry.to_owned()]).collect())
    }

    /// Returns the scheme of a registry's URL.
    pub fn scheme(&self, host: &str) -> &'static str {
        if self.plain_http.iter().any(|plain| plain == host) {
            "http"
        } else {
            "https"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_come_before_the_registry_and_only_allowed_ones_are_asked() {
        let mut options = RegistryOptions::default();
        options
            .mirrors
            .insert("a.io".into(), vec!["m.io".into(), "n.io:5000".into()]);
        assert_eq!(
            options.hosts_for("a.io").unwrap(),
            ["m.io", "n.io:5000", "a.io"]
        );
        assert_eq!(options.hosts_for("b.io").unwrap(), ["b.io"]);
        options.allow = vec!["a.io".into()];
        assert!(options.hosts_for("a.io").is_ok());
        assert!(matches!(
            options.hosts_for("b.io"),
            Err(RegistryError::NotAllowed { .. })
        ));
        options.allow = vec!["docker.io".into()];
        let hub = ["registry-1.docker.io"];
        assert_eq!(options.hosts_for("docker.io").unwrap(), hub);
        assert_eq!(options.hosts_for(hub[0]).unwrap(), hub);
        options.plain_http = vec!["a.io:80".into()];
        assert_eq!(
            (options.scheme("a.io:80"), options.scheme("a.io")),
            ("http", "https")
        );
        options.validate().unwrap();
        options.plain_http = vec!["http://a.io".into()];
        assert_eq!(
            options.validate().unwrap_err().to_string(),
            "registries.plain_http: \"http://a.io\" is not host or host:port"
        );
    }

    #[test]
    fn each_account_has_its_own_images_in_the_operators_registry() {
        let mut options = RegistryOptions::default();
        let named = |options: &RegistryOptions, name: &str| {
            let reference = name.parse().unwrap();
            options.resolve_ecr(&reference).to_string()
        };
        let ecr = "123456789012.dkr.ecr.eu-west-1.amazonaws.com/team/app:1";
        assert_eq!(named(&options, ecr), ecr);
        options.ecr = "own.io:5000".into();
        assert_eq!(named(&options, ecr), "own.io:5000/123456789012/team/app:1");
        assert_eq!(named(&options, "a.io/app:1"), "a.io/app:1");
        let registry = crate::Registry::new(options);
        for (name, is_owned) in [
            (ecr, true),
            ("OWN.io:5000/123456789012/app", true),
            ("own.io:5000/shared/app", false),
            ("a.io/123456789012/app", false),
        ] {
            let owner = registry.owner(&name.parse().unwrap());
            assert_eq!(owner.is_some(), is_owned, "{name}");
        }
    }
}
