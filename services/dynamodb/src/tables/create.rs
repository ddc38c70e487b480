//! `CreateTable`, with the rules for keys and indexes that `UpdateTable` shares.

use std::collections::BTreeSet;

use super::{SecondaryIndex, TableDefinition, Throughput};
use crate::Result;
use crate::error::{invalid, invalid_parameter};
use crate::model::{
    AttributeDefinition, CreateTableInput, GlobalSecondaryIndex, KeySchemaElement,
    LocalSecondaryIndex, SSESpecification, StreamSpecification,
};

pub(super) const GLOBAL_INDEXES_MAX: usize = 20;
const LOCAL_INDEXES_MAX: usize = 5;
/// The most attributes in the partition key of a global index, and in its sort key.
const GLOBAL_KEY_ATTRIBUTES_MAX: usize = 4;
/// The most `NonKeyAttributes` of all indexes of a table.
const PROJECTED_ATTRIBUTES_MAX: usize = 100;

impl TableDefinition {
    /// Returns the definition of a new table. `new_id` returns a random UUID.
    ///
    /// # Errors
    /// The request is invalid, or asks for a feature that Hearth does not have.
    pub fn create(
        name: &str,
        input: CreateTableInput,
        now_s: u64,
        new_id: impl Fn() -> String,
    ) -> Result<Self> {
        reject_unsupported(&[
            (
                "GlobalTableSettingsReplicationMode",
                input.global_table_settings_replication_mode.is_some(),
            ),
            (
                "GlobalTableSourceArn",
                input.global_table_source_arn.is_some(),
            ),
            // The gateway stores policies, and removes the member.
            ("ResourcePolicy", input.resource_policy.is_some()),
            (
                "VectorIndexes",
                input.vector_indexes.is_some_and(|all| !all.is_empty()),
            ),
        ])?;
        let mut table = Self {
            name: name.to_owned(),
            id: Some(new_id()),
            created_s: now_s,
            key_schema: input.key_schema.unwrap_or_default(),
            is_on_demand: input.billing_mode.as_deref() == Some("PAY_PER_REQUEST"),
            table_class: input.table_class,
            is_protected: input.deletion_protection_enabled == Some(true),
            ..Self::default()
        };
        table.define_attributes(input.attribute_definitions.unwrap_or_default())?;
        if table.attributes.len() < table.key_schema.len() {
            return Err(invalid(
                "Invalid KeySchema: Some index key attribute have no definition",
            ));
        }
        check_key_schema(&table.key_schema, 1)?;
        table.keys(&table.key_schema)?;
        let requested = Throughput::requested(
            input.provisioned_throughput,
            input.on_demand_throughput,
            input.warm_throughput,
        );
        table
            .throughput
            .update(requested, table.is_on_demand, "the table")?;

        table.add_indexes(
            input.local_secondary_indexes,
            input.global_secondary_indexes,
        )?;

        table.stream_view_type = input
            .stream_specification
            .map(view_type)
            .transpose()?
            .flatten();
        if let Some(encryption) = input.sse_specification {
            table.set_encryption(encryption, new_id)?;
        }
        table.add_tags(input.tags.unwrap_or_default())?;
        Ok(table)
    }

    /// Adds definitions of attributes. One that the table has may be repeated with the same type.
    pub(super) fn define_attributes(&mut self, all: Vec<AttributeDefinition>) -> Result<()> {
        if let Some(name) = duplicate(all.iter().map(|one| &one.attribute_name)) {
            return Err(invalid_parameter(format!(
                "Duplicate AttributeName in AttributeDefinitions: {name}"
            )));
        }
        let mut added = Vec::new();
        for one in all {
            match self
                .attributes
                .iter()
                .find(|own| own.attribute_name == one.attribute_name)
            {
                None => added.push(one),
                Some(own) if *own == one => {}
                Some(own) => {
                    let name = &own.attribute_name;
                    return Err(invalid_parameter(format!(
                        "Attributes cannot be redefined: {name}"
                    )));
                }
            }
        }
        self.attributes.extend(added);
        Ok(())
    }

    /// Adds a global index, whose `throughput` is the requested one.
    pub(super) fn add_global_index(&mut self, mut index: SecondaryIndex) -> Result<()> {
        check_key_schema(&index.key_schema, GLOBAL_KEY_ATTRIBUTES_MAX)?;
        self.check_new_index(&index)?;
        let requested = std::mem::take(&mut index.throughput);
        index.throughput.update(
            requested,
            self.is_on_demand,
            &format!("index: {}", index.name),
        )?;
        self.global_indexes.push(index);
        Ok(())
    }

    pub(super) fn set_encryption(
        &mut self,
        requested: SSESpecification,
        new_id: impl Fn() -> String,
    ) -> Result<()> {
        let is_enabled = requested.enabled == Some(true);
        if requested.sse_type.as_deref() == Some("AES256")
            || (!is_enabled && requested.kms_master_key_id.is_some())
        {
            return Err(invalid_parameter(
                "SSEType must be KMS, and KMSMasterKeyId needs Enabled to be true",
            ));
        }
        let key = requested.kms_master_key_id.or_else(|| self.kms_key.take());
        self.kms_key = is_enabled.then(|| key.unwrap_or_else(new_id));
        Ok(())
    }

