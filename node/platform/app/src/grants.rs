//! Decides which of its declared actor types an app may host. The cluster must grant each type to
//! the app first.
//!
//! Calls, state, reminders and gossip all follow the hosted types. So a type that is left out here
//! gives the app no rights.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_dapr::actor_config::HostedTypes;

/// The cluster's decisions about the actor types of an app.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum TypeGrants {
    /// The app may host any type: `--name-owners=false`.
    #[default]
    All,
    /// Whether the app may host each type. A type that is missing here waits for its decision, and
    /// is not hosted.
    Decided(BTreeMap<String, bool>),
}

impl TypeGrants {
    /// Returns the `declared` types that the app may host, or `None` if none is granted so far and
    /// a decision is pending.
    pub(super) fn hosted(&self, declared: &Arc<HostedTypes>) -> Option<Arc<HostedTypes>> {
        let Self::Decided(decisions) = self else {
            return Some(declared.clone());
        };

        let mut types = declared.types.clone();
        types.retain(|name, _| decisions.get(&**name) == Some(&true));

        let is_pending = types.is_empty()
            && declared
                .types
                .keys()
                .any(|name| !decisions.contains_key(&**name));
        (!is_pending).then(|| Arc::new(HostedTypes::new(types, declared.warnings.clone())))
    }
}

#[cfg(test)]
mod tests {
    use callboard_dapr::actor_config::parse;

    use super::*;

    #[test]
    fn an_app_hosts_only_the_types_that_it_is_granted() {
        let named = Arc::new(parse(br#"{"entities":["Cart","Own"]}"#).unwrap());
        let hosted = |decided: &[(&str, bool)]| {
            let decided = decided
                .iter()
                .map(|(name, is_granted)| (name.to_string(), *is_granted))
                .collect();
            TypeGrants::Decided(decided)
                .hosted(&named)
                .map(|hosted| Vec::from_iter(hosted.types.keys().cloned()).join(","))
        };
        assert_eq!(hosted(&[]), None);
        assert_eq!(hosted(&[("Own", true)]).unwrap(), "Own");
        assert_eq!(hosted(&[("Cart", false), ("Own", true)]).unwrap(), "Own");
        assert_eq!(hosted(&[("Cart", false), ("Own", false)]).unwrap(), "");
    }
}
