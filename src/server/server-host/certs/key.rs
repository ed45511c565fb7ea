//! Private keys as OpenSSL writes them: PKCS#8, PKCS#1 or SEC1, encrypted or not.

use std::path::Path;

use aes::{Aes128, Aes192, Aes256};
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, KeyInit, KeyIvInit};
use des::TdesEde3;
use md5::{Digest, Md5};
use pem::Pem;
use pkcs8::EncryptedPrivateKeyInfoRef;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use zeroize::Zeroizing;

use crate::certs::{Error, files};
use crate::secret::Secret;

/// The header that names cipher and IV in legacy PEM encryption (RFC 1421).
const LEGACY_HEADER: &str = "DEK-Info";
const NO_PASSWORD: &str = "set SARSEN_CERT_PASSWD to its password";
const WRONG_PASSWORD: &str = "the password is wrong";
const UNKNOWN_CIPHER: &str = "its cipher is not supported: convert it with `openssl pkey -aes256`";

/// Reads the key in a file. The password is ignored unless the key is encrypted.
pub(crate) fn read(
    path: &Path,
    password: Option<&Secret>,
) -> Result<PrivateKeyDer<'static>, Error> {
    let text = Zeroizing::new(files::read(path)?);
    let blocks = pem::parse_many(&text).unwrap_or_default();
    let Some(block) = blocks.iter().find(|block| is_encrypted(block)) else {
        return PrivateKeyDer::from_pem_slice(&text).map_err(|reason| Error::pem(path, &reason));
    };
    let password = password.ok_or(NO_PASSWORD);
    let key = password.and_then(|password| decrypt(block, password.expose()));
    key.map_err(|reason| Error::Encrypted {
        path: path.to_owned(),
        reason,
    })
}

fn is_encrypted(block: &Pem) -> bool {
    block.tag() == "ENCRYPTED PRIVATE KEY" || block.headers().get(LEGACY_HEADER).is_some()
}

fn decrypt(block: &Pem, password: &str) -> Result<PrivateKeyDer<'static>, &'static str> {
    let der = match block.headers().get(LEGACY_HEADER) {
        Some(header) => match header.split_once(',') {
            Some(("AES-128-CBC", iv)) => decrypt_legacy::<Aes128>(block.contents(), iv, password),
            Some(("AES-192-CBC", iv)) => decrypt_legacy::<Aes192>(block.contents(), iv, password),
            Some(("AES-256-CBC", iv)) => decrypt_legacy::<Aes256>(block.contents(), iv, password),
            Some(("DES-EDE3-CBC", iv)) => {
                decrypt_legacy::<TdesEde3>(block.contents(), iv, password)
            }
            _ => return Err(UNKNOWN_CIPHER),
        },
        None => {
            let info = EncryptedPrivateKeyInfoRef::try_from(block.contents()).ok();
            let info = info.filter(|info| info.encryption_algorithm.pbes2().is_some());
            let document = info.ok_or(UNKNOWN_CIPHER)?.decrypt(password).ok();
            document.map(|document| document.as_bytes().to_vec())
        }
    };
    der.and_then(|der| der.try_into().ok())
        .ok_or(WRONG_PASSWORD)
}

/// CBC, with the key of OpenSSL's `EVP_BytesToKey`: one round of MD5, salted with the start of the
/// IV.
fn decrypt_legacy<C: BlockCipherDecrypt + KeyInit>(
    encrypted: &[u8],
    iv: &str,
    password: &str,
) -> Option<Vec<u8>> {
    let iv = hex::decode(iv).ok()?;
    let salted = Zeroizing::new([password.as_bytes(), iv.get(..8)?].concat());
    let first = Md5::digest(&salted);
    let second = Md5::new_with_prefix(first).chain_update(&salted).finalize();
    let key = Zeroizing::new([first, second].concat());
    let cipher = cbc::Decryptor::<C>::new_from_slices(key.get(..C::key_size())?, &iv).ok()?;
    let mut buffer = Zeroizing::new(encrypted.to_vec());
    Some(cipher.decrypt_padded::<Pkcs7>(&mut buffer).ok()?.to_vec())
}
