//! Capacity units. They limit nothing here, but clients can ask for them. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/read-write-operations.html>

use std::collections::BTreeMap;

use crate::model::{Capacity, ConsumedCapacity};
use crate::{Index, IndexEntry, IndexKind};

const READ_UNIT_BYTES: usize = 4 << 10;
const WRITE_UNIT_BYTES: usize = 1 << 10;
/// A transaction reads or writes each item twice. It writes to indexes once.
pub(crate) const TRANSACTION_FACTOR: f64 = 2.0;

pub(crate) fn read_units(bytes: usize, is_consistent: bool) -> f64 {
    let units = bytes.div_ceil(READ_UNIT_BYTES).max(1) as f64;
    if is_consistent { units } else { units / 2.0 }
}

pub(crate) fn write_units(bytes: usize) -> f64 {
    bytes.div_ceil(WRITE_UNIT_BYTES).max(1) as f64
}

/// Returns the units for replacing an item's entry in an index. A new key is a deletion and a put.
pub fn index_write_units(old: Option<&IndexEntry>, new: Option<&IndexEntry>) -> f64 {
    match (old, new) {
        _ if old == new => 0.0,
        (Some(old), Some(new)) if old.position == new.position => {
            write_units(old.size.max(new.size))
        }
        _ => old
            .into_iter()
            .chain(new)
            .map(|entry| write_units(entry.size))
            .sum(),
    }
}

/// The value of `ReturnConsumedCapacity`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CapacityDetail {
    None,
    Total,
    Indexes,
}

impl CapacityDetail {
    pub(crate) fn new(requested: Option<&str>) -> Self {
        match requested {
            Some("TOTAL") => Self::Total,
            Some("INDEXES") => Self::Indexes,
            _ => Self::None,
        }
    }
}

/// The kind of all units of a request. Only a transaction's response names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnitKind {
    Read,
    Write,
    Unnamed,
}

#[derive(Debug, Default)]
struct TableUnits {
    table: f64,
    indexes: BTreeMap<(IndexKind, String), f64>,
}

/// The units that a request has consumed, by table.
#[derive(Debug, Default)]
pub(crate) struct CapacityLedger(BTreeMap<String, TableUnits>);

impl CapacityLedger {
    pub(crate) fn charge(&mut self, table: &str, index: Option<&Index>, units: f64) {
        let of_table = self.0.entry(table.to_owned()).or_default();
        match index.map(|index| &index.definition) {
            None => of_table.table += units,
            Some(index) if index.kind == IndexKind::Expiry || units == 0.0 => {}
            Some(index) => {
                *of_table
                    .indexes
                    .entry((index.kind, index.name.clone()))
                    .or_default() += units
            }
        }
    }

    /// Returns an entry for each table, if the request has asked for them.
    pub(crate) fn report(
        &self,
        detail: CapacityDetail,
        kind: UnitKind,
    ) -> Option<Vec<ConsumedCapacity>> {
        let capacity = |units: f64| Capacity {
            capacity_units: Some(units),
            read_capacity_units: (kind == UnitKind::Read).then_some(units),
            write_capacity_units: (kind == UnitKind::Write).then_some(units),
        };
        let has_parts = detail == CapacityDetail::Indexes;
        let entry = |(name, units): (&String, &TableUnits)| {
            let indexes = |wanted: IndexKind| {
                let all = units
                    .indexes
                    .iter()
                    .filter(|((kind, _), _)| *kind == wanted);
                let all: BTreeMap<_, _> = all
                    .map(|((_, name), units)| (name.clone(), capacity(*units)))
                    .collect();
                (has_parts && !all.is_empty()).then_some(all)
            };
            let total = capacity(units.table + units.indexes.values().sum::<f64>());
            ConsumedCapacity {
                table_name: Some(name.clone()),
                capacity_units: total.capacity_units,
                read_capacity_units: total.read_capacity_units,
                write_capacity_units: total.write_capacity_units,
                table: has_parts.then(|| capacity(units.table)),
                global_secondary_indexes: indexes(IndexKind::Global),
                local_secondary_indexes: indexes(IndexKind::Local),
                ..ConsumedCapacity::default()
            }
        };
        (detail != CapacityDetail::None).then(|| self.0.iter().map(entry).collect())
    }
}
