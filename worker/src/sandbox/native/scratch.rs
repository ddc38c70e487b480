//! The `/tmp` of a sandbox on its own disk image: an ext4 file system in a sparse, already deleted
//! file behind a loop device.
//!
//! A tmpfs is not used, because it would count towards the function's memory, unlike `/tmp` on AWS.
//! Project quotas are not used, because many kernels lack them.
//!
//! Descriptors keep everything alive. When they and the sandbox's mount are closed, the kernel
//! frees the loop device and the file, even after a crash of the worker.

use std::ffi::{CStr, CString};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt as _, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use nix::sys::statvfs::fstatvfs;
use nix::unistd::{Whence, lseek};
use parking_lot::Mutex;

use super::ceiling::{Ceiling, Ceilings};
use super::prebuilt::PrebuiltPool;
use crate::sandbox::driver::ScratchUsage;
use crate::sandbox::sys;
use crate::sandbox::sys::mount::{ATTR_NODEV, ATTR_NOSUID};

/// The size that AWS gives by default. Images of this size are created in advance. ("The default
/// value is 512, but can be any whole number between 512 and 10,240 MB",
/// <https://docs.aws.amazon.com/lambda/latest/api/API_EphemeralStorage.html>.)
const COMMON_MIB: u32 = 512;

/// The minimum size of a `/tmp` disk image in MiB. ext4 needs some room for its own metadata.
const SMALLEST_MIB: u32 = 8;

/// The extension of the files in which images are created.
const EXTENSION: &str = "img";

/// The number of attempts to acquire a loop device. Another process can take the free device first.
const LOOP_ATTEMPTS: u32 = 32;
/// An allowance for the bitmaps and extents that a ballast writes. They are not the function's data.
const BALLAST_METADATA_BYTES: u64 = 1 << 20;

/// The pool of images for `/tmp`.
#[derive(Debug)]
pub(in crate::sandbox) struct ScratchPool {
    builder: Arc<ImageBuilder>,
    common: PrebuiltPool<ScratchImage>,
    ceilings: Ceilings,
}

impl ScratchPool {
    /// Creates one disk image to test that the host supports them, then keeps `size` images of the
    /// default size ready.
    pub(in crate::sandbox) fn start(directory: &Path, size: usize) -> io::Result<Self> {
        let builder = Arc::new(ImageBuilder::open(directory)?);
        drop(builder.create(COMMON_MIB)?);
        let shared = Arc::clone(&builder);
        let common = PrebuiltPool::start("scratch", size, move || shared.create(COMMON_MIB))?;
        let ceilings = Ceilings::start(directory)?;
        Ok(Self {
            builder,
            common,
            ceilings,
        })
    }

    /// Returns a file system of this size for `/tmp`. Every user can write there. It belongs to
    /// root in the given id range.
    pub(in crate::sandbox) async fn take(
        &self,
        size_mib: u32,
        uid_base: u32,
    ) -> io::Result<ScratchMount> {
        let image = if size_mib == COMMON_MIB {
            self.common.take().await?
        } else {
            let builder = Arc::clone(&self.builder);
            tokio::task::spawn_blocking(move || builder.create(size_mib.max(SMALLEST_MIB)))
                .await
                .map_err(io::Error::other)??
        };
        chown(image.path(), Some(uid_base), Some(uid_base))?;
        let image = Arc::new(image);
        let ceiling = self.ceilings.add(Arc::clone(&image))?;
        Ok(ScratchMount {
            image,
            ceiling,
            uid_base,
            next_mount: Mutex::default(),
        })
    }
}

