//! Reads the root credential from the environment.

use cluster_state::{MINIO_DEFAULT_CREDENTIAL, weak_password_warning};
use server_host::secret::Secret;
use settings::table::general;

use crate::error::Error;
use crate::variables::{Variable, Variables};

const ACCESS_KEY_LEN_MIN: usize = 3;
const SECRET_KEY_LEN_MIN: usize = 8;

/// An access key and its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credential {
    /// The access key.
    pub access_key: String,
    /// The secret that signs requests.
    pub secret_key: Secret,
}

/// Returns the root credential from the environment, or the well-known default if `DEV=on`.
///
/// Weak passwords and deprecated variable names are reported in `warnings`.
pub(crate) fn root(
    vars: &Variables,
    dev: bool,
    warnings: &mut Vec<String>,
) -> Result<Option<Credential>, Error> {
    let given = match vars.pair(&general::ROOT_USER, &general::ROOT_PASSWORD)? {
        Some(pair) => Some(pair),
        None => {
            let old = vars.pair(&general::ACCESS_KEY, &general::SECRET_KEY)?;
            if let Some((user, secret)) = &old {
                let names = format!("{} and {}", user.name, secret.name);
                warnings.push(format!(
                    "{names} are deprecated: use {} and {}",
                    user.sibling_name(&general::ROOT_USER.variable()),
                    secret.sibling_name(&general::ROOT_PASSWORD.variable())
                ));
            }
            old
        }
    };
    let credential = match given {
        Some((user, secret)) => Some(validate(&user, &secret)?),
        None if dev => {
            let access_key = MINIO_DEFAULT_CREDENTIAL.to_owned();
            Some(Credential {
                access_key,
                secret_key: Secret::new(MINIO_DEFAULT_CREDENTIAL),
            })
        }
        None => None,
    };
    let secret = credential.as_ref().map(|root| root.secret_key.expose());
    warnings.extend(secret.and_then(weak_password_warning));
    Ok(credential)
}

/// Checks the lengths and characters of a credential.
pub(crate) fn validate(user: &Variable, secret: &Variable) -> Result<Credential, Error> {
    let illegal =
        |c: char| c.is_whitespace() && c != ' ' || c.is_control() || matches!(c, '=' | ',' | '/');
    let name = user.value.as_str();
    if name.chars().count() < ACCESS_KEY_LEN_MIN || name.contains(illegal) || name.trim() != name {
        let rule = "at least 3 characters, without '=', ',', '/' or outer spaces";
        return Err(user.error(format!("the root user must have {rule}")));
    }
    if secret.value.chars().count() < SECRET_KEY_LEN_MIN {
        return Err(secret.error("the root password must have at least 8 characters"));
    }
    Ok(Credential {
        access_key: user.value.clone(),
        secret_key: Secret::new(&secret.value),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;

    fn read(
        pairs: &[(&str, &str)],
        dev: bool,
    ) -> (Result<Option<Credential>, String>, Vec<String>) {
        let variables: BTreeMap<String, String> = pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let vars = Variables::new(&variables, Path::new("/nowhere")).unwrap();
        let mut warnings = Vec::new();
        let root = root(&vars, dev, &mut warnings).map_err(|error| error.to_string());
        (root, warnings)
    }

    fn credential(access_key: &str, secret: &str) -> Result<Option<Credential>, String> {
        let secret_key = Secret::new(secret);
        Ok(Some(Credential {
            access_key: access_key.to_owned(),
            secret_key,
        }))
    }

    #[test]
    fn rejects_incomplete_or_short_credentials() {
        let rule =
            "the root user must have at least 3 characters, without '=', ',', '/' or outer spaces";
        let table = [
            (
                &[("MINIO_ROOT_USER", "root")][..],
                "MINIO_ROOT_USER: set, but no MINIO_ROOT_PASSWORD: give both".to_owned(),
            ),
            (
                &[("SARSEN_ROOT_PASSWORD", "12345678")],
                "SARSEN_ROOT_PASSWORD: set, but no SARSEN_ROOT_USER: give both".to_owned(),
            ),
            (
                &[("MINIO_SECRET_KEY", "12345678")],
                "MINIO_SECRET_KEY: set, but no MINIO_ACCESS_KEY: give both".to_owned(),
            ),
            (
                &[
                    ("MINIO_ROOT_USER", "ab"),
                    ("MINIO_ROOT_PASSWORD", "12345678"),
                ],
                format!("MINIO_ROOT_USER: {rule}"),
            ),
            (
                &[
                    ("MINIO_ROOT_USER", "a=b"),
                    ("MINIO_ROOT_PASSWORD", "12345678"),
                ],
                format!("MINIO_ROOT_USER: {rule}"),
            ),
            (
                &[
                    ("MINIO_ROOT_USER", "abc"),
                    ("SARSEN_ROOT_PASSWORD", "1234567"),
                ],
                "SARSEN_ROOT_PASSWORD: the root password must have at least 8 characters"
                    .to_owned(),
            ),
            (
                &[
                    ("SARSEN_ROOT_USER", "abc"),
                    ("MINIO_SECRET_KEY", "12345678"),
                ],
                "SARSEN_ROOT_USER: set, but no SARSEN_ROOT_PASSWORD: give both".to_owned(),
            ),
        ];
        for (variables, message) in table {
            assert_eq!(read(variables, false).0, Err(message), "{variables:?}");
        }
    }

    #[test]
    fn root_comes_from_either_prefix_and_from_deprecated_names() {
        let (root, warnings) = read(
            &[
                ("MINIO_ROOT_USER", "abc"),
                ("SARSEN_ROOT_PASSWORD", "123456789012"),
            ],
            true,
        );
        let expected = credential("abc", "123456789012");
        assert_eq!((root, warnings), (expected, vec![]));
        let (root, warnings) = read(
            &[
                ("MINIO_ACCESS_KEY", "abc"),
                ("MINIO_SECRET_KEY", "12345678"),
            ],
            false,
        );
        assert_eq!(root, credential("abc", "12345678"));
        assert!(warnings[0].contains("deprecated"));
        assert!(warnings[1].contains("has 8 characters"));
    }

    #[test]
    fn default_password_is_opt_in_and_warns() {
        assert_eq!(read(&[], false), (Ok(None), vec![]));
        let explicit = [
            ("MINIO_ROOT_USER", "minioadmin"),
            ("MINIO_ROOT_PASSWORD", "minioadmin"),
        ];
        for (variables, dev) in [(&[][..], true), (&explicit[..], false)] {
            let (root, warnings) = read(variables, dev);
            assert_eq!(root, credential("minioadmin", "minioadmin"));
            assert!(warnings[0].contains("WELL-KNOWN DEFAULT"));
        }
    }
}
