//! Identifies a topic in the URLs of the pub/sub pages.

use callboard_admin::topics::TopicLine;

use crate::visit::{PageVisit, url};

/// The identity of the topic that a page or row displays.
pub(super) struct ViewedTopic<'a> {
    pub(super) namespace: &'a str,
    pub(super) pubsub: &'a str,
    pub(super) name: &'a str,
}

impl<'a> ViewedTopic<'a> {
    pub(super) fn from_query(visit: &'a PageVisit) -> Self {
        let query = &visit.query;
        Self {
            namespace: query.get("namespace"),
            pubsub: query.get("pubsub"),
            name: query.get("topic"),
        }
    }

    pub(super) fn from_line(line: &'a TopicLine) -> Self {
        Self {
            namespace: &line.namespace,
            pubsub: &line.pubsub,
            name: &line.topic,
        }
    }

    /// Returns the URL of a page about this topic. `group` and `event` may be empty.
    pub(super) fn url(&self, page: &str, group: &str, event: &str) -> String {
        let Self {
            namespace,
            pubsub,
            name,
        } = *self;
        url(
            page,
            &[
                ("namespace", namespace),
                ("pubsub", pubsub),
                ("topic", name),
                ("group", group),
                ("event", event),
            ],
        )
    }
}
