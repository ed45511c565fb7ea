//! Which key server is meant.

use std::path::PathBuf;

use rustls::ClientConfig;

use super::aws::{AwsConfig, AwsKms, SecretsManager};
use super::azure::{AzureLogin, KeyVault};
use super::gcp::{GcpLogin, SecretManager};
use super::kes::Kes;
use super::retry::RetryingClient;
use super::transport::Transport;
use super::vault::{Kv, Transit, VaultConfig};
use super::{ClientCertificate, KeyServer, VendorApi};

/// One key server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerConfig {
    /// What it is, and how to log in.
    pub service: Service,
    /// Its URLs, without a slash at the end. The next one takes over when one fails.
    pub endpoints: Vec<String>,
    /// The master key for requests that name none.
    pub default_key: String,
    /// Files, and directories of files, with the certificate authorities to trust.
    pub ca_paths: Vec<PathBuf>,
    /// For mutual TLS.
    pub certificate: Option<ClientCertificate>,
}

/// The kinds of key servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Service {
    /// The transit engine of Vault or OpenBao.
    VaultTransit(VaultConfig),
    /// Their key-value engine, version 2.
    VaultKv {
        /// Where the engine is, and how to log in.
        vault: VaultConfig,
        /// The folder of the master keys.
        folder: String,
    },
    /// AWS KMS.
    AwsKms(AwsConfig),
    /// AWS Secrets Manager.
    AwsSecrets {
        /// The region, and how to log in.
        aws: AwsConfig,
        /// What the names of our secrets start with.
        prefix: String,
    },
    /// Google Cloud Secret Manager.
    GcpSecrets {
        /// The project's id or number.
        project: String,
        /// How to log in.
        login: GcpLogin,
        /// What the names of our secrets start with.
        prefix: String,
    },
    /// The secrets of an Azure Key Vault.
    AzureVault {
        /// How to log in.
        login: AzureLogin,
        /// What the names of our secrets start with.
        prefix: String,
    },
    /// KES, which knows its clients by their certificates.
    Kes,
}

impl ServerConfig {
    /// See [`KeyServer::kind`].
    pub fn kind(&self) -> &'static str {
        match self.service {
            Service::VaultTransit(_) => "vault-transit",
            Service::VaultKv { .. } => "vault-kv",
            Service::AwsKms(_) => "aws-kms",
            Service::AwsSecrets { .. } => "aws-secrets",
            Service::GcpSecrets { .. } => "gcp-secrets",
            Service::AzureVault { .. } => "azure-vault",
            Service::Kes => "kes",
        }
    }

    /// Its client, which connects when it is first called. `tls` is to trust [`authorities`](Self::authorities).
    pub fn client(&self, mut tls: ClientConfig) -> Box<dyn KeyServer> {
        if let Some(certificate) = &self.certificate {
            tls.client_auth_cert_resolver = certificate.resolver();
        }
        let transport = Transport::new(self.endpoints.clone(), tls);
        let api: Box<dyn VendorApi> = match self.service.clone() {
            Service::VaultTransit(vault) => Box::new(Transit::new(transport, vault)),
            Service::VaultKv { vault, folder } => Box::new(Kv::new(transport, vault, folder)),
            Service::AwsKms(aws) => Box::new(AwsKms::new(transport, aws)),
            Service::AwsSecrets { aws, prefix } => {
                Box::new(SecretsManager::new(transport, aws, prefix))
            }
            Service::GcpSecrets {
                project,
                login,
                prefix,
            } => Box::new(SecretManager::new(transport, &project, login, prefix)),
            Service::AzureVault { login, prefix } => {
                Box::new(KeyVault::new(transport, login, prefix))
            }
            Service::Kes => Box::new(Kes(transport)),
        };
        let config = self.clone();
        Box::new(RetryingClient { config, api })
    }
}
