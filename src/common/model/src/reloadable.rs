//! A setting that a reload of the configuration replaces while other threads use it.

use std::sync::{Arc, PoisonError, RwLock};

/// Clones share the value. Read it once for each piece of work, so that the work sees one version.
#[derive(Clone, Debug, Default)]
pub struct Reloadable<T>(Arc<RwLock<T>>);

impl<T: Clone> Reloadable<T> {
    /// The current value.
    pub fn get(&self) -> T {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the value for all clones.
    pub fn set(&self, value: T) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = value;
    }
}

impl<T> From<T> for Reloadable<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(RwLock::new(value)))
    }
}
