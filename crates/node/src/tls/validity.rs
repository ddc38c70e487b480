//! The time at which a certificate is renewed. The rules are pure: times are arguments, in Unix
//! milliseconds.

/// The period in which a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The start of the validity period.
    pub not_before_ms: u64,
    /// The end of the validity period.
    pub not_after_ms: u64,
}

/// The fraction of a certificate's lifetime after which it is renewed, as numerator and
/// denominator. The rest of the lifetime gives an operator time to notice failing renewals.
const RENEW_AFTER: (u64, u64) = (2, 3);

impl Validity {
    /// Returns the time from which the certificate should be renewed: two thirds of its lifetime.
    pub fn renew_from_ms(&self) -> u64 {
        let lifetime = self.not_after_ms.saturating_sub(self.not_before_ms);
        let (share, of) = RENEW_AFTER;
        self.not_before_ms.saturating_add(lifetime / of * share)
    }

    /// Whether the certificate should be renewed by now.
    pub fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.renew_from_ms()
    }

    /// Whether the certificate is valid now.
    pub fn is_valid(&self, now_ms: u64) -> bool {
        (self.not_before_ms..=self.not_after_ms).contains(&now_ms)
    }

    /// Returns the seconds until the certificate expires. The number is negative afterwards.
    pub fn seconds_left(&self, now_ms: u64) -> i64 {
        let seconds = |ms: u64| i64::try_from(ms / 1000).unwrap_or(i64::MAX);
        seconds(self.not_after_ms).saturating_sub(seconds(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_of_its_lifetime() {
        let validity = Validity {
            not_before_ms: 1_000,
            not_after_ms: 31_000,
        };
        assert_eq!(validity.renew_from_ms(), 21_000);
        assert!(!validity.is_due(20_999));
        assert!(validity.is_due(21_000));
        assert!(validity.is_valid(1_000) && validity.is_valid(31_000));
        assert!(!validity.is_valid(999) && !validity.is_valid(31_001));
        assert_eq!(validity.seconds_left(30_000), 1);
        assert_eq!(validity.seconds_left(33_000), -2);
    }
}
