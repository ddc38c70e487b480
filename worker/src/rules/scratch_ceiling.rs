//! The ceilings of the sandboxes' `/tmp` (docs/internals/adr/0068). A ceiling is the size up to which
//! the kernel lets a sandbox fill its image. On a tight disk, the sum of all ceilings must fit.

use hearth_node::disk::DiskSpace;

/// A disk with less available space is tight. On a roomier one, writers need seconds to fill it, so
/// measuring them is enough. Ceilings would there reject fast writers while many sandboxes run.
const TIGHT_BYTES: u64 = 8 << 30;
/// The limit on a roomy disk. Sums with it do not overflow.
const UNLIMITED_BYTES: u64 = u64::MAX / 4;

/// Returns the limit for the sum of all ceilings. `written_bytes` is what the images hold on the disk,
/// so writes to `/tmp` do not change the result on a tight disk.
///
/// An eighth of the space is left to other writers. That is less than an account's share leaves, so
/// the largest account loses sandboxes before the others lack room. A small part of the reserve
/// keeps functions with small files working on a full disk.
pub(crate) fn limit_bytes(mut space: DiskSpace, written_bytes: u64) -> u64 {
    if space.available_bytes() >= TIGHT_BYTES {
        return UNLIMITED_BYTES;
    }
    space.free_bytes = space.free_bytes.saturating_add(written_bytes);
    space.available_bytes() / 8 * 7 + space.reserve_bytes() / 16
}

/// The `/tmp` of one sandbox.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ImageState {
    pub(crate) capacity_bytes: u64,
    pub(crate) ceiling_bytes: u64,
    pub(crate) used_bytes: u64,
}

/// The `/tmp` of all sandboxes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Totals {
    pub(crate) limit_bytes: u64,
    /// The sum of all ceilings.
    pub(crate) granted_bytes: u64,
    /// The number of sandboxes that are not frozen.
    pub(crate) running: u64,
}

impl Totals {
    /// Whether frozen sandboxes must return the room that they do not use.
    pub(crate) fn is_tight(self) -> bool {
        self.granted_bytes > self.limit_bytes / 2
    }

    /// Returns the next ceiling of a running sandbox. Repeated for all of them, this divides about
    /// half of the unused space equally. The other half stays for those that start or grow.
    pub(crate) fn ceiling_for(self, image: ImageState) -> u64 {
        let room = image.ceiling_bytes.saturating_sub(image.used_bytes);
        let spare = (self.limit_bytes + room).saturating_sub(self.granted_bytes);
        let wanted = spare / (self.running.max(1) + 1);
        if image.used_bytes + wanted >= image.capacity_bytes {
            image.capacity_bytes
        } else if (wanted / 4 * 3..=wanted * 2).contains(&room) {
            // A change costs disk operations, so a small difference is ignored.
            image.ceiling_bytes
        } else {
            image.used_bytes + wanted
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const NEW: ImageState = ImageState {
        capacity_bytes: 512 * MIB,
        ceiling_bytes: 0,
        used_bytes: 0,
    };

    /// Lets each sandbox fill its ceiling if `fills` is set, and then adjusts it, many times.
    fn settle(count: usize, limit_bytes: u64, fills: bool) -> Vec<ImageState> {
        let mut images = vec![NEW; count];
        let mut totals = Totals {
            limit_bytes,
            granted_bytes: 0,
            running: count as u64,
        };
        for _ in 0..50 {
            for image in &mut images {
                let ceiling_bytes = totals.ceiling_for(*image);
                totals.granted_bytes = totals.granted_bytes + ceiling_bytes - image.ceiling_bytes;
                assert!(totals.granted_bytes <= limit_bytes);
                image.ceiling_bytes = ceiling_bytes;
                image.used_bytes = if fills { ceiling_bytes } else { 0 };
            }
        }
        images
    }

    #[test]
    fn a_roomy_disk_gives_each_sandbox_its_whole_size() {
        let space = DiskSpace {
            total_bytes: 20_000 * MIB,
            free_bytes: 10_000 * MIB,
        };
        let images = settle(2_000, limit_bytes(space, 0), false);
        assert!(images.iter().all(|one| one.ceiling_bytes == 512 * MIB));
    }

    #[test]
    fn each_of_thousands_of_sandboxes_has_room() {
        let images = settle(2_000, 20_000 * MIB, false);
        assert!(images.iter().all(|one| one.ceiling_bytes > 2 * MIB));
    }

    #[test]
    fn writers_approach_the_limit_and_never_pass_it() {
        let images = settle(6, 400 * MIB, true);
        assert!(images.iter().map(|one| one.used_bytes).sum::<u64>() > 399 * MIB);
    }

    #[test]
    fn unused_room_is_withdrawn_when_the_disk_fills() {
        let totals = Totals {
            limit_bytes: 10 * MIB,
            granted_bytes: 512 * MIB,
            running: 1,
        };
        let image = ImageState {
            ceiling_bytes: 512 * MIB,
            used_bytes: 20 * MIB,
            ..NEW
        };
        assert_eq!(totals.ceiling_for(image), 20 * MIB);
    }

    #[test]
    fn writes_to_tmp_do_not_change_the_limit() {
        let space = |free_mib| DiskSpace {
            total_bytes: 10_240 * MIB,
            free_bytes: free_mib * MIB,
        };
        assert_eq!(limit_bytes(space(1_312), 0), 732 * MIB);
        assert_eq!(limit_bytes(space(612), 700 * MIB), 732 * MIB);
        assert_eq!(limit_bytes(space(0), 0), 32 * MIB);
    }
}
