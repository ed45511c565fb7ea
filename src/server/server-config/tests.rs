//! Tests that parse complete command lines and environments.

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::*;

fn read(line: &str, pairs: &[(&str, &str)]) -> Result<Config, String> {
    let variables: BTreeMap<String, String> = pairs
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    let line = format!("sarsen {line}");
    let arguments = line.split_whitespace().map(OsString::from);
    load(arguments, &variables).map_err(|error| error.to_string())
}

#[test]
fn rejects_invalid_flags() {
    let flags = [
        (
            "server --config c.yaml",
            "c.yaml: cannot read the configuration file: No such file or directory (os error 2)",
        ),
        (
            "server --interface eth0 /d",
            "--interface: not implemented; pass the interface's IP address in --address",
        ),
        (
            "server --address 9000 /d",
            "--address: \"9000\" is not HOST:PORT or :PORT",
        ),
        (
            "server --idle-timeout 5 /d",
            "--idle-timeout: \"5\" is not a duration such as 30s",
        ),
        ("server --tls on /d", "--tls: \"on\" is not \"auto\""),
        ("server", "no drives: specify at least one directory"),
    ];
    for (line, message) in flags {
        assert_eq!(read(line, &[]).unwrap_err(), message, "{line}");
    }
}

#[test]
fn default_console_shares_the_s3_host_and_avoids_ports_of_other_servers() {
    let root = [
        ("SARSEN_ROOT_USER", "operator"),
        ("SARSEN_ROOT_PASSWORD", "a-long-secret"),
    ];
    for (arguments, expected) in [
        ("/d", ":9001"),
        ("--address [::1]:9000 /d", "[::1]:9001"),
        ("--address 127.0.0.1:9100 /d", "127.0.0.1:0"),
        ("http://node{1...4}/d", ":9001"),
        ("http://node:9000/a http://node:9001/b", ":0"),
    ] {
        let console = read(&format!("server {arguments}"), &root).unwrap().console;
        assert_eq!(console.address, Address::parse(expected), "{arguments}");
        assert!(!console.is_address_explicit);
    }
    let config = read("server /d", &[("MINIO_BROWSER", "off")]).unwrap();
    assert_eq!(config.console.address, None);
}

#[test]
fn accepts_minio_style_arguments() {
    let variables = [
        ("MINIO_DOMAIN", "S3.example.org:9000"),
        ("MINIO_PROMETHEUS_AUTH_TYPE", "PUBLIC"),
    ];
    let line = "server --address :1 --quiet -C /none --tls auto --address :2 --quiet /d";
    let config = read(line, &variables).unwrap();
    assert_eq!(config.domains, ["s3.example.org"]);
    assert_eq!(config.metrics, MetricsAccess::Public);
    assert_eq!(config.address.port, 2);
    let is_in = |tls: &Tls, path: &str| matches!(tls, Tls::Auto(at) if at.as_os_str() == path);
    assert!(is_in(&config.tls, "/none/certs"));
    let config = read(line, &[("SARSEN_CERTS_DIR", "/other")]).unwrap();
    assert!(is_in(&config.tls, "/other"));
}

#[test]
fn rejects_invalid_variables() {
    let variables = [
        ("SARSEN_DEV", "maybe", "\"maybe\" is not on or off"),
        ("MINIO_ADDRESS", "x", "\"x\" is not HOST:PORT or :PORT"),
        (
            "SARSEN_REGION",
            "a b",
            "\"a b\" is not a region of letters, digits, '-' and '_'",
        ),
        (
            "MINIO_DOMAIN",
            "a..b",
            "\"a..b\" is not a list of domain names",
        ),
        (
            "MINIO_API_REQUESTS_MAX",
            "-1",
            "\"-1\" is not a number of requests",
        ),
        (
            "MINIO_API_REQUESTS_DEADLINE",
            "10",
            "\"10\" is not a duration such as 10s",
        ),
        ("SARSEN_LOG_FORMAT", "xml", "\"xml\" is not human or json"),
        (
            "MINIO_PROMETHEUS_AUTH_TYPE",
            "none",
            "\"none\" is not jwt or public",
        ),
        (
            "MINIO_HEAL_BITROTSCAN",
            "0m",
            "\"0m\" is not on, off, or months such as 1m",
        ),
        (
            "SARSEN_CLUSTER_SECRET",
            "hush",
            "not 32 bytes as base64 or hexadecimal digits",
        ),
        (
            "MINIO_KMS_SECRET_KEY",
            "mine:hush",
            "not NAME:KEY, with 32 bytes as base64",
        ),
        (
            "MINIO_STORAGE_CLASS_OPTIMIZE",
            "x",
            "neither availability nor capacity",
        ),
        (
            "SARSEN_VOLUME",
            "/d",
            "no such setting; did you mean SARSEN_VOLUMES?",
        ),
    ];
    for (name, value, message) in variables {
        let error = read("server /d", &[(name, value)]).unwrap_err();
        assert_eq!(error, format!("{name}: {message}"));
    }
}

