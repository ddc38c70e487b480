//! Keeps the sparse images of `/tmp` within the disk, by the rules of `crate::rules::scratch_ceiling`.
//!
//! An image's ceiling is enforced by its own file system. An unnamed ballast file holds all blocks
//! above the ceiling. They are never written, so they take no space on the worker's disk.
//!
//! Space is granted before the ballast shrinks, and returned after the ballast has grown or the image
//! is gone. A late adjustment can therefore give a function `ENOSPC`, but cannot fill the disk.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use hearth_node::disk::DiskBudget;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use parking_lot::Mutex;

use super::scratch::ScratchImage;
use crate::rules::scratch_ceiling::{ImageState, Totals, limit_bytes};

/// The shortest pause between two adjustments, and its increase for each image.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_PER_IMAGE: Duration = Duration::from_micros(50);
/// The additional pause while each running sandbox may use its whole image.
const PAUSE_IDLE: Duration = Duration::from_secs(1);

/// The value of [`Ceiling::frozen_at`] for a sandbox that is not frozen.
const RUNNING: u64 = u64::MAX;

/// The ceilings of a worker's images, and the thread that adjusts them.
#[derive(Debug)]
pub(super) struct Ceilings {
    ledger: Arc<Ledger>,
    stop: SyncSender<()>,
    adjuster: Thread,
    /// It is `None` only while this value is being dropped.
    joiner: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Ledger {
    disk: DiskBudget,
    limit_bytes: AtomicU64,
    granted_bytes: AtomicU64,
    running: AtomicU64,
    /// A counter that orders the freezes.
    freezes: AtomicU64,
    /// Only the creation of a sandbox and the thread take this lock.
    ceilings: Mutex<Vec<Weak<Ceiling>>>,
}

impl Ceilings {
    pub(super) fn start(directory: &Path) -> io::Result<Self> {
        let disk = DiskBudget::new(directory);
        let ledger = Arc::new(Ledger {
            limit_bytes: AtomicU64::new(limit_bytes(disk.space(), 0)),
            disk,
            granted_bytes: AtomicU64::new(0),
            running: AtomicU64::new(0),
            freezes: AtomicU64::new(0),
            ceilings: Mutex::default(),
        });
        let (stop, stopped) = sync_channel(1);
        let shared = Arc::clone(&ledger);
        let joiner = std::thread::Builder::new()
            .name("tmp-ceilings".to_owned())
            .spawn(move || shared.run(&stopped))?;
        Ok(Self {
            ledger,
            stop,
            adjuster: joiner.thread().clone(),
            joiner: Some(joiner),
        })
    }

    /// Gives an unused image its first ceiling. Its sandbox counts as running.
    pub(super) fn add(&self, image: Arc<ScratchImage>) -> io::Result<Arc<Ceiling>> {
        let ceiling = Arc::new(Ceiling {
            capacity_bytes: image.free_bytes()?,
            image,
            ledger: Arc::clone(&self.ledger),
            adjuster: self.adjuster.clone(),
            frozen_at: AtomicU64::new(0),
            state: Mutex::default(),
        });
        ceiling.on_running()?;
        self.ledger.ceilings.lock().push(Arc::downgrade(&ceiling));
        Ok(ceiling)
    }
}

impl Drop for Ceilings {
    fn drop(&mut self) {
        // Harmless: The send fails only if the thread has already exited.
        let _ = self.stop.try_send(());
        self.adjuster.unpark();
        if let Some(Err(_)) = self.joiner.take().map(JoinHandle::join) {
            tracing::error!("the thread that adjusts the ceilings of /tmp panicked");
        }
    }
}

impl Ledger {
    fn totals(&self) -> Totals {
        Totals {
            limit_bytes: self.limit_bytes.load(Ordering::Relaxed),
            granted_bytes: self.granted_bytes.load(Ordering::Relaxed),
            running: self.running.load(Ordering::Relaxed),
        }
    }

    /// Grants as many of `bytes` as the limit allows, and returns that amount.
    fn grant(&self, bytes: u64) -> u64 {
        let limit = self.limit_bytes.load(Ordering::Relaxed);
        let part = |granted: u64| bytes.min(limit.saturating_sub(granted));
        let add = |granted: u64| Some(granted + part(granted));
        self.granted_bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .map_or(0, part)
    }

