//! NATS: core publishing, or JetStream with an acknowledgement per message.

use std::io;
use std::time::Duration;

use async_nats::{Client, ConnectOptions, Event, RequestErrorKind, ServerAddr};
use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use rustls::ClientConfig;
use serde_json::{Value, json};
use settings::table::notify_nats as keys;
use tokio::sync::mpsc;

use super::{
    BrokerSettings, CLIENT_NAME, Connection, Dialer, Protocol, client_error, parse_address,
};
use crate::message::{Message, Outcome, SendError};
use crate::target::{CONNECT_TIMEOUT, unavailable};
use crate::tls::{IDENTITY_KEYS, SettingFile, TlsSettings};
use crate::values::{Address, SettingError, Values, invalid};

const DEFAULT_PING_INTERVAL: Duration = Duration::from_secs(60);
/// JetStream's error code for a message above the size limit of its stream.
const MESSAGE_TOO_LARGE: u64 = 10054;
/// The maximum number of connection events that wait for the next send.
const EVENTS_MAX: usize = 16;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Settings {
    subject: String,
    is_jetstream: bool,
    user: Option<(String, String)>,
    token: Option<String>,
    credentials_file: Option<SettingFile>,
    seed_file: Option<SettingFile>,
    ping_interval: Duration,
}

pub(super) fn parse(values: Values<'_>) -> Result<BrokerSettings, SettingError> {
    let address = parse_address(keys::ADDRESS.name, &values.read(&keys::ADDRESS)?, 4222)?;
    let in_flight = keys::STREAMING_MAX_PUB_ACKS_IN_FLIGHT;
    for (key, is_set) in [
        (keys::STREAMING.name, values.read(&keys::STREAMING)?),
        (
            keys::STREAMING_ASYNC.name,
            values.read(&keys::STREAMING_ASYNC)?,
        ),
        (
            keys::STREAMING_CLUSTER_ID.name,
            values.get(keys::STREAMING_CLUSTER_ID.name).is_some(),
        ),
        (in_flight.name, values.read(&in_flight)? > 0),
    ] {
        if is_set {
            return Err(invalid(
                key,
                "NATS Streaming is not supported: use jetstream=on",
            ));
        }
    }
    let subject = values.read(&keys::SUBJECT)?;
    let is_invalid = |token: &str| matches!(token, "" | "*" | ">");
    if subject.contains(char::is_whitespace) || subject.split('.').any(is_invalid) {
        return Err(invalid(
            keys::SUBJECT.name,
            "must not contain spaces, wildcards or empty tokens",
        ));
    }
    let protocol = Protocol::Nats(Settings {
        subject,
        is_jetstream: values.read(&keys::JETSTREAM)?,
        user: match (
            values.get(keys::USERNAME.name),
            values.get(keys::PASSWORD.name),
        ) {
            (Some(_), None) => return Err(invalid(keys::USERNAME.name, "requires password")),
            (None, Some(_)) => return Err(invalid(keys::PASSWORD.name, "requires username")),
            (user, password) => user.zip(password),
        },
        token: values.get(keys::TOKEN.name),
        credentials_file: SettingFile::from_values(values, keys::USER_CREDENTIALS.name),
        seed_file: SettingFile::from_values(values, keys::NKEY_SEED.name),
        ping_interval: values
            .read(&keys::PING_INTERVAL)?
            .unwrap_or(DEFAULT_PING_INTERVAL),
    });
    let tls = TlsSettings {
        ca_file: SettingFile::from_values(values, keys::CERT_AUTHORITY.name),
        ..TlsSettings::parse(values, IDENTITY_KEYS, true)?
    };
    let is_tls = values.read(&keys::TLS)? || tls.ca_file.is_some() || tls.identity.is_some();
    Ok(BrokerSettings::new(vec![address], is_tls, tls, protocol))
}

pub(super) struct Publisher {
    settings: Settings,
    client: Client,
    /// Server errors and disconnections, in the order in which they occurred.
    events: mpsc::Receiver<Event>,
}

impl Settings {
    pub(super) async fn connect(&self, address: &Address, dialer: Dialer) -> io::Result<Publisher> {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let mut options = self
            .authenticate(ConnectOptions::new())
            .map_err(io::Error::other)?
            .name(CLIENT_NAME)
            .tls_client_config(ClientConfig::clone(&dialer.tls))
            .tls_server_name(&address.host)
            .require_tls(dialer.is_tls)
            .ping_interval(self.ping_interval)
            .connection_timeout(CONNECT_TIMEOUT)
            .request_timeout(None)
            // `round_trip` relies on this capacity.
            .subscription_capacity(1)
            // The caller replaces a broken connection. Zero would mean no limit.
            .max_reconnects(1)
            .ignore_discovered_servers()
            .event_callback(move |event| {
                let sender = sender.clone();
                async move { drop(sender.send(event).await) }
            });
        if !dialer.is_tls {
            options = options.tls_optional();
        }
        let resolved = http_client::resolve(&address.host, address.port).await?;
        let servers = resolved.iter().map(|address| address.to_string().parse());
        let servers: Vec<ServerAddr> = servers.collect::<io::Result<_>>()?;
        Ok(Publisher {
            settings: self.clone(),
            client: options.connect(servers).await.map_err(client_error)?,
            events,
        })
    }

