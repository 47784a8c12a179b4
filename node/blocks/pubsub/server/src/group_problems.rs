//! Reports the consumer groups that need an operator as problems of the node: those that have given
//! up on events, fall behind, or have no subscriber.

use callboard_admin::topics::TopicLine;
use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem};

use crate::broker::Broker;
use crate::lag_trends::LagTrends;
use crate::problems::{EVENTS_PARKED, GROUP_ABSENT, LAG_GROWING};

/// Updates the problems for the partitions that this node owns.
pub fn update(broker: &Broker, trends: &LagTrends, problems: &NodeProblems) {
    let (backlogs, absent_groups) = broker.backlogs();
    let topics = backlogs.topics;
    problems.set(EVENTS_PARKED, parked_events(&topics));
    problems.set(LAG_GROWING, trends.observe(&topics, clock::wall()));
    problems.set(GROUP_ABSENT, absent_groups);
}

fn parked_events(topics: &[TopicLine]) -> Vec<Problem> {
    let mut parked = Vec::new();
    for line in topics {
        for group in line.groups.iter().filter(|group| group.parked > 0) {
            let description = format!(
                "the group {} has given up events of the topic {}",
                group.group, line.topic
            );
            let advice = "deliver them again or discard them: see `callboard topics`";
            let subject = format!(
                "{}/{}/{}/{}",
                line.namespace, line.pubsub, line.topic, group.group
            );
            parked.push(Problem::new(EVENTS_PARKED, description, advice).with_subject(subject));
        }
    }
    parked
}
