//! Tests of broker settings. `cluster-tests/tests/brokers` tests delivery against real brokers.

use std::cell::RefCell;
use std::collections::BTreeSet;

use super::kafka::partition_of;
use crate::tests::parse;
use crate::{Kind, TargetConfig};

fn required_settings(kind: Kind) -> &'static str {
    match kind {
        Kind::Amqp => "url=amqp://u:canary@host;exchange=e",
        Kind::Kafka => "brokers=host, [::1]:1;topic=t",
        Kind::Mqtt => "broker=ssl://u:canary@host;topic=t",
        Kind::Nats => "address=host;subject=s",
        Kind::Postgres => "connection_string=host=host user=u password=canary;table=s.\"T t\"",
        Kind::Redis => "address=host;key=k",
        Kind::Webhook => "endpoint=http://host",
    }
}

#[test]
fn listed_defaults_equal_unset_values() {
    let ports = ["5672", "9092,[::1]:1", "8883", "4222", "5432", "6379", "80"];
    for (kind, port) in Kind::ALL.into_iter().zip(ports) {
        let required = required_settings(kind);
        let config = parse(kind, required).unwrap().unwrap();
        assert_eq!(config.endpoint(), format!("host:{port}"));
        for key in kind.group().keys {
            let explicit = format!("{}={};{required}", key.name, key.default);
            assert_eq!(
                parse(kind, &explicit),
                Ok(Some(config.clone())),
                "{explicit}"
            );
        }
    }
}

#[test]
fn every_listed_key_is_read() {
    for kind in Kind::ALL {
        let read = RefCell::new(BTreeSet::from([
            "comment".to_owned(),
            "queue_dir".to_owned(),
            // The `notify` crate reads these two.
            "buckets".to_owned(),
            "queue_overflow".to_owned(),
        ]));
        let lookup = |key: &str| {
            read.borrow_mut().insert(key.to_owned());
            let mut pairs = required_settings(kind).split(';');
            pairs.find_map(|pair| Some(pair.strip_prefix(key)?.strip_prefix('=')?.to_owned()))
        };
        TargetConfig::parse(kind, &lookup).unwrap();
        let listed = kind.group().keys.iter().map(|key| key.name);
        assert_eq!(read.into_inner(), listed.map(str::to_owned).collect());
    }
}

#[test]
fn invalid_and_unsupported_settings_name_their_key() {
    for (kind, setting) in [
        (Kind::Amqp, "url=amqps://u:canary@host?certfile=a"),
        (Kind::Amqp, "url=amqp://u:canary@169.254.169.254"),
        (Kind::Amqp, "internal=on"),
        (Kind::Amqp, "exchange="),
        (Kind::Amqp, "delivery_mode=3"),
        (Kind::Kafka, "brokers=a:1,169.254.169.254:80"),
        (Kind::Kafka, "brokers=a:1,"),
        (Kind::Kafka, "topic=a/b"),
        (Kind::Kafka, "sasl=off;sasl_password=canary"),
        (Kind::Kafka, "sasl_mechanism=gssapi"),
        (Kind::Kafka, "version=0.10.2"),
        (Kind::Kafka, "compression_level=9"),
        (Kind::Kafka, "tls_client_auth=4"),
        (Kind::Kafka, "client_tls_cert=a;client_tls_key=b"),
        (Kind::Mqtt, "broker=wss://host"),
        (Kind::Mqtt, "topic=a/#"),
        (Kind::Mqtt, "qos=3"),
        (Kind::Mqtt, "keep_alive_interval=1d"),
        (Kind::Nats, "address=nats://u:canary@host"),
        (Kind::Nats, "subject=a.*"),
        (Kind::Nats, "streaming=on"),
        (Kind::Nats, "password=canary"),
        (Kind::Postgres, "table=t (a) --"),
        (Kind::Postgres, "table=\"a\" \"b\""),
        (
            Kind::Postgres,
            "connection_string=user=u password=a canary=b",
        ),
        (
            Kind::Postgres,
            "connection_string=user=u host=/run/postgresql",
        ),
        (Kind::Postgres, "connection_string=user=u sslmode=allow"),
        (Kind::Redis, "format=journal"),
        (Kind::Redis, "user=u"),
    ] {
        let error = parse(kind, &format!("{};{setting}", required_settings(kind))).unwrap_err();
        assert!(
            setting.starts_with(&format!("{}=", error.key)),
            "{setting}: {error}"
        );
        assert!(!error.problem.contains("canary"), "{error}");
    }
}

/// The expected values were observed with MinIO 2025-01 and a topic of four partitions.
#[test]
fn keys_have_the_same_partition_as_in_minio() {
    let keys = ["bkt/k0", "bkt/k1", "bkt/k2", "bkt/k3", "bkt/a b+c/é&.txt"];
    assert_eq!(keys.map(|key| partition_of(key, 4)), [0, 3, 2, 1, 3]);
}
