//! The numbers of sandboxes that the workers have reported, for display.

use std::collections::BTreeMap;

use hearth_core::ids::{AccountId, Version};
use hearth_core::name::FunctionName;

use crate::Invoker;

/// The sandboxes of a function version on all workers, for all its revisions and tenants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SandboxCounts {
    pub idle: u64,
    pub busy: u64,
    pub starting: u64,
    /// The invocations that wait for a sandbox at this gateway.
    pub queued: usize,
}

impl Invoker {
    /// Returns the versions of an account that have sandboxes or waiting invocations.
    pub fn sandbox_counts(
        &self,
        account: &AccountId,
    ) -> BTreeMap<(FunctionName, Version), SandboxCounts> {
        let mut all = BTreeMap::<_, SandboxCounts>::new();
        self.queues.for_each(|key, queue| {
            if key.account != *account {
                return;
            }
            let counts = all.entry((key.function.clone(), key.version)).or_default();
            let state = queue.state.lock();
            counts.queued += state.tickets.len();
            for row in state.rows.values() {
                let [idle, busy] = row.idle_and_busy_sandboxes();
                counts.idle += u64::from(idle);
                counts.busy += u64::from(busy);
                counts.starting += u64::from(row.starting);
            }
        });
        all.retain(|_, counts| *counts != SandboxCounts::default());
        all
    }
}
