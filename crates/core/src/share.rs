//! The rule by which accounts share a resource (docs/operate/resources.md).
//!
//! A holder may have a multiple of what stays free. It can therefore use most of an idle resource
//! but never all of it, and its limit falls as others take theirs (dynamic thresholds: Choudhury and
//! Hahne, 1998). All amounts are in one unit of the caller's choice, such as bytes or slots.

/// A holder's share of a resource. Each is named after the part that a sole holder can get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// A holder may have this many units for every `free` units that stay free.
    held: u64,
    free: u64,
}

impl Share {
    /// Half as much as stays free.
    pub const THIRD: Self = Self { held: 1, free: 2 };
    /// As much as stays free.
    pub const HALF: Self = Self::times_free(1);
    /// Three times what stays free.
    pub const THREE_QUARTERS: Self = Self::times_free(3);
    /// Four times what stays free.
    pub const FOUR_FIFTHS: Self = Self::times_free(4);
    /// 16 times what stays free, which is 94 % for a sole holder.
    pub const NEARLY_ALL: Self = Self::times_free(16);

    const fn times_free(held: u64) -> Self {
        Self { held, free: 1 }
    }

    /// Returns the most that a holder may have while `free` stays free.
    pub fn limit(self, free: u64) -> u64 {
        free.saturating_mul(self.held) / self.free
    }

    /// Returns the amount that must stay free for a holder to have `held`. It is rounded down, so
    /// that a resource of a few units can be used in full.
    pub fn required_free(self, held: u64) -> u64 {
        held.saturating_mul(self.free) / self.held
    }

    /// Returns the most that a holder can get of `whole`, which is the sum of its own and the free
    /// amount. Each unit that it takes both raises its use and lowers its limit.
    pub fn part_of(self, whole: u64) -> u64 {
        whole.saturating_mul(self.held) / (self.held + self.free)
    }

    /// Returns how much more a holder of `held` can take, if `free` is free and no other takes any.
    pub fn headroom(self, held: u64, free: u64) -> u64 {
        self.part_of(held.saturating_add(free)).saturating_sub(held)
    }

    /// Returns the percentage of its share that a holder uses. At 100, it gets no more.
    pub fn used_percent(self, held: u64, free: u64) -> u64 {
        let most = self.part_of(held.saturating_add(free));
        held.saturating_mul(100).checked_div(most).unwrap_or(100)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ALL: [Share; 5] = [
        Share::THIRD,
        Share::HALF,
        Share::THREE_QUARTERS,
        Share::FOUR_FIFTHS,
        Share::NEARLY_ALL,
    ];

    #[test]
    fn each_share_is_named_after_the_part_of_a_sole_holder() {
        assert_eq!(ALL.map(|share| share.part_of(100)), [33, 50, 75, 80, 94]);
    }

    proptest! {
        #[test]
        fn the_headroom_ends_exactly_at_the_limit(
            share in prop::sample::select(&ALL[..]),
            held in 0..10_000_u64,
            free in 1..10_000_u64,
        ) {
            let more = share.headroom(held, free);
            let (held, free) = (held + more, free - more);

            prop_assert!(free > 0);
            prop_assert!(more == 0 || held <= share.limit(free));
            prop_assert!(more == 0 || share.required_free(held) <= free);
            prop_assert!(held + 1 > share.limit(free - 1));
            prop_assert!(share.used_percent(held, free) >= 100);
        }
    }
}
