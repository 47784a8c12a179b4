//! The broker that the type of a Component names. The built-in broker stands in for it, and follows
//! its rules.
//!
//! Source: Dapr's page "Pub/sub brokers component specs".

/// A family of brokers with the same rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerKind {
    /// `pubsub.callboard`, and the default `pubsub`.
    BuiltIn,
    /// `pubsub.in-memory`.
    InMemory,
    /// Redis Streams.
    Redis,
    /// Apache Kafka.
    Kafka,
    /// `RabbitMQ`.
    RabbitMq,
    /// Topics of Azure Service Bus.
    ServiceBusTopics,
    /// Queues of Azure Service Bus.
    ServiceBusQueues,
    /// MQTT 3.
    Mqtt,
    /// NATS `JetStream`.
    JetStream,
    /// SNS and SQS of AWS.
    SnsSqs,
    /// Google Cloud Pub/Sub.
    GooglePubSub,
    /// Any other type.
    Other,
}

impl BrokerKind {
    /// Returns the broker for a `spec.type`, such as `pubsub.redis`. Ignores case.
    pub fn from_component_type(component_type: &str) -> Self {
        let lowercase = component_type.to_ascii_lowercase();
        match lowercase.trim_start_matches("pubsub.") {
            "callboard" => Self::BuiltIn,
            "in-memory" => Self::InMemory,
            "redis" => Self::Redis,
            "kafka" => Self::Kafka,
            "rabbitmq" => Self::RabbitMq,
            "azure.servicebus" | "azure.servicebus.topics" => Self::ServiceBusTopics,
            "azure.servicebus.queues" => Self::ServiceBusQueues,
            "mqtt" | "mqtt3" => Self::Mqtt,
            "jetstream" => Self::JetStream,
            "snssqs" | "aws.snssqs" => Self::SnsSqs,
            "gcp.pubsub" => Self::GooglePubSub,
            _ => Self::Other,
        }
    }
}
