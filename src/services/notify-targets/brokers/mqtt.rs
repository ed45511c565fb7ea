//! MQTT 3.1.1, with QoS 1 or 2.

use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rumqttc::{AsyncClient, MqttOptions, PublishOptions, QoS, ValidatedTopic};
use settings::table::notify_mqtt as keys;
use tokio::task::JoinSet;

use super::{BrokerSettings, CLIENT_NAME, Connection, Dialer, Protocol, client_error};
use crate::message::{Message, Outcome};
use crate::target::{CONNECT_TIMEOUT, WINDOW_LEN_MAX};
use crate::tls::{IDENTITY_KEYS, TlsSettings};
use crate::values::{Address, SettingError, Values, invalid, percent_decode};

const DEFAULT_KEEP_ALIVE: Duration = Duration::from_secs(10);
/// We subscribe to nothing, so only acknowledgements arrive.
const INCOMING_PACKET_LEN_MAX: usize = 1024;
/// The limit of the protocol (MQTT 3.1.1, 2.2.3).
const OUTGOING_PACKET_LEN_MAX: usize = (1 << 28) - 1;
/// The maximum number of unacknowledged messages. By default, Mosquitto discards QoS 2 messages
/// above this number.
const IN_FLIGHT_MAX: u16 = 20;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Settings {
    topic: String,
    qos: QoS,
    credentials: Option<(String, String)>,
    keep_alive_seconds: u16,
}

pub(super) fn parse(values: Values<'_>) -> Result<BrokerSettings, SettingError> {
    let url = values.url(
        keys::BROKER.name,
        &["tcp", "mqtt", "ssl", "tls", "tcps", "mqtts"],
    )?;
    let is_tls = !matches!(url.scheme(), "tcp" | "mqtt");
    let address = Address::from_url(keys::BROKER.name, &url, if is_tls { 8883 } else { 1883 })?;
    let topic = values.read(&keys::TOPIC)?;
    if ValidatedTopic::new(&topic).is_err() {
        return Err(invalid(
            keys::TOPIC.name,
            "must not contain the wildcards + and #",
        ));
    }
    let from_url = |part: &str| Some(percent_decode(part)).filter(|part| !part.is_empty());
    let user = values
        .get(keys::USERNAME.name)
        .or_else(|| from_url(url.username()));
    let password = values.get(keys::PASSWORD.name);
    let credentials = match (user, password.or_else(|| from_url(url.password()?))) {
        (None, Some(_)) => return Err(invalid(keys::PASSWORD.name, "requires username")),
        (user, password) => user.map(|user| (user, password.unwrap_or_default())),
    };
    let keep_alive = values
        .read(&keys::KEEP_ALIVE_INTERVAL)?
        .unwrap_or(DEFAULT_KEEP_ALIVE);
    let protocol = Protocol::Mqtt(Settings {
        topic,
        qos: match values.read(&keys::QOS)? {
            2 => QoS::ExactlyOnce,
            _ => QoS::AtLeastOnce,
        },
        credentials,
        keep_alive_seconds: keep_alive.as_secs().max(1).try_into().unwrap_or(u16::MAX),
    });
    let tls = TlsSettings::parse(values, IDENTITY_KEYS, is_tls)?;
    Ok(BrokerSettings {
        reconnect_interval: values.read(&keys::RECONNECT_INTERVAL)?.unwrap_or_default(),
        ..BrokerSettings::new(vec![address], is_tls, tls, protocol)
    })
}

pub(super) struct Publisher {
    settings: Settings,
    client: AsyncClient,
    /// Runs the connection until its first error, which it returns.
    driver: JoinSet<io::Error>,
}

impl Settings {
    pub(super) async fn connect(&self, address: &Address, dialer: Dialer) -> io::Result<Publisher> {
        // A broker disconnects the older of two clients with the same ID.
        let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let broker = rumqttc::Broker::tcp(&address.host, address.port);
        let mut options = MqttOptions::new(format!("{CLIENT_NAME}{random:016x}"), broker);
        let address = address.clone();
        options
            .set_keep_alive(self.keep_alive_seconds)
            .set_inflight(IN_FLIGHT_MAX)
            .set_max_packet_size(INCOMING_PACKET_LEN_MAX, OUTGOING_PACKET_LEN_MAX)
            .set_socket_connector(move |_, _| {
                let dialer = dialer.clone();
                let address = address.clone();
                async move { dialer.connect(&address).await }
            });
        if let Some((user, password)) = self.credentials.clone() {
            options.set_credentials(user, password);
        }
        let builder = AsyncClient::builder(options).capacity(WINDOW_LEN_MAX);
        let (client, mut events) = builder.try_build().map_err(client_error)?;
        let mut network = events.network_options();
        network.set_connection_timeout(CONNECT_TIMEOUT.as_secs());
        events.set_network_options(network);
        // The first event is the broker's CONNACK.
        events.poll().await.map_err(client_error)?;
        let mut driver = JoinSet::new();
        driver.spawn(async move {
            loop {
                if let Err(error) = events.poll().await {
                    return client_error(error);
                }
            }
        });
        Ok(Publisher {
            settings: self.clone(),
            client,
            driver,
        })
    }
}

impl Publisher {
    /// Publishes and waits for the acknowledgements. Returns `None` if the driver has stopped.
    async fn publish_all(&mut self, window: &[&Message]) -> Option<()> {
        let topic = &self.settings.topic;
        let mut notices = Vec::new();
        for message in window {
            let options = PublishOptions::new(self.settings.qos);
            let notice = self
                .client
                .publish_tracked(topic, message.payload(), options);
            notices.push(notice.await.ok()?);
        }
        for notice in notices {
            notice.wait_completion_async().await.ok()?;
        }
        Some(())
    }
}

impl Connection for Publisher {
    fn publish<'a>(
        &'a mut self,
        window: &'a [&Message],
    ) -> BoxFuture<'a, io::Result<Vec<Outcome>>> {
        Box::pin(async move {
            let mut driver = std::mem::take(&mut self.driver);
            tokio::select! {
                Some(()) = self.publish_all(window) => {}
                stopped = driver.join_next() => {
                    let error = stopped.and_then(Result::ok);
                    return Err(error.unwrap_or_else(|| io::ErrorKind::NotConnected.into()));
                }
            }
            self.driver = driver;
            Ok(vec![Ok(()); window.len()])
        })
    }
}