#[test]
fn stale_upload_durations_must_be_at_least_one_second() {
    for suffix in ["EXPIRY", "CLEANUP_INTERVAL"] {
        let name = format!("MINIO_API_STALE_UPLOADS_{suffix}");
        for value in ["0", "999ms", "1y"] {
            let error = read("server /d", &[(&name, value)]).unwrap_err();
            let text = format!("{name}: \"{value}\" is not a duration such as 24h, ");
            assert!(error.starts_with(&text), "{error}");
        }
    }
}

#[test]
fn defaults_are_safe() {
    let config = read("server /d", &[]).unwrap();
    assert_eq!(
        config.address,
        Address {
            host: String::new(),
            port: 9000
        }
    );
    assert_eq!(
        (config.tls, config.root, config.region),
        (Tls::Plain, None, None)
    );
    assert_eq!(config.metrics, MetricsAccess::Token);
    assert_eq!(config.warnings, Vec::<String>::new());
    assert_eq!(config.maintenance, MaintenanceConfig::default());
    assert_eq!(config.limits.header_timeout, Duration::from_secs(10));
    assert_eq!(config.output.filter, "info");
}

#[test]
fn flags_and_variables_are_applied() {
    let variables = [
        ("MINIO_ROOT_USER", "admin"),
        ("MINIO_ROOT_PASSWORD", "123456789012"),
        ("MINIO_REGION_NAME", "eu-1"),
        ("MINIO_DOMAIN", "S3.example.org, b.example.org"),
        ("MINIO_API_REQUESTS_MAX", "64"),
        ("MINIO_STS_DURATION", "12h"),
        ("MINIO_PROMETHEUS_AUTH_TYPE", "public"),
        ("MINIO_ADDRESS", ":1"),
        ("MINIO_HEAL_BITROTSCAN", "2m"),
        ("MINIO_API_STALE_UPLOADS_EXPIRY", "36h"),
        ("MINIO_API_STALE_UPLOADS_CLEANUP_INTERVAL", "1m30s"),
        ("SARSEN_LOG", "debug"),
    ];
    let line = "--json --anonymous server -S /proc --address 127.0.0.1:7000 --console-address :9001 --memlimit 1GB /d{1...4}";
    let config = read(line, &variables).unwrap();
    assert_eq!(
        config.address,
        Address {
            host: "127.0.0.1".to_owned(),
            port: 7000
        }
    );
    assert_eq!(
        config.root.map(|root| root.access_key).as_deref(),
        Some("admin")
    );
    assert_eq!(config.region.as_deref(), Some("eu-1"));
    assert_eq!(config.domains, ["s3.example.org", "b.example.org"]);
    assert_eq!(config.limits.requests_max, Some(64));
    let lifetime = config.limits.session_duration;
    assert_eq!(lifetime, Some(Duration::from_secs(12 * 3600)));
    assert_eq!(config.metrics, MetricsAccess::Public);
    let expected = MaintenanceConfig {
        scrub_interval: Duration::from_secs(60 * 24 * 3600),
        upload_max_age: Duration::from_secs(36 * 3600),
        expiry_interval: Duration::from_secs(90),
        ..MaintenanceConfig::default()
    };
    assert_eq!(config.maintenance, expected);
    assert_eq!(config.output.format, LogFormat::Json);
    assert_eq!(config.output.banner, Banner::Anonymous);
    assert_eq!(config.output.filter, "debug");
    assert_eq!(config.console.address, Address::parse(":9001"));
    assert_eq!(
        config.warnings,
        [
            "--memlimit is ignored: Sarsen has no equivalent option",
            "/proc does not contain public.crt and private.key",
        ]
    );
}

#[test]
fn debug_output_hides_secrets() {
    let secret = "open-sesame-open-sesame";
    let variables = [
        ("MINIO_ROOT_USER", "admin"),
        ("MINIO_ROOT_PASSWORD", secret),
    ];
    let config = read("server /d", &variables).unwrap();
    assert!(!format!("{config:?}").contains(secret));
}
