//! The stored settings, tokens and credentials of a sign-in, and its profile for AWS's tools.

use std::fs::{DirBuilder, File, TryLockError};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use hearth_node::data_dir::write_atomic;
use serde::{Deserialize, Serialize};

use super::sts::RoleCredentials;
use crate::context::user_dir;

/// The lock is tried for a minute, which is longer than a renewal takes.
const LOCK_ATTEMPTS: u32 = 1_200;
const LOCK_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct LoginSettings {
    pub(super) endpoint: String,
    pub(super) region: String,
    pub(super) issuer: String,
    pub(super) client_id: String,
    pub(super) client_secret: Option<String>,
    pub(super) role_arn: String,
    pub(super) scope: Option<String>,
    pub(super) port: Option<u16>,
    pub(super) duration_s: Option<u32>,
    pub(super) ca_bundle: Option<PathBuf>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Tokens {
    pub(super) id_token: String,
    pub(super) refresh_token: Option<String>,
}

/// A sign-in. Its settings remain after `hearth logout`.
#[derive(Serialize, Deserialize)]
pub(super) struct Profile {
    pub(super) settings: LoginSettings,
    pub(super) tokens: Option<Tokens>,
    pub(super) credentials: Option<RoleCredentials>,
}

/// The file of a sign-in, which no other process uses while this value exists.
pub(super) struct ProfileFile {
    path: PathBuf,
    _lock: File,
}

/// Whether `hearth login` has created a profile with this name.
pub(crate) fn exists(name: &str) -> bool {
    user_dir().is_some_and(|dir| dir.join(format!("logins/{name}.json")).exists())
}

fn open_private(path: &Path) -> anyhow::Result<File> {
    let open = || {
        if let Some(dir) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(path)
    };
    open().with_context(|| format!("opening {}", path.display()))
}

impl ProfileFile {
    pub(super) async fn lock(name: &str) -> anyhow::Result<Self> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        ensure!(
            name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_plain),
            "a profile's name has letters, digits, '-', '_' and '.', and starts with a letter or digit"
        );
        let dir = user_dir().context("HOME is not set")?.join("logins");
        let lock = open_private(&dir.join(format!("{name}.lock")))?;
        for _ in 0..LOCK_ATTEMPTS {
            match lock.try_lock() {
                Ok(()) => {
                    let path = dir.join(format!("{name}.json"));
                    return Ok(Self { path, _lock: lock });
                }
                Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_PAUSE).await,
                Err(TryLockError::Error(error)) => {
                    return Err(error).context("locking the profile");
                }
            }
        }
        bail!("another `hearth login` has locked the profile {name} for a minute")
    }

    pub(super) fn read(&self) -> anyhow::Result<Option<Profile>> {
        let path = self.path.display();
        match std::fs::read(&self.path) {
            // Harmless: the error is returned without the parser's text, which may quote a token.
            Ok(bytes) => serde_json::from_slice(&bytes).ok().with_context(|| {
                format!("{path} is damaged: run `hearth login` with all its flags")
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("reading {path}")),
        }
    }

    pub(super) fn write(&self, profile: &Profile) -> anyhow::Result<()> {
        write_atomic(&self.path, &serde_json::to_vec_pretty(profile)?, 0o600)
            .with_context(|| format!("writing {}", self.path.display()))
    }
}

/// Adds the profile to AWS's configuration file if `may_write` is set, and returns what to tell the
/// user. An existing profile is never changed.
pub(super) fn configure_aws(
    name: &str,
    settings: &LoginSettings,
    may_write: bool,
) -> anyhow::Result<String> {
    let heading = match name {
        "default" => "[default]".to_owned(),
        name => format!("[profile {name}]"),
    };
    let mut section = format!(
        "{heading}\ncredential_process = \"{}\" login --profile {name} --credential-process\nendpoint_url = {}\nregion = {}\n",
        std::env::current_exe()?.display(),
        settings.endpoint,
        settings.region
    );
    if let Some(file) = &settings.ca_bundle {
        section += &format!("ca_bundle = {}\n", file.display());
    }
    let usual = || Some(Path::new(&std::env::var_os("HOME")?).join(".aws/config"));
    let path = std::env::var_os("AWS_CONFIG_FILE")
        .map(PathBuf::from)
        .or_else(usual);
    let path = path.unwrap_or_default();
    let known = crate::read_optional(&path)?.unwrap_or_default();
    let (file, usage) = (
        path.display(),
        format!("Try: aws --profile {name} sts get-caller-identity\n"),
    );
    if known.contains(&section) {
        return Ok(usage);
    }
    let is_taken = known.lines().any(|line| line.trim() == heading);
    let append = || anyhow::Ok(open_private(&path)?.write_all(format!("\n{section}").as_bytes())?);
    if may_write && !is_taken && append().is_ok() {
        return Ok(format!("Added the profile {name} to {file}.\n{usage}"));
    }
    Ok(format!(
        "For AWS's tools, {file} needs this profile:\n\n{section}"
    ))
}
