//! The files that hold the contents of objects. A file has a unique name and is never modified, so
//! a reader that has opened it is not affected by later writes to the object. The SQLite index says
//! which object a file belongs to.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures::StreamExt as _;
use futures::stream::Fuse;
use hearth_node::blocking;
use hearth_node::random::SharedRandom;
use parking_lot::Mutex;
use s3s::checksum::ChecksumHasher;
use s3s::dto::{Checksum, ChecksumType, StreamingBlob};
use s3s::stream::ByteStream as _;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::encryption::{self, FileContent, FileEncryptor, FileSecret, PIECE_BYTES};
use super::error::StoreError;
use crate::space::{BLOCK_BYTES, Reservation};

/// The largest object and the largest part. Source:
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/qfacts.html>
const FILE_MAX_BYTES: u64 = 5 << 30;
/// The size of each write.
const WRITE_BYTES: usize = 256 << 10;

/// The algorithm for bodies without a declared checksum. Source:
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/checking-object-integrity-upload.html>
pub(super) const DEFAULT_ALGORITHM: &str = "CRC64NVME";

/// The directory of object files. Each is encrypted with the cluster's secret, or with the object's
/// own secret for SSE-C.
#[derive(Clone, Debug)]
pub(super) struct FileStore {
    dir: PathBuf,
    random: SharedRandom,
    secret: FileSecret,
    /// While a backup runs, the files to delete after it.
    deferred: Arc<Mutex<Option<Vec<String>>>>,
}

/// A guard that keeps all committed files on the disk. Dropping it deletes those that the index no
/// longer references, which blocks. After a crash, the next start deletes them.
#[derive(Debug)]
pub(crate) struct DeferredDeletions(FileStore);

impl Drop for DeferredDeletions {
    fn drop(&mut self) {
        let names = self.0.deferred.lock().take();
        for name in names.into_iter().flatten() {
            remove(&self.0.dir.join(name));
        }
    }
}

/// A file that is deleted unless it is explicitly kept.
#[derive(Debug)]
pub(super) struct DraftFile {
    path: PathBuf,
    pub(super) name: String,
    is_kept: bool,
    /// The file's space, until the index counts it.
    reservation: Reservation,
}

impl DraftFile {
    /// Keeps the file instead of deleting it on drop. Called once the index references the file.
    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for DraftFile {
    fn drop(&mut self) {
        if !self.is_kept {
            remove(&self.path);
        }
    }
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
}

/// A file that was written to the disk.
#[derive(Debug)]
pub(super) struct WrittenFile {
    pub(super) draft: DraftFile,
    pub(super) size: u64,
    pub(super) md5: [u8; 16],
    pub(super) sum: Option<ChecksumValue>,
}

/// A file whose content is not complete yet.
struct FileWriter {
    draft: DraftFile,
    file: File,
    sealer: FileEncryptor,
    md5: md5::Context,
    sums: ChecksumHasher,
    size: u64,
}

impl FileWriter {
    fn add(mut self, content: &[u8]) -> Result<Self, StoreError> {
        self.size += content.len() as u64;
        if self.size > FILE_MAX_BYTES {
            return Err(s3_error!(EntityTooLarge).into());
        }
        let _unwritten = self.draft.reservation.grow(content.len() as u64)?;
        self.md5.consume(content);
        self.sums.update(content);
        self.sealer.add(content)?;
        self.file.write_all(self.sealer.ready())?;
        self.sealer.clear();
        Ok(self)
    }

