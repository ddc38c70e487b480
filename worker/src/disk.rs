//! Health check of the disk that holds the worker's data directory. A stall is reported to the
//! gateways, because it makes all new sandbox starts hang while heartbeats and warm sandboxes still
//! work. `stalled` in `crates/routing/src/rules/placement.rs` defines how gateways react.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hearth_node::blocking;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::pool::Engine;

/// The name of the probe file in the data directory. The health check writes it repeatedly to
/// measure the disk's latency.
const FILE: &str = "disk-watch";

/// The write latency above which the disk counts as stalled. The pause between two probe writes is
/// half as long. The value is Hearth-specific: gateways learn of a stall within two seconds, while
/// a disk that is merely busy completes a write within the limit.
const ROUND: Duration = Duration::from_secs(1);

/// The additional time, in multiples of `ROUND`, that a probe write may take while container images
/// are being unpacked. The write then queues behind gigabytes that the worker itself is writing.
/// The value is Hearth-specific, and low enough that a real stall is still reported before
/// invocations have waited too long.
const UNPACKING_ROUNDS: u32 = 20;

/// The number of consecutive fast probe writes after which a stalled disk counts as healthy again.
const QUICK_ROUNDS: u32 = 3;

/// Checks the disk until the worker exits.
pub(crate) async fn watch(engine: Arc<Engine>, data_dir: PathBuf, token: CancellationToken) {
    let file = data_dir.join(FILE);
    let write_one = || {
        let file = file.clone();
        // The result of the write is ignored, because even a failed write shows that the disk
        // responds. Errors are reported by the code that really needs the file system.
        blocking::run(move || write(&file))
    };
    let is_unpacking = || engine.sources.code.is_unpacking_images();
    tokio::select! {
        () = token.cancelled() => {}
        () = repeat(ROUND, write_one, is_unpacking, |stalls| engine.on_disk(stalls)) => {}
    }
}

fn write(file: &Path) -> io::Result<()> {
    let mut file = File::create(file)?;
    file.write_all(b"well\n")?;
    file.sync_all()
}

/// Writes repeatedly, one write at a time. Reports a stall when a write takes longer than `round`,
/// and later the end of the stall.
async fn repeat<W: Future>(
    round: Duration,
    mut write_one: impl FnMut() -> W,
    is_unpacking: impl Fn() -> bool,
    mut report: impl FnMut(bool),
) {
    let (mut stalls, mut quick) = (false, 0);
    loop {
        let written = write_one();
        tokio::pin!(written);
        let mut is_quick = tokio::time::timeout(round, written.as_mut()).await.is_ok();
        if !is_quick && is_unpacking() {
            let longer = tokio::time::timeout(round * UNPACKING_ROUNDS, written.as_mut());
            is_quick = longer.await.is_ok();
        }
        if is_quick {
            quick += 1;
        } else {
            quick = 0;
            if !stalls {
                stalls = true;
                report(true);
            }
            written.await;
        }
        if stalls && quick >= QUICK_ROUNDS {
            stalls = false;
            report(false);
        }
        tokio::time::sleep(round / 2).await;
    }
}

impl Engine {
    /// Records whether the disk is stalled. The gateways are notified immediately.
    pub(crate) fn on_disk(&self, stalls: bool) {
        self.condition.disk_stalls.store(stalls, Ordering::Release);
        self.metrics.capacity.disk_stalls.set(i64::from(stalls));
        self.shared.changes.next();
        self.shared.changes.notify_urgent();
        if stalls {
            warn!("the disk is not responding; cold starts go to other workers");
        } else {
            info!("the disk works again");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use tokio::sync::watch;

    use super::*;

    /// The first probe write hangs until the stall is reported. The test is reliable on a busy
    /// host, because a write that has already completed when it is checked always counts as fast.
    #[tokio::test]
    async fn a_stalled_disk_is_reported_until_three_quick_rounds() {
        let (hangs, rounds) = (watch::Sender::new(true), AtomicU32::new(0));
        let write_one = || {
            rounds.fetch_add(1, Ordering::Relaxed);
            let mut hangs = hangs.subscribe();
            async move {
                let _ = hangs.wait_for(|hangs| !hangs).await;
            }
        };
        let reported = watch::Sender::new(None);
        let report = |stalls| {
            reported.send_replace(Some((stalls, rounds.load(Ordering::Relaxed))));
        };
        let mut received = reported.subscribe();
        let receive = async {
            received.changed().await.unwrap();
            assert_eq!(*received.borrow_and_update(), Some((true, 1)));
            hangs.send_replace(false);
            received.changed().await.unwrap();
            assert_eq!(*received.borrow(), Some((false, 1 + QUICK_ROUNDS)));
        };
        tokio::select! {
            () = repeat(Duration::from_millis(1), write_one, || false, report) => {}
            () = receive => {}
        }
    }

    /// The first probe write hangs until the health check has learned that images are being
    /// unpacked.
    #[tokio::test]
    async fn a_round_that_waits_for_an_image_is_no_stall() {
        let (unpacking, rounds) = (watch::Sender::new(false), AtomicU32::new(0));
        let write_one = || {
            let is_first = rounds.fetch_add(1, Ordering::Relaxed) == 0;
            let mut unpacking = unpacking.subscribe();
            async move {
                if is_first {
                    let _ = unpacking.wait_for(|unpacking| *unpacking).await;
                }
            }
        };
        let is_unpacking = || {
            unpacking.send_replace(true);
            true
        };
        let report = |stalls: bool| assert!(!stalls, "the disk is busy with the image");
        let second_round = async {
            while rounds.load(Ordering::Relaxed) < 2 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            () = repeat(Duration::from_millis(1), write_one, is_unpacking, report) => {}
            () = second_round => {}
        }
    }
}
