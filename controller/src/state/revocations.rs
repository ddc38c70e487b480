//! The nodes and operators whose certificates the cluster no longer accepts. A revocation is for a
//! name, so it also covers all renewed certificates.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::error::{Error, ErrorCode, Result};
use serde::{Deserialize, Serialize};

/// The maximum number of revoked ids of one role.
const REVOKED_MAX: usize = 100_000;

/// The revoked ids, by the role in their certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocations(BTreeMap<String, BTreeSet<u64>>);

impl Revocations {
    /// Whether nothing is revoked.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the certificates with this role and id are revoked.
    pub fn contains(&self, role: &str, id: u64) -> bool {
        self.0.get(role).is_some_and(|ids| ids.contains(&id))
    }

    /// Returns the revoked ids of a role.
    pub fn ids(&self, role: &str) -> Vec<u64> {
        self.0.get(role).into_iter().flatten().copied().collect()
    }

    pub(super) fn set(&mut self, role: &str, id: u64, is_revoked: bool) -> Result<()> {
        let ids = self.0.entry(role.to_owned()).or_default();
        if !is_revoked {
            ids.remove(&id);
        } else if ids.len() < REVOKED_MAX || ids.contains(&id) {
            ids.insert(id);
        } else {
            return Err(Error::new(
                ErrorCode::PreconditionFailed,
                format!(
                    "{REVOKED_MAX} ids are revoked already: use `hearth revoke --undo` for those whose certificates have expired"
                ),
            ));
        }
        self.0.retain(|_, ids| !ids.is_empty());
        Ok(())
    }

    /// Keeps only the operators. The nodes of a restored cluster may have the ids of old ones.
    pub(super) fn clear_nodes(&mut self) {
        self.0.retain(|role, _| role == "operator");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_is_for_one_role_and_id_until_it_is_undone() {
        let mut revoked = Revocations::default();
        revoked.set("worker", 7, true).unwrap();
        assert!(revoked.contains("worker", 7));
        assert!(!revoked.contains("worker", 8) && !revoked.contains("gateway", 7));
        revoked.set("worker", 7, false).unwrap();
        assert!(revoked.is_empty());
    }

    #[test]
    fn a_full_list_rejects_a_revocation_and_drops_none() {
        let ids = (0..REVOKED_MAX as u64).collect();
        let mut revoked = Revocations([("worker".to_owned(), ids)].into());
        revoked.set("worker", u64::MAX, true).unwrap_err();
        revoked.set("worker", 0, true).unwrap();
        assert!(revoked.contains("worker", 0));
    }
}
