//! Cron expressions: minutes, hours, days of the month, months, days of the week and years. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-scheduled-rule-pattern.html>.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use time::{Date, Duration, PrimitiveDateTime, Time, Weekday};

const MONTHS: [&str; 12] = [
    "JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC",
];
const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
const YEARS: RangeInclusive<u16> = 1970..=2199;
/// The maximum number of days searched for the next match. It covers the longest possible gap
/// between two matches: that between two February 29ths that are Mondays, around the year 2100.
const SEARCHED_DAYS: usize = 41 * 366;

/// A cron expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cron {
    minutes: BTreeSet<u8>,
    hours: BTreeSet<u8>,
    days: DaySelector,
    months: BTreeSet<u8>,
    years: BTreeSet<u8>,
}

/// The earliest supported year. Years are stored as offsets from it.
const FIRST_YEAR: i32 = 1970;

#[derive(Clone, Debug, PartialEq, Eq)]
enum DaySelector {
    OfMonth(BTreeSet<u8>),
    LastOfMonth,
    /// The working day nearest to a day of the month: `15W`.
    Workday(u8),
    LastWorkday,
    /// A set of days of the week, where Sunday is 1.
    OfWeek(BTreeSet<u8>),
    /// A day of the week, and its occurrence in the month: `SUN#1`.
    Nth(u8, u8),
    /// The last occurrence of a day of the week in the month: `FRIL`.
    LastOfWeek(u8),
}

impl Cron {
    /// Parses the six fields. One of the two fields for days must be `?`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        // AWS's own samples have a comma after each field: `5, 0, 1, *, ?, *`.
        let fields = text.split_whitespace();
        let fields: Vec<&str> = fields
            .map(|field| field.strip_suffix(',').unwrap_or(field))
            .collect();
        let [minutes, hours, day, month, weekday, years] = fields[..] else {
            return None;
        };
        let days = match (day, weekday) {
            ("?", "?") => return None,
            (day, "?") => days_of_month(day)?,
            ("?", weekday) => days_of_week(weekday)?,
            _ => return None,
        };
        Some(Self {
            minutes: numbers(minutes, 0..=59, &[])?,
            hours: numbers(hours, 0..=23, &[])?,
            days,
            months: numbers(month, 1..=12, &MONTHS)?,
            years: numbers(years, YEARS, &[])?,
        })
    }

    /// Returns the first matching time after `after`.
    pub(super) fn next(&self, after: PrimitiveDateTime) -> Option<PrimitiveDateTime> {
        let dates = std::iter::successors(Some(after.date()), |date| date.next_day());
        let mut dates = dates.take(SEARCHED_DAYS).filter(|date| self.has(*date));
        dates.find_map(|date| {
            let hours = self.hours.iter();
            let mut times = hours.flat_map(|hour| self.minutes.iter().map(|m| (*hour, *m)));
            times.find_map(|(hour, minute)| {
                let at = PrimitiveDateTime::new(date, Time::from_hms(hour, minute, 0).ok()?);
                (at > after).then_some(at)
            })
        })
    }

    fn has(&self, date: Date) -> bool {
        let year = u8::try_from(date.year() - FIRST_YEAR);
        let is_year = year.is_ok_and(|year| self.years.contains(&year));
        is_year && self.months.contains(&date.month().into()) && self.days.has(date)
    }
}

fn days_of_month(field: &str) -> Option<DaySelector> {
    let workday = field.strip_suffix('W').or_else(|| field.strip_prefix('W'));
    match (field, workday) {
        ("L", _) => Some(DaySelector::LastOfMonth),
        ("LW", _) => Some(DaySelector::LastWorkday),
        (_, Some(day)) => parse_number(day, 1..=31, &[]).map(DaySelector::Workday),
        _ => numbers(field, 1..=31, &[]).map(DaySelector::OfMonth),
    }
}

