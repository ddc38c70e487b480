//! Schedules of AWS's services: `rate(5 minutes)`, `cron(0 8 1 * ? *)` and
//! `at(2026-12-24T18:00:00)`. `cron` has the fields of cron expressions.
//! Source: <https://docs.aws.amazon.com/scheduler/latest/UserGuide/schedule-types.html>.

mod cron;

use time::{Date, Month, OffsetDateTime, PrimitiveDateTime, Time};

pub use cron::Cron;

const MINUTE_MS: u64 = 60 * 1_000;
/// The maximum number of consecutive local times that a zone may skip. Clocks are set forward by a
/// few hours at most.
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

/// Parses `5 minutes`. One is `1 minute`, and all other numbers have the plural.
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
mod tests;
