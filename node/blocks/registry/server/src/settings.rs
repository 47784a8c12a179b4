//! The settings with which handlers run on this node.

use std::sync::Arc;

use callboard_registry_core::RegistrySettings;
use parking_lot::RwLock;

/// Settings that can change while the node runs. Each request keeps its own snapshot.
pub struct SharedSettings(RwLock<Arc<RegistrySettings>>);

impl SharedSettings {
    pub fn new(settings: RegistrySettings) -> Self {
        Self(RwLock::new(Arc::new(settings)))
    }

    pub fn get(&self) -> Arc<RegistrySettings> {
        self.0.read().clone()
    }

    pub fn change(&self, change: impl FnOnce(&mut RegistrySettings)) {
        change(Arc::make_mut(&mut self.0.write()));
    }
}
