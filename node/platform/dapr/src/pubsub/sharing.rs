//! The topic protections that components share when they name the same broker.
//!
//! Such components are aliases for the same topics. Without sharing, an app could bypass the
//! protection in one component by using an alias.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The protected topics of a Component, keyed by the name under which each topic is stored.
pub(crate) type ProtectedTopics = BTreeMap<String, TopicGrants>;

/// The ids of the apps that may use a protected topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicGrants {
    pub publishers: BTreeSet<String>,
    pub subscribers: BTreeSet<String>,
}

/// How the aliases of one app's component affect it. By default there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicSharing {
    /// The component name under which the topics are stored, or `None` for the component's own
    /// name.
    pub(crate) stored_name: Option<String>,
    /// The stored names of the topics to which an alias does not let the app publish.
    pub(crate) no_publishing: BTreeSet<String>,
    /// The stored names of the topics to which an alias does not let the app subscribe.
    pub(crate) no_subscribing: BTreeSet<String>,
}
