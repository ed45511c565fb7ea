//! AWS KMS (<https://docs.aws.amazon.com/kms/latest/APIReference/>): master keys never leave the
//! server.

use async_trait::async_trait;
use crypto::KeyEncryptionKey;
use serde_json::{Value, json};

use super::{Aws, AwsConfig, exception};
use crate::Error;
use crate::server::message::{Response, base64, last_segment};
use crate::server::name::is_url_safe;
use crate::server::session::TokenCache;
use crate::server::transport::Transport;
use crate::server::wrap::sha256;
use crate::server::{GeneratedKey, KeyName, VendorApi};

pub(in crate::server) struct AwsKms(Aws);

impl AwsKms {
    pub(in crate::server) fn new(transport: Transport, config: AwsConfig) -> Self {
        Self(Aws {
            transport,
            config,
            session: TokenCache::new(),
            service: "kms",
            target: "TrentService",
        })
    }

    async fn arn(&self, name: KeyName<'_>) -> Result<String, Error> {
        let body = json!({ "KeyId": key_id(name.as_str()) });
        let response = self.0.call("DescribeKey", name, body).await?;
        response.text("/KeyMetadata/Arn").map(str::to_owned)
    }
}

#[async_trait]
impl VendorApi for AwsKms {
    /// Also allows `:` and `/`, because names are sent in request bodies instead of URLs.
    fn is_name_char(&self, character: char) -> bool {
        is_url_safe(character) || matches!(character, ':' | '/')
    }

    /// Returns the bare alias. A key ID or ARN resolves to its alphabetically first alias, or to
    /// the ID if it has none or the account may not list them.
    async fn canonical_name(&self, name: KeyName<'_>) -> Result<String, Error> {
        let id = key_id(name.as_str());
        if let Some((_, alias)) = id.split_once("alias/") {
            return Ok(alias.to_owned());
        }
        // A key has at most 50 aliases, so one page is enough.
        let body = json!({ "KeyId": id, "Limit": 100 });
        let page = self.0.exchange("ListAliases", body).await?;
        let page = match exception(&page) {
            "AccessDenied" | "NotFound" | "InvalidArn" => page,
            _ => page.check_status()?,
        };
        Ok(aliases(&page).min().unwrap_or(last_segment(&id)).to_owned())
    }

    async fn generate(&self, name: KeyName<'_>, context: &[u8]) -> Result<GeneratedKey, Error> {
        let body = json!({
            "KeyId": key_id(name.as_str()),
            "KeySpec": "AES_256",
            "EncryptionContext": encryption_context(name, context),
        });
        let response = self.0.call("GenerateDataKey", name, body).await?;
        Ok(GeneratedKey {
            key: response.key("/Plaintext")?.to_outer(),
            wrapped: response.bytes("/CiphertextBlob")?,
        })
    }

    /// Sends no key ID: the ciphertext identifies its key, even after the alias has been
    /// reassigned.
    async fn decrypt(
        &self,
        name: KeyName<'_>,
        wrapped: &[u8],
        context: &[u8],
    ) -> Result<KeyEncryptionKey, Error> {
        let body = json!({
            "CiphertextBlob": base64(wrapped),
            "EncryptionContext": encryption_context(name, context),
        });
        let response = self.0.call("Decrypt", name, body).await?;
        Ok(response.key("/Plaintext")?.to_outer())
    }

    async fn create(&self, name: KeyName<'_>) -> Result<(), Error> {
        let alias = key_id(name.as_str());
        match self.arn(name).await {
            Err(Error::NoSuchKey(_)) if alias.starts_with("alias/") => {}
            found => return found.and(Err(name.already_exists())),
        }
        let body = json!({ "Description": format!("Sarsen master key {name}") });
        let created = self.0.call("CreateKey", name, body).await?;
        let id = created.text("/KeyMetadata/KeyId")?;
        let body = json!({ "AliasName": alias, "TargetKeyId": id });
        let aliased = self.0.call("CreateAlias", name, body).await.map(drop);
        // Only an explicit rejection proves that the new key is unused. A leftover key only costs
        // money.
        if let Err(Error::KeyExists(_) | Error::Denied(_)) = aliased {
            let _ = self
                .0
                .send("ScheduleKeyDeletion", json!({ "KeyId": id }))
                .await;
        }
        aliased
    }

    async fn rotate(&self, name: KeyName<'_>) -> Result<(), Error> {
        let body = json!({ "KeyId": self.arn(name).await? });
        self.0.call("RotateKeyOnDemand", name, body).await.map(drop)
    }

    async fn list(&self) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        let mut body = json!({ "Limit": 100 });
        loop {
            let page = self.0.send("ListAliases", body).await?.check_status()?;
            let customer_aliases = aliases(&page).filter(|name| !name.starts_with("aws/"));
            names.extend(customer_aliases.map(str::to_owned));
            match page.optional_text("/NextMarker") {
                Some(marker) => body = json!({ "Limit": 100, "Marker": marker }),
                None => return Ok(names),
            }
        }
    }
}

/// Returns the alias names in a `ListAliases` response.
fn aliases(page: &Response) -> impl Iterator<Item = &str> {
    let aliases = page.list_field("/Aliases", "/AliasName");
    aliases.filter_map(|alias| alias.strip_prefix("alias/"))
}

/// Converts a name to a `KeyId`. It is an alias, unless it is a key ID or an ARN, from which the S3
/// layer may have stripped `arn:aws:kms:`.
fn key_id(name: &str) -> String {
    let is_hex = |text: &str| {
        text.chars()
            .all(|digit| digit.is_ascii_hexdigit() || digit == '-')
    };
    let is_id = name.len() == 36 && is_hex(name.trim_start_matches("mrk-"));
    if is_id || name.starts_with("arn:") || name.starts_with("alias/") {
        name.to_owned()
    } else if name.contains(':') {
        format!("arn:aws:kms:{name}")
    } else {
        format!("alias/{name}")
    }
}

/// Builds the encryption context. It holds a hash, because CloudTrail logs it in plaintext and its
/// size is limited.
fn encryption_context(name: KeyName<'_>, context: &[u8]) -> Value {
    json!({ "sarsen:key": name.as_str(), "sarsen:context": base64(sha256(context)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_an_alias_unless_it_is_an_id_or_an_arn() {
        let arn = "arn:aws:kms:us-east-2:111122223333:alias/mine";
        for same in [
            arn,
            "alias/mine",
            "1234abcd-12ab-34cd-56ef-1234567890ab",
            "mrk-1234abcd12ab34cd56ef1234567890ab",
        ] {
            assert_eq!(key_id(same), same);
        }
        assert_eq!(key_id("us-east-2:111122223333:alias/mine"), arn);
        assert_eq!(key_id("cafe"), "alias/cafe");
    }
}
