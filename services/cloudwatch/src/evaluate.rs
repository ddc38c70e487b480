//! Evaluates the state of a metric alarm. This is a pure function of the values and the current
//! state. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/monitoring/alarms-and-missing-data.html>

use crate::documents::{ALARM, INSUFFICIENT, OK};

/// The maximum number of data points listed in the reason for an alarm's state. With this many or
/// more, AWS words the reason differently.
const SHOWN_MAX: usize = 5;

/// How an alarm treats periods that have no data point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissingDataTreatment {
    Breaching,
    NotBreaching,
    Ignore,
    Unknown,
}

impl MissingDataTreatment {
    /// Parses the value of an alarm's `TreatMissingData` setting.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "breaching" => Self::Breaching,
            "notBreaching" => Self::NotBreaching,
            "ignore" => Self::Ignore,
            "missing" => Self::Unknown,
            _ => return None,
        })
    }
}

/// The comparison of a value with the threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Above,
    AtLeast,
    Below,
    AtMost,
}

impl Comparison {
    /// Parses the name of a comparison.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "GreaterThanThreshold" => Self::Above,
            "GreaterThanOrEqualToThreshold" => Self::AtLeast,
            "LessThanThreshold" => Self::Below,
            "LessThanOrEqualToThreshold" => Self::AtMost,
            _ => return None,
        })
    }

    fn holds(self, value: f64, threshold: f64) -> bool {
        match self {
            Self::Above => value > threshold,
            Self::AtLeast => value >= threshold,
            Self::Below => value < threshold,
            Self::AtMost => value <= threshold,
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::Above => "greater than",
            Self::AtLeast => "greater than or equal to",
            Self::Below => "less than",
            Self::AtMost => "less than or equal to",
        }
    }
}

/// The evaluation settings of a metric alarm.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct AlarmCondition {
    pub(crate) comparison: Comparison,
    pub(crate) threshold: f64,
    /// The number of periods that one evaluation covers.
    pub(crate) periods: usize,
    /// The number of data points that must breach the threshold for the state to become `ALARM`.
    /// `None`: all evaluated data points must.
    pub(crate) needed: Option<usize>,
    pub(crate) missing: MissingDataTreatment,
}

/// The value of one period, with its start time in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct PeriodValue {
    pub(crate) at_s: u64,
    pub(crate) value: Option<f64>,
}

/// The result of an evaluation.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AlarmEvaluation {
    pub(crate) state: &'static str,
    /// The evaluated values, the newest first.
    pub(crate) used: Vec<(u64, f64)>,
    /// The number of missing data points that the evaluation included.
    pub(crate) filled: usize,
}

impl AlarmCondition {
    fn needed(&self) -> usize {
        self.needed.unwrap_or(self.periods)
    }

    /// Returns the number of periods to fetch for an evaluation. It is more than the number
    /// evaluated, because some periods may have no data point. AWS says: "The exact number [...]
    /// depends on the length of the alarm period".
    pub(crate) fn range(&self, period_s: u64) -> usize {
        self.periods + if period_s == 60 { 5 } else { 2 }
    }

    fn breaches(&self, value: f64) -> bool {
        self.comparison.holds(value, self.threshold)
    }

    /// Determines the alarm's new state from `slots`, which has one entry per period, oldest first.
    /// `None`: the alarm keeps its current state.
    pub(crate) fn decide(&self, slots: &[PeriodValue]) -> Option<AlarmEvaluation> {
        let newest = slots.iter().rev();
        let known = newest.filter_map(|slot| Some((slot.at_s, slot.value?)));
        let used: Vec<(u64, f64)> = known.take(self.periods).collect();
        let filled = self.periods - used.len();
        let breaching = used.iter().filter(|(_, value)| self.breaches(*value));
        let breaching = breaching.count();
        let is_alarm = match self.missing {
            _ if filled == 0 => breaching >= self.needed(),
            MissingDataTreatment::Breaching => breaching + filled >= self.needed(),
            MissingDataTreatment::NotBreaching => breaching >= self.needed(),
            MissingDataTreatment::Ignore if used.is_empty() => return None,
            MissingDataTreatment::Unknown if used.is_empty() => {
                return Some(AlarmEvaluation {
                    state: INSUFFICIENT,
                    used,
                    filled,
                });
            }
            MissingDataTreatment::Ignore | MissingDataTreatment::Unknown => {
                if breaching < self.needed() && breaching == used.len() {
                    // All existing data points breach the threshold, but there are fewer than the
                    // alarm needs. The state stays unchanged at least until the oldest data point
                    // is as many periods old as the alarm needs data points.
                    let oldest = slots.iter().position(|slot| slot.value.is_some());
                    let age = slots.len() - oldest.unwrap_or(slots.len());
                    if self.missing == MissingDataTreatment::Ignore || age < self.needed() {
                        return None;
                    }
                    true
                } else {
                    breaching >= self.needed()
                }
            }
        };
        Some(AlarmEvaluation {
            state: if is_alarm { ALARM } else { OK },
            used,
            filled,
        })
    }

