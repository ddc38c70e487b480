//! `UpdateTable`.

use std::collections::{BTreeMap, BTreeSet};

use super::create::{GLOBAL_INDEXES_MAX, reject_unsupported, view_type};
use super::{SecondaryIndex, TableDefinition, Throughput, Units};
use crate::error::{invalid, invalid_parameter};
use crate::model::{GlobalSecondaryIndexUpdate, StreamSpecification, UpdateTableInput};
use crate::{RequestError, Result};

const DAY_S: u64 = 86_400;

impl TableDefinition {
    /// Returns the definition after a request. `new_id` returns a random UUID.
    ///
    /// # Errors
    /// The request is invalid, changes nothing, or asks for a feature that Hearth does not have.
    pub fn update(
        &self,
        input: UpdateTableInput,
        now_s: u64,
        new_id: impl Fn() -> String,
    ) -> Result<Self> {
        reject_unsupported(&[
            (
                "DisassociationProtectionEnabled",
                input.disassociation_protection_enabled.is_some(),
            ),
            (
                "GlobalTableSettingsReplicationMode",
                input.global_table_settings_replication_mode.is_some(),
            ),
            (
                "GlobalTableWitnessUpdates",
                input.global_table_witness_updates.is_some(),
            ),
            (
                "MultiRegionConsistency",
                input.multi_region_consistency.is_some(),
            ),
            ("ReplicaUpdates", input.replica_updates.is_some()),
            ("VectorIndexUpdates", input.vector_index_updates.is_some()),
        ])?;
        let requested = Throughput::requested(
            input.provisioned_throughput,
            input.on_demand_throughput,
            input.warm_throughput,
        );
        let index_updates = input.global_secondary_index_updates.unwrap_or_default();
        let has_other_changes = !index_updates.is_empty()
            || requested.on_demand.is_set()
            || requested.warm.is_set()
            || input.stream_specification.is_some()
            || input.sse_specification.is_some()
            || input.table_class.is_some()
            || input.deletion_protection_enabled.is_some();
        if !has_other_changes && !requested.provisioned.is_set() && input.billing_mode.is_none() {
            return Err(invalid(
                "At least one of ProvisionedThroughput, BillingMode, UpdateStreamEnabled, GlobalSecondaryIndexUpdates or SSESpecification or ReplicaUpdates is required",
            ));
        }

        let mut table = self.clone();
        table.is_on_demand = input
            .billing_mode
            .map_or(self.is_on_demand, |mode| mode == "PAY_PER_REQUEST");
        table
            .throughput
            .update(requested, table.is_on_demand, "the table")?;
        if !has_other_changes && requested.provisioned.is_set() && table == *self {
            return Err(invalid(
                "The provisioned throughput for the table will not change. The requested value equals the current value.",
            ));
        }
        table.record_change(self.throughput.provisioned, now_s);

        table.define_attributes(input.attribute_definitions.unwrap_or_default())?;
        table.update_indexes(index_updates, self.is_on_demand != table.is_on_demand)?;
        let used = table
            .attributes
            .iter()
            .filter(|one| table.is_key(&one.attribute_name));
        table.attributes = used.cloned().collect();

        if let Some(stream) = input.stream_specification {
            table.update_stream(stream)?;
        }
        if let Some(encryption) = input.sse_specification {
            table.set_encryption(encryption, new_id)?;
        }
        table.table_class = input.table_class.or(table.table_class);
        table.is_protected = input
            .deletion_protection_enabled
            .unwrap_or(self.is_protected);
        Ok(table)
    }

    fn record_change(&mut self, old: Units, now_s: u64) {
        let new = self.throughput.provisioned;
        if !old.is_set() || !new.is_set() {
            return;
        }
        let history = &mut self.history;
        if new.read > old.read || new.write > old.write {
            history.increased_s = Some(now_s as f64);
        }
        if new.read < old.read || new.write < old.write {
            history.decreases = history.decreases_on_day_of(now_s) + 1;
            history.decreased_s = Some(now_s as f64);
        }
    }

