//! The KMS keys of groups. Hearth does not encrypt logs, so it accepts a key only as a placeholder.
//! It reports the key too, or Terraform would try to set it in every run.

use std::collections::BTreeMap;

use hearth_aws_protocol::ApiError;
use hearth_core::logs::GroupName;
use hearth_core::store::DocumentType;
use hearth_kit::{Context, NewDocument, transact};
use serde::{Deserialize, Serialize};

/// The key of the group that has this document's name.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct GroupKey {
    id: String,
}

impl DocumentType for GroupKey {
    const KIND: &'static str = "logs/group-key";
}

pub(super) async fn store(cx: &Context, group: &GroupName, id: String) -> Result<(), ApiError> {
    let key = GroupKey { id };
    transact!(cx, |plan| {
        plan.write(NewDocument::new(group.as_str(), &key))?;
    })?;
    Ok(())
}

pub(super) async fn delete_of_group(cx: &Context, group: &GroupName) -> Result<(), ApiError> {
    cx.delete::<GroupKey>(group.as_str()).await?;
    Ok(())
}

/// Returns the keys of those groups that have one, by the group's name.
pub(super) async fn of_groups(
    cx: &Context,
    groups: &[&str],
) -> Result<BTreeMap<String, String>, ApiError> {
    let found = cx.get_all::<GroupKey>(groups).await?.into_iter();
    Ok(found.map(|key| (key.name, key.value.id)).collect())
}
