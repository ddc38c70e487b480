//! Schedules of AWS's services: `rate(5 minutes)`, `cron(0 8 1 * ? *)` and
//! `at(2026-12-24T18:00:00)`. `cron` has the fields of cron expressions.
//! Source: <https://docs.aws.amazon.com/scheduler/latest/UserGuide/schedule-types.html>.

mod cron;

pub use cron::Cron;
use time::{Date, Month, OffsetDateTime, PrimitiveDateTime, Time};

const MINUTE_MS: u64 = 60 * 1_000;
/// The maximum number of consecutive matches that are passed over because their local time does not
/// exist in the time zone. A day of minutes is enough, since clocks are set forward by a few hours
/// at most.
const SKIPPED_MAX: usize = 24 * 60;

/// When a scheduled event fires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// A fixed interval, in milliseconds.
    Rate(u64),
    /// The local times of a cron expression.
    Cron(Cron),
    /// One local time.
    At(PrimitiveDateTime),
}

/// A time zone.
pub trait Zone {
    /// Converts an instant to local time.
    fn local(&self, at: OffsetDateTime) -> PrimitiveDateTime;

    /// Returns the first instant with this local time, or `None` if it was skipped when clocks were
    /// set forward.
    fn at(&self, local: PrimitiveDateTime) -> Option<OffsetDateTime>;
}

/// Coordinated Universal Time.
#[derive(Clone, Copy, Debug)]
pub struct Utc;

impl Zone for Utc {
    fn local(&self, at: OffsetDateTime) -> PrimitiveDateTime {
        let at = at.to_utc();
        PrimitiveDateTime::new(at.date(), at.time())
    }

    fn at(&self, local: PrimitiveDateTime) -> Option<OffsetDateTime> {
        Some(local.assume_utc())
    }
}

impl Schedule {
    /// Parses an expression. Returns `None` if the expression is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let (name, inner) = text.strip_suffix(')')?.split_once('(')?;
        match name {
            "rate" => rate(inner).map(Self::Rate),
            "cron" => Cron::parse(inner).map(Self::Cron),
            "at" => at(inner).map(Self::At),
            _ => None,
        }
    }

    /// Returns the first time after `after_ms`, in milliseconds since 1970. Returns `None` if there
    /// is no such time.
    ///
    /// A rate counts from `after_ms`. Local times that a zone skips are skipped, and local times
    /// that occur twice count once, as in AWS's guide ("Daylight savings time on EventBridge
    /// Scheduler").
    pub fn next(&self, after_ms: u64, zone: &impl Zone) -> Option<u64> {
        let after = i64::try_from(after_ms / 1_000).ok()?;
        let after = OffsetDateTime::from_unix_timestamp(after).ok()?;
        let later = |at: &OffsetDateTime| *at > after;
        let next = match self {
            Self::Rate(every) => return after_ms.checked_add(*every),
            Self::At(local) => zone.at(*local).filter(later)?,
            Self::Cron(cron) => {
                let first = cron.next(zone.local(after));
                let mut locals = std::iter::successors(first, |local| cron.next(*local));
                let mut locals = locals.by_ref().take(SKIPPED_MAX);
                locals.find_map(|local| zone.at(local).filter(later))?
            }
        };
        u64::try_from(next.unix_timestamp())
            .ok()?
            .checked_mul(1_000)
    }
}

/// Parses the argument of `rate(...)`, such as `5 minutes`. The unit must be singular for 1 (`1
/// minute`), and plural for all other numbers.
fn rate(text: &str) -> Option<u64> {
    let (count, unit) = text.split_once(' ')?;
    let is_number = count.bytes().all(|byte| byte.is_ascii_digit());
    let count: u64 = count.parse().ok().filter(|count| *count > 0 && is_number)?;
    let unit = match (count, unit) {
        (1, one) => one,
        (_, many) => many.strip_suffix('s')?,
    };
    let minutes = match unit {
        "minute" => 1,
        "hour" => 60,
        "day" => 24 * 60,
        _ => return None,
    };
    count.checked_mul(minutes * MINUTE_MS)
}

/// Parses `2026-12-24T18:00:00`.
fn at(text: &str) -> Option<PrimitiveDateTime> {
    let (date, time) = text.split_once('T')?;
    let numbers = |text: &str, mark: char| -> Option<[u16; 3]> {
        let parts: Option<Vec<u16>> = text.split(mark).map(|part| part.parse().ok()).collect();
        parts?.try_into().ok()
    };
    let [year, month, day] = numbers(date, '-')?;
    let [hour, minute, second] = numbers(time, ':')?;
    let small = |number: u16| u8::try_from(number).ok();
    let month = Month::try_from(small(month)?).ok()?;
    let date = Date::from_calendar_date(year.into(), month, small(day)?).ok()?;
    let time = Time::from_hms(small(hour)?, small(minute)?, small(second)?).ok()?;
    Some(PrimitiveDateTime::new(date, time))
}

#[cfg(test)]
mod tests {
    use time::format_description::well_known::Rfc3339;
    use time::{Duration, OffsetDateTime, PrimitiveDateTime};

    use super::{Schedule, Utc, Zone};

    fn ms(text: &str) -> u64 {
        let at = OffsetDateTime::parse(text, &Rfc3339).unwrap();
        u64::try_from(at.unix_timestamp()).unwrap() * 1_000
    }

