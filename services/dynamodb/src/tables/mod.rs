//! The definition of a table, and the operations on it.
//! `create`, `update` and `restore` validate and apply their requests, and `describe` shows the result.

mod create;
mod describe;
mod restore;
mod update;

use std::collections::BTreeMap;

pub use self::restore::RestoreTarget;
use crate::error::{invalid, invalid_parameter};
use crate::keys::{KeyAttribute, KeySchema};
use crate::model::{
    AttributeDefinition, KeySchemaElement, OnDemandThroughput, Projection, ProvisionedThroughput,
    Tag, TimeToLiveSpecification, WarmThroughput,
};
use crate::{IndexDefinition, IndexKind, Result, ScalarType};

const TAGS_MAX: usize = 50;

/// The region and the account in ARNs.
#[derive(Clone, Debug)]
pub struct ArnScope {
    pub region: String,
    pub account: String,
}

impl ArnScope {
    pub fn table_arn(&self, table: &str) -> String {
        format!(
            "arn:aws:dynamodb:{}:{}:table/{table}",
            self.region, self.account
        )
    }

    pub fn stream_arn(&self, table: &str, label: &str) -> String {
        format!("{}/stream/{label}", self.table_arn(table))
    }

    /// Returns the name of the table in a request's `TableName`, which may be its ARN.
    ///
    /// # Errors
    /// The name is invalid. So is an ARN of another scope, because policies take that for a name.
    pub fn table_name<'a>(&self, text: &'a str) -> Result<&'a str> {
        let in_arn = text
            .starts_with("arn:")
            .then(|| text.strip_prefix(&self.table_arn("")));
        let name = in_arn.flatten().unwrap_or(text);
        check_table_name(name).map(|()| name)
    }
}

/// Splits the ARN of a table or of its stream into the table's name and the stream's label.
///
/// # Errors
/// The text is no such ARN.
pub fn split_arn(arn: &str) -> Result<(&str, Option<&str>)> {
    let resource = arn
        .strip_prefix("arn:aws:dynamodb:")
        .and_then(|rest| rest.splitn(3, ':').nth(2));
    let parts = resource
        .and_then(|resource| resource.strip_prefix("table/"))
        .map(|rest| {
            let stream = rest.split_once("/stream/");
            stream.map_or((rest, None), |(name, label)| (name, Some(label)))
        });
    parts
        .filter(|(name, _)| check_table_name(name).is_ok())
        .ok_or_else(|| {
            invalid(format!(
                "Invalid TableArn: Invalid ResourceArn provided as input {arn:.2048}"
            ))
        })
}

pub(crate) fn check_table_name(name: &str) -> Result<()> {
    let constraint = if name.len() > 255 {
        "have length less than or equal to 255"
    } else if !name
        .bytes()
        .all(|c| c.is_ascii_alphanumeric() || b"_.-".contains(&c))
    {
        "satisfy regular expression pattern: [a-zA-Z0-9_.-]+"
    } else if name.len() < 3 {
        "have length greater than or equal to 3"
    } else {
        return Ok(());
    };
    let shown: String = name.chars().take(1_024).collect();
    Err(invalid(format!(
        "1 validation error detected: Value '{shown}' at 'tableName' failed to satisfy constraint: Member must {constraint}"
    )))
}

/// A number for reads and one for writes. `None` if it is not set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Units {
    pub read: Option<i64>,
    pub write: Option<i64>,
}

impl Units {
    pub fn is_set(self) -> bool {
        self != Self::default()
    }

    /// Applies the numbers that a request has. -1 removes a limit.
    fn update(&mut self, requested: Self) {
        self.read = requested.read.or(self.read).filter(|units| *units != -1);
        self.write = requested.write.or(self.write).filter(|units| *units != -1);
    }
}

/// The throughput settings of a table or a global index. They limit nothing here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Throughput {
    pub provisioned: Units,
    /// The limits in the on-demand mode.
    pub on_demand: Units,
    pub warm: Units,
}