    fn update_stream(&mut self, requested: StreamSpecification) -> Result<()> {
        let problem = match (requested.stream_enabled, &self.stream_view_type) {
            (true, Some(_)) => "Table already has an enabled stream",
            (false, None) => "Table has no stream to disable",
            (true, None) | (false, Some(_)) => {
                self.stream_view_type = view_type(requested)?;
                return Ok(());
            }
        };
        Err(invalid(format!("{problem}: TableName: {}", self.name)))
    }

    /// A new billing mode also applies to the indexes that the request does not name.
    fn update_indexes(
        &mut self,
        updates: Vec<GlobalSecondaryIndexUpdate>,
        has_new_mode: bool,
    ) -> Result<()> {
        let structural = updates
            .iter()
            .filter(|one| one.create.is_some() || one.delete.is_some());
        if structural.count() > 1 {
            return Err(RequestError::LimitExceeded(
                "Subscriber limit exceeded: Only 1 online index can be created or deleted simultaneously per table".to_owned(),
            ));
        }

        let (mut throughputs, mut named) = (BTreeMap::new(), BTreeSet::new());
        for one in updates {
            let name = match (one.create, one.update, one.delete) {
                (Some(index), None, None) => {
                    self.create_index(SecondaryIndex {
                        name: index.index_name.clone(),
                        key_schema: index.key_schema,
                        projection: index.projection,
                        throughput: Throughput::requested(
                            index.provisioned_throughput,
                            index.on_demand_throughput,
                            index.warm_throughput,
                        ),
                    })?;
                    index.index_name
                }
                (None, Some(index), None) => {
                    self.find_global_index(&index.index_name)?;
                    let requested = Throughput::requested(
                        index.provisioned_throughput,
                        index.on_demand_throughput,
                        index.warm_throughput,
                    );
                    throughputs.insert(index.index_name.clone(), requested);
                    index.index_name
                }
                (None, None, Some(index)) => {
                    let number = self.find_global_index(&index.index_name)?;
                    self.global_indexes.remove(number).name
                }
                _ => {
                    return Err(invalid_parameter(
                        "A GlobalSecondaryIndexUpdate must have one of Update, Create and Delete",
                    ));
                }
            };
            if let Some(name) = named.replace(name) {
                return Err(invalid_parameter(format!(
                    "Only one global secondary index update per index is allowed simultaneously. Index: {name}"
                )));
            }
        }

        for index in &mut self.global_indexes {
            let requested = throughputs.remove(&index.name);
            if requested.is_some() || has_new_mode {
                let owner = format!("index: {}", index.name);
                index.throughput.update(
                    requested.unwrap_or_default(),
                    self.is_on_demand,
                    &owner,
                )?;
            }
        }
        Ok(())
    }

    fn create_index(&mut self, index: SecondaryIndex) -> Result<()> {
        if self
            .secondary_indexes()
            .any(|other| other.name == index.name)
        {
            return Err(invalid(
                "Attempting to create an index which already exists",
            ));
        }
        if self.global_indexes.len() >= GLOBAL_INDEXES_MAX {
            return Err(RequestError::LimitExceeded(format!(
                "Subscriber limit exceeded: Number of global secondary indexes exceeds per-table limit of {GLOBAL_INDEXES_MAX}"
            )));
        }
        self.add_global_index(index)
    }

    fn find_global_index(&self, name: &str) -> Result<usize> {
        let number = self
            .global_indexes
            .iter()
            .position(|index| index.name == name);
        number.ok_or_else(|| {
            RequestError::ResourceNotFound(format!(
                "Requested resource not found: Index {name} for table {}",
                self.name
            ))
        })
    }
}

impl super::ThroughputHistory {
    pub(super) fn decreases_on_day_of(&self, now_s: u64) -> i64 {
        let midnight_s = (now_s - now_s % DAY_S) as f64;
        if self.decreased_s >= Some(midnight_s) {
            self.decreases
        } else {
            0
        }
    }
}
