//! The CPU priority and the start slot of an init phase. The rules are in `crate::rules::starts`.

use std::time::Duration;

use tracing::warn;

use super::Sandbox;
use crate::rules::sandbox::State;
use crate::rules::starts::{INIT_CHECK_US, YIELD_US, needs_slot};
use crate::sandbox::driver::{INIT_SHARE_MILLIS, SandboxControl};

impl Sandbox {
    /// Supervises the init phase, whose timeout bounds this loop.
    pub(in crate::pool) async fn pace_init(&self, control: &dyn SandboxControl) {
        let is_awaited = self.is_taken() || self.inner().requests.early.is_some();
        let is_additional = !is_awaited && self.pool.counts().0.busy > 0;
        if is_additional {
            self.set_init_share(control, self.pool.cpu_millis().min(INIT_SHARE_MILLIS) / 2);
        }
        let (mut age_us, mut before_us) = (0, 0);
        loop {
            tokio::time::sleep(Duration::from_micros(INIT_CHECK_US)).await;
            age_us += INIT_CHECK_US;
            if self.inner().state != State::Starting {
                return;
            }
            if is_additional && age_us == YIELD_US {
                self.set_init_share(control, INIT_SHARE_MILLIS);
            }
            let runnable_us = control.cpu_usage().map(|usage| {
                let total_us = usage.used_us.saturating_add_signed(control.starved_us());
                total_us.saturating_sub(std::mem::replace(&mut before_us, total_us))
            });
            if !needs_slot(age_us, runnable_us) && self.inner().start_slot.take().is_some() {
                self.pool.on_start_slot_free();
            }
        }
    }

    fn set_init_share(&self, control: &dyn SandboxControl, millis: u32) {
        // The lock keeps this from overwriting the share that follows the init phase.
        let inner = self.inner();
        if inner.state == State::Starting
            && let Err(error) = control.set_cpu_share(millis)
        {
            warn!(sandbox = self.id.0, %error, "the cpu share cannot be set");
        }
    }
}
