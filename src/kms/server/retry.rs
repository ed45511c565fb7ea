//! What all calls share: a checked name, retries, a deadline, and no trace of keys.

use std::time::Duration;

use async_trait::async_trait;
use seal::OuterKey;
use tokio::time::{sleep, timeout};

use super::{Api, Generated, KeyServer, Name, ServerConfig};
use crate::Error;
use crate::traceless::Traceless;

/// For a whole call, with its logins and retries.
const DEADLINE: Duration = Duration::from_secs(5);
/// The pauses before the retries of a call that changes nothing.
const BACKOFF: &[Duration] = &[Duration::from_millis(50), Duration::from_millis(250)];
/// A change that got no answer may have happened all the same.
const NO_RETRY: &[Duration] = &[];

/// Makes a [`KeyServer`] of an [`Api`].
pub(super) struct Retrying {
    pub(super) config: ServerConfig,
    pub(super) api: Box<dyn Api>,
}

impl Retrying {
    fn name<'a>(&self, text: &'a str) -> Result<Name<'a>, Error> {
        let name = Name::parse(text, |character| self.api.allows(character));
        name.ok_or_else(|| Error::NoSuchKey(text.to_owned()))
    }
}

#[async_trait]
impl KeyServer for Retrying {
    fn kind(&self) -> &'static str {
        self.config.kind()
    }

    fn endpoints(&self) -> Vec<String> {
        self.config.endpoints.clone()
    }

    fn default_key(&self) -> &str {
        &self.config.default_key
    }

    async fn proper_name(&self, name: &str) -> Result<String, Error> {
        let name = self.name(name)?;
        call(BACKOFF, || self.api.proper_name(name)).await
    }

    async fn generate(&self, name: &str, context: &[u8]) -> Result<Generated, Error> {
        let name = self.name(name)?;
        call(BACKOFF, || self.api.generate(name, context)).await
    }

    async fn decrypt(&self, name: &str, wrapped: &[u8], context: &[u8]) -> Result<OuterKey, Error> {
        let name = self.name(name)?;
        call(BACKOFF, || self.api.decrypt(name, wrapped, context)).await
    }

    async fn create(&self, name: &str) -> Result<(), Error> {
        let illegal = Error::Unsupported("this key name; use lower-case letters, digits and '-'");
        let name = self.name(name).or(Err(illegal))?;
        call(NO_RETRY, || self.api.create(name)).await
    }

    async fn rotate(&self, name: &str) -> Result<(), Error> {
        let name = self.name(name)?;
        call(NO_RETRY, || self.api.rotate(name)).await
    }

    async fn list(&self) -> Result<Vec<String>, Error> {
        let mut names = call(BACKOFF, || self.api.list()).await?;
        names.retain(|name| self.name(name).is_ok());
        names.sort();
        Ok(names)
    }
}

async fn call<T, F>(pauses: &[Duration], attempt: impl Fn() -> F + Sync) -> Result<T, Error>
where
    T: Send,
    F: Future<Output = Result<T, Error>> + Send,
{
    let attempts = async {
        let (mut pauses, mut was_denied) = (pauses.iter(), false);
        loop {
            match attempt().await {
                // If the token was at fault, it is forgotten by now, and the next attempt logs in.
                Err(Error::Denied(_)) if !was_denied => was_denied = true,
                Err(error @ Error::Unavailable(_)) => sleep(*pauses.next().ok_or(error)?).await,
                outcome => return outcome,
            }
        }
    };
    let late = |_| Error::Unavailable(format!("no answer within {DEADLINE:?}"));
    let in_time = Traceless::new(timeout(DEADLINE, attempts));
    in_time.await.map_err(late)?
}