    /// Adds the indexes of a new table, whose keys must use all defined attributes.
    fn add_indexes(
        &mut self,
        local: Option<Vec<LocalSecondaryIndex>>,
        global: Option<Vec<GlobalSecondaryIndex>>,
    ) -> Result<()> {
        for index in index_list("LocalSecondaryIndexes", local, LOCAL_INDEXES_MAX)? {
            self.add_local_index(SecondaryIndex {
                name: index.index_name,
                key_schema: index.key_schema,
                projection: index.projection,
                throughput: Throughput::default(),
            })?;
        }
        for index in index_list("GlobalSecondaryIndexes", global, GLOBAL_INDEXES_MAX)? {
            self.add_global_index(SecondaryIndex {
                name: index.index_name,
                key_schema: index.key_schema,
                projection: index.projection,
                throughput: Throughput::requested(
                    index.provisioned_throughput,
                    index.on_demand_throughput,
                    index.warm_throughput,
                ),
            })?;
        }
        if let Some(unused) = self
            .attributes
            .iter()
            .find(|one| !self.is_key(&one.attribute_name))
        {
            return Err(invalid_parameter(format!(
                "Number of attributes in KeySchema does not exactly match number of attributes defined in AttributeDefinitions. Not used: {}",
                unused.attribute_name
            )));
        }
        Ok(())
    }

    fn add_local_index(&mut self, index: SecondaryIndex) -> Result<()> {
        check_key_schema(&index.key_schema, 1)?;
        let name = &index.name;
        let problem = match (&self.key_schema[..], &index.key_schema[..]) {
            ([_], _) => "Table KeySchema does not have a range key, which is required when specifying a LocalSecondaryIndex".to_owned(),
            (_, [_]) => format!("Index KeySchema does not have a range key for index: {name}"),
            (own, other) if own[0] != other[0] => {
                format!("Index KeySchema does not have the same leading hash key as table KeySchema for index: {name}")
            }
            _ => {
                self.check_new_index(&index)?;
                self.local_indexes.push(index);
                return Ok(());
            }
        };
        Err(invalid_parameter(problem))
    }

    fn check_new_index(&self, index: &SecondaryIndex) -> Result<()> {
        self.keys(&index.key_schema)?;
        if let Some(name) = duplicate(index.projection.non_key_attributes.iter().flatten()) {
            return Err(invalid_parameter(format!(
                "Duplicate element in NonKeyAttributes: {name}"
            )));
        }
        let count = |index: &SecondaryIndex| {
            index
                .projection
                .non_key_attributes
                .as_ref()
                .map_or(0, Vec::len)
        };
        let projected: usize = self.secondary_indexes().chain([index]).map(count).sum();
        let problem = match (index.projection.projection_type.as_deref(), count(index)) {
            _ if self
                .secondary_indexes()
                .any(|other| other.name == index.name) =>
            {
                format!("Duplicate index name: {}", index.name)
            }
            (None, _) => "Unknown ProjectionType: null".to_owned(),
            (Some("INCLUDE"), 0) => {
                "ProjectionType is INCLUDE, but NonKeyAttributes is not specified".to_owned()
            }
            (Some(kind @ ("ALL" | "KEYS_ONLY")), 1..) => {
                format!("ProjectionType is {kind}, but NonKeyAttributes is specified")
            }
            _ if projected > PROJECTED_ATTRIBUTES_MAX => {
                format!(
                    "Number of projected attributes in all indexes exceeds limit of {PROJECTED_ATTRIBUTES_MAX}"
                )
            }
            _ => return Ok(()),
        };
        Err(invalid_parameter(problem))
    }
}

/// Rejects the first member that a request has, of those for features that Hearth lacks.
pub(super) fn reject_unsupported(members: &[(&str, bool)]) -> Result<()> {
    match members.iter().find(|(_, is_present)| *is_present) {
        Some((name, _)) => Err(invalid(format!(
            "Hearth's DynamoDB does not support {name}."
        ))),
        None => Ok(()),
    }
}

/// Returns the view type of a stream. `None` if it is disabled.
pub(super) fn view_type(requested: StreamSpecification) -> Result<Option<String>> {
    if requested.stream_enabled != requested.stream_view_type.is_some() {
        return Err(invalid_parameter(
            "StreamViewType must be specified if and only if StreamEnabled is true",
        ));
    }
    Ok(requested.stream_view_type)
}

fn index_list<T>(member: &str, list: Option<Vec<T>>, limit: usize) -> Result<Vec<T>> {
    match list {
        Some(all) if all.is_empty() => Err(invalid_parameter(format!("List of {member} is empty"))),
        Some(all) if all.len() > limit => Err(invalid_parameter(format!(
            "Number of {member} exceeds per-table limit of {limit}"
        ))),
        list => Ok(list.unwrap_or_default()),
    }
}

/// Checks a key schema that may have `limit` attributes in the partition key, and as many in the sort key.
fn check_key_schema(elements: &[KeySchemaElement], limit: usize) -> Result<()> {
    let partition_count = elements
        .iter()
        .take_while(|one| one.key_type == "HASH")
        .count();
    let sort = &elements[partition_count..];
    let problem = if partition_count == 0 {
        "The first KeySchemaElement is not a HASH key type"
    } else if duplicate(elements.iter().map(|one| &one.attribute_name)).is_some() {
        "Both the Hash Key and the Range Key element in the KeySchema have the same name"
    } else if partition_count > limit || sort.iter().any(|one| one.key_type == "HASH") {
        "A KeySchemaElement after the partition key is not a RANGE key type"
    } else if sort.len() > limit {
        "It has too many RANGE key attributes"
    } else {
        return Ok(());
    };
    Err(invalid(format!("Invalid KeySchema: {problem}")))
}

fn duplicate<'a>(mut names: impl Iterator<Item = &'a String>) -> Option<&'a String> {
    let mut seen = BTreeSet::new();
    names.find(|name| !seen.insert(*name))
}