impl Throughput {
    fn requested(
        provisioned: Option<ProvisionedThroughput>,
        on_demand: Option<OnDemandThroughput>,
        warm: Option<WarmThroughput>,
    ) -> Self {
        let units = |both: Option<_>| {
            both.map_or_else(Units::default, |(read, write)| Units { read, write })
        };
        Self {
            provisioned: units(provisioned.map(|one| {
                (
                    Some(one.read_capacity_units),
                    Some(one.write_capacity_units),
                )
            })),
            on_demand: units(
                on_demand.map(|one| (one.max_read_request_units, one.max_write_request_units)),
            ),
            warm: units(warm.map(|one| (one.read_units_per_second, one.write_units_per_second))),
        }
    }

    /// Applies a request for the table or an index, whose billing mode is already the new one.
    fn update(&mut self, requested: Self, is_on_demand: bool, owner: &str) -> Result<()> {
        let Self {
            provisioned,
            on_demand,
            warm,
        } = requested;
        let limits = [on_demand.read, on_demand.write]
            .into_iter()
            .flatten()
            .filter(|units| *units != -1);
        let mut all = limits.clone().chain(
            [provisioned.read, provisioned.write, warm.read, warm.write]
                .into_iter()
                .flatten(),
        );
        let problem = if let Some(units) =
            all.find(|units| !(1..=1_000_000_000_000).contains(units))
        {
            format!("Given value {units} for the throughput of {owner} is out of bounds")
        } else if is_on_demand && provisioned.is_set() {
            format!(
                "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified for {owner} when BillingMode is PAY_PER_REQUEST"
            )
        } else if !is_on_demand && limits.count() > 0 {
            format!(
                "OnDemandThroughput cannot be specified for {owner} when table BillingMode is PROVISIONED."
            )
        } else {
            self.provisioned.update(provisioned);
            self.on_demand.update(on_demand);
            self.warm.update(warm);
            *(if is_on_demand {
                &mut self.provisioned
            } else {
                &mut self.on_demand
            }) = Units::default();
            if is_on_demand || self.provisioned.is_set() {
                return Ok(());
            }
            format!(
                "ProvisionedThroughput must be specified for {owner}: ReadCapacityUnits and WriteCapacityUnits must both be specified when BillingMode is PROVISIONED"
            )
        };
        Err(invalid_parameter(problem))
    }
}

