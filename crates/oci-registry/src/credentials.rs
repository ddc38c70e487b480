//! Names and passwords for registries. The file has the format of `docker login` and of Kubernetes'
//! image pull secrets.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::image::reference::registry_of;
use serde::Deserialize;

use crate::error::RegistryError;

/// The largest file that is accepted, in bytes.
const FILE_MAX_BYTES: u64 = 1 << 20;

/// A name and password. Debug does not show them.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Credentials(***)")]
pub(crate) struct Credentials {
    pub(crate) name: String,
    pub(crate) password: String,
}

#[derive(Deserialize)]
struct DockerConfig {
    #[serde(default)]
    auths: BTreeMap<String, AuthEntry>,
}

#[derive(Default, Deserialize)]
struct AuthEntry {
    #[serde(default)]
    auth: String,
    #[serde(default)]
    username: String,
    #[serde(default)]
    password: String,
}

/// Returns the credentials for a repository of a host, from the current content of the file. This
/// function blocks.
pub(crate) fn read(
    file: &Path,
    host: &str,
    repository: &str,
) -> Result<Option<Credentials>, RegistryError> {
    let failed = |reason: String| RegistryError::Credentials { reason };
    let length = std::fs::metadata(file)
        .map_err(|error| failed(error.to_string()))?
        .len();
    if length > FILE_MAX_BYTES {
        return Err(failed(format!("it has {length} bytes")));
    }
    let text = std::fs::read_to_string(file).map_err(|error| failed(error.to_string()))?;
    find(&text, host, repository).map_err(|reason| failed(reason.to_owned()))
}

/// Matches a key of the credentials file against a repository. Returns the length of the key's
/// namespace if it matches, 0 if the key is for the whole host, and `None` if it does not match.
///
/// A key is a host, optionally with a namespace (containers-auth.json(5)). A URL scheme and an API
/// version are ignored, because Docker adds them to the key of its own registry.
fn covers(key: &str, host: &str, repository: &str) -> Option<usize> {
    let key = key.split_once("://").map_or(key, |(_, rest)| rest);
    let (name, namespace) = key.split_once('/').unwrap_or((key, ""));
    let namespace = match namespace.trim_end_matches('/') {
        "v1" | "v2" => "",
        namespace => namespace,
    };
    let rest = repository.strip_prefix(namespace)?;
    let is_whole = namespace.is_empty() || rest.is_empty() || rest.starts_with('/');
    (registry_of(name) == registry_of(host) && is_whole).then_some(namespace.len())
}

/// Returns the credentials for a repository. If several entries match, the one with the longest
/// namespace wins. An entry without a user name is ignored: `docker login` writes such entries when
/// a credential helper has the password. The error never quotes the file's content.
fn find(text: &str, host: &str, repository: &str) -> Result<Option<Credentials>, &'static str> {
    let file: DockerConfig = serde_json::from_str(text)
        .map_err(|_| "it does not have the format of Docker's config.json")?;
    let covering = file
        .auths
        .iter()
        .filter(|(_, entry)| !entry.username.is_empty() || !entry.auth.is_empty())
        .filter_map(|(key, entry)| Some((covers(key, host, repository)?, entry)));
    let Some((_, entry)) = covering.min_by_key(|(covered, _)| Reverse(*covered)) else {
        return Ok(None);
    };
    if !entry.username.is_empty() {
        return Ok(Some(Credentials {
            name: entry.username.clone(),
            password: entry.password.clone(),
        }));
    }
    let unusable = "an entry's auth is not base64 of name:password";
    let decoded = STANDARD.decode(entry.auth.trim()).map_err(|_| unusable)?;
    let decoded = String::from_utf8(decoded).map_err(|_| unusable)?;
    let (name, password) = decoded.split_once(':').ok_or(unusable)?;
    Ok(Some(Credentials {
        name: name.to_owned(),
        password: password.to_owned(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_of_both_forms_are_found_by_host() {
        let text = format!(
            r#"{{"auths": {{"a.io:5000": {{"auth": "{}"}}, "https://b.io/v1/": {{"username": "n", "password": "p"}}, "c.io": {{"auth": "c"}}}}}}"#,
            STANDARD.encode("me:pass:word")
        );
        let found = |host: &str| find(&text, host, "a").map(|c| c.map(|c| (c.name, c.password)));
        let both = |name: &str, password: &str| Ok(Some((name.to_owned(), password.to_owned())));
        assert_eq!(found("a.io:5000"), both("me", "pass:word"));
        assert_eq!(found("b.io"), both("n", "p"));
        assert_eq!(found("a.io"), Ok(None));
        assert!(found("c.io").is_err());
        assert!(find("secret", "a.io", "a").is_err_and(|text| !text.contains("secret")));
    }

    fn name_for(text: &str, host: &str, repository: &str) -> Option<String> {
        let found = find(text, host, repository).unwrap();
        found.map(|credentials| credentials.name)
    }

    #[test]
    fn a_namespace_has_credentials_of_its_own() {
        let text = r#"{"auths": {"r.io/group/a": {"username": "a"}, "r.io/group/b": {"username": "b"}, "s.io": {"username": "all"},
            "s.io/own": {"username": "own"}}}"#;
        for (host, repository, name) in [
            ("r.io", "group/a/x", Some("a")),
            ("r.io", "group/b/x", Some("b")),
            ("r.io", "group/b", Some("b")),
            ("r.io", "group/bc", None),
            ("r.io", "other", None),
            ("s.io", "own/x", Some("own")),
            ("s.io", "other", Some("all")),
        ] {
            let found = name_for(text, host, repository);
            assert_eq!(found.as_deref(), name, "{host}/{repository}");
        }
    }

    #[test]
    fn the_login_for_docker_hub_is_found_by_all_its_names() {
        let text = r#"{"auths": {"https://index.docker.io/v1/": {"username": "me"}}}"#;
        for host in ["docker.io", "index.docker.io", "registry-1.docker.io"] {
            assert_eq!(name_for(text, host, "a/b").as_deref(), Some("me"), "{host}");
        }
    }

    #[test]
    fn an_entry_whose_password_a_helper_has_is_passed_over() {
        let text = r#"{"auths": {"https://index.docker.io/v1/": {}, "r.io": {"username": "all"}, "r.io/own": {}}, "credsStore": "desktop"}"#;
        assert_eq!(name_for(text, "docker.io", "library/python"), None);
        assert_eq!(name_for(text, "r.io", "own/x").as_deref(), Some("all"));
    }

    #[test]
    fn secrets_are_not_shown() {
        let credentials = Credentials {
            name: "n".into(),
            password: "hush".into(),
        };
        assert!(!format!("{credentials:?}").contains("hush"));
    }
}
