//! Usage metering for billing, such as the number of messages sent to a queue. Recording usage only
//! adds to an in-memory buffer under a brief lock. The gateway sends the buffered usage to the
//! workers a little later.

use std::collections::BTreeMap;

use hearth_core::ids::AccountId;
use hearth_core::usage::{BillableItem, HOUR_S, UsageRecord};
use parking_lot::{Mutex, MutexGuard};

use crate::Context;

/// The maximum number of usage counters in the buffer. Each counter is for one resource and one
/// hour. The limit is Hearth's own.
const AMOUNTS_MAX: usize = 100_000;

/// The node component that buffers usage not yet sent to a worker.
#[derive(Debug, Default)]
pub struct UsageBuffer(Mutex<BTreeMap<UsageRecord, u64>>);

impl UsageBuffer {
    fn amounts(&self) -> MutexGuard<'_, BTreeMap<UsageRecord, u64>> {
        self.0.lock()
    }

    /// Adds usage to its counter. If the counter does not exist yet and the buffer is full, the
    /// usage is dropped.
    pub fn add(&self, mut used: UsageRecord) {
        let amount = std::mem::take(&mut used.amount);
        let mut amounts = self.amounts();
        if amounts.len() < AMOUNTS_MAX || amounts.contains_key(&used) {
            *amounts.entry(used).or_default() += amount;
        }
    }

    /// Returns the buffered usage.
    pub fn all(&self) -> Vec<UsageRecord> {
        let amounts = self.amounts();
        let all = amounts.iter().map(|(used, amount)| UsageRecord {
            amount: *amount,
            ..used.clone()
        });
        all.collect()
    }

    /// Removes and returns the buffered usage.
    pub fn take(&self) -> Vec<UsageRecord> {
        let amounts = std::mem::take(&mut *self.amounts()).into_iter();
        let taken = amounts.map(|(used, amount)| UsageRecord { amount, ..used });
        taken.collect()
    }
}

impl Context {
    /// Records usage that an account pays for. `resource` must be given without region and account,
    /// as in `sqs:orders`. On a node without the component [`UsageBuffer`], this does nothing.
    pub fn record_usage(&self, owner: &AccountId, item: BillableItem, resource: &str, amount: u32) {
        let Some(unbilled) = self.platform.parts().get::<UsageBuffer>() else {
            return;
        };
        let now_s = self.platform.unix_ms() / 1_000;
        unbilled.add(UsageRecord {
            at_s: now_s - now_s % HOUR_S,
            account: owner.clone(),
            item: item.id(),
            resource: resource.to_owned(),
            amount: u64::from(amount),
        });
    }
}