/// Removes the image files left in `directory`. An image file is unlinked right after its creation,
/// so any that remain are from a worker that crashed at that moment.
fn remove_leftovers(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == EXTENSION)
        {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[derive(Debug)]
struct ImageBuilder {
    directory: PathBuf,
    serial: AtomicU64,
    /// A formatted image of the default size, which is never mounted. New images are copied from
    /// it, because copying its few blocks is cheaper than running mkfs, which also syncs the disk.
    template: File,
}

impl ImageBuilder {
    fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        remove_leftovers(directory)?;
        let path = directory.join(format!("template.{EXTENSION}"));
        let template = create_unnamed(&path, COMMON_MIB, format)?;
        Ok(Self {
            directory: directory.to_owned(),
            serial: AtomicU64::new(0),
            template,
        })
    }

    fn create(&self, size_mib: u32) -> io::Result<ScratchImage> {
        let serial = self.serial.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{serial}.{EXTENSION}"));
        let file = if size_mib == COMMON_MIB {
            let file = create_unnamed(&path, size_mib, |_| Ok(()))?;
            copy_blocks(&self.template, &file)?;
            file
        } else {
            create_unnamed(&path, size_mib, format)?
        };
        let (device, name) = attach(&file)?;
        let mount = mount_device(&name)?;
        // The loop device's descriptor can be closed, because the mounted file system keeps the
        // device open.
        drop(device);
        let mut scratch = ScratchImage {
            mount,
            image: file,
            device: name,
            empty_bytes: 0,
        };
        fs::set_permissions(scratch.path(), Permissions::from_mode(0o1777))?;
        fs::remove_dir(scratch.path().join("lost+found"))?;
        scratch.empty_bytes = scratch.written_bytes()?;
        Ok(scratch)
    }
}

/// Returns a detached mount of an image. All mounts of one device share their file system.
fn mount_device(device: &CStr) -> io::Result<OwnedFd> {
    sys::mount::new_block_file_system(c"ext4", device, ATTR_NOSUID | ATTR_NODEV)
}

/// Creates a sparse file, runs `prepare` on it, and then unlinks it.
fn create_unnamed(
    path: &Path,
    size_mib: u32,
    prepare: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .open(path)?;
    let prepared = file
        .set_len(u64::from(size_mib) << 20)
        .and_then(|()| prepare(path));
    fs::remove_file(path)?;
    prepared.map(|()| file)
}

/// Copies a sparse file, skipping its holes. Both files must have the same length.
fn copy_blocks(from: &File, to: &File) -> io::Result<()> {
    let mut buffer = vec![0; 128 * 1024];
    let mut hole = 0;
    loop {
        let data = match lseek(from, hole, Whence::SeekData) {
            Err(Errno::ENXIO) => return Ok(()),
            other => other?,
        };
        hole = lseek(from, data, Whence::SeekHole)?;
        let (mut at, end) = (data.cast_unsigned(), hole.cast_unsigned());
        while at < end {
            let length = buffer
                .len()
                .min(usize::try_from(end - at).unwrap_or(usize::MAX));
            from.read_exact_at(&mut buffer[..length], at)?;
            to.write_all_at(&buffer[..length], at)?;
            at += length as u64;
        }
    }
}

/// Formats an image without a journal and without zeroed inode tables, because its contents need
/// not survive a crash.
fn format(path: &Path) -> io::Result<()> {
    let output = Command::new("mkfs.ext4")
        .env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin")
        .args([
            "-q",
            "-F",
            "-m",
            "0",
            "-O",
            "^has_journal",
            "-E",
            "lazy_itable_init=1,nodiscard",
        ])
        .arg(path)
        .output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "mkfs.ext4: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    )))
}

/// Attaches `file` to a loop device. Returns the device and its path.
fn attach(file: &File) -> io::Result<(File, CString)> {
    let control = OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/loop-control")?;
    let mut last = io::Error::from(io::ErrorKind::ResourceBusy);
    for _ in 0..LOOP_ATTEMPTS {
        let (device, name) = open_loop_device(sys::block::free_loop_device(&control)?)?;
        match sys::block::configure_loop_device(&device, file) {
            Ok(()) => return Ok((device, CString::new(name)?)),
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => last = error,
            Err(error) => return Err(error),
        }
    }
    Err(last)
}

