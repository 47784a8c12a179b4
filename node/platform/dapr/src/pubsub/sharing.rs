//! What a component tells the other names of its broker, and what it learns from them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The protected topics of a Component, by their stored names.
pub(crate) type ProtectedTopics = BTreeMap<String, TopicGrants>;

/// The ids of the apps that may use a protected topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicGrants {
    pub publishers: BTreeSet<String>,
    pub subscribers: BTreeSet<String>,
}

/// What the other names of its broker mean for a component of one app. The default: there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicSharing {
    /// `None`: the component's own name.
    pub(crate) stored_name: Option<String>,
    /// The stored names of the topics to which another name does not let the app publish.
    pub(crate) no_publishing: BTreeSet<String>,
    /// The same for subscriptions.
    pub(crate) no_subscribing: BTreeSet<String>,
}
