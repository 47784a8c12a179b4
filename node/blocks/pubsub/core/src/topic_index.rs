//! Finds the subscriptions that may cover a topic, without looking at those of other topics.

use std::collections::BTreeMap;

/// The positions in a list of topic names and patterns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicIndex {
    names: BTreeMap<String, Vec<usize>>,
    patterns: Vec<usize>,
}

impl TopicIndex {
    /// Indexes a list, whose entries are patterns for [`covers`](callboard_types::covers).
    pub fn new<'a>(topics: impl IntoIterator<Item = &'a str>) -> Self {
        let mut index = Self::default();
        for (position, topic) in topics.into_iter().enumerate() {
            // The filter of another broker is stored like `mqtt(dev/+/temp)`.
            if topic.ends_with(['*', ')']) {
                index.patterns.push(position);
            } else {
                let positions = index.names.entry(topic.to_owned()).or_default();
                positions.push(position);
            }
        }
        index
    }

    /// Returns the positions of this name and of all patterns, in order.
    pub fn candidates(&self, topic: &str) -> Vec<usize> {
        let named = self.names.get(topic).into_iter().flatten();
        let mut positions: Vec<usize> = named.chain(&self.patterns).copied().collect();
        positions.sort_unstable();
        positions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_gets_its_own_entries_and_the_patterns() {
        let index = TopicIndex::new(["a", "b*", "b", "mqtt(+/x)", "a"]);
        assert_eq!(index.candidates("a"), [0, 1, 3, 4]);
        assert_eq!(index.candidates("other"), [1, 3]);
    }
}
