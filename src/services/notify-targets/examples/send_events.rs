//! Drives one target from standard input, for the tests in `cluster-tests/tests/brokers`.
//!
//! Usage: `send-events SUBSYSTEM CA-FILE KEY=VALUE...`
//!
//! Each input line is a JSON array of payloads as a webhook receives them, and an empty array
//! checks the target. Each output line is an array of `ok`, or of an error kind and reason.

use std::error::Error;
use std::io::{Write, stdin, stdout};
use std::sync::Arc;

use notify_targets::{Kind, Message, NamespaceChange, SendError, Target, TargetConfig};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, subsystem, ca_file, settings @ ..] = arguments.as_slice() else {
        return Err("usage: send-events SUBSYSTEM CA-FILE KEY=VALUE...".into());
    };
    let kind = Kind::ALL
        .into_iter()
        .find(|kind| kind.subsystem() == subsystem);
    let lookup = |key: &str| {
        let mut pairs = settings.iter().filter_map(|pair| pair.split_once('='));
        Some(pairs.find(|(name, _)| *name == key)?.1.to_owned())
    };
    let config = TargetConfig::parse(kind.ok_or("unknown subsystem")?, &lookup)?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca_file)?)?;
    let tls = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let target = Target::new(config.ok_or("the target is disabled")?, tls)?;
    for line in stdin().lines() {
        let payloads: Vec<Value> = serde_json::from_str(&line?)?;
        let batch: Vec<Message> = payloads.iter().map(to_message).collect();
        let results = if batch.is_empty() {
            vec![
                target
                    .check()
                    .await
                    .map_err(|error| SendError::Unavailable(error.to_string())),
            ]
        } else {
            target.send(&batch).await
        };
        let describe = |result| match result {
            Ok(()) => "ok".to_owned(),
            Err(SendError::Unavailable(reason)) => format!("unavailable: {reason}"),
            Err(SendError::Refused(reason)) => format!("refused: {reason}"),
            Err(SendError::Rejected(reason)) => format!("rejected: {reason}"),
        };
        let results: Vec<String> = results.into_iter().map(describe).collect();
        writeln!(stdout(), "{}", json!(results))?;
    }
    Ok(())
}

fn to_message(payload: &Value) -> Message {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let record = &payload["Records"][0];
    let event_name = text(&payload["EventName"]);
    let encoded = record.to_string().into();
    Message {
        namespace: NamespaceChange::of_event(&event_name, &encoded),
        event_name,
        key: text(&payload["Key"]),
        event_time: text(&record["eventTime"]),
        record: encoded,
    }
}
