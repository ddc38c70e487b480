//! The mount calls of Linux 5.2 to 5.12: `open_tree`, `mount_setattr`, `fsopen`, `fsmount`,
//! `move_mount`.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};

use super::check;

/// Makes a mount read-only. This and the following constants are attributes for `mount_setattr`,
/// not the `MS_` flags of `mount`.
pub(crate) const ATTR_RDONLY: u64 = 0x1;
/// Ignores set-uid bits.
pub(crate) const ATTR_NOSUID: u64 = 0x2;
/// Allows no device files.
pub(crate) const ATTR_NODEV: u64 = 0x4;
/// Disallows executing programs.
pub(crate) const ATTR_NOEXEC: u64 = 0x8;
/// Maps owners through a user namespace.
const ATTR_IDMAP: u64 = 0x10_0000;

const OPEN_TREE_CLONE: libc::c_uint = 1;
const FSOPEN_CLOEXEC: libc::c_uint = 1;
const FSMOUNT_CLOEXEC: libc::c_uint = 1;
const FSCONFIG_SET_STRING: libc::c_uint = 1;
const FSCONFIG_SET_FLAG: libc::c_uint = 0;
const FSCONFIG_CMD_CREATE: libc::c_uint = 6;
const MOVE_MOUNT_F_EMPTY_PATH: libc::c_uint = 0x4;

/// `struct mount_attr` of `linux/mount.h`.
#[repr(C)]
struct MountAttr {
    attr_set: u64,
    attr_clr: u64,
    propagation: u64,
    userns_fd: u64,
}

/// Returns a detached, private bind mount of the directory tree at `path`, with these attributes.
/// Mounts below `path` are not included.
pub(crate) fn clone_tree(path: &CStr, attributes: u64) -> io::Result<OwnedFd> {
    clone_mounts(path, attributes, 0)
}

/// Does the same as [`clone_tree`], with the mounts below it.
pub(crate) fn clone_whole_tree(path: &CStr, attributes: u64) -> io::Result<OwnedFd> {
    clone_mounts(path, attributes, libc::AT_RECURSIVE)
}

/// Copies a mount. `depth` is 0 or `AT_RECURSIVE`.
fn clone_mounts(path: &CStr, attributes: u64, depth: libc::c_int) -> io::Result<OwnedFd> {
    let flags = OPEN_TREE_CLONE | (libc::O_CLOEXEC | depth).cast_unsigned();
    // SAFETY: `path` is a NUL-terminated string that outlives the call.
    let fd =
        check(unsafe { libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), flags) })?;
    // SAFETY: the kernel just returned this descriptor, and no other code owns it.
    let tree = unsafe { OwnedFd::from_raw_fd(i32::try_from(fd).map_err(io::Error::other)?) };
    let attr = MountAttr {
        attr_set: attributes,
        attr_clr: 0,
        propagation: libc::MS_PRIVATE,
        userns_fd: 0,
    };
    set_attributes(&tree, depth, &attr)?;
    Ok(tree)
}

/// Makes a detached mount idmapped, so that the owners of its files are mapped through the user
/// namespace `users`. That namespace must not be the host's. A mount can be mapped only once.
pub(crate) fn map_owners(tree: impl AsFd, users: impl AsFd) -> io::Result<()> {
    let attr = MountAttr {
        attr_set: ATTR_IDMAP,
        attr_clr: 0,
        propagation: 0,
        userns_fd: u64::from(users.as_fd().as_raw_fd().cast_unsigned()),
    };
    set_attributes(tree, 0, &attr)
}

/// Removes [`ATTR_NOEXEC`] from a detached mount.
pub(crate) fn allow_execution(tree: impl AsFd) -> io::Result<()> {
    let attr = MountAttr {
        attr_set: 0,
        attr_clr: ATTR_NOEXEC,
        propagation: 0,
        userns_fd: 0,
    };
    set_attributes(tree, 0, &attr)
}

fn set_attributes(tree: impl AsFd, depth: libc::c_int, attr: &MountAttr) -> io::Result<()> {
    // SAFETY: the path is an empty C string, `attr` is a valid `mount_attr` of the size given.
    check(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_fd().as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | depth,
            std::ptr::from_ref(attr),
            size_of::<MountAttr>(),
        )
    })
    .map(drop)
}

/// Returns a new, detached instance of a file system that needs no options.
pub(crate) fn new_file_system(kind: &CStr, attributes: u64) -> io::Result<OwnedFd> {
    mount_new(kind, None, attributes)
}

/// Returns a detached mount of the file system on a block device.
pub(crate) fn new_block_file_system(
    kind: &CStr,
    device: &CStr,
    attributes: u64,
) -> io::Result<OwnedFd> {
    mount_new(kind, Some(device), attributes)
}

fn mount_new(kind: &CStr, source: Option<&CStr>, attributes: u64) -> io::Result<OwnedFd> {
    let owned = |fd: libc::c_long| -> io::Result<OwnedFd> {
        // SAFETY: called with descriptors that the kernel has just returned, and no other code owns
        // them.
        Ok(unsafe { OwnedFd::from_raw_fd(i32::try_from(fd).map_err(io::Error::other)?) })
    };
    // SAFETY: `kind` is a NUL-terminated string that outlives the call.
    let context = owned(check(unsafe {
        libc::syscall(libc::SYS_fsopen, kind.as_ptr(), FSOPEN_CLOEXEC)
    })?)?;
    if let Some(source) = source {
        let (command, key) = (FSCONFIG_SET_STRING, c"source".as_ptr());
        // SAFETY: FSCONFIG_SET_STRING takes two NUL-terminated strings, which outlive the call.
        check(unsafe {
            libc::syscall(
                libc::SYS_fsconfig,
                context.as_raw_fd(),
                command,
                key,
                source.as_ptr(),
                0,
            )
        })?;
        // The blocks of a deleted file are returned to the device, so a sparse image shrinks.
        let (command, key) = (FSCONFIG_SET_FLAG, c"discard".as_ptr());
        let none = std::ptr::null::<libc::c_char>();
        // SAFETY: FSCONFIG_SET_FLAG takes a NUL-terminated key, which outlives the call, and no value.
        check(unsafe {
            libc::syscall(
                libc::SYS_fsconfig,
                context.as_raw_fd(),
                command,
                key,
                none,
                0,
            )
        })?;
    }
    let none = std::ptr::null::<libc::c_char>();
    // SAFETY: FSCONFIG_CMD_CREATE takes neither key nor value.
    check(unsafe {
        libc::syscall(
            libc::SYS_fsconfig,
            context.as_raw_fd(),
            FSCONFIG_CMD_CREATE,
            none,
            none,
            0,
        )
    })?;
    // SAFETY: integers only.
    owned(check(unsafe {
        libc::syscall(
            libc::SYS_fsmount,
            context.as_raw_fd(),
            FSMOUNT_CLOEXEC,
            attributes,
        )
    })?)
}

/// Attaches a detached tree at `target`.
pub(crate) fn attach_tree(tree: impl AsFd, target: &CStr) -> io::Result<()> {
    // SAFETY: both paths are NUL-terminated strings that outlive the call; the descriptor is
    // borrowed.
    check(unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            tree.as_fd().as_raw_fd(),
            c"".as_ptr(),
            libc::AT_FDCWD,
            target.as_ptr(),
            MOVE_MOUNT_F_EMPTY_PATH,
        )
    })
    .map(drop)
}
