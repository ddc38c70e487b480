//! Writing and reading the files that hold the contents of objects: encryption, digests and the
//! reservation of space. `contents` stores their bytes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use s3s::checksum::ChecksumHasher;
use s3s::dto::{Checksum, ChecksumType, StreamingBlob};
use s3s::stream::ByteStream as _;
use s3s::{S3Result, s3_error};
use serde::{Deserialize, Serialize};
use tokio_util::task::AbortOnDropHandle;

use super::contents::{Contents, Draft, OpenFile};
use super::encryption::{self, FileDecryptor, FileEncryptor, FileSecret};
use super::error::{self, RequestError};
use super::garbage::FileRef;
use super::store::turn_owner;
use crate::space::{BLOCK_BYTES, Reservation, Unwritten};
use crate::store::Transaction;

/// The largest object and the largest part. Source:
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/qfacts.html>
const FILE_MAX_BYTES: u64 = 5 << 30;
/// Up to this size, encrypting and hashing cost less than passing the work to another thread.
const LIGHT_BYTES: usize = 16 << 10;
/// The number of pieces of a file that are read ahead.
const PIECES_AHEAD: usize = 2;

/// The algorithm for bodies without a declared checksum. Source:
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/checking-object-integrity-upload.html>
pub(super) const DEFAULT_ALGORITHM: &str = "CRC64NVME";

/// The plaintext of a file.
pub(super) type PieceStream = BoxStream<'static, Result<Bytes, RequestError>>;

/// The files of objects. Each is encrypted with the cluster's secret, or with the object's own
/// secret for SSE-C.
#[derive(Clone, Debug)]
pub(super) struct FileStore {
    pub(super) contents: Contents,
    secret: FileSecret,
}

/// A file that no row references yet.
#[derive(Debug)]
pub(super) struct DraftFile {
    pub(super) draft: Draft,
    /// The file's space, until the index counts it.
    _reservation: Reservation,
}

/// A checksum of an algorithm in base64, as clients send it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ChecksumValue {
    pub(super) algorithm: String,
    pub(super) value: String,
}

/// The digests that a client declares for a body.
#[derive(Clone, Debug, Default)]
pub(super) struct DeclaredDigests {
    /// The MD5 in base64.
    pub(super) md5: Option<String>,
    /// The algorithm to use. Clients may declare it without a checksum.
    pub(super) algorithm: Option<String>,
    pub(super) checksum: Checksum,
    /// Whether the checksum of [`DEFAULT_ALGORITHM`] is computed too.
    pub(super) needs_default: bool,
}

/// A file that was written completely.
#[derive(Debug)]
pub(super) struct WrittenFile {
    pub(super) file: DraftFile,
    pub(super) size: u64,
    pub(super) md5: [u8; 16],
    pub(super) sum: Option<ChecksumValue>,
    /// The checksum of [`DEFAULT_ALGORITHM`], if it was computed.
    pub(super) default_sum: Option<ChecksumValue>,
}

/// The encryption and the digests of a file whose content is not complete yet.
struct FileEncoder {
    sealer: FileEncryptor,
    md5: md5::Context,
    sums: ChecksumHasher,
    size: u64,
    reservation: Reservation,
}

impl FileEncoder {
    fn add(&mut self, content: &[u8], is_last: bool) -> Result<Unwritten, RequestError> {
        self.size += content.len() as u64;
        if self.size > FILE_MAX_BYTES {
            return Err(s3_error!(EntityTooLarge).into());
        }
        self.md5.consume(content);
        let unwritten = self.reservation.grow(content.len() as u64)?;
        self.sums.update(content);
        self.sealer.add(content)?;
        if is_last {
            self.sealer.finish()?;
        }
        Ok(unwritten)
    }
}

/// The properties of a new file.
struct NewFile {
    reservation: Reservation,
    /// The declared length, or 0.
    length: u64,
    declared: DeclaredDigests,
    secret: FileSecret,
}

