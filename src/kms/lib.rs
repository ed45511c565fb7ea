//! Where keys come from: the clients of key servers, and the keyring that asks them.
//!
//! This room must not know objects, users or the ledger.

mod error;
mod keyring;
mod server;
mod zeroizing;

pub use error::Error;
pub use keyring::{
    BUILT_IN, BUILT_IN_KEY, KeySourceHealth, Keyring, NAME_LEN_MAX, StaticKeys, UsedMasterKeys,
    newest_key_path,
};
pub use server::{
    AwsConfig, AwsCredentials, AwsLogin, AzureLogin, ClientCertificate, Credential, GcpLogin,
    GeneratedKey, KeyServer, ServerConfig, Service, ServiceAccount, VaultConfig, VaultLogin,
};
pub use zeroizing::is_handling_keys;