    fn run(&self, stopped: &Receiver<()>) {
        loop {
            let mut known = self.ceilings.lock();
            known.retain(|one| one.strong_count() > 0);
            let all: Vec<_> = known.iter().filter_map(Weak::upgrade).collect();
            drop(known);
            let pause = PAUSE_MIN + PAUSE_PER_IMAGE * u32::try_from(all.len()).unwrap_or(u32::MAX);
            self.measure_limit(&all);
            if !self.adjust(all) {
                std::thread::park_timeout(PAUSE_IDLE);
            }
            if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// Measures the images before and after the disk, so that bytes that are written or deleted in
    /// between do not count both as free and as written.
    fn measure_limit(&self, all: &[Arc<Ceiling>]) {
        // An image that cannot be measured lowers the limit. Its sandbox's check logs the failure.
        let written = |one: &Ceiling| one.image.written_bytes().unwrap_or(0);
        let before: Vec<u64> = all.iter().map(|one| written(one)).collect();
        let space = self.disk.space();
        let both = all.iter().zip(before);
        let written_bytes = both.map(|(one, before)| written(one).min(before)).sum();
        self.limit_bytes
            .store(limit_bytes(space, written_bytes), Ordering::Relaxed);
    }

    /// Adjusts the sandboxes that were frozen first, and then the running ones. Returns whether a
    /// running sandbox has less than its whole image.
    fn adjust(&self, mut all: Vec<Arc<Ceiling>>) -> bool {
        all.sort_by_cached_key(|one| one.frozen_at.load(Ordering::Relaxed));
        let mut is_limited = false;
        for ceiling in all {
            let mut state = ceiling.state.lock();
            let is_running = ceiling.is_running();
            if (is_running || (!state.is_minimal && self.totals().is_tight()))
                && let Err(error) = ceiling.adjust(&mut state)
            {
                // This is expected for an image that is being discarded. The old ceiling holds.
                tracing::debug!(%error, "the ceiling of a sandbox's /tmp cannot be adjusted");
            }
            is_limited |= is_running && state.granted_bytes < ceiling.capacity_bytes;
        }
        is_limited
    }
}

/// The ceiling of one image. Dropping it returns its space.
#[derive(Debug)]
pub(in crate::sandbox) struct Ceiling {
    image: Arc<ScratchImage>,
    /// The free space of the empty image.
    capacity_bytes: u64,
    ledger: Arc<Ledger>,
    adjuster: Thread,
    /// The number of the sandbox's freeze, or [`RUNNING`].
    frozen_at: AtomicU64,
    state: Mutex<CeilingState>,
}

#[derive(Debug, Default)]
struct CeilingState {
    granted_bytes: u64,
    /// It is created when the ceiling is first below the capacity.
    ballast: Option<File>,
    ballast_bytes: u64,
    /// Whether the sandbox is frozen, and has returned the room that it does not use.
    is_minimal: bool,
}

impl Ceiling {
    fn is_running(&self) -> bool {
        self.frozen_at.load(Ordering::Relaxed) == RUNNING
    }

    /// Gives room to a sandbox that is about to run. It makes no system call for a sandbox that has
    /// its whole image.
    pub(in crate::sandbox) fn on_running(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        state.is_minimal = false;
        if self.frozen_at.swap(RUNNING, Ordering::Relaxed) != RUNNING {
            self.ledger.running.fetch_add(1, Ordering::Relaxed);
        }
        if state.granted_bytes < self.capacity_bytes {
            self.adjust(&mut state)?;
            if state.granted_bytes < self.capacity_bytes || self.ledger.totals().is_tight() {
                self.adjuster.unpark();
            }
        }
        drop(state);
        Ok(())
    }

    /// Records that the sandbox needs no room for now. Its ceiling stays until the disk is tight.
    pub(in crate::sandbox) fn on_frozen(&self) {
        let number = self.ledger.freezes.fetch_add(1, Ordering::Relaxed);
        if self.frozen_at.swap(number, Ordering::Relaxed) == RUNNING {
            self.ledger.running.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Returns the size of the sandbox's files.
    pub(super) fn used_bytes(&self) -> io::Result<u64> {
        self.used_with(&self.state.lock())
    }

    fn used_with(&self, state: &CeilingState) -> io::Result<u64> {
        let size_bytes = self.capacity_bytes.saturating_sub(state.ballast_bytes);
        Ok(size_bytes.saturating_sub(self.image.free_bytes()?))
    }

    fn adjust(&self, state: &mut CeilingState) -> io::Result<()> {
        let used_bytes = self.used_with(state)?;
        state.is_minimal = !self.is_running();
        let wanted_bytes = if state.is_minimal {
            used_bytes
        } else {
            self.ledger.totals().ceiling_for(ImageState {
                capacity_bytes: self.capacity_bytes,
                ceiling_bytes: state.granted_bytes,
                used_bytes,
            })
        };
        let lacking_bytes = wanted_bytes.saturating_sub(state.granted_bytes);
        state.granted_bytes += self.ledger.grant(lacking_bytes);
        let ceiling_bytes = wanted_bytes.min(state.granted_bytes);
        self.resize_ballast(state, self.capacity_bytes.saturating_sub(ceiling_bytes))?;
        let size_bytes = self.capacity_bytes.saturating_sub(state.ballast_bytes);
        if size_bytes > state.granted_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.ledger
            .granted_bytes
            .fetch_sub(state.granted_bytes - size_bytes, Ordering::Relaxed);
        state.granted_bytes = size_bytes;
        Ok(())
    }

    /// Changes the size of the ballast. It grows less if the sandbox takes the blocks first.
    fn resize_ballast(&self, state: &mut CeilingState, bytes: u64) -> io::Result<()> {
        if bytes == state.ballast_bytes {
            return Ok(());
        }
        let ballast = match &mut state.ballast {
            Some(ballast) => ballast,
            missing @ None => missing.insert(
                OpenOptions::new()
                    .write(true)
                    .mode(0o600)
                    .custom_flags(libc::O_TMPFILE)
                    .open(self.image.path())?,
            ),
        };
        if bytes < state.ballast_bytes {
            // This is recorded first, because a failed truncation may have freed some blocks.
            state.ballast_bytes = bytes;
            return ballast.set_len(bytes);
        }
        match fallocate(&*ballast, FallocateFlags::empty(), 0, bytes.cast_signed()) {
            Ok(()) | Err(Errno::ENOSPC) => {}
            Err(error) => return Err(error.into()),
        }
        state.ballast_bytes = ballast.metadata()?.len();
        Ok(())
    }
}

impl Drop for Ceiling {
    fn drop(&mut self) {
        self.on_frozen();
        let granted_bytes = self.state.lock().granted_bytes;
        self.ledger
            .granted_bytes
            .fetch_sub(granted_bytes, Ordering::Relaxed);
    }
}
