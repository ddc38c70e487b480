//! The items of a distributed `Map`, read piece by piece from its input or from S3.

use std::collections::VecDeque;

use csv_core::ReadRecordResult;
use hearth_core::json;
use hearth_kit::{CallError, Context};
use serde_json::{Map, Value, json};

use super::s3;
use crate::language::data::{Failure, Fault, Payload, parse_timestamp};
use crate::language::definition::{InputFormat, ItemReader};
use crate::language::items::{self, Item, MapRunRequest, RawItem};

/// The size of the pieces in which an object is read.
const CHUNK_BYTES: usize = 256 << 10;
/// "The maximum size of an individual item is 8 MB."
const ITEM_MAX_BYTES: usize = 8 << 20;
/// The maximum size of a JSON document, which is read as a whole. The limit is Hearth's own.
const DOCUMENT_MAX_BYTES: usize = 64 << 20;
/// The number of items that are parsed at a time.
const ITEMS_AT_A_TIME: usize = 100;
const COLUMNS_MAX: usize = 10_000;
/// The first bytes of gzip and Zstandard, whose files would also be valid CSV.
const COMPRESSION_MAGIC: [&[u8]; 2] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd"];

fn failed(cause: impl Into<String>) -> Failure {
    Failure::new("States.ItemReaderFailed", cause)
}

fn call_failed(failure: CallError) -> Failure {
    failed(format!(
        "{} (Service: S3, Status Code: {}, Error Code: {})",
        failure.message, failure.status, failure.code
    ))
}

fn unparsed(fault: Fault) -> Failure {
    failed(fault.into_failure("").cause.unwrap_or_default())
}

/// Converts the bytes of one object to items.
pub(crate) struct Parser {
    format: InputFormat,
    /// The bytes that are not converted yet.
    pending: Vec<u8>,
    csv: csv_core::Reader,
    /// Whether the next byte of a CSV file follows a backslash.
    is_escaped: bool,
    /// The fields of an incomplete CSV record, and where each ends.
    fields: (Vec<u8>, Vec<usize>),
}

impl Parser {
    pub(crate) fn new(format: InputFormat) -> Self {
        let delimiter = if let InputFormat::Csv { delimiter, .. } = format {
            delimiter
        } else {
            b','
        };
        let csv = csv_core::ReaderBuilder::new().delimiter(delimiter).build();
        Self {
            format,
            pending: Vec::new(),
            csv,
            is_escaped: false,
            fields: Default::default(),
        }
    }

    /// Returns the items that a piece of the object completes.
    pub(crate) fn push(&mut self, piece: &[u8], is_last: bool) -> Result<Vec<RawItem>, Failure> {
        let is_document = matches!(self.format, InputFormat::Json { .. });
        if self.pending.len() + self.fields.0.len()
            > if is_document {
                DOCUMENT_MAX_BYTES
            } else {
                ITEM_MAX_BYTES
            }
        {
            return Err(failed(
                "An item or a JSON document is too large. A large data set needs JSON Lines or CSV.",
            ));
        }
        let invalid = || failed("The object is not valid JSON.");
        match &self.format {
            InputFormat::Csv { .. } => {
                let mut items = self.push_csv(piece, false)?;
                items.extend(
                    is_last
                        .then(|| self.push_csv(&[], true))
                        .transpose()?
                        .into_iter()
                        .flatten(),
                );
                Ok(items)
            }
            InputFormat::JsonLines => {
                self.pending.extend(piece);
                let end = if is_last {
                    self.pending.len()
                } else {
                    self.pending
                        .iter()
                        .rposition(|byte| *byte == b'\n')
                        .unwrap_or(0)
                };
                let lines: Vec<u8> = self.pending.drain(..end).collect();
                let lines = String::from_utf8_lossy(&lines);
                let lines = lines.lines().filter(|line| !line.trim().is_empty());
                lines
                    .map(|line| Ok((None, Payload::from_text(line).ok_or_else(invalid)?)))
                    .collect()
            }
            InputFormat::Json { pointer } => {
                self.pending.extend(piece);
                if !is_last {
                    return Ok(Vec::new());
                }
                let text =
                    String::from_utf8(std::mem::take(&mut self.pending)).map_err(|_| invalid())?;
                json::is_well_formed(&text)
                    .then(|| collection(&text, pointer))
                    .ok_or_else(invalid)?
            }
        }
    }

