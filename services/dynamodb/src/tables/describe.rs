//! The description of a table. The store adds its sizes, its stream and the state of its indexes.

use hearth_aws_protocol::Timestamp;

use super::{ArnScope, SecondaryIndex, TableDefinition, Throughput, Units};
use crate::model::{
    BillingModeSummary, GlobalSecondaryIndexDescription,
    GlobalSecondaryIndexWarmThroughputDescription, LocalSecondaryIndexDescription,
    OnDemandThroughput, ProvisionedThroughputDescription, SSEDescription, StreamSpecification,
    TableClassSummary, TableDescription, TableWarmThroughputDescription,
};

/// The load that a new on-demand table can handle at once: "12,000 read units per second" and "4,000
/// write units per second".
const ON_DEMAND_WARM: Units = Units {
    read: Some(12_000),
    write: Some(4_000),
};

impl TableDefinition {
    /// Describes the table with a status such as `ACTIVE`, which its global indexes get too.
    pub fn describe(&self, scope: &ArnScope, status: &str, now_s: u64) -> TableDescription {
        let (arn, created) = (
            scope.table_arn(&self.name),
            Timestamp::from_seconds(self.created_s as f64),
        );
        let local = self
            .local_indexes
            .iter()
            .map(|index| LocalSecondaryIndexDescription {
                index_name: Some(index.name.clone()),
                index_arn: Some(format!("{arn}/index/{}", index.name)),
                key_schema: Some(index.key_schema.clone()),
                projection: Some(index.projection.clone()),
                ..LocalSecondaryIndexDescription::default()
            });
        let global = self
            .global_indexes
            .iter()
            .map(|index| self.describe_global_index(index, &arn, status));
        let warm = self.warm_units(self.throughput);

        TableDescription {
            table_name: Some(self.name.clone()),
            table_id: self.id.clone(),
            table_arn: Some(arn.clone()),
            table_status: Some(status.to_owned()),
            creation_date_time: created,
            attribute_definitions: Some(self.attributes.clone()),
            key_schema: Some(self.key_schema.clone()),
            local_secondary_indexes: (local.len() > 0).then(|| local.collect()),
            global_secondary_indexes: (global.len() > 0).then(|| global.collect()),
            billing_mode_summary: self.is_on_demand.then(|| BillingModeSummary {
                billing_mode: Some("PAY_PER_REQUEST".to_owned()),
                last_update_to_pay_per_request_date_time: created,
            }),
            provisioned_throughput: Some(ProvisionedThroughputDescription {
                last_increase_date_time: self.history.increased_s.and_then(Timestamp::from_seconds),
                last_decrease_date_time: self.history.decreased_s.and_then(Timestamp::from_seconds),
                number_of_decreases_today: Some(self.history.decreases_on_day_of(now_s)),
                ..provisioned(self.throughput)
            }),
            on_demand_throughput: on_demand(self.throughput),
            warm_throughput: Some(TableWarmThroughputDescription {
                read_units_per_second: warm.read,
                write_units_per_second: warm.write,
                status: Some("ACTIVE".to_owned()),
            }),
            stream_specification: self.stream_view_type.clone().map(|view_type| {
                StreamSpecification {
                    stream_enabled: true,
                    stream_view_type: Some(view_type),
                }
            }),
            sse_description: self.kms_key.as_deref().map(|key| encryption(key, scope)),
            table_class_summary: self.table_class.clone().map(|class| TableClassSummary {
                table_class: Some(class),
                last_update_date_time: None,
            }),
            deletion_protection_enabled: Some(self.is_protected),
            ..TableDescription::default()
        }
    }

    fn describe_global_index(
        &self,
        index: &SecondaryIndex,
        table_arn: &str,
        status: &str,
    ) -> GlobalSecondaryIndexDescription {
        let warm = self.warm_units(index.throughput);
        GlobalSecondaryIndexDescription {
            index_name: Some(index.name.clone()),
            index_arn: Some(format!("{table_arn}/index/{}", index.name)),
            index_status: Some(status.to_owned()),
            key_schema: Some(index.key_schema.clone()),
            projection: Some(index.projection.clone()),
            provisioned_throughput: Some(provisioned(index.throughput)),
            on_demand_throughput: on_demand(index.throughput),
            warm_throughput: Some(GlobalSecondaryIndexWarmThroughputDescription {
                read_units_per_second: warm.read,
                write_units_per_second: warm.write,
                status: Some("ACTIVE".to_owned()),
            }),
            ..GlobalSecondaryIndexDescription::default()
        }
    }

    fn warm_units(&self, throughput: Throughput) -> Units {
        let mut units = if self.is_on_demand {
            ON_DEMAND_WARM
        } else {
            throughput.provisioned
        };
        units.update(throughput.warm);
        units
    }
}

fn provisioned(throughput: Throughput) -> ProvisionedThroughputDescription {
    ProvisionedThroughputDescription {
        read_capacity_units: throughput.provisioned.read.or(Some(0)),
        write_capacity_units: throughput.provisioned.write.or(Some(0)),
        number_of_decreases_today: Some(0),
        ..ProvisionedThroughputDescription::default()
    }
}

fn on_demand(throughput: Throughput) -> Option<OnDemandThroughput> {
    throughput.on_demand.is_set().then_some(OnDemandThroughput {
        max_read_request_units: throughput.on_demand.read,
        max_write_request_units: throughput.on_demand.write,
    })
}

fn encryption(key: &str, scope: &ArnScope) -> SSEDescription {
    let arn = if key.starts_with("arn:") {
        key.to_owned()
    } else {
        format!("arn:aws:kms:{}:{}:key/{key}", scope.region, scope.account)
    };
    SSEDescription {
        status: Some("ENABLED".to_owned()),
        sse_type: Some("KMS".to_owned()),
        kms_master_key_arn: Some(arn),
        inaccessible_encryption_date_time: None,
    }
}