fn days_of_week(field: &str) -> Option<DaySelector> {
    let day = |text| parse_number(text, 1..=7, &WEEKDAYS);
    if let Some((text, position)) = field.split_once('#') {
        return Some(DaySelector::Nth(
            day(text)?,
            parse_number(position, 1..=5, &[])?,
        ));
    }
    match field.strip_suffix('L') {
        // A bare `L` means the last day of the week, which is Saturday.
        Some("") => Some(DaySelector::OfWeek(BTreeSet::from([7]))),
        Some(text) => day(text).map(DaySelector::LastOfWeek),
        None => numbers(field, 1..=7, &WEEKDAYS).map(DaySelector::OfWeek),
    }
}

/// Parses one value of a cron field, given as a number within `range` or as a name. `names` lists
/// the names of the values 1, 2, 3 and so on. A year is returned as an offset from 1970.
fn parse_number(text: &str, range: RangeInclusive<u16>, names: &[&str]) -> Option<u8> {
    let mut all = names.iter();
    let named = all.position(|name| name.eq_ignore_ascii_case(text));
    let named = named.and_then(|position| u16::try_from(position + 1).ok());
    let number = named.or_else(|| text.parse().ok());
    small(number.filter(|number| range.contains(number))?)
}

// Harmless: after `None`, the expression is rejected.
fn small(number: u16) -> Option<u8> {
    u8::try_from(if number >= 1970 {
        number - 1970
    } else {
        number
    })
    .ok()
}

/// Parses a field: `*`, `3`, `MON-FRI`, `1,15`, `0/6` or `8-17/2`. A range such as `20-2` wraps
/// around, except for years.
fn numbers(field: &str, range: RangeInclusive<u16>, names: &[&str]) -> Option<BTreeSet<u8>> {
    let number = |text: &str| parse_number(text, range.clone(), names);
    let (least, max) = (small(*range.start())?, small(*range.end())?);
    let mut all = BTreeSet::new();
    for part in field.split(',') {
        let (span, step) = match part.split_once('/') {
            Some((span, step)) => (span, Some(step.parse().ok().filter(|step| *step > 0)?)),
            None => (part, None),
        };
        let (from, to) = match (span.split_once('-'), step) {
            (Some((from, to)), _) => (number(from)?, number(to)?),
            (None, _) if span == "*" => (least, max),
            (None, Some(_)) if span.is_empty() => (least, max),
            (None, Some(_)) => (number(span)?, max),
            (None, None) => (number(span)?, number(span)?),
        };
        let step = step.unwrap_or(1);
        if from <= to {
            all.extend((from..=to).step_by(step));
        } else if range == YEARS {
            return None;
        } else {
            all.extend((from..=max).chain(least..=to).step_by(step));
        }
    }
    Some(all)
}

impl DaySelector {
    fn has(&self, date: Date) -> bool {
        let weekday = date.weekday().number_days_from_sunday() + 1;
        let last = date.month().length(date.year());
        match self {
            Self::OfMonth(days) => days.contains(&date.day()),
            Self::LastOfMonth => date.day() == last,
            Self::Workday(day) => *day <= last && Some(date) == workday(date, *day),
            Self::LastWorkday => Some(date) == workday(date, last),
            Self::OfWeek(days) => days.contains(&weekday),
            Self::Nth(day, position) => *day == weekday && (date.day() - 1) / 7 + 1 == *position,
            Self::LastOfWeek(day) => *day == weekday && date.day() + 7 > last,
        }
    }
}

/// Returns the working day that is nearest to a day of the month of `date`, in the same month.
fn workday(date: Date, day: u8) -> Option<Date> {
    // Harmless: the month has no such day, so nothing matches.
    let date = date.replace_day(day).ok()?;
    let days = match date.weekday() {
        Weekday::Saturday if day == 1 => 2,
        Weekday::Saturday => -1,
        Weekday::Sunday if day == date.month().length(date.year()) => -2,
        Weekday::Sunday => 1,
        _ => 0,
    };
    date.checked_add(Duration::days(days))
}
