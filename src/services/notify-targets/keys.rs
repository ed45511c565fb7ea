//! The kinds of targets and their settings. Names and defaults are those of MinIO 2025-01.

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

/// The definition of one setting.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SettingKey {
    /// The key name.
    pub name: &'static str,
    /// The default value.
    pub default: &'static str,
    /// The value type. A `secret` must be redacted, and a `url` may contain a password.
    pub kind: &'static str,
    /// The help text.
    pub description: &'static str,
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

    /// Returns the name of the settings subsystem.
    pub const fn subsystem(self) -> &'static str {
        match self {
            Self::Amqp => "notify_amqp",
            Self::Kafka => "notify_kafka",
            Self::Mqtt => "notify_mqtt",
            Self::Nats => "notify_nats",
            Self::Postgres => "notify_postgres",
            Self::Redis => "notify_redis",
            Self::Webhook => "notify_webhook",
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

    /// Returns the help text of the subsystem.
    pub const fn description(self) -> &'static str {
        match self {
            Self::Amqp => "send bucket notifications to AMQP exchanges",
            Self::Kafka => "send bucket notifications to Kafka topics",
            Self::Mqtt => "send bucket notifications to MQTT topics",
            Self::Nats => "send bucket notifications to NATS subjects",
            Self::Postgres => "send bucket notifications to PostgreSQL tables",
            Self::Redis => "send bucket notifications to Redis keys",
            Self::Webhook => "send bucket notifications to webhooks",
        }
    }

    /// Returns all settings of the subsystem.
    pub const fn keys(self) -> &'static [SettingKey] {
        match self {
            Self::Amqp => AMQP,
            Self::Kafka => KAFKA,
            Self::Mqtt => MQTT,
            Self::Nats => NATS,
            Self::Postgres => POSTGRES,
            Self::Redis => REDIS,
            Self::Webhook => WEBHOOK,
        }
    }

    /// Returns the key that holds the address. A target without one is not configured.
    pub const fn endpoint_key(self) -> &'static str {
        match self {
            Self::Amqp => "url",
            Self::Kafka => "brokers",
            Self::Mqtt => "broker",
            Self::Nats | Self::Redis => "address",
            Self::Postgres => "connection_string",
            Self::Webhook => "endpoint",
        }
    }

    /// Returns the names, in lower case, that MinIO accepts only as environment variables.
    pub const fn variable_aliases(self) -> &'static [&'static str] {
        match self {
            Self::Amqp => &["immediate", "publishing_confirms"],
            Self::Kafka => &["producer_compression_codec", "producer_compression_level"],
            _ => &[],
        }
    }
}

const fn key(
    name: &'static str,
    default: &'static str,
    kind: &'static str,
    description: &'static str,
) -> SettingKey {
    SettingKey {
        name,
        default,
        kind,
        description,
    }
}

const ENABLE: SettingKey = key(
    "enable",
    "",
    "on|off",
    "enable the target; on by default if it has an address",
);
const QUEUE_DIR: SettingKey = key(
    "queue_dir",
    "",
    "path",
    "not used: the queue is always stored durably on the drives",
);
const QUEUE_LIMIT: SettingKey = key(
    "queue_limit",
    "0",
    "number",
    "maximum number of undelivered events per owner; at least 100000 unless queue_overflow is set",
);
const COMMENT: SettingKey = key("comment", "", "sentence", "optional comment");
const TLS: SettingKey = key("tls", "off", "on|off", "connect with TLS");
const TLS_SKIP_VERIFY: SettingKey = key(
    "tls_skip_verify",
    "off",
    "on|off",
    "accept any server certificate",
);
const CLIENT_CERT: SettingKey = key(
    "client_cert",
    "",
    "path",
    "client certificate for mutual TLS",
);
const CLIENT_KEY: SettingKey = key(
    "client_key",
    "",
    "path",
    "private key of the client certificate",
);
const USERNAME: SettingKey = key("username", "", "string", "user name");
const PASSWORD: SettingKey = key("password", "", "secret", "password of the user");
const FORMAT: SettingKey = key(
    "format",
    "namespace",
    "namespace|access",
    "namespace keeps the last event of each object; access appends every event",
);

const AMQP: &[SettingKey] = &[
    ENABLE,
    key(
        "url",
        "",
        "url",
        "amqp://USER:PASSWORD@HOST:PORT/VHOST, or amqps:// for TLS",
    ),
    key(
        "exchange",
        "",
        "string",
        "exchange to publish to; the default exchange if unset",
    ),
    key(
        "exchange_type",
        "",
        "string",
        "type with which the exchange is declared; if unset, it must exist",
    ),
    key("routing_key", "", "string", "routing key of the messages"),
    key(
        "mandatory",
        "off",
        "on|off",
        "events that reach no queue are retried with either value",
    ),
    key(
        "durable",
        "off",
        "on|off",
        "declare the exchange as durable",
    ),
    key(
        "auto_deleted",
        "off",
        "on|off",
        "declare the exchange as auto-delete",
    ),
    key(
        "no_wait",
        "off",
        "on|off",
        "declare the exchange without waiting for the response",
    ),
    key(
        "internal",
        "off",
        "on|off",
        "must be off: clients cannot publish to an internal exchange",
    ),
    key(
        "delivery_mode",
        "0",
        "number",
        "1 for transient messages; 0 or 2 for persistent messages",
    ),
    key(
        "publisher_confirms",
        "off",
        "on|off",
        "publisher confirms are used with either value",
    ),
    TLS_SKIP_VERIFY,
    CLIENT_CERT,
    CLIENT_KEY,
    QUEUE_DIR,
    QUEUE_LIMIT,
    COMMENT,
];

