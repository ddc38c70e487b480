//! A hook that a node runs before events are written, for example to write the data that the events
//! refer to.

use std::fmt;
use std::sync::OnceLock;

/// The hook. If it is unset, nothing happens.
#[derive(Default)]
pub(crate) struct BeforeWriteHook(OnceLock<Box<dyn Fn() + Send + Sync>>);

impl fmt::Debug for BeforeWriteHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Before({})", self.0.get().is_some())
    }
}

impl BeforeWriteHook {
    /// Sets the hook. Only the first call has an effect.
    pub(crate) fn set(&self, work: impl Fn() + Send + Sync + 'static) {
        // Harmless: It fails only if the hook is already set.
        let _ = self.0.set(Box::new(work));
    }

    pub(crate) fn run(&self) {
        if let Some(work) = self.0.get() {
            work();
        }
    }
}