/// Opens a loop device, and returns it with its path. Creates the device's file if it is missing:
/// the `/dev` of a container has only the devices that existed at its start, which are often eight.
fn open_loop_device(number: i32) -> io::Result<(File, String)> {
    let path = format!("/dev/loop{number}");
    if !fs::exists(&path)? {
        // The minor number depends on the kernel's parameter `loop.max_part`.
        let id = fs::read_to_string(format!("/sys/block/loop{number}/dev"))?;
        let (major, minor) = id.trim().split_once(':').ok_or(Errno::EINVAL)?;
        let parse = |text: &str| text.parse::<u64>().map_err(io::Error::other);
        let id = makedev(parse(major)?, parse(minor)?);
        let mode = Mode::S_IRUSR | Mode::S_IWUSR;
        match mknod(path.as_str(), SFlag::S_IFBLK, mode, id) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let device = OpenOptions::new().read(true).write(true).open(&path)?;
    Ok((device, path))
}

/// The `/tmp` of a sandbox: an image with a ceiling.
#[derive(Debug)]
pub(in crate::sandbox) struct ScratchMount {
    pub(super) image: Arc<ScratchImage>,
    pub(super) ceiling: Arc<Ceiling>,
    /// The first id of the range in which its files are stored, which is that of its first sandbox.
    pub(super) uid_base: u32,
    /// The mount for a later sandbox, because a mount can be attached only once.
    next_mount: Mutex<Option<OwnedFd>>,
}

impl ScratchMount {
    /// Returns the space that the sandbox's writes take on the worker's disk.
    pub(in crate::sandbox) fn usage(&self) -> io::Result<ScratchUsage> {
        let files = self.ceiling.used_bytes()?;
        let allocated = self.image.written_bytes()?;
        Ok(ScratchUsage {
            used_bytes: files.max(allocated).saturating_sub(BALLAST_METADATA_BYTES),
            pending_bytes: files.saturating_sub(allocated),
        })
    }

    /// Returns the detached mount that the next sandbox attaches.
    pub(in crate::sandbox) fn take_mount(&self) -> io::Result<OwnedFd> {
        let next = self.next_mount.lock().take();
        next.map_or_else(|| self.image.mount.try_clone(), Ok)
    }

    /// Prepares [`ScratchMount::take_mount`] for another sandbox. Blocks.
    pub(in crate::sandbox) fn mount_again(&self) -> io::Result<()> {
        let mount = mount_device(&self.image.device)?;
        *self.next_mount.lock() = Some(mount);
        Ok(())
    }

    /// Whether there are no files. Blocks.
    pub(in crate::sandbox) fn is_empty(&self) -> io::Result<bool> {
        let first = fs::read_dir(self.image.path())?.next().transpose()?;
        Ok(first.is_none())
    }
}

/// A detached mount of an empty file system.
#[derive(Debug)]
pub(in crate::sandbox) struct ScratchImage {
    mount: OwnedFd,
    /// The file behind the loop device.
    image: File,
    /// The path of the loop device.
    device: CString,
    /// The allocated part of that file before the first use.
    empty_bytes: u64,
}

impl ScratchImage {
    /// Returns the free space of the file system. Writes in the page cache count as used.
    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        let stats = fstatvfs(&self.mount)?;
        Ok(stats.blocks_available() * stats.fragment_size())
    }

    /// Returns a path by which this process can reach the root of the detached mount.
    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.mount.as_raw_fd()).into()
    }

    /// Returns the space that the sandbox's writes have allocated on the worker's disk.
    pub(in crate::sandbox) fn written_bytes(&self) -> io::Result<u64> {
        let allocated = self.image.metadata()?.blocks() * 512;
        Ok(allocated.saturating_sub(self.empty_bytes))
    }

    /// Discards the contents, so that the unmount has nothing to write, and frees their space. The
    /// kernel would free it only some time after the last descriptor is closed.
    pub(in crate::sandbox) fn discard(&self) -> io::Result<()> {
        sys::block::discard_ext4(File::open(self.path())?)?;
        if self.written_bytes()? == 0 {
            return Ok(());
        }
        let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        let length = self.image.metadata()?.len().cast_signed();
        match fallocate(&self.image, mode, 0, length) {
            Ok(()) | Err(Errno::EOPNOTSUPP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
