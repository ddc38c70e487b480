//! The stored form of a table's definition, in version 1 of the store. It is a row of dynoxide's
//! catalog, by column, because earlier releases evaluated requests with that crate. They share the
//! database with this one during an upgrade, so they must be able to read what it writes.

use std::collections::BTreeMap;

use hearth_dynamodb::model::{
    AttributeDefinition, KeySchemaElement, OnDemandThroughput, Projection, Tag,
};
use hearth_dynamodb::tables::{
    SecondaryIndex, TableDefinition, Throughput, ThroughputHistory, Units,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

use crate::store::from_stored;

/// The start of the ARN that earlier releases stored for a key that AWS would manage.
const MANAGED_KEY_PREFIX: &str = "arn:aws:kms:dynoxide:000000000000:key/";
const ON_DEMAND: &str = "PAY_PER_REQUEST";
const PROVISIONED_NAMES: [&str; 2] = ["ReadCapacityUnits", "WriteCapacityUnits"];
const ON_DEMAND_NAMES: [&str; 2] = ["MaxReadRequestUnits", "MaxWriteRequestUnits"];
const WARM_NAMES: [&str; 2] = ["ReadUnitsPerSecond", "WriteUnitsPerSecond"];

/// The numbers that the row has no column for, by their names, for each global index. The empty name
/// stands for the table.
pub(super) type ThroughputSettings = BTreeMap<String, BTreeMap<String, i64>>;

/// A column whose text is JSON.
struct JsonText<T>(T);

impl<T: Serialize> Serialize for JsonText<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = serde_json::to_string(&self.0).map_err(serde::ser::Error::custom)?;
        serializer.serialize_str(&text)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for JsonText<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        from_stored(&text)
            .map(Self)
            .map_err(serde::de::Error::custom)
    }
}

/// A column with a list, which is null instead of empty.
type ListColumn<T> = Option<JsonText<Vec<T>>>;