    /// Completes the file, so that it survives a power loss.
    fn finish(mut self, files: &FileStore) -> Result<Self, StoreError> {
        self.sealer.finish()?;
        self.file.write_all(self.sealer.ready())?;
        self.file.sync_all()?;
        files.sync()?;
        Ok(self)
    }
}

/// Reads the next chunk of a body. A chunk shorter than `WRITE_BYTES` is the last.
async fn read_chunk(body: &mut Fuse<StreamingBlob>) -> S3Result<Vec<u8>> {
    let mut content = Vec::new();
    while content.len() < WRITE_BYTES
        && let Some(piece) = body.next().await
    {
        content.extend_from_slice(&piece.map_err(|error| body_error(error.as_ref()))?);
    }
    Ok(content)
}

impl FileStore {
    /// Opens the directory, and deletes the files that are not `known` to the index. A crash can
    /// leave such files behind.
    pub(super) fn open(
        dir: PathBuf,
        random: SharedRandom,
        secret: FileSecret,
        known: &HashSet<String>,
    ) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            let is_known = entry
                .file_name()
                .to_str()
                .is_some_and(|name| known.contains(name));
            if !is_known {
                remove(&entry.path());
            }
        }
        Ok(Self {
            dir,
            random,
            secret,
            deferred: Arc::default(),
        })
    }

    /// Returns a new empty file.
    fn draft(&self, mut reservation: Reservation) -> Result<(DraftFile, File), StoreError> {
        let _unwritten = reservation.grow(BLOCK_BYTES)?;
        let name = encryption::new_name(&self.random);
        let path = self.dir.join(&name);
        let file = File::create_new(&path)?;
        let is_kept = false;
        Ok((
            DraftFile {
                path,
                name,
                is_kept,
                reservation,
            },
            file,
        ))
    }

    /// Opens a file for reading. If `secret` is `None`, the file is decrypted with the cluster's
    /// secret.
    pub(super) fn read(&self, name: &str, secret: Option<&FileSecret>) -> io::Result<FileContent> {
        FileContent::open(&self.dir.join(name), name, secret.unwrap_or(&self.secret))
    }

    /// Deletes a file that the index no longer references.
    pub(super) fn remove(&self, name: &str) {
        if let Some(names) = &mut *self.deferred.lock() {
            return names.push(name.to_owned());
        }
        remove(&self.dir.join(name));
    }

    pub(super) fn defer_deletions(&self) -> Option<DeferredDeletions> {
        let mut deferred = self.deferred.lock();
        deferred.is_none().then(|| {
            *deferred = Some(Vec::new());
            DeferredDeletions(self.clone())
        })
    }

    /// Returns an object's secret encrypted, as a string that only this cluster can decrypt.
    pub(super) fn encrypt_secret(&self, secret: &FileSecret) -> io::Result<String> {
        secret.encrypted(&self.secret.vault(), &self.random)
    }

    /// Decrypts a secret that `encrypt_secret` returned.
    pub(super) fn decrypt_secret(&self, encrypted: &str) -> Option<FileSecret> {
        FileSecret::open(&self.secret.vault(), encrypted)
    }

    /// Makes new file names survive a power loss.
    fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }

    /// Starts a new file.
    fn begin(
        &self,
        reservation: Reservation,
        secret: Option<&FileSecret>,
        sums: ChecksumHasher,
    ) -> Result<FileWriter, StoreError> {
        let (draft, file) = self.draft(reservation)?;
        Ok(FileWriter {
            sealer: FileEncryptor::new(&draft.name, secret.unwrap_or(&self.secret))?,
            draft,
            file,
            md5: md5::Context::new(),
            sums,
            size: 0,
        })
    }

    /// Writes a body to the disk, and checks it against the declared digests. Blocking threads do
    /// the work, so that other requests continue.
    pub(super) async fn write(
        &self,
        reservation: Reservation,
        body: StreamingBlob,
        declared: DeclaredDigests,
        secret: Option<&FileSecret>,
    ) -> S3Result<WrittenFile> {
        let length = body.remaining_length().exact().unwrap_or(0) as u64;
        // The body is read again after an error, perhaps after its end.
        let mut body = body.fuse();
        let written = self.write_chunks(reservation, length, &mut body, declared, secret);
        let error = match written.await {
            Ok(written) => return Ok(written),
            Err(error) => error,
        };
        // Read the rest of the body. A client that is still sending would see a closed connection
        // instead of the error, and would retry.
        let mut left = FILE_MAX_BYTES;
        while !matches!(error, StoreError::Rejected(_))
            && left > 0
            && let Some(Ok(piece)) = body.next().await
        {
            left = left.saturating_sub(piece.len() as u64);
        }
        Err(error.into())
    }

    async fn write_chunks(
        &self,
        reservation: Reservation,
        length: u64,
        body: &mut Fuse<StreamingBlob>,
        declared: DeclaredDigests,
        secret: Option<&FileSecret>,
    ) -> Result<WrittenFile, StoreError> {
        declared.check_form()?;
        let (files, secret, sums) = (self.clone(), secret.cloned(), declared.hasher()?);
        // A declared length is only checked. Reserving it would let a client hold space without
        // sending anything.
        let started = blocking::run(move || {
            reservation.check(length)?;
            files.begin(reservation, secret.as_ref(), sums)
        });
        let (started, content) = tokio::join!(started, read_chunk(body));
        let started = started.map_err(S3Error::internal_error)?;
        let (mut writing, mut content) = (started?, content?);
        while content.len() >= WRITE_BYTES {
            // Read the next chunk of the body while this chunk is being written.
            let added = blocking::run(move || writing.add(&content));
            let (added, next) = tokio::join!(added, read_chunk(body));
            (writing, content) = (added.map_err(S3Error::internal_error)??, next?);
        }
        let files = self.clone();
        let ended = blocking::run(move || writing.add(&content)?.finish(&files)).await;
        let writing = ended.map_err(S3Error::internal_error)??;
        let md5: [u8; 16] = writing.md5.compute().into();
        let sum = declared.check(&md5, &writing.sums.finalize())?;
        Ok(WrittenFile {
            draft: writing.draft,
            size: writing.size,
            md5,
            sum,
        })
    }

    /// Concatenates files into a new one, and returns the checksum of the whole. The input files
    /// and the new file all use the same secret.
    pub(super) fn join(
        &self,
        reservation: Reservation,
        names: &[String],
        algorithm: &str,
        secret: Option<&FileSecret>,
    ) -> S3Result<(DraftFile, Option<ChecksumValue>)> {
        let declared = DeclaredDigests::with_algorithm(algorithm);
        let mut hasher = declared.hasher()?;
        let joined = || {
            let (mut draft, mut joined) = self.draft(reservation.replacing())?;
            let mut sealer = FileEncryptor::new(&draft.name, secret.unwrap_or(&self.secret))?;
            for name in names {
                let (part, mut start) = (self.read(name, secret)?, 0);
                while start < part.size {
                    let end = part.size.min(start + PIECE_BYTES);
                    let piece = part.read(start, end)?;
                    let _unwritten = draft.reservation.grow(end - start)?;
                    start = end;
                    hasher.update(&piece);
                    sealer.add(&piece)?;
                    joined.write_all(sealer.ready())?;
                    sealer.clear();
                }
            }
            sealer.finish()?;
            joined.write_all(sealer.ready())?;
            joined.sync_all()?;
            self.sync()?;
            Ok::<_, StoreError>(draft)
        };
        let draft = joined()?;
        Ok((draft, declared.check(&[], &hasher.finalize())?))
    }
}

fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        warn!(path = %path.display(), %error, "a file of S3 cannot be deleted");
    }
}

/// Returns the error for a body that did not arrive as it was declared. The type of s3s's error is
/// private, so its text is matched. A test of this module's parent provokes that error.
fn body_error(error: &(dyn std::error::Error + Send + Sync)) -> S3Error {
    let text = error.to_string();
    if text.contains("Sha256Mismatch") {
        let text = "The provided 'x-amz-content-sha256' header does not match what was computed.";
        let code = S3ErrorCode::Custom("XAmzContentSHA256Mismatch".into());
        let mut error = S3Error::with_message(code, text);
        error.set_status_code(http::StatusCode::BAD_REQUEST);
        return error;
    }
    s3_error!(
        IncompleteBody,
        "You did not provide the number of bytes specified by the Content-Length HTTP header: \
            {text}"
    )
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

    /// Validates the format of the declared checksum.
    fn check_form(&self) -> S3Result<()> {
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
            let bytes = BASE64_STANDARD.decode(sum);
            if !bytes.is_ok_and(|bytes| bytes.len() == length) {
                let name = name.to_lowercase();
                let text = format!("Value for x-amz-checksum-{name} header is invalid.");
                return Err(s3_error!(InvalidRequest, "{text}"));
            }
        }
        Ok(())
    }

    pub(super) fn hasher(&self) -> S3Result<ChecksumHasher> {
        let mut hasher = ChecksumHasher::default();
        match self.algorithm() {
            None => {}
            Some("CRC32") => hasher.crc32 = Some(s3s::crypto::Checksum::new()),
            Some("CRC32C") => hasher.crc32c = Some(s3s::crypto::Checksum::new()),
            Some("SHA1") => hasher.sha1 = Some(s3s::crypto::Checksum::new()),
            Some("SHA256") => hasher.sha256 = Some(s3s::crypto::Checksum::new()),
            Some("CRC64NVME") => hasher.crc64nvme = Some(s3s::crypto::Checksum::new()),
            Some(_) => {
                let text = "Checksum algorithm provided is unsupported. Please try again with any \
                    of the valid types: [CRC32, CRC32C, CRC64NVME, SHA1, SHA256]";
                return Err(s3_error!(InvalidRequest, "{text}"));
            }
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
        // A composite checksum ends with the number of parts.
        checksum.checksum_type = Some(ChecksumType::from_static(if sum.value.contains('-') {
            ChecksumType::COMPOSITE
        } else {
            ChecksumType::FULL_OBJECT
        }));
        checksum
    }
}
