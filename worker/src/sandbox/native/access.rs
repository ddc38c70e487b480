//! The rules about which files a sandbox can write, enforced by Landlock.
//!
//! The mount namespace enforces the same rules first, with read-only mounts and masks. Landlock is
//! an independent protection: another part of the kernel enforces it. It still denies access if a
//! mount is ever writable or a mask is removed.
//!
//! Landlock also forbids three things in the whole sandbox, with any capabilities:
//! - mount changes
//! - abstract sockets beyond the sandbox
//! - signals beyond the sandbox

use std::path::Path;

use landlock::{
    ABI, Access, AccessFs, BitFlags, CompatLevel, Compatible, LandlockStatus, PathBeneath, PathFd,
    Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetError, Scope, make_bitflags,
};
use nix::errno::Errno;

use super::step::StepError;

/// The Landlock version that the rules below were written for. An older kernel enforces the rules
/// that it knows.
const WRITTEN_FOR: ABI = ABI::V7;

/// The directories in which a sandbox can create any file but device files.
pub(super) const WRITABLE: [&str; 2] = ["/tmp", "/dev/shm"];

/// Returns all access rights except those for writing.
fn read_rights() -> BitFlags<AccessFs> {
    AccessFs::from_read(WRITTEN_FOR)
}

/// Returns all access rights except those to create device files and to call `ioctl` on them.
fn write_rights() -> BitFlags<AccessFs> {
    let devices = make_bitflags!(AccessFs::{MakeChar | MakeBlock | IoctlDev});
    AccessFs::from_all(WRITTEN_FOR) & !devices
}

/// Whether this kernel supports any part of Landlock.
pub(super) fn is_available() -> bool {
    let created = Ruleset::default()
        .set_compatibility(CompatLevel::HardRequirement)
        .handle_access(AccessFs::from_all(ABI::V1))
        .and_then(Ruleset::create);
    created.is_ok()
}

/// Confines the calling thread and all its later children. `writable` has the writable mounts of
/// the sandbox besides the usual ones. Returns false on a kernel without Landlock.
///
/// The template of a snapshot must reach CRIU's abstract socket. Its own network namespace still
/// separates it from all others.
pub(super) fn confine<'a>(
    writable: impl Iterator<Item = &'a Path>,
    is_template: bool,
) -> Result<bool, StepError> {
    let mut scopes = Scope::from_all(WRITTEN_FOR);
    if is_template {
        scopes.remove(Scope::AbstractUnixSocket);
    }
    restrict(writable, scopes).map_err(|error| StepError {
        step: format!("confine by Landlock: {error}"),
        errno: Errno::EIO as i32,
    })
}

fn restrict<'a>(
    writable: impl Iterator<Item = &'a Path>,
    scopes: BitFlags<Scope>,
) -> Result<bool, ConfineError> {
    let mut rules = Ruleset::default()
        .handle_access(AccessFs::from_all(WRITTEN_FOR))?
        .scope(scopes)?
        .create()?
        .add_rule(PathBeneath::new(PathFd::new("/")?, read_rights()))?
        // Allow writing to `/dev/null` and similar devices. There is deliberately no such rule for
        // `/proc`, so that no sysctl can be opened for writing.
        .add_rule(PathBeneath::new(
            PathFd::new("/dev")?,
            make_bitflags!(AccessFs::{WriteFile | Truncate}),
        ))?;
    for path in WRITABLE.into_iter().map(Path::new).chain(writable) {
        rules = rules.add_rule(PathBeneath::new(PathFd::new(path)?, write_rights()))?;
    }
    let status = rules.restrict_self()?;
    Ok(!matches!(
        status.landlock,
        LandlockStatus::NotImplemented | LandlockStatus::NotEnabled
    ))
}

#[derive(Debug, thiserror::Error)]
enum ConfineError {
    #[error(transparent)]
    Ruleset(#[from] RulesetError),
    #[error(transparent)]
    Path(#[from] landlock::PathFdError),
}
