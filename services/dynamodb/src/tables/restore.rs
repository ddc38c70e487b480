//! The definition of a restored table. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/pointintimerecovery_restores.html>

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::create::reject_unsupported;
use super::{SecondaryIndex, TableDefinition, Throughput};
use crate::Result;
use crate::error::invalid_parameter;
use crate::model::{
    GlobalSecondaryIndex, KeySchemaElement, LocalSecondaryIndex, OnDemandThroughput, Projection,
    ProvisionedThroughput, SSESpecification,
};

/// The members that `RestoreTableFromBackup` and `RestoreTableToPointInTime` share.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RestoreTarget {
    pub target_table_name: String,
    billing_mode_override: Option<String>,
    global_secondary_index_override: Option<Vec<GlobalSecondaryIndex>>,
    local_secondary_index_override: Option<Vec<LocalSecondaryIndex>>,
    provisioned_throughput_override: Option<ProvisionedThroughput>,
    on_demand_throughput_override: Option<OnDemandThroughput>,
    #[serde(rename = "SSESpecificationOverride")]
    sse_specification_override: Option<SSESpecification>,
    vector_index_override: Option<Vec<IgnoredAny>>,
}

impl TableDefinition {
    /// Returns the definition of a table that is restored from this one. It has no tags, stream,
    /// time to live or deletion protection. `new_id` returns a random UUID.
    ///
    /// # Errors
    /// An override is invalid, or names an index that this table does not have.
    pub fn restore(
        &self,
        target: RestoreTarget,
        now_s: u64,
        new_id: impl Fn() -> String,
    ) -> Result<Self> {
        let vector_indexes = target.vector_index_override.unwrap_or_default();
        reject_unsupported(&[("VectorIndexOverride", !vector_indexes.is_empty())])?;
        let billing_mode = target.billing_mode_override;
        let mut table = Self {
            name: target.target_table_name,
            id: Some(new_id()),
            created_s: now_s,
            attributes: self.attributes.clone(),
            key_schema: self.key_schema.clone(),
            is_on_demand: billing_mode.map_or(self.is_on_demand, |mode| mode == "PAY_PER_REQUEST"),
            throughput: self.throughput,
            kms_key: self.kms_key.clone(),
            table_class: self.table_class.clone(),
            ..Self::default()
        };
        let requested = Throughput::requested(
            target.provisioned_throughput_override,
            target.on_demand_throughput_override,
            None,
        );
        let is_on_demand = table.is_on_demand;
        table
            .throughput
            .update(requested, is_on_demand, "the table")?;
        if let Some(encryption) = target.sse_specification_override {
            table.kms_key = None;
            table.set_encryption(encryption, new_id)?;
        }

        let mut unused = self.local_indexes.clone();
        table.local_indexes = match target.local_secondary_index_override {
            None => unused,
            Some(all) => all
                .iter()
                .map(|one| {
                    take(
                        &mut unused,
                        &one.index_name,
                        &one.key_schema,
                        &one.projection,
                    )
                })
                .collect::<Result<_>>()?,
        };

        let mut unused = self.global_indexes.clone();
        let mut requests = Vec::new();
        match target.global_secondary_index_override {
            None => requests.extend(unused.into_iter().map(|one| (one, Throughput::default()))),
            Some(all) => {
                for one in all {
                    let index = take(
                        &mut unused,
                        &one.index_name,
                        &one.key_schema,
                        &one.projection,
                    )?;
                    let requested = Throughput::requested(
                        one.provisioned_throughput,
                        one.on_demand_throughput,
                        one.warm_throughput,
                    );
                    requests.push((index, requested));
                }
            }
        }
        for (mut index, requested) in requests {
            let owner = format!("index: {}", index.name);
            index.throughput.update(requested, is_on_demand, &owner)?;
            table.global_indexes.push(index);
        }

        let mut attributes = std::mem::take(&mut table.attributes);
        attributes.retain(|one| table.is_key(&one.attribute_name));
        table.attributes = attributes;
        Ok(table)
    }
}

/// Removes the index that an override names from the source's indexes, and returns it.
fn take(
    unused: &mut Vec<SecondaryIndex>,
    name: &str,
    keys: &[KeySchemaElement],
    projection: &Projection,
) -> Result<SecondaryIndex> {
    let matches = |one: &SecondaryIndex| {
        one.name == name
            && one.key_schema == keys
            && one.projection.projection_type == projection.projection_type
    };
    match unused.iter().position(matches) {
        Some(at) => Ok(unused.remove(at)),
        None => Err(invalid_parameter(format!(
            "Index {name} does not match a secondary index that existed in the source table. A restore can only leave indexes out."
        ))),
    }
}