/// Returns a client's body. It may be read again after an error, and after its end.
fn client_pieces(body: StreamingBlob) -> PieceStream {
    let body = body.map_err(|error| {
        let rejection = super::body::rejection(&*error);
        RequestError::from(rejection.unwrap_or_else(|| super::body::incomplete(&*error)))
    });
    body.fuse().boxed()
}

/// Reads at least `size` bytes, unless the stream ends first.
async fn read_piece(body: &mut PieceStream, size: usize) -> Result<Vec<u8>, RequestError> {
    let mut content = Vec::new();
    while content.len() < size
        && let Some(piece) = body.next().await
    {
        content.extend_from_slice(&piece?);
    }
    Ok(content)
}

/// An open file, from which plaintext can be read by range.
struct FileReader {
    contents: Contents,
    owner: String,
    file: OpenFile,
    decryptor: FileDecryptor,
}

impl FileReader {
    /// Reads bytes that lie in one piece.
    async fn read(self: Arc<Self>, start: u64, end: u64) -> Result<Bytes, RequestError> {
        let stored = self.decryptor.stored_range(start, end);
        let mut encrypted = Vec::new();
        if let OpenFile::Shared(file) = &self.file {
            let read = self
                .contents
                .read_shared(&self.owner, &file.name, stored.clone());
            encrypted = read.await?;
        }
        let (contents, owner) = (self.contents.clone(), self.owner.clone());
        let is_light = self.is_light();
        let decrypt = move || {
            let range = encryption::length(stored.start)?..encryption::length(stored.end)?;
            match &self.file {
                OpenFile::Local { path, .. } => {
                    encrypted.resize(range.len(), 0);
                    File::open(path)?.read_exact_at(&mut encrypted, stored.start)?;
                }
                OpenFile::Inline(chunk) => {
                    let bytes = chunk
                        .get(range)
                        .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
                    encrypted.extend_from_slice(bytes);
                }
                OpenFile::Shared(_) => {}
            }
            Ok(Bytes::from(self.decryptor.decrypt(start, end, encrypted)?))
        };
        if is_light {
            return decrypt();
        }
        contents.on_thread(&owner, decrypt).await
    }

    fn is_light(&self) -> bool {
        matches!(&self.file, OpenFile::Inline(chunk) if chunk.len() <= LIGHT_BYTES)
    }

    /// Returns a range of the plaintext.
    fn pieces(self, range: Range<u64>) -> PieceStream {
        let (size, reader) = (self.contents.piece_bytes(), Arc::new(self));
        let Range { start, end } = range;
        if reader.is_light() {
            return stream::once(reader.read(start, end)).boxed();
        }
        let pieces = stream::iter(start / size..end.div_ceil(size)).map(move |piece| {
            let read =
                Arc::clone(&reader).read(start.max(piece * size), end.min((piece + 1) * size));
            // This stream is not polled while a client is slow. Without a task of its own, a read
            // would then hold its turn of the database, or run into the timeout of an S3 server.
            let task = AbortOnDropHandle::new(tokio::spawn(read));
            async move { task.await? }
        });
        pieces.buffered(PIECES_AHEAD).boxed()
    }
}

/// The open files of an object, each with the object's bytes that it holds.
pub(super) struct ObjectReader(Vec<(Range<u64>, FileReader)>);

fn intersection(one: &Range<u64>, other: &Range<u64>) -> Option<Range<u64>> {
    Some(one.start.max(other.start)..one.end.min(other.end)).filter(|both| !both.is_empty())
}

impl ObjectReader {
    /// Returns a range of the plaintext. It must lie within the range that was opened.
    pub(super) fn pieces(self, range: Range<u64>) -> PieceStream {
        let files = self.0.into_iter().filter_map(move |(held, file)| {
            let Range { start, end } = intersection(&held, &range)?;
            Some(file.pieces(start - held.start..end - held.start))
        });
        stream::iter(files).flatten().boxed()
    }
}

