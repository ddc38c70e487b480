//! The time intervals that a request queries.

use hearth_core::usage::{DAY_S, HOUR_S, KEEP_HOURS_S, month_of};
use hearth_kit::{Error, timestamp};
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;
use time::{Date, OffsetDateTime};

use crate::invalid;
use crate::model::{DateInterval, codes};

/// The maximum number of intervals in a response. The limit is Hearth's own: a year by day, or two
/// weeks by hour.
const SPANS_MAX: usize = 400;

/// The boundaries of the time intervals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    pub(crate) limits_s: Vec<u64>,
    is_hourly: bool,
}

/// Parses `2026-12-01` or `2026-12-01T15:00:00Z`.
fn seconds(text: &str) -> Option<u64> {
    let time = if text.contains('T') {
        OffsetDateTime::parse(text, &Rfc3339).ok()?
    } else {
        let date = Date::parse(text, format_description!("[year]-[month]-[day]")).ok()?;
        date.midnight().assume_utc()
    };
    u64::try_from(time.unix_timestamp()).ok()
}

impl Period {
    /// Reads the period of a request. The granularity is `MONTHLY`, `DAILY` or `HOURLY`.
    pub(crate) fn read(
        interval: &DateInterval,
        granularity: &str,
        now_s: u64,
    ) -> Result<Self, Error> {
        let times = [&interval.start, &interval.end].map(|text| seconds(text));
        let [Some(start_s), Some(end_s)] = times else {
            return Err(invalid("Start and End must be dates such as 2017-01-01."));
        };
        if start_s >= end_s {
            let text = "Start date (and hour) should be before end date (and hour)";
            return Err(invalid(text));
        }
        let is_hourly = granularity == "HOURLY";
        let step_s = if is_hourly { HOUR_S } else { DAY_S };
        if !start_s.is_multiple_of(step_s) || !end_s.is_multiple_of(step_s) {
            return Err(invalid(
                "Start and End must be whole days, or whole hours if the granularity is HOURLY.",
            ));
        }
        // Allow one day less than the retention of hourly usage, because the bill needs all hours
        // of the period's first day.
        if is_hourly && start_s < now_s.saturating_sub(KEEP_HOURS_S - DAY_S) {
            let text = "Hourly usage is available only for the last 14 days.";
            return Err(Error::new(codes::DATA_UNAVAILABLE, text));
        }
        let mut limits_s = vec![start_s];
        let mut at_s = start_s;
        while at_s < end_s {
            if limits_s.len() > SPANS_MAX {
                let text = format!(
                    "A response can have at most {SPANS_MAX} periods. Request a shorter time period."
                );
                return Err(invalid(text));
            }
            at_s = match granularity {
                // Adding 32 days to the first day of a month always lands in the next month.
                "MONTHLY" => month_of(month_of(at_s) + 32 * DAY_S),
                _ => at_s + step_s,
            };
            limits_s.push(at_s.min(end_s));
        }
        Ok(Self {
            limits_s,
            is_hourly,
        })
    }

    /// Returns an interval in the response format.
    pub(crate) fn interval(&self, start_s: u64, end_s: u64) -> DateInterval {
        let text = |at_s: u64| {
            let at = timestamp(at_s * 1_000).0;
            let date = at.date();
            if self.is_hourly {
                format!("{date}T{:02}:00:00Z", at.hour())
            } else {
                date.to_string()
            }
        };
        DateInterval {
            start: text(start_s),
            end: text(end_s),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2024-01-16
    const NOW_S: u64 = 1_705_363_200;

    fn spans(start: &str, end: &str, granularity: &str) -> Result<Vec<String>, String> {
        let interval = DateInterval {
            start: start.to_owned(),
            end: end.to_owned(),
        };
        let period = Period::read(&interval, granularity, NOW_S);
        let period = period.map_err(|error| error.message().to_owned())?;
        let last = period.limits_s.last().copied().unwrap();
        let starts = period.limits_s.iter();
        let starts = starts.map(|at_s| period.interval(*at_s, last).start);
        Ok(starts.collect())
    }

    #[test]
    fn periods_are_divided_by_their_granularity() {
        let months = spans("2024-01-15", "2024-03-02", "MONTHLY").unwrap();
        assert_eq!(
            months,
            ["2024-01-15", "2024-02-01", "2024-03-01", "2024-03-02"]
        );
        let days = spans("2024-02-28", "2024-03-01", "DAILY").unwrap();
        assert_eq!(days, ["2024-02-28", "2024-02-29", "2024-03-01"]);
        let hours = spans("2024-01-02T22:00:00Z", "2024-01-03", "HOURLY").unwrap();
        let expected = [
            "2024-01-02T22:00:00Z",
            "2024-01-02T23:00:00Z",
            "2024-01-03T00:00:00Z",
        ];
        assert_eq!(hours, expected);
    }

    #[test]
    fn impossible_periods_are_rejected() {
        for (start, end, granularity) in [
            ("2024-01-02", "2024-01-02", "DAILY"),
            ("2024-02-30", "2024-03-02", "DAILY"),
            ("2024-01-01T01:00:00Z", "2024-01-02", "DAILY"),
            ("2023-01-01", "2024-12-31", "DAILY"),
            ("2024-01-01T23:00:00Z", "2024-01-02", "HOURLY"),
        ] {
            assert!(spans(start, end, granularity).is_err(), "{start} {end}");
        }
    }
}
