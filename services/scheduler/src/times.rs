//! The times at which schedules call their targets.
//! Source: <https://docs.aws.amazon.com/scheduler/latest/UserGuide/schedule-types.html>.

use hearth_kit::schedule::{Schedule as Expression, Zone};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use time::{Date, Month, OffsetDateTime, PrimitiveDateTime, Time};

use crate::documents::ScheduleTiming;

/// A time zone of the IANA database.
struct IanaZone(TimeZone);

impl Zone for IanaZone {
    // Harmless: both time libraries support all years that a schedule can have.
    fn local(&self, at: OffsetDateTime) -> PrimitiveDateTime {
        let utc = PrimitiveDateTime::new(at.to_utc().date(), at.to_utc().time());
        let local = || {
            let at = self
                .0
                .to_datetime(Timestamp::from_second(at.unix_timestamp()).ok()?);
            let small = |number: i8| u8::try_from(number).ok();
            let month = Month::try_from(small(at.month())?).ok()?;
            let date = Date::from_calendar_date(at.year().into(), month, small(at.day())?).ok()?;
            let (hour, minute, second) =
                (small(at.hour())?, small(at.minute())?, small(at.second())?);
            Some(PrimitiveDateTime::new(
                date,
                Time::from_hms(hour, minute, second).ok()?,
            ))
        };
        // The fallback to UTC is not expected to be used, because both time libraries support all
        // years that a schedule can have.
        local().unwrap_or(utc)
    }

    // Harmless: a time outside the supported years is never reached.
    fn at(&self, local: PrimitiveDateTime) -> Option<OffsetDateTime> {
        let small = |number: u8| i8::try_from(number).ok();
        let local = DateTime::new(
            i16::try_from(local.year()).ok()?,
            small(local.month().into())?,
            small(local.day())?,
            small(local.hour())?,
            small(local.minute())?,
            small(local.second())?,
            0,
        );
        let found = self.0.to_ambiguous_timestamp(local.ok()?);
        if let AmbiguousOffset::Gap { .. } = found.offset() {
            return None;
        }
        let at = found.earlier().ok()?.as_second();
        OffsetDateTime::from_unix_timestamp(at).ok()
    }
}

// Harmless: an unknown zone is rejected when the schedule is stored.
fn zone(name: Option<&str>) -> Option<IanaZone> {
    TimeZone::get(name.unwrap_or("UTC")).ok().map(IanaZone)
}

/// Parses an expression. Unlike EventBridge's rules, schedules accept `rate(5 minute)` and `rate(1
/// hours)`, too.
fn read(text: &str) -> Option<Expression> {
    let rate = || {
        let (count, unit) = text.strip_prefix("rate(")?.split_once(' ')?;
        let unit = unit.strip_suffix(')')?.to_ascii_lowercase();
        let unit = unit.strip_suffix('s').unwrap_or(&unit);
        let plural = if count == "1" { "" } else { "s" };
        Expression::parse(&format!("rate({count} {unit}{plural})"))
    };
    Expression::parse(text).or_else(rate)
}

