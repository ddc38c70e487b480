//! SHA-256 for blobs and backups, which are hashed each time that they are copied.

use aws_lc_rs::digest::{Context, SHA256};

/// An incremental SHA-256. On a CPU without SHA instructions, AWS-LC's vector code is faster than
/// the crate `sha2`.
#[derive(Clone, derive_more::Debug)]
#[debug("Sha256")]
pub(crate) struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Sha256 {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn chain_update(mut self, bytes: &[u8]) -> Self {
        self.update(bytes);
        self
    }

    pub(crate) fn finalize(self) -> [u8; 32] {
        let digest = self.0.finish();
        digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}
