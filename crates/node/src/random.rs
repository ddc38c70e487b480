//! The one source of randomness of a node. A simulation replaces it by a seeded source, so that its
//! runs can be repeated.
//!
//! The rules that use the numbers (jitter, picks) take them as arguments.

use std::fmt::Debug;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// A source of random numbers, shared by all parts of one node.
pub trait Random: Debug + Send + Sync + 'static {
    /// Fills the whole buffer. The numbers of [`SystemRandom`] are good enough for secrets.
    fn fill(&self, buffer: &mut [u8]);

    /// Returns a uniformly distributed number.
    fn u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Returns `length` random bytes.
    fn bytes(&self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.fill(&mut bytes);
        bytes
    }

    /// Returns a version 4 UUID in lower case with hyphens.
    fn uuid(&self) -> String {
        let mut bytes = [0; 16];
        self.fill(&mut bytes);
        uuid::Builder::from_random_bytes(bytes)
            .into_uuid()
            .to_string()
    }
}

/// A source of randomness that the parts of a node share.
pub type SharedRandom = Arc<dyn Random>;

/// A cryptographically secure generator that the operating system seeds.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemRandom;

impl SystemRandom {
    /// Returns the system's generator, ready to be shared.
    pub fn shared() -> SharedRandom {
        Arc::new(Self)
    }
}

impl Random for SystemRandom {
    fn fill(&self, buffer: &mut [u8]) {
        rand::rng().fill_bytes(buffer);
    }
}

/// A generator that gives the same numbers for the same seed. It is for tests and the simulation,
/// never for secrets.
#[derive(Debug)]
pub struct SeededRandom {
    generator: Mutex<StdRng>,
}

impl SeededRandom {
    /// Returns a generator. The same seed gives the same numbers.
    pub fn new(seed: u64) -> Self {
        Self {
            generator: Mutex::new(StdRng::seed_from_u64(seed)),
        }
    }
}

impl Random for SeededRandom {
    fn fill(&self, buffer: &mut [u8]) {
        self.generator.lock().fill_bytes(buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_gives_one_sequence() {
        let (a, b, c) = (
            SeededRandom::new(7),
            SeededRandom::new(7),
            SeededRandom::new(8),
        );
        let first = (a.u64(), a.uuid(), a.bytes(5));
        assert_eq!(first, (b.u64(), b.uuid(), b.bytes(5)));
        assert_ne!(first.0, c.u64());
    }

    #[test]
    fn uuid_is_of_version_4() {
        let uuid = SystemRandom.uuid();
        assert_eq!(uuid.len(), 36);
        assert_eq!(uuid.as_bytes()[14], b'4');
        assert_ne!(uuid, SystemRandom.uuid());
    }
}
