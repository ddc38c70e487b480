//! The files of exports and imports, which have one record in each line. Sources:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/S3DataExport.Output.html>,
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/S3DataImport.Format.html>

mod csv;
mod ion;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, Read as _};

use serde::{Deserialize, Serialize};

use self::csv::CsvReader;
use crate::action::{check_item, check_new_key};
use crate::model::{AttributeDefinition, CsvOptions};
use crate::response::to_raw;
use crate::{AttributeValue, Item, Result, StoredItem, TableSchema};

/// The longest record. The JSON of an item of 400 kB can be seven times as large.
const RECORD_MAX_BYTES: usize = 4 << 20;

/// A record of a full export, and of an import.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ItemRecord<I> {
    item: I,
}

/// The format of an export's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ExportFormat {
    DynamodbJson,
    Ion,
}

/// The change of an item during the period of an incremental export.
#[derive(Debug)]
pub struct ChangeRecord<'a> {
    /// The time of its last write, in microseconds since 1970.
    pub written_us: u64,
    pub keys: Item,
    pub old: Option<&'a Item>,
    pub new: Option<&'a Item>,
}

impl ExportFormat {
    /// Appends the line of an item.
    ///
    /// # Errors
    /// The stored text is not an item.
    pub fn write_item(self, out: &mut String, item: &StoredItem) -> Result<()> {
        match self {
            Self::DynamodbJson => out.extend([r#"{"Item":"#, &item.json, "}\n"]),
            Self::Ion => ion::write_record(out, "Item", item.attributes()?),
        }
        Ok(())
    }

    /// Appends the line of a change.
    pub fn write_change(self, out: &mut String, change: &ChangeRecord<'_>) {
        let time = AttributeValue::from(crate::Number::from(change.written_us));
        let metadata = Item::from_iter([("WriteTimestampMicros", time)]);
        let parts = [
            ("Metadata", Some(&metadata)),
            ("Keys", Some(&change.keys)),
            ("OldImage", change.old),
            ("NewImage", change.new),
        ];
        let parts = parts
            .into_iter()
            .filter_map(|(name, part)| Some((name, part?)));
        match self {
            Self::DynamodbJson => {
                let members = parts.map(|(name, part)| format!(r#""{name}":{}"#, to_raw(part)));
                out.extend(["{", &members.collect::<Vec<_>>().join(","), "}\n"]);
            }
            Self::Ion => {
                let record = parts.map(|(name, part)| (name, AttributeValue::Map(part.clone())));
                ion::write_record(out, "Record", &record.collect());
            }
        }
    }
}

/// The format of an import's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ImportFormat {
    Csv,
    DynamodbJson,
    Ion,
}

/// A record of an import's file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportRecord {
    /// A line without an item, such as an empty one or a header.
    Blank,
    /// The text for [`decode_record`].
    Json(String),
    /// The reason why it is not an item.
    Invalid(String),
}

impl ImportRecord {
    fn from_item(item: Result<Item, String>) -> Self {
        match item {
            Ok(item) => Self::Json(Box::<str>::from(to_raw(&ItemRecord { item })).into()),
            Err(reason) => Self::Invalid(reason),
        }
    }
}

/// Decodes a record for a table, with the checks of `PutItem`. Returns its position and its item.
///
/// # Errors
/// The text is not a record, or the table cannot have its item.
pub fn decode_record(table: TableSchema<'_>, json: &str) -> Result<(Vec<u8>, StoredItem)> {
    let ItemRecord { item } = crate::decode::decode_values::<ItemRecord<Item>>(json.as_bytes())?;
    check_item(&item)?;
    check_new_key(table.keys, &item)?;
    table.check_index_keys(None, &item)?;
    let position = table.keys.position(&item).expect("the key was checked");
    Ok((position, StoredItem::from_attributes(item.into())))
}

/// Splits a file into records, and converts them to DynamoDB's JSON.
#[derive(Debug)]
pub struct RecordReader<R> {
    input: R,
    format: ImportFormat,
    csv: CsvReader,
}

fn too_long() -> io::Error {
    let text = format!("a record has more than {RECORD_MAX_BYTES} bytes");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

impl<R: BufRead> RecordReader<R> {
    /// `keys` has the key attributes of the table and its indexes. CSV has types only for those.
    pub fn new(
        input: R,
        format: ImportFormat,
        options: CsvOptions,
        keys: Vec<AttributeDefinition>,
    ) -> Self {
        let csv = CsvReader::new(options, keys);
        Self { input, format, csv }
    }

    /// Returns the next record, or `None` at the end.
    ///
    /// # Errors
    /// The input fails, or the rest of it cannot be split into records.
    pub fn read(&mut self) -> io::Result<Option<ImportRecord>> {
        if self.format == ImportFormat::Csv {
            return self.csv.read(&mut self.input);
        }
        let mut line = Vec::new();
        let mut limited = (&mut self.input).take(RECORD_MAX_BYTES as u64 + 1);
        match limited.read_until(b'\n', &mut line)? {
            0 => return Ok(None),
            1..=RECORD_MAX_BYTES => {}
            _ => return Err(too_long()),
        }

        let Ok(line) = std::str::from_utf8(&line) else {
            return Ok(Some(ImportRecord::Invalid("It is not UTF-8".to_owned())));
        };
        let line = line.trim_start_matches('\u{feff}').trim();
        Ok(Some(match (self.format, line) {
            (_, "") | (ImportFormat::Ion, ion::VERSION_MARKER) => ImportRecord::Blank,
            (ImportFormat::Ion, _) => ImportRecord::from_item(ion::parse_record(line)),
            _ if line.starts_with('{') => ImportRecord::Json(line.to_owned()),
            _ => ImportRecord::Invalid("It is not a JSON object".to_owned()),
        }))
    }
}
