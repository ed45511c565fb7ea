//! Where keys come from: the clients of key servers, and the keyring that asks them.
//!
//! This room must not know objects, users or the ledger.

mod error;
mod keyring;
mod server;
mod traceless;

pub use error::Error;
pub use keyring::{
    BUILT_IN, BUILT_IN_KEY, Health, Keyring, NAME_LEN_MAX, StaticKeys, Used, newest_path,
};
pub use server::{
    AwsConfig, AwsCredentials, AwsLogin, AzureLogin, ClientCertificate, Credential, GcpLogin,
    Generated, KeyServer, ServerConfig, Service, ServiceAccount, VaultConfig, VaultLogin,
};
pub use traceless::handles_keys;
