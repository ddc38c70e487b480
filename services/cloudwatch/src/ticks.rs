//! Periodic evaluation of an account's alarms. The next evaluation is always queued in the message
//! log, and any gateway can run it. So only one evaluation runs at a time, and the failure of a
//! gateway delays an evaluation but does not lose it.

use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{Either, select};
use hearth_core::metrics::Query;
use hearth_kit::timers::{Timer, TimerMessage, TimerSource};
use hearth_kit::{Context, Error, StoredDocument};
use serde::Serialize;
use serde_json::Value;
use tracing::warn;

use crate::alarms::alarm_condition;
use crate::changes::{self, NewAlarmState};
use crate::documents::{Alarm, INSUFFICIENT};
use crate::evaluate::{AlarmCondition, AlarmEvaluation, Comparison, PeriodValue};
use crate::model::{Metric, MetricDataQuery, MetricStat, PutMetricAlarmInput};
use crate::notices::{AlarmDelivery, delivery};
use crate::{composites, data, times};

/// The time between two evaluations, in seconds, if the account has an alarm whose period is
/// shorter than a minute.
const STEP_S: u64 = 10;
const MINUTE_S: u64 = 60;
/// How long to wait for values to arrive before evaluating them. Gateways write their counts every
/// 10 seconds, and writing takes a moment.
const DELAY_S: u64 = 15;
/// The time limit for evaluating all alarms, shorter than that of a delivery attempt. Alarms that
/// were not evaluated wait for the next evaluation.
const EVALUATION_MAX: Duration = Duration::from_secs(35);
/// For how many seconds after its scheduled time a failed evaluation is still retried. This is long
/// enough for a failed gateway's lease to expire and for a leader election. After that, failures
/// are only logged, so that late evaluations can catch up.
const REPEAT_S: u64 = 150;
/// If an evaluation runs more than this many seconds late, the schedule skips ahead to the current
/// time. Alarm states are still correct, because each evaluation looks back over past periods.
const LATE_S: u64 = 3_600;
/// The maximum number of data points in the JSON reason for an alarm's state, as on AWS.
const DATA_MAX: usize = 45;
/// The number of alarms evaluated concurrently.
const AT_ONCE: usize = 16;

/// Returns the timer of the evaluation for a time.
fn evaluation(cx: &Context, at_s: u64) -> Result<Timer, Error> {
    Ok(Timer {
        id: format!("cw/{}/{at_s}", cx.account().as_str()),
        at_ms: (at_s + DELAY_S) * 1_000,
        message: TimerMessage::Delivery(delivery("tick", &AlarmDelivery::Tick { at_s })?),
    })
}

/// Returns the timer of an evaluation of the account's alarms at the next 10-second boundary. That
/// time is still in the future, so the evaluation includes all data points received so far.
///
/// # Errors
/// The timer cannot be serialized.
pub(crate) fn next_evaluation(cx: &Context) -> Result<Timer, Error> {
    let now_s = cx.platform.unix_ms() / 1_000;
    evaluation(cx, now_s - now_s % STEP_S + STEP_S)
}

/// All alarms of an account share one timer.
impl TimerSource for Alarm {
    fn timers(&self, cx: &Context, _name: &str) -> Result<Vec<Timer>, Error> {
        Ok(vec![next_evaluation(cx)?])
    }
}

/// A metric alarm, prepared for evaluation.
struct MonitoredAlarm {
    found: StoredDocument<Alarm>,
    input: PutMetricAlarmInput,
    condition: AlarmCondition,
    period_s: u64,
}

/// Returns the length of an alarm's period, in seconds.
pub(crate) fn period_s(queries: &[MetricDataQuery]) -> u64 {
    let periods = queries.iter().filter_map(|query| {
        let stat = query.metric_stat.as_ref().map(|stat| stat.period);
        stat.max(query.period)
    });
    let longest = periods.max().and_then(|period| u64::try_from(period).ok());
    longest.unwrap_or(MINUTE_S).max(1)
}

