//! What the handlers of output bindings share.

use std::sync::Arc;

use callboard_handler::HandlerContext;

use crate::output::OutputBindings;

/// The API through which an app calls output bindings. Clones share it.
#[derive(Clone)]
pub struct BindingApi {
    pub(super) node: HandlerContext,
    pub(super) bindings: Arc<OutputBindings>,
}

impl BindingApi {
    /// Creates the API for `bindings`.
    pub fn new(node: HandlerContext, bindings: Arc<OutputBindings>) -> Self {
        Self { node, bindings }
    }
}
