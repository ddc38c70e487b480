//! A storage wrapper that encrypts Raft log values and file contents. A log's markers (small
//! metadata records) stay in plaintext, because they hold only votes, indexes and the ids of the
//! node and the cluster.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::cipher::Cipher;
use crate::raft::storage::{
    Files, LogChange, LogEngine, LogKey, LogValues, StateChange, StateEngine, StateEntries,
    StateScan, StateView, Storage,
};

/// The encryption context for all files. It does not include the file name, because files are
/// renamed after they are written.
const FILE_CONTEXT: &[u8] = b"file";

/// A [`Storage`], a [`LogEngine`] or [`Files`] with encryption.
#[derive(Debug)]
pub(super) struct EncryptionLayer<T: ?Sized> {
    inner: Arc<T>,
    cipher: Arc<Cipher>,
}

impl EncryptionLayer<dyn Storage> {
    pub(super) fn new(inner: Arc<dyn Storage>, cipher: Cipher) -> Self {
        let cipher = Arc::new(cipher);
        Self { inner, cipher }
    }

    pub(super) fn wrap<T: ?Sized>(&self, inner: Arc<T>) -> Arc<EncryptionLayer<T>> {
        let cipher = Arc::clone(&self.cipher);
        Arc::new(EncryptionLayer { inner, cipher })
    }
}

impl Storage for EncryptionLayer<dyn Storage> {
    fn open_log(&self, dir: &Path) -> io::Result<Arc<dyn LogEngine>> {
        let log = self.wrap::<dyn LogEngine>(self.inner.open_log(dir)?);
        Ok(log)
    }

    fn open_message_log(&self, dir: &Path) -> io::Result<Arc<dyn LogEngine>> {
        let log = self.wrap::<dyn LogEngine>(self.inner.open_message_log(dir)?);
        Ok(log)
    }

    fn open_state(&self, dir: &Path) -> io::Result<Arc<dyn StateEngine>> {
        let state = self.wrap::<dyn StateEngine>(self.inner.open_state(dir)?);
        Ok(state)
    }

    fn remove_state(&self, dir: &Path) -> io::Result<()> {
        self.inner.remove_state(dir)
    }

    fn files(&self) -> Arc<dyn Files> {
        self.wrap::<dyn Files>(self.inner.files())
    }

    fn simulated_sync(&self) -> Option<Duration> {
        self.inner.simulated_sync()
    }
}

impl LogEngine for EncryptionLayer<dyn LogEngine> {
    fn mark(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.inner.mark(key)
    }

    fn set_marks(&self, marks: &[(&[u8], Option<&[u8]>)]) -> io::Result<()> {
        self.inner.set_marks(marks)
    }

    fn write(&self, mut changes: Vec<LogChange>) -> io::Result<()> {
        for (key, value) in &mut changes {
            if let Some(value) = value {
                *value = self.cipher.encrypt(key, &[value])?;
            }
        }
        self.inner.write(changes)
    }

    fn range(&self, keys: Range<LogKey>) -> LogValues<'_> {
        Box::new(self.inner.range(keys).map(|item| {
            let (key, value) = item?;
            Ok((key, self.cipher.decrypt(&key, value)?))
        }))
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }
}

/// Keys and empty values stay in plaintext.
impl StateEngine for EncryptionLayer<dyn StateEngine> {
    fn view(&self) -> Arc<dyn StateView> {
        let (inner, cipher) = (self.inner.view(), Arc::clone(&self.cipher));
        Arc::new(EncryptionLayer::<dyn StateView> { inner, cipher })
    }

    fn scan(&self) -> StateScan {
        let cipher = Arc::clone(&self.cipher);
        Box::new(self.inner.scan().map(move |entry| {
            let (key, value) = entry?;
            let value = cipher.decrypt(&key, value)?;
            Ok((key, value))
        }))
    }

    fn write(&self, mut changes: Vec<StateChange>) -> io::Result<()> {
        for (key, value) in &mut changes {
            if let Some(value) = value.as_mut().filter(|value| !value.is_empty()) {
                *value = self.cipher.encrypt(key, &[value])?;
            }
        }
        self.inner.write(changes)
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }
}

impl StateView for EncryptionLayer<dyn StateView> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let value = self.inner.get(key)?;
        value
            .map(|value| self.cipher.decrypt(key, value))
            .transpose()
    }

    fn range(&self, from: &[u8], to: &[u8]) -> StateEntries<'_> {
        Box::new(self.inner.range(from, to).map(|entry| {
            let (key, value) = entry?;
            let value = self.cipher.decrypt(&key, value)?;
            Ok((key, value))
        }))
    }
}

impl Files for EncryptionLayer<dyn Files> {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner.list(dir)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.cipher.decrypt(FILE_CONTEXT, self.inner.read(path)?)
    }

    fn write_synced(&self, path: &Path, parts: &[&[u8]]) -> io::Result<()> {
        let encrypted = self.cipher.encrypt(FILE_CONTEXT, parts)?;
        self.inner.write_synced(path, &[&encrypted])
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }
}
