//! How objects are encrypted, by the beginnings of their names.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use clap::Args;
use http::{HeaderMap, HeaderName, HeaderValue};
use md5::{Digest, Md5};

use crate::error::Error;
use crate::place::Remote;

const KEY_LEN: usize = 32;

/// What whoever reads may say.
#[derive(Args)]
pub(crate) struct Opening {
    /// The key of objects whose names begin so: 32 bytes, in base64 or hex.
    #[arg(long, value_name = "ALIAS/BUCKET/PREFIX=KEY")]
    enc_c: Vec<String>,
    /// What that was until 2024: with commas in between, and the bytes of a key may stand for themselves.
    #[arg(long, hide = true, value_delimiter = ',')]
    encrypt_key: Vec<String>,
}

/// What whoever writes may say.
#[derive(Args)]
pub(crate) struct Sealing {
    #[command(flatten)]
    opening: Opening,
    /// Have objects whose names begin so encrypted with a key that the server chooses.
    #[arg(long, value_name = "ALIAS/BUCKET/PREFIX")]
    enc_s3: Vec<String>,
    /// What that was until 2024.
    #[arg(long, hide = true, value_delimiter = ',')]
    encrypt: Vec<String>,
    /// The same with the master key of this name.
    #[arg(long, value_name = "ALIAS/BUCKET/PREFIX=NAME")]
    enc_kms: Vec<String>,
}

/// Beginnings of names, of which the longest that fits counts.
#[derive(Clone, Default)]
pub(crate) struct Ciphers(Vec<(String, Cipher)>);

#[derive(Clone)]
enum Cipher {
    Customer([u8; KEY_LEN]),
    Server,
    Named(String),
}

impl Opening {
    /// Not left to the parser of the command line, which would print a key that it refuses.
    pub(crate) fn ciphers(&self) -> Result<Ciphers, Error> {
        let rule = |text: &String| {
            let (prefix, text) = text.trim_end_matches('=').rsplit_once('=')?;
            Some((prefix.to_owned(), Cipher::Customer(key(text)?)))
        };
        let old_rule = |text: &String| {
            let (prefix, key) = text.trim().split_once('=')?;
            let bytes = key.as_bytes().try_into().ok();
            let plain = bytes.map(|key| (prefix.to_owned(), Cipher::Customer(key)));
            plain.or_else(|| rule(&text.trim().to_owned()))
        };
        let old = self.encrypt_key.iter().map(old_rule);
        let rules: Option<_> = self.enc_c.iter().map(rule).chain(old).collect();
        let advice = "--enc-c takes ALIAS/BUCKET/PREFIX=KEY, with 32 bytes in base64 or hex";
        rules
            .map(Ciphers)
            .ok_or_else(|| Error::Usage(advice.to_owned()))
    }
}

fn key(text: &str) -> Option<[u8; KEY_LEN]> {
    let byte = |at: usize| u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok();
    let bytes = match text.len() == 2 * KEY_LEN {
        true => (0..KEY_LEN).map(byte).collect(),
        false => STANDARD_NO_PAD.decode(text).ok(),
    };
    bytes?.try_into().ok()
}

impl Sealing {
    pub(crate) fn ciphers(&self) -> Result<Ciphers, Error> {
        let Ciphers(mut rules) = self.opening.ciphers()?;
        rules.extend(
            self.enc_s3
                .iter()
                .chain(&self.encrypt)
                .map(|prefix| (prefix.clone(), Cipher::Server)),
        );
        for text in &self.enc_kms {
            let rule = text
                .rsplit_once('=')
                .filter(|(_, name)| HeaderValue::from_str(name).is_ok());
            let wrong = || Error::Usage(format!("`{text}` is not like ALIAS/BUCKET/PREFIX=NAME"));
            let (prefix, name) = rule.ok_or_else(wrong)?;
            rules.push((prefix.to_owned(), Cipher::Named(name.to_owned())));
        }
        Ok(Ciphers(rules))
    }
}

impl Ciphers {
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(prefix, _)| prefix.as_str())
    }

    /// For the request that makes an object, or begins its upload.
    pub(crate) fn to_make(&self, at: &Remote) -> HeaderMap {
        match self.of(at) {
            Some(Cipher::Server) => headers("x-amz", &[("", "AES256")]),
            Some(Cipher::Named(name)) => {
                headers("x-amz", &[("", "aws:kms"), ("-aws-kms-key-id", name)])
            }
            _ => self.to_use(at),
        }
    }

    /// For all other requests about its bytes.
    pub(crate) fn to_use(&self, at: &Remote) -> HeaderMap {
        self.customer(at, "x-amz")
    }

    /// For a request that has it copied.
    pub(crate) fn to_copy(&self, at: &Remote) -> HeaderMap {
        self.customer(at, "x-amz-copy-source")
    }

    fn customer(&self, at: &Remote, before: &str) -> HeaderMap {
        let Some(Cipher::Customer(key)) = self.of(at) else {
            return HeaderMap::new();
        };
        let (key, sum) = (STANDARD.encode(key), STANDARD.encode(Md5::digest(key)));
        let all = [
            ("-customer-algorithm", "AES256"),
            ("-customer-key", &key),
            ("-customer-key-md5", &sum),
        ];
        headers(before, &all)
    }

    fn of(&self, at: &Remote) -> Option<&Cipher> {
        let name = at.to_string();
        let fit = self.0.iter().filter(|(prefix, _)| name.starts_with(prefix));
        fit.max_by_key(|(prefix, _)| prefix.len())
            .map(|(_, cipher)| cipher)
    }
}

fn headers(before: &str, all: &[(&str, &str)]) -> HeaderMap {
    let header = |(behind, value): &(&str, &str)| {
        let name = HeaderName::try_from(format!("{before}-server-side-encryption{behind}"));
        let value = HeaderValue::from_str(value).expect("values are looked at when they are read");
        (name.expect("names are made of constants"), value)
    };
    all.iter().map(header).collect()
}