/// Returns the queries of an alarm.
pub(crate) fn queries(input: &PutMetricAlarmInput) -> Vec<MetricDataQuery> {
    if let Some(queries) = &input.metrics {
        return queries.clone();
    }
    let statistic = input.statistic.clone();
    let stat = MetricStat {
        metric: Metric {
            namespace: input.namespace.clone(),
            metric_name: input.metric_name.clone(),
            dimensions: input.dimensions.clone(),
        },
        period: input.period.unwrap_or_default(),
        stat: statistic
            .or_else(|| input.extended_statistic.clone())
            .unwrap_or_default(),
        unit: input.unit.clone(),
    };
    vec![MetricDataQuery {
        id: "m".to_owned(),
        metric_stat: Some(stat),
        ..MetricDataQuery::default()
    }]
}

impl MonitoredAlarm {
    /// Reads an alarm. `None`: it is a composite alarm, or cannot be evaluated.
    fn from_document(found: StoredDocument<Alarm>) -> Option<Self> {
        if found.value.is_composite() {
            return None;
        }
        let members = Value::Object(found.value.members.clone());
        let input: PutMetricAlarmInput = hearth_aws_protocol::from_member(members)
            .inspect_err(|error| warn!(alarm = %found.name, %error, "an alarm cannot be read"))
            .ok()?;
        Some(Self {
            condition: alarm_condition(&input)
                .inspect_err(|error| warn!(alarm = %found.name, %error, "an alarm is invalid"))
                .ok()?,
            period_s: period_s(&queries(&input)),
            found,
            input,
        })
    }

    /// Whether the evaluation for the time `at_s` includes this alarm. Alarms are due at each full
    /// minute, or at every evaluation if their period is shorter. A new alarm is due immediately,
    /// unless it fires on low values, because the sum over a partial minute could trigger it
    /// wrongly.
    fn is_due(&self, at_s: u64) -> bool {
        let state = &self.found.value.state;
        let is_new = state.value == INSUFFICIENT && self.found.value.changes.is_empty();
        let is_low = matches!(
            self.condition.comparison,
            Comparison::Below | Comparison::AtMost
        );
        at_s.is_multiple_of(MINUTE_S) || self.period_s < MINUTE_S || (is_new && !is_low)
    }

    /// Evaluates the alarm. The last period ends at the time of the evaluation.
    async fn evaluate(&self, cx: &Context, at_s: u64, needs_all: bool) -> Result<(), Error> {
        let count = self.condition.range(self.period_s);
        let length_s = self.period_s * u64::try_from(count).unwrap_or(u64::MAX);
        let from_s = at_s.saturating_sub(length_s);
        let span = Query {
            from_s,
            to_s: at_s,
            origin_s: from_s,
            ..Query::default()
        };
        let results = data::evaluate(cx, &queries(&self.input), span, needs_all).await?;
        let series = results.into_iter().next();
        let series = series.and_then(|(_, all)| all.into_iter().next());
        let values = series.unwrap_or_default().values;
        let slots = (0_u64..).take(count).map(|index| {
            let at_s = from_s + index * self.period_s;
            let value = values.get(&at_s).copied();
            PeriodValue { at_s, value }
        });
        let slots: Vec<PeriodValue> = slots.collect();
        let Some(verdict) = self.condition.decide(&slots) else {
            return Ok(());
        };
        let reason = self.condition.reason(&verdict, times::short);
        let data = self.reason_data(cx, &verdict);
        let decide = |alarm: &Alarm| {
            let is_same = alarm.updated_ms == self.found.value.updated_ms;
            (is_same && alarm.state.value != verdict.state).then(|| NewAlarmState {
                value: verdict.state.to_owned(),
                reason: reason.clone(),
                // Harmless: the reason data has only strings and numbers, so it serializes.
                data: serde_json::to_string(&data).ok(),
            })
        };
        changes::change(cx, &self.found.name, decide)
            .await
            .map(drop)
    }

