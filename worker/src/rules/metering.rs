//! The billed duration of an invocation. Its text in the log is in `report`.
//!
//! "Duration is calculated from the time your code begins executing until it returns or otherwise
//! terminates, rounded up to the nearest 1 ms." (AWS Lambda pricing page.)

/// Returns the billed milliseconds of a duration in microseconds, rounded up.
pub(crate) fn billed_ms(duration_us: u64) -> u64 {
    duration_us.div_ceil(1_000)
}

/// Returns the billed milliseconds of an invocation and the init phase before it. In a shared sandbox,
/// its share of the busy time takes the place of its duration.
///
/// "Effective August 1, 2025, AWS will standardize billing for the initialization (INIT) phase across
/// all Lambda function configurations" (AWS Compute Blog).
pub(crate) fn invocation_billed_ms(duration_us: u64, init_us: u64, share_ms: Option<u64>) -> u64 {
    match share_ms {
        Some(ms) => ms + init_us.div_ceil(1_000),
        None => billed_ms(duration_us.saturating_add(init_us)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_billed_in_whole_milliseconds_rounded_up() {
        for (us, ms) in [
            (0, 0),
            (1, 1),
            (999, 1),
            (1_000, 1),
            (1_001, 2),
            (900_000_000, 900_000),
        ] {
            assert_eq!(billed_ms(us), ms, "{us} us");
        }
    }
}
