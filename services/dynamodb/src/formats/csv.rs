//! CSV. "All columns other than the hash range and keys of your base table and secondary indexes are
//! imported as DynamoDB strings."

use std::io::{self, BufRead};

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use super::{ImportRecord, RECORD_MAX_BYTES, too_long};
use crate::model::{AttributeDefinition, CsvOptions};
use crate::{AttributeValue, Item, Scalar};

const FIELDS_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct CsvReader {
    parser: Box<Reader>,
    /// `None` until the first record has been read, unless the request has the names.
    header: Option<Vec<String>>,
    keys: Vec<AttributeDefinition>,
}

impl CsvReader {
    pub(super) fn new(options: CsvOptions, keys: Vec<AttributeDefinition>) -> Self {
        let delimiter = options.delimiter.and_then(|text| text.bytes().next());
        let parser = ReaderBuilder::new()
            .delimiter(delimiter.unwrap_or(b','))
            .build();
        Self {
            parser: Box::new(parser),
            header: options.header_list,
            keys,
        }
    }

    pub(super) fn read(&mut self, input: &mut impl BufRead) -> io::Result<Option<ImportRecord>> {
        let Some(fields) = self.read_fields(input)? else {
            return Ok(None);
        };
        let fields: Result<Vec<String>, _> = fields.into_iter().map(String::from_utf8).collect();
        Ok(Some(match (&self.header, fields) {
            (Some(header), Ok(fields)) => ImportRecord::from_item(self.item(header, fields)),
            (Some(_), Err(error)) => ImportRecord::Invalid(error.to_string()),
            (None, fields) => {
                self.header = Some(fields.map_err(io::Error::other)?);
                ImportRecord::Blank
            }
        }))
    }

    fn read_fields(&mut self, input: &mut impl BufRead) -> io::Result<Option<Vec<Vec<u8>>>> {
        let (mut fields, mut field, mut bytes) = (Vec::new(), Vec::new(), 0);
        let (mut buffer, mut raw) = ([0; 1 << 10], Vec::new());
        while bytes <= RECORD_MAX_BYTES && fields.len() <= FIELDS_MAX {
            let available = input.fill_buf()?;
            // The parser would take the rest of the file as the field.
            let text = raw.trim_ascii_start();
            if available.is_empty()
                && text.starts_with(b"\"")
                && text.split(|c| *c == b'"').count() % 2 == 0
            {
                return Err(io::Error::other("a quoted field has no end"));
            }
            let (result, read, written) = self.parser.read_field(available, &mut buffer);
            raw.extend_from_slice(&available[..read]);
            input.consume(read);
            bytes += read;
            field.extend_from_slice(&buffer[..written]);
            match result {
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
                ReadFieldResult::End => return Ok(None),
                ReadFieldResult::Field { record_end } => {
                    raw.clear();
                    fields.push(std::mem::take(&mut field));
                    if record_end {
                        return Ok(Some(fields));
                    }
                }
            }
        }
        Err(too_long())
    }

    /// Empty fields are left out, so that a file can have items with different attributes.
    fn item(&self, header: &[String], fields: Vec<String>) -> Result<Item, String> {
        if fields.len() > header.len() {
            return Err("It has more columns than the header".to_owned());
        }
        let mut attributes = Vec::new();
        for (name, text) in header
            .iter()
            .zip(fields)
            .filter(|(_, text)| !text.is_empty())
        {
            let key = self.keys.iter().find(|key| key.attribute_name == *name);
            let value = match key.map(|key| &*key.attribute_type) {
                Some("N") => Scalar::Number(text.parse()?),
                Some("B") => super::ion::binary(&text)?,
                _ => Scalar::String(text.into()),
            };
            attributes.push((name.as_str().into(), AttributeValue::Scalar(value)));
        }
        Item::new(attributes)
    }
}
