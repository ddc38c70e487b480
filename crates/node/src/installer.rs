//! Runs package managers such as pip and npm, which a tenant's request can start.
//!
//! An installer has a new private directory as its home and working directory, and only the
//! settings that lead to the operator's mirrors. If this process is root, the installer runs as
//! another user.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tempfile::TempDir;
use tokio::process::Command;

/// The user and group of installers. Debian reserves the number, so no file or service has it, and
/// the usual id range of a container includes it.
pub const INSTALLER_ID: u32 = 65_533;

/// The shell script that mounts a directory at `input`, and then runs a command as another user.
/// The arguments are the directory, the user's id, and the command.
const MOUNT_INPUT: &str = r#"
set -e
mkdir -p input
mount --bind -o ro "$1" input
id=$2
shift 2
exec setpriv --reuid="$id" --regid="$id" --clear-groups --no-new-privs "$@"
"#;

/// The variables that name mirrors, proxies and CAs, in upper case and separated by spaces.
const MIRROR_VARIABLES: &str = "HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY SSL_CERT_FILE \
    SSL_CERT_DIR REQUESTS_CA_BUNDLE CURL_CA_BUNDLE NODE_EXTRA_CA_CERTS APT_CONFIG PIP_CONFIG_FILE \
    PIP_INDEX_URL PIP_EXTRA_INDEX_URL PIP_NO_INDEX PIP_FIND_LINKS PIP_TRUSTED_HOST PIP_PROXY \
    PIP_CERT PIP_CLIENT_CERT PIP_TIMEOUT PIP_DEFAULT_TIMEOUT NPM_CONFIG_REGISTRY NPM_CONFIG_CAFILE \
    NPM_CONFIG_PROXY NPM_CONFIG_HTTPS_PROXY NPM_CONFIG_NOPROXY CONDARC CONDA_CHANNEL_ALIAS \
    CONDA_SSL_VERIFY MAMBA_CHANNEL_ALIAS MAMBA_SSL_VERIFY";

/// The files in a home directory that name mirrors and their credentials.
const MIRROR_FILES: [&str; 6] = [
    ".config/pip/pip.conf",
    ".pip/pip.conf",
    ".npmrc",
    ".m2/settings.xml",
    ".condarc",
    ".mambarc",
];

/// Returns the variables that an installation inherits: those for mirrors, and `PATH` without the
/// entries that depend on the working directory.
pub(crate) fn inherited(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> impl Iterator<Item = (OsString, OsString)> {
    variables.filter_map(|(name, value)| {
        if name == "PATH" {
            let dirs = std::env::split_paths(&value).filter(|dir| dir.is_absolute());
            // Harmless: `join_paths` rejects only a separator, which `split_paths` has removed.
            let path = std::env::join_paths(dirs).ok()?;
            return (!path.is_empty()).then_some((name, path));
        }
        let mut known = MIRROR_VARIABLES.split(' ');
        let is_known = known.any(|known| name.eq_ignore_ascii_case(known));
        is_known.then_some((name, value))
    })
}

/// The private directory of an installer. It is deleted on drop.
#[derive(Debug)]
pub struct Installer {
    home: TempDir,
    /// The user and group that commands change to. `None` if this process is not root.
    id: Option<u32>,
}

impl Installer {
    /// Creates the directory, with copies of this user's settings for mirrors. Blocks.
    ///
    /// # Errors
    /// The directory cannot be created, or cannot be given to the installer's user.
    pub fn new() -> io::Result<Self> {
        let id = nix::unistd::geteuid().is_root().then_some(INSTALLER_ID);
        // Root's `TMPDIR` is often closed to other users.
        let parent = id.map_or_else(std::env::temp_dir, |_| PathBuf::from("/tmp"));
        let home = tempfile::Builder::new()
            .prefix("hearth-installer-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)?;
        let installer = Self { home, id };
        if let Some(own) = std::env::var_os("HOME").filter(|home| Path::new(home).is_absolute()) {
            for name in MIRROR_FILES {
                // Harmless: most of these files do not exist, and one that this user cannot read is not in use.
                if let Ok(content) = fs::read(Path::new(&own).join(name)) {
                    installer.write(name, &content)?;
                }
            }
        }
        lchown(installer.dir(), id, id)?;
        Ok(installer)
    }

    /// Returns the home and working directory of the commands.
    pub fn dir(&self) -> &Path {
        self.home.path()
    }

    /// Writes a file at a relative path. Call this only before the first command, which could
    /// leave a symbolic link there.
    ///
    /// # Errors
    /// The file or its directories cannot be created.
    pub fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let path = self.dir().join(name);
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        fs::write(&path, content)?;
        let mut created = path.ancestors().take_while(|part| *part != self.dir());
        created.try_for_each(|part| lchown(part, self.id, self.id))
    }

    /// Returns a confined command, whose output is captured.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.isolated_command(program);
        if let Some(id) = self.id {
            // This also drops the supplementary groups.
            command.uid(id).gid(id);
        }
        command
    }

    /// Returns the path at which [`Self::command_with_input`] shows its directory.
    pub fn input_dir(&self) -> PathBuf {
        self.dir().join("input")
    }

    /// Returns a confined command that can read the directory at the absolute path `input`, even if
    /// its parents are closed to other users. The caller adds the program and its arguments. The
    /// command fails unless this process is root.
    pub fn command_with_input(&self, input: &Path) -> Command {
        let mut command = self.isolated_command("unshare");
        command
            .args(["--mount", "sh", "-c", MOUNT_INPUT, "sh"])
            .arg(input)
            .arg(INSTALLER_ID.to_string());
        command
    }

    /// Returns a command with the installer's directory and variables, but this process's user.
    fn isolated_command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .envs(inherited(std::env::vars_os()))
            .env("HOME", self.dir())
            .env("TMPDIR", self.dir())
            .env("LC_ALL", "C.UTF-8")
            .current_dir(self.dir())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mirrors_and_absolute_search_paths_are_inherited() {
        let pair = |(name, value): (&str, &str)| (OsString::from(name), OsString::from(value));
        let variables = [
            ("PATH", ".:/usr/bin::bin:/bin"),
            ("https_proxy", "a"),
            ("npm_config_registry", "b"),
            ("HEARTH_SECRET_ACCESS_KEY", "secret"),
            ("PYTHONPATH", "/a"),
            ("NODE_OPTIONS", "--require=/a"),
            ("LD_PRELOAD", "/a"),
            ("PIP_NO_BINARY", ":all:"),
        ];
        let found: Vec<_> = inherited(variables.into_iter().map(pair)).collect();
        let expected = [("PATH", "/usr/bin:/bin"), variables[1], variables[2]];
        assert_eq!(found, expected.map(pair));
    }

    #[tokio::test]
    async fn a_command_is_not_root_and_has_a_private_directory() {
        let installer = Installer::new().unwrap();
        installer.write("a/b", b"given").unwrap();
        let script = "id -u; id -G; stat -c %a .; pwd -P; touch a/c && cat a/b";
        let output = installer.command("sh").args(["-c", script]).output().await;
        let output = String::from_utf8(output.unwrap().stdout).unwrap();
        let lines: Vec<&str> = output.lines().collect();
        assert!(lines[0] != "0" && lines[1] != "0", "{output}");
        let dir = installer.dir().canonicalize().unwrap();
        assert_eq!(lines[2..], ["700", dir.to_str().unwrap(), "given"]);
    }
}
