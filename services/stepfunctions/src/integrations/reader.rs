//! The items of a distributed `Map`, read piece by piece from its input or from S3.

use std::collections::VecDeque;

use csv_core::ReadRecordResult;
use hearth_core::json;
use hearth_kit::{CallError, Context, Error, Reservation};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::s3;
use crate::language::data::{Failure, Fault, Payload, parse_timestamp};
use crate::language::definition::{InputFormat, ItemReader};
use crate::language::items::{Item, MapRunRequest, RawItem};
use crate::memory;

/// The size of the pieces in which an object is read.
const CHUNK_BYTES: usize = 256 << 10;
/// "The maximum size of an individual item is 8 MB."
const ITEM_MAX_BYTES: usize = 8 << 20;
/// The maximum size of a JSON document, which is read as a whole. The limit is Hearth's own.
const DOCUMENT_MAX_BYTES: usize = 64 << 20;
/// The number of items that are parsed at a time.
const ITEMS_AT_A_TIME: usize = 1_000;
const COLUMNS_MAX: usize = 10_000;
/// The memory for each byte of a document: the growing buffer, and an item or a name from it.
const DOCUMENT_COPIES: usize = 3;
/// The same for lines and rows, whose bytes may need escapes or replacement characters.
const LINE_COPIES: usize = 16;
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

fn too_large() -> Failure {
    failed("An item or a JSON document is too large. A large data set needs JSON Lines or CSV.")
}

fn invalid_json() -> Failure {
    failed("The object is not valid JSON.")
}

/// The reason why a reader has stopped early.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// The Map Run fails.
    Failure(Failure),
    /// The job must be repeated.
    Interruption(Error),
}

impl From<Failure> for ReadError {
    fn from(failure: Failure) -> Self {
        Self::Failure(failure)
    }
}

impl From<Error> for ReadError {
    fn from(error: Error) -> Self {
        Self::Interruption(error)
    }
}

