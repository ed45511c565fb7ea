//! The validated configuration of a target.

use std::fmt;

use settings::table::target;

#[cfg(feature = "brokers")]
use crate::brokers::BrokerSettings;
use crate::kind::Kind;
use crate::values::{SettingError, Values};
use crate::webhook::WebhookSettings;

/// The settings of an enabled target. `Debug` prints no secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct TargetConfig {
    kind: Kind,
    endpoint: String,
    pub(crate) settings: Settings,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Settings {
    Webhook(Box<WebhookSettings>),
    #[cfg(feature = "brokers")]
    Broker(Box<BrokerSettings>),
}

impl TargetConfig {
    /// Parses the settings of one target, without I/O. `lookup` returns the value of a key.
    ///
    /// Returns `None` if the target is disabled, or has neither `enable` nor an address.
    ///
    /// # Errors
    ///
    /// Fails if a value is missing, invalid or not supported, or if this build lacks the target.
    pub fn parse(
        kind: Kind,
        lookup: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, SettingError> {
        let values = Values(lookup);
        let is_enabled = match values.optional(&target::ENABLE)? {
            Some(is_enabled) => is_enabled,
            None => values.get(kind.endpoint_key()).is_some(),
        };
        if !is_enabled {
            return Ok(None);
        }
        let (endpoint, settings) = match kind {
            Kind::Webhook => {
                let webhook = Box::new(WebhookSettings::parse(values)?);
                (webhook.address.to_string(), Settings::Webhook(webhook))
            }
            #[cfg(feature = "brokers")]
            _ => {
                let broker = Box::new(BrokerSettings::parse(kind, values)?);
                (broker.endpoint(), Settings::Broker(broker))
            }
            #[cfg(not(feature = "brokers"))]
            _ => {
                let problem = "this build supports only webhook targets: install a release, or \
                               build with `--features brokers`";
                return Err(crate::values::invalid(kind.endpoint_key(), problem));
            }
        };
        values.read(&target::QUEUE_LIMIT)?;
        Ok(Some(Self {
            kind,
            endpoint,
            settings,
        }))
    }

    /// Returns the kind of the target.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns `HOST:PORT`, or a comma-separated list of them. It is safe to log.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }
}

impl fmt::Debug for TargetConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.kind.subsystem(), self.endpoint)
    }
}