/// The last changes of a table's provisioned throughput. Times are in seconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ThroughputHistory {
    pub increased_s: Option<f64>,
    pub decreased_s: Option<f64>,
    /// The number of decreases on the day of the last one.
    pub decreases: i64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct SecondaryIndex {
    pub name: String,
    pub key_schema: Vec<KeySchemaElement>,
    pub projection: Projection,
    /// A local index has none.
    pub throughput: Throughput,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TableDefinition {
    pub name: String,
    pub id: Option<String>,
    /// The time of its creation, in seconds since 1970.
    pub created_s: u64,
    pub attributes: Vec<AttributeDefinition>,
    pub key_schema: Vec<KeySchemaElement>,
    pub global_indexes: Vec<SecondaryIndex>,
    pub local_indexes: Vec<SecondaryIndex>,
    pub is_on_demand: bool,
    pub throughput: Throughput,
    pub history: ThroughputHistory,
    /// The view type of the stream, if it is enabled.
    pub stream_view_type: Option<String>,
    /// The attribute with the time to live, if that is enabled.
    pub expiry_attribute: Option<String>,
    /// The id or the ARN of the KMS key, unless the table uses the default encryption.
    pub kms_key: Option<String>,
    pub table_class: Option<String>,
    pub is_protected: bool,
    pub tags: BTreeMap<String, String>,
}

impl TableDefinition {
    /// Returns the keys of the table, or with the key schema of one of its indexes, of that index.
    ///
    /// # Errors
    /// A key attribute has no definition.
    pub fn keys(&self, elements: &[KeySchemaElement]) -> Result<KeySchema> {
        let typed = |element: &KeySchemaElement| {
            let name = element.attribute_name.clone();
            let found = self
                .attributes
                .iter()
                .find(|one| one.attribute_name == name);
            let kind = match found.map(|one| &*one.attribute_type) {
                Some("S") => ScalarType::String,
                Some("N") => ScalarType::Number,
                Some("B") => ScalarType::Binary,
                _ => {
                    return Err(invalid_parameter(format!(
                        "Some index key attributes are not defined in AttributeDefinitions. Keys: [{name}]"
                    )));
                }
            };
            Ok(KeyAttribute { name, kind })
        };
        let of_type = |key_type: &str| {
            elements
                .iter()
                .filter(|one| one.key_type == key_type)
                .map(typed)
                .collect::<Result<_>>()
        };
        Ok(KeySchema {
            partition: of_type("HASH")?,
            sort: of_type("RANGE")?,
        })
    }

    /// Returns the indexes that the store must keep for the table.
    ///
    /// # Errors
    /// As [`Self::keys`].
    pub fn index_definitions(&self) -> Result<Vec<IndexDefinition>> {
        let mut all = Vec::new();
        for (indexes, kind) in [
            (&self.global_indexes, IndexKind::Global),
            (&self.local_indexes, IndexKind::Local),
        ] {
            for index in indexes {
                let is_partial = index
                    .projection
                    .projection_type
                    .as_ref()
                    .is_some_and(|one| one != "ALL");
                all.push(IndexDefinition {
                    name: index.name.clone(),
                    kind,
                    keys: self.keys(&index.key_schema)?,
                    projection: is_partial.then(|| {
                        index
                            .projection
                            .non_key_attributes
                            .clone()
                            .unwrap_or_default()
                    }),
                });
            }
        }
        all.extend(self.expiry_attribute.clone().map(|name| IndexDefinition {
            name: String::new(),
            kind: IndexKind::Expiry,
            keys: KeySchema {
                partition: Vec::new(),
                sort: vec![KeyAttribute {
                    name,
                    kind: ScalarType::Number,
                }],
            },
            projection: Some(Vec::new()),
        }));
        Ok(all)
    }

    /// Adds tags, and replaces those with the same keys.
    ///
    /// # Errors
    /// A tag has a character that is not allowed, two have the same key, or there are too many.
    pub fn add_tags(&mut self, tags: Vec<Tag>) -> Result<()> {
        let is_allowed =
            |c: char| c.is_alphanumeric() || c.is_whitespace() || "+-=._:/@".contains(c);
        let mut added = BTreeMap::new();
        for Tag { key, value } in tags {
            if !key.chars().chain(value.chars()).all(is_allowed) {
                return Err(invalid(format!("The Tag provided is invalid, Key: {key}")));
            }
            if added.insert(key, value).is_some() {
                return Err(invalid("Duplicate Tag Keys provided as input"));
            }
        }
        self.tags.extend(added);
        if self.tags.len() > TAGS_MAX {
            return Err(invalid_parameter(format!(
                "Too many tags: tag limit is {TAGS_MAX}"
            )));
        }
        Ok(())
    }

    /// # Errors
    /// The request would change nothing, or names another attribute than the enabled one.
    pub fn set_time_to_live(&mut self, requested: &TimeToLiveSpecification) -> Result<()> {
        let message = match (&self.expiry_attribute, requested.enabled) {
            (Some(name), _) if *name != requested.attribute_name => {
                "TimeToLive is active on a different AttributeName"
            }
            (Some(_), true) => "TimeToLive is already enabled",
            (None, false) => "TimeToLive is already disabled",
            (Some(_), false) | (None, true) => {
                self.expiry_attribute = requested.enabled.then(|| requested.attribute_name.clone());
                return Ok(());
            }
        };
        Err(invalid(message))
    }

    /// # Errors
    /// The table is protected against deletion.
    pub fn check_deletion(&self) -> Result<()> {
        if self.is_protected {
            return Err(invalid(
                "Resource cannot be deleted as it is currently protected against deletion. Disable deletion protection first.",
            ));
        }
        Ok(())
    }

    fn secondary_indexes(&self) -> impl Iterator<Item = &SecondaryIndex> {
        self.global_indexes.iter().chain(&self.local_indexes)
    }

    /// Whether an attribute is a key of the table or of an index.
    fn is_key(&self, name: &str) -> bool {
        let of_indexes = self.secondary_indexes().flat_map(|index| &index.key_schema);
        self.key_schema
            .iter()
            .chain(of_indexes)
            .any(|key| key.attribute_name == name)
    }
}