/// Converts the bytes of one object to items. An item takes up to 40 times the memory of its bytes,
/// so they are converted one at a time.
pub(crate) struct Parser {
    format: InputFormat,
    /// The bytes that have arrived, of which those from `at` on are not converted yet.
    pending: Vec<u8>,
    at: usize,
    /// Whether the last piece has arrived.
    is_complete: bool,
    /// The opening bracket of a document's items, once `at` is behind it.
    bracket: Option<u8>,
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
            at: 0,
            is_complete: false,
            bracket: None,
            csv,
            is_escaped: false,
            fields: Default::default(),
        }
    }

    /// Returns the memory that the parser needs with one more piece.
    fn bytes_with_piece(&self) -> usize {
        let bytes = self.pending.len() - self.at + self.fields.0.len() + CHUNK_BYTES;
        match &self.format {
            InputFormat::Json { .. } => DOCUMENT_COPIES * bytes,
            InputFormat::JsonLines => LINE_COPIES * bytes,
            InputFormat::Csv { headers, .. } => {
                LINE_COPIES * (bytes + headers.iter().flatten().map(String::len).sum::<usize>())
            }
        }
    }

    /// Adds a piece of the object. The items of earlier pieces must have been taken.
    pub(crate) fn push(&mut self, piece: &[u8], is_last: bool) -> Result<(), Failure> {
        self.pending.drain(..std::mem::take(&mut self.at));
        let max = match self.format {
            InputFormat::Json { .. } => DOCUMENT_MAX_BYTES,
            InputFormat::JsonLines | InputFormat::Csv { .. } => ITEM_MAX_BYTES,
        };
        if self.pending.len() + self.fields.0.len() > max {
            return Err(too_large());
        }
        self.pending.extend(piece);
        self.is_complete = is_last;
        Ok(())
    }

    /// Returns the next item, or `None` if the pieces so far have no more.
    pub(crate) fn next_item(&mut self) -> Result<Option<RawItem>, Failure> {
        match self.format {
            InputFormat::Csv { .. } => self.next_row(),
            InputFormat::JsonLines => self.next_line(),
            InputFormat::Json { .. } if self.is_complete => self.next_value(),
            InputFormat::Json { .. } => Ok(None),
        }
    }

    fn next_items(&mut self) -> Result<VecDeque<RawItem>, Failure> {
        let (mut items, mut bytes) = (VecDeque::new(), 0);
        while items.len() < ITEMS_AT_A_TIME
            && bytes < CHUNK_BYTES
            && let Some(item) = self.next_item()?
        {
            bytes += item.0.as_ref().map_or(0, String::len) + item.1.len();
            items.push_back(item);
        }
        Ok(items)
    }

    fn next_line(&mut self) -> Result<Option<RawItem>, Failure> {
        for line in self.pending[self.at..].split_inclusive(|byte| *byte == b'\n') {
            if !self.is_complete && !line.ends_with(b"\n") {
                break;
            }
            self.at += line.len();
            let line = String::from_utf8_lossy(line);
            if !line.trim().is_empty() {
                return Ok(Some((
                    None,
                    Payload::from_text(&line).ok_or_else(invalid_json)?,
                )));
            }
        }
        Ok(None)
    }

    /// Returns the next item of the array or the object at the format's JSON pointer.
    fn next_value(&mut self) -> Result<Option<RawItem>, Failure> {
        let mut cursor = DocumentCursor(&self.pending[self.at..]);
        if let (None, InputFormat::Json { pointer }) = (self.bracket, &self.format) {
            if !str::from_utf8(&self.pending).is_ok_and(json::is_well_formed) {
                return Err(invalid_json());
            }
            let found = cursor.enter_pointer(pointer);
            self.bracket =
                Some(found.ok_or_else(|| failed("Attempting to map over non-iterable node."))?);
        }
        let key = (self.bracket == Some(b'{'))
            .then(|| cursor.name())
            .flatten();
        let value = cursor.value();
        self.at = self.pending.len() - cursor.0.len();
        match value {
            Some(text) if text.len() + key.as_ref().map_or(0, String::len) > ITEM_MAX_BYTES => {
                Err(too_large())
            }
            Some(text) => Ok(Some((
                key,
                Payload::from_text(text).ok_or_else(invalid_json)?,
            ))),
            None => Ok(None),
        }
    }

    fn next_row(&mut self) -> Result<Option<RawItem>, Failure> {
        let (mut output, mut ends) = ([0; 128], [0; 64]);
        // The library takes an empty input for the end of the file.
        while self.at < self.pending.len() || self.is_complete {
            let piece = &self.pending[self.at..];
            let escaped = piece.first().filter(|_| self.is_escaped);
            self.is_escaped = escaped.is_none() && piece.first() == Some(&b'\\');
            if self.is_escaped {
                self.at += 1;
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
            self.at += read;
            self.fields.0.extend(&output[..written]);
            self.fields.1.extend(&ends[..ended]);
            match result {
                _ if self.fields.1.len() > COLUMNS_MAX => {
                    return Err(failed("A row of the CSV file has too many columns."));
                }
                ReadRecordResult::Record => {
                    if let Some(item) = self.take_record() {
                        return Ok(Some(item));
                    }
                }
                ReadRecordResult::End => break,
                ReadRecordResult::InputEmpty
                | ReadRecordResult::OutputFull
                | ReadRecordResult::OutputEndsFull => {}
            }
        }
        Ok(None)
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

/// The rest of a well-formed JSON document.
struct DocumentCursor<'a>(&'a [u8]);

impl<'a> DocumentCursor<'a> {
    /// Moves to the next value or closing bracket.
    fn skip_separators(&mut self) {
        let is_separator = |byte: &&u8| byte.is_ascii_whitespace() || b",:".contains(byte);
        self.0 = &self.0[self.0.iter().take_while(is_separator).count()..];
    }

    /// Reads a value. Returns `None` at the end of an array or an object.
    fn value(&mut self) -> Option<&'a str> {
        self.skip_separators();
        let mut values = serde_json::Deserializer::from_slice(self.0).into_iter::<&RawValue>();
        // Harmless: the only thing in such a document that is no value is a closing bracket.
        let value = values.next()?.ok()?;
        self.0 = &self.0[values.byte_offset()..];
        Some(value.get())
    }

    fn name(&mut self) -> Option<String> {
        // Harmless: this parser accepts any string.
        json::from_accepted(self.value()?.as_bytes()).ok()
    }

    /// Moves into the array or the object that follows, and returns its opening bracket.
    fn enter(&mut self) -> Option<u8> {
        self.skip_separators();
        let (bracket, rest) = self.0.split_first()?;
        self.0 = rest;
        b"[{".contains(bracket).then_some(*bracket)
    }

    /// Like [`Self::enter`], for the value at a JSON pointer.
    fn enter_pointer(&mut self, pointer: &str) -> Option<u8> {
        for step in pointer.split('/').skip(1) {
            let step = step.replace("~1", "/").replace("~0", "~");
            if self.enter()? == b'{' {
                while self.name()? != step {
                    self.value()?;
                }
            } else {
                // Harmless: an array has no member with a name.
                for _ in 0..step.parse::<usize>().ok()? {
                    self.value()?;
                }
            }
        }
        self.enter()
    }
}

