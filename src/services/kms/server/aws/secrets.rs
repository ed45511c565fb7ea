//! AWS Secrets Manager (<https://docs.aws.amazon.com/secretsmanager/latest/apireference/>). It
//! discards old versions of a secret, so the newest holds the whole history of a master key.

use async_trait::async_trait;
use serde_json::json;

use super::{Aws, AwsConfig};
use crate::Error;
use crate::server::KeyName;
use crate::server::message::Response;
use crate::server::secret_store::{History, SecretStore, Version};
use crate::server::session::TokenCache;
use crate::server::transport::Transport;
use crate::server::wrap::Key;

const KEY_FORMAT: &str = "a secret string of 32 bytes in Base64 per version, separated by commas";

pub(in crate::server) struct SecretsManager {
    aws: Aws,
    prefix: String,
}

impl SecretsManager {
    pub(in crate::server) fn new(transport: Transport, config: AwsConfig, prefix: String) -> Self {
        let aws = Aws {
            transport,
            config,
            session: TokenCache::new(),
            service: "secretsmanager",
            target: "secretsmanager",
        };
        Self { aws, prefix }
    }

    async fn fetch(&self, name: KeyName<'_>) -> Result<Response, Error> {
        let body = json!({ "SecretId": self.secret_id(name) });
        self.aws.call("GetSecretValue", name, body).await
    }

    fn secret_id(&self, name: KeyName<'_>) -> String {
        format!("{}{name}", self.prefix)
    }
}

#[async_trait]
impl SecretStore for SecretsManager {
    async fn read(&self, name: KeyName<'_>, id: Option<&str>) -> Result<Version, Error> {
        let secret = self.fetch(name).await?;
        parse_history(name, &secret)?.version(id)
    }

    async fn insert(&self, name: KeyName<'_>, key: &Key) -> Result<(), Error> {
        let body = json!({
            "Name": self.secret_id(name),
            "SecretString": key.to_base64().as_str(),
            "ClientRequestToken": request_token(1),
        });
        self.aws.call("CreateSecret", name, body).await.map(drop)
    }

    async fn append(&self, name: KeyName<'_>, key: &Key) -> Result<(), Error> {
        let secret = self.fetch(name).await?;
        let history = parse_history(name, &secret)?;
        let body = json!({
            "SecretId": self.secret_id(name),
            "SecretString": history.with_version(key).as_str(),
            "ClientRequestToken": request_token(history.newest() + 1),
        });
        self.aws
            .send("PutSecretValue", body)
            .await?
            .check_status()
            .map(drop)
    }

    async fn names(&self) -> Result<Vec<String>, Error> {
        let filters = json!([{ "Key": "name", "Values": [self.prefix] }]);
        let mut names = Vec::new();
        let mut body = json!({ "Filters": filters, "MaxResults": 100 });
        loop {
            let page = self
                .aws
                .send("ListSecrets", body.clone())
                .await?
                .check_status()?;
            let secrets = page.list_field("/SecretList", "/Name");
            let key_names = secrets.filter_map(|secret| secret.strip_prefix(&self.prefix));
            names.extend(key_names.map(str::to_owned));
            match page.optional_text("/NextToken") {
                Some(token) => body["NextToken"] = token.into(),
                None => return Ok(names),
            }
        }
    }
}

fn parse_history<'a>(name: KeyName<'_>, secret: &'a Response) -> Result<History<'a>, Error> {
    // A response without an ARN is not a secret at all, but for example a proxy's error page.
    secret.text("/ARN")?;
    let text = secret.optional_text("/SecretString");
    text.and_then(History::parse)
        .ok_or_else(|| name.unusable(KEY_FORMAT))
}

/// Returns the idempotency token of a version. The service rejects a different value with the same
/// token, so concurrent rotations cannot overwrite each other.
fn request_token(version: usize) -> String {
    format!("sarsen-master-key-version-{version:010}")
}
