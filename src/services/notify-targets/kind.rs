//! The kinds of targets.

use settings::{Group, table};

/// A kind of target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// An AMQP 0-9-1 broker, such as RabbitMQ.
    Amqp,
    /// Apache Kafka.
    Kafka,
    /// An MQTT 3.1.1 broker.
    Mqtt,
    /// NATS, with or without JetStream.
    Nats,
    /// A PostgreSQL table.
    Postgres,
    /// A Redis hash or list.
    Redis,
    /// An HTTP endpoint.
    Webhook,
}

impl Kind {
    /// All kinds, sorted by subsystem name.
    pub const ALL: [Self; 7] = [
        Self::Amqp,
        Self::Kafka,
        Self::Mqtt,
        Self::Nats,
        Self::Postgres,
        Self::Redis,
        Self::Webhook,
    ];

    /// Returns the settings of this kind.
    pub const fn group(self) -> &'static Group {
        match self {
            Self::Amqp => &table::notify_amqp::GROUP,
            Self::Kafka => &table::notify_kafka::GROUP,
            Self::Mqtt => &table::notify_mqtt::GROUP,
            Self::Nats => &table::notify_nats::GROUP,
            Self::Postgres => &table::notify_postgres::GROUP,
            Self::Redis => &table::notify_redis::GROUP,
            Self::Webhook => &table::notify_webhook::GROUP,
        }
    }

    /// Returns the last field of a target's ARN.
    pub const fn arn_type(self) -> &'static str {
        match self {
            Self::Amqp => "amqp",
            Self::Kafka => "kafka",
            Self::Mqtt => "mqtt",
            Self::Nats => "nats",
            Self::Postgres => "postgresql",
            Self::Redis => "redis",
            Self::Webhook => "webhook",
        }
    }

    /// Returns the name of the settings subsystem.
    pub const fn subsystem(self) -> &'static str {
        self.group().name
    }

    /// Returns the key that holds the address. A target without one is not configured.
    pub fn endpoint_key(self) -> &'static str {
        self.group().endpoint().map_or("", |key| key.name)
    }
}