    /// Checks, for each expression in the table, the first time at which it fires after `after`.
    fn check(zone: &impl Zone, after: &str, table: &[(&str, &str)]) {
        for (expression, expected) in table {
            let schedule = Schedule::parse(expression);
            let schedule = schedule.unwrap_or_else(|| panic!("{expression} is valid"));
            let next = schedule.next(ms(after), zone);
            let expected = Some(*expected).filter(|text| !text.is_empty()).map(ms);
            assert_eq!(next, expected, "{expression}");
        }
    }

    #[test]
    fn the_next_time_follows_the_expression() {
        check(
            &Utc,
            "2026-01-15T08:00:00Z",
            &[
                ("rate(1 minute)", "2026-01-15T08:01:00Z"),
                ("rate(4 hours)", "2026-01-15T12:00:00Z"),
                ("rate(10 days)", "2026-01-25T08:00:00Z"),
                ("at(2026-01-15T08:00:01)", "2026-01-15T08:00:01Z"),
                ("at(2026-01-15T08:00:00)", ""),
                ("cron(0 8 * * ? *)", "2026-01-16T08:00:00Z"),
                ("cron(15 8 * * ? *)", "2026-01-15T08:15:00Z"),
                ("cron(0/10 * ? * MON-FRI *)", "2026-01-15T08:10:00Z"),
                ("cron(0/5 9-17 ? * MON-FRI *)", "2026-01-15T09:00:00Z"),
                ("cron(0/30 20-2 ? * MON-FRI *)", "2026-01-15T20:00:00Z"),
                ("cron(0 22-12/4 * * ? *)", "2026-01-15T10:00:00Z"),
                ("cron(0 0 ? NOV-FEB SAT-MON *)", "2026-01-17T00:00:00Z"),
                ("cron(*/7 * * * ? *)", "2026-01-15T08:07:00Z"),
                ("cron(0 2/6 * * ? *)", "2026-01-15T14:00:00Z"),
                ("cron(0 0 1,15 * ? *)", "2026-02-01T00:00:00Z"),
                ("cron(5, 0, 1, *, ?, *)", "2026-02-01T00:05:00Z"),
                ("cron(0 1 L feb ? *)", "2026-02-28T01:00:00Z"),
                ("cron(0 1 29 2 ? *)", "2028-02-29T01:00:00Z"),
                ("cron(0 1 ? * 1 *)", "2026-01-18T01:00:00Z"),
                ("cron(0 1 ? * L *)", "2026-01-17T01:00:00Z"),
                ("cron(0 0 ? * SUN#1 *)", "2026-02-01T00:00:00Z"),
                ("cron(0 0 ? * FRIL *)", "2026-01-30T00:00:00Z"),
                ("cron(0 0 17W * ? *)", "2026-01-16T00:00:00Z"),
                ("cron(0 0 1W 2 ? *)", "2026-02-02T00:00:00Z"),
                ("cron(0 0 1W 8 ? *)", "2026-08-03T00:00:00Z"),
                ("cron(0 0 LW * ? *)", "2026-01-30T00:00:00Z"),
                ("cron(30 6 1 1 ? 2030-2040)", "2030-01-01T06:30:00Z"),
                ("cron(0 1 30 2 ? *)", ""),
                ("cron(0 1 1 1 ? 2025)", ""),
            ],
        );
    }

    #[test]
    fn invalid_expressions_are_rejected() {
        for expression in [
            "",
            "rate(0 minutes)",
            "rate(-1 minutes)",
            "rate(+5 minutes)",
            "rate(1 minutes)",
            "rate(5 minute)",
            "rate(5 seconds)",
            "rate(5)",
            "rate( 5 minutes)",
            " rate(5 minutes)",
            "cron(60 8 * * ? *)",
            "cron(0 24 * * ? *)",
            "cron(0 8 * * * *)",
            "cron(0 8 ? * ? *)",
            "cron(0 8 0 * ? *)",
            "cron(0 8 * 13 ? *)",
            "cron(0 8 ? * SUN#6 *)",
            "cron(0 8/0 * * ? *)",
            "cron(0 8 * * ? 2040-2030)",
            "cron(0 8 * * ? 1969)",
            "cron(0 8 * *)",
            "at(2026-02-30T08:00:00)",
            "at(2026-01-15)",
            "every(5 minutes)",
        ] {
            assert_eq!(Schedule::parse(expression), None, "{expression}");
        }
    }

    /// Central Europe in 2026: one hour ahead of UTC, two hours from March to October.
    struct Berlin;

    impl Berlin {
        fn offset(at: OffsetDateTime) -> Duration {
            let summer = ms("2026-03-29T01:00:00Z")..ms("2026-10-25T01:00:00Z");
            let at = u64::try_from(at.unix_timestamp()).unwrap() * 1_000;
            Duration::hours(if summer.contains(&at) { 2 } else { 1 })
        }
    }

    impl Zone for Berlin {
        fn local(&self, at: OffsetDateTime) -> PrimitiveDateTime {
            Utc.local(at + Self::offset(at))
        }

        fn at(&self, local: PrimitiveDateTime) -> Option<OffsetDateTime> {
            let all = [2, 1].map(|hours| local.assume_utc() - Duration::hours(hours));
            all.into_iter().find(|at| self.local(*at) == local)
        }
    }

    #[test]
    fn local_times_are_skipped_and_repeated_once_when_the_clock_is_set() {
        let half_past = "cron(30 2 * * ? *)";
        for (after, expected) in [
            ("2026-03-27T12:00:00Z", "2026-03-28T01:30:00Z"),
            ("2026-03-28T01:30:00Z", "2026-03-30T00:30:00Z"),
            ("2026-10-24T12:00:00Z", "2026-10-25T00:30:00Z"),
            ("2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"),
        ] {
            check(&Berlin, after, &[(half_past, expected)]);
        }
    }
}