impl FileStore {
    pub(super) fn new(contents: Contents, secret: FileSecret) -> Self {
        Self { contents, secret }
    }

    /// Opens those of an object's files that hold a range. The snapshot must reference them. If
    /// `secret` is `None`, they are decrypted with the cluster's secret. `owner` is the account in
    /// whose turns they are read.
    pub(super) fn open(
        &self,
        tx: &Transaction<'_>,
        files: &[FileRef],
        range: &Range<u64>,
        secret: Option<&FileSecret>,
        owner: &str,
    ) -> Result<ObjectReader, RequestError> {
        let (mut readers, mut held) = (Vec::new(), 0..0);
        for FileRef { name, size } in files {
            held = held.end..held.end + size;
            if intersection(&held, range).is_some() {
                let reader = FileReader {
                    contents: self.contents.clone(),
                    owner: owner.to_owned(),
                    file: self.contents.open_file(tx, name, *size)?,
                    decryptor: FileDecryptor::new(name, *size, secret.unwrap_or(&self.secret))?,
                };
                readers.push((held.clone(), reader));
            }
        }
        Ok(ObjectReader(readers))
    }

    fn new_file(
        &self,
        reservation: Reservation,
        declared: DeclaredDigests,
        secret: Option<&FileSecret>,
    ) -> NewFile {
        NewFile {
            reservation,
            length: 0,
            declared,
            secret: secret.unwrap_or(&self.secret).clone(),
        }
    }

    /// Writes a client's body, and checks it against the declared digests.
    pub(super) async fn write(
        &self,
        reservation: Reservation,
        body: StreamingBlob,
        declared: DeclaredDigests,
        secret: Option<&FileSecret>,
    ) -> S3Result<WrittenFile> {
        let mut new = self.new_file(reservation, declared, secret);
        new.length = body.remaining_length().exact().unwrap_or(0) as u64;
        let mut body = client_pieces(body);
        let error = match Box::pin(self.write_pieces(new, &mut body)).await {
            Ok(written) => return Ok(written),
            Err(error) => error,
        };
        // Read the rest of the body. A client that is still sending would see a closed connection
        // instead of the error, and would retry.
        let mut left = FILE_MAX_BYTES;
        while !matches!(error, RequestError::Rejected(_))
            && left > 0
            && let Some(Ok(piece)) = body.next().await
        {
            left = left.saturating_sub(piece.len() as u64);
        }
        Err(error.into())
    }

    /// Writes the content of another file.
    pub(super) async fn copy(
        &self,
        reservation: Reservation,
        mut source: PieceStream,
        declared: DeclaredDigests,
        secret: Option<&FileSecret>,
    ) -> S3Result<WrittenFile> {
        let new = self.new_file(reservation, declared, secret);
        Ok(Box::pin(self.write_pieces(new, &mut source)).await?)
    }

