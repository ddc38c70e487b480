//! A hook that a node runs before events are written, for example to write the data that the events
//! refer to.

use std::sync::OnceLock;

/// The hook. If it is unset, nothing happens.
#[derive(Default, derive_more::Debug)]
#[debug("Before({})", self.0.get().is_some())]
pub(crate) struct BeforeWriteHook(OnceLock<Box<dyn Fn() + Send + Sync>>);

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