    /// Returns the reason for a result, in AWS's wording. `time` formats the time of a value.
    pub(crate) fn reason(&self, verdict: &AlarmEvaluation, time: impl Fn(u64) -> String) -> String {
        let count = |count: usize, one: &str, many: &str| match count {
            1 => format!("1 {one}"),
            count => format!("{count} {many}"),
        };
        if verdict.state == INSUFFICIENT {
            let unknown = count(verdict.filled, "datapoint was", "datapoints were");
            return format!("Insufficient Data: {unknown} unknown.");
        }
        let is_alarm = verdict.state == ALARM;
        let values = verdict.used.iter();
        let values = values.filter(|(_, value)| self.breaches(*value) == is_alarm);
        let shown: Vec<String> = values
            .map(|(at, value)| format!("{value:?} ({})", time(*at)))
            .collect();
        if shown.is_empty() {
            let periods = count(verdict.filled, "period", "periods");
            let missing = count(
                verdict.filled,
                "missing datapoint was",
                "missing datapoints were",
            );
            let treatment = if is_alarm {
                "Breaching"
            } else {
                "NonBreaching"
            };
            return format!(
                "Threshold Crossed: no datapoints were received for {periods} and {missing} treated as [{treatment}]."
            );
        }
        let verb = if shown.len() == 1 { "was" } else { "were" };
        let not = if is_alarm { "" } else { "not " };
        let (comparison, threshold) = (self.comparison.text(), self.threshold);
        let crossed = format!("{verb} {not}{comparison} the threshold ({threshold:?})");
        let crossed = match shown.get(..SHOWN_MAX) {
            Some(newest) => format!(
                "{crossed}. The most recent datapoints which crossed the threshold: [{}]",
                newest.join(", ")
            ),
            None => format!("[{}] {crossed}", shown.join(", ")),
        };
        let Some(needed) = self.needed else {
            let shown = count(shown.len(), "datapoint", "datapoints");
            return format!("Threshold Crossed: {shown} {crossed}.");
        };
        let (least, change) = if is_alarm {
            (needed, "OK -> ALARM")
        } else {
            (self.periods - needed + 1, "ALARM -> OK")
        };
        let least = count(least, "datapoint", "datapoints");
        format!(
            "Threshold Crossed: {} out of the last {} datapoints {crossed} (minimum {least} for {change} transition).",
            shown.len(),
            self.periods
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(text: &str) -> Vec<PeriodValue> {
        let values = text.split(' ').zip(0..);
        let values = values.map(|(value, at_s)| PeriodValue {
            at_s,
            value: match value {
                "X" => Some(9.0),
                "0" => Some(1.0),
                _ => None,
            },
        });
        values.collect()
    }

    fn alarm_settings(
        needed: Option<usize>,
        periods: usize,
        missing: MissingDataTreatment,
    ) -> AlarmCondition {
        AlarmCondition {
            comparison: Comparison::Above,
            threshold: 5.0,
            periods,
            needed,
            missing,
        }
    }

    /// The cases come from the example tables for missing data in AWS's user guide. `None` stands
    /// for "Retain current state".
    #[test]
    fn missing_data_is_treated_as_in_the_tables_of_aws() {
        let (ok, alarm) = (Some(OK), Some(ALARM));
        for (needed, values, expected) in [
            (3, "0 - X - X", [ok, ok, ok, ok]),
            (3, "0 - - - -", [ok, ok, ok, ok]),
            (3, "- - - - -", [Some(INSUFFICIENT), None, alarm, ok]),
            (3, "0 X X - X", [alarm; 4]),
            (3, "- - X - -", [alarm, None, alarm, ok]),
            (3, "- - - - X", [None, None, alarm, ok]),
            (2, "0 - X - X", [alarm; 4]),
            (2, "0 0 X 0 X", [alarm; 4]),
            (2, "0 - X - -", [ok, ok, alarm, ok]),
            (2, "- - - - 0", [ok, ok, alarm, ok]),
            (2, "- - - X -", [alarm, None, alarm, ok]),
        ] {
            let treatments = ["missing", "ignore", "breaching", "notBreaching"];
            for (name, expected) in treatments.iter().zip(expected) {
                let alarm_settings =
                    alarm_settings(Some(needed), 3, MissingDataTreatment::parse(name).unwrap());
                let verdict = alarm_settings.decide(&slots(values));
                let state = verdict.map(|verdict| verdict.state);
                assert_eq!(state, expected, "{needed} of 3: {values}, {name}");
            }
        }
    }

    #[test]
    fn reasons_have_the_words_of_aws() {
        for (needed, periods, values, missing, expected) in [
            (
                None,
                1,
                "X",
                "missing",
                "Threshold Crossed: 1 datapoint [9.0 (0)] was greater than the threshold (5.0).",
            ),
            (
                Some(1),
                1,
                "0",
                "missing",
                "Threshold Crossed: 1 out of the last 1 datapoints [1.0 (0)] was not greater than the threshold (5.0) (minimum 1 datapoint for ALARM -> OK transition).",
            ),
            (
                Some(2),
                3,
                "X 0 X",
                "missing",
                "Threshold Crossed: 2 out of the last 3 datapoints [9.0 (2), 9.0 (0)] were greater than the threshold (5.0) (minimum 2 datapoints for OK -> ALARM transition).",
            ),
            (
                Some(5),
                6,
                "X X X X X X",
                "missing",
                "Threshold Crossed: 6 out of the last 6 datapoints were greater than the threshold (5.0). The most recent datapoints which crossed the threshold: [9.0 (5), 9.0 (4), 9.0 (3), 9.0 (2), 9.0 (1)] (minimum 5 datapoints for OK -> ALARM transition).",
            ),
            (
                None,
                2,
                "- -",
                "missing",
                "Insufficient Data: 2 datapoints were unknown.",
            ),
            (
                None,
                1,
                "-",
                "notBreaching",
                "Threshold Crossed: no datapoints were received for 1 period and 1 missing datapoint was treated as [NonBreaching].",
            ),
        ] {
            let alarm_settings = alarm_settings(
                needed,
                periods,
                MissingDataTreatment::parse(missing).unwrap(),
            );
            let verdict = alarm_settings.decide(&slots(values)).unwrap();
            assert_eq!(
                alarm_settings.reason(&verdict, |at| at.to_string()),
                expected
            );
        }
    }
}