    /// Blocking threads do the computing, so that other requests continue.
    async fn write_pieces(
        &self,
        new: NewFile,
        body: &mut PieceStream,
    ) -> Result<WrittenFile, RequestError> {
        new.declared.check_form()?;
        let (declared, sums) = (new.declared.clone(), new.declared.hasher()?);
        let piece_bytes = self.contents.piece_bytes();
        let plain_bytes = encryption::length(piece_bytes)?;
        let stored_bytes = encryption::length(encryption::stored_size(piece_bytes))?;
        let (contents, owner) = (&self.contents, &turn_owner());

        // A declared length is only checked. Reserving it would let a client hold space without
        // sending anything.
        let mut reservation = new.reservation;
        reservation.check(new.length)?;
        drop(reservation.grow(BLOCK_BYTES)?);
        let mut draft = contents.draft(owner.clone());
        let mut encoder = Box::new(FileEncoder {
            sealer: FileEncryptor::new(&draft.name, &new.secret)?,
            md5: md5::Context::new(),
            sums,
            size: 0,
            reservation,
        });

        let mut content = read_piece(body, plain_bytes).await?;
        loop {
            let (is_last, is_light) = (content.len() < plain_bytes, content.len() <= LIGHT_BYTES);
            let encode = move || {
                let unwritten = encoder.add(&content, is_last)?;
                let pieces = encoder.sealer.take_pieces(stored_bytes);
                Ok((encoder, pieces, unwritten))
            };
            let target = &mut draft;
            let storing = async move {
                let (encoder, pieces, _unwritten) = if is_light {
                    encode()?
                } else {
                    contents.on_thread(owner, encode).await?
                };
                target.append(pieces, is_last).await?;
                Ok::<_, RequestError>(encoder)
            };
            if is_last {
                encoder = storing.await?;
                break;
            }
            // Read the next piece of the body while this piece is being written.
            let (stored, next) = tokio::join!(storing, read_piece(body, plain_bytes));
            (encoder, content) = (stored?, next?);
        }

        let FileEncoder {
            md5,
            sums,
            size,
            reservation,
            ..
        } = *encoder;
        let (md5, sums) = (md5.finalize().0, sums.finalize());
        Ok(WrittenFile {
            sum: declared.check(&md5, &sums)?,
            default_sum: sums.checksum_crc64nvme.map(|value| ChecksumValue {
                algorithm: DEFAULT_ALGORITHM.to_owned(),
                value,
            }),
            file: DraftFile {
                draft,
                _reservation: reservation,
            },
            size,
            md5,
        })
    }
}

pub(super) fn unsupported_checksum() -> s3s::S3Error {
    let text = "Checksum algorithm provided is unsupported. Please try again with any of the valid \
        types: [CRC32, CRC32C, CRC64NVME, SHA1, SHA256]";
    s3_error!(InvalidRequest, "{text}")
}

impl DeclaredDigests {
    /// Asks for a checksum to be computed with `algorithm`, without an expected value to verify.
    pub(super) fn with_algorithm(algorithm: &str) -> Self {
        Self {
            algorithm: Some(algorithm.to_owned()),
            ..Self::default()
        }
    }

    /// Returns the algorithm of the checksum that the client wants.
    pub(super) fn requested_algorithm(&self) -> Option<&str> {
        let sums = Self::sums(&self.checksum);
        let declared = sums.iter().find(|(_, value)| value.is_some());
        declared
            .map(|(name, _)| *name)
            .or(self.algorithm.as_deref())
    }

    /// Returns the checksum of a text.
    pub(super) fn sum(&self, text: &[u8]) -> S3Result<Option<ChecksumValue>> {
        let mut hasher = self.hasher()?;
        hasher.update(text);
        self.check(&[], &hasher.finalize())
    }