    fn push_csv(&mut self, mut piece: &[u8], is_end: bool) -> Result<Vec<RawItem>, Failure> {
        let (mut items, mut output, mut ends) = (Vec::new(), vec![0; 16 << 10], [0; 64]);
        // The library takes an empty input for the end of the file.
        while !piece.is_empty() || is_end {
            let escaped = piece.first().filter(|_| self.is_escaped);
            self.is_escaped = escaped.is_none() && piece.first() == Some(&b'\\');
            if self.is_escaped {
                piece = &piece[1..];
                continue;
            }
            // The library has escapes only within quotes, so it gets a letter for an escaped byte.
            let plain = piece
                .iter()
                .take(64)
                .take_while(|byte| **byte != b'\\')
                .count();
            let input = if escaped.is_some() {
                b"x"
            } else {
                &piece[..plain]
            };
            let (result, read, written, ended) =
                self.csv.read_record(input, &mut output, &mut ends);
            if let Some(byte) = escaped {
                output[0] = *byte;
            }
            piece = &piece[read..];
            self.fields.0.extend(&output[..written]);
            self.fields.1.extend(&ends[..ended]);
            match result {
                _ if self.fields.1.len() > COLUMNS_MAX => {
                    return Err(failed("A row of the CSV file has too many columns."));
                }
                ReadRecordResult::Record => items.extend(self.take_record()),
                ReadRecordResult::End => break,
                ReadRecordResult::InputEmpty
                | ReadRecordResult::OutputFull
                | ReadRecordResult::OutputEndsFull => {}
            }
            if items
                .iter()
                .rev()
                .take(1)
                .any(|(_, item): &RawItem| item.len() * items.len() > 4 * ITEM_MAX_BYTES)
            {
                return Err(failed(
                    "The headers of the CSV file are too large for its rows.",
                ));
            }
        }
        Ok(items)
    }

    /// Returns the complete record as an item, unless it has the headers.
    fn take_record(&mut self) -> Option<RawItem> {
        let (bytes, ends) = std::mem::take(&mut self.fields);
        let starts = std::iter::once(&0).chain(&ends);
        let fields = starts
            .zip(&ends)
            .map(|(start, end)| String::from_utf8_lossy(&bytes[*start..*end]).into_owned());
        match &mut self.format {
            InputFormat::Csv {
                headers: Some(headers),
                ..
            } => {
                // "If a row has fewer fields than the header, the missing ones are empty strings."
                let values = fields
                    .chain(std::iter::repeat(String::new()))
                    .map(Value::from);
                Some((
                    None,
                    Payload::from(&headers.iter().cloned().zip(values).collect::<Value>()),
                ))
            }
            InputFormat::Csv { headers, .. } => {
                *headers = Some(fields.collect());
                None
            }
            InputFormat::Json { .. } | InputFormat::JsonLines => None,
        }
    }
}

/// Returns the items of the array or the object at a JSON pointer.
fn collection(document: &str, pointer: &str) -> Result<Vec<RawItem>, Failure> {
    let steps: Vec<String> = pointer
        .split('/')
        .skip(1)
        .map(|step| step.replace("~1", "/").replace("~0", "~"))
        .collect();
    let range = json::select(
        document,
        &steps.iter().map(String::as_str).collect::<Vec<_>>(),
    )
    .pop();
    let text = range.map_or("", |range| document[range].trim());
    if text.starts_with('[') {
        return Ok(json::select(text, &["*"])
            .into_iter()
            .filter_map(|range| Some((None, Payload::from_text(&text[range])?)))
            .collect());
    }
    let members = text
        .starts_with('{')
        .then(|| json::from_str::<Map<String, Value>>(text));
    let members = members.ok_or_else(|| failed("Attempting to map over non-iterable node."))?;
    let members = members.map_err(|_| failed("The JSON object has too many values."))?;
    Ok(items::members(&members))
}

/// An object that is being read.
struct OpenObject {
    key: String,
    offset: usize,
    /// The version that the first piece had.
    etag: Option<String>,
    parser: Parser,
}

pub(crate) struct Reader {
    /// The state machine's role. Only a reader of S3 needs it.
    role: Result<Context, CallError>,
    /// The input of the next `ListObjectsV2`, or of `GetObject`.
    arguments: Value,
    format: Option<InputFormat>,
    has_more_keys: bool,
    keys: VecDeque<String>,
    object: Option<OpenObject>,
    ready: VecDeque<RawItem>,
    /// The place from which the ready items come.
    source: Option<String>,
}

impl Reader {
    pub(crate) fn new(
        settings: Option<&ItemReader>,
        request: &MapRunRequest,
        role: Result<Context, CallError>,
    ) -> Result<Self, Failure> {
        let arguments = request
            .reader_arguments
            .as_ref()
            .map(Payload::parse)
            .transpose()
            .map_err(unparsed)?
            .unwrap_or_default();
        let has_more_keys = settings.is_some_and(|settings| settings.is_listing);
        let key = settings
            .filter(|_| !has_more_keys)
            .map(|_| arguments["Key"].as_str().unwrap_or_default().to_owned());
        Ok(Self {
            role,
            format: settings.and_then(|settings| settings.format.clone()),
            has_more_keys,
            keys: key.into_iter().collect(),
            object: None,
            ready: request.items.clone().into(),
            source: None,
            arguments,
        })
    }

