//! The topic protections that components share when they name the same broker.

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

/// How the other names of a broker affect one app's component. By default there are no other names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicSharing {
    /// The name under which the topics are stored, or `None` for the component's own name.
    pub(crate) stored_name: Option<String>,
    /// The stored names of the topics to which another name does not let the app publish.
    pub(crate) no_publishing: BTreeSet<String>,
    /// The stored names of the topics to which another name does not let the app subscribe.
    pub(crate) no_subscribing: BTreeSet<String>,
}
