//! The schedule of a rotation: a number of days, `rate(12 hours)`, or `cron(0 8 1 * ? *)`, in UTC.

use hearth_kit::Error;
use hearth_kit::schedule::{Schedule, Utc};

use crate::errors::invalid_parameter;
use crate::model::RotationRulesType;

const HOUR_MS: u64 = 60 * 60 * 1_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Checks the rules of a request.
///
/// # Errors
/// The rules contradict each other, or the expression is invalid.
pub(crate) fn check(rules: &RotationRulesType) -> Result<(), Error> {
    match (&rules.automatically_after_days, &rules.schedule_expression) {
        (Some(_), Some(_)) => Err(invalid_parameter(
            "You cannot specify both rotation frequency and schedule expression together.",
        )),
        (None, Some(text)) if parse(text).is_none() => Err(invalid_parameter(format!(
            "The schedule expression {text} is invalid."
        ))),
        _ => Ok(()),
    }
}

/// Returns the time of the first rotation after a time. Returns `None` if the rules have no
/// schedule, or if the schedule has no such time.
pub(crate) fn next(rules: &RotationRulesType, after_ms: u64) -> Option<u64> {
    let schedule = match (rules.automatically_after_days, &rules.schedule_expression) {
        (Some(days), _) => Schedule::Rate(u64::try_from(days).ok()?.checked_mul(DAY_MS)?),
        (None, Some(text)) => parse(text)?,
        (None, None) => return None,
    };
    schedule.next(after_ms, &Utc)
}

fn parse(text: &str) -> Option<Schedule> {
    let schedule = Schedule::parse(text)?;
    let is_valid = match &schedule {
        // AWS rotates at most every four hours, and at least every 999 days.
        Schedule::Rate(every) => {
            !text.contains("minute") && (4 * HOUR_MS..=999 * DAY_MS).contains(every)
        }
        // The minute is always 0, and the year is always a wildcard.
        Schedule::Cron(_) => text.starts_with("cron(0 ") && text.ends_with(" *)"),
        Schedule::At(_) => false,
    };
    is_valid.then_some(schedule)
}

#[cfg(test)]
mod tests {
    use time::OffsetDateTime;
    use time::format_description::well_known::Rfc3339;

    use super::*;

    fn rules(expression: &str) -> RotationRulesType {
        RotationRulesType {
            schedule_expression: Some(expression.to_owned()),
            ..RotationRulesType::default()
        }
    }

    #[test]
    fn the_next_rotation_follows_the_expression() {
        // A Thursday.
        let after = OffsetDateTime::parse("2026-01-15T08:00:00Z", &Rfc3339).unwrap();
        let after_ms = u64::try_from(after.unix_timestamp()).unwrap() * 1_000;
        for (expression, expected) in [
            ("rate(4 hours)", "2026-01-15T12:00:00Z"),
            ("rate(1 day)", "2026-01-16T08:00:00Z"),
            ("rate(10 days)", "2026-01-25T08:00:00Z"),
            ("cron(0 8 * * ? *)", "2026-01-16T08:00:00Z"),
            ("cron(0 9 * * ? *)", "2026-01-15T09:00:00Z"),
            ("cron(0 /6 * * ? *)", "2026-01-15T12:00:00Z"),
            ("cron(0 2/6 * * ? *)", "2026-01-15T14:00:00Z"),
            ("cron(0 8 1 * ? *)", "2026-02-01T08:00:00Z"),
            ("cron(0 0 1,15 * ? *)", "2026-02-01T00:00:00Z"),
            ("cron(0 1 L * ? *)", "2026-01-31T01:00:00Z"),
            ("cron(0 1 L FEB ? *)", "2026-02-28T01:00:00Z"),
            ("cron(0 1 29 2 ? *)", "2028-02-29T01:00:00Z"),
            ("cron(0 1 ? * MON-WED *)", "2026-01-19T01:00:00Z"),
            ("cron(0 1 ? * 1 *)", "2026-01-18T01:00:00Z"),
            ("cron(0 0 ? * SUN#1 *)", "2026-02-01T00:00:00Z"),
            ("cron(0 0 ? * FRIL *)", "2026-01-30T00:00:00Z"),
        ] {
            assert!(check(&rules(expression)).is_ok(), "{expression}");
            let next = next(&rules(expression), after_ms).unwrap();
            let next =
                OffsetDateTime::from_unix_timestamp((next / 1_000).try_into().unwrap()).unwrap();
            assert_eq!(next.format(&Rfc3339).unwrap(), expected, "{expression}");
        }
        let days = RotationRulesType {
            automatically_after_days: Some(30),
            ..RotationRulesType::default()
        };
        assert_eq!(next(&days, after_ms), Some(after_ms + 30 * DAY_MS));
        assert_eq!(next(&RotationRulesType::default(), after_ms), None);
        assert_eq!(
            next(&rules("cron(0 1 30 2 ? *)"), after_ms),
            None,
            "no such day"
        );
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for expression in [
            "",
            "rate(1 hour)",
            "rate(1000 days)",
            "rate(4 minutes)",
            "rate(4)",
            "cron(5 8 * * ? *)",
            "cron(0 24 * * ? *)",
            "cron(0 8 * * * *)",
            "cron(0 8 ? * ? *)",
            "cron(0 8 0 * ? *)",
            "cron(0 8 * 13 ? *)",
            "cron(0 8 ? * SUN#6 *)",
            "cron(0 8 * * ? 2026)",
            "cron(0 8/0 * * ? *)",
            "cron(0 9-24 * * ? *)",
            "cron(0 8 * *)",
            "at(2026-01-15T08:00:00)",
        ] {
            assert!(check(&rules(expression)).is_err(), "{expression}");
        }
        let both = RotationRulesType {
            automatically_after_days: Some(1),
            ..rules("rate(1 day)")
        };
        assert!(check(&both).is_err());
    }
}
