//! Node components that only one service uses, such as the connections to workers.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;

/// A type map with one component per type.
#[derive(Default, derive_more::Debug)]
#[debug("Parts({})", self.0.len())]
pub struct NodeComponents(HashMap<TypeId, Arc<dyn Any + Send + Sync>>);

impl NodeComponents {
    /// Adds a component, replacing any of the same type.
    #[must_use]
    pub fn with<T: Send + Sync + 'static>(mut self, part: Arc<T>) -> Self {
        self.0.insert(TypeId::of::<T>(), part);
        self
    }

    /// Returns the component of a type.
    pub fn get<T: Send + Sync + 'static>(&self) -> Option<&T> {
        self.0.get(&TypeId::of::<T>())?.downcast_ref()
    }
}
