//! Limits the rate at which accounts store code through this gateway. The limit is needed because
//! code that is rejected or replaced stays on all controllers until they garbage-collect it, and no
//! quota counts it.

use std::collections::BTreeMap;

use hearth_core::ids::{AccountId, MonotonicMs};

/// The maximum number of bytes of code that an account may store per hour, which is about how long
/// controllers keep unused code. The limit is Hearth's own: a quarter of the default quota for
/// function code.
const BYTES_AN_HOUR: u64 = 20 * 1024 * 1024 * 1024;
const HOUR_MS: u64 = 3_600_000;

/// The maximum number of accounts counted at the same time. When there are more, the account that
/// stored least is evicted.
const ACCOUNTS_MAX: usize = 1_000;

/// The bytes that each account has stored in its own one-hour window.
#[derive(Debug, Default)]
pub(crate) struct UploadLimiter(BTreeMap<AccountId, UploadWindow>);

#[derive(Debug)]
struct UploadWindow {
    began: MonotonicMs,
    bytes: u64,
}

impl UploadLimiter {
    /// Counts bytes that are about to be stored. If they exceed the limit, none are counted. The
    /// error is then the number of seconds until the account may upload again.
    pub(crate) fn take(
        &mut self,
        account: &AccountId,
        bytes: u64,
        now: MonotonicMs,
    ) -> Result<(), u32> {
        self.0.retain(|_, hour| now.since(hour.began) < HOUR_MS);
        if self.0.len() >= ACCOUNTS_MAX && !self.0.contains_key(account) {
            self.forget_one();
        }
        let hour = self.0.entry(account.clone()).or_insert(UploadWindow {
            began: now,
            bytes: 0,
        });
        let sum = hour.bytes.saturating_add(bytes);
        if sum > BYTES_AN_HOUR {
            let left_ms = HOUR_MS.saturating_sub(now.since(hour.began));
            return Err(u32::try_from(left_ms.div_ceil(1_000)).unwrap_or(u32::MAX));
        }
        hour.bytes = sum;
        Ok(())
    }

    fn forget_one(&mut self) {
        let least = self.0.iter().min_by_key(|(_, hour)| hour.bytes);
        if let Some(account) = least.map(|(account, _)| account.clone()) {
            self.0.remove(&account);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(number: usize) -> AccountId {
        format!("{number:012}").parse().unwrap()
    }

    #[test]
    fn an_account_stores_so_much_in_an_hour_and_others_do_not_feel_it() {
        let mut uploads = UploadLimiter::default();
        let (first, second) = (account(1), account(2));
        let begin = MonotonicMs(5);
        uploads.take(&first, BYTES_AN_HOUR - 1, begin).unwrap();
        let later = begin.plus(HOUR_MS - 1_500);
        assert_eq!(uploads.take(&first, 2, later), Err(2));
        assert_eq!(uploads.take(&first, 1, later), Ok(()));
        assert_eq!(uploads.take(&second, BYTES_AN_HOUR, later), Ok(()));
        let next = begin.plus(HOUR_MS);
        assert_eq!(uploads.take(&first, BYTES_AN_HOUR, next), Ok(()));
        assert!(uploads.take(&second, 1, next).is_err());
    }

    #[test]
    fn the_account_that_stored_most_is_remembered_among_many() {
        let mut uploads = UploadLimiter::default();
        let now = MonotonicMs(0);
        uploads.take(&account(0), BYTES_AN_HOUR, now).unwrap();
        for number in 1..=ACCOUNTS_MAX * 2 {
            uploads.take(&account(number), 1, now).unwrap();
        }
        assert_eq!(uploads.0.len(), ACCOUNTS_MAX);
        assert!(uploads.take(&account(0), 1, now).is_err());
    }
}
