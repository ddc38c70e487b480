//! Time formats used in alarm texts.

use time::OffsetDateTime;

fn date(at_s: u64) -> OffsetDateTime {
    let at = i64::try_from(at_s).ok();
    let at = at.and_then(|at| OffsetDateTime::from_unix_timestamp(at).ok());
    at.unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Returns a time such as `2019-10-02T17:04:40.985+0000`.
pub(crate) fn exact(at_ms: u64) -> String {
    let at = date(at_ms / 1_000);
    let (hour, minute, second) = at.to_hms();
    format!(
        "{:04}-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}.{:03}+0000",
        at.year(),
        u8::from(at.month()),
        at.day(),
        at_ms % 1_000
    )
}

/// Returns a time such as `02/10/19 16:59:00`.
pub(crate) fn short(at_s: u64) -> String {
    let at = date(at_s);
    let (hour, minute, second) = at.to_hms();
    format!(
        "{:02}/{:02}/{:02} {hour:02}:{minute:02}:{second:02}",
        at.day(),
        u8::from(at.month()),
        at.year().rem_euclid(100)
    )
}

/// Returns a time such as `Friday 22 July, 2022 15:57:45 UTC`.
pub(crate) fn long(at_ms: u64) -> String {
    let at = date(at_ms / 1_000);
    let (hour, minute, second) = at.to_hms();
    format!(
        "{} {:02} {}, {} {hour:02}:{minute:02}:{second:02} UTC",
        at.weekday(),
        at.day(),
        at.month(),
        at.year()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_the_forms_of_aws() {
        assert_eq!(exact(1_658_505_465_394), "2022-07-22T15:57:45.394+0000");
        assert_eq!(short(1_658_505_465), "22/07/22 15:57:45");
        assert_eq!(long(1_658_505_465_394), "Friday 22 July, 2022 15:57:45 UTC");
    }
}
