//! Invariant: the updates of one document are serialized, and each creates its own version. The
//! final read returns the newest version that was acknowledged to a client, or a later one. This
//! shows that no transaction condition passes on stale data.

use std::collections::BTreeMap;

use crate::ledger::{Observations, ParameterUpdate};

const PROMISE: &str = "no update of a document is lost";

/// Compares a document that was read with the updates that were acknowledged before the read.
/// `None`: the document does not exist.
pub fn check(
    seen: &mut Observations,
    name: &str,
    responded: &[ParameterUpdate],
    last: Option<ParameterUpdate>,
    at_ms: u64,
) {
    if let Err(detail) = fits(responded, last) {
        seen.violate(PROMISE, at_ms, &format!("{name}: {detail}"));
    }
}

fn fits(updates: &[ParameterUpdate], last: Option<ParameterUpdate>) -> Result<(), String> {
    let mut versions = BTreeMap::new();
    for update in updates {
        if let Some(other) = versions.insert(update.version, update.number) {
            return Err(format!(
                "{update:?} and update {other} created the same version"
            ));
        }
    }
    let Some((newest, number)) = versions.last_key_value() else {
        return Ok(());
    };
    let last =
        last.ok_or_else(|| format!("version {newest} was acknowledged and nothing is there"))?;
    if last.version < *newest || (last.version == *newest && last.number != *number) {
        return Err(format!(
            "version {newest} is update {number}, and {last:?} is read"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_updates_are_found() {
        let update = |(version, number)| ParameterUpdate { number, version };
        let check = |updates: &[(u64, u64)], last: Option<(u64, u64)>| {
            let updates: Vec<_> = updates.iter().copied().map(update).collect();
            fits(&updates, last.map(update)).is_ok()
        };
        assert!(check(&[], None));
        assert!(check(&[(1, 1), (3, 2)], Some((3, 2))));
        assert!(
            check(&[(1, 1), (3, 2)], Some((4, 9))),
            "an update without a response"
        );
        assert!(
            !check(&[(1, 1), (2, 2), (2, 3)], Some((2, 3))),
            "two made one version"
        );
        assert!(!check(&[(1, 1), (2, 2)], Some((1, 1))));
        assert!(!check(&[(1, 1), (2, 2)], Some((2, 1))));
        assert!(!check(&[(1, 1)], None));
    }
}
