//! Builds and caches the JSON documents in which functions are sent to catalog readers. Readers
//! that read a change at about the same time share one document.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hearth_core::function::Function;
use hearth_proto::convert::encode_function;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use crate::api::environments::SecretCipher;

/// Maximum number of cached function documents. Keeping the newest few is enough, because an
/// up-to-date reader reads a change within milliseconds.
const CACHED_MAX: usize = 32;
/// Maximum total size of the function metadata in the cache, bytes. The cache also holds encodings
/// of that metadata, so it uses about three times as much memory.
const CACHED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// One state of a function, with the encodings in which it is sent to catalog readers.
#[derive(Debug)]
pub(crate) struct FunctionDocument {
    function: Function,
    whole: OnceLock<Bytes>,
    whole_digest: OnceLock<[u8; 32]>,
    bare: OnceLock<Bytes>,
}

impl FunctionDocument {
    pub(crate) fn new(function: Function) -> Self {
        Self {
            function,
            whole: OnceLock::new(),
            whole_digest: OnceLock::new(),
            bare: OnceLock::new(),
        }
    }

    /// Returns the document with decrypted environment variables, for workers that run the
    /// function. All readers can share the result, because the decryption keys are the same for all
    /// of them.
    pub(crate) fn with_environments(&self, environments: &SecretCipher) -> Bytes {
        let encode = || {
            let mut function = self.function.clone();
            environments.decrypt_function(&mut function);
            encode_function(&function)
        };
        self.whole.get_or_init(encode).clone()
    }

    /// Returns the SHA-256 of the document that [`Self::with_environments`] returns.
    pub(crate) fn whole_digest(&self, environments: &SecretCipher) -> [u8; 32] {
        let digest = || Sha256::digest(self.with_environments(environments)).into();
        *self.whole_digest.get_or_init(digest)
    }

    /// Returns the document without environment variables, for readers that do not run the
    /// function.
    pub(crate) fn without_environments(&self) -> Bytes {
        let encode = || encode_function(&without_environments(self.function.clone()));
        self.bare.get_or_init(encode).clone()
    }
}

/// A cache of the most recently read documents.
#[derive(Debug, Default)]
pub(crate) struct DocumentCache(Mutex<VecDeque<(usize, Arc<FunctionDocument>)>>);

impl DocumentCache {
    /// Returns the document of a function in its current state. A cached document of the same state
    /// is reused.
    pub(crate) fn get_or_build(&self, function: &Function) -> Arc<FunctionDocument> {
        let mut cached = self.0.lock();
        let known = cached.iter().rev().find(|(_, d)| d.function == *function);
        if let Some((_, document)) = known {
            return Arc::clone(document);
        }
        let document = Arc::new(FunctionDocument::new(function.clone()));
        let bytes =
            function.published_bytes() + function.latest.metadata_bytes() + function.copied_bytes();
        cached.push_back((bytes, Arc::clone(&document)));
        while cached.len() > CACHED_MAX
            || cached.iter().map(|(n, _)| n).sum::<usize>() > CACHED_BYTES_MAX
        {
            cached.pop_front();
        }
        document
    }
}

fn without_environments(mut function: Function) -> Function {
    let published = function.versions.values_mut().map(|v| &mut v.snapshot);
    let current = std::iter::once(&mut function.latest).chain(&mut function.serving);
    for version in current.chain(published) {
        version.config.environment = None;
        version.config.sealed_environment = None;
    }
    function
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{ReplicatedState, encode};
    use crate::raft::Machine;
    use crate::state::tests::history;

    #[test]
    fn a_document_is_made_once_for_a_change_and_anew_after_the_next() {
        let mut machine = ReplicatedState::default();
        let mut documents = Vec::new();
        for (index, command) in (1..5).zip(history()) {
            machine.apply(index, &encode(&command));
            let (account, name) = ("123456789012".parse().unwrap(), "f".parse().unwrap());
            let read = || machine.document(&account, &name);
            documents.extend(read().zip(read()));
        }
        assert_eq!(documents.len(), 3, "made, settled, updated");
        assert!(documents.iter().all(|(a, b)| Arc::ptr_eq(a, b)));
        assert!(!Arc::ptr_eq(&documents[0].0, &documents[1].0));
    }

    #[test]
    fn few_documents_are_cached() {
        let documents = DocumentCache::default();
        let mut machine = ReplicatedState::default();
        for (index, command) in (1..3).zip(history()) {
            machine.apply(index, &encode(&command));
        }
        let function = machine.state().functions.iter().next().unwrap();
        for changed in 0..100 {
            let mut function = function.clone();
            function.changed = changed;
            documents.get_or_build(&function);
        }
        assert_eq!(documents.0.lock().len(), CACHED_MAX);
        let mut large = function.clone();
        large.latest.config.description = "x".repeat(CACHED_BYTES_MAX);
        documents.get_or_build(&large);
        assert!(documents.0.lock().is_empty());
    }
}
