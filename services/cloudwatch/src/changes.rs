//! Alarm state changes. The notifications of a change are queued in the message log before the
//! change is stored, and are discarded if it is never stored. This order ensures that no
//! notification is lost if a gateway exits in between.

use hearth_kit::{Context, Error, transact};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::documents::{Alarm, AlarmState};
use crate::{history, notices};

/// The number of changes per alarm whose notifications may still be in flight.
const CHANGES_MAX: usize = 10;

#[derive(Clone, Debug)]
pub(crate) struct NewAlarmState {
    pub(crate) value: String,
    pub(crate) reason: String,
    pub(crate) data: Option<String>,
}

/// A change from one state to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AlarmStateChange {
    pub(crate) id: String,
    pub(crate) name: String,
    /// The alarm in its new state.
    pub(crate) alarm: Alarm,
    pub(crate) old: AlarmState,
}

fn shown(state: &AlarmState) -> Value {
    let mut shown = json!({ "stateValue": state.value, "stateReason": state.reason });
    if let Some(data) = &state.data {
        // Harmless: data that is not JSON is shown as null, and the alarm keeps it.
        shown["stateReasonData"] = hearth_core::json::from_str(data).unwrap_or(Value::Null);
    }
    shown
}

/// Changes the state of an alarm. `decide` returns the new state, or `None` if the state is
/// unchanged. The result is `None` if there is no such alarm.
///
/// # Errors
/// The store or the message log does not respond.
pub(crate) async fn change(
    cx: &Context,
    name: &str,
    decide: impl Fn(&Alarm) -> Option<NewAlarmState>,
) -> Result<Option<()>, Error> {
    transact!(cx, |plan| {
        let Some(mut found) = cx.get::<Alarm>(name).await? else {
            return Ok(None);
        };
        let Some(new) = decide(&found.value) else {
            return Ok(Some(()));
        };
        let (alarm, now_ms) = (&mut found.value, cx.platform.unix_ms());
        let is_other = alarm.state.value != new.value;
        let state = AlarmState {
            value: new.value,
            reason: new.reason,
            data: new.data,
            updated_ms: now_ms,
            transitioned_ms: if is_other {
                now_ms
            } else {
                alarm.state.transitioned_ms
            },
        };
        let old = std::mem::replace(&mut alarm.state, state);
        if is_other {
            let id = cx.uuid();
            alarm.changes.push(id.clone());
            let first = alarm.changes.len().saturating_sub(CHANGES_MAX);
            alarm.changes.drain(..first);
            let text = format!("Alarm updated from {} to {}", old.value, alarm.state.value);
            let data = json!({
                "version": "1.0",
                "oldState": shown(&old),
                "newState": shown(&alarm.state),
            });
            history::record_item(
                &mut plan,
                name,
                &mut *alarm,
                now_ms,
                "StateUpdate",
                text,
                data,
            )?;
            let change = AlarmStateChange {
                id,
                name: name.to_owned(),
                alarm: alarm.clone(),
                old,
            };
            notices::enqueue_notifications(cx, &change).await?;
        }
        plan.replace(&found)?;
    })?;
    Ok(Some(()))
}