    /// Returns the checksums of the body that the client declared, by algorithm.
    pub(super) fn sums(checksum: &Checksum) -> [(&'static str, Option<&String>); 5] {
        [
            ("CRC32", checksum.checksum_crc32.as_ref()),
            ("CRC32C", checksum.checksum_crc32c.as_ref()),
            ("SHA1", checksum.checksum_sha1.as_ref()),
            ("SHA256", checksum.checksum_sha256.as_ref()),
            ("CRC64NVME", checksum.checksum_crc64nvme.as_ref()),
        ]
    }

    /// Returns the algorithm with which the body's checksum is computed.
    fn algorithm(&self) -> Option<&str> {
        self.requested_algorithm().or(Some(DEFAULT_ALGORITHM))
    }

    /// Validates the format of the declared digests.
    fn check_form(&self) -> S3Result<()> {
        let has_length = |text: &str, length| {
            let bytes = BASE64_STANDARD.decode(text);
            bytes.is_ok_and(|bytes| bytes.len() == length)
        };
        if let Some(md5) = self.md5.as_deref().filter(|md5| !has_length(md5, 16)) {
            let invalid = s3_error!(InvalidDigest, "The Content-MD5 you specified was invalid.");
            return Err(error::with(invalid, [("Content-MD5", md5)]));
        }
        let sums = Self::sums(&self.checksum).into_iter();
        let named: Vec<_> = sums.filter_map(|(name, sum)| Some((name, sum?))).collect();
        if named.len() > 1 {
            let text = "Expecting a single x-amz-checksum- header. Multiple checksum Types are not \
                allowed.";
            return Err(s3_error!(InvalidRequest, "{text}"));
        }
        for (name, sum) in named {
            let length = match name {
                "SHA256" => 32,
                "SHA1" => 20,
                "CRC64NVME" => 8,
                _ => 4,
            };
            if !has_length(sum, length) {
                let name = name.to_lowercase();
                let text = format!("Value for x-amz-checksum-{name} header is invalid.");
                return Err(s3_error!(InvalidRequest, "{text}"));
            }
        }
        Ok(())
    }

    pub(super) fn hasher(&self) -> S3Result<ChecksumHasher> {
        let mut hasher = ChecksumHasher {
            crc64nvme: self.needs_default.then(s3s::crypto::Checksum::new),
            ..ChecksumHasher::default()
        };
        match self.algorithm() {
            None => {}
            Some("CRC32") => hasher.crc32 = Some(s3s::crypto::Checksum::new()),
            Some("CRC32C") => hasher.crc32c = Some(s3s::crypto::Checksum::new()),
            Some("SHA1") => hasher.sha1 = Some(s3s::crypto::Checksum::new()),
            Some("SHA256") => hasher.sha256 = Some(s3s::crypto::Checksum::new()),
            Some("CRC64NVME") => hasher.crc64nvme = Some(s3s::crypto::Checksum::new()),
            Some(_) => return Err(unsupported_checksum()),
        }
        Ok(hasher)
    }

    /// Compares the digests, and returns the checksum if there is one.
    fn check(&self, md5: &[u8], computed: &Checksum) -> S3Result<Option<ChecksumValue>> {
        if self
            .md5
            .as_ref()
            .is_some_and(|declared| *declared != BASE64_STANDARD.encode(md5))
        {
            return Err(s3_error!(
                BadDigest,
                "The Content-MD5 you specified did not match what we received."
            ));
        }
        let computed = Self::sums(computed).into_iter();
        let found = computed
            .zip(Self::sums(&self.checksum))
            .find_map(|(computed, declared)| {
                let (algorithm, value) = (computed.0, computed.1?);
                Some((algorithm, value, declared.1))
            });
        let Some((algorithm, value, declared)) = found else {
            return Ok(None);
        };
        if declared.is_some_and(|declared| declared != value) {
            let text =
                format!("The {algorithm} you specified did not match the calculated checksum.");
            return Err(s3_error!(BadDigest, "{text}"));
        }
        let (algorithm, value) = (algorithm.to_owned(), value.clone());
        Ok(Some(ChecksumValue { algorithm, value }))
    }
}

impl ChecksumValue {
    /// A composite checksum ends with the number of parts.
    pub(super) fn kind(&self) -> ChecksumType {
        ChecksumType::from_static(if self.value.contains('-') {
            ChecksumType::COMPOSITE
        } else {
            ChecksumType::FULL_OBJECT
        })
    }
}

impl From<&ChecksumValue> for Checksum {
    fn from(sum: &ChecksumValue) -> Self {
        let mut checksum = Self::default();
        let field = match sum.algorithm.as_str() {
            "CRC32" => &mut checksum.checksum_crc32,
            "CRC32C" => &mut checksum.checksum_crc32c,
            "SHA1" => &mut checksum.checksum_sha1,
            "SHA256" => &mut checksum.checksum_sha256,
            _ => &mut checksum.checksum_crc64nvme,
        };
        *field = Some(sum.value.clone());
        checksum.checksum_type = Some(sum.kind());
        checksum
    }
}