/// An object that is being read.
struct OpenObject {
    key: String,
    offset: usize,
    /// The version that the first piece had.
    etag: Option<String>,
    parser: Parser,
    memory: Reservation,
}

pub(crate) struct Reader<'a> {
    cx: &'a Context,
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

impl<'a> Reader<'a> {
    pub(crate) fn new(
        cx: &'a Context,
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
            cx,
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
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Item>>, ReadError> {
        while self.ready.is_empty() {
            if let Some(mut object) = self.object.take() {
                let items;
                (items, object) = self
                    .cx
                    .compute(move || (object.parser.next_items(), object))
                    .await?;
                self.ready = items?;
                if self.ready.is_empty() {
                    if object.parser.is_complete {
                        continue;
                    }
                    memory::grow_to(&mut object.memory, object.parser.bytes_with_piece())?;
                    self.read(&mut object).await?;
                }
                self.object = Some(object);
            } else if let Some((key, format)) = self.keys.pop_front().zip(self.format.clone()) {
                self.object = Some(OpenObject {
                    key,
                    offset: 0,
                    etag: None,
                    parser: Parser::new(format),
                    memory: self.cx.reservation(),
                });
            } else if self.has_more_keys {
                self.list().await?;
            } else {
                return Ok(None);
            }
        }
        let items = self.ready.drain(..self.ready.len().min(ITEMS_AT_A_TIME));
        let item = |item: RawItem| Item {
            source: self.source.clone(),
            ..item.into()
        };
        Ok(Some(items.map(item).collect()))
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

    /// Gives the next piece of an object to its parser.
    async fn read(&mut self, object: &mut OpenObject) -> Result<(), Failure> {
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
        let (piece, etag) = match s3::send(&role, "getObject", &input, None).await {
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
        object.parser.push(content, is_last)?;
        self.source = Some(format!("s3://{}/{}", self.bucket(), object.key));
        (object.offset, object.etag) = (object.offset + CHUNK_BYTES, etag);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the items of a file that arrives in pieces of one size. A member is a pair.
    fn read(format: &InputFormat, file: &str, size: usize) -> Result<Value, Failure> {
        let (mut parser, mut items) = (Parser::new(format.clone()), Vec::new());
        for piece in file.as_bytes().chunks(size).chain([&[][..]]) {
            parser.push(piece, piece.is_empty())?;
            while let Some((key, item)) = parser.next_item()? {
                let value = item.parse().unwrap();
                items.push(key.map_or_else(|| value.clone(), |key| json!([key, value])));
            }
        }
        assert_eq!(parser.next_item(), Ok(None));
        Ok(items.into())
    }

    #[test]
    fn a_backslash_escapes_within_and_outside_of_quotes_in_any_pieces() {
        let file = [r"a,b", r#"\"c\,d,"e\"f\\""#, r"\\,g"].join("\r\n");
        let format = InputFormat::Csv {
            delimiter: b',',
            headers: None,
        };
        for size in 1..=file.len() {
            let rows = json!([{"a": "\"c,d", "b": "e\"f\\"}, {"a": "\\", "b": "g"}]);
            assert_eq!(read(&format, &file, size), Ok(rows), "{size}");
        }
    }

    #[test]
    fn lines_are_items_in_any_pieces() {
        let file = "1\r\n\n {\"a\": \"é\"}\n[2]";
        for size in 1..=file.len() {
            let items = read(&InputFormat::JsonLines, file, size);
            assert_eq!(items, Ok(json!([1, {"a": "é"}, [2]])), "{size}");
        }
    }

    #[test]
    fn a_pointer_selects_the_items_of_a_document() {
        let file =
            r#" {"a": [1, "],"], "b/c" : [0, {"d": null, "\u0065":[true ,-1.5]}], "f": []} "#;
        let at = |pointer: &str, file| {
            let pointer = pointer.to_owned();
            read(&InputFormat::Json { pointer }, file, 7)
        };
        assert_eq!(at("/a", file), Ok(json!([1, "],"])));
        assert_eq!(
            at("/b~1c/1", file),
            Ok(json!([["d", null], ["e", [true, -1.5]]]))
        );
        assert_eq!(at("/b~1c/1/e", file), Ok(json!([true, -1.5])));
        assert_eq!(at("/f", file), Ok(json!([])));
        assert_eq!(at("", "[1,2]"), Ok(json!([1, 2])));
        for pointer in ["/a/0", "/a/2", "/a/x", "/d", "/f/0/0"] {
            assert!(at(pointer, file).is_err(), "{pointer}");
        }
        assert!(at("", "[1,2").is_err());
    }
}