#[derive(Serialize, Deserialize)]
struct Row {
    table_name: String,
    table_id: Option<String>,
    table_status: String,
    created_at: u64,
    attribute_definitions: JsonText<Vec<AttributeDefinition>>,
    key_schema: JsonText<Vec<KeySchemaElement>>,
    gsi_definitions: ListColumn<IndexColumn>,
    lsi_definitions: ListColumn<IndexColumn>,
    billing_mode: Option<String>,
    provisioned_throughput: Option<JsonText<ProvisionedColumn>>,
    on_demand_throughput: Option<JsonText<OnDemandThroughput>>,
    stream_enabled: u8,
    stream_view_type: Option<String>,
    stream_label: Option<String>,
    ttl_enabled: u8,
    ttl_attribute: Option<String>,
    sse_specification: Option<JsonText<EncryptionColumn>>,
    table_class: Option<String>,
    deletion_protection_enabled: u8,
    tags: ListColumn<Tag>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct IndexColumn {
    index_name: String,
    key_schema: Vec<KeySchemaElement>,
    projection: Projection,
    provisioned_throughput: Option<ProvisionedColumn>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ProvisionedColumn {
    read_capacity_units: Option<i64>,
    write_capacity_units: Option<i64>,
    last_increase_date_time: Option<f64>,
    last_decrease_date_time: Option<f64>,
    number_of_decreases_today: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct EncryptionColumn {
    #[serde(rename = "Enabled")]
    enabled: Option<bool>,
    #[serde(rename = "KMSMasterKeyId")]
    key: Option<String>,
}

impl ProvisionedColumn {
    fn new(units: Units, history: ThroughputHistory) -> Option<Self> {
        units.is_set().then_some(Self {
            read_capacity_units: units.read,
            write_capacity_units: units.write,
            last_increase_date_time: history.increased_s,
            last_decrease_date_time: history.decreased_s,
            number_of_decreases_today: Some(history.decreases),
        })
    }
}

fn list_column<T>(elements: impl Iterator<Item = T>) -> ListColumn<T> {
    let elements: Vec<T> = elements.collect();
    (!elements.is_empty()).then_some(JsonText(elements))
}

fn elements<T>(column: ListColumn<T>) -> impl Iterator<Item = T> {
    column.into_iter().flat_map(|list| list.0)
}

/// Returns the row and the settings of a definition. `stream_label` is that of the newest stream.
pub(super) fn write(
    table: &TableDefinition,
    stream_label: Option<String>,
) -> serde_json::Result<(Box<RawValue>, ThroughputSettings)> {
    let index_column = |index: &SecondaryIndex| IndexColumn {
        index_name: index.name.clone(),
        key_schema: index.key_schema.clone(),
        projection: index.projection.clone(),
        provisioned_throughput: ProvisionedColumn::new(
            index.throughput.provisioned,
            ThroughputHistory::default(),
        ),
    };
    let limits = table.throughput.on_demand;
    let row = Row {
        table_name: table.name.clone(),
        table_id: table.id.clone(),
        table_status: "ACTIVE".to_owned(),
        created_at: table.created_s,
        attribute_definitions: JsonText(table.attributes.clone()),
        key_schema: JsonText(table.key_schema.clone()),
        gsi_definitions: list_column(table.global_indexes.iter().map(index_column)),
        lsi_definitions: list_column(table.local_indexes.iter().map(index_column)),
        billing_mode: Some(
            if table.is_on_demand {
                ON_DEMAND
            } else {
                "PROVISIONED"
            }
            .to_owned(),
        ),
        provisioned_throughput: ProvisionedColumn::new(table.throughput.provisioned, table.history)
            .map(JsonText),
        on_demand_throughput: limits.is_set().then_some(JsonText(OnDemandThroughput {
            max_read_request_units: limits.read,
            max_write_request_units: limits.write,
        })),
        stream_enabled: table.stream_view_type.is_some().into(),
        stream_view_type: table.stream_view_type.clone(),
        stream_label,
        ttl_enabled: table.expiry_attribute.is_some().into(),
        ttl_attribute: table.expiry_attribute.clone(),
        sse_specification: table.kms_key.clone().map(|key| {
            JsonText(EncryptionColumn {
                enabled: Some(true),
                key: Some(key),
            })
        }),
        table_class: table.table_class.clone(),
        deletion_protection_enabled: table.is_protected.into(),
        tags: list_column(
            table
                .tags
                .clone()
                .into_iter()
                .map(|(key, value)| Tag { key, value }),
        ),
    };

    let numbers = |all: &[([&str; 2], Units)]| -> BTreeMap<String, i64> {
        let named = all
            .iter()
            .flat_map(|(names, units)| names.iter().zip([units.read, units.write]));
        named
            .filter_map(|(name, number)| Some(((*name).to_owned(), number?)))
            .collect()
    };
    let mut settings = ThroughputSettings::from([(
        String::new(),
        numbers(&[(WARM_NAMES, table.throughput.warm)]),
    )]);
    for index in &table.global_indexes {
        let Throughput {
            provisioned,
            on_demand,
            warm,
        } = index.throughput;
        let all = [
            (PROVISIONED_NAMES, provisioned),
            (ON_DEMAND_NAMES, on_demand),
            (WARM_NAMES, warm),
        ];
        settings.insert(index.name.clone(), numbers(&all));
    }
    Ok((to_raw_value(&row)?, settings))
}

pub(super) fn read(
    row: &RawValue,
    settings: &ThroughputSettings,
) -> serde_json::Result<TableDefinition> {
    let row: Row = from_stored(row.get())?;
    let is_on_demand = row.billing_mode.as_deref() == Some(ON_DEMAND);
    let throughput = |name: &str, column, limits| {
        read_throughput(settings.get(name), column, limits, is_on_demand)
    };
    let index = |column: IndexColumn| SecondaryIndex {
        throughput: throughput(
            &column.index_name,
            column.provisioned_throughput.unwrap_or_default(),
            OnDemandThroughput::default(),
        ),
        name: column.index_name,
        key_schema: column.key_schema,
        projection: column.projection,
    };
    let provisioned = row
        .provisioned_throughput
        .map(|text| text.0)
        .unwrap_or_default();
    let encryption = row
        .sse_specification
        .map(|text| text.0)
        .filter(|one| one.enabled == Some(true));
    let kms_key = encryption.map(|one| one.key.unwrap_or_else(|| row.table_name.clone()));
    let view_type = row
        .stream_view_type
        .unwrap_or_else(|| "NEW_AND_OLD_IMAGES".to_owned());

    Ok(TableDefinition {
        id: row.table_id,
        created_s: row.created_at,
        attributes: row.attribute_definitions.0,
        key_schema: row.key_schema.0,
        global_indexes: elements(row.gsi_definitions).map(index).collect(),
        local_indexes: elements(row.lsi_definitions).map(index).collect(),
        is_on_demand,
        throughput: throughput(
            "",
            provisioned,
            row.on_demand_throughput
                .map(|text| text.0)
                .unwrap_or_default(),
        ),
        history: ThroughputHistory {
            increased_s: provisioned.last_increase_date_time,
            decreased_s: provisioned.last_decrease_date_time,
            decreases: provisioned.number_of_decreases_today.unwrap_or(0),
        },
        stream_view_type: (row.stream_enabled == 1).then_some(view_type),
        expiry_attribute: row.ttl_attribute.filter(|_| row.ttl_enabled == 1),
        kms_key: kms_key.map(|key| key.trim_start_matches(MANAGED_KEY_PREFIX).to_owned()),
        table_class: row.table_class,
        is_protected: row.deletion_protection_enabled == 1,
        tags: elements(row.tags).map(Into::into).collect(),
        name: row.table_name,
    })
}

/// A setting overrides its column. Earlier releases kept the numbers of the other billing mode.
fn read_throughput(
    settings: Option<&BTreeMap<String, i64>>,
    provisioned: ProvisionedColumn,
    limits: OnDemandThroughput,
    is_on_demand: bool,
) -> Throughput {
    let units = |names: [&str; 2], columns: [Option<i64>; 2], applies: bool| {
        let [read, write] = [0, 1].map(|at| {
            let setting = settings.and_then(|all| all.get(names[at]).copied());
            setting
                .or(columns[at])
                .filter(|number| applies && *number > 0)
        });
        Units { read, write }
    };
    let provisioned = [
        provisioned.read_capacity_units,
        provisioned.write_capacity_units,
    ];
    let limits = [
        limits.max_read_request_units,
        limits.max_write_request_units,
    ];
    Throughput {
        provisioned: units(PROVISIONED_NAMES, provisioned, !is_on_demand),
        on_demand: units(ON_DEMAND_NAMES, limits, is_on_demand),
        warm: units(WARM_NAMES, [None; 2], true),
    }
}
