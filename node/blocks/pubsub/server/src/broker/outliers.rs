//! The outlier detectors of subscribers. All shards of a topic on this node share them, so that an
//! instance that fails in one shard is ejected in all.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use callboard_policy::resiliency::ejection::OutlierDetector;
use callboard_types::{NodeId, TopicKey};
use parking_lot::Mutex;

/// Topic, group, and the node of the instance.
type SubscriberKey = (TopicKey, String, NodeId);

/// The detector of each subscriber. A detector lives as long as the delivery state of some shard
/// holds it.
#[derive(Default)]
pub(super) struct SubscriberOutliers(Mutex<BTreeMap<SubscriberKey, Weak<OutlierDetector>>>);

impl SubscriberOutliers {
    pub fn detector(&self, topic: &TopicKey, group: &str, node: NodeId) -> Arc<OutlierDetector> {
        let key = (topic.clone(), group.to_owned(), node);
        let mut detectors = self.0.lock();
        if let Some(existing) = detectors.get(&key).and_then(Weak::upgrade) {
            return existing;
        }

        // A sweep at every insertion would take quadratic time.
        if detectors.len().is_power_of_two() {
            detectors.retain(|_, detector| detector.strong_count() > 0);
        }

        let detector = Arc::new(OutlierDetector::default());
        detectors.insert(key, Arc::downgrade(&detector));
        detector
    }
}