const KAFKA: &[SettingKey] = &[
    ENABLE,
    key(
        "brokers",
        "",
        "csv",
        "bootstrap brokers: HOST:PORT, separated by commas",
    ),
    key("topic", "", "string", "topic to publish to"),
    key("sasl", "off", "on|off", "authenticate with SASL"),
    key(
        "sasl_mechanism",
        "plain",
        "string",
        "plain, or sha256 or sha512 for SCRAM",
    ),
    key("sasl_username", "", "string", "SASL user name"),
    key("sasl_password", "", "secret", "SASL password"),
    TLS,
    TLS_SKIP_VERIFY,
    key(
        "tls_client_auth",
        "0",
        "number",
        "the broker's policy for client certificates, 0 to 4; 2 and 4 require one",
    ),
    key(
        "client_tls_cert",
        "",
        "path",
        "client certificate for mutual TLS",
    ),
    key(
        "client_tls_key",
        "",
        "path",
        "private key of the client certificate",
    ),
    key(
        "version",
        "",
        "string",
        "version of the brokers, at least 0.11; the protocol version is negotiated",
    ),
    key(
        "compression_codec",
        "",
        "string",
        "none, gzip, snappy, lz4 or zstd",
    ),
    key(
        "compression_level",
        "",
        "number",
        "must be unset: each codec uses its default level",
    ),
    key(
        "batch_size",
        "0",
        "number",
        "maximum number of events per request; 0 selects 256",
    ),
    key(
        "batch_commit_timeout",
        "0s",
        "duration",
        "longest wait for a full batch; batches are sent without waiting",
    ),
    QUEUE_DIR,
    QUEUE_LIMIT,
    COMMENT,
];

const MQTT: &[SettingKey] = &[
    ENABLE,
    key(
        "broker",
        "",
        "url",
        "tcp://HOST:PORT, or ssl://HOST:PORT for TLS",
    ),
    key("topic", "", "string", "topic to publish to"),
    USERNAME,
    PASSWORD,
    key(
        "qos",
        "0",
        "number",
        "1 or 2; 0 selects 1, because QoS 0 has no acknowledgement",
    ),
    key(
        "keep_alive_interval",
        "0s",
        "duration",
        "interval between pings; 0s selects 10s",
    ),
    key(
        "reconnect_interval",
        "0s",
        "duration",
        "minimum delay after a failed connection attempt",
    ),
    TLS_SKIP_VERIFY,
    CLIENT_CERT,
    CLIENT_KEY,
    QUEUE_DIR,
    QUEUE_LIMIT,
    COMMENT,
];

const NATS: &[SettingKey] = &[
    ENABLE,
    key("address", "", "address", "server address: HOST:PORT"),
    key("subject", "", "string", "subject to publish to"),
    key(
        "jetstream",
        "off",
        "on|off",
        "wait until a JetStream stream has stored each event",
    ),
    USERNAME,
    PASSWORD,
    key("token", "", "secret", "authentication token"),
    key(
        "user_credentials",
        "",
        "path",
        "credentials file with a user JWT and its NKey seed",
    ),
    key("nkey_seed", "", "path", "file with an NKey seed"),
    TLS,
    key(
        "cert_authority",
        "",
        "path",
        "CA certificates to trust instead of those of the server",
    ),
    TLS_SKIP_VERIFY,
    CLIENT_CERT,
    CLIENT_KEY,
    key(
        "ping_interval",
        "0",
        "duration",
        "interval between pings; 0 selects 1m",
    ),
    key(
        "streaming",
        "off",
        "on|off",
        "must be off: use jetstream instead of NATS Streaming",
    ),
    key("streaming_async", "off", "on|off", "must be off"),
    key("streaming_cluster_id", "", "string", "must be unset"),
    key(
        "streaming_max_pub_acks_in_flight",
        "0",
        "number",
        "must be 0",
    ),
    QUEUE_DIR,
    QUEUE_LIMIT,
    COMMENT,
];

const POSTGRES: &[SettingKey] = &[
    ENABLE,
    key(
        "connection_string",
        "",
        "secret",
        "host=HOST user=USER password=PASSWORD dbname=NAME sslmode=MODE, or a postgres:// URL",
    ),
    key(
        "table",
        "",
        "string",
        "table to write to; created if it does not exist",
    ),
    FORMAT,
    key(
        "max_open_connections",
        "2",
        "number",
        "maximum number of connections per node; deliveries use one",
    ),
    QUEUE_DIR,
    QUEUE_LIMIT,
    COMMENT,
];

const REDIS: &[SettingKey] = &[
    ENABLE,
    key("address", "", "address", "server address: HOST:PORT"),
    key("key", "", "string", "hash or list to write to"),
    FORMAT,
    key("user", "", "string", "ACL user name"),
    PASSWORD,
    TLS,
    TLS_SKIP_VERIFY,
    CLIENT_CERT,
    CLIENT_KEY,
    QUEUE_DIR,
    QUEUE_LIMIT,
    COMMENT,
];

const WEBHOOK: &[SettingKey] = &[
    ENABLE,
    key("endpoint", "", "url", "URL that events are posted to"),
    key(
        "auth_token",
        "",
        "secret",
        "bearer token, or the whole Authorization header if it contains a space",
    ),
    TLS_SKIP_VERIFY,
    CLIENT_CERT,
    CLIENT_KEY,
    QUEUE_DIR,
    QUEUE_LIMIT,
    COMMENT,
];
