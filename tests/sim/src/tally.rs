//! Totals over many runs.

/// The maximum share of undecided histories, in percent. With more of them, violations could go
/// unnoticed.
const UNDECIDED_PERCENT_MAX: u64 = 1;

/// The number of call histories that were checked for linearizability, and the number on which the
/// check gave up.
#[derive(Debug, Default)]
pub struct HistoryCounts {
    /// All histories.
    pub all: u64,
    /// The histories that the check gave up on.
    pub undecided: u64,
}

impl HistoryCounts {
    /// Adds the counts from the output of one run, which has a line such as "... 2 of 14 histories
    /// undecided".
    pub fn add(&mut self, text: &str) {
        for line in text.lines() {
            let Some(before) = line.strip_suffix(" histories undecided") else {
                continue;
            };
            let words: Vec<&str> = before.rsplitn(4, ' ').collect();
            if let [all, "of", undecided, _] = words.as_slice() {
                self.all += all.parse::<u64>().unwrap_or(0);
                self.undecided += undecided.parse::<u64>().unwrap_or(0);
            }
        }
    }

    /// Whether the check gave up on too large a share of the histories. A single undecided history
    /// is always tolerated, because in a small sample it says nothing about the share.
    #[must_use]
    pub fn are_too_many_undecided(&self) -> bool {
        self.undecided > 1 && self.undecided * 100 > self.all * UNDECIDED_PERCENT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undecided_histories_are_added_up() {
        let mut histories = HistoryCounts::default();
        histories.add("seed 1 hash 0, 40 metadata calls, 0 of 140 histories undecided\n");
        assert!(!histories.are_too_many_undecided());
        histories
            .add("seed 2 hash 0, 40 metadata calls, 2 of 10 histories undecided\nseed 2 BROKEN x");
        assert_eq!((histories.all, histories.undecided), (150, 2));
        assert!(histories.are_too_many_undecided());
    }
}