    /// Returns the next items, or `None` after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Item>>, Failure> {
        while self.ready.is_empty() {
            if let Some(object) = self.object.take() {
                self.read(object).await?;
            } else if let Some((key, format)) = self.keys.pop_front().zip(self.format.clone()) {
                self.object = Some(OpenObject {
                    key,
                    offset: 0,
                    etag: None,
                    parser: Parser::new(format),
                });
            } else if self.has_more_keys {
                self.list().await?;
            } else {
                return Ok(None);
            }
        }
        let (mut items, mut bytes) = (Vec::new(), 0);
        while items.len() < ITEMS_AT_A_TIME
            && bytes < CHUNK_BYTES
            && let Some((key, text)) = self.ready.pop_front()
        {
            bytes += text.len();
            items.push(Item {
                value: text.parse().map_err(unparsed)?,
                key,
                source: self.source.clone(),
            });
        }
        Ok(Some(items))
    }

    fn bucket(&self) -> &str {
        self.arguments["Bucket"].as_str().unwrap_or_default()
    }

    async fn list(&mut self) -> Result<(), Failure> {
        let role = self.role.clone().map_err(call_failed)?;
        let page = s3::call(&role, "listObjectsV2", &self.arguments)
            .await
            .map_err(call_failed)?;
        self.has_more_keys = page["IsTruncated"] == true;
        self.arguments["ContinuationToken"] = page["NextContinuationToken"].clone();
        self.source = Some(format!("s3://{}", self.bucket()));
        for object in page["Contents"].as_array().into_iter().flatten() {
            if self.format.is_some() {
                self.keys.extend(
                    object["Key"]
                        .as_str()
                        .filter(|_| object["Size"] != 0)
                        .map(str::to_owned),
                );
                continue;
            }
            let modified = object["LastModified"]
                .as_str()
                .and_then(parse_timestamp)
                .map(|at| at.unix_timestamp());
            let item = json!({"Etag": object["ETag"], "Key": object["Key"], "LastModified": modified, "Size": object["Size"], "StorageClass": object["StorageClass"]});
            self.ready.push_back((None, Payload::from(&item)));
        }
        Ok(())
    }

    async fn read(&mut self, mut object: OpenObject) -> Result<(), Failure> {
        let role = self.role.clone().map_err(call_failed)?;
        let range = format!(
            "bytes={}-{}",
            object.offset,
            object.offset + CHUNK_BYTES - 1
        );
        let mut input = s3::object_input(&self.arguments, &object.key);
        if !std::mem::replace(&mut input["Range"], range.into()).is_null() {
            return Err(call_failed(super::unsupported_field("Range")));
        }
        if let Some(etag) = &object.etag {
            input["IfMatch"] = etag.as_str().into();
        }
        let (piece, etag) = match s3::send(&role, "getObject", &input).await {
            Ok(response) => {
                // Harmless: without a readable ETag, a concurrent change of the object goes unnoticed.
                let etag = response
                    .headers()
                    .get("etag")
                    .and_then(|etag| etag.to_str().ok())
                    .map(str::to_owned);
                (response.into_body(), etag)
            }
            Err(failure) if failure.code == "InvalidRange" => Default::default(),
            Err(failure) => return Err(call_failed(failure)),
        };
        if object.offset == 0
            && COMPRESSION_MAGIC
                .iter()
                .any(|magic| piece.starts_with(magic))
        {
            return Err(failed(
                "The object is compressed. Hearth reads only uncompressed items.",
            ));
        }
        let is_last = piece.len() != CHUNK_BYTES;
        let content = piece
            .strip_prefix("\u{feff}".as_bytes())
            .filter(|_| object.offset == 0)
            .unwrap_or(&piece);
        self.ready = object.parser.push(content, is_last)?.into();
        self.source = Some(format!("s3://{}/{}", self.bucket(), object.key));
        self.object = (!is_last).then(|| OpenObject {
            offset: object.offset + CHUNK_BYTES,
            etag,
            ..object
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backslash_escapes_within_and_outside_of_quotes_in_any_pieces() {
        let file = [r"a,b", r#"\"c\,d,"e\"f\\""#, r"\\,g"].join("\r\n");
        for size in 1..=file.len() {
            let mut parser = Parser::new(InputFormat::Csv {
                delimiter: b',',
                headers: None,
            });
            let pieces = file.as_bytes().chunks(size).chain([&[][..]]);
            let items = pieces.flat_map(|piece| parser.push(piece, piece.is_empty()).unwrap());
            let rows: Value = items.map(|(_, item)| item.parse().unwrap()).collect();
            assert_eq!(
                rows,
                json!([{"a": "\"c,d", "b": "e\"f\\"}, {"a": "\\", "b": "g"}]),
                "{size}"
            );
        }
    }
}