    fn authenticate(&self, mut options: ConnectOptions) -> Result<ConnectOptions, SettingError> {
        if let Some((user, password)) = self.user.clone() {
            options = options.user_and_password(user, password);
        }
        if let Some(token) = self.token.clone() {
            options = options.token(token);
        }
        if let Some(file) = &self.seed_file {
            let text = String::from_utf8_lossy(&file.read()?).into_owned();
            let seed = text
                .lines()
                .map(str::trim)
                .find(|line| line.starts_with("SU"));
            let seed = seed.ok_or_else(|| file.error("it contains no NKey seed of a user"))?;
            options = options.nkey(seed.to_owned());
        }
        if let Some(file) = &self.credentials_file {
            let parsed = options.credentials(&String::from_utf8_lossy(&file.read()?));
            options = parsed.map_err(|_| file.error("it is not a NATS credentials file"))?;
        }
        Ok(options)
    }
}

impl Publisher {
    async fn publish_core(&mut self, window: &[&Message]) -> io::Result<Vec<Outcome>> {
        let mut outcomes = Vec::new();
        for message in window {
            let payload = message.payload();
            if payload.len() > self.client.max_payload() {
                outcomes.push(too_large());
                continue;
            }
            let publish = self
                .client
                .publish(self.settings.subject.clone(), payload.into());
            publish.await.map_err(client_error)?;
            outcomes.push(Ok(()));
        }
        self.round_trip().await?;
        Ok(outcomes)
    }

    /// Waits until the server has processed all earlier messages without an error.
    ///
    /// The library's `flush` only writes to the socket, and it reports denied messages and lost
    /// connections only as events. This provokes an event that follows those: two messages to our
    /// own inbox either overflow its subscription, or are denied for a user who may only publish.
    async fn round_trip(&mut self) -> io::Result<()> {
        let inbox = self.client.new_inbox();
        let subscription = self.client.subscribe(inbox.clone()).await;
        let _subscription = subscription.map_err(client_error)?;
        for _ in 0..2 {
            let publish = self.client.publish(inbox.clone(), Bytes::new());
            publish.await.map_err(client_error)?;
        }
        loop {
            match self.events.recv().await {
                Some(Event::SlowConsumer(_)) => return Ok(()),
                Some(event) if event.to_string().contains(&inbox) => return Ok(()),
                // Further denials of an earlier round trip.
                Some(event) if event.to_string().contains("\"_INBOX.") => {}
                event => check_event(event)?,
            }
        }
    }

    async fn publish_jetstream(&mut self, window: &[&Message]) -> io::Result<Vec<Outcome>> {
        let client = &self.client;
        let subject = &self.settings.subject;
        let requests = window.iter().map(|message| store(client, subject, message));
        tokio::select! {
            outcomes = try_join_all(requests) => outcomes,
            error = next_error(&mut self.events) => Err(error),
        }
    }
}

/// Publishes a message to JetStream and waits for its acknowledgement.
async fn store(client: &Client, subject: &str, message: &Message) -> io::Result<Outcome> {
    let response = match client
        .request(subject.to_owned(), message.payload().into())
        .await
    {
        Ok(response) => response,
        Err(error) if error.kind() == RequestErrorKind::MaxPayloadExceeded => {
            return Ok(too_large());
        }
        Err(error) if error.kind() == RequestErrorKind::NoResponders => {
            return Err(no_stream(subject));
        }
        Err(error) => return Err(client_error(error)),
    };
    let ack: Value = serde_json::from_slice(&response.payload).unwrap_or_default();
    Ok(match &ack["error"] {
        Value::Null if ack["seq"].is_u64() => Ok(()),
        Value::Null => unavailable("the response is not a JetStream acknowledgement"),
        error if error["err_code"] == MESSAGE_TOO_LARGE => too_large(),
        error => unavailable(format!("JetStream returned {}", error["description"])),
    })
}

fn too_large() -> Outcome {
    let reason = "the event exceeds the maximum message size of the server or stream";
    Err(SendError::Refused(reason.to_owned()))
}

fn no_stream(subject: &str) -> io::Error {
    io::Error::other(format!(
        "no JetStream stream stores the subject {subject}: create one"
    ))
}

/// Fails if an event means that messages may have been lost.
fn check_event(event: Option<Event>) -> io::Result<()> {
    match event {
        Some(Event::Connected | Event::LameDuckMode) => Ok(()),
        Some(event) => Err(io::Error::other(event.to_string())),
        None => Err(io::ErrorKind::NotConnected.into()),
    }
}

async fn next_error(events: &mut mpsc::Receiver<Event>) -> io::Error {
    loop {
        if let Err(error) = check_event(events.recv().await) {
            return error;
        }
    }
}

impl Connection for Publisher {
    fn publish<'a>(
        &'a mut self,
        window: &'a [&Message],
    ) -> BoxFuture<'a, io::Result<Vec<Outcome>>> {
        if self.settings.is_jetstream {
            Box::pin(self.publish_jetstream(window))
        } else {
            Box::pin(self.publish_core(window))
        }
    }

    fn verify(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let subject = &self.settings.subject;
            if !self.settings.is_jetstream {
                return Ok(());
            }
            let query = json!({ "subject": subject }).to_string();
            // A user who may publish need not have access to the JetStream API.
            let response = tokio::select! {
                response = self.client.request("$JS.API.STREAM.NAMES", query.into()) => response.ok(),
                _ = next_error(&mut self.events) => None,
            };
            let names = response
                .and_then(|response| serde_json::from_slice::<Value>(&response.payload).ok());
            match names {
                Some(names) if names["error"].is_null() && names["total"] == 0 => {
                    Err(no_stream(subject))
                }
                _ => Ok(()),
            }
        })
    }
}
