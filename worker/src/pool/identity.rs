//! The identity token of a function's role. Its sandboxes find it in a file that an environment
//! variable names, as pods on AWS do.
//!
//! On the host the file is only in memory. All sandboxes with the same credentials share one file,
//! which is removed with the last of them. A token lasts as long as the credentials, and sandboxes
//! retire before that.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tracing::warn;

use super::package::Program;
use crate::catalog::RoleCredentials;
use crate::sandbox::driver::Mount;

/// The environment variable with the path of the token file. SDKs use it only if the environment
/// has no credentials and `AWS_ROLE_ARN` is set. Hearth leaves `AWS_ROLE_ARN` unset, because the
/// .NET SDK would otherwise request other credentials.
const VARIABLE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
/// The token's path in the sandbox.
const TOKEN: &str = "/run/hearth/identity-token";
/// The name of the token's directory below `/run`. Runtime packs have no directory of this name.
/// Container images can have one, which `code/image/root.rs` adds.
const DIRECTORY: &str = "hearth";

/// The directory in which this worker keeps the identity token files.
#[derive(Debug)]
pub(crate) struct TokenFiles {
    base: PathBuf,
}

/// The directory that a sandbox sees as `/run`. Dropping this value removes it.
#[derive(Debug)]
pub(crate) struct TokenFile(PathBuf);

impl Drop for TokenFile {
    fn drop(&mut self) {
        remove_tokens(&self.0);
    }
}

fn remove_tokens(dir: &Path) {
    if let Err(error) = fs::remove_dir_all(dir)
        && dir.exists()
    {
        warn!(%error, dir = %dir.display(), "identity tokens cannot be removed");
    }
}

impl TokenFiles {
    /// Uses `base` as the directory for token files, and removes the stale files that an earlier
    /// process left there. The directory must be on an in-memory file system, and exclusive to this
    /// worker.
    pub(crate) fn new(base: PathBuf) -> Self {
        remove_tokens(&base);
        Self { base }
    }

    /// Mounts the token of the program's role, if there is one. If the write fails, for example on
    /// a full disk, the program starts without the token.
    pub(super) async fn mount_token(
        &self,
        credentials: &Arc<RoleCredentials>,
        program: &mut Program,
    ) {
        if credentials.identity_token.is_empty() {
            return;
        }
        let written = credentials.file.get_or_try_init(|| self.write(credentials));
        match written.await {
            Ok(file) => program.mount_token_dir(&file.0),
            Err(error) => {
                warn!(%error, base = %self.base.display(), "the identity token cannot be written")
            }
        }
    }

    async fn write(&self, credentials: &Arc<RoleCredentials>) -> io::Result<TokenFile> {
        let (base, credentials) = (self.base.clone(), Arc::clone(credentials));
        let writing = hearth_node::blocking::run(move || {
            fs::create_dir_all(&base)?;
            // Mode 0700 keeps other users of this host from reading the tokens.
            fs::set_permissions(&base, Permissions::from_mode(0o700))?;
            let file = TokenFile(base.join(&credentials.access_key_id));
            let directory = file.0.join(DIRECTORY);
            fs::create_dir_all(&directory)?;
            let token = directory.join(name());
            fs::write(&token, &credentials.identity_token)?;
            // The function runs as another user, so these modes must not depend on the umask.
            for (path, mode) in [(&file.0, 0o755), (&directory, 0o755), (&token, 0o444)] {
                fs::set_permissions(path, Permissions::from_mode(mode))?;
            }
            Ok(file)
        });
        writing.await.map_err(io::Error::other)?
    }
}

fn name() -> &'static str {
    TOKEN.rsplit_once('/').map_or(TOKEN, |(_, name)| name)
}

impl Program {
    /// Mounts the token's directory. Also sets `AWS_WEB_IDENTITY_TOKEN_FILE`, unless the user has
    /// set it.
    fn mount_token_dir(&mut self, run: &Path) {
        let is_image = self.base.is_none();
        let (source, target) = if is_image {
            (run.join(DIRECTORY), format!("/run/{DIRECTORY}"))
        } else {
            (run.to_owned(), "/run".to_owned())
        };
        self.mounts.push(Mount {
            source,
            target: target.into(),
            writable: false,
        });
        // With SnapStart the environment has no keys. SDKs would then prefer the token to the
        // container credentials endpoint, and boto3 would fail for the lack of `AWS_ROLE_ARN`.
        if self.env.iter().all(|(name, _)| name != "AWS_ACCESS_KEY_ID") {
            return;
        }
        if let Err(index) = self
            .env
            .binary_search_by(|(name, _)| name.as_str().cmp(VARIABLE))
        {
            self.env
                .insert(index, (VARIABLE.to_owned(), TOKEN.to_owned()));
        }
    }
}
