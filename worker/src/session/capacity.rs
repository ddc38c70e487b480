//! The session's messages about capacity: the worker's report and charges, and its reservations.

use hearth_core::capacity::MEASURED_CHARGES_MAX;
use hearth_core::ids::{AccountId, IdError};
use hearth_core::name::FunctionName;
use hearth_proto::internal::v1 as pb;

use crate::pool::Engine;
use crate::pool::capacity::Reservation;

/// The measured charges that the leader has received in this session.
#[derive(Debug, Default)]
pub(super) struct SentCharges(Vec<(AccountId, FunctionName, u32)>);

impl SentCharges {
    /// Returns all charges if any has changed, because each report makes the leader plan again.
    pub(super) fn update(
        &mut self,
        mut current: Vec<(AccountId, FunctionName, u32)>,
    ) -> Option<pb::MeasuredCharges> {
        current.sort_unstable();
        current.truncate(MEASURED_CHARGES_MAX);
        if current == self.0 {
            return None;
        }
        self.0 = current;
        let functions = self
            .0
            .iter()
            .map(|(account, function, mib)| pb::MeasuredCharge {
                account: account.to_string(),
                function: function.to_string(),
                sandbox_mib: *mib,
            });
        Some(pb::MeasuredCharges {
            functions: functions.collect(),
        })
    }
}

pub(super) fn report(engine: &Engine) -> pb::WorkerCapacity {
    let capacity = engine.capacity();
    pb::WorkerCapacity {
        total_mib: capacity.total_mib,
        used_mib: capacity.used_mib,
        charged_mib: capacity.charged_mib,
        reserved_mib: capacity.reserved_mib,
        free_mib: capacity.free_mib,
        saturation_per_mille: capacity.saturation_per_mille,
    }
}

/// Applies the leader's list. It stays in force until the next one, also without a leader.
pub(super) fn set_reservations(engine: &Engine, order: &pb::SetReservations) {
    let parse = |one: &pb::Reservation| {
        Ok::<_, IdError>(Reservation {
            account: one.account.parse()?,
            function: one.function.parse()?,
            sandboxes: one.sandboxes,
            sandbox_mib: one.sandbox_mib,
        })
    };
    match order.reservations.iter().map(parse).collect() {
        Ok(reservations) => engine.set_reservations(reservations),
        Err(error) => tracing::warn!(%error, "a list of reservations was skipped"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charges_are_sent_only_when_they_change() {
        let account: AccountId = "000000000000".parse().unwrap();
        let charge = |name: &str, mib| (account.clone(), name.parse().unwrap(), mib);
        let mut sent = SentCharges::default();
        let mut update = |charges| sent.update(charges).map(|all| all.functions.len());
        assert_eq!(update(vec![charge("f", 40), charge("g", 50)]), Some(2));
        assert_eq!(update(vec![charge("g", 50), charge("f", 40)]), None);
        assert_eq!(update(vec![charge("g", 60), charge("f", 40)]), Some(2));
        assert_eq!(update(Vec::new()), Some(0));
    }
}
