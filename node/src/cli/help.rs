//! `callboard help TOPIC`: the reference, compiled into the binary.
//!
//! The pages are in `deploy/docs`, where they can also be read on the web. So they are Markdown,
//! which `markdown` renders. `callboard help COMMAND` is handled by clap, unless a topic has that
//! name.

use std::ffi::OsStr;
use std::fmt::Write;

use clap::Command;

use super::usage_errors::UsageErrors;

/// One page of the reference.
#[derive(Debug)]
pub struct Topic {
    name: &'static str,
    about: &'static str,
    text: &'static str,
}

macro_rules! topics {
    ($($name:literal: $about:literal,)*) => {
        &[$(Topic {
            name: $name,
            about: $about,
            text: include_str!(concat!("../../../deploy/docs/", $name, ".md")),
        },)*]
    };
}

/// The topics, in the order in which a new user needs them.
const TOPICS: &[Topic] = topics! {
    "apps": "Connect an app: with an SDK or without, in containers, with `dapr` command lines",
    "testing": "Test an app against a temporary cluster, and move its clock",
    "debugging": "Breakpoints, hints in the log, and how to start again with no data",
    "web-console": "See what the cluster does in a browser, and who gets in",
    "guarantees": "What is promised, what a crash does to a call, and all limits",
    "turns": "Handlers that outlive their node, and which writes belong to a turn",
    "clusters": "Several machines, what a crash costs, and why a node holds no data",
    "data": "Where data lies on a machine, import and backup",
    "backup-restore": "Back up a cluster while it serves, and restore it or a few actors",
    "backup-format": "URLs of folders and buckets, the key, and what is in a backup",
    "security": "Who can reach what, tokens of operators, and a checklist for production",
    "owners": "Which app owns an actor type, a consumer group or a service",
    "compose": "Run a Dapr project of Docker Compose, with one override file",
    "kubernetes": "The Helm chart, and sidecars for pods with Dapr's annotations",
    "mtls": "Encrypted links between nodes, and join tokens",
    "enrolment": "An identity for each sidecar, so that it reaches only its own namespace",
    "compatibility": "What of Dapr works, and what is different",
    "moving": "Bring data from Dapr's Redis, PostgreSQL and scheduler, and take it out again",
    "forwarding": "Keep a daprd for other Components, and for apps that have not moved",
    "state-stores": "Values of your app, transactions, encryption",
    "pubsub": "Publish events, subscribe to topics, and send events to actors",
    "workflows": "Functions that survive crashes, and how to see what they wait for",
    "brokers": "What the settings of Kafka, RabbitMQ and other brokers do here",
    "bindings": "Ticks of a schedule for your app, and calls of web servers, mail and files",
    "registry": "Services that find each other by name, with ServiceComb's API",
    "nacos": "Spring Cloud Alibaba and Dubbo services, with their clients of Nacos",
    "ingress": "Publish apps, and run API proxies in Apigee's format",
    "retries": "Repeat an actor call or a publish safely, with an idempotency key",
    "policies": "Retries, timeouts, circuit breakers and access lists",
    "api": "What you can ask a node beyond Dapr's API",
    "configuration": "Flags, variables and files",
    "operations": "Health, stopping, repair, metrics and traces",
    "problems": "What the status lists when not all is well",
    "sizing": "How many nodes, copies and partitions, and what limits a cluster",
    "upgrades": "Move a running cluster to a later version, and back",
    "performance": "Throughput and latency, and how to measure yours",
};

/// Renders the list of topics for the help text.
pub fn topic_list() -> String {
    let mut list = "Topics (`callboard help TOPIC` prints one):\n".to_owned();
    for Topic { name, about, .. } in TOPICS {
        // Writing to a string does not fail.
        let _ = writeln!(list, "  {name:<14} {about}");
    }
    list
}

/// Looks up the Markdown for `help WORD`. Returns `None` if clap handles the word, because it is a
/// flag or a command without a topic.
pub fn find_page(word: &OsStr, grammar: &Command) -> Option<Result<&'static str, UsageErrors>> {
    let word = word
        .to_str()
        .filter(|word| !word.starts_with('-') && *word != "help")?;
    let commands: Vec<_> = grammar
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
        .map(Command::get_name)
        .collect();

    if let Some(topic) = TOPICS.iter().find(|topic| topic.name == word) {
        return Some(Ok(topic.text));
    }
    if commands.contains(&word) {
        return None;
    }

    let topics: Vec<_> = TOPICS.iter().map(|topic| topic.name).collect();
    let mut errors = UsageErrors::default();
    let choices = format!(
        "\n  topics: {}\n  commands: {}",
        topics.join(", "),
        commands.join(", ")
    );
    errors.add(
        format!("help {word}"),
        format!("there is no such topic or command{choices}"),
    );
    Some(Err(errors))
}

#[cfg(test)]
mod tests {
    use callboard_os::program_name::ProgramName;

    use super::*;
    use crate::cli::command;

    fn ask(word: &str) -> Option<Result<&'static str, UsageErrors>> {
        find_page(word.as_ref(), &command::grammar(ProgramName::Callboard))
    }

    #[test]
    fn a_topic_with_the_name_of_a_command_says_where_its_flags_are() {
        let grammar = command::grammar(ProgramName::Callboard);
        for Topic { name, text, .. } in TOPICS
            .iter()
            .filter(|topic| grammar.find_subcommand(topic.name).is_some())
        {
            assert!(
                text.contains(&format!("`callboard {name} --help`")),
                "{name} is a command"
            );
        }
    }

    #[test]
    fn a_topic_is_printed_and_a_command_is_left_to_clap() {
        for topic in TOPICS {
            assert_eq!(ask(topic.name), Some(Ok(topic.text)));
        }
        for word in ["run", "state", "help", "--help"] {
            assert_eq!(ask(word), None, "{word}");
        }
    }

    #[test]
    fn the_error_for_an_unknown_word_lists_topics_and_commands() {
        let Some(Err(errors)) = ask("clutsers") else {
            panic!("the word was accepted")
        };
        let text = errors.to_string();
        assert!(
            text.contains("clutsers") && text.contains("clusters, ") && text.contains("run, "),
            "{text}"
        );
    }
}