    fn reason_data(&self, cx: &Context, verdict: &AlarmEvaluation) -> ReasonData {
        // Limit the number of data points, because a long list would make the alarm's document too
        // large to store.
        let used = &verdict.used[..verdict.used.len().min(DATA_MAX)];
        let evaluated = used.iter().map(|(at_s, value)| EvaluatedDatapoint {
            timestamp: times::exact(at_s * 1_000),
            value: *value,
        });
        let oldest = used.last();
        ReasonData {
            version: "1.0",
            query_date: times::exact(cx.platform.unix_ms()),
            start_date: oldest.map(|(at_s, _)| times::exact(at_s * 1_000)),
            statistic: self.input.statistic.clone(),
            period: self.period_s,
            recent_datapoints: used.iter().rev().map(|(_, value)| *value).collect(),
            threshold: self.condition.threshold,
            evaluated_datapoints: evaluated.collect(),
        }
    }
}

/// The machine-readable reason for an alarm's state, in AWS's JSON format.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ReasonData {
    version: &'static str,
    query_date: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    start_date: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    statistic: Option<String>,
    period: u64,
    recent_datapoints: Vec<f64>,
    threshold: f64,
    evaluated_datapoints: Vec<EvaluatedDatapoint>,
}

#[derive(Debug, Serialize)]
struct EvaluatedDatapoint {
    timestamp: String,
    value: f64,
}

/// Evaluates the account's alarms for the time `at_s`. The next evaluation is scheduled only
/// afterwards, so that late evaluations do not overtake each other. If this gateway fails, another
/// gateway repeats the evaluation.
///
/// # Errors
/// The store, the message log or a worker does not respond. The evaluation must be retried.
pub(crate) async fn tick(cx: &Context, at_s: u64) -> Result<(), Error> {
    let (mut metric, mut composite) = (Vec::new(), Vec::new());
    cx.each::<Alarm>("", |found| {
        if found.value.is_composite() {
            composite.push(found.name);
        } else {
            metric.extend(MonitoredAlarm::from_document(found));
        }
    })
    .await?;
    if metric.is_empty() && composite.is_empty() {
        return Ok(());
    }
    let is_fine = metric.iter().any(|one| one.period_s < MINUTE_S);
    let step_s = if is_fine { STEP_S } else { MINUTE_S };
    metric.retain(|one| one.is_due(at_s));
    let may_repeat = cx.platform.unix_ms() / 1_000 < at_s + REPEAT_S;
    let failure = OnceLock::new();
    let note = |alarm: &str, evaluated: Result<(), Error>| match evaluated {
        Ok(()) => {}
        Err(error) if may_repeat && error.status().is_server_error() => drop(failure.set(error)),
        Err(error) => warn!(account = %cx.account(), alarm, %error, "an alarm was not evaluated"),
    };
    let evaluating = async {
        let due = futures::stream::iter(metric);
        due.for_each_concurrent(AT_ONCE, |one: MonitoredAlarm| async move {
            note(&one.found.name, one.evaluate(cx, at_s, may_repeat).await);
        })
        .await;
        for name in composite {
            note(&name, composites::evaluate(cx, &name).await);
        }
    };
    let limit = cx.platform.wait(EVALUATION_MAX);
    if let Either::Right(_) = select(pin!(evaluating), pin!(limit)).await {
        let account = cx.account();
        warn!(%account, "there was no time to evaluate all alarms");
    }
    if let Some(error) = failure.into_inner() {
        return Err(error);
    }
    let now_s = cx.platform.unix_ms() / 1_000;
    let from_s = if now_s.saturating_sub(at_s) > LATE_S {
        now_s
    } else {
        at_s
    };
    cx.set_timer(evaluation(cx, from_s - from_s % step_s + step_s)?)
        .await
}