impl ScheduleTiming {
    /// Checks the expression, the time zone and the dates.
    ///
    /// # Errors
    /// AWS's error message.
    pub(crate) fn check(&self) -> Result<(), String> {
        if read(&self.expression).is_none() {
            return Err(format!("Invalid Schedule Expression {}.", self.expression));
        }
        if zone(self.zone.as_deref()).is_none() {
            let zone = self.zone.as_deref().unwrap_or_default();
            return Err(format!("Invalid ScheduleExpressionTimezone {zone}."));
        }
        match (self.start_ms, self.end_ms) {
            (Some(start), Some(end)) if end <= start => {
                Err("The StartDate must be before the EndDate.".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Whether the schedule has only one time.
    pub(crate) fn is_once(&self) -> bool {
        matches!(read(&self.expression), Some(Expression::At(_)))
    }

    /// Returns the first time of a schedule that is created or updated now. A rate starts
    /// immediately, or at the start date.
    pub(crate) fn first(&self, now_ms: u64) -> Option<u64> {
        let start = self.start_ms.unwrap_or_default();
        let expression = read(&self.expression)?;
        let zone = zone(self.zone.as_deref())?;
        let first = match expression {
            Expression::Rate(_) => now_ms.max(start),
            // "EventBridge Scheduler ignores StartDate for one-time schedules", and EndDate too.
            Expression::At(_) => return expression.next(now_ms, &zone),
            Expression::Cron(_) => expression.next(now_ms.max(start.saturating_sub(1)), &zone)?,
        };
        self.within(first)
    }

    /// Returns the next scheduled time after `at_ms`. Times before `oldest_ms` are skipped, because
    /// their calls would be too late.
    pub(crate) fn following(&self, at_ms: u64, oldest_ms: u64) -> Option<u64> {
        let expression = read(&self.expression)?;
        let next = match expression {
            Expression::Rate(every) => {
                let skipped = oldest_ms.saturating_sub(at_ms) / every.max(1);
                at_ms.checked_add(every.checked_mul(skipped + 1)?)?
            }
            Expression::At(_) => return None,
            Expression::Cron(_) => {
                let zone = zone(self.zone.as_deref())?;
                expression.next(at_ms.max(oldest_ms), &zone)?
            }
        };
        self.within(next)
    }

    fn within(&self, at_ms: u64) -> Option<u64> {
        Some(at_ms).filter(|at| self.end_ms.is_none_or(|end| *at <= end))
    }
}

#[cfg(test)]
mod tests {
    use time::format_description::well_known::Rfc3339;

    use super::*;

    fn ms(text: &str) -> u64 {
        let at = OffsetDateTime::parse(text, &Rfc3339).unwrap();
        u64::try_from(at.unix_timestamp()).unwrap() * 1_000
    }

    fn times(expression: &str, zone: &str) -> ScheduleTiming {
        ScheduleTiming {
            expression: expression.to_owned(),
            zone: Some(zone.to_owned()),
            ..ScheduleTiming::default()
        }
    }

    #[test]
    fn clocks_that_are_set_skip_and_repeat_nothing() {
        let half_past = times("cron(30 2 * * ? *)", "Europe/Berlin");
        for (at, expected) in [
            ("2026-03-28T01:30:00Z", "2026-03-30T00:30:00Z"),
            ("2026-10-24T00:30:00Z", "2026-10-25T00:30:00Z"),
            ("2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"),
        ] {
            assert_eq!(half_past.following(ms(at), 0), Some(ms(expected)), "{at}");
        }
        let once = times("at(2026-07-01T09:00:00)", "America/New_York");
        assert_eq!(once.first(0), Some(ms("2026-07-01T13:00:00Z")));
        assert_eq!(once.following(ms("2026-07-01T13:00:00Z"), 0), None);
    }

    #[test]
    fn a_schedule_keeps_to_its_dates() {
        let mut times = times("rate(2 hours)", "UTC");
        let now = ms("2026-01-01T00:00:00Z");
        assert_eq!(times.first(now), Some(now));
        times.start_ms = Some(ms("2026-01-01T10:00:00Z"));
        times.end_ms = Some(ms("2026-01-01T13:00:00Z"));
        let first = times.first(now).unwrap();
        assert_eq!(first, ms("2026-01-01T10:00:00Z"));
        assert_eq!(times.following(first, 0), Some(ms("2026-01-01T12:00:00Z")));
        assert_eq!(times.following(ms("2026-01-01T12:00:00Z"), 0), None);
        times.end_ms = None;
        // After a day without a running gateway, the missed times are skipped.
        assert_eq!(
            times.following(first, ms("2026-01-02T11:00:00Z")),
            Some(ms("2026-01-02T12:00:00Z"))
        );
        times.expression = "cron(0 10 * * ? *)".to_owned();
        assert_eq!(times.first(now), Some(first));
    }

    #[test]
    fn impossible_times_are_rejected() {
        assert_eq!(
            times("rate(1 minutess)", "UTC").check().unwrap_err(),
            "Invalid Schedule Expression rate(1 minutess)."
        );
        for sloppy in ["rate(1 minutes)", "rate(5 minute)", "rate(10 HOURS)"] {
            assert!(times(sloppy, "UTC").check().is_ok(), "{sloppy}");
        }
        assert!(times("rate(1 minute)", "Mars/Olympus").check().is_err());
        assert!(times("rate(1 minute)", "Asia/Kathmandu").check().is_ok());
    }
}
