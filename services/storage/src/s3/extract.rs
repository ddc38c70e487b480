//! Turns the rows and the encrypted files of a backup into objects that a client can upload.

use std::collections::VecDeque;
use std::io::{self, Cursor, Read};

use hearth_node::credentials::Vault;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::dto::TimestampFormat;

use super::encryption::{self, FileDecryptor, FileSecret};
use super::garbage::FileRef;
use super::parts::Part;
use super::store::SECRET;
use super::versions::{Attributes, ObjectEntry, timestamp};
use crate::store::{FromRow as _, Value, from_stored};

/// The plaintext that is decrypted at a time. It is a multiple of the size of a chunk.
const PIECE_BYTES: u64 = 1 << 20;

/// The current version of an object in a backup.
#[derive(Debug)]
pub struct BackupObject {
    pub key: String,
    pub size: u64,
    /// The headers of `PutObject` that give it its metadata, its tags and its KMS key.
    pub headers: HeaderMap,
    pub(crate) has_customer_key: bool,
    files: Vec<FileRef>,
}

/// The inner error of reading an object that cannot be decrypted. The next object can be read.
#[derive(Debug, thiserror::Error)]
#[error("it was damaged in the cluster")]
pub struct DamagedContentError;

/// Decodes the objects of one backup.
pub(crate) struct BucketDecoder(FileSecret);

impl BucketDecoder {
    /// Returns `None` unless a row of `s3_settings` has the secret of the files.
    pub(crate) fn from_setting(
        vault: &Vault,
        row: (String, String, Vec<u8>),
    ) -> io::Result<Option<Self>> {
        if (&*row.0, &*row.1) != SECRET {
            return Ok(None);
        }
        let secret = FileSecret::open(vault, &String::from_utf8_lossy(&row.2));
        let text = "the objects in the backup are encrypted with the key of another cluster";
        Ok(Some(Self(secret.ok_or_else(|| io::Error::other(text))?)))
    }

    /// Returns the object in a row of `s3_versions`, unless that is a delete marker or an older version.
    pub(crate) fn current_object(&self, mut row: Vec<Value>) -> io::Result<Option<BackupObject>> {
        let rest = <(Option<String>, i64, Option<String>, String, Option<String>)>::from_row(
            row.split_off(4),
        );
        let (Some(_), _, Some(name), entry, parts) = rest.map_err(io::Error::other)? else {
            return Ok(None);
        };
        let (_, key) = <(String, String)>::from_row(row).map_err(io::Error::other)?;
        let entry: ObjectEntry = from_stored(&entry)?;

        let mut files = vec![FileRef {
            name,
            size: entry.size,
        }];
        if entry.has_parts {
            let parts: Vec<Part> = from_stored(&parts.unwrap_or_default())?;
            files = parts.into_iter().map(Part::into_file).collect();
        }
        Ok(Some(BackupObject {
            key,
            size: entry.size,
            has_customer_key: entry.customer.is_some(),
            headers: headers(entry.attributes).map_err(io::Error::other)?,
            files,
        }))
    }

    /// Returns the content of an object. `seek` makes `input` read the file with a name.
    pub(crate) fn content<'a, R: Read>(
        &'a self,
        object: &BackupObject,
        input: &'a mut R,
        seek: fn(&mut R, &str) -> io::Result<()>,
    ) -> impl Read + use<'a, R> {
        ContentReader {
            secret: &self.0,
            input,
            seek,
            files: object
                .files
                .iter()
                .filter(|file| file.size > 0)
                .cloned()
                .collect(),
            offset: 0,
            piece: Cursor::default(),
        }
    }
}

fn headers(attributes: Attributes) -> http::Result<HeaderMap> {
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let tags = attributes
        .tags
        .iter()
        .map(|(key, value)| format!("{}={}", encode(key), encode(value)));
    let tags = Some(tags.collect::<Vec<_>>().join("&")).filter(|tags| !tags.is_empty());
    let expires = attributes.expires.and_then(|seconds| {
        let mut text = Vec::new();
        let written =
            timestamp(seconds.saturating_mul(1_000)).format(TimestampFormat::HttpDate, &mut text);
        written
            .is_ok()
            .then(|| String::from_utf8_lossy(&text).into_owned())
    });
    let algorithm = attributes.kms_key.as_ref().map(|_| "aws:kms".to_owned());
    let standard = [
        ("cache-control", attributes.cache_control),
        ("content-disposition", attributes.content_disposition),
        ("content-encoding", attributes.content_encoding),
        ("content-language", attributes.content_language),
        ("content-type", attributes.content_type),
        ("expires", expires),
        ("x-amz-server-side-encryption", algorithm),
        (
            "x-amz-server-side-encryption-aws-kms-key-id",
            attributes.kms_key,
        ),
        ("x-amz-storage-class", attributes.storage_class),
        ("x-amz-tagging", tags),
        (
            "x-amz-website-redirect-location",
            attributes.website_redirect_location,
        ),
    ];
    let standard = standard
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let metadata = attributes.metadata.into_iter();
    let metadata = metadata.map(|(name, value)| (format!("x-amz-meta-{name}"), value));

    let mut headers = attributes.raw_headers.headers();
    for (name, value) in standard.chain(metadata) {
        headers.insert(
            HeaderName::try_from(name)?,
            HeaderValue::from_bytes(value.as_bytes())?,
        );
    }
    Ok(headers)
}

struct ContentReader<'a, R> {
    secret: &'a FileSecret,
    input: &'a mut R,
    seek: fn(&mut R, &str) -> io::Result<()>,
    /// The files that are not read completely, and the plaintext that is read of the first.
    files: VecDeque<FileRef>,
    offset: u64,
    piece: Cursor<Vec<u8>>,
}

impl<R: Read> Read for ContentReader<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let is_used = self.piece.position() == self.piece.get_ref().len() as u64;
        if let Some(file) = self.files.front().filter(|_| is_used) {
            if self.offset == 0 {
                (self.seek)(self.input, &file.name)?;
            }
            let decryptor = FileDecryptor::new(&file.name, file.size, self.secret)?;
            let (start, end) = (self.offset, file.size.min(self.offset + PIECE_BYTES));
            let stored = decryptor.stored_range(start, end);
            let mut encrypted = vec![0; encryption::length(stored.end - stored.start)?];
            self.input.read_exact(&mut encrypted)?;
            let plaintext = decryptor.decrypt(start, end, encrypted);
            self.piece = Cursor::new(plaintext.map_err(|_| io::Error::other(DamagedContentError))?);

            self.offset = end % file.size;
            if self.offset == 0 {
                self.files.pop_front();
            }
        }
        self.piece.read(out)
    }
}
